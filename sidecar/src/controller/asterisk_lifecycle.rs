//! Manages Asterisk's configuration, boot, trunks and graceful shutdown.

use std::time::Duration;

use pbx_asterisk::bind_addresses::ADDRESS_POLL_INTERVAL;
use pbx_asterisk::config::ConfigError;
use pbx_asterisk::faults::Fault;
use pbx_asterisk::flush::{self, Commit};
use pbx_asterisk::rollout::RunEnd;
use pbx_asterisk::supervisor::SupervisorAction;
use pbx_asterisk::{BootedAsterisk, BuiltConfig};
use pbx_core::BootTime;
use pbx_crds::asterisk_exit::AsteriskExit;
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use pbx_driver::GuardNote;
use pbx_guard::protocol::ExitKind;
use rustix::process::Signal;
use tokio::task::{AbortHandle, spawn_local};

use super::shutdown::DeliveryConditions;
use super::{Controller, TaskEvent, now};
use crate::daemon::ToCore;

/// From this many quick exits in a row, a crash loop is reported.
const CRASH_LOOP_EXITS: u32 = 3;
/// Deleting a pod loads kubelet, the API server and kube-proxy. The move needs all three and is not urgent, so it waits until most of that work is done.
const POD_DELETION_DELAY: Duration = Duration::from_millis(500);

/// The controller's view of the Asterisk process, and its tasks that talk to it.
#[derive(Default)]
pub(super) struct AsteriskLifecycle {
    booted: Option<BootedAsterisk>,
    boot_task: Option<AbortHandle>,
    was_booted: bool,
    /// Set during a crash loop.
    crash_loop: Option<Problem>,
    /// Registers the trunks again after an abandoned move.
    trunks_task: Option<AbortHandle>,
    /// This sidecar took over a serving Asterisk. The previous sidecar may have unregistered the trunks for a move and died before making it.
    may_lack_trunks: bool,
}

impl AsteriskLifecycle {
    /// The running Asterisk, once it is fully booted.
    pub(super) fn booted(&self) -> Option<&BootedAsterisk> {
        self.booted.as_ref()
    }

    /// The problem to report during a crash loop.
    pub(super) fn crash_loop(&self) -> Option<&Problem> {
        self.crash_loop.as_ref()
    }

    /// Whether Asterisk has fully booted here at least once and is not in a crash loop.
    pub(super) fn is_viable(&self) -> bool {
        self.was_booted && self.crash_loop.is_none()
    }

    /// Asterisk is fully booted.
    pub(super) fn on_booted(&mut self, booted: BootedAsterisk) {
        self.booted = Some(booted);
        self.was_booted = true;
        self.crash_loop = None;
    }

    /// `resumes`: this sidecar took over an Asterisk that was already serving.
    pub(super) fn on_active(&mut self, resumes: bool) {
        self.may_lack_trunks = resumes;
    }

    /// `quick_exits` counts Asterisk's consecutive exits within seconds of a start.
    fn on_exited(&mut self, node: &str, quick_exits: u32, exit: Option<&AsteriskExit>) {
        let exit = exit.filter(|_| quick_exits >= CRASH_LOOP_EXITS);
        self.crash_loop = exit.map(|exit| Problem {
            reason: "AsteriskCrashLoop".into(),
            message: format!("Asterisk on {node} ended {quick_exits} times within seconds of its start (see its log), last with: {exit}"),
        });
    }

    /// Forgets the running Asterisk and stops waiting for its boot.
    fn clear_boot(&mut self) {
        self.booted = None;
        if let Some(task) = self.boot_task.take() {
            task.abort();
        }
    }

    /// Stops registering trunks, as when a move begins.
    fn abort_trunks_task(&mut self) {
        if let Some(task) = self.trunks_task.take() {
            task.abort();
        }
    }
}

