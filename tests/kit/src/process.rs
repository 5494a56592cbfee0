//! Processes as `/proc` shows them, and waiting for a condition.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use rustix::process::{Pid, Signal, kill_process};

/// How often a condition is checked.
pub const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A process as `/proc` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// In the machine's pid namespace.
    pub pid: u32,
    /// Program and arguments.
    pub arguments: Vec<String>,
}

impl Process {
    /// The program's name without its folder.
    pub fn program(&self) -> &str {
        self.arguments
            .first()
            .map_or("", |first| first.rsplit('/').next().unwrap_or(first))
    }

    /// Sends a signal; fails when the process is gone.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        kill_process(rustix_pid(self.pid)?, signal)
            .with_context(|| format!("send {signal:?} to {} {:?}", self.pid, self.program()))
    }

    /// Whether it lives, and its tracer holds all its threads (state `t` of proc(5)).
    pub fn is_suspended(&self) -> bool {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid));
        let stats = threads.into_iter().flatten().flatten();
        let mut stats = stats
            .map(|thread| fs::read_to_string(thread.path().join("stat")))
            .peekable();
        stats.peek().is_some() && stats.all(|stat| stat.is_ok_and(|stat| stat.contains(") t ")))
    }

    /// A memory field of the process's status, in KiB, such as `VmRSS` (resident) or `VmHWM` (peak resident).
    pub fn memory_kib(&self, name: &str) -> Result<f64> {
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid));
        let status = status.with_context(|| format!("read the memory of {}", self.pid))?;
        let mut lines = status.lines();
        let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
        let number = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
        number.with_context(|| format!("{} has no {name}", self.pid))
    }

    /// Resets the peak resident size to the current one (proc(5), `clear_refs`).
    pub fn reset_peak_rss(&self) -> Result<()> {
        fs::write(format!("/proc/{}/clear_refs", self.pid), "5")
            .with_context(|| format!("reset the peak RSS of {}", self.pid))
    }
}

/// Polls until `condition` holds; the error names `what`.
pub fn wait_until(
    what: &str,
    timeout: Duration,
    mut condition: impl FnMut() -> Result<bool>,
) -> Result<()> {
    let began = Instant::now();
    while !condition().with_context(|| format!("wait for {what}"))? {
        if began.elapsed() > timeout {
            bail!("waited {timeout:?} in vain for {what}");
        }
        // Long waits poll less often, which leaves the processors to other tests and ends a wait 2 % late at most.
        std::thread::sleep(POLL_INTERVAL.max(began.elapsed() / 50));
    }
    Ok(())
}

/// A pid in the type that rustix takes.
pub fn rustix_pid(pid: u32) -> Result<Pid> {
    i32::try_from(pid)
        .ok()
        .and_then(Pid::from_raw)
        .ok_or_else(|| anyhow!("{pid} is no pid"))
}
