//! Tests of two replicas, with a fake Asterisk and a fake clock.

use std::collections::BTreeMap;

use super::super::registration::is_asked;
use super::*;

const ACTIVE: Office = Office {
    is_active: true,
    is_served: true,
    epoch: 7,
};
const STANDBY: Office = Office {
    is_active: false,
    ..ACTIVE
};
const NOBODY: Office = Office {
    is_active: false,
    is_served: false,
    epoch: 7,
};

fn at(seconds: u64) -> BootTime {
    BootTime(0).after(Duration::from_secs(1000 + seconds))
}

fn phone(name: &str, more: &str) -> Registration {
    let fields =
        format!(r#"{{"endpoint":"{name}","prune_on_boot":"no","qualify_frequency":"60"{more}}}"#);
    Registration {
        id: format!("{name};@1").into(),
        fields: fields.into(),
        seconds_left: 300,
        is_reachable: true,
    }
}

fn bound(name: &str) -> Registration {
    let mut phone = phone(name, "");
    phone.fields = phone.fields.replace(r#"boot":"no"#, r#"boot":"yes"#).into();
    phone
}

/// A node whose Asterisk takes everything.
#[derive(Default)]
struct Node {
    replica: PhoneReplica,
    asterisk: BTreeMap<String, Registration>,
    told: Vec<Part>,
    did: Vec<Work>,
}

impl Node {
    fn booted(office: Office, quiet: &[&str]) -> Self {
        let mut node = Self::default();
        node.replica.on_office(at(0), office);
        node.boot(at(0), quiet);
        node
    }

    fn boot(&mut self, now: BootTime, quiet: &[&str]) {
        let quiet = quiet.iter().map(|name| (*name).to_owned()).collect();
        self.replica.on_asterisk(now, Some(Arc::new(quiet)));
        self.list(now);
    }

    fn list(&mut self, now: BootTime) {
        let all = self.asterisk.values().cloned().collect();
        self.replica.on_list(now, all);
        self.run(now);
    }

    /// A phone registers at this node.
    fn register(&mut self, now: BootTime, phone: &Registration) {
        self.asterisk.insert(phone.id.to_string(), phone.clone());
        self.replica
            .on_registration(now, &phone.id, Some(phone.clone()));
        self.run(now);
    }

    fn run(&mut self, now: BootTime) {
        while let Some(step) = self.replica.next_step(now) {
            match step {
                Step::Tell(seat, part) => {
                    self.told.push(part);
                    self.replica.on_told(seat);
                }
                Step::Do(work) => {
                    match work.clone() {
                        Work::Put(one) => drop(self.asterisk.insert(one.id.to_string(), one)),
                        Work::Remove(id) => drop(self.asterisk.remove(&*id)),
                        Work::ReadAors | Work::Ask { .. } => {}
                    }
                    self.did.push(work);
                    self.replica.on_done(now, true);
                }
            }
        }
    }

    fn names(&self) -> Vec<&str> {
        let names = self.asterisk.keys();
        names.map(|id| id.split(';').next().unwrap()).collect()
    }
}

/// Delivers the pending parts of `from` to `to`.
fn deliver(now: BootTime, from: &mut Node, to: &mut Node) {
    for part in from.told.drain(..) {
        to.replica.on_part(now, part);
    }
    to.run(now);
}

fn pair(quiet: &[&str]) -> (Node, Node) {
    let mut active = Node::booted(ACTIVE, quiet);
    active.replica.on_opened(1);
    active.run(at(0));
    let mut standby = Node::booted(STANDBY, quiet);
    deliver(at(0), &mut active, &mut standby);
    (active, standby)
}

#[test]
fn a_phone_is_at_the_standby_before_the_failover_and_nobody_asks_it_there() {
    let (mut active, mut standby) = pair(&["100"]);
    active.register(at(1), &phone("100", ""));
    deliver(at(1), &mut active, &mut standby);
    assert_eq!(standby.names(), ["100"]);
    assert!(!is_asked(&standby.asterisk["100;@1"].fields));
    assert_eq!(standby.replica.lag(at(1)), None);

    standby.did.clear();
    standby.replica.on_office(at(2), ACTIVE);
    standby.list(at(2));
    assert_eq!(standby.did, [], "all is there already");
    standby.run(at(13));
    standby.run(at(14));
    let asked = Work::Ask {
        aor: "100".into(),
        endpoint: "100".into(),
    };
    assert_eq!(standby.did, [Work::ReadAors, asked]);
}

#[test]
fn one_that_unregistered_is_gone_at_the_standby_too() {
    let (mut active, mut standby) = pair(&["100"]);
    active.register(at(1), &phone("100", ""));
    deliver(at(1), &mut active, &mut standby);
    active.asterisk.clear();
    active.replica.on_registration(at(2), "100;@1", None);
    active.run(at(2));
    deliver(at(2), &mut active, &mut standby);
    assert_eq!(standby.names(), [""; 0]);
    assert_eq!(standby.replica.count(), 0);
}

#[test]
fn connections_and_phones_that_do_not_answer_stay_out_of_a_standby() {
    let (mut active, mut standby) = pair(&["100", "200"]);
    let silent = Registration {
        is_reachable: false,
        ..phone("200", "")
    };
    active.register(at(1), &bound("100"));
    active.register(at(1), &silent);
    deliver(at(1), &mut active, &mut standby);
    assert_eq!(standby.names(), [""; 0]);
    assert_eq!(standby.replica.count(), 2);

    standby.replica.on_office(at(2), ACTIVE);
    standby.list(at(2));
    assert_eq!(standby.names(), [""; 0]);
    for second in 12..16 {
        standby.run(at(second));
    }
    assert_eq!(standby.names(), ["200"], "asked here as well");
    assert_eq!(standby.replica.count(), 1);
}

/// Its AOR is in a database, so its own Asterisk would ask it.
#[test]
fn a_phone_that_a_standby_would_ask_is_given_at_the_promotion() {
    let (mut active, mut standby) = pair(&[]);
    active.register(at(1), &phone("100", ""));
    deliver(at(1), &mut active, &mut standby);
    assert_eq!(standby.names(), [""; 0]);
    standby.replica.on_office(at(2), ACTIVE);
    standby.run(at(2));
    assert_eq!(standby.names(), ["100"], "without waiting for a list");
}

#[test]
fn a_cold_standby_gets_them_after_its_boot_and_loses_what_is_long_over() {
    // It served before, and its database still has that.
    let mut standby = Node::booted(ACTIVE, &["100", "300"]);
    standby.register(at(0), &phone("300", ""));
    standby.replica.on_office(at(1), STANDBY);
    standby.replica.on_asterisk(at(1), None);
    let mut active = Node::booted(ACTIVE, &["100", "300"]);
    active.replica.on_opened(1);
    active.register(at(1), &phone("100", ""));
    deliver(at(2), &mut active, &mut standby);
    standby.replica.on_office(at(3), ACTIVE);
    standby.boot(at(4), &["100", "300"]);
    assert_eq!(standby.names(), ["100"]);
}

#[test]
fn registrations_lost_in_a_crash_are_put_back_and_the_others_stay() {
    let mut active = Node::booted(ACTIVE, &["100"]);
    active.register(at(1), &phone("100", ""));
    active.register(at(1), &phone("200", ""));
    active.asterisk.remove("100;@1");
    active.replica.on_asterisk(at(2), None);
    active.boot(at(3), &["100"]);
    assert_eq!(active.names(), ["100", "200"]);
    assert_eq!(active.did.len(), 1, "{:?}", active.did);
}

#[test]
fn a_standby_forgets_what_it_had_when_it_served() {
    let mut standby = Node::default();
    standby.replica.on_office(at(0), STANDBY);
    standby.asterisk.insert("old;@1".into(), phone("old", ""));
    standby.boot(at(0), &["old"]);
    assert_eq!(standby.names(), ["old"], "nobody has told anything yet");
    let mut active = Node::booted(ACTIVE, &["old"]);
    active.replica.on_opened(1);
    active.run(at(1));
    deliver(at(1), &mut active, &mut standby);
    assert_eq!(standby.names(), [""; 0]);
}

#[test]
fn time_in_which_nobody_served_is_added() {
    let (mut active, mut standby) = pair(&["100"]);
    active.register(at(0), &phone("100", ""));
    deliver(at(0), &mut active, &mut standby);
    standby.replica.on_office(at(100), NOBODY);
    standby.run(at(900));
    standby.replica.on_office(at(1000), ACTIVE);
    // Its Asterisk expired the contacts by wall-clock time.
    standby.asterisk.clear();
    standby.list(at(1000));
    let left = standby.asterisk["100;@1"].seconds_left;
    assert!((199..=201).contains(&left), "{left}");
}

#[test]
fn a_change_that_was_not_told_is_found_by_the_next_list() {
    let mut active = Node::booted(ACTIVE, &[]);
    active.register(at(1), &phone("100", ""));
    active.asterisk.clear();
    active.asterisk.insert("200;@1".into(), phone("200", ""));
    active.list(at(60));
    assert_eq!(active.names(), ["200"]);
    assert_eq!(active.replica.count(), 1);
}

#[test]
fn an_older_active_is_not_believed() {
    let (mut active, mut standby) = pair(&["100"]);
    active.register(at(1), &phone("100", ""));
    deliver(at(1), &mut active, &mut standby);
    let older = Part {
        epoch: 6,
        begins: true,
        is_whole: true,
        ..Part::default()
    };
    standby.replica.on_part(at(2), older);
    standby.run(at(2));
    assert_eq!(standby.names(), ["100"]);
}

#[test]
fn a_refused_registration_is_tried_again_and_reported_as_a_lag() {
    let (mut active, mut standby) = pair(&["100"]);
    active.register(at(1), &phone("100", ""));
    for part in active.told.drain(..) {
        standby.replica.on_part(at(1), part);
    }
    assert!(matches!(
        standby.replica.next_step(at(1)),
        Some(Step::Do(Work::Put(_)))
    ));
    assert_eq!(standby.replica.lag(at(1)), Some(Duration::ZERO));
    standby.replica.on_done(at(1), false);
    assert_eq!(standby.replica.next_step(at(1)), None);
    assert_eq!(standby.replica.next_deadline(), Some(at(2)));
    standby.run(at(2));
    assert_eq!(standby.names(), ["100"]);
    assert_eq!(standby.replica.lag(at(2)), None);
}

#[test]
fn a_busy_standby_writes_the_oldest_change_first_and_tells_its_age() {
    let (mut active, mut standby) = pair(&["100", "200"]);
    for (second, name) in [(1, "200"), (2, "100")] {
        active.register(at(second), &phone(name, ""));
        for part in active.told.drain(..) {
            standby.replica.on_part(at(second), part);
        }
    }
    for (name, age) in [("200", 2), ("100", 1)] {
        let step = standby.replica.next_step(at(3));
        assert!(matches!(step, Some(Step::Do(Work::Put(one))) if one.id.starts_with(name)));
        assert_eq!(standby.replica.lag(at(3)), Some(Duration::from_secs(age)));
        standby.replica.on_done(at(3), true);
    }
}

#[test]
fn a_restored_phone_is_everywhere_and_one_that_registered_since_stays_as_it_is() {
    let (mut active, mut standby) = pair(&["100", "200", "300"]);
    active.register(at(1), &phone("100", ""));
    let old = |name: &str| {
        let mut old = phone(name, "");
        old.id = format!("{name};@old").into();
        old
    };
    let archive = vec![old("100"), old("200"), bound("300")];
    assert_eq!(active.replica.restore(at(2), archive), 1);
    active.run(at(2));
    deliver(at(2), &mut active, &mut standby);
    let there = ["100;@1", "200;@old"];
    assert_eq!(active.asterisk.keys().collect::<Vec<_>>(), there);
    assert_eq!(standby.asterisk.keys().collect::<Vec<_>>(), there);
    assert!(active.replica.is_whole() && standby.replica.is_whole());
    let first = standby.replica.page(at(2), None, 1);
    assert_eq!(first[0].id, "100;@1".into());
    let rest = standby.replica.page(at(2), Some(&"100;@1".into()), 9);
    assert_eq!(rest.len(), 1);
}
