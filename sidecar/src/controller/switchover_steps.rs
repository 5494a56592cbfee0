//! The controller's side of switchovers: carries out manual and scheduled requests step by step, and reports their progress.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use pbx_asterisk::flush::{self, Commit};
use pbx_asterisk::supervisor::Phase;
use pbx_call_state::tracker::HandoverForecast;
use pbx_core::{BootTime, Cause, Command, Seat, Suppression};
use pbx_crds::health::HealthLevel;
use pbx_crds::switchover::{HookEvent, SwitchoverStrategy};

use super::quorum_diagnosis::peer_seats;
use super::shutdown::DeliveryConditions;
use super::{Controller, TaskEvent, data, now, switchover_tasks};
use crate::daemon::ToCore;
use crate::switchover::drills::{self, DrillConditions};
use crate::switchover::state_machine::{
    Preconditions, SwitchoverError, SwitchoverRequest, SwitchoverStep,
};

/// The part of the grace period reserved for the handover and for leaving the cluster, with a sync of up to 5 s before and one after.
const SHUTDOWN_RESERVE: Duration = Duration::from_secs(12);

impl Controller {
    /// Starts a requested or scheduled switchover. A refusal also appears in the status.
    pub(super) fn begin_switchover(
        &mut self,
        to: Option<&str>,
        strategy: Option<SwitchoverStrategy>,
        cause: Cause,
        who: &str,
    ) -> Result<(), SwitchoverError> {
        let seat = to.map(|name| self.context.seat_of(name)).transpose();
        let switchover_request =
            self.settings
                .switchover_request(seat.clone().ok().flatten(), strategy, cause, who);
        let started = match seat {
            Ok(seat) => {
                let preconditions = self.switchover_preconditions(seat);
                self.switchover
                    .begin(now(), switchover_request.clone(), &preconditions)
            }
            Err(objection) => Err(objection),
        };
        match started {
            Ok(step) => {
                tracing::info!(who, ?cause, to, strategy = ?switchover_request.strategy, "a switchover begins");
                if let Some(step) = step {
                    self.run_switchover_step(step);
                }
                Ok(())
            }
            Err(objection) => {
                tracing::warn!(who, reason = objection.reason(), %objection, "switchover refused");
                self.switchover
                    .record_refusal(switchover_request, &objection);
                self.context
                    .count_suppressed(&mut self.history, objection.reason());
                Err(objection)
            }
        }
    }

