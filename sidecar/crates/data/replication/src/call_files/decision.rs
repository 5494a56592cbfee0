//! What happens next to one call file. Pure.
//!
//! Two rules make each attempt ring at most once. The active lets Asterisk have a copied file only with a note, and only once the standbys have confirmed that or
//! [`NOTE_TIMEOUT`] is over. A successor places no copy that has a note, or whose note it may have missed. While an attempt rings after which the file asks for
//! another, the copy is that of the next attempt, and has no note.

use std::time::{Duration, SystemTime};

use super::flush;
use super::state::{Attempt, CallFile, Copy, Original, Stage, State, whole_second};

/// A copy gets its note this long before the file is due.
const NOTE_LEAD: Duration = Duration::from_millis(1400);
/// A file whose note is not confirmed leaves `outgoing` this long before it is due.
const HOLD_LEAD: Duration = Duration::from_millis(600);
/// From the first before a file's second to the second after it, Asterisk may look for a held file. It then removes that name, also if the file has just
/// come back (`scan_service` in `pbx/pbx_spool.c`).
const NO_RELEASE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(1100));
/// The stream to a dead standby ends sooner.
const NOTE_TIMEOUT: Duration = Duration::from_secs(10);
/// Between the nodes' wall clocks.
const CLOCK_SKEW: Duration = Duration::from_secs(2);
/// A planned move ends within this time of its flush.
pub const MOVE_TIMEOUT: Duration = Duration::from_secs(10);
/// No file waits for planned moves longer: one flush, and the rest of its move.
const MAX_MOVE_DELAY: Duration = flush::MAX_TIME.saturating_add(MOVE_TIMEOUT);
/// During a planned move files are held this much earlier, so that a round can wait for the index, and then copy for a second.
const MOVE_MARGIN: Duration = Duration::from_secs(3);
/// After a power cut the other nodes may start this much later.
const PEER_TIMEOUT: Duration = Duration::from_mins(1);
/// The same job may have written a standby's file on the active too, whose copy comes within this time.
const COPY_TIMEOUT: Duration = Duration::from_secs(5);
/// A wake-up call is of no use much later.
const MAX_OVERDUE: Duration = Duration::from_mins(10);

/// What this node is to call files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It is active, and its Asterisk does not look at `outgoing` yet.
    Starting,
    Serving,
    /// It serves, and the role is about to move. A file that is not due yet is the successor's to place.
    Moving,
    /// The role is unclear or has just gone, or Asterisk is suspended or restarts. That Asterisk may look at `outgoing` at any moment.
    Paused,
    /// Another node has been active for some time.
    Standby,
}

/// What holds for all files of a round.
#[derive(Clone, Copy, Debug)]
pub struct Context {
    pub phase: Phase,
    /// Since when this node has had its role.
    pub role_since: SystemTime,
    /// A change of a copy would be replicated: this node is active, or the Asterisk that served here still runs.
    pub is_writing: bool,
    /// The index has the changes of all nodes that may have placed files.
    pub has_heard_all: bool,
    /// The former active could not write, so it may have placed files without a note.
    pub may_lack_notes: bool,
    /// How much earlier the steps must begin, since there are many files.
    pub margin: Duration,
}

/// Why a file is not placed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    InDoubt,
    Overdue,
    OfStandby,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Makes the copy of the original, without a note.
    Replicate,
    /// Makes a held original of the copy.
    Install,
    /// Records that original and copy belong together.
    Pair,
    Note,
    /// Takes the original out of Asterisk's sight.
    Hold,
    /// Puts it back.
    Release,
    /// Removes the copy of an original that was placed or cancelled.
    Finish,
    /// Removes the original, and leaves the copy to the active.
    Forget,
    /// Sets the original aside, or else the copy.
    SetAside(Reason),
}

/// How soon Asterisk takes an original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    Later,
    /// It is time for the note.
    Soon,
    /// It is too late to wait for the standbys.
    Imminent,
    /// Asterisk may have it, unless it is held.
    Past,
}

