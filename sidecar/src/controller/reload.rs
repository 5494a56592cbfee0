//! Applies a changed configuration: a standby tries it, and the active follows once a standby has proven it.
//! [`Configuration`](super::configuration::Configuration) decides each step.

use pbx_asterisk::addresses::Addresses;
use pbx_asterisk::config::ConfigError;
use pbx_asterisk::proof::Standing;
use pbx_asterisk::reload::{ReloadEnd, State};
use pbx_asterisk::supervisor::Phase;
use pbx_asterisk::{Configured, RELOAD_PATIENCE};
use pbx_core::{Cause, Seat};
use pbx_crds::switchover::SwitchoverStrategy;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_local;

use super::configuration::Order;
use super::{Done, Services, now};
use crate::daemon::ToCore;

/// A standby's announcement of the configuration that its Asterisk runs successfully.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct LivesWith {
    node: String,
    config_hash: String,
}

impl Services {
    /// The files have changed.
    pub(super) fn on_files(&mut self, built: Result<Configured, ConfigError>) {
        match built {
            Ok(built) => {
                let order = self.files.on_built(now(), built);
                self.heed(order);
            }
            Err(error) => {
                tracing::error!(reason = error.reason(), %error, "the changed configuration cannot be built: nothing is applied");
                self.files.on_unusable(&error);
            }
        }
    }

    /// Handles a peer's `LivesWith` message; returns false if `json` is something else.
    pub(super) fn on_told(&mut self, json: &[u8]) -> bool {
        let told = serde_json::from_slice::<LivesWith>(json);
        let Ok(told) = told else { return false };
        if self.checked.names.contains(&told.node) {
            self.files.on_told(now(), &told.node, &told.config_hash);
        }
        true
    }

    /// Runs the rollout step that is due.
    pub(super) fn tend_reload(&mut self) {
        self.tell_config();
        let state = self.reload_state();
        let order = self.files.on_tick(now(), state, self.serving.trial_fault());
        self.heed(order);
    }

    /// Asterisk has read its files again, or could not.
    pub(super) fn on_reloaded(&mut self, end: &ReloadEnd) {
        self.tell_reloading(false);
        self.end_reload_job(end.failure());
        self.prove_again();
        let is_serving = self.active_epoch.is_some() && self.pbx.booted().is_some();
        let order = self.files.on_read(end, is_serving);
        self.heed(order);
    }

    pub(super) fn reload(&mut self) {
        let Some(configured) = self.files.present().cloned() else {
            return;
        };
        let Some(booted) = self.pbx.booted().cloned() else {
            return;
        };
        self.files.on_reading();
        let before = self.files.answers_by(true).unwrap_or(&configured).clone();
        self.tell_reloading(true);
        let done = self.done.clone();
        spawn_local(async move {
            let reload = configured.reload_all(&before);
            let end = match tokio::time::timeout(RELOAD_PATIENCE, reload).await {
                Ok(ReloadEnd::Read) => {
                    let refused = configured.refused_trunks(&booted, &before).await;
                    refused.map_or(ReloadEnd::Read, ReloadEnd::Refused)
                }
                Ok(end) => end,
                Err(_) => ReloadEnd::Refused(format!("no answer within {RELOAD_PATIENCE:?}")),
            };
            let _ = done.send(Done::Reloaded(end)).await;
        });
    }

    /// Asterisk reads the present configuration from now on: as an active, or as a standby.
    fn link_files(&mut self, is_active: bool) {
        if let Some(configured) = self.files.present() {
            configured.link(is_active);
        }
        self.note_addresses();
    }

    /// The present configuration says which addresses Asterisk is bound to.
    pub(super) fn note_addresses(&mut self) {
        if let Some(configured) = self.files.present() {
            self.addresses = Addresses::of(&configured.snapshot.transports);
            self.send(ToCore::Addresses(self.addresses.clone()));
        }
    }

    fn reload_state(&self) -> State {
        let phase = self.supervisor.phase();
        let own = self.checked.settings.seat;
        let active = self.channels.view.borrow().active;
        let is_before = |seat: &u8| Some(Seat(*seat)) != active;
        let is_silent = self.serving.standing() == Standing::Silent;
        let is_asked = self.files.on_trial().is_some() && self.serving.awaits_evidence();
        State {
            is_active: self.active_epoch.is_some(),
            is_booted: phase == Phase::Booted && !is_asked,
            is_stopped: phase == Phase::Held
                && (self.supervisor.is_cold() || !self.pbx.is_viable()),
            is_sick: self.health.assessment.status.level == pbx_crds::health::HealthLevel::Failure
                || self.serving.trial_fault().is_some(),
            is_silent,
            is_busy: self.mover.is_busy() || self.ending.is_begun() || self.files.is_reading(),
            standbys_before: if is_silent {
                0
            } else {
                (0..own.0).filter(is_before).count() as u32
            },
        }
    }

    fn heed(&mut self, order: Option<Order>) {
        match order {
            None => {}
            Some(Order::Begin) => {
                self.link_files(false);
                self.allow_asterisk();
            }
            Some(Order::Try) => {
                self.link_files(false);
                self.serving.begin_trial();
                self.restart_standby();
            }
            Some(Order::Keep) => {
                tracing::info!("this standby lives with the new configuration");
                self.tell_config();
                if self.supervisor.is_cold() {
                    self.send(ToCore::StopSlack);
                }
            }
            Some(Order::GoBack) => {
                let is_active = self.active_epoch.is_some();
                self.link_files(is_active);
                if !is_active {
                    self.restart_standby();
                }
            }
            Some(Order::Read) => {
                self.link_files(true);
                self.reload();
            }
            Some(Order::Take) => {
                self.link_files(true);
            }
            Some(Order::Move { hash, can_wait }) => {
                let strategy = can_wait.then(|| match self.drain_obstacle() {
                    None => SwitchoverStrategy::Drain,
                    Some(_) => SwitchoverStrategy::WhenIdle,
                });
                let who = format!("configuration {hash}");
                // A refused switchover is retried later.
                let _ = self.begin_switchover(None, strategy, Cause::Switchover, &who);
            }
        }
    }

    /// Restarts the standby's Asterisk with the linked configuration.
    fn restart_standby(&mut self) {
        match self.supervisor.phase() {
            Phase::Held if self.supervisor.is_cold() => self.send(ToCore::StartSlack),
            // The supervisor starts Asterisk when that is allowed.
            Phase::Held => {}
            _ => self.send(ToCore::StopSlack),
        }
    }

    /// Announces the configuration that this standby runs successfully; the active and the other standbys wait for that. The active announces nothing.
    fn tell_config(&mut self) {
        let active = self.channels.view.borrow().active;
        let Some(active) = active.filter(|seat| *seat != self.checked.settings.seat) else {
            return;
        };
        // A configuration with which Asterisk answers no SIP is not proven, however long it runs.
        let lives = (self.supervisor.phase() == Phase::Booted || self.supervisor.is_cold())
            && self.serving.standing() != Standing::Silent;
        let Some(config_hash) = self.files.word(now(), active, lives) else {
            return;
        };
        let told = LivesWith {
            node: self.checked.node.clone(),
            config_hash,
        };
        let json = serde_json::to_vec(&told).expect("two texts are JSON");
        for seat in self.other_seats() {
            self.send(ToCore::SendLedger(seat, vec![json.clone()]));
        }
    }
}

#[cfg(test)]
#[path = "reload_sample_tests.rs"]
mod sample_tests;
