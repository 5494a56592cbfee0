//! Replication streams from the active to its peers. Each batch is one JSON message.
//!
//! The receiver greets with an empty message. The content and order of batches are
//! up to the callers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{
    Backoff, Dialer, Incoming, PeerStream, PeerStreamError, Service, serve_each_peer,
};
use pbx_support::role::{REPLICATION_DELAY, wait_until_active};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

/// A batch is some tens of kilobytes.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Reconnect if a peer does not greet, or does not read, for this long.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// An event of the replication streams.
#[derive(Debug, PartialEq, Eq)]
pub enum LinkEvent<P> {
    /// A peer has connected.
    Opened(usize),
    /// The previous batch has been sent to the peer.
    Sent(usize),
    /// The peer's stream has closed.
    Closed(usize),
    /// A batch received from a peer.
    Batch(P),
    /// The active's stream has ended.
    StreamEnded,
}

/// The connections to and from the peers.
pub struct PeerLinks {
    pub service: Service,
    pub dialer: Dialer,
    /// Incoming replication streams.
    pub incoming: mpsc::Receiver<Incoming>,
    /// The other seats.
    pub seats: Vec<usize>,
}

impl PeerLinks {
    /// One link per peer.
    pub fn links(&self) -> Vec<PeerLink> {
        let link = |seat: &usize| PeerLink {
            dialer: self.dialer.clone(),
            service: self.service,
            seat: *seat,
        };
        self.seats.iter().map(link).collect()
    }
}

/// Sends to the peers while this node is active, and receives their streams.
pub struct Replicator<P> {
    is_active: watch::Sender<bool>,
    batches: Vec<(usize, mpsc::Sender<P>)>,
}

impl<P: Serialize + DeserializeOwned + Send + 'static> Replicator<P> {
    /// Starts the tasks, which report to `events`.
    pub fn start<E: From<LinkEvent<P>> + Send + 'static>(
        peer_links: PeerLinks,
        events: &mpsc::Sender<E>,
    ) -> Self {
        let (is_active, active_rx) = watch::channel(false);
        let links = peer_links.links();
        tokio::spawn(run_receiver(
            peer_links.incoming,
            peer_links.service,
            events.clone(),
        ));
        let mut batches = Vec::new();
        for link in links {
            let (batch_tx, batch_rx) = mpsc::channel(1);
            let seat = link.seat;
            tokio::spawn(run_sender(
                link,
                active_rx.clone(),
                batch_rx,
                events.clone(),
            ));
            batches.push((seat, batch_tx));
        }
        Self { is_active, batches }
    }

    /// Only the active sends.
    pub fn set_active(&self, is_active: bool) {
        self.is_active.send_if_modified(|before| {
            let is_new = *before != is_active;
            *before = is_active;
            is_new
        });
    }

    /// Subscribes to whether this node is active.
    pub fn subscribe_active(&self) -> watch::Receiver<bool> {
        self.is_active.subscribe()
    }

    /// Queues a batch for a connected peer. The previous batch must have been sent, so the queue has room.
    pub fn send(&self, seat: usize, batch: P) {
        if let Some((_, batches)) = self.batches.iter().find(|(other, _)| *other == seat) {
            let _ = batches.try_send(batch);
        }
    }
}

/// The connection to one peer.
pub struct PeerLink {
    pub dialer: Dialer,
    pub service: Service,
    pub seat: usize,
}

