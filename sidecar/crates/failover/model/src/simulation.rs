//! A random world from its seed to its verdict, and many of them on all cores.
//!
//! Each world suffers its faults for 25 s, is healed, and has then to serve within [`RECOVERY_TIMEOUT`] and to stay as it is.
//! Checked on every step: I1, I8, and the core's own invariants; at the end: I2, I3 and I4, and then one [`drill`].

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use pbx_core::{Cause, Epoch, Notice, SuspensionEnd};

use crate::drill::{self, DRILLS, Drill};
use crate::world::faults::FAULTS_END;
use crate::world::pod::Pod;
use crate::world::{MS, World};

/// A node must serve within this time of the last fault: it covers observing the longest hold of the witness, and a start.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(22);

/// After the last fault, and the last thaw, two nodes serve for no longer than this. Nodes that know each other need milliseconds; a pod
/// that was replaced meanwhile is looked up in the Lease every two seconds at most.
pub const MAX_CONTENTION: Duration = Duration::from_secs(3);

/// From the recovery to the end: a newly made Lease is watched and freed, replaced pods are seated.
const SETTLING_MS: u64 = 25_000;
/// At the very end: nothing may move, and nothing be written.
const STEADY_STATE_MS: u64 = 5_000;

/// The statistics of a successful run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Outcome {
    /// Inputs that nodes took.
    pub steps: u64,
    /// Promotions.
    pub promotions: u64,
    /// Suspended Asterisks that went on.
    pub resumptions: u64,
    /// From the last fault to service.
    pub recovery: Duration,
}

/// The violations that a world can show.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Failure {
    /// I1.
    #[error("I1: pods {pods:?} served together at {at_ms} ms")]
    TwoServe {
        /// World time.
        at_ms: u64,
        /// The pods that served.
        pods: Vec<usize>,
    },
    /// I8.
    #[error("I8: pod {pod} resumed its Asterisk at {at_ms} ms, after another had served")]
    ResumedAfterAnother {
        /// World time.
        at_ms: u64,
        /// The pod that resumed it.
        pod: usize,
    },
    /// I2.
    #[error("I2: epoch {} was used for two promotions of pod {pod}", epoch.0)]
    EpochTwice {
        /// The epoch used twice.
        epoch: Epoch,
        /// The pod that was promoted.
        pod: usize,
    },
    /// I3.
    #[error("I3: {promotions} promotions because of {cause:?}, ordered were {ordered}")]
    MoveWithoutCause {
        /// The recorded cause.
        cause: Cause,
        /// Promotions with this cause.
        promotions: u64,
        /// Moves ordered with this cause.
        ordered: u64,
    },
    /// I4.
    #[error("I4: {writes} writes to the API in steady state")]
    WritesInSteadyState {
        /// The number of writes.
        writes: u64,
    },
    /// R15: an active gave way although no rival could exist.
    #[error("R15: pod {pod} gave way at {at_ms} ms, and no clock ever stood still")]
    YieldedWithoutRival {
        /// The pod that gave way.
        pod: usize,
        /// World time.
        at_ms: u64,
    },
    /// R15: two actives took too long to detect each other.
    #[error("R15: two serve for {for_ms} ms after they could know")]
    ContentionTooLong {
        /// How long.
        for_ms: u64,
    },
    /// R13.
    #[error("R13: {wanted} nodes were asked for, the Lease has {count:?}")]
    NotResized {
        /// The last requested number of nodes.
        wanted: u8,
        /// The number in the Lease.
        count: Option<u8>,
    },
    /// R5, R12.
    #[error("{drill:?}: expected the promotion of {expected:?}, and there were {promotions:?}")]
    WrongSuccessor {
        /// What happened.
        drill: Drill,
        /// The pod and the cause.
        expected: (usize, Cause),
        /// All that followed.
        promotions: Vec<(usize, Cause)>,
    },
    /// R13 2c.
    #[error("R13: pod {pod} has no seat, or nobody serves, though its predecessor has departed")]
    NotSeated {
        /// The new pod.
        pod: usize,
    },
    /// Service did not recover.
    #[error("nobody serves {RECOVERY_TIMEOUT:?} after the last fault, and twice maxDeadtime")]
    NobodyServes,
    /// The cluster did not settle.
    #[error("unstable at the end: serving {serving:?}, promotions in steady state {promotions}")]
    Unstable {
        /// The pods that serve at the end.
        serving: Vec<usize>,
        /// Promotions during the final calm period.
        promotions: usize,
    },
    /// The core's own invariants, and anything else that ends a sidecar.
    #[error("a node panicked: {0}")]
    Panicked(String),
}

