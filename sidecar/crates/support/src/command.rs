//! Runs a user's command with limits on time and output, and kills its process group afterwards.

use std::fs::File;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};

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
    run(command, environment, (input, Stdio::piped()), limit).await
}

/// As [`run_bounded`], but all of the standard output goes into `file`.
pub async fn run_into_file(command: &[String], file: File, limit: Duration) -> CommandOutcome {
    run(command, &[], (b"", file.into()), limit).await
}

async fn run(
    command: &[String],
    environment: &[(&str, &str)],
    (input, output): (&[u8], Stdio),
    limit: Duration,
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
    let ended = SlicedTimeout::wait(limit, communicate(&mut child, input)).await;
    // Always kill the group: the command's children may outlive it and hold its output open.
    drop(group);
    let Some(exited) = ended else {
        // Reap the killed child, or it would stay a zombie.
        let _ = child.wait().await;
        return CommandOutcome::TimedOut;
    };
    exited
}

async fn communicate(child: &mut Child, input: &[u8]) -> CommandOutcome {
    let (output, errors) = (child.stdout.take(), child.stderr.take());
    if let Some(mut stdin) = child.stdin.take() {
        // A command need not read its input.
        let _ = stdin.write_all(input).await;
    }
    let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
    let status = {
        let reading = async {
            tokio::join!(
                drain(output, &mut stdout, keep_beginning),
                drain(errors, &mut stderr, keep_end)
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

async fn drain(output: Option<impl AsyncRead + Unpin>, kept: &mut Vec<u8>, cut: fn(&mut Vec<u8>)) {
    let Some(mut output) = output else { return };
    let mut buffer = [0; 1024];
    while let Ok(length @ 1..) = output.read(&mut buffer).await {
        kept.extend_from_slice(&buffer[..length]);
        cut(kept);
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
}
