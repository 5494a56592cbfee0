//! The active's side of a stream. New changes go before the backlog, and wait for at most one file.
//!
//! ```text
//!  active ── Hello ──────────────► peer      all folders; a marker in each shows whether both have the same
//!         ◄─ those that it takes ─
//!         ── Listing ────────────►           files of a folder, by name, length and time
//!         ◄─ MissingFiles ────────
//!         ── File ───────────────►           for each that is lacking:
//!        (◄─ signature ───────────           … before each chunk, if the peer has another content there)
//!         ── chunks ─────────────►           an empty one: it has changed, and is sent again
//!         ── SHA-256 ────────────►
//!         ◄─ is it there? ────────
//!         ── Done ───────────────►
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use pbx_peer::stream::{PeerStream, PeerStreamError};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::index::Cursor;
use super::listing::{FileEntry, Listing};
use super::store::{Store, Unsent};
use crate::disk::{self, DiskThread, RawPath};
use crate::link::PeerLink;
use crate::metrics::FilesMetrics;
use crate::transfer::{PeerLag, RateLimiter, Replicate, read, receive, send, write};

/// Retry interval for files that a peer could not store.
const RETRY_INTERVAL: Duration = Duration::from_mins(2);

/// Limit on a peer's backlog (2 MiB). The excess is dropped, and found again by another comparison.
const MAX_BACKLOG: usize = 10_000;

/// The active's first message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The marker that detects a shared volume: see `disk::write_marker`.
    #[serde(rename = "mark")]
    pub marker: String,
    /// The folders' paths as Asterisk sees them.
    pub folders: Vec<RawPath>,
}

/// The active's messages after `Hello`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum SenderMessage {
    /// Files of a folder.
    #[serde(rename = "part")]
    Listing(Listing),
    /// A file whose content follows.
    File {
        /// Its folder.
        folder: RawPath,
        /// The file as it was listed.
        file: FileEntry,
        /// The peer has another version, and sends a signature before each chunk.
        #[serde(rename = "is_before")]
        has_basis: bool,
    },
    /// There is nothing more to send for now.
    Done {
        /// Every file has arrived.
        #[serde(rename = "is_whole")]
        is_complete: bool,
    },
}

/// A peer's response to a listing.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MissingFiles {
    /// Indexes of the wanted files, each with whether the peer has another version.
    pub files: Vec<(usize, bool)>,
    /// The peer can store all files that it lacks; otherwise its log says why.
    #[serde(rename = "isAll")]
    pub can_store_all: bool,
}

/// Replicates to one peer.
pub struct FileSender {
    pub link: PeerLink,
    /// This node's seat.
    pub own_seat: usize,
    /// Number of scans that found a change; 0 before the first scan.
    pub scans: watch::Receiver<u64>,
    pub disk: DiskThread<Store>,
    /// Whether the peer lacks something.
    pub lag: PeerLag,
    pub metrics: FilesMetrics,
    /// The peer's release lacks these streams, and that has been logged.
    pub is_old_release: bool,
}

impl Replicate for FileSender {
    async fn replicate(&mut self) -> Result<(), PeerStreamError> {
        if self.scans.wait_for(|scans| *scans > 0).await.is_err() {
            return std::future::pending().await;
        }
        let mut stream = self.open().await?;
        let mut cursor = self.greet(&mut stream).await?;
        let (mut backlog, mut is_complete, mut eof_buffer) = (VecDeque::new(), true, [0; 1]);
        let mut limiter = RateLimiter::default();
        let mut retry_at = Instant::now() + RETRY_INTERVAL;
        loop {
            // A raised epoch empties the index until the next scan; the peer must not take that for the end of the list.
            if self.scans.wait_for(|scans| *scans > 0).await.is_err() {
                return Ok(());
            }
            let is_busy = !backlog.is_empty();
            let next = move |store: &mut Store| {
                let listing = if is_busy {
                    store.index.next_changes(&mut cursor)
                } else {
                    store.index.next(&mut cursor)
                };
                (listing, cursor)
            };
            let listing;
            (listing, cursor) = self.disk.run(next).await;
            let is_idle = listing.is_none() && !is_busy;
            if let Some(listing) = listing {
                self.lag.mark_behind();
                let (wanted, can_store_all) = self.send_listing(&mut stream, listing).await?;
                is_complete &= can_store_all;
                // New changes go before the backlog.
                for file in wanted.into_iter().rev() {
                    backlog.push_front(file);
                }
            }
            if let Some(file) = backlog.pop_front() {
                is_complete &= self.send_file(&mut stream, &mut limiter, file).await?;
            }
            if backlog.len() > MAX_BACKLOG {
                backlog.clear();
                cursor.restart_comparison();
            }
            if !is_idle {
                continue;
            }
            if is_complete {
                self.lag.clear();
            }
            send(&mut stream, &SenderMessage::Done { is_complete }).await?;
            tokio::select! {
                changed = self.scans.changed() => if changed.is_err() { return Ok(()) },
                // The peer sends nothing unasked, so this read only detects a closed connection.
                _ = stream.read(&mut eof_buffer) => return Ok(()),
                () = sleep_until(retry_at), if !is_complete => {
                    cursor.restart_comparison();
                    is_complete = true;
                    retry_at = Instant::now() + RETRY_INTERVAL;
                }
            }
        }
    }
}

