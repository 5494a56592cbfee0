//! The scheduling priority of the threads that copy and save data.

/// Behind Asterisk, calls and votes, but with a quarter of a processor beside a busy process. At nice 19 a thread on a crowded machine waits for
/// seconds, also while it holds a lock of the whole process, such as that of the memory map.
const BACKGROUND_NICE: i32 = 5;

/// Lowers the calling thread's priority, for good. On Linux each thread has its own nice value.
pub fn lower() {
    let _ = rustix::process::setpriority_process(None, BACKGROUND_NICE);
}
