//! The word to serve without a majority (R20): how the shell keeps it, and a world in which it is true.

use std::time::Duration;

use pbx_core::{Command, Input, MAX_NODES};

use super::event::Event;
use super::faults::Fault;
use super::{MS, SECOND, World};

pub(super) const LAPSE: Input = Input::Command(Command::LapseForce);

/// How a forced node's sidecar does not run.
#[derive(Clone, Copy, Debug)]
pub enum Absence {
    /// Its process ends, and another is started.
    Stopped,
    /// Its process is frozen, and the leash suspends Asterisk.
    Frozen,
    /// The machine sleeps, and its boot clock runs on.
    Asleep,
}

/// All nodes but one are off, and that one is forced. It is then away for over a minute, while the others return and serve. It comes back behind a
/// partition. Nobody has said anything untrue, so this world has no exception of I1 or I8. Returns at its end.
pub fn run_true_word_world(seed: u64) -> World {
    let nodes = if seed.is_multiple_of(4) { 5 } else { 3 };
    let mut world = World::new(nodes, seed);
    world.suspend_limit = Duration::from_secs(world.random.pick(&[0, 60, 600]));
    world.run_for(5_000);
    let last = world.random.between(0, nodes.into()) as usize;
    let others = (0..usize::from(nodes)).filter(|pod| *pod != last);
    others.clone().for_each(|pod| world.crash(pod));
    world.run_for(5_000);
    world.force(last);
    // It may still be listening.
    let forced_ms = world.random.between(0, 4_000);
    world.run_for(forced_ms);
    let absence = [Absence::Stopped, Absence::Frozen, Absence::Asleep];
    let absence = world.random.pick(&absence);
    let for_ns = world.random.between(61 * SECOND, 90 * SECOND);
    world.make_absent(last, absence, for_ns);
    let seat = world.pods[last].seat.0;
    for other in 0..MAX_NODES as u8 {
        world.inject(Fault::CutBoth {
            one: seat,
            other,
            for_ns: for_ns + 10 * SECOND,
        });
    }
    for pod in others {
        let at = world.now + world.random.between(2 * SECOND, 50 * SECOND);
        let keeps_record = false;
        world.schedule(at, Event::SidecarUp { pod, keeps_record });
    }
    world.run_for(for_ns / MS + 20_000);
    world
}

impl World {
    /// The pod's sidecar does not run for that time.
    pub fn make_absent(&mut self, pod: usize, absence: Absence, for_ns: u64) {
        let (seat, until) = (self.pods[pod].seat.0, self.now + for_ns);
        match absence {
            Absence::Stopped => {
                self.pods[pod].end_sidecar();
                let keeps_record = true;
                self.schedule(until, Event::SidecarUp { pod, keeps_record });
            }
            Absence::Frozen => self.pods[pod].paused_until = until,
            Absence::Asleep => self.inject(Fault::Pause { seat, for_ns }),
        }
    }

    pub(super) fn force(&mut self, pod: usize) {
        let now = self.pods[pod].clock.local(self.now);
        self.still_forced.retain(|it| it.0 != pod);
        self.still_forced.push((pod, now));
        self.command(pod, Command::Force);
    }

    /// At the start of a sidecar.
    pub(super) fn repeat_force(&mut self, pod: usize) {
        if self.take_lapsed_force(pod) {
            self.pods[pod].inputs.push_back(LAPSE);
        } else if self.still_forced.iter().any(|it| it.0 == pod) {
            let force = Input::Command(Command::Force);
            self.pods[pod].inputs.push_back(force);
        }
    }

    /// The pod's sidecar runs. Returns whether it had a word that has lapsed.
    pub(super) fn take_lapsed_force(&mut self, pod: usize) -> bool {
        let p = &self.pods[pod];
        let kept = self.still_forced.iter().position(|it| it.0 == pod);
        let Some((index, node)) = kept.zip(p.node.as_ref()) else {
            return false;
        };
        let now = p.clock.local(self.now);
        let ran_at = std::mem::replace(&mut self.still_forced[index].1, now);
        let has_lapsed = node.has_force_lapsed(ran_at, now);
        if has_lapsed {
            self.still_forced.remove(index);
        }
        has_lapsed
    }
}
