//! The rules, one situation at a time. `simulation/` tries their combinations.

use super::simulation::content::{Content, Indexed, Kind, key};
use super::{Header, Index, Message, Obstacle, Origin, Replica, StoreState};

type Value = Indexed<false>;

/// One of three nodes. Its disk is what the index says of it.
struct Node {
    seat: usize,
    kind: Kind,
    replica: Replica<Value>,
    /// The writes that it has kept aside.
    kept: Vec<usize>,
}

/// Three nodes, of which the first serves.
fn nodes(kind: Kind) -> [Node; 3] {
    let mut nodes = [0, 1, 2].map(|seat| {
        let seats: Vec<usize> = (0..3).filter(|other| *other != seat).collect();
        let mut replica = Replica::new(Index::new(Header::default(), 0), &seats, true, seat as u64);
        replica.on_scanned(true);
        Node {
            seat,
            kind,
            replica,
            kept: Vec::new(),
        }
    });
    nodes[0].promote();
    nodes
}

/// Like [`nodes`], and all have item 0 from write 1.
fn nodes_with_item(kind: Kind) -> [Node; 3] {
    let [mut a, mut b, mut c] = nodes(kind);
    a.find(0, Some(1));
    for standby in [&mut b, &mut c] {
        exchange(&mut a, standby);
        disconnect(&mut a, standby);
    }
    [a, b, c]
}

impl Node {
    fn set_role(&mut self, epoch: Option<u64>, is_writing: bool) {
        self.replica.on_role(epoch, is_writing, fastrand::u64(..));
        self.replica.on_scanned(true);
    }

    fn promote(&mut self) {
        self.set_role(Some(1), true);
    }

    fn demote(&mut self) {
        self.set_role(None, false);
    }

    fn find_as(&mut self, item: usize, write: Option<usize>, origin: Origin) {
        let content = write.map(|write| Content {
            kind: self.kind,
            write,
            is_truncated: false,
            first_write: None,
        });
        let index = &mut self.replica.index;
        index.observe(&key(item), content.map(Indexed), origin);
        self.replica.on_scanned(true);
    }

    /// A scan finds this write, or nothing.
    fn find(&mut self, item: usize, write: Option<usize>) {
        self.find_as(item, write, self.replica.origin());
    }

    /// The write that the disk should have.
    fn wanted(&self, item: usize) -> Option<usize> {
        let entry = self.replica.index.get(&key(item))?;
        entry.wanted().map(|value| value.0.write)
    }

    fn apply(&mut self) {
        let index = &mut self.replica.index;
        while let Some(key) = index.backlog.pop() {
            let entry = index.get(&key).unwrap().clone();
            self.kept
                .extend(entry.to_keep().iter().map(|value| value.0.write));
            index.on_written(&key, entry.wanted().copied(), entry.to_keep());
        }
    }

    fn fail_to_fetch(&mut self) {
        while let Some(key) = self.replica.index.backlog.pop() {
            self.replica.index.defer(&key, Obstacle::Unavailable);
        }
    }

    fn next_message(&mut self, to: &Self) -> Option<Message<Value>> {
        let is_durable = self.replica.index.is_applied();
        self.replica
            .next_message(to.seat, is_durable, StoreState::default())
    }

    /// Delivers one message, if there is one.
    fn send(&mut self, to: &mut Self) -> bool {
        let message = self.next_message(to);
        message
            .map(|message| to.replica.on_message(self.seat, message))
            .is_some()
    }

    fn is_stored_at(&self, peer: &Self) -> bool {
        self.replica
            .has_stored(peer.seat, &self.replica.index.header.position)
            == Some(true)
    }
}

/// Until both have nothing to say; no contents are stored.
fn exchange_indexes(one: &mut Node, other: &mut Node) {
    while one.send(other) | other.send(one) {}
}

fn exchange(one: &mut Node, other: &mut Node) {
    exchange_indexes(one, other);
    one.apply();
    other.apply();
    exchange_indexes(one, other);
}

fn disconnect(one: &mut Node, other: &mut Node) {
    one.replica.on_stream_ended(other.seat);
    one.replica.on_opened(other.seat);
    other.replica.on_stream_ended(one.seat);
    other.replica.on_opened(one.seat);
}

