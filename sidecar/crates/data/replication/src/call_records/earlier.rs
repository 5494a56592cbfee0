//! When the records were written that a plain Asterisk has left, by their own text. Pure.

use std::sync::LazyLock;

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use regex::bytes::Regex;

use super::log_files::QUEUE_LOG;

/// Every zone's days begin at a multiple of this, so a period of days is exact.
const STEP_SECONDS: i64 = 900;

static TIME: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(?-u)\d{4}-\d\d-\d\d \d\d:\d\d:\d\d").expect("the pattern is valid")
});

/// Dates the lines of one file.
pub struct Earlier<'a> {
    pub kind: &'a str,
    /// That of the lines' times.
    pub zone: &'a TimeZone,
    /// When the cluster began.
    pub before: Timestamp,
}

impl Earlier<'_> {
    /// Cuts `lines` into runs of one time, each given by its end. Those of the cluster have none. A line that names no time is of the one before it.
    pub fn runs(&self, lines: &[u8]) -> Vec<(usize, Option<Timestamp>)> {
        let mut runs: Vec<(usize, Option<Timestamp>)> = Vec::new();
        let step = |time: Option<Timestamp>| time.map(|it| it.as_second().div_euclid(STEP_SECONDS));
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            let time = self
                .time_of(line)
                .map(|it| (it < self.before).then_some(it));
            let end = runs.last().map_or(0, |it| it.0) + line.len();
            match runs.last_mut() {
                Some(run) if time.is_none_or(|it| step(it) == step(run.1)) => run.0 = end,
                _ => runs.push((end, time.flatten())),
            }
        }
        runs
    }

    /// A call's end is the last of its three times. A CEL record has one.
    fn time_of(&self, line: &[u8]) -> Option<Timestamp> {
        if self.kind == QUEUE_LOG {
            let seconds = line.split(|byte| *byte == b'|').next()?;
            return Timestamp::from_second(str::from_utf8(seconds).ok()?.parse().ok()?).ok();
        }
        let text = TIME.find_iter(line).take(3).last()?.as_bytes();
        let time: DateTime = str::from_utf8(text).ok()?.parse().ok()?;
        self.zone.to_timestamp(time).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_call_counts_at_its_end_in_the_zone_of_its_file() {
        let call = |end: &str| format!("\"100\",\"2026-03-01 00:50:00\",\"\",\"{end}\",9\n");
        let lines = [
            "2026-03-01 00:59:58",
            "2026-03-01 00:59:59",
            "2026-03-01 01:00:00",
            "2026-03-02 09:00:00",
        ]
        .map(call);
        let earlier = Earlier {
            kind: "cdr-csv/Master.csv",
            zone: &TimeZone::fixed(jiff::tz::offset(1)),
            before: "2026-03-02T00:00:00Z".parse().unwrap(),
        };
        let (length, time) = (lines[0].len(), |text: &str| text.parse().ok());
        let expected = [
            (2 * length, time("2026-02-28T23:59:58Z")),
            (3 * length, time("2026-03-01T00:00:00Z")),
            (4 * length, None),
        ];
        assert_eq!(earlier.runs(lines.concat().as_bytes()), expected);
        let of_queues = Earlier {
            kind: QUEUE_LOG,
            ..earlier
        };
        assert_eq!(
            of_queues.runs(b"60|1.1|desk\nrest\n"),
            [(17, time("1970-01-01T00:01:00Z"))]
        );
    }
}
