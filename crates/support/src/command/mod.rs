//! Runs a user's command with limits on time and output, and kills its process group afterwards. [`other_user`] starts a program without root's rights.

pub mod other_user;

use std::fs::File;
use std::pin::pin;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::sync::Notify;

use crate::clock::sliced_timeout::SlicedTimeout;

/// How much of a command's output is kept; the rest is read and discarded.
const MAX_OUTPUT_BYTES: usize = 4096;
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_millis(50);

/// How a command ended.
#[derive(Debug)]
pub enum CommandOutcome {
    /// It could not be started.
    NotStarted(std::io::Error),
    /// The command timed out, and its process group was killed.
    TimedOut,
    /// The command exited.
    Exited {
        /// The exit code; `None` if a signal ended the command.
        code: Option<i32>,
        /// The beginning of its standard output.
        stdout: String,
        /// The end of its standard error.
        stderr: String,
    },
}

/// Kills a process group when it is dropped, and so also when the task that runs the command is aborted.
struct ProcessGroup(Pid);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _ = kill_process_group(self.0, Signal::KILL);
    }
}

/// Runs `command` in a process group of its own with `input` on its standard input, and kills the group at the end of `limit`.
pub async fn run_bounded(
    command: &[String],
    environment: &[(&str, &str)],
    input: &[u8],
    limit: Duration,
) -> CommandOutcome {
    run(
        command,
        environment,
        (input, Stdio::piped()),
        (limit, |_| false),
    )
    .await
}

/// As [`run_bounded`], but all of the standard output goes into `file`.
pub async fn run_into_file(command: &[String], file: File, limit: Duration) -> CommandOutcome {
    run(command, &[], (b"", file.into()), (limit, |_| false)).await
}

/// As [`run_bounded`], but `on_line` gets each line of the standard error at once. If it returns true, `limit` begins anew.
pub async fn run_watched(
    command: &[String],
    limit: Duration,
    on_line: impl Fn(&str) -> bool,
) -> CommandOutcome {
    run(command, &[], (b"", Stdio::piped()), (limit, on_line)).await
}

async fn run(
    command: &[String],
    environment: &[(&str, &str)],
    (input, output): (&[u8], Stdio),
    (limit, on_line): (Duration, impl Fn(&str) -> bool),
) -> CommandOutcome {
    let [program, arguments @ ..] = command else {
        return CommandOutcome::NotStarted(std::io::ErrorKind::InvalidInput.into());
    };
    let started = Command::new(program)
        .args(arguments)
        .envs(environment.iter().copied())
        .stdin(Stdio::piped())
        .stdout(output)
        .stderr(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true)
        .spawn();
    let mut child = match started {
        Ok(child) => child,
        Err(error) => return CommandOutcome::NotStarted(error),
    };
    let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let group = group.map(ProcessGroup);
    let renewal = Notify::new();
    let ended = {
        let mut communication = pin!(communicate(&mut child, input, |line| {
            if on_line(line) {
                renewal.notify_one();
            }
        }));
        loop {
            tokio::select! {
                biased;
                () = renewal.notified() => {}
                ended = SlicedTimeout::wait(limit, &mut communication) => break ended,
            }
        }
    };
    // Always kill the group: the command's children may outlive it and hold its output open.
    drop(group);
    let Some(exited) = ended else {
        // Reap the killed child, or it would stay a zombie.
        let _ = child.wait().await;
        return CommandOutcome::TimedOut;
    };
    exited
}

async fn communicate(child: &mut Child, input: &[u8], on_line: impl Fn(&str)) -> CommandOutcome {
    let (output, errors) = (child.stdout.take(), child.stderr.take());
    if let Some(mut stdin) = child.stdin.take() {
        // A command need not read its input.
        let _ = stdin.write_all(input).await;
    }
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let status = {
        let reading = async {
            tokio::join!(
                drain(output, &mut stdout, keep_beginning, |_| ()),
                drain(errors, &mut stderr, keep_end, on_line)
            );
        };
        tokio::pin!(reading);
        tokio::select! {
            () = &mut reading => child.wait().await,
            status = child.wait() => {
                // Read the remaining output only briefly: a leftover child may keep the pipe open.
                let _ = tokio::time::timeout(OUTPUT_DRAIN_TIMEOUT, &mut reading).await;
                status
            }
        }
    };
    CommandOutcome::Exited {
        code: status.ok().and_then(|status| status.code()),
        stdout: String::from_utf8_lossy(&stdout).into_owned(),
        stderr: String::from_utf8_lossy(&stderr).into_owned(),
    }
}

async fn drain(
    output: Option<impl AsyncRead + Unpin>,
    kept: &mut Vec<u8>,
    cut: fn(&mut Vec<u8>),
    on_line: impl Fn(&str),
) {
    let Some(mut output) = output else { return };
    let (mut buffer, mut line) = ([0; 1024], Vec::new());
    while let Ok(length @ 1..) = output.read(&mut buffer).await {
        kept.extend_from_slice(&buffer[..length]);
        cut(kept);
        for part in buffer[..length].split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            keep_beginning(&mut line);
            if part.ends_with(b"\n") {
                on_line(String::from_utf8_lossy(&line).trim_end());
                line.clear();
            }
        }
    }
    if !line.is_empty() {
        on_line(&String::from_utf8_lossy(&line));
    }
}

fn keep_beginning(bytes: &mut Vec<u8>) {
    bytes.truncate(MAX_OUTPUT_BYTES);
}

fn keep_end(bytes: &mut Vec<u8>) {
    bytes.drain(..bytes.len().saturating_sub(MAX_OUTPUT_BYTES));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn large_output_is_drained_and_truncated() {
        let flood = run_bounded(
            &["head", "-c", "3000000", "/dev/zero"].map(String::from),
            &[],
            b"",
            Duration::from_secs(5),
        )
        .await;
        let CommandOutcome::Exited { code, stdout, .. } = flood else {
            panic!("{flood:?}");
        };
        assert_eq!((code, stdout.len()), (Some(0), MAX_OUTPUT_BYTES));
    }

    #[tokio::test]
    async fn a_command_outlasts_its_limit_only_by_the_lines_that_renew_it() {
        let command = [
            "sh",
            "-c",
            "for n in $(seq 25); do echo at work >&2; sleep 0.1; done; printf end >&2",
        ]
        .map(String::from);
        let (limit, last) = (
            Duration::from_secs(1),
            std::cell::RefCell::new(String::new()),
        );
        let renew = |line: &str| {
            last.replace(line.into());
            true
        };
        let (renewed, plain) = tokio::join!(
            run_watched(&command, limit, renew),
            run_watched(&command, limit, |_| false)
        );
        assert!(
            matches!(renewed, CommandOutcome::Exited { code: Some(0), .. }),
            "{renewed:?}"
        );
        assert!(matches!(plain, CommandOutcome::TimedOut), "{plain:?}");
        assert_eq!(*last.borrow(), "end");
    }
}