/// Replicates to the peer while this node is active.
async fn run_sender<P: Serialize, E: From<LinkEvent<P>>>(
    link: PeerLink,
    mut is_active: watch::Receiver<bool>,
    mut batches: mpsc::Receiver<P>,
    events: mpsc::Sender<E>,
) {
    let (seat, service) = (link.seat, link.service);
    let mut backoff = Backoff::default();
    while wait_until_active(&mut is_active, REPLICATION_DELAY).await {
        match link.open().await {
            Ok(stream) => {
                backoff = Backoff::default();
                while batches.try_recv().is_ok() {}
                let _ = events.send(LinkEvent::Opened(seat).into()).await;
                let result = tokio::select! {
                    result = send_batches(stream, seat, &mut batches, &events) => result,
                    _ = is_active.wait_for(|is_active| !is_active) => Ok(()),
                };
                if let Err(error) = result {
                    let reason = error.reason();
                    tracing::debug!(seat, ?service, reason, "replication stream to peer failed");
                }
                let _ = events.send(LinkEvent::Closed(seat).into()).await;
            }
            Err(error) => {
                let reason = error.reason();
                tracing::debug!(
                    seat,
                    ?service,
                    reason,
                    "cannot open replication stream to peer"
                );
                backoff.on_error(&error);
            }
        }
        backoff.wait().await;
    }
}

impl PeerLink {
    /// Returns once the peer has greeted.
    pub async fn open(&self) -> Result<PeerStream, PeerStreamError> {
        let mut stream = self.dialer.open(self.seat, self.service).await?;
        let greeting = timeout(IO_TIMEOUT, read_message(&mut stream, 0)).await;
        match greeting.unwrap_or(Err(PeerStreamError::Timeout(IO_TIMEOUT))) {
            Ok(Some(_)) => Ok(stream),
            // A listener drops the connection of a service that it lacks, without ending the stream.
            Ok(None) | Err(PeerStreamError::Transfer(_)) => {
                Err(PeerStreamError::UnknownService(self.service.byte()))
            }
            Err(error) => Err(error),
        }
    }
}

async fn send_batches<P: Serialize, E: From<LinkEvent<P>>>(
    mut stream: PeerStream,
    seat: usize,
    batches: &mut mpsc::Receiver<P>,
    events: &mpsc::Sender<E>,
) -> Result<(), PeerStreamError> {
    let mut eof_buffer = [0; 1];
    loop {
        let batch = tokio::select! {
            batch = batches.recv() => batch,
            // The peer sends nothing unasked, so this read only detects a closed connection.
            _ = stream.read(&mut eof_buffer) => return Ok(()),
        };
        let Some(batch) = batch else { return Ok(()) };
        write_batch(&mut stream, batch).await?;
        let _ = events.send(LinkEvent::Sent(seat).into()).await;
    }
}

/// Writes one batch to a stream from [`PeerLink::open`].
pub async fn write_batch(
    stream: &mut PeerStream,
    batch: impl Serialize,
) -> Result<(), PeerStreamError> {
    let json = serde_json::to_vec(&batch).expect("a batch serializes to JSON");
    let written = timeout(IO_TIMEOUT, write_message(stream, &json)).await;
    written.unwrap_or(Err(PeerStreamError::Timeout(IO_TIMEOUT)))
}

/// Accepts replication streams. Each peer has one; a new stream replaces that peer's previous one.
async fn run_receiver<P, E>(
    incoming: mpsc::Receiver<Incoming>,
    service: Service,
    events: mpsc::Sender<E>,
) where
    P: DeserializeOwned + Send + 'static,
    E: From<LinkEvent<P>> + Send + 'static,
{
    // The seat that sent the last batch. The stream of a dead machine ends seconds after its successor's has begun: that end is not reported.
    let last_sender = Arc::new(AtomicUsize::new(usize::MAX));
    serve_each_peer(incoming, |Incoming { seat, stream }| {
        let (events, last_sender) = (events.clone(), Arc::clone(&last_sender));
        async move {
            let on_batch = || last_sender.store(seat, Ordering::Relaxed);
            if let Err(error) = receive_batches(stream, service, &events, on_batch).await {
                let reason = error.reason();
                tracing::debug!(
                    seat,
                    ?service,
                    reason,
                    "replication stream from peer failed"
                );
            }
            if last_sender.load(Ordering::Relaxed) == seat {
                let _ = events.send(LinkEvent::StreamEnded.into()).await;
            }
        }
    })
    .await;
}

