//! When a backup is due, and from when it is overdue. Pure.

use std::str::FromStr as _;

use croner::Cron;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};

use crate::store::StoreError;
use crate::store::listing::Listing;
use crate::store::series::{Archive, Series};

/// A backup that begins this soon after its scheduled time is named by that, so two nodes that both attempt it write one archive.
const PUNCTUAL: SignedDuration = SignedDuration::from_mins(10);
/// An archive that is dated further ahead was made by a wrong clock. It must not stop the backups.
const CLOCK_TOLERANCE: SignedDuration = SignedDuration::from_mins(10);
/// A missing backup is overdue when the next is due too, but within these limits.
const GRACE: (SignedDuration, SignedDuration) =
    (SignedDuration::from_secs(30), SignedDuration::from_hours(6));

/// `backups.schedule`, in its zone.
#[derive(Clone, Debug)]
pub struct Schedule(Cron, TimeZone);

impl Schedule {
    /// Fails for a text that is no schedule, or never comes.
    pub fn parse(text: &str, zone: TimeZone, now: Timestamp) -> Result<Self, StoreError> {
        let wrong = |why: &str| StoreError::Settings(format!("backups.schedule \"{text}\" {why}"));
        let cron = Cron::from_str(text)
            .map_err(|_| wrong("is no cron schedule: write five fields, such as 0 2 * * *"))?;
        let schedule = Self(cron, zone);
        match schedule.next(now) {
            Some(_) => Ok(schedule),
            None => Err(wrong("never comes: choose days that exist")),
        }
    }

    /// The first scheduled time after `time`.
    pub fn next(&self, time: Timestamp) -> Option<Timestamp> {
        let next = self.0.find_next_occurrence(&self.local(time), false);
        next.ok().map(|it| it.timestamp())
    }

    /// The last scheduled time up to `time`.
    pub fn previous(&self, time: Timestamp) -> Option<Timestamp> {
        let previous = self.0.find_previous_occurrence(&self.local(time), true);
        previous.ok().map(|it| it.timestamp())
    }

    /// The time in the name of the backup that `own` is due to make, if there is one.
    pub fn due(&self, listing: &Listing, own: &Series, now: Timestamp) -> Option<Timestamp> {
        let slot = self.previous(now).unwrap_or(Timestamp::MIN);
        let is_of_slot = |it: &Archive| {
            let time = it.stored.name.time;
            time >= slot && time.duration_since(now) <= CLOCK_TOLERANCE
        };
        if own.readable().any(is_of_slot) {
            return None;
        }
        // Names must sort as the data's ages do, also beside those of an earlier cluster.
        let mut of_name = listing.of_name(&own.cluster).flat_map(|it| &it.archives);
        let is_punctual = now.duration_since(slot) < PUNCTUAL && !of_name.any(is_of_slot);
        Some(if is_punctual { slot } else { whole(now) })
    }

    /// The time between the two scheduled times around `now`.
    pub fn interval(&self, now: Timestamp) -> Option<SignedDuration> {
        Some(self.next(now)?.duration_since(self.previous(now)?))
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

    fn local(&self, time: Timestamp) -> jiff::Zoned {
        whole(time).to_zoned(self.1.clone())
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

/// Whether the first field of a schedule is the second, which cron does not have.
pub fn has_seconds(text: &str) -> bool {
    text.split_whitespace().count() > 5
}
