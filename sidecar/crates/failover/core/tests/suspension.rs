//! R17 to R19: when a suspended Asterisk goes on, and when it is killed.

use std::time::Duration;

use pbx_core::{Notice, Rule, Seat, SuspensionEnd, drop_rule};
use pbx_model::world::event::Event;
use pbx_model::world::faults::{FAULTS_END, Fault, random_world};
use pbx_model::world::{MS, SECOND, World};

const SEEDS: u64 = 40;

/// A cluster in steady state, and its active.
fn settled(mut world: World) -> (World, usize) {
    // Each shell has had its core read the present Lease by then.
    world.run_for(10_500 + world.pods.len() as u64);
    let phase = world.random.between(0, 400);
    world.run_for(phase);
    let active = world.active().expect("a node serves");
    (world, active)
}

fn all_links_down(world: &mut World, milliseconds: u64, spread: u64) {
    let (for_ns, spread_ns) = (milliseconds * MS, spread * MS + 1);
    world.inject(Fault::AllLinksDown { for_ns, spread_ns });
}

fn ends(world: &World) -> Vec<SuspensionEnd> {
    world.suspension_ends().collect()
}

/// The same Asterisk serves, and no node was promoted or demoted since `since`.
fn assert_went_on(world: &World, active: usize, since: u64, what: &str) {
    let is_move =
        |notice: &Notice| matches!(notice, Notice::Promoted { .. } | Notice::Demoted { .. });
    let moves = world
        .notices
        .iter()
        .filter(|(at, _, notice)| *at > since && is_move(notice));
    assert_eq!(
        moves.collect::<Vec<_>>(),
        Vec::<&(_, _, _)>::new(),
        "{what}"
    );
    assert_eq!(world.serving(), [active], "{what}");
    assert_eq!(world.pods[active].asterisk.run, 1, "{what}");
    assert_eq!(ends(world).last(), Some(&SuspensionEnd::Resumed), "{what}");
}

#[test]
fn r17_asterisk_goes_on_after_all_links_were_down() {
    for (nodes, seed) in (2..=5).flat_map(|nodes| (0..SEEDS).map(move |seed| (nodes, seed))) {
        let (mut world, active) = settled(World::new(nodes, seed));
        let (since, outage) = (world.now, world.random.between(1_000, 20_000));
        // R19: the active's port may come back half a second after the others, and its first beat may wait a second for ARP.
        all_links_down(&mut world, outage, 1_500);
        world.run_for(outage - 1);
        assert!(world.pods[active].asterisk.is_suspended());
        world.run_for(3_000);
        assert_went_on(
            &world,
            active,
            since,
            &format!("{nodes} nodes, seed {seed}"),
        );
    }
}

#[test]
fn r19_ports_may_return_five_seconds_apart() {
    for (nodes, seed) in (2..=5).flat_map(|nodes| (0..SEEDS).map(move |seed| (nodes, seed))) {
        let (mut world, active) = settled(World::new(nodes, seed));
        let since = world.now;
        // The last port's first beat may also wait a second for ARP.
        all_links_down(&mut world, 4_000, 6_000);
        world.run_for(12_000);
        assert_went_on(
            &world,
            active,
            since,
            &format!("{nodes} nodes, seed {seed}"),
        );
    }
}

#[test]
fn r19_ports_may_forward_for_a_moment_and_drop_again() {
    for seed in 0..SEEDS {
        let (mut world, active) = settled(World::new(3, seed));
        let since = world.now;
        world.inject(Fault::IsolateActive {
            for_ns: 18 * SECOND,
        });
        all_links_down(&mut world, 4_000, 0);
        world.run_for(4_500);
        all_links_down(&mut world, 10_000, 0);
        world.run_for(15_000);
        assert_went_on(&world, active, since, &format!("seed {seed}"));
    }
}

