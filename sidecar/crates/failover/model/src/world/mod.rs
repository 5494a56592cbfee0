//! A deterministic virtual world around real nodes: clocks, network, API server, kernels, a StatefulSet and an operator.
//!
//! The world counts as *serving* every Asterisk that is alive under an armed leash, whether or not its node has
//! received the confirmation: that is stricter than I1. What it leaves out: traffic, and whatever depends on it.
//!
//! Reading order: this file (the event loop), [`event`], [`pod`], [`random`]; `shell`, `guard`, [`api`], `operator`, `departure` (the models); [`faults`], [`stalls`];
//! `serving` (checks I1); `trace`.

#![allow(
    clippy::large_types_passed_by_value,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    clippy::cast_precision_loss,
    reason = "a world is small and its times far from the limits"
)]

pub mod api;
mod departure;
pub mod event;
pub mod faults;
pub mod force;
mod guard;
mod operator;
pub mod pod;
pub mod random;
mod serving;
mod shell;
pub mod stalls;
mod trace;

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};
use std::time::Duration;

use pbx_core::{
    Adaptation, BootTime, Command, Condition, Effect, Epoch, Incarnation, Input, MAX_NODES, Node,
    Notice, Occupant, OnQuorumLoss, Seat, Seats, Settings, Start, Timing, TimingChange,
    TimingRange,
};

use pbx_driver::{Driver, found_at_start};

use api::Api;
use event::{Event, NetworkConditions};
use guard::Process;
use pod::Pod;
use random::{Clock, Random};

/// A millisecond in nanoseconds.
pub const MS: u64 = 1_000_000;
/// A second in nanoseconds.
pub const SECOND: u64 = 1_000 * MS;

/// For what a pod has until its first sidecar starts.
const BEFORE_START: Start = Start {
    now: BootTime(0),
    incarnation: Incarnation(0),
    record: None,
    guard: pbx_core::FoundAtStart::Nothing,
};

/// The simulated cluster and its event queue.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct World {
    /// Nanoseconds since it began; no node sees this clock.
    pub now: u64,
    /// The only source of randomness.
    pub random: Random,
    /// The timing with which sidecars start.
    pub timing: Timing,
    /// The timings before it, which starting sidecars are told (R16).
    pub previous_timings: Vec<Timing>,
    /// `maxDeadtime`; zero: the deadtime is pinned.
    pub max_deadtime: Duration,
    /// Every other pod runs 0.6.0.
    pub has_old_release: bool,
    /// The initial number of nodes.
    pub nodes: u8,
    /// The currently requested number of nodes.
    pub wanted_nodes: u8,
    /// The operator changes the number of seats without waiting for the removed vote to expire (R13 dropped).
    pub resizes_early: bool,
    /// A recreated Lease copies the seats from the status, ignoring pods seated since then (R13 dropped).
    pub forgets_present_pods: bool,
    /// The seats of the Lease that was lost, as the operator's watch has shown them last.
    pub lost_seats: Option<Seats>,
    /// A pod whose machine was booted again votes before the new boot is recorded in the Lease (R13 dropped).
    pub hides_reboots: bool,
    /// An old pod came back though its object was gone. It remembers nothing and asks for its seat, again and again. A real one cannot: its
    /// token ends with its object.
    pub has_zombie_pod: bool,
    /// Occupants that the operator knows to be ended by a reboot or their word: the occupant, its boot in the Lease, and the time of discovery.
    pub ended: Vec<(Occupant, api::Boot, u64)>,
    /// The operator's watch of the Lease: uid, version, since when it is unchanged.
    pub lease_watched: (u128, u64, u64),
    /// Another number was asked for at least once.
    pub has_resized: bool,
    /// As in [`Settings`].
    pub traffic_needs_api: bool,
    /// As in [`Settings`].
    pub preferred_seat: Option<Seat>,
    /// As in [`Settings`].
    pub on_quorum_loss: OnQuorumLoss,
    /// How long a suspended Asterisk is kept; zero: none is suspended.
    pub suspend_limit: Duration,
    /// The operator empties a seat as soon as it has the occupant's word (R13 dropped).
    pub vacates_early: bool,
    /// A pod gives its word when it begins to leave, though it still votes (R13 dropped).
    pub gives_word_early: bool,
    /// Breaks R13: the operator takes the word of any session of a deleted pod.
    pub ignores_sessions: bool,
    /// The first time that an Asterisk was resumed after another had served, and its pod.
    pub stale_resumption: Option<(u64, usize)>,
    /// All pods, including dead ones.
    pub pods: Vec<Pod>,
    /// The API server.
    pub api: Api,
    /// The operator's copy of the seat map, in the status: what a lost Lease is made from.
    pub status: Seats,
    /// The highest epoch that the operator has collected, in the status too.
    pub status_epoch: Epoch,
    /// The status has a number of seats that the Lease may not have yet.
    pub is_status_ahead: bool,
    /// Network and API.
    pub network: NetworkConditions,
    /// Directed, by seat: no message passes until then.
    pub cut_until: Vec<Vec<u64>>,
    /// All notices: when, which pod.
    pub notices: Vec<(u64, usize, Notice)>,
    /// Time and pod of each lost record: a start without one, or the pod's end.
    pub lost_records: Vec<(u64, usize)>,
    /// Sent so far.
    pub messages: u64,
    /// Inputs that nodes took so far.
    pub steps: u64,
    /// Switchovers that were ordered.
    pub switchovers: u64,
    /// Pods that were ordered to leave, or replaced, or may find themselves outside of a Lease made anew.
    pub departures: u64,
    /// Machines that stood still, clock and all.
    pub clock_stops: u64,
    /// The pods that were told to serve without a majority.
    pub forced: Vec<usize>,
    /// Those whose record still has that word, and when their sidecar last ran.
    pub still_forced: Vec<(usize, pbx_core::BootTime)>,
    /// When the last period with two actives ended.
    pub contended_until: u64,
    /// The longest period with two actives after all faults and pauses had ended.
    pub longest_contention: u64,
    /// Since when nothing is broken any more.
    pub healed_at: Option<u64>,
    /// All pauses that were begun end here.
    pub thawed_at: u64,
    /// Prints events, for debugging a seed.
    pub is_traced: bool,
    /// The first time that two pods served, and which.
    pub overlap: Option<(u64, Vec<usize>)>,
    /// The time of the last change, and the pod that has served since, if any.
    pub serving_since: (u64, Option<usize>),
    /// The longest time without service since it was cleared.
    pub longest_gap: u64,
    contended_since: Option<u64>,
    queue: BinaryHeap<Reverse<(u64, u64, usize)>>,
    events: Vec<Option<Event>>,
    free: Vec<usize>,
    serial: u64,
    effects: Vec<Effect>,
}

