//! Sends this node's Asterisk configuration to a peer that has none, and fetches a peer's. `bundle.rs` in `pbx-asterisk-config` defines the format.

use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk_config::{MAX_BUNDLE_BYTES, Snapshot, pack};
use pbx_core::MAX_NODES;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Dialer, Incoming, PeerStream, PeerStreamError, Service};
use pbx_support::watch::Latest as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// The timeout for transferring a configuration, usually a few megabytes at most.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);
/// Short, so that an absent peer causes little delay.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// The controller's request for a peer's configuration.
pub struct Fetch {
    /// The only peer to ask.
    pub seat: Option<usize>,
    /// Gets the peer's seat and its bundle.
    pub reply: oneshot::Sender<Option<(usize, Vec<u8>)>>,
}

/// The channels for configurations between the controller and the network thread.
pub struct ConfigChannels {
    /// The configuration that this node's Asterisk runs with.
    pub in_use: watch::Receiver<Option<Arc<Snapshot>>>,
    /// The controller's requests for a peer's configuration.
    pub fetch_requests: mpsc::Receiver<Fetch>,
}

/// Serves peers that ask, one after the other.
pub async fn serve(
    mut incoming: mpsc::Receiver<Incoming>,
    in_use: watch::Receiver<Option<Arc<Snapshot>>>,
) {
    while let Some(Incoming { seat, stream }) = incoming.recv().await {
        let snapshot = in_use.latest();
        match timeout(TRANSFER_TIMEOUT, send_config(stream, snapshot)).await {
            Ok(Ok(())) => tracing::info!(seat, "a peer asked for this node's configuration"),
            Ok(Err(error)) => {
                tracing::warn!(
                    seat,
                    reason = error.reason(),
                    "a peer disconnected during its request"
                );
            }
            Err(_) => tracing::warn!(seat, "sending the configuration to a peer timed out"),
        }
    }
}

async fn send_config(
    mut stream: PeerStream,
    snapshot: Option<Arc<Snapshot>>,
) -> Result<(), PeerStreamError> {
    let bundle = match snapshot {
        None => Vec::new(),
        Some(snapshot) => {
            let packed = spawn_blocking(move || pack(&snapshot)).await;
            packed
                .expect("packing a snapshot does not panic")
                .unwrap_or_default()
        }
    };
    write_message(&mut stream, &bundle).await?;
    Ok(tokio::io::AsyncWriteExt::shutdown(&mut stream).await?)
}

/// For each request from the controller, asks the peers in turn until one has a configuration.
pub async fn fetch(dialer: Dialer, own: usize, mut fetch_requests: mpsc::Receiver<Fetch>) {
    while let Some(Fetch { seat: only, reply }) = fetch_requests.recv().await {
        let mut found = None;
        for seat in (0..MAX_NODES).filter(|seat| only.map_or(*seat != own, |it| it == *seat)) {
            if let Ok(bundle) = fetch_from(&dialer, seat).await
                && !bundle.is_empty()
            {
                found = Some((seat, bundle));
                break;
            }
        }
        // The controller may have ended.
        let _ = reply.send(found);
    }
}

async fn fetch_from(dialer: &Dialer, seat: usize) -> Result<Vec<u8>, PeerStreamError> {
    let opened = timeout(CONNECT_TIMEOUT, dialer.open(seat, Service::Configuration));
    let timed_out = |_| PeerStreamError::Timeout(TRANSFER_TIMEOUT);
    let mut stream = opened.await.map_err(timed_out)??;
    let read = timeout(
        TRANSFER_TIMEOUT,
        read_message(&mut stream, MAX_BUNDLE_BYTES),
    );
    Ok(read.await.map_err(timed_out)??.unwrap_or_default())
}
