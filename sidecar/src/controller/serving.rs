//! Ensures that "serving" means that phones are answered: Asterisk is checked after each boot and reload, an active that does not serve tries to hand
//! over, and the role stays in place when a fault follows it.

use std::time::Duration;

use pbx_asterisk::attendance::{Attendance, Presence};
use pbx_asterisk::config::{Named, named};
use pbx_asterisk::faults::{Fault, Faults};
use pbx_asterisk::proof::{Found, Proof, Standing};
use pbx_asterisk::supervisor::Phase;
use pbx_asterisk::{Booted, found_by, trial};
use pbx_core::{BootTime, Cause, Condition};
use pbx_crds::error_chain::chain;
use pbx_crds::health::HealthLevel;
use pbx_crds::report::{GUARD_MISSING, Problem};
use pbx_support::clock::alarm::sleep;
use serde::{Deserialize, Serialize};
use tokio::task::{spawn_blocking, spawn_local};

use super::{Done, Services, now};
use crate::daemon::ToCore;

/// Worse than any health level, but better than a node that answers no SIP.
const PARTIAL_RANK: u8 = HealthLevel::Failure as u8 + 1;
/// A guard may start a little later than its sidecar without being reported missing.
const GUARD_PATIENCE: Duration = Duration::from_secs(5);
/// When a fault is sent to the peers. It is repeated because a datagram may be lost.
const TELL_AFTER: [Duration; 3] = [
    Duration::ZERO,
    Duration::from_millis(300),
    Duration::from_secs(1),
];

/// Tells the peers that this node's Asterisk failed while active.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct FaultTold {
    fault_of: String,
    fault: Fault,
}

/// Tracks whether this node's Asterisk can serve.
pub(super) struct Serving {
    /// The result of the check after the last boot or reload. A node that failed it ranks last until it passes.
    proof: Proof,
    /// The transports and modules found by the last check.
    found: Option<Found>,
    trial: Trial,
    /// The configuration hash and findings of the last check that passed.
    whole: Option<(String, Found)>,
    attendance: Attendance,
    faults: Faults,
    /// The Asterisk that has just ended had served.
    has_served: bool,
    /// The fault for which the core was asked to move the role.
    blamed: Option<Fault>,
    guardless_since: Option<BootTime>,
}

/// A standby's Asterisk with changed files.
#[derive(Default)]
struct Trial {
    /// The standing with the previous files, so that a transport that was already missing does not block other changes.
    standing_before: Standing,
    found_before: Option<Found>,
    evidence: Evidence,
}

/// The result of checking the files on trial.
#[derive(Default)]
enum Evidence {
    /// Asterisk has not been asked yet.
    #[default]
    Awaited,
    Good,
    /// The fault of the files.
    Bad(String),
}

impl Serving {
    /// Starts without known faults. `is_cold`: Asterisk runs only on the active.
    pub(super) fn new(deadtime: Duration, is_cold: bool, now: BootTime) -> Self {
        Self {
            proof: Proof::default(),
            found: None,
            trial: Trial::default(),
            whole: None,
            attendance: Attendance::new(deadtime, is_cold),
            faults: Faults::default(),
            has_served: false,
            blamed: None,
            guardless_since: Some(now),
        }
    }

    pub(super) fn on_started(&mut self) {
        self.attendance.on_started(now());
        self.trial.evidence = Evidence::Awaited;
    }

    /// The guard sent a message, or is gone.
    pub(super) fn on_guard(&mut self, is_there: bool) {
        self.guardless_since = match self.guardless_since {
            _ if is_there => None,
            known => known.or(Some(now())),
        };
    }

    /// The core is asked for a move for this cause.
    pub(super) fn blame(&mut self, cause: Cause) {
        self.blamed = match cause {
            Cause::AsteriskHung => Some(Fault::Hung),
            Cause::HealthFailed => Some(Fault::Sick),
            _ => None,
        };
    }

