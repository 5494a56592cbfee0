//! The controller's side of replication: what this node's data means for its bid, its moves and its status.

use std::time::Duration;

use pbx_asterisk::flush::{self, Commit};
use pbx_core::Seat;
use pbx_crds::copies::{DATA_REASONS, DataProblemStatus};
use pbx_crds::data_holders::DataReport;
use pbx_crds::error_chain::chain;
use pbx_crds::health::HealthLevel;
use pbx_replication::SyncRequest;
use pbx_support::metrics::Reason;
use pbx_support::role::RoleState;
use tokio::sync::oneshot;

use super::quorum_diagnosis::{node_count, peer_seats};
use super::{Controller, now};

/// How long a planned move waits for the successor to be up to date, and a node that ends for the active.
pub(super) const SYNC_TIMEOUT: Duration = Duration::from_secs(5);

impl Controller {
    pub(super) fn tick_replication(&mut self) {
        let view = *self.channels.view.borrow();
        self.channels.replication.send_if_modified(|replication| {
            replication.on_role(now(), view.role, RoleState::from(&view).has_active);
            // This loop is the only receiver.
            false
        });
        self.candidacy.on_view(now(), &view);
        let position = self.channels.replication.borrow().position();
        let nodes = node_count(&self.config, &view);
        let is_waiting = !self.config.file.vote_only
            && self.candidacy.is_waiting(now(), &view, nodes, &position);
        if std::mem::replace(&mut self.awaits_newer_data, is_waiting) != is_waiting {
            if is_waiting {
                tracing::info!("waiting with a bid: another node may have newer data");
            } else {
                tracing::info!("no longer waiting for a node with newer data");
            }
        }
    }

    /// Brings a peer up to date, as [`SyncRequest::to`] names it. Resolves to whether that was done within [`SYNC_TIMEOUT`].
    pub(super) fn sync(&self, to: Option<Seat>) -> impl Future<Output = bool> + use<> {
        let requests = self.channels.sync_requests.clone();
        let to = to.map(|seat| usize::from(seat.0));
        let asterisk = self.serving_asterisk();
        async move {
            let (done, answer) = oneshot::channel();
            let synced = async {
                if let Some((built_config, _)) = &asterisk {
                    flush::write_cdr_batch(built_config).await;
                }
                requests.send(SyncRequest { to, done }).await.is_ok() && answer.await.is_ok()
            };
            let is_synced = tokio::time::timeout(SYNC_TIMEOUT, synced).await == Ok(true);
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

    /// Whether a standby has old data, or no stream on which a sync could reach it.
    pub(super) fn may_lack_data(&self, seat: usize) -> bool {
        let peer = self.channels.peer_states.borrow()[seat];
        let is_unheard = self.channels.replication.borrow().position().unheard[seat];
        // A copy that only waits for the active's scan keeps its rank.
        let is_ranked_down = self.channels.view.borrow().peer_ranks[seat] > HealthLevel::Good as u8;
        is_unheard && peer.is_none_or(|peer| !peer.is_legacy)
            || is_ranked_down && peer.is_some_and(|peer| peer.lacks_data)
    }

    /// The same of the named successor, or else of the best standby.
    pub(super) fn successor_may_lack_data(&self, to: Option<Seat>) -> bool {
        let successor = to.or_else(|| self.best_standby());
        successor.is_some_and(|seat| self.may_lack_data(seat.0.into()))
    }

    pub(super) fn data_report(&self) -> Option<DataReport> {
        let view = *self.channels.view.borrow();
        let named = |seat| (seat, self.config.name_of(Seat(seat as u8)));
        let peers = peer_seats(&self.config, &view).map(named);
        self.channels.replication.borrow().data_report(peers)
    }

    /// The last step before a serving Asterisk is stopped: what it acknowledges from now on is in its files, from which replication takes it afterwards.
    /// Resolves to false if that failed.
    pub(super) fn flush_asterisk(&self, commit: Commit) -> impl Future<Output = bool> + use<> {
        let asterisk = self.serving_asterisk();
        async move {
            let Some((built_config, _)) = asterisk else {
                return true;
            };
            let flushed = flush::keep_flushed(&built_config, commit).await;
            if let Err(error) = &flushed {
                tracing::warn!(error = %chain(error), "cannot commit AstDB: if Asterisk is killed, the keys of its last second are lost");
            }
            flushed.is_ok()
        }
    }

    /// The problems of this node's data; also sets their metric.
    pub(super) fn data_problems(&self) -> Vec<DataProblemStatus> {
        let mut problems = self.channels.replication.borrow().problems();
        problems.retain(|_| !self.config.file.vote_only);
        for reason in DATA_REASONS {
            let kinds = problems.iter().filter(|problem| problem.reason == reason);
            let gauge = self.metrics.data_problems.get_or_create(&Reason { reason });
            gauge.set(kinds.fold(0, |count, _| count + 1));
        }
        problems
    }
}
