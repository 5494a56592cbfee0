//! Lets a loop that polls files skip its rounds while inotify reports no change. The loop's interval stays the most often that it runs.
//!
//! All gates of a process share one inotify instance, since a user has few ([`crate::folder_watch`]). So a change opens every gate, and at worst each
//! loop polls as it would without one.

use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::atomic::{AtomicI32, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use rustix::fs::inotify::{CreateFlags, WatchFlags, add_watch, init};
use rustix::io::{read, retry_on_intr};
use tokio::sync::watch;

use crate::clock::coalescing_timer::sleep_coalesced;
use crate::folder_watch::{BUFFER_BYTES, is_local};

/// A mount, and the renaming of a folder further up, raise no event.
const RESCAN_INTERVAL: Duration = Duration::from_secs(10);
/// The kernel merges the events of this time.
const READ_PAUSE: Duration = Duration::from_millis(100);

static INOTIFY: LazyLock<Option<Arc<Inotify>>> = LazyLock::new(|| Inotify::start().ok());

struct Inotify {
    descriptor: OwnedFd,
    /// The kernel numbers watches in ascending order.
    newest_watch: AtomicI32,
    changes: watch::Sender<()>,
}

impl Inotify {
    fn start() -> io::Result<Arc<Self>> {
        let inotify = Arc::new(Self {
            descriptor: init(CreateFlags::CLOEXEC)?,
            newest_watch: AtomicI32::new(0),
            changes: watch::Sender::new(()),
        });
        let own = inotify.clone();
        let forward = move || {
            let mut buffer = [0; BUFFER_BYTES];
            loop {
                // An error counts as a change, which leaves the loops polling.
                let _ = retry_on_intr(|| read(&own.descriptor, &mut buffer));
                own.changes.send_replace(());
                std::thread::sleep(READ_PAUSE);
            }
        };
        std::thread::Builder::new()
            .name("poll-gate".into())
            .spawn(forward)?;
        Ok(inotify)
    }
}

/// Has each change of a file, or of the files directly in a folder, open the gates. Returns whether that is certain: not if the path is missing or
/// on a network file system, or if the kernel refuses. Call it in every round, on the thread that reads the files: it may block.
pub fn watch_contents(path: &Path) -> bool {
    add(path, WatchFlags::MODIFY | WatchFlags::ATTRIB)
}

/// Like [`watch_contents`], but only for the names in a folder.
pub fn watch_names(folder: &Path) -> bool {
    add(folder, WatchFlags::empty())
}

fn add(path: &Path, events: WatchFlags) -> bool {
    let Some(inotify) = INOTIFY.as_ref().filter(|_| is_local(path)) else {
        return false;
    };
    let names = WatchFlags::CREATE | WatchFlags::DELETE | WatchFlags::MOVE | WatchFlags::MOVE_SELF;
    let events = events | names | WatchFlags::MASK_ADD;
    let Ok(watch) = add_watch(&inotify.descriptor, path, events) else {
        return false;
    };
    // The path may have changed between this round's look at it and the new watch.
    if inotify.newest_watch.fetch_max(watch, Ordering::Relaxed) < watch {
        inotify.changes.send_replace(());
    }
    true
}

/// The gate of one loop.
#[derive(Debug)]
pub struct PollGate(Option<watch::Receiver<()>>);

impl Default for PollGate {
    fn default() -> Self {
        Self(INOTIFY.as_ref().map(|it| it.changes.subscribe()))
    }
}

impl PollGate {
    /// Whether a watched path has changed since the last call, or the last [`Self::wait`].
    pub fn take_change(&mut self) -> bool {
        self.0.as_mut().is_none_or(|changes| {
            let has_changed = changes.has_changed().unwrap_or(true);
            changes.mark_unchanged();
            has_changed
        })
    }

    /// Waits until a watched path has changed; without inotify, for ever. Cancel-safe.
    pub async fn changed(&mut self) {
        match &mut self.0 {
            Some(changes) => drop(changes.changed().await),
            None => std::future::pending().await,
        }
    }

    /// Waits for the next round: for `interval`, and with `is_watched` also until a path has changed or a rescan is due. Cancel-safe.
    pub async fn wait(&mut self, interval: Duration, is_watched: bool) {
        let Some(changes) = self.0.as_mut().filter(|_| is_watched) else {
            return sleep_coalesced(interval).await;
        };
        let began = crate::clock::now();
        tokio::select! {
            _ = changes.changed() => {}
            () = sleep_coalesced(RESCAN_INTERVAL) => return,
        }
        sleep_coalesced(interval.saturating_sub(crate::clock::now().since(began))).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    const INTERVAL: Duration = Duration::from_millis(10);

    async fn opens(gate: &mut PollGate, is_watched: bool) -> bool {
        let waited = timeout(5 * READ_PAUSE, gate.wait(INTERVAL, is_watched));
        waited.await.is_ok()
    }

    /// One test, since the gates of a process open together.
    mod timing {
        use super::*;

        #[tokio::test]
        async fn gate_opens_for_a_new_watch_and_for_a_change_and_stays_shut_otherwise() {
            let (root, mut gate) = (tempfile::tempdir().unwrap(), PollGate::default());
            let file = root.path().join("queue_log");
            assert!(!watch_contents(&file), "it is missing");
            assert!(!watch_names(Path::new("/proc")), "it is not local");
            assert!(opens(&mut gate, false).await);

            assert!(watch_names(root.path()));
            assert!(opens(&mut gate, true).await, "the watch is new");
            std::fs::write(&file, "1").unwrap();
            assert!(opens(&mut gate, true).await, "a name is new");
            assert!(watch_names(root.path()));
            std::fs::write(&file, "2").unwrap();
            assert!(!opens(&mut gate, true).await, "only names are watched");

            assert!(watch_contents(&file));
            assert!(gate.take_change() && !gate.take_change());
            std::fs::write(&file, "3").unwrap();
            assert!(opens(&mut gate, true).await, "the file is written");
        }
    }
}
