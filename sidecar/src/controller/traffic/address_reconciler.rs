//! Keeps an address at the active by the commands `check` and `take`: a pure state machine.
//!
//! A vendor's API has no watch and no epoch, and its last call wins. So only repeated checks find an earlier active's late call, and nothing is
//! ever released: a late release would take the address from the new active.
//!
//! ```text
//!  standby: Check, seldom ──promoted──► last seen here: Check ──► here: Check, often and then seldom
//!                                       otherwise:      Take ───► Check ──► elsewhere: Take again, after a back-off
//! ```

use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::backoff::Backoff;
use pbx_crds::report::Problem;

use crate::address_commands::{Answer, Verb};

/// Hetzner Cloud allows a project one request a second on average, which its other users need too.
const OFTEN: Duration = Duration::from_secs(5);
const SELDOM: Duration = Duration::from_mins(1);
/// How long checks are frequent after a move.
const SETTLE_TIME: Duration = Duration::from_mins(2);
/// Before a take is read back, and before the first retry of a failed command.
const SOON: Duration = Duration::from_secs(1);
/// For this long a standby may still find the address at itself while the active has not noticed: a take may last 30 s.
const DISPUTE_TIME: Duration = Duration::from_secs(45);
const MAX_TAKE_BACKOFF: Duration = Duration::from_secs(30);

/// What an answer means for a node that waits for its traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressEvent {
    /// The address was here at the promotion.
    HereAlready,
    /// An address that was elsewhere is on its way back.
    TakenBack,
}

/// The state machine.
#[derive(Debug)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct AddressReconciler {
    is_serving: bool,
    /// The last check found the address here.
    is_here: bool,
    /// No take was accepted since the promotion, or since the address was last found elsewhere.
    needs_take: bool,
    /// No command has ended since the promotion.
    is_first_call: bool,
    /// Whether any check has succeeded.
    has_checked: bool,
    /// Why the address does not lead to this active. It stays after an accepted take until a check has ended.
    elsewhere: Option<String>,
    /// How many checks in a row have failed, and why the last did.
    check_failures: Option<(u32, String)>,
    /// Another node is active, and reports no problem with the address.
    is_claimed_by_peer: bool,
    /// The first and the last check that found the address at this standby all the same.
    dispute: Option<(BootTime, BootTime)>,
    /// Takes since the address last stayed here for [`SETTLE_TIME`].
    takes: u32,
    next_take_at: BootTime,
    often_until: BootTime,
    next: (Verb, BootTime),
    in_flight: Option<Verb>,
}

impl AddressReconciler {
    /// A standby, whose first check is due.
    pub fn new(now: BootTime) -> Self {
        Self {
            is_serving: false,
            is_here: false,
            needs_take: false,
            is_first_call: false,
            has_checked: false,
            elsewhere: None,
            check_failures: None,
            is_claimed_by_peer: false,
            dispute: None,
            takes: 0,
            next_take_at: now,
            often_until: now,
            next: (Verb::Check, now),
            in_flight: None,
        }
    }

    /// This node serves; the caller ends a command that runs. If it `resumes` after a sidecar restart, the address is presumed to be here.
    pub fn on_serving(&mut self, now: BootTime, resumes: bool) {
        self.change_role(now, true);
        self.is_here |= resumes;
        // The previous sidecar's take may have changed the API's answer before the traffic.
        self.is_first_call = !resumes;
        let verb = if self.is_here {
            Verb::Check
        } else {
            Verb::Take
        };
        self.next = (verb, now);
    }

    /// This node serves no longer; the caller ends a command that runs.
    pub fn on_demoted(&mut self, now: BootTime) {
        self.change_role(now, false);
        // The successor takes the address at once. A check would only delay this node's take if the role came back.
        self.is_here = false;
        self.next = (Verb::Check, now.after(OFTEN));
    }

    /// A silent peer is heard again. If it was active, a take that it had begun may reach the API now.
    pub fn on_peer_returned(&mut self, now: BootTime) {
        if self.is_serving {
            self.often_until = now.after(SETTLE_TIME);
            self.next.1 = self.next.1.min(now.after(OFTEN));
        }
    }

    /// Sets whether another node is active, and reports no problem with the address.
    pub fn on_active_peer(&mut self, claims_address: bool) {
        // The peer's take has worked since this standby last checked.
        if claims_address && !self.is_claimed_by_peer && !self.is_serving {
            self.is_here = false;
        }
        self.is_claimed_by_peer = claims_address;
        self.dispute = self.dispute.filter(|_| claims_address);
    }

    /// Returns the command that is due, which the caller must start at once.
    pub fn on_tick(&mut self, now: BootTime) -> Option<Verb> {
        self.next_deadline().filter(|due_at| *due_at <= now)?;
        self.in_flight = Some(self.next.0);
        self.in_flight
    }

    /// When [`AddressReconciler::on_tick`] has something to do.
    pub fn next_deadline(&self) -> Option<BootTime> {
        self.in_flight.is_none().then_some(self.next.1)
    }

