//! Random worlds: never two serving, and after the last fault somebody serves again.
//!
//! More of them: `cargo xtask simulate`.

use std::thread;

use pbx_model::simulation::{MakeWorld, run_many, run_world};
use pbx_model::world::faults::{fast_timing_world, random_world, random_world_without_suspension};

fn soak(make: MakeWorld, nodes: u8, seeds: u64) {
    let threads = thread::available_parallelism().map_or(1, usize::from);
    let summary = run_many(make, &[nodes], 1..seeds + 1, threads, |_| {});
    println!("{nodes} nodes: {summary:?}");
    assert!(summary.failed.is_empty(), "{:?}", summary.failed);
    assert_eq!(summary.worlds, seeds);
    assert!(summary.promotions > seeds, "the worlds are eventful");
}

#[test]
fn two_nodes_never_serve_together_and_recover() {
    soak(random_world, 2, 2_000);
}

#[test]
fn three_nodes_never_serve_together_and_recover() {
    soak(random_world, 3, 2_000);
}

#[test]
fn four_nodes_never_serve_together_and_recover() {
    soak(random_world, 4, 500);
}

#[test]
fn five_nodes_never_serve_together_and_recover() {
    soak(random_world, 5, 200);
}

/// A third node won while the former active handed over. That one renewed its vote for the successor for ever, so it never voted for the active.
#[test]
fn a_handover_that_is_overtaken_ends_2114218002010654() {
    for (nodes, seed) in [(3, 2_114_218_002_010_654), (4, 2_114_218_002_076_519)] {
        let result = run_world(random_world, nodes, seed, false);
        assert!(result.is_ok(), "{result:?}");
    }
}

/// The best standby asked just before the votes expired, and a worse one bid just before it asked again.
#[test]
fn the_best_standby_wins_although_it_asked_too_early_2114218002135131() {
    let result = run_world(random_world, 4, 2_114_218_002_135_131, false);
    assert!(result.is_ok(), "{result:?}");
}

/// The successor of a pod that was deleted by force reported shorter timings. The standby lent its vote by those, while the old pod served and counted by the former.
#[test]
fn a_pod_without_its_seat_ends_no_change_of_timings_3377041900145843() {
    let result = run_world(random_world, 2, 3_377_041_900_145_843, false);
    assert!(result.is_ok(), "{result:?}");
}

/// An overtaken beat of a former active came just before its last one, which then did not seem late. The new active gave way.
#[test]
fn an_overtaken_beat_makes_no_later_one_punctual_5120270105131028() {
    let result = run_world(random_world, 2, 5_120_270_105_131_028, false);
    assert!(result.is_ok(), "{result:?}");
}

/// A pod's containers were restarted while it was leaving. The active went on taking it for leaving, and never chose it as its successor.
#[test]
fn a_node_that_returns_from_its_leaving_is_a_successor_again_2355231831001038() {
    let result = run_world(random_world, 3, 2_355_231_831_001_038, false);
    assert!(result.is_ok(), "{result:?}");
}

/// In both the Lease was lost just after a pod had taken its seat, before the operator had copied the map.
#[test]
fn a_pod_that_is_missing_in_the_copy_of_the_map_keeps_its_seat() {
    for seed in [731_904_270, 731_904_654] {
        let result = run_world(random_world_without_suspension, 2, seed, false);
        assert!(result.is_ok(), "seed {seed}: {result:?}");
    }
}

/// A successor served for a moment, unseen by the old active, and then declined the repeated handover: the next promotion was reported as the same
/// planned move.
#[test]
fn switchover_is_reported_once_though_the_successor_served_only_briefly() {
    let result = run_world(
        random_world_without_suspension,
        4,
        2_609_206_178_069_594,
        false,
    );
    assert!(result.is_ok(), "{result:?}");
}

/// A node never heard the successor of a deleted pod, and gave its own promotion that cause again.
#[test]
fn a_planned_cause_is_not_kept_while_an_unheard_node_has_the_votes() {
    let result = run_world(random_world, 4, 6_612_340_173_813, false);
    assert!(result.is_ok(), "{result:?}");
}

/// A restarted sidecar resumed Asterisk on votes that ended before the deadline that it had inherited.
#[test]
fn asterisk_is_not_resumed_with_an_earlier_deadline_than_it_has() {
    let result = run_world(random_world, 3, 7_712_292_035_916, false);
    assert!(result.is_ok(), "{result:?}");
}

/// Two pods of one seat raised their incarnations above each other, and the active took its own Lease for a rival's.
#[test]
fn an_active_knows_the_lease_that_it_wrote_under_an_earlier_incarnation() {
    let result = run_world(random_world, 4, 7_712_293_017_237, false);
    assert!(result.is_ok(), "{result:?}");
}

/// The pod was replaced by force just after it had taken its seat, and before the Lease was made again: the watch has shown its seat.
#[test]
fn a_pod_that_only_the_watch_has_seen_keeps_its_seat() {
    let result = run_world(
        random_world_without_suspension,
        3,
        541_661_975_023_874,
        false,
    );
    assert!(result.is_ok(), "{result:?}");
}

/// The Lease was lost on the way from two nodes to three, while the active held it. The two others formed a majority before that hold had ended.
#[test]
fn the_third_seat_of_a_recreated_lease_waits_for_the_hold_of_the_lost_one() {
    let result = run_world(
        random_world_without_suspension,
        3,
        3_913_563_480_077_651,
        false,
    );
    assert!(result.is_ok(), "{result:?}");
}

/// A node that was struck while it had the vote as a successor gives the role back: its vote is free then, and the successor forgotten.
#[test]
fn a_struck_successor_may_give_the_role_back() {
    let result = run_world(
        random_world_without_suspension,
        2,
        3_900_126_143_000_551,
        false,
    );
    assert!(result.is_ok(), "{result:?}");
}

/// Two pods of one seat keep raising their incarnations above each other, while the Lease names an earlier one.
#[test]
fn node_recognizes_its_lease_after_raising_its_incarnation_twice() {
    let result = run_world(
        random_world_without_suspension,
        2,
        3_900_126_143_008_200,
        false,
    );
    assert!(result.is_ok(), "{result:?}");
}

/// Two pods in one seat raise their incarnations above each other, the active's while its renewal is on the way.
#[test]
fn an_active_does_not_take_its_own_renewal_for_a_rivals() {
    let result = run_world(
        random_world_without_suspension,
        4,
        2_330_247_782_050_411,
        false,
    );
    assert!(result.is_ok(), "{result:?}");
}

/// The predecessor had raised its epoch, and a copy of its last beat arrives 797 ms late.
#[test]
fn an_active_does_not_give_way_to_a_claim_from_before_its_promotion() {
    let result = run_world(random_world_without_suspension, 3, 5_512_340_009_300, false);
    assert!(result.is_ok(), "{result:?}");
}

mod extended {
    use super::*;

    #[test]
    fn three_nodes_with_the_shortest_timing_never_serve_together_and_recover() {
        soak(fast_timing_world, 3, 300);
    }
}