impl Context {
    pub fn next_step(&self, file: &CallFile, now: SystemTime) -> Option<Step> {
        match self.phase {
            Phase::Starting => self.before_start(file, file.original?, now),
            Phase::Serving | Phase::Moving => self.on_active(file, now),
            Phase::Paused => self.while_paused(file, now),
            Phase::Standby => self.on_standby(file, now),
        }
    }

    /// When time alone may bring the next step.
    pub fn next_at(&self, file: &CallFile, now: SystemTime) -> Option<SystemTime> {
        let mut times = self.note_and_hold_at(file.original?).into_iter();
        times.find(|at| now < *at)
    }

    /// Whether a move at this moment would lose the call, or undo its cancellation.
    pub fn delays_move(&self, file: &CallFile, now: SystemTime) -> bool {
        let Some(original) = file.original else {
            return file.paired.is_some() && !file.is_noted();
        };
        let is_copied = matches!(file.state(), State::Present(_, Stage::Copied));
        self.phase == Phase::Moving
            && !is_copied
            && original.attempt != Attempt::Begun
            && now < original.due_at + MAX_MOVE_DELAY
    }

    fn note_and_hold_at(&self, original: Original) -> [SystemTime; 2] {
        let margin = match self.phase {
            Phase::Moving => self.margin + MOVE_MARGIN,
            _ => self.margin,
        };
        [NOTE_LEAD + 2 * margin, HOLD_LEAD + margin].map(|lead| original.due_at - lead)
    }

    fn due(&self, original: Original, now: SystemTime) -> Due {
        let [note_at, hold_at] = self.note_and_hold_at(original);
        if original.is_begun() || now >= original.due_at {
            Due::Past
        } else if now >= hold_at {
            Due::Imminent
        } else if now >= note_at {
            Due::Soon
        } else {
            Due::Later
        }
    }

    fn replicate(&self, file: &CallFile) -> Option<Step> {
        (self.is_writing && file.is_indexed).then_some(Step::Replicate)
    }

    fn hold_if_imminent(&self, file: &CallFile, now: SystemTime) -> Option<Step> {
        let original = file.original.filter(|it| !it.is_held)?;
        (self.due(original, now) == Due::Imminent).then_some(Step::Hold)
    }

    fn before_start(&self, file: &CallFile, original: Original, now: SystemTime) -> Option<Step> {
        // `mv` keeps the time of a file that is to be placed at once.
        let due_at = match file.paired {
            Some(_) => original.version,
            None => original.version.max(original.changed_at),
        };
        let due = self.due(original, now);
        if original.is_begun() && matches!(file.state(), State::Present(_, Stage::Copied)) {
            Some(Step::Forget)
        } else if original.is_begun() || file.is_noted() && !original.is_held && due == Due::Past {
            Some(Step::SetAside(Reason::InDoubt))
        } else if now > due_at + MAX_OVERDUE {
            Some(Step::SetAside(Reason::Overdue))
        } else {
            let is_replicated = file.paired.is_some() || file.copy.is_some();
            (is_replicated && !original.is_held && due != Due::Later).then_some(Step::Hold)
        }
    }

    fn on_active(&self, file: &CallFile, now: SystemTime) -> Option<Step> {
        match file.state() {
            State::Received(copy) => self.received(copy, now),
            State::Removed => Some(Step::Finish),
            State::Superseded if file.original.is_some() => Some(Step::SetAside(Reason::InDoubt)),
            State::Superseded => Some(Step::Forget),
            State::Unpaired => self.hold_if_imminent(file, now).or(Some(Step::Pair)),
            State::Unknown => self.hold_if_imminent(file, now),
            State::Present(original, stage) if original.is_held => {
                self.held(file, original, stage, now)
            }
            State::Present(original, stage) if original.attempt == Attempt::Ringing => {
                self.replicate(file).filter(|_| stage != Stage::Copied)
            }
            State::Present(original, stage) => {
                self.in_outgoing(file, stage, self.due(original, now))
            }
        }
    }

