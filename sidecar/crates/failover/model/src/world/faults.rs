//! The world's faults, and their random selection.

use std::time::Duration;

use pbx_core::{Cause, Command, Input, MAX_NODES, OnQuorumLoss, Timing};

use super::event::Event;
pub use super::event::Fault;
use super::pod::Pod;
use super::{MS, SECOND, World};

/// Faults of a random world end here.
pub const FAULTS_END: u64 = 25 * SECOND;

/// A world with noise and random faults.
pub fn random_world(nodes: u8, seed: u64) -> World {
    let mut world = random_world_without_suspension(nodes, seed).with_suspension(seed);
    // The seeds that tests name were found with these draws, and make other worlds without them.
    if seed % 19 < 3 {
        for _ in 0..MAX_NODES {
            world.random.chance(50);
        }
    }
    if seed % 23 < 6 {
        world.delete_by_force_at_random();
    }
    if (16..22).contains(&(seed % 29)) {
        world.restart_in_place_at_random();
    }
    world
}

/// The same with `suspendLimit: 0s`. A seed that has shown a fault in such a world goes on making that world.
pub fn random_world_without_suspension(nodes: u8, seed: u64) -> World {
    let mut timing = Timing::default();
    if !seed.is_multiple_of(4) {
        timing.witness_hold_alone = Duration::from_secs(4);
    }
    let mut world = faulty_world(nodes, seed, timing, (200, 5_000));
    if seed % 11 == 6 {
        world.change_timings_at_random();
    }
    world
}

/// The same with the shortest timing that is allowed, on a network that is quick enough for it. For 3 or 5 nodes.
pub fn fast_timing_world(nodes: u8, seed: u64) -> World {
    let [keepalive, warntime, deadtime] = [5, 10, 30].map(Duration::from_millis);
    let timing = Timing::from_detection(keepalive, warntime, deadtime);
    faulty_world(nodes, seed, timing, (50, 400)).with_suspension(seed)
}

fn faulty_world(nodes: u8, seed: u64, timing: Timing, network_us: (u64, u64)) -> World {
    let mut world = World::with_timing(nodes, seed, timing);
    world.suspend_limit = Duration::ZERO;
    world.network.is_noisy = true;
    world.network.network_us = network_us;
    world.traffic_needs_api = seed.is_multiple_of(3);
    if seed % 7 == 3 {
        world.on_quorum_loss = OnQuorumLoss::Continue;
    }
    if seed % 5 == 4 {
        world.stop_clocks();
    }
    if seed % 6 == 5 {
        world.resize_at_random();
    }
    if seed % 9 == 7 {
        world.evict_at_random();
    }
    for _ in 0..4 + seed % 16 {
        let at = world.random.between(SECOND / 10, FAULTS_END - SECOND);
        let fault = world.random_fault();
        world.schedule(at, Event::Fault(fault));
    }
    world
}

/// The number of nodes with the same quorum (R13).
pub fn same_quorum_size(nodes: u8) -> u8 {
    if nodes.is_multiple_of(2) {
        nodes + 1
    } else {
        nodes - 1
    }
}

impl World {
    /// In twelve worlds of thirteen: a limit, and faults that end all majorities.
    fn with_suspension(mut self, seed: u64) -> Self {
        if seed % 13 == 12 {
            return self;
        }
        self.suspend_limit = Duration::from_secs(self.random.pick(&[2, 60, 60]));
        for _ in 0..self.random.between(0, 4) {
            let at = self.random.between(2 * SECOND, FAULTS_END - 4 * SECOND);
            let for_ns = self.random.between(20 * MS, 4 * SECOND);
            let spread_ns = self.random.between(1, 2 * SECOND);
            // The ports of a switch that has rebooted, if the faults leave the time for that.
            let is_reboot = for_ns > 3 * SECOND && at + 12 * SECOND < FAULTS_END;
            let spread_ns = if is_reboot { spread_ns * 4 } else { spread_ns };
            let fault = self.random.pick(&[
                Fault::StarveActive { for_ns },
                Fault::StarveAll { for_ns },
                Fault::AllLinksDown { for_ns, spread_ns },
                Fault::AllLinksDown { for_ns, spread_ns },
            ]);
            self.schedule(at, Event::Fault(fault));
        }
        // Tests take the multiples of 35 for worlds without any exception of I1.
        if seed % 17 == 16 && !seed.is_multiple_of(35) {
            self.force_at_random();
        }
        self
    }

