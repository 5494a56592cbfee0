//! The archives of one identity: which of them are good, which backup is due, and which may go. Pure.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pbx_crds::backups::RetentionSpec;

use crate::store::StoredArchive;
use crate::store::catalog::{Catalog, Entry, Kept, Loss};

/// The pauses before the attempts that follow an incomplete archive.
const RETRY_PAUSES: [SignedDuration; 3] = [
    SignedDuration::from_secs(30),
    SignedDuration::from_mins(5),
    SignedDuration::from_mins(30),
];
/// A manifest alone makes a larger archive.
const MIN_BYTES: u64 = 100;
/// An archive without an entry has no counts. If it is smaller than this, half its size may be one message.
const NOTABLE_BYTES: u64 = 1 << 20;
/// Two archives of the same data differ by less.
const SIZE_TOLERANCE: u64 = 64 << 10;
/// A gap between archives that is more than so many times any other may be a clock's jump. A weekend is three times a day.
const JUMP_FACTOR: i32 = 4;

/// What a listing shows of an archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Condition {
    /// It lacks nothing, and the store holds as many bytes as were sent.
    Good,
    /// It lacks data that it should have.
    Incomplete,
    /// It has another size than was sent.
    Damaged,
}

/// An archive, with what the catalog says of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Archive {
    /// As it is listed.
    pub stored: StoredArchive,
    /// Whether it is good.
    pub condition: Condition,
    /// `None` for one of 0.4.0.
    pub entry: Option<Entry>,
    /// It was made no later than this, even if the node's clock or the store's was wrong.
    made_by: Timestamp,
}

/// What one cluster has stored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Series {
    /// As in the archives' names.
    pub cluster: String,
    /// As in the archives' names.
    pub identity: String,
    /// In the order in which they were made.
    pub archives: Vec<Archive>,
    /// Empty for a cluster of 0.4.0.
    pub catalog: Catalog,
}

impl Archive {
    /// Its name in the store.
    pub fn name(&self) -> String {
        self.stored.name.to_string()
    }

    /// Whether a complete archive of `bytes` has lost most of this one, as far as sizes tell.
    pub(crate) fn is_twice(&self, bytes: u64) -> bool {
        self.stored.bytes >= NOTABLE_BYTES && 2 * bytes < self.stored.bytes
    }

    /// Whether it holds data that an archive of `bytes` lacks.
    pub fn is_larger_than(&self, bytes: u64) -> bool {
        self.stored.bytes > bytes.saturating_add(SIZE_TOLERANCE)
    }

    /// It was made no earlier than this, unless both clocks were ahead.
    fn made_from(&self) -> Timestamp {
        self.stored.name.time.min(self.stored.completed_at)
    }
}

impl Series {
    /// `stored` are the archives of that cluster and identity.
    pub fn new(
        cluster: &str,
        identity: &str,
        stored: Vec<StoredArchive>,
        mut catalog: Catalog,
    ) -> Self {
        let by_name = stored.into_iter().map(|it| (it.name.to_string(), it));
        let mut by_name: BTreeMap<_, _> = by_name.collect();
        let (mut archives, mut next_made_by) = (Vec::new(), Timestamp::MAX);
        for entry in catalog.entries.iter().rev() {
            if let Some(stored) = by_name.remove(&entry.name) {
                next_made_by = next_made_by.min(stored.name.time.max(stored.completed_at));
                archives.push(judged(stored, Some(entry.clone()), next_made_by));
            }
        }
        archives.extend(by_name.into_values().rev().map(|stored| {
            let made_by = stored.name.time.min(stored.completed_at);
            judged(stored, None, made_by)
        }));
        archives.reverse();
        archives.sort_by_key(|it| it.made_by);
        if catalog.since.is_none() {
            catalog.kept = kept_by_size(&archives);
        }
        Self {
            cluster: cluster.into(),
            identity: identity.into(),
            archives,
            catalog,
        }
    }

    /// False if its catalog shows that 0.5.0 has begun it. Its section `backups` then goes on as it was meant.
    pub fn has_safe_defaults(&self) -> bool {
        self.catalog.since.is_none() || self.catalog.has_safe_defaults
    }

