//! Simulates a slow machine by stopping a process most of the time, in intervals too short to count as a hang.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

use rustix::process::Signal;

use crate::cluster::Process;

const RUNS: Duration = Duration::from_millis(5);

/// Throttles a process until dropped.
pub struct Throttle {
    is_over: Arc<AtomicBool>,
    worker: Option<JoinHandle<()>>,
}

impl Throttle {
    /// Lets `process` run for `1 / parts` of the time.
    pub fn begin(process: Process, parts: u32) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&is_over);
        let worker = std::thread::spawn(move || {
            while !ends.load(Ordering::Relaxed) && process.signal(Signal::STOP).is_ok() {
                sleep(RUNS * (parts - 1));
                process.signal(Signal::CONT).ok();
                sleep(RUNS);
            }
        });
        Self {
            is_over,
            worker: Some(worker),
        }
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        if let Some(worker) = self.worker.take() {
            worker.join().ok();
        }
    }
}
