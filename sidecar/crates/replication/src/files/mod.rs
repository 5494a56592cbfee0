//! Replicates recordings, sounds added at run time and user-named folders from the active to every other node.
//!
//! ```text
//!  active's folders ── store ── index ── sender ══ stream ══► receiver ── plan, apply ──► standby's folders
//! ```
//!
//! Reading order: [`listing`] (the wire format), [`index`] (what has changed, and each peer's position), [`plan`] (what a standby does with it), all
//! pure; [`delta`] (encoding of chunks), [`store`] and [`apply`] (the folders, on a thread of `disk/`), [`inotify`]; [`sender`], [`receiver`] (the stream),
//! and this file's loop.
//!
//! Files are known by name, length and time, as in rsync, and not by content as voicemail's are: nobody renames recordings, and reading all of
//! them after each promotion would keep the disk busy for hours.

mod apply;
mod delta;
mod index;
mod inotify;
mod listing;
mod plan;
mod receiver;
#[cfg(test)]
mod sample_tests;
mod sender;
mod store;
#[cfg(test)]
mod tests;

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use pbx_asterisk::AsteriskProcess;
use pbx_crds::copied_folders;
use pbx_crds::sidecar_config::AsteriskConfig;
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::clock::input_watch::watch_input;
use pbx_support::clock::now;
use pbx_support::role::{RoleState, SCAN_DELAY};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch as watch_channel;

use self::inotify::Inotify;
use self::receiver::FileReceiver;
use self::sender::FileSender;
use self::store::{Root, Store};
use crate::disk::DiskThread;
use crate::link::PeerLinks;
use crate::metrics::FilesMetrics;
use crate::status::ProgressReporter;
use crate::transfer::{PeerLag, replicate_to_peers};

/// Delay that batches inotify events.
const DEBOUNCE_DELAY: Duration = Duration::from_millis(250);
/// Interval of full scans when inotify covers every folder.
const SCAN_INTERVAL: Duration = Duration::from_secs(30);
/// Interval of full scans when inotify does not cover every folder.
const UNWATCHED_SCAN_INTERVAL: Duration = Duration::from_secs(2);
/// Interval of full scans on a standby, where only the sidecar writes.
const STANDBY_SCAN_INTERVAL: Duration = Duration::from_mins(1);
/// Refresh interval of the lag gauge.
const LAG_REFRESH_INTERVAL: Duration = Duration::from_millis(1200);
/// Scans use at most 1/`CPU_SHARE_DIVISOR` of a processor.
const CPU_SHARE_DIVISOR: u32 = 50;

/// The loop's next task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    /// Scan all folders.
    FullScan,
    /// Check the files that inotify reported.
    InotifyEvents,
    /// Update the lag gauge.
    Tick,
}

pub struct Inputs {
    pub progress: ProgressReporter,
    /// The replicated folders.
    pub roots: Vec<Root>,
    /// This node's seat.
    pub seat: usize,
    /// This node's role.
    pub role: watch_channel::Receiver<RoleState>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch_channel::Receiver<Option<AsteriskProcess>>,
    pub links: PeerLinks,
    pub metrics: FilesMetrics,
}

/// The replicated folders, except those nested in another.
pub fn roots(asterisk: &AsteriskConfig) -> Vec<Root> {
    let always = copied_folders::ALWAYS.map(PathBuf::from);
    let mut names: Vec<PathBuf> = always
        .into_iter()
        .chain(asterisk.copied_folders.clone())
        .collect();
    names.sort_unstable();
    names.dedup_by(|name, before| name.starts_with(before));
    let file_system = asterisk.file_system();
    let root = |name: PathBuf| Root {
        path: file_system.join(name.strip_prefix("/").unwrap_or(&name)),
        name,
    };
    names.into_iter().map(root).collect()
}

