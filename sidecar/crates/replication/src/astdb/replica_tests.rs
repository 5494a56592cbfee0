//! Replicas with simulated SQLite counters: after any sequence of events, all converge on the active's data.

use proptest::prelude::*;

use super::super::queries::Counts;
use super::*;

const PAGE_ROWS: usize = 500;

/// Asterisk's database.
#[derive(Clone, Debug, Default)]
struct Database {
    rows: BTreeMap<i64, (String, String)>,
    changes: i64,
    synced_epoch: u64,
    kept: BTreeMap<String, String>,
}

impl Database {
    fn max_row_id(&self) -> i64 {
        self.rows.last_key_value().map_or(0, |(number, _)| *number)
    }

    fn get(&self, key: &str) -> Option<&str> {
        let mut rows = self.rows.values();
        rows.find(|(found, _)| found == key)
            .map(|(_, value)| &**value)
    }

    fn put(&mut self, key: &str, value: &str) {
        let number = self.max_row_id() + 1;
        self.rows.retain(|_, (found, _)| found != key);
        self.rows.insert(number, (key.into(), value.into()));
        self.changes += 1;
    }

    fn delete(&mut self, key: &str) {
        let before = self.rows.len();
        self.rows.retain(|_, (found, _)| found != key);
        self.changes += i64::from(self.rows.len() < before);
    }

    fn query(&self, position: ReadPosition) -> QueryResult {
        let row = |(number, (key, value)): (&i64, &(String, String))| AstDbRow {
            row_id: *number,
            key: key.clone(),
            value: Some(value.clone()),
        };
        let rows = match position {
            ReadPosition::FullScan(after, _) | ReadPosition::Incremental(after, _) => self
                .rows
                .range(after + 1..)
                .take(PAGE_ROWS)
                .map(row)
                .collect(),
            ReadPosition::Complete(before) => {
                let new = usize::try_from(self.changes - before.changes).unwrap();
                self.rows
                    .iter()
                    .rev()
                    .take(new.min(PAGE_ROWS))
                    .map(row)
                    .collect()
            }
        };
        let counts = Counts {
            changes: self.changes,
            max_row_id: self.max_row_id(),
        };
        let mut answer = QueryResult {
            counts,
            synced_epoch: self.synced_epoch,
            rows,
            row_ids: Vec::new(),
        };
        if position.has_deletions(&answer) {
            answer.row_ids = self.rows.keys().copied().collect();
        }
        answer
    }

    fn write(&mut self, change: &Change) {
        assert_eq!(self.get(&change.key), change.before.as_deref());
        if change.keeps_old_value {
            let before = self.get(&change.key).unwrap().to_owned();
            self.kept.insert(change.key.to_string(), before);
        }
        match &change.value {
            Some(value) => self.put(&change.key, value),
            None => self.delete(&change.key),
        }
    }

    fn all(&self) -> BTreeMap<&str, &str> {
        let rows = self.rows.values();
        rows.map(|(key, value)| (&**key, &**value)).collect()
    }
}

#[derive(Default)]
struct Node {
    replica: AstDbReplica,
    database: Database,
    /// Batches not delivered yet.
    outbox: Vec<(usize, Batch)>,
}

impl Node {
    /// Takes all steps that are due.
    fn drive(&mut self, now: BootTime) {
        while self.take_step(now) {}
    }

    /// Takes one step; false if none is due.
    fn take_step(&mut self, now: BootTime) -> bool {
        let step = self.replica.next_step(now);
        step.map(|step| match step {
            Step::Replicate(seat, batch) => self.outbox.push((seat, batch)),
            Step::Read(position) => {
                let answer = self.database.query(position);
                self.replica.on_query_result(now, answer);
            }
            Step::Write(changes) => {
                for change in &changes {
                    self.database.write(change);
                }
                self.replica.on_done(now, true);
            }
            Step::RecordEpoch(epoch) => {
                self.database.synced_epoch = epoch;
                self.database.changes += 1;
                self.replica.on_done(now, true);
            }
        })
        .is_some()
    }
}

/// Two nodes; the active replicates to the other while that is up.
#[derive(Default)]
struct World {
    now: BootTime,
    nodes: [Node; 2],
    active: Option<usize>,
    epoch: u64,
    is_partitioned: bool,
}

impl World {
    /// Both have booted, and this one serves.
    fn with(active: usize, databases: [Database; 2]) -> Self {
        let mut world = Self::default();
        for (node, database) in world.nodes.iter_mut().zip(databases) {
            node.database = database;
        }
        world.boot(0);
        world.boot(1);
        world.promote(active);
        world
    }

    fn boot(&mut self, node: usize) {
        self.nodes[node].database.changes = 0;
        self.nodes[node].replica.on_asterisk(self.now, true);
    }

