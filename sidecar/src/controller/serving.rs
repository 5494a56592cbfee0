//! Ensures that "serving" means that phones are answered: Asterisk is checked after each boot and reload, an active that does not serve tries to hand
//! over, and the role stays in place when a fault follows it.

use std::time::Duration;

use pbx_asterisk::config::{ExpectedObjects, expected_objects};
use pbx_asterisk::faults::{Fault, Faults};
use pbx_asterisk::serving_watchdog::{ServingPhase, ServingWatchdog};
use pbx_asterisk::sip_readiness::{Inventory, ReadinessCheck, SipReadiness};
use pbx_asterisk::supervisor::Phase;
use pbx_asterisk::{BootedAsterisk, read_inventory, trial};
use pbx_core::{BootTime, Cause, Condition};
use pbx_crds::error_chain::chain;
use pbx_crds::health::HealthLevel;
use pbx_crds::report::{GUARD_MISSING, Problem};
use pbx_support::clock::coalescing_timer::sleep;
use serde::{Deserialize, Serialize};
use tokio::task::{spawn_blocking, spawn_local};

use super::{Controller, TaskEvent, now, restart_in_place};
use crate::config::ValidatedConfig;
use crate::daemon::ToCore;

/// Worse than any health level, but better than a node that answers no SIP.
const PARTIAL_RANK: u8 = HealthLevel::Failure as u8 + 1;
/// A guard may start a little later than its sidecar without being reported missing.
const GUARD_TIMEOUT: Duration = Duration::from_secs(5);
/// When a fault is sent to the peers. It is repeated because a datagram may be lost.
const SEND_DELAYS: [Duration; 3] = [
    Duration::ZERO,
    Duration::from_millis(300),
    Duration::from_secs(1),
];

/// Notifies the peers that this node's Asterisk failed while active.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct FaultMessage {
    fault_of: String,
    fault: Fault,
}

/// Tracks whether this node's Asterisk can serve.
pub(super) struct ServingState {
    /// The result of the check after the last boot or reload. A node that failed it ranks last until it passes.
    readiness: ReadinessCheck,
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
    pub(super) fn new(config: &ValidatedConfig, is_cold: bool, now: BootTime) -> Self {
        let mut watchdog = ServingWatchdog::new(config.settings.timing.deadtime, is_cold);
        if config.file.failover.restart_in_place {
            watchdog.allow_boot_time(restart_in_place::BOOT_TIMEOUT);
        }
        Self {
            readiness: ReadinessCheck::default(),
            inventory: None,
            trial: Trial::default(),
            last_complete: None,
            watchdog,
            faults: Faults::default(),
            has_served: false,
            pending_fault: None,
            guard_missing_since: Some(now),
        }
    }

    pub(super) fn on_started(&mut self) {
        self.watchdog.on_started(now());
        self.trial.result = TrialResult::Pending;
    }

    /// The guard sent a message, or is gone.
    pub(super) fn on_guard(&mut self, is_connected: bool) {
        self.guard_missing_since = match self.guard_missing_since {
            _ if is_connected => None,
            known => known.or(Some(now())),
        };
    }

    /// The core is asked for a move for this cause.
    pub(super) fn set_pending_fault(&mut self, cause: Cause) {
        self.pending_fault = match cause {
            Cause::AsteriskHung => Some(Fault::Hung),
            Cause::HealthFailed => Some(Fault::Sick),
            _ => None,
        };
    }

    /// Forgets the blamed fault if the core refused the move.
    pub(super) fn clear_pending_fault(&mut self, is_refused: bool) {
        self.pending_fault = self.pending_fault.filter(|_| !is_refused);
    }

    /// Asterisk ends now.
    pub(super) fn on_ending(&mut self, is_active: bool) {
        self.has_served = is_active;
    }

    /// Whether Asterisk was serving when it ended. Clears the flag.
    pub(super) fn take_served(&mut self) -> bool {
        std::mem::take(&mut self.has_served)
    }

    /// How well Asterisk could serve.
    pub(super) fn sip_readiness(&self) -> SipReadiness {
        self.readiness.level()
    }

    /// This standby's Asterisk reads other files from now on.
    pub(super) fn begin_trial(&mut self) {
        self.trial = Trial {
            readiness_before: self.readiness.clone(),
            inventory_before: self.inventory.clone(),
            result: TrialResult::Pending,
        };
    }

    /// The trial was interrupted. The next one must compare with the previous files too, not with what this one has found.
    pub(super) fn forget_trial(&mut self) {
        self.readiness.clone_from(&self.trial.readiness_before);
        self.inventory.clone_from(&self.trial.inventory_before);
    }

