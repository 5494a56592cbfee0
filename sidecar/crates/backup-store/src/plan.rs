//! Which backup is due, from when it is overdue, which archives may go, and from which a new cluster starts. Pure.
//!
//! Each list of archives is sorted by time, the oldest first.

use std::collections::BTreeSet;
use std::str::FromStr as _;

use croner::Cron;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use pbx_crds::backups::{RetentionSpec, StartFromSpec};

use crate::name::cluster_in_names;
use crate::{StoreError, StoredArchive};

/// A backup that begins this soon after its scheduled time is named by that, so two nodes that both attempt it write one archive.
const PUNCTUAL: SignedDuration = SignedDuration::from_mins(10);
/// An archive that is dated further ahead was made by a wrong clock. It must neither stop the backups nor count as the newest.
const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_mins(10);
/// A missing backup is overdue when the next is due too, but within these limits.
const GRACE: (SignedDuration, SignedDuration) =
    (SignedDuration::from_secs(30), SignedDuration::from_hours(6));

/// `backups.schedule`, in UTC.
#[derive(Clone, Debug)]
pub struct Schedule(Cron);

impl Schedule {
    /// Fails for a text that is no schedule, or never comes.
    pub fn parse(text: &str, now: Timestamp) -> Result<Self, StoreError> {
        let wrong = |why: &str| StoreError::Settings(format!("backups.schedule \"{text}\" {why}"));
        let cron = Cron::from_str(text)
            .map_err(|_| wrong("is no cron schedule: write five fields, such as 0 2 * * *"))?;
        let schedule = Self(cron);
        match schedule.next(now) {
            Some(_) => Ok(schedule),
            None => Err(wrong("never comes: choose days that exist")),
        }
    }

    /// The first scheduled time after `time`.
    pub fn next(&self, time: Timestamp) -> Option<Timestamp> {
        let next = self.0.find_next_occurrence(&in_utc(time), false);
        next.ok().map(|it| it.timestamp())
    }

    /// The time in the name of the backup that is due, if one is. `own` are this cluster's archives, and `namesakes` all with its name.
    pub fn due(
        &self,
        own: &[StoredArchive],
        namesakes: &[StoredArchive],
        now: Timestamp,
    ) -> Option<Timestamp> {
        let slot = self.0.find_previous_occurrence(&in_utc(now), true);
        let slot = slot.map_or(Timestamp::MIN, |it| it.timestamp());
        let has_since = |all| newest(all, now).is_some_and(|it| it.name.time >= slot);
        if has_since(own) {
            return None;
        }
        // Names must sort as the data's ages do, also beside those of an earlier cluster.
        let is_punctual = now.duration_since(slot) < PUNCTUAL && !has_since(namesakes);
        Some(if is_punctual { slot } else { whole(now) })
    }

    /// When a backup is overdue, if the last was completed at `last`.
    pub fn overdue_at(&self, last: Timestamp) -> Option<Timestamp> {
        let missed = self.next(last)?;
        missed.checked_add(self.grace(missed)).ok()
    }

    /// When a backup is overdue, if none is known and one has been wanted `since`.
    pub fn first_overdue_at(&self, since: Timestamp) -> Option<Timestamp> {
        since.checked_add(self.grace(self.next(since)?)).ok()
    }

    fn grace(&self, slot: Timestamp) -> SignedDuration {
        let interval = self.next(slot).map(|next| next.duration_since(slot));
        interval.unwrap_or(GRACE.1).clamp(GRACE.0, GRACE.1)
    }
}

/// Without the fraction of a second, as in a name.
pub fn whole(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}

fn in_utc(time: Timestamp) -> jiff::Zoned {
    whole(time).to_zoned(TimeZone::UTC)
}

fn not_ahead(archives: &[StoredArchive], now: Timestamp) -> &[StoredArchive] {
    let is_past = |it: &StoredArchive| it.name.time.duration_since(now) <= CLOCK_TOLERANCE;
    &archives[..archives.partition_point(is_past)]
}

/// The newest of `archives`.
pub fn newest(archives: &[StoredArchive], now: Timestamp) -> Option<&StoredArchive> {
    not_ahead(archives, now).last()
}

