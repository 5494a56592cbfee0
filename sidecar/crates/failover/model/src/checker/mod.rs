//! A model checker (stateright) of the production code: states hold clones of the real nodes.
//!
//! Time goes in steps of a quarter of T; between two steps everything that is on its way may arrive in any order, twice, or never: loss,
//! reordering and delay are modelled as deliveries that do *not* happen in time. A call to the API takes effect at once, late, or never,
//! and its answer may be lost. Stamps are kept relative to now ([`pbx_core::Rebase`]), so states repeat.

mod deadtime;
mod initial_state;
mod pod;
mod scenario;
mod state;
mod transitions;

use std::time::{Duration, Instant};

use pbx_core::{CallId, OnQuorumLoss, Role, Seat};
use stateright::{Checker, HasDiscoveries, Model, Property};

pub use pod::{Deadtime, HashedPod, NOW, Order, Pod, Process};
pub use scenario::{
    FaultCounts, InitialState, LONGER_TIMING, NO_FAULTS, SCENARIOS, Scenario, TIMING,
};
pub use state::{Call, Packet, State};

/// One transition. Numbers are indices into the state's lists.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "as in the world's events")]
pub enum Action {
    Advance,
    Deliver { packet: usize },
    Duplicate { packet: usize },
    RunGuardOrder { pod: usize },
    DeliverGuardEvent { pod: usize },
    Answer { call: usize },
    LoseAnswer { call: usize },
    Boot { pod: usize },
    Suspend { pod: usize },
    CrashAsterisk { pod: usize },
    Crash { pod: usize },
    Reboot { pod: usize },
    Restart { pod: usize, keeps_record: bool },
    Pause { pod: usize },
    StopClock { pod: usize },
    Force { pod: usize },
    Resume { pod: usize },
    Switchover { pod: usize },
    Replace { seat: u8 },
    Leave { pod: usize },
    Depart { pod: usize },
    Vacate { pod: usize },
    Resize,
    ReadSeatMap { pod: usize },
    NewLease,
    ChangeTimings { pod: usize },
    Report { from: usize, to: usize },
    ChangeWish { pod: usize },
    Store { pod: usize },
    LoseDisk { pod: usize },
}

/// At most one pod serves.
pub const ONE_SERVES: &str = "at most one serves";
/// No node breaks an invariant of its own.
pub const INVARIANTS_HOLD: &str = "no node violates an invariant";
/// An active that learns that it is outranked stops at once (R15).
pub const OUTRANKED_STOPS: &str = "an outranked active stops";
/// No Asterisk is resumed after another has served (I8).
pub const NONE_RESUMES_LATE: &str = "no Asterisk is resumed after another has served";
/// Guards against a vacuous check: the role moves in some run.
pub const FAILS_OVER: &str = "another serves";

/// The result of an exploration.
#[derive(Clone, Debug)]
pub struct Exploration {
    /// States visited, including repeats.
    pub states: usize,
    /// Distinct states.
    pub unique: usize,
    /// The longest of the shortest paths.
    pub depth: usize,
    /// All states within the limits were seen.
    pub is_exhaustive: bool,
    /// The path to a violated property, if any.
    pub violation: Option<String>,
    /// A pod other than the first served in some state.
    pub fails_over: bool,
}

/// Explores at most so many states, breadth first, so that a violation is shown on a shortest path.
pub fn explore(
    scenario: Scenario,
    max_states: usize,
    threads: usize,
    limit: Duration,
) -> Exploration {
    let start = Instant::now();
    let checker = scenario
        .checker()
        .threads(threads)
        .target_state_count(max_states)
        .timeout(limit)
        .finish_when(HasDiscoveries::AnyFailures)
        .spawn_bfs()
        .join();
    let discoveries = checker.discoveries();
    let violation = [
        ONE_SERVES,
        INVARIANTS_HOLD,
        OUTRANKED_STOPS,
        NONE_RESUMES_LATE,
    ]
    .iter()
    .find_map(|name| {
        let path = discoveries.get(name)?;
        let actions: Vec<String> = path
            .clone()
            .into_actions()
            .iter()
            .map(|action| format!("{action:?}"))
            .collect();
        Some(format!("violated: {name}\n  {}", actions.join("\n  ")))
    });
    Exploration {
        states: checker.state_count(),
        unique: checker.unique_state_count(),
        depth: checker.max_depth(),
        is_exhaustive: checker.state_count() < max_states
            && start.elapsed() < limit
            && violation.is_none(),
        violation,
        fails_over: discoveries.contains_key(FAILS_OVER),
    }
}

