//! What really happened: every write, every version and what it was made from. The nodes never read it.

use std::collections::BTreeSet;
use std::ops::{BitAnd, BitOr, BitOrAssign};

use super::content::{Content, ITEMS, Indexed, key};
use super::disk::IndexFile;
use crate::rules::Position;
use crate::rules::item::Item;
use crate::rules::version::Version;

/// Numbers of writes, or of one item's versions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Set(u128);

impl Set {
    pub const CAPACITY: usize = 128;

    pub fn has(self, number: usize) -> bool {
        self.0 >> number & 1 == 1
    }

    pub fn add(&mut self, number: usize) {
        assert!(number < Self::CAPACITY, "the history is too long");
        self.0 |= 1 << number;
    }

    pub fn without(self, other: Self) -> Self {
        Self(self.0 & !other.0)
    }

    pub fn remove(&mut self, number: usize) {
        self.0 &= !(1 << number);
    }
}

impl FromIterator<usize> for Set {
    fn from_iter<I: IntoIterator<Item = usize>>(numbers: I) -> Self {
        let mut set = Self::default();
        numbers.into_iter().for_each(|number| set.add(number));
        set
    }
}

impl BitOr for Set {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

impl BitAnd for Set {
    type Output = Self;

    fn bitand(self, other: Self) -> Self {
        Self(self.0 & other.0)
    }
}

impl BitOrAssign for Set {
    fn bitor_assign(&mut self, other: Self) {
        self.0 |= other.0;
    }
}

/// What the [module](super) promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    NothingLost,
    NothingReturns,
    WritesTakeEffect,
    OnlyWritesTravel,
    NodesEndEqual,
    ExchangeEnds,
    ClaimsAreTrue,
    MovesKeepCopies,
}

/// Why a promise does not apply. The [module](super) gives the reasons.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exemption {
    DisksGone,
    ReplacedBeforeStored,
    MessageDeleted,
    LoserOfPrunedDeletion,
    WrittenOnRollback,
    NeverCommitted,
    IndexesGone,
    ConflictLost,
    AncestorForgotten,
    MoveAfterPruning,
    MessageRestored,
    NoVersions,
    IndexRestored,
    FoundUnwatched,
    GivenUp,
    OnlyOnStandby,
    ContentUnavailable,
    NameReused,
}

impl Exemption {
    /// In how many of 10,000 histories it may apply: about a third more than were counted, and twice as many of the rare ones. A faulty rule can hide behind
    /// an exemption, and then shows only here.
    fn limit(self) -> u64 {
        match self {
            Self::NameReused => 1,
            Self::DisksGone => 4200,
            Self::ContentUnavailable => 1900,
            Self::ReplacedBeforeStored | Self::IndexesGone => 800,
            Self::NeverCommitted => 600,
            Self::MessageDeleted | Self::NoVersions | Self::OnlyOnStandby => 250,
            Self::MessageRestored | Self::GivenUp => 120,
            Self::WrittenOnRollback => 60,
            Self::MoveAfterPruning | Self::IndexRestored => 35,
            Self::LoserOfPrunedDeletion
            | Self::ConflictLost
            | Self::AncestorForgotten
            | Self::FoundUnwatched => 6,
        }
    }

    /// The limit for so many histories, plus three standard deviations for chance.
    pub fn limit_in(self, histories: u64) -> u64 {
        let expected = (self.limit() * histories).div_ceil(10_000);
        expected + 3 * expected.isqrt()
    }
}

/// A write or deletion by Asterisk, or a stray value that damage left.
#[derive(Debug)]
pub struct Write {
    pub item: usize,
    pub is_by_asterisk: bool,
    /// The item did not exist on that disk, now or at the last commit.
    pub creates: bool,
    /// The sidecar that had scanned the data since its promotion.
    pub watched_by: Option<u64>,
}

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug)]
pub struct Made {
    pub version: Version,
    /// `None`: a deletion.
    pub content: Option<Content>,
    /// The write that it is the first version of, or why it has none.
    pub source: Result<usize, Exemption>,
    /// The versions that it was made from.
    pub ancestors: Set,
    /// Those, and all that its node's position covered.
    pub known: Set,
    pub is_committed: bool,
    /// An index that exists at the end of the faults has taken it in.
    pub survives: bool,
    pub is_pruned: bool,
}

