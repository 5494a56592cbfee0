//! Passes news on to the parts that it concerns, in order: the core's notices, the guard's notes, and the traffic's events.

use pbx_support::watch::Publish as _;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use pbx_asterisk::BootedAsterisk;
use pbx_asterisk::change::RunEnd;
use pbx_asterisk::drain::ShutdownEvent;
use pbx_asterisk::faults::Fault;
use pbx_asterisk::supervisor::{Phase, SupervisorAction};
use pbx_call_state::tracker::CallLoss;
use pbx_calls::Traffic;
use pbx_core::{Cause, Command, Epoch, Notice, Suppression};
use pbx_crds::switchover::HookEvent;
use pbx_driver::GuardNote;
use pbx_guard::protocol::ExitKind;
use pbx_recorder::entry::Mark;
use pbx_vip::network::VipEvent;
use rustix::process::Signal;

use super::asterisk::diagnosis;
use super::moves::switchover_steps;
use super::peer_message::PeerMessage;
use super::traffic::address_reconciler::AddressEvent;
use super::traffic::vip_events::VipStep;
use super::traffic::wait::TrunkStep;
use super::{Controller, now};
use crate::address_commands::{Answer, Verb};
use crate::daemon::ToCore;
use crate::state_store::history::{CallCounts, Promotion, crd_cause};

impl Controller {
    pub(super) fn on_notice(&mut self, notice: Notice) {
        match notice {
            Notice::Promoted {
                epoch,
                from,
                cause,
                detection_us,
                promotion_us,
            } => {
                let promotion = Promotion {
                    epoch: epoch.0.cast_signed(),
                    cause,
                    detection: Duration::from_micros(detection_us),
                    took: Duration::from_micros(promotion_us),
                    is_forced: self.context.view().is_forced,
                };
                // Moving the traffic comes first, since clients wait for it.
                self.on_active(epoch, false);
                if from.is_some() && self.context.config.file.calls.recover {
                    self.asterisk.config.on_recovery_started(now());
                }
                let from = from.map(|seat| self.context.config.name_of(seat));
                self.history
                    .on_promoted(Time(Timestamp::now()), from.clone(), promotion);
                self.context.update_ledger_metrics(&self.history);
                self.notify_promotion(cause, from);
            }
            Notice::Resumed { epoch } => self.on_active(epoch, true),
            Notice::EpochRaised { epoch } => self.on_epoch_raised(epoch),
            Notice::Demoted { cause, .. } => {
                self.serving.record_pending_fault(&self.context);
                self.context.active_epoch = None;
                self.switchover.on_demoted();
                // An Asterisk with nothing to drain is killed, and its exit may be known first.
                if self.asterisk.supervisor.phase() == Phase::Stopped {
                    self.end_drain(false);
                }
                self.health.take_move_request();
                self.health.update_sensor_role(&self.context);
                self.notify_hooks(HookEvent::Demote, Some(crd_cause(cause).to_string()), None);
                self.traffic.release();
                self.traffic.wait.on_demoted();
                self.asterisk.supervisor.on_role(false);
            }
            Notice::RestartedInPlace { reason, .. } => {
                self.serving.record_pending_fault(&self.context);
                let reason = if reason == Suppression::HeldBack
                    && !self.settings.is_held_back()
                    && let Some(reason) = self.restart_in_place_reason()
                {
                    self.serving.on_role_kept();
                    reason
                } else {
                    switchover_steps::suppression_reason(reason)
                };
                tracing::warn!(reason, "Asterisk is restarted in place");
                self.asterisk.restart_in_place.on_restarted(now());
                self.health.on_restarted_in_place(&self.context, reason);
                self.context.metrics.asterisk_restarts.inc();
                self.notify_hooks(HookEvent::AsteriskRestart, Some(reason.into()), None);
                self.history.on_restarted_in_place();
                self.context.update_ledger_metrics(&self.history);
            }
            Notice::SwitchoverRefused { reason } => self.on_switchover_refused(reason),
            Notice::Suspended { epoch, cause } => self.on_suspended(epoch, cause),
            Notice::SuspensionEnded {
                epoch,
                end,
                suspended_us,
            } => {
                self.on_suspension_ended(epoch, end, Duration::from_micros(suspended_us));
            }
            Notice::SeatsChanged => {}
            Notice::ForceEnded { end } => self.on_force_ended(end),
            Notice::Left => {
                self.shutdown.on_left();
                self.context.send(ToCore::StopGuard);
            }
        }
    }

