//! Threads that may block on the disk, and have Asterisk's user.

use pbx_crds::names::ASTERISK_UID_VARIABLE;
use pbx_support::priority;
use pbx_support::task_queue::TaskQueue;
use rustix::process::Uid;
use rustix::thread::set_thread_uid;

/// Switches only this thread to Asterisk's user: the others need root's privileges.
fn switch_to_asterisk_user() {
    let user = std::env::var(ASTERISK_UID_VARIABLE)
        .ok()
        .and_then(|user| user.parse().ok());
    let Some(user) = user else { return };
    if let Err(error) = set_thread_uid(Uid::from_raw(user)) {
        tracing::warn!(%error, user, "Asterisk's folders may not be writable: the sidecar's container needs the capability SETUID");
    }
}

/// Starts a thread with a runtime of its own, whose tasks all wait while one of them blocks.
pub fn spawn_runtime<F: Future<Output = ()>>(
    name: &str,
    task: impl FnOnce() -> F + Send + 'static,
) -> std::io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let work = move || {
        priority::lower();
        switch_to_asterisk_user();
        runtime.block_on(task());
    };
    std::thread::Builder::new()
        .name(name.into())
        .spawn(work)
        .map(drop)
}

/// Handle to the thread that owns a file store. The thread ends when the last handle is dropped.
#[derive(Debug)]
pub struct DiskThread<S>(TaskQueue<S>);

impl<S> Clone for DiskThread<S> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<S: Send + 'static> DiskThread<S> {
    /// Starts the thread, under this name.
    pub fn start(name: &str, mut store: S) -> std::io::Result<Self> {
        let (queue, mut job_rx) = TaskQueue::new();
        let work = move || {
            priority::lower();
            switch_to_asterisk_user();
            while let Some(job) = job_rx.blocking_recv() {
                job(&mut store);
            }
        };
        std::thread::Builder::new().name(name.into()).spawn(work)?;
        Ok(Self(queue))
    }

    /// Runs a job on the disk thread, and returns its result.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut S) -> T + Send + 'static,
    ) -> T {
        let result = self.0.run(job).await;
        result.expect("the thread outlives its handles, and no job panics")
    }
}
