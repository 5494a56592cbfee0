//! Applies a changed configuration: a standby tries it, and the active follows once a standby has proven it.
//! [`ConfigState`](super::state::ConfigState) decides each step.

use pbx_asterisk::config_change::{ChangeInputs, ReloadOutcome, RunEnd};
use pbx_asterisk::sip_readiness::SipReadiness;
use pbx_asterisk::supervisor::Phase;
use pbx_asterisk::{BootedAsterisk, BuiltConfig, config_watch, trial};
use pbx_asterisk_config::{ConfigError, Snapshot};
use pbx_core::Seat;
use pbx_crds::error_chain::chain;
use pbx_planner::Wish;
use pbx_planner::objection::Objection;
use pbx_planner::rule::Trigger;

use super::load_checks::{Load, LoadEvent};
use super::state::ConfigAction;
use super::{ConfigurationEvent, last_good};
use crate::controller::asterisk::database::DatabaseEvent;
use crate::controller::asterisk::serving;
use crate::controller::peer_message::PeerMessage;
use crate::controller::{Controller, TaskEvent, now};

impl Controller {
    /// The files have changed.
    pub(super) fn on_config_built(&mut self, built: Result<BuiltConfig, ConfigError>) {
        match built {
            Ok(built) => {
                let action = self.asterisk.config.on_built(now(), built);
                self.apply_config_action(action);
            }
            Err(error) => {
                tracing::error!(reason = error.reason(), %error, "the changed configuration cannot be built: nothing is applied");
                self.asterisk.config.on_build_failed(&error);
            }
        }
    }

    /// Runs the step of a change that is due.
    pub(crate) fn tick_config_change(&mut self) {
        if self.update_service_ports() {
            self.on_config_built(pbx_asterisk::configure(
                &self.context.config.asterisk_settings(),
            ));
        }
        self.asterisk
            .load_checks
            .tick_first_config(&self.context, &self.asterisk.config);
        self.asterisk
            .load_checks
            .announce_awaited_config(&self.context, &self.asterisk.config);
        self.announce_config();
        let state = self.change_inputs();
        let action = self
            .asterisk
            .config
            .on_tick(now(), state, self.serving.trial_fault());
        self.apply_config_action(action);
    }

    /// Returns whether the user's files are to be judged again. With a floating address, phones reach any port.
    fn update_service_ports(&mut self) -> bool {
        let ports = self
            .traffic
            .endpoints
            .target_ports()
            .filter(|_| self.context.config.vip_plan.is_none());
        self.asterisk.config.set_service_ports(ports)
    }

    /// Asterisk has ended. A trial that ends with it puts the previous files back at once, before the next Asterisk is started.
    pub(crate) fn on_run_ended(&mut self, end: RunEnd) {
        self.asterisk.config.on_exited(end);
        if self.asterisk.config.is_on_trial() {
            self.tick_config_change();
        }
    }

    /// Asterisk has read its files again, or could not.
    pub(super) fn on_reloaded(&mut self, outcome: &ReloadOutcome) {
        self.jobs.end_reload(outcome.failure());
        serving::recheck_readiness(&self.context, &self.asterisk);
        // A standby that found another reload under way has read nothing either.
        let is_serving = (self.context.is_active() || *outcome == ReloadOutcome::Busy)
            && self.asterisk.booted().is_some();
        let action = self.asterisk.config.on_reload_finished(outcome, is_serving);
        self.apply_config_action(action);
    }

    pub(crate) fn reload(&mut self) {
        let Some(built_config) = self.asterisk.config.current().cloned() else {
            return;
        };
        let Some(booted) = self.asterisk.booted().cloned() else {
            return;
        };
        self.asterisk.config.on_reload_started();
        let before = self
            .asterisk
            .config
            .effective(true)
            .unwrap_or(&built_config)
            .clone();
        let check =
            self.asterisk
                .load_checks
                .check_reload(&self.context, &booted, &before, &built_config);
        self.context.spawn(async move {
            let outcome = match built_config.reload_all(&before).await {
                None => {
                    check(false).await;
                    ReloadOutcome::Read
                }
                Some(ReloadOutcome::Read) => {
                    let new_errors = check(true).await;
                    let refused = built_config.refused_trunks(&booted, &before).await;
                    // A standby has judged all other errors.
                    let refused = refused.and_then(|fault| {
                        trial::refusal(&built_config.snapshot, &new_errors, Some(fault))
                    });
                    refused.map_or(ReloadOutcome::Read, ReloadOutcome::Refused)
                }
                Some(outcome) => outcome,
            };
            TaskEvent::Configuration(ConfigurationEvent::Reloaded(outcome))
        });
    }

