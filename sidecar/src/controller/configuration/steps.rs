//! Tells the state machine of a change ([`pbx_asterisk::change`]) the facts, and carries out its steps.

use std::time::Duration;

use pbx_asterisk::change::{Action, Asterisk, Facts, Health, Role, RunEnd, Scope};
use pbx_asterisk::reloads::ReloadOutcome;
use pbx_asterisk::sip_readiness::SipReadiness;
use pbx_asterisk::supervisor::Phase;
use pbx_asterisk::{BootedAsterisk, BuiltConfig, trial};
use pbx_core::{BootTime, Seat};
use pbx_crds::Reason;
use pbx_crds::health::HealthLevel;
use pbx_planner::Wish;
use pbx_planner::objection::Objection;
use pbx_planner::rule::Trigger;

use super::load_checks::{Load, LoadEvent};
use super::snapshots::{Answer, Job};
use super::{ConfigurationEvent, served_certificates};
use crate::controller::asterisk::database::DatabaseEvent;
use crate::controller::asterisk::serving;
use crate::controller::moves::call_survey::CallSurvey;
use crate::controller::moves::switchover_tasks::wish_for_config;
use crate::controller::peer_message::PeerMessage;
use crate::controller::{Controller, TaskEvent, now};
use crate::daemon::ToCore;

impl Controller {
    /// Runs the steps of a change that are due.
    pub(crate) fn tick_config_change(&mut self) {
        // With a floating address, phones reach any port.
        let ports = (self.traffic.endpoints.target_ports())
            .filter(|_| self.context.config.vip_plan.is_none());
        let asterisk = &mut self.asterisk;
        let refusal = asterisk.config.refusal().map(|it| it.reason.clone());
        // They may have been refused for the former ports.
        if asterisk.files.set_service_ports(ports) && refusal == Some(Reason::ConfigRejected) {
            asterisk.config.on_files_changed(now());
        }
        let active = self.context.view().active;
        let active = active.and_then(|seat| self.context.peer(seat.0.into()));
        let active_hash = active.and_then(|it| it.config_hash);
        loop {
            let fault = self.serving.trial_fault().map(str::to_owned);
            let facts = self.change_facts(fault.as_deref(), active_hash.as_deref());
            match self.asterisk.config.on_tick(now(), &facts) {
                Some(action) => self.take_step(action),
                None => break,
            }
        }
        if self.asterisk.config.has_nothing_to_apply(now()) {
            self.asterisk.files.on_judged();
        }
    }

    fn change_facts<'a>(&self, fault: Option<&'a str>, active_hash: Option<&'a str>) -> Facts<'a> {
        let (asterisk, config) = (&self.asterisk, &self.asterisk.config);
        let (is_active, is_cold) = (self.context.is_active(), asterisk.supervisor.is_cold());
        let (own, active) = (
            self.context.config.settings.seat,
            self.context.view().active,
        );
        let is_unchecked = asterisk.load_checks.is_pending()
            || config.on_trial().is_some() && self.serving.is_trial_check_pending();
        // A cold standby's Asterisk is being stopped after a trial.
        let is_wanted = is_active || !is_cold || config.is_trying();
        let has_recent_save = || {
            config
                .current()
                .is_some_and(|it| it.snapshot.has_recent_save())
        };
        let assessment = self.health.assessment();
        Facts {
            role: if is_active {
                Role::Active
            } else {
                Role::Standby {
                    active: active.filter(|seat| *seat != own),
                    standbys_before: (0..own.0).filter(|it| Some(Seat(*it)) != active).count()
                        as u32,
                }
            },
            active_hash,
            asterisk: match asterisk.supervisor.phase() {
                Phase::Stopped if is_cold || asterisk.fails_to_start() => Asterisk::Off,
                Phase::Stopped => Asterisk::Due,
                Phase::Booted if !is_unchecked && is_wanted => Asterisk::Booted,
                _ => Asterisk::Changing,
            },
            is_cold,
            is_blocked: !is_active
                && (asterisk.supervisor.is_blocked() || !self.traffic.vips.is_ready()),
            is_busy: self.switchover.is_moving()
                || self.shutdown.is_started()
                || asterisk.graceful_stop.refuses_calls()
                || is_active && config.has_edit() && has_recent_save(),
            has_no_sip: self.serving.sip_readiness() == SipReadiness::NoSip,
            load: asterisk.load_checks.of_current(config),
            health: if assessment.status.level == HealthLevel::Failure {
                Health::Failed
            } else if assessment.is_proven {
                Health::Proven
            } else {
                Health::Unproven
            },
            fault,
        }
    }