#[test]
fn r19_a_port_may_drop_again_after_asterisk_was_resumed() {
    for (do_all_drop, seed) in [false, true]
        .into_iter()
        .flat_map(|all| (0..SEEDS).map(move |seed| (all, seed)))
    {
        let (mut world, active) = settled(World::new(3, seed));
        let since = world.now;
        all_links_down(&mut world, 4_000, 0);
        world.run_for(4_500);
        assert_eq!(ends(&world), [SuspensionEnd::Resumed]);
        world.inject(Fault::IsolateActive { for_ns: 4 * SECOND });
        if do_all_drop {
            all_links_down(&mut world, 1_000, 0);
        }
        world.run_for(6_000);
        assert_went_on(&world, active, since, &format!("seed {seed}"));
    }
}

#[test]
fn r19_a_voter_that_reboots_with_the_switch_leaves_time_for_the_standby() {
    for (standby_ms, seed) in [9_000, 30_000]
        .into_iter()
        .flat_map(|ms| (0..SEEDS).map(move |seed| (ms, seed)))
    {
        let (mut world, active) = settled(World::new(3, seed));
        let (since, seat) = (world.now, world.pods[active].seat.0);
        let (standby, voter) = ((seat + 1) % 3, (seat + 2) % 3);
        for other in [seat, voter] {
            world.inject(Fault::CutBoth {
                one: standby,
                other,
                for_ns: standby_ms * MS,
            });
        }
        world.inject(Fault::Crash {
            seat: voter,
            for_ns: 4 * SECOND,
        });
        world.run_for(13_000);
        if standby_ms < 10_000 {
            assert_went_on(&world, active, since, &format!("seed {seed}"));
        } else {
            assert_eq!(ends(&world), [SuspensionEnd::Doubt], "seed {seed}");
        }
    }
}

fn cut_link(world: &mut World, one: u8, milliseconds: u64) {
    let for_ns = milliseconds * MS;
    for other in (0..5).filter(|other| *other != one) {
        world.inject(Fault::CutBoth { one, other, for_ns });
    }
}

/// Two of five stay connected. The voter's last hello makes them believe in a majority, so one of them votes for the other.
fn reboot_switch_and_voter_of_five(world: &mut World, active: usize, voter_lag_ms: u64) {
    let seat = world.pods[active].seat.0;
    cut_link(world, seat, 4_000);
    cut_link(world, (seat + 1) % 5, 8_500);
    world.run_for(voter_lag_ms);
    let for_ns = world.random.pick(&[3, 5]) * SECOND;
    let seat = (seat + 2) % 5;
    world.inject(Fault::Crash { seat, for_ns });
    world.run_for(11_000);
}

fn follow_rules_of_0_6(world: &mut World, is_chosen: impl Fn(usize) -> bool) {
    let nodes = world.pods.iter_mut().filter_map(|pod| pod.node.as_mut());
    for (_, node) in nodes.enumerate().filter(|(pod, _)| is_chosen(*pod)) {
        node.follow_rules_of_0_6();
    }
}

#[test]
fn r19_two_of_five_that_stay_connected_leave_time_for_the_standby() {
    for seed in 0..SEEDS {
        let (mut world, active) = settled(World::new(5, seed));
        let since = world.now;
        reboot_switch_and_voter_of_five(&mut world, active, seed * 17);
        assert_went_on(&world, active, since, &format!("seed {seed}"));
    }
}

#[test]
fn r19_by_the_rules_of_0_6_two_of_five_that_stay_connected_end_the_calls() {
    // The suspended node's wait is needed, and so is the candidates' word that they hear no majority.
    for is_active_old in [false, true] {
        let is_killed = |seed| {
            let (mut world, active) = settled(World::new(5, seed));
            follow_rules_of_0_6(&mut world, |pod| (pod == active) == is_active_old);
            reboot_switch_and_voter_of_five(&mut world, active, 300);
            ends(&world) != [SuspensionEnd::Resumed]
        };
        assert!((0..SEEDS).any(is_killed), "{is_active_old}");
    }
}

