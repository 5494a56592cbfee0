//! Processes as `/proc` shows them, and waiting for a condition.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use rustix::process::{Pid, Signal, kill_process};

/// How often a condition is checked.
pub const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The clock tick of proc(5) on every Linux machine.
pub const TICK: Duration = Duration::from_millis(10);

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

/// The user and system time of a process, with that of its threads that have ended.
pub fn processor_time(pid: u32) -> Result<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
    let ticks = stat.ok().as_deref().and_then(ticks_in);
    Ok(TICK * ticks.with_context(|| format!("read the processor time of {pid}: has it ended?"))?)
}

/// Fields 14 and 15 of proc(5). The state, behind the name, is field 3.
fn ticks_in(stat: &str) -> Option<u32> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let user: u32 = fields.next()?.parse().ok()?;
    let system: u32 = fields.next()?.parse().ok()?;
    user.checked_add(system)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processor_time_is_read_past_the_name() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 1 2 3 4 250 50 7 8 20 0 1 0 4242 1000 5 0";
        assert_eq!(ticks_in(stat), Some(300));
        assert!(ticks_in("7 (a) S").is_none());
    }
}