#[derive(Debug, Default)]
pub struct Ledger {
    pub writes: Vec<Write>,
    pub versions: [Vec<Made>; ITEMS],
    pub flushed: Set,
    /// Writes that Asterisk replaced on a disk that was then flushed.
    pub overwritten: Set,
    /// Writes that have a committed version.
    pub committed: Set,
    /// Writes that a scan took for part of a restored snapshot.
    pub rolled_back: Set,
    pub violations: Vec<(Promise, String)>,
    pub exemptions: BTreeSet<Exemption>,
    /// The history in words, if it is wanted.
    pub trace: Option<Vec<String>>,
}

impl Ledger {
    pub fn note(&mut self, line: impl FnOnce() -> String) {
        if let Some(trace) = &mut self.trace {
            trace.push(line());
        }
    }

    pub fn fail(&mut self, promise: Promise, what: String) {
        self.note(|| format!("VIOLATION of {promise:?}: {what}"));
        self.violations.push((promise, what));
    }

    /// A promise is not kept: that is a violation unless there is an exemption.
    pub fn excuse(
        &mut self,
        exemption: Option<Exemption>,
        promise: Promise,
        what: impl FnOnce() -> String,
    ) {
        match exemption {
            Some(exemption) => drop(self.exemptions.insert(exemption)),
            None => self.fail(promise, what()),
        }
    }

    /// The number of an item's version.
    pub fn find(&self, item: usize, version: &Version) -> Option<usize> {
        let latest = version.latest()?;
        let mut versions = self.versions[item].iter();
        versions.rposition(|made| made.version.latest() == Some(latest))
    }

    /// Records a new version, which replaced `parent` in an index at `position`.
    pub fn add_version<const IS_INLINE: bool>(
        &mut self,
        item: usize,
        new: &Item<Indexed<IS_INLINE>>,
        parent: Option<usize>,
        position: &Position,
        source: Result<usize, Exemption>,
    ) {
        let versions = &mut self.versions[item];
        let covered = (0..versions.len()).filter(|at| position.covers(&versions[*at].version));
        let covered: Set = covered.collect();
        // Without an entry, all that the position covers was deleted.
        let ancestors = parent.map_or(covered, |at| versions[at].ancestors | Set::from_iter([at]));
        versions.push(Made {
            version: new.version.clone(),
            content: new.live_value().map(|value| value.0),
            source,
            ancestors,
            known: ancestors | covered,
            is_committed: false,
            survives: false,
            is_pruned: false,
        });
    }

    pub fn on_committed<const IS_INLINE: bool>(&mut self, index: &IndexFile<IS_INLINE>) {
        for (item, versions) in self.versions.iter_mut().enumerate() {
            let entry = index.entries.get(&key(item));
            for made in versions {
                let is_in_entry =
                    entry.is_some_and(|entry| entry.item.version.descends_from(&made.version));
                if !made.survives && (index.header.position.covers(&made.version) || is_in_entry) {
                    (made.is_committed, made.survives) = (true, true);
                    self.committed |= made.source.into_iter().collect();
                }
                made.is_pruned |= made.content.is_none()
                    && index.header.pruned.covers(&made.version)
                    && !is_in_entry;
            }
        }
    }

    /// An item's committed versions, with their numbers.
    pub fn committed(&self, item: usize) -> impl Iterator<Item = (usize, &Made)> {
        let versions = self.versions[item].iter().enumerate();
        versions.filter(|(_, made)| made.is_committed)
    }

    /// Whether another version was made apart from this one: neither from it, nor before it.
    pub fn has_rival(&self, item: usize, at: usize) -> bool {
        let ancestors = self.versions[item][at].ancestors;
        let mut others = self.committed(item).filter(|(other, _)| *other != at);
        others.any(|(other, made)| !ancestors.has(other) && !made.ancestors.has(at))
    }

    /// Why a version, or a later one that stood for it, may have given way to one that it was made from.
    pub fn why_undone(&self, item: usize, at: usize) -> Option<Exemption> {
        let versions = &self.versions[item];
        let has_forgotten = |made: &Made| {
            let mut ancestors = (0..at).filter(|other| made.ancestors.has(*other));
            ancestors.any(|other| !made.version.descends_from(&versions[other].version))
        };
        if self.has_rival(item, at) {
            return Some(Exemption::ConflictLost);
        }
        let later = versions.iter().filter(|made| made.ancestors.has(at));
        let is_forgotten = later.chain([&versions[at]]).any(has_forgotten);
        is_forgotten.then_some(Exemption::AncestorForgotten)
    }
}