    fn promote(&mut self, active: usize) {
        self.epoch += 1;
        self.active = Some(active);
        for (index, node) in self.nodes.iter_mut().enumerate() {
            let role = RoleState {
                is_active: index == active,
                has_active: true,
                epoch: self.epoch,
            };
            node.replica.on_role_change(self.now, role);
            node.replica.on_closed(1 - index);
        }
        self.nodes[1 - active].replica.on_stream_ended(self.now);
        if !self.is_partitioned {
            self.nodes[active].replica.on_opened(1 - active);
        }
    }

    fn set_partitioned(&mut self, is_partitioned: bool) {
        let active = self.active.unwrap();
        self.is_partitioned = is_partitioned;
        if is_partitioned {
            self.nodes[active].replica.on_closed(1 - active);
            self.nodes[1 - active].replica.on_stream_ended(self.now);
        } else {
            self.nodes[active].replica.on_opened(1 - active);
        }
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..10 * seconds {
            self.now = self.now.after(Duration::from_millis(100));
            for index in 0..2 {
                self.nodes[index].drive(self.now);
                while let Some((seat, batch)) = self.nodes[index].outbox.pop() {
                    self.nodes[seat].replica.on_batch(batch);
                    self.nodes[index].replica.on_sent(seat);
                    self.nodes[index].drive(self.now);
                }
            }
        }
    }

    /// Asserts that the nodes converge within two seconds, with nothing pending.
    fn assert_converged(&mut self) {
        self.run(2);
        let [one, other] = &self.nodes;
        assert_eq!(one.database.all(), other.database.all());
        let now = self.now;
        for node in &mut self.nodes {
            assert_eq!(node.replica.lag(now), Duration::ZERO);
        }
    }

    fn database(&mut self, node: usize) -> &mut Database {
        &mut self.nodes[node].database
    }
}

fn database(keys: &[(&str, &str)]) -> Database {
    let mut database = Database::default();
    for (key, value) in keys {
        database.put(key, value);
    }
    database
}

#[test]
fn puts_and_deletes_replicate_within_two_seconds() {
    let mut world = World::with(0, [database(&[("/CF/1", "9")]), Database::default()]);
    world.assert_converged();
    assert_eq!(world.database(1).get("/CF/1"), Some("9"));
    world.database(0).put("/CF/1", "8");
    world.database(0).put("/CF/2", "7");
    world.assert_converged();
    assert_eq!(world.database(1).get("/CF/1"), Some("8"));
    world.database(0).delete("/CF/1");
    world.assert_converged();
    assert_eq!(world.database(1).get("/CF/1"), None);
    // The row of a deleted key goes to the next one that is written.
    world.database(0).delete("/CF/2");
    world.database(0).put("/CF/3", "6");
    world.assert_converged();
    world.database(0).delete("/CF/3");
    world.assert_converged();
    assert_eq!(world.database(1).all(), BTreeMap::new());
}

#[test]
fn thousands_at_once_are_read_in_pages() {
    let mut world = World::with(0, Default::default());
    world.assert_converged();
    for number in 0..3000 {
        world.database(0).put(&format!("/CF/{number}"), "1");
    }
    world.assert_converged();
    for number in 2000..5000 {
        world.database(0).put(&format!("/CF/{number}"), "2");
    }
    world.database(0).delete("/CF/5");
    world.run(2);
    world.assert_converged();
    assert_eq!(world.nodes[1].replica.count(), 4999);
}

#[test]
fn former_active_catches_up_with_successor() {
    let mut world = World::with(
        0,
        [
            database(&[("/CF/1", "9"), ("/CF/2", "9")]),
            Database::default(),
        ],
    );
    world.assert_converged();
    world.promote(1);
    world.nodes[0].replica.on_asterisk(world.now, false);
    // A key that is saved right after the promotion counts.
    world.database(1).put("/CF/1", "8");
    world.database(1).delete("/CF/2");
    world.run(5);
    world.boot(0);
    world.assert_converged();
    assert_eq!(world.database(0).all(), [("/CF/1", "8")].into());
    assert!(
        world.database(0).kept.is_empty(),
        "the successor knew all of it"
    );
}

#[test]
fn a_cold_standby_gets_all_when_it_boots_as_the_active() {
    let mut world = World::with(
        0,
        [database(&[("/CF/1", "9")]), database(&[("/CF/1", "old")])],
    );
    world.nodes[1].replica.on_asterisk(world.now, false);
    world.run(2);
    world.promote(1);
    world.boot(1);
    world.run(3);
    assert_eq!(world.database(1).get("/CF/1"), Some("9"));
    world.assert_converged();
}

