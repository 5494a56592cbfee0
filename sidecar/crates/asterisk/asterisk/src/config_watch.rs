//! Polls for changed files of the user: a mounted ConfigMap that kubelet swapped, or what an administrator edited on a host.
//!
//! Names, sizes, mtimes and rights are polled every few seconds. A snapshot is built only after they have changed and then been stable for a second, so that
//! no half-written file is used. The snapshot in use is polled too, for files that were written after it was built, and Asterisk's log beside it is kept small.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use pbx_asterisk_config::Snapshot;
use pbx_asterisk_config::write_back::WriteBack;
use pbx_crds::managed_dir::VersionName;
use pbx_crds::report::Problem;
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::fs;
use pbx_support::poll_gate::{PollGate, watch_contents};
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use rustix::fs::FileType;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;

use super::{BuiltConfig, Settings, configure, user_dirs};

/// The polling interval.
pub const POLL_INTERVAL: Duration = Duration::from_secs(5);
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// A save has ended when its file has rested so long.
const SAVE_PAUSE: Duration = Duration::from_millis(400);
/// Each failure is a line in the log.
const RETRY_DELAY: Duration = Duration::from_secs(15);
/// As deep as the files of a snapshot.
const DEPTH: usize = 4;

/// By the name of a mounted folder.
pub type Digests = std::collections::BTreeMap<String, String>;

/// The [`digests`] of the user's files, and the result of building them after that.
pub type BuildResult = Box<(
    Digests,
    Result<BuiltConfig, pbx_asterisk_config::ConfigError>,
)>;

/// Polls, and sends an `event` for each change, until the receiver is dropped. A new `version` of the managed folder is built at once; each event names
/// the version of its build. The same version once more has the files built again after a while, although they have not changed.
///
/// Changes count from this call, which must precede the first build. The future's first poll can come after that build.
pub fn watch<E>(
    settings: Arc<Settings>,
    version: watch::Receiver<Option<VersionName>>,
    sender: mpsc::Sender<E>,
    event: fn(BuildResult, Option<VersionName>) -> E,
) -> impl Future<Output = ()> {
    let known = stamps(&user_dirs(&settings.asterisk));
    watch_since(known, settings, version, sender, event)
}

async fn watch_since<E>(
    mut known: Vec<FileStamp>,
    settings: Arc<Settings>,
    mut version: watch::Receiver<Option<VersionName>>,
    sender: mpsc::Sender<E>,
    event: fn(BuildResult, Option<VersionName>) -> E,
) {
    let mut seen = known.clone();
    let mut pause = POLL_INTERVAL;
    let (mut last_version, mut retry_at) = (None, None);
    loop {
        let is_asked = tokio::select! {
            () = sleep_coalesced(pause) => false,
            Ok(()) = version.changed() => true,
        };
        let version = version.latest();
        let is_new_version = version != last_version;
        last_version.clone_from(&version);
        if is_asked && !is_new_version {
            retry_at = Some(Instant::now() + RETRY_DELAY);
        }
        let now = scan(&user_dirs(&settings.asterisk)).await;
        let is_settled = now == seen;
        seen = now;
        pause = if is_settled {
            POLL_INTERVAL
        } else {
            SETTLE_TIME
        };
        let is_due = seen != known || retry_at.is_some_and(|at| at <= Instant::now());
        if !(is_new_version || is_settled && is_due) {
            continue;
        }
        retry_at = None;
        known.clone_from(&seen);
        let built = build(settings.clone()).await;
        if sender.send(event(built, version)).await.is_err() {
            return;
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

/// Runs on a blocking thread: the folders may be on a slow disk.
async fn scan(dirs: &[PathBuf]) -> Vec<FileStamp> {
    let dirs = dirs.to_vec();
    let found = spawn_blocking(move || stamps(&dirs));
    found.await.unwrap_or_default()
}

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

async fn build(settings: Arc<Settings>) -> BuildResult {
    let built = spawn_blocking(move || Box::new((digests(&settings), configure(&settings))));
    built
        .await
        .expect("building a configuration does not panic")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_that_is_saved_before_the_first_poll_is_built() {
        let (files, run) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let section = format!(
            "{{userDirs: [{}], configDir: {1}/config, defaultsDir: {1}/defaults, guardSocket: {1}/guard}}",
            files.path().display(),
            run.path().display()
        );
        let settings = Arc::new(Settings {
            asterisk: serde_yaml::from_str(&section).unwrap(),
            replacements: crate::Replacements::default(),
            has_webrtc: false,
            has_ari: false,
            http_doors: crate::HttpDoors::default(),
            vips: Vec::new(),
            recovers_calls: false,
            has_hub_users: false,
            values: crate::Values::default(),
            own_address: None,
        });
        let (sender, mut builds) = mpsc::channel(1);
        let watching = watch(settings, watch::channel(None).1, sender, |_, _| ());
        fs::write(files.path().join("rtp.conf"), "[general]\n").unwrap();
        tokio::select! {
            Some(()) = builds.recv() => {}
            _ = tokio::time::timeout(4 * POLL_INTERVAL, watching) => panic!("no build followed"),
        }
    }
}
