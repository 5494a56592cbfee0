//! A thread that runs blocking disk jobs sequentially.

use pbx_crds::names::ASTERISK_UID_VARIABLE;
use rustix::process::{Uid, setpriority_process};
use rustix::thread::set_thread_uid;

use crate::task_queue::JobLine;

/// The lowest priority: Asterisk, calls and votes come first.
const HIGHEST_NICE: i32 = 19;

/// Whether Asterisk's folders belong to another user. Then only disk threads may write there, and other threads may be unable to read.
pub fn is_anothers() -> bool {
    std::env::var_os(ASTERISK_UID_VARIABLE).is_some()
}

/// Switches only this thread to Asterisk's user: the others need root's privileges.
fn become_asterisk() {
    let user = std::env::var(ASTERISK_UID_VARIABLE)
        .ok()
        .and_then(|user| user.parse().ok());
    let Some(user) = user else { return };
    if let Err(error) = set_thread_uid(Uid::from_raw(user)) {
        tracing::warn!(%error, user, "Asterisk's folders may not be writable: the sidecar's container needs the capability SETUID");
    }
}

/// Handle to the thread that owns a file store. The thread ends when the last handle is dropped.
#[derive(Debug)]
pub struct Disk<S>(JobLine<S>);

impl<S> Clone for Disk<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: Send + 'static> Disk<S> {
    /// Starts the thread, under this name.
    pub fn start(name: &str, mut store: S) -> std::io::Result<Self> {
        let (line, mut to_do) = JobLine::new();
        let work = move || {
            let _ = setpriority_process(None, HIGHEST_NICE);
            become_asterisk();
            while let Some(job) = to_do.blocking_recv() {
                job(&mut store);
            }
        };
        std::thread::Builder::new().name(name.into()).spawn(work)?;
        Ok(Self(line))
    }

    /// Runs a job on the disk thread, and returns its result.
    pub async fn ask<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut S) -> T + Send + 'static,
    ) -> T {
        let done = self.0.ask(job).await;
        done.expect("the thread lives as long as there is a way to it, and no job panics")
    }
}
