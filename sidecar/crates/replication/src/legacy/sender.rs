//! This node as the active of a standby of 0.1.0: finds such a peer, and names the keys that it has to be sent.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::time::Duration;

use pbx_peer::stream::{Backoff, PeerStream, PeerStreamError, Service};
use pbx_support::role::REPLICATION_DELAY;
use pbx_support::task_queue::TaskQueue;
use pbx_support::watch::Latest as _;
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::{Protocol, Result, aborted};
use crate::engine::old_peers::{OldStandby, Outline};
use crate::engine::{Node, Store};
use crate::folders::transfer::RateLimiter;
use crate::link::PeerLink;
use crate::rules::{Index, Key, Value};

/// A new change waits for at most one batch.
const BATCH_KEYS: usize = 256;
/// A batch ends with the item that exceeds this. Even with the worst escaping it then fits into a message of AstDB's stream.
const BATCH_BYTES: usize = 64 << 10;
/// Items that could not be read here, or stored there, are sent again after this.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Serves the peer in one seat whenever this node is active and the peer runs 0.1.0.
pub async fn run<P: Protocol>(
    fresh: P,
    link: PeerLink,
    own_seat: usize,
    engine: TaskQueue<Node<P::Store>>,
    mut outline: watch::Receiver<Outline>,
) {
    let seat = link.seat;
    let is_due = |outline: &Outline| outline.is_serving && outline.unheard.contains(&seat);
    while outline.wait_for(is_due).await.is_ok() {
        sleep(REPLICATION_DELAY).await;
        let (mut protocol, sender_outline) = (fresh.clone(), outline.clone());
        let serve = async {
            let mut backoff = Backoff::default();
            loop {
                if let Some(stream) = open(&link).await {
                    let sender = Sender::new(stream, (seat, own_seat), &engine, &sender_outline);
                    if let Err(error) = protocol.send(sender).await {
                        tracing::debug!(seat, service = ?P::SERVICE, reason = error.reason(), "replication stream to a peer of 0.1.0 ended");
                    }
                    forget(&engine, seat).await;
                }
                backoff.wait().await;
            }
        };
        tokio::select! {
            () = serve => {}
            _ = outline.wait_for(|outline| !is_due(outline)) => {}
        }
        forget(&engine, seat).await;
    }
}

/// Opens the stream if the peer lacks the present protocol.
async fn open(link: &PeerLink) -> Option<PeerStream> {
    let probe = PeerLink {
        dialer: link.dialer.clone(),
        service: Service::Data,
        seat: link.seat,
    };
    let is_old = matches!(probe.open().await, Err(PeerStreamError::UnknownService(_)));
    if is_old { link.open().await.ok() } else { None }
}

async fn forget<S: Store>(engine: &TaskQueue<Node<S>>, seat: usize) {
    let job = move |node: &mut Node<S>| node.old_peers.standbys.remove(&seat);
    engine.run(job).await;
}

/// Keys whose items, or deletions, the standby may lack.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Unsent {
    pub keys: BTreeSet<Key>,
    /// A list of all keys begins, or ends, with these.
    pub begins_list: bool,
    pub ends_list: bool,
}

/// How far a standby has been served: a list in the order of the keys, and before each of its parts the new changes.
#[derive(Clone, Debug, Default)]
struct Cursor {
    /// The sequence number of the next logged change; `None` before the list.
    next_change: Option<u64>,
    /// Where the list goes on.
    list: Option<Bound<Key>>,
}

impl Cursor {
    fn next<V: Value>(&mut self, index: &Index<V>) -> Option<Unsent> {
        let (logged, mut batch) = (index.logged(), Unsent::default());
        let mut bytes = 0;
        let mut add = |key: &Key| {
            bytes += key.len() + index.get(key).map_or(0, |entry| entry.item.value.size());
            batch.keys.insert(key.clone());
            bytes < BATCH_BYTES && batch.keys.len() < BATCH_KEYS
        };
        let known = self.next_change.filter(|next| *next >= logged.start);
        if known.is_none() {
            self.list = Some(Bound::Unbounded);
        }
        let next_change = self.next_change.insert(known.unwrap_or(logged.end));
        if *next_change < logged.end {
            while let Some(key) = index.logged_key(*next_change) {
                *next_change += 1;
                if !add(key) {
                    break;
                }
            }
            return Some(batch);
        }
        let from = self.list.take()?;
        let mut rest = index.range(from.as_ref().map(|key| &**key));
        let last = rest.find(|(key, _)| !add(key));
        self.list = last.map(|(key, _)| Bound::Excluded(key.clone()));
        (batch.begins_list, batch.ends_list) = (known.is_none(), last.is_none());
        Some(batch)
    }
}

