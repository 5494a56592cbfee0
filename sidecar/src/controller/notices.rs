//! Handles the core's notices.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use pbx_asterisk::supervisor::Phase;
use pbx_call_state::tracker::CallLoss;
use pbx_core::{Cause, Epoch, Notice, Suppression};
use pbx_crds::switchover::HookEvent;

use super::{Controller, now, switchover_steps};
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
                };
                // Moving the traffic comes first, since clients wait for it.
                self.on_active(epoch, false);
                let from = from.map(|seat| self.config.name_of(seat));
                self.history
                    .on_promoted(Time(Timestamp::now()), from.clone(), promotion);
                self.update_ledger_metrics();
                self.notify_promotion(cause, from);
            }
            Notice::Resumed { epoch } => self.on_active(epoch, true),
            Notice::EpochRaised { epoch } => self.on_epoch_raised(epoch),
            Notice::Demoted { cause, .. } => {
                self.record_pending_fault();
                self.active_epoch = None;
                self.switchover.on_demoted();
                // An Asterisk with nothing to drain is killed, and its exit may be known first.
                if self.supervisor.phase() == Phase::Stopped {
                    self.switchover.on_exited();
                }
                self.clear_health_switchover();
                self.update_sensor_role();
                self.notify_hooks(HookEvent::Demote, Some(crd_cause(cause).to_string()), None);
                self.release_traffic();
                self.traffic_wait.on_demoted();
                self.supervisor.on_role(false);
            }
            Notice::RestartedInPlace { reason, .. } => {
                self.record_pending_fault();
                let reason = if reason == Suppression::HeldBack
                    && !self.is_held_back()
                    && self.restarts_in_place()
                {
                    "RestartInPlace"
                } else {
                    switchover_steps::suppression_reason(reason)
                };
                self.restart_in_place.on_restarted(now());
                self.on_restarted_in_place(reason);
                self.metrics.asterisk_restarts.inc();
                self.notify_hooks(HookEvent::AsteriskRestart, Some(reason.into()), None);
                self.history.on_restarted_in_place();
                self.update_ledger_metrics();
            }
            Notice::SwitchoverRefused { reason } => self.on_switchover_refused(reason),
            Notice::SeatsChanged => {}
            Notice::Left => {
                self.shutdown.on_left();
                self.send(ToCore::StopGuard);
            }
        }
    }

    fn on_active(&mut self, epoch: Epoch, resumes: bool) {
        self.active_epoch = Some(epoch);
        self.manual_requests.on_active();
        self.supervisor.on_role(true);
        self.begin_traffic_wait(epoch, resumes);
        self.acquire_traffic(epoch, resumes);
        self.update_sensor_role();
        self.enable_trunks();
        self.asterisk.on_active(resumes);
        self.register_lost_trunks();
    }

    pub(super) fn on_calls_lost(&mut self, loss: CallLoss) {
        let (before, recovered) = (loss.calls, loss.recovered);
        // The old active had the same modules, so it saw no calls whether or not there were any.
        if before == 0 && self.lacks_call_tracking() {
            return;
        }
        self.history
            .on_calls(loss.epoch.cast_signed(), CallCounts { before, recovered });
        self.update_ledger_metrics();
        if before > 0 {
            self.traffic_wait.on_calls(recovered > 0);
        }
        if before > recovered {
            let count = format!("{} of {before} calls", before - recovered);
            self.notify_hooks(HookEvent::CallsLost, Some(count), None);
        }
    }

    pub(super) fn notify_promotion(&self, cause: Cause, from: Option<String>) {
        let why = Some(crd_cause(cause).to_string());
        self.notify_hooks(HookEvent::Promote, why.clone(), from.clone());
        if !cause.is_planned() {
            self.notify_hooks(HookEvent::Failover, why, from);
        } else if cause == Cause::Drill {
            self.notify_hooks(HookEvent::Drill, why, from);
        }
    }
}
