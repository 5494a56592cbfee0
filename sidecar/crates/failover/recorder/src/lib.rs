//! The flight recorder. The core is deterministic, so the last minutes of its inputs are kept and replayed to explain its decisions.
//!
//! - [`Recorder`] lives on the core's thread: it encodes each step into the `ring` (a microsecond, nothing allocated), and dumps the ring at a role
//!   change (at once, and again with the aftermath) or on request.
//! - [`writer`] turns a dump into a file or an HTTP body, outside the core's thread.
//! - [`entry`] and [`file`](mod@file) are the formats; [`replay`] runs the core again.
//!
//! Not recorded: calls, registrations and keys. None of them enters the core.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod entry;
pub mod file;
pub mod replay;
mod ring;
#[cfg(test)]
mod sample_tests;
#[cfg(test)]
mod tests;
#[cfg(target_os = "linux")]
pub mod writer;

use std::time::Duration;

use pbx_core::{
    BootTime, Condition, Effect, FoundAtStart, Incarnation, Input, Node, Notice, Occupant, Seat,
    Seats, Settings, Start, SuspensionEnd, Timing,
};

use entry::{Entry, Mark};
use ring::Ring;

/// About four to eight minutes of three idle nodes at a keepalive of 100 ms.
const RING_BYTES: usize = 512 << 10;
/// How much time after a role change its file covers.
const FOLLOW_UP_DELAY: Duration = Duration::from_secs(3);
/// Minimum interval between requested dumps: each takes the core a third of a millisecond.
const MIN_DUMP_INTERVAL: Duration = Duration::from_millis(500);

/// A copy of the ring.
#[derive(Debug)]
pub struct RingDump {
    /// The reason for the dump.
    pub trigger: Trigger,
    /// The time of the dump.
    pub taken_at: BootTime,
    /// The entries.
    pub entries: Vec<u8>,
}

/// The reason for a dump. Two dumps with one trigger share a file; the later one holds more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Trigger {
    /// The kind of event.
    pub kind: TriggerKind,
    /// The time of the event.
    pub at: BootTime,
    /// The event's epoch; zero for a requested dump.
    pub epoch: u64,
}

/// The events that cause a dump.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TriggerKind {
    /// This node began to serve.
    Promoted,
    /// It serves no longer.
    Demoted,
    /// Its Asterisk is started again in place.
    Restarted,
    /// A dump was requested.
    Requested,
    /// Its suspended Asterisk has gone on.
    Resumed,
}

impl TriggerKind {
    /// The name used in file names.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Promoted => "promoted",
            Self::Demoted => "demoted",
            Self::Restarted => "restarted",
            Self::Requested => "asked",
            Self::Resumed => "resumed",
        }
    }
}

/// The recorder of one core.
pub struct Recorder {
    ring: Ring,
    trigger: Option<Trigger>,
    /// The immediate dump is still to be taken.
    is_first_dump_pending: bool,
    dumped_at: Option<BootTime>,
}

impl Recorder {
    /// Starts recording with the core's settings, start state and initial effects.
    pub fn new(settings: &Settings, start: &Start, effects: &[Effect], node: &Node) -> Self {
        let mut recorder = Self {
            ring: Ring::new(RING_BYTES),
            trigger: None,
            is_first_dump_pending: false,
            dumped_at: None,
        };
        let (settings, start, digest) = (*settings, *start, entry::digest_of(effects));
        let entry = match start.record.and_then(|record| record.resumable) {
            Some(resumable) => Entry::StartWithResumable(settings, start, digest, resumable),
            None => Entry::Start {
                settings,
                start,
                digest,
            },
        };
        recorder.ring.push(&entry, node);
        recorder
    }

    /// Keeps one step, after it was made and before its effects are carried out.
    pub fn on_step(&mut self, at: BootTime, input: &Input, effects: &[Effect], node: &Node) {
        let entry = Entry::Step {
            at,
            input: *input,
            digest: entry::digest_of(effects),
        };
        self.ring.push(&entry, node);
        let newest = effects.iter().rev().find_map(|effect| trigger(at, effect));
        if let Some(trigger) = newest {
            self.trigger = Some(trigger);
            self.is_first_dump_pending = true;
        }
    }

