//! A program that runs until it is ended, such as `kubectl port-forward` or `kubectl logs --follow`, and that cannot outlive this one.

use std::io::BufReader;
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result};

/// Ends the program when standard input closes, however this one ends.
const SCRIPT: &str =
    r#""$@" </dev/null 2>&1 & trap '' HUP INT TERM; exec >/dev/null 2>&1; read -r _; kill $!"#;

/// Ends its program when it is dropped.
pub struct Supervisor(Child);

impl Supervisor {
    /// Starts `supervised`, and returns what it prints on both outputs.
    pub fn spawn(supervised: &Command) -> Result<(Self, BufReader<ChildStdout>)> {
        let mut command = Command::new("sh");
        command
            .args(["-c", SCRIPT, "sh"])
            .arg(supervised.get_program())
            .args(supervised.get_args());
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("start sh")?;
        let output = BufReader::new(child.stdout.take().expect("it is piped"));
        Ok((Self(child), output))
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ = self.0.wait();
    }
}
