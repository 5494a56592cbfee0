//! Contents between the nodes. A node that lacks some asks a peer, which serves whatever it has on its disk with the length and time that were asked for.
//!
//! ```text
//!  fetcher ── Requests ───────────► peer
//!          ◄─ has it the item? ────         for each request; then for each of its files:
//!         (── signature ──────────►         … before each chunk, if the fetcher has another content there)
//!          ◄─ chunks ──────────────         an empty one: the file has changed, and the item ends here
//!          ◄─ SHA-256 ─────────────
//! ```

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_peer::stream::{Incoming, PeerStream, PeerStreamError, serve_each_peer};
use pbx_support::clock::now;
use prometheus_client::metrics::counter::Counter;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::delta::{CHUNK_BYTES, IncomingFile, OutgoingFile};
use super::item::FileItem;
use super::layout::{Folder, Layout, Leaf};
use super::mailbox::Listing;
use crate::disk::{DiskError, io_error_at};
use crate::engine::streams::{PurposeDialer, encode, read, receive, write};
use crate::rules::Key;

/// 4 MB a second to each peer: calls use the same network.
const TIME_PER_BYTE: Duration = Duration::from_nanos(250);
/// A stream that was idle may send the bytes of this time, 8 MB, without a pause.
const BURST: Duration = Duration::from_secs(2);
/// The pause after a peer could not be asked.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    pub key: Key,
    pub item: FileItem,
    /// The fetcher sends signatures.
    pub has_basis: bool,
}

/// An item to fetch.
#[derive(Debug)]
pub struct Fetch {
    pub key: Key,
    pub item: FileItem,
    /// Where each of its files is to be staged.
    pub staged: Vec<PathBuf>,
    /// The files that this node has in their place.
    pub basis: Vec<PathBuf>,
    pub outcome: Outcome,
}

#[derive(Debug)]
pub enum Outcome {
    /// Every peer that was asked lacks it.
    Unavailable,
    /// A peer could not be asked.
    Interrupted,
    Failed(DiskError),
    Staged,
}

/// Fetches one batch at a time.
pub struct Fetcher {
    batches: mpsc::Sender<(Vec<Fetch>, Vec<usize>)>,
    results: mpsc::Receiver<Vec<Fetch>>,
    is_busy: bool,
}

impl Fetcher {
    pub fn start(dialer: PurposeDialer) -> Self {
        let (batches, mut batch_rx) = mpsc::channel::<(Vec<Fetch>, Vec<usize>)>(1);
        let (result_tx, results) = mpsc::channel(1);
        tokio::spawn(async move {
            let mut streams = BTreeMap::new();
            while let Some((mut batch, seats)) = batch_rx.recv().await {
                fetch_from_any(&dialer, &mut streams, &mut batch, &seats).await;
                let _ = result_tx.send(batch).await;
            }
        });
        Self {
            batches,
            results,
            is_busy: false,
        }
    }

    pub fn is_busy(&self) -> bool {
        self.is_busy
    }

    /// Asks these peers, one after the other.
    pub fn fetch(&mut self, batch: Vec<Fetch>, seats: Vec<usize>) {
        self.is_busy = self.batches.try_send((batch, seats)).is_ok();
    }

    /// Cancel-safe.
    pub async fn finished(&mut self) -> Vec<Fetch> {
        let batch = self
            .results
            .recv()
            .await
            .expect("the task lives as long as the fetcher");
        self.is_busy = false;
        batch
    }
}

