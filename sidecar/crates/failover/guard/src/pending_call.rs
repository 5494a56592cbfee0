//! What a thread of Asterisk does that was told to stop and has not, and whether it counts as stopped all the same (R17).
//!
//! A thread in uninterruptible sleep reports its stop only when its system call returns (ptrace(2)). Once it is seized and interrupted, it runs no more of
//! Asterisk's code before that. So only its one pending call matters. The core's RULES.md lists the harmless ones.
//!
//! Nothing here follows a path of Asterisk's: that would wait for the same disk.

use std::fs;
use std::path::Path;

use rustix::process::Pid;

use crate::protocol::Obstacle;

/// In `/proc/PID/syscall`, the number of a thread that waits outside any call, as for a page.
const NO_CALL: libc::c_long = -1;

#[rustfmt::skip]
const HARMLESS: &[libc::c_long] = &[
    NO_CALL, libc::SYS_openat, libc::SYS_close, libc::SYS_mkdirat, libc::SYS_fstat, libc::SYS_newfstatat, libc::SYS_statx,
    libc::SYS_statfs, libc::SYS_fstatfs, libc::SYS_faccessat, libc::SYS_faccessat2, libc::SYS_readlinkat, libc::SYS_getdents64,
];
/// Later architectures have only the variants above.
#[cfg(target_arch = "x86_64")]
#[rustfmt::skip]
const HARMLESS_ON_THIS_ARCHITECTURE: &[libc::c_long] = &[
    libc::SYS_open, libc::SYS_creat, libc::SYS_mkdir, libc::SYS_stat, libc::SYS_lstat, libc::SYS_access, libc::SYS_readlink,
];
#[cfg(not(target_arch = "x86_64"))]
const HARMLESS_ON_THIS_ARCHITECTURE: &[libc::c_long] = &[];
/// Their first argument is a descriptor.
#[rustfmt::skip]
const HARMLESS_ON_FILES: &[libc::c_long] = &[
    libc::SYS_read, libc::SYS_readv, libc::SYS_pread64, libc::SYS_write, libc::SYS_writev, libc::SYS_pwrite64, libc::SYS_lseek,
    libc::SYS_ftruncate, libc::SYS_fsync, libc::SYS_fdatasync, libc::SYS_fcntl, libc::SYS_flock,
];

/// What keeps a thread that is seized and interrupted from counting as stopped, if anything does.
pub(crate) fn obstacle(process: Pid, thread: Pid) -> Option<Obstacle> {
    let folder = folder_of(process, thread);
    // In this order: a thread that was seen to wait begins no further call.
    if !is_in_uninterruptible_sleep(&folder) {
        return Some(Obstacle::ThreadLate);
    }
    let call = fs::read_to_string(format!("{folder}/syscall")).unwrap_or_default();
    let is_file = |descriptor: u32| {
        fs::read_link(format!("{folder}/fd/{descriptor}")).is_ok_and(|target| is_file(&target))
    };
    (!is_harmless(&call, is_file)).then_some(Obstacle::PendingCall)
}

/// Why a thread that the leash does not trace has not stopped; `None` if it has, or is about to.
pub(crate) fn obstacle_without_ptrace(process: Pid, thread: Pid) -> Option<Obstacle> {
    let folder = folder_of(process, thread);
    let status = fs::read_to_string(format!("{folder}/status")).unwrap_or_default();
    let tracer = status.lines().find_map(|it| it.strip_prefix("TracerPid:"));
    // A tracer in an outer pid namespace, as on a Kubernetes node, has the number 0 here.
    if tracer.is_some_and(|it| it.trim() != "0") || status.contains("\nState:\tt") {
        Some(Obstacle::Debugger)
    } else {
        is_in_uninterruptible_sleep(&folder).then_some(Obstacle::NoPtrace)
    }
}

fn folder_of(process: Pid, thread: Pid) -> String {
    let (process, thread) = (process.as_raw_nonzero(), thread.as_raw_nonzero());
    format!("/proc/{process}/task/{thread}")
}

fn is_in_uninterruptible_sleep(folder: &str) -> bool {
    let stat = fs::read_to_string(format!("{folder}/stat")).unwrap_or_default();
    stat.rsplit_once(") ")
        .is_some_and(|(_, rest)| rest.starts_with('D'))
}

/// `call` is the line of `/proc/PID/syscall`: the number, and the arguments in hexadecimal.
fn is_harmless(call: &str, is_file: impl Fn(u32) -> bool) -> bool {
    let mut words = call.split_ascii_whitespace();
    let Some(number) = words.next().and_then(|it| it.parse().ok()) else {
        return false;
    };
    let descriptor = words
        .next()
        .and_then(|it| u32::from_str_radix(it.strip_prefix("0x")?, 16).ok());
    HARMLESS.contains(&number)
        || HARMLESS_ON_THIS_ARCHITECTURE.contains(&number)
        || HARMLESS_ON_FILES.contains(&number) && descriptor.is_some_and(is_file)
}

/// The link of a socket or a pipe is no path.
fn is_file(target: &Path) -> bool {
    target.is_absolute() && !target.starts_with("/dev")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_harmless_on(number: libc::c_long, target: &str) -> bool {
        let is_file = |descriptor| descriptor == 0x1f && is_file(Path::new(target));
        is_harmless(&format!("{number} 0x1f 0x7ffe0 0xa0\n"), is_file)
    }

    #[test]
    fn a_write_is_harmless_only_to_a_file() {
        assert!(is_harmless_on(libc::SYS_write, "/srv/calls/1.wav"));
        for target in ["socket:[4711]", "pipe:[4711]", "/dev/dahdi/channel"] {
            assert!(!is_harmless_on(libc::SYS_write, target), "{target}");
        }
    }

    #[test]
    fn a_call_that_is_not_listed_or_not_known_is_not_harmless() {
        assert!(is_harmless_on(libc::SYS_openat, "") && is_harmless_on(NO_CALL, ""));
        for number in [
            libc::SYS_sendto,
            libc::SYS_unlinkat,
            libc::SYS_renameat2,
            libc::SYS_clone,
        ] {
            assert!(!is_harmless_on(number, "/srv/calls/1.wav"), "{number}");
        }
        assert!(!is_harmless("running\n", |_| true) && !is_harmless("", |_| true));
    }
}
