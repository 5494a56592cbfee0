//! PID 1 of both containers of a PBX pod, and the leash between it and Asterisk.
//!
//! Reading order: [`protocol`] has the messages between sidecar and guard, `connection` their socket; [`deadline`] and [`backoff`] are the rules
//! about time, without system calls; [`kill_check`] proves that Asterisk can be ended; [`pbx`] is the loop that carries out the sidecar's orders; `process` is one run of Asterisk as the guard sees
//! it, `exit_detection` its end as early as the kernel shows it; [`leash`] is the process that the kernel kills at the deadline, with its `timer`,
//! its `thread_stop` with `pending_call`, which suspends Asterisk just before, its [`standby_filter`], and its `leash_link` to the guard; [`sidecar`] keeps the sidecar running, with its [`kept_sockets`]; [`install`] and [`seed`] are what init containers do; [`schedule`] gives
//! deadline-critical threads CPU priority; [`root_folder`] shows the sidecar Asterisk's files.
//! The rest is support: [`arguments`], [`log`], [`child`], `signals`, [`memory`], [`writers`].
//!
//! Left out on purpose: threads (a parent-death signal follows the *thread* that forked), an async
//! runtime, and any decision about roles: the guard knows deadlines, not votes.
//!
//! Invariants:
//! - A deadline only moves later, and one that comes too late is refused.
//! - The timer is never disarmed.

pub mod arguments;
pub mod backoff;
pub mod child;
mod connection;
pub mod deadline;
mod exit_detection;
pub mod install;
pub mod kept_sockets;
pub mod kill_check;
pub mod leash;
mod leash_link;
pub mod log;
pub mod memory;
pub mod pbx;
mod pending_call;
mod process;
pub mod protocol;
pub mod root_folder;
pub mod schedule;
pub mod seed;
pub mod sidecar;
mod signals;
pub mod standby_filter;
mod thread_stop;
mod timer;
pub mod writers;

use rustix::time::{ClockId, Timespec, clock_gettime};

/// Now on `CLOCK_BOOTTIME`, in nanoseconds: the clock of every deadline, which goes on while the
/// machine is suspended and which nobody can set.
pub fn boot_now_ns() -> u64 {
    let now = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(now.tv_sec).expect("the time since boot is not negative");
    let nanoseconds = u64::try_from(now.tv_nsec).expect("nanoseconds are not negative");
    seconds * 1_000_000_000 + nanoseconds
}

/// The poll timeout until `at_ns`. Poll does not count suspended time, so callers must read the clock again afterwards.
pub(crate) fn timespec_until(at_ns: u64) -> Timespec {
    let left_ns = at_ns.saturating_sub(boot_now_ns());
    Timespec {
        tv_sec: (left_ns / 1_000_000_000).cast_signed(),
        tv_nsec: (left_ns % 1_000_000_000).cast_signed(),
    }
}
