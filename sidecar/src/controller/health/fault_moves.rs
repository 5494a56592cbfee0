//! Moves the role away from an Asterisk that is unhealthy, cannot write, does not reach its database, sets up no call, or was told to stop gracefully.

use pbx_asterisk::change::RunEnd;
use pbx_asterisk::faults::Fault;
use pbx_asterisk::supervisor::Phase;
use pbx_core::{Cause, Command, Epoch, Seat};
use pbx_crds::switchover::{HookEvent, SwitchoverState, SwitchoverStrategy};
use pbx_health::{Decision, PolicyInput, StandbyVerdict, WriteDecision};
use pbx_planner::Wish;
use pbx_planner::objection::{Objection, SUCCESSOR_LACKS_DATA};
use pbx_planner::rule::Trigger;

use super::write_fault;
use crate::controller::asterisk::graceful_stop;
use crate::controller::moves::switchover_tasks;
use crate::controller::peer_message::PeerMessage;
use crate::controller::status::quorum_diagnosis::peer_seats;
use crate::controller::{Controller, now};
use crate::daemon::ToCore;
use crate::switchover::state_machine::SwitchoverRequest;

impl Controller {
    /// Reassesses health and acts on the level.
    pub(crate) fn tick_health(&mut self) {
        if self.health.reassess(&self.context) {
            self.notify_health_change();
        }
        self.health.update_machine_speed(&self.context);
        self.health
            .update_sensor_databases(&self.context, &self.asterisk.config);
        self.asterisk
            .database
            .restore_members_on_return(&self.health);
        let is_following = self.serving.fault_follows_role(&self.context);
        let rank = (!self.settings.is_held_back() && !is_following).then(|| self.rank());
        self.probes.tick(&self.context, &self.health, rank);
        let is_failing = self.context.is_active() && self.health.assessment().is_failing;
        let awaits_restart = self
            .asterisk
            .restart_in_place
            .may_be_restarting(now(), is_failing)
            && self.successor_lacks_data();
        let situation = PolicyInput {
            is_active: self.context.is_active(),
            is_booted: self.asterisk.supervisor.phase() == Phase::Booted
                && !awaits_restart
                && !self.shutdown.is_started()
                && !self.switchover.is_handing_over(),
            is_paused: self.settings.live().paused,
            has_successor: rank.is_some_and(|rank| self.context.has_healthier_peer(rank)),
            standbys: &self.probes.verdict().clone(),
            awaits_database: self.awaits_database(),
            readiness: self.serving.sip_readiness(),
            was_fully_loaded: self.serving.has_passed_readiness(&self.asterisk.config),
            is_boot_overdue: self.serving.is_overdue(),
            assessment: &self.health.assessment().clone(),
        };
        let can_prepare = situation.is_booted && situation.has_successor;
        match self.health.decide(&situation) {
            Some(Decision::HandOver(Cause::HealthFailed)) if can_prepare => {
                self.health.prepare_move(&self.context, &self.asterisk);
            }
            Some(decision) => self.apply_health_decision(decision),
            None => {}
        }
    }

    /// A standby has no probe of its own. Its SIP may hang before its sensor has tried the database.
    fn awaits_database(&self) -> bool {
        if self.context.is_active() {
            return self.database_fault().is_some();
        }
        let assessment = self.health.assessment();
        let is_silent = assessment
            .database_fault
            .as_ref()
            .is_some_and(|it| it.is_silent);
        is_silent || assessment.is_sip_stalled && self.asterisk.has_configuration_in_database()
    }

    /// Why this node's Asterisk gets nothing from a database that calls need.
    pub(crate) fn database_fault(&self) -> Option<String> {
        // The last reading of an Asterisk that was killed as hung says nothing of the database.
        self.health.sensor_context().asterisk?;
        let of_sensor = self.health.assessment().database_fault.as_ref();
        let of_sensor = of_sensor.map(|fault| format!("the database {}", fault.text));
        of_sensor.or_else(|| self.probes.own_fault().map(str::to_owned))
    }