/// A failed world; node count and seed reproduce it.
#[derive(Clone, Debug)]
pub struct FailedSeed {
    /// The configured number of nodes.
    pub nodes: u8,
    /// The seed.
    pub seed: u64,
    /// The violation.
    pub failure: Failure,
}

impl fmt::Display for FailedSeed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            nodes,
            seed,
            failure,
        } = self;
        write!(f, "nodes {nodes} seed {seed}: {failure}")
    }
}

/// All worlds together.
#[derive(Clone, Debug, Default)]
pub struct Summary {
    /// How many were run.
    pub worlds: u64,
    /// Their inputs.
    pub steps: u64,
    /// Their promotions.
    pub promotions: u64,
    /// Their resumptions.
    pub resumptions: u64,
    /// The longest recovery, with its node count and seed.
    pub worst: Option<(Duration, u8, u64)>,
    /// Those that failed, in no order.
    pub failed: Vec<FailedSeed>,
}

/// Makes a world of so many nodes from a seed, as [`crate::world::faults`] does.
pub type MakeWorld = fn(u8, u64) -> World;

/// Runs one world to its end; with `is_traced`, prints what happens in it.
pub fn run_world(
    make: MakeWorld,
    nodes: u8,
    seed: u64,
    is_traced: bool,
) -> Result<Outcome, Failure> {
    let mut world = make(nodes, seed);
    world.is_traced = is_traced;
    let run = catch_unwind(AssertUnwindSafe(|| run_to_verdict(&mut world)));
    run.unwrap_or_else(|panic| Err(Failure::Panicked(panic_message(panic.as_ref()))))
}

/// Runs the seeds for each number of nodes on so many threads; `report` is called periodically with the number of finished seeds.
pub fn run_many(
    make: MakeWorld,
    nodes: &[u8],
    seeds: Range<u64>,
    threads: usize,
    report: impl Fn(u64) + Sync,
) -> Summary {
    let next = AtomicU64::new(seeds.start);
    let summary = Mutex::new(Summary::default());
    let work = || {
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed >= seeds.end {
                return;
            }
            for count in nodes {
                let result = run_world(make, *count, seed, false);
                let mut summary = summary.lock().expect("no thread panics with it");
                summary.add(*count, seed, result);
            }
            if (seed - seeds.start) % 1_000 == 999 {
                report(seed - seeds.start + 1);
            }
        }
    };
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(work);
        }
    });
    summary.into_inner().expect("no thread panics with it")
}

impl Summary {
    fn add(&mut self, nodes: u8, seed: u64, result: Result<Outcome, Failure>) {
        self.worlds += 1;
        match result {
            Ok(outcome) => {
                self.steps += outcome.steps;
                self.promotions += outcome.promotions;
                self.resumptions += outcome.resumptions;
                self.worst = self.worst.max(Some((outcome.recovery, nodes, seed)));
            }
            Err(failure) => self.failed.push(FailedSeed {
                nodes,
                seed,
                failure,
            }),
        }
    }
}

/// A vote and then a seat may be waited for, each for `maxDeadtime`.
pub(crate) fn recovery_timeout(world: &World) -> Duration {
    RECOVERY_TIMEOUT + world.max_deadtime * 2
}

fn run_to_verdict(world: &mut World) -> Result<Outcome, Failure> {
    world.run_until(FAULTS_END);
    world.heal();
    let healed_at = world.now;
    let timeout_ms = recovery_timeout(world).as_millis() as u64;
    let recovery = world.run_until_condition(timeout_ms, |world| world.active().is_some());
    let recovery = recovery.ok_or(Failure::NobodyServes)?;
    world.run_until(healed_at + (timeout_ms + SETTLING_MS) * MS);
    let (promoted, writes) = (promotions(world).count(), world.api.writes);
    world.run_for(STEADY_STATE_MS);
    check_single_active(world)?;
    check_resumptions(world)?;
    let random_promotions = promotions(world).count() as u64;
    // Two pods of one name may keep taking the seat from each other. In that case only I1 is checked.
    if !world.has_zombie_pod {
        check_seat_count(world)?;
        check_steady_state(world, promoted, writes)?;
        check_epochs(world)?;
        check_causes(world)?;
        check_rivals(world)?;
        let drill = world.random.pick(&DRILLS);
        drill::run(world, drill)?;
        check_single_active(world)?;
    }
    Ok(Outcome {
        steps: world.steps,
        promotions: random_promotions,
        resumptions: world
            .suspension_ends()
            .filter(|end| *end == SuspensionEnd::Resumed)
            .count() as u64,
        recovery,
    })
}

