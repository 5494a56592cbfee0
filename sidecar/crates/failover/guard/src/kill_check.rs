//! Proves that the guard can end Asterisk, on two processes that stand in for the leash and Asterisk. Left out: what follows from a failure (`pbx/`).
//!
//! A security module can refuse `kill`, and it judges a parent-death signal like any other that a user sends (`forget_original_parent` in
//! kernel/exit.c). Nobody learns that this signal was refused, so only a death shows that it arrives.
//!
//! No time is measured, so a busy machine fails no check. Each stand-in exits with 0 when its socket is closed, and the guard closes that only after
//! the signal was due: the kernel sends a parent-death signal before the parent can be reaped.

use std::io::{self, Read as _};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::{CommandExt as _, ExitStatusExt as _};
use std::process::Command;

use rustix::io::retry_on_intr;
use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};

use crate::child::spawn_with_pdeathsig;
use crate::protocol::RefusedSignal;

/// The mode of this program that runs a [`StandIn`].
pub(crate) const MODE: &str = "kill-check";
const PROGRAM: &str = "/proc/self/exe";

/// A process of the check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StandIn {
    /// For the leash. Its socket is its standard input, to which it writes the child's pid.
    Parent,
    /// For Asterisk. Its socket is its standard output.
    Child,
}

impl StandIn {
    pub(crate) const PARENT: &str = "parent";
    pub(crate) const CHILD: &str = "child";

    /// Runs until its socket is closed.
    pub fn run(self) -> io::Result<()> {
        match self {
            Self::Parent => {
                let child = spawn_with_pdeathsig(
                    &[PROGRAM, MODE, Self::CHILD].map(Into::into),
                    std::process::Stdio::null(),
                    None,
                )?;
                rustix::io::write(io::stdin(), &child.as_raw_pid().to_ne_bytes())?;
                wait_for_close(io::stdin())
            }
            Self::Child => wait_for_close(io::stdout()),
        }
    }
}

fn wait_for_close(socket: impl AsFd) -> io::Result<()> {
    retry_on_intr(|| rustix::io::read(&socket, &mut [0_u8]))?;
    Ok(())
}

/// The first signal that did not end its stand-in. The caller must be the reaper of orphans.
pub(crate) fn refused_signal() -> io::Result<Option<RefusedSignal>> {
    let (mut to_parent, of_parent) = UnixStream::pair()?;
    let (to_child, of_child) = UnixStream::pair()?;
    let mut parent = Command::new(PROGRAM)
        .arg0("pbx-guard")
        .args([MODE, StandIn::PARENT])
        .stdin(OwnedFd::from(of_parent))
        .stdout(OwnedFd::from(of_child))
        .spawn()?;
    let mut child = [0; size_of::<i32>()];
    to_parent.read_exact(&mut child)?;
    let child = Pid::from_raw(i32::from_ne_bytes(child)).ok_or(io::ErrorKind::InvalidData)?;

    // The exit status tells more than this result: a filter can also feign success.
    let _ = kill_process(Pid::from_child(&parent), Signal::KILL);
    drop(to_parent);
    let parent_signal = parent.wait()?.signal();
    drop(to_child);
    let child_signal = retry_on_intr(|| waitpid(Some(child), WaitOptions::empty()))?
        .and_then(|(_, status)| status.terminating_signal());

    Ok(match (parent_signal, child_signal) {
        (Some(libc::SIGKILL), Some(libc::SIGKILL)) => None,
        (Some(libc::SIGKILL), _) => Some(RefusedSignal::ParentDeath),
        _ => Some(RefusedSignal::Kill),
    })
}