impl Controller {
    /// Builds the first configuration. Called once the guard is connected: in a pod, the image's defaults are copied before the guard's container starts.
    fn configure(&mut self, is_running: bool) {
        if self.channels.last_good.is_fetching() {
            return;
        }
        let built = pbx_asterisk::configure(&self.config.asterisk_settings());
        if is_running
            && let Some(verified) =
                pbx_asterisk::load_other_verified(&self.config.file.asterisk, built.as_ref().ok())
        {
            return self.resume_config(verified, built);
        }
        match built {
            Ok(built_config) if built_config.snapshot.invalid_files.is_empty() => {
                let snapshot = &built_config.snapshot;
                if is_running && snapshot.has_values() && snapshot.is_other_standby_linked() {
                    // Asterisk never worked with its files, perhaps because of a value that has now been corrected.
                    self.send(ToCore::StopStandby);
                }
                self.set_initial_config(built_config, None);
            }
            Ok(invalid) => self.fetch_last_good(Some(invalid)),
            Err(error) => {
                tracing::error!(
                    reason = error.reason(),
                    error = %chain(&error),
                    "Asterisk's configuration cannot be built"
                );
                self.asterisk_config.on_build_failed(&error);
                self.fetch_last_good(None);
            }
        }
    }

    /// Goes on with the configuration of the running Asterisk. Changed files and changed values get their trial.
    fn resume_config(&mut self, running: BuiltConfig, mut built: Result<BuiltConfig, ConfigError>) {
        let settings = self.config.asterisk_settings();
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
        self.load_checks.trust_config();
        self.set_initial_config(running, None);
        self.on_config_built(built);
        if let Some(with_new_values) = with_new_values.filter(|_| !are_files_usable) {
            self.asterisk_config.on_new_values(now(), with_new_values);
        }
    }

    /// Sets the configuration that Asterisk starts with; a restarted sidecar leaves the existing link unchanged. If the configuration is a fallback,
    /// `problem` says what is wrong with the user's files.
    pub(super) fn set_initial_config(
        &mut self,
        built_config: BuiltConfig,
        problem: Option<Problem>,
    ) {
        if !built_config.is_linked() {
            built_config.link(false);
        }
        self.asterisk_config.begin(built_config, problem);
        self.update_bind_addresses();
        self.allow_asterisk_start();
    }

    /// Lets Asterisk start once its configuration and the floating addresses are ready.
    pub(super) fn allow_asterisk_start(&mut self) {
        if self.asterisk_config.current().is_some() && self.is_network_ready() {
            self.supervisor.on_config();
        }
    }

    pub(super) fn on_guard(&mut self, note: GuardNote) {
        if self.config.file.vote_only {
            return;
        }
        self.serving.on_guard(true);
        self.supervisor.on_guard(true);
        if self.asterisk_config.current().is_none() {
            self.configure(matches!(note, GuardNote::Started));
        }
        self.diagnose_exit(note);
        match note {
            GuardNote::Started => {
                self.serving.on_started();
                self.metrics.asterisk_starts.inc();
                self.clear_boot();
                let SupervisorAction::Boot = self.supervisor.on_started() else {
                    return;
                };
                self.boot();
            }
            GuardNote::Draining => {
                self.supervisor.on_draining();
                self.sent_condition = None;
            }
            GuardNote::Ending => {
                self.clear_boot();
                self.serving.on_ending(self.active_epoch.is_some());
                self.supervisor.on_exiting();
                self.sent_condition = None;
            }
            GuardNote::Exited {
                requested: asked,
                status,
                quick_exits,
            } => {
                tracing::info!(asked, ?status, quick_exits, "Asterisk ended");
                let has_served = self.serving.take_served() || self.active_epoch.is_some();
                if has_served && !asked && is_own_fault(status) {
                    self.record_fault(Fault::Ended);
                }
                self.clear_boot();
                self.supervisor.on_exited(now(), quick_exits);
                self.sent_condition = None;
                self.expect_start();
                self.switchover.on_exited();
                // The trial reports its own exits. A cold standby has no next boot that would end a crash loop.
                if self.asterisk_config.on_trial().is_none() {
                    let exit = self.diagnosis.last_exit.as_ref();
                    self.asterisk
                        .on_exited(&self.config.node, quick_exits, exit);
                }
                self.on_run_ended(match (asked, is_own_fault(status)) {
                    (true, _) => RunEnd::Stopped,
                    (false, true) => RunEnd::Failed,
                    (false, false) => RunEnd::Killed,
                });
            }
            GuardNote::Idle => {
                self.expect_start();
                self.clear_boot();
                self.supervisor.on_exited(now(), 0);
                self.sent_condition = None;
            }
            GuardNote::Terminating { grace_ends } => self.on_terminating(Some(grace_ends)),
        }
    }