#[test]
fn a_pause_of_the_machine_or_its_link_costs_nothing_up_to_the_tolerated_length() {
    let for_ns = pbx_core::Timing::default().tolerated_pause().as_nanos() as u64;
    assert_eq!(for_ns, 600 * MS);
    let all_links = Fault::AllLinksDown {
        for_ns,
        spread_ns: 1,
    };
    for fault in [
        Fault::PauseActive { for_ns },
        Fault::IsolateActive { for_ns },
        all_links,
    ] {
        for (nodes, seed) in (2..=5).flat_map(|nodes| (0..SEEDS).map(move |seed| (nodes, seed))) {
            let (mut world, active) = settled(World::new(nodes, seed));
            world.inject(fault);
            world.run_for(3_000);
            let what = format!("{fault:?}, {nodes} nodes, seed {seed}");
            assert_eq!(world.serving(), [active], "{what}");
            assert_eq!(world.pods[active].asterisk.run, 1, "{what}");
        }
    }
}

#[test]
fn r17_asterisk_goes_on_after_all_sidecars_have_stalled() {
    for (nodes, seed) in (2..=3).flat_map(|nodes| (0..SEEDS).map(move |seed| (nodes, seed))) {
        let (mut world, active) = settled(World::new(nodes, seed));
        let (since, for_ns) = (world.now, world.random.between(900 * MS, 5 * SECOND));
        world.inject(Fault::StarveAll { for_ns });
        let for_ns = for_ns + world.random.between(0, 500 * MS);
        world.inject(Fault::StarveActive { for_ns });
        world.run_for(8_000);
        assert_went_on(
            &world,
            active,
            since,
            &format!("{nodes} nodes, seed {seed}"),
        );
    }
}

#[test]
fn r18_the_witness_attests_for_a_lone_node_whose_api_server_stalls() {
    // The standby is lost long before, or just as the API server stalls.
    for (alone_ms, seed) in [10_000, 0]
        .into_iter()
        .flat_map(|ms| (0..SEEDS).map(move |seed| (ms, seed)))
    {
        let (mut world, active) = settled(World::new(2, seed));
        let since = world.now;
        world.crash(1 - active);
        world.run_for(alone_ms);
        world.inject(Fault::ApiDown {
            for_ns: 20 * SECOND,
        });
        world.run_for(21_000);
        assert_went_on(
            &world,
            active,
            since,
            &format!("{alone_ms} ms, seed {seed}"),
        );
    }
}

#[test]
fn r17_asterisk_goes_on_after_its_guard_has_stood_still() {
    let (mut world, active) = settled(World::new(3, 1));
    world.crash(world.pod_in(2));
    let (since, seat) = (world.now, world.pods[active].seat.0);
    assert_eq!(seat, 0);
    world.inject(Fault::PauseGuard {
        seat,
        for_ns: 2 * SECOND,
    });
    world.run_for(3_000);
    assert_went_on(&world, active, since, "a guard that stood still");
}

#[test]
fn r17_asterisk_is_killed_at_the_limit() {
    let mut world = World::new(3, 1);
    world.suspend_limit = Duration::from_secs(3);
    let (mut world, active) = settled(world);
    all_links_down(&mut world, 5_000, 0);
    world.run_for(3_300);
    assert!(world.pods[active].asterisk.is_suspended());
    world.run_for(500);
    assert_eq!(ends(&world), [SuspensionEnd::Limit]);
    assert!(!world.pods[active].asterisk.is_suspended());
    assert!(
        world
            .run_until_condition(3_000, |world| world.active().is_some())
            .is_some()
    );
}

#[test]
fn r17_with_a_limit_of_zero_asterisk_is_killed_at_once() {
    let mut world = World::new(3, 1);
    world.suspend_limit = Duration::ZERO;
    let (mut world, active) = settled(world);
    all_links_down(&mut world, 5_000, 0);
    world.run_for(800);
    assert!(!world.pods[active].asterisk.is_suspended());
    assert_eq!((world.active(), ends(&world)), (None, vec![]));
}

#[test]
fn r17_asterisk_is_killed_when_its_node_hears_of_another_active() {
    for nodes in [2, 3] {
        let (mut world, active) = settled(World::new(nodes, 1));
        world.inject(Fault::IsolateActive { for_ns: 3 * SECOND });
        world.run_for(2_900);
        assert!(world.pods[active].asterisk.is_suspended());
        assert!(world.active().is_some());
        world.run_for(500);
        assert_eq!(ends(&world), [SuspensionEnd::OtherActive]);
    }
}

