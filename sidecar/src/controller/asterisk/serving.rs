//! Ensures that "serving" means that phones are answered: Asterisk is checked after each boot and reload, an active that does not serve tries to hand
//! over, and the role stays in place when a fault follows it.

use std::time::Duration;

use pbx_asterisk::faults::{Fault, Faults};
use pbx_asterisk::serving_watchdog::{ServingPhase, ServingWatchdog};
use pbx_asterisk::sip_readiness::{Inventory, ReadinessCheck, SipReadiness};
use pbx_asterisk::supervisor::Phase;
use pbx_asterisk::{BootedAsterisk, BuiltConfig, read_inventory, trial};
use pbx_asterisk_config::{ExpectedObjects, expected_objects};
use pbx_core::{BootTime, Cause};
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use tokio::task::spawn_blocking;

use super::graceful_stop::GracefulStop;
use super::lifecycle::AsteriskLifecycle;
use super::{AsteriskEvent, restart_in_place};
use crate::config::ValidatedConfig;
use crate::controller::configuration::Change;
use crate::controller::configuration::ConfigurationEvent;
use crate::controller::context::Context;
use crate::controller::moves::shutdown::Shutdown;
use crate::controller::peer_message::PeerMessage;
use crate::controller::{TaskEvent, now};
use crate::switchover::state_machine::Switchover;

/// A guard may start a little later than its sidecar without being reported missing.
const GUARD_TIMEOUT: Duration = Duration::from_secs(5);
/// In a pod the guard comes after the sidecar, once Asterisk's image is pulled. The operator names a container that cannot start.
const CONTAINER_START_TIME: Duration = Duration::from_mins(5);

/// Tracks whether this node's Asterisk can serve.
pub(crate) struct ServingState {
    /// The result of the check after the last boot or reload. A node that failed it ranks last until it passes.
    readiness: ReadinessCheck,
    /// The hash of the configuration that was checked.
    checked_hash: Option<String>,
    /// The transports and modules found by the last check.
    inventory: Option<Inventory>,
    trial: Trial,
    /// The configuration hash and findings of the last check that passed.
    last_complete: Option<(String, Inventory)>,
    watchdog: ServingWatchdog,
    faults: Faults,
    /// The Asterisk that has just ended had served.
    has_served: bool,
    /// The fault for which the core was asked to move the role.
    pending_fault: Option<Fault>,
    guard_missing_since: Option<BootTime>,
}

/// A standby's Asterisk with changed files.
#[derive(Default)]
struct Trial {
    /// The readiness with the previous files, so that a transport that was already missing does not block other changes.
    readiness_before: ReadinessCheck,
    inventory_before: Option<Inventory>,
    result: TrialResult,
}

/// The result of checking the files on trial.
#[derive(Default)]
enum TrialResult {
    /// Asterisk has not been asked yet.
    #[default]
    Pending,
    Passed,
    /// The fault of the files.
    Failed(String),
}

impl ServingState {
    /// Starts without known faults. `is_cold`: Asterisk runs only on the active.
    pub(crate) fn new(config: &ValidatedConfig, is_cold: bool, now: BootTime) -> Self {
        let mut watchdog = ServingWatchdog::new(config.settings.timing.deadtime, is_cold);
        if config.file.failover.restart_in_place {
            watchdog.allow_boot_time(restart_in_place::BOOT_TIMEOUT);
        }
        let start = config
            .resource_namespace()
            .map_or(Duration::ZERO, |_| CONTAINER_START_TIME);
        Self {
            readiness: ReadinessCheck::default(),
            checked_hash: None,
            inventory: None,
            trial: Trial::default(),
            last_complete: None,
            watchdog,
            faults: Faults::default(),
            has_served: false,
            pending_fault: None,
            guard_missing_since: Some(now.after(start)),
        }
    }

    /// Asterisk is restarted in place although a standby is ready.
    pub(crate) fn on_role_kept(&mut self) {
        self.watchdog
            .allow_next_boot_time(restart_in_place::BOOT_TIMEOUT);
    }