    /// Those that are not known to be damaged, the oldest first.
    pub fn readable(&self) -> impl DoubleEndedIterator<Item = &Archive> {
        let archives = self.archives.iter();
        archives.filter(|it| it.condition != Condition::Damaged)
    }

    /// The newest that is not damaged.
    pub fn newest(&self) -> Option<&Archive> {
        self.readable().next_back()
    }

    /// The newest good one.
    pub fn last_good(&self) -> Option<&Archive> {
        self.readable().rfind(|it| it.condition == Condition::Good)
    }

    /// The newest good one whose contents the catalog has counted.
    pub(crate) fn last_counted(&self) -> Option<&Archive> {
        self.readable()
            .rfind(|it| it.condition == Condition::Good && it.entry.is_some())
    }

    /// The damaged ones that the owner has not acknowledged.
    pub fn damaged(&self) -> impl Iterator<Item = &Archive> {
        self.archives.iter().filter(|it| {
            it.condition == Condition::Damaged && !self.catalog.acknowledged.contains(&it.name())
        })
    }

    /// From its first archive to its last; `None` if the store has none. A clock that has fallen behind does not move the end back.
    pub fn period(&self) -> Option<(Timestamp, Timestamp)> {
        let first = self.archives.first()?.made_from();
        let last = self.archives.iter().map(Archive::made_from).max()?;
        Some((self.catalog.since.map_or(first, |it| it.min(first)), last))
    }

    /// The number of the next attempt and its time, if the newest archive is incomplete and has attempts left.
    pub fn retry(&self) -> Option<(usize, Timestamp)> {
        let newest = self.newest()?;
        let retries = newest.entry.as_ref().map_or(0, |it| it.retries);
        let at = newest
            .stored
            .completed_at
            .checked_add(*RETRY_PAUSES.get(retries)?);
        (newest.condition == Condition::Incomplete).then_some((retries + 1, at.ok()?))
    }

    /// The token of the last backup that the catalog has; empty if there is none.
    pub fn last_token(&self) -> &str {
        self.catalog.entries.last().map_or("", |it| &it.token)
    }

    /// The token that the cluster notes as listed when a backup begins. Without a catalog the earlier one stays, which shows that there was one.
    pub fn token_to_note<'a>(&'a self, [listed_last, _]: &'a [String; 2]) -> &'a str {
        match self.last_token() {
            "" => listed_last,
            last => last,
        }
    }

    /// Whether a copy of this cluster has stored an archive under its identity, as a clone of its disks does. `own` is what the cluster's own data
    /// says: the [last token](Self::last_token) when its last backup began, and that backup's.
    pub fn has_archive_of_clone(&self, own: &[String; 2]) -> bool {
        let last = self.last_token();
        !last.is_empty() && own.iter().all(|it| it != last)
    }

    /// Keeps all archives if the catalog is gone, though the cluster's [tokens](Self::has_archive_of_clone) say that there was one.
    pub fn keep_all_if_catalog_is_lost(&mut self, [listed_last, _]: &[String; 2]) {
        if self.catalog.since.is_none() && !listed_last.is_empty() {
            let kept = self.readable().map(|it| Kept {
                name: it.name(),
                cause: Loss::CatalogLost,
            });
            self.catalog.kept = kept.collect();
        }
    }

    /// The catalog without its warning of full archives.
    pub fn catalog_without_kept(&self) -> Catalog {
        Catalog {
            since: self.period().map(|(since, _)| since),
            kept: Vec::new(),
            has_safe_defaults: self.has_safe_defaults(),
            ..self.catalog.clone()
        }
    }

