//! `network.waitForTraffic`: a new active recovers calls and registers trunks only once the address that phones use has arrived. The calls' thread
//! sees the first packet; the limit, the status and the history are here.

use std::time::Duration;

use pbx_calls::Traffic;
use pbx_core::BootTime;
use pbx_crds::report::{Problem, TRAFFIC_MISSING, TRAFFIC_PENDING};

use super::{Controller, now};

/// What an active knows of its traffic. Pure.
#[derive(Debug)]
pub(super) struct TrafficWait {
    timeout: Option<Duration>,
    state: State,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Standby,
    /// Since the promotion. Asterisk still has the standby's files, without trunks.
    First(BootTime),
    /// Since an address that had gone elsewhere was taken back.
    Again(BootTime),
    /// No traffic came in time. That is usual where nobody is on the phone.
    Overdue {
        has_lost_calls: bool,
    },
    Here,
}

impl TrafficWait {
    pub(super) fn new(timeout: Option<Duration>) -> Self {
        Self {
            timeout,
            state: State::Standby,
        }
    }

    /// Whether the history's time of the traffic is that of its first packet.
    pub(super) fn is_enabled(&self) -> bool {
        self.timeout.is_some()
    }

    pub(super) fn holds_trunks(&self) -> bool {
        matches!(self.state, State::First(_))
    }

    /// `resumes`: a restarted sidecar has found its Asterisk serving.
    pub(super) fn on_active(&mut self, now: BootTime, resumes: bool) {
        self.state = if self.is_enabled() && !resumes {
            State::First(now)
        } else {
            State::Here
        };
    }

    pub(super) fn on_demoted(&mut self) {
        self.state = State::Standby;
    }

    /// None of the previous active's calls has answered its recovery.
    pub(super) fn on_all_calls_lost(&mut self) {
        if let State::Overdue { has_lost_calls } = &mut self.state {
            *has_lost_calls = true;
        }
    }

    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        let (State::First(since) | State::Again(since)) = self.state else {
            return None;
        };
        Some(since.after(self.timeout?))
    }

    /// A standby counts as waiting, since the calls' thread may learn of a promotion first.
    pub(super) fn traffic(&self) -> Traffic {
        match self.state {
            State::Standby | State::First(_) | State::Again(_) if self.is_enabled() => {
                Traffic::Awaited
            }
            State::Overdue { .. } => Traffic::Overdue,
            _ => Traffic::Here,
        }
    }

    pub(super) fn problem(&self, node: &str) -> Option<Problem> {
        let seconds = self.timeout?.as_secs();
        let (reason, message) = match self.state {
            State::First(_) | State::Again(_) => (
                TRAFFIC_PENDING,
                format!(
                    "{node} is active, and the address is on its way to it: calls and trunks follow with the first packet from a phone or trunk, or after {seconds} s"
                ),
            ),
            State::Overdue {
                has_lost_calls: true,
            } => (
                TRAFFIC_MISSING,
                format!(
                    "{node} is active, but no packet of a phone or trunk has reached it, and the calls were lost after {seconds} s: \
                     check the balancer, route or cloud address that should lead to it, and its firewall"
                ),
            ),
            _ => return None,
        };
        Some(Problem {
            reason: reason.into(),
            message,
        })
    }
}

impl Controller {
    /// The first packet has come.
    pub(super) fn on_traffic_arrived(&mut self) {
        if let (State::First(since), Some(epoch)) = (self.traffic_wait.state, self.active_epoch) {
            let took = now().since(since);
            tracing::info!(?took, "the traffic has arrived");
            self.history.on_traffic_moved(epoch.0.cast_signed(), took);
            self.update_ledger_metrics();
        }
        self.end_traffic_wait();
    }

    /// The address is known to be here.
    pub(super) fn end_traffic_wait(&mut self) {
        self.leave_traffic_wait(State::Here);
    }

    /// An address that had gone elsewhere is on its way back. Trunks may have registered from another address meanwhile.
    pub(super) fn await_traffic_again(&mut self) {
        let wait = &mut self.traffic_wait;
        if wait.is_enabled() && matches!(wait.state, State::Here | State::Overdue { .. }) {
            wait.state = State::Again(now());
        }
    }

    /// Ends the wait at its limit, and tells the calls' thread.
    pub(super) fn tick_traffic_wait(&mut self) {
        if self
            .traffic_wait
            .next_deadline()
            .is_some_and(|at| at <= now())
        {
            tracing::info!("no traffic has come within network.waitForTraffic: going on");
            self.leave_traffic_wait(State::Overdue {
                has_lost_calls: false,
            });
        }
        let traffic = self.traffic_wait.traffic();
        self.channels
            .traffic
            .send_if_modified(|known| std::mem::replace(known, traffic) != traffic);
    }

    fn leave_traffic_wait(&mut self, next: State) {
        let before = self.traffic_wait.state;
        if matches!(before, State::Standby | State::Here) {
            return;
        }
        self.traffic_wait.state = next;
        match before {
            State::First(_) => self.enable_trunks(),
            // A planned move may have unregistered them.
            _ if self.switchover.is_moving() || self.shutdown.is_started() => {}
            _ => self.reregister_trunks(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000);
    const TIMEOUT: Duration = Duration::from_secs(30);

    #[test]
    fn only_a_promotion_with_the_field_set_waits() {
        for (timeout, resumes, traffic) in [
            (Some(TIMEOUT), false, Traffic::Awaited),
            (Some(TIMEOUT), true, Traffic::Here),
            (None, false, Traffic::Here),
        ] {
            let mut wait = TrafficWait::new(timeout);
            wait.on_active(NOW, resumes);
            let waits = traffic == Traffic::Awaited;
            assert_eq!(wait.traffic(), traffic);
            assert_eq!(wait.next_deadline(), waits.then(|| NOW.after(TIMEOUT)));
            assert_eq!(wait.problem("a").is_some(), waits);
        }
    }

    #[test]
    fn no_traffic_is_a_problem_only_once_it_has_cost_calls() {
        let mut wait = TrafficWait::new(Some(TIMEOUT));
        wait.state = State::Overdue {
            has_lost_calls: false,
        };
        assert_eq!(wait.problem("a"), None);
        wait.on_all_calls_lost();
        assert_eq!(wait.problem("a").unwrap().reason, TRAFFIC_MISSING);
        wait.on_demoted();
        assert_eq!(wait.problem("a"), None);
    }
}
