//! CPU priority over ordinary programs, where allowed (`CAP_SYS_NICE`), so that a failover is not delayed on a busy machine. Asterisk keeps
//! its normal priority.
//!
//! Real-time priority is avoided on purpose. A real-time thread waits for the processor on which it ran last, while another one may be
//! idle; and most kernels do not preempt another process's long system call. Loading the rules of 4,000 services into nftables held up a
//! real-time thread for 2.7 s, and a thread scheduled as here for 10 ms, or 43 with both processors busy (measured; keepalived, which is
//! real-time, moved its address).

use rustix::process::getpriority_process;

/// The shortest time slice that Linux allows.
const SHORT_SLICE_NS: u64 = 100_000;
const LOWEST_NICE: i32 = -20;

/// Gives this thread the highest non-real-time priority and [short time slices](use_short_time_slices). Its children inherit neither.
///
/// Returns whether it was allowed; if not, only the short slices apply.
pub fn raise_priority() -> bool {
    set_sched_attr(LOWEST_NICE) || {
        use_short_time_slices();
        false
    }
}

/// Gives this thread time slices of a tenth of a millisecond instead of about three. Its CPU share stays the same, but its latency under
/// load drops (EEVDF, Linux 6.12 and later; no effect before). Needs no privilege.
///
/// Returns whether the kernel took it.
pub fn use_short_time_slices() -> bool {
    set_sched_attr(getpriority_process(None).unwrap_or(0))
}

#[allow(unsafe_code, reason = "neither rustix nor nix has sched_setattr")]
fn set_sched_attr(nice: i32) -> bool {
    let size = size_of::<libc::sched_attr>();
    let attributes = libc::sched_attr {
        size: u32::try_from(size).expect("it is 48 bytes"),
        sched_policy: libc::SCHED_OTHER.cast_unsigned(),
        // Children get the default time slice and priority.
        sched_flags: libc::SCHED_FLAG_RESET_ON_FORK.unsigned_abs().into(),
        sched_nice: nice,
        sched_priority: 0,
        sched_runtime: SHORT_SLICE_NS,
        sched_deadline: 0,
        sched_period: 0,
    };
    // SAFETY: the attributes are live, of the size that they declare, and only read; 0 is this thread, the last 0 no flags.
    unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) == 0 }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// The place of `nice` (field 19 of proc(5)) among the fields after the program's name.
    const NICE_INDEX: usize = 16;

    fn nice(stat: &str) -> i32 {
        let (_, after_name) = stat.rsplit_once(')').unwrap();
        let field = after_name.split_ascii_whitespace().nth(NICE_INDEX);
        field.unwrap().parse().unwrap()
    }

    #[test]
    fn a_raised_priority_is_not_inherited_by_children() {
        let own = || nice(&std::fs::read_to_string("/proc/thread-self/stat").unwrap());
        // On a thread of its own, which ends with the test.
        let worker = std::thread::spawn(move || {
            let before = own();
            let expected = if raise_priority() {
                LOWEST_NICE
            } else {
                before
            };
            assert_eq!(own(), expected);
            let child = Command::new("cat").arg("/proc/self/stat").output().unwrap();
            let child = String::from_utf8(child.stdout).unwrap();
            assert_eq!(nice(&child), before.max(0));
        });
        worker.join().unwrap();
    }

    #[test]
    fn short_time_slices_do_not_change_the_priority() {
        let read = |thread: &str| std::fs::read_to_string(thread).unwrap();
        std::thread::spawn(move || {
            let before = nice(&read("/proc/thread-self/stat"));
            assert!(use_short_time_slices());
            assert_eq!(nice(&read("/proc/thread-self/stat")), before);
            // Kernels that can say so have it in nanoseconds.
            let sched = read("/proc/thread-self/sched");
            let slice = sched.lines().find(|line| line.starts_with("se.slice"));
            if let Some(slice) = slice {
                assert!(slice.ends_with(" 100000"), "{slice}");
            }
        })
        .join()
        .unwrap();
    }
}
