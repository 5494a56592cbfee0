//! R13 2c: a pod that ends in a hurry or restarts in place, and the two ways in which its word that it never votes again reaches the Lease.

use pbx_core::{Command, Role};

use super::api::Boot;
use super::event::Event;
use super::{MS, SECOND, World};

impl World {
    pub(super) fn delete_by_force(
        &mut self,
        seat: u8,
        keeps_api: bool,
        hands_over: bool,
        for_ns: u64,
    ) {
        let pod = self.pod_in(seat);
        self.force_replace(seat, keeps_api, for_ns);
        if self.pod_in(seat) == pod {
            return;
        }
        if hands_over {
            self.command(pod, Command::Leave);
        }
        let at = self.now + self.random.between(0, 2 * SECOND);
        if self.gives_word_early {
            self.command(pod, Command::Leave);
        } else {
            self.schedule(at, Event::Depart { pod });
        }
    }

    pub(super) fn restart_in_place(&mut self, seat: u8, hands_over: bool) {
        let pod = self.pod_in(seat);
        let p = &mut self.pods[pod];
        if p.node.is_none() || p.is_terminating || p.restarts_in_place.is_some() {
            return;
        }
        let session = *p.restarts_in_place.insert(p.session);
        self.departures += 1;
        let (command, grace_ns) = if hands_over {
            (Command::Leave, 6 * SECOND)
        } else {
            (Command::Depart, self.random.between(MS, 2 * SECOND))
        };
        self.command(pod, command);
        self.schedule(
            self.now + grace_ns,
            Event::RestartContainers { pod, session },
        );
    }

    /// The record outlasts this. A kubelet that has not heard of a pod's deletion starts its containers too.
    pub(super) fn restart_containers(&mut self, pod: usize, session: u32) {
        let p = &mut self.pods[pod];
        // The end of an earlier restart's grace period says nothing of this one.
        let began = p.restarts_in_place.take_if(|began| *began <= session);
        if began.is_none() || p.session != session || p.node.is_none() {
            return;
        }
        let (boot, record) = (p.boot, p.record);
        self.crash(pod);
        (self.pods[pod].boot, self.pods[pod].record) = (boot, record);
        let (at, keeps_record) = (self.now + self.random.between(5 * MS, SECOND), true);
        self.schedule(at, Event::SidecarUp { pod, keeps_record });
    }

    /// The pod's boot, with its word if it has departed.
    pub(super) fn boot_of(&self, pod: usize) -> Boot {
        let p = &self.pods[pod];
        let view = p.node.as_ref().map(|it| it.view(p.clock.local(self.now)));
        let has_left = view.is_some_and(|view| {
            view.has_departed || (self.gives_word_early && view.role == Role::Leaving)
        });
        Boot {
            id: p.boot,
            session: p.session,
            has_left,
        }
    }

    /// The sidecar has recorded its departure.
    pub(super) fn send_word(&mut self, pod: usize) {
        self.pods[pod].reported_word = Some(self.boot_of(pod)).filter(|it| it.has_left);
        let generation = self.pods[pod].generation;
        let at = self.now + self.network.api_us.1 * MS / 1_000;
        self.schedule(at, Event::WriteWord { pod, generation });
    }

    pub(super) fn write_word(&mut self, pod: usize, generation: u32) {
        let p = &self.pods[pod];
        if p.generation == generation && p.api_cut_until <= self.now {
            self.record_word(pod);
        }
    }

    /// The token of a deleted pod is void, so the operator takes the word from its report.
    pub(super) fn collect_words(&mut self) {
        for pod in 0..self.pods.len() {
            let p = &self.pods[pod];
            if p.paused_until <= self.now && self.pod_in(p.seat.0) != pod {
                self.record_word(pod);
                self.record_late_word(pod);
            }
        }
    }

    /// The operator may still have the report of an earlier session. It does not keep one until the Lease has been lost as well.
    fn record_late_word(&mut self, pod: usize) {
        let p = &self.pods[pod];
        let written = self.api.boots[usize::from(p.seat.0)];
        if let (Some(word), Some((_, last))) = (p.reported_word, written)
            && (word.session >= last.session || self.ignores_sessions)
        {
            self.api.record_boot(p.seat, p.occupant, word);
        }
    }

    pub(super) fn record_word(&mut self, pod: usize) {
        let (boot, p) = (self.boot_of(pod), &self.pods[pod]);
        if boot.has_left {
            self.api.record_boot(p.seat, p.occupant, boot);
        }
    }
}