#[test]
fn keys_unknown_to_an_empty_active_are_set_aside() {
    let mut world = World::with(
        0,
        [
            Database::default(),
            database(&[("/CF/1", "9"), ("/CF/2", "9")]),
        ],
    );
    world.database(0).put("/CF/2", "new");
    world.assert_converged();
    let kept = &world.database(1).kept;
    assert_eq!(kept["/CF/1"], "9");
    assert_eq!(kept["/CF/2"], "9");
}

#[test]
fn keys_unknown_to_a_partitioned_successor_are_set_aside() {
    let mut world = World::with(0, [database(&[("/CF/1", "9")]), Database::default()]);
    world.assert_converged();
    world.set_partitioned(true);
    world.run(1);
    world.database(0).put("/CF/3", "new");
    world.run(60);
    world.promote(0);
    world.run(1);
    world.is_partitioned = false;
    world.promote(1);
    world.assert_converged();
    assert_eq!(world.database(0).get("/CF/3"), None);
    assert_eq!(world.database(0).kept["/CF/3"], "new");
}

#[test]
fn a_restart_of_the_sidecar_changes_nothing() {
    let mut world = World::with(0, [database(&[("/CF/1", "9")]), Database::default()]);
    world.assert_converged();
    for node in 0..2 {
        world.nodes[node].replica = AstDbReplica::default();
        world.nodes[node].replica.on_asterisk(world.now, true);
    }
    world.database(0).delete("/CF/1");
    world.promote(0);
    world.assert_converged();
    assert!(world.database(1).all().is_empty() && world.database(1).kept.is_empty());
}

#[test]
fn a_write_that_failed_is_tried_again() {
    let mut replica = AstDbReplica::default();
    let now = BootTime(0);
    replica.on_role_change(now, RoleState::default());
    replica.on_asterisk(now, true);
    assert_eq!(
        replica.next_step(now),
        Some(Step::Read(ReadPosition::START))
    );
    replica.on_query_result(now, QueryResult::default());
    assert_eq!(replica.next_step(now), None);
    replica.on_batch(Batch {
        epoch: 3,
        begins_list: true,
        keys: vec![
            ("/CF/1".into(), "9".into()),
            ("/pbx/UUID".into(), "x".into()),
        ],
        ends_list: true,
        ..Batch::default()
    });
    let Some(Step::Write(changes)) = replica.next_step(now) else {
        panic!("there is something to write");
    };
    assert_eq!(changes.len(), 1, "node-local keys are not replicated");
    replica.on_done(now, false);
    assert_eq!(replica.next_step(now), None);
    assert!(
        replica.lag(now.after(RETRY_DELAY)) == Duration::ZERO
            && replica.lag(now.after(2 * RETRY_DELAY)) > Duration::ZERO
    );
    assert_eq!(replica.next_deadline(), Some(now.after(RETRY_DELAY)));
    assert_eq!(
        replica.next_step(now.after(RETRY_DELAY)),
        Some(Step::Write(changes))
    );
}

#[test]
fn restored_keys_are_on_both_nodes_and_others_keep_their_values() {
    let mut database = Database::default();
    database.put("/CF/100", "200");
    database.put("/CF/300", "400");
    let mut world = World::with(0, [database, Database::default()]);
    world.run(3);
    let replica = &mut world.nodes[0].replica;
    assert!(replica.is_complete());
    let mut restore = |key, value, replaces| replica.restore(key, value, replaces);
    assert_eq!(restore("/CF/100", "200", false), RestoreOutcome::Unchanged);
    assert_eq!(restore("/CF/100", "7", false), RestoreOutcome::Conflict);
    assert_eq!(restore("/CF/300", "7", true), RestoreOutcome::Written);
    assert_eq!(restore("/DND/100", "YES", false), RestoreOutcome::Written);
    assert_eq!(
        restore("/registrar/contact/1", "{}", true),
        RestoreOutcome::Ineligible
    );
    assert_eq!(
        restore(&format!("/{}", "x".repeat(300)), "", true),
        RestoreOutcome::Ineligible
    );
    assert_eq!(replica.pending_writes(), 2);
    world.run(3);
    let expected = BTreeMap::from([("/CF/100", "200"), ("/CF/300", "7"), ("/DND/100", "YES")]);
    for node in &world.nodes {
        assert_eq!(node.database.all(), expected);
        assert_eq!(node.replica.pending_writes(), 0);
        assert!(node.replica.is_complete());
    }
    let replica = &world.nodes[1].replica;
    let first = replica.page(None, 1);
    assert_eq!(first, [("/CF/100".into(), "200".into())]);
    let rest = replica.page(Some(&first[0].0), 1000);
    assert_eq!(rest.len(), 2);
    assert!(replica.page(Some(&rest[1].0), 1000).is_empty());
}

