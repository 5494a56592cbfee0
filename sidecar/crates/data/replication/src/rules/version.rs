//! Version vectors: of one item, and of a whole index.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// One change. A node draws a random timeline at each start and promotion, so no number is used twice, whatever happens to epochs and disks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    pub timeline: u64,
    pub number: u64,
}

/// An item's last change in each timeline that changed it, the newest last. Empty: the item has no version.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Version(Box<[Change]>);

impl Version {
    pub fn latest(&self) -> Option<Change> {
        self.0.last().copied()
    }

    /// The version that `change` makes of this one. Beyond `max_timelines` it leaves out the oldest that `position` has: who has taken in `change` has
    /// taken in those too.
    pub fn followed_by(&self, change: Change, position: &Position, max_timelines: usize) -> Self {
        let others = self.0.iter().filter(|own| own.timeline != change.timeline);
        let excess = (others.clone().count() + 1).saturating_sub(max_timelines);
        let needed = others
            .enumerate()
            .filter(|(at, own)| *at >= excess || !position.has(**own));
        Self(needed.map(|(_, own)| *own).chain([change]).collect())
    }

    /// Whether this version is `other`, or was made from it.
    pub fn descends_from(&self, other: &Self) -> bool {
        other.latest().is_some_and(|latest| {
            let mut changes = self.0.iter();
            changes.any(|own| own.timeline == latest.timeline && own.number >= latest.number)
        })
    }
}

/// How far each timeline has been taken in, without gaps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position(BTreeMap<u64, u64>);

impl Position {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn number(&self, timeline: u64) -> u64 {
        self.0.get(&timeline).copied().unwrap_or_default()
    }

    fn has(&self, change: Change) -> bool {
        self.number(change.timeline) >= change.number
    }

    /// Whether the change that made this version has been taken in.
    pub fn covers(&self, version: &Version) -> bool {
        version.latest().is_some_and(|change| self.has(change))
    }

    /// Whether it also covers those that the version was made from. A node can change an item of a listing that it never finishes.
    pub fn covers_ancestors(&self, version: &Version) -> bool {
        version.0.iter().all(|change| self.has(*change))
    }

    /// Whether `other` is further in the timeline that made this version.
    pub fn is_behind_in_timeline(&self, other: &Self, version: &Version) -> bool {
        let timeline = version.latest().map(|change| change.timeline);
        timeline.is_some_and(|timeline| self.number(timeline) < other.number(timeline))
    }

    /// Whether `other` has no change that this position lacks.
    pub fn includes(&self, other: &Self) -> bool {
        let mut timelines = other.0.iter();
        timelines.all(|(timeline, number)| self.number(*timeline) >= *number)
    }

    pub fn add(&mut self, change: Change) {
        let number = self.0.entry(change.timeline).or_default();
        *number = change.number.max(*number);
    }

    pub fn merge(&mut self, other: &Self) {
        for (&timeline, &number) in &other.0 {
            self.add(Change { timeline, number });
        }
    }

    /// Makes the next change of a timeline.
    pub fn advance(&mut self, timeline: u64) -> Change {
        let number = self.number(timeline) + 1;
        self.0.insert(timeline, number);
        Change { timeline, number }
    }
}