impl World {
    /// A fresh cluster: the Lease is made, the pods boot within 20 ms of each other.
    pub fn new(nodes: u8, seed: u64) -> Self {
        Self::with_timing(nodes, seed, Timing::default())
    }

    /// The same with another timing.
    pub fn with_timing(nodes: u8, seed: u64, timing: Timing) -> Self {
        let network = NetworkConditions {
            is_noisy: false,
            lossy_until: 0,
            network_us: (100, 1_000),
            api_us: (4_000, 30_000),
        };
        let mut world = Self {
            now: 0,
            random: Random::new(seed),
            timing,
            previous_timings: Vec::new(),
            max_deadtime: Duration::ZERO,
            has_old_release: false,
            nodes,
            wanted_nodes: nodes,
            resizes_early: false,
            forgets_present_pods: false,
            lost_seats: None,
            hides_reboots: false,
            has_zombie_pod: false,
            ended: Vec::new(),
            lease_watched: (0, 0, 0),
            has_resized: false,
            traffic_needs_api: false,
            preferred_seat: None,
            on_quorum_loss: OnQuorumLoss::Demote,
            suspend_limit: Duration::from_mins(1),
            vacates_early: false,
            gives_word_early: false,
            ignores_sessions: false,
            stale_resumption: None,
            pods: Vec::new(),
            api: Api::new(nodes, timing.witness_hold_alone),
            status: Api::empty_seats(nodes),
            status_epoch: Epoch(0),
            is_status_ahead: false,
            network,
            cut_until: vec![vec![0; MAX_NODES]; MAX_NODES],
            notices: Vec::new(),
            lost_records: Vec::new(),
            messages: 0,
            steps: 0,
            switchovers: 0,
            departures: 0,
            clock_stops: 0,
            forced: Vec::new(),
            still_forced: Vec::new(),
            contended_until: 0,
            longest_contention: 0,
            healed_at: None,
            thawed_at: 0,
            is_traced: false,
            overlap: None,
            serving_since: (0, None),
            longest_gap: 0,
            contended_since: None,
            queue: BinaryHeap::new(),
            events: Vec::new(),
            free: Vec::new(),
            serial: 0,
            effects: Vec::new(),
        };
        for seat in 0..nodes {
            let at = world.random.between(0, 20 * MS);
            world.schedule(at, Event::NewPod { seat });
        }
        world.schedule(500 * MS, Event::Operator);
        world
    }

