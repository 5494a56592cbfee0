//! Notices changed files of the user: a mounted ConfigMap that kubelet swapped, or what an administrator edited on a host.
//!
//! Names, sizes, mtimes and rights are polled every few seconds, and at once when a folder's names change. A change counts when they have been stable for a
//! second, so that no half-written file is used. The snapshot in use is polled too, for files that were written after it was built, and Asterisk's log beside it is kept small.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use pbx_asterisk_config::Snapshot;
use pbx_asterisk_config::write_back::WriteBack;
use pbx_crds::managed_dir::MANIFEST;
use pbx_crds::report::Problem;
use pbx_crds::sidecar_config::AsteriskConfig;
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::fs;
use pbx_support::poll_gate::{PollGate, watch_contents, watch_names};
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use rustix::fs::FileType;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;

use super::{Settings, user_dirs};

/// The polling interval.
pub const POLL_INTERVAL: Duration = Duration::from_secs(5);
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// A save has ended when its file has rested so long.
const SAVE_PAUSE: Duration = Duration::from_millis(400);
/// For folders that are replaced whole. kubelet swaps a pod's volumes one after the other.
const SWAP_SETTLE_TIME: Duration = Duration::from_millis(50);
/// A folder that never rests, as with a log in it, is taken as it is after so many looks.
const MAX_UNSETTLED_LOOKS: u32 = 30;
/// As deep as the files of a snapshot.
const DEPTH: usize = 4;

/// By the name of a mounted folder.
pub type Digests = std::collections::BTreeMap<String, String>;

/// Follows the user's files.
pub struct FileWatch {
    asterisk: Arc<AsteriskConfig>,
    known: Look,
    gate: PollGate,
}

/// The user's folders at one moment.
#[derive(Clone, Default, PartialEq, Eq)]
struct Look {
    /// When the names in each have last changed. `None` for one whose changes the kernel does not tell.
    folders: Vec<Option<SystemTime>>,
    /// The files of kubelet's volumes, and of a version of the managed folder.
    swapped: Vec<FileStamp>,
    edited: Vec<FileStamp>,
}

impl Look {
    /// Blocks.
    fn of_folders(dirs: &[PathBuf]) -> Vec<Option<SystemTime>> {
        let modified = |dir: &PathBuf| fs::metadata(dir).and_then(|it| it.modified()).ok();
        let of_folder = |dir: &PathBuf| watch_names(dir).then(|| modified(dir)).flatten();
        dirs.iter().map(of_folder).collect()
    }

    /// Blocks.
    fn take(dirs: &[PathBuf]) -> Self {
        let folders = Self::of_folders(dirs);
        let is_swapped =
            |dir: &PathBuf| ["..data", MANIFEST].iter().any(|it| dir.join(it).exists());
        let (swapped, edited): (Vec<_>, Vec<_>) = dirs.iter().cloned().partition(is_swapped);
        Self {
            folders,
            swapped: stamps(&swapped),
            edited: stamps(&edited),
        }
    }

    fn has_files_of(&self, other: &Self) -> bool {
        (&self.swapped, &self.edited) == (&other.swapped, &other.edited)
    }
}

impl FileWatch {
    /// Changes count from the first [`Self::take_as_known`].
    pub fn new(asterisk: AsteriskConfig) -> Self {
        Self {
            asterisk: Arc::new(asterisk),
            known: Look::default(),
            gate: PollGate::default(),
        }
    }

