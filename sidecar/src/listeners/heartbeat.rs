//! Heartbeat's client interface: its settings, and the transport of client messages over the streams between sidecars.

use std::sync::Arc;
use std::time::Duration;

use pbx_api::{OnDropped, View};
use pbx_compat::heartbeat::frame::MAX_BODY_BYTES;
use pbx_compat::heartbeat::peers::PeerChannel;
use pbx_compat::heartbeat::{ApiAuth, FromPeer, Rule, Settings, ToPeers};
use pbx_crds::backoff::Backoff;
use pbx_crds::sidecar_doors::HeartbeatDoor;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Dialer, Incoming, PeerStream, PeerStreamError, Service, serve_each_peer};
use pbx_support::watch::Latest as _;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

/// Room for the fields that the sidecars add to a client's message.
const ADDED_BYTES: usize = 1024;
/// Messages that wait for one peer; more are lost.
const PEER_QUEUE: usize = 256;
/// If a write to a peer blocks for this long, the stream is reopened.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial and the longest pause between attempts to reach a peer.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// Converts the configuration section into the interface's settings.
pub fn settings(interface: &HeartbeatDoor, udp_port: u16) -> Settings {
    let rules = interface.apiauth.iter().map(|rule| Rule {
        client: rule.name.clone(),
        uids: rule.uids.clone(),
        gids: rule.gids.clone(),
    });
    let auth = ApiAuth {
        rules: rules.collect(),
        own_uid: rustix::process::geteuid().as_raw(),
    };
    Settings { auth, udp_port }
}

/// Carries messages between this node's clients and those on other nodes. `names` has all seats; `view` those that exist now.
pub async fn relay_messages(
    dialer: Dialer,
    view: watch::Receiver<Arc<View>>,
    names: Vec<String>,
    peer_channel: PeerChannel,
    streams: mpsc::Receiver<Incoming>,
    on_dropped: OnDropped,
) {
    let own = view.latest().own;
    let peers = names.iter().enumerate().map(|(seat, name)| {
        let (queue, pending) = mpsc::channel(PEER_QUEUE);
        if seat != own {
            tokio::spawn(send_to_peer(dialer.clone(), seat, pending));
        }
        (name.clone(), queue)
    });
    let peers: Vec<_> = peers.collect();
    tokio::spawn(receive_from_peers(streams, names, peer_channel.incoming));
    let mut outgoing = peer_channel.outgoing;
    while let Some(ToPeers { to, body }) = outgoing.recv().await {
        let present = peers.iter().enumerate().take(view.latest().nodes.len());
        let others = present.filter(|(seat, _)| *seat != own);
        let recipients = others.filter(|(_, (name, _))| to.as_ref().is_none_or(|to| to == name));
        for (_, (_, queue)) in recipients {
            if queue.try_send(body.clone()).is_err() {
                on_dropped.report("HeartbeatMessageLost");
            }
        }
    }
}

/// Sends the queued messages to the node in `seat`, reconnecting as needed.
async fn send_to_peer(dialer: Dialer, seat: usize, mut pending: mpsc::Receiver<Vec<u8>>) {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    while !pending.is_closed() {
        match dialer.open(seat, Service::Heartbeat).await {
            Ok(stream) => {
                backoff.reset();
                if let Err(error) = send_on_stream(stream, &mut pending).await {
                    tracing::debug!(seat, reason = error.reason(), "a stream to a peer ended");
                }
            }
            Err(error) => {
                tracing::debug!(seat, reason = error.reason(), "cannot connect to a peer");
            }
        }
        sleep(backoff.pause()).await;
    }
}

async fn send_on_stream(
    mut stream: PeerStream,
    pending: &mut mpsc::Receiver<Vec<u8>>,
) -> Result<(), PeerStreamError> {
    let mut eof_probe = [0; 1];
    loop {
        let body = tokio::select! {
            body = pending.recv() => body,
            // The peer never writes on this stream, so a read returns only when it closes.
            _ = stream.read(&mut eof_probe) => return Ok(()),
        };
        let Some(body) = body else { return Ok(()) };
        let written = timeout(WRITE_TIMEOUT, write_message(&mut stream, &body));
        written
            .await
            .unwrap_or(Err(PeerStreamError::Timeout(WRITE_TIMEOUT)))?;
    }
}

/// Accepts peers' streams. Each peer has one stream; a new one replaces the old.
async fn receive_from_peers(
    streams: mpsc::Receiver<Incoming>,
    names: Vec<String>,
    received: mpsc::Sender<FromPeer>,
) {
    serve_each_peer(streams, |Incoming { seat, stream }| {
        let (name, received) = (names.get(seat).cloned(), received.clone());
        async move {
            if let Some(name) = name {
                receive_stream(name, stream, received).await;
            }
        }
    })
    .await;
}

async fn receive_stream(from: String, mut stream: PeerStream, received: mpsc::Sender<FromPeer>) {
    const MAX_MESSAGE_BYTES: usize = MAX_BODY_BYTES + ADDED_BYTES;
    while let Ok(Some(body)) = read_message(&mut stream, MAX_MESSAGE_BYTES).await {
        let from = from.clone();
        if received.send(FromPeer { from, body }).await.is_err() {
            return;
        }
    }
}