    /// Queues an event.
    pub fn schedule(&mut self, at: u64, event: Event) {
        let slot = self.free.pop().unwrap_or_else(|| {
            self.events.push(None);
            self.events.len() - 1
        });
        self.events[slot] = Some(event);
        self.serial += 1;
        self.queue.push(Reverse((at, self.serial, slot)));
    }

    /// Runs for so many milliseconds of the world.
    pub fn run_for(&mut self, milliseconds: u64) {
        let end = self.now + milliseconds * MS;
        self.run_until(end);
    }

    /// Runs until this moment of the world.
    pub fn run_until(&mut self, end: u64) {
        while let Some(Reverse((at, _, slot))) = self.queue.peek().copied() {
            if at > end {
                break;
            }
            self.queue.pop();
            self.free.push(slot);
            let event = self.events[slot].take().expect("queued once");
            self.now = self.now.max(at);
            self.handle_event(event);
        }
        self.now = end;
    }

    /// Runs until the condition holds, at most so many milliseconds; how long it took.
    pub fn run_until_condition(
        &mut self,
        limit_ms: u64,
        is_done: impl Fn(&World) -> bool,
    ) -> Option<Duration> {
        let start = self.now;
        while self.now < start + limit_ms * MS {
            if is_done(self) {
                return Some(Duration::from_nanos(self.now - start));
            }
            let next = self.now + MS / 4;
            self.run_until(next);
        }
        None
    }

    /// The pods whose Asterisk is armed and alive.
    pub fn serving(&self) -> Vec<usize> {
        (0..self.pods.len())
            .filter(|pod| self.pods[*pod].asterisk.is_serving())
            .collect()
    }

    /// The serving pod, if any.
    pub fn active(&self) -> Option<usize> {
        self.serving().first().copied()
    }

    /// The pod that the StatefulSet has in a seat now.
    pub fn pod_in(&self, seat: u8) -> usize {
        (0..self.pods.len())
            .rev()
            .find(|pod| self.pods[*pod].seat == Seat(seat))
            .expect("a pod")
    }

    /// The pod that the StatefulSet has in a seat lives, or may come back.
    pub fn has_live_pod(&self, seat: u8) -> bool {
        let mut pods = self.pods.iter().rev();
        let newest = pods.find(|pod| pod.seat == Seat(seat));
        newest.is_some_and(|pod| pod.dead_since.is_none())
    }

    /// A pod's running node.
    pub fn node(&self, pod: usize) -> &Node {
        self.pods[pod].node.as_ref().expect("the sidecar runs")
    }

    /// One input to a pod's node, and what follows in the same step.
    pub fn input(&mut self, pod: usize, input: Input) {
        self.pods[pod].inputs.push_back(input);
        self.drain_inputs(pod);
    }

    /// Feeds the node its queued inputs, carrying out each step's effects before the next input, as the daemon does.
    fn drain_inputs(&mut self, pod: usize) {
        if std::mem::replace(&mut self.pods[pod].is_stepping, true) {
            return;
        }
        let local = self.pods[pod].clock.local(self.now);
        self.adapt_deadtime(pod);
        if self.take_lapsed_force(pod) {
            self.pods[pod].inputs.push_front(force::LAPSE);
        }
        let mut effects = std::mem::take(&mut self.effects);
        while let Some(input) = self.pods[pod].inputs.pop_front() {
            let Some(node) = self.pods[pod].node.as_mut() else {
                continue;
            };
            effects.clear();
            node.step(local, input, &mut effects);
            self.steps += 1;
            self.apply_effects(pod, &mut effects);
        }
        self.effects = effects;
        self.pods[pod].is_stepping = false;
    }

