//! Handles the core's notices.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use pbx_call_state::tracker::Loss;
use pbx_core::{Cause, Epoch, Notice};
use pbx_crds::switchover::HookEvent;

use super::{Services, moves};
use crate::daemon::ToCore;
use crate::state_store::history::{Calls, Promotion, crd_cause};

impl Services {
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
                let from = from.map(|seat| self.checked.name_of(seat));
                self.history
                    .on_promoted(Time(Timestamp::now()), from.clone(), promotion);
                self.note_ledger();
                self.tell_promotion(cause, from);
            }
            Notice::Resumed { epoch } => self.on_active(epoch, true),
            Notice::EpochRaised { epoch } => self.on_epoch_raised(epoch),
            Notice::Demoted { cause, .. } => {
                self.note_blamed_fault();
                self.active_epoch = None;
                self.mover.on_demoted();
                self.note_moved_for_health();
                self.tell_role();
                self.tell_hooks(HookEvent::Demote, Some(crd_cause(cause).to_string()), None);
                self.release_traffic();
                self.supervisor.on_role(false);
            }
            Notice::RestartedInPlace { reason, .. } => {
                self.note_blamed_fault();
                let reason = moves::suppression_reason(reason);
                self.note_restarted(reason);
                self.metrics.asterisk_restarts.inc();
                self.tell_hooks(HookEvent::AsteriskRestart, Some(reason.into()), None);
                self.history.on_restarted_in_place();
                self.note_ledger();
            }
            Notice::SwitchoverRefused { reason } => self.on_refused(reason),
            Notice::SeatsChanged => {}
            Notice::Left => {
                self.ending.on_left();
                self.send(ToCore::EndGuard);
            }
        }
    }

    fn on_active(&mut self, epoch: Epoch, resumes: bool) {
        self.active_epoch = Some(epoch);
        self.wishes.on_active();
        self.supervisor.on_role(true);
        self.attract_traffic(epoch, resumes);
        self.tell_role();
        if let Some(configured) = self.files.present() {
            configured.link(true);
        }
        self.register_trunks();
        self.pbx.on_active(resumes);
        self.register_lost_trunks();
    }

    pub(super) fn on_calls_lost(&mut self, loss: Loss) {
        let (before, recovered) = (loss.calls, loss.recovered);
        self.history
            .on_calls(loss.epoch.cast_signed(), Calls { before, recovered });
        self.note_ledger();
        if before > recovered {
            let count = format!("{} of {before} calls", before - recovered);
            self.tell_hooks(HookEvent::CallsLost, Some(count), None);
        }
    }

    pub(super) fn tell_promotion(&self, cause: Cause, from: Option<String>) {
        let why = Some(crd_cause(cause).to_string());
        self.tell_hooks(HookEvent::Promote, why.clone(), from.clone());
        if !cause.is_planned() {
            self.tell_hooks(HookEvent::Failover, why, from);
        } else if cause == Cause::Drill {
            self.tell_hooks(HookEvent::Drill, why, from);
        }
    }
}