    pub(super) fn on_ready_for_health_move(&mut self, epoch: Option<Epoch>) {
        let is_awaited = self.health.take_prepared_move();
        if is_awaited && epoch == self.context.active_epoch && !self.switchover.is_handing_over() {
            self.apply_health_decision(Decision::HandOver(Cause::HealthFailed));
        }
    }

    /// Handles a move that the core refused. Returns whether the move was requested for health.
    pub(crate) fn on_health_refused(&mut self, reason: &'static str) -> bool {
        let is_ours = self.health.take_move_request();
        self.serving.clear_pending_fault(is_ours);
        if is_ours && self.serving.fault_follows_role(&self.context) {
            // The fault persists: record it again, so that the role stays here.
            self.serving.record_fault(&self.context, Fault::Sick);
        }
        if is_ours && let Some(decision) = self.health.on_refused(reason) {
            self.apply_health_decision(decision);
        }
        is_ours
    }

    fn apply_health_decision(&mut self, decision: Decision) {
        match decision {
            Decision::HandOver(cause) => {
                tracing::error!(
                    ?cause,
                    score = self.health.assessment().score,
                    sensors = ?self.health.assessment().status.sensors,
                    "this node is unhealthy: handing over if another node is healthier"
                );
                self.health.on_move_requested();
                // The core compares the ranks.
                self.send_condition();
                self.serving.set_pending_fault(cause);
                let to = match self.probes.verdict() {
                    StandbyVerdict::Successor(seat) => Some(Seat(*seat as u8)),
                    _ => None,
                };
                self.context.command(Command::Switchover { to, cause });
            }
            Decision::RestartStandby => {
                tracing::error!(
                    "the standby's Asterisk is unresponsive or has lost a transport or module: restarting it"
                );
                let is_hung = self.health.assessment().is_hung;
                self.asterisk.config.end_trial(if is_hung {
                    RunEnd::Hung
                } else {
                    RunEnd::Failed
                });
                self.context.send(ToCore::StopStandby);
            }
            Decision::Suppress(reason) => {
                tracing::warn!(reason, "health failover suppressed");
                self.context.count_suppressed(&mut self.history, reason);
            }
        }
    }

    fn notify_health_change(&mut self) {
        let status = &self.health.assessment().status;
        tracing::warn!(health = status.level.as_str(), sensors = ?status.sensors, "health changed");
        let why = status.sensors.join(", ");
        self.notify_hooks(HookEvent::HealthChange, Some(why), None);
    }

    fn is_moving_for_health(&self) -> bool {
        self.health.is_switchover_requested() || write_fault::move_state(&self.switchover).is_some()
    }

