//! Starts the sidecar again in its own process, for a setting that only a start reads. Role and calls stay, as at a reload.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;

use rustix::process::{Pid, WaitOptions, getpid, waitpid};
use tokio::sync::Notify;

/// Runs on the main thread: only that one has the signal by which the sidecar ends with its guard, and `execve` keeps that of its caller.
pub async fn on_request(requests: Arc<Notify>) {
    loop {
        requests.notified().await;
        tracing::info!(
            "the sidecar starts again, with settings that were edited on another server"
        );
        let mut words = std::env::args_os();
        let error = Command::new(words.next().unwrap_or_default())
            .args(words)
            .exec();
        tracing::error!(%error, "the sidecar goes on with its former settings: restart pbx-ha-sidecar");
    }
}

/// A hook or a sensor that ran during such a start is still this process's child. Call this before any other is started.
pub fn reap_earlier_children() {
    let own = getpid().as_raw_pid();
    let children = pbx_support::text::read(format!("/proc/self/task/{own}/children"));
    let children = children.unwrap_or_default();
    let pids = children.split_whitespace().flat_map(str::parse);
    for child in pids.filter_map(Pid::from_raw) {
        std::thread::spawn(move || waitpid(Some(child), WaitOptions::empty()));
    }
}