#[test]
fn r18_rebooted_voters_attest_nothing() {
    let (mut world, active) = settled(World::new(3, 1));
    assert_eq!(world.pods[active].seat, Seat(0));
    world.crash(world.pod_in(2));
    // R19 waits for no voter that was lost before the outage.
    world.run_for(3_000);
    world.inject(Fault::Crash {
        seat: 1,
        for_ns: 2 * SECOND,
    });
    world.run_for(6_000);
    assert_eq!(ends(&world), [SuspensionEnd::Doubt]);
    assert!(world.active().is_some());
}

#[test]
fn after_a_kill_in_doubt_the_pause_counts_from_the_suspension_and_the_next_one_is_resumed() {
    let (mut world, _) = settled(World::new(3, 1));
    world.crash(world.pod_in(2));
    world.run_for(3_000);
    let for_ns = 3 * SECOND;
    world.inject(Fault::Crash { seat: 1, for_ns });
    world.run_for(9_000);
    let detection_us = world
        .notices
        .iter()
        .rev()
        .find_map(|(.., notice)| match notice {
            Notice::Promoted { detection_us, .. } => Some(*detection_us),
            _ => None,
        });
    assert!(detection_us >= Some(2_000_000), "{detection_us:?}");
    all_links_down(&mut world, 3_000, 0);
    world.run_for(6_000);
    assert_eq!(ends(&world), [SuspensionEnd::Doubt, SuspensionEnd::Resumed]);
}

#[test]
fn r18_a_restarted_sidecar_resumes_the_asterisk_that_it_finds_suspended() {
    for (nodes, seed) in (2..=5).flat_map(|nodes| (0..SEEDS).map(move |seed| (nodes, seed))) {
        let (mut world, active) = settled(World::new(nodes, seed));
        follow_rules_of_0_6(&mut world, |pod| pod != active && seed % 4 == 0);
        let since = world.now;
        // One of two would take the Lease, which attests nothing to a new sidecar.
        if seed % 2 == 0 || nodes == 2 {
            all_links_down(&mut world, 4_000, 0);
        } else {
            world.inject(Fault::StarveAll { for_ns: 4 * SECOND });
        }
        // Before the deadline, around it, and long after it.
        world.run_for(500 + seed * seed);
        world.pods[active].paused_until = 0;
        for _ in 0..2 {
            world.kill_sidecar(active, true);
            world.run_for(300);
        }
        world.run_for(6_000);
        assert_went_on(
            &world,
            active,
            since,
            &format!("{nodes} nodes, seed {seed}"),
        );
    }
}

#[test]
fn r18_a_restarted_sidecar_kills_a_suspended_asterisk_without_its_record_or_after_another_has_served()
 {
    for is_superseded in [false, true] {
        let (mut world, active) = settled(World::new(3, 1));
        if is_superseded {
            world.inject(Fault::IsolateActive { for_ns: 4 * SECOND });
            world.run_for(2_000);
            // Only the attestations can tell of that node now.
            world.inject(Fault::CrashActive {
                for_ns: 60 * SECOND,
            });
        } else {
            all_links_down(&mut world, 4_000, 0);
            world.run_for(2_000);
        }
        let since = world.now;
        world.kill_sidecar(active, is_superseded);
        world.run_for(500);
        assert_eq!(world.pods[active].asterisk.is_suspended(), is_superseded);
        world.run_for(5_000);
        assert!(world.active().is_some() && world.pods[active].asterisk.run > 1);
        let serves_on = |(at, _, notice): &(u64, usize, Notice)| {
            *at > since && matches!(notice, Notice::Resumed { .. })
        };
        assert!(
            !world.notices.iter().any(serves_on),
            "it would claim the traffic"
        );
    }
}

