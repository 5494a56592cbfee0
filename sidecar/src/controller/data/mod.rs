//! The controller's side of replication: what this node's data means for its bid, its moves and its status.

pub(super) mod candidacy;

use std::time::Duration;

use pbx_asterisk::flush;
use pbx_core::{BootTime, Seat};
use pbx_crds::Reason;
use pbx_crds::copies::{CopyStatus, DataProblemStatus, why_behind};
use pbx_crds::data_holders::DataReport;
use pbx_crds::error_chain::chain;
use pbx_crds::reason::Subject;
use pbx_crds::report::Problem;
use pbx_replication::{MAX_CALL_FILES_DELAY, SyncRequest};
use pbx_support::metrics;
use pbx_support::role::RoleState;
use tokio::sync::oneshot;

use self::candidacy::Candidacy;
use super::asterisk::lifecycle::AsteriskLifecycle;
use super::context::Context;
use super::status::quorum_diagnosis::{node_count, peer_seats};
use super::{Controller, earliest, now};
use crate::peer_streams::memory::CARRY_TIMEOUT;

/// How long a planned move waits for the successor to be up to date, and a node that ends for the active.
pub(crate) const SYNC_TIMEOUT: Duration = Duration::from_secs(5);
/// If the pending CDRs take longer, a first sync runs meanwhile: a move for a failed health check may not wait for them.
const CDR_WAIT: Duration = Duration::from_millis(100);

/// Holds this node's bid back while another node may have newer data.
#[derive(Default)]
pub(crate) struct DataWait {
    candidacy: Candidacy,
    is_waiting: bool,
}

impl DataWait {
    pub(crate) fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    pub(crate) fn set_overruled(&mut self, is_overruled: bool) {
        self.candidacy.set_overruled(is_overruled);
    }

    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        self.candidacy.next_deadline(now())
    }

    pub(crate) fn tick(&mut self, context: &Context) {
        let view = context.view();
        let active = view.active.and_then(|seat| context.peer(seat.0.into()));
        context
            .channels
            .data
            .replication
            .send_if_modified(|replication| {
                replication.on_role(now(), view.role, RoleState::from(&view).has_active);
                replication.is_active_indexing = active.is_some_and(|peer| peer.is_indexing);
                // Only this loop reads these fields.
                false
            });
        self.candidacy.on_view(now(), &view);
        let position = context.replication().position();
        let nodes = node_count(&context.config, &view);
        let is_waiting = !context.config.file.vote_only
            && self.candidacy.is_waiting(now(), &view, nodes, &position);
        if std::mem::replace(&mut self.is_waiting, is_waiting) != is_waiting {
            if is_waiting {
                tracing::info!("waiting with a bid: another node may have newer data");
            } else {
                tracing::info!("no longer waiting for a node with newer data");
            }
        }
    }
}

/// Brings a peer up to date, as [`SyncRequest::to`] names it. Resolves to whether that was done within [`SYNC_TIMEOUT`], besides the time for call files.
pub(crate) fn sync(
    context: &Context,
    asterisk: &AsteriskLifecycle,
    to: Option<Seat>,
) -> impl Future<Output = bool> + use<> {
    let requests = context.channels.data.sync_requests.clone();
    let to = to.map(|seat| usize::from(seat.0));
    let saved = asterisk.writes.flush();
    let asterisk = asterisk.serving(context);
    let mut replication = context.channels.data.replication.subscribe();
    async move {
        let request = || async {
            let (done, answer) = oneshot::channel();
            requests.send(SyncRequest { to, done }).await.is_ok() && answer.await.is_ok()
        };
        let synced = async {
            saved.await;
            if let Some((built_config, _)) = &asterisk {
                let mut cdrs = std::pin::pin!(flush::write_cdr_batch(built_config));
                if tokio::time::timeout(CDR_WAIT, &mut cdrs).await.is_err() {
                    tokio::join!(cdrs, request());
                }
            }
            request().await
        };
        // Call files that have no copy by then would not follow afterwards, as other data does.
        let limit = async {
            tokio::time::sleep(SYNC_TIMEOUT / 2).await;
            let copied = replication.wait_for(|it| !it.may_call_files_delay_move);
            let _ = tokio::time::timeout(MAX_CALL_FILES_DELAY, copied).await;
            tokio::time::sleep(SYNC_TIMEOUT / 2).await;
        };
        let is_synced = tokio::select! {
            is_synced = synced => is_synced,
            () = limit => false,
        };
        if !is_synced {
            tracing::warn!(
                seat = to,
                limit = ?SYNC_TIMEOUT,
                "another node may lack this node's newest changes: they follow for as long as both run, or when this node returns with its disk"
            );
        }
        is_synced
    }
}

pub(crate) fn data_report(context: &Context) -> Option<DataReport> {
    let view = context.view();
    let named = |seat| (seat, context.config.name_of(Seat(seat as u8)));
    let peers = peer_seats(&context.config, &view).map(named);
    context.replication().data_report(peers)
}

/// The last step before a serving Asterisk is stopped: what it acknowledges from now on is in its files, from which replication takes it afterwards.
/// Resolves to false if that failed. Meanwhile the standbys get what only its memory holds.
pub(crate) fn flush_asterisk(
    context: &Context,
    asterisk: &AsteriskLifecycle,
) -> impl Future<Output = bool> + use<> {
    let asterisk = asterisk.serving(context);
    let carry_requests = context.channels.upkeep.carry_requests.clone();
    async move {
        let Some((built_config, _)) = asterisk else {
            return true;
        };
        let (done, carried) = oneshot::channel();
        let _ = carry_requests.try_send(done);
        let carried = tokio::time::timeout(CARRY_TIMEOUT, carried);
        let (flushed, _) = tokio::join!(flush::keep_flushed(&built_config), carried);
        if let Err(error) = &flushed {
            tracing::warn!(error = %chain(error), "cannot commit AstDB: if Asterisk is killed, the keys of its last second are lost");
        }
        flushed.is_ok()
    }
}

/// This standby's copies, and the problem of those that are behind.
pub(crate) fn copies(context: &Context) -> (Vec<CopyStatus>, Option<Problem>) {
    let mut copies = context.replication().status(now());
    copies.retain(|_| !context.config.file.vote_only);
    let behind = why_behind(&context.config.node, &copies).map(|message| Problem {
        reason: Reason::CopyBehind,
        message,
    });
    (copies, behind)
}

/// The problems of this node's data; also sets their metric.
pub(crate) fn data_problems(context: &Context) -> Vec<DataProblemStatus> {
    let mut problems = context.replication().problems();
    problems.retain(|_| !context.config.file.vote_only);
    for reason in Reason::all_with(|row| row.subject == Subject::Data) {
        let kinds = problems.iter().filter(|problem| problem.reason == *reason);
        let gauge = context
            .metrics
            .data_problems
            .get_or_create(&metrics::Reason {
                reason: reason.row().name,
            });
        gauge.set(kinds.fold(0, |count, _| count + 1));
    }
    problems
}

impl Controller {
    pub(super) fn data_deadline(&self) -> Option<BootTime> {
        earliest([
            self.data_wait.next_deadline(),
            self.context.replication().next_deadline(now()),
        ])
    }
}