async fn fetch_from_any(
    dialer: &PurposeDialer,
    streams: &mut BTreeMap<usize, PeerStream>,
    batch: &mut [Fetch],
    seats: &[usize],
) {
    let is_open = |fetch: &&mut Fetch| matches!(fetch.outcome, Outcome::Unavailable);
    let mut is_interrupted = false;
    for seat in seats {
        let mut open: Vec<&mut Fetch> = batch.iter_mut().filter(is_open).collect();
        if open.is_empty() {
            return;
        }
        let mut result = Err(PeerStreamError::NoAddress(*seat));
        // The stream of the last batch may have ended with its peer's sidecar.
        if let Some(stream) = streams.get_mut(seat) {
            result = fetch_from(stream, &mut open).await;
        }
        if result.is_err() {
            streams.remove(seat);
            result = match dialer.open(*seat).await {
                Ok(stream) => fetch_from(streams.entry(*seat).or_insert(stream), &mut open).await,
                Err(error) => Err(error),
            };
        }
        if let Err(error) = result {
            tracing::debug!(
                seat,
                reason = error.reason(),
                "cannot fetch contents from a peer"
            );
            streams.remove(seat);
            is_interrupted = true;
        }
    }
    if is_interrupted {
        batch
            .iter_mut()
            .filter(is_open)
            .for_each(|fetch| fetch.outcome = Outcome::Interrupted);
        sleep(RECONNECT_DELAY).await;
    }
}

async fn fetch_from(
    stream: &mut PeerStream,
    batch: &mut [&mut Fetch],
) -> Result<(), PeerStreamError> {
    let request = |fetch: &&mut Fetch| Request {
        key: fetch.key.clone(),
        item: fetch.item.clone(),
        has_basis: !fetch.basis.is_empty(),
    };
    write(
        stream,
        &encode(&batch.iter().map(request).collect::<Vec<_>>()),
    )
    .await?;
    for fetch in batch {
        if read(stream).await? == [1] {
            // A stream that breaks now leaves files half written.
            fetch.outcome = Outcome::Unavailable;
            fetch.outcome = receive_item(stream, fetch).await?;
        }
    }
    Ok(())
}

/// After an error of the disk the rest is read and dropped, since the peer sends it regardless.
pub async fn receive_item(
    stream: &mut PeerStream,
    fetch: &Fetch,
) -> Result<Outcome, PeerStreamError> {
    let mut outcome = Outcome::Staged;
    for (number, (stamp, path)) in fetch
        .item
        .stamps()
        .into_iter()
        .zip(&fetch.staged)
        .enumerate()
    {
        let mut file = IncomingFile::create(path, fetch.basis.get(number).map(PathBuf::as_path));
        for _ in 0..stamp.bytes.div_ceil(CHUNK_BYTES as u64) {
            if !fetch.basis.is_empty() {
                write(
                    stream,
                    &file
                        .as_mut()
                        .map(IncomingFile::signature)
                        .unwrap_or_default(),
                )
                .await?;
            }
            let chunk = read(stream).await?;
            if chunk.is_empty() {
                return Ok(Outcome::Unavailable);
            }
            file = file.and_then(|mut file| file.write(&chunk).map(|()| file));
        }
        let digest = read(stream).await?;
        if digest.is_empty() {
            return Ok(Outcome::Unavailable);
        }
        if let Err(error) = file.and_then(|file| file.finish(&digest, stamp)) {
            outcome = Outcome::Failed(io_error_at(path)(error));
        }
    }
    Ok(outcome)
}

/// Serves the peers' requests, on the current runtime.
pub fn serve(layout: Arc<Layout>, incoming: mpsc::Receiver<Incoming>, sent_bytes: Counter) {
    tokio::spawn(serve_each_peer(
        incoming,
        move |Incoming { seat, mut stream }| {
            let (layout, sent_bytes) = (Arc::clone(&layout), sent_bytes.clone());
            async move {
                if let Err(error) = serve_stream(&layout, &mut stream, &sent_bytes).await {
                    tracing::debug!(
                        seat,
                        reason = error.reason(),
                        "cannot send contents to a peer"
                    );
                }
            }
        },
    ));
}

async fn serve_stream(
    layout: &Layout,
    stream: &mut PeerStream,
    sent_bytes: &Counter,
) -> Result<(), PeerStreamError> {
    let mut limiter = RateLimiter::default();
    while let Some(requests) = receive::<Vec<Request>>(stream).await? {
        let mut locator = Locator::new(layout);
        for request in requests {
            let files = locator.open(&request.key, &request.item);
            write(stream, &[u8::from(files.is_some())]).await?;
            for file in files.into_iter().flatten() {
                if !send_file(stream, file, request.has_basis, &mut limiter, sent_bytes).await? {
                    break;
                }
            }
        }
    }
    Ok(())
}