    /// The `StatefulSet` makes a pod: new identity, new machine, new clock.
    pub fn new_pod(&mut self, seat: u8) -> usize {
        // Room for clocks that stand still.
        let offset = 1_000 * SECOND + self.random.between(SECOND, 1_000 * SECOND);
        let drift = i64::from(self.timing.clock_drift_ppm);
        let random = self.random.between(0, 2 * drift as u64 + 1) as i64 - drift;
        let rate_ppm = self.random.pick(&[-drift, drift, random]);
        let occupant = Occupant(1_000 + self.pods.len() as u128);
        let timings = TimingChange::new(Seat(seat), self.timing, None);
        self.pods.push(Pod {
            seat: Seat(seat),
            occupant,
            boot: 1,
            clock: Clock { offset, rate_ppm },
            node: None,
            driver: Driver::default(),
            inputs: VecDeque::new(),
            is_stepping: false,
            generation: 0,
            record: None,
            asterisk: Process::default(),
            condition: Condition::default(),
            dead_since: None,
            is_end_unproven: false,
            is_evicted: false,
            session: 0,
            restarts_in_place: None,
            reported_word: None,
            paused_until: 0,
            leash_paused_until: 0,
            suspend_policy: None,
            behind_until: BootTime::default(),
            guard_paused_until: 0,
            connection: 0,
            guard_min_connection: 0,
            api_cut_until: 0,
            is_terminating: false,
            crashes_mid_step: false,
            tick_serial: 0,
            last_order_arrives_at: 0,
            last_event_arrives_at: 0,
            rank: 0,
            timings,
            adaptation: Adaptation::new(&BEFORE_START, Seat(seat), &timings, Duration::ZERO, None),
            disk: None,
            disk_stalled_until: 0,
            is_of_old_release: self.has_old_release && self.random.chance(50),
        });
        let pod = self.pods.len() - 1;
        self.start_sidecar(pod, false);
        self.schedule_standby_start(pod, 50 * MS);
        self.schedule(self.now + 10 * MS, Event::ShellPoll { pod });
        pod
    }

    /// All timings that any node has had.
    pub(super) fn timing_range(&self) -> TimingRange {
        TimingRange::of(self.timing, self.previous_timings.iter().copied())
    }

    /// The guard starts the sidecar again.
    pub fn start_sidecar(&mut self, pod: usize, keeps_record: bool) {
        // The wall clock may be behind that of the former incarnation.
        let wall = if self.random.chance(10) {
            self.now / 2
        } else {
            self.now
        };
        let first = self.guard_state(pod);
        let suspend_limit = self.suspend_limit;
        let p = &mut self.pods[pod];
        if p.dead_since.is_some() || p.is_evicted {
            return;
        }
        p.generation += 1;
        p.connection += 1;
        p.guard_min_connection = p.connection;
        p.suspend_policy = None;
        p.driver = Driver::default();
        p.inputs.clear();
        p.record = p.record.filter(|it| keeps_record && !it.has_left);
        let has_lost_record = p.record.is_none();
        if has_lost_record {
            p.session = p.generation;
        }
        p.condition = Condition {
            rank: p.rank,
            ..Condition::default()
        };
        p.timings = TimingChange::new(p.seat, self.timing, self.previous_timings.iter().copied());
        let now = p.clock.local(self.now);
        let settings = Settings {
            seat: p.seat,
            occupant: p.occupant,
            nodes: self.wanted_nodes.max(p.seat.0 + 1),
            timing: p.timings.range().longest,
            traffic_needs_api: self.traffic_needs_api,
            preferred_seat: self.preferred_seat,
            on_quorum_loss: self.on_quorum_loss,
            fixed_seats: None,
        };
        let start = Start {
            now,
            incarnation: Incarnation(wall + u64::from(p.generation) + 1),
            record: p.record,
            guard: found_at_start(&first),
        };
        let max_deadtime = self.max_deadtime * u32::from(!p.is_of_old_release);
        p.adaptation = Adaptation::new(&start, p.seat, &p.timings, max_deadtime, p.disk);
        if has_lost_record {
            self.lost_records.push((self.now, pod));
        }
        let mut effects = Vec::new();
        let node = p.node.insert(Node::new(settings, start, &mut effects));
        if p.is_of_old_release {
            node.follow_rules_of_0_6();
        }
        let timings = p.adaptation.poll(now, &p.timings.range(), node);
        let is_suspending = !suspend_limit.is_zero();
        p.inputs
            .extend(is_suspending.then_some(Input::SuspendLimit(suspend_limit)));
        self.still_forced.retain(|it| keeps_record || it.0 != pod);
        self.repeat_force(pod);
        let p = &mut self.pods[pod];
        p.inputs.extend(timings);
        let mut orders = Vec::new();
        let lead = p.timings.range().shortest.stop_lead();
        p.driver.set_suspension(lead, suspend_limit, &mut orders);
        p.driver.on_event(start.now, first, &mut orders);
        self.apply_effects(pod, &mut effects);
        self.apply_orders(pod, &orders);
        self.drain_inputs(pod);
        if self.pods[pod].asterisk.is_running {
            let run = self.pods[pod].asterisk.run;
            self.schedule(self.now + 30 * MS, Event::Booted { pod, run });
        } else {
            self.schedule_standby_start(pod, 300 * MS);
        }
    }