impl Model for Scenario {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![self.first_state()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        actions.push(Action::Advance);
        for (packet, it) in state.packets.iter().enumerate() {
            if state.pods[it.to].node.is_some() && !state.pods[it.to].is_paused {
                actions.push(Action::Deliver { packet });
                if state.fault_counts.duplicates < self.limits.duplicates {
                    actions.push(Action::Duplicate { packet });
                }
            }
        }
        for (call, it) in state.calls.iter().enumerate() {
            let is_paused = state.pods[it.pod].is_paused;
            if it.answer.is_none() || !is_paused {
                actions.push(Action::Answer { call });
            }
            if it.answer.is_none() && it.id != CallId(0) {
                actions.push(Action::LoseAnswer { call });
            }
        }
        for pod in 0..state.pods.len() {
            self.actions_of_pod(state, pod, actions);
        }
        self.cluster_faults(state, actions);
    }

    fn next_state(&self, last: &State, action: Action) -> Option<State> {
        let mut state = last.clone();
        self.apply_action(&mut state, action);
        state.normalize();
        Some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_SERVES, |_, state: &State| state.serving() <= 1),
            Property::always(INVARIANTS_HOLD, |_, state: &State| {
                !state.has_violated_invariant
            }),
            Property::always(OUTRANKED_STOPS, |_, state: &State| !state.has_ignored_rival),
            Property::always(NONE_RESUMES_LATE, |scenario: &Self, state: &State| {
                let is_exempt = scenario.on_quorum_loss == OnQuorumLoss::Continue
                    || state.fault_counts.clock_stops > 0
                    || state.fault_counts.forces > 0;
                is_exempt || !state.has_resumed_after_another
            }),
            Property::sometimes(FAILS_OVER, |_, state: &State| {
                state.pods[1..].iter().any(|pod| pod.process.is_serving())
            }),
        ]
    }

    fn within_boundary(&self, state: &State) -> bool {
        let epochs = state.pods.iter().filter_map(|pod| pod.node.as_ref());
        let highest = epochs.map(|node| node.view(NOW).highest_epoch.0).max();
        highest.unwrap_or_default() <= self.max_epoch()
    }
}

impl Scenario {
    fn actions_of_pod(&self, state: &State, pod: usize, actions: &mut Vec<Action>) {
        let (it, used, limits) = (&state.pods[pod], &state.fault_counts, &self.limits);
        // The leash may run while all else stands still, and may fail to run at any time.
        if self.may_suspend(it) {
            actions.push(Action::Suspend { pod });
        }
        if it.vacated_in == Some(0) {
            actions.push(Action::Vacate { pod });
        }
        if it.is_paused {
            return actions.push(Action::Resume { pod });
        }
        let Some(node) = &it.node else {
            return actions.push(Action::Reboot { pod });
        };
        let mut offer = |is_possible: bool, action: Action| {
            if is_possible {
                actions.push(action);
            }
        };
        offer(!it.orders.is_empty(), Action::RunGuardOrder { pod });
        offer(
            !it.guard_events.is_empty(),
            Action::DeliverGuardEvent { pod },
        );
        offer(Self::may_boot(it), Action::Boot { pod });
        let is_alive = it.process != Process::Dead;
        offer(
            is_alive && used.asterisk_crashes < limits.asterisk_crashes,
            Action::CrashAsterisk { pod },
        );
        offer(used.crashes < limits.crashes, Action::Crash { pod });
        for (keeps_record, is_left) in [
            (true, used.restarts < limits.restarts),
            (
                false,
                used.restarts_without_record < limits.restarts_without_record,
            ),
        ] {
            offer(is_left, Action::Restart { pod, keeps_record });
        }
        offer(
            used.timing_changes < limits.timing_changes,
            Action::ChangeTimings { pod },
        );
        for from in (0..state.pods.len()).filter(|_| used.timing_changes > 0) {
            offer(
                self.with_report(state, from, pod) != it.timings,
                Action::Report { from, to: pod },
            );
        }
        offer(used.wishes < limits.wishes, Action::ChangeWish { pod });
        offer(it.is_writing(), Action::Store { pod });
        offer(
            used.disk_losses < limits.disk_losses,
            Action::LoseDisk { pod },
        );
        offer(used.pauses < limits.pauses, Action::Pause { pod });
        offer(
            used.clock_stops < limits.clock_stops,
            Action::StopClock { pod },
        );
        offer(used.forces < limits.forces, Action::Force { pod });
        offer(used.departures < limits.departures, Action::Depart { pod });
        let is_active = node.view(NOW).role == Role::Active;
        offer(
            is_active && used.switchovers < limits.switchovers,
            Action::Switchover { pod },
        );
    }

    fn cluster_faults(&self, state: &State, actions: &mut Vec<Action>) {
        if state.fault_counts.replacements < self.limits.replacements {
            actions.extend((0..self.nodes).map(|seat| Action::Replace { seat }));
        }
        self.resize_actions(state, actions);
        if state.fault_counts.lease_losses < self.limits.lease_losses {
            actions.push(Action::NewLease);
        }
    }

