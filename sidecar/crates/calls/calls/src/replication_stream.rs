//! The stream that replicates calls from the active to a peer, one JSON message per batch. The receiver greets with the legs that it already knows, marking
//! the last batch. A batch that asks for it is acknowledged with one byte once applied.

use std::time::Duration;

use pbx_call_state::leg_store::Batch;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{
    Backoff, Dialer, Incoming, PeerStream, PeerStreamError, Service, serve_each_peer,
};
use pbx_support::role::wait_until_active;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::Event;

/// A batch is some tens of kilobytes.
const MAX_BATCH_BYTES: usize = 1 << 20;
/// Reconnect if a peer does not greet, or does not read, for this long.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// Unless calls are recovered, the handshakes wait this long after a promotion for the traffic to move. A call must be on every peer 50 ms after its answer.
const DELAY_WITHOUT_RECOVERY: Duration = Duration::from_millis(25);

/// Replicates to the peer while this node is active.
pub async fn run_sender(
    dialer: Dialer,
    seat: usize,
    recovers: bool,
    mut is_active: watch::Receiver<bool>,
    mut batches: mpsc::Receiver<Batch>,
    events: mpsc::Sender<Event>,
) {
    let mut backoff = Backoff::default();
    let delay = if recovers {
        Duration::ZERO
    } else {
        DELAY_WITHOUT_RECOVERY
    };
    while wait_until_active(&mut is_active, delay).await {
        match open(&dialer, seat).await {
            Ok((stream, known_legs)) => {
                backoff = Backoff::default();
                while batches.try_recv().is_ok() {}
                let _ = events.send(Event::Opened(seat, known_legs)).await;
                let result = tokio::select! {
                    result = send_batches(stream, seat, &mut batches, &events) => result,
                    _ = is_active.wait_for(|is_active| !is_active) => Ok(()),
                };
                if let Err(error) = result {
                    tracing::debug!(
                        seat,
                        reason = error.reason(),
                        "call replication to peer failed"
                    );
                }
                let _ = events.send(Event::Closed(seat)).await;
            }
            Err(error) => {
                tracing::debug!(
                    seat,
                    reason = error.reason(),
                    "cannot open call replication stream to peer"
                );
                backoff.on_error(&error);
            }
        }
        backoff.wait().await;
    }
}

/// Accepts replication streams. Each peer has one; a new stream replaces that peer's previous one.
pub async fn run_receiver(incoming: mpsc::Receiver<Incoming>, events: mpsc::Sender<Event>) {
    serve_each_peer(incoming, |Incoming { seat, stream }| {
        let receiving = receive_batches(stream, events.clone());
        async move {
            if let Err(error) = receiving.await {
                tracing::debug!(
                    seat,
                    reason = error.reason(),
                    "call replication from peer failed"
                );
            }
        }
    })
    .await;
}

/// Opens the stream, and reads the legs that the peer already knows.
async fn open(dialer: &Dialer, seat: usize) -> Result<(PeerStream, Vec<Batch>), PeerStreamError> {
    let mut stream = dialer.open(seat, Service::Calls).await?;
    let greeting = timeout(IO_TIMEOUT, read_greeting(&mut stream)).await;
    let known_legs = greeting.unwrap_or(Err(PeerStreamError::Timeout(IO_TIMEOUT)))?;
    Ok((stream, known_legs))
}

async fn read_greeting(stream: &mut PeerStream) -> Result<Vec<Batch>, PeerStreamError> {
    const UNKNOWN: PeerStreamError = PeerStreamError::UnknownService(9);
    let mut known_legs: Vec<Batch> = Vec::new();
    while known_legs.last().is_none_or(|batch| !batch.is_complete) {
        let json = read_message(stream, MAX_BATCH_BYTES)
            .await?
            .ok_or(UNKNOWN)?;
        known_legs.push(serde_json::from_slice(&json).unwrap_or_default());
    }
    Ok(known_legs)
}

async fn send_batches(
    mut stream: PeerStream,
    seat: usize,
    batches: &mut mpsc::Receiver<Batch>,
    events: &mpsc::Sender<Event>,
) -> Result<(), PeerStreamError> {
    let mut byte_buffer = [0; 1];
    loop {
        let batch = tokio::select! {
            batch = batches.recv() => batch,
            // The peer sends nothing unasked, so this read only detects a closed connection.
            _ = stream.read(&mut byte_buffer) => return Ok(()),
        };
        let Some(batch) = batch else { return Ok(()) };
        write_batch(&mut stream, &batch).await?;
        if needs_ack(&batch) {
            let ack = timeout(IO_TIMEOUT, stream.read_exact(&mut byte_buffer)).await;
            if !ack.is_ok_and(|reply| reply.is_ok()) {
                return Ok(());
            }
        }
        let _ = events.send(Event::Sent(seat)).await;
    }
}

async fn receive_batches(
    mut stream: PeerStream,
    events: mpsc::Sender<Event>,
) -> Result<(), PeerStreamError> {
    for batch in known_legs(&events).await {
        write_batch(&mut stream, &batch).await?;
    }
    while let Some(json) = read_message(&mut stream, MAX_BATCH_BYTES).await? {
        match serde_json::from_slice::<Batch>(&json) {
            Ok(batch) => {
                let needs_ack = needs_ack(&batch);
                let _ = events.send(Event::Batch(batch)).await;
                if needs_ack {
                    let (reply, applied) = oneshot::channel();
                    let _ = events.send(Event::AckRequested(reply)).await;
                    let _ = applied.await;
                    stream.write_all(&[0]).await?;
                    stream.flush().await?;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot parse a peer's calls: run the same version on all nodes");
            }
        }
    }
    Ok(())
}

fn needs_ack(batch: &Batch) -> bool {
    batch.is_draining || batch.needs_ack
}

/// Fetches the tracker's legs.
async fn known_legs(events: &mpsc::Sender<Event>) -> Vec<Batch> {
    let (reply, known_legs) = oneshot::channel();
    let _ = events.send(Event::GreetingRequested(reply)).await;
    known_legs.await.unwrap_or_default()
}

async fn write_batch(stream: &mut PeerStream, batch: &Batch) -> Result<(), PeerStreamError> {
    let json = serde_json::to_vec(batch).expect("a batch serializes to JSON");
    let written = timeout(IO_TIMEOUT, write_message(stream, &json)).await;
    written.unwrap_or(Err(PeerStreamError::Timeout(IO_TIMEOUT)))
}
