//! The controller's side of switchovers: carries out manual and scheduled requests step by step, and reports their progress.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use pbx_call_state::tracker::HandoverForecast;
use pbx_core::{BootTime, Command, Seat, Suppression};
use pbx_crds::switchover::{HookEvent, SwitchoverStrategy};
use pbx_planner::Wish;
use pbx_planner::facts::Calls;
use pbx_planner::objection::{Objection, WOULD_CUT_CALLS};
use pbx_planner::rule::{OnCalls, Trigger};

use super::call_survey::CallSurvey;
use super::shutdown::DeliveryConditions;
use super::switchover_tasks::ConfigMove;
use super::{MoveEvent, last_calls, switchover_tasks};
use crate::controller::{Controller, TaskEvent, data, now};
use crate::daemon::ToCore;
use crate::switchover::state_machine::{SwitchoverError, SwitchoverRequest, SwitchoverStep};

/// The part of the grace period reserved for the handover and for leaving the cluster, with a sync of up to 5 s before and one after.
const SHUTDOWN_RESERVE: Duration = Duration::from_secs(12);

impl Controller {
    /// Starts a requested or scheduled switchover. A refusal also appears in the status.
    pub(crate) fn begin_switchover(
        &mut self,
        mut wish: Wish,
        to: Option<&str>,
        who: &str,
    ) -> Result<(), SwitchoverError> {
        let seat = to.map(|name| self.context.seat_of(name)).transpose();
        let among = seat.iter().flatten().map(|seat| usize::from(seat.0));
        wish.among = among.collect();
        let (request, objection) = self.plan_request(wish, who);
        let refusal = seat.err().or(objection.map(Into::into));
        self.begin_or_refuse(request, refusal)
    }

    fn begin_or_refuse(
        &mut self,
        request: SwitchoverRequest,
        refusal: Option<SwitchoverError>,
    ) -> Result<(), SwitchoverError> {
        let who = &request.requested_by;
        let Some(objection) = refusal else {
            let to = request.to.map(|seat| self.context.config.name_of(seat));
            tracing::info!(who, cause = ?request.cause, to, strategy = ?request.strategy, "a switchover begins");
            self.begin_planned(request);
            return Ok(());
        };
        tracing::warn!(who, reason = objection.reason(), %objection, "switchover refused");
        self.switchover.record_refusal(request, &objection);
        self.context
            .count_suppressed(&mut self.history, objection.reason());
        Err(objection)
    }

    /// Begins a move against which the planner has no objection.
    pub(crate) fn begin_planned(&mut self, request: SwitchoverRequest) {
        if let Ok(Some(step)) = self.switchover.begin(now(), request) {
            self.run_switchover_step(step);
        }
    }

