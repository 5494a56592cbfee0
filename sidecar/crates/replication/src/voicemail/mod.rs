//! Replicates voicemail messages and greetings from the active to every other node.
//!
//! ```text
//!  active's folder ── store ── tell ══ stream ══► hear ── store ──► standby's folder ── lamps ──► standby's Asterisk
//! ```
//!
//! Reading order: [`mailbox`] (what is told), [`removals`] (what may be deleted elsewhere), [`plan`] (how a mailbox becomes another one), all
//! pure; [`store`] and [`placing`] (the folder, on a thread of `disk/`); [`tell`], [`hear`] (the stream), [`lamps`], and this file's loop. Beside
//! it [`saving`] and [`restoring`], for archives (`backup/`). Not here: recordings of calls, and anything else below Asterisk's spool.

#[cfg(test)]
mod archive_tests;
mod hear;
mod lamps;
mod lock;
mod mailbox;
mod placing;
mod plan;
mod removals;
pub mod restoring;
#[cfg(test)]
mod sample_tests;
pub mod saving;
mod store;
mod tell;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};

use pbx_asterisk::Life;
use pbx_support::clock::alarm::{rest, sleep};
use pbx_support::clock::now;
use pbx_support::role::{Office, SCAN_DELAY};
use tokio::sync::{mpsc, watch};

use self::hear::Hearer;
use self::lamps::Stale;
pub use self::lamps::count_anew;
use self::store::Store;
pub use self::store::StoreError;
use self::tell::{Offer, Teller};
use crate::disk::Disk;
use crate::link::Ways;
use crate::metrics::VoicemailMetrics;
use crate::status::Reporter;
use crate::transfer::{Behind, talk_to_all};

/// How often the active polls for changes.
const LOOK: Duration = Duration::from_millis(1200);
/// Delay of the follow-up scan, which checks that a change has settled.
const LOOK_AGAIN: Duration = Duration::from_millis(250);
/// Scan interval on a standby. Only the sidecar writes there, so the scan is for stale locks.
const LOOK_BESIDE: Duration = Duration::from_mins(1);
/// Scans use at most 1/`SHARE` of a processor, and 1/`BUSY_SHARE` while mailboxes change.
const SHARE: u32 = 50;
const BUSY_SHARE: u32 = 10;
/// Capacity of the queue of mailboxes to recount.
const STALE: usize = 64;

pub struct Inputs {
    pub progress: Reporter,
    /// Where Asterisk keeps voicemail.
    pub folder: PathBuf,
    /// This node's seat.
    pub seat: usize,
    /// This node's role.
    pub role: watch::Receiver<Office>,
    /// The running Asterisk, once it is fully booted.
    pub asterisk: watch::Receiver<Option<Life>>,
    pub ways: Ways,
    pub metrics: VoicemailMetrics,
}

/// Copies voicemail for as long as the sidecar lives.
pub async fn run(mut inputs: Inputs) {
    let disk = match Disk::start("voicemail", Store::new(inputs.folder)) {
        Ok(disk) => disk,
        Err(error) => {
            tracing::error!(%error, "voicemail is not copied: its thread cannot be started");
            return;
        }
    };
    let (is_active, role) = watch::channel(false);
    let (book, to_tell) = watch::channel(Offer::default());
    let (stale, lamps) = mpsc::channel(STALE);
    tokio::spawn(lamps::keep_right(inputs.asterisk.clone(), lamps));
    let hearer = Hearer {
        progress: inputs.progress,
        disk: disk.clone(),
        is_active: role.clone(),
        stale: stale.clone(),
        metrics: inputs.metrics.clone(),
    };
    let lines = inputs.ways.lines();
    tokio::spawn(hearer.run(inputs.ways.incoming));
    let behind = talk_to_all(lines, &role, |line, behind| Teller {
        line,
        own: inputs.seat,
        book: to_tell.clone(),
        disk: disk.clone(),
        behind,
    });
    // A lock older than the machine's boot belongs to a dead Asterisk.
    let mut died_at = SystemTime::now() - Duration::from_nanos(now().0);
    let mut look_at = now();
    inputs.role.mark_changed();
    loop {
        tokio::select! {
            changed = inputs.role.changed() => {
                let serves = inputs.role.borrow_and_update().is_active;
                if *is_active.borrow() != serves {
                    book.send_replace(Offer::default());
                    is_active.send_replace(serves);
                    look_at = now().after(SCAN_DELAY);
                    if serves {
                        // On a shared volume, the locks of the active before are here too.
                        died_at = SystemTime::now();
                        let stale = stale.clone();
                        tokio::spawn(async move {
                            sleep(SCAN_DELAY).await;
                            stale.send(Stale::All).await
                        });
                    }
                }
                if changed.is_err() { return }
            }
            changed = inputs.asterisk.changed() => {
                if inputs.asterisk.borrow_and_update().is_none() {
                    died_at = SystemTime::now();
                    look_at = now();
                }
                if changed.is_err() { return }
            }
            () = rest(look_at.since(now())) => {
                let serves = *is_active.borrow();
                let look = disk.ask(move |store| {
                    let began = Instant::now();
                    let look = store.look(serves, died_at);
                    (look.is_changed.then(|| store.book()), store.messages(), look.is_unfinished, began.elapsed())
                });
                let (changed, messages, is_unfinished, took) = look.await;
                let share = if is_unfinished || changed.is_some() { BUSY_SHARE } else { SHARE };
                book.send_if_modified(|offer| offer.update(changed, serves && !is_unfinished));
                inputs.metrics.set_messages(messages);
                let pause = match (serves, is_unfinished) {
                    (true, true) => LOOK_AGAIN,
                    (true, false) => LOOK,
                    (false, _) => LOOK_BESIDE,
                };
                look_at = now().after(pause.max(took * share));
            }
        }
        inputs
            .metrics
            .lag
            .set(Behind::longest(&behind).as_secs_f64());
    }
}
