//! Replicates voicemail messages and greetings from the active to every other node.
//!
//! ```text
//!  active's folder ── store ── sender ══ stream ══► receiver ── store ──► standby's folder ── mwi ──► standby's Asterisk
//! ```
//!
//! Reading order: [`mailbox`] (the wire format), [`tombstones`] (what may be deleted elsewhere), [`plan`] (how a mailbox becomes another one), all
//! pure; [`store`] and [`apply`] (the folder, on a thread of `disk/`); [`sender`], [`receiver`] (the stream), [`mwi`], and this file's loop. Beside
//! it [`export`], [`import`] and [`lock`], for archives (`backup/`). Not here: recordings of calls, and anything else below Asterisk's spool.

mod apply;
#[cfg(test)]
mod archive_tests;
pub mod export;
pub mod folder;
pub mod import;
mod lock;
mod mailbox;
mod mwi;
pub mod names;
mod plan;
mod receiver;
#[cfg(test)]
mod sample_tests;
mod sender;
mod store;
#[cfg(test)]
mod tests;
mod tombstones;

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use pbx_asterisk::AsteriskProcess;
use pbx_support::clock::coalescing_timer::{sleep, sleep_coalesced};
use pbx_support::clock::now;
use pbx_support::role::{RoleState, SCAN_DELAY};
use tokio::sync::{mpsc, watch};

pub use self::folder::StoreError;
use self::mwi::MwiRefresh;
pub use self::mwi::refresh_all_mwi;
use self::receiver::MailboxReceiver;
use self::sender::{MailboxSender, Offer};
use self::store::Store;
use crate::disk::DiskThread;
use crate::link::PeerLinks;
use crate::metrics::VoicemailMetrics;
use crate::status::ProgressReporter;
use crate::transfer::{PeerLag, replicate_to_peers};

/// How often the active polls for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(1200);
/// Delay of the follow-up scan, which checks that a change has settled.
const SETTLE_DELAY: Duration = Duration::from_millis(250);
/// Scan interval on a standby. Only the sidecar writes there, so the scan is for stale locks.
const STANDBY_SCAN_INTERVAL: Duration = Duration::from_mins(1);
/// Scans use at most 1/`CPU_SHARE_DIVISOR` of a processor, and 1/`BUSY_CPU_SHARE_DIVISOR` while mailboxes change.
const CPU_SHARE_DIVISOR: u32 = 50;
const BUSY_CPU_SHARE_DIVISOR: u32 = 10;
/// Capacity of the queue of mailboxes to recount.
const MWI_QUEUE_CAPACITY: usize = 64;

pub struct Inputs {
    pub progress: ProgressReporter,
    /// Where Asterisk keeps voicemail.
    pub folder: PathBuf,
    /// This node's seat.
    pub seat: usize,
    /// This node's role.
    pub role: watch::Receiver<RoleState>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch::Receiver<Option<AsteriskProcess>>,
    pub links: PeerLinks,
    pub metrics: VoicemailMetrics,
}

/// Replicates voicemail for as long as the sidecar lives.
pub async fn run(mut inputs: Inputs) {
    let disk = match DiskThread::start("voicemail", Store::new(inputs.folder)) {
        Ok(disk) => disk,
        Err(error) => {
            tracing::error!(%error, "cannot start the disk thread: voicemail is not replicated");
            return;
        }
    };
    let (is_active, active_rx) = watch::channel(false);
    let (offer_tx, offer_rx) = watch::channel(Offer::default());
    let (mwi_refresh, mwi_rx) = mpsc::channel(MWI_QUEUE_CAPACITY);
    tokio::spawn(mwi::run(inputs.asterisk.clone(), mwi_rx));
    let receiver = MailboxReceiver {
        progress: inputs.progress,
        disk: disk.clone(),
        is_active: active_rx.clone(),
        mwi_refresh: mwi_refresh.clone(),
        metrics: inputs.metrics.clone(),
    };
    let peer_links = inputs.links.links();
    tokio::spawn(receiver.run(inputs.links.incoming));
    let lag = replicate_to_peers(peer_links, &active_rx, |link, lag| MailboxSender {
        link,
        own_seat: inputs.seat,
        offer: offer_rx.clone(),
        disk: disk.clone(),
        lag,
    });
    // A lock older than the machine's boot belongs to a dead Asterisk.
    let mut died_at = SystemTime::now() - Duration::from_nanos(now().0);
    let mut scan_at = now();
    inputs.role.mark_changed();
    loop {
        tokio::select! {
            changed = inputs.role.changed() => {
                let is_serving = inputs.role.borrow_and_update().is_active;
                if *is_active.borrow() != is_serving {
                    offer_tx.send_replace(Offer::default());
                    is_active.send_replace(is_serving);
                    scan_at = now().after(SCAN_DELAY);
                    if is_serving {
                        // On a shared volume, the previous active's locks are here too.
                        died_at = SystemTime::now();
                        let mwi_refresh = mwi_refresh.clone();
                        tokio::spawn(async move {
                            sleep(SCAN_DELAY).await;
                            mwi_refresh.send(MwiRefresh::All).await
                        });
                    }
                }
                if changed.is_err() { return }
            }
            changed = inputs.asterisk.changed() => {
                if inputs.asterisk.borrow_and_update().is_none() {
                    died_at = SystemTime::now();
                    scan_at = now();
                }
                if changed.is_err() { return }
            }
            () = sleep_coalesced(scan_at.since(now())) => {
                let is_serving = *is_active.borrow();
                let scan = disk.run(move |store| {
                    let started_at = Instant::now();
                    let scan = store.scan(is_serving, died_at);
                    (scan.is_changed.then(|| store.published()), store.message_count(), scan.is_unfinished, started_at.elapsed())
                });
                let (changed, messages, is_unfinished, duration) = scan.await;
                let share = if is_unfinished || changed.is_some() { BUSY_CPU_SHARE_DIVISOR } else { CPU_SHARE_DIVISOR };
                offer_tx.send_if_modified(|offer| offer.update(changed, is_serving && !is_unfinished));
                inputs.metrics.set_messages(messages);
                let pause = match (is_serving, is_unfinished) {
                    (true, true) => SETTLE_DELAY,
                    (true, false) => POLL_INTERVAL,
                    (false, _) => STANDBY_SCAN_INTERVAL,
                };
                scan_at = now().after(pause.max(duration * share));
            }
        }
        inputs.metrics.lag.set(PeerLag::longest(&lag).as_secs_f64());
    }
}
