//! Applies each action to the state: the node takes an input, and its effects are carried out.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use pbx_core::{
    ApiAnswer, ApiCall, BootTime, CallId, Cause, Command, Condition, Deadtimes, Effect,
    FoundAtStart, GuardEvent, Holder, Incarnation, Input, LeaseContent, LeaseView, LeaseWrite,
    Lengthening, Node, Occupant, Rebase, Role, Seat, Settings, Start, TimingChange, TimingRange,
    drop_rule, shift_back,
};
use pbx_guard::deadline::{Deadline, SuspendPolicy, Verdict};

use super::pod::{Deadtime, HashedPod, NOW, Order, Pod, Process};
use super::scenario::{STEP, Scenario, Ticks};
use super::state::{Call, State};

impl Scenario {
    /// Applies one input to a pod's node, with all its immediate consequences.
    #[allow(
        clippy::large_types_passed_by_value,
        reason = "each is made for this call"
    )]
    pub(super) fn input(&self, state: &mut State, index: usize, input: Input) {
        let mut pod = Pod::clone(&state.pods[index]);
        let Some(node) = &mut pod.node else { return };
        let mut effects = Vec::new();
        drop_rule(self.dropped_rule);
        let stepped = catch_unwind(AssertUnwindSafe(|| node.step(NOW, input, &mut effects)));
        state.has_violated_invariant |= stepped.is_err();
        self.apply_effects(state, index, pod, effects);
    }

    /// Starts a sidecar, which learns Asterisk's state from its guard.
    pub(super) fn start(&self, state: &mut State, index: usize, keeps_record: bool) {
        let mut pod = Pod::clone(&state.pods[index]);
        pod.record = pod.record.filter(|_| keeps_record);
        pod.is_ready = false;
        pod.orders.clear();
        pod.guard_events.clear();
        let used = state.fault_counts;
        let restarts = used.crashes
            + used.restarts
            + used.restarts_without_record
            + used.replacements
            + used.departures
            + used.disk_losses
            + used.resizes;
        let start = Start {
            now: NOW,
            incarnation: Incarnation(10 + u64::from(restarts)),
            record: pod.record,
            guard: match pod.process {
                Process::Dead => FoundAtStart::Nothing,
                process => FoundAtStart::Running {
                    deadline: process.deadline(),
                },
            },
        };
        drop_rule(self.dropped_rule);
        let range = pod.timings.map(|timings| timings.range());
        let previous = range
            .into_iter()
            .flat_map(|range| [range.shortest, range.longest]);
        let configured = pod
            .timings
            .map_or(self.timing, |timings| timings.configured());
        let timings = *pod
            .timings
            .insert(TimingChange::new(pod.seat, configured, previous));
        let (disk, deadline) = (pod.disk, pod.process.deadline());
        let lengthening =
            Lengthening::new(NOW, pod.seat, configured, self.max_deadtime, disk, deadline);
        let timing = timings.range().longest;
        pod.deadtime = Some(Deadtime {
            lengthening,
            wanted: Duration::ZERO,
            writing: None,
            passed_on: (TimingRange::of(timing, None), Deadtimes::default()),
        });
        let settings = Settings {
            seat: pod.seat,
            occupant: pod.occupant,
            nodes: self.nodes.max(pod.seat.0 + 1),
            timing,
            traffic_needs_api: false,
            preferred_seat: None,
            on_quorum_loss: self.on_quorum_loss,
            fixed_seats: None,
        };
        let mut effects = Vec::new();
        pod.node = Some(Node::new(settings, start, &mut effects));
        Self::abandon_calls(state, index);
        let process = pod.process;
        self.apply_effects(state, index, pod, effects);
        self.input(state, index, Input::SuspendLimit(self.suspend_limit));
        self.follow_timings(state, index);
        if let (Process::Suspended { deadline, .. }, true) =
            (process, process == state.pods[index].process)
        {
            self.input(
                state,
                index,
                Input::Guard(GuardEvent::Suspended { deadline }),
            );
        }
    }

    /// A sidecar restarts with its record, and with the timings that it does not have.
    pub(super) fn change_timings(&self, state: &mut State, index: usize) {
        drop_rule(self.dropped_rule);
        state.change(index, |pod| {
            pod.timings = pod.timings.map(|before| {
                let is_first = before.configured() == self.timing;
                let configured = if is_first {
                    self.other_timing
                } else {
                    self.timing
                };
                let range = before.range();
                TimingChange::new(pod.seat, configured, [range.shortest, range.longest])
            });
        });
        self.start(state, index, true);
    }

    /// The timings of pod `to` once the report of `from` has arrived. Reports take any time, and never arrive from an ended sidecar.
    pub(super) fn with_report(
        &self,
        state: &State,
        from: usize,
        to: usize,
    ) -> Option<TimingChange> {
        drop_rule(self.dropped_rule);
        let (sender, mut timings) = (&state.pods[from], state.pods[to].timings?);
        timings.on_report(
            sender.seat,
            sender.occupant,
            sender.timings.map(|timings| timings.configured()),
        );
        Some(timings)
    }

    /// The machine stops.
    pub(super) fn crash(state: &mut State, index: usize) {
        state.change(index, |pod| {
            (pod.node, pod.deadtime) = (None, None);
            pod.record = None;
            pod.process = Process::Dead;
            pod.is_ready = false;
            pod.orders.clear();
            pod.guard_events.clear();
        });
        Self::abandon_calls(state, index);
    }

    /// Asterisk dies by itself.
    pub(super) fn crash_asterisk(&self, state: &mut State, index: usize) {
        state.change(index, |pod| {
            pod.process = Process::Dead;
            pod.guard_events.push(GuardEvent::Exited { at: NOW });
        });
        self.flush_guard_events(state, index);
    }

    /// Whether the leash may have stopped all threads by now.
    pub(super) fn may_suspend(&self, pod: &Pod) -> bool {
        let is_due = |deadline: BootTime| deadline <= NOW.after(self.timing.stop_lead());
        let is_armed = matches!(pod.process, Process::Armed(deadline) if is_due(deadline));
        is_armed && !self.suspend_limit.is_zero() && !pod.is_clock_stopped
    }

    pub(super) fn suspend(&self, state: &mut State, index: usize) {
        state.change(index, |pod| {
            let deadline = pod.process.deadline().expect("it is armed");
            pod.process = Process::Suspended {
                deadline,
                is_superseded: false,
            };
            pod.guard_events.push(GuardEvent::Suspended { deadline });
        });
        self.flush_guard_events(state, index);
    }

    /// Asterisk finishes booting; if none runs, a standby's is started first.
    pub(super) fn boot(&self, state: &mut State, index: usize) {
        state.change(index, |pod| {
            if pod.process == Process::Dead {
                pod.process = Process::Unarmed;
            }
        });
        self.send_condition(state, index, true);
    }

    /// Whether the pod can become ready now.
    pub(super) fn may_boot(pod: &Pod) -> bool {
        let is_present = |node: &Node| node.view(NOW).role != Role::Left;
        !pod.is_ready
            && pod.orders.is_empty()
            && pod.guard_events.is_empty()
            && pod.node.as_ref().is_some_and(is_present)
    }

    /// The pod object is deleted by force, and a replacement created; the old pod keeps running.
    pub(super) fn replace(&self, state: &mut State, seat: Seat) {
        let occupant = Occupant(1_000 + state.pods.len() as u128);
        state.pods.push(HashedPod::new(Pod::new(seat, occupant)));
        self.start(state, state.pods.len() - 1, false);
    }

    /// The Lease is lost and recreated, with the map that it had.
    pub(super) fn recreate_lease(&self, state: &mut State) {
        let Some(lost) = state.lease else { return };
        let content = LeaseContent {
            holder: Holder::Created,
            epoch: pbx_core::Epoch(0),
            hold: self.timing.witness_hold_alone,
            ..lost.content
        };
        state.lease = Some(LeaseView {
            uid: lost.uid + 1,
            version: lost.version + 1,
            content,
        });
    }

    /// A pod terminates; its seat is not filled again.
    pub(super) fn leave(&self, state: &mut State, index: usize) {
        self.input(state, index, Input::Command(Command::Leave));
    }

    /// A pod is deleted by force, and departs at once. The operator waits for one quarantine here, which is less than it really does.
    pub(super) fn depart(&self, state: &mut State, index: usize) {
        self.input(state, index, Input::Command(Command::Depart));
        let longest = self.timing.lengthened(self.max_deadtime);
        let quarantine = longest.quarantine().as_nanos();
        let ticks = quarantine.div_ceil(STEP.as_nanos()) as u8;
        state.change(index, |pod| pod.vacated_in = Some(ticks));
        self.replace(state, state.pods[index].seat);
    }

    /// R13 2c: the operator empties the seat, if the departed pod still has it.
    pub(super) fn vacate(state: &mut State, index: usize) {
        let (seat, occupant) = (state.pods[index].seat, state.pods[index].occupant);
        state.change(index, |pod| pod.vacated_in = None);
        let Some(lease) = &mut state.lease else {
            return;
        };
        let (seat, seats) = (usize::from(seat.0), &mut lease.content.seats);
        if seats.occupants[seat] == Some(occupant) {
            (seats.occupants[seat], seats.requested[seat]) = (None, false);
            lease.version += 1;
        }
    }

    pub(super) fn read_seat_map(&self, state: &mut State, index: usize) {
        self.input(state, index, Input::Command(Command::ReadSeatMap));
    }

    /// R13: the number is raised over a free Lease, and lowered when the last seat is empty.
    pub(super) fn may_resize(state: &State) -> bool {
        let content = state.lease.map(|lease| lease.content);
        let is_over = |content: LeaseContent| {
            if content.seats.count.is_multiple_of(2) {
                content.holder == Holder::Nobody
            } else {
                content.seats.occupants[usize::from(content.seats.count) - 1].is_none()
            }
        };
        content.is_some_and(is_over)
    }

    /// The operator changes the number of seats; an added seat gets a new pod.
    pub(super) fn resize(&self, state: &mut State) {
        let Some(lease) = &mut state.lease else {
            return;
        };
        let seats = &mut lease.content.seats;
        lease.version += 1;
        if seats.count.is_multiple_of(2) {
            let seat = Seat(seats.count);
            seats.count += 1;
            self.replace(state, seat);
        } else {
            seats.count -= 1;
            seats.occupants[usize::from(seats.count)] = None;
        }
    }

    /// The guard takes its next order.
    pub(super) fn run_guard_order(&self, state: &mut State, index: usize) {
        let was_superseded = matches!(
            state.pods[index].process,
            Process::Suspended {
                is_superseded: true,
                ..
            }
        );
        state.change(index, |pod| {
            if !pod.orders.is_empty() {
                let order = pod.orders.remove(0);
                self.execute_order(pod, order);
            }
        });
        state.has_resumed_after_another |= was_superseded && state.pods[index].process.is_serving();
        self.flush_guard_events(state, index);
    }

    /// A call takes effect; the answer arrives, waits for a paused node, or is lost.
    pub(super) fn answer_call(&self, state: &mut State, index: usize, is_lost: bool) {
        let call = state.calls.remove(index);
        if let Some(answer) = call.answer {
            return self.input(
                state,
                call.pod,
                Input::Api {
                    call: call.id,
                    answer,
                },
            );
        }
        let answer = apply(
            &mut state.lease,
            &call.call,
            self.dropped_rule != Some(pbx_core::Rule::CountStored),
        );
        if is_lost || call.id == CallId(0) {
            return;
        }
        if state.pods[call.pod].is_paused {
            let answer = Some(answer);
            state.calls.push(Call { answer, ..call });
        } else {
            self.input(
                state,
                call.pod,
                Input::Api {
                    call: call.id,
                    answer,
                },
            );
        }
    }

    /// Delivers the guard's next event to the node.
    pub(super) fn deliver_guard_event(&self, state: &mut State, index: usize) {
        let mut next = None;
        state.change(index, |pod| {
            if !pod.guard_events.is_empty() {
                next = Some(pod.guard_events.remove(0));
            }
        });
        let Some(event) = next else { return };
        let is_end = matches!(event, GuardEvent::Exited { .. } | GuardEvent::Stopped);
        if is_end {
            // As in the sidecar's driver, earlier orders refer to the ended run and are dropped.
            state.change(index, |pod| pod.orders.clear());
        }
        self.input(state, index, Input::Guard(event));
        if is_end {
            self.send_condition(state, index, false);
        }
    }

    pub(super) fn switch_over(&self, state: &mut State, index: usize) {
        let (to, cause) = (None, Cause::Switchover);
        self.input(
            state,
            index,
            Input::Command(Command::Switchover { to, cause }),
        );
    }

    /// Advances the clocks by one step, also for paused pods but not for stopped machines; the kernel's timers fire.
    pub(super) fn advance(&self, state: &mut State) {
        let versions = state.versions();
        let rank = |version: u64| {
            versions
                .binary_search(&version)
                .map_or(0, |rank| rank as u64 + 1)
        };
        let ticks = self.ticks_of(state);
        for index in 0..state.pods.len() {
            state.change(index, |pod| {
                let by = ticks[usize::from(pod.seat.0)];
                let rebase = Rebase {
                    now: NOW,
                    by,
                    peers_by: ticks,
                    version: &rank,
                };
                if let Some(node) = &mut pod.node {
                    node.rebase(&rebase);
                }
                if let Some(timings) = &mut pod.timings {
                    timings.rebase(by);
                }
                if let Some(it) = &mut pod.deadtime {
                    it.lengthening.rebase(NOW, by);
                }
                self.age(pod, by);
                pod.vacated_in = pod.vacated_in.map(|ticks| ticks.saturating_sub(1));
                pod.behind_for = pod
                    .behind_for
                    .saturating_sub(u8::from(!pod.is_clock_stopped));
            });
        }
        state.renumber(&rank);
        state.age_packets(self, &ticks);
        for index in 0..state.pods.len() {
            self.flush_guard_events(state, index);
            if !state.pods[index].is_paused {
                self.follow_timings(state, index);
                self.input(state, index, Input::Tick);
            }
        }
    }

    fn ticks_of(&self, state: &State) -> Ticks {
        let mut ticks = self.ticks();
        for pod in state.pods.iter().filter(|pod| pod.is_clock_stopped) {
            ticks[usize::from(pod.seat.0)] = Duration::ZERO;
        }
        ticks
    }

    /// Pauses the whole machine, including its clock.
    pub(super) fn stop_clock(&self, state: &mut State, index: usize) {
        let longest = self.timing.witness_hold_alone.max(self.timing.deadtime);
        state.change(index, |pod| {
            pod.is_paused = true;
            pod.is_clock_stopped = true;
            pod.behind_for = longest.as_nanos().div_ceil(STEP.as_nanos()) as u8;
        });
    }

    fn age(&self, pod: &mut Pod, by: Duration) {
        for order in &mut pod.orders {
            if let Order::Arm(at) | Order::Restart(at) | Order::Resume(at) = order {
                *at = shift_back(*at, by);
            }
        }
        for event in &mut pod.guard_events {
            if let GuardEvent::Armed { deadline: at }
            | GuardEvent::Suspended { deadline: at }
            | GuardEvent::Exited { at } = event
            {
                *at = shift_back(*at, by);
            }
        }
        pod.process = match pod.process {
            Process::Armed(deadline) | Process::Dying(deadline) => {
                let deadline = shift_back(deadline, by);
                if deadline.after(self.timing.kill_margin.min(self.other_timing.kill_margin)) <= NOW
                {
                    pod.guard_events.push(GuardEvent::Exited { at: deadline });
                    Process::Dead
                } else if deadline <= NOW {
                    Process::Dying(deadline)
                } else {
                    Process::Armed(deadline)
                }
            }
            Process::Suspended {
                deadline,
                is_superseded,
            } => Process::Suspended {
                deadline: shift_back(deadline, by).max(NOW),
                is_superseded,
            },
            process => process,
        };
    }

    fn apply_effects(&self, state: &mut State, index: usize, mut pod: Pod, effects: Vec<Effect>) {
        let mut packets = Vec::new();
        for effect in effects {
            match effect {
                Effect::Record(record) => pod.record = Some(record),
                Effect::Send(message) => packets.push(message),
                Effect::Call { id, call } => state.calls.push(Call {
                    pod: index,
                    id,
                    call,
                    answer: None,
                }),
                Effect::Arm { deadline } => pod.order(Order::Arm(deadline)),
                Effect::Stop => pod.order(Order::Stop),
                Effect::RestartInPlace { deadline } => pod.order(Order::Restart(deadline)),
                Effect::Resume { deadline } => pod.order(Order::Resume(deadline)),
                Effect::Notice(_) => {}
            }
        }
        Self::number_calls(state, index, &pod);
        if let Some(node) = &mut pod.node {
            node.rebase(&Rebase {
                now: NOW,
                by: Duration::ZERO,
                peers_by: Default::default(),
                version: &|version| version,
            });
        }
        state.pods[index] = HashedPod::new(pod);
        for message in &packets {
            state.send(self, index, message);
        }
        while !self.slow_guard
            && !state.pods[index].is_paused
            && !state.pods[index].orders.is_empty()
        {
            self.run_guard_order(state, index);
        }
    }

    /// The open call is number 1; of those given up, one write may still take effect.
    fn number_calls(state: &mut State, index: usize, pod: &Pod) {
        let open = pod.node.as_ref().and_then(Node::pending_call);
        for call in state.calls.iter_mut().filter(|call| call.pod == index) {
            call.id = CallId(u64::from(Some(call.id) == open && open.is_some()));
        }
        let is_late = |call: &Call| call.pod == index && call.id == CallId(0);
        let newest = state
            .calls
            .iter()
            .rposition(|call| is_late(call) && is_write(call));
        let mut at = 0;
        state.calls.retain(|call| {
            at += 1;
            !is_late(call) || Some(at - 1) == newest
        });
    }

    fn abandon_calls(state: &mut State, index: usize) {
        for call in state.calls.iter_mut().filter(|call| call.pod == index) {
            call.id = CallId(0);
        }
        state
            .calls
            .retain(|call| call.id != CallId(0) || is_write(call));
    }

    fn send_condition(&self, state: &mut State, index: usize, is_ready: bool) {
        state.change(index, |pod| pod.is_ready = is_ready);
        let condition = Condition {
            is_ready,
            is_api_reachable: true,
            rank: 0,
            is_held_back: false,
        };
        self.input(state, index, Input::Condition(condition));
    }

    fn flush_guard_events(&self, state: &mut State, index: usize) {
        while !state.pods[index].is_paused
            && state.pods[index].node.is_some()
            && !state.pods[index].guard_events.is_empty()
        {
            self.deliver_guard_event(state, index);
        }
    }

    fn execute_order(&self, pod: &mut Pod, order: Order) {
        match (order, pod.process) {
            (Order::Stop, _) => {
                pod.process = Process::Dead;
                pod.guard_events.push(GuardEvent::Stopped);
            }
            (Order::Resume(deadline), Process::Suspended { .. }) => {
                let policy = SuspendPolicy {
                    lead_ns: self.timing.stop_lead().as_nanos() as u64,
                    limit_ns: self.suspend_limit.as_nanos() as u64,
                };
                if policy.allows_resumption(deadline.0, NOW.0) {
                    pod.arm(deadline);
                } else {
                    pod.guard_events.push(GuardEvent::Suspended { deadline });
                }
            }
            (_, Process::Suspended { .. }) => {}
            (Order::Arm(_) | Order::Resume(_), Process::Dead) => {
                pod.guard_events.push(GuardEvent::Stopped);
            }
            (Order::Restart(deadline), Process::Dead) => {
                match self.judge(Deadline::UNARMED, deadline) {
                    Verdict::Passed => pod.guard_events.push(GuardEvent::Stopped),
                    _ => pod.arm(deadline),
                }
            }
            (
                Order::Arm(deadline) | Order::Restart(deadline) | Order::Resume(deadline),
                process,
            ) => {
                let current = process
                    .deadline()
                    .map_or(Deadline::UNARMED, |at| Deadline::at(at.0));
                match self.judge(current, deadline) {
                    Verdict::Passed => {}
                    Verdict::Covered => pod.guard_events.push(GuardEvent::Armed { deadline }),
                    Verdict::Later => pod.arm(deadline),
                }
            }
        }
    }

    /// The guard's own judgement, unless that rule is dropped.
    fn judge(&self, current: Deadline, deadline: BootTime) -> Verdict {
        if self.guard_accepts_late_deadlines {
            Verdict::Later
        } else {
            current.check(deadline.0, NOW.0)
        }
    }
}