/// Returns whether the file was sent to its end.
pub async fn send_file(
    stream: &mut PeerStream,
    mut file: OutgoingFile,
    has_basis: bool,
    limiter: &mut RateLimiter,
    sent_bytes: &Counter,
) -> Result<bool, PeerStreamError> {
    while file.has_more() {
        let signature = if has_basis {
            read(stream).await?
        } else {
            Vec::new()
        };
        let chunk = file.next_chunk(&signature).unwrap_or_default();
        sent_bytes.inc_by(chunk.len() as u64);
        limiter.write(stream, &chunk).await?;
        if chunk.is_empty() {
            return Ok(false);
        }
    }
    let digest = file.finish().unwrap_or_default();
    write(stream, &digest).await?;
    Ok(!digest.is_empty())
}

/// Finds the files of items. A mailbox is listed once, or again if Asterisk has renumbered it.
pub struct Locator<'a> {
    layout: &'a Layout,
    mailboxes: BTreeMap<Folder, Listing>,
}

impl<'a> Locator<'a> {
    pub fn new(layout: &'a Layout) -> Self {
        Self {
            layout,
            mailboxes: BTreeMap::new(),
        }
    }

    /// The files that this node has for a key, whatever their contents.
    pub fn paths(&mut self, key: &Key, item: &FileItem) -> Option<Vec<PathBuf>> {
        let (folder, leaf) = self.layout.place(key)?;
        let path = self.layout.enter(&folder, false).ok()?;
        match leaf {
            Leaf::File(name) => Some(vec![path.join(name)]),
            Leaf::Message(id) => {
                let listing = match self.mailboxes.entry(folder) {
                    Entry::Occupied(listing) => listing.into_mut(),
                    Entry::Vacant(free) => free.insert(Listing::read(&path).ok()?),
                };
                Some(
                    listing
                        .find(id, item)?
                        .paths()
                        .iter()
                        .map(|file| path.join(file))
                        .collect(),
                )
            }
        }
    }

    /// Opens all files of an item, if they have its content.
    pub fn open(&mut self, key: &Key, item: &FileItem) -> Option<Vec<OutgoingFile>> {
        self.open_listed(key, item).or_else(|| {
            self.mailboxes.clear();
            self.open_listed(key, item)
        })
    }

    fn open_listed(&mut self, key: &Key, item: &FileItem) -> Option<Vec<OutgoingFile>> {
        let (paths, stamps) = (self.paths(key, item)?, item.stamps());
        let files = paths
            .iter()
            .zip(&stamps)
            .map(|(path, stamp)| OutgoingFile::open(path, *stamp));
        files
            .collect::<io::Result<_>>()
            .ok()
            .filter(|_| paths.len() == stamps.len())
    }
}

/// The rate limit of one stream: a token bucket.
#[derive(Debug, Default)]
pub struct RateLimiter {
    /// When all bytes so far would have left at the steady rate.
    drained_at: BootTime,
}

impl RateLimiter {
    /// Sends a chunk, then sleeps to keep to the rate limit.
    pub async fn write(
        &mut self,
        stream: &mut PeerStream,
        chunk: &[u8],
    ) -> Result<(), PeerStreamError> {
        write(stream, chunk).await?;
        let pause = self.pause_after(now(), chunk.len());
        if pause.is_zero() {
            // Compression keeps the thread busy, and its engine must not wait for a whole file.
            tokio::task::yield_now().await;
        } else {
            sleep(pause).await;
        }
        Ok(())
    }

    fn pause_after(&mut self, now: BootTime, bytes: usize) -> Duration {
        let cost = TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        self.drained_at = self.drained_at.max(now).after(cost);
        self.drained_at.since(now).saturating_sub(BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_stream_accumulates_at_most_one_burst() {
        let mut limiter = RateLimiter::default();
        for hours in [1, 2] {
            let now = BootTime(0).after(Duration::from_hours(hours));
            assert_eq!(limiter.pause_after(now, 8_000_000), Duration::ZERO);
            assert_eq!(limiter.pause_after(now, 4_000_000), Duration::from_secs(1));
        }
    }
}