    /// The folders may be on a slow disk.
    async fn look<T: Send + 'static>(&self, look: fn(&[PathBuf]) -> T) -> T {
        let asterisk = self.asterisk.clone();
        let looked = spawn_blocking(move || look(&user_dirs(&asterisk)));
        looked.await.expect("looking at files does not panic")
    }

    /// To be called before the files are read.
    pub async fn take_as_known(&mut self) {
        self.known = self.look(Look::take).await;
    }

    /// The same, once no file is being written. Returns whether they have changed. Cancel-safe.
    pub async fn settle(&mut self) -> bool {
        let mut last = None;
        for _ in 0..MAX_UNSETTLED_LOOKS {
            let (now, before) = (
                self.look(Look::take).await,
                last.as_ref().unwrap_or(&self.known),
            );
            let pause = if now.edited == before.edited {
                SWAP_SETTLE_TIME
            } else {
                SETTLE_TIME
            };
            let is_settled = now.has_files_of(before);
            last = Some(now);
            if is_settled {
                break;
            }
            tokio::time::sleep(pause).await;
        }
        let before = std::mem::replace(&mut self.known, last.unwrap_or_default());
        !before.has_files_of(&self.known)
    }

    /// Returns when the files have changed and settled. Cancel-safe.
    pub async fn changed(&mut self) {
        loop {
            tokio::select! {
                () = sleep_coalesced(POLL_INTERVAL) => {}
                () = self.names_changed() => {}
            }
            if self.settle().await {
                return;
            }
        }
    }

    /// Any watched file of the process opens the gate, so this look is cheap.
    async fn names_changed(&mut self) {
        loop {
            self.gate.changed().await;
            if self.look(Look::of_folders).await != self.known.folders {
                return;
            }
        }
    }
}

/// Follows the current `snapshot`, and sends an `event` with its problem, if any, whenever it or its files have changed. What Asterisk saves there is
/// written into `managed_dir` while that is given. Each of `flushes` is dropped once the saves so far are there.
pub async fn watch_snapshot<E>(
    node: String,
    mut snapshot: watch::Receiver<Option<Arc<Snapshot>>>,
    mut managed_dir: watch::Receiver<Option<PathBuf>>,
    mut flushes: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
    sender: mpsc::Sender<E>,
    event: fn(Option<Problem>) -> E,
) {
    let (mut known, mut gate, mut is_watched) = (Vec::new(), PollGate::default(), false);
    let (mut followed, mut is_due) = (None::<WriteBack>, true);
    let mut flush = None;
    loop {
        let (current, folder) = (
            snapshot.latest_and_update(),
            managed_dir.latest_and_update(),
        );
        if let Some(current) = current {
            let (node, is_forced) = (node.clone(), std::mem::take(&mut is_due));
            let may_differ = gate.take_change() || is_forced || !is_watched;
            let looked = spawn_blocking(move || {
                current.log_channel().trim();
                let mut write_back = followed.unwrap_or_else(|| WriteBack::new(current.clone()));
                if write_back.snapshot.path != current.path {
                    // Asterisk may have saved into the former one until a moment ago.
                    if settled_stamps(&write_back.snapshot.copies()).is_some() {
                        write_back.run(folder.as_deref());
                    }
                    write_back = WriteBack::new(current.clone());
                }
                if let Some(folder) = &folder {
                    write_back.undo_reverted(folder);
                }
                let mut problem = None;
                is_watched &= !may_differ;
                if may_differ
                    && let Some((found, is_each_watched)) = settled_stamps(&current.copies())
                {
                    is_watched = is_each_watched;
                    if is_forced || found != known {
                        let kept = write_back.run(folder.as_deref());
                        problem =
                            Some(current.overwritten(&node, found.iter().map(|it| &*it.0), &kept));
                    }
                    known = found;
                }
                (Some(write_back), known, is_watched, problem)
            });
            let problem;
            (followed, known, is_watched, problem) =
                looked.await.expect("looking at files does not panic");
            if let Some(problem) = problem {
                let _ = sender.send(event(problem)).await;
            }
        }
        drop(flush.take());
        let is_kept = managed_dir.latest().is_some();
        tokio::select! {
            changed = snapshot.changed() => if changed.is_err() { return } else { is_due = true },
            Ok(()) = managed_dir.changed() => is_due = true,
            Some(done) = flushes.recv() => (flush, is_due) = (Some(done), true),
            () = gate.wait(SETTLE_TIME, true), if is_kept && is_watched => is_watched = false,
            () = sleep_coalesced(POLL_INTERVAL) => {}
        }
    }
}