    fn change_inputs(&self) -> ChangeInputs {
        let phase = self.asterisk.supervisor.phase();
        let own = self.context.config.settings.seat;
        let active = self.context.view().active;
        let is_before = |seat: &u8| Some(Seat(*seat)) != active;
        let has_no_sip = self.serving.sip_readiness() == SipReadiness::NoSip;
        let is_trial_check_pending =
            self.asterisk.config.on_trial().is_some() && self.serving.is_trial_check_pending();
        let (is_active, is_cold) = (self.context.is_active(), self.asterisk.supervisor.is_cold());
        // A cold standby's Asterisk is being stopped after a trial.
        let is_wanted = is_active || !is_cold || self.asterisk.config.is_on_trial();
        let config = &self.asterisk.config;
        ChangeInputs {
            is_active,
            is_booted: phase == Phase::Booted
                && is_wanted
                && !is_trial_check_pending
                && !self.asterisk.load_checks.is_pending(),
            is_stopped: phase == Phase::Stopped
                && (self.asterisk.supervisor.is_cold() || self.asterisk.fails_to_start()),
            is_blocked: !is_active
                && (self.asterisk.supervisor.is_blocked() || !self.traffic.vips.is_ready()),
            is_start_pending: !is_cold && matches!(phase, Phase::Stopped | Phase::StartRequested),
            is_unhealthy: self.health.assessment().status.level
                == pbx_crds::health::HealthLevel::Failure
                || self.serving.trial_fault().is_some(),
            has_no_sip,
            is_busy: self.switchover.is_moving()
                || self.shutdown.is_started()
                || self.asterisk.graceful_stop.refuses_calls()
                || self.asterisk.config.is_reloading()
                || self.asterisk.load_checks.is_asking_peers()
                || is_active
                    && !config.has_nothing_to_apply()
                    && config
                        .current()
                        .is_some_and(|it| it.snapshot.has_recent_save()),
            lacks_baseline: (is_cold || phase == Phase::Booted)
                && !self
                    .asterisk
                    .load_checks
                    .has_baseline(&self.asterisk.config),
            standbys_before: if has_no_sip {
                0
            } else {
                (0..own.0).filter(is_before).count() as u32
            },
        }
    }

    fn apply_config_action(&mut self, action: Option<ConfigAction>) {
        match action {
            None => {}
            Some(ConfigAction::AllowStart) => {
                self.asterisk.link_config(&self.context, false);
                self.asterisk.allow_start(&self.traffic.vips);
            }
            Some(ConfigAction::StartTrial) => {
                self.asterisk.link_config(&self.context, false);
                self.serving.begin_trial();
                self.asterisk.restart_standby(&self.context);
            }
            Some(ConfigAction::EndBaseline) => self.asterisk.stop_cold_standby(&self.context),
            Some(ConfigAction::Accept) => {
                tracing::info!("the new configuration passed its trial on this standby");
                self.asterisk.load_checks.trust_config();
                self.announce_config();
                self.asterisk.stop_cold_standby(&self.context);
            }
            Some(ConfigAction::RollBack) => {
                // No further boot would replace what the trial has found.
                if self.asterisk.supervisor.is_cold() {
                    self.serving.forget_trial();
                }
                self.asterisk.return_to_previous_config(&self.context);
            }
            Some(ConfigAction::Interrupt) => {
                self.serving.forget_trial();
                self.asterisk.return_to_previous_config(&self.context);
            }
            Some(ConfigAction::Reload) => {
                self.asterisk
                    .link_config(&self.context, self.context.is_active());
                self.reload();
            }
            Some(ConfigAction::ReloadPart) => drop(self.reload_part()),
            Some(ConfigAction::UseAtNextStart) => {
                self.asterisk.link_config(&self.context, true);
            }
            Some(ConfigAction::Switchover { hash, what }) => {
                let objection = self.plan(&Wish::of(Trigger::ChangedFiles)).objection;
                let may_wait_long = objection
                    .as_ref()
                    .is_some_and(|it| *it == Objection::Busy || it.awaited_node().is_some());
                let is_reloading = may_wait_long && self.reload_part();
                if !is_reloading && objection != Some(Objection::Busy) {
                    self.switch_over_for_config(hash, what);
                }
            }
        }
    }

