//! Where the time of a run goes: its stages, and its slowest tests.

use std::fmt;

use pbx_tests::clock::Moment;

const SLOWEST_TESTS: usize = 20;

/// The times so far, in seconds.
pub(super) struct Times {
    stage_began_at: Moment,
    stages: Vec<(String, f64)>,
    tests: Vec<(String, f64)>,
}

impl Times {
    pub(super) fn new(began_at: Moment) -> Self {
        Self {
            stage_began_at: began_at,
            stages: Vec::new(),
            tests: Vec::new(),
        }
    }

    /// Counts all the time since the last stage as this one's, so that the stages add up to the run.
    pub(super) fn end_stage(&mut self, name: &str, now: Moment) {
        let seconds = now.ms_since(self.stage_began_at) / 1000.0;
        self.stage_began_at = now;
        match self.stages.iter_mut().find(|(known, _)| known == name) {
            Some((_, earlier)) => *earlier += seconds,
            None => self.stages.push((name.to_owned(), seconds)),
        }
    }

    pub(super) fn add_test(&mut self, name: &str, seconds: f64) {
        self.tests.push((name.to_owned(), seconds));
    }

    pub(super) fn minutes(&self) -> f64 {
        self.stages.iter().map(|(_, seconds)| seconds).sum::<f64>() / 60.0
    }
}

impl fmt::Display for Times {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut tests: Vec<_> = self.tests.iter().collect();
        tests.sort_by(|(_, one), (_, other)| other.total_cmp(one));
        if !tests.is_empty() {
            writeln!(f, "The slowest tests:")?;
        }
        for (name, seconds) in tests.iter().take(SLOWEST_TESTS) {
            writeln!(f, "{seconds:7.0} s  {name}")?;
        }
        writeln!(f, "The stages:")?;
        for (name, seconds) in &self.stages {
            writeln!(f, "{seconds:7.0} s  {name}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stages_add_up_and_only_the_twenty_slowest_tests_are_named() {
        let second = |number: u64| Moment(number * 1_000_000_000);
        let mut times = Times::new(second(100));
        times.end_stage("compiling", second(130));
        times.end_stage("hosts", second(190));
        times.end_stage("compiling", second(220));
        for number in 1..=21 {
            times.add_test(&format!("test_{number}"), f64::from(number));
        }
        let text = times.to_string();
        let lines: Vec<&str> = text.lines().map(str::trim_start).collect();
        assert_eq!(lines[..2], ["The slowest tests:", "21 s  test_21"]);
        assert_eq!(
            lines[20..],
            [
                "2 s  test_2",
                "The stages:",
                "60 s  compiling",
                "60 s  hosts"
            ]
        );
        assert!((times.minutes() - 2.0).abs() < 1e-9);
    }
}
