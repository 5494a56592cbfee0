//! Each safety rule is dropped once: the random worlds must then show two serving. This proves that the
//! simulation detects violations, not that the rules are correct.
//!
//! `cargo test -p pbx-core --test mutation`

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use pbx_core::{OnQuorumLoss, Rule, Timing, drop_rule};
use pbx_model::world::event::Event;
use pbx_model::world::faults::{FAULTS_END, Fault, random_world, same_quorum_size};
use pbx_model::world::{MS, SECOND, World};

/// A link that comes back for moments, just when a renewal of the long hold is lost: what freeing the witness
/// too early needs, since its deadline then rests on the witness for longer than the last ack carries.
fn flapping_link_world(seed: u64) -> World {
    let hold = Duration::from_secs(2);
    let timing = Timing {
        witness_hold_alone: hold,
        ..Timing::default()
    };
    let mut world = World::with_timing(2, seed, timing);
    world.network.api_us = (4_000, 10_000);
    let mut at = 3 * SECOND;
    while at < FAULTS_END - 3 * SECOND {
        let for_ns = world.random.between(5 * SECOND, 6 * SECOND);
        world.schedule(
            at,
            Event::Fault(Fault::CutBoth {
                one: 0,
                other: 1,
                for_ns,
            }),
        );
        at += for_ns;
        let lead = world.random.between(MS, 130 * MS);
        let tail = world.random.between(10 * MS, 100 * MS);
        for seat in 0..2 {
            let fault = Fault::ApiCut {
                seat,
                for_ns: lead + tail,
            };
            world.schedule(at - lead, Event::Fault(fault));
        }
        at += world.random.between(20 * MS, 150 * MS);
        // It must not take the witness back in time.
        let seat = world.random.between(0, 2) as u8;
        let fault = Fault::ApiCut {
            seat,
            for_ns: 2 * SECOND,
        };
        world.schedule(at + 100 * MS, Event::Fault(fault));
    }
    world
}

/// A pod is deleted by force, and the old pod keeps running, without the API, to the end.
fn replacing_world(seed: u64) -> World {
    let mut world = random_world(2, seed);
    let at = world.random.between(3 * SECOND, 15 * SECOND);
    let fault = Fault::ForceReplace {
        seat: world.random.between(0, 2) as u8,
        keeps_api: false,
        for_ns: 60 * SECOND,
    };
    world.schedule(at, Event::Fault(fault));
    world
}

/// The operator changes the number of seats at once, again and again, while links and API come and go.
fn resizing_world(nodes: u8, seed: u64) -> World {
    let mut world = random_world(nodes, seed);
    world.on_quorum_loss = OnQuorumLoss::Demote;
    let mut wanted = nodes;
    for second in [5, 11, 17] {
        wanted = same_quorum_size(wanted);
        let at = second * SECOND + world.random.between(0, 5 * SECOND);
        world.schedule(at, Event::Fault(Fault::Resize { nodes: wanted }));
    }
    world
}

/// The first seed that shows two serving without the rule.
fn first_overlap(rule: Option<Rule>, seeds: u64, make: impl Fn(u64) -> World) -> Option<u64> {
    drop_rule(rule);
    let found = (1..=seeds).find(|seed| {
        let mut world = make(*seed);
        // A broken rule may also break an `expect` of another before two serve: that seed shows nothing.
        let ended = catch_unwind(AssertUnwindSafe(|| world.run_until(FAULTS_END)));
        ended.is_ok() && world.overlap.is_some()
    });
    drop_rule(None);
    found
}

fn check(rule: Rule, make: impl Fn(u64) -> World) {
    let found = first_overlap(Some(rule), 5_000, make);
    println!("{rule:?}: two serve at seed {found:?}");
    assert!(found.is_some(), "{rule:?} can be dropped unnoticed");
}

#[test]
fn r1_without_drift_margin_two_serve() {
    check(Rule::DriftMargin, |seed| random_world(2, seed));
}

#[test]
fn r2_without_send_time_two_serve() {
    check(Rule::SendTime, |seed| random_world(2, seed));
}

#[test]
fn r4_without_stop_first_two_serve() {
    check(Rule::StopFirst, |seed| random_world(2, seed));
}

