//! The controller's side of switchovers: carries out manual and scheduled requests step by step, and reports their progress.

use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use pbx_asterisk::config::drain_blocker;
use pbx_asterisk::drain;
use pbx_asterisk::flush::Commit;
use pbx_asterisk::supervisor::Phase;
use pbx_call_state::leg_store::Relayed;
use pbx_call_state::redial::original_channel_id;
use pbx_call_state::tracker;
use pbx_call_state::tracker::HandoverForecast;
use pbx_calls::HandoverNotice;
use pbx_core::{BootTime, Cause, Command, Input, Seat, Suppression};
use pbx_crds::health::HealthLevel;
use pbx_crds::switchover::{HookEvent, SwitchoverStatus, SwitchoverStrategy};
use tokio::sync::oneshot;
use tokio::task::spawn_local;

use super::{Controller, TaskEvent, now};
use crate::controller::hooks::HookPayload;
use crate::controller::quorum_diagnosis::{node_count, peer_seats};
use crate::daemon::{CoreView, ToCore};
use crate::switchover::drills::DrillConditions;
use crate::switchover::request::ManualRequest;
use crate::switchover::state_machine::{
    Preconditions, SwitchoverError, SwitchoverRequest, SwitchoverStep,
};
use crate::switchover::{drills, request};

/// Closing Asterisk to new calls takes a few milliseconds; the kernel's deadline is slightly later than this one.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(400);
/// How long to wait for the peers to acknowledge the calls. Without that, the new active would end calls that stay here, and miss the newest calls that move.
const CALL_REPLICATION_TIMEOUT: Duration = Duration::from_millis(200);
/// Before a draining Asterisk is killed, its last call's record is written and AstDB is committed, which happens once a second.
const LAST_CALL_DELAY: Duration = Duration::from_secs(2);
/// The part of the grace period reserved for the handover and for leaving the cluster, with a sync of up to 5 s before and one after.
const SHUTDOWN_RESERVE: Duration = Duration::from_secs(12);

/// A standby announces a configuration as soon as its trial has passed, and its readiness follows with a heartbeat; a cold one stops its Asterisk first.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_secs(5);

/// A move to a standby that runs a changed configuration.
pub(super) struct ConfigSwitchover {
    hash: String,
    strategy: Option<SwitchoverStrategy>,
    /// Until when such a standby is waited for.
    until: BootTime,
}

impl Controller {
    /// Handles a new value of the resource's switchover annotation.
    pub(super) fn on_manual_request(&mut self, value: &str) {
        let is_active = self.active_epoch.is_some();
        let parsed = match request::parse(value) {
            Ok(parsed) => parsed,
            Err(error) => {
                if is_active {
                    tracing::warn!(%error, "cannot parse the switchover request");
                    let switchover_request =
                        self.build_switchover_request(None, None, Cause::Switchover, value);
                    let objection = SwitchoverError::Malformed(error.to_string());
                    self.switchover
                        .record_refusal(switchover_request, &objection);
                }
                return;
            }
        };
        match parsed {
            ManualRequest::Switchover { to, .. } if !is_active => {
                if to.as_deref() == Some(&self.config.node) {
                    self.allow_manual_takeover();
                }
            }
            _ if !is_active => {}
            ManualRequest::Switchover { to, strategy } => {
                let _ = self.begin_switchover(to.as_deref(), strategy, Cause::Switchover, value);
            }
            ManualRequest::Drill => {
                let _ = self.begin_drill(value);
            }
            ManualRequest::Cancel => {
                let _ = self.switchover.cancel();
            }
        }
    }

    /// Handles a request from the request file, which can also pause and resume.
    pub(super) fn on_request_file(&mut self, value: &str) {
        match value {
            "pause" => self.set_paused(true),
            "resume" => self.set_paused(false),
            other => self.on_manual_request(other),
        }
    }