    /// Records the result of checking the files on trial.
    pub(super) fn on_trial_checked(&mut self, fault: Option<String>) {
        self.trial.result = fault.map_or(TrialResult::Passed, TrialResult::Failed);
    }

    /// Whether the files on trial are still unchecked.
    pub(super) fn is_trial_check_pending(&self) -> bool {
        matches!(self.trial.result, TrialResult::Pending)
    }

    /// The fault of the files on trial.
    pub(super) fn trial_fault(&self) -> Option<&str> {
        match &self.trial.result {
            TrialResult::Failed(fault) => Some(fault),
            _ => (self.sip_readiness() > self.trial.readiness_before.level())
                .then_some("its Asterisk answers less than before"),
        }
    }

    /// Whether this active should be serving by now, but is not.
    pub(super) fn is_overdue(&self) -> bool {
        self.watchdog.is_overdue(now())
    }

    fn is_guard_missing(&self) -> bool {
        let since = self.guard_missing_since;
        since.is_some_and(|since| now().since(since) >= GUARD_TIMEOUT)
    }
}

impl Controller {
    /// Asterisk is fully booted, or has read its files again.
    pub(super) fn on_inventory(&mut self, inventory: Option<Inventory>) {
        self.serving.inventory.clone_from(&inventory);
        let (Some(inventory), Some(built_config)) = (inventory, self.asterisk_config.current())
        else {
            return self.serving.readiness = ReadinessCheck::default();
        };
        let snapshot = &built_config.snapshot;
        let readiness = inventory.check(&snapshot.transports, self.last_complete_inventory());
        if let Some(problem) = readiness.problem(&self.config.node) {
            tracing::error!(reason = problem.reason, "{}", problem.message);
        } else {
            self.serving.last_complete = Some((snapshot.hash.clone(), inventory));
        }
        self.serving.readiness = readiness;
    }

    /// Checks a fully booted Asterisk on trial against the changed files.
    pub(super) fn check_trial(&self, booted: &BootedAsterisk) {
        let Some((before, built_config)) = self.asterisk_config.on_trial() else {
            return;
        };
        let (old, new) = (before.snapshot.clone(), built_config.snapshot.clone());
        let inventory_before = self.serving.trial.inventory_before.clone();
        let (booted, task_events) = (booted.clone(), self.task_events.clone());
        spawn_local(async move {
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
            let _ = task_events.send(TaskEvent::TrialChecked(fault)).await;
        });
    }

    /// Whether Asterisk has passed the check on this node with the current files.
    pub(super) fn has_passed_readiness(&self) -> bool {
        self.last_complete_inventory().is_some()
    }

    fn last_complete_inventory(&self) -> Option<&Inventory> {
        let (hash, inventory) = self.serving.last_complete.as_ref()?;
        let built_config = self.asterisk_config.current()?;
        (built_config.snapshot.hash == *hash).then_some(inventory)
    }

    /// A boot of Asterisk was finished.
    pub(super) fn record_boot(&mut self) {
        self.serving.watchdog.on_booted(now());
    }

    /// Checks transports and modules again after a reload.
    pub(super) fn recheck_readiness(&self) {
        let Some(booted) = self.asterisk.booted().cloned() else {
            return;
        };
        let task_events = self.task_events.clone();
        spawn_local(async move {
            let inventory = read_inventory(&booted.ami).await;
            let _ = task_events.send(TaskEvent::InventoryRead(inventory)).await;
        });
    }

    /// The rank by which the core compares nodes; lower is better.
    pub(super) fn rank(&self) -> u8 {
        match self.serving.sip_readiness() {
            _ if self.serving.is_overdue() => Condition::LAST_RESORT,
            SipReadiness::NoSip => Condition::LAST_RESORT,
            SipReadiness::Partial => PARTIAL_RANK,
            SipReadiness::Complete
                if self.channels.replication.borrow().is_outdated(now())
                    || self.has_failing_commands() =>
            {
                self.health
                    .assessment
                    .status
                    .level
                    .max(HealthLevel::Warning) as u8
            }
            SipReadiness::Complete => self.health.assessment.status.level as u8,
        }
    }