/// Those of `own` that no rule keeps. The newest stays, and so does the newest that lacks nothing.
pub fn expired(
    own: &[StoredArchive],
    retention: RetentionSpec,
    now: Timestamp,
) -> Vec<&StoredArchive> {
    if retention == RetentionSpec::default() {
        return Vec::new();
    }
    let own = not_ahead(own, now);
    let count = retention.count.unwrap_or_default().max(1) as usize;
    let last_complete = own.iter().rfind(|it| !it.name.is_incomplete);
    let is_young = |it: &StoredArchive| {
        let limit = |days| SignedDuration::from_hours(24 * i64::from(days));
        let age = now.duration_since(it.name.time);
        retention.days.is_some_and(|days| age < limit(days))
    };
    let older = own[..own.len().saturating_sub(count)].iter();
    older
        .filter(|it| !is_young(it) && Some(*it) != last_complete)
        .collect()
}

/// The archive that `start` names, of all in the store. `cluster` is the new cluster's name.
pub fn start_archive<'a>(
    all: &'a [StoredArchive],
    start: &StartFromSpec,
    cluster: &str,
    now: Timestamp,
) -> Option<&'a StoredArchive> {
    if let Some(wanted) = &start.archive {
        return all.iter().find(|it| it.name.to_string() == *wanted);
    }
    latest(all, start.cluster.as_deref().unwrap_or(cluster), None, now)
}