async fn receive_batches<P: DeserializeOwned, E: From<LinkEvent<P>>>(
    mut stream: PeerStream,
    service: Service,
    events: &mpsc::Sender<E>,
    on_batch: impl Fn(),
) -> Result<(), PeerStreamError> {
    write_message(&mut stream, b"").await?;
    while let Some(json) = read_message(&mut stream, MAX_BATCH_BYTES).await? {
        on_batch();
        match serde_json::from_slice(&json) {
            Ok(batch) => drop(events.send(LinkEvent::Batch(batch).into()).await),
            Err(error) => {
                tracing::warn!(%error, ?service, "cannot parse a peer's replication batch: run the same version on all nodes");
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pbx_peer::stream::{Listeners, Routes, StreamKey};
    use tokio::net::TcpListener;

    use super::*;

    /// An active in seat 0, whose peer in seat 1 has these routes; the senders of its keys and addresses live as long as the listener.
    async fn start_active(
        routes: Routes,
    ) -> (Replicator<String>, mpsc::Receiver<LinkEvent<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (keys, keys_rx) = watch::channel(vec![StreamKey::new([7; 32])]);
        let listeners = Listeners::new(keys_rx.clone(), 1, routes, |_| {});
        let (addresses, addresses_rx) = watch::channel(vec![vec![], vec![address]]);
        tokio::spawn(async move {
            let _kept = (keys, addresses);
            listeners.serve(listener).await;
        });
        let (events, event_rx) = mpsc::channel(8);
        let peer_links = PeerLinks {
            service: Service::Phones,
            dialer: Dialer::new(keys_rx, 0, addresses_rx),
            incoming: mpsc::channel(1).1,
            seats: vec![1],
        };
        let replicator = Replicator::start(peer_links, &events);
        replicator.set_active(true);
        (replicator, event_rx)
    }

    async fn next(events: &mut mpsc::Receiver<LinkEvent<String>>) -> LinkEvent<String> {
        let next = timeout(IO_TIMEOUT, events.recv()).await;
        next.expect("something happens in time").unwrap()
    }

    #[tokio::test]
    async fn batch_arrives_unchanged() {
        let mut routes = Routes::default();
        let (events, mut received) = mpsc::channel(8);
        let incoming = routes.subscribe(Service::Phones);
        tokio::spawn(run_receiver(incoming, Service::Phones, events));
        let (replicator, mut event_rx) = start_active(routes).await;
        assert_eq!(next(&mut event_rx).await, LinkEvent::Opened(1));
        replicator.send(1, "Büro".to_owned());
        assert_eq!(next(&mut event_rx).await, LinkEvent::Sent(1));
        assert_eq!(
            next(&mut received).await,
            LinkEvent::Batch("Büro".to_owned())
        );
        replicator.set_active(false);
        assert_eq!(next(&mut event_rx).await, LinkEvent::Closed(1));
        assert_eq!(next(&mut received).await, LinkEvent::StreamEnded);
    }

    #[tokio::test]
    async fn replication_is_delayed_after_promotion_and_ends_on_shutdown() {
        let (active_tx, mut is_active) = watch::channel(false);
        active_tx.send_replace(true);
        let promoted_at = tokio::time::Instant::now();
        assert!(wait_until_active(&mut is_active, REPLICATION_DELAY).await);
        assert!(promoted_at.elapsed() >= REPLICATION_DELAY);
        drop(active_tx);
        assert!(!wait_until_active(&mut is_active, REPLICATION_DELAY).await);
    }

    #[tokio::test]
    async fn peer_of_older_release_gets_no_stream() {
        let (_replicator, mut event_rx) = start_active(Routes::default()).await;
        let event = timeout(
            Duration::from_millis(500) + REPLICATION_DELAY,
            event_rx.recv(),
        )
        .await;
        assert!(event.is_err(), "it does not know the stream");
    }
}
