//! The active's side of a stream: one mailbox after the other, the newest change first.
//!
//! ```text
//!  active ── Hello ──────────────► peer      a mark in the folder shows whether both have the same
//!         ◄─ is it declined? ─────
//!         ── Mailbox ────────────►           all files, by name and content
//!         ◄─ Answer: Lacks ───────
//!         ── parts of contents ──►           an empty one: it has changed, and is told anew
//!         ◄─ Answer: Placed ──────
//!         ── an empty message ───►           the peer has all mailboxes
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pbx_peer::stream::{ChannelError, PeerStream};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::mailbox::Mailbox;
use super::store::{Book, Store};
use crate::disk::{self, Disk, Place};
use crate::link::Line;
use crate::transfer::{Behind, PART_BYTES, Pace, Talk, receive, send, write};

/// Retry interval for files that a peer could not store.
const TELL_AGAIN: Duration = Duration::from_secs(30);

/// The active's first message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The marker that detects a shared volume: see `disk::leave_mark`.
    pub mark: String,
}

/// A peer's response to a mailbox.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Answer {
    /// Indexes of the files whose content the peer needs.
    Lacks(Vec<usize>),
    /// The mailbox now matches the active's.
    Placed,
    /// The mailbox was not stored; the peer's log says why.
    Failed,
}

/// The mailboxes that the active has read.
#[derive(Debug, Default)]
pub struct Offer {
    pub book: Book,
    /// Every mailbox has been read at least once since the promotion.
    pub is_complete: bool,
}

impl Offer {
    /// Applies the result of a scan; returns whether the offer changed.
    pub fn update(&mut self, changed: Option<Book>, is_complete: bool) -> bool {
        let is_news = changed.is_some() || (is_complete && !self.is_complete);
        self.is_complete |= is_complete;
        if let Some(book) = changed {
            self.book = book;
        }
        is_news
    }
}

/// Replicates to one peer.
pub struct Teller {
    pub line: Line,
    /// This node's seat.
    pub own: usize,
    /// The mailboxes to replicate.
    pub book: watch::Receiver<Offer>,
    pub disk: Disk<Store>,
    /// Whether the peer lacks something.
    pub behind: Behind,
}

/// The version of each mailbox last sent to a peer, and whether the peer stored it.
type ToldBook = BTreeMap<Place, (Arc<Mailbox>, bool)>;

impl Talk for Teller {
    async fn talk(&mut self) -> Result<(), ChannelError> {
        if self
            .book
            .wait_for(|offer| offer.is_complete || !offer.book.is_empty())
            .await
            .is_err()
        {
            return std::future::pending().await;
        }
        let mut stream = self.line.open().await?;
        if self.is_declined(&mut stream).await? {
            tracing::info!(
                seat = self.line.seat,
                "a peer has the same folder of voicemail, or none: nothing is copied"
            );
            let _ = stream.read(&mut [0]).await;
            return Ok(());
        }
        let (mut told, mut to_tell, mut nothing) = (ToldBook::new(), Vec::new(), [0; 1]);
        let mut is_complete = false;
        let mut pace = Pace::default();
        let mut again_at = Instant::now() + TELL_AGAIN;
        loop {
            if to_tell.is_empty() || self.book.has_changed().unwrap_or_default() {
                let offer = self.book.borrow_and_update();
                // A mailbox that is gone is never placed.
                told.retain(|name, _| offer.book.contains_key(name));
                (to_tell, is_complete) = (untold(&offer.book, &told), offer.is_complete);
            }
            let Some(mailbox) = to_tell.pop() else {
                let is_whole = told.values().all(|(_, is_placed)| *is_placed);
                if is_whole {
                    self.behind.end();
                }
                if is_whole && is_complete {
                    write(&mut stream, b"").await?;
                }
                tokio::select! {
                    changed = self.book.changed() => if changed.is_err() { return Ok(()) },
                    // The peer sends nothing unasked, so this read only detects a closed connection.
                    _ = stream.read(&mut nothing) => return Ok(()),
                    () = sleep_until(again_at), if !is_whole => {
                        told.retain(|_, (_, is_placed)| *is_placed);
                        again_at = Instant::now() + TELL_AGAIN;
                    }
                }
                continue;
            };
            self.behind.begin();
            let is_placed = self.tell(&mut stream, &mut pace, &mailbox).await?;
            told.insert(mailbox.name.clone(), (mailbox, is_placed));
        }
    }
}

impl Teller {
    async fn is_declined(&self, stream: &mut PeerStream) -> Result<bool, ChannelError> {
        let (own, mark) = (self.own, pbx_guard::boot_now_ns().to_string());
        let hello = Hello { mark: mark.clone() };
        let left = self
            .disk
            .ask(move |store| disk::leave_mark(&store.root, own, &mark))
            .await;
        if let Err(error) = left {
            tracing::debug!(%error, "whether a peer has the same folder cannot be seen");
        }
        send(stream, &hello).await?;
        receive(stream).await
    }

    /// Sends a mailbox; returns whether the peer stored it.
    async fn tell(
        &self,
        stream: &mut PeerStream,
        pace: &mut Pace,
        mailbox: &Arc<Mailbox>,
    ) -> Result<bool, ChannelError> {
        let mut told = Mailbox::clone(mailbox);
        if told.drop_long_files() {
            tracing::warn!(mailbox = %told.name.as_ref().display(), "a message is too long to be copied to the other nodes");
        }
        send(stream, &told).await?;
        let lacking = match receive(stream).await? {
            Answer::Lacks(lacking) => lacking,
            answer => return Ok(answer == Answer::Placed),
        };
        for file in lacking
            .into_iter()
            .filter_map(|index| told.files.get(index))
        {
            let mut sent = 0;
            while sent < file.bytes {
                let (name, file) = (told.name.clone(), file.clone());
                let read = move |store: &mut Store| store.part(&name, &file, sent, PART_BYTES);
                let part = self.disk.ask(read).await;
                pace.write(stream, &part).await?;
                if part.is_empty() {
                    return Ok(receive::<Answer>(stream).await? == Answer::Placed);
                }
                sent += part.len() as u64;
            }
        }
        Ok(receive::<Answer>(stream).await? == Answer::Placed)
    }
}

/// The mailboxes whose current state the peer has not been sent, newest last.
fn untold(book: &Book, told: &ToldBook) -> Vec<Arc<Mailbox>> {
    let is_told = |mailbox: &Arc<Mailbox>| {
        let told = told.get(&mailbox.name);
        told.is_some_and(|(told, _)| Arc::ptr_eq(told, mailbox))
    };
    let untold = book.values().filter(|mailbox| !is_told(mailbox));
    let mut untold: Vec<_> = untold.cloned().collect();
    untold.sort_by_cached_key(|mailbox| mailbox.newest());
    untold
}
