//! `network.waitForTraffic`: a new active recovers calls and registers trunks only once the address that phones use has arrived. The calls' thread
//! sees the first packet; the limit, the status and the history are here.

use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use pbx_calls::Traffic;
use pbx_core::{BootTime, Epoch};
use pbx_crds::Reason;
use pbx_crds::report::Problem;

use super::address_calls::AddressCalls;
use crate::controller::context::Context;
use crate::controller::now;
use crate::state_store::history::History;

/// What an active knows of its traffic. Pure.
#[derive(Debug)]
pub(crate) struct TrafficWait {
    timeout: Option<Duration>,
    state: State,
    /// The address is known to be later than the limit, so the next packet still dates its arrival.
    is_late: bool,
    promoted_at: BootTime,
    /// When the trunks are registered again, the next last. Without calls the first packet may have been a scanner's, to the node's own public address.
    repeats: Vec<BootTime>,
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

/// What the trunks need when a wait ends.
#[derive(Clone, Copy)]
pub(crate) enum TrunkStep {
    Enable,
    Refresh,
}

impl TrafficWait {
    pub(crate) fn new(timeout: Option<Duration>) -> Self {
        Self {
            timeout,
            state: State::Standby,
            is_late: false,
            promoted_at: BootTime(0),
            repeats: Vec::new(),
        }
    }

    /// Whether the history's time of the traffic is that of its first packet.
    pub(crate) fn is_enabled(&self) -> bool {
        self.timeout.is_some()
    }

    pub(crate) fn holds_trunks(&self) -> bool {
        matches!(self.state, State::First(_))
    }

    /// `promoted_at` is none if a restarted sidecar finds that the traffic has come, or that the limit is over.
    pub(crate) fn on_active(&mut self, promoted_at: Option<BootTime>) {
        *self = Self::new(self.timeout);
        self.promoted_at = promoted_at.unwrap_or_default();
        self.state = promoted_at
            .filter(|_| self.is_enabled())
            .map_or(State::Here, State::First);
    }

    pub(crate) fn on_demoted(&mut self) {
        *self = Self::new(self.timeout);
    }

    /// The previous active's calls are settled. One that went on proves the traffic.
    pub(crate) fn on_calls(&mut self, is_any_recovered: bool) {
        if is_any_recovered {
            self.repeats.clear();
        } else if let State::Overdue { has_lost_calls } = &mut self.state {
            (*has_lost_calls, self.is_late) = (true, true);
        }
    }

    /// Returns the time since the promotion if this is its first packet.
    fn on_packet(&mut self, now: BootTime) -> Option<Duration> {
        if let State::First(since) | State::Again(since) = self.state {
            let times = [self.timeout?, self.timeout? / 3].map(|time| since.after(time));
            self.repeats = times.into_iter().filter(|at| *at > now).collect();
        }
        let is_first = std::mem::take(&mut self.is_late) || self.holds_trunks();
        is_first.then(|| now.since(self.promoted_at))
    }

    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        self.limit()
            .into_iter()
            .chain(self.repeats.last().copied())
            .min()
    }

    fn limit(&self) -> Option<BootTime> {
        let (State::First(since) | State::Again(since)) = self.state else {
            return None;
        };
        Some(since.after(self.timeout?))
    }

    /// A standby counts as waiting, since the calls' thread may learn of a promotion first.
    pub(crate) fn traffic(&self) -> Traffic {
        match self.state {
            State::Standby | State::First(_) | State::Again(_) if self.is_enabled() => {
                Traffic::Awaited
            }
            State::Overdue { .. } => Traffic::Overdue,
            _ => Traffic::Here,
        }
    }

    pub(crate) fn problem(&self, node: &str) -> Option<Problem> {
        let seconds = self.timeout?.as_secs();
        let (reason, message) = match self.state {
            State::First(_) | State::Again(_) => (
                Reason::TrafficPending,
                format!(
                    "{node} is active, and the address is on its way to it: calls and trunks follow with the first packet from a phone or trunk, or after {seconds} s"
                ),
            ),
            State::Overdue {
                has_lost_calls: true,
            } => (
                Reason::TrafficMissing,
                format!(
                    "{node} is active, but no packet of a phone or trunk has reached it, and the calls were lost after {seconds} s: \
                     check the balancer, route or cloud address that should lead to it, and its firewall"
                ),
            ),
            _ => return None,
        };
        Some(Problem { reason, message })
    }