    /// Forgets the blamed fault if the core refused the move.
    pub(super) fn pardon(&mut self, is_refused: bool) {
        self.blamed = self.blamed.filter(|_| !is_refused);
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
    pub(super) fn standing(&self) -> Standing {
        self.proof.standing()
    }

    /// This standby's Asterisk reads other files from now on.
    pub(super) fn begin_trial(&mut self) {
        self.trial = Trial {
            standing_before: self.standing(),
            found_before: self.found.clone(),
            evidence: Evidence::Awaited,
        };
    }

    /// Records the result of checking the files on trial.
    pub(super) fn on_tried(&mut self, fault: Option<String>) {
        self.trial.evidence = fault.map_or(Evidence::Good, Evidence::Bad);
    }

    /// Whether the files on trial are still unchecked.
    pub(super) fn awaits_evidence(&self) -> bool {
        matches!(self.trial.evidence, Evidence::Awaited)
    }

    /// The fault of the files on trial.
    pub(super) fn trial_fault(&self) -> Option<&str> {
        match &self.trial.evidence {
            Evidence::Bad(fault) => Some(fault),
            _ => (self.standing() > self.trial.standing_before)
                .then_some("its Asterisk answers less than before"),
        }
    }

    /// Whether this active should be serving by now, but is not.
    pub(super) fn is_absent(&self) -> bool {
        self.attendance.is_absent(now())
    }

    fn is_guardless(&self) -> bool {
        let since = self.guardless_since;
        since.is_some_and(|since| now().since(since) >= GUARD_PATIENCE)
    }
}

impl Services {
    /// Asterisk is fully booted, or has read its files again.
    pub(super) fn on_found(&mut self, found: Option<Found>) {
        self.serving.found.clone_from(&found);
        let (Some(found), Some(configured)) = (found, self.files.present()) else {
            return self.serving.proof = Proof::default();
        };
        let snapshot = &configured.snapshot;
        let proof = found.judge(&snapshot.transports, self.whole_before());
        if let Some(problem) = proof.problem(&self.checked.node) {
            tracing::error!(reason = problem.reason, "{}", problem.message);
        } else {
            self.serving.whole = Some((snapshot.hash.clone(), found));
        }
        self.serving.proof = proof;
    }

    /// Checks a fully booted Asterisk on trial against the changed files.
    pub(super) fn gather_evidence(&self, booted: &Booted) {
        let Some((before, configured)) = self.files.on_trial() else {
            return;
        };
        let (old, new) = (before.snapshot.clone(), configured.snapshot.clone());
        let found_before = self.serving.trial.found_before.clone();
        let (booted, done) = (booted.clone(), self.done.clone());
        spawn_local(async move {
            let read = spawn_blocking(move || named(&old, &new));
            let named = read.await.expect("reading two snapshots does not panic");
            let named = named.unwrap_or_else(|error| {
                tracing::warn!(%error, "the changed files cannot be compared with what Asterisk has of them");
                Named::default()
            });
            let (before, now) = (found_before.as_ref(), booted.found.as_ref());
            let fault = trial::fault(&booted.ami, &named, before, now).await;
            let fault = fault.unwrap_or_else(|error| {
                tracing::warn!(error = %chain(&error), "Asterisk does not say what it made of the changed files");
                None
            });
            let _ = done.send(Done::Tried(fault)).await;
        });
    }

    /// Whether Asterisk has passed the check on this node with the current files.
    pub(super) fn has_been_whole(&self) -> bool {
        self.whole_before().is_some()
    }

    fn whole_before(&self) -> Option<&Found> {
        let (hash, found) = self.serving.whole.as_ref()?;
        let configured = self.files.present()?;
        (configured.snapshot.hash == *hash).then_some(found)
    }

    /// A boot of Asterisk was finished.
    pub(super) fn note_boot(&mut self) {
        self.serving.attendance.on_booted(now());
    }

    /// Checks transports and modules again after a reload.
    pub(super) fn prove_again(&self) {
        let Some(booted) = self.pbx.booted().cloned() else {
            return;
        };
        let done = self.done.clone();
        spawn_local(async move {
            let found = found_by(&booted.ami).await;
            let _ = done.send(Done::Proven(found)).await;
        });
    }

    /// The rank by which the core compares nodes; lower is better.
    pub(super) fn rank(&self) -> u8 {
        match self.serving.standing() {
            _ if self.serving.is_absent() => Condition::LAST_RESORT,
            Standing::Silent => Condition::LAST_RESORT,
            Standing::Partial => PARTIAL_RANK,
            Standing::Whole if self.channels.copies.borrow().is_outdated(now()) => {
                self.health
                    .assessment
                    .status
                    .level
                    .max(HealthLevel::Warning) as u8
            }
            Standing::Whole => self.health.assessment.status.level as u8,
        }
    }

