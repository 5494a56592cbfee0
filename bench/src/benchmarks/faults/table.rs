//! The table of faults, with results and goals, as JSON and Markdown. Pure.

use std::fmt::Write;

use super::measure::FaultOutcome;
use pbx_tests::measure::Spread;
use serde::{Deserialize, Serialize};

use super::plan::{Fault, Goal};

/// One fault at one place, after some runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Row {
    /// The fault's name.
    pub(super) fault: String,
    /// The fault's description in the table.
    pub(super) what: String,
    /// Where, such as `3 hosts`.
    pub(super) place: String,
    /// The result of each run.
    pub(super) runs: Vec<FaultOutcome>,
    /// The errors of runs that did not end in full recovery.
    pub(super) failed: Vec<String>,
    /// The goal's description.
    pub(super) goal: String,
    /// The missed goals.
    pub(super) missed: Vec<String>,
}

impl Row {
    /// A row without a run.
    pub(super) fn new(fault: &Fault, place: &str) -> Self {
        Self {
            fault: fault.name.into(),
            what: fault.what.into(),
            place: place.into(),
            runs: Vec::new(),
            failed: Vec::new(),
            goal: describe(&fault.goal),
            missed: Vec::new(),
        }
    }

    /// Adds a completed run and checks it against the goal.
    pub(super) fn record(&mut self, seen: FaultOutcome, goal: &Goal) {
        for missed in misses(&seen, goal) {
            if !self.missed.contains(&missed) {
                self.missed.push(missed);
            }
        }
        self.runs.push(seen);
    }

    /// Adds a failed run.
    pub(super) fn record_failure(&mut self, why: &str) {
        self.failed.push(why.into());
        let missed = "not whole again".to_owned();
        if !self.missed.contains(&missed) {
            self.missed.push(missed);
        }
    }

    /// Whether it is the same fault at the same place.
    pub(super) fn is_of(&self, other: &Self) -> bool {
        (&self.fault, &self.place) == (&other.fault, &other.place)
    }

    fn seconds(&self, of: fn(&FaultOutcome) -> f64) -> Spread {
        let values: Vec<f64> = self.runs.iter().map(|run| of(run) / 1000.0).collect();
        Spread::of(&values).unwrap_or_default()
    }
}

/// The goals that a run missed.
fn misses(seen: &FaultOutcome, goal: &Goal) -> Vec<String> {
    let judged = [
        (seen.dual > 0.0, "two served"),
        (seen.gap_ms > goal.most_ms, "silence"),
        (seen.moves > goal.most_moves, "moves"),
        (seen.stale_status_ms > goal.most_untrue_ms, "status untrue"),
        (
            goal.is_reported && !seen.is_reported,
            "status tells nothing",
        ),
    ];
    let missed = judged.iter().filter(|(is_missed, _)| *is_missed);
    missed.map(|(_, what)| (*what).to_owned()).collect()
}

fn describe(goal: &Goal) -> String {
    let mut words = format!("≤ {} s", goal.most_ms / 1000.0);
    if goal.most_moves == 0 {
        words.push_str(", no move");
    }
    words
}

/// A line for each row.
pub(super) fn markdown(rows: &[Row]) -> String {
    let mut table = "| fault | where | runs | nobody answers: min / median / max, s | wanted | two serve | moves | the status says | untrue for, s | met |\n\
                     |---|---|---|---|---|---|---|---|---|---|\n"
        .to_owned();
    for row in rows {
        let Spread { min, median, max } = row.seconds(|run| run.gap_ms);
        let untrue = row.seconds(|run| run.stale_status_ms).max;
        let dual = row.runs.iter().fold(0.0, |sum, run| sum + run.dual);
        let moves: usize = row.runs.iter().map(|run| run.moves).sum();
        let met = if row.missed.is_empty() {
            "yes".to_owned()
        } else {
            format!("**no**: {}", row.missed.join(", "))
        };
        writeln!(
            table,
            "| {} | {} | {} | {min:.2} / {median:.2} / {max:.2} | {} | {dual:.0} | {moves} | {} | {untrue:.1} | {met} |",
            row.what,
            row.place,
            runs_text(row),
            row.goal,
            reasons(row),
        )
        .expect("a text can grow");
    }
    table
}

fn runs_text(row: &Row) -> String {
    match row.failed.len() {
        0 => row.runs.len().to_string(),
        failed => format!("{} (+{failed} failed)", row.runs.len()),
    }
}

/// The distinct status reasons of all runs.
fn reasons(row: &Row) -> String {
    let mut words: Vec<&str> = Vec::new();
    for word in row.runs.iter().flat_map(|run| &run.reasons) {
        if !words.contains(&word.as_str()) {
            words.push(word);
        }
    }
    words.join(", ")
}

#[cfg(test)]
mod tests {
    use super::super::plan::{NO_FAILOVER, USUAL};
    use super::*;

    fn seen(gap_ms: f64) -> FaultOutcome {
        FaultOutcome {
            gap_ms,
            ..FaultOutcome::default()
        }
    }

    #[test]
    fn each_missed_goal_is_named() {
        assert_eq!(misses(&seen(100.0), &USUAL), [""; 0]);
        assert_eq!(misses(&seen(1900.0), &USUAL), ["silence"]);
        let moved = FaultOutcome {
            moves: 1,
            dual: 3.0,
            ..seen(100.0)
        };
        assert_eq!(misses(&moved, &NO_FAILOVER), ["two served", "moves"]);
        assert_eq!(
            misses(&seen(0.0), &USUAL.must_be_reported()),
            ["status tells nothing"]
        );
        let wrong = FaultOutcome {
            stale_status_ms: 9000.0,
            ..seen(0.0)
        };
        assert_eq!(misses(&wrong, &USUAL), ["status untrue"]);
    }

    #[test]
    fn a_row_that_fails_is_shown_as_failing() {
        let fault = &super::super::hosts::FAULTS[0];
        let mut row = Row::new(fault, "3 hosts");
        row.record(seen(80.0), &fault.goal);
        assert!(markdown(&[row.clone()]).ends_with("| yes |\n"));
        row.record_failure("nobody took over");
        let table = markdown(&[row]);
        assert!(table.contains("1 (+1 failed)"), "{table}");
        assert!(table.ends_with("**no**: not whole again |\n"), "{table}");
    }
}
