//! Publishes this node's condition to the core, its report to clients, and its history to the metrics.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use pbx_asterisk::proof::Standing;
use pbx_asterisk::supervisor::Phase;
use pbx_core::{Condition, Input, Role};
use pbx_crds::cluster::StandbyMode;
use pbx_crds::copies::{COPY_BEHIND, why_behind};
use pbx_crds::health::HealthStatus;
use pbx_crds::report::{Problem, Report};
use pbx_support::metrics::Reason;
use pbx_support::role::Office;

use super::report::{Known, build_report, other_key, slow_link, without_quorum};
use super::{Services, now};
use crate::config::Checked;
use crate::state_store::history::History;

impl Services {
    pub(super) fn tell_condition(&mut self) {
        let condition = Condition {
            is_ready: self.is_ready(),
            is_api_reachable: self.is_api_reachable,
            rank: self.rank(),
            is_held_back: self.is_held_back() || self.is_fault_following(),
        };
        if self.told_condition != Some(condition) {
            self.told_condition = Some(condition);
            self.ask(&Input::Condition(condition));
        }
    }

    /// On the active, updates the redundancy gauge and notifies hooks when redundancy is lost or restored.
    pub(super) fn tend_redundancy(&mut self) {
        let is_active = self.active_epoch.is_some();
        // An active that needs the witness gets no votes from its standbys: it may hear them, but they do not hear it.
        let is_redundant = self.has_heir(None) && !self.channels.view.borrow().holds_witness;
        self.metrics
            .redundant
            .set(i64::from(is_active && is_redundant));
        if let Some(event) = self.redundancy.on_tick(now(), is_active, is_redundant) {
            tracing::warn!(event = event.as_str(), "redundancy changed");
            self.tell_hooks(event, None, None);
        }
    }

    pub(super) fn tend_copies(&self) {
        let office = Office::from(&*self.channels.view.borrow());
        self.channels.copies.send_if_modified(|copies| {
            copies.on_role(now(), office.is_active, office.is_served);
            // This loop is the only listener.
            false
        });
    }

    pub(super) fn note_ledger(&self) {
        self.metrics
            .ledger_digest
            .store(self.history.digest(), Ordering::Relaxed);
        // A cause whose last record has left the history must not keep its count.
        self.metrics.moves.clear();
        for record in self.history.ledger().entries.values() {
            let gauge = self.metrics.moves.get_or_create(&Reason {
                reason: record.cause.as_str(),
            });
            let count = self
                .history
                .ledger()
                .entries
                .values()
                .filter(|other| other.cause == record.cause)
                .count();
            gauge.set(i64::try_from(count).unwrap_or(i64::MAX));
        }
    }

    pub(super) fn publish(&mut self) {
        let view = *self.channels.view.borrow_and_update();
        if !view.has_started {
            return;
        }
        self.metrics
            .active
            .set(i64::from(view.role == Role::Active));
        self.metrics.epoch.set(view.epoch.cast_signed());
        self.hearing.on_view(&view);
        let could_win = self
            .hearing
            .could_win(&self.checked, &view, self.is_api_reachable);
        let unheard = self
            .hearing
            .problem(&self.checked, &view, self.is_api_reachable);
        let slow = slow_link(&self.checked, &view);
        let alone = without_quorum(&view);
        let other_key = other_key(&self.checked, &view);
        let switchover = self.switchover_status();
        let has_asterisk = !self.checked.file.vote_only;
        let serving = self.serving_problem().filter(|_| has_asterisk);
        let ignored = self
            .files
            .present()
            .and_then(|configured| configured.snapshot.problem());
        let not_kept = self.keeping_problem();
        let mut copies = self.channels.copies.borrow().status(now());
        copies.retain(|_| has_asterisk);
        let behind = why_behind(&self.checked.node, &copies).map(|message| Problem {
            reason: COPY_BEHIND.into(),
            message,
        });
        let known = Known {
            view,
            copies: &copies,
            is_catching_up: self.channels.copies.borrow().is_catching_up(now()),
            phase: self.supervisor.phase(),
            is_ready: self.is_ready(),
            standing: self.serving.standing(),
            could_win,
            is_terminating: self.ending.is_begun(),
            version: self
                .pbx
                .booted()
                .and_then(|booted| booted.version.as_deref()),
            config_hash: self
                .files
                .answers_by(self.active_epoch.is_some())
                .map(|configured| configured.snapshot.hash.as_str()),
            problem: self
                .pbx
                .crash()
                .or(self.files.fatal_problem())
                .or_else(|| self.road.as_ref()?.problem())
                .or(self.lockout.problem())
                .or(serving.as_ref())
                .or_else(|| self.host.as_ref()?.problem())
                .or(alone.as_ref())
                .or(other_key.as_ref())
                .or(unheard.as_ref())
                .or(self.files.problem())
                .or(self.drills.problem())
                .or(behind.as_ref())
                .or(slow.as_ref())
                .or(ignored.as_ref())
                .or(not_kept.as_ref()),
            health: &self.health.assessment.status,
            switchover: switchover.as_ref(),
            is_cold: self.checked.file.asterisk.standby == StandbyMode::Cold,
            ledger: self.history.ledger(),
        };
        let checked = self.checked.clone();
        self.channels.report.send_if_modified(|before| {
            let report = build_report(&checked, &known, Some(before));
            let is_new = **before != report;
            if is_new {
                *before = Arc::new(report);
            }
            is_new
        });
    }
}

/// The report of a node of which nothing is known yet.
pub fn first_report(checked: &Checked, history: &History) -> Report {
    let known = Known {
        view: crate::daemon::view_before_start(),
        copies: &[],
        is_catching_up: false,
        phase: Phase::Held,
        is_ready: false,
        standing: Standing::default(),
        could_win: false,
        is_terminating: false,
        version: None,
        config_hash: None,
        problem: None,
        health: &HealthStatus::default(),
        switchover: None,
        is_cold: false,
        ledger: history.ledger(),
    };
    build_report(checked, &known, None)
}