    /// `was_found`: this Asterisk ran before the sidecar did.
    pub(crate) fn on_started(&mut self, was_found: bool) {
        self.watchdog.on_started(now());
        if was_found {
            self.watchdog.on_found_running(now());
        }
        self.trial.result = TrialResult::Pending;
    }

    /// The guard sent a message, or is gone.
    pub(crate) fn on_guard(&mut self, is_connected: bool) {
        self.guard_missing_since = match self.guard_missing_since {
            _ if is_connected => None,
            known => known.or(Some(now())),
        };
    }

    /// The core is asked for a move for this cause.
    pub(crate) fn set_pending_fault(&mut self, cause: Cause) {
        self.pending_fault = match cause {
            Cause::AsteriskHung => Some(Fault::Hung),
            Cause::HealthFailed => Some(Fault::Sick),
            _ => None,
        };
    }

    /// Forgets the blamed fault if the core refused the move.
    pub(crate) fn clear_pending_fault(&mut self, is_refused: bool) {
        self.pending_fault = self.pending_fault.filter(|_| !is_refused);
    }

    /// Asterisk ends now.
    pub(crate) fn on_ending(&mut self, is_active: bool) {
        self.has_served = is_active;
    }

    /// Whether Asterisk was serving when it ended. Clears the flag.
    pub(crate) fn take_served(&mut self) -> bool {
        std::mem::take(&mut self.has_served)
    }

    /// How well Asterisk could serve.
    pub(crate) fn sip_readiness(&self) -> SipReadiness {
        self.readiness.level()
    }

    pub(crate) fn lacks_transports(&self) -> bool {
        self.readiness.lacks_transports()
    }

    /// The problem of an active whose files let no phone in. Asterisk may have a transport that the files do not show, as from an `#exec`.
    pub(crate) fn listener_problem(
        &self,
        context: &Context,
        asterisk: &AsteriskLifecycle,
    ) -> Option<Problem> {
        let snapshot = &asterisk
            .config
            .effective(true)
            .filter(|_| context.is_active())?
            .snapshot;
        if snapshot.transports.is_empty() && self.inventory.as_ref()?.has_transports() {
            return None;
        }
        let why = snapshot.listeners.lack(asterisk.files.service_ports())?;
        let message = format!(
            "no phone reaches Asterisk on {}: {why}",
            context.config.node
        );
        Some(Problem::new(Reason::NoListener, message))
    }

    /// This standby's Asterisk reads other files from now on.
    pub(crate) fn begin_trial(&mut self) {
        self.trial = Trial {
            readiness_before: self.readiness.clone(),
            inventory_before: self.inventory.clone(),
            result: TrialResult::Pending,
        };
    }

    /// The trial was interrupted. The next one must compare with the previous files too, not with what this one has found.
    pub(crate) fn forget_trial(&mut self) {
        self.readiness.clone_from(&self.trial.readiness_before);
        self.inventory.clone_from(&self.trial.inventory_before);
    }

    /// Records the result of checking the files on trial.
    pub(crate) fn on_trial_checked(&mut self, fault: Option<String>) {
        self.trial.result = fault.map_or(TrialResult::Passed, TrialResult::Failed);
    }

    /// Whether the files on trial are still unchecked.
    pub(crate) fn is_trial_check_pending(&self) -> bool {
        matches!(self.trial.result, TrialResult::Pending)
    }

    /// The fault of the files on trial.
    pub(crate) fn trial_fault(&self) -> Option<&str> {
        match &self.trial.result {
            TrialResult::Failed(fault) => Some(fault),
            _ => (self.sip_readiness() > self.trial.readiness_before.level())
                .then_some("its Asterisk answers less than before"),
        }
    }

    /// Whether this active should be serving by now, but is not.
    pub(crate) fn is_overdue(&self) -> bool {
        self.watchdog.is_overdue(now())
    }

