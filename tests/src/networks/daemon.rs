//! A third party's server in a namespace, such as a routing daemon, for as long as a scenario runs.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::NamedTempFile;

use crate::logs;
use crate::progress::tail;

/// A process in the foreground. Dropping it kills the process and its children.
#[derive(Debug)]
pub struct Daemon {
    name: String,
    child: Child,
    log: NamedTempFile,
}

impl Daemon {
    /// Starts `command`, usually from `Host::command`, and returns at once. Its output is kept with the run's logs as `name`.
    pub fn start(name: &str, command: &mut Command) -> Result<Self> {
        let log = NamedTempFile::new().context("create a log")?;
        let output = || log.as_file().try_clone().context("share the log");
        command.process_group(0).stdin(Stdio::null());
        let child = command.stdout(output()?).stderr(output()?).spawn();
        Ok(Self {
            name: name.into(),
            child: child.with_context(|| format!("start {name}"))?,
            log,
        })
    }

    /// Sends a signal to the process and its children.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        kill_process_group(Pid::from_child(&self.child), signal)
            .with_context(|| format!("send {signal:?} to {}", self.name))
    }

    /// The end of its output.
    pub fn log_tail(&self) -> String {
        format!("{}: {}", self.name, tail(self.log.path(), 30))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        // It has ended already if its machine was turned off.
        self.signal(Signal::KILL).ok();
        self.child.wait().ok();
        logs::keep(self.log.path(), &format!("{}.log", self.name));
        if std::thread::panicking() {
            eprintln!("{}", self.log_tail());
        }
    }
}