/// One stream to a standby.
pub struct Sender<S: Store> {
    pub stream: PeerStream,
    pub own_seat: usize,
    pub limiter: RateLimiter,
    /// Keys that did not reach the standby.
    pub unsent: BTreeSet<Key>,
    seat: usize,
    engine: TaskQueue<Node<S>>,
    outline: watch::Receiver<Outline>,
    cursor: Cursor,
    /// Those of `unsent` that are due again.
    retries: Vec<Key>,
    retry_at: Instant,
}

impl<S: Store> Sender<S> {
    fn new(
        stream: PeerStream,
        (seat, own_seat): (usize, usize),
        engine: &TaskQueue<Node<S>>,
        outline: &watch::Receiver<Outline>,
    ) -> Self {
        Self {
            stream,
            own_seat,
            limiter: RateLimiter::new(None),
            unsent: BTreeSet::new(),
            seat,
            engine: engine.clone(),
            outline: outline.clone(),
            cursor: Cursor::default(),
            retries: Vec::new(),
            retry_at: Instant::now() + RETRY_INTERVAL,
        }
    }

    /// Runs a job on the engine, as long as this node serves.
    pub async fn run<T: Send + 'static>(
        &mut self,
        job: impl FnOnce(&mut Node<S>) -> T + Send + 'static,
    ) -> Result<T> {
        let job = |node: &mut Node<S>| node.replica.index.is_active().then(|| job(node));
        self.engine.run(job).await.flatten().ok_or_else(aborted)
    }

    /// The next keys, once the previous ones have been sent; `None` if there are no more for now.
    pub async fn next_keys(&mut self) -> Result<Option<Unsent>> {
        self.outline.mark_unchanged();
        let (seat, mut cursor) = (self.seat, self.cursor.clone());
        let has_failed = !self.unsent.is_empty();
        let next = move |node: &mut Node<S>| {
            let next_change = cursor.next_change.filter(|_| cursor.list.is_none());
            let standby = OldStandby {
                next_change,
                has_failed,
            };
            node.old_peers.standbys.insert(seat, standby);
            (cursor.next(&node.replica.index), cursor)
        };
        let mut batch;
        (batch, self.cursor) = self.run(next).await?;
        if batch.is_none() && !self.retries.is_empty() {
            let rest = self.retries.len().saturating_sub(BATCH_KEYS);
            batch = Some(Unsent {
                keys: self.retries.drain(rest..).collect(),
                ..Unsent::default()
            });
        }
        for key in batch.iter().flat_map(|batch| &batch.keys) {
            self.unsent.remove(key);
        }
        Ok(batch)
    }

    /// Whether the list goes on, or changes are known to wait.
    pub fn has_more(&self) -> bool {
        self.cursor.list.is_some()
            || self.cursor.next_change < Some(self.outline.latest().next_change)
    }

    /// Waits until there may be more to send.
    pub async fn wait(&mut self) -> Result<()> {
        let mut eof_buffer = [0];
        tokio::select! {
            changed = self.outline.changed() => changed.map_err(|_| aborted()),
            // The peer sends nothing unasked, so this read only detects a closed connection.
            _ = self.stream.read(&mut eof_buffer) => Err(aborted()),
            () = sleep_until(self.retry_at), if !self.unsent.is_empty() => {
                self.retries = self.unsent.iter().cloned().collect();
                self.retry_at = Instant::now() + RETRY_INTERVAL;
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::astdb::KeyValue;
    use crate::rules::Header;

    fn write(index: &mut Index<KeyValue>, numbers: std::ops::Range<usize>) {
        for number in numbers {
            let key = format!("/CF/{number:05}").into_bytes().into();
            index.write(&key, Some(KeyValue("1".into())));
        }
    }

    #[test]
    fn change_goes_before_the_rest_of_the_list_and_an_overrun_log_begins_a_new_one() {
        let (mut index, mut cursor) = (Index::new(Header::default(), 1), Cursor::default());
        let mut next = |index: &Index<KeyValue>| {
            let batch = cursor.next(index)?;
            Some((batch.keys.len(), batch.begins_list, batch.ends_list))
        };
        assert_eq!(next(&index), Some((0, true, true)));
        assert_eq!(next(&index), None);
        write(&mut index, 0..BATCH_KEYS * 50);
        assert_eq!(next(&index), Some((BATCH_KEYS, true, false)));
        write(&mut index, 0..1);
        assert_eq!(next(&index), Some((1, false, false)));
        let rest: Vec<_> = std::iter::from_fn(|| next(&index)).collect();
        let listed: usize = rest.iter().map(|(keys, ..)| keys).sum();
        assert_eq!(listed, BATCH_KEYS * 49);
        assert_eq!(rest.last(), Some(&(0, false, true)));
    }
}
