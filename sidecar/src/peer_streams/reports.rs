//! Each node sends its report to each peer, and again on every change. The ledger is left out: it travels with the heartbeats and is the same
//! everywhere. So are planned moves: no peer needs them, and an older release could not parse a report with a strategy that it does not know.

use std::sync::Arc;
use std::time::Duration;

use pbx_crds::ledger::Ledger;
use pbx_crds::report::Report;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Channel, ChannelError, Incoming, PeerStream, Service, serve_each_peer};
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

/// A peer's report, by its seat.
pub type Told = (usize, Arc<Report>);

/// A report without its ledger is a few kilobytes.
const MAX_REPORT_BYTES: usize = 256 << 10;
/// If a write to a peer blocks for this long, the stream is reopened.
const WRITE_PATIENCE: Duration = Duration::from_secs(5);
/// The initial and the longest pause between attempts to reach a peer.
const RETRY_FIRST: Duration = Duration::from_millis(100);
const RETRY_MOST: Duration = Duration::from_secs(2);

/// Sends this node's report to the node in `seat` for as long as the sidecar runs.
pub async fn tell(channel: Channel, seat: usize, report: watch::Receiver<Arc<Report>>) {
    let mut wait = RETRY_FIRST;
    loop {
        match channel.open(seat, Service::Report).await {
            Ok(stream) => {
                wait = RETRY_FIRST;
                if let Err(error) = tell_over(stream, report.clone()).await {
                    tracing::debug!(seat, reason = error.reason(), "a stream to a peer ended");
                }
            }
            Err(error) => tracing::debug!(seat, reason = error.reason(), "a peer is not reached"),
        }
        tokio::time::sleep(wait).await;
        wait = (wait * 2).min(RETRY_MOST);
    }
}

/// Takes the streams of peers that tell; a peer has one, and a new one ends the one before.
pub async fn hear(incoming: mpsc::Receiver<Incoming>, told: mpsc::Sender<Told>) {
    serve_each_peer(incoming, |Incoming { seat, stream }| {
        hear_one(seat, stream, told.clone())
    })
    .await;
}

async fn tell_over(
    mut stream: PeerStream,
    mut report: watch::Receiver<Arc<Report>>,
) -> Result<(), ChannelError> {
    report.mark_changed();
    let mut nothing = [0; 1];
    loop {
        tokio::select! {
            changed = report.changed() => if changed.is_err() { return Ok(()) },
            // The peer never writes on this stream, so a read returns only when it closes.
            _ = stream.read(&mut nothing) => return Ok(()),
        }
        let told = Report {
            ledger: Ledger::default(),
            switchover: None,
            ..Report::clone(&report.borrow_and_update())
        };
        let json = serde_json::to_vec(&told).expect("a report is JSON");
        let written = timeout(WRITE_PATIENCE, write_message(&mut stream, &json)).await;
        written.unwrap_or(Err(ChannelError::Deadline(WRITE_PATIENCE)))?;
    }
}

async fn hear_one(seat: usize, mut stream: PeerStream, told: mpsc::Sender<Told>) {
    while let Ok(Some(json)) = read_message(&mut stream, MAX_REPORT_BYTES).await {
        match serde_json::from_slice::<Report>(&json) {
            Ok(report) => {
                if told.send((seat, Arc::new(report))).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::warn!(seat, %error, "a peer's report is not understood: run the same version on all nodes");
            }
        }
    }
}