#[test]
fn a_standby_is_durable_once_it_has_stored_the_content() {
    let [mut a, mut b, _] = nodes(Kind::Files);
    a.find(0, Some(1));
    exchange_indexes(&mut a, &mut b);
    assert!(b.replica.is_level_with_active() && !a.is_stored_at(&b));
    exchange(&mut a, &mut b);
    assert!(a.is_stored_at(&b));
}

#[test]
fn a_standby_that_the_active_does_not_hear_is_not_level() {
    let [mut a, mut b, _] = nodes_with_item(Kind::Files);
    exchange(&mut a, &mut b);
    a.replica.on_stream_ended(b.seat);
    a.send(&mut b);
    assert!(!b.replica.is_level_with_active());
}

#[test]
fn what_a_returning_node_alone_has_reaches_all_through_the_active() {
    let [mut a, mut b, mut c] = nodes(Kind::Voicemail);
    a.find(0, Some(1));
    a.demote();
    b.promote();
    exchange(&mut a, &mut b);
    exchange(&mut b, &mut c);
    assert_eq!(c.wanted(0), Some(1));
}

#[test]
fn a_draining_node_still_makes_versions() {
    let [mut a, mut b, _] = nodes_with_item(Kind::Voicemail);
    a.set_role(None, true);
    b.promote();
    a.find(0, None);
    exchange(&mut a, &mut b);
    assert_eq!(b.wanted(0), None);
}

#[test]
fn in_a_conflict_the_serving_nodes_value_stays_and_the_other_is_kept() {
    let [mut a, mut b, _] = nodes_with_item(Kind::Files);
    a.find(0, Some(3));
    a.demote();
    b.promote();
    b.find(0, Some(2));
    exchange(&mut a, &mut b);
    assert_eq!((a.wanted(0), b.wanted(0)), (Some(2), Some(2)));
    assert_eq!((a.kept, b.kept), (vec![3], vec![]));
}

#[test]
fn a_deletion_beats_the_serving_nodes_move() {
    let [mut a, mut b, _] = nodes_with_item(Kind::Voicemail);
    a.find(0, None);
    a.demote();
    b.promote();
    b.find(0, Some(2));
    exchange(&mut a, &mut b);
    assert_eq!((a.wanted(0), b.wanted(0), b.kept), (None, None, vec![]));
}

#[test]
fn a_deletion_that_is_not_stored_yet_beats_a_move() {
    let [mut a, mut b, _] = nodes_with_item(Kind::Voicemail);
    a.find(0, None);
    a.demote();
    b.promote();
    exchange_indexes(&mut a, &mut b);
    b.find(0, Some(2));
    assert_eq!(b.wanted(0), None);
}

#[test]
fn a_restored_message_beats_the_tombstone_that_its_node_has_dropped() {
    let [mut a, mut b, _] = nodes_with_item(Kind::Voicemail);
    a.find(0, None);
    exchange(&mut a, &mut b);
    a.replica.index.limits.tombstones = 0;
    a.demote();
    a.promote();
    a.find(0, Some(2));
    exchange(&mut a, &mut b);
    assert_eq!((a.wanted(0), b.wanted(0)), (Some(2), Some(2)));
}

#[test]
fn a_stale_active_learns_of_a_deletion_whose_tombstone_is_gone() {
    let [mut a, mut b, _] = nodes_with_item(Kind::Files);
    a.replica.index.limits.tombstones = 0;
    a.find(0, None);
    assert!(a.replica.index.get(&key(0)).is_none());
    a.demote();
    b.promote();
    exchange(&mut a, &mut b);
    assert_eq!((a.wanted(0), b.wanted(0)), (None, None));
}

#[test]
fn an_inferred_deletion_also_ends_a_later_version_on_a_third_node() {
    let [mut a, mut b, mut c] = nodes_with_item(Kind::Voicemail);
    a.find(0, Some(2));
    exchange(&mut a, &mut c);
    disconnect(&mut a, &mut c);
    a.replica.index.limits.tombstones = 0;
    a.find(0, None);
    a.demote();
    b.promote();
    exchange(&mut a, &mut b);
    exchange(&mut b, &mut c);
    assert_eq!((b.wanted(0), c.wanted(0)), (None, None));
}

