//! Replication streams from the active to its peers. Each part is one JSON message.
//!
//! The receiver greets with an empty message. A peer of an older release hangs up instead, and is retried periodically. The content and order of parts are
//! up to the callers.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{
    Channel, ChannelError, Incoming, PeerStream, Retry, Service, serve_each_peer,
};
use pbx_support::role::{COPY_DELAY, wait_to_copy};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

/// A part is some tens of kilobytes.
const MAX_PART_BYTES: usize = 1 << 20;
/// Reconnect if a peer does not greet, or does not read, for this long.
const PATIENCE: Duration = Duration::from_secs(5);
/// An event of the replication streams.
#[derive(Debug, PartialEq, Eq)]
pub enum Told<P> {
    /// A peer has connected.
    Opened(usize),
    /// The previous part has been sent to the peer.
    Left(usize),
    /// The peer's stream has closed.
    Closed(usize),
    /// A part received from a peer.
    Part(P),
    /// The active's stream has ended.
    Silent,
}

/// The connections to and from the peers.
pub struct Ways {
    pub service: Service,
    pub channel: Channel,
    /// Incoming replication streams.
    pub incoming: mpsc::Receiver<Incoming>,
    /// The other seats.
    pub seats: Vec<usize>,
}

impl Ways {
    /// One line per peer.
    pub fn lines(&self) -> Vec<Line> {
        let line = |seat: &usize| Line {
            channel: self.channel.clone(),
            service: self.service,
            seat: *seat,
        };
        self.seats.iter().map(line).collect()
    }
}

/// Sends to the peers while this node is active, and receives their streams.
pub struct Tellers<P> {
    is_active: watch::Sender<bool>,
    parts: Vec<(usize, mpsc::Sender<P>)>,
}

impl<P: Serialize + DeserializeOwned + Send + 'static> Tellers<P> {
    /// Starts the tasks, which report to `events`.
    pub fn start<E: From<Told<P>> + Send + 'static>(ways: Ways, events: &mpsc::Sender<E>) -> Self {
        let (is_active, role) = watch::channel(false);
        let lines = ways.lines();
        tokio::spawn(hear(ways.incoming, ways.service, events.clone()));
        let mut parts = Vec::new();
        for line in lines {
            let (part, to_tell) = mpsc::channel(1);
            let seat = line.seat;
            tokio::spawn(tell(line, role.clone(), to_tell, events.clone()));
            parts.push((seat, part));
        }
        Self { is_active, parts }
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
    pub fn role(&self) -> watch::Receiver<bool> {
        self.is_active.subscribe()
    }

    /// Queues a part for a connected peer. The previous part must have been sent, so the queue has room.
    pub fn give(&self, seat: usize, part: P) {
        if let Some((_, parts)) = self.parts.iter().find(|(other, _)| *other == seat) {
            let _ = parts.try_send(part);
        }
    }
}

/// The connection to one peer.
pub struct Line {
    pub channel: Channel,
    pub service: Service,
    pub seat: usize,
}

/// Replicates to the peer while this node is active.
async fn tell<P: Serialize, E: From<Told<P>>>(
    line: Line,
    mut is_active: watch::Receiver<bool>,
    mut parts: mpsc::Receiver<P>,
    events: mpsc::Sender<E>,
) {
    let (seat, service) = (line.seat, line.service);
    let mut retry = Retry::default();
    while wait_to_copy(&mut is_active, COPY_DELAY).await {
        match line.open().await {
            Ok(stream) => {
                retry = Retry::default();
                while parts.try_recv().is_ok() {}
                let _ = events.send(Told::Opened(seat).into()).await;
                let told = tokio::select! {
                    told = tell_over(stream, seat, &mut parts, &events) => told,
                    _ = is_active.wait_for(|is_active| !is_active) => Ok(()),
                };
                if let Err(error) = told {
                    let reason = error.reason();
                    tracing::debug!(seat, ?service, reason, "a stream to a peer ended");
                }
                let _ = events.send(Told::Closed(seat).into()).await;
            }
            Err(error) => {
                let reason = error.reason();
                tracing::debug!(seat, ?service, reason, "a peer does not listen");
                retry.on_error(&error);
            }
        }
        retry.wait().await;
    }
}

impl Line {
    /// Returns once the peer has greeted.
    pub async fn open(&self) -> Result<PeerStream, ChannelError> {
        let mut stream = self.channel.open(self.seat, self.service).await?;
        let greeting = timeout(PATIENCE, read_message(&mut stream, 0)).await;
        match greeting.unwrap_or(Err(ChannelError::Deadline(PATIENCE)))? {
            Some(_) => Ok(stream),
            None => Err(ChannelError::UnknownService(self.service.byte())),
        }
    }
}