    /// A person takes an outage of the network for the loss of the other nodes, at one node or at two.
    fn force_at_random(&mut self) {
        let at = self.random.between(2 * SECOND, FAULTS_END - 10 * SECOND);
        let (for_ns, spread_ns) = (8 * SECOND, 2 * SECOND);
        self.schedule(at, Event::Fault(Fault::AllLinksDown { for_ns, spread_ns }));
        for _ in 0..self.random.between(1, 3) {
            let seat = self.random.between(0, self.nodes.into()) as u8;
            let delay = self.random.between(0, for_ns);
            self.schedule(at + delay, Event::Fault(Fault::Force { seat }));
        }
    }

    /// Machines that are off for so long that their pods are replaced.
    fn evict_at_random(&mut self) {
        for _ in 0..self.random.between(1, 3) {
            let at = self.random.between(3 * SECOND, FAULTS_END - 5 * SECOND);
            let seat = self.random.between(0, self.nodes.into()) as u8;
            let for_ns = self.random.between(200 * MS, 5 * SECOND);
            let fault = Fault::Evict {
                seat,
                for_ns,
                old_pod_returns: for_ns.is_multiple_of(2),
            };
            self.schedule(at, Event::Fault(fault));
        }
    }

    /// Deletes pods by force on machines that run.
    pub fn delete_by_force_at_random(&mut self) {
        for _ in 0..self.random.between(1, 4) {
            let at = self.random.between(3 * SECOND, FAULTS_END - 3 * SECOND);
            let fault = Fault::DeleteByForce {
                seat: self.random.between(0, self.nodes.into()) as u8,
                keeps_api: self.random.chance(50),
                hands_over: self.random.chance(50),
                for_ns: self.random.between(SECOND, 12 * SECOND),
            };
            self.schedule(at, Event::Fault(fault));
        }
    }

    /// Restarts containers in their pods.
    fn restart_in_place_at_random(&mut self) {
        for _ in 0..self.random.between(1, 4) {
            let at = self.random.between(2 * SECOND, FAULTS_END - 8 * SECOND);
            let fault = Fault::RestartInPlace {
                seat: self.random.between(0, self.nodes.into()) as u8,
                hands_over: self.random.chance(50),
            };
            self.schedule(at, Event::Fault(fault));
        }
    }

    /// Switches between the two node counts with the same quorum, several times.
    fn resize_at_random(&mut self) {
        let mut nodes = self.nodes;
        for _ in 0..self.random.between(1, 4) {
            nodes = same_quorum_size(nodes);
            let at = self.random.between(2 * SECOND, FAULTS_END - SECOND);
            self.schedule(at, Event::Fault(Fault::Resize { nodes }));
        }
    }

    /// Changes between rows of the manual's table; each change reaches the nodes one by one, by a restart or a new pod.
    pub fn change_timings_at_random(&mut self) {
        const ROWS: [(u64, u64, u64); 3] = [(50, 200, 600), (100, 400, 800), (200, 800, 1_600)];
        for _ in 0..self.random.between(1, 4) {
            let at = self.random.between(2 * SECOND, FAULTS_END - 8 * SECOND);
            let (keepalive, warntime, deadtime) = ROWS[self.random.between(0, 3) as usize];
            self.schedule(
                at,
                Event::Fault(Fault::ChangeTimings {
                    keepalive,
                    warntime,
                    deadtime,
                }),
            );
            for seat in 0..self.nodes {
                let fault = if self.random.chance(50) {
                    Fault::Roll { seat }
                } else {
                    Fault::SidecarCrash {
                        seat,
                        keeps_record: true,
                    }
                };
                let after = self.random.between(MS, 6 * SECOND);
                self.schedule(at + after, Event::Fault(fault));
            }
        }
    }

    /// Pauses whole machines, mostly the active's.
    fn stop_clocks(&mut self) {
        for _ in 0..self.random.between(1, 4) {
            let at = self.random.between(3 * SECOND, FAULTS_END - SECOND);
            let for_ns = self.random.between(200 * MS, 5 * SECOND);
            let seat = self.random.between(0, self.nodes.into()) as u8;
            let fault = if self.random.chance(70) {
                Fault::StopClockOfActive { for_ns }
            } else {
                Fault::StopClock { seat, for_ns }
            };
            self.schedule(at, Event::Fault(fault));
        }
    }

