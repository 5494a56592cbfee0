//! Manages Asterisk's configuration, boot, trunks and graceful shutdown.

use std::time::Duration;

use pbx_asterisk::addresses::LOOK_AGAIN;
use pbx_asterisk::faults::Fault;
use pbx_asterisk::supervisor::Action;
use pbx_asterisk::{Booted, Configured};
use pbx_core::BootTime;
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use pbx_driver::GuardNote;
use pbx_guard::protocol::ExitKind;
use rustix::process::Signal;
use tokio::task::{AbortHandle, spawn_local};

use super::{Done, Services, now};
use crate::daemon::ToCore;

/// From this many quick exits in a row, a crash loop is reported.
const CRASH_LOOP: u32 = 3;
/// Deleting a pod loads kubelet, the API server and kube-proxy. The move needs all three and is not urgent, so it waits until most of that work is done.
const CALM_AFTER_DELETION: Duration = Duration::from_millis(500);

/// The services' view of the Asterisk process, and their tasks that talk to it.
#[derive(Default)]
pub(super) struct Pbx {
    booted: Option<Booted>,
    boot_task: Option<AbortHandle>,
    was_booted: bool,
    /// Set during a crash loop.
    crash: Option<Problem>,
    /// Registers the trunks again after an abandoned move.
    trunks_task: Option<AbortHandle>,
    /// This sidecar took over a serving Asterisk. The previous sidecar may have unregistered the trunks for a move and died before making it.
    may_lack_trunks: bool,
}

impl Pbx {
    /// The running Asterisk, once it is fully booted.
    pub(super) fn booted(&self) -> Option<&Booted> {
        self.booted.as_ref()
    }

    /// The problem to report during a crash loop.
    pub(super) fn crash(&self) -> Option<&Problem> {
        self.crash.as_ref()
    }

    /// Whether Asterisk has fully booted here at least once and is not in a crash loop.
    pub(super) fn is_viable(&self) -> bool {
        self.was_booted && self.crash.is_none()
    }

    /// Asterisk is fully booted.
    pub(super) fn on_booted(&mut self, booted: Booted) {
        self.booted = Some(booted);
        self.was_booted = true;
        self.crash = None;
    }

    /// `resumes`: this sidecar took over an Asterisk that was already serving.
    pub(super) fn on_active(&mut self, resumes: bool) {
        self.may_lack_trunks = resumes;
    }

    /// `quick_exits` counts Asterisk's consecutive exits within seconds of a start.
    fn on_exited(&mut self, node: &str, quick_exits: u32, status: ExitKind) {
        self.crash = (quick_exits >= CRASH_LOOP).then(|| Problem {
            reason: "AsteriskCrashLoop".into(),
            message: format!("Asterisk on {node} ended {quick_exits} times within seconds of its start ({status:?}): see the log of its container"),
        });
    }

    /// Forgets the running Asterisk and stops waiting for its boot.
    fn end_boot(&mut self) {
        self.booted = None;
        if let Some(task) = self.boot_task.take() {
            task.abort();
        }
    }

    /// Stops registering trunks, as when a move begins.
    fn end_trunks_task(&mut self) {
        if let Some(task) = self.trunks_task.take() {
            task.abort();
        }
    }
}

impl Services {
    /// Builds the first configuration. Called once the guard is connected: in a pod, the image's defaults are copied before the guard's container starts.
    fn configure(&mut self, is_running: bool) {
        if self.channels.last_good.is_asking() {
            return;
        }
        let built = pbx_asterisk::configure(&self.checked.asterisk_settings());
        if is_running
            && let Some(proven) =
                pbx_asterisk::other_proven(&self.checked.file.asterisk, built.as_ref().ok())
        {
            self.use_first(proven, None);
            return self.on_files(built);
        }
        match built {
            Ok(configured) if configured.snapshot.refused.is_empty() => {
                self.use_first(configured, None);
            }
            Ok(flawed) => self.ask_for_last_good(Some(flawed)),
            Err(error) => {
                tracing::error!(
                    reason = error.reason(),
                    error = %chain(&error),
                    "Asterisk's configuration cannot be built"
                );
                self.files.on_unusable(&error);
                self.ask_for_last_good(None);
            }
        }
    }