/// An active that still sends, and hears nothing, must not keep the others' votes.
#[test]
fn r19_no_other_failover_is_slower() {
    const LONG: u64 = 60 * SECOND;
    let faults: [fn(&mut World, u8); 4] = [
        |world, _| world.inject(Fault::CrashActive { for_ns: LONG }),
        |world, _| world.inject(Fault::IsolateActive { for_ns: LONG }),
        |world, _| world.inject(Fault::StarveActive { for_ns: LONG }),
        |world, to| {
            let for_ns = LONG;
            world.inject(Fault::ApiCut { seat: to, for_ns });
            (0..3).for_each(|from| world.inject(Fault::Cut { from, to, for_ns }));
        },
    ];
    for (index, fault) in faults.into_iter().enumerate() {
        for nodes in [2, 3] {
            let slowest = |limit| {
                let failover = |seed| {
                    let mut world = World::new(nodes, seed);
                    world.suspend_limit = limit;
                    let (mut world, active) = settled(world);
                    let seat = world.pods[active].seat.0;
                    fault(&mut world, seat);
                    let is_moved = |world: &World| world.active().is_some_and(|pod| pod != active);
                    world
                        .run_until_condition(10_000, is_moved)
                        .expect("a failover")
                };
                (0..SEEDS).map(failover).max().expect("there are seeds")
            };
            let (with, without) = (slowest(Duration::from_mins(1)), slowest(Duration::ZERO));
            // The calls to the API server take up to 30 ms.
            let noise = Duration::from_millis(30);
            assert!(
                with <= without + noise,
                "fault {index}, {nodes} nodes: {with:?}, {without:?}"
            );
        }
    }
}

/// The active is cut off, another serves and then loses its Asterisk or its machine, and the first comes back.
fn superseding_world(nodes: u8, seed: u64) -> World {
    let mut world = random_world(nodes, seed * 35);
    for second in [4, 11, 18] {
        let (at, for_ns) = (
            second * SECOND,
            world.random.between(2 * SECOND, 4 * SECOND),
        );
        world.schedule(at, Event::Fault(Fault::IsolateActive { for_ns }));
        let crash_at = at + for_ns - world.random.between(0, SECOND);
        let for_ns = 2 * SECOND;
        world.schedule(crash_at, Event::Fault(Fault::CrashActive { for_ns }));
    }
    world
}

fn first_stale_resumption(rule: Option<Rule>, nodes: u8, seeds: u64) -> Option<u64> {
    drop_rule(rule);
    let found = (1..=seeds).find(|seed| {
        let mut world = superseding_world(nodes, *seed);
        world.run_until(FAULTS_END);
        world.stale_resumption.is_some()
    });
    drop_rule(None);
    found
}

#[test]
fn i8_no_asterisk_is_resumed_after_another_has_served() {
    for nodes in 2..=4 {
        assert_eq!(first_stale_resumption(None, nodes, 300), None);
    }
}

#[test]
fn i8_no_new_sidecar_resumes_an_asterisk_after_another_has_served() {
    let mut resumptions = 0;
    for (nodes, seed) in (2..=5).flat_map(|nodes| (1..=150).map(move |seed| (nodes, seed))) {
        let mut world = superseding_world(nodes, seed);
        for _ in 0..60 {
            let seat = world.random.between(0, nodes.into()) as u8;
            let keeps_record = true;
            let fault = world.random.pick(&[
                Fault::SidecarCrash { seat, keeps_record },
                Fault::SidecarCrashMidStep { seat },
            ]);
            let at = world.random.between(4 * SECOND, FAULTS_END - SECOND);
            world.schedule(at, Event::Fault(fault));
        }
        world.run_until(FAULTS_END);
        assert_eq!(world.stale_resumption, None, "{nodes} nodes, seed {seed}");
        resumptions += ends(&world)
            .iter()
            .filter(|it| **it == SuspensionEnd::Resumed)
            .count();
    }
    assert!(resumptions > 0);
}

#[test]
fn r17_without_the_kill_before_a_vote_a_superseded_asterisk_is_resumed() {
    assert!(first_stale_resumption(Some(Rule::KillBeforeVoting), 2, 5_000).is_some());
}

#[test]
fn r18_without_attested_votes_a_superseded_asterisk_is_resumed() {
    assert!(first_stale_resumption(Some(Rule::AttestVotes), 3, 5_000).is_some());
}

#[test]
fn r18_without_an_unchanged_lease_a_superseded_asterisk_is_resumed() {
    assert!(first_stale_resumption(Some(Rule::AttestWitness), 2, 5_000).is_some());
}
