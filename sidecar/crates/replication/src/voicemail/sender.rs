//! The active's side of a stream: one mailbox after the other, the newest change first.
//!
//! ```text
//!  active ── Hello ──────────────► peer      a marker in the folder shows whether both have the same
//!         ◄─ is it declined? ─────
//!         ── Mailbox ────────────►           all files, by name and content
//!         ◄─ Response: Missing ───
//!         ── content chunks ─────►           an empty one: it has changed, and is sent again
//!         ◄─ Response: Stored ────
//!         ── an empty message ───►           the peer has all mailboxes
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pbx_peer::stream::{PeerStream, PeerStreamError};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::mailbox::Mailbox;
use super::store::{Mailboxes, Store};
use crate::disk::{self, DiskThread, RawPath};
use crate::link::PeerLink;
use crate::transfer::{CHUNK_BYTES, PeerLag, RateLimiter, Replicate, receive, send, write};

/// Retry interval for files that a peer could not store.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The active's first message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The marker that detects a shared volume: see `disk::write_marker`.
    #[serde(rename = "mark")]
    pub marker: String,
}

/// A peer's response to a mailbox.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Response {
    /// Indexes of the files whose content the peer needs.
    #[serde(rename = "lacks")]
    Missing(Vec<usize>),
    /// The mailbox now matches the active's.
    #[serde(rename = "placed")]
    Stored,
    /// The mailbox was not stored; the peer's log says why.
    Failed,
}

/// The mailboxes that the active has read.
#[derive(Debug, Default)]
pub struct Offer {
    pub mailboxes: Mailboxes,
    /// Every mailbox has been read at least once since the promotion.
    pub is_complete: bool,
}

impl Offer {
    /// Applies the result of a scan; returns whether the offer changed.
    pub fn update(&mut self, changed: Option<Mailboxes>, is_complete: bool) -> bool {
        let is_changed = changed.is_some() || (is_complete && !self.is_complete);
        self.is_complete |= is_complete;
        if let Some(mailboxes) = changed {
            self.mailboxes = mailboxes;
        }
        is_changed
    }
}

/// Replicates to one peer.
pub struct MailboxSender {
    pub link: PeerLink,
    /// This node's seat.
    pub own_seat: usize,
    /// The mailboxes to replicate.
    pub offer: watch::Receiver<Offer>,
    pub disk: DiskThread<Store>,
    /// Whether the peer lacks something.
    pub lag: PeerLag,
}

/// The version of each mailbox last sent to a peer, and whether the peer stored it.
type SentMailboxes = BTreeMap<RawPath, (Arc<Mailbox>, bool)>;

impl Replicate for MailboxSender {
    async fn replicate(&mut self) -> Result<(), PeerStreamError> {
        if self
            .offer
            .wait_for(|offer| offer.is_complete || !offer.mailboxes.is_empty())
            .await
            .is_err()
        {
            return std::future::pending().await;
        }
        let mut stream = self.link.open().await?;
        if self.is_declined(&mut stream).await? {
            tracing::info!(
                seat = self.link.seat,
                "peer shares the voicemail folder, or has none: not replicating"
            );
            let _ = stream.read(&mut [0]).await;
            return Ok(());
        }
        let (mut sent_mailboxes, mut queue, mut eof_buffer) =
            (SentMailboxes::new(), Vec::new(), [0; 1]);
        let mut is_complete = false;
        let mut limiter = RateLimiter::default();
        let mut retry_at = Instant::now() + RETRY_INTERVAL;
        loop {
            if queue.is_empty() || self.offer.has_changed().unwrap_or_default() {
                let offer = self.offer.borrow_and_update();
                // A mailbox that is gone is never stored.
                sent_mailboxes.retain(|name, _| offer.mailboxes.contains_key(name));
                (queue, is_complete) =
                    (unsent(&offer.mailboxes, &sent_mailboxes), offer.is_complete);
            }
            let Some(mailbox) = queue.pop() else {
                let is_all_stored = sent_mailboxes.values().all(|(_, is_stored)| *is_stored);
                if is_all_stored {
                    self.lag.clear();
                }
                if is_all_stored && is_complete {
                    write(&mut stream, b"").await?;
                }
                tokio::select! {
                    changed = self.offer.changed() => if changed.is_err() { return Ok(()) },
                    // The peer sends nothing unasked, so this read only detects a closed connection.
                    _ = stream.read(&mut eof_buffer) => return Ok(()),
                    () = sleep_until(retry_at), if !is_all_stored => {
                        sent_mailboxes.retain(|_, (_, is_stored)| *is_stored);
                        retry_at = Instant::now() + RETRY_INTERVAL;
                    }
                }
                continue;
            };
            self.lag.mark_behind();
            let is_stored = self
                .send_mailbox(&mut stream, &mut limiter, &mailbox)
                .await?;
            sent_mailboxes.insert(mailbox.name.clone(), (mailbox, is_stored));
        }
    }
}

impl MailboxSender {
    async fn is_declined(&self, stream: &mut PeerStream) -> Result<bool, PeerStreamError> {
        let (own_seat, marker) = (self.own_seat, pbx_guard::boot_now_ns().to_string());
        let hello = Hello {
            marker: marker.clone(),
        };
        let written = self
            .disk
            .run(move |store| disk::write_marker(&store.root, own_seat, &marker))
            .await;
        if let Err(error) = written {
            tracing::debug!(%error, "cannot write the shared-volume marker");
        }
        send(stream, &hello).await?;
        receive(stream).await
    }

    /// Sends a mailbox; returns whether the peer stored it.
    async fn send_mailbox(
        &self,
        stream: &mut PeerStream,
        limiter: &mut RateLimiter,
        mailbox: &Arc<Mailbox>,
    ) -> Result<bool, PeerStreamError> {
        let mut outgoing = Mailbox::clone(mailbox);
        if outgoing.drop_oversized_files() {
            tracing::warn!(mailbox = %outgoing.name.as_ref().display(), "a voicemail message is too large to replicate");
        }
        send(stream, &outgoing).await?;
        let missing = match receive(stream).await? {
            Response::Missing(missing) => missing,
            response => return Ok(response == Response::Stored),
        };
        for file in missing
            .into_iter()
            .filter_map(|index| outgoing.files.get(index))
        {
            let mut sent = 0;
            while sent < file.bytes {
                let (name, file) = (outgoing.name.clone(), file.clone());
                let read =
                    move |store: &mut Store| store.read_chunk(&name, &file, sent, CHUNK_BYTES);
                let chunk = self.disk.run(read).await;
                limiter.write(stream, &chunk).await?;
                if chunk.is_empty() {
                    return Ok(receive::<Response>(stream).await? == Response::Stored);
                }
                sent += chunk.len() as u64;
            }
        }
        Ok(receive::<Response>(stream).await? == Response::Stored)
    }
}

/// The mailboxes whose current state the peer has not been sent, newest last.
fn unsent(mailboxes: &Mailboxes, sent_mailboxes: &SentMailboxes) -> Vec<Arc<Mailbox>> {
    let is_sent = |mailbox: &Arc<Mailbox>| {
        let sent_mailboxes = sent_mailboxes.get(&mailbox.name);
        sent_mailboxes.is_some_and(|(sent_mailboxes, _)| Arc::ptr_eq(sent_mailboxes, mailbox))
    };
    let unsent = mailboxes.values().filter(|mailbox| !is_sent(mailbox));
    let mut unsent: Vec<_> = unsent.cloned().collect();
    unsent.sort_by_cached_key(|mailbox| mailbox.last_modified());
    unsent
}