    /// A random fault for this world.
    pub fn random_fault(&mut self) -> Fault {
        let nodes = u64::from(self.nodes);
        let seat = self.random.between(0, nodes) as u8;
        let other = ((u64::from(seat) + self.random.between(1, nodes)) % nodes) as u8;
        let long = self.random.chance(50);
        let for_ns = if long {
            self.random.between(200 * MS, 9 * SECOND)
        } else {
            self.random.between(20 * MS, 2 * SECOND)
        };
        match self.random.between(0, 23) {
            0 => Fault::Crash { seat, for_ns },
            1 => Fault::CrashActive { for_ns },
            2 => Fault::SidecarCrash {
                seat,
                keeps_record: true,
            },
            3 => Fault::SidecarCrash {
                seat,
                keeps_record: false,
            },
            4 | 19 => Fault::SidecarCrashMidStep { seat },
            5 => Fault::Pause { seat, for_ns },
            6 => Fault::PauseActive { for_ns },
            7 => Fault::Cut {
                from: seat,
                to: other,
                for_ns,
            },
            8 | 9 => Fault::CutBoth {
                one: seat,
                other,
                for_ns,
            },
            10 => Fault::IsolateActive { for_ns },
            11 => Fault::ApiCut { seat, for_ns },
            12 => Fault::ApiDown { for_ns },
            13 => Fault::AsteriskDies { seat },
            14 => Fault::ActiveAsteriskDies,
            16 => Fault::Lossy { for_ns },
            17 => Fault::Roll { seat },
            18 => Fault::ForceReplace {
                seat,
                keeps_api: long,
                for_ns: for_ns * 3,
            },
            20 => Fault::LeaseDeleted { for_ns: for_ns / 4 },
            21 => Fault::PauseGuard { seat, for_ns },
            22 => Fault::LoseGuard { seat },
            _ => Fault::Switchover,
        }
    }

    fn api_down(&mut self, for_ns: u64) {
        for pod in &mut self.pods {
            pod.api_cut_until = pod.api_cut_until.max(self.now + for_ns);
        }
    }

    fn change_timings(&mut self, [keepalive, warntime, deadtime]: [Duration; 3]) {
        self.previous_timings.push(self.timing);
        self.timing = Timing {
            witness_hold_alone: self.timing.witness_hold_alone,
            ..Timing::from_detection(keepalive, warntime, deadtime)
        };
    }

    /// Injects the fault now.
    pub fn inject(&mut self, fault: Fault) {
        match fault {
            Fault::Crash { seat, for_ns } => self.crash_for(self.pod_in(seat), for_ns),
            Fault::LoseDisk { seat, for_ns } => self.lose_disk(self.pod_in(seat), for_ns),
            Fault::StallDisk { seat, for_ns } => self.stall_disk(self.pod_in(seat), for_ns),
            Fault::CrashActive { for_ns } => {
                self.inject_on_active(|world, pod| world.crash_for(pod, for_ns));
            }
            Fault::SidecarCrash { seat, keeps_record } => {
                let pod = self.pod_in(seat);
                if self.pods[pod].node.is_some() {
                    self.kill_sidecar(pod, keeps_record);
                }
            }
            Fault::SidecarCrashMidStep { seat } => {
                let pod = self.pod_in(seat);
                self.pods[pod].crashes_mid_step = true;
            }
            Fault::Pause { seat, for_ns } => self.pause(self.pod_in(seat), for_ns),
            Fault::PauseActive { for_ns } => {
                self.inject_on_active(|world, pod| world.pause(pod, for_ns));
            }
            Fault::StarveActive { for_ns } => {
                self.inject_on_active(|world, pod| world.starve(pod, for_ns));
            }
            Fault::StarveAll { for_ns } => {
                (0..self.pods.len()).for_each(|pod| self.starve(pod, for_ns));
            }
            Fault::AllLinksDown { for_ns, spread_ns } => self.isolate_all(for_ns, spread_ns),
            Fault::StopClock { seat, for_ns } => self.stop_clock(self.pod_in(seat), for_ns),
            Fault::Force { seat } => {
                self.forced.push(self.pod_in(seat));
                self.force(self.pod_in(seat));
            }
            Fault::StopClockOfActive { for_ns } => {
                self.inject_on_active(|world, pod| world.stop_clock(pod, for_ns));
            }
            Fault::PauseGuard { seat, for_ns } => {
                self.pause_guard(self.pod_in(seat), for_ns);
            }
            Fault::LoseGuard { seat } => self.lose_guard(self.pod_in(seat)),
            Fault::Cut { from, to, for_ns } => self.cut(from, to, for_ns),
            Fault::CutBoth { one, other, for_ns } => {
                self.cut(one, other, for_ns);
                self.cut(other, one, for_ns);
            }
            Fault::IsolateActive { for_ns } => {
                self.inject_on_active(|world, pod| world.isolate(pod, for_ns));
            }
            Fault::ApiCut { seat, for_ns } => {
                let pod = self.pod_in(seat);
                self.pods[pod].api_cut_until = self.now + for_ns;
            }
            Fault::ApiDown { for_ns } => self.api_down(for_ns),
            Fault::AsteriskDies { seat } => self.kill_asterisk(self.pod_in(seat)),
            Fault::ActiveAsteriskDies => self.inject_on_active(World::kill_asterisk),
            Fault::Switchover => self.inject_on_active(|world, pod| {
                world.switchovers += 1;
                let command = Command::Switchover {
                    to: None,
                    cause: Cause::Switchover,
                };
                world.command(pod, command);
            }),
            Fault::Lossy { for_ns } => self.network.lossy_until = self.now + for_ns,
            Fault::Roll { seat } => self.roll(self.pod_in(seat)),
            Fault::RestartInPlace { seat, hands_over } => self.restart_in_place(seat, hands_over),
            Fault::ForceReplace {
                seat,
                keeps_api,
                for_ns,
            } => self.force_replace(seat, keeps_api, for_ns),
            Fault::DeleteByForce {
                seat,
                keeps_api,
                hands_over,
                for_ns,
            } => self.delete_by_force(seat, keeps_api, hands_over, for_ns),
            Fault::Evict {
                seat,
                for_ns,
                old_pod_returns,
            } => self.evict(seat, for_ns, old_pod_returns),
            Fault::Resize { nodes } => {
                self.wanted_nodes = nodes;
                self.has_resized = true;
            }
            Fault::ChangeTimings {
                keepalive,
                warntime,
                deadtime,
            } => self.change_timings([keepalive, warntime, deadtime].map(Duration::from_millis)),
            Fault::LeaseDeleted { for_ns } => {
                if let Some(lost) = self.api.lease.take() {
                    self.lost_seats = Some(lost.content.seats);
                    self.schedule(self.now + for_ns, Event::NewLease);
                }
            }
        }
    }