    fn on_active(&mut self, epoch: Epoch, resumes: bool) {
        self.context.active_epoch = Some(epoch);
        self.settings.manual_requests.on_active();
        self.asterisk.supervisor.on_role(true);
        self.traffic.wait.begin(&mut self.history, epoch, resumes);
        self.traffic.acquire(&self.context, epoch, resumes);
        self.health.update_sensor_role(&self.context);
        self.asterisk
            .enable_trunks(&self.context, &self.traffic.wait);
        self.asterisk.on_active(resumes);
        self.asterisk
            .register_lost_trunks(&self.context, &self.traffic.wait);
    }

    /// The calls that end with a draining Asterisk count for the move that began the drain.
    fn end_drain(&mut self, is_orderly: bool) {
        let lost = self.switchover.on_exited(now(), is_orderly);
        if lost > 0 {
            self.history.on_drained_calls_lost(lost);
            self.context.update_ledger_metrics(&self.history);
            self.notify_hooks(
                HookEvent::CallsLost,
                Some(format!("{lost} of {lost} calls")),
                None,
            );
        }
    }

    pub(super) fn on_calls_lost(&mut self, loss: CallLoss) {
        let (before, recovered, ended) = (loss.calls, loss.recovered, loss.lost());
        self.asterisk.config.on_recovery_ended();
        // The old active had the same modules, so it saw no calls whether or not there were any.
        if before == 0 && self.diagnosis.lacks_call_tracking() {
            return;
        }
        self.history.on_calls(
            loss.epoch.cast_signed(),
            CallCounts {
                before,
                recovered,
                lost: ended,
            },
        );
        self.context.update_ledger_metrics(&self.history);
        if recovered + ended > 0 {
            self.traffic.wait.on_calls(recovered > 0);
        }
        if ended > 0 {
            let count = format!("{ended} of {before} calls");
            self.notify_hooks(HookEvent::CallsLost, Some(count), None);
        }
    }

    pub(super) fn on_call_outcomes(
        &mut self,
        (epoch, outcomes): (u64, pbx_crds::calls::CallOutcomes),
    ) {
        if let Some(part) = self.history.on_call_outcomes(epoch.cast_signed(), outcomes) {
            self.context
                .send_to_peers_repeatedly(&PeerMessage::LedgerPart(part));
        }
    }

    fn notify_promotion(&self, cause: Cause, from: Option<String>) {
        let why = Some(crd_cause(cause).to_string());
        self.notify_hooks(HookEvent::Promote, why.clone(), from.clone());
        if !cause.is_planned() {
            self.notify_hooks(HookEvent::Failover, why, from);
        } else if cause == Cause::Drill {
            self.notify_hooks(HookEvent::Drill, why, from);
        }
    }

