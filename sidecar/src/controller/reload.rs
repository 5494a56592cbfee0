//! Applies a changed configuration: a standby tries it, and the active follows once a standby has proven it.
//! [`ConfigState`](super::config_state::ConfigState) decides each step.

use pbx_asterisk::bind_addresses::BindAddresses;
use pbx_asterisk::config::{ConfigError, only_fenced_ports};
use pbx_asterisk::rollout::{ReloadOutcome, RolloutInputs, RunEnd};
use pbx_asterisk::sip_readiness::SipReadiness;
use pbx_asterisk::supervisor::Phase;
use pbx_asterisk::{BuiltConfig, RELOAD_TIMEOUT, trial};
use pbx_core::Seat;
use pbx_crds::report::Problem;
use pbx_crds::switchover::SwitchoverStrategy;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_local;

use super::config_state::ConfigAction;
use super::{Controller, TaskEvent, now};
use crate::daemon::ToCore;

/// A standby's announcement of the configuration that its Asterisk runs successfully.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct ConfigVerified {
    node: String,
    config_hash: String,
}

impl Controller {
    /// The files have changed.
    pub(super) fn on_config_built(&mut self, built: Result<BuiltConfig, ConfigError>) {
        match built {
            Ok(built) => {
                let action = self.asterisk_config.on_built(now(), built);
                self.apply_config_action(action);
            }
            Err(error) => {
                tracing::error!(reason = error.reason(), %error, "the changed configuration cannot be built: nothing is applied");
                self.asterisk_config.on_build_failed(&error);
            }
        }
    }

    /// Handles a peer's message on a configuration; returns false if `json` is something else.
    pub(super) fn on_config_message(&mut self, json: &[u8]) -> bool {
        let message = serde_json::from_slice::<ConfigVerified>(json);
        let Ok(message) = message else {
            return self.on_awaited_message(json);
        };
        if self.config.names.contains(&message.node) {
            self.asterisk_config
                .on_peer_verified(now(), &message.node, &message.config_hash);
        }
        true
    }

    /// Runs the rollout step that is due.
    pub(super) fn tick_rollout(&mut self) {
        self.tick_first_config();
        self.announce_awaited_config();
        self.announce_config();
        let state = self.rollout_state();
        let action = self
            .asterisk_config
            .on_tick(now(), state, self.serving.trial_fault());
        self.apply_config_action(action);
    }

    /// Asterisk has ended. A trial that ends with it puts the previous files back at once, before the next Asterisk is started.
    pub(super) fn on_run_ended(&mut self, end: RunEnd) {
        self.asterisk_config.on_exited(end);
        if self.asterisk_config.is_on_trial() {
            self.tick_rollout();
        }
    }

    /// Asterisk has read its files again, or could not.
    pub(super) fn on_reloaded(&mut self, outcome: &ReloadOutcome) {
        self.update_sensor_reloading(false);
        self.end_reload_job(outcome.failure());
        self.recheck_readiness();
        let is_serving = self.active_epoch.is_some() && self.asterisk.booted().is_some();
        let action = self.asterisk_config.on_reload_finished(outcome, is_serving);
        self.apply_config_action(action);
    }

    pub(super) fn reload(&mut self) {
        let Some(built_config) = self.asterisk_config.current().cloned() else {
            return;
        };
        let Some(booted) = self.asterisk.booted().cloned() else {
            return;
        };
        self.asterisk_config.on_reload_started();
        let before = self
            .asterisk_config
            .effective(true)
            .unwrap_or(&built_config)
            .clone();
        self.update_sensor_reloading(true);
        built_config.snapshot.log_channel().mark_load();
        let check = self.check_reload(&booted, &before, &built_config);
        let task_events = self.task_events.clone();
        spawn_local(async move {
            let reload = built_config.reload_all(&before);
            let outcome = match tokio::time::timeout(RELOAD_TIMEOUT, reload).await {
                Ok(ReloadOutcome::Read) => {
                    let new_errors = check.await;
                    let refused = built_config.refused_trunks(&booted, &before).await;
                    // A standby has judged all other errors.
                    let refused = refused.and_then(|fault| {
                        trial::refusal(&built_config.snapshot, &new_errors, Some(fault))
                    });
                    refused.map_or(ReloadOutcome::Read, ReloadOutcome::Refused)
                }
                Ok(outcome) => outcome,
                Err(_) => ReloadOutcome::Refused(format!("no answer within {RELOAD_TIMEOUT:?}")),
            };
            let _ = task_events.send(TaskEvent::Reloaded(outcome)).await;
        });
    }

    /// Asterisk reads the present configuration from now on: as an active, or as a standby.
    pub(super) fn link_config(&mut self, is_active: bool) {
        if let Some(built_config) = self.asterisk_config.current() {
            built_config.link(is_active);
        }
        self.update_bind_addresses();
    }

    /// The present configuration says which addresses Asterisk is bound to.
    pub(super) fn update_bind_addresses(&mut self) {
        if let Some(built_config) = self.asterisk_config.current() {
            self.bind_addresses = BindAddresses::of(&built_config.snapshot.transports);
            self.send(ToCore::BindAddresses(self.bind_addresses.clone()));
        }
    }

    /// The problem of ports of the present configuration that nothing fences.
    pub(super) fn unfenced_problem(&self) -> Option<Problem> {
        let fenced = only_fenced_ports(&self.config.file)?;
        let built_config = self.asterisk_config.current()?;
        built_config.snapshot.unfenced_ports(fenced)
    }