#[test]
fn r6_without_one_grant_two_serve() {
    check(Rule::OneGrant, |seed| random_world(2, seed));
}

#[test]
fn r7_without_quarantine_two_serve() {
    check(Rule::Quarantine, |seed| random_world(2, seed));
}

#[test]
fn r8_without_covered_free_two_serve() {
    check(Rule::FreeCovered, flapping_link_world);
}

#[test]
fn r9_without_watching_two_serve() {
    check(Rule::WatchHold, |seed| random_world(2, seed));
}

/// Links are cut for long while both nodes reach the API server: the active lives on renewals of the witness alone.
fn renewing_world(seed: u64) -> World {
    let mut world = random_world(2, seed);
    let at = world.random.between(3 * SECOND, 10 * SECOND);
    let fault = Fault::CutBoth {
        one: 0,
        other: 1,
        for_ns: 12 * SECOND,
    };
    world.schedule(at, Event::Fault(fault));
    world
}

#[test]
fn r14_with_renewals_that_change_nothing_two_serve() {
    check(Rule::CountStored, |seed| {
        let mut world = renewing_world(seed);
        world.api.writes_are_timed = false;
        world
    });
}

/// A renewal that was not stored counts for nothing, so even a sidecar that wrote no time would only lose its role.
#[test]
fn r14_no_op_renewal_is_safe_when_not_counted() {
    let found = first_overlap(None, 500, |seed| {
        let mut world = renewing_world(seed);
        world.on_quorum_loss = OnQuorumLoss::Demote;
        world.api.writes_are_timed = false;
        world
    });
    assert_eq!(found, None);
}

#[test]
fn r13_without_strike_two_serve() {
    check(Rule::StrikeFirst, replacing_world);
}

#[test]
fn r13_with_the_number_changed_before_the_vote_is_over_two_serve() {
    for nodes in [2, 3] {
        let found = first_overlap(None, 5_000, |seed| {
            let mut world = resizing_world(nodes, seed);
            world.resizes_early = true;
            world
        });
        println!("resized early from {nodes}: two serve at seed {found:?}");
        assert!(found.is_some(), "from {nodes} it may change at any time");
    }
}

/// The Lease is lost before the operator has copied the map; later one pod is replaced by force while both old ones are cut from the API.
fn lost_lease_world(seed: u64) -> World {
    let mut world = World::new(2, seed);
    let lost_at = world.random.between(300 * MS, 500 * MS);
    let faults = [
        (lost_at, Fault::LeaseDeleted { for_ns: SECOND }),
        (
            4 * SECOND,
            Fault::ApiDown {
                for_ns: 30 * SECOND,
            },
        ),
        (
            5 * SECOND,
            Fault::ForceReplace {
                seat: 0,
                keeps_api: true,
                for_ns: 30 * SECOND,
            },
        ),
    ];
    for (at, fault) in faults {
        world.schedule(at, Event::Fault(fault));
    }
    world
}

#[test]
fn r13_with_existing_pods_missing_from_a_recreated_lease_two_serve() {
    let found = |forgets| {
        first_overlap(None, 50, |seed| {
            let mut world = lost_lease_world(seed);
            world.forgets_present_pods = forgets;
            world
        })
    };
    assert!(found(true).is_some(), "nobody misses the pods");
    assert_eq!(found(false), None);
}

/// A machine is off until its pod is replaced, and then brings the old pod back, which votes for the other node.
fn evicting_world(nodes: u8, seed: u64) -> World {
    let mut world = random_world(nodes, seed);
    world.on_quorum_loss = OnQuorumLoss::Demote;
    for second in [4, 12] {
        let at = second * SECOND + world.random.between(0, 4 * SECOND);
        let fault = Fault::Evict {
            seat: world.random.between(0, nodes.into()) as u8,
            for_ns: world.random.between(100 * MS, 2 * SECOND),
            old_pod_returns: true,
        };
        world.schedule(at, Event::Fault(fault));
    }
    world
}