fn check_single_active(world: &World) -> Result<(), Failure> {
    match &world.overlap {
        None => Ok(()),
        Some((at, pods)) => Err(Failure::TwoServe {
            at_ms: at / MS,
            pods: pods.clone(),
        }),
    }
}

/// I8 has the exceptions of I1.
fn check_resumptions(world: &World) -> Result<(), Failure> {
    let applies = world.excludes_rivals();
    match world.stale_resumption.filter(|_| applies) {
        None => Ok(()),
        Some((at, pod)) => Err(Failure::ResumedAfterAnother {
            at_ms: at / MS,
            pod,
        }),
    }
}

/// The Lease and every node have the last requested number of seats (R13).
fn check_seat_count(world: &World) -> Result<(), Failure> {
    let wanted = world.wanted_nodes;
    let in_lease = world.api.lease.map(|lease| lease.content.seats.count);
    let is_adopted = |pod: &Pod| {
        let seats = pod
            .node
            .as_ref()
            .map(|node| node.view(pod.clock.local(world.now)).seats);
        seats.is_none_or(|seats| seats.is_some_and(|seats| seats.count == wanted))
    };
    let are_there = (0..wanted).all(|seat| world.has_live_pod(seat));
    if in_lease == Some(wanted) && are_there && world.pods.iter().all(is_adopted) {
        return Ok(());
    }
    Err(Failure::NotResized {
        wanted,
        count: in_lease,
    })
}

fn check_steady_state(world: &World, promoted: usize, writes: u64) -> Result<(), Failure> {
    let promotions = promotions(world).count() - promoted;
    let serving = world.serving();
    let (since, _) = world.serving_since;
    if serving.len() != 1 || promotions > 0 || since + STEADY_STATE_MS * MS > world.now {
        return Err(Failure::Unstable {
            serving,
            promotions,
        });
    }
    match world.api.writes - writes {
        0 => Ok(()),
        writes => Err(Failure::WritesInSteadyState { writes }),
    }
}

/// No pod is promoted twice under one epoch, unless it has lost its record in between (I2). Its replacement has no record, and may never
/// learn of an epoch that the pod has used while it was cut off.
fn check_epochs(world: &World) -> Result<(), Failure> {
    let mut seen = HashMap::new();
    for promotion in promotions(world) {
        let Some(before) = seen.insert((promotion.epoch, promotion.pod), promotion) else {
            continue;
        };
        let between = before.at..=promotion.at;
        if !world
            .lost_records
            .iter()
            .any(|(at, pod)| *pod == promotion.pod && between.contains(at))
        {
            return Err(Failure::EpochTwice {
                epoch: promotion.epoch,
                pod: promotion.pod,
            });
        }
    }
    Ok(())
}

/// Every planned move was ordered (I3).
fn check_causes(world: &World) -> Result<(), Failure> {
    for (cause, ordered) in [
        (Cause::Switchover, world.switchovers),
        (Cause::PodDeleted, world.departures),
        (Cause::Drill, 0),
        (Cause::Preferred, 0),
    ] {
        let has_cause = |promotion: &Promotion| promotion.cause == cause;
        let promotions = promotions(world).filter(has_cause).count() as u64;
        if promotions > ordered {
            return Err(Failure::MoveWithoutCause {
                cause,
                promotions,
                ordered,
            });
        }
    }
    Ok(())
}

/// Two nodes serve only where a clock stood still, or where quorum is not asked for, and not for long after they can reach each other (R15).
fn check_rivals(world: &World) -> Result<(), Failure> {
    if world.longest_contention > MAX_CONTENTION.as_nanos() as u64 {
        let for_ms = world.longest_contention / MS;
        return Err(Failure::ContentionTooLong { for_ms });
    }
    let gives_way = |notice: &Notice| matches!(notice, Notice::Demoted { cause, .. } if *cause == Cause::Contention);
    let first = world
        .notices
        .iter()
        .find(|(.., notice)| gives_way(notice))
        .filter(|_| world.excludes_rivals());
    match first {
        Some((at, pod, _)) => Err(Failure::YieldedWithoutRival {
            pod: *pod,
            at_ms: at / MS,
        }),
        None => Ok(()),
    }
}

#[derive(Clone, Copy)]
struct Promotion {
    at: u64,
    pod: usize,
    epoch: Epoch,
    cause: Cause,
}

fn promotions(world: &World) -> impl Iterator<Item = Promotion> {
    let promotion = |(at, pod, notice): &(u64, usize, Notice)| match *notice {
        Notice::Promoted { epoch, cause, .. } => Some(Promotion {
            at: *at,
            pod: *pod,
            epoch,
            cause,
        }),
        _ => None,
    };
    world.notices.iter().filter_map(promotion)
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("without a message").to_owned()
}
