//! Prints a replay: lines for people, or JSON for programs. Moments are UTC, computed from when the dump was taken.

use std::io::Write;
use std::time::Duration;

use jiff::civil::Time;
use jiff::tz::TimeZone;
use jiff::{Timestamp, Unit};
use pbx_core::BootTime;
use serde::Serialize;

use super::describe::format_duration;
use super::fold::Tally;
use super::{ReplayReport, StepReport};
use crate::file::Header;

/// The time range to print.
pub(crate) struct TimeRange {
    from: BootTime,
    to: BootTime,
}

impl TimeRange {
    /// Parses the bounds given by the user; an absent bound is open.
    pub(crate) fn new(
        header: &Header,
        from: Option<&str>,
        to: Option<&str>,
    ) -> Result<Self, String> {
        let moment = |text: Option<&str>, absent| match text {
            None => Ok(absent),
            Some(text) => parse_time(header, text),
        };
        Ok(Self {
            from: moment(from, BootTime(0))?,
            to: moment(to, BootTime::FAR_FUTURE)?,
        })
    }

    fn contains(&self, entry: &StepReport) -> bool {
        (self.from..=self.to).contains(&entry.at)
    }
}

/// Lines for people. A reader that goes away (`| head`) ends it.
pub(crate) fn print_text(header: &Header, report: &ReplayReport, range: &TimeRange) {
    let mut out = std::io::stdout().lock();
    for line in lines(header, report, range) {
        if writeln!(out, "{line}").is_err() {
            return;
        }
    }
}

/// One JSON object a line.
pub(crate) fn print_json(header: &Header, report: &ReplayReport, range: &TimeRange) {
    let mut out = std::io::stdout().lock();
    for entry in report.entries.iter().filter(|entry| range.contains(entry)) {
        let step = JsonStep {
            time: wall_time(header, entry.at),
            at_ns: entry.at.0,
            what: &entry.event,
            changes: &entry.changes,
            effects: &entry.effects,
            is_usual: entry.routine_label.is_some(),
            is_different: entry.is_different,
        };
        let line = serde_json::to_string(&step).expect("strings and numbers are JSON");
        if writeln!(out, "{line}").is_err() {
            return;
        }
    }
}

/// The replay in lines.
pub(crate) fn lines(header: &Header, report: &ReplayReport, range: &TimeRange) -> Vec<String> {
    let mut output = TextOutput {
        header,
        lines: vec![title(header)],
        tally: Tally::default(),
        tallied: None,
    };
    for entry in report.entries.iter().filter(|entry| range.contains(entry)) {
        output.add(entry);
    }
    output.end_tally();
    output.lines.push(verdict(report));
    output.lines
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct JsonStep<'a> {
    time: Timestamp,
    at_ns: u64,
    what: &'a str,
    changes: &'a [String],
    effects: &'a [String],
    is_usual: bool,
    is_different: bool,
}

struct TextOutput<'a> {
    header: &'a Header,
    lines: Vec<String>,
    tally: Tally,
    tallied: Option<(BootTime, BootTime)>,
}

impl TextOutput<'_> {
    fn add(&mut self, entry: &StepReport) {
        if entry.routine_label.is_some() {
            self.tally.add(entry);
            let first = self.tallied.map_or(entry.at, |(first, _)| first);
            self.tallied = Some((first, entry.at));
            return;
        }
        self.end_tally();
        let sign = if entry.is_different {
            "!! NOT AS RECORDED: "
        } else {
            ""
        };
        self.line(entry.at, &format!("{sign}{}", entry.event));
        let details = entry.changes.iter().map(|change| ("-", change));
        let effects = entry.effects.iter().map(|effect| (">", effect));
        for (mark, detail) in details.chain(effects) {
            self.lines
                .push(format!("                   {mark} {detail}"));
        }
    }

    fn end_tally(&mut self) {
        if let (Some(summary), Some((first, last))) = (self.tally.take(), self.tallied.take()) {
            let took = format_duration(last.since(first));
            self.line(first, &format!("… {took}: {summary}"));
        }
    }

    fn line(&mut self, at: BootTime, text: &str) {
        let time = wall_time(self.header, at).to_zoned(TimeZone::UTC);
        self.lines
            .push(format!("{}  {text}", time.strftime("%H:%M:%S.%6f")));
    }
}

fn title(header: &Header) -> String {
    format!(
        "flight of {} in {}, taken at {} ({}) by pbx-sidecar {}; times are UTC",
        header.node,
        header.cluster,
        rounded(wall_time(header, header.taken_at)),
        header.trigger,
        header.program
    )
}

fn verdict(report: &ReplayReport) -> String {
    if report.diverged == 0 {
        return format!("the replay went as recorded, all {} steps", report.steps);
    }
    format!(
        "{} of {} steps did NOT go as recorded: another build, or a defect; do not trust what follows the first",
        report.diverged, report.steps
    )
}

pub(super) fn wall_time(header: &Header, at: BootTime) -> Timestamp {
    let taken = i128::from(header.taken_at_unix_ns);
    let nanoseconds = taken + i128::from(at.0) - i128::from(header.taken_at.0);
    Timestamp::from_nanosecond(nanoseconds).unwrap_or(Timestamp::MIN)
}

fn rounded(moment: Timestamp) -> Timestamp {
    moment.round(Unit::Millisecond).unwrap_or(moment)
}

/// A timestamp, or a time of the day on which the flight was taken (the day before, if that lies ahead).
fn parse_time(header: &Header, text: &str) -> Result<BootTime, String> {
    let taken = wall_time(header, header.taken_at);
    let moment = text.parse().or_else(|_| {
        let time: Time = text.parse().map_err(|_| {
            format!("{text}: not a moment: write it as 04:50:12.3 or 2026-01-02T04:50:12Z")
        })?;
        let day = taken.to_zoned(TimeZone::UTC).date();
        let moment = day
            .to_datetime(time)
            .to_zoned(TimeZone::UTC)
            .map_err(|error| error.to_string())?
            .timestamp();
        if moment <= taken {
            return Ok::<_, String>(moment);
        }
        Ok(moment - Duration::from_hours(24))
    })?;
    let ahead = moment.as_nanosecond() - taken.as_nanosecond() + i128::from(header.taken_at.0);
    Ok(BootTime(u64::try_from(ahead.max(0)).unwrap_or(u64::MAX)))
}

#[cfg(test)]
#[path = "print_sample_tests.rs"]
mod sample_tests;
