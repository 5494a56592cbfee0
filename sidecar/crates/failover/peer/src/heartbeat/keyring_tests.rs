//! Key rotation under any order of events: nodes that were given the keys can decrypt each other's datagrams at every moment.

use proptest::prelude::*;

use super::*;

/// The next event; numbers are taken modulo the number of choices.
#[derive(Clone, Copy, Debug)]
enum Event {
    /// The administrator goes on with the next host, or begins the next step once all hosts have the last.
    Administrate,
    /// A node reads its key files.
    ReadFiles(usize),
    /// A node sends a message to another.
    Send(usize, usize),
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
        3 => any.clone().prop_map(Event::ReadFiles),
        8 => (any.clone(), any.clone()).prop_map(|(from, to)| Event::Send(from, to)),
        12 => any.clone().prop_map(Event::Arrive),
        1 => any.clone().prop_map(Event::Restart),
        1 => any.prop_map(Event::Fail),
    ]
}

struct Host {
    files: Vec<KeyId>,
    ring: Keyring,
    incarnation: u32,
    is_up: bool,
    /// The newest incarnation of each peer that it has seen.
    seen_incarnations: [u32; MAX_NODES],
}

#[derive(Clone, Copy)]
struct Datagram {
    from: usize,
    incarnation: u32,
    to: usize,
    key: KeyId,
}

struct World {
    hosts: Vec<Host>,
    /// The keys that all files should list, and how many hosts have them.
    wanted: Vec<KeyId>,
    written: usize,
    newest: u64,
    in_flight: Vec<Datagram>,
}

impl World {
    fn new(hosts: usize) -> Self {
        let files = vec![KeyId(1)];
        let host = |seat| Host {
            files: files.clone(),
            ring: Keyring::new(Seat(seat as u8), &files),
            incarnation: 1,
            is_up: true,
            seen_incarnations: [0; MAX_NODES],
        };
        Self {
            hosts: (0..hosts).map(host).collect(),
            wanted: files.clone(),
            written: hosts,
            newest: 1,
            in_flight: Vec::new(),
        }
    }

    fn apply(&mut self, event: Event) {
        let count = self.hosts.len();
        match event {
            Event::Administrate if self.written < count => {
                self.hosts[self.written].files = self.wanted.clone();
                self.written += 1;
            }
            Event::Administrate => self.begin_next_step(),
            Event::ReadFiles(at) => {
                let host = &mut self.hosts[at % count];
                host.ring.on_files_changed(&host.files);
            }
            Event::Send(from, to) => self.send(from % count, to % count),
            Event::Arrive(at) if !self.in_flight.is_empty() => {
                let datagram = self.in_flight.remove(at % self.in_flight.len());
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
            let has_key = host.ring.is_accepted(newest);
            host.is_up && has_key && host.ring.rotation(nodes) == Some([false; MAX_NODES])
        })
    }

    fn send(&mut self, from: usize, to: usize) {
        let host = &self.hosts[from];
        if from == to || !host.is_up {
            return;
        }
        for key in host.ring.send_keys(Seat(to as u8)) {
            self.in_flight.push(Datagram {
                from,
                incarnation: host.incarnation,
                to,
                key,
            });
        }
    }

    fn arrive(&mut self, datagram: Datagram) {
        let nodes = self.hosts.len() as u8;
        let host = &mut self.hosts[datagram.to];
        let known = host.seen_incarnations[datagram.from];
        if host.is_up && host.ring.is_accepted(datagram.key) && datagram.incarnation >= known {
            host.seen_incarnations[datagram.from] = datagram.incarnation;
            let seat = Seat(datagram.from as u8);
            host.ring
                .on_received(seat, datagram.key, datagram.incarnation > known);
            host.ring.retire_old_keys(nodes);
        }
    }

    fn restart(&mut self, at: usize) {
        let host = &mut self.hosts[at];
        host.ring = Keyring::new(Seat(at as u8), &host.files);
        host.incarnation += 1;
        host.seen_incarnations = [0; MAX_NODES];
        host.is_up = true;
    }