    /// The guard is gone, and Asterisk with it: the kernel has ended it, or will at its deadline.
    pub(super) fn on_guard_lost(&mut self) {
        tracing::warn!("the guard of Asterisk is gone: waiting for it");
        self.forget_pending_exit();
        self.clear_boot();
        self.serving.on_guard(false);
        self.supervisor.on_guard(false);
        self.on_run_ended(RunEnd::Killed);
        self.sent_condition = None;
    }

    pub(super) fn boot(&mut self) {
        let Some(built_config) = self.asterisk_config.current().cloned() else {
            return;
        };
        let task_events = self.task_events.clone();
        let task = spawn_local(async move {
            let boot = built_config.boot();
            tokio::pin!(boot);
            let in_time = tokio::time::timeout(pbx_asterisk::SLOW_BOOT, &mut boot).await;
            let booted = if let Ok(booted) = in_time {
                booted
            } else {
                tracing::warn!(
                    after = ?pbx_asterisk::SLOW_BOOT,
                    "Asterisk is not fully booted yet: see its log"
                );
                boot.await
            };
            let _ = task_events.send(TaskEvent::Booted(booted)).await;
        });
        self.asterisk.boot_task = Some(task.abort_handle());
    }

    pub(super) fn clear_boot(&mut self) {
        self.asterisk.clear_boot();
        self.clear_asterisk_process();
    }

    /// Begins the shutdown, which must finish by `grace_ends` if that is known.
    pub(super) fn on_terminating(&mut self, grace_ends: Option<BootTime>) {
        if self.shutdown.is_started() {
            return;
        }
        tracing::info!("the pod is terminating: handing over and leaving");
        // First, since a node that is shutting down starts no switchover.
        if let Some(grace_ends) = grace_ends {
            self.switch_over_before_shutdown(grace_ends);
        }
        self.shutdown.on_requested();
        self.supervisor.on_leaving();
    }

    /// Leaves once no planned move keeps calls here any more; the guard ends them all before the grace period is over.
    pub(super) fn tick_shutdown(&mut self) {
        if !self.shutdown.on_tick(self.switchover.is_busy()) {
            return;
        }
        let (delay, sync) = (self.pod_deletion_delay(), self.sync(None));
        let is_handover = self.active_epoch.is_some() && self.has_successor(None);
        if is_handover {
            self.shutdown.on_handover();
        }
        let (unregister, task_events) = (self.unregister_trunks(), self.task_events.clone());
        let (asterisk, flushed) = (
            self.serving_asterisk(),
            self.flush_asterisk(Commit::EachWrite),
        );
        spawn_local(async move {
            delay.await;
            if is_handover {
                sync.await;
            } else if let Some((built_config, _)) = asterisk {
                flush::write_cdr_batch(&built_config).await;
            }
            unregister.await;
            flushed.await;
            let _ = task_events.send(TaskEvent::ReadyToLeave).await;
        });
    }

    /// Hands the last changes of a node that ends to the active.
    pub(super) fn tick_delivery(&mut self) {
        if self.shutdown.begins_delivery(self.delivery_conditions()) {
            let (sync, task_events) = (self.sync(None), self.task_events.clone());
            spawn_local(async move {
                sync.await;
                let _ = task_events.send(TaskEvent::Delivered).await;
            });
        }
    }

    pub(super) fn delivery_conditions(&self) -> DeliveryConditions {
        let view = self.channels.view.borrow();
        let own = self.config.settings.seat;
        DeliveryConditions {
            is_writing: view.is_writing,
            has_recipient: view.active.is_some_and(|seat| seat != own)
                && !self.config.file.vote_only,
        }
    }