/// A file that a peer lacks, in its folder, and whether it has another content there.
type Wanted = (RawPath, FileEntry, bool);

impl FileSender {
    async fn open(&mut self) -> Result<PeerStream, PeerStreamError> {
        let opened = self.link.open().await;
        let is_old_release = matches!(opened, Err(PeerStreamError::UnknownService(_)));
        if is_old_release {
            self.lag.mark_behind();
        }
        if is_old_release && !self.is_old_release {
            tracing::warn!(
                seat = self.link.seat,
                "peer runs an older release: recordings are replicated once it is upgraded"
            );
        }
        self.is_old_release = is_old_release;
        opened
    }

    /// Exchanges greetings; returns the peer's initial position.
    async fn greet(&self, stream: &mut PeerStream) -> Result<Cursor, PeerStreamError> {
        let (own_seat, marker) = (self.own_seat, pbx_guard::boot_now_ns().to_string());
        let local_marker = marker.clone();
        let write_markers = move |store: &mut Store| {
            let mut folders = Vec::new();
            for root in &store.roots {
                folders.push(RawPath::from(root.name.clone()));
                if root.path.is_dir()
                    && let Err(error) = disk::write_marker(&root.path, own_seat, &local_marker)
                {
                    tracing::debug!(%error, "cannot write the shared-volume marker");
                }
            }
            folders
        };
        let folders = self.disk.run(write_markers).await;
        send(stream, &Hello { marker, folders }).await?;
        let accepted = receive(stream).await?;
        let cursor = move |store: &mut Store| store.index.cursor(accepted);
        Ok(self.disk.run(cursor).await)
    }

    /// Sends a listing; returns the files that the peer lacks, and whether it can store them all.
    async fn send_listing(
        &self,
        stream: &mut PeerStream,
        listing: Listing,
    ) -> Result<(Vec<Wanted>, bool), PeerStreamError> {
        let message = SenderMessage::Listing(listing);
        send(stream, &message).await?;
        let missing: MissingFiles = receive(stream).await?;
        let SenderMessage::Listing(listing) = message else {
            return Ok((Vec::new(), true));
        };
        let wanted = missing.files.into_iter().filter_map(|(index, has_basis)| {
            let file = listing.files.get(index)?.clone();
            Some((listing.folder.clone(), file, has_basis))
        });
        Ok((wanted.collect(), missing.can_store_all))
    }

    /// Sends a file; returns true if the peer stored it, or if it changed and will be announced again.
    async fn send_file(
        &self,
        stream: &mut PeerStream,
        limiter: &mut RateLimiter,
        (folder, file, has_basis): Wanted,
    ) -> Result<bool, PeerStreamError> {
        let (from, wanted) = (folder.clone(), file.clone());
        let open = move |store: &mut Store| store.open_outgoing(&from, &wanted);
        let mut outgoing = match self.disk.run(open).await {
            Ok(outgoing) => outgoing,
            Err(Unsent { has_changed }) => return Ok(has_changed),
        };
        let message = SenderMessage::File {
            folder,
            file,
            has_basis,
        };
        send(stream, &message).await?;
        while outgoing.has_more() {
            let signature = if has_basis {
                read(stream).await?
            } else {
                Vec::new()
            };
            let next = move |store: &mut Store| {
                let chunk = outgoing.next_chunk(&signature);
                (store.check_sent(chunk, outgoing.path()), outgoing)
            };
            let chunk;
            (chunk, outgoing) = self.disk.run(next).await;
            match chunk {
                Ok(chunk) => {
                    self.metrics.sent.inc_by(chunk.len() as u64);
                    limiter.write(stream, &chunk).await?;
                }
                Err(unsent) => return abort_file(stream, unsent).await,
            }
        }
        let end = move |store: &mut Store| {
            let path = outgoing.path().to_owned();
            store.check_sent(outgoing.finish(), &path)
        };
        match self.disk.run(end).await {
            Ok(digest) => write(stream, &digest).await?,
            Err(unsent) => return abort_file(stream, unsent).await,
        }
        receive(stream).await
    }
}

/// Makes the peer discard a partly sent file.
async fn abort_file(
    stream: &mut PeerStream,
    Unsent { has_changed }: Unsent,
) -> Result<bool, PeerStreamError> {
    write(stream, b"").await?;
    receive::<bool>(stream).await?;
    Ok(has_changed)
}
