//! Replay: runs the core again on a recording, and describes each step's input, state changes and effects.
//!
//! `describe` has the sentences, `changes` compares two states, `fold` puts routine steps into one line, `print` prints, and
//! `role_changes` keeps promotions and demotions as data. A step
//! whose effects are not the recorded ones, or a checkpoint that the replay does not reach, is flagged: the cause is another build or a
//! defect, and the rest of the replay cannot be trusted.

mod changes;
mod describe;
mod fold;
mod print;
mod role_changes;

use std::path::PathBuf;
use std::process::ExitCode;

use pbx_core::{Ballot, BootTime, Effect, Input, Node, View};

use super::entry::{self, Entry, Mark};
use super::file::{self, Flight};
use describe::Describer;
use print::TimeRange;
use role_changes::Collector;
pub use role_changes::RoleChange;

/// The file to replay, and the form of the output.
#[derive(clap::Args)]
pub struct ReplayArgs {
    /// A file *.pbxflight, or the body of /debug/flight.
    file: PathBuf,
    /// Print from this moment on, UTC: 04:50:12.3 (of the day the flight was taken) or 2026-01-02T04:50:12Z.
    #[arg(long)]
    from: Option<String>,
    /// Tell up to this moment.
    #[arg(long)]
    to: Option<String>,
    /// One JSON object a line, each step by itself.
    #[arg(long)]
    json: bool,
}

/// Runs a replay. Exit codes: 0 success, 1 the replay diverged, 2 unusable file or time argument.
pub fn run(request: &ReplayArgs) -> ExitCode {
    let result = replay_and_print(request);
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(problem) => {
            eprintln!("{}: {problem}", request.file.display());
            ExitCode::from(2)
        }
    }
}

/// The description of one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StepReport {
    /// When, by the node's clock.
    pub at: BootTime,
    /// The input or event.
    pub event: String,
    /// The resulting state changes.
    pub changes: Vec<String>,
    /// The core's effects.
    pub effects: Vec<String>,
    /// For a routine step, the label under which it is counted.
    pub routine_label: Option<String>,
    /// The replay diverged from the recording.
    pub is_different: bool,
}

type FollowRules = fn(&mut Node);

/// The releases whose recordings replay only by their own rules.
const EARLIER_RULES: [(&str, FollowRules); 6] = [
    ("0.1.", Node::follow_earlier_rules),
    ("0.2.", Node::follow_earlier_rules),
    ("0.3.", Node::follow_earlier_rules),
    ("0.4.", Node::follow_earlier_rules),
    ("0.5.", Node::follow_rules_of_0_5),
    ("0.6.", Node::follow_rules_of_0_6),
];

/// The description of a whole flight.
#[derive(Debug)]
pub struct ReplayReport {
    /// In the order of time.
    pub entries: Vec<StepReport>,
    /// Steps of the core.
    pub steps: usize,
    /// Steps and checkpoints that differ from the recording.
    pub diverged: usize,
    /// The node's promotions and demotions, oldest first.
    pub role_changes: Vec<RoleChange>,
}

/// Runs the core on a flight.
pub fn replay(flight: &Flight) -> ReplayReport {
    let mut player = Player {
        describer: Describer::new(&flight.header.names),
        collector: Collector::new(&flight.header),
        follow_rules: EARLIER_RULES
            .iter()
            .find(|(release, _)| flight.header.program.starts_with(release))
            .map(|(_, follow)| *follow),
        node: None,
        before: None,
        steps: 0,
    };
    let mut described: Vec<StepReport> = flight
        .entries
        .iter()
        .filter_map(|entry| player.play(entry))
        .collect();
    // A mark may be recorded after later events.
    described.sort_by_key(|described| described.at);
    let diverged = described
        .iter()
        .filter(|described| described.is_different)
        .count();
    ReplayReport {
        entries: described,
        steps: player.steps,
        diverged,
        role_changes: player.collector.changes,
    }
}

fn replay_and_print(request: &ReplayArgs) -> Result<bool, String> {
    let flight = file::read(&request.file, super::layout()).map_err(|error| error.to_string())?;
    let window = TimeRange::new(
        &flight.header,
        request.from.as_deref(),
        request.to.as_deref(),
    )?;
    let report = replay(&flight);
    if request.json {
        print::print_json(&flight.header, &report, &window);
    } else {
        print::print_text(&flight.header, &report, &window);
    }
    Ok(report.diverged == 0)
}

/// The parts of a node's state that the replay compares between steps.
pub(crate) struct NodeState {
    pub(crate) at: BootTime,
    pub(crate) view: View,
    pub(crate) ballot: Ballot,
}

impl NodeState {
    fn of(node: &Node, at: BootTime) -> Self {
        Self {
            at,
            view: node.view(at),
            ballot: node.ballot(),
        }
    }
}