    fn take_step(&mut self, action: Action<BuiltConfig>) {
        let (context, asterisk) = (&self.context, &mut self.asterisk);
        match action {
            Action::Build(order) => asterisk.files.order(Job {
                order,
                held: asterisk.config.held().cloned().collect(),
                service_ports: asterisk.files.service_ports().map(<[_]>::to_vec),
                is_asterisk_running: asterisk.supervisor.phase() != Phase::Stopped,
            }),
            Action::Withdraw(asked_at) => {
                let condition = self.condition();
                self.published.forget_condition();
                self.context.send(ToCore::Withdraw(condition, asked_at));
            }
            Action::Try => {
                asterisk.link_config(context, false);
                self.serving.begin_trial();
                asterisk.restart_standby(context);
            }
            Action::EndTry => asterisk.stop_cold_standby(context),
            Action::Stop => asterisk.stop_outdated_standby(context),
            Action::GoBack => {
                self.serving.forget_trial();
                asterisk.forget_failed_starts();
                asterisk.link_config(context, context.is_active());
            }
            Action::Link => asterisk.link_config(context, true),
            Action::Reload(scope) => self.reload(scope),
            Action::Survey {
                successor_with,
                waited,
            } => self.survey_for_renewal(successor_with.as_deref(), waited),
            Action::Switchover { hash, what } => {
                let objection = self.plan(&Wish::of(Trigger::ChangedFiles)).objection;
                let is_busy = objection == Some(Objection::Busy);
                if is_busy || objection.is_some_and(|it| it.awaited_node().is_some()) {
                    self.asterisk.config.on_move_waiting();
                }
                if !is_busy {
                    self.switch_over_for_config(hash, what);
                }
            }
            Action::Escape(hash) => {
                asterisk.link_config(context, true);
                let wish = Wish {
                    trigger: Trigger::HungReload,
                    ..wish_for_config(context, &asterisk.config, &hash)
                };
                if let (request, None) = self.plan_request(wish, "a reload that hangs") {
                    self.begin_planned(request);
                }
            }
            Action::Announce(config_hash) => {
                let node = context.config.node.clone();
                context.send_to_peers(&PeerMessage::ConfigVerified { node, config_hash });
            }
            Action::Await(awaited_config) => {
                context.send_to_peers(&PeerMessage::ConfigAwaited { awaited_config });
            }
        }
    }

    pub(super) fn on_built(&mut self, Answer { built, read }: Answer) {
        if let Some((digests, version)) = read {
            self.managed_version.on_built(version);
            self.asterisk.files.on_read(digests);
        }
        let is_first = self.asterisk.config.current().is_none();
        if let Some(action) = self.asterisk.config.on_built(now(), built) {
            self.take_step(action);
        }
        if is_first {
            let (context, asterisk) = (&self.context, &mut self.asterisk);
            asterisk.on_first_config(context, &self.traffic.vips);
            // A restarted sidecar can have its role back sooner than its configuration.
            if context.is_active() {
                asterisk.enable_trunks(context, &self.traffic.wait);
            }
        }
    }

    pub(crate) fn on_withdrawn(&mut self, asked_at: BootTime, is_in_time: bool) {
        (self.asterisk.config).on_withdrawn(now(), asked_at, is_in_time);
    }

    /// Asterisk has ended. A trial that ends with it puts the previous files back at once, before the next Asterisk is started.
    pub(crate) fn on_run_ended(&mut self, end: RunEnd) {
        self.asterisk.config.on_exited(end);
        if self.asterisk.config.is_on_trial() {
            self.tick_config_change();
        }
    }

    fn reload(&mut self, scope: Scope<BuiltConfig>) {
        let (context, asterisk) = (&self.context, &mut self.asterisk);
        // An active whose trunks wait for the traffic has the standby's copy.
        if !asterisk
            .config
            .current()
            .is_some_and(|it| it.snapshot.is_linked())
        {
            asterisk.link_config(context, context.is_active());
        }
        let reloaded = |outcome| TaskEvent::Configuration(ConfigurationEvent::Reloaded(outcome));
        let (Some(config), Some(booted)) = (
            asterisk.config.current().cloned(),
            asterisk.booted().cloned(),
        ) else {
            context.spawn(std::future::ready(reloaded(ReloadOutcome::AsteriskEnded)));
            return;
        };
        let before = match &scope {
            Scope::All => config.clone(),
            Scope::ChangedSince(before) | Scope::RenewedSince(before) => before.clone(),
        };
        let check = (asterisk.load_checks).check_reload(context, &booted, &before, &config);
        let reload = async move {
            let modules = match scope {
                Scope::All => config.reload_since(None).await?,
                Scope::ChangedSince(_) => config.reload_since(Some(&before)).await?,
                Scope::RenewedSince(_) => {
                    let modules = config.renew_since(&before).await?;
                    let served = served_certificates::check(&config.snapshot).await;
                    served.map_err(ReloadOutcome::Refused)?;
                    modules
                }
            };
            let new_errors = check(modules).await;
            // A standby has judged all other errors.
            let refused = config.refused_trunks(&booted, &before).await;
            let refused = refused
                .and_then(|fault| trial::refusal(&config.snapshot, &new_errors, Some(fault)));
            refused.map_or(Ok(()), |why| Err(ReloadOutcome::Refused(why)))
        };
        context.spawn(async move { reloaded(reload.await.err().unwrap_or(ReloadOutcome::Read)) });
    }

    /// Asterisk has read its files again, or could not.
    pub(super) fn on_reloaded(&mut self, outcome: &ReloadOutcome) {
        self.jobs.end_reload(outcome.failure());
        serving::recheck_readiness(&self.context, &self.asterisk);
        let is_serving = self.context.is_active() && self.asterisk.booted().is_some();
        if let Some(action) = self.asterisk.config.on_reloaded(outcome, is_serving) {
            self.take_step(action);
        }
    }

    /// A hang moves the role. So a renewal waits as a move for changed files would, and no longer.
    fn survey_for_renewal(&mut self, successor_with: Option<&str>, waited: Duration) {
        let (context, asterisk) = (&self.context, &self.asterisk);
        if let Some(hash) = successor_with {
            let wish = wish_for_config(context, &asterisk.config, hash);
            if wish.among.is_empty() || self.plan(&wish).objection.is_some() {
                return;
            }
        }
        let is_overdue = waited >= self.settings.live().switchover.timeout.get();
        let (survey, recovers_calls) = (
            CallSurvey::take(context, asterisk),
            context.config.file.calls.recover,
        );
        context.spawn(async move {
            let is_spared = |it: CallSurvey| it.would_outlast_a_crash(recovers_calls);
            let is_right = is_overdue || survey.await.is_some_and(is_spared);
            TaskEvent::Configuration(ConfigurationEvent::RenewalSurveyed(is_right))
        });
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
}
