//! The scheduling priority of threads that must not delay Asterisk, calls or votes.

const HIGHEST_NICE: i32 = 19;

/// Gives the calling thread the lowest priority, for good. On Linux each thread has its own nice value.
pub fn make_lowest() {
    let _ = rustix::process::setpriority_process(None, HIGHEST_NICE);
}