    fn is_guard_missing(&self) -> bool {
        let since = self.guard_missing_since;
        since.is_some_and(|since| now().since(since) >= GUARD_TIMEOUT)
    }

    /// The running configuration, if Asterisk lacks no transport or module and refuses none of the files.
    pub(crate) fn good_configuration<'a>(
        &self,
        asterisk: &'a AsteriskLifecycle,
    ) -> Option<&'a BuiltConfig> {
        let is_good = asterisk.supervisor.phase() == Phase::Booted
            && self.sip_readiness() == SipReadiness::Complete
            && asterisk.config.is_trusted();
        let built_config = asterisk.config.settled().filter(|_| is_good)?;
        built_config
            .snapshot
            .invalid_files
            .is_empty()
            .then_some(built_config)
    }

    /// Asterisk is fully booted, or has read its files again.
    pub(crate) fn on_inventory(
        &mut self,
        context: &Context,
        configs: &Change,
        inventory: Option<Inventory>,
    ) {
        self.inventory.clone_from(&inventory);
        let (Some(inventory), Some(built_config)) = (inventory, configs.current()) else {
            return self.readiness = ReadinessCheck::default();
        };
        let snapshot = &built_config.snapshot;
        self.checked_hash = Some(snapshot.hash.clone());
        let readiness =
            inventory.check(&snapshot.transports, self.last_complete_inventory(configs));
        if let Some(problem) = readiness.problem(&context.config.node) {
            tracing::error!(reason = %problem.reason, "{}", problem.message);
        } else {
            self.last_complete = Some((snapshot.hash.clone(), inventory));
        }
        self.readiness = readiness;
    }

    /// Checks a fully booted Asterisk on trial against the changed files.
    pub(crate) fn check_trial(
        &mut self,
        context: &Context,
        configs: &Change,
        booted: &BootedAsterisk,
    ) {
        let Some((before, built_config)) = configs.on_trial() else {
            return;
        };
        // The Asterisk of an interrupted trial may have been checked before it ended.
        self.trial.result = TrialResult::Pending;
        let (old, new) = (before.snapshot.clone(), built_config.snapshot.clone());
        let inventory_before = self.trial.inventory_before.clone();
        let (booted, config) = (booted.clone(), built_config.clone());
        context.spawn(async move {
            let read = spawn_blocking(move || expected_objects(&old, &new));
            let expected = read.await.expect("reading two snapshots does not panic");
            let expected = expected.unwrap_or_else(|error| {
                tracing::warn!(%error, "cannot compare the changed files with the previous ones");
                ExpectedObjects::default()
            });
            let (before, now) = (inventory_before.as_ref(), booted.inventory.as_ref());
            let fault = trial::fault(&booted.ami, &expected, before, now).await;
            let fault = fault.unwrap_or_else(|error| {
                tracing::warn!(error = %chain(&error), "cannot query Asterisk to check the changed files");
                None
            });
            if fault.is_none() && expected.has_new_connections {
                return TaskEvent::Configuration(ConfigurationEvent::TrialChecked(booted, config.unreachable_database().await));
            }
            TaskEvent::Configuration(ConfigurationEvent::TrialChecked(booted, fault))
        });
    }

    /// Whether Asterisk has passed the check on this node with the current files.
    pub(crate) fn has_passed_readiness(&self, configs: &Change) -> bool {
        self.last_complete_inventory(configs).is_some()
    }

    fn last_complete_inventory(&self, configs: &Change) -> Option<&Inventory> {
        let (hash, inventory) = self.last_complete.as_ref()?;
        let built_config = configs.current()?;
        (built_config.snapshot.hash == *hash).then_some(inventory)
    }

    /// A boot of Asterisk was finished.
    pub(crate) fn record_boot(&mut self) {
        self.watchdog.on_booted(now());
    }

    /// Records whether this active is serving, from the guard's reports.
    pub(crate) fn tick(
        &mut self,
        context: &Context,
        asterisk: &AsteriskLifecycle,
        switchover: &Switchover,
        shutdown: &Shutdown,
    ) {
        let is_expected =
            context.is_active() && !shutdown.is_started() && !switchover.is_handing_over();
        let serving_phase = match asterisk.supervisor.phase() {
            _ if !is_expected => ServingPhase::Serving,
            _ if !asterisk.supervisor.has_guard() => ServingPhase::GuardMissing,
            Phase::Booted | Phase::Draining => ServingPhase::Serving,
            // It has calls, which a move for health would cut.
            _ if asterisk.graceful_stop.refuses_calls() => ServingPhase::Serving,
            _ => ServingPhase::Booting,
        };
        self.watchdog.on_phase(now(), serving_phase);
        // After a failed trial a cold standby does not start with the previous files, which would replace the findings.
        let settled = asterisk
            .config
            .settled()
            .filter(|_| asterisk.supervisor.is_cold());
        if let Some(config) = settled.filter(|_| asterisk.supervisor.phase() == Phase::Stopped)
            && self
                .checked_hash
                .take_if(|hash| *hash != config.snapshot.hash)
                .is_some()
        {
            self.forget_trial();
        }
    }

    /// The next deadline of the watchdog, of a recorded fault, or for a missing guard.
    pub(crate) fn next_deadline(&self, graceful_stop: &GracefulStop) -> Option<BootTime> {
        let at = now();
        let missing_since = self.guard_missing_since;
        let guard_missing_at = missing_since.map(|since| since.after(GUARD_TIMEOUT));
        let due = [
            self.watchdog.next_deadline(at),
            self.faults.next_deadline(),
            graceful_stop.next_deadline(),
            guard_missing_at,
        ];
        due.into_iter().flatten().filter(|due| *due > at).min()
    }

    /// Records that Asterisk failed while active, and notifies the peers.
    pub(crate) fn record_fault(&mut self, context: &Context, fault: Fault) {
        tracing::warn!(?fault, "the active's Asterisk failed");
        self.faults.on_fault(now(), &context.config.node, fault);
        let fault_of = context.config.node.clone();
        context.send_to_peers_repeatedly(&PeerMessage::Fault { fault_of, fault });
    }

    /// Records the blamed fault once the move or in-place restart has happened. Recorded earlier, the fault could block that same move.
    pub(crate) fn record_pending_fault(&mut self, context: &Context) {
        if let Some(fault) = self.pending_fault.take() {
            self.record_fault(context, fault);
        }
    }

    /// Another node's Asterisk has failed while active.
    pub(crate) fn on_peer_fault(&mut self, context: &Context, node: &String, fault: Fault) {
        if context.config.names.contains(node) {
            self.faults.on_fault(now(), node, fault);
        }
    }

    /// Whether a fault follows the role, so that another move would not help.
    pub(crate) fn fault_follows_role(&mut self, context: &Context) -> bool {
        context.is_active() && self.faults.follows_role(now())
    }

    /// The problem that keeps this node from serving, fully or in part.
    pub(crate) fn problem(
        &self,
        context: &Context,
        graceful_stop: &GracefulStop,
    ) -> Option<Problem> {
        if self.is_guard_missing() {
            return Some(Problem {
                reason: Reason::GuardMissing,
                message: format!(
                    "the guard of Asterisk on {} does not run or does not answer, so Asterisk cannot serve there: start it, or see its log",
                    context.config.node
                ),
            });
        }
        let follows = context.active_epoch.and_then(|_| self.faults.problem());
        let stopping = graceful_stop.problem(&context.config.node);
        stopping
            .or(follows)
            .or_else(|| self.readiness.problem(&context.config.node))
    }
}

/// Checks transports and modules again after a reload.
pub(crate) fn recheck_readiness(context: &Context, asterisk: &AsteriskLifecycle) {
    let Some(booted) = asterisk.booted().cloned() else {
        return;
    };
    context.spawn(async move {
        let inventory = read_inventory(&booted.ami).await;
        TaskEvent::Asterisk(AsteriskEvent::InventoryRead(inventory))
    });
}
