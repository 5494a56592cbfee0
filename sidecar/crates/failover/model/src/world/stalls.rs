//! Worlds whose deadtime adapts (R21, R22): stalls, disks that are slow or lost, and nodes of 0.6.0.

use std::time::Duration;

use pbx_core::{DeadtimeNote, Input, Message, StoredDeadtime};

use super::event::{Event, Fault};
use super::faults::{FAULTS_END, random_world};
use super::{MS, SECOND, World};

/// A [`random_world`] with a `maxDeadtime`, and with stalls among its faults.
pub fn stalling_world(nodes: u8, seed: u64) -> World {
    let mut world = random_world(nodes, seed);
    let longest = Duration::from_secs(world.random.pick(&[2, 4, 10]));
    world.max_deadtime = longest.min(world.timing.witness_hold_alone);
    world.has_old_release = seed % 31 < 5;
    for _ in 0..world.random.between(1, 8) {
        let at = world.random.between(SECOND, FAULTS_END - 3 * SECOND);
        let seat = world.random.between(0, nodes.into()) as u8;
        let for_ns = world.random.between(150 * MS, 1_500 * MS);
        let fault = world.random.pick(&[
            Fault::Pause { seat, for_ns },
            Fault::PauseActive { for_ns },
            Fault::StarveActive { for_ns },
            Fault::StarveAll { for_ns },
            Fault::LoseDisk { seat, for_ns },
            Fault::StallDisk {
                seat,
                for_ns: for_ns * 2,
            },
        ]);
        world.schedule(at, Event::Fault(fault));
    }
    world
}

impl World {
    /// As the daemon does at each wake-up.
    pub(super) fn adapt_deadtime(&mut self, pod: usize) {
        let p = &mut self.pods[pod];
        let (Some(node), local) = (&p.node, p.clock.local(self.now)) else {
            return;
        };
        p.adaptation.on_wakeup(local, node);
        if let Some(input) = p.adaptation.poll(local, &p.timings.range(), node) {
            p.inputs.push_front(input);
        }
        if self.max_deadtime.is_zero() {
            return;
        }
        if let Some(content) = p.adaptation.begin_write(local) {
            let at = self.now.max(p.disk_stalled_until) + self.random.between(MS, 300 * MS);
            let generation = p.generation;
            let stored = Event::Stored {
                pod,
                generation,
                content,
            };
            self.schedule(at, stored);
        }
    }

    /// The write of a sidecar that has ended is lost.
    pub(super) fn on_stored(&mut self, pod: usize, generation: u32, content: StoredDeadtime) {
        let p = &mut self.pods[pod];
        if p.generation == generation {
            p.disk = Some(content);
            p.adaptation.on_stored();
        }
    }

    pub(super) fn note_of(&self, pod: usize) -> Option<DeadtimeNote> {
        let p = &self.pods[pod];
        (!p.is_of_old_release).then(|| p.adaptation.note(p.clock.local(self.now)))
    }

    pub(super) fn deliver(&mut self, pod: usize, message: &Message, said: Option<&DeadtimeNote>) {
        let p = &mut self.pods[pod];
        let input = match p.node.as_ref().filter(|_| !p.is_of_old_release) {
            Some(node) => {
                let local = p.clock.local(self.now);
                p.adaptation.on_wakeup(local, node);
                p.adaptation.on_message(local, message, said, node)
            }
            None => Input::Message(*message),
        };
        self.input(pod, input);
    }
}