    /// A busy PBX may never be idle, and other changes must not wait behind one that needs a restart. Returns whether there are any.
    pub(crate) fn reload_part(&mut self) -> bool {
        let settings = self.context.config.asterisk_settings();
        let has_changes = self
            .asterisk
            .config
            .apply_part(|new, running| new.without_restart(running, &settings));
        if has_changes {
            tracing::info!("reloading Asterisk with all changes that need no restart");
            self.apply_config_action(Some(ConfigAction::Reload));
            self.on_config_built(pbx_asterisk::configure(&settings));
        }
        self.rebuild_if_gone();
        has_changes
    }

    /// Any snapshot that is written takes the room of the user's newest files, also one that is then of no use.
    fn rebuild_if_gone(&mut self) {
        if self.asterisk.config.is_candidate_gone() {
            let settings = self.context.config.asterisk_settings();
            self.on_config_built(pbx_asterisk::configure(&settings));
        }
    }

    /// Announces the configuration that this standby runs successfully; the active and the other standbys wait for that. The active announces nothing.
    fn announce_config(&mut self) {
        let active = self.context.view().active;
        let Some(active) = active.filter(|seat| *seat != self.context.config.settings.seat) else {
            return;
        };
        // A configuration with which Asterisk answers no SIP is not proven, however long it runs.
        let is_working = (self.asterisk.supervisor.phase() == Phase::Booted
            || self.asterisk.supervisor.is_cold())
            && self.serving.sip_readiness() != SipReadiness::NoSip
            && self.asterisk.load_checks.is_config_trusted();
        let Some(config_hash) = self
            .asterisk
            .config
            .due_announcement(now(), active, is_working)
        else {
            return;
        };
        let node = self.context.config.node.clone();
        self.context
            .send_to_peers(&PeerMessage::ConfigVerified { node, config_hash });
    }

    /// Builds the first configuration. Called once the guard is connected: in a pod, the image's defaults are copied before the guard's container starts.
    pub(crate) fn configure(&mut self, is_running: bool) {
        if self.asterisk.last_good.is_fetching() {
            return;
        }
        let settings = self.context.config.asterisk_settings();
        self.update_service_ports();
        self.asterisk
            .config
            .on_files_read(config_watch::digests(&settings));
        let built = pbx_asterisk::configure(&settings);
        if is_running
            && let Some(verified) = pbx_asterisk::load_other_verified(
                &self.context.config.file.asterisk,
                built.as_ref().ok(),
            )
        {
            return self.resume_config(verified, built);
        }
        // Files without SIP may be a change that the other nodes have refused.
        let is_beyond_doubt = |snapshot: &Snapshot| {
            let has_sip = snapshot
                .listeners
                .has_own_sip(self.asterisk.config.service_ports());
            snapshot.invalid_files.is_empty()
                && (has_sip || is_running || snapshot.may_cut_off_phones)
        };
        match built {
            Ok(built_config) if is_beyond_doubt(&built_config.snapshot) => {
                let snapshot = &built_config.snapshot;
                if !is_running
                    && let Some(good) =
                        last_good::before_untried_files(&self.context.config, snapshot)
                {
                    return self.begin_with_last_good(good);
                }
                if is_running && snapshot.has_values() && snapshot.is_other_standby_linked() {
                    // Asterisk never worked with its files, perhaps because of a value that has now been corrected.
                    self.asterisk.stop_outdated(&self.context);
                }
                self.asterisk.set_initial_config(
                    &self.context,
                    &self.traffic.vips,
                    built_config,
                    None,
                );
            }
            Ok(invalid) => self.asterisk.last_good.fetch(&self.context, Some(invalid)),
            Err(error) => {
                tracing::error!(
                    reason = error.reason(),
                    error = %chain(&error),
                    "Asterisk's configuration cannot be built"
                );
                self.asterisk.config.on_build_failed(&error);
                self.asterisk.last_good.fetch(&self.context, None);
            }
        }
    }

    /// The user's files get their trial against it.
    fn begin_with_last_good(&mut self, good: BuiltConfig) {
        tracing::info!(
            hash = good.snapshot.hash,
            "the files have changed since they last worked: Asterisk starts with the last good ones"
        );
        good.link(false);
        self.asterisk.load_checks.trust_config();
        self.asterisk
            .set_initial_config(&self.context, &self.traffic.vips, good, None);
        self.on_config_built(pbx_asterisk::configure(
            &self.context.config.asterisk_settings(),
        ));
    }

