//! When a drill is due. Pure.

use std::str::FromStr;
use std::time::Duration;

use croner::Cron;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use thiserror::Error;

/// Why a schedule cannot be used.
#[derive(Debug, Error)]
pub enum ScheduleError {
    /// The text is not a cron expression.
    #[error(
        "drills.schedule \"{schedule}\" is no cron schedule: write five fields, such as 0 3 * * 0 ({source})"
    )]
    Parse {
        /// As written.
        schedule: String,
        /// The fault in the schedule.
        source: croner::errors::CronError,
    },
    /// The schedule never fires, such as on 30 February.
    #[error("drills.schedule \"{schedule}\" never comes: choose days that exist ({source})")]
    Never {
        /// As written.
        schedule: String,
        /// The error from the search for the next occurrence.
        source: croner::errors::CronError,
    },
}

/// A schedule, in its zone.
#[derive(Clone, Debug)]
pub struct Schedule {
    text: String,
    cron: Cron,
    zone: TimeZone,
    next: Timestamp,
}

/// The drills of this node.
#[derive(Clone, Debug, Default)]
pub struct Drills {
    schedule: Option<Schedule>,
    problem: Option<Problem>,
}

impl Drills {
    /// Replaces the schedule. An invalid schedule turns drills off and is reported as a problem.
    pub fn apply(&mut self, schedule: Option<&str>, zone: &TimeZone, now: Timestamp) {
        *self = Self::default();
        match schedule
            .map(|text| Schedule::new(text, zone, now))
            .transpose()
        {
            Ok(schedule) => {
                if let Some(schedule) = &schedule {
                    tracing::info!(schedule = schedule.text, next = %schedule.next, "drills");
                }
                self.schedule = schedule;
            }
            Err(error) => {
                tracing::error!(%error, "drills are off");
                self.problem = Some(Problem {
                    reason: Reason::ScheduleInvalid,
                    message: error.to_string(),
                });
            }
        }
    }

    /// Whether a drill is due.
    pub fn is_due(&mut self, now: Timestamp) -> bool {
        let schedule = self.schedule.as_mut();
        schedule.is_some_and(|schedule| schedule.is_due(now))
    }

    /// The time until the next drill.
    pub fn wait(&self, now: Timestamp) -> Option<Duration> {
        let next = self.schedule.as_ref()?.next;
        Some(Duration::try_from(next.duration_since(now)).unwrap_or_default())
    }

    /// The problem with the schedule, if it is invalid.
    pub fn problem(&self) -> Option<&Problem> {
        self.problem.as_ref()
    }
}

impl Schedule {
    /// Parses a schedule and finds its first occurrence after `now`.
    pub fn new(schedule: &str, zone: &TimeZone, now: Timestamp) -> Result<Self, ScheduleError> {
        let cron = Cron::from_str(schedule).map_err(|source| ScheduleError::Parse {
            schedule: schedule.to_owned(),
            source,
        })?;
        let next = next_occurrence(&cron, schedule, &now.to_zoned(zone.clone()))?;
        Ok(Self {
            text: schedule.to_owned(),
            cron,
            zone: zone.clone(),
            next,
        })
    }

    /// Whether a drill is due; if so, advances to the next occurrence. Several missed drills count as one.
    pub fn is_due(&mut self, now: Timestamp) -> bool {
        if now < self.next {
            return false;
        }
        // A schedule that has fired once is expected to fire again.
        self.next = next_occurrence(&self.cron, &self.text, &now.to_zoned(self.zone.clone()))
            .unwrap_or(Timestamp::MAX);
        true
    }
}

fn next_occurrence(
    cron: &Cron,
    schedule: &str,
    now: &jiff::Zoned,
) -> Result<Timestamp, ScheduleError> {
    let next = cron.find_next_occurrence(now, false);
    let next = next.map_err(|source| ScheduleError::Never {
        schedule: schedule.to_owned(),
        source,
    })?;
    Ok(next.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Timestamp {
        text.parse().unwrap()
    }

    #[test]
    fn a_schedule_is_due_once_and_missed_ones_are_one() {
        let mut schedule =
            Schedule::new("0 3 * * 0", &TimeZone::UTC, at("2026-11-20T12:00:00Z")).unwrap();
        assert_eq!(schedule.next, at("2026-11-22T03:00:00Z"));
        assert!(!schedule.is_due(at("2026-11-22T02:59:59Z")));
        assert!(schedule.is_due(at("2026-12-01T00:00:00Z")));
        assert!(!schedule.is_due(at("2026-12-01T00:00:01Z")));
        assert_eq!(schedule.next, at("2026-12-06T03:00:00Z"));
    }

    #[test]
    fn malformed_and_impossible_schedules_are_errors() {
        let now = at("2026-11-20T12:00:00Z");
        let nonsense = Schedule::new("every sunday", &TimeZone::UTC, now)
            .unwrap_err()
            .to_string();
        assert!(nonsense.contains("write five fields"), "{nonsense}");
        let never = Schedule::new("0 3 30 2 *", &TimeZone::UTC, now)
            .unwrap_err()
            .to_string();
        assert!(never.contains("never comes"), "{never}");
    }

    #[test]
    fn invalid_schedule_disables_drills_until_fixed() {
        let now = at("2026-11-20T12:00:00Z");
        let mut drills = Drills::default();
        drills.apply(Some("every sunday"), &TimeZone::UTC, now);
        assert_eq!(drills.problem().unwrap().reason, "ScheduleInvalid");
        assert!(drills.wait(now).is_none() && !drills.is_due(Timestamp::MAX));
        drills.apply(Some("0 13 * * *"), &TimeZone::UTC, now);
        assert_eq!(drills.problem(), None);
        assert_eq!(drills.wait(now), Some(Duration::from_hours(1)));
        drills.apply(None, &TimeZone::UTC, now);
        assert_eq!(drills.wait(now), None);
    }

    #[test]
    fn a_drill_comes_once_in_a_night_when_the_clocks_change() {
        let vienna = pbx_crds::time_zone::named(Some("Europe/Vienna")).unwrap();
        for (evening, expected) in [
            ("2027-03-27T20:00Z", "2027-03-28T01:00Z"),
            ("2027-10-30T20:00Z", "2027-10-31T00:30Z"),
        ] {
            let mut schedule = Schedule::new("30 2 * * *", &vienna, at(evening)).unwrap();
            let times =
                (0..600).map(|minute| at(evening) + jiff::SignedDuration::from_mins(minute));
            let due: Vec<_> = times.filter(|now| schedule.is_due(*now)).collect();
            assert_eq!(due, [at(expected)]);
        }
    }
}
