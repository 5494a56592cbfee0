//! Detects Asterisk's death before the kernel has finished tearing the process down.
//!
//! Asterisk can be reaped only 15 to 40 ms after a fatal signal (its memory is given back, 70 threads end, closing its inotify watch waits
//! for the kernel; measured on Linux 6.18). It executes nothing in that time: a fatal signal is put on every thread in one step, and a
//! thread with a pending SIGKILL never returns from the kernel. It can only finish a send already in progress, so it answers no later
//! request.
//!
//! So a few of its threads are watched (`PIDFD_THREAD`, Linux 6.9): the first of them ends within a millisecond, and `/proc/PID/stat` then
//! has the code that the whole process ends with. Where that is unavailable (an older kernel, an Asterisk that exits with code 0) the exit
//! is detected by reaping as usual.
//!
//! While the kernel writes a core dump, no thread ends, for tenths of a second or more. So that file is also read at each renewal of the deadline.

use std::fs;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::process::{Pid, PidfdFlags, pidfd_open};

use crate::child::threads_of;

/// Any one of them would do; more are quicker, since threads end in no order.
pub(crate) const WATCHED_THREADS: usize = 3;
/// `PIDFD_THREAD` of linux/pidfd.h, which is `O_EXCL`; rustix has no name for it.
const PIDFD_THREAD: PidfdFlags = PidfdFlags::from_bits_retain(libc::O_EXCL.cast_unsigned());
/// The place of `exit_code` (field 52 of proc(5)) among the fields after the program's name.
const EXIT_CODE_INDEX: usize = 49;
/// For a stopped process the same field holds the stop signal.
const STOP_SIGNALS: [i32; 4] = [libc::SIGSTOP, libc::SIGTSTP, libc::SIGTTIN, libc::SIGTTOU];

/// Watches one process, which must not be reaped while the watch is in use.
#[derive(Debug)]
pub(crate) struct ExitWatch {
    process: Pid,
    threads: Vec<OwnedFd>,
}

impl ExitWatch {
    /// For a process that has just been executed: it has one thread, so nothing is watched yet.
    pub(crate) fn new(process: Pid) -> Self {
        Self {
            process,
            threads: Vec::new(),
        }
    }

    /// Watches some threads, unless it does already.
    pub(crate) fn attach(&mut self) {
        if !self.threads.is_empty() {
            return;
        }
        let threads = threads_of(self.process)
            // The first thread's descriptor shows no more than the process's own.
            .filter(|&thread| thread != self.process)
            .filter_map(|thread| pidfd_open(thread, PIDFD_THREAD).ok());
        self.threads.extend(threads.take(WATCHED_THREADS));
    }

    /// The descriptors to poll for input: at most [`WATCHED_THREADS`].
    pub(crate) fn threads(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.threads.iter().map(AsFd::as_fd)
    }

    /// Called when a watched thread exits. If the process lives on, call `attach` again.
    pub(crate) fn detach(&mut self) {
        self.threads.clear();
    }

    pub(crate) fn is_dying(&self) -> bool {
        let process = self.process.as_raw_nonzero().get();
        fs::read_to_string(format!("/proc/{process}/stat")).is_ok_and(|stat| is_fatal(&stat))
    }
}

/// Whether `/proc/PID/stat` shows that the process is exiting, with a code other than 0. The kernel shows a code only once
/// every thread carries the signal (`SIGNAL_GROUP_EXIT`), or while the process is stopped: by a signal, or by a tracer (state `t`).
fn is_fatal(stat: &str) -> bool {
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let exit_code = after_name
        .split_ascii_whitespace()
        .nth(EXIT_CODE_INDEX)
        .and_then(|field| field.parse::<i32>().ok());
    let is_traced = after_name.trim_start().starts_with('t');
    let is_stop = |code: i32| STOP_SIGNALS.contains(&code) || is_interrupt(code);
    !is_traced && exit_code.is_some_and(|code| code != 0 && !is_stop(code))
}

/// State and code are not read in one step. An exit code has no signal beside it.
fn is_interrupt(code: i32) -> bool {
    code >> 8 == libc::PTRACE_EVENT_STOP && !libc::WIFEXITED(code)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stat(state: char, exit_code: i32) -> String {
        let middle = vec!["0"; 48].join(" ");
        format!("42 (a (strange) name) {state} {middle} {exit_code}\n")
    }

    #[test]
    fn an_exit_code_is_fatal_and_a_stop_signal_is_not() {
        let cases = [
            ('S', 0, false),
            ('S', libc::SIGKILL, true),
            ('Z', libc::SIGSEGV | 0x80, true),
            ('Z', 256, true),
            ('T', libc::SIGSTOP, false),
            ('T', libc::SIGTTOU, false),
            ('t', libc::SIGURG, false),
            ('R', libc::PTRACE_EVENT_STOP << 8 | libc::SIGTRAP, false),
            ('Z', 128 << 8, true),
        ];
        for (state, code, expected) in cases {
            assert_eq!(is_fatal(&stat(state, code)), expected, "{state} {code}");
        }
    }

    #[test]
    fn a_malformed_stat_is_not_fatal() {
        for text in ["", "42 (x) S", ") ", &"9 ".repeat(60)] {
            assert!(!is_fatal(text), "{text:?}");
        }
    }
}