    /// The last archive before a gap that may be a clock's jump, and by how much that gap exceeds all others. A share may take its times from the node.
    fn jump(&self) -> Option<(usize, SignedDuration)> {
        let mut latest = Timestamp::MIN;
        let times = self.archives.iter().map(|it| {
            latest = latest.max(it.made_from().min(it.made_by));
            latest
        });
        let times: Vec<_> = times.collect();
        let gaps = times.windows(2).map(|it| it[1].duration_since(it[0]));
        let mut gaps: Vec<_> = gaps.zip(0..).collect();
        gaps.sort_unstable();
        let ((longest, at), (next, _)) = (gaps.pop()?, gaps.pop()?);
        (longest > next.saturating_mul(JUMP_FACTOR)).then(|| (at, longest - next))
    }

    /// Those that no rule keeps. Ages count back from the newest archive, and for good ones from the newest good one, by whichever clock makes them
    /// younger. So neither a failing backup nor a wrong clock makes anything expire.
    pub fn expired(&self, retention: RetentionSpec) -> Vec<&Archive> {
        let count = retention.count.unwrap_or_default().max(1) as usize;
        let days = retention.days.map(i64::from);
        let limit = days.map(|days| SignedDuration::from_hours(24 * days));
        let jump = self.jump();
        let is_expired = |at: usize, archive: &Archive| {
            let later = self.archives[at + 1..].iter();
            let mut later = later.filter(|it| match it.condition {
                Condition::Good => true,
                Condition::Incomplete => archive.condition != Condition::Good,
                Condition::Damaged => false,
            });
            let next = later.clone().next().and_then(|it| it.entry.as_ref());
            let is_replaced =
                archive.condition == Condition::Incomplete && next.is_some_and(|it| it.retries > 0);
            let is_old = later.clone().next_back().is_some_and(|newest| {
                let age = newest.made_from().duration_since(archive.made_by);
                let jump = jump.filter(|(last_before, _)| at <= *last_before);
                let age = jump.map_or(age, |(_, excess)| age - excess);
                limit.is_none_or(|limit| age >= limit)
            });
            is_replaced
                || (retention != RetentionSpec::default()
                    && is_old
                    && later.nth(count - 1).is_some())
        };
        // If the newest catalog is lost, the archives after that one have no counts, and may be empty.
        let last_counted = self.last_counted();
        let is_kept = |it: &Archive| {
            last_counted == Some(it) || self.catalog.kept.iter().any(|kept| kept.name == it.name())
        };
        let all = self.archives.iter().enumerate();
        all.filter(|(at, it)| is_expired(*at, it) && !is_kept(it))
            .map(|(_, it)| it)
            .collect()
    }

    /// How many bytes of files fit into `free` bytes of the store, if they shrink as those of the last good archive have.
    pub fn fitting_file_bytes(&self, free: u64) -> u64 {
        match self.last_good().map(|it| (&it.entry, it.stored.bytes)) {
            Some((Some(entry), bytes)) if entry.contents.file_bytes > bytes => {
                let fitting = u128::from(free) * u128::from(entry.contents.file_bytes);
                u64::try_from(fitting / u128::from(bytes)).unwrap_or(u64::MAX)
            }
            Some((None, bytes)) if bytes < free => u64::MAX,
            _ => free,
        }
    }
}

/// Without a catalog, as after an upgrade or if it was not copied along, only the sizes tell of a loss. Most bytes are those of recordings.
fn kept_by_size(archives: &[Archive]) -> Vec<Kept> {
    let mut good = archives.iter().filter(|it| it.condition == Condition::Good);
    let newest = good.next_back();
    let full = newest.and_then(|newest| good.rfind(|it| it.is_twice(newest.stored.bytes)));
    Vec::from_iter(full.map(|it| Kept {
        name: it.name(),
        cause: Loss::FewerFiles,
    }))
}

fn judged(stored: StoredArchive, entry: Option<Entry>, made_by: Timestamp) -> Archive {
    let entry_says = |what: &dyn Fn(&Entry) -> bool| entry.as_ref().is_some_and(what);
    let condition = if stored.bytes < MIN_BYTES || entry_says(&|it| it.bytes != stored.bytes) {
        Condition::Damaged
    } else if stored.name.is_incomplete || entry_says(&|it| it.is_incomplete) {
        Condition::Incomplete
    } else {
        Condition::Good
    };
    Archive {
        stored,
        condition,
        entry,
        made_by,
    }
}
