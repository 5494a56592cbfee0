//! Returning freed memory to the kernel, and locking memory. The former is here because it needs `unsafe`; the guard itself allocates too
//! little to use it.

use rustix::mm::{MlockAllFlags, mlockall};
use rustix::thread::{CapabilitySet, capabilities};

/// Returns freed memory to the kernel. By itself glibc trims only above the highest live allocation, so memory use would stay high after a
/// burst of clients. Takes about a millisecond for some tens of MiB, and blocks allocations from the same arena meanwhile.
#[cfg(target_env = "gnu")]
#[allow(unsafe_code, reason = "nothing wraps malloc_trim")]
pub fn trim_heap() {
    // SAFETY: it takes a number and the allocator's own locks, and touches freed memory alone.
    unsafe { libc::malloc_trim(0) };
}

/// Keeps the free memory at the top of each thread's arena small: [`trim_heap`] does not reach it, and glibc raises its own limit with each
/// large block that is freed. Call it before any thread is started.
///
/// Each thread also gets an arena of its own. With two processors glibc has 16, and the core could wait for a lock that a backup holds at the
/// lowest priority.
#[allow(unsafe_code, reason = "nothing wraps mallopt")]
pub fn limit_free_heap() {
    #[cfg(target_env = "gnu")]
    for (option, value) in [
        (libc::M_ARENA_MAX, 64),
        (libc::M_TRIM_THRESHOLD, 256 << 10),
        (libc::M_MMAP_THRESHOLD, 256 << 10),
    ] {
        // SAFETY: it takes two numbers and the allocator's own lock.
        unsafe { libc::mallopt(option, value) };
    }
}

/// Other allocators give back by themselves, or cannot.
#[cfg(not(target_env = "gnu"))]
pub fn trim_heap() {}

/// Locks current and future pages of this process as they are touched, so that memory pressure cannot evict them. Untouched pages are not
/// loaded. Child processes do not inherit the lock.
///
/// Returns whether it was allowed. Without the capability it is not tried: the first allocation above the limit would fail.
pub fn lock_memory() -> bool {
    let all = MlockAllFlags::CURRENT | MlockAllFlags::FUTURE | MlockAllFlags::ONFAULT;
    may_lock() && mlockall(all).is_ok()
}

/// Whether limits of locked memory do not apply to this process.
fn may_lock() -> bool {
    capabilities(None).is_ok_and(|sets| sets.effective.contains(CapabilitySet::IPC_LOCK))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs in a separate process, because memory stays locked.
    #[test]
    #[ignore = "needs root"]
    fn memory_is_locked_where_that_is_allowed_and_a_limit_is_no_trap_as_root() {
        const IS_CHILD: &str = "PBXHA_TEST_LOCKS";
        if let Ok(expected) = std::env::var(IS_CHILD) {
            assert_eq!(lock_memory().to_string(), expected);
            let status = std::fs::read_to_string("/proc/self/status").unwrap();
            let line = status.lines().find(|line| line.starts_with("VmLck:"));
            assert_eq!(line.unwrap().contains(" 0 kB"), expected == "false");
            return;
        }
        let own = std::env::current_exe().unwrap();
        let name =
            "memory::tests::memory_is_locked_where_that_is_allowed_and_a_limit_is_no_trap_as_root";
        let child = |expected: &str, before: &[&str]| {
            let mut all: Vec<&std::ffi::OsStr> = before.iter().map(AsRef::as_ref).collect();
            let arguments = [
                own.as_os_str(),
                name.as_ref(),
                "--exact".as_ref(),
                "--ignored".as_ref(),
            ];
            all.extend(arguments);
            let mut command = std::process::Command::new(all[0]);
            let ended = command.args(&all[1..]).env(IS_CHILD, expected).output();
            let ended = ended.unwrap();
            let stdout = String::from_utf8_lossy(&ended.stdout);
            assert!(ended.status.success(), "{before:?}: {stdout}");
            assert!(stdout.contains("1 passed"), "{stdout}");
        };
        let as_nobody = ["setpriv", "--reuid=65534", "--clear-groups"];
        child("true", &[]);
        child(
            "false",
            &[&["prlimit", "--memlock=65536"][..], &as_nobody].concat(),
        );
    }
}
