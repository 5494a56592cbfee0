//! The deadtime that adapts, in worlds with one trouble each.

use std::time::Duration;

use pbx_core::{Cause, Notice, Role, SuspensionEnd};
use pbx_model::world::faults::Fault;
use pbx_model::world::{MS, SECOND, World};

const CONFIGURED: Duration = Duration::from_millis(800);
const MAX: Duration = Duration::from_secs(10);

fn adaptive(nodes: u8) -> World {
    let mut world = World::new(nodes, 1);
    world.max_deadtime = MAX;
    world
}

fn serving(nodes: u8) -> World {
    let mut world = adaptive(nodes);
    world.run_for(20_000);
    assert!(world.active().is_some());
    world
}

fn deadtimes(world: &World) -> Vec<Duration> {
    let nodes = world.pods.iter().filter_map(|pod| pod.node.as_ref());
    nodes.map(|node| node.timing().deadtime).collect()
}

fn failovers(world: &World) -> usize {
    let is_failover = |notice: &&(u64, usize, Notice)| matches!(notice.2, Notice::Promoted { cause, .. } if cause != Cause::Startup);
    world.notices.iter().filter(is_failover).count()
}

fn time_to_replace(world: &mut World, fault: Fault) -> Duration {
    let active = world.active();
    world.inject(fault);
    let is_replaced = |world: &World| world.active().is_some() && world.active() != active;
    world
        .run_until_condition(30_000, is_replaced)
        .expect("another node serves")
}

#[test]
fn a_new_cluster_starts_as_soon_as_with_a_pinned_deadtime() {
    for nodes in [2, 3] {
        let [pinned, adaptive] = [World::new(nodes, 1), adaptive(nodes)]
            .map(|mut world| world.run_until_condition(30_000, |it| it.active().is_some()));
        assert!(adaptive.unwrap() <= pinned.unwrap() + Duration::from_millis(50));
    }
}

#[test]
fn late_beats_lengthen_before_the_first_false_alarm_and_the_deadtime_shrinks_again() {
    for nodes in [2, 3] {
        let mut world = serving(nodes);
        for for_ms in [400, 1_500, 4_000] {
            world.inject(Fault::PauseActive {
                for_ns: for_ms * MS,
            });
            world.run_for(for_ms + 1_000);
        }
        assert_eq!(failovers(&world), 0);
        assert_eq!(deadtimes(&world), vec![MAX; nodes.into()]);
        world.run_for(21 * 60_000);
        assert_eq!(deadtimes(&world), vec![CONFIGURED; nodes.into()]);
        assert_eq!(world.suspension_ends().count(), 0);
        let lost = time_to_replace(
            &mut world,
            Fault::CrashActive {
                for_ns: 60 * SECOND,
            },
        );
        assert!(lost < Duration::from_millis(850), "{lost:?}");
    }
}

#[test]
fn a_snapshot_costs_one_failover_also_if_it_stops_the_clock_and_all_nodes_reboot() {
    let for_ns = 1_500 * MS;
    for snapshot in [
        Fault::PauseActive { for_ns },
        Fault::StopClockOfActive { for_ns },
    ] {
        let mut world = serving(3);
        world.inject(snapshot);
        world.run_for(5_000);
        for seat in 0..3 {
            world.inject(Fault::Crash { seat, for_ns });
        }
        world.run_for(21 * 60_000);
        assert_eq!(deadtimes(&world), [CONFIGURED * 4; 3]);
        let active = world.active();
        world.inject(snapshot);
        world.run_for(5_000);
        assert_eq!((failovers(&world), world.active()), (1, active));
        assert_eq!(
            deadtimes(&world),
            [MAX; 3],
            "the second one is measured too"
        );
    }
}

