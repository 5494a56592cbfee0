//! Signals the clients that asked for a signal with each message. Uses a pidfd, so a process that reuses the PID is never signalled.

use std::os::fd::OwnedFd;

use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal, test_kill_process};

/// A process that can be signalled.
#[derive(Debug)]
pub struct Process(OwnedFd);

impl Process {
    /// Opens a process by PID. `None` if it is in another PID namespace (the kernel then reports 0 or nothing), has exited, or belongs to a user
    /// that this process may not signal.
    pub fn open(pid: Option<i32>) -> Option<Self> {
        let pid = Pid::from_raw(pid?)?;
        let process = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        test_kill_process(pid).ok()?;
        Some(Self(process))
    }

    /// Sends a signal below 32. Failure is only logged: a client's exit is noticed when its connection closes.
    pub fn signal(&self, number: u32) {
        let signal = i32::try_from(number).ok().and_then(Signal::from_named_raw);
        if let Some(signal) = signal
            && let Err(error) = pidfd_send_signal(&self.0, signal)
        {
            tracing::debug!(%error, number, "heartbeat client not signalled");
        }
    }
}
