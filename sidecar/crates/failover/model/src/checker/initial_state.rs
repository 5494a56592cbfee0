//! The first state of an exploration: reached by the code itself, in a world without faults.

use std::time::Duration;

use pbx_core::{
    Epoch, Holder, Incarnation, LeaseContent, LeaseView, MAX_NODES, Occupant, Record, Seat, Seats,
};

use super::pod::{HashedPod, NOW, Pod};
use super::scenario::{FaultCounts, InitialState, STEP, Scenario};
use super::state::State;
use super::{Action, Process};

/// Longer than it takes to be alone for five T, and to renew for long.
const MAX_STEPS: usize = 60;

impl Scenario {
    /// Seat 0 serves, the other nodes are as the scenario says, and no message is in flight.
    pub(super) fn first_state(&self) -> State {
        // Cut links work until the exploration begins.
        if self.packets_per_link == 0 {
            return Self {
                packets_per_link: 1,
                ..*self
            }
            .first_state();
        }
        let mut state = self.seated();
        self.run_until(&mut state, |state| {
            let is_free = |lease: LeaseView| lease.content.holder == Holder::Nobody;
            state.pods[0].process.is_serving() && state.lease.is_some_and(is_free)
        });
        match self.initial_state {
            InitialState::Lengthened => self.lengthen(&mut state, self.nodes.into()),
            InitialState::Uneven => self.lengthen(&mut state, 1),
            _ => {}
        }
        if self.initial_state == InitialState::Alone {
            for index in 1..state.pods.len() {
                Self::crash(&mut state, index);
            }
            let hold = self.timing.witness_hold_alone;
            self.run_until(&mut state, |state| {
                state.lease.is_some_and(|lease| lease.content.hold == hold)
            });
            for index in 1..state.pods.len() {
                self.start(&mut state, index, false);
            }
        }
        if matches!(
            self.initial_state,
            InitialState::Suspended | InitialState::Superseded
        ) {
            self.cut_off_until_suspended(&mut state);
        }
        if self.initial_state == InitialState::Superseded {
            self.serve_elsewhere(&mut state);
            self.cut_off(&mut state);
        }
        state.packets.clear();
        state.fault_counts = FaultCounts::default();
        state
    }

    /// So many nodes want the longer deadtime. Disks are written only if the nodes wait for them.
    fn lengthen(&self, state: &mut State, pods: usize) {
        for pod in 0..pods {
            self.change_wish(state, pod);
            let deadtime = state.pods[pod].deadtime;
            if deadtime.is_some_and(|it| it.lengthening.lends_for().is_zero()) {
                self.store(state, pod);
            }
        }
        for _ in 0..3 {
            self.apply_action(state, Action::Advance);
            self.deliver_all(state, None);
        }
        let deadline = state.pods[0].process.deadline();
        assert!(
            deadline > Some(NOW.after(self.timing.deadtime)),
            "{state:#?}"
        );
    }

    fn cut_off_until_suspended(&self, state: &mut State) {
        self.cut_off(state);
        let process = state.pods[0].process;
        assert!(matches!(process, Process::Suspended { .. }), "{process:?}");
    }

    /// All but seat 0 hear each other and the API server, until one of them serves.
    fn serve_elsewhere(&self, state: &mut State) {
        for _ in 0..MAX_STEPS {
            self.apply_action(state, Action::Advance);
            self.deliver_all(state, Some(0));
            if state.pods.iter().any(|pod| pod.process.is_serving()) {
                return;
            }
        }
        panic!("{}: no other node serves: {state:#?}", self.name);
    }

    /// No message and no call arrives until every vote has expired. Only the leash of seat 0 suspends.
    fn cut_off(&self, state: &mut State) {
        let steps = self.timing.deadtime.as_nanos().div_ceil(STEP.as_nanos());
        for _ in 0..steps {
            self.apply_action(state, Action::Advance);
            if self.may_suspend(&state.pods[0]) {
                self.apply_action(state, Action::Suspend { pod: 0 });
            }
            state.packets.clear();
            state.calls.clear();
        }
    }

    /// The highest epoch that is explored.
    pub(super) fn max_epoch(&self) -> u64 {
        // Without faults, the first promotion uses at most a seat's second epoch.
        (2 + self.max_raises) * MAX_NODES as u64
    }

    fn run_until(&self, state: &mut State, is_done: impl Fn(&State) -> bool) {
        for _ in 0..MAX_STEPS {
            self.deliver_all(state, None);
            if is_done(state) {
                return;
            }
            self.apply_action(state, Action::Advance);
        }
        panic!("{}: the first state is not reached: {state:#?}", self.name);
    }

    /// Delivers everything in flight, except what concerns the pod that is cut off.
    fn deliver_all(&self, state: &mut State, cut_off: Option<usize>) {
        loop {
            if let Some(pod) = cut_off {
                let seat = state.pods[pod].seat;
                state
                    .packets
                    .retain(|it| it.to != pod && it.message.from != seat);
                state.calls.retain(|it| it.pod != pod);
            }
            let to_boot = state.pods.iter().position(|pod| Self::may_boot(pod));
            let to_act = state.pods.iter().position(|pod| !pod.orders.is_empty());
            let action = if let Some(pod) = to_act {
                Action::RunGuardOrder { pod }
            } else if !state.calls.is_empty() {
                Action::Answer { call: 0 }
            } else if !state.packets.is_empty() {
                Action::Deliver { packet: 0 }
            } else if let Some(pod) = to_boot {
                Action::Boot { pod }
            } else {
                return;
            };
            self.apply_action(state, action);
        }
    }

    /// Every node seated, out of quarantine, with a running standby's Asterisk.
    fn seated(&self) -> State {
        let mut occupants = [None; MAX_NODES];
        for seat in 0..self.nodes {
            occupants[usize::from(seat)] = Some(Occupant(1_000 + u128::from(seat)));
        }
        let seats = Seats {
            count: self.nodes,
            occupants,
            requested: [false; MAX_NODES],
        };
        let content = LeaseContent {
            holder: Holder::Nobody,
            epoch: Epoch(0),
            hold: self.timing.witness_hold,
            seats,
        };
        let mut state = State {
            pods: Vec::new(),
            packets: Vec::new(),
            lease: Some(LeaseView {
                uid: 1,
                version: 1,
                content,
            }),
            calls: Vec::new(),
            fault_counts: FaultCounts::default(),
            has_violated_invariant: false,
            has_ignored_rival: false,
            has_resumed_after_another: false,
        };
        for seat in 0..self.nodes {
            let mut pod = Pod::new(Seat(seat), Occupant(1_000 + u128::from(seat)));
            pod.record = Some(record(&pod, seats));
            pod.process = Process::Unarmed;
            pod.disk = Some(Duration::ZERO);
            state.pods.push(HashedPod::new(pod));
            self.start(&mut state, usize::from(seat), true);
        }
        state
    }
}

fn record(pod: &Pod, seats: Seats) -> Record {
    Record {
        occupant: pod.occupant,
        incarnation: Incarnation(1),
        highest_epoch: Epoch(0),
        grant: None,
        bid: None,
        seats: Some(seats),
        struck: [false; MAX_NODES],
        former: [None; MAX_NODES],
        has_left: false,
        resumable: None,
    }
}