    /// Starts a switchover that tests the standby, unless the cluster's state rules out a drill.
    pub(crate) fn begin_drill(&mut self, who: &str) -> Result<(), &'static str> {
        let (request, objection) = self.plan_request(Wish::of(Trigger::Drill), who);
        if let Some(skipped) = objection.as_ref().filter(|it| it.skips_drill()) {
            let reason = skipped.reason();
            tracing::warn!(reason, "a drill is skipped");
            self.context.count_suppressed(&mut self.history, reason);
            let why = format!("skipped: {reason}");
            self.notify_hooks(HookEvent::Drill, Some(why), None);
            return Err(reason);
        }
        let started = self.begin_or_refuse(request, objection.map(Into::into));
        started.map_err(|objection| objection.reason())
    }

    /// The active's pod is terminating: treats its calls by the switchover strategy, as far as the grace period allows.
    fn switch_over_before_shutdown(&mut self, grace_ends: BootTime) {
        let left = grace_ends.since(now()).saturating_sub(SHUTDOWN_RESERVE);
        self.cancel_unasked_move();
        // The guard would kill Asterisk at the end of the grace period, with keys that it has not committed.
        self.switchover.limit_wait(now().after(left));
        let (mut request, objection) =
            self.plan_request(Wish::of(Trigger::PodEnd), "end of the pod");
        request.timeout = request.timeout.min(left);
        // Otherwise the pod ends without waiting for calls.
        if objection.is_none() && request.strategy != SwitchoverStrategy::Immediate {
            self.begin_planned(request);
        }
    }

    /// Moves the role once a standby that has verified the configuration with this hash is ready, and has the data.
    pub(crate) fn switch_over_for_config(&mut self, hash: String, what: String) {
        let earlier = self.successor_wait.config_move.take();
        self.successor_wait.config_move = Some(ConfigMove::new(hash, what, earlier));
        self.tick_config_switchover();
    }

    fn tick_config_switchover(&mut self) {
        let pending = self.successor_wait.config_move.take();
        if !self.asterisk.config.has_edit() {
            // The change was undone. Only a move that still waits for calls can be called off.
            let trigger = self.switchover.progress().map(|it| it.request.wish.trigger);
            if trigger == Some(Trigger::ChangedFiles) {
                let _ = self.switchover.cancel();
            }
            return;
        }
        let Some(mut pending) = pending.filter(|_| self.context.is_active()) else {
            return;
        };
        let wish = pending.wish(&self.context, &self.asterisk.config);
        let has_verifier = !wish.among.is_empty();
        let (request, objection) = self.plan_request(wish, &pending.requester());
        let is_awaited = objection
            .as_ref()
            .and_then(Objection::awaited_node)
            .is_some();
        if pending.waits(now(), has_verifier, is_awaited) {
            self.successor_wait.config_move = Some(pending);
        } else if !is_awaited {
            // A refused switchover is retried later.
            let _ = self.begin_or_refuse(request, objection.map(Into::into));
        }
    }

    /// Tells the last move who has taken over.
    pub(crate) fn check_successor(&mut self, active: Option<Seat>) {
        let config = &self.context.config;
        if let Some(active) = active.filter(|seat| *seat != config.settings.seat) {
            self.switchover
                .on_other_active(active, |seat| config.name_of(seat));
        }
    }

    /// Runs the steps of moves and drills that are due.
    pub(crate) fn tick_switchover(&mut self) {
        self.tick_config_switchover();
        let failback_to = self.context.view().failback_to;
        let is_failback = |it: &SwitchoverRequest| it.wish.trigger == Trigger::Failback;
        if self.settings.live().paused
            || failback_to.is_none() && self.switchover.waiting().is_some_and(is_failback)
        {
            self.cancel_unasked_move();
        }
        let may_try = self.successor_wait.may_try_failback(now());
        if let Some(seat) = failback_to.filter(|_| may_try)
            && let (request, None) = self.plan_failback(seat)
        {
            self.begin_planned(request);
        }
        if let Some(step) = self.switchover.on_tick(now()) {
            self.run_switchover_step(step);
        }
        // All nodes have the same schedule, but only the active acts on it.
        if self.settings.drills.is_due(Timestamp::now()) && self.context.is_active() {
            let _ = self.begin_drill("schedule");
        }
    }

    /// Only a move that still waits for calls can be called off.
    fn cancel_unasked_move(&mut self) {
        let progress = self.switchover.progress();
        if progress.is_some_and(|it| it.request.on_calls != OnCalls::FollowsStrategy) {
            let _ = self.switchover.cancel();
        }
    }

    pub(super) fn run_switchover_step(&mut self, step: SwitchoverStep) {
        match step {
            SwitchoverStep::CountCalls if self.waiting_unasked_move().is_some() => {
                switchover_tasks::survey_calls(&self.context, &self.asterisk);
            }
            SwitchoverStep::CountCalls => {
                switchover_tasks::count_calls(&self.context, &self.asterisk);
            }
            SwitchoverStep::GiveUp => self.on_given_up(),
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

    /// A move may have waited for an hour, and only now are its calls known: so it is planned again.
    pub(super) fn on_successor_synced(&mut self, is_synced: bool, calls: Calls) {
        let Some(request) = self.switchover.syncing().cloned() else {
            return;
        };
        let plan = self.plan_again(&request, calls, is_synced);
        let is_awaited = request.wish.trigger != Trigger::WriteFault;
        let is_unasked = request.on_calls != OnCalls::FollowsStrategy;
        let ends_move = |objection: &&Objection| match objection {
            Objection::LacksData { .. } => is_awaited,
            Objection::NoSuccessor => is_unasked,
            Objection::SuccessorAvoided { .. } => true,
            _ => false,
        };
        if let Some(objection) = plan.objection.as_ref().filter(ends_move) {
            tracing::warn!(who = request.requested_by, reason = objection.reason(), %objection, "switchover refused");
            self.switchover.call_off(objection);
            self.successor_wait.on_called_off(now());
            self.context
                .count_suppressed(&mut self.history, objection.reason());
            return;
        }
        let is_drain = request.strategy == SwitchoverStrategy::Drain && !is_unasked;
        if is_drain
            && plan.strategy != request.strategy
            && (calls.drain_splits_one || calls.has_application)
        {
            tracing::info!(strategy = ?plan.strategy, "Drain would split a call, or take it from its ARI program: the switchover takes another strategy");
            self.switchover.change_strategy(now(), plan.strategy);
        } else if is_drain && calls.has_application {
            tracing::warn!("Drain takes calls from their ARI programs: choose Move or WhenIdle");
        }
        // A sync without a named successor waits only for the standbys that keep up.
        let has_all = request.to.is_some() || plan.successor.is_none_or(|it| it.missing.is_empty());
        if let Some(step) = self.switchover.on_synced(now(), is_synced && has_all) {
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
        // Such a move counts only some calls. This count is for a fault, whose move may take its place.
        if self.waiting_unasked_move().is_none() {
            self.context.metrics.calls_left.set(i64::from(calls));
            if let Some(step) = self.switchover.on_call_count(now(), calls) {
                self.run_switchover_step(step);
            }
        }
        self.on_calls_with_write_fault(calls);
    }

    fn waiting_unasked_move(&self) -> Option<&SwitchoverRequest> {
        let waiting = self.switchover.waiting();
        waiting.filter(|it| it.on_calls != OnCalls::FollowsStrategy)
    }

    /// Lets a move that nobody has asked for go on with a strategy that cuts none of these calls, if there is one.
    pub(super) fn on_calls_surveyed(&mut self, survey: &CallSurvey) {
        let Some(request) = self.waiting_unasked_move() else {
            return;
        };
        let trigger = request.wish.trigger;
        let strategy_for = self.strategy_by_calls(request.wish.clone());
        let strategy = strategy_for(survey.calls());
        let (awaited, kinds) = match strategy {
            SwitchoverStrategy::WhenIdle => {
                survey.awaited(strategy_for(Calls::default()) != strategy)
            }
            _ => (0, String::new()),
        };
        self.context.metrics.calls_left.set(i64::from(awaited));
        if let Some(step) = self
            .switchover
            .on_calls_judged(now(), strategy, awaited, &kinds)
        {
            self.run_switchover_step(step);
        }
        match trigger {
            // So a failback that a person cancels does not begin again at once.
            Trigger::Failback if awaited > 0 => self.successor_wait.on_called_off(now()),
            Trigger::ChangedFiles if awaited > 0 => self.asterisk.config.on_move_waiting(),
            _ => {}
        }
    }

    fn on_given_up(&mut self) {
        let Some(progress) = self.switchover.progress() else {
            return;
        };
        let (request, reason) = (&progress.request, WOULD_CUT_CALLS);
        tracing::warn!(
            who = request.requested_by,
            reason,
            why = progress.message,
            "a switchover is given up"
        );
        if request.wish.trigger == Trigger::Drill {
            self.notify_hooks(HookEvent::Drill, Some(format!("skipped: {reason}")), None);
        }
        self.context.count_suppressed(&mut self.history, reason);
    }

    /// The core refused a move, requested either for health or as a switchover.
    pub(crate) fn on_switchover_refused(&mut self, reason: Suppression) {
        let (reason, explanation) = (suppression_reason(reason), explanation(reason));
        if self
            .switchover
            .on_refused(&format!("{reason} ({explanation})"))
        {
            // Its trunks were unregistered for the move.
            self.asterisk.reregister_trunks(&self.context);
            self.context.count_suppressed(&mut self.history, reason);
        } else if !self.on_health_refused(reason) {
            self.context.count_suppressed(&mut self.history, reason);
        }
    }

    pub(crate) fn on_sigterm(&mut self) {
        self.shutdown.on_signal();
        if self.is_container_restart() {
            self.shutdown.await_guard_notice(now());
        } else {
            self.on_terminating(None);
        }
    }

    /// Whether a SIGTERM is for the sidecar's container alone. At a pod's end kubelet stops the guard first, and leaving would stop Asterisk.
    pub(crate) fn is_container_restart(&self) -> bool {
        self.context.config.resource_namespace().is_some()
            && self.asterisk.supervisor.has_guard()
            && !self.shutdown.is_started()
    }

    /// Begins the shutdown, which must finish by `grace_ends` if that is known.
    pub(crate) fn on_terminating(&mut self, grace_ends: Option<BootTime>) {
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

    /// R13 2c: a pod that is about to be killed gives its word first, and the operator does the waiting.
    pub(crate) fn tick_departure(&mut self) {
        let Some(objects) = self.api.objects() else {
            return;
        };
        if self.shutdown.must_depart() {
            tracing::warn!("the pod is about to be killed: giving up its vote at once");
            self.context.command(Command::Depart);
        }
        if self.context.view().has_departed {
            objects.lease.record_departure();
        }
    }

    /// Leaves once no planned move keeps calls here any more; the guard ends them all before the grace period is over.
    pub(crate) fn tick_shutdown(&mut self) {
        if !self.shutdown.on_tick(self.switchover.is_busy()) {
            return;
        }
        let is_handover = self.context.is_active() && self.context.has_successor(None);
        if is_handover {
            self.shutdown.on_handover();
        }
        self.prepare_to_leave(is_handover);
    }

    fn prepare_to_leave(&mut self, is_handover: bool) {
        let context = &self.context;
        let (delay, sync) = (
            self.traffic.endpoints.pod_deletion_delay(context),
            data::sync(context, &self.asterisk, None),
        );
        let unregister = self.asterisk.unregister_trunks(context, &self.traffic.wait);
        let (asterisk, flushed) = (
            self.asterisk.serving(context),
            data::flush_asterisk(context, &self.asterisk),
        );
        context.spawn(async move {
            delay.await;
            if is_handover {
                sync.await;
                unregister.await;
            } else if let Some((built_config, _)) = asterisk {
                tokio::join!(unregister, last_calls::end(&built_config));
            }
            flushed.await;
            TaskEvent::Move(MoveEvent::ReadyToLeave)
        });
    }

    /// When all nodes are stopped at once, the successor may have begun to leave meanwhile.
    pub(super) fn on_ready_to_leave(&mut self) {
        let is_alone = self.context.is_active() && !self.context.has_successor(None);
        if is_alone && self.shutdown.take_handover() {
            self.prepare_to_leave(false);
        } else {
            self.context.command(Command::Leave);
        }
    }

    /// Hands the last changes of a node that ends to the active.
    pub(crate) fn tick_delivery(&mut self) {
        if self.shutdown.begins_delivery(self.delivery_conditions()) {
            let sync = data::sync(&self.context, &self.asterisk, None);
            self.context.spawn(async move {
                sync.await;
                TaskEvent::Move(MoveEvent::Delivered)
            });
        }
    }

    pub(crate) fn delivery_conditions(&self) -> DeliveryConditions {
        let view = self.context.view();
        let own = self.context.config.settings.seat;
        DeliveryConditions {
            is_writing: view.is_writing,
            has_recipient: view.active.is_some_and(|seat| seat != own)
                && !self.context.config.file.vote_only,
        }
    }
}

fn explanation(reason: Suppression) -> &'static str {
    match reason {
        Suppression::NoSuccessor => "no standby is heard",
        Suppression::SuccessorNotReady => {
            "the successor is no longer ready, as while it tries files that were just saved. Ask again when the status shows it ready"
        }
        Suppression::SuccessorWithoutApi => "the successor does not reach the API server",
        Suppression::NotActive => "this node is no longer active",
        Suppression::SuccessorSicker => "the successor is no healthier",
        Suppression::HeldBack => "automatic moves are held back",
    }
}

/// Stable, for metrics and status.
pub(crate) fn suppression_reason(reason: Suppression) -> &'static str {
    match reason {
        Suppression::NoSuccessor => "NoHeir",
        Suppression::SuccessorNotReady => "HeirNotReady",
        Suppression::SuccessorWithoutApi => "HeirWithoutApi",
        Suppression::NotActive => "NotActive",
        Suppression::SuccessorSicker => "HeirSicker",
        Suppression::HeldBack => "HeldBack",
    }
}
