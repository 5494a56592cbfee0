//! The sidecar's shell in the world: carries out the effects of its node and the orders of its driver.

use pbx_core::{
    ApiAnswer, ApiCall, CallId, Command, Condition, DeadtimeNote, Effect, Holder, Input, Message,
    Notice, Seats,
};
use pbx_driver::{GuardNote, Order};
use pbx_guard::protocol::{Command as GuardCommand, Event as GuardEvent};

use super::event::Event;
use super::pod::Pod;
use super::{MS, SECOND, World};

impl World {
    /// Carries out the effects of a step, in order; a sidecar may die in the midst of them.
    pub(super) fn apply_effects(&mut self, pod: usize, effects: &mut Vec<Effect>) {
        // Effects are lost only when the sidecar dies. Terminating pods are spared, since the guard would not restart it there.
        let may_die = !self.pods[pod].is_terminating;
        let dies = may_die && self.pods[pod].crashes_mid_step && effects.len() > 1;
        if dies {
            let kept = self.random.between(0, effects.len() as u64) as usize;
            effects.truncate(kept);
        }
        let local = self.pods[pod].clock.local(self.now);
        let mut orders = Vec::new();
        let p = &mut self.pods[pod];
        if let Some(node) = p.node.as_ref().filter(|_| !self.suspend_limit.is_zero()) {
            p.driver
                .set_suspension(node.stop_lead(), self.suspend_limit, &mut orders);
        }
        for effect in effects.drain(..) {
            match effect {
                Effect::Record(record) => {
                    self.pods[pod].record = Some(record);
                    if record.has_left {
                        self.send_word(pod);
                    }
                }
                Effect::Send(message) => self.send(pod, &message),
                Effect::Call { id, call } => self.call(pod, id, call),
                Effect::Arm { deadline } | Effect::RestartInPlace { deadline } => {
                    self.pods[pod].driver.arm(local, deadline, &mut orders);
                }
                Effect::Resume { deadline } => {
                    self.pods[pod].driver.resume(local, deadline, &mut orders);
                }
                Effect::Stop => self.pods[pod].driver.stop(&mut orders),
                Effect::Notice(notice) => {
                    if self.is_traced {
                        println!(
                            "{:>10.3} ms pod {pod} {notice:?}",
                            self.now as f64 / MS as f64
                        );
                    }
                    self.notices.push((self.now, pod, notice));
                    self.on_notice(pod, notice);
                }
            }
        }
        // Orders already written to the guard's socket arrive even if the sidecar dies now.
        self.apply_orders(pod, &orders);
        if dies {
            return self.kill_sidecar(pod, true);
        }
        self.schedule_tick(pod);
    }

    /// Carries out the orders of the driver.
    pub(super) fn apply_orders(&mut self, pod: usize, orders: &[Order]) {
        for order in orders {
            match order {
                Order::Send(command) => self.send_to_guard(pod, *command),
                Order::Core(event) => self.pods[pod].inputs.push_back(Input::Guard(*event)),
                Order::Note(note) => self.on_note(pod, note),
            }
        }
    }

    fn on_note(&mut self, pod: usize, note: &GuardNote) {
        let is_gone = matches!(note, GuardNote::Exited { .. } | GuardNote::Idle);
        if is_gone || matches!(note, GuardNote::Ending | GuardNote::Silent) {
            let p = &mut self.pods[pod];
            p.condition.is_ready = false;
            p.inputs.push_back(Input::Condition(p.condition));
        }
        if is_gone {
            self.schedule_standby_start(pod, 300 * MS);
        }
    }

    /// The sidecar's process dies; the guard starts it again within 50 ms.
    pub fn kill_sidecar(&mut self, pod: usize, keeps_record: bool) {
        let p = &mut self.pods[pod];
        p.end_sidecar();
        p.crashes_mid_step = false;
        let at = self.now + self.random.between(5 * MS, 50 * MS);
        self.schedule(at, Event::SidecarUp { pod, keeps_record });
    }

    pub(super) fn schedule_standby_start(&mut self, pod: usize, delay: u64) {
        let run = self.pods[pod].asterisk.run;
        self.schedule(self.now + delay, Event::StartStandby { pod, run });
    }

    pub(super) fn start_standby(&mut self, pod: usize, run: u64) {
        let p = &mut self.pods[pod];
        if p.asterisk.run == run && p.node.is_some() && !p.is_terminating {
            let mut orders = Vec::new();
            p.driver.start_unarmed(&mut orders);
            self.apply_orders(pod, &orders);
        }
    }

    pub(super) fn on_guard_event(&mut self, pod: usize, connection: u32, event: GuardEvent) {
        let p = &mut self.pods[pod];
        if p.connection != connection || p.node.is_none() {
            return;
        }
        let local = p.clock.local(self.now);
        let mut orders = Vec::new();
        p.driver.on_event(local, event, &mut orders);
        self.apply_orders(pod, &orders);
        self.drain_inputs(pod);
        self.schedule_tick(pod);
    }

