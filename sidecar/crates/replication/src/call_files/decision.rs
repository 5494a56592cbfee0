//! What happens next to one call file. Pure.

use std::time::{Duration, SystemTime};

/// A file leaves `outgoing` this long before it is due.
pub const HOLD_LEAD: Duration = Duration::from_millis(1500);
/// The stream to a dead standby ends sooner.
const NOTE_TIMEOUT: Duration = Duration::from_secs(10);
/// A planned move ends within this time of its sync, and no file waits for one longer.
pub const MOVE_TIMEOUT: Duration = Duration::from_secs(10);
/// A wake-up call is of no use much later.
const MAX_OVERDUE: Duration = Duration::from_mins(10);

/// What this node is to call files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It is active, and its Asterisk does not look at `outgoing` yet.
    Starting,
    Serving,
    /// Another node is active. With `is_writing`, the Asterisk that served here still runs.
    Standby {
        is_writing: bool,
    },
}

/// The file that Asterisk is to place.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Original {
    /// It lies where Asterisk does not see it.
    pub is_held: bool,
    /// Its time. The fraction of a second stands for its text.
    pub modified: SystemTime,
    /// When it was last moved or changed.
    pub changed: SystemTime,
    /// When Asterisk would first take it: the whole second of `modified`, or earlier for a retry.
    pub taken_at: SystemTime,
    /// An attempt has begun, and not ended.
    pub is_begun: bool,
}

/// Its copy in the replicated folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copy {
    pub modified: SystemTime,
    /// Since when it says that an Asterisk may have got the file.
    pub noted_at: Option<SystemTime>,
}

/// All that is known of one name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallFile {
    pub original: Option<Original>,
    pub copy: Option<Copy>,
    /// The time of the copy that this node has made of its original, or its original of.
    pub own: Option<SystemTime>,
    /// The index agrees with the disk about the copy, and a change of it would count.
    pub is_indexed: bool,
    /// Every connected standby has heard of the copy as it is.
    pub is_known: bool,
    /// The role is about to move. A file that is not noted by then is the successor's to place, and one that is would be in doubt.
    pub is_move_pending: bool,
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
    /// Makes the copy of the original.
    Replicate,
    /// Makes a held original of the copy.
    Install,
    Hold,
    Note,
    /// Gives the original to Asterisk.
    Release,
    /// Removes the copy of an original that was placed or cancelled.
    Finish,
    /// Removes the original, and leaves the copy to the active.
    Forget,
    /// Sets the original aside, or else the copy.
    SetAside(Reason),
}

/// Asterisk compares whole seconds.
pub fn whole_second(time: SystemTime) -> SystemTime {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    SystemTime::UNIX_EPOCH + Duration::from_secs(since.unwrap_or_default().as_secs())
}

impl Original {
    fn is_waiting(&self, now: SystemTime) -> bool {
        !self.is_begun && now + HOLD_LEAD < self.taken_at
    }
}

impl CallFile {
    pub fn next_step(&self, phase: Phase, now: SystemTime) -> Option<Step> {
        match (phase, self.original) {
            (Phase::Starting, original) => self.before_start(original?, now),
            (Phase::Serving, None) => self.without_original(now),
            (Phase::Serving, Some(original)) if original.is_held => self.held(original, now),
            (Phase::Serving, Some(original)) => self.in_outgoing(original, now),
            (Phase::Standby { .. }, None) => self.own.map(|_| Step::Forget),
            (Phase::Standby { is_writing }, Some(original)) => {
                self.on_standby(original, is_writing, now)
            }
        }
    }

    /// When the active must look at it again, at the latest.
    pub fn next_at(&self) -> Option<SystemTime> {
        let original = self.original.filter(|_| self.own.is_some())?;
        let is_waiting = !original.is_begun && !self.is_noted();
        if original.is_held {
            Some(whole_second(original.modified))
        } else {
            is_waiting.then(|| original.taken_at - HOLD_LEAD)
        }
    }

    fn is_noted(&self) -> bool {
        self.copy.is_some_and(|copy| copy.noted_at.is_some())
    }

    /// Whether another node has removed or replaced the copy that this one made.
    fn is_superseded(&self) -> bool {
        self.is_indexed && self.own.is_some() && self.own != self.copy.map(|it| it.modified)
    }