    /// The machine stops: Asterisk is dead, tmpfs is lost.
    pub fn crash(&mut self, pod: usize) {
        let p = &mut self.pods[pod];
        p.end_sidecar();
        p.boot += 1;
        p.record = None;
        p.paused_until = 0;
        p.guard_paused_until = 0;
        p.leash_paused_until = 0;
        p.guard_min_connection = p.connection;
        self.kill_asterisk(pod);
        self.pods[pod].asterisk.is_held = false;
    }

    fn handle_event(&mut self, event: Event) {
        if let Some(until) = self.postponed_until(&event) {
            return self.schedule(until, event);
        }
        if self.is_traced {
            self.trace(&event);
        }
        match event {
            Event::Tick { pod, serial } if serial == self.pods[pod].tick_serial => self.tick(pod),
            Event::Tick { .. } => {}
            Event::Deliver { pod, message, note } => self.deliver(pod, &message, note.as_ref()),
            Event::Stored {
                pod,
                generation,
                content,
            } => self.on_stored(pod, generation, content),
            Event::ApiApply {
                pod,
                generation,
                id,
                call,
            } => self.apply_call(pod, generation, id, &call),
            Event::ApiAnswer {
                pod,
                generation,
                id,
                answer,
            } => {
                if self.pods[pod].generation == generation {
                    self.input(pod, Input::Api { call: id, answer });
                }
            }
            Event::GuardCommandArrives {
                pod,
                connection,
                command,
            } => self.on_guard_command(pod, connection, command),
            Event::GuardDetectsExit { pod, run } => self.guard_detects_exit(pod, run),
            Event::GuardReaps { pod, run } => self.guard_reaps(pod, run),
            Event::GuardEventArrives {
                pod,
                connection,
                event,
            } => self.on_guard_event(pod, connection, event),
            Event::Reconnected { pod, connection } => self.reconnected(pod, connection),
            Event::KernelKills { pod, timer } => self.kernel_kills(pod, timer),
            Event::LeashSuspends { pod, timer } => self.leash_suspends(pod, timer),
            Event::GuardReportsSuspension { pod } => self.report_suspension(pod),
            Event::StartStandby { pod, run } => self.start_standby(pod, run),
            Event::Booted { pod, run } => self.on_asterisk_booted(pod, run),
            Event::SidecarUp { pod, keeps_record } => self.start_sidecar(pod, keeps_record),
            Event::ShellPoll { pod } => self.shell_poll(pod),
            Event::Operator => self.run_operator(),
            Event::NewPod { seat } => {
                if seat < self.wanted_nodes && !self.has_live_pod(seat) {
                    self.new_pod(seat);
                }
            }
            Event::NewLease => self.new_lease(),
            Event::Depart { pod } => self.command(pod, Command::Depart),
            Event::WriteWord { pod, generation } => self.write_word(pod, generation),
            Event::RestartContainers { pod, session } => self.restart_containers(pod, session),
            Event::EndPod { pod } => self.end_pod(pod),
            Event::Fault(fault) => self.inject(fault),
        }
    }

    fn tick(&mut self, pod: usize) {
        let p = &mut self.pods[pod];
        if p.node.is_some() {
            let mut orders = Vec::new();
            p.driver.on_tick(p.clock.local(self.now), &mut orders);
            self.apply_orders(pod, &orders);
        }
        self.input(pod, Input::Tick);
    }

    /// A paused process gets everything when it is thawed, in order.
    fn postponed_until(&self, event: &Event) -> Option<u64> {
        if let Event::LeashSuspends { pod, .. } = event {
            return Some(self.pods[*pod].leash_paused_until).filter(|until| *until > self.now);
        }
        if let Event::GuardCommandArrives { pod, .. }
        | Event::GuardDetectsExit { pod, .. }
        | Event::GuardReaps { pod, .. }
        | Event::GuardReportsSuspension { pod }
        | Event::SidecarUp { pod, .. } = event
        {
            let p = &self.pods[*pod];
            return Some(p.paused_until.max(p.guard_paused_until))
                .filter(|until| *until > self.now);
        }
        let (Event::Tick { pod, .. }
        | Event::Deliver { pod, .. }
        | Event::ApiAnswer { pod, .. }
        | Event::GuardEventArrives { pod, .. }
        | Event::Reconnected { pod, .. }
        | Event::StartStandby { pod, .. }
        | Event::ShellPoll { pod }
        | Event::Booted { pod, .. }) = event
        else {
            return None;
        };
        Some(self.pods[*pod].paused_until).filter(|until| *until > self.now)
    }
}
