//! Seeded histories of edits, kills, promotions and restarts on two to five nodes. The state machine is the real one; `node.rs` has a model of all around it.
//!
//! - No active runs or has linked files that are untried or faulty, unless their owner has asked for that.
//! - What a node uses is on its disk, and the disk never has more than three snapshots.
//! - Every node ends with the last edit if that is good, and keeps it through a bad one that follows.
//! - However edits have overtaken each other, all nodes end with the active's files, if any node has files that work.
//!
//! One exemption: a node that has no last good configuration starts with the user's files. They count as tried if Asterisk finds no error in them, if the node
//! is cold, or if no other node could tell it better. If Asterisk crashes with such files, the next edit has nothing to be compared with.
//!
//! `PBX_HISTORIES=100000` runs that many fresh ones, and `PBX_SEED=7` tells one.

mod node;

use std::collections::BTreeSet;
use std::time::Duration;

use fastrand::Rng;
use pbx_core::BootTime;

use self::node::Node;
use super::{Config, RunEnd};

const STEP: Duration = Duration::from_millis(100);
const TROUBLED_STEPS: u32 = 600;
/// Four standbys may each wait for their turn, and a move is asked for twice a minute.
const CALM_STEPS: u32 = 4000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    /// Asterisk logs an error, and runs on.
    Misspelt,
    Crashing,
    /// The build refuses it.
    Unparsable,
}

/// A configuration. Each part has the number of the edit that last changed it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Version {
    hash: String,
    dialplan: u32,
    certificate: u32,
    transports: u32,
    flaw: Option<Flaw>,
    skips_trial: bool,
}

impl Version {
    fn of(dialplan: u32, certificate: u32, transports: u32) -> Self {
        Self {
            hash: format!("{dialplan}-{certificate}-{transports}"),
            dialplan,
            certificate,
            transports,
            flaw: None,
            skips_trial: false,
        }
    }
}

impl Config for Version {
    fn hash(&self) -> &str {
        &self.hash
    }
}

/// A fault that the product once had.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mutation {
    /// A peer's configuration takes the room of the user's newest files.
    FetchDeletesTheEdit,
    /// An Asterisk that has not been started yet counts as one that fails to start.
    FirstStartIsNoBaseline,
    /// A trial begins without the core's answer.
    TrialBeginsAtOnce,
    /// A standby is ready again while the Asterisk of its failed trial still runs.
    ReadyBeforeTheStop,
    /// A standby that refuses the user's files does not look at the active's.
    StandbyKeepsItsOwn,
}

/// What all nodes share.
struct World {
    now: BootTime,
    rng: Rng,
    mutation: Option<Mutation>,
    is_told: bool,
    /// Its nodes keep a last good configuration across a reboot.
    has_last_good: bool,
    /// As the cores have decided.
    active: Option<usize>,
    files: Version,
    /// The dialplans that an active may run.
    allowed: BTreeSet<u32>,
    /// By node, the configuration that it would give to a peer.
    offers: Vec<Option<Version>>,
    /// The sender, and whether it runs that configuration or waits for it.
    words: Vec<(usize, bool, String)>,
    /// The active wants to hand over to one of these.
    successors: Vec<usize>,
    /// A standby has just withdrawn or gone back, which is the moment for a race.
    is_tense: bool,
}

impl World {
    fn soon(&mut self, most_steps: u32) -> BootTime {
        self.now.after(STEP * self.rng.u32(..=most_steps))
    }

    fn tell(&self, what: impl FnOnce() -> String) {
        if self.is_told {
            println!(
                "{:7.1} {}",
                self.now.since(BootTime(0)).as_secs_f64(),
                what()
            );
        }
    }
}

struct History {
    world: World,
    nodes: Vec<Node>,
    edits: Vec<Version>,
}

impl History {
    fn new(seed: u64, mutation: Option<Mutation>, is_told: bool) -> Self {
        let mut rng = Rng::with_seed(seed);
        let (count, are_cold) = (rng.usize(2..=5), rng.u8(..5) == 0);
        let files = Version::of(0, 0, 0);
        let world = World {
            now: BootTime(0),
            has_last_good: rng.bool(),
            rng,
            mutation,
            is_told,
            active: None,
            files: files.clone(),
            allowed: BTreeSet::from([0]),
            offers: vec![None; count],
            words: Vec::new(),
            successors: Vec::new(),
            is_tense: false,
        };
        world.tell(|| {
            format!(
                "{count} nodes, cold: {are_cold}, last good: {}",
                world.has_last_good
            )
        });
        let nodes = (0..count).map(|seat| Node::new(seat, are_cold, &world));
        Self {
            nodes: nodes.collect(),
            world,
            edits: vec![files],
        }
    }

    fn edit(&mut self, is_good: bool) {
        let (world, number) = (&mut self.world, self.edits.len() as u32);
        let (certificate, transports) = (world.files.certificate, world.files.transports);
        let kind = world.rng.u8(..8);
        let mut version = match kind {
            0 if is_good => Version::of(number, certificate, number),
            1 if is_good => Version::of(number, number, transports),
            _ => Version::of(number, certificate, transports),
        };
        if !is_good {
            let flaws = [
                Flaw::Misspelt,
                Flaw::Misspelt,
                Flaw::Crashing,
                Flaw::Unparsable,
            ];
            version.flaw = world.rng.choice(flaws);
        } else if kind == 2 {
            version.skips_trial = true;
            world.allowed.insert(number);
        } else if kind == 3 {
            let good = self.edits.iter().filter(|it| it.flaw.is_none());
            version = world.rng.choice(good.collect::<Vec<_>>()).unwrap().clone();
        }
        world.tell(|| format!("edit {version:?}"));
        world.files = version.clone();
        self.edits.push(version);
        for node in &mut self.nodes {
            node.notices_at = Some(world.soon(5));
        }
    }