    /// Sets the configuration that Asterisk starts with; a restarted sidecar leaves the existing link unchanged. If the configuration is a fallback,
    /// `problem` says what is wrong with the user's files.
    pub(super) fn use_first(&mut self, configured: Configured, problem: Option<Problem>) {
        if !configured.is_linked() {
            configured.link(false);
        }
        self.files.begin(configured, problem);
        self.note_addresses();
        self.allow_asterisk();
    }

    /// Lets Asterisk start once its configuration and the floating addresses are ready.
    pub(super) fn allow_asterisk(&mut self) {
        if self.files.present().is_some() && self.is_network_ready() {
            self.supervisor.on_config();
        }
    }

    pub(super) fn on_guard(&mut self, note: GuardNote) {
        if self.checked.file.vote_only {
            return;
        }
        self.serving.on_guard(true);
        self.supervisor.on_guard(true);
        if self.files.present().is_none() {
            self.configure(matches!(note, GuardNote::Started));
        }
        match note {
            GuardNote::Started => {
                self.serving.on_started();
                self.metrics.asterisk_starts.inc();
                self.end_boot();
                let Action::Boot = self.supervisor.on_started() else {
                    return;
                };
                self.boot();
            }
            GuardNote::Draining => {
                self.supervisor.on_draining();
                self.told_condition = None;
            }
            GuardNote::Ending => {
                self.end_boot();
                self.serving.on_ending(self.active_epoch.is_some());
                self.supervisor.on_ending();
                self.told_condition = None;
            }
            GuardNote::Exited {
                asked,
                status,
                quick_exits,
            } => {
                tracing::info!(asked, ?status, quick_exits, "Asterisk ended");
                let has_served = self.serving.take_served() || self.active_epoch.is_some();
                if has_served && !asked && is_own_fault(status) {
                    self.note_fault(Fault::Ended);
                }
                self.end_boot();
                self.supervisor.on_exited(now(), quick_exits);
                self.told_condition = None;
                self.files.on_exited(now());
                self.mover.on_exited();
                self.pbx.on_exited(&self.checked.node, quick_exits, status);
            }
            GuardNote::Idle => {
                self.end_boot();
                self.supervisor.on_exited(now(), 0);
                self.told_condition = None;
            }
            GuardNote::Terminating { grace_ends } => self.on_terminating(Some(grace_ends)),
        }
    }

    /// The guard is gone, and Asterisk with it: the kernel has ended it, or will at its deadline.
    pub(super) fn on_guard_lost(&mut self) {
        tracing::warn!("the guard of Asterisk is gone: waiting for it");
        self.end_boot();
        self.serving.on_guard(false);
        self.supervisor.on_guard(false);
        self.told_condition = None;
    }

    pub(super) fn boot(&mut self) {
        let Some(configured) = self.files.present().cloned() else {
            return;
        };
        let done = self.done.clone();
        let task = spawn_local(async move {
            let boot = configured.boot();
            tokio::pin!(boot);
            let in_time = tokio::time::timeout(pbx_asterisk::SLOW_BOOT, &mut boot).await;
            let booted = if let Ok(booted) = in_time {
                booted
            } else {
                tracing::warn!(
                    after = ?pbx_asterisk::SLOW_BOOT,
                    "Asterisk is not fully booted yet: see the log of its container"
                );
                boot.await
            };
            let _ = done.send(Done::Booted(booted)).await;
        });
        self.pbx.boot_task = Some(task.abort_handle());
    }

    pub(super) fn end_boot(&mut self) {
        self.pbx.end_boot();
        self.forget_life();
    }