/// Replicates files for as long as the sidecar lives.
pub async fn run(mut inputs: Inputs) {
    let (watch, events) = start_inotify().unzip();
    let disk = match DiskThread::start("files", Store::new(inputs.roots, watch)) {
        Ok(disk) => disk,
        Err(error) => {
            tracing::error!(%error, "cannot start the disk thread: recordings are not replicated");
            return;
        }
    };
    let (is_active, active_rx) = watch_channel::channel(false);
    let (scans, scans_rx) = watch_channel::channel(0);
    let receiver = FileReceiver {
        progress: inputs.progress,
        disk: disk.clone(),
        metrics: inputs.metrics.clone(),
    };
    let peer_links = inputs.links.links();
    tokio::spawn(receiver.run(inputs.links.incoming));
    let peer_lag = replicate_to_peers(peer_links, &active_rx, |link, peer_lag| FileSender {
        link,
        own_seat: inputs.seat,
        scans: scans_rx.clone(),
        disk: disk.clone(),
        lag: peer_lag,
        metrics: inputs.metrics.clone(),
        is_old_release: false,
    });
    tokio::spawn(publish_role(inputs.role.clone(), is_active));
    let (mut scan_at, mut events_at) = (now(), None);
    let mut role_state = RoleState::default();
    inputs.role.mark_changed();
    loop {
        let lag = PeerLag::longest(&peer_lag);
        inputs.metrics.lag.set(lag.as_secs_f64());
        let tick_at = role_state
            .is_active
            .then(|| now().after(LAG_REFRESH_INTERVAL));
        let pending_events = events_at.map(|at| (at, Due::InotifyEvents));
        let tick = tick_at.map(|at| (at, Due::Tick));
        let (next, due) = [pending_events, tick]
            .into_iter()
            .flatten()
            .fold((scan_at, Due::FullScan), Ord::min);
        tokio::select! {
            changed = inputs.role.changed() => {
                let before = std::mem::replace(&mut role_state, *inputs.role.borrow_and_update());
                let is_serving = role_state.is_active;
                // Another node may have served in between.
                if before.is_active != is_serving || is_serving && before.epoch != role_state.epoch {
                    scans.send_replace(0);
                    disk.run(move |store| store.on_role_change(is_serving)).await;
                    (scan_at, events_at) = (now().after(SCAN_DELAY), None);
                }
                if changed.is_err() { return }
            }
            changed = inputs.asterisk.changed() => {
                if inputs.asterisk.borrow_and_update().is_none() {
                    disk.run(Store::on_asterisk_exit).await;
                }
                if changed.is_err() { return }
            }
            () = inotify_ready(events.as_ref()), if events_at.is_none() => events_at = Some(now().after(DEBOUNCE_DELAY)),
            () = sleep_coalesced(next.since(now())) => {
                if due == Due::Tick {
                    continue;
                }
                let (is_serving, started_at) = (role_state.is_active, Instant::now());
                events_at = None;
                let scan = disk.run(move |store| {
                    let needs_full_scan = store.process_inotify_events();
                    let full_scan = (due == Due::FullScan || needs_full_scan).then(|| store.scan());
                    (full_scan, store.index.count())
                });
                let (full_scan, count) = scan.await;
                inputs.metrics.set_count(count);
                if let Some(is_watched) = full_scan {
                    let pause = match (is_serving, is_watched) {
                        (true, true) => SCAN_INTERVAL,
                        (true, false) => UNWATCHED_SCAN_INTERVAL,
                        (false, _) => STANDBY_SCAN_INTERVAL,
                    };
                    scan_at = now().after(pause.max(started_at.elapsed() * CPU_SHARE_DIVISOR));
                }
                // Nothing is sent before the first full scan since the promotion.
                if is_serving && (full_scan.is_some() || *scans.borrow() > 0) {
                    scans.send_modify(|scans| *scans += 1);
                }
            }
        }
    }
}

/// Publishes the role without waiting for the disk thread, so that a demoted node stops sending at once.
async fn publish_role(
    mut role: watch_channel::Receiver<RoleState>,
    is_active: watch_channel::Sender<bool>,
) {
    role.mark_changed();
    while role.changed().await.is_ok() {
        let is_serving = role.borrow_and_update().is_active;
        is_active.send_if_modified(|before| std::mem::replace(before, is_serving) != is_serving);
    }
}

/// Sets up inotify. Without it, folders are scanned more often.
fn start_inotify() -> Option<(Inotify, AsyncFd<OwnedFd>)> {
    let watch = Inotify::new().and_then(|watch| {
        let events = watch_input(watch.descriptor()?)?;
        Ok((watch, events))
    });
    let log_error = |error: &std::io::Error| {
        tracing::warn!(%error, "cannot watch recordings with inotify: fs.inotify.max_user_instances may be too low");
    };
    watch.inspect_err(log_error).ok()
}

/// Waits for inotify events.
async fn inotify_ready(events: Option<&AsyncFd<OwnedFd>>) {
    let Some(events) = events else {
        return std::future::pending().await;
    };
    match events.readable().await {
        Ok(mut ready) => ready.clear_ready(),
        Err(_) => std::future::pending().await,
    }
}