async fn tell_over<P: Serialize, E: From<Told<P>>>(
    mut stream: PeerStream,
    seat: usize,
    parts: &mut mpsc::Receiver<P>,
    events: &mpsc::Sender<E>,
) -> Result<(), ChannelError> {
    let mut nothing = [0; 1];
    loop {
        let part = tokio::select! {
            part = parts.recv() => part,
            // The peer sends nothing unasked, so this read only detects a closed connection.
            _ = stream.read(&mut nothing) => return Ok(()),
        };
        let Some(part) = part else { return Ok(()) };
        let json = serde_json::to_vec(&part).expect("a part is JSON");
        let written = timeout(PATIENCE, write_message(&mut stream, &json)).await;
        written.unwrap_or(Err(ChannelError::Deadline(PATIENCE)))?;
        let _ = events.send(Told::Left(seat).into()).await;
    }
}

/// Accepts replication streams. Each peer has one; a new stream replaces that peer's previous one.
async fn hear<P, E>(incoming: mpsc::Receiver<Incoming>, service: Service, events: mpsc::Sender<E>)
where
    P: DeserializeOwned + Send + 'static,
    E: From<Told<P>> + Send + 'static,
{
    // The seat that sent the last part. The stream of a dead machine ends seconds after its heir's has begun: that is no silence.
    let speaker = Arc::new(AtomicUsize::new(usize::MAX));
    serve_each_peer(incoming, |Incoming { seat, stream }| {
        let (events, speaker) = (events.clone(), Arc::clone(&speaker));
        async move {
            let on_part = || speaker.store(seat, Ordering::Relaxed);
            if let Err(error) = hear_one(stream, service, &events, on_part).await {
                let reason = error.reason();
                tracing::debug!(seat, ?service, reason, "a peer tells no more");
            }
            if speaker.load(Ordering::Relaxed) == seat {
                let _ = events.send(Told::Silent.into()).await;
            }
        }
    })
    .await;
}

async fn hear_one<P: DeserializeOwned, E: From<Told<P>>>(
    mut stream: PeerStream,
    service: Service,
    events: &mpsc::Sender<E>,
    on_part: impl Fn(),
) -> Result<(), ChannelError> {
    write_message(&mut stream, b"").await?;
    while let Some(json) = read_message(&mut stream, MAX_PART_BYTES).await? {
        on_part();
        match serde_json::from_slice(&json) {
            Ok(part) => drop(events.send(Told::Part(part).into()).await),
            Err(error) => {
                tracing::warn!(%error, ?service, "what a peer tells is not understood: run the same version on all nodes");
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use pbx_peer::stream::{ChannelKey, Listeners, Routes};
    use tokio::net::TcpListener;

    use super::*;

    /// An active in seat 0, whose peer in seat 1 has these routes; the senders of what it stands on live as long as the listener.
    async fn teller(routes: Routes) -> (Tellers<String>, mpsc::Receiver<Told<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (keys, keys_rx) = watch::channel(vec![ChannelKey::new([7; 32])]);
        let listeners = Listeners::new(keys_rx.clone(), 1, routes, |_| {});
        let (addresses, addresses_rx) = watch::channel(vec![vec![], vec![address]]);
        tokio::spawn(async move {
            let _kept = (keys, addresses);
            listeners.serve(listener).await;
        });
        let (events, happened) = mpsc::channel(8);
        let ways = Ways {
            service: Service::Phones,
            channel: Channel::new(keys_rx, 0, addresses_rx),
            incoming: mpsc::channel(1).1,
            seats: vec![1],
        };
        let tellers = Tellers::start(ways, &events);
        tellers.set_active(true);
        (tellers, happened)
    }

    async fn next(events: &mut mpsc::Receiver<Told<String>>) -> Told<String> {
        let next = timeout(PATIENCE, events.recv()).await;
        next.expect("something happens in time").unwrap()
    }

    #[tokio::test]
    async fn a_part_arrives_as_it_was_told() {
        let mut routes = Routes::default();
        let (events, mut heard) = mpsc::channel(8);
        let incoming = routes.take(Service::Phones);
        tokio::spawn(hear(incoming, Service::Phones, events));
        let (tellers, mut happened) = teller(routes).await;
        assert_eq!(next(&mut happened).await, Told::Opened(1));
        tellers.give(1, "Büro".to_owned());
        assert_eq!(next(&mut happened).await, Told::Left(1));
        assert_eq!(next(&mut heard).await, Told::Part("Büro".to_owned()));
        tellers.set_active(false);
        assert_eq!(next(&mut happened).await, Told::Closed(1));
        assert_eq!(next(&mut heard).await, Told::Silent);
    }

    #[tokio::test]
    async fn copying_waits_after_a_promotion_that_came_during_a_pause_and_ends_with_the_sidecar() {
        let (role, mut is_active) = watch::channel(false);
        role.send_replace(true);
        let promoted_at = tokio::time::Instant::now();
        assert!(wait_to_copy(&mut is_active, COPY_DELAY).await);
        assert!(promoted_at.elapsed() >= COPY_DELAY);
        drop(role);
        assert!(!wait_to_copy(&mut is_active, COPY_DELAY).await);
    }

    #[tokio::test]
    async fn a_peer_of_an_older_release_is_told_nothing() {
        let (_tellers, mut happened) = teller(Routes::default()).await;
        let event = timeout(Duration::from_millis(500) + COPY_DELAY, happened.recv()).await;
        assert!(event.is_err(), "it does not know the stream");
    }
}
