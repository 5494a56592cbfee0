//! The stream that replicates calls from the active to a peer, one JSON message per part. The receiver greets with the legs that it already knows, marking
//! the last part; a peer of an older release hangs up, and is retried periodically. A part that precedes a handover is acknowledged with one byte once
//! applied; an older release does not acknowledge it if the calls are to move.

use std::time::Duration;

use pbx_call_state::book::Part;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{
    Channel, ChannelError, Incoming, PeerStream, Retry, Service, serve_each_peer,
};
use pbx_support::role::wait_to_copy;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::Event;

/// A part is some tens of kilobytes.
const MAX_PART_BYTES: usize = 1 << 20;
/// Reconnect if a peer does not greet, or does not read, for this long.
const PATIENCE: Duration = Duration::from_secs(5);
/// Unless calls are recovered, the handshakes wait this long after a promotion for the traffic to move. A call must be on every peer 50 ms after its answer.
const DELAY_WITHOUT_RECOVERY: Duration = Duration::from_millis(25);

/// Replicates to the peer while this node is active.
pub async fn tell(
    channel: Channel,
    seat: usize,
    recovers: bool,
    mut is_active: watch::Receiver<bool>,
    mut parts: mpsc::Receiver<Part>,
    events: mpsc::Sender<Event>,
) {
    let mut retry = Retry::default();
    let delay = if recovers {
        Duration::ZERO
    } else {
        DELAY_WITHOUT_RECOVERY
    };
    while wait_to_copy(&mut is_active, delay).await {
        match open(&channel, seat).await {
            Ok((stream, known)) => {
                retry = Retry::default();
                while parts.try_recv().is_ok() {}
                let _ = events.send(Event::Opened(seat, known)).await;
                let told = tokio::select! {
                    told = tell_over(stream, seat, &mut parts, &events) => told,
                    _ = is_active.wait_for(|is_active| !is_active) => Ok(()),
                };
                if let Err(error) = told {
                    tracing::debug!(seat, reason = error.reason(), "a stream to a peer ended");
                }
                let _ = events.send(Event::Closed(seat)).await;
            }
            Err(error) => {
                tracing::debug!(seat, reason = error.reason(), "a peer hears of no calls");
                retry.on_error(&error);
            }
        }
        retry.wait().await;
    }
}

/// Accepts replication streams. Each peer has one; a new stream replaces that peer's previous one.
pub async fn hear(incoming: mpsc::Receiver<Incoming>, events: mpsc::Sender<Event>) {
    serve_each_peer(incoming, |Incoming { seat, stream }| {
        let hearing = hear_one(stream, events.clone());
        async move {
            if let Err(error) = hearing.await {
                tracing::debug!(seat, reason = error.reason(), "a peer tells no more");
            }
        }
    })
    .await;
}

/// Opens the stream, and reads the legs that the peer already knows.
async fn open(channel: &Channel, seat: usize) -> Result<(PeerStream, Vec<Part>), ChannelError> {
    let mut stream = channel.open(seat, Service::Calls).await?;
    let greeting = timeout(PATIENCE, greeted(&mut stream)).await;
    let known = greeting.unwrap_or(Err(ChannelError::Deadline(PATIENCE)))?;
    Ok((stream, known))
}

async fn greeted(stream: &mut PeerStream) -> Result<Vec<Part>, ChannelError> {
    const UNKNOWN: ChannelError = ChannelError::UnknownService(9);
    let mut known: Vec<Part> = Vec::new();
    while known.last().is_none_or(|part| !part.is_whole) {
        let json = read_message(stream, MAX_PART_BYTES).await?.ok_or(UNKNOWN)?;
        known.push(serde_json::from_slice(&json).unwrap_or_default());
    }
    Ok(known)
}

async fn tell_over(
    mut stream: PeerStream,
    seat: usize,
    parts: &mut mpsc::Receiver<Part>,
    events: &mpsc::Sender<Event>,
) -> Result<(), ChannelError> {
    let mut nothing = [0; 1];
    loop {
        let part = tokio::select! {
            part = parts.recv() => part,
            // The peer sends nothing unasked, so this read only detects a closed connection.
            _ = stream.read(&mut nothing) => return Ok(()),
        };
        let Some(part) = part else { return Ok(()) };
        write_part(&mut stream, &part).await?;
        if is_answered(&part) {
            let answered = timeout(PATIENCE, stream.read_exact(&mut nothing)).await;
            if !answered.is_ok_and(|answer| answer.is_ok()) {
                return Ok(());
            }
        }
        let _ = events.send(Event::Told(seat)).await;
    }
}

async fn hear_one(mut stream: PeerStream, events: mpsc::Sender<Event>) -> Result<(), ChannelError> {
    for part in known(&events).await {
        write_part(&mut stream, &part).await?;
    }
    while let Some(json) = read_message(&mut stream, MAX_PART_BYTES).await? {
        match serde_json::from_slice::<Part>(&json) {
            Ok(part) => {
                let is_answered = is_answered(&part);
                let _ = events.send(Event::Part(part)).await;
                if is_answered {
                    // This request queues behind the part, so its answer proves that the tracker has the part.
                    known(&events).await;
                    stream.write_all(&[0]).await?;
                    stream.flush().await?;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "calls of a peer are not understood: run the same version on all nodes");
            }
        }
    }
    Ok(())
}

fn is_answered(part: &Part) -> bool {
    part.is_parting || part.is_awaited
}

/// Fetches the tracker's legs.
async fn known(events: &mpsc::Sender<Event>) -> Vec<Part> {
    let (answer, known) = oneshot::channel();
    let _ = events.send(Event::Greets(answer)).await;
    known.await.unwrap_or_default()
}

async fn write_part(stream: &mut PeerStream, part: &Part) -> Result<(), ChannelError> {
    let json = serde_json::to_vec(part).expect("a part is JSON");
    let written = timeout(PATIENCE, write_message(stream, &json)).await;
    written.unwrap_or(Err(ChannelError::Deadline(PATIENCE)))
}
