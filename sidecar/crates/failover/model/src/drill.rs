//! One undisturbed move in a steady world: the expected node takes over, once, and with the expected cause.

use pbx_core::{Cause, Command, Notice, Role};

use crate::simulation::{Failure, recovery_timeout};
use crate::world::faults::Fault;
use crate::world::{SECOND, World};

/// Time for every node to report its rank, and after a move for a second promotion to show.
const CALM_MS: u64 = 1_000;
const POLL_MS: u64 = 100;

/// What happens to the active, or to a standby.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Drill {
    /// A planned move with this cause, to the best standby.
    Move(Cause),
    /// The same, to any standby by its name.
    MoveToNamed(Cause),
    /// The active's Asterisk is killed.
    AsteriskDies,
    /// The active's machine stops.
    MachineStops,
    /// The active's pod is deleted.
    PodDeleted,
    /// Any pod is deleted by force, and its end is never proven.
    PodDeletedByForce,
}

/// All of them.
pub const DRILLS: [Drill; 9] = [
    Drill::Move(Cause::Switchover),
    Drill::Move(Cause::Drill),
    Drill::MoveToNamed(Cause::Switchover),
    Drill::MoveToNamed(Cause::Preferred),
    Drill::AsteriskDies,
    Drill::MachineStops,
    Drill::PodDeleted,
    Drill::PodDeletedByForce,
    Drill::PodDeletedByForce,
];

/// Runs the drill among nodes of random ranks.
pub fn run(world: &mut World, drill: Drill) -> Result<(), Failure> {
    let seats = 0..world.wanted_nodes;
    let pods: Vec<usize> = seats.map(|seat| world.pod_in(seat)).collect();
    for pod in &pods {
        world.pods[*pod].rank = world.random.between(0, 2) as u8;
    }
    world.run_for(CALM_MS);
    let active = world.active().ok_or(Failure::NobodyServes)?;
    let standbys: Vec<usize> = pods.iter().copied().filter(|pod| *pod != active).collect();
    let order = |pod: &usize| (world.pods[*pod].rank, world.pods[*pod].seat);
    let best = standbys.iter().copied().min_by_key(order);
    let best = best.expect("there are two nodes or more");
    let is_certain = is_successor_certain(world, &pods, drill);
    let earlier_notices = world.notices.len();
    let expected = match drill {
        Drill::Move(cause) => {
            world.command(active, Command::Switchover { to: None, cause });
            (best, cause)
        }
        Drill::MoveToNamed(cause) => {
            let named = world.random.pick(&standbys);
            let to = Some(world.pods[named].seat);
            world.command(active, Command::Switchover { to, cause });
            (named, cause)
        }
        Drill::AsteriskDies => {
            world.inject(Fault::ActiveAsteriskDies);
            (best, Cause::AsteriskExited)
        }
        Drill::MachineStops => {
            world.crash(active);
            (best, Cause::NodeSilent)
        }
        Drill::PodDeleted => {
            world.roll(active);
            (best, Cause::PodDeleted)
        }
        Drill::PodDeletedByForce => {
            let pod = world.random.pick(&pods);
            return replace_by_force(world, pod);
        }
    };
    run_until(world, |world| world.active().is_some_and(|it| it != active));
    world.run_for(CALM_MS);
    let promoted = |(_, pod, notice): &(u64, usize, Notice)| match notice {
        Notice::Promoted { cause, .. } => Some((*pod, *cause)),
        _ => None,
    };
    let notices = &world.notices[earlier_notices..];
    let promotions: Vec<_> = notices.iter().filter_map(promoted).collect();
    let has_moved = world.active().is_some();
    if has_moved && (promotions == [expected] || !is_certain) {
        return Ok(());
    }
    Err(Failure::WrongSuccessor {
        drill,
        expected,
        promotions,
    })
}

/// Whether the rules say who takes over.
fn is_successor_certain(world: &World, pods: &[usize], drill: Drill) -> bool {
    // A world with the shortest timing may have been resized to use the witness, which the product refuses.
    let is_valid = world.timing.problems(world.wanted_nodes).is_empty();
    is_valid
        && pods.iter().all(|index| {
            // Until a change of timings has ended, the votes for a silent node expire at different times (R16).
            let range = world.pods[*index].timings.range();
            drill != Drill::MachineStops || range.shortest == range.longest
        })
}

/// R13 2c: the old pod's own word must do.
fn replace_by_force(world: &mut World, old: usize) -> Result<(), Failure> {
    let seat = world.pods[old].seat.0;
    world.pods[old].is_end_unproven = true;
    let fault = Fault::DeleteByForce {
        seat,
        keeps_api: world.random.chance(50),
        hands_over: world.random.chance(50),
        for_ns: world.random.between(3 * SECOND, 5 * SECOND),
    };
    world.inject(fault);
    let new = world.pod_in(seat);
    let is_whole = |world: &World| {
        let view = world.node(new).view(world.pods[new].clock.local(world.now));
        matches!(view.role, Role::Standby | Role::Active) && world.active().is_some()
    };
    run_until(world, is_whole);
    if is_whole(world) {
        Ok(())
    } else {
        Err(Failure::NotSeated { pod: new })
    }
}

fn run_until(world: &mut World, is_done: impl Fn(&World) -> bool) {
    let limit = world.now + recovery_timeout(world).as_nanos() as u64;
    while world.now < limit && !is_done(world) {
        world.run_for(POLL_MS);
    }
}