    /// Drops the connection to the guard and everything in flight on it, then reconnects.
    pub(super) fn lose_guard(&mut self, pod: usize) {
        let p = &mut self.pods[pod];
        if p.node.is_none() {
            return;
        }
        p.connection += 1;
        p.guard_min_connection = p.connection;
        p.suspend_policy = None;
        p.driver.on_disconnected();
        let connection = p.connection;
        let at = self.now + self.random.between(MS, 25 * MS);
        self.schedule(at, Event::Reconnected { pod, connection });
    }

    pub(super) fn reconnected(&mut self, pod: usize, connection: u32) {
        let p = &self.pods[pod];
        if p.connection == connection && p.node.is_some() {
            self.send_to_guard(pod, GuardCommand::Hello);
        }
    }

    pub(super) fn on_asterisk_booted(&mut self, pod: usize, run: u64) {
        let p = &mut self.pods[pod];
        if p.asterisk.run == run && p.asterisk.is_running {
            p.condition.is_ready = true;
            self.send_condition(pod);
        }
    }

    /// Every 100 ms: is the API there?
    pub(super) fn shell_poll(&mut self, pod: usize) {
        if self.pods[pod].dead_since.is_some() {
            return;
        }
        self.schedule(self.now + 100 * MS, Event::ShellPoll { pod });
        self.compare_seat_maps(pod);
        self.follow_timings(pod);
        let p = &mut self.pods[pod];
        let is_api_reachable = p.api_cut_until <= self.now;
        let condition = Condition {
            is_api_reachable,
            rank: p.rank,
            ..p.condition
        };
        if condition != p.condition {
            p.condition = condition;
            self.send_condition(pod);
        }
    }

    /// The peers' reports arrive where heartbeats do.
    fn follow_timings(&mut self, pod: usize) {
        let p = &self.pods[pod];
        let (own, local) = (usize::from(p.seat.0), p.clock.local(self.now));
        let Some(node) = p
            .node
            .as_ref()
            .filter(|_| !self.previous_timings.is_empty() && p.paused_until <= self.now)
        else {
            return;
        };
        let mut timings = p.timings;
        for peer in self
            .pods
            .iter()
            .filter(|peer| peer.node.is_some() && peer.seat != p.seat)
        {
            if self.cut_until[usize::from(peer.seat.0)][own] <= self.now {
                timings.on_report(peer.seat, peer.occupant, Some(peer.timings.configured()));
            }
        }
        let has_changed = timings.poll(local, node.seats()) != p.timings.range();
        self.pods[pod].timings = timings;
        if has_changed {
            self.drain_inputs(pod);
        }
    }

    /// Every five seconds the shell reads the Lease by itself.
    fn compare_seat_maps(&mut self, pod: usize) {
        let p = &self.pods[pod];
        let is_due = self.now % (5 * SECOND) < 100 * MS && p.api_cut_until <= self.now;
        let (Some(node), Some(lease)) = (&p.node, self.api.lease) else {
            return;
        };
        if !is_due {
            return;
        }
        let view = node.view(p.clock.local(self.now));
        let is_recreated = lease.content.holder == Holder::Created;
        let is_newer = !self.suspend_limit.is_zero()
            && view
                .known_lease_version
                .is_some_and(|known| known < lease.version);
        let differs = |seats: Seats| is_recreated || is_newer || seats != lease.content.seats;
        if view.seats.is_some_and(differs) {
            self.input(pod, Input::Command(Command::ReadSeatMap));
        }
    }

    pub(super) fn apply_call(&mut self, pod: usize, generation: u32, id: CallId, call: &ApiCall) {
        let Pod { seat, occupant, .. } = self.pods[pod];
        let is_new = self.api.boots[usize::from(seat.0)].is_none_or(|(known, _)| known != occupant);
        let is_seated = |world: &Self| {
            let seats = world.api.lease.map(|lease| lease.content.seats);
            seats.is_some_and(|seats| seats.occupants[usize::from(seat.0)] == Some(occupant))
        };
        let was_seated = is_seated(self);
        let mut answer = self.api.apply(call);
        // A replaced pod has forgotten its replacement and taken the seat again.
        self.has_zombie_pod |= !was_seated && is_seated(self) && self.pod_in(seat.0) != pod;
        if matches!(answer, ApiAnswer::Lease(_)) && (is_new || !self.hides_reboots) {
            // A call of an ended sidecar is not followed by this write.
            if self.pods[pod].generation == generation {
                self.api.record_boot(seat, occupant, self.boot_of(pod));
            }
            answer = self.api.lease.map_or(ApiAnswer::Missing, ApiAnswer::Lease);
        }
        let delay = self.api_delay();
        let is_lost = self.pods[pod].api_cut_until > self.now
            || (self.network.is_noisy && self.random.chance(3));
        if !is_lost {
            self.schedule(
                self.now + delay,
                Event::ApiAnswer {
                    pod,
                    generation,
                    id,
                    answer,
                },
            );
        }
    }