/// The [`watched_stamps`] once no file is being written: Asterisk empties a file that it saves, and opens it again for each line. Blocks.
fn settled_stamps(dirs: &[PathBuf]) -> Option<(Vec<FileStamp>, bool)> {
    let began = std::time::Instant::now();
    loop {
        let (found, is_watched) = watched_stamps(dirs);
        let is_fresh = |time: SystemTime| time.elapsed().is_ok_and(|age| age < SAVE_PAUSE);
        if !found.iter().filter_map(|it| it.2).any(is_fresh) {
            return Some((found, is_watched));
        }
        if began.elapsed() > POLL_INTERVAL {
            return None;
        }
        std::thread::sleep(SAVE_PAUSE / 4);
    }
}

/// The [`stamps`], and whether each change of them opens a [`PollGate`].
fn watched_stamps(dirs: &[PathBuf]) -> (Vec<FileStamp>, bool) {
    let found = stamps(dirs);
    let is_folder = |mode| FileType::from_raw_mode(mode) == FileType::Directory;
    let below = found
        .iter()
        .filter(|(.., [mode, ..], link)| is_folder(*mode) || link.is_some());
    let mut paths = dirs.iter().chain(below.map(|(path, ..)| path));
    let is_watched = paths.all(|path| watch_contents(path));
    (found, is_watched)
}

/// A path, with size, mtime, rights and link target.
pub type FileStamp = (PathBuf, u64, Option<SystemTime>, [u32; 3], Option<PathBuf>);

/// The stamps of all that is in `dirs`, sorted.
pub fn stamps(dirs: &[PathBuf]) -> Vec<FileStamp> {
    let mut stamps = Vec::new();
    for dir in dirs {
        collect_stamps(dir, DEPTH, &mut stamps);
    }
    stamps.sort();
    stamps
}

/// Skips unreadable entries; the build reports them.
fn collect_stamps(dir: &Path, depth: usize, stamps: &mut Vec<FileStamp>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let is_link = entry.file_type().is_ok_and(|kind| kind.is_symlink());
        let link = is_link.then(|| fs::read_link(&path).ok()).flatten();
        let target = is_link.then(|| fs::metadata(&path).ok()).flatten();
        let Some(metadata) = target.or_else(|| entry.metadata().ok()) else {
            continue;
        };
        if metadata.is_dir() && depth > 0 && link.is_none() {
            collect_stamps(&path, depth - 1, stamps);
        }
        let access = [metadata.mode(), metadata.uid(), metadata.gid()];
        stamps.push((path, metadata.len(), metadata.modified().ok(), access, link));
    }
}

/// A digest of each folder that kubelet has filled. Blocks.
pub fn digests(settings: &Settings) -> Digests {
    // kubelet's link `..data` leads to all files of a volume.
    let of_folder = |folder: &PathBuf| {
        let found = stamps(std::slice::from_ref(folder));
        let (data, ..) = found.iter().find(|(path, ..)| path.ends_with("..data"))?;
        let files: Vec<_> = stamps(std::slice::from_ref(data))
            .into_iter()
            .filter_map(|(path, ..)| Some((path.to_str()?.to_owned(), fs::read(&path).ok()?)))
            .collect();
        let digest =
            pbx_crds::files::digest(files.iter().map(|(path, content)| (&**path, &**content)));
        Some((folder.file_name()?.to_str()?.to_owned(), digest))
    };
    settings
        .asterisk
        .user_dirs
        .iter()
        .filter_map(of_folder)
        .collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::{sleep, timeout};

    use super::*;

    #[tokio::test]
    async fn a_file_counts_once_it_is_written_also_before_the_first_poll() {
        let files = tempfile::tempdir().unwrap();
        let section = format!("{{userDirs: [{}]}}", files.path().display());
        let mut watch = FileWatch::new(serde_yaml::from_str(&section).unwrap());
        watch.take_as_known().await;
        let write = |text| fs::write(files.path().join("rtp.conf"), text).unwrap();
        write("[gen");
        let finish = async {
            sleep(SETTLE_TIME / 2).await;
            write("[general]\n");
        };
        let (changed, ()) = tokio::join!(timeout(4 * POLL_INTERVAL, watch.changed()), finish);
        changed.unwrap();
        assert_eq!(watch.known.edited[0].1, 10);
        assert!(!watch.settle().await);
    }
}