#[test]
fn epoch_is_recorded_with_a_delay_after_promotion() {
    let mut world = World::with(0, [database(&[("/CF/1", "9")]), Database::default()]);
    world.assert_converged();
    world.promote(1);
    let (successor, due) = (&mut world.nodes[1], world.now.after(REPLICATION_DELAY));
    successor.drive(world.now);
    assert_eq!(successor.database.synced_epoch, 1);
    assert_eq!(successor.replica.next_deadline(), Some(due));
    successor.drive(due);
    assert_eq!(successor.database.synced_epoch, 2);
}

/// A restarted sidecar reads its database while the active's list arrives.
#[test]
fn full_list_wins_over_concurrent_first_read_on_standby() {
    let keys = |numbers: std::ops::Range<u32>| numbers.map(|number| format!("/CF/{number}"));
    for (begins_after, ends_after) in [(0, 0), (0, 2), (1, 1), (1, 2), (1, 3), (2, 3)] {
        let (mut node, now) = (Node::default(), BootTime(0));
        keys(0..1200).for_each(|key| node.database.put(&key, "old"));
        node.replica.on_asterisk(now, true);
        let batch = |numbers, begins: bool| Batch {
            epoch: 1,
            begins_list: begins,
            ends_list: !begins,
            keys: keys(numbers)
                .map(|key| (key.into(), "new".into()))
                .collect(),
            ..Batch::default()
        };
        for pages in 0..=3 {
            if pages == begins_after {
                node.replica.on_batch(batch(700..1100, true));
            }
            if pages == ends_after {
                node.replica.on_batch(batch(100..600, false));
            }
            if pages < 3 {
                let Some(Step::Read(position)) = node.replica.next_step(now) else {
                    panic!("a page is left to read");
                };
                node.replica
                    .on_query_result(now, node.database.query(position));
            }
        }
        node.drive(now);
        let found = node.database.all();
        let new = found.values().filter(|value| **value == "new").count();
        assert_eq!(
            (found.len(), new),
            (900, 900),
            "{begins_after} {ends_after}"
        );
    }
}

/// An event while node 0 serves.
#[derive(Clone, Debug)]
enum Event {
    Put(u32),
    Delete(u32),
    Step(usize),
    Deliver,
    Wait,
    RestartSidecar(usize),
    /// The standby's Asterisk restarts without this key, which it had not committed.
    RestartAsterisk(u32),
    Reconnect,
}

fn event() -> impl Strategy<Value = Event> {
    let key = || (0..14_u32).prop_map(|number| number * 50);
    prop_oneof![
        3 => key().prop_map(Event::Put),
        2 => key().prop_map(Event::Delete),
        12 => (0..2_usize).prop_map(Event::Step),
        6 => Just(Event::Deliver),
        3 => Just(Event::Wait),
        2 => (0..2_usize).prop_map(Event::RestartSidecar),
        1 => key().prop_map(Event::RestartAsterisk),
        1 => Just(Event::Reconnect),
    ]
}

impl World {
    fn apply_event(&mut self, event: &Event) {
        let key = |number| format!("/CF/{number}");
        match *event {
            Event::Put(number) => {
                let value = self.database(0).max_row_id().to_string();
                self.database(0).put(&key(number), &value);
            }
            Event::Delete(number) => self.database(0).delete(&key(number)),
            Event::Step(node) => drop(self.nodes[node].take_step(self.now)),
            Event::Deliver => {
                if let Some((seat, batch)) = self.nodes[0].outbox.pop() {
                    self.nodes[seat].replica.on_batch(batch);
                    self.nodes[0].replica.on_sent(seat);
                }
            }
            Event::Wait => self.now = self.now.after(POLL_INTERVAL),
            Event::RestartSidecar(node) => {
                let replica = &mut self.nodes[node].replica;
                let role = std::mem::take(replica).role;
                replica.on_role_change(self.now, role);
                replica.on_asterisk(self.now, true);
                self.apply_event(&Event::Reconnect);
            }
            Event::RestartAsterisk(number) => {
                self.database(1).delete(&key(number));
                self.boot(1);
            }
            Event::Reconnect => {
                self.nodes[0].outbox.clear();
                self.set_partitioned(true);
                self.set_partitioned(false);
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    /// The database has two pages, and its list two batches.
    #[test]
    fn in_any_order_of_events_the_standby_gets_the_actives_keys_and_the_active_keeps_them(
        events in prop::collection::vec(event(), 0..60)
    ) {
        let mut database = Database::default();
        for number in 0..600 {
            database.rows.insert(number + 1, (format!("/CF/{number}"), "9".repeat(120)));
        }
        let mut world = World::with(0, [database.clone(), database]);
        for event in &events {
            world.apply_event(event);
        }
        let saved = world.database(0).clone();
        world.run(2);
        world.assert_converged();
        prop_assert!(world.database(0).all() == saved.all());
    }
}