    pub(super) fn on_guard(&mut self, note: GuardNote) {
        if self.context.config.file.vote_only {
            return;
        }
        if let GuardNote::Suspension(support) = note {
            return self.suspension.on_support(support);
        }
        self.shutdown.on_guard();
        self.diagnosis.refused_signal = None;
        if let GuardNote::CannotKill(signal) = note {
            tracing::error!(
                refused = signal.name(),
                "the guard could not kill Asterisk, so this node does not serve: see the problem GuardCannotKill"
            );
            return self.diagnosis.refused_signal = Some(signal);
        }
        self.serving.on_guard(true);
        self.asterisk.supervisor.on_guard(true);
        let is_first = self.asterisk.config.current().is_none();
        // Not before: in a pod, the image's defaults are copied before the guard's container starts.
        if is_first {
            self.asterisk.config.on_files_changed(now());
        }
        self.diagnosis
            .on_guard(&self.context, &mut self.history, note);
        match note {
            GuardNote::Started => {
                self.serving.on_started(is_first);
                self.context.metrics.asterisk_starts.inc();
                self.clear_boot();
                let SupervisorAction::Boot = self.asterisk.supervisor.on_started() else {
                    return;
                };
                self.asterisk.boot(&self.context);
            }
            GuardNote::Draining => {
                self.asterisk.supervisor.on_draining();
                self.published.forget_condition();
            }
            GuardNote::Ending => {
                self.clear_boot();
                self.serving.on_ending(self.context.is_active());
                self.asterisk.supervisor.on_exiting();
                self.published.forget_condition();
            }
            GuardNote::Exited {
                requested: asked,
                status,
                quick_exits,
            } => {
                tracing::info!(asked, ?status, quick_exits, "Asterisk ended");
                let has_served = self.serving.take_served() || self.context.is_active();
                if has_served && !asked && is_own_fault(status) {
                    self.serving.record_fault(&self.context, Fault::Ended);
                }
                self.clear_boot();
                self.asterisk.supervisor.on_exited(now(), quick_exits);
                self.published.forget_condition();
                self.asterisk.load_checks.expect_start(&self.context);
                self.end_drain(!asked && status == ExitKind::Code(0));
                let end = match (asked, is_own_fault(status)) {
                    (true, _) => RunEnd::Stopped,
                    (false, true) => RunEnd::Failed,
                    (false, false) => RunEnd::Killed,
                };
                // The trial reports its own exits. A cold standby has no next boot that would end a crash loop.
                if self.asterisk.config.on_trial().is_none() {
                    let exit = self.diagnosis.last_exit();
                    self.asterisk
                        .on_exited(&self.context.config.node, quick_exits, exit, end);
                }
                self.on_run_ended(end);
            }
            GuardNote::Idle => {
                self.asterisk.load_checks.expect_start(&self.context);
                self.clear_boot();
                self.asterisk.supervisor.on_exited(now(), 0);
                self.published.forget_condition();
            }
            GuardNote::Suspension(_) | GuardNote::CannotKill(_) => {}
            GuardNote::Silent => self.on_guard_lost(),
            GuardNote::Terminating { grace_ends } => self.on_terminating(Some(grace_ends)),
        }
    }

    /// The guard is gone or silent. The kernel has ended a serving Asterisk, or will at its deadline.
    pub(super) fn on_guard_lost(&mut self) {
        tracing::warn!("the guard of Asterisk is gone or does not answer: waiting for it");
        diagnosis::forget_pending_exit(&self.context, &mut self.history);
        self.clear_boot();
        self.diagnosis.refused_signal = None;
        self.shutdown.on_guard_lost();
        self.serving.on_guard(false);
        self.asterisk.supervisor.on_guard(false);
        self.on_run_ended(RunEnd::Killed);
        self.published.forget_condition();
    }

    pub(super) fn on_booted(&mut self, booted: &BootedAsterisk) {
        self.serving.record_boot();
        self.asterisk.restart_in_place.on_booted();
        self.asterisk
            .load_checks
            .check_start(&self.context, &self.asterisk.config, booted);
        self.serving.on_inventory(
            &self.context,
            &self.asterisk.config,
            booted.inventory.clone(),
        );
        self.asterisk.on_booted(booted.clone());
        self.diagnosis
            .check_requirements(&self.context, &self.asterisk, booted.inventory.as_ref());
        self.asterisk.supervisor.on_booted();
        self.context.send(ToCore::Mark(now(), Mark::AsteriskBooted));
        self.health
            .publish_asterisk_process(&self.context, &self.asterisk.config);
        self.asterisk
            .register_trunks(&self.context, &self.traffic.wait);
        self.asterisk
            .register_lost_trunks(&self.context, &self.traffic.wait);
        self.traffic.endpoints.on_ports(None);
    }

    fn clear_boot(&mut self) {
        self.asterisk.clear_boot();
        self.probes.forget_probe();
        self.health.clear_asterisk_process(&self.context);
    }

    pub(super) fn on_shutdown_event(&mut self, event: ShutdownEvent) {
        if self.asterisk.graceful_stop.on_event(event) {
            self.asterisk.config.end_trial(RunEnd::Killed);
            self.clear_boot();
            if self.successor_lacks_data() {
                self.serving.on_role_kept();
            }
            self.asterisk.boot(&self.context);
        }
    }