    /// Ends all faults and terminates replaced pods. A running pause continues to its end, so that the events it delayed stay in order.
    pub fn heal(&mut self) {
        self.healed_at = Some(self.now);
        self.network.is_noisy = false;
        self.network.lossy_until = 0;
        self.cut_until
            .iter_mut()
            .flatten()
            .for_each(|until| *until = 0);
        for pod in 0..self.pods.len() {
            self.pods[pod].crashes_mid_step = false;
            let is_old = self.pod_in(self.pods[pod].seat.0) != pod;
            if is_old {
                self.end_pod(pod);
            } else {
                self.pods[pod].api_cut_until = 0;
            }
        }
    }

    /// A command to a pod's node, lost while it is paused.
    pub fn command(&mut self, pod: usize, command: Command) {
        if self.pods[pod].paused_until <= self.now {
            self.input(pod, Input::Command(command));
        }
    }

    /// As kubelet does: the pod is ordered to leave, and ended when it has left or its grace is over.
    pub fn roll(&mut self, pod: usize) {
        self.roll_within(pod, 12 * SECOND);
    }

    /// The same with this grace period.
    pub fn roll_within(&mut self, pod: usize, grace_ns: u64) {
        if self.pods[pod].is_terminating || self.pods[pod].dead_since.is_some() {
            return;
        }
        self.pods[pod].is_terminating = true;
        self.departures += 1;
        self.command(pod, Command::Leave);
        self.schedule(self.now + grace_ns, Event::EndPod { pod });
    }

    /// Replaces pods in only one seat at a time, because the strike rule needs a remaining node.
    pub(super) fn force_replace(&mut self, seat: u8, keeps_api: bool, for_ns: u64) {
        let is_old_elsewhere = (0..self.pods.len()).any(|pod| {
            let Pod {
                seat: own,
                dead_since,
                ..
            } = &self.pods[pod];
            own.0 != seat && dead_since.is_none() && self.pod_in(own.0) != pod
        });
        let old = self.pod_in(seat);
        if is_old_elsewhere || self.pods[old].dead_since.is_some() {
            return;
        }
        if !keeps_api {
            self.pods[old].api_cut_until = u64::MAX;
        }
        self.departures += 1;
        self.schedule(self.now + for_ns, Event::EndPod { pod: old });
        self.new_pod(seat);
    }