#[test]
fn a_lost_machine_a_reboot_a_long_partition_and_a_crash_lengthen_nothing() {
    for nodes in [2, 3] {
        for fault in [
            Fault::CrashActive {
                for_ns: 60 * SECOND,
            },
            Fault::CrashActive { for_ns: 3 * SECOND },
            Fault::IsolateActive {
                for_ns: 15 * SECOND,
            },
            Fault::SidecarCrash {
                seat: 0,
                keeps_record: true,
            },
            Fault::ActiveAsteriskDies,
            Fault::Switchover,
        ] {
            let mut world = serving(nodes);
            world.inject(fault);
            world.run_for(30_000);
            assert!(
                deadtimes(&world).iter().all(|it| *it == CONFIGURED),
                "{nodes} nodes, {fault:?}"
            );
        }
    }
}

#[test]
fn a_stall_of_one_standby_lengthens_nothing_but_one_of_the_majority_does() {
    for nodes in [2, 3, 5] {
        for for_ns in [300 * MS, SECOND, 3 * SECOND] {
            let mut world = serving(nodes);
            let active = world.pods[world.active().unwrap()].seat.0;
            let seat = (active + 1) % nodes;
            for fault in [
                Fault::Pause { seat, for_ns },
                Fault::StopClock { seat, for_ns },
                Fault::CutBoth {
                    one: active,
                    other: seat,
                    for_ns,
                },
            ] {
                world.inject(fault);
                world.run_for(5_000);
                assert_eq!(
                    deadtimes(&world),
                    vec![CONFIGURED; nodes.into()],
                    "{fault:?}"
                );
            }
        }
    }
    let mut world = serving(3);
    let active = world.pods[world.active().unwrap()].seat.0;
    for seat in (0..3).filter(|seat| *seat != active) {
        world.inject(Fault::Pause {
            seat,
            for_ns: 350 * MS,
        });
    }
    world.run_for(2_000);
    assert_eq!(deadtimes(&world), [CONFIGURED * 4; 3]);
}

#[test]
fn a_crash_is_handed_over_at_once_under_the_longest_deadtime() {
    let mut world = serving(3);
    world.inject(Fault::StarveAll { for_ns: 2 * SECOND });
    world.run_for(10_000);
    assert_eq!(deadtimes(&world), [MAX; 3]);
    let took = time_to_replace(&mut world, Fault::ActiveAsteriskDies);
    assert!(took < Duration::from_millis(50), "{took:?}");
}

#[test]
fn the_leash_gets_more_time_with_longer_votes() {
    let mut world = serving(3);
    let lead = |world: &World| world.node(world.active().unwrap()).stop_lead().as_millis();
    assert_eq!(lead(&world), 50);
    world.inject(Fault::StarveAll { for_ns: 2 * SECOND });
    world.run_for(10_000);
    assert_eq!(lead(&world), 800);
    world.inject(Fault::AllLinksDown {
        for_ns: 12 * SECOND,
        spread_ns: 1,
    });
    world.run_for(20_000);
    assert_eq!(world.suspension_ends().last(), Some(SuspensionEnd::Resumed));
}

#[test]
fn a_node_without_its_disk_waits_for_the_longest_deadtime_only_if_a_peer_is_silent() {
    for (is_peer_off, expected) in [(false, Role::Standby), (true, Role::Quarantined)] {
        let mut world = serving(5);
        if is_peer_off {
            world.inject(Fault::Crash {
                seat: 3,
                for_ns: 60 * SECOND,
            });
        }
        world.inject(Fault::LoseDisk {
            seat: 4,
            for_ns: SECOND,
        });
        let role = |world: &World| {
            let pod = world.pod_in(4);
            world
                .node(pod)
                .view(world.pods[pod].clock.local(world.now))
                .role
        };
        world.run_for(2_000);
        assert_eq!(role(&world), expected);
        world.run_for(10_000);
        assert_eq!(role(&world), Role::Standby);
    }
}

#[test]
fn beside_a_node_of_0_6_the_deadtime_is_fixed() {
    let mut world = serving(3);
    let pod = world.pod_in(2);
    world.pods[pod].is_of_old_release = true;
    world.inject(Fault::SidecarCrash {
        seat: 2,
        keeps_record: true,
    });
    world.run_for(1_000);
    world.inject(Fault::StarveAll { for_ns: 500 * MS });
    world.run_for(3_000);
    assert_eq!(deadtimes(&world), [CONFIGURED; 3]);
}