    /// Lets a pod's active wait until the load of its deletion has passed.
    pub(super) fn pod_deletion_delay(&self) -> impl Future<Output = ()> + use<> {
        let waits = self.active_epoch.is_some() && self.endpoints.is_some();
        async move {
            if waits {
                tokio::time::sleep(POD_DELETION_DELAY).await;
            }
        }
    }

    /// Unregisters the trunks, if this node serves.
    pub(super) fn unregister_trunks(&mut self) -> impl Future<Output = ()> + use<> {
        self.abort_trunks_task();
        // The successor registers only with its first packet, which the provider can send while this registration lasts. A draining Asterisk would
        // go on refreshing it.
        let keeps_registrations = self.traffic_wait.is_enabled() && self.drain_blocker().is_some();
        let asterisk = self.serving_asterisk().filter(|_| !keeps_registrations);
        async move {
            if let Some((built_config, booted)) = asterisk {
                built_config.unregister_trunks(&booted).await;
            }
        }
    }

    pub(super) fn tick_asterisk(&mut self) {
        self.tick_unfenced_standby();
        match self.supervisor.on_tick(now()) {
            Some(SupervisorAction::ReadTraffic) => self.read_traffic(),
            Some(SupervisorAction::StartStandby) if !self.bind_addresses.allow_start(now()) => {
                self.supervisor
                    .delay_start(now().after(ADDRESS_POLL_INTERVAL));
            }
            Some(SupervisorAction::StartStandby) => {
                if let Some(built_config) = self.asterisk_config.current() {
                    built_config.link(false);
                }
                self.send(ToCore::StartStandby);
            }
            Some(SupervisorAction::Boot) | None => {}
        }
    }

    /// Registers the trunks after an abandoned move. A reload would not: it skips registrations whose configuration is unchanged.
    pub(super) fn reregister_trunks(&mut self) {
        self.abort_trunks_task();
        if let Some((built_config, booted)) = self.serving_asterisk() {
            let task = spawn_local(async move { built_config.reregister_trunks(&booted).await });
            self.asterisk.trunks_task = Some(task.abort_handle());
        }
    }

    /// Once, after this process took over an Asterisk that serves.
    pub(super) fn register_lost_trunks(&mut self) {
        if !self.asterisk.may_lack_trunks || self.traffic_wait.holds_trunks() {
            return;
        }
        if let Some((built_config, booted)) = self.serving_asterisk() {
            self.asterisk.may_lack_trunks = false;
            self.abort_trunks_task();
            let task = spawn_local(async move { built_config.register_lost_trunks(&booted).await });
            self.asterisk.trunks_task = Some(task.abort_handle());
        }
    }

    pub(super) fn serving_asterisk(&self) -> Option<(BuiltConfig, BootedAsterisk)> {
        self.active_epoch?;
        let built_config = self.asterisk_config.current().cloned();
        built_config.zip(self.asterisk.booted().cloned())
    }

    /// Stops registering trunks, as when a move begins.
    pub(super) fn abort_trunks_task(&mut self) {
        self.asterisk.abort_trunks_task();
    }

    /// Gives Asterisk the active's files, unless the trunks wait for the traffic.
    pub(super) fn enable_trunks(&self) {
        if let Some(built_config) = self.asterisk_config.current()
            && !self.traffic_wait.holds_trunks()
        {
            built_config.link(true);
        }
        self.register_trunks();
    }

    /// Also makes sure that the active's `queue_log` is not paused.
    pub(super) fn register_trunks(&self) {
        if let Some((built_config, booted)) = self.serving_asterisk() {
            spawn_local(built_config.clone().resume_queue_log());
            if self.traffic_wait.holds_trunks() {
                return;
            }
            spawn_local(built_config.clone().register_trunks());
            spawn_local(
                built_config.qualify_static_contacts(booted, self.config.file.asterisk.trunks),
            );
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