    /// Starts a switchover that tests the standby, unless the cluster's state rules out a drill.
    pub(super) fn begin_drill(&mut self, who: &str) -> Result<(), &'static str> {
        let drill_conditions = self.drill_conditions();
        if let Some(reason) = drills::skip_reason(drill_conditions) {
            tracing::warn!(reason, "a drill is skipped");
            self.context.count_suppressed(&mut self.history, reason);
            let why = format!("skipped: {reason}");
            self.notify_hooks(HookEvent::Drill, Some(why), None);
            return Err(reason);
        }
        let started = self.begin_switchover(
            None,
            Some(self.settings.drill_strategy()),
            Cause::Drill,
            who,
        );
        started.map_err(|objection| objection.reason())
    }

    /// The active's pod is terminating: treats its calls by the switchover strategy, as far as the grace period allows.
    fn switch_over_before_shutdown(&mut self, grace_ends: BootTime) {
        let left = grace_ends.since(now()).saturating_sub(SHUTDOWN_RESERVE);
        // The guard would kill Asterisk at the end of the grace period, with keys that it has not committed.
        self.switchover.limit_wait(now().after(left));
        // An Asterisk that is stopped hangs up its calls, where one that dies has them recovered.
        let strategy = match self.settings.live().switchover.strategy {
            SwitchoverStrategy::Immediate if self.context.config.file.calls.recover => {
                SwitchoverStrategy::Move
            }
            strategy => strategy,
        };
        let is_active = self.context.is_active() && !self.switchover.is_busy();
        if !is_active || strategy == SwitchoverStrategy::Immediate {
            return;
        }
        let configured_timeout = self.settings.live().switchover.timeout.get();
        let switchover_request = SwitchoverRequest {
            timeout: configured_timeout.min(left),
            ..self.settings.switchover_request(
                None,
                Some(strategy),
                Cause::PodDeleted,
                "end of the pod",
            )
        };
        // If the move is refused, the pod still ends, without waiting for calls.
        self.begin_if_possible(switchover_request);
    }

    /// Begins a move that no person waits for, so that a refusal is not reported.
    pub(super) fn begin_if_possible(&mut self, request: SwitchoverRequest) {
        let preconditions = self.switchover_preconditions(request.to);
        if let Ok(Some(step)) = self.switchover.begin(now(), request, &preconditions) {
            self.run_switchover_step(step);
        }
    }

    /// Moves the role once a standby that has verified the configuration with this hash is ready.
    pub(super) fn switch_over_for_config(
        &mut self,
        hash: String,
        what: String,
        strategy: Option<SwitchoverStrategy>,
    ) {
        self.successor_wait.await_verifier(hash, what, strategy);
        self.tick_config_switchover();
    }

    fn tick_config_switchover(&mut self) {
        let Some((to, strategy, who)) = self
            .successor_wait
            .take_config_move(&self.context, &self.asterisk.config)
        else {
            return;
        };
        // A refused switchover is retried later.
        let _ = self.begin_switchover(to.as_deref(), strategy, Cause::Switchover, &who);
    }

    /// Runs the steps of moves and drills that are due.
    pub(super) fn tick_switchover(&mut self) {
        self.tick_config_switchover();
        if let Some(step) = self.switchover.on_tick(now()) {
            self.run_switchover_step(step);
        }
        let failback_to = self.context.view().failback_to;
        if failback_to.is_some() && !self.switchover.is_busy() {
            let (strategy, who) = (SwitchoverStrategy::Immediate, "failover.preferredNode");
            let request = self.settings.switchover_request(
                failback_to,
                Some(strategy),
                Cause::Preferred,
                who,
            );
            self.begin_if_possible(request);
        }
        // All nodes have the same schedule, but only the active acts on it.
        if self.settings.drills.is_due(Timestamp::now()) && self.context.is_active() {
            let _ = self.begin_drill("schedule");
        }
    }

    /// Time until the next step of a move, or the next drill.
    pub(super) fn switchover_wait(&self) -> Option<Duration> {
        let pending = self.successor_wait.next_deadline();
        let due = self
            .switchover
            .next_deadline()
            .into_iter()
            .chain(pending)
            .min();
        let until_step = due.map(|due| due.since(now()));
        let until_drill = self.settings.drills.wait(Timestamp::now());
        until_step.into_iter().chain(until_drill).min()
    }

    pub(super) fn run_switchover_step(&mut self, step: SwitchoverStep) {
        match step {
            SwitchoverStep::CountCalls => {
                switchover_tasks::count_calls(&self.context, &self.asterisk);
            }
            SwitchoverStep::Sync { to } => self.successor_wait.sync(
                &self.context,
                &self.asterisk,
                &self.traffic.endpoints,
                &self.switchover,
                to,
            ),
            SwitchoverStep::Unregister => switchover_tasks::unregister_and_flush(
                &self.context,
                &mut self.asterisk,
                &self.traffic.wait,
                &self.switchover,
            ),
            SwitchoverStep::ReplicateCalls => switchover_tasks::replicate_calls(&self.context),
            SwitchoverStep::Register => self.asterisk.reregister_trunks(&self.context),
            SwitchoverStep::HandOver {
                to,
                cause,
                drain_until: None,
            } => self.context.command(Command::Switchover { to, cause }),
            SwitchoverStep::HandOver {
                to,
                cause,
                drain_until: Some(until),
            } => switchover_tasks::begin_drain(&self.context, ToCore::Drain { to, cause, until }),
        }
    }

    pub(super) fn on_successor_synced(&mut self, is_synced: bool) {
        // A sync without a named successor waits only for the standbys that keep up.
        let is_named = self
            .switchover
            .progress()
            .is_some_and(|it| it.request.to.is_some());
        let is_synced = is_synced && (is_named || !self.context.successor_may_lack_data(None));
        if let Some(step) = self.switchover.on_synced(now(), is_synced) {
            self.run_switchover_step(step);
        }
    }

    pub(super) fn on_calls_replicated(&mut self, forecast: Option<HandoverForecast>) {
        match forecast {
            Some(HandoverForecast {
                calls,
                unrecoverable: ending,
            }) => {
                tracing::info!(calls, ending, "calls replicated to the peers");
            }
            None => {
                tracing::warn!(
                    "the peers have not acknowledged the newest calls: calls that were just answered may be dropped"
                );
            }
        }
        if let Some(step) = self.switchover.on_calls_replicated(now(), forecast) {
            self.run_switchover_step(step);
        }
    }

    pub(super) fn on_trunks_unregistered(&mut self, is_flushed: bool) {
        if !is_flushed {
            self.switchover.on_flush_failed();
        }
        if let Some(step) = self.switchover.on_unregistered(now()) {
            self.run_switchover_step(step);
        }
    }

    pub(super) fn on_call_count(&mut self, calls: u32) {
        self.context.metrics.calls_left.set(i64::from(calls));
        if let Some(step) = self.switchover.on_call_count(calls) {
            self.run_switchover_step(step);
        }
        self.on_calls_with_write_fault(calls);
    }

    /// The core refused a move, requested either for health or as a switchover.
    pub(super) fn on_switchover_refused(&mut self, reason: Suppression) {
        let reason = suppression_reason(reason);
        if self.switchover.on_refused(reason) {
            // Its trunks were unregistered for the move.
            self.asterisk.reregister_trunks(&self.context);
            self.context.count_suppressed(&mut self.history, reason);
        } else if !self.on_health_refused(reason) {
            self.context.count_suppressed(&mut self.history, reason);
        }
    }

    pub(super) fn switchover_preconditions(&self, to: Option<Seat>) -> Preconditions {
        Preconditions {
            is_serving: self.context.is_active()
                && (self.asterisk.supervisor.phase() == Phase::Booted
                    || self.asterisk.graceful_stop.refuses_calls())
                && !self.shutdown.is_started(),
            is_paused: self.settings.live().paused,
            has_successor: self.context.has_successor(to),
            can_take_address: self.traffic.address.can_successor_take(&self.context, to),
            drain_blocker: self.asterisk.drain_blocker(&self.context),
            recovers_calls: self.context.config.file.calls.recover,
        }
    }

    pub(super) fn drill_conditions(&self) -> DrillConditions {
        let view = *self.context.view();
        let mut others = peer_seats(&self.context.config, &view);
        DrillConditions {
            is_paused: self.settings.live().paused,
            is_switching_over: self.switchover.is_busy(),
            level: self.health.assessment().status.level,
            are_standbys_ready: others.all(|seat| {
                let is_well = view.peer_ranks[seat] < HealthLevel::Critical as u8
                    && !self.context.may_lack_data(seat);
                view.is_peer_ready[seat] && is_well
                    || view.is_peer_up[seat] && self.context.is_voter(seat)
            }),
        }
    }

    /// Begins the shutdown, which must finish by `grace_ends` if that is known.
    pub(super) fn on_terminating(&mut self, grace_ends: Option<BootTime>) {
        if self.shutdown.is_started() {
            return;
        }
        tracing::info!("the pod is terminating: handing over and leaving");
        // First, since a node that is shutting down starts no switchover.
        if let Some(grace_ends) = grace_ends {
            self.switch_over_before_shutdown(grace_ends);
        }
        self.shutdown.on_requested();
        self.asterisk.supervisor.on_leaving();
    }

    /// Leaves once no planned move keeps calls here any more; the guard ends them all before the grace period is over.
    pub(super) fn tick_shutdown(&mut self) {
        if !self.shutdown.on_tick(self.switchover.is_busy()) {
            return;
        }
        let (delay, sync) = (
            self.traffic.endpoints.pod_deletion_delay(&self.context),
            data::sync(&self.context, &self.asterisk, None),
        );
        let is_handover = self.context.is_active() && self.context.has_successor(None);
        if is_handover {
            self.shutdown.on_handover();
        }
        let unregister = self
            .asterisk
            .unregister_trunks(&self.context, &self.traffic.wait);
        let (asterisk, flushed) = (
            self.asterisk.serving(&self.context),
            data::flush_asterisk(&self.context, &self.asterisk, Commit::EachWrite),
        );
        self.context.spawn(async move {
            delay.await;
            if is_handover {
                sync.await;
            } else if let Some((built_config, _)) = asterisk {
                flush::write_cdr_batch(&built_config).await;
            }
            unregister.await;
            flushed.await;
            TaskEvent::ReadyToLeave
        });
    }

    /// Hands the last changes of a node that ends to the active.
    pub(super) fn tick_delivery(&mut self) {
        if self.shutdown.begins_delivery(self.delivery_conditions()) {
            let sync = data::sync(&self.context, &self.asterisk, None);
            self.context.spawn(async move {
                sync.await;
                TaskEvent::Delivered
            });
        }
    }

    pub(super) fn delivery_conditions(&self) -> DeliveryConditions {
        let view = self.context.view();
        let own = self.context.config.settings.seat;
        DeliveryConditions {
            is_writing: view.is_writing,
            has_recipient: view.active.is_some_and(|seat| seat != own)
                && !self.context.config.file.vote_only,
        }
    }
}

/// Stable, for metrics and status.
pub(super) fn suppression_reason(reason: Suppression) -> &'static str {
    match reason {
        Suppression::NoSuccessor => "NoHeir",
        Suppression::SuccessorNotReady => "HeirNotReady",
        Suppression::SuccessorWithoutApi => "HeirWithoutApi",
        Suppression::NotActive => "NotActive",
        Suppression::SuccessorSicker => "HeirSicker",
        Suppression::HeldBack => "HeldBack",
    }
}