    /// Begins the shutdown, which must finish by `grace_ends` if that is known.
    pub(super) fn on_terminating(&mut self, grace_ends: Option<BootTime>) {
        if self.ending.is_begun() {
            return;
        }
        tracing::info!("the pod ends: handing over and leaving");
        // First, since a node that is ending begins no move.
        if let Some(grace_ends) = grace_ends {
            self.move_calls_before_end(grace_ends);
        }
        self.ending.on_asked();
        self.supervisor.on_leaving();
    }

    /// Leaves once no planned move keeps calls here any more; the guard ends them all before the grace period is over.
    pub(super) fn tend_end(&mut self) {
        if self.ending.on_tick(self.mover.is_busy()) {
            self.prepare_handover(true, Done::MayLeave);
        }
    }

    /// Unregisters the trunks, then sends `event`. A pod's active that `waits` first lets the load of its deletion pass.
    pub(super) fn prepare_handover(&mut self, waits: bool, event: Done) {
        self.end_trunks_task();
        let (asterisk, done) = (self.serving_asterisk(), self.done.clone());
        let is_active = self.active_epoch.is_some();
        let moves_traffic = self.road.is_some();
        spawn_local(async move {
            if waits && is_active && moves_traffic {
                tokio::time::sleep(CALM_AFTER_DELETION).await;
            }
            if let Some((configured, booted)) = asterisk {
                configured.unregister_trunks(&booted).await;
            }
            let _ = done.send(event).await;
        });
    }

    pub(super) fn tend_asterisk(&mut self) {
        match self.supervisor.on_tick(now()) {
            Some(Action::ReadTraffic) => self.read_traffic(),
            Some(Action::StartSlack) if !self.addresses.allow_start(now()) => {
                self.supervisor.hold_start(now().after(LOOK_AGAIN));
            }
            Some(Action::StartSlack) => {
                if let Some(configured) = self.files.present() {
                    configured.link(false);
                }
                self.send(ToCore::StartSlack);
            }
            Some(Action::Boot) | None => {}
        }
    }

    /// Registers the trunks after an abandoned move. A reload would not: it skips registrations whose configuration is unchanged.
    pub(super) fn register_trunks_again(&mut self) {
        self.end_trunks_task();
        if let Some((configured, booted)) = self.serving_asterisk() {
            let task = spawn_local(async move { configured.register_trunks_again(&booted).await });
            self.pbx.trunks_task = Some(task.abort_handle());
        }
    }

    /// Once, after this process took over an Asterisk that serves.
    pub(super) fn register_lost_trunks(&mut self) {
        if !self.pbx.may_lack_trunks {
            return;
        }
        if let Some((configured, booted)) = self.serving_asterisk() {
            self.pbx.may_lack_trunks = false;
            self.end_trunks_task();
            let task = spawn_local(async move { configured.register_lost_trunks(&booted).await });
            self.pbx.trunks_task = Some(task.abort_handle());
        }
    }

    pub(super) fn serving_asterisk(&self) -> Option<(Configured, Booted)> {
        self.active_epoch?;
        let configured = self.files.present().cloned();
        configured.zip(self.pbx.booted().cloned())
    }

    /// Stops registering trunks, as when a move begins.
    pub(super) fn end_trunks_task(&mut self) {
        self.pbx.end_trunks_task();
    }

    pub(super) fn register_trunks(&self) {
        if let Some((configured, _)) = self.serving_asterisk() {
            spawn_local(configured.register_trunks());
        }
    }
}

/// Whether the exit was Asterisk's own fault. A requested stop is not, nor is a kill by a user, by the OOM killer or at the deadline.
fn is_own_fault(status: ExitKind) -> bool {
    const FROM_OUTSIDE: [i32; 3] = [
        Signal::KILL.as_raw(),
        Signal::TERM.as_raw(),
        Signal::INT.as_raw(),
    ];
    match status {
        ExitKind::Code(code) => code != 0,
        ExitKind::Signal(signal) => !FROM_OUTSIDE.contains(&signal),
        ExitKind::SpawnError(_) => true,
    }
}
