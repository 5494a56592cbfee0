//! A program that runs until it is ended, such as `journalctl --follow`, and that cannot outlive this one.

use std::io::{BufReader, PipeReader, pipe};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

/// Ends the program when standard input closes, however this one ends.
const SCRIPT: &str =
    r#""$@" </dev/null 2>&1 & trap '' HUP INT TERM; exec >/dev/null 2>&1; read -r _; kill $!"#;

/// Ends its program when it is dropped.
pub struct Supervisor(Child);

impl Supervisor {
    /// Starts `supervised`, and returns what it prints on both outputs.
    pub fn spawn(supervised: &Command) -> Result<(Self, BufReader<PipeReader>)> {
        let (output, writer) = pipe().context("make a pipe")?;
        let mut command = Command::new("sh");
        command
            .args(["-c", SCRIPT, "sh"])
            .arg(supervised.get_program())
            .args(supervised.get_args())
            .stdin(Stdio::piped())
            .stdout(writer);
        let child = command
            .spawn()
            .with_context(|| format!("start {}", command.get_program().display()))?;
        Ok((Self(child), BufReader::new(output)))
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ = self.0.wait();
    }
}