    /// The reason for which an Asterisk that dies now is to be started again here, if there is one.
    pub(crate) fn restart_in_place_reason(&self) -> Option<&'static str> {
        let may_keep_role = self.context.is_active()
            && self.asterisk.supervisor.has_guard()
            && !(self.traffic.has_failed() || self.is_moving_for_health());
        if !may_keep_role {
            return None;
        }
        let restart = &self.asterisk.restart_in_place;
        let keeps_role = restart.keeps_role(now());
        // A boot that is slow but usual is no reason to lose data. The watchdog ends one that is overdue.
        if (keeps_role || restart.is_booting()) && self.successor_lacks_data() {
            return Some(SUCCESSOR_LACKS_DATA);
        }
        let preferred = self.context.config.settings.preferred_seat;
        // The role is about to return to the preferred node anyway.
        let is_failback_due = preferred.is_some_and(|seat| {
            seat != self.context.config.settings.seat
                && self.context.view().is_peer_ready[usize::from(seat.0)]
        });
        (self.context.config.file.failover.restart_in_place && keeps_role && !is_failback_due)
            .then_some("RestartInPlace")
    }

    /// Watches the running Asterisk, and hands over if that is due.
    pub(crate) fn tick_graceful_stop(&mut self) {
        self.asterisk.graceful_stop.update_task(
            &self.context,
            &self.asterisk.config,
            &self.asterisk.supervisor,
        );
        let at = now();
        if self.asterisk.graceful_stop.is_handover_due(at) {
            let result = self.hand_over_keeping_calls();
            self.asterisk
                .graceful_stop
                .on_handover_tried(at, result.err());
        }
    }

    /// Begins a move that keeps the calls, unless this node is a standby or is moving already. The error says why there is none.
    fn hand_over_keeping_calls(&mut self) -> Result<(), String> {
        if !self.context.is_active() || self.switchover.is_moving() {
            return Ok(());
        }
        if self.settings.is_held_back() && !self.settings.live().paused {
            return Err("failover.mode is Manual: ask for a switchover".to_owned());
        }
        if self.successor_lacks_service_data() {
            return Err(
                "the standby lacks a service's data, which a move would set aside".to_owned(),
            );
        }
        let (request, objection) =
            self.plan_request(Wish::of(Trigger::GracefulStop), graceful_stop::REQUESTER);
        match objection {
            None => {}
            Some(
                Objection::CannotDrain(_) | Objection::CannotMoveCalls | Objection::CallsOutdated,
            ) => {
                let of_move = if self.context.config.file.calls.recover {
                    "Move is too late"
                } else {
                    "Move needs calls.recover"
                };
                let why = self.asterisk.drain_blocker(&self.context);
                let why = why.unwrap_or_default();
                return Err(format!("{of_move}, and Drain is not possible ({why})"));
            }
            Some(other) => return Err(other.to_string()),
        }
        tracing::info!(who = graceful_stop::REQUESTER, strategy = ?request.strategy, "a switchover begins");
        self.begin_planned(request);
        Ok(())
    }

    /// Hands over if that is due.
    pub(crate) fn tick_write_fault(&mut self) {
        let assessment = self.health.assessment();
        if assessment.waiting_calls.is_none() && write_fault::is_for_call_fault(&self.switchover) {
            // Only a move that still waits for calls can be called off.
            let _ = self.switchover.cancel();
        }
        let has_fault = assessment.write_fault.is_some()
            || assessment.call_fault.is_some()
            || self.database_fault().is_some();
        if self
            .write_fault
            .tick(&self.context, has_fault, &self.switchover)
        {
            let obstacle = self.hand_over_for_write_fault().err();
            self.write_fault.set_obstacle(obstacle);
        }
    }

    /// Begins the move that waits for the end of calls, or calls it off for a call that has begun during its sync.
    pub(crate) fn on_calls_with_write_fault(&mut self, calls: u32) {
        if calls > 0
            && write_fault::move_state(&self.switchover) == Some(SwitchoverState::Waiting)
            && !write_fault::is_for_call_fault(&self.switchover)
        {
            let _ = self.switchover.cancel();
        } else if let Some(request) = self.write_fault.take_idle_move(calls) {
            self.begin_write_fault_move(request);
        }
    }

    /// The error says why the role stays.
    fn hand_over_for_write_fault(&mut self) -> Result<(), String> {
        if write_fault::move_state(&self.switchover).is_some() {
            return Ok(());
        }
        let fault = self.health.assessment().write_fault.as_ref();
        let detection_time =
            fault.map_or(write_fault::DATABASE_DETECTION_TIME, |it| it.detection_time);
        let (seat, request) = self
            .plan_write_fault_move()
            .inspect_err(|_| self.write_fault.forget_successor())?;
        match self.write_fault.decide(detection_time, seat) {
            WriteDecision::WatchSuccessor => {}
            WriteDecision::BackOff => {
                return Err(
                    "this node began such a move a short time ago, and waits before the next"
                        .into(),
                );
            }
            WriteDecision::Move if request.wish.trigger == Trigger::CallFault => {
                self.context
                    .send_to_peers_repeatedly(&PeerMessage::Deadlock {
                        deadlock_of: self.context.config.node.clone(),
                        cause: self
                            .health
                            .assessment()
                            .waiting_calls
                            .clone()
                            .unwrap_or_default(),
                    });
                self.begin_write_fault_move(SwitchoverRequest {
                    timeout: request.timeout.min(write_fault::CALL_FAULT_WAIT),
                    ..request
                });
            }
            WriteDecision::Move if request.strategy == SwitchoverStrategy::WhenIdle => {
                self.write_fault.move_when_idle(request);
                switchover_tasks::count_calls(&self.context, &self.asterisk);
                return Err("it moves once no call is left, since neither Drain nor Move is possible; a switchover moves it now, and cuts the calls".into());
            }
            WriteDecision::Move => self.begin_write_fault_move(request),
        }
        Ok(())
    }

    /// The successor's seat and the move to it. A standby with the same fault has no better rank.
    fn plan_write_fault_move(&mut self) -> Result<(usize, SwitchoverRequest), String> {
        if self.settings.is_held_back() && !self.settings.live().paused {
            return Err("failover.mode is Manual: ask for a switchover".into());
        }
        if self.serving.fault_follows_role(&self.context) {
            return Err("another fault follows the role".into());
        }
        let view = self.context.view();
        let (trigger, who) = self.fault_trigger()?;
        let probed = match self.probes.verdict() {
            _ if trigger == Trigger::WriteFault => None,
            StandbyVerdict::Successor(seat) => Some(*seat),
            _ if self.settings.live().paused => return Err("the cluster is paused".into()),
            _ => return Err(self.probes.obstacle(&self.context)),
        };
        let healthier = peer_seats(&self.context.config, &view)
            .filter(|seat| probed.is_none_or(|it| it == *seat))
            .filter(|seat| view.is_peer_ready[*seat] && view.peer_ranks[*seat] < self.rank());
        let wish = Wish {
            among: healthier.collect(),
            ..Wish::of(trigger)
        };
        let has_standby = !wish.among.is_empty();
        let (request, objection) = self.plan_request(wish, who);
        match (request.to.filter(|_| has_standby), objection) {
            (None, _) | (_, Some(Objection::LacksData { .. })) => {
                Err("no ready standby is healthier and has the data".into())
            }
            (_, Some(objection)) => Err(objection.to_string()),
            (Some(seat), None) => Ok((seat.0.into(), request)),
        }
    }

    /// The worst of this active's faults for which a move may help, and that move's requester.
    fn fault_trigger(&self) -> Result<(Trigger, &'static str), String> {
        let assessment = self.health.assessment();
        let has_database_fault = self.database_fault().is_some();
        let cause = assessment.waiting_calls.as_deref().unwrap_or_default();
        if assessment.is_deadlocked() && self.write_fault.follows_deadlock(cause) {
            Err("the previous active failed alike, less than ten minutes ago".into())
        } else if assessment.is_deadlocked()
            || assessment.call_fault.is_some() && has_database_fault
        {
            Ok((Trigger::CallFault, write_fault::CALL_REQUESTER))
        } else if has_database_fault {
            Ok((Trigger::DatabaseFault, write_fault::DATABASE_REQUESTER))
        } else if assessment.write_fault.is_some() {
            Ok((Trigger::WriteFault, write_fault::REQUESTER))
        } else {
            Err("a standby is not known to do better".into())
        }
    }

    fn begin_write_fault_move(&mut self, request: SwitchoverRequest) {
        // It may have waited for the end of calls.
        if self.plan(&request.wish).objection.is_some() {
            return;
        }
        // `pbxctl why` reads the sensors from this line.
        let sensors = &self.health.assessment().status.sensors;
        tracing::error!(who = request.requested_by, strategy = ?request.strategy, ?sensors, "a switchover begins");
        self.begin_planned(request);
    }
}