#[test]
fn an_item_of_an_unfinished_listing_stays_deleted() {
    for timelines in [1, 16] {
        let [mut a, mut b, _] = nodes(Kind::Files);
        // The first item fills a batch.
        a.find(0, Some(2));
        a.find(1, Some(3));
        while b.wanted(0).is_none() {
            b.send(&mut a);
            a.send(&mut b);
        }
        b.apply();
        disconnect(&mut a, &mut b);
        a.demote();
        b.promote();
        b.replica.index.limits.tombstones = 0;
        b.replica.index.limits.timelines = timelines;
        b.find(0, None);
        exchange(&mut a, &mut b);
        assert_eq!((a.wanted(0), b.wanted(0)), (None, None));
    }
}

#[test]
fn an_item_that_is_deleted_again_and_again_keeps_its_newest_tombstone() {
    let [mut a, ..] = nodes(Kind::Files);
    a.replica.index.limits.tombstones = 2;
    for write in 0..5 {
        a.find(0, Some(write));
        a.find(0, None);
        assert!(a.replica.index.get(&key(0)).is_some());
    }
}

#[test]
fn a_full_listing_goes_on_while_old_tombstones_are_dropped() {
    let [mut a, mut b, _] = nodes(Kind::Files);
    // Each item fills a batch.
    (0..10).for_each(|item| a.find(item, Some(2)));
    a.replica.index.limits.tombstones = 30;
    for item in 10..100 {
        a.find(item, Some(0));
        a.find(item, None);
        if item > 80 {
            a.send(&mut b);
            a.send(&mut b);
            b.send(&mut a);
        }
    }
    assert!(b.replica.is_level_with_active());
}

/// The same position with other items, as after two actives have decided a conflict differently.
fn nodes_that_differ() -> [Node; 2] {
    let [a, mut b, _] = nodes_with_item(Kind::Files);
    b.replica.index.delete_unversioned(&key(0), false);
    b.apply();
    [a, b]
}

#[test]
fn a_comparison_that_changed_nothing_is_made_again_at_the_next_position() {
    let [mut a, mut b] = nodes_that_differ();
    while let Some(mut message) = b.next_message(&a) {
        if let Some(batch) = &mut message.batch {
            (batch.items, batch.range) = (Vec::new(), None);
        }
        a.replica.on_message(b.seat, message);
        a.send(&mut b);
    }
    assert_ne!(a.wanted(0), b.wanted(0));
    a.find(1, Some(3));
    exchange(&mut a, &mut b);
    assert_eq!(a.wanted(0), b.wanted(0));
}

#[test]
fn a_comparison_that_was_cut_off_is_made_again() {
    let [mut a, mut b] = nodes_that_differ();
    let compares = |message: &Message<Value>| {
        let subscription = message.summary.subscription.as_ref();
        subscription.is_some_and(|subscription| subscription.since.is_none())
    };
    b.send(&mut a);
    a.send(&mut b);
    b.send(&mut a);
    assert!(compares(&a.next_message(&b).unwrap()));
    disconnect(&mut a, &mut b);
    exchange(&mut a, &mut b);
    assert_eq!(a.wanted(0), b.wanted(0));
}

#[test]
fn what_a_standby_loses_is_repaired() {
    let [mut a, mut b, _] = nodes_with_item(Kind::Files);
    b.find(0, None);
    assert!(!b.replica.index.is_applied());
    exchange(&mut a, &mut b);
    assert_eq!((a.wanted(0), b.wanted(0)), (Some(1), Some(1)));
}

#[test]
fn what_is_missing_at_a_promotion_is_no_deletion() {
    let [_, mut b, _] = nodes_with_item(Kind::Files);
    b.replica.on_role(Some(2), true, 7);
    assert!(b.replica.needs_scan());
    b.find(0, None);
    assert_eq!(b.wanted(0), Some(1));
}

#[test]
fn a_restored_snapshot_brings_nothing_back() {
    let [mut a, ..] = nodes_with_item(Kind::Files);
    a.find_as(0, Some(0), Origin::Rollback);
    a.find_as(1, Some(2), Origin::Rollback);
    a.apply();
    assert_eq!((a.wanted(0), a.wanted(1), a.kept), (Some(1), None, vec![2]));
}

#[test]
fn without_versions_a_standbys_message_is_set_aside_and_its_file_stays() {
    for (kind, wanted, kept) in [
        (Kind::Voicemail, None, vec![2]),
        (Kind::Files, Some(2), vec![]),
    ] {
        let [mut a, mut b, _] = nodes(kind);
        b.find(0, Some(2));
        exchange(&mut a, &mut b);
        assert_eq!((a.wanted(0), b.wanted(0), b.kept), (None, wanted, kept));
    }
}