#[test]
fn r13_with_votes_of_a_boot_that_the_lease_does_not_show_two_serve() {
    let found = first_overlap(None, 5_000, |seed| {
        let mut world = evicting_world(3, seed);
        world.hides_reboots = true;
        world
    });
    println!("hidden reboots: two serve at seed {found:?}");
    assert!(found.is_some(), "a reboot may prove a death that is none");
}

/// Of three, the active has only the vote of one standby. That one's pod is deleted by force, and its replacement hears the other standby.
fn departing_world(seed: u64) -> World {
    let mut world = World::new(3, seed);
    world.suspend_limit = Duration::ZERO;
    let for_ns = 30 * SECOND;
    let cut = |one, other| Event::Fault(Fault::CutBoth { one, other, for_ns });
    world.schedule(4 * SECOND, cut(0, 2));
    let deletion = Fault::DeleteByForce {
        seat: 1,
        keeps_api: false,
        hands_over: seed.is_multiple_of(2),
        for_ns,
    };
    let at = world.random.between(8 * SECOND, 9 * SECOND);
    world.schedule(at, Event::Fault(deletion));
    world
}

#[test]
fn r13_with_a_word_that_is_given_or_used_too_early_two_serve() {
    let found = |gives_word_early, vacates_early| {
        first_overlap(None, 200, |seed| {
            let mut world = departing_world(seed);
            (world.gives_word_early, world.vacates_early) = (gives_word_early, vacates_early);
            world
        })
    };
    assert!(found(true, false).is_some(), "a voter may give its word");
    assert!(found(false, true).is_some(), "the operator need not wait");
    assert_eq!(found(false, false), None);
}

#[test]
fn r13_with_the_word_of_an_earlier_session_two_serve() {
    let found = |ignores_sessions| {
        first_overlap(None, 50, |seed| {
            let mut world = World::new(3, seed);
            (world.suspend_limit, world.ignores_sessions) = (Duration::ZERO, ignores_sessions);
            let (seat, for_ns, hands_over) = (1, 30 * SECOND, seed.is_multiple_of(2));
            let (one, other, keeps_api) = (0, 2, false);
            for (at, fault) in [
                (4, Fault::RestartInPlace { seat, hands_over }),
                (10, Fault::CutBoth { one, other, for_ns }),
                (
                    12,
                    Fault::ForceReplace {
                        seat,
                        keeps_api,
                        for_ns,
                    },
                ),
            ] {
                world.schedule(at * SECOND, Event::Fault(fault));
            }
            world
        })
    };
    assert!(found(true).is_some(), "any session's word may count");
    assert_eq!(found(false), None);
}

#[test]
fn with_all_rules_a_machine_that_brings_its_old_pod_back_is_harmless() {
    for nodes in [2, 3] {
        let found = first_overlap(None, 300, |seed| evicting_world(nodes, seed));
        assert_eq!(found, None, "{nodes} nodes");
    }
}

#[test]
fn with_all_rules_resizing_is_safe() {
    for nodes in [2, 3, 4, 5] {
        let found = first_overlap(None, 100, |seed| resizing_world(nodes, seed));
        assert_eq!(found, None, "from {nodes}");
    }
}

/// The worlds above are not at fault: with all rules they never show two.
#[test]
fn with_all_rules_a_flapping_link_is_safe() {
    for seed in 1..=200 {
        let mut world = flapping_link_world(seed);
        world.run_until(FAULTS_END);
        assert!(world.overlap.is_none(), "seed {seed}: {:?}", world.overlap);
    }
}

#[test]
fn r16_with_each_node_on_its_own_timings_two_serve() {
    let changing_world = |seed| {
        let mut world = random_world(3, seed);
        world.change_timings_at_random();
        world
    };
    let found = first_overlap(Some(Rule::TimingRange), 2_000, changing_world);
    assert!(found.is_some(), "R16 can be dropped unnoticed");
    assert_eq!(first_overlap(None, 200, changing_world), None);
}

#[test]
fn r20_with_a_word_that_never_lapses_two_serve() {
    drop_rule(Some(Rule::ForceLapses));
    let found = (1..=60).find(|seed| {
        let world = pbx_model::world::force::run_true_word_world(*seed);
        world.overlap.is_some()
    });
    drop_rule(None);
    assert!(found.is_some(), "the lapse can be dropped unnoticed");
}
