//! What a node knows of one call file, and the state that follows from it. Pure.
//!
//! The *original* is the file that Asterisk is to place. Its *copy* is replicated. A *note* on the copy says that Asterisk may have got the original.
//!
//! ```text
//!  written ──► Uncopied ──► Copied ──► Noted ──► Confirmed ──► Asterisk takes it ──► Removed
//!                            ▲  └───────────────── cancelled ──────────────────────────▲
//!  on a successor: Received ─┘
//! ```

use std::time::{Duration, SystemTime};

/// The time for which a file is ordered. The fraction of a second stands for its text, so two files of one version are the same.
pub type Version = SystemTime;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Original {
    pub version: Version,
    /// It lies where Asterisk does not see it.
    pub is_held: bool,
    /// When it was last moved or changed.
    pub changed_at: SystemTime,
    /// When Asterisk takes it: the whole second of its version, or earlier for a retry.
    pub due_at: SystemTime,
    pub attempt: Attempt,
}

/// The last attempt to place an original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Attempt {
    None,
    /// It may have been answered, or is the last one.
    Begun,
    /// Nobody has answered, and the file asks for another attempt. Its copy counts this one as failed.
    Ringing,
    Failed,
}

impl Original {
    pub fn is_begun(self) -> bool {
        matches!(self.attempt, Attempt::Begun | Attempt::Ringing)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Copy {
    pub version: Version,
    pub is_noted: bool,
    /// When it came to this disk, or got its note.
    pub changed_at: SystemTime,
}

/// All that is known of one name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallFile {
    pub original: Option<Original>,
    pub copy: Option<Copy>,
    /// The last version of which this node has had both original and copy. It tells a cancelled call from one that another node has ordered.
    pub paired: Option<Version>,
    /// The index agrees with the disk about the copy.
    pub is_indexed: bool,
    /// Every connected standby has heard of the copy as it is.
    pub is_confirmed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// There is only a copy, from another node.
    Received(Copy),
    /// The original was placed or cancelled.
    Removed,
    /// Another node has removed or replaced the copy.
    Superseded,
    /// Original and copy are the same, and this node has not recorded that yet.
    Unpaired,
    Present(Original, Stage),
    /// Only the index can tell.
    Unknown,
}

/// What the standbys know of an original.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It is new or changed. Asterisk changes it at each attempt.
    Uncopied,
    Copied,
    /// Since then.
    Noted(SystemTime),
    Confirmed,
}

impl CallFile {
    pub fn state(&self) -> State {
        let copied = self.copy.map(|copy| copy.version);
        let is_superseded = self.is_indexed && self.paired.is_some() && self.paired != copied;
        let Some(original) = self.original else {
            return match self.copy.filter(|_| self.is_indexed) {
                _ if is_superseded => State::Superseded,
                Some(_) if self.paired.is_some() => State::Removed,
                Some(copy) => State::Received(copy),
                None => State::Unknown,
            };
        };
        let is_paired = self.paired == Some(original.version);
        let stage = match self.copy.filter(|copy| copy.version == original.version) {
            None if is_paired && is_superseded => return State::Superseded,
            None if is_paired => return State::Unknown,
            None => Stage::Uncopied,
            Some(_) if !is_paired => return State::Unpaired,
            Some(copy) if !copy.is_noted => Stage::Copied,
            Some(_) if self.is_confirmed => Stage::Confirmed,
            Some(copy) => Stage::Noted(copy.changed_at),
        };
        State::Present(original, stage)
    }

    pub fn is_noted(&self) -> bool {
        self.copy.is_some_and(|copy| copy.is_noted)
    }

    /// Whether a successor would place this node's copy, be it of an earlier version.
    pub fn lacks_note(&self) -> bool {
        self.paired.is_some() && self.copy.is_some_and(|copy| !copy.is_noted)
    }
}

/// Asterisk compares whole seconds.
pub fn whole_second(time: SystemTime) -> SystemTime {
    let since = time.duration_since(SystemTime::UNIX_EPOCH);
    SystemTime::UNIX_EPOCH + Duration::from_secs(since.unwrap_or_default().as_secs())
}