/// The newest archive of `cluster`, and of the identity `own` before a clone's. An identity without any complete archive comes last: that is a
/// cluster which has lost its data.
pub fn latest<'a>(
    all: &'a [StoredArchive],
    cluster: &str,
    own: Option<&str>,
    now: Timestamp,
) -> Option<&'a StoredArchive> {
    let cluster = cluster_in_names(cluster);
    let complete = all.iter().filter(|it| !it.name.is_incomplete);
    let with_data: BTreeSet<_> = complete.map(|it| &it.name.identity).collect();
    let best = |among: &'a [StoredArchive]| {
        let namesakes = among.iter().filter(|it| it.name.cluster == cluster);
        // Of equal ones this takes the last.
        namesakes.max_by_key(|it| {
            let identity = &it.name.identity;
            (with_data.contains(identity), own == Some(identity))
        })
    };
    // A new machine's clock may be behind all of them.
    best(not_ahead(all, now)).or_else(|| best(all))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::name::ArchiveName;

    /// A day and time in December 2026, as `01T02:00`.
    fn at(time: &str) -> Timestamp {
        format!("2026-12-{time}:00Z").parse().unwrap()
    }

    fn archives(times: &[&str]) -> Vec<StoredArchive> {
        let archive = |time: &&str| StoredArchive {
            name: ArchiveName {
                cluster: "office".into(),
                time: at(time),
                identity: "0123456789abcdef".into(),
                is_incomplete: false,
                is_encrypted: false,
            },
            bytes: 1,
            completed_at: at(time),
        };
        times.iter().map(archive).collect()
    }

    fn daily() -> Schedule {
        Schedule::parse("0 2 * * *", at("01T00:00")).unwrap()
    }

    #[test]
    fn a_wrong_schedule_says_why() {
        let why = |text| Schedule::parse(text, at("01T00:00")).unwrap_err();
        assert!(why("daily").to_string().contains("five fields"));
        assert!(why("0 2 30 2 *").to_string().contains("never comes"));
    }

    #[test]
    fn each_slot_gets_one_archive_and_missed_ones_count_as_one() {
        let due = |own: &[&str], now| daily().due(&archives(own), &archives(own), at(now));
        assert_eq!(due(&[], "01T14:00"), Some(at("01T14:00")));
        assert_eq!(due(&["01T14:00"], "02T01:59"), None);
        assert_eq!(due(&["01T14:00"], "02T02:00"), Some(at("02T02:00")));
        assert_eq!(due(&["01T14:00"], "02T02:03"), Some(at("02T02:00")));
        assert_eq!(due(&["02T02:00"], "02T02:03"), None);
        assert_eq!(due(&["02T02:00"], "09T09:00"), Some(at("09T09:00")));
    }

    #[test]
    fn a_new_cluster_s_archive_sorts_after_that_of_its_namesake() {
        let due = daily().due(&[], &archives(&["02T02:03"]), at("02T02:06"));
        assert_eq!(due, Some(at("02T02:06")));
    }

    #[test]
    fn an_archive_of_a_wrong_clock_neither_stops_backups_nor_displaces_one() {
        let own = archives(&["01T02:00", "02T02:00", "30T02:00"]);
        assert_eq!(
            daily().due(&own, &own, at("03T02:00")),
            Some(at("03T02:00"))
        );
        let retention = RetentionSpec {
            days: None,
            count: Some(1),
        };
        assert_eq!(expired(&own, retention, at("02T03:00")), [&own[0]]);
    }

    #[test]
    fn a_backup_is_overdue_at_the_next_slot_or_after_six_hours() {
        assert_eq!(daily().overdue_at(at("01T02:05")), Some(at("02T08:00")));
        assert_eq!(
            daily().first_overdue_at(at("01T03:00")),
            Some(at("01T09:00"))
        );
        let hourly = Schedule::parse("0 * * * *", at("01T00:00")).unwrap();
        assert_eq!(hourly.overdue_at(at("01T02:05")), Some(at("01T04:00")));
    }

    #[test]
    fn either_rule_keeps_an_archive_and_the_newest_complete_one_stays() {
        let mut own = archives(&["01T02:00", "02T02:00", "03T02:00", "04T02:00"]);
        let gone = |own: &[StoredArchive], days, count, now| -> Vec<Timestamp> {
            let expired = expired(own, RetentionSpec { days, count }, at(now));
            expired.iter().map(|it| it.name.time).collect()
        };
        let [first, second, third] = ["01T02:00", "02T02:00", "03T02:00"].map(at);
        assert!(gone(&own, None, None, "30T00:00").is_empty());
        assert_eq!(gone(&own, None, Some(2), "04T03:00"), [first, second]);
        assert_eq!(gone(&own, Some(3), None, "04T03:00"), [first]);
        assert_eq!(gone(&own, Some(3), Some(1), "04T03:00"), [first]);
        assert_eq!(gone(&own, Some(1), Some(3), "04T03:00"), [first]);
        assert_eq!(
            gone(&own, Some(1), None, "30T00:00"),
            [first, second, third]
        );
        for archive in &mut own[2..] {
            archive.name.is_incomplete = true;
        }
        assert_eq!(gone(&own, None, Some(1), "04T03:00"), [first, third]);
    }

    #[test]
    fn the_latest_archive_is_neither_a_clones_nor_one_from_after_a_loss() {
        let mut all = archives(&["01T02:00", "02T02:00", "03T02:00", "04T02:00"]);
        let original = all[0].name.identity.clone();
        // An incomplete one of a cluster that has its data is still its newest.
        all[1].name.is_incomplete = true;
        all[2].name.identity = "clone".into();
        (all[3].name.identity, all[3].name.is_incomplete) = ("emptied".into(), true);
        let chosen = |all, own| latest(all, "office", own, at("09T00:00"));
        assert_eq!(chosen(&all, Some(&*original)), Some(&all[1]));
        assert_eq!(chosen(&all, Some("emptied")), Some(&all[2]));
        assert_eq!(chosen(&all, None), Some(&all[2]));
        assert_eq!(chosen(&all[3..], None), Some(&all[3]));
    }

    #[test]
    fn a_new_cluster_starts_from_the_named_archive_or_the_newest_of_its_name() {
        let mut all = archives(&["01T02:00", "02T02:00", "03T02:00"]);
        all[2].name.cluster = "branch".into();
        let mut start = StartFromSpec::default();
        let chosen = |start: &_, cluster| start_archive(&all, start, cluster, at("09T00:00"));
        assert_eq!(chosen(&start, "office"), Some(&all[1]));
        assert_eq!(chosen(&start, "copy"), None);
        start.cluster = Some("branch".into());
        assert_eq!(chosen(&start, "copy"), Some(&all[2]));
        start.archive = Some(all[0].name.to_string());
        assert_eq!(chosen(&start, "copy"), Some(&all[0]));
    }
}
