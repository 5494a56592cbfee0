//! Key rotation under any order of events: nodes that were given the keys hear each other at every moment.

use proptest::prelude::*;

use super::*;

/// The next event; numbers are taken modulo the number of choices.
#[derive(Clone, Copy, Debug)]
enum Event {
    /// The administrator goes on with the next host, or begins the next step once all hosts have the last.
    Administrate,
    /// A node looks at its files.
    Look(usize),
    /// A node says something to another.
    Say(usize, usize),
    /// A datagram in flight arrives, in any order; one that never does is lost.
    Arrive(usize),
    /// A sidecar is restarted; one that was away comes back.
    Restart(usize),
    /// A machine fails.
    Fail(usize),
}

fn event() -> impl Strategy<Value = Event> {
    let any = 0..64_usize;
    prop_oneof![
        3 => Just(Event::Administrate),
        3 => any.clone().prop_map(Event::Look),
        8 => (any.clone(), any.clone()).prop_map(|(from, to)| Event::Say(from, to)),
        12 => any.clone().prop_map(Event::Arrive),
        1 => any.clone().prop_map(Event::Restart),
        1 => any.prop_map(Event::Fail),
    ]
}

struct Host {
    files: Vec<KeyId>,
    ring: Keyring,
    life: u32,
    is_up: bool,
    /// The newest life of each peer that it has heard.
    heard: [u32; MAX_NODES],
}

#[derive(Clone, Copy)]
struct Datagram {
    from: usize,
    life: u32,
    to: usize,
    key: KeyId,
}

struct World {
    hosts: Vec<Host>,
    /// The keys that all files should list, and how many hosts have them.
    wanted: Vec<KeyId>,
    written: usize,
    newest: u64,
    on_the_way: Vec<Datagram>,
}

impl World {
    fn new(hosts: usize) -> Self {
        let files = vec![KeyId(1)];
        let host = |seat| Host {
            files: files.clone(),
            ring: Keyring::new(Seat(seat as u8), &files),
            life: 1,
            is_up: true,
            heard: [0; MAX_NODES],
        };
        Self {
            hosts: (0..hosts).map(host).collect(),
            wanted: files.clone(),
            written: hosts,
            newest: 1,
            on_the_way: Vec::new(),
        }
    }

    fn happen(&mut self, event: Event) {
        let count = self.hosts.len();
        match event {
            Event::Administrate if self.written < count => {
                self.hosts[self.written].files = self.wanted.clone();
                self.written += 1;
            }
            Event::Administrate => self.begin_next_step(),
            Event::Look(at) => {
                let host = &mut self.hosts[at % count];
                host.ring.on_listed(&host.files);
            }
            Event::Say(from, to) => self.say(from % count, to % count),
            Event::Arrive(at) if !self.on_the_way.is_empty() => {
                let datagram = self.on_the_way.remove(at % self.on_the_way.len());
                self.arrive(datagram);
            }
            Event::Arrive(_) => {}
            Event::Restart(at) => self.restart(at % count),
            Event::Fail(at) => self.hosts[at % count].is_up = false,
        }
    }

    /// As the documentation has it: a new key beside the old one; once every node says that it refuses the old, only the new.
    fn begin_next_step(&mut self) {
        if self.wanted.len() == 1 {
            self.newest += 1;
            self.wanted.push(KeyId(self.newest));
        } else if self.is_done() {
            self.wanted.remove(0);
        } else {
            return;
        }
        self.written = 0;
    }

    fn is_done(&self) -> bool {
        let nodes = self.hosts.len() as u8;
        let newest = KeyId(self.newest);
        self.hosts.iter().all(|host| {
            let is_told = host.ring.is_held(newest);
            host.is_up && is_told && host.ring.change(nodes) == Some([false; MAX_NODES])
        })
    }

    fn say(&mut self, from: usize, to: usize) {
        let host = &self.hosts[from];
        if from == to || !host.is_up {
            return;
        }
        for key in host.ring.spoken_to(Seat(to as u8)) {
            self.on_the_way.push(Datagram {
                from,
                life: host.life,
                to,
                key,
            });
        }
    }

    fn arrive(&mut self, datagram: Datagram) {
        let nodes = self.hosts.len() as u8;
        let host = &mut self.hosts[datagram.to];
        let known = host.heard[datagram.from];
        if host.is_up && host.ring.is_held(datagram.key) && datagram.life >= known {
            host.heard[datagram.from] = datagram.life;
            let seat = Seat(datagram.from as u8);
            host.ring
                .on_heard(seat, datagram.key, datagram.life > known);
            host.ring.settle(nodes);
        }
    }

