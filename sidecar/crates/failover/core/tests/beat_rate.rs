//! The rate of beats and hellos, and that of the releases before 0.5.0, by which their recordings replay.

use std::time::Duration;

use pbx_core::{Body, BootTime, Epoch, Input};
use pbx_model::node_harness::NodeHarness;

/// The active of three nodes, with the default keepalive of 100 ms.
struct ActiveNode {
    harness: NodeHarness,
    epoch: Epoch,
    beats: Vec<BootTime>,
}

impl ActiveNode {
    fn new() -> Self {
        Self::of(NodeHarness::active())
    }

    fn of_earlier_release() -> Self {
        let mut harness = NodeHarness::active();
        harness.node.follow_earlier_rules();
        Self::of(harness)
    }

    fn of(harness: NodeHarness) -> Self {
        let epoch = harness.view().epoch.expect("an active has one");
        let mut active = Self {
            harness,
            epoch,
            beats: Vec::new(),
        };
        active.next_beat();
        active
    }

    /// Milliseconds from the beat before to the next one.
    fn next_beat(&mut self) -> u128 {
        self.harness.effects.clear();
        while !self.harness.sent_to(1).iter().any(is_beat) {
            self.harness.advance_ms(1);
        }
        let before = self.beats.last().copied();
        self.beats.push(self.harness.now);
        before.map_or(0, |before| self.harness.now.since(before).as_millis())
    }

    /// The newest beat is acknowledged, so much later.
    fn acknowledge(&mut self, seats: &[u8], after_ms: u64) {
        let beat_sent_at = *self.beats.last().expect("a beat has left");
        self.harness.advance_ms(after_ms);
        for seat in seats {
            self.harness
                .receive(*seat, self.epoch, Body::Ack { beat_sent_at });
        }
    }
}

fn is_beat(body: &Body) -> bool {
    matches!(body, Body::Beat { .. })
}

#[test]
fn beats_leave_every_keepalive_and_faster_when_the_votes_are_about_to_end() {
    let mut active = ActiveNode::new();
    for _ in 0..5 {
        active.acknowledge(&[1, 2], 1);
        assert_eq!(active.next_beat(), 100);
    }
    let gaps = [(); 7].map(|()| active.next_beat());
    assert_eq!(gaps, [100, 100, 100, 100, 100, 20, 20]);
}

#[test]
fn relaxed_beat_interval_leaves_time_for_a_retry_before_warntime() {
    let mut active = ActiveNode::of_earlier_release();
    for _ in 0..5 {
        active.acknowledge(&[1, 2], 1);
        assert_eq!(active.next_beat(), 330);
    }
}

#[test]
fn missed_beat_is_retried_before_warntime_then_every_keepalive() {
    let mut active = ActiveNode::of_earlier_release();
    active.acknowledge(&[1, 2], 1);
    assert_eq!(active.next_beat(), 330);
    active.acknowledge(&[1], 1);
    assert_eq!(active.next_beat(), 50, "its peers have waited already");
    for _ in 0..4 {
        active.acknowledge(&[1], 1);
        assert_eq!(active.next_beat(), 100);
    }
    active.acknowledge(&[1, 2], 1);
    assert_eq!(active.next_beat(), 330, "relaxed again");
}

/// A path of 60 ms answers after the repetition of a postponed beat, and before the next of any other.
#[test]
fn slow_path_alternates_intervals_and_averages_above_keepalive() {
    let mut active = ActiveNode::of_earlier_release();
    for round in 0..3 {
        active.acknowledge(&[1, 2], 60);
        assert_eq!(active.next_beat(), 330, "{round}");
        assert_eq!(active.next_beat(), 50, "{round}");
    }
}

#[test]
fn ack_of_an_older_beat_does_not_postpone_the_next() {
    let mut active = ActiveNode::of_earlier_release();
    let older = active.beats[0];
    assert_eq!(active.next_beat(), 100);
    for seat in [1, 2] {
        let body = Body::Ack {
            beat_sent_at: older,
        };
        active.harness.receive(seat, active.epoch, body);
    }
    assert_eq!(active.next_beat(), 100);
}

/// A timer is always a little late: a beat scheduled one keepalive after the last must not count as postponed.
#[test]
fn late_timer_is_not_mistaken_for_a_postponed_beat() {
    let mut active = ActiveNode::of_earlier_release();
    for _ in 0..6 {
        active.harness.effects.clear();
        let before = active.harness.now;
        while !active.harness.sent_to(1).iter().any(is_beat) {
            active.harness.now = active.harness.now.after(Duration::from_millis(7));
            active.harness.input(Input::Tick);
        }
        assert_eq!(active.harness.now.since(before), Duration::from_millis(105));
    }
}

/// Milliseconds until the next message to `seat`, which is a hello.
fn next_hello(harness: &mut NodeHarness, seat: u8) -> u128 {
    harness.effects.clear();
    let before = harness.now;
    while harness.sent_to(seat).is_empty() {
        harness.advance_ms(1);
    }
    assert_eq!(harness.sent_to(seat), [Body::Hello]);
    harness.now.since(before).as_millis()
}

#[test]
fn standby_sends_its_hello_together_with_an_ack() {
    let mut harness = NodeHarness::hot_standby(3);
    harness.advance_ms(330);
    for _ in 0..4 {
        harness.effects.clear();
        harness.receive(1, Epoch(5), Body::Beat { is_active: true });
        assert_eq!(harness.sent_to(2), [Body::Hello]);
        harness.effects.clear();
        harness.advance_ms(330);
        assert_eq!(harness.sent_to(2), [], "the next beat is due now");
    }
    harness.receive(1, Epoch(5), Body::Beat { is_active: true });
    let gaps = [(); 3].map(|()| next_hello(&mut harness, 2));
    assert_eq!(gaps, [380, 150, 150], "no beat comes any more");
}

#[test]
fn full_rate_beats_do_not_each_trigger_a_hello() {
    let mut harness = NodeHarness::hot_standby(3);
    let mut hellos = 0;
    for _ in 0..12 {
        harness.effects.clear();
        harness.advance_ms(100);
        hellos += harness.sent_to(2).len();
        harness.receive(1, Epoch(5), Body::Beat { is_active: true });
        hellos += harness.sent_to(2).len();
    }
    assert_eq!(hellos, 4);
}
