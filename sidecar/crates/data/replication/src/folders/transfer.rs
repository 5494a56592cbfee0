//! Contents between the nodes. A node that lacks some asks a peer, which serves whatever it has on its disk with the length and time that were asked for.
//!
//! A stream begins with a greeting, and goes on with [parts](super::parts).

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_peer::stream::{Incoming, PeerStream, PeerStreamError, serve_each_peer};
use pbx_support::fs;
use pbx_support::watch::Latest as _;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::{mpsc, watch};

use super::appended::RecentVersions;
use super::delta::OutgoingFile;
use super::item::FileItem;
use super::layout::{Folder, Layout, Leaf};
use super::mailbox::Listing;
use crate::disk::{DiskError, modified_ns};
use crate::engine::streams::{encode, read, write};
use crate::rules::Key;

/// 4 MB a second: calls use the same network.
const DEFAULT_MEGABITS_PER_SECOND: u32 = 32;
/// A stream that was idle may send the bytes of this time without a pause.
const BURST: Duration = Duration::from_secs(2);
const WELCOME: [u8; 1] = [2];

/// An item to fetch.
#[derive(Debug)]
pub struct Fetch {
    pub key: Key,
    pub item: FileItem,
    /// Where each of its files is to be staged.
    pub staged: Vec<PathBuf>,
    /// The files that this node has in their place, or under the name before a move.
    pub basis: Vec<PathBuf>,
    pub outcome: Outcome,
}

impl Fetch {
    /// Whether the basis is only compared with the peer's files.
    pub fn is_comparison(&self) -> bool {
        self.staged.is_empty()
    }
}

#[derive(Debug)]
pub enum Outcome {
    /// The peer lacks it.
    Unavailable,
    /// The peer's file was written to since.
    Changed,
    /// The peer could not be asked.
    Interrupted,
    Failed(DiskError),
    Staged,
    /// The results of a comparison.
    Equal,
    Different,
}

/// The fetcher's first message, in the shape that release 0.6.0 sends and expects.
fn greeting() -> Vec<u8> {
    let key = Key::from(&b"parts-1"[..]);
    encode(&vec![(key, FileItem::Link(Box::default()), false)])
}

pub async fn greet(stream: &mut PeerStream) -> Result<(), PeerStreamError> {
    write(stream, &greeting()).await?;
    expect(stream, &WELCOME).await
}

async fn expect(stream: &mut PeerStream, message: &[u8]) -> Result<(), PeerStreamError> {
    if read(stream).await? == message {
        Ok(())
    } else {
        Err(io::Error::from(io::ErrorKind::InvalidData).into())
    }
}

/// What this node serves its peers from.
#[derive(Clone)]
pub struct Server {
    pub layout: watch::Receiver<Arc<Layout>>,
    pub recent: RecentVersions,
    pub sent_bytes: Counter,
}

impl Server {
    pub fn has_layout_of(&self, locator: &Locator) -> bool {
        Arc::ptr_eq(&self.layout.latest(), &locator.layout)
    }

    pub fn locator(&self) -> Locator {
        Locator {
            recent: self.recent.clone(),
            ..Locator::new(self.layout.latest())
        }
    }
}

/// Serves the peers' requests, on the current runtime.
pub fn serve(server: Server, incoming: mpsc::Receiver<Incoming>) {
    tokio::spawn(serve_each_peer(
        incoming,
        move |Incoming { seat, mut stream }| {
            let server = server.clone();
            async move {
                if let Err(error) = serve_stream(&server, &mut stream).await {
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

async fn serve_stream(server: &Server, stream: &mut PeerStream) -> Result<(), PeerStreamError> {
    expect(stream, &greeting()).await?;
    write(stream, &WELCOME).await?;
    super::parts::serve(server, stream).await
}

/// Finds the files of items. A mailbox is listed once, or again if Asterisk has renumbered it.
pub struct Locator {
    layout: Arc<Layout>,
    mailboxes: BTreeMap<Folder, Listing>,
    recent: RecentVersions,
}

impl Locator {
    pub fn new(layout: Arc<Layout>) -> Self {
        Self {
            layout,
            mailboxes: BTreeMap::new(),
            recent: RecentVersions::default(),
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

    /// Whether this node has a file of the item that was written after it.
    pub fn has_newer(&mut self, key: &Key, item: &FileItem) -> bool {
        let mut files = self
            .paths(key, item)
            .into_iter()
            .flatten()
            .zip(item.stamps());
        files.any(|(path, stamp)| {
            fs::symlink_metadata(path)
                .is_ok_and(|found| found.is_file() && modified_ns(&found) > stamp.modified_ns)
        })
    }

    fn open_listed(&mut self, key: &Key, item: &FileItem) -> Option<Vec<OutgoingFile>> {
        let (paths, stamps) = (self.paths(key, item)?, item.stamps());
        let files = paths
            .iter()
            .zip(&stamps)
            .map(|(path, stamp)| OutgoingFile::open(path, *stamp, self.recent.clone()));
        files
            .collect::<io::Result<_>>()
            .ok()
            .filter(|_| paths.len() == stamps.len())
    }
}

/// The rate limit of one stream: a token bucket.
#[derive(Clone, Copy, Debug)]
pub struct RateLimiter {
    /// 0 is unlimited.
    megabits_per_second: u32,
    /// When all bytes so far would have left at the steady rate.
    drained_at: BootTime,
}

impl RateLimiter {
    /// Takes the setting `copyMegabitsPerSecond`.
    pub fn new(megabits_per_second: Option<u32>) -> Self {
        Self {
            megabits_per_second: megabits_per_second.unwrap_or(DEFAULT_MEGABITS_PER_SECOND),
            drained_at: BootTime::default(),
        }
    }

    fn nanoseconds(self, bytes: u64) -> u64 {
        (bytes * 8000)
            .checked_div(self.megabits_per_second.into())
            .unwrap_or(0)
    }

    /// These bytes were counted, and did not have to be sent.
    pub fn refund(&mut self, bytes: u64) {
        self.drained_at.0 = self.drained_at.0.saturating_sub(self.nanoseconds(bytes));
    }

    /// Counts bytes; returns how long the next must wait.
    pub fn pause_after(&mut self, now: BootTime, bytes: u64) -> Duration {
        let cost = Duration::from_nanos(self.nanoseconds(bytes));
        self.drained_at = self.drained_at.max(now).after(cost);
        self.drained_at.since(now).saturating_sub(BURST)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_is_the_settings_and_zero_is_unlimited() {
        let pause = |megabits| RateLimiter::new(Some(megabits)).pause_after(BootTime(0), 5_000_000);
        assert_eq!([pause(8), pause(0)], [3, 0].map(Duration::from_secs));
    }

    #[test]
    fn idle_stream_accumulates_at_most_one_burst() {
        let mut limiter = RateLimiter::new(None);
        for hours in [1, 2] {
            let now = BootTime(0).after(Duration::from_hours(hours));
            assert_eq!(limiter.pause_after(now, 8_000_000), Duration::ZERO);
            assert_eq!(limiter.pause_after(now, 4_000_000), Duration::from_secs(1));
        }
    }
}
