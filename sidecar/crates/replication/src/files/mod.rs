//! Replicates recordings, sounds added at run time and user-named folders from the active to every other node.
//!
//! ```text
//!  active's folders ── store ── catalogue ── tell ══ stream ══► hear ── plan, placing ──► standby's folders
//! ```
//!
//! Reading order: [`listing`] (what is told), [`catalogue`] (what has changed, and who is told of it), [`plan`] (what a standby does with it), all
//! pure; [`content`] (a file on its way), [`store`] and [`placing`] (the folders, on a thread of `disk/`), [`watch`]; [`tell`], [`hear`] (the stream),
//! and this file's loop.
//!
//! Files are known by name, length and time, as rsync has it, and not by content as voicemail's are: nobody renames recordings, and reading all of
//! them after each promotion would keep the disk busy for hours.

mod catalogue;
mod content;
mod hear;
mod listing;
mod placing;
mod plan;
#[cfg(test)]
mod sample_tests;
mod store;
mod tell;
#[cfg(test)]
mod tests;
mod watch;

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use pbx_asterisk::Life;
use pbx_crds::copied_folders;
use pbx_crds::sidecar_config::AsteriskConfig;
use pbx_support::clock::alarm::rest;
use pbx_support::clock::input_watch::watch_input;
use pbx_support::clock::now;
use pbx_support::role::{Office, SCAN_DELAY};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch as cell;

use self::hear::Hearer;
use self::store::{Root, Store};
use self::tell::Teller;
use self::watch::Watch;
use crate::disk::Disk;
use crate::link::Ways;
use crate::metrics::FilesMetrics;
use crate::status::Reporter;
use crate::transfer::{Behind, talk_to_all};

/// Delay that batches inotify events.
const SETTLE: Duration = Duration::from_millis(250);
/// Interval of full scans when inotify covers every folder.
const LOOK: Duration = Duration::from_secs(30);
/// Interval of full scans when inotify does not cover every folder.
const LOOK_UNTOLD: Duration = Duration::from_secs(2);
/// Interval of full scans on a standby, where only the sidecar writes.
const LOOK_BESIDE: Duration = Duration::from_mins(1);
/// Refresh interval of the lag gauge.
const TICK: Duration = Duration::from_millis(1200);
/// Scans use at most 1/`SHARE` of a processor.
const SHARE: u32 = 50;

/// The loop's next task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    /// Scan all folders.
    All,
    /// Check the files that inotify reported.
    News,
    /// Update the lag gauge.
    Tick,
}

pub struct Inputs {
    pub progress: Reporter,
    /// The replicated folders.
    pub roots: Vec<Root>,
    /// This node's seat.
    pub seat: usize,
    /// This node's role.
    pub role: cell::Receiver<Office>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: cell::Receiver<Option<Life>>,
    pub ways: Ways,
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

/// Copies files for as long as the sidecar lives.
pub async fn run(mut inputs: Inputs) {
    let (watch, events) = watched().unzip();
    let disk = match Disk::start("files", Store::new(inputs.roots, watch)) {
        Ok(disk) => disk,
        Err(error) => {
            tracing::error!(%error, "recordings are not copied: their thread cannot be started");
            return;
        }
    };
    let (is_active, role) = cell::channel(false);
    let (looks, looked) = cell::channel(0);
    let hearer = Hearer {
        progress: inputs.progress,
        disk: disk.clone(),
        metrics: inputs.metrics.clone(),
    };
    let lines = inputs.ways.lines();
    tokio::spawn(hearer.run(inputs.ways.incoming));
    let behind = talk_to_all(lines, &role, |line, behind| Teller {
        line,
        own: inputs.seat,
        looks: looked.clone(),
        disk: disk.clone(),
        behind,
        metrics: inputs.metrics.clone(),
        is_old: false,
    });
    tokio::spawn(say_who_serves(inputs.role.clone(), is_active));
    let (mut look_at, mut news_at) = (now(), None);
    let mut office = Office::default();
    inputs.role.mark_changed();
    loop {
        let lag = Behind::longest(&behind);
        inputs.metrics.lag.set(lag.as_secs_f64());
        let tick_at = office.is_active.then(|| now().after(TICK));
        let news = news_at.map(|at| (at, Due::News));
        let tick = tick_at.map(|at| (at, Due::Tick));
        let (next, due) = [news, tick]
            .into_iter()
            .flatten()
            .fold((look_at, Due::All), Ord::min);
        tokio::select! {
            changed = inputs.role.changed() => {
                let before = std::mem::replace(&mut office, *inputs.role.borrow_and_update());
                let serves = office.is_active;
                // Another node may have served in between.
                if before.is_active != serves || serves && before.epoch != office.epoch {
                    looks.send_replace(0);
                    disk.ask(move |store| store.begin(serves)).await;
                    (look_at, news_at) = (now().after(SCAN_DELAY), None);
                }
                if changed.is_err() { return }
            }
            changed = inputs.asterisk.changed() => {
                if inputs.asterisk.borrow_and_update().is_none() {
                    disk.ask(Store::asterisk_has_died).await;
                }
                if changed.is_err() { return }
            }
            () = told(events.as_ref()), if news_at.is_none() => news_at = Some(now().after(SETTLE)),
            () = rest(next.since(now())) => {
                if due == Due::Tick {
                    continue;
                }
                let (serves, began) = (office.is_active, Instant::now());
                news_at = None;
                let look = disk.ask(move |store| {
                    let is_more = store.look_at_news();
                    let is_whole = (due == Due::All || is_more).then(|| store.look());
                    (is_whole, store.catalogue.count())
                });
                let (is_whole, count) = look.await;
                inputs.metrics.set_count(count);
                if let Some(is_told) = is_whole {
                    let pause = match (serves, is_told) {
                        (true, true) => LOOK,
                        (true, false) => LOOK_UNTOLD,
                        (false, _) => LOOK_BESIDE,
                    };
                    look_at = now().after(pause.max(began.elapsed() * SHARE));
                }
                // Nothing is sent before the first full scan since the promotion.
                if serves && (is_whole.is_some() || *looks.borrow() > 0) {
                    looks.send_modify(|looks| *looks += 1);
                }
            }
        }
    }
}

/// Publishes the role without waiting for the disk thread, so that a demoted node stops sending at once.
async fn say_who_serves(mut role: cell::Receiver<Office>, is_active: cell::Sender<bool>) {
    role.mark_changed();
    while role.changed().await.is_ok() {
        let serves = role.borrow_and_update().is_active;
        is_active.send_if_modified(|before| std::mem::replace(before, serves) != serves);
    }
}

/// Sets up inotify. Without it, folders are scanned more often.
fn watched() -> Option<(Watch, AsyncFd<OwnedFd>)> {
    let watch = Watch::new().and_then(|watch| {
        let events = watch_input(watch.descriptor()?)?;
        Ok((watch, events))
    });
    let not_watched = |error: &std::io::Error| {
        tracing::warn!(%error, "the kernel does not tell of changed recordings: fs.inotify.max_user_instances may be too low");
    };
    watch.inspect_err(not_watched).ok()
}

/// Waits for inotify events.
async fn told(events: Option<&AsyncFd<OwnedFd>>) {
    let Some(events) = events else {
        return std::future::pending().await;
    };
    match events.readable().await {
        Ok(mut ready) => ready.clear_ready(),
        Err(_) => std::future::pending().await,
    }
}