    /// This node serves. A restarted sidecar `resumes` the wait of its predecessor.
    pub(crate) fn begin(&mut self, history: &mut History, epoch: Epoch, resumes: bool) {
        if resumes && self.is_enabled() {
            history.on_resumed(epoch.0.cast_signed());
        }
        let waited = || {
            let record = history.promotion_of(epoch.0.cast_signed())?;
            let waited = Timestamp::now()
                .duration_since(record.time.0)
                .unsigned_abs();
            (record.traffic_ms.is_none() && waited < self.timeout?).then_some(waited)
        };
        let waited = if resumes {
            waited()
        } else {
            Some(Duration::ZERO)
        };
        self.on_active(waited.map(|waited| now().before(waited)));
    }

    /// An address that had gone elsewhere is on its way back. Trunks may have registered from another address meanwhile.
    pub(crate) fn begin_again(&mut self) {
        if self.is_enabled() && matches!(self.state, State::Here | State::Overdue { .. }) {
            self.state = State::Again(now());
        }
    }

    fn leave(&mut self, next: State) -> Option<TrunkStep> {
        let before = self.state;
        if matches!(before, State::Standby | State::Here) {
            return None;
        }
        self.state = next;
        match before {
            State::First(_) => Some(TrunkStep::Enable),
            _ => Some(TrunkStep::Refresh),
        }
    }

    pub(crate) fn end(&mut self) -> Option<TrunkStep> {
        self.leave(State::Here)
    }

    pub(crate) fn record_arrival(&mut self, context: &Context, history: &mut History) {
        if let (Some(took), Some(epoch)) = (self.on_packet(now()), context.active_epoch) {
            tracing::info!(?took, "the traffic has arrived");
            history.on_traffic_moved(epoch.0.cast_signed(), took);
            context.update_ledger_metrics(history);
        }
    }

    /// Whether the trunks are to be registered again now.
    pub(crate) fn take_due_repeat(&mut self) -> bool {
        self.repeats.pop_if(|at| *at <= now()).is_some()
    }

    pub(crate) fn end_at_limit(
        &mut self,
        context: &Context,
        address: &AddressCalls,
    ) -> Option<TrunkStep> {
        self.limit().filter(|at| *at <= now())?;
        self.is_late |= self.holds_trunks() && address.lacks_address(context);
        tracing::info!("no traffic has come within network.waitForTraffic: going on");
        self.leave(State::Overdue {
            has_lost_calls: false,
        })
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
            wait.on_active((!resumes).then_some(NOW));
            let waits = traffic == Traffic::Awaited;
            assert_eq!(wait.traffic(), traffic);
            assert_eq!(wait.next_deadline(), waits.then(|| NOW.after(TIMEOUT)));
            assert_eq!(wait.problem("a").is_some(), waits);
        }
    }

    #[test]
    fn missing_traffic_is_a_problem_until_it_comes_or_the_role_leaves() {
        let ends: [fn(&mut TrafficWait); 2] = [|it| _ = it.end(), TrafficWait::on_demoted];
        for end in ends {
            let mut wait = TrafficWait::new(Some(TIMEOUT));
            wait.state = State::Overdue {
                has_lost_calls: false,
            };
            wait.on_calls(false);
            assert_eq!(wait.problem("a").unwrap().reason, "TrafficMissing");
            end(&mut wait);
            assert_eq!(wait.problem("a"), None);
        }
    }

    #[test]
    fn trunks_register_again_after_a_packet_unless_a_call_has_proved_it() {
        let mut wait = TrafficWait::new(Some(TIMEOUT));
        wait.on_active(Some(NOW));
        let early = Duration::from_secs(3);
        assert_eq!(wait.on_packet(NOW.after(early)), Some(early));
        assert_eq!(wait.repeats, [NOW.after(TIMEOUT), NOW.after(TIMEOUT / 3)]);
        wait.state = State::Here;
        wait.on_calls(true);
        assert_eq!(wait.next_deadline(), None);
    }

    #[test]
    fn no_traffic_is_a_problem_only_once_it_has_cost_calls() {
        let mut wait = TrafficWait::new(Some(TIMEOUT));
        wait.state = State::Overdue {
            has_lost_calls: false,
        };
        assert_eq!(wait.problem("a"), None);
        wait.on_calls(false);
        assert_eq!(wait.problem("a").unwrap().reason, "TrafficMissing");
        wait.on_demoted();
        assert_eq!(wait.problem("a"), None);
    }
}
