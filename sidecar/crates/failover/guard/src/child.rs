//! Processes: starting a child that dies with its parent, reaping, and killing what is left over.

use std::ffi::OsString;
use std::fs;
use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, WaitStatus, getpid, getppid, kill_process,
    set_parent_process_death_signal, setpriority_process, wait,
};

use crate::protocol::ExitKind;
use crate::signals::restore_defaults;

/// The result of an attempt to reap a child.
#[derive(Clone, Copy, Debug)]
pub enum Reaped {
    /// This child was reaped; there may be more.
    Dead(Pid, WaitStatus),
    /// Children, none of them dead.
    AllAlive,
    /// No child at all.
    NoChild,
}

/// Executes `command` (the program first) with default signals, this standard input and this further variable; the
/// kernel kills it when the calling thread ends, however it ends, unless a security module [refuses that](crate::kill_check). Returns once it is executed.
///
/// A program with set-user-ID or file capabilities, or one that changes its user itself, loses that
/// parent-death signal (prctl(2), `PR_SET_PDEATHSIG`): start it as the user that it shall run as.
#[allow(
    unsafe_code,
    reason = "only code between fork and exec can set what exec keeps"
)]
pub fn spawn_with_pdeathsig(
    command: &[OsString],
    input: Stdio,
    variable: Option<(&str, OsString)>,
) -> io::Result<Pid> {
    let (program, arguments) = command.split_first().ok_or(Errno::NOENT)?;
    let parent = getpid();
    let mut spawn = Command::new(program);
    spawn.args(arguments).stdin(input).envs(variable);
    // SAFETY: between fork and exec the closure makes system calls only: it neither allocates nor
    // locks, and this program has one thread.
    unsafe {
        spawn.pre_exec(move || {
            set_parent_process_death_signal(Some(Signal::KILL))?;
            // The parent may have died before the parent-death signal was set: then nothing would kill us.
            if getppid() != Some(parent) {
                return Err(Errno::SRCH.into());
            }
            restore_defaults()
        });
    }
    // The handle is not needed: the caller reaps by pid.
    spawn.spawn().map(|child| Pid::from_child(&child))
}

/// Lowers all threads of a process to a tenth of the normal CPU share under contention.
pub fn lower_priority(pid: Pid) {
    const NICE: i32 = 10;
    for id in threads_of(pid) {
        // The thread may have exited meanwhile, which is fine.
        let _ = setpriority_process(Some(id), NICE);
    }
}

/// The threads of a process; none if it is gone.
pub(crate) fn threads_of(pid: Pid) -> impl Iterator<Item = Pid> {
    let threads = fs::read_dir(format!("/proc/{}/task", pid.as_raw_nonzero()));
    threads.into_iter().flatten().filter_map(|thread| {
        let name = thread.ok()?.file_name();
        Pid::from_raw(name.to_str()?.parse().ok()?)
    })
}

/// Sends a signal to all descendants of this process but `spared`, each before its children are looked up.
pub(crate) fn signal_descendants(signal: Signal, spared: [Pid; 2]) {
    let mut parents = vec![getpid()];
    while let Some(parent) = parents.pop() {
        for thread in threads_of(parent) {
            let (parent, thread) = (parent.as_raw_nonzero(), thread.as_raw_nonzero());
            let children = fs::read_to_string(format!("/proc/{parent}/task/{thread}/children"));
            for child in parse_pids(&children.unwrap_or_default()) {
                if !spared.contains(&child) {
                    // It has ended, or runs as another user.
                    let _ = kill_process(child, signal);
                }
                parents.push(child);
            }
        }
    }
}

fn parse_pids(list: &str) -> impl Iterator<Item = Pid> {
    list.split_ascii_whitespace()
        .filter_map(|pid| Pid::from_raw(pid.parse().ok()?))
}

/// Reaps one dead child, if there is one; never waits.
pub fn reap() -> Reaped {
    wait_without_blocking(WaitOptions::empty())
}

/// Like [`reap`], but also returns children and traced threads that have stopped or been continued.
pub(crate) fn next_change() -> Option<(Pid, WaitStatus)> {
    match wait_without_blocking(WaitOptions::UNTRACED | WaitOptions::CONTINUED) {
        Reaped::Dead(pid, status) => Some((pid, status)),
        Reaped::AllAlive | Reaped::NoChild => None,
    }
}

fn wait_without_blocking(options: WaitOptions) -> Reaped {
    loop {
        // Not `waitpid(None, ..)`: that is the own process group only, and an orphan may have left it.
        match wait(options | WaitOptions::NOHANG) {
            Ok(Some((pid, status))) => return Reaped::Dead(pid, status),
            Ok(None) => return Reaped::AllAlive,
            Err(Errno::INTR) => {}
            // ECHILD; no other error is possible for these arguments.
            Err(_) => return Reaped::NoChild,
        }
    }
}

/// How a reaped process ended.
pub fn exit_kind(status: WaitStatus) -> ExitKind {
    match (status.exit_status(), status.terminating_signal()) {
        (Some(code), _) => ExitKind::Code(code),
        (None, Some(signal)) => ExitKind::Signal(signal),
        (None, None) => ExitKind::Code(status.as_raw()),
    }
}

/// Sends `SIGKILL` to every child of this thread. Returns those that it reached, and those that it has no right to kill.
pub(crate) fn kill_children() -> io::Result<(Vec<Pid>, Vec<Pid>)> {
    let children = fs::read_to_string("/proc/thread-self/children")?;
    Ok(parse_pids(&children).partition(|&pid| kill_process(pid, Signal::KILL).is_ok()))
}