#[test]
fn a_message_that_is_moved_before_it_is_set_aside_is_still_kept() {
    let [mut a, mut b, _] = nodes(Kind::Voicemail);
    b.find(0, Some(1));
    exchange_indexes(&mut a, &mut b);
    b.find(0, Some(2));
    b.apply();
    assert_eq!(b.kept, [2]);
}

#[test]
fn without_versions_the_serving_nodes_data_is_the_base() {
    let [_, mut b, mut c] = nodes(Kind::Voicemail);
    b.find(0, Some(1));
    b.promote();
    exchange(&mut b, &mut c);
    assert_eq!(c.wanted(0), Some(1));
}

#[test]
fn a_first_scan_that_ends_after_the_role_has_left_is_replicated_whole() {
    for (kind, restarts) in [(Kind::Files, false), (Kind::Voicemail, true)] {
        let [mut a, mut b, _] = nodes(kind);
        let unloaded = |header| Replica::new(Index::new(header, 7), &[1, 2], true, 7);
        a.replica = unloaded(Header::default());
        a.replica.on_role(Some(1), true, 8);
        a.replica.on_role(None, false, 9);
        if restarts {
            a.replica = unloaded(a.replica.index.header.clone());
        }
        b.set_role(Some(2), true);
        a.find(0, Some(1));
        exchange(&mut b, &mut a);
        assert_eq!((a.wanted(0), b.wanted(0)), (Some(1), Some(1)));
        a.find(1, Some(2));
        exchange(&mut b, &mut a);
        assert_eq!(b.wanted(1), None, "it was added on a standby");
    }
}

#[test]
fn nothing_is_set_aside_beside_an_active_that_cannot_read_its_data() {
    let [mut a, mut b, _] = nodes(Kind::Voicemail);
    b.find(0, Some(1));
    let store = StoreState {
        unreadable: Some("corrupt".into()),
        ..StoreState::default()
    };
    while let Some(message) = a.replica.next_message(b.seat, true, store.clone()) {
        b.replica.on_message(a.seat, message);
        b.send(&mut a);
    }
    assert_eq!(b.wanted(0), Some(1));
}

#[test]
fn a_change_after_forgetting_the_versions_is_new_to_the_peers() {
    let [mut a, mut b, _] = nodes_with_item(Kind::Files);
    a.replica.forget_versions();
    a.find(1, Some(2));
    exchange(&mut a, &mut b);
    assert_eq!(b.wanted(1), Some(2));
}

#[test]
fn a_node_is_not_durable_to_a_peer_that_it_has_not_asked_for_a_content() {
    let [mut a, mut b, _] = nodes(Kind::Voicemail);
    a.find(0, Some(1));
    exchange_indexes(&mut a, &mut b);
    disconnect(&mut a, &mut b);
    b.fail_to_fetch();
    b.send(&mut a);
    assert!(!a.is_stored_at(&b));
}

#[test]
fn the_active_gives_up_on_a_content_only_after_asking_all_nodes_again() {
    let [mut a, mut b, mut c] = nodes_with_item(Kind::Files);
    a.find_as(0, None, Origin::Damage);
    exchange_indexes(&mut a, &mut b);
    for _ in 0..2 {
        a.fail_to_fetch();
        a.replica.give_up_unavailable(true);
    }
    exchange_indexes(&mut a, &mut c);
    for _ in 0..2 {
        assert_eq!(a.wanted(0), Some(1));
        a.fail_to_fetch();
        a.replica.give_up_unavailable(true);
    }
    assert_eq!(a.wanted(0), None);
}

#[test]
fn a_node_knows_which_standby_is_ahead_and_what_is_out_of_reach() {
    let [mut a, mut b, mut c] = nodes_with_item(Kind::Files);
    a.find(1, Some(2));
    exchange(&mut a, &mut b);
    exchange(&mut b, &mut c);
    assert_eq!(c.replica.ahead().collect::<Vec<_>>(), [b.seat]);
    assert!(!c.replica.misses_changes());
    disconnect(&mut b, &mut c);
    assert!(c.replica.misses_changes());
}
