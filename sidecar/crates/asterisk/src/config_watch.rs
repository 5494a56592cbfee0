//! Polls for changed files of the user: a mounted ConfigMap that kubelet swapped, or what an administrator edited on a host.
//!
//! Names, sizes and mtimes are polled every few seconds. A snapshot is built only after they have changed and then been stable for a second, so that
//! no half-written file is used.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use pbx_support::clock::coalescing_timer::sleep_coalesced;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::{BuiltConfig, Settings, config, configure};

/// The polling interval.
pub const POLL_INTERVAL: Duration = Duration::from_secs(5);
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// As deep as the files of a snapshot.
const DEPTH: usize = 4;

/// The result of building the user's files.
pub type BuildResult = Box<Result<BuiltConfig, config::ConfigError>>;

/// Polls, and sends an `event` for each change, until the receiver is dropped.
pub async fn watch<E>(
    settings: Arc<Settings>,
    sender: mpsc::Sender<E>,
    event: fn(BuildResult) -> E,
) {
    let user_dirs = &settings.asterisk.user_dirs;
    let mut known = scan(user_dirs).await;
    let mut seen = known.clone();
    let mut pause = POLL_INTERVAL;
    loop {
        sleep_coalesced(pause).await;
        let now = scan(user_dirs).await;
        let is_settled = now == seen;
        seen = now;
        pause = if is_settled {
            POLL_INTERVAL
        } else {
            SETTLE_TIME
        };
        if !is_settled || seen == known {
            continue;
        }
        known.clone_from(&seen);
        let built = build(settings.clone()).await;
        if sender.send(event(Box::new(built))).await.is_err() {
            return;
        }
    }
}

type FileStamp = (PathBuf, u64, Option<SystemTime>, Option<PathBuf>);

/// Runs on a blocking thread: the folders may be on a slow disk.
async fn scan(dirs: &[PathBuf]) -> Vec<FileStamp> {
    let dirs = dirs.to_vec();
    let found = spawn_blocking(move || {
        let mut stamps = Vec::new();
        for dir in &dirs {
            collect_stamps(dir, DEPTH, &mut stamps);
        }
        stamps.sort();
        stamps
    });
    found.await.unwrap_or_default()
}

/// Skips unreadable entries; the build reports them.
fn collect_stamps(dir: &Path, depth: usize, stamps: &mut Vec<FileStamp>) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let path = entry.path();
        let link = fs::read_link(&path).ok();
        let Ok(metadata) = fs::metadata(&path) else {
            continue;
        };
        if metadata.is_dir() && depth > 0 && link.is_none() {
            collect_stamps(&path, depth - 1, stamps);
        }
        stamps.push((path, metadata.len(), metadata.modified().ok(), link));
    }
}

async fn build(settings: Arc<Settings>) -> Result<BuiltConfig, config::ConfigError> {
    let built = spawn_blocking(move || configure(&settings));
    built
        .await
        .expect("building a configuration does not panic")
}
