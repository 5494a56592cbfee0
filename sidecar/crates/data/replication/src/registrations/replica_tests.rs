//! Tests of two replicas, with a fake Asterisk and a fake clock.

use std::collections::BTreeMap;

use super::super::registration::is_qualified;
use super::*;

const ACTIVE: RoleState = RoleState {
    has_started: true,
    is_active: true,
    is_suspended: false,
    has_active: true,
    epoch: 7,
    node_count: None,
};
const STANDBY: RoleState = RoleState {
    is_active: false,
    ..ACTIVE
};
const NO_ACTIVE: RoleState = RoleState {
    has_started: true,
    is_active: false,
    is_suspended: false,
    has_active: false,
    epoch: 7,
    node_count: None,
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
    replica: RegistrationReplica,
    asterisk: BTreeMap<String, Registration>,
    sent: Vec<Batch>,
    requests: Vec<ContactRequest>,
}

impl Node {
    fn booted(role: RoleState, unqualified_aors: &[&str]) -> Self {
        let mut node = Self::default();
        node.replica.on_role_change(at(0), role);
        node.boot(at(0), unqualified_aors);
        node
    }

    fn boot(&mut self, now: BootTime, unqualified_aors: &[&str]) {
        let unqualified_aors = unqualified_aors
            .iter()
            .map(|name| (*name).to_owned())
            .collect();
        self.replica
            .on_asterisk(now, Some(Arc::new(unqualified_aors)));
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
                Step::Replicate(seat, batch) => {
                    self.sent.push(batch);
                    self.replica.on_sent(seat);
                }
                Step::Request(request) => {
                    match request.clone() {
                        ContactRequest::Put(registration) => drop(
                            self.asterisk
                                .insert(registration.id.to_string(), registration),
                        ),
                        ContactRequest::Remove(id) => drop(self.asterisk.remove(&*id)),
                        ContactRequest::ReloadAors | ContactRequest::Qualify { .. } => {}
                    }
                    self.requests.push(request);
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

/// Delivers the pending batches of `from` to `to`.
fn deliver(now: BootTime, from: &mut Node, to: &mut Node) {
    for batch in from.sent.drain(..) {
        to.replica.on_batch(now, batch);
    }
    to.run(now);
}

fn pair(unqualified_aors: &[&str]) -> (Node, Node) {
    let mut active = Node::booted(ACTIVE, unqualified_aors);
    active.replica.on_opened(1);
    active.run(at(0));
    let mut standby = Node {
        replica: RegistrationReplica::new(at(0), 1, None),
        ..Node::default()
    };
    standby.replica.on_role_change(at(0), STANDBY);
    standby.boot(at(0), unqualified_aors);
    deliver(at(0), &mut active, &mut standby);
    (active, standby)
}

#[test]
fn standby_has_contact_and_qualifies_it_only_after_promotion() {
    let (mut active, mut standby) = pair(&["100"]);
    active.register(at(1), &phone("100", ""));
    deliver(at(1), &mut active, &mut standby);
    assert_eq!(standby.names(), ["100"]);
    assert!(!is_qualified(&standby.asterisk["100;@1"].fields));
    assert_eq!(standby.replica.lag(at(1)), None);

    standby.requests.clear();
    standby.replica.on_role_change(at(2), ACTIVE);
    standby.list(at(2));
    assert_eq!(standby.requests, [], "all is there already");
    standby.run(at(13));
    standby.run(at(14));
    let qualify = ContactRequest::Qualify {
        aor: "100".into(),
        endpoint: "100".into(),
    };
    assert_eq!(standby.requests, [ContactRequest::ReloadAors, qualify]);
}

#[test]
fn unregistration_is_replicated() {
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
fn connection_bound_and_unreachable_contacts_are_not_applied_on_standby() {
    let (mut active, mut standby) = pair(&["100", "200"]);
    let unreachable = Registration {
        is_reachable: false,
        ..phone("200", "")
    };
    active.register(at(1), &bound("100"));
    active.register(at(1), &unreachable);
    deliver(at(1), &mut active, &mut standby);
    assert_eq!(standby.names(), [""; 0]);
    assert_eq!(standby.replica.count(), 2);

    standby.replica.on_role_change(at(2), ACTIVE);
    standby.list(at(2));
    assert_eq!(standby.names(), [""; 0]);
    for second in 12..16 {
        standby.run(at(second));
    }
    assert_eq!(standby.names(), ["200"], "qualified here as well");
    assert_eq!(standby.replica.count(), 1);
}

/// Its AOR is in a database, so its own Asterisk would qualify it.
#[test]
fn contact_that_standby_would_qualify_is_applied_at_promotion() {
    let (mut active, mut standby) = pair(&[]);
    active.register(at(1), &phone("100", ""));
    deliver(at(1), &mut active, &mut standby);
    assert_eq!(standby.names(), [""; 0]);
    standby.replica.on_role_change(at(2), ACTIVE);
    standby.run(at(2));
    assert_eq!(standby.names(), ["100"], "without waiting for a list");
}

#[test]
fn cold_standby_applies_contacts_after_boot_and_removes_stale_ones() {
    // It served before, and its database still has that.
    let mut standby = Node::booted(ACTIVE, &["100", "300"]);
    standby.register(at(0), &phone("300", ""));
    standby.replica.on_role_change(at(1), STANDBY);
    standby.replica.on_asterisk(at(1), None);
    let mut active = Node::booted(ACTIVE, &["100", "300"]);
    active.replica.on_opened(1);
    active.register(at(1), &phone("100", ""));
    deliver(at(2), &mut active, &mut standby);
    standby.replica.on_role_change(at(3), ACTIVE);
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
    assert_eq!(active.requests.len(), 1, "{:?}", active.requests);
}

#[test]
fn standby_removes_contacts_from_its_time_as_active() {
    let mut standby = Node::default();
    standby.replica.on_role_change(at(0), STANDBY);
    standby.asterisk.insert("old;@1".into(), phone("old", ""));
    standby.boot(at(0), &["old"]);
    assert_eq!(standby.names(), ["old"], "no list has arrived yet");
    let mut active = Node::booted(ACTIVE, &["old"]);
    active.replica.on_opened(1);
    active.run(at(1));
    deliver(at(1), &mut active, &mut standby);
    assert_eq!(standby.names(), [""; 0]);
}

#[test]
fn time_without_an_active_extends_expiry() {
    let (mut active, mut standby) = pair(&["100"]);
    active.register(at(0), &phone("100", ""));
    deliver(at(0), &mut active, &mut standby);
    standby.replica.on_role_change(at(100), NO_ACTIVE);
    standby.run(at(900));
    standby.replica.on_role_change(at(1000), ACTIVE);
    // Its Asterisk expired the contacts by wall-clock time.
    standby.asterisk.clear();
    standby.list(at(1000));
    let left = standby.asterisk["100;@1"].seconds_left;
    assert!((199..=201).contains(&left), "{left}");
}

#[test]
fn change_without_event_is_found_by_next_list() {
    let mut active = Node::booted(ACTIVE, &[]);
    active.register(at(1), &phone("100", ""));
    active.asterisk.clear();
    active.asterisk.insert("200;@1".into(), phone("200", ""));
    active.list(at(60));
    assert_eq!(active.names(), ["200"]);
    assert_eq!(active.replica.count(), 1);
}

#[test]
fn batch_of_older_epoch_is_ignored() {
    let (mut active, mut standby) = pair(&["100"]);
    active.register(at(1), &phone("100", ""));
    deliver(at(1), &mut active, &mut standby);
    let older = Batch {
        epoch: 6,
        begins_list: true,
        ends_list: true,
        ..Batch::default()
    };
    standby.replica.on_batch(at(2), older);
    standby.run(at(2));
    assert_eq!(standby.names(), ["100"]);
}

#[test]
fn a_refused_registration_is_tried_again_and_reported_as_a_lag() {
    let (mut active, mut standby) = pair(&["100"]);
    active.register(at(1), &phone("100", ""));
    for batch in active.sent.drain(..) {
        standby.replica.on_batch(at(1), batch);
    }
    assert!(matches!(
        standby.replica.next_step(at(1)),
        Some(Step::Request(ContactRequest::Put(_)))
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
fn busy_standby_applies_oldest_change_first_and_reports_its_age() {
    let (mut active, mut standby) = pair(&["100", "200"]);
    for (second, name) in [(1, "200"), (2, "100")] {
        active.register(at(second), &phone(name, ""));
        for batch in active.sent.drain(..) {
            standby.replica.on_batch(at(second), batch);
        }
    }
    for (name, age) in [("200", 2), ("100", 1)] {
        let step = standby.replica.next_step(at(3));
        assert!(
            matches!(step, Some(Step::Request(ContactRequest::Put(registration))) if registration.id.starts_with(name))
        );
        assert_eq!(standby.replica.lag(at(3)), Some(Duration::from_secs(age)));
        standby.replica.on_done(at(3), true);
    }
}

#[test]
fn restore_is_replicated_and_keeps_newer_registrations() {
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
    let expected = ["100;@1", "200;@old"];
    assert_eq!(active.asterisk.keys().collect::<Vec<_>>(), expected);
    assert_eq!(standby.asterisk.keys().collect::<Vec<_>>(), expected);
    assert!(active.replica.is_complete() && standby.replica.is_complete());
    let first = standby.replica.page(at(2), None, 1);
    assert_eq!(first[0].id, "100;@1".into());
    let rest = standby.replica.page(at(2), Some(&"100;@1".into()), 9);
    assert_eq!(rest.len(), 1);
}

/// The contact of a phone at one of its addresses.
fn contact(name: &str, address: &str, seconds_left: u32) -> Registration {
    Registration {
        id: format!("{name};@{address}").into(),
        seconds_left,
        ..phone(name, "")
    }
}

const AORS: [&str; 4] = ["100", "200", "300", "400"];

/// A node whose sidecar starts at `second` with these contacts in an AstDB of this age. Its Asterisk has not booted yet.
fn restarted(second: u64, astdb_age: Option<u64>, contacts: &[Registration]) -> Node {
    let astdb_age = astdb_age.map(Duration::from_secs);
    let by_id = contacts.iter().map(|one| (one.id.to_string(), one.clone()));
    let mut node = Node {
        replica: RegistrationReplica::new(at(second), 0, astdb_age),
        asterisk: by_id.collect(),
        ..Node::default()
    };
    node.replica.on_role_change(at(second), NO_ACTIVE);
    node
}

fn promote(now: BootTime, node: &mut Node) {
    node.replica.on_role_change(now, ACTIVE);
    node.boot(now, &AORS);
}

/// The active sends its list to the standby.
fn connect(now: BootTime, active: &mut Node, standby: &mut Node) {
    standby.replica.on_role_change(now, STANDBY);
    active.replica.on_opened(1);
    active.run(now);
    deliver(now, active, standby);
}

/// Delivers the standby's offer, and the changes that follow; returns whether there was one.
fn offer(now: BootTime, standby: &mut Node, active: &mut Node) -> bool {
    let Some(offer) = standby.replica.take_offer() else {
        return false;
    };
    for part in offer.parts(now) {
        active.replica.on_offer(now, part);
    }
    active.run(now);
    deliver(now, active, standby);
    true
}

fn ids(node: &Node) -> Vec<&str> {
    node.asterisk.keys().map(String::as_str).collect()
}

#[test]
fn stale_active_takes_new_moved_and_ended_registrations_from_a_booted_node() {
    for is_listed_first in [true, false] {
        let old = ["100", "200", "400"].map(|name| contact(name, "old", 100));
        let mut stale = restarted(0, Some(200), &old);
        promote(at(0), &mut stale);
        stale.register(at(1), &contact("400", "newest", 60));
        let new = ["100", "300", "400"].map(|name| contact(name, "new", 250));
        let mut newer = restarted(10, Some(50), &new);
        if is_listed_first {
            newer.boot(at(10), &AORS);
        }
        connect(at(11), &mut stale, &mut newer);
        if !is_listed_first {
            newer.boot(at(11), &AORS);
        }
        assert!(offer(at(11), &mut newer, &mut stale));
        let expected = ["100;@new", "300;@new", "400;@newest", "400;@old"];
        assert_eq!(ids(&stale), expected);
        assert_eq!(ids(&newer), expected);
    }
}

#[test]
fn empty_active_takes_all_registrations_of_a_node_that_served() {
    let mut old = Node::booted(ACTIVE, &AORS);
    for number in 0..150 {
        old.register(at(0), &contact(&number.to_string(), "a", 300));
    }
    old.replica.on_role_change(at(5), NO_ACTIVE);
    let mut empty = restarted(20, None, &[]);
    promote(at(20), &mut empty);
    connect(at(21), &mut empty, &mut old);
    assert!(!old.replica.is_synced(None), "its offer has not left");
    assert!(offer(at(21), &mut old, &mut empty));
    assert!(old.replica.is_synced(None));
    assert_eq!(empty.asterisk.len(), 150);
}

#[test]
fn contact_of_a_stale_or_cut_off_node_does_not_come_back() {
    // Its AstDB is older than the active's, or was written while the active already served.
    for astdb_age in [500, 10] {
        let mut active = restarted(0, Some(20), &[]);
        promote(at(0), &mut active);
        let mut away = restarted(100, Some(astdb_age), &[contact("100", "old", 100)]);
        away.boot(at(100), &AORS);
        connect(at(101), &mut active, &mut away);
        assert!(!offer(at(101), &mut away, &mut active));
        assert_eq!(ids(&away), [""; 0]);
    }
}

#[test]
fn node_that_served_from_an_empty_disk_ends_no_registration_of_the_next_active() {
    let mut empty = restarted(0, None, &[]);
    promote(at(0), &mut empty);
    empty.register(at(1), &contact("200", "a", 300));
    empty.replica.on_role_change(at(10), NO_ACTIVE);
    let mut next = restarted(20, Some(60), &[contact("100", "a", 100)]);
    promote(at(20), &mut next);
    connect(at(21), &mut next, &mut empty);
    assert!(offer(at(21), &mut empty, &mut next));
    assert_eq!(ids(&next), ["100;@a", "200;@a"]);
}

#[test]
fn last_change_before_a_move_counts_after_the_promotion_and_nothing_is_offered() {
    let (mut active, mut standby) = pair(&AORS);
    assert!(active.replica.is_synced(Some(1)) && !active.replica.is_synced(Some(2)));
    active.register(at(60), &phone("100", ""));
    active.replica.on_role_change(at(60), STANDBY);
    standby.replica.on_role_change(at(60), ACTIVE);
    deliver(at(60), &mut active, &mut standby);
    standby.list(at(60));
    assert_eq!(standby.names(), ["100"]);
    connect(at(61), &mut standby, &mut active);
    assert!(!offer(at(61), &mut active, &mut standby));
}

#[test]
fn limit_is_reported_until_there_is_room() {
    let mut active = Node::booted(ACTIVE, &[]);
    for number in 0..=MAX_REGISTRATIONS {
        assert!(!active.replica.is_full());
        active.register(at(0), &phone(&number.to_string(), ""));
    }
    assert!(active.replica.is_full());
    active.replica.on_registration(at(1), "0;@1", None);
    active.run(at(1));
    assert!(!active.replica.is_full());
}

#[test]
fn what_phones_register_before_the_first_list_of_an_active_is_kept() {
    let mut node = Node::booted(STANDBY, &[]);
    let (same_port, returned) = (bound("100"), phone("101", ""));
    let batches = [
        (vec![same_port.clone(), returned.clone()], vec![]),
        (vec![], vec![returned.id.clone()]),
    ];
    for (registrations, ended) in batches {
        let batch = Batch {
            registrations,
            ended,
            ..Batch::default()
        };
        node.replica.on_batch(at(0), batch);
        node.run(at(0));
    }
    node.replica.on_role_change(at(1), ACTIVE);
    node.register(at(1), &bound("102"));
    for without_event in [same_port, returned] {
        node.asterisk
            .insert(without_event.id.to_string(), without_event);
    }
    node.list(at(1));
    assert_eq!(node.asterisk.len(), 3);

    // The sidecar restarts, and its Asterisk goes on.
    node.replica = RegistrationReplica::default();
    node.replica.on_role_change(at(2), ACTIVE);
    node.boot(at(2), &[]);
    assert_eq!(node.asterisk.len(), 3);
}

#[test]
fn contact_missing_after_a_promotion_is_written_again_only_if_no_event_reports_its_removal() {
    let (mut active, mut standby) = pair(&AORS);
    for name in ["100", "200"] {
        active.register(at(1), &phone(name, ""));
    }
    deliver(at(1), &mut active, &mut standby);
    standby.replica.on_role_change(at(2), ACTIVE);
    standby.asterisk.clear();
    standby.list(at(2));
    standby.list(at(3));
    standby.replica.on_registration(at(3), "100;@1", None);
    standby.run(at(4));
    assert_eq!(standby.names(), ["200"]);
    assert_eq!(standby.replica.count(), 1);
}

#[test]
fn removal_by_a_former_active_yields_to_a_registration_that_only_the_first_list_shows() {
    let (_, mut standby) = pair(&AORS);
    standby.replica.on_role_change(at(2), ACTIVE);
    standby.asterisk.insert("100;@1".into(), phone("100", ""));
    standby.list(at(2));
    let late = Batch {
        epoch: ACTIVE.epoch,
        ended: vec!["100;@1".into()],
        ..Batch::default()
    };
    standby.replica.on_batch(at(2), late);
    standby.run(at(2));
    assert_eq!(standby.names(), ["100"]);
}

#[test]
fn of_a_former_actives_unchanged_contacts_only_those_count_that_the_stream_has_missed() {
    let (mut active, mut standby) = pair(&["100", "101", "102", "103"]);
    for name in ["100", "101", "102"] {
        active.register(at(1), &phone(name, ""));
    }
    deliver(at(1), &mut active, &mut standby);
    active.replica.on_registration(at(1), "102;@1", None);
    active.run(at(1));
    deliver(at(1), &mut active, &mut standby);
    standby.replica.on_role_change(at(1), ACTIVE);
    let file = [("100", 20), ("101", 900), ("102", 300), ("103", 60)];
    let file = file.map(|(name, seconds_left)| Registration {
        seconds_left,
        ..phone(name, "")
    });
    let batch = Batch {
        epoch: ACTIVE.epoch,
        unchanged: file.into(),
        ..Batch::default()
    };
    standby.replica.on_batch(at(1), batch);
    standby.run(at(1));
    assert_eq!(ids(&standby), ["100;@1", "101;@1", "103;@1"]);
    let left: Vec<_> = standby
        .asterisk
        .values()
        .map(|one| one.seconds_left)
        .collect();
    assert_eq!(left, [300, 900, 60]);
}

/// Asterisk is read and written in turns, so a list or an event can be older than the last request.
#[test]
fn contact_that_is_being_removed_does_not_displace_the_late_one_of_the_old_active() {
    for is_event in [false, true] {
        let (mut active, mut standby) = pair(&["100"]);
        let old = phone("100", "");
        active.register(at(1), &old);
        deliver(at(1), &mut active, &mut standby);
        let late = |registrations, ended| Batch {
            epoch: ACTIVE.epoch,
            registrations,
            ended,
            ..Batch::default()
        };
        let replica = &mut standby.replica;
        replica.on_batch(at(2), late(vec![], vec![old.id.clone()]));
        replica.on_role_change(at(2), ACTIVE);
        let remove = Step::Request(ContactRequest::Remove(Arc::from(&*old.id)));
        assert_eq!(replica.next_step(at(2)), Some(remove));
        if is_event {
            replica.on_registration(at(2), &old.id, Some(old.clone()));
        } else {
            replica.on_list(at(2), vec![old.clone()]);
        }
        standby.asterisk.clear();
        replica.on_done(at(2), true);
        let new = Registration {
            id: "100;@2".into(),
            ..old
        };
        replica.on_batch(at(2), late(vec![new], vec![]));
        standby.run(at(2));
        assert_eq!(ids(&standby), ["100;@2"]);
        assert_eq!(standby.replica.count(), 1);
    }
}

#[test]
fn phone_that_registers_while_its_contact_is_being_removed_is_written_again() {
    let (mut active, mut standby) = pair(&["100"]);
    active.register(at(1), &phone("100", ""));
    deliver(at(1), &mut active, &mut standby);
    active.replica.on_registration(at(20), "100;@1", None);
    active.run(at(20));
    let replica = &mut standby.replica;
    replica.on_batch(at(20), active.sent.remove(0));
    replica.on_role_change(at(20), ACTIVE);
    assert!(replica.next_step(at(20)).is_some());
    replica.on_registration(at(20), "100;@1", Some(phone("100", "")));
    standby.asterisk.clear();
    replica.on_done(at(20), true);
    standby.run(at(20));
    assert_eq!(standby.names(), ["100"]);
}

/// A node that was promoted at second 1 with the contact `100;@old`, which has 100 s left.
fn promoted_with_contact() -> Node {
    let (mut active, mut standby) = pair(&AORS);
    active.register(at(1), &contact("100", "old", 100));
    deliver(at(1), &mut active, &mut standby);
    standby.replica.on_role_change(at(1), ACTIVE);
    standby
}

/// The former active's batch in which these contacts replace `100;@old`.
fn replacement(registrations: Vec<Registration>) -> Batch {
    Batch {
        epoch: ACTIVE.epoch,
        registrations,
        ended: vec!["100;@old".into()],
        ..Batch::default()
    }
}

#[test]
fn expiry_that_has_drifted_does_not_displace_the_late_contact_of_the_old_active() {
    let mut node = promoted_with_contact();
    node.replica
        .on_list(at(1), vec![contact("100", "old", 103)]);
    node.replica
        .on_batch(at(1), replacement(vec![contact("100", "new", 300)]));
    node.run(at(1));
    assert_eq!(ids(&node), ["100;@new"]);
}

#[test]
fn late_removal_yields_to_a_refresh_whose_event_has_not_arrived() {
    for (seconds_left, contacts) in [(103, 0), (300, 1)] {
        let mut node = promoted_with_contact();
        node.replica.on_batch(at(1), replacement(vec![]));
        assert!(node.replica.next_step(at(1)).is_some());
        node.replica
            .on_removing(at(1), contact("100", "old", seconds_left));
        node.asterisk.clear();
        node.replica.on_done(at(1), true);
        node.run(at(1));
        assert_eq!(node.asterisk.len(), contacts);
    }
}

#[test]
fn event_of_an_earlier_removal_does_not_end_a_contact_that_is_being_written() {
    let mut node = promoted_with_contact();
    node.replica.on_batch(at(1), replacement(vec![]));
    node.run(at(1));
    node.replica
        .on_batch(at(1), replacement(vec![contact("100", "old", 300)]));
    assert!(node.replica.next_step(at(1)).is_some());
    node.replica.on_registration(at(1), "100;@old", None);
    assert_eq!(node.replica.count(), 1);
}

/// The old active's sidecar has not seen the event of its Asterisk's last registration.
#[test]
fn offer_does_not_end_a_contact_that_was_handed_over() {
    let (mut old, mut new) = pair(&AORS);
    new.replica.on_stream_ended(at(1));
    old.replica.on_role_change(at(10), STANDBY);
    new.replica.on_role_change(at(10), ACTIVE);
    new.list(at(10));
    new.replica
        .on_batch(at(10), replacement(vec![contact("100", "new", 300)]));
    connect(at(11), &mut new, &mut old);
    assert!(offer(at(11), &mut old, &mut new));
    assert_eq!(ids(&new), ["100;@new"]);
}

/// Two nodes with these contacts. The second is cut off at second 10 and forced at second 20. Returns the one that wins first.
fn two_actives(does_forced_win: bool, contacts: &[Registration]) -> (Node, Node) {
    let (mut majority, mut forced) = pair(&AORS);
    for contact in contacts {
        majority.register(at(1), contact);
    }
    deliver(at(1), &mut majority, &mut forced);
    majority.replica.on_closed(1);
    forced.replica.on_role_change(at(10), NO_ACTIVE);
    forced.replica.on_role_change(at(20), ACTIVE);
    forced.list(at(20));
    if does_forced_win {
        (forced, majority)
    } else {
        (majority, forced)
    }
}

fn unregister(now: BootTime, node: &mut Node, id: &str) {
    node.asterisk.remove(id);
    node.replica.on_registration(now, id, None);
    node.run(now);
}

#[test]
fn after_two_actives_the_last_word_of_each_phone_counts_whichever_wins() {
    for (does_forced_win, is_list_first) in
        [(true, true), (true, false), (false, true), (false, false)]
    {
        let before = ["stays", "leftL", "leftW", "back", "gone", "longer"];
        let before = before.map(|name| contact(name, "a", 300));
        let (mut winner, mut loser) = two_actives(does_forced_win, &before);
        loser.register(at(30), &contact("new", "a", 300));
        loser.register(at(30), &contact("expired", "a", 20));
        loser.register(at(30), &contact("longer", "a", 900));
        unregister(at(30), &mut loser, "leftL;@a");
        unregister(at(30), &mut winner, "leftW;@a");
        unregister(at(30), &mut winner, "back;@a");
        loser.register(at(40), &contact("back", "a", 100));
        loser.register(at(30), &contact("gone", "a", 900));
        unregister(at(40), &mut winner, "gone;@a");
        winner.register(at(30), &contact("toL", "w", 900));
        loser.register(at(40), &contact("toL", "l", 100));
        loser.register(at(30), &contact("toW", "l", 900));
        winner.register(at(40), &contact("toW", "w", 100));
        loser.register(at(30), &phone("two", r#","user_agent":"desk""#));
        winner.register(at(40), &contact("two", "w", 300));
        if is_list_first {
            winner.replica.on_opened(1);
            winner.run(at(60));
            deliver(at(60), &mut winner, &mut loser);
            loser.replica.on_role_change(at(60), STANDBY);
        } else {
            connect(at(60), &mut winner, &mut loser);
        }
        assert!(offer(at(60), &mut loser, &mut winner));
        let expected = [
            "back;@a",
            "longer;@a",
            "new;@a",
            "stays;@a",
            "toL;@l",
            "toW;@w",
            "two;@1",
            "two;@w",
        ];
        assert_eq!(ids(&winner), expected);
        assert_eq!(winner.asterisk["longer;@a"].seconds_left, 870);
        assert_eq!(loser.replica.count(), expected.len());
    }
}

#[test]
fn losers_registrations_reach_a_winner_whose_sidecar_has_restarted() {
    let (mut winner, mut loser) = two_actives(true, &[]);
    for number in 0..150 {
        loser.register(at(15), &contact(&number.to_string(), "a", 300));
    }
    winner.replica = RegistrationReplica::new(at(40), 1, None);
    promote(at(40), &mut winner);
    connect(at(60), &mut winner, &mut loser);
    assert!(offer(at(60), &mut loser, &mut winner));
    assert_eq!(winner.asterisk.len(), 150);
}

#[test]
fn losers_registrations_reach_a_third_node_that_takes_over_as_the_two_meet() {
    let (mut majority, mut third) = pair(&AORS);
    let mut forced = restarted(20, Some(10), &[]);
    promote(at(20), &mut forced);
    forced.register(at(30), &contact("100", "a", 300));
    majority.register(at(30), &contact("200", "a", 300));
    deliver(at(30), &mut majority, &mut third);
    third.replica.on_role_change(at(60), ACTIVE);
    third.list(at(60));
    connect(at(60), &mut third, &mut forced);
    assert!(offer(at(60), &mut forced, &mut third));
    assert_eq!(ids(&third), ["100;@a", "200;@a"]);
}

#[test]
fn suspended_node_brings_back_no_contact_that_has_ended_meanwhile() {
    let mut old = Node::booted(ACTIVE, &AORS);
    old.register(at(1), &contact("100", "a", 900));
    let suspended = RoleState {
        is_suspended: true,
        ..ACTIVE
    };
    old.replica.on_role_change(at(10), suspended);
    let mut next = restarted(30, Some(1), &[]);
    promote(at(30), &mut next);
    connect(at(60), &mut next, &mut old);
    assert!(!offer(at(60), &mut old, &mut next));
}
