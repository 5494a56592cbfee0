//! Runs a user's command with limits on time and output, and kills its process group afterwards.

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
    },
}

/// Runs `command` in a process group of its own with `input` on its standard input, and kills the group at the end of `limit`.
pub async fn run_bounded(
    command: &[String],
    environment: &[(&str, &str)],
    input: &[u8],
    limit: Duration,
) -> CommandOutcome {
    let [program, arguments @ ..] = command else {
        return CommandOutcome::NotStarted(std::io::ErrorKind::InvalidInput.into());
    };
    let started = Command::new(program)
        .args(arguments)
        .envs(environment.iter().copied())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0)
        .kill_on_drop(true)
        .spawn();
    let mut child = match started {
        Ok(child) => child,
        Err(error) => return CommandOutcome::NotStarted(error),
    };
    let group = child.id().and_then(|id| Pid::from_raw(id.cast_signed()));
    let ended = SlicedTimeout::wait(limit, communicate(&mut child, input)).await;
    // Always kill the group: the command's children may outlive it and hold its output open.
    if let Some(group) = group {
        let _ = kill_process_group(group, Signal::KILL);
    }
    let Some((code, stdout)) = ended else {
        // Reap the killed child, or it would stay a zombie.
        let _ = child.wait().await;
        return CommandOutcome::TimedOut;
    };
    CommandOutcome::Exited { code, stdout }
}

async fn communicate(child: &mut Child, input: &[u8]) -> (Option<i32>, String) {
    let output = child.stdout.take();
    if let Some(mut stdin) = child.stdin.take() {
        // A command need not read its input.
        let _ = stdin.write_all(input).await;
    }
    let mut stdout = Vec::new();
    let status = {
        let reading = async {
            match output {
                Some(output) => drain(output, &mut stdout).await,
                None => std::future::pending().await,
            }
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
    let code = status.ok().and_then(|status| status.code());
    (code, String::from_utf8_lossy(&stdout).into_owned())
}

async fn drain(mut output: impl AsyncRead + Unpin, stdout: &mut Vec<u8>) {
    let mut buffer = [0; 4096];
    while let Ok(length @ 1..) = output.read(&mut buffer).await {
        let room = MAX_OUTPUT_BYTES - stdout.len();
        stdout.extend_from_slice(&buffer[..length.min(room)]);
    }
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
        let CommandOutcome::Exited { code, stdout } = flood else {
            panic!("{flood:?}");
        };
        assert_eq!((code, stdout.len()), (Some(0), MAX_OUTPUT_BYTES));
    }
}