    /// Records whether this active is serving, from the guard's reports.
    pub(super) fn tend_serving(&mut self) {
        let is_expected =
            self.active_epoch.is_some() && !self.ending.is_begun() && !self.mover.is_moving();
        let presence = match self.supervisor.phase() {
            _ if !is_expected => Presence::Serves,
            _ if !self.supervisor.has_guard() => Presence::WithoutGuard,
            Phase::Booted | Phase::Draining => Presence::Serves,
            _ => Presence::Boots,
        };
        self.serving.attendance.on_presence(now(), presence);
    }

    /// The next timer for absence, faults or a missing guard.
    pub(super) fn serving_deadline(&self) -> Option<BootTime> {
        let at = now();
        let guardless = self.serving.guardless_since;
        let told = guardless.map(|since| since.after(GUARD_PATIENCE));
        let due = [
            self.serving.attendance.next_deadline(at),
            self.serving.faults.next_deadline(),
            told,
        ];
        due.into_iter().flatten().filter(|due| *due > at).min()
    }

    /// Records that Asterisk failed while active, and tells the peers.
    pub(super) fn note_fault(&mut self, fault: Fault) {
        tracing::warn!(?fault, "the active's Asterisk failed");
        self.serving
            .faults
            .on_fault(now(), &self.checked.node, fault);
        let told = FaultTold {
            fault_of: self.checked.node.clone(),
            fault,
        };
        let json = serde_json::to_vec(&told).expect("two texts are JSON");
        let (seats, to_core) = (self.other_seats(), self.channels.to_core.clone());
        spawn_local(async move {
            let begun_at = now();
            for after in TELL_AFTER {
                sleep(begun_at.after(after).since(now())).await;
                for seat in &seats {
                    // A full queue is tolerated, because the message is repeated.
                    let _ = to_core.try_send(ToCore::SendLedger(*seat, vec![json.clone()]));
                }
            }
        });
    }

    /// Records the blamed fault once the move or in-place restart has happened. Recorded earlier, the fault could block that same move.
    pub(super) fn note_blamed_fault(&mut self) {
        if let Some(fault) = self.serving.blamed.take() {
            self.note_fault(fault);
        }
    }

    /// Handles a peer's `FaultTold` message; returns false if `json` is something else.
    pub(super) fn on_fault_told(&mut self, json: &[u8]) -> bool {
        let told = serde_json::from_slice::<FaultTold>(json);
        let Ok(told) = told else { return false };
        if self.checked.names.contains(&told.fault_of) {
            self.serving
                .faults
                .on_fault(now(), &told.fault_of, told.fault);
        }
        true
    }

    /// Whether a fault follows the role, so that another move would not help.
    pub(super) fn is_fault_following(&mut self) -> bool {
        self.active_epoch.is_some() && self.serving.faults.is_following(now())
    }

    /// The problem that keeps this node from serving, fully or in part.
    pub(super) fn serving_problem(&self) -> Option<Problem> {
        if self.serving.is_guardless() {
            return Some(Problem {
                reason: GUARD_MISSING.into(),
                message: format!(
                    "the guard of Asterisk on {} does not run, so neither does Asterisk: start it, or see the log of its container",
                    self.checked.node
                ),
            });
        }
        let follows = self
            .active_epoch
            .and_then(|_| self.serving.faults.problem());
        follows.or_else(|| self.serving.proof.problem(&self.checked.node))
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
    fn an_older_sidecar_takes_a_fault_for_an_empty_part() {
        let told = FaultTold {
            fault_of: "pbx-a".into(),
            fault: Fault::Ended,
        };
        let json = serde_json::to_vec(&told).unwrap();
        let part: Ledger = serde_json::from_slice(&json).unwrap();
        assert!(!Ledger::default().merge(&part));
        let ledger = serde_json::to_vec(&Ledger::default()).unwrap();
        assert!(serde_json::from_slice::<FaultTold>(&ledger).is_err());
    }
}