    /// Records whether this active is serving, from the guard's reports.
    pub(super) fn tick_serving(&mut self) {
        let is_expected = self.active_epoch.is_some()
            && !self.shutdown.is_started()
            && !self.switchover.is_handing_over();
        let serving_phase = match self.supervisor.phase() {
            _ if !is_expected => ServingPhase::Serving,
            _ if !self.supervisor.has_guard() => ServingPhase::GuardMissing,
            Phase::Booted | Phase::Draining => ServingPhase::Serving,
            // It has calls, which a move for health would cut.
            _ if self.graceful_stop.refuses_calls() => ServingPhase::Serving,
            _ => ServingPhase::Booting,
        };
        self.serving.watchdog.on_phase(now(), serving_phase);
    }

    /// The next deadline of the watchdog, of a recorded fault, or for a missing guard.
    pub(super) fn serving_deadline(&self) -> Option<BootTime> {
        let at = now();
        let missing_since = self.serving.guard_missing_since;
        let guard_missing_at = missing_since.map(|since| since.after(GUARD_TIMEOUT));
        let due = [
            self.serving.watchdog.next_deadline(at),
            self.serving.faults.next_deadline(),
            self.graceful_stop.next_deadline(),
            guard_missing_at,
        ];
        due.into_iter().flatten().filter(|due| *due > at).min()
    }

    /// Records that Asterisk failed while active, and notifies the peers.
    pub(super) fn record_fault(&mut self, fault: Fault) {
        tracing::warn!(?fault, "the active's Asterisk failed");
        self.serving
            .faults
            .on_fault(now(), &self.config.node, fault);
        let message = FaultMessage {
            fault_of: self.config.node.clone(),
            fault,
        };
        let json = serde_json::to_vec(&message).expect("two strings serialize to JSON");
        self.send_to_peers_repeatedly(json);
    }

    /// Sends a notice, or a part of the ledger, that nobody would ask for again.
    pub(super) fn send_to_peers_repeatedly(&self, json: Vec<u8>) {
        let (seats, to_core) = (self.other_seats(), self.channels.to_core.clone());
        spawn_local(async move {
            let started_at = now();
            for after in SEND_DELAYS {
                sleep(started_at.after(after).since(now())).await;
                for seat in &seats {
                    // A full queue is tolerated, because the message is repeated.
                    let _ = to_core.try_send(ToCore::SendLedger(*seat, vec![json.clone()]));
                }
            }
        });
    }

    /// Records the blamed fault once the move or in-place restart has happened. Recorded earlier, the fault could block that same move.
    pub(super) fn record_pending_fault(&mut self) {
        if let Some(fault) = self.serving.pending_fault.take() {
            self.record_fault(fault);
        }
    }

    /// Handles a peer's `FaultMessage` message; returns false if `json` is something else.
    pub(super) fn on_fault_message(&mut self, json: &[u8]) -> bool {
        let message = serde_json::from_slice::<FaultMessage>(json);
        let Ok(message) = message else { return false };
        if self.config.names.contains(&message.fault_of) {
            self.serving
                .faults
                .on_fault(now(), &message.fault_of, message.fault);
        }
        true
    }

    /// Whether a fault follows the role, so that another move would not help.
    pub(super) fn fault_follows_role(&mut self) -> bool {
        self.active_epoch.is_some() && self.serving.faults.follows_role(now())
    }

    /// The problem that keeps this node from serving, fully or in part.
    pub(super) fn serving_problem(&self) -> Option<Problem> {
        if self.serving.is_guard_missing() {
            return Some(Problem {
                reason: GUARD_MISSING.into(),
                message: format!(
                    "the guard of Asterisk on {} does not run, so neither does Asterisk: start it, or see its log",
                    self.config.node
                ),
            });
        }
        let follows = self
            .active_epoch
            .and_then(|_| self.serving.faults.problem());
        let stopping = self.graceful_stop.problem(&self.config.node);
        stopping
            .or(follows)
            .or_else(|| self.serving.readiness.problem(&self.config.node))
    }
}

#[cfg(test)]
#[path = "serving_sample_tests.rs"]
mod sample_tests;

#[cfg(test)]
mod tests {
    use pbx_crds::ledger::Ledger;

    use super::*;

    /// Older sidecars parse every unknown message as a part of a ledger.
    #[test]
    fn older_sidecar_parses_fault_message_as_empty_ledger() {
        let message = FaultMessage {
            fault_of: "pbx-a".into(),
            fault: Fault::Ended,
        };
        let json = serde_json::to_vec(&message).unwrap();
        let part: Ledger = serde_json::from_slice(&json).unwrap();
        assert!(!Ledger::default().merge(&part));
        let ledger = serde_json::to_vec(&Ledger::default()).unwrap();
        assert!(serde_json::from_slice::<FaultMessage>(&ledger).is_err());
    }
}