    fn on_epoch_raised(&mut self, epoch: Epoch) {
        self.context.active_epoch = self.context.active_epoch.map(|_| epoch);
        self.history.on_epoch_raised(epoch.0.cast_signed());
        self.traffic.endpoints.on_epoch_raised(epoch);
    }

    pub(super) fn on_address_answer(&mut self, call: u64, verb: Verb, answer: Answer) {
        match self
            .traffic
            .address
            .on_answer(&self.context, call, verb, answer)
        {
            Some(AddressEvent::HereAlready) => self.end_traffic_wait(),
            Some(AddressEvent::TakenBack) => self.traffic.wait.begin_again(),
            None => {}
        }
    }

    pub(super) fn on_vip_event(&mut self, event: VipEvent) {
        match self.traffic.vips.on_event(&self.context, event) {
            Some(VipStep::AllowStart) => self.asterisk.allow_start(&self.traffic.vips),
            Some(VipStep::HandOver(epoch)) => self.hand_over_unreachable(epoch),
            None => {}
        }
    }

    /// Repeats a handover that was refused.
    pub(super) fn tick_vips(&mut self) {
        if self.traffic.vips.tick(&self.context)
            && self.context.has_successor(None)
            && !self.settings.is_held_back()
            && !self.serving.fault_follows_role(&self.context)
            && let Some(epoch) = self.traffic.vips.on_unreachable(&self.context)
        {
            self.hand_over_unreachable(epoch);
        }
    }

    /// Phones cannot reach this active.
    pub(super) fn hand_over_unreachable(&mut self, epoch: Epoch) {
        self.send_condition();
        self.context.command(Command::TrafficFailed { epoch });
    }

    /// The first packet has come.
    pub(super) fn on_traffic_arrived(&mut self) {
        self.traffic
            .wait
            .record_arrival(&self.context, &mut self.history);
        self.end_traffic_wait();
    }

    /// The address is known to be here.
    fn end_traffic_wait(&mut self) {
        let step = self.traffic.wait.end();
        self.run_trunk_step(step);
    }

    /// Ends the wait at its limit, and tells the calls' thread.
    pub(super) fn tick_traffic_wait(&mut self) {
        if self.traffic.wait.take_due_repeat() {
            self.refresh_trunks();
        }
        let step = self
            .traffic
            .wait
            .end_at_limit(&self.context, &self.traffic.address);
        self.run_trunk_step(step);
        let holds_calls = self.context.config.file.calls.recover
            && self.asterisk.has_configuration_in_database()
            && self.asterisk.database.holds_calls();
        let traffic = match self.traffic.wait.traffic() {
            Traffic::Here | Traffic::Overdue if holds_calls => Traffic::DatabaseAwaited,
            traffic => traffic,
        };
        self.context.channels.calls.traffic.publish(traffic);
    }

    fn run_trunk_step(&mut self, step: Option<TrunkStep>) {
        match step {
            Some(TrunkStep::Enable) => self
                .asterisk
                .enable_trunks(&self.context, &self.traffic.wait),
            Some(TrunkStep::Refresh) => self.refresh_trunks(),
            None => {}
        }
    }

    /// A planned move may have unregistered them.
    pub(super) fn refresh_trunks(&mut self) {
        if !self.switchover.is_moving() && !self.shutdown.is_started() {
            self.asterisk.reregister_trunks(&self.context);
        }
    }
}

/// Whether the exit was Asterisk's own fault. A requested stop is not, nor is a kill by a user, by the OOM killer or at the deadline.
fn is_own_fault(status: ExitKind) -> bool {
    const EXTERNAL_SIGNALS: [i32; 3] = [
        Signal::KILL.as_raw(),
        Signal::TERM.as_raw(),
        Signal::INT.as_raw(),
    ];
    match status {
        ExitKind::Code(code) => code != 0,
        ExitKind::Signal(signal) => !EXTERNAL_SIGNALS.contains(&signal),
        ExitKind::SpawnError(_) => true,
    }
}