    /// A node leaves in order (for a resize, the last one); the operator changes the number; a shell finds another map in the Lease.
    fn resize_actions(&self, state: &State, actions: &mut Vec<Action>) {
        let Some(seats) = state.lease.map(|lease| lease.content.seats) else {
            return;
        };
        for (pod, it) in state.pods.iter().enumerate() {
            let view = it.node.as_ref().map(|node| node.view(NOW));
            let Some(view) = view.filter(|_| !it.is_paused) else {
                continue;
            };
            let is_last = it.seat.0 == 2 && seats.count == 3;
            let leaves = matches!(view.role, Role::Leaving | Role::Left);
            let may_leave = is_last || self.limits.resizes == 0;
            if may_leave && !leaves && state.fault_counts.leaves < self.limits.leaves {
                actions.push(Action::Leave { pod });
            }
            if state.fault_counts.resizes > 0
                && view.seats.is_some_and(|own| own.count != seats.count)
            {
                actions.push(Action::ReadSeatMap { pod });
            }
        }
        if state.fault_counts.resizes < self.limits.resizes && Self::may_resize(state) {
            actions.push(Action::Resize);
        }
    }

    pub(crate) fn apply_action(&self, state: &mut State, action: Action) {
        match action {
            Action::Advance => self.advance(state),
            Action::Deliver { packet } => {
                let packet = state.packets.remove(packet);
                let reveals_rival = state.reveals_rival(&packet);
                self.deliver(state, &packet);
                state.has_ignored_rival |= reveals_rival && state.is_active(packet.to);
            }
            Action::Duplicate { packet } => {
                state.fault_counts.duplicates += 1;
                self.deliver(state, &state.packets[packet].clone());
            }
            Action::RunGuardOrder { pod } => self.run_guard_order(state, pod),
            Action::DeliverGuardEvent { pod } => self.deliver_guard_event(state, pod),
            Action::Answer { call } => self.answer_call(state, call, false),
            Action::LoseAnswer { call } => self.answer_call(state, call, true),
            Action::Store { pod } => self.store(state, pod),
            Action::Boot { pod } => self.boot(state, pod),
            Action::Suspend { pod } => self.suspend(state, pod),
            Action::Vacate { pod } => Self::vacate(state, pod),
            Action::Reboot { pod } => self.start(state, pod, false),
            Action::ReadSeatMap { pod } => self.read_seat_map(state, pod),
            Action::Report { from, to } => {
                let timings = self.with_report(state, from, to);
                state.change(to, |pod| pod.timings = timings);
                self.follow_timings(state, to);
            }
            Action::Resume { pod } => state.change(pod, |pod| {
                pod.is_paused = false;
                pod.is_clock_stopped = false;
            }),
            fault => self.fault(state, fault),
        }
        state.mark_superseded();
    }

    fn fault(&self, state: &mut State, fault: Action) {
        let used = &mut state.fault_counts;
        match fault {
            Action::CrashAsterisk { pod } => {
                used.asterisk_crashes += 1;
                self.crash_asterisk(state, pod);
            }
            Action::Crash { pod } => {
                used.crashes += 1;
                Self::crash(state, pod);
            }
            Action::Restart { pod, keeps_record } => {
                used.restarts += u8::from(keeps_record);
                used.restarts_without_record += u8::from(!keeps_record);
                self.start(state, pod, keeps_record);
            }
            Action::Pause { pod } => {
                used.pauses += 1;
                state.change(pod, |pod| pod.is_paused = true);
            }
            Action::StopClock { pod } => {
                used.clock_stops += 1;
                self.stop_clock(state, pod);
            }
            Action::Force { pod } => {
                used.forces += 1;
                self.input(
                    state,
                    pod,
                    pbx_core::Input::Command(pbx_core::Command::Force),
                );
            }
            Action::Switchover { pod } => {
                used.switchovers += 1;
                self.switch_over(state, pod);
            }
            Action::Replace { seat } => {
                used.replacements += 1;
                self.replace(state, Seat(seat));
            }
            Action::Leave { pod } => {
                used.leaves += 1;
                self.leave(state, pod);
            }
            Action::Depart { pod } => {
                used.departures += 1;
                self.depart(state, pod);
            }
            Action::Resize => {
                used.resizes += 1;
                self.resize(state);
            }
            Action::ChangeTimings { pod } => {
                used.timing_changes += 1;
                self.change_timings(state, pod);
            }
            Action::ChangeWish { pod } => {
                used.wishes += 1;
                self.change_wish(state, pod);
            }
            Action::LoseDisk { pod } => {
                used.disk_losses += 1;
                Self::crash(state, pod);
                state.change(pod, |pod| pod.disk = None);
            }
            Action::NewLease => {
                used.lease_losses += 1;
                self.recreate_lease(state);
            }
            _ => {}
        }
    }
}
