//! Each node sends its report to each peer, and again on every change. The ledger is left out: it travels with the heartbeats and is the same
//! everywhere. So are planned moves: no peer needs them, and an older release could not parse a report with a strategy that it does not know.

use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::local_files::sounds::SoundCounts;
use pbx_core::{MAX_NODES, Seat};
use pbx_crds::Reason;
use pbx_crds::backoff::Backoff;
use pbx_crds::copies::CopyStatus;
use pbx_crds::ledger::Ledger;
use pbx_crds::report::{Report, VOTER};
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Dialer, Incoming, PeerStream, PeerStreamError, Service, serve_each_peer};
use pbx_support::watch::LatestAndUpdate as _;
use tokio::io::AsyncReadExt;
use tokio::sync::{mpsc, watch};
use tokio::time::timeout;

use crate::daemon::ToCore;

/// A peer's report, by its seat.
pub type SeatReport = (usize, Arc<Report>);

/// This sidecar's version.
pub const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// What the controller needs of a peer's report.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct PeerState {
    /// It has no Asterisk.
    pub is_voter: bool,
    pub is_paused: bool,
    /// Its `network.commands` fail.
    pub has_failing_commands: bool,
    /// It is active, and knows that the address is elsewhere.
    pub lacks_address: bool,
    /// Its copies that are not current.
    pub lacking: Vec<CopyStatus>,
    /// It has not read all its data since its start.
    pub is_indexing: bool,
    pub has_other_release: bool,
    /// Of the configuration that it has in effect.
    pub config_hash: Option<String>,
    pub sounds: SoundCounts,
}

/// By seat; none until the peer's first report.
pub type PeerStates = [Option<PeerState>; MAX_NODES];

/// A report without its ledger is a few kilobytes.
const MAX_REPORT_BYTES: usize = 256 << 10;
/// If a write to a peer blocks for this long, the stream is reopened.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The initial and the longest pause between attempts to reach a peer.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
const MAX_BACKOFF: Duration = Duration::from_secs(2);

/// Sends this node's report to the node in `seat` for as long as the sidecar runs.
pub async fn send_reports(dialer: Dialer, seat: usize, report: watch::Receiver<Arc<Report>>) {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    loop {
        match dialer.open(seat, Service::Report).await {
            Ok(stream) => {
                backoff.reset();
                if let Err(error) = send_on_stream(stream, report.clone()).await {
                    tracing::debug!(seat, reason = error.reason(), "a stream to a peer ended");
                }
            }
            Err(error) => {
                tracing::debug!(seat, reason = error.reason(), "cannot connect to a peer");
            }
        }
        tokio::time::sleep(backoff.pause()).await;
    }
}

/// Accepts the peers' report streams; a peer has one, and a new one ends the one before.
pub async fn receive_reports(
    incoming: mpsc::Receiver<Incoming>,
    peer_reports: mpsc::Sender<SeatReport>,
    to_core: mpsc::Sender<ToCore>,
    states: watch::Sender<PeerStates>,
) {
    serve_each_peer(incoming, |Incoming { seat, stream }| {
        receive_stream(
            seat,
            stream,
            peer_reports.clone(),
            to_core.clone(),
            states.clone(),
        )
    })
    .await;
}

async fn send_on_stream(
    mut stream: PeerStream,
    mut report: watch::Receiver<Arc<Report>>,
) -> Result<(), PeerStreamError> {
    report.mark_changed();
    let mut eof_probe = [0; 1];
    loop {
        tokio::select! {
            changed = report.changed() => if changed.is_err() { return Ok(()) },
            // The peer never writes on this stream, so a read returns only when it closes.
            _ = stream.read(&mut eof_probe) => return Ok(()),
        }
        let trimmed = Report {
            ledger: Ledger::default(),
            files: None,
            ..Report::clone(&report.latest_and_update())
        };
        let json = serde_json::to_vec(&trimmed).expect("a report is JSON");
        let written = timeout(WRITE_TIMEOUT, write_message(&mut stream, &json)).await;
        written.unwrap_or(Err(PeerStreamError::Timeout(WRITE_TIMEOUT)))?;
    }
}

async fn receive_stream(
    seat: usize,
    mut stream: PeerStream,
    peer_reports: mpsc::Sender<SeatReport>,
    to_core: mpsc::Sender<ToCore>,
    states: watch::Sender<PeerStates>,
) {
    // Timings change only with a restart of the peer, which ends its stream.
    let mut to_core = Some(to_core);
    while let Ok(Some(json)) = read_message(&mut stream, MAX_REPORT_BYTES).await {
        match serde_json::from_slice::<Report>(&json) {
            Ok(report) => {
                if let Some(to_core) = to_core.take() {
                    let from = crate::config::occupant(&report.uid);
                    let timings = ToCore::PeerTimings(Seat(seat as u8), from, report.timings);
                    let _ = to_core.send(timings).await;
                }
                let has = |reason| report.problem_of(&reason).is_some();
                let lacking = report.copies.iter().filter(|copy| copy.is_lacking());
                let state = PeerState {
                    is_voter: report.detail == VOTER,
                    is_paused: report.paused,
                    has_failing_commands: has(Reason::CommandFailed),
                    lacks_address: has(Reason::AddressElsewhere),
                    lacking: lacking.cloned().collect(),
                    is_indexing: report.data.is_none(),
                    has_other_release: report.release.as_deref() != Some(RELEASE),
                    config_hash: report.config_hash.clone(),
                    sounds: report.sounds.clone(),
                };
                states.send_if_modified(|states| {
                    states
                        .get_mut(seat)
                        .is_some_and(|known| known.replace(state.clone()) != Some(state))
                });
                if peer_reports.send((seat, Arc::new(report))).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::warn!(seat, %error, "a peer's report is not understood: run the same version on all nodes");
            }
        }
    }
}