    pub(super) fn end_pod(&mut self, pod: usize) {
        if self.pods[pod].dead_since.is_some() {
            return;
        }
        let boot = self.pods[pod].boot;
        self.crash(pod);
        if self.pods[pod].is_end_unproven {
            self.pods[pod].boot = boot;
        }
        self.pods[pod].dead_since = Some(self.now);
        let seat = self.pods[pod].seat.0;
        if self.pod_in(seat) == pod {
            let at = self.now + self.random.between(500 * MS, 2 * SECOND);
            self.schedule(at, Event::NewPod { seat });
        }
    }

    fn on_notice(&mut self, pod: usize, notice: Notice) {
        if matches!(notice, Notice::ForceEnded { .. }) {
            self.still_forced.retain(|it| it.0 != pod);
        }
        let p = &self.pods[pod];
        if notice == Notice::Left && p.restarts_in_place.is_some() && !p.is_terminating {
            let session = p.session;
            self.schedule(
                self.now + 50 * MS,
                Event::RestartContainers { pod, session },
            );
        } else if notice == Notice::Left {
            self.pods[pod].is_terminating = true;
            // The operator gets a report at once, and not only with its next turn.
            if self.pod_in(self.pods[pod].seat.0) != pod {
                self.record_word(pod);
            }
            self.schedule(self.now + 50 * MS, Event::EndPod { pod });
        }
    }

    fn schedule_tick(&mut self, pod: usize) {
        let late = if self.network.is_noisy {
            self.random.between(0, 2 * MS)
        } else {
            0
        };
        let p = &mut self.pods[pod];
        let Some(node) = &p.node else { return };
        p.tick_serial += 1;
        let serial = p.tick_serial;
        let due = node.next_deadline();
        let due = p.driver.next_deadline().map_or(due, |at| at.min(due));
        let at = p.clock.world(due);
        if at < u64::MAX {
            self.schedule(at.max(self.now) + late, Event::Tick { pod, serial });
        }
    }

    /// Sends to every living pod of the target seat, including replaced ones.
    fn send(&mut self, pod: usize, message: &Message) {
        self.messages += 1;
        let from = usize::from(self.pods[pod].seat.0);
        let to = usize::from(message.to.0);
        let loss = match (self.network.lossy_until > self.now, self.network.is_noisy) {
            (true, _) => 50,
            (false, true) => 2,
            (false, false) => 0,
        };
        let note = self.note_of(pod);
        for receiver in 0..self.pods.len() {
            let is_there =
                self.pods[receiver].seat == message.to && self.pods[receiver].dead_since.is_none();
            if is_there && self.cut_until[from][to] <= self.now && !self.random.chance(loss) {
                self.deliver_later(receiver, message, note);
            }
        }
    }

    fn deliver_later(&mut self, pod: usize, message: &Message, note: Option<DeadtimeNote>) {
        let (low, high) = self.network.network_us;
        let is_noisy = self.network.is_noisy;
        let delay = if is_noisy && self.random.chance(1) {
            self.random.between(20 * MS, 4 * SECOND)
        } else {
            self.random.between(low, high) * 1_000
        };
        let message = *message;
        let event = Event::Deliver { pod, message, note };
        self.schedule(self.now + delay, event);
        if is_noisy && self.random.chance(2) {
            let delay = self.random.between(300_000, 5 * SECOND);
            self.schedule(self.now + delay, event);
        }
    }

    fn call(&mut self, pod: usize, id: CallId, call: ApiCall) {
        let generation = self.pods[pod].generation;
        let mut delay = self.api_delay();
        if self.network.is_noisy && self.random.chance(3) {
            // Applied long after the client has given up.
            delay = self.random.between(100 * MS, 6 * SECOND);
        }
        if self.pods[pod].api_cut_until <= self.now {
            self.schedule(
                self.now + delay,
                Event::ApiApply {
                    pod,
                    generation,
                    id,
                    call,
                },
            );
        }
    }

    fn api_delay(&mut self) -> u64 {
        let (low, high) = self.network.api_us;
        self.random.between(low, high) * 1_000 / 2
    }

    fn send_to_guard(&mut self, pod: usize, command: GuardCommand) {
        let delay = self.random.between(50_000, MS);
        let p = &mut self.pods[pod];
        let at = (self.now + delay).max(p.last_order_arrives_at);
        p.last_order_arrives_at = at;
        let connection = p.connection;
        self.schedule(
            at,
            Event::GuardCommandArrives {
                pod,
                connection,
                command,
            },
        );
    }

    fn send_condition(&mut self, pod: usize) {
        let condition = self.pods[pod].condition;
        self.input(pod, Input::Condition(condition));
    }
}