    fn evict(&mut self, seat: u8, for_ns: u64, old_pod_returns: bool) {
        let old = self.pod_in(seat);
        if old_pod_returns {
            self.crash_for(old, for_ns);
            self.has_zombie_pod = true;
            return self.force_replace(seat, true, for_ns * 4 + 8 * SECOND);
        }
        self.force_replace(seat, true, for_ns * 4 + 8 * SECOND);
        // The replacement is skipped while another seat is being replaced.
        if self.pod_in(seat) != old {
            self.crash(old);
            self.pods[old].is_evicted = true;
        }
    }

    fn inject_on_active(&mut self, inject: impl FnOnce(&mut World, usize)) {
        if let Some(pod) = self.active() {
            inject(self, pod);
        }
    }

    fn crash_for(&mut self, pod: usize, for_ns: u64) {
        if self.pods[pod].node.is_some() && self.pods[pod].dead_since.is_none() {
            self.crash(pod);
            self.schedule(
                self.now + for_ns,
                Event::SidecarUp {
                    pod,
                    keeps_record: false,
                },
            );
        }
    }

    fn stall_disk(&mut self, pod: usize, for_ns: u64) {
        self.pods[pod].disk_stalled_until = self.now + for_ns;
    }

    fn lose_disk(&mut self, pod: usize, for_ns: u64) {
        if self.pods[pod].node.is_some() {
            self.crash_for(pod, for_ns);
            self.pods[pod].disk = None;
        }
    }

    fn pause(&mut self, pod: usize, for_ns: u64) {
        self.starve(pod, for_ns);
        let p = &mut self.pods[pod];
        p.leash_paused_until = p.leash_paused_until.max(self.now + for_ns);
    }

    /// Never shortens a running pause: the pod's clock may have been stopped with it.
    fn starve(&mut self, pod: usize, for_ns: u64) {
        let until = self.now + for_ns;
        let p = &mut self.pods[pod];
        p.paused_until = p.paused_until.max(until);
        // A sidecar that does not run hears of no rival, and a lengthened deadline can outlast the time that R15 is given.
        if !self.max_deadtime.is_zero() {
            self.thawed_at = self.thawed_at.max(until);
        }
    }

    fn pause_guard(&mut self, pod: usize, for_ns: u64) {
        let until = self.now + for_ns;
        let p = &mut self.pods[pod];
        p.guard_paused_until = p.guard_paused_until.max(until);
    }

    /// Delays everything due on the pod's clock, including the kernel's kill.
    fn stop_clock(&mut self, pod: usize, for_ns: u64) {
        let p = &mut self.pods[pod];
        if p.paused_until > self.now {
            return;
        }
        let until = self.now + for_ns;
        // After the pause the clock shows the same time as before it.
        p.clock.offset -= p.clock.local(until).0 - p.clock.local(self.now).0;
        p.paused_until = p.paused_until.max(until);
        p.guard_paused_until = p.guard_paused_until.max(until);
        p.leash_paused_until = p.leash_paused_until.max(until);
        let timing = &self.timing;
        let longest = timing.witness_hold_alone.max(timing.deadtime);
        p.behind_until = p.clock.local(until).after(longest);
        self.clock_stops += 1;
        self.thawed_at = self.thawed_at.max(until);
    }

    fn cut(&mut self, from: u8, to: u8, for_ns: u64) {
        self.cut_until[usize::from(from)][usize::from(to)] = self.now + for_ns;
    }

    /// A link is back once both its ends are.
    fn isolate_all(&mut self, for_ns: u64, spread_ns: u64) {
        for pod in 0..self.pods.len() {
            let until = self.now + for_ns + self.random.between(0, spread_ns);
            let p = &mut self.pods[pod];
            p.api_cut_until = p.api_cut_until.max(until);
            let seat = usize::from(p.seat.0);
            for other in 0..MAX_NODES {
                self.cut_until[seat][other] = self.cut_until[seat][other].max(until);
                self.cut_until[other][seat] = self.cut_until[other][seat].max(until);
            }
        }
    }

    fn isolate(&mut self, pod: usize, for_ns: u64) {
        let seat = self.pods[pod].seat.0;
        for other in 0..MAX_NODES as u8 {
            self.cut(seat, other, for_ns);
            self.cut(other, seat, for_ns);
        }
        self.pods[pod].api_cut_until = self.now + for_ns;
    }
}