impl Pod {
    /// A newly created pod.
    pub(super) fn new(seat: Seat, occupant: Occupant) -> Self {
        Self {
            seat,
            occupant,
            node: None,
            record: None,
            timings: None,
            deadtime: None,
            disk: None,
            process: Process::Dead,
            is_ready: false,
            is_paused: false,
            is_clock_stopped: false,
            behind_for: 0,
            vacated_in: None,
            orders: Vec::new(),
            guard_events: Vec::new(),
        }
    }

    /// Of two deadlines in a row the later one decides.
    fn order(&mut self, order: Order) {
        if let (Order::Arm(_), Some(Order::Arm(_))) = (order, self.orders.last()) {
            self.orders.pop();
        }
        self.orders.push(order);
    }

    fn arm(&mut self, deadline: BootTime) {
        self.process = Process::Armed(deadline);
        self.guard_events.push(GuardEvent::Armed { deadline });
    }
}

fn is_write(call: &Call) -> bool {
    matches!(call.call, ApiCall::Write(_)) && call.answer.is_none()
}

/// The API server stores no write that changes nothing. A write that `is_timed` always changes `renewTime`.
fn apply(lease: &mut Option<LeaseView>, call: &ApiCall, is_timed: bool) -> ApiAnswer {
    let Some(lease) = lease else {
        return ApiAnswer::Missing;
    };
    match call {
        ApiCall::Read => ApiAnswer::Lease(*lease),
        ApiCall::Write(LeaseWrite {
            uid,
            version,
            content,
        }) if (*uid, *version) == (lease.uid, lease.version) => {
            lease.version += u64::from(is_timed || lease.content != *content);
            lease.content = *content;
            ApiAnswer::Lease(*lease)
        }
        ApiCall::Write(_) => ApiAnswer::Conflict,
    }
}