    /// Starts a requested or scheduled switchover. A refusal also appears in the status.
    pub(super) fn begin_switchover(
        &mut self,
        to: Option<&str>,
        strategy: Option<SwitchoverStrategy>,
        cause: Cause,
        who: &str,
    ) -> Result<(), SwitchoverError> {
        let seat = to.map(|name| self.seat_of(name)).transpose();
        let switchover_request =
            self.build_switchover_request(seat.clone().ok().flatten(), strategy, cause, who);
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
                self.count_suppressed(objection.reason());
                Err(objection)
            }
        }
    }

    /// Starts a switchover that tests the standby, unless the cluster's state rules out a drill.
    pub(super) fn begin_drill(&mut self, who: &str) -> Result<(), &'static str> {
        let drill_conditions = self.drill_conditions();
        if let Some(reason) = drills::skip_reason(drill_conditions) {
            tracing::warn!(reason, "a drill is skipped");
            self.count_suppressed(reason);
            let why = format!("skipped: {reason}");
            self.notify_hooks(HookEvent::Drill, Some(why), None);
            return Err(reason);
        }
        let started = self.begin_switchover(None, Some(self.drill_strategy()), Cause::Drill, who);
        started.map_err(|objection| objection.reason())
    }

    pub(super) fn drill_strategy(&self) -> SwitchoverStrategy {
        match (
            self.live_settings.drills.strategy,
            self.live_settings.switchover.strategy,
        ) {
            (Some(drill_strategy), _) => drill_strategy,
            (None, SwitchoverStrategy::Move) => SwitchoverStrategy::Move,
            (None, _) => SwitchoverStrategy::WhenIdle,
        }
    }

    /// The active's pod is terminating: treats its calls by the switchover strategy, as far as the grace period allows.
    pub(super) fn switch_over_before_shutdown(&mut self, grace_ends: BootTime) {
        // An Asterisk that is stopped hangs up its calls, where one that dies has them recovered.
        let strategy = match self.live_settings.switchover.strategy {
            SwitchoverStrategy::Immediate if self.config.file.calls.recover => {
                SwitchoverStrategy::Move
            }
            strategy => strategy,
        };
        let is_active = self.active_epoch.is_some() && !self.switchover.is_busy();
        if !is_active || strategy == SwitchoverStrategy::Immediate {
            return;
        }
        let configured_timeout = self.live_settings.switchover.timeout.get();
        let left = grace_ends.since(now()).saturating_sub(SHUTDOWN_RESERVE);
        let switchover_request = SwitchoverRequest {
            timeout: configured_timeout.min(left),
            ..self.build_switchover_request(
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
        strategy: Option<SwitchoverStrategy>,
    ) {
        self.config_switchover = Some(ConfigSwitchover {
            hash,
            strategy,
            until: now().after(SUCCESSOR_TIMEOUT),
        });
        self.tick_config_switchover();
    }

    fn tick_config_switchover(&mut self) {
        let is_active = self.active_epoch.is_some();
        let Some(pending) = self.config_switchover.take().filter(|_| is_active) else {
            return;
        };
        // Another standby may still count as ready, though it has just begun its own trial.
        let is_ready = |node: &&str| {
            self.seat_of(node)
                .is_ok_and(|seat| self.has_successor(Some(seat)))
        };
        let to = self
            .asterisk_config
            .verifiers(&pending.hash)
            .find(is_ready)
            .map(str::to_owned);
        if to.is_none() && now() < pending.until {
            return self.config_switchover = Some(pending);
        }
        let who = format!("configuration {}", pending.hash);
        // A refused switchover is retried later.
        let _ = self.begin_switchover(to.as_deref(), pending.strategy, Cause::Switchover, &who);
    }

    /// Runs the steps of moves and drills that are due.
    pub(super) fn tick_switchover(&mut self) {
        self.tick_config_switchover();
        if let Some(step) = self.switchover.on_tick(now()) {
            self.run_switchover_step(step);
        }
        let failback_to = self.channels.view.borrow().failback_to;
        if failback_to.is_some() && !self.switchover.is_busy() {
            let (strategy, who) = (SwitchoverStrategy::Immediate, "failover.preferredNode");
            let request =
                self.build_switchover_request(failback_to, Some(strategy), Cause::Preferred, who);
            self.begin_if_possible(request);
        }
        // All nodes have the same schedule, but only the active acts on it.
        if self.drills.is_due(Timestamp::now()) && self.active_epoch.is_some() {
            let _ = self.begin_drill("schedule");
        }
    }

    /// Time until the next step of a move, or the next drill.
    pub(super) fn switchover_wait(&self) -> Option<Duration> {
        let pending = self.config_switchover.as_ref().map(|pending| pending.until);
        let due = self
            .switchover
            .next_deadline()
            .into_iter()
            .chain(pending)
            .min();
        let until_step = due.map(|due| due.since(now()));
        let until_drill = self.drills.wait(Timestamp::now());
        until_step.into_iter().chain(until_drill).min()
    }

    pub(super) fn run_switchover_step(&mut self, step: SwitchoverStep) {
        match step {
            SwitchoverStep::CountCalls => self.count_calls(),
            SwitchoverStep::Sync { to } => self.sync_successor(to),
            SwitchoverStep::Unregister => self.unregister_and_flush(),
            SwitchoverStep::ReplicateCalls => self.replicate_calls(),
            SwitchoverStep::Register => self.reregister_trunks(),
            SwitchoverStep::HandOver {
                to,
                cause,
                drain_until: None,
            } => self.send_input(&Input::Command(Command::Switchover { to, cause })),
            SwitchoverStep::HandOver {
                to,
                cause,
                drain_until: Some(until),
            } => self.drain(ToCore::Drain { to, cause, until }),
        }
    }

    fn sync_successor(&mut self, to: Option<Seat>) {
        // WhenIdle has waited already, and each wait is time for another call to begin.
        let waits = self.switchover.progress().is_some_and(|progress| {
            progress.request.cause == Cause::PodDeleted
                && progress.request.strategy != SwitchoverStrategy::WhenIdle
        });
        let (delay, sync) = (self.pod_deletion_delay(), self.sync(to));
        let task_events = self.task_events.clone();
        let task = spawn_local(async move {
            if waits {
                delay.await;
            }
            let event = TaskEvent::SuccessorSynced(sync.await);
            let _ = task_events.send(event).await;
        });
        // The answer for a move that was called off says nothing of this one.
        if let Some(previous) = self.sync_task.replace(task.abort_handle()) {
            previous.abort();
        }
    }

    pub(super) fn on_successor_synced(&mut self, is_synced: bool) {
        // A sync without a named successor waits only for the standbys that keep up.
        let is_named = self
            .switchover
            .progress()
            .is_some_and(|it| it.request.to.is_some());
        let is_synced = is_synced && (is_named || !self.successor_may_lack_data(None));
        if let Some(step) = self.switchover.on_synced(now(), is_synced) {
            self.run_switchover_step(step);
        }
    }

    fn unregister_and_flush(&mut self) {
        let commit = match self.switchover.strategy() {
            Some(SwitchoverStrategy::Drain) => Commit::Transaction,
            _ => Commit::EachWrite,
        };
        let (unregister, flushed) = (self.unregister_trunks(), self.flush_asterisk(commit));
        let task_events = self.task_events.clone();
        spawn_local(async move {
            unregister.await;
            let _ = task_events
                .send(TaskEvent::TrunksUnregistered(flushed.await))
                .await;
        });
    }

    /// The peers learn first that the calls stay here.
    fn drain(&self, order: ToCore) {
        let acked = self.send_handover_notice(tracker::HandoverMode::Drain);
        let to_core = self.channels.to_core.clone();
        spawn_local(async move {
            acked.await;
            let _ = to_core.send(order).await;
        });
    }

    /// The peers learn first of the newest calls.
    fn replicate_calls(&self) {
        let acked = self.send_handover_notice(tracker::HandoverMode::Recover);
        let task_events = self.task_events.clone();
        spawn_local(async move {
            let forecast = acked.await;
            let _ = task_events.send(TaskEvent::CallsReplicated(forecast)).await;
        });
    }

    /// Resolves when the peers have acknowledged what happens to the calls; `None` if they did not in time.
    fn send_handover_notice(
        &self,
        kind: tracker::HandoverMode,
    ) -> impl Future<Output = Option<HandoverForecast>> + use<> {
        let (acked, forecast) = oneshot::channel();
        let _ = self.channels.handover_notices.try_send(HandoverNotice {
            mode: kind,
            reply: acked,
        });
        async move {
            let acked = tokio::time::timeout(CALL_REPLICATION_TIMEOUT, forecast).await;
            acked.ok()?.ok()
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
        self.metrics.calls_left.set(i64::from(calls));
        if let Some(step) = self.switchover.on_call_count(calls) {
            self.run_switchover_step(step);
        }
        self.on_calls_with_write_fault(calls);
    }

    /// The core wants this Asterisk closed to new work, and waits for the answer under the kernel's deadline.
    pub(super) fn close_asterisk(&mut self) {
        let (to_core, task_events) = (self.channels.to_core.clone(), self.task_events.clone());
        let Some(built_config) = self.asterisk_config.current().cloned() else {
            return self.send(ToCore::Closed(false));
        };
        let summary = tokio::time::timeout(CALL_REPLICATION_TIMEOUT, self.call_summary());
        self.clear_asterisk_process();
        spawn_local(async move {
            let (summary, closed) =
                tokio::join!(summary, drain::close(&built_config, CLOSE_TIMEOUT));
            let mut closed = match closed {
                Ok(Some(closed)) => closed,
                Ok(None) => return drop(to_core.send(ToCore::Closed(true)).await),
                Err(error) => {
                    tracing::warn!(reason = error.reason(), %error, "cannot drain Asterisk: its calls end now");
                    return drop(to_core.send(ToCore::Closed(false)).await);
                }
            };
            // The successor takes over the calls that were recovered before. Their channels here would never end, and a hangup would run `h` twice.
            let relayed = summary.unwrap_or_default().relayed;
            closed.calls.leave_out(|id| {
                let call = relayed.get(original_channel_id(id))?;
                (call.share() == Relayed::Wholly).then_some(call.legs)
            });
            let count = |calls| task_events.send(TaskEvent::CallCount(calls));
            let _ = count(closed.calls.count()).await;
            let drains = !closed.calls.has_only_moved();
            let _ = to_core.send(ToCore::Closed(drains)).await;
            if !drains {
                return;
            }
            while let Some(calls) = closed.next().await {
                let _ = count(calls).await;
                if closed.calls.has_only_moved() {
                    tracing::info!("only calls that have moved are left: ending the drain");
                    let exit = async { while closed.next().await.is_some() {} };
                    if tokio::time::timeout(LAST_CALL_DELAY, exit).await.is_err() {
                        let _ = to_core.send(ToCore::EndDrain).await;
                    }
                    return;
                }
            }
        });
    }

    /// The core refused a move, requested either for health or as a switchover.
    pub(super) fn on_switchover_refused(&mut self, reason: Suppression) {
        let reason = suppression_reason(reason);
        if self.switchover.on_refused(reason) {
            // Its trunks were unregistered for the move.
            self.reregister_trunks();
            self.count_suppressed(reason);
        } else if !self.on_health_refused(reason) {
            self.count_suppressed(reason);
        }
    }

    /// Notifies the hooks of `event`.
    pub(super) fn notify_hooks(
        &self,
        event: HookEvent,
        cause: Option<String>,
        from: Option<String>,
    ) {
        let payload = HookPayload {
            event: event.as_str(),
            cluster: self.config.file.cluster.clone(),
            node: self.config.node.clone(),
            time: Timestamp::now(),
            epoch: self.channels.view.borrow().epoch,
            cause,
            from,
            health: self.health.assessment.status.level.as_str(),
        };
        self.hooks.notify(event, payload);
    }

    /// The status of the current or last move.
    pub(super) fn switchover_status(&mut self) -> Option<SwitchoverStatus> {
        let progress = self.switchover.progress()?;
        let to = progress.request.to.map(|seat| self.config.name_of(seat));
        let wall_time = Timestamp::now();
        Some(
            self.switchover_reporter
                .status(now(), wall_time, progress, to),
        )
    }

    /// Whether automatic failover is disabled.
    pub(super) fn is_held_back(&self) -> bool {
        self.manual_requests
            .is_held_back(now(), &self.live_settings)
    }

    /// Lets a held-back or waiting node take over when an administrator names it while no node is active.
    pub(super) fn allow_manual_takeover(&mut self) {
        self.candidacy.overrule();
        if self.is_held_back() && self.channels.view.borrow().active.is_none() {
            tracing::info!("manual takeover allowed");
            self.manual_requests.allow_takeover(now());
        }
    }

    pub(super) fn build_switchover_request(
        &self,
        to: Option<Seat>,
        strategy: Option<SwitchoverStrategy>,
        cause: Cause,
        who: &str,
    ) -> SwitchoverRequest {
        let defaults = &self.live_settings.switchover;
        SwitchoverRequest {
            to,
            cause,
            strategy: strategy.unwrap_or(defaults.strategy),
            timeout: defaults.timeout.get(),
            requested_by: who.to_owned(),
        }
    }

    pub(super) fn switchover_preconditions(&self, to: Option<Seat>) -> Preconditions {
        Preconditions {
            is_serving: self.active_epoch.is_some()
                && (self.supervisor.phase() == Phase::Booted || self.graceful_stop.refuses_calls())
                && !self.shutdown.is_started(),
            is_paused: self.live_settings.paused,
            has_successor: self.has_successor(to),
            can_take_address: self.can_successor_take_address(to),
            drain_blocker: self.drain_blocker(),
            recovers_calls: self.config.file.calls.recover,
        }
    }

    /// Whether the node of this seat, or any other, could take over.
    pub(super) fn has_successor(&self, to: Option<Seat>) -> bool {
        self.has_ready_peer(|seat, _| to.is_none_or(|to| seat == usize::from(to.0)))
    }

    /// An active that lacks the address has nothing to lose.
    fn can_successor_take_address(&self, to: Option<Seat>) -> bool {
        let states = *self.channels.peer_states.borrow();
        self.lacks_address()
            || self.has_ready_peer(|seat, _| {
                to.is_none_or(|to| seat == usize::from(to.0))
                    && states[seat].is_none_or(|peer| !peer.has_failing_commands)
            })
    }

    /// Whether a ready peer has a better rank than `rank`, as the core requires of a move for health.
    pub(super) fn has_healthier_peer(&self, rank: u8) -> bool {
        self.has_ready_peer(|seat, view| view.peer_ranks[seat] < rank)
    }

    fn has_ready_peer(&self, predicate: impl Fn(usize, &CoreView) -> bool) -> bool {
        let view = self.channels.view.borrow();
        let mut seats = peer_seats(&self.config, &view);
        seats.any(|seat| view.is_peer_ready[seat] && predicate(seat, &view))
    }

    /// Why a draining Asterisk would lose its calls to the floating addresses, if it would.
    pub(super) fn drain_blocker(&self) -> Option<String> {
        let plan = self.config.vip_plan.as_ref()?;
        if !plan.ports.is_empty() {
            let why = "network.fence.ports close this host's own address as well: leave them out";
            return Some(why.to_owned());
        }
        let vips: Vec<IpAddr> = plan.addresses.iter().map(|address| address.ip).collect();
        let built_config = self.asterisk_config.current()?;
        let blocker = drain_blocker(&built_config.snapshot, &vips);
        blocker.unwrap_or_else(|error| Some(error.to_string()))
    }

    pub(super) fn drill_conditions(&self) -> DrillConditions {
        let view = *self.channels.view.borrow();
        let mut others = peer_seats(&self.config, &view);
        DrillConditions {
            is_paused: self.live_settings.paused,
            is_switching_over: self.switchover.is_busy(),
            level: self.health.assessment.status.level,
            are_standbys_ready: others.all(|seat| {
                let is_well = view.peer_ranks[seat] < HealthLevel::Critical as u8
                    && !self.may_lack_data(seat);
                view.is_peer_ready[seat] && is_well || view.is_peer_up[seat] && self.is_voter(seat)
            }),
        }
    }

    pub(super) fn is_voter(&self, seat: usize) -> bool {
        self.channels.peer_states.borrow()[seat].is_some_and(|peer| peer.is_voter)
    }

    pub(super) fn seat_of(&self, name: &str) -> Result<Seat, SwitchoverError> {
        let names = &self.config.names;
        let seat = names.iter().position(|known| known == name);
        let nodes = node_count(&self.config, &self.channels.view.borrow());
        seat.filter(|seat| *seat < nodes)
            .map(|seat| Seat(seat as u8))
            .ok_or_else(|| SwitchoverError::NoSuchNode(name.chars().take(80).collect()))
    }

    pub(super) fn count_calls(&self) {
        let (Some(booted), task_events) =
            (self.asterisk.booted().cloned(), self.task_events.clone())
        else {
            return;
        };
        spawn_local(async move {
            // A failed count is requested again later.
            if let Ok(calls) = drain::count(&booted.ami).await {
                let _ = task_events.send(TaskEvent::CallCount(calls)).await;
            }
        });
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