struct Player<'a> {
    describer: Describer<'a>,
    collector: Collector<'a>,
    follow_rules: Option<FollowRules>,
    node: Option<Box<Node>>,
    before: Option<NodeState>,
    steps: usize,
}

impl Player<'_> {
    fn play(&mut self, entry: &Entry) -> Option<StepReport> {
        match entry {
            Entry::Start {
                settings,
                start,
                digest,
            } => {
                let mut effects = Vec::new();
                let node = Box::new(Node::new(*settings, *start, &mut effects));
                let after = NodeState::of(&node, start.now);
                let mut described = self.describe(start.now, Describer::start(start), &effects);
                described.changes = vec![self.describer.state(&after)];
                described.is_different = entry::digest_of(&effects) != *digest;
                (self.node, self.before) = (Some(node), Some(after));
                Some(described)
            }
            &Entry::StartWithResumable(settings, mut start, digest, resumable) => {
                if let Some(record) = &mut start.record {
                    record.resumable = Some(resumable);
                }
                self.play(&Entry::Start {
                    settings,
                    start,
                    digest,
                })
            }
            Entry::Checkpoint(node) => self.on_checkpoint(node),
            Entry::CheckpointWithTiming(node, longest) => {
                let mut node = node.clone();
                node.restore_longest_timing(*longest);
                self.on_checkpoint(&node)
            }
            Entry::CheckpointWithSuspension(node, longest, suspension)
            | Entry::CheckpointWithForce(node, longest, suspension, _)
            | Entry::CheckpointWithLongVotes(node, longest, suspension, ..) => {
                let mut node = node.clone();
                if let Entry::CheckpointWithForce(.., force) = entry {
                    node.restore_force(*force);
                }
                if let Entry::CheckpointWithLongVotes(.., force, votes) = entry {
                    node.restore_force(*force);
                    node.restore_long_votes(votes);
                }
                if let Some(longest) = longest {
                    node.restore_longest_timing(*longest);
                }
                node.restore_suspension_state(*suspension);
                self.on_checkpoint(&node)
            }
            Entry::Step { at, input, digest } => Some(self.on_step(*at, input, *digest)),
            Entry::Mark { at, mark } => Some(self.on_mark(*at, *mark)),
        }
    }

    /// The first checkpoint starts the replay; later ones must match the replayed state.
    fn on_checkpoint(&mut self, recorded: &Node) -> Option<StepReport> {
        let is_first = self.node.is_none();
        let is_reached = self
            .node
            .as_ref()
            .is_some_and(|node| entry::digest_of_node(node) == entry::digest_of_node(recorded));
        if is_reached {
            return None;
        }
        let at = recorded.stepped_at();
        let state = NodeState::of(recorded, at);
        let event = if is_first {
            "the recording begins"
        } else {
            "the recorded state is not the replayed one: goes on from the recorded"
        };
        let mut described = self.describe(at, event.into(), &[]);
        described.changes = vec![self.describer.state(&state)];
        described.is_different = !is_first;
        (self.node, self.before) = (Some(Box::new(recorded.clone())), Some(state));
        Some(described)
    }

    fn on_step(&mut self, at: BootTime, input: &Input, digest: u32) -> StepReport {
        let node = self.node.as_mut().expect("a flight begins with a node");
        let before = self.before.as_ref().expect("set with the node");
        if let Some(follow_rules) = self.follow_rules {
            follow_rules(node);
        }
        let mut effects = Vec::new();
        let delay = at.since(node.next_deadline().max(before.at));
        node.step(at, *input, &mut effects);
        let at = at.max(before.at);
        let after = NodeState::of(node, at);
        self.steps += 1;
        // By the timings before the step, which the stall itself may lengthen.
        let stall = (delay > before.ballot.warntime / 2).then_some(delay);
        self.collector.on_step(input, &effects, &after, stall);
        let changes = changes::between(&self.describer, before, &after);
        let routine_label = changes
            .is_empty()
            .then(|| fold::routine_label(&self.describer, input, &effects))
            .flatten();
        let event = self.describer.input(at, input, &before.view);
        let mut described = self.describe(at, event, &effects);
        described.is_different = entry::digest_of(&effects) != digest;
        described.routine_label = routine_label.filter(|_| !described.is_different);
        described.changes = changes;
        self.before = Some(after);
        described
    }

    fn on_mark(&mut self, at: BootTime, mark: Mark) -> StepReport {
        self.collector.on_mark(at, mark);
        let mut described = self.describe(at, self.describer.mark(mark), &[]);
        described.routine_label = fold::routine_mark_label(mark).map(Into::into);
        described
    }

    fn describe(&self, at: BootTime, event: String, effects: &[Effect]) -> StepReport {
        StepReport {
            at,
            event,
            changes: Vec::new(),
            effects: effects
                .iter()
                .map(|effect| self.describer.effect(at, effect))
                .collect(),
            routine_label: None,
            is_different: false,
        }
    }
}