    fn restart(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.ring = Keyring::new(Seat(at as u8), &host.files);
        host.life += 1;
        host.heard = [0; MAX_NODES];
        host.is_up = true;
    }

    fn pairs_that_do_not_hear_each_other(&self) -> Vec<(usize, usize)> {
        let count = self.hosts.len();
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let is_deaf = |(from, to): &(usize, usize)| {
            let (speaker, hearer) = (&self.hosts[*from], &self.hosts[*to]);
            let mut spoken = speaker.ring.spoken_to(Seat(*to as u8));
            let is_heard = spoken.any(|key| hearer.ring.is_held(key));
            from != to && speaker.is_up && hearer.is_up && !is_heard
        };
        pairs.filter(is_deaf).collect()
    }

    /// Everything is well for a while.
    fn calm(&mut self) {
        for at in 0..self.hosts.len() {
            if !self.hosts[at].is_up {
                self.restart(at);
            }
            self.happen(Event::Look(at));
        }
        for _ in 0..4 {
            for from in 0..self.hosts.len() {
                (0..self.hosts.len()).for_each(|to| self.say(from, to));
            }
            for datagram in std::mem::take(&mut self.on_the_way) {
                self.arrive(datagram);
            }
        }
    }
}

proptest! {
    #[test]
    fn nodes_hear_each_other_throughout_a_change_of_keys_and_each_change_ends(
        hosts in 2..=MAX_NODES,
        events in prop::collection::vec(event(), 1..200),
    ) {
        let mut world = World::new(hosts);
        for (at, event) in events.into_iter().enumerate() {
            world.happen(event);
            let deaf = world.pairs_that_do_not_hear_each_other();
            prop_assert!(deaf.is_empty(), "after {at}, {event:?}: {deaf:?}");
        }
        while world.written < hosts {
            world.happen(Event::Administrate);
        }
        world.calm();
        for host in &world.hosts {
            prop_assert_eq!(host.ring.held.len(), 1);
            prop_assert!(host.ring.is_held(KeyId(world.newest)));
        }
    }

    /// Running nodes keep hearing each other even if the old key is removed from the files.
    #[test]
    fn a_key_that_is_replaced_outright_is_changed_like_any_other(
        hosts in 2..=MAX_NODES,
        events in prop::collection::vec(event(), 1..100),
    ) {
        let mut world = World::new(hosts);
        world.newest = 2;
        for host in &mut world.hosts {
            host.files = vec![KeyId(2)];
        }
        for event in events {
            if matches!(event, Event::Look(_) | Event::Say(..) | Event::Arrive(_)) {
                world.happen(event);
                prop_assert!(world.pairs_that_do_not_hear_each_other().is_empty());
            }
        }
        world.calm();
        prop_assert!(world.hosts.iter().all(|host| !host.ring.is_held(KeyId(1))));
    }
}

#[test]
fn a_node_that_knows_one_key_is_waited_for_by_name() {
    let (old, new) = (KeyId(1), KeyId(2));
    let mut ring = Keyring::new(Seat(0), &[old]);
    assert_eq!(ring.change(3), None);
    ring.on_heard(Seat(1), old, true);
    ring.on_heard(Seat(2), old, true);
    ring.on_listed(&[old, new]);
    ring.on_heard(Seat(1), new, false);
    // The second is of a version that reads no second key: it goes on with the old one.
    ring.on_heard(Seat(2), old, false);
    assert!(!ring.settle(3));
    assert_eq!(ring.change(3), Some([false, false, true, false, false]));
    let spoken = |ring: &Keyring, seat| ring.spoken_to(Seat(seat)).collect::<Vec<_>>();
    assert_eq!(spoken(&ring, 1), [new]);
    assert_eq!(spoken(&ring, 2), [old, new]);
    // The first is restarted with what was there before.
    ring.on_heard(Seat(1), old, true);
    assert_eq!(spoken(&ring, 1), [old, new]);

    ring.on_heard(Seat(1), new, true);
    ring.on_heard(Seat(2), new, true);
    assert!(ring.settle(3));
    assert!(!ring.is_held(old));
    assert_eq!(ring.change(3), Some([false; MAX_NODES]));
    ring.on_listed(&[new]);
    assert_eq!(ring.change(3), None);
}