    fn rollout_state(&self) -> RolloutInputs {
        let phase = self.supervisor.phase();
        let own = self.config.settings.seat;
        let active = self.channels.view.borrow().active;
        let is_before = |seat: &u8| Some(Seat(*seat)) != active;
        let has_no_sip = self.serving.sip_readiness() == SipReadiness::NoSip;
        let is_trial_check_pending =
            self.asterisk_config.on_trial().is_some() && self.serving.is_trial_check_pending();
        let (is_active, is_cold) = (self.active_epoch.is_some(), self.supervisor.is_cold());
        // A cold standby's Asterisk is being stopped after a trial.
        let is_wanted = is_active || !is_cold || self.asterisk_config.is_on_trial();
        RolloutInputs {
            is_active,
            is_booted: phase == Phase::Booted
                && is_wanted
                && !is_trial_check_pending
                && !self.load_checks.is_pending(),
            is_stopped: phase == Phase::Stopped
                && (self.supervisor.is_cold() || !self.asterisk.is_viable()),
            is_blocked: !is_active && (self.supervisor.is_blocked() || !self.is_network_ready()),
            is_start_pending: !is_cold && matches!(phase, Phase::Stopped | Phase::StartRequested),
            is_unhealthy: self.health.assessment.status.level
                == pbx_crds::health::HealthLevel::Failure
                || self.serving.trial_fault().is_some(),
            has_no_sip,
            is_busy: self.switchover.is_busy()
                || self.shutdown.is_started()
                || self.graceful_stop.refuses_calls()
                || self.asterisk_config.is_reloading()
                || self.load_checks.is_asking_peers(),
            lacks_baseline: (is_cold || phase == Phase::Booted) && !self.has_baseline(),
            standbys_before: if has_no_sip {
                0
            } else {
                (0..own.0).filter(is_before).count() as u32
            },
        }
    }

    /// A cold standby runs Asterisk only to try files.
    fn stop_cold_standby(&mut self) {
        if self.supervisor.is_cold() {
            self.send(ToCore::StopStandby);
        }
    }

    fn apply_config_action(&mut self, action: Option<ConfigAction>) {
        match action {
            None => {}
            Some(ConfigAction::AllowStart) => {
                self.link_config(false);
                self.allow_asterisk_start();
            }
            Some(ConfigAction::StartTrial) => {
                self.link_config(false);
                self.serving.begin_trial();
                self.restart_standby();
            }
            Some(ConfigAction::EndBaseline) => self.stop_cold_standby(),
            Some(ConfigAction::Accept) => {
                tracing::info!("the new configuration passed its trial on this standby");
                self.load_checks.trust_config();
                self.announce_config();
                self.stop_cold_standby();
            }
            Some(ConfigAction::RollBack) => self.return_to_previous_config(),
            Some(ConfigAction::Interrupt) => {
                self.serving.forget_trial();
                self.return_to_previous_config();
            }
            Some(ConfigAction::Reload) => {
                self.link_config(true);
                self.reload();
            }
            Some(ConfigAction::UseAtNextStart) => {
                self.link_config(true);
            }
            Some(ConfigAction::Switchover { hash, can_wait }) => {
                let strategy = can_wait.then(|| match self.drain_blocker() {
                    None => SwitchoverStrategy::Drain,
                    Some(_) => SwitchoverStrategy::WhenIdle,
                });
                self.switch_over_for_config(hash, strategy);
            }
        }
    }

    /// Ends the Asterisk on trial. The supervisor starts the next one, unless this standby is cold or must stay stopped.
    fn return_to_previous_config(&mut self) {
        let is_active = self.active_epoch.is_some();
        self.link_config(is_active);
        if !is_active && self.supervisor.phase() != Phase::Stopped {
            self.send(ToCore::StopStandby);
        }
    }

    /// Restarts the standby's Asterisk with the linked configuration.
    pub(super) fn restart_standby(&mut self) {
        match self.supervisor.phase() {
            Phase::Stopped if self.supervisor.is_cold() => self.send(ToCore::StartStandby),
            // The supervisor starts Asterisk when that is allowed.
            Phase::Stopped => {}
            _ => self.send(ToCore::StopStandby),
        }
    }

    /// Announces the configuration that this standby runs successfully; the active and the other standbys wait for that. The active announces nothing.
    fn announce_config(&mut self) {
        let active = self.channels.view.borrow().active;
        let Some(active) = active.filter(|seat| *seat != self.config.settings.seat) else {
            return;
        };
        // A configuration with which Asterisk answers no SIP is not proven, however long it runs.
        let is_working = (self.supervisor.phase() == Phase::Booted || self.supervisor.is_cold())
            && self.serving.sip_readiness() != SipReadiness::NoSip
            && self.load_checks.is_config_trusted();
        let Some(config_hash) = self
            .asterisk_config
            .due_announcement(now(), active, is_working)
        else {
            return;
        };
        let message = ConfigVerified {
            node: self.config.node.clone(),
            config_hash,
        };
        let json = serde_json::to_vec(&message).expect("two strings serialize to JSON");
        for seat in self.other_seats() {
            self.send(ToCore::SendLedger(seat, vec![json.clone()]));
        }
    }
}

#[cfg(test)]
#[path = "reload_sample_tests.rs"]
mod sample_tests;