    /// Records an event that the core does not see.
    pub fn on_mark(&mut self, at: BootTime, mark: Mark, node: &Node) {
        self.ring.push(&Entry::Mark { at, mark }, node);
    }

    /// When [`Recorder::take_due_dump`] has something to give.
    pub fn next_deadline(&self) -> BootTime {
        self.trigger.map_or(BootTime::FAR_FUTURE, |trigger| {
            trigger.at.after(FOLLOW_UP_DELAY)
        })
    }

    /// The dump that a role change makes due, if any. Call it after the effects of a step are carried out.
    pub fn take_due_dump(&mut self, now: BootTime) -> Option<RingDump> {
        let trigger = self.trigger?;
        let is_over = now >= trigger.at.after(FOLLOW_UP_DELAY);
        let is_first = std::mem::take(&mut self.is_first_dump_pending) && self.can_dump(now);
        if is_over {
            self.trigger = None;
        }
        (is_over || is_first).then(|| self.dump(now, trigger))
    }

    /// A dump on request; `None`: too soon after the last.
    pub fn dump_on_request(&mut self, now: BootTime) -> Option<RingDump> {
        let trigger = Trigger {
            kind: TriggerKind::Requested,
            at: now,
            epoch: 0,
        };
        self.can_dump(now).then(|| self.dump(now, trigger))
    }

    fn dump(&mut self, now: BootTime, trigger: Trigger) -> RingDump {
        self.dumped_at = Some(now);
        RingDump {
            trigger,
            taken_at: now,
            entries: self.ring.to_vec(),
        }
    }

    fn can_dump(&self, now: BootTime) -> bool {
        self.dumped_at
            .is_none_or(|dumped_at| now.since(dumped_at) >= MIN_DUMP_INTERVAL)
    }
}

fn trigger(at: BootTime, effect: &Effect) -> Option<Trigger> {
    let Effect::Notice(notice) = effect else {
        return None;
    };
    let (kind, epoch) = match notice {
        Notice::Promoted { epoch, .. } => (TriggerKind::Promoted, epoch),
        Notice::Demoted { epoch, .. } => (TriggerKind::Demoted, epoch),
        Notice::RestartedInPlace { epoch, .. } => (TriggerKind::Restarted, epoch),
        Notice::SuspensionEnded {
            epoch,
            end: SuspensionEnd::Resumed,
            ..
        } => (TriggerKind::Resumed, epoch),
        Notice::EpochRaised { .. }
        | Notice::Suspended { .. }
        | Notice::SuspensionEnded { .. }
        | Notice::Resumed { .. }
        | Notice::SwitchoverRefused { .. }
        | Notice::SeatsChanged
        | Notice::ForceEnded { .. }
        | Notice::Left => return None,
    };
    Some(Trigger {
        kind,
        at,
        epoch: epoch.0,
    })
}

/// Identifies this build's checkpoint layout, by the digest of a sample node that is bidding.
pub fn layout() -> u32 {
    let seats = Seats {
        count: 3,
        occupants: [Some(Occupant(1)); pbx_core::MAX_NODES],
        requested: [false; pbx_core::MAX_NODES],
    };
    let settings = Settings {
        seat: Seat(0),
        occupant: Occupant(1),
        nodes: 3,
        timing: Timing::default(),
        traffic_needs_api: false,
        preferred_seat: None,
        on_quorum_loss: pbx_core::OnQuorumLoss::Demote,
        fixed_seats: Some(seats),
    };
    let start = Start {
        now: BootTime(1),
        incarnation: Incarnation(1),
        record: None,
        guard: FoundAtStart::Nothing,
    };
    let mut effects = Vec::new();
    let mut node = Node::new(settings, start, &mut effects);
    let condition = Condition {
        is_ready: true,
        is_api_reachable: true,
        rank: 0,
        is_held_back: false,
    };
    for input in [Input::Condition(condition), Input::Tick] {
        let now = node.next_deadline().after(settings.timing.quarantine());
        node.step(now, input, &mut effects);
    }
    entry::digest_of_node(&node)
}