    fn before_start(&self, original: Original, now: SystemTime) -> Option<Step> {
        // `mv` keeps the time of a file that is to be placed at once.
        let due_at = match self.own {
            Some(_) => original.modified,
            None => original.modified.max(original.changed),
        };
        let was_released = self.is_noted() && !original.is_held && !original.is_waiting(now);
        if original.is_begun || was_released {
            Some(Step::SetAside(Reason::InDoubt))
        } else if now > due_at + MAX_OVERDUE {
            Some(Step::SetAside(Reason::Overdue))
        } else {
            let is_due = self.own.is_some() && !original.is_held && !original.is_waiting(now);
            is_due.then_some(Step::Hold)
        }
    }

    fn without_original(&self, now: SystemTime) -> Option<Step> {
        if self.is_superseded() {
            return Some(Step::Forget);
        }
        let copy = self.copy.filter(|_| self.is_indexed)?;
        Some(if self.own.is_some() {
            Step::Finish
        } else if self.is_noted() {
            Step::SetAside(Reason::InDoubt)
        } else if now > copy.modified + MAX_OVERDUE {
            Step::SetAside(Reason::Overdue)
        } else {
            Step::Install
        })
    }

    fn held(&self, original: Original, now: SystemTime) -> Option<Step> {
        if self.is_superseded() {
            return Some(Step::SetAside(Reason::InDoubt));
        }
        if now < whole_second(original.modified) {
            return original.is_waiting(now).then_some(Step::Release);
        }
        if self.is_move_pending && self.copy.is_some() && now < original.modified + MOVE_TIMEOUT {
            // Asterisk has not seen a held file, so its note can be taken back.
            return self.is_noted().then_some(Step::Replicate);
        }
        match self.copy.map(|copy| copy.noted_at) {
            Some(None) => Some(Step::Note),
            Some(Some(at)) if !(self.is_indexed && self.is_known) && now < at + NOTE_TIMEOUT => {
                None
            }
            _ => Some(Step::Release),
        }
    }

    fn in_outgoing(&self, original: Original, now: SystemTime) -> Option<Step> {
        let is_unchanged = self.own == Some(original.modified);
        if is_unchanged && self.is_superseded() {
            return Some(Step::SetAside(Reason::InDoubt));
        }
        if original.is_waiting(now) {
            return (!is_unchanged && self.is_indexed).then_some(Step::Replicate);
        }
        // A file that is due when it comes is Asterisk's at once, and no other node ever has it.
        self.own.and(self.copy).filter(|_| !self.is_noted())?;
        Some(if original.is_begun || now >= original.taken_at {
            Step::Note
        } else {
            Step::Hold
        })
    }

    fn on_standby(&self, original: Original, is_writing: bool, now: SystemTime) -> Option<Step> {
        // Asterisk would make the file again, to append its result.
        if original.is_begun && is_writing {
            return None;
        }
        let copied = [self.own, self.copy.map(|copy| copy.modified)];
        let is_reported = self.own.is_some() && (original.is_begun || self.is_noted());
        if is_reported || copied.contains(&Some(original.modified)) {
            Some(Step::Forget)
        } else if original.is_begun {
            Some(Step::SetAside(Reason::InDoubt))
        } else if is_writing && original.is_waiting(now) {
            self.is_indexed.then_some(Step::Replicate)
        } else {
            // The same job may be running on the active, whose copy is then on its way.
            (now >= original.changed + NOTE_TIMEOUT / 2)
                .then_some(Step::SetAside(Reason::OfStandby))
        }
    }
}

/// Whether the text of a call file shows an attempt that has not ended, and otherwise when Asterisk retries, if that is before the file's time.
///
/// `scan_service` in `pbx/pbx_spool.c` queues a file for the time that it writes behind `StartRetry`, whenever the attempt ends.
pub fn attempts(text: &str) -> (bool, Option<SystemTime>) {
    let (mut is_begun, mut retry_at) = (false, None);
    for (name, value) in text.lines().filter_map(|line| line.split_once(':')) {
        let time = value.rsplit_once('(').and_then(|(_, rest)| {
            let seconds = rest.trim_end().strip_suffix(')')?.parse::<u32>().ok()?;
            Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.into()))
        });
        match name {
            "StartRetry" => (is_begun, retry_at) = (true, time),
            "EndRetry" | "AbortRetry" => {
                (is_begun, retry_at) = (false, retry_at.filter(|at| Some(*at) > time));
            }
            _ => {}
        }
    }
    (is_begun, retry_at)
}
