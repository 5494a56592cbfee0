//! Sends this node's Asterisk configuration to a peer that has none, and fetches a peer's. `asterisk/config/parcel.rs` defines the format.

use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::config::{MAX_PARCEL_BYTES, Snapshot, pack};
use pbx_core::MAX_NODES;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Channel, ChannelError, Incoming, PeerStream, Service};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The timeout for transferring a configuration, usually a few megabytes at most.
const PATIENCE: Duration = Duration::from_secs(10);
/// Short, so that an absent peer causes little delay.
const CONNECT_PATIENCE: Duration = Duration::from_secs(1);

/// The reply channel for a fetch: the peer's seat and its parcel.
pub type Ask = oneshot::Sender<Option<(usize, Vec<u8>)>>;

/// The channels for configurations between the services and the doors.
pub struct Exchange {
    /// The configuration that this node's Asterisk runs with.
    pub in_use: watch::Receiver<Option<Arc<Snapshot>>>,
    /// The services' requests for a peer's configuration.
    pub wanted: mpsc::Receiver<Ask>,
}

/// Serves peers that ask, one after the other.
pub async fn give(
    mut incoming: mpsc::Receiver<Incoming>,
    in_use: watch::Receiver<Option<Arc<Snapshot>>>,
) {
    while let Some(Incoming { seat, stream }) = incoming.recv().await {
        let snapshot = in_use.borrow().clone();
        match timeout(PATIENCE, give_one(stream, snapshot)).await {
            Ok(Ok(())) => tracing::info!(seat, "a peer asked for this node's configuration"),
            Ok(Err(error)) => {
                tracing::warn!(seat, reason = error.reason(), "a peer asked and went");
            }
            Err(_) => tracing::warn!(seat, "a peer takes no configuration"),
        }
    }
}

async fn give_one(
    mut stream: PeerStream,
    snapshot: Option<Arc<Snapshot>>,
) -> Result<(), ChannelError> {
    let parcel = match snapshot {
        None => Vec::new(),
        Some(snapshot) => {
            let packed = spawn_blocking(move || pack(&snapshot)).await;
            packed
                .expect("packing a snapshot does not panic")
                .unwrap_or_default()
        }
    };
    write_message(&mut stream, &parcel).await?;
    Ok(tokio::io::AsyncWriteExt::shutdown(&mut stream).await?)
}

/// For each request from the services, asks the peers in turn until one has a configuration.
pub async fn ask(channel: Channel, own: usize, mut wanted: mpsc::Receiver<Ask>) {
    while let Some(reply) = wanted.recv().await {
        let mut found = None;
        for seat in (0..MAX_NODES).filter(|seat| *seat != own) {
            if let Ok(parcel) = ask_one(&channel, seat).await
                && !parcel.is_empty()
            {
                found = Some((seat, parcel));
                break;
            }
        }
        // The services may have ended.
        let _ = reply.send(found);
    }
}

async fn ask_one(channel: &Channel, seat: usize) -> Result<Vec<u8>, ChannelError> {
    let opened = timeout(CONNECT_PATIENCE, channel.open(seat, Service::Configuration));
    let late = |_| ChannelError::Deadline(PATIENCE);
    let mut stream = opened.await.map_err(late)??;
    let read = timeout(PATIENCE, read_message(&mut stream, MAX_PARCEL_BYTES));
    Ok(read.await.map_err(late)??.unwrap_or_default())
}