    fn pairs_without_a_shared_key(&self) -> Vec<(usize, usize)> {
        let count = self.hosts.len();
        let pairs = (0..count).flat_map(|from| (0..count).map(move |to| (from, to)));
        let lacks_shared_key = |(from, to): &(usize, usize)| {
            let (sender, receiver) = (&self.hosts[*from], &self.hosts[*to]);
            let mut send_keys = sender.ring.send_keys(Seat(*to as u8));
            let is_accepted = send_keys.any(|key| receiver.ring.is_accepted(key));
            from != to && sender.is_up && receiver.is_up && !is_accepted
        };
        pairs.filter(lacks_shared_key).collect()
    }

    /// Runs without faults for a while.
    fn converge(&mut self) {
        for at in 0..self.hosts.len() {
            if !self.hosts[at].is_up {
                self.restart(at);
            }
            self.apply(Event::ReadFiles(at));
        }
        for _ in 0..4 {
            for from in 0..self.hosts.len() {
                (0..self.hosts.len()).for_each(|to| self.send(from, to));
            }
            for datagram in std::mem::take(&mut self.in_flight) {
                self.arrive(datagram);
            }
        }
    }
}

proptest! {
    #[test]
    fn nodes_share_a_key_throughout_a_rotation_and_each_rotation_ends(
        hosts in 2..=MAX_NODES,
        events in prop::collection::vec(event(), 1..200),
    ) {
        let mut world = World::new(hosts);
        for (at, event) in events.into_iter().enumerate() {
            world.apply(event);
            let broken_pairs = world.pairs_without_a_shared_key();
            prop_assert!(broken_pairs.is_empty(), "after {at}, {event:?}: {broken_pairs:?}");
        }
        while world.written < hosts {
            world.apply(Event::Administrate);
        }
        world.converge();
        for host in &world.hosts {
            prop_assert_eq!(host.ring.accepted.len(), 1);
            prop_assert!(host.ring.is_accepted(KeyId(world.newest)));
        }
    }

    /// Running nodes keep sharing a key even if the old key is removed from the files.
    #[test]
    fn a_key_that_is_replaced_outright_rotates_normally(
        hosts in 2..=MAX_NODES,
        events in prop::collection::vec(event(), 1..100),
    ) {
        let mut world = World::new(hosts);
        world.newest = 2;
        for host in &mut world.hosts {
            host.files = vec![KeyId(2)];
        }
        for event in events {
            if matches!(event, Event::ReadFiles(_) | Event::Send(..) | Event::Arrive(_)) {
                world.apply(event);
                prop_assert!(world.pairs_without_a_shared_key().is_empty());
            }
        }
        world.converge();
        prop_assert!(world.hosts.iter().all(|host| !host.ring.is_accepted(KeyId(1))));
    }
}

#[test]
fn a_node_that_knows_one_key_is_waited_for_by_name() {
    let (old, new) = (KeyId(1), KeyId(2));
    let mut ring = Keyring::new(Seat(0), &[old]);
    assert_eq!(ring.rotation(3), None);
    ring.on_received(Seat(1), old, true);
    ring.on_received(Seat(2), old, true);
    ring.on_files_changed(&[old, new]);
    ring.on_received(Seat(1), new, false);
    // The second is of a version that reads no second key: it goes on with the old one.
    ring.on_received(Seat(2), old, false);
    assert!(!ring.retire_old_keys(3));
    assert_eq!(ring.rotation(3), Some([false, false, true, false, false]));
    let send_keys = |ring: &Keyring, seat| ring.send_keys(Seat(seat)).collect::<Vec<_>>();
    assert_eq!(send_keys(&ring, 1), [new]);
    assert_eq!(send_keys(&ring, 2), [old, new]);
    // The first is restarted with what was there before.
    ring.on_received(Seat(1), old, true);
    assert_eq!(send_keys(&ring, 1), [old, new]);

    ring.on_received(Seat(1), new, true);
    ring.on_received(Seat(2), new, true);
    assert!(ring.retire_old_keys(3));
    assert!(!ring.is_accepted(old));
    assert_eq!(ring.rotation(3), Some([false; MAX_NODES]));
    ring.on_files_changed(&[new]);
    assert_eq!(ring.rotation(3), None);
}