    fn received(&self, copy: Copy, now: SystemTime) -> Option<Step> {
        let in_doubt_after =
            |wait| (now >= self.role_since + wait).then_some(Step::SetAside(Reason::InDoubt));
        let note_timed_out_at = whole_second(copy.version) + NOTE_TIMEOUT;
        if copy.is_noted {
            // The former active may yet take the note back, or say that the call is over.
            in_doubt_after(MOVE_TIMEOUT)
        } else if now > copy.version + MAX_OVERDUE {
            Some(Step::SetAside(Reason::Overdue))
        } else if self.may_lack_notes && whole_second(copy.version) <= self.role_since {
            Some(Step::SetAside(Reason::InDoubt))
        } else if note_timed_out_at < self.role_since + CLOCK_SKEW && !self.has_heard_all {
            in_doubt_after(PEER_TIMEOUT)
        } else {
            Some(Step::Install)
        }
    }

    fn in_outgoing(&self, file: &CallFile, stage: Stage, due: Due) -> Option<Step> {
        let is_moving = self.phase == Phase::Moving;
        match (stage, due) {
            (_, Due::Past) => file.lacks_note().then_some(Step::Note),
            (Stage::Uncopied, Due::Later) => self.replicate(file),
            (Stage::Copied | Stage::Noted(_), Due::Imminent) => Some(Step::Hold),
            (Stage::Copied, Due::Soon) => (!is_moving).then_some(Step::Note),
            (Stage::Copied, Due::Later) => None,
            (Stage::Noted(_) | Stage::Confirmed, _) => is_moving.then_some(Step::Hold),
            // A file that is about due when it comes is Asterisk's at once, and no other node ever has it.
            (Stage::Uncopied, _) => (is_moving || file.lacks_note()).then_some(Step::Hold),
        }
    }

    fn held(
        &self,
        file: &CallFile,
        original: Original,
        stage: Stage,
        now: SystemTime,
    ) -> Option<Step> {
        let is_for_successor =
            self.phase == Phase::Moving && now < original.due_at + MAX_MOVE_DELAY;
        match stage {
            _ if now > original.version + MAX_OVERDUE => Some(Step::SetAside(Reason::Overdue)),
            Stage::Copied if self.due(original, now) == Due::Later => Some(Step::Release),
            Stage::Copied => (!is_for_successor).then_some(Step::Note),
            Stage::Uncopied if is_for_successor || file.lacks_note() => self.replicate(file),
            // Asterisk has not seen a held file, so its note can be taken back.
            Stage::Noted(_) | Stage::Confirmed if is_for_successor => Some(Step::Replicate),
            Stage::Noted(since) if now < since.max(original.due_at) + NOTE_TIMEOUT => None,
            Stage::Uncopied | Stage::Noted(_) | Stage::Confirmed => {
                let looked_for = original.due_at - NO_RELEASE.0..original.due_at + NO_RELEASE.1;
                (!looked_for.contains(&now)).then_some(Step::Release)
            }
        }
    }

    fn while_paused(&self, file: &CallFile, now: SystemTime) -> Option<Step> {
        self.hold_if_imminent(file, now).or(match file.state() {
            // With a note it may be a call that the move has cut, which the successor reports.
            State::Removed if self.is_writing && !file.is_noted() => Some(Step::Finish),
            // The copy has counted that attempt while it rang.
            State::Present(original, _)
                if original.attempt == Attempt::Failed && file.lacks_note() =>
            {
                None
            }
            State::Present(original, Stage::Uncopied)
                if original.is_held || self.due(original, now) == Due::Later =>
            {
                self.replicate(file)
            }
            _ => None,
        })
    }

    fn on_standby(&self, file: &CallFile, now: SystemTime) -> Option<Step> {
        let Some(original) = file.original else {
            return file.paired.map(|_| Step::Forget);
        };
        // Asterisk would make the file again, to append its result.
        if original.is_begun() && self.is_writing {
            return None;
        }
        let is_reported =
            file.paired.is_some() && (original.attempt != Attempt::None || file.is_noted());
        if is_reported || !matches!(file.state(), State::Present(_, Stage::Uncopied)) {
            Some(Step::Forget)
        } else if original.is_begun() {
            Some(Step::SetAside(Reason::InDoubt))
        } else if self.is_writing && (original.is_held || now < original.due_at) {
            self.while_paused(file, now)
        } else {
            (now >= original.changed_at + COPY_TIMEOUT).then_some(Step::SetAside(Reason::OfStandby))
        }
    }
}
