//! Stops all threads of the leash's child, and knows when the kernel has confirmed each. Left out: when that is done, and the timer (`leash.rs`).
//!
//! The leash becomes their tracer, since SIGCONT does not end a ptrace-stop, and since `PTRACE_O_EXITKILL` kills them before the end of their tracer
//! could wake them. It traces them only meanwhile, so that gdb and strace work on a running Asterisk. Where ptrace is forbidden it sends SIGSTOP,
//! and can only notice that somebody has sent SIGCONT.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt as _;

use rustix::process::{Pid, Signal, WaitStatus, kill_process};

use crate::child::threads_of;
use crate::pending_call;
use crate::protocol::Obstacle;

/// The links of `/proc/PID/task` beside one for each thread.
const OWN_LINKS: u64 = 2;

#[derive(Debug)]
pub(crate) struct ThreadStop {
    process: Pid,
    /// `None` while the threads are to run.
    method: Option<Method>,
    /// Also those that are let go as soon as they stand: only a thread that stands can be detached.
    tracees: Vec<Tracee>,
    /// The kernel has reported that all threads stand for a stop signal.
    is_group_stopped: bool,
    /// They stood for SIGSTOP, and may have run since.
    was_continued: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Ptrace,
    Sigstop,
}

#[derive(Clone, Copy, Debug)]
struct Tracee {
    thread: Pid,
    /// Once it stands: the signal that it was about to take, or 0.
    pending_signal: Option<i32>,
}

impl ThreadStop {
    pub(crate) fn new(process: Pid) -> Self {
        Self {
            process,
            method: None,
            tracees: Vec::new(),
            is_group_stopped: false,
            was_continued: false,
        }
    }

    /// Stops what still runs, and never waits. Returns the method once all threads stand; until then, call it again.
    pub(crate) fn stop(&mut self) -> Option<Method> {
        let method = self.method.unwrap_or_else(|| self.begin());
        self.method = Some(method);
        let is_complete = match method {
            Method::Ptrace => self.seize_remaining(),
            Method::Sigstop => self.is_group_stopped,
        };
        is_complete.then_some(method)
    }

    /// Why [`ThreadStop::stop`] has not stopped all threads yet.
    pub(crate) fn obstacle(&self) -> Obstacle {
        let untraced = threads_of(self.process).filter(|it| !self.is_traced(*it));
        untraced
            .filter_map(|thread| pending_call::obstacle_without_ptrace(self.process, thread))
            .chain(self.obstacles_of_tracees())
            .max()
            .unwrap_or(Obstacle::ThreadLate)
    }

    fn obstacles_of_tracees(&self) -> impl Iterator<Item = Obstacle> {
        let waiting = self.tracees.iter().filter(|it| it.pending_signal.is_none());
        waiting.filter_map(|it| pending_call::obstacle(self.process, it.thread))
    }

    /// Lets the threads run again.
    pub(crate) fn release(&mut self) {
        if self.method.take() == Some(Method::Sigstop) {
            // It is an unreaped child, so this cannot fail.
            let _ = kill_process(self.process, Signal::CONT);
            (self.is_group_stopped, self.was_continued) = (false, false);
        }
        self.detach_stopped();
    }

    /// Whether threads that all stood may have run since.
    pub(crate) fn was_woken(&self) -> bool {
        self.was_continued
    }

    /// Takes what `wait` has reported of a thread.
    pub(crate) fn on_status(&mut self, thread: Pid, status: WaitStatus) {
        let tracee = self.tracees.iter_mut().find(|it| it.thread == thread);
        match (tracee, status.stopping_signal()) {
            (Some(tracee), Some(signal)) => {
                let is_interrupted = status.as_raw() >> 16 == libc::PTRACE_EVENT_STOP;
                tracee.pending_signal = Some(if is_interrupted { 0 } else { signal });
            }
            (_, signal) if signal.is_some() || status.continued() => {
                // A second stop is reported only after a SIGCONT, and takes the place of that report.
                self.was_continued |= self.is_group_stopped && self.method == Some(Method::Sigstop);
                self.is_group_stopped = signal.is_some();
            }
            _ => self.tracees.retain(|it| it.thread != thread),
        }
        if self.method.is_none() {
            self.detach_stopped();
        }
    }

    fn begin(&mut self) -> Method {
        if self.is_traced(self.process) || self.seize(self.process) {
            return Method::Ptrace;
        }
        let _ = kill_process(self.process, Signal::STOP);
        Method::Sigstop
    }

    /// A thread that has not stopped yet may be making another, so the threads are counted only once all known ones stand.
    fn seize_remaining(&mut self) -> bool {
        let is_waiting = self.obstacles_of_tracees().next().is_some();
        let task = fs::metadata(format!("/proc/{}/task", self.process.as_raw_nonzero()));
        let are_all_traced =
            task.is_ok_and(|task| task.nlink() == OWN_LINKS + self.tracees.len() as u64);
        if !are_all_traced {
            for thread in threads_of(self.process) {
                // A thread that is ending cannot be seized, and is soon no longer counted.
                let _ = self.is_traced(thread) || self.seize(thread);
            }
        }
        are_all_traced && !is_waiting
    }

    fn is_traced(&self, thread: Pid) -> bool {
        self.tracees.iter().any(|it| it.thread == thread)
    }

    fn seize(&mut self, thread: Pid) -> bool {
        let is_seized = ptrace(Request::Seize, thread, libc::PTRACE_O_EXITKILL).is_ok();
        if is_seized {
            // It fails only for a thread that has ended, which `wait` reports.
            let _ = ptrace(Request::Interrupt, thread, 0);
            self.tracees.push(Tracee {
                thread,
                pending_signal: None,
            });
        }
        is_seized
    }

    fn detach_stopped(&mut self) {
        self.tracees.retain(|it| {
            // As above.
            let detach = |signal| drop(ptrace(Request::Detach, it.thread, signal));
            it.pending_signal.map(detach).is_none()
        });
    }
}

/// The requests that take a number, and no address.
#[derive(Clone, Copy)]
enum Request {
    Seize,
    Interrupt,
    Detach,
}

#[allow(unsafe_code, reason = "rustix has no ptrace")]
fn ptrace(request: Request, thread: Pid, data: i32) -> io::Result<()> {
    let request = match request {
        Request::Seize => libc::PTRACE_SEIZE,
        Request::Interrupt => libc::PTRACE_INTERRUPT,
        Request::Detach => libc::PTRACE_DETACH,
    };
    let (thread, data) = (thread.as_raw_nonzero().get(), libc::c_long::from(data));
    // SAFETY: these three requests read and write no memory: they take the address 0, and options or a signal as their data.
    match unsafe { libc::ptrace(request, thread, std::ptr::null_mut::<libc::c_void>(), data) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