    /// Goes on with the configuration of the running Asterisk. Changed files and changed values get their trial.
    fn resume_config(&mut self, running: BuiltConfig, mut built: Result<BuiltConfig, ConfigError>) {
        let settings = self.context.config.asterisk_settings();
        let is_usable =
            |built: &BuiltConfig| built.snapshot.newly_invalid(&running.snapshot).is_none();
        let are_files_usable = built.as_ref().is_ok_and(is_usable);
        let rebuilt = running.with_values_of(&settings);
        if rebuilt.is_some() && are_files_usable {
            // Built again, since a snapshot that was not in use has made room for the other.
            built = pbx_asterisk::configure(&settings);
        }
        let (running, with_new_values) = match rebuilt {
            Some(same) if same.snapshot.path == running.snapshot.path => (same, None),
            other => (running, other),
        };
        self.asterisk.load_checks.trust_config();
        self.asterisk
            .set_initial_config(&self.context, &self.traffic.vips, running, None);
        self.on_config_built(built);
        if let Some(with_new_values) = with_new_values.filter(|_| !are_files_usable) {
            self.asterisk.config.on_new_values(now(), with_new_values);
        }
    }

    pub(super) fn on_load_event(&mut self, event: LoadEvent) {
        match event {
            LoadEvent::Started(booted, load) => {
                if !self.asterisk.is_running(&booted) {
                    return;
                }
                self.complete_load(&load);
                let previous = self.asterisk.config.previous();
                if self.asterisk.load_checks.on_started(load, previous) {
                    self.serving
                        .check_trial(&self.context, &self.asterisk.config, &booted);
                }
            }
            LoadEvent::Reloaded(load) => {
                self.complete_load(&load);
                self.asterisk
                    .load_checks
                    .insert(load, self.asterisk.config.previous());
            }
            LoadEvent::HostsResolved => self.asterisk.load_checks.forget_unresolved_hosts(),
            LoadEvent::OfPeers(config) => {
                self.on_config_of_peers(config.map(|config| *config));
                self.rebuild_if_gone();
            }
        }
    }

    pub(crate) fn on_database_event(&mut self, event: &DatabaseEvent) {
        self.asterisk.database.on_event(event);
        // Modules that had declined may run now.
        if matches!(event, DatabaseEvent::ReadAgain) {
            serving::recheck_readiness(&self.context, &self.asterisk);
        }
    }

    /// Has Asterisk get later what DNS or a database did not give it at this start or reload.
    fn complete_load(&mut self, load: &Load) {
        let asterisk = &mut self.asterisk;
        asterisk
            .load_checks
            .resolve_hosts(&self.context, &asterisk.config, load);
        if let Some(config) = asterisk.config.current().filter(|_| load.lacks_database()) {
            asterisk.database.read_again(&self.context, config.clone());
        }
    }

    /// Gives the verdict on the files on trial. `fault` is what the Asterisk `booted` lacks of them.
    pub(crate) fn on_trial_checked(&mut self, booted: &BootedAsterisk, fault: Option<String>) {
        let on_trial = self.asterisk.config.on_trial();
        let Some((before, config)) = on_trial.filter(|_| self.asterisk.is_running(booted)) else {
            return;
        };
        let new_errors = self.asterisk.load_checks.new_errors(before, config);
        let refusal = trial::refusal(&config.snapshot, &new_errors.unwrap_or_default(), fault);
        self.serving.on_trial_checked(refusal);
    }

    fn on_config_of_peers(&mut self, earlier: Option<BuiltConfig>) {
        let Some(pause) = self.asterisk.load_checks.next_pause() else {
            return;
        };
        let Some((earlier, own)) = earlier.zip(self.asterisk.config.settled()) else {
            return self.asterisk.load_checks.ask_peers(&self.context, pause);
        };
        let hash = &earlier.snapshot.hash;
        if own.snapshot.hash != *hash && !self.context.is_active() {
            tracing::info!(
                hash,
                "the other nodes run another configuration: this node's own gets a trial"
            );
            self.asterisk.config.begin(earlier, None);
            self.asterisk.link_config(&self.context, false);
            if !self.asterisk.supervisor.is_cold() {
                self.asterisk.restart_standby(&self.context);
            }
        }
        self.asterisk.load_checks.trust_config();
        // Built again, since a snapshot that was not in use has made room for the peer's.
        self.on_config_built(pbx_asterisk::configure(
            &self.context.config.asterisk_settings(),
        ));
    }
}