    /// The command that was started last has ended.
    pub fn on_answer(&mut self, now: BootTime, answer: Answer) -> Option<AddressEvent> {
        let is_first_call = std::mem::take(&mut self.is_first_call);
        match self.in_flight.take()? {
            Verb::Take => self.on_take(now, answer),
            Verb::Check => {
                self.on_check(now, answer);
                let is_here = self.is_here && self.check_failures.is_none();
                (is_first_call && is_here).then_some(AddressEvent::HereAlready)
            }
        }
    }

    /// Whether this is a standby that does not know yet whether its commands work.
    pub fn awaits_first_check(&self) -> bool {
        !self.is_serving && !self.has_checked && self.check_failures.is_none()
    }

    /// The problem of an active to which the address does not lead.
    pub fn address_problem(&self, node: &str) -> Option<Problem> {
        let why = self.elsewhere.as_ref()?;
        Some(Problem {
            reason: Reason::AddressElsewhere,
            message: format!(
                "{node} is active, but does not have the address, and keeps trying to take it (network.commands): {why}"
            ),
        })
    }

    /// The problem of failing checks. A single failure of a check that has worked is none.
    pub fn check_problem(&self, node: &str) -> Option<Problem> {
        if self
            .dispute
            .is_some_and(|(first, last)| last.since(first) >= DISPUTE_TIME)
        {
            return Some(Problem {
                reason: Reason::CommandFailed,
                message: format!(
                    "{node} or the active would never take the address (network.commands): both find the address at themselves: correct check or expect"
                ),
            });
        }
        let (count, why) = self.check_failures.as_ref()?;
        let effect = if self.is_serving {
            "does not know where the address is"
        } else {
            "may be unable to take the address at a failover"
        };
        (*count > 1 || !self.has_checked).then(|| Problem {
            reason: Reason::CommandFailed,
            message: format!("{node} {effect} (network.commands): check failed: {why}"),
        })
    }

    fn change_role(&mut self, now: BootTime, is_serving: bool) {
        *self = Self {
            is_serving,
            needs_take: is_serving,
            is_first_call: is_serving,
            is_here: self.is_here,
            has_checked: self.has_checked,
            check_failures: self.check_failures.take(),
            often_until: now.after(SETTLE_TIME),
            ..Self::new(now)
        };
    }

    fn on_take(&mut self, now: BootTime, answer: Answer) -> Option<AddressEvent> {
        self.takes = self.takes.saturating_add(1);
        // Also after a failure: a take that has timed out may have had its effect.
        self.next = (Verb::Check, now.after(SOON));
        if let Answer::Failed(why) = answer {
            self.next_take_at = now.after(backoff(SOON, self.takes, MAX_TAKE_BACKOFF));
            self.elsewhere = (!self.is_here).then(|| format!("take failed: {why}"));
            return None;
        }
        // An API may show the old state for some seconds.
        self.next_take_at = now.after(backoff(OFTEN, self.takes, MAX_TAKE_BACKOFF));
        self.needs_take = false;
        self.elsewhere.as_ref().map(|_| AddressEvent::TakenBack)
    }

    fn on_check(&mut self, now: BootTime, answer: Answer) {
        let failures = self.check_failures.take().map_or(0, |(count, _)| count);
        match answer {
            Answer::Failed(why) => {
                self.check_failures = Some((failures.saturating_add(1), why));
                self.is_here &= self.is_serving;
                if !self.needs_take {
                    self.elsewhere = None;
                }
            }
            Answer::Elsewhere(why) => {
                // The error of a failed take says more.
                if self.is_serving && !(self.needs_take && self.elsewhere.is_some()) {
                    self.elsewhere = Some(format!("check finds it elsewhere: {why}"));
                }
                (self.is_here, self.needs_take) = (false, self.is_serving);
            }
            Answer::Here | Answer::Accepted => {
                if self.elsewhere.take().is_some() {
                    self.often_until = now.after(SETTLE_TIME);
                } else if now >= self.often_until {
                    self.takes = 0;
                }
                (self.is_here, self.needs_take) = (true, false);
            }
        }
        let is_disputed = self.is_here && self.is_claimed_by_peer && !self.is_serving;
        self.dispute = is_disputed.then(|| (self.dispute.map_or(now, |(first, _)| first), now));
        self.has_checked |= self.check_failures.is_none();
        self.next = self.step_after_check(now);
    }

    /// A take is repeated only right after a check.
    fn step_after_check(&self, now: BootTime) -> (Verb, BootTime) {
        let is_settling = now < self.often_until && (self.is_serving || self.is_here);
        let check_at = now.after(match &self.check_failures {
            Some((count, _)) => backoff(SOON, *count, SELDOM),
            None if is_settling => OFTEN,
            None => SELDOM,
        });
        match self.needs_take {
            true if self.next_take_at <= now => (Verb::Take, now),
            true => (Verb::Check, check_at.min(self.next_take_at)),
            false => (Verb::Check, check_at),
        }
    }
}

/// `first` after one attempt, and twice as long after each further one.
fn backoff(first: Duration, attempts: u32, longest: Duration) -> Duration {
    Backoff::new(first, longest).after(attempts.saturating_sub(1))
}

#[cfg(test)]
#[path = "address_reconciler_tests.rs"]
mod tests;