    fn trouble(&mut self) {
        let is_aimed = std::mem::take(&mut self.world.is_tense) && self.world.rng.u8(..3) == 0;
        let seat = self.world.rng.usize(..self.nodes.len());
        match (self.world.rng.u32(..150), self.world.active) {
            (_, Some(active)) if is_aimed => self.kill(active),
            (0, _) => self.kill(seat),
            (1, _) => self.nodes[seat].restart_sidecar(&mut self.world),
            (2, _) => self.nodes[seat].reboot(&mut self.world),
            _ => {}
        }
    }

    fn kill(&mut self, seat: usize) {
        self.world.tell(|| format!("{seat}: killed"));
        self.nodes[seat].end_asterisk(&self.world, RunEnd::Killed);
    }

    /// The cores' part: an active without Asterisk hands over to a ready standby, or restarts it.
    fn elect(&mut self) {
        let (world, nodes) = (&mut self.world, &mut self.nodes);
        let is_ready = |seat: &usize| nodes[*seat].is_ready_for_core && world.active != Some(*seat);
        let wanted = std::mem::take(&mut world.successors);
        let ready: Vec<_> = match world.active {
            Some(active) if nodes[active].has_asterisk() => {
                wanted.into_iter().filter(is_ready).collect()
            }
            _ => (0..nodes.len()).filter(is_ready).collect(),
        };
        if let Some(successor) = world.rng.choice(ready) {
            if let Some(former) = world.active.replace(successor) {
                nodes[former].end_asterisk(world, RunEnd::Stopped);
                nodes[former].notify_role(world, false);
            }
            world.tell(|| format!("{successor}: promoted"));
            nodes[successor].notify_role(world, true);
        }
        if let Some(active) = world.active {
            nodes[active].start_asterisk(world);
        }
    }

    fn step(&mut self) -> Result<(), String> {
        self.world.now = self.world.now.after(STEP);
        let words = std::mem::take(&mut self.world.words);
        for node in &mut self.nodes {
            node.step(&mut self.world, &words)?;
        }
        self.elect();
        let Some(active) = self.world.active else {
            return Ok(());
        };
        let mut used = self.nodes[active].read_and_linked();
        match used.find(|it| !self.world.allowed.contains(&it.dialplan)) {
            Some(untried) => Err(format!(
                "the active {active} has untried files: {untried:?}"
            )),
            None => Ok(()),
        }
    }

    /// Without `good`, with whatever the active runs.
    fn end_with(&mut self, good: Option<&Version>) -> Result<(), String> {
        let mut settled_steps = 0;
        for _ in 0..CALM_STEPS {
            self.step()?;
            let of_active = self.world.active.and_then(|it| self.nodes[it].settled());
            let has_it = of_active
                .is_some_and(|own| self.nodes.iter().all(|it| it.runs(good.unwrap_or(own))));
            settled_steps = if has_it { settled_steps + 1 } else { 0 };
            let mut settled = self.nodes.iter().filter_map(Node::settled);
            let is_exempt =
                settled.any(|it| it.flaw.is_some() && self.world.allowed.contains(&it.dialplan));
            if settled_steps == 20 || good.is_none() && is_exempt {
                return Ok(());
            }
        }
        Err(format!("not all nodes end with the same files: {good:?}"))
    }

    fn run(&mut self) -> Result<(), String> {
        for _ in 0..TROUBLED_STEPS {
            if self.world.rng.u8(..30) == 0 {
                let is_good = self.world.rng.bool();
                self.edit(is_good);
            }
            self.trouble();
            self.step()?;
        }
        if self.world.offers.iter().any(Option::is_some) {
            self.end_with(None)?;
        }
        self.edit(true);
        let good = self.world.files.clone();
        self.end_with(Some(&good))?;
        self.edit(false);
        for _ in 0..TROUBLED_STEPS / 3 {
            self.trouble();
            self.step()?;
        }
        let is_exempt = self.world.allowed.contains(&self.world.files.dialplan);
        if self.world.has_last_good && !is_exempt {
            self.end_with(Some(&good))?;
        }
        Ok(())
    }
}

fn variable(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().unwrap())
}

#[test]
fn histories_keep_the_invariants() {
    let seeds = match (variable("PBX_SEED"), variable("PBX_HISTORIES")) {
        (Some(seed), _) => seed..seed + 1,
        (None, Some(count)) => {
            let first = fastrand::u64(..1 << 48);
            first..first + count
        }
        (None, None) => 0..150,
    };
    for seed in seeds {
        let outcome = History::new(seed, None, variable("PBX_SEED").is_some()).run();
        assert_eq!(outcome, Ok(()), "PBX_SEED={seed}");
    }
}

#[test]
fn histories_that_once_failed() {
    for seed in [
        205_493_890_516_966,
        251_248_355_172_367,
        155_749_400_594_394,
        3_726_232_932_418,
    ] {
        assert_eq!(History::new(seed, None, false).run(), Ok(()), "{seed}");
    }
}

#[test]
fn each_former_fault_is_found() {
    for (mutation, words) in [
        (Mutation::FetchDeletesTheEdit, "not on disk"),
        (Mutation::FirstStartIsNoBaseline, "untried files"),
        (Mutation::TrialBeginsAtOnce, "untried files"),
        (Mutation::ReadyBeforeTheStop, "untried files"),
        (Mutation::StandbyKeepsItsOwn, "the same files"),
    ] {
        let found =
            (0..1000).find_map(|seed| History::new(seed, Some(mutation), false).run().err());
        assert!(
            found.as_ref().is_some_and(|it| it.contains(words)),
            "{mutation:?}: {found:?}"
        );
    }
}
