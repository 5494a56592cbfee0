//! `cargo xtask bench e2e`: runs the groups within a time limit, continues after a failed run, and reports all figures.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use pbx_tests::test_cluster::{TestCluster, ready};

use super::figures::FIGURES;
use super::groups::{GROUPS, Group};
use super::measured::{Measured, chosen, earlier, merge_with_earlier};
use super::output::Output;

/// A group is abandoned after this many failed runs.
const MAX_FAILURES: usize = 3;

/// Command-line options of the benchmark.
#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    output: Output,
    /// Run this group only, such as kill or steady; may be repeated, and an unknown name lists the valid ones
    #[arg(long)]
    only: Vec<String>,
    /// How many runs of each group
    #[arg(long)]
    runs: Option<usize>,
    /// Begin no run after this many minutes
    #[arg(long, default_value_t = 28)]
    limit: u64,
    /// Take the figures not measured now from this file, written by an earlier run of the same code; may be repeated
    #[arg(long)]
    with: Vec<PathBuf>,
}

/// Measures, prints the table, and fails when a goal is missed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let groups = groups(&arguments.only)?;
    let earlier = earlier(&arguments.with)?;
    let office = ready()?;
    let end = Instant::now() + Duration::from_secs(arguments.limit * 60);
    let mut measured = Measured::default();
    for group in groups {
        let runs = arguments.runs.unwrap_or(group.runs);
        run_group(&mut measured, &office, group, (runs, end));
    }
    let now = measured.figures(&FIGURES);
    let figures = merge_with_earlier(&FIGURES, &now, &earlier, is_of_several_groups);
    arguments.output.publish("e2e", &figures)
}

/// Whether more than one group contributes to the figure `name`.
fn is_of_several_groups(name: &str) -> bool {
    let groups = GROUPS.iter();
    groups.filter(|group| group.figures.contains(&name)).count() > 1
}

fn groups(only: &[String]) -> Result<Vec<&'static Group>> {
    let mut groups = chosen(&GROUPS, only, |group| group.name)?;
    groups.retain(|group| !only.is_empty() || !group.only_when_asked);
    Ok(groups)
}

fn run_group(
    measured: &mut Measured,
    office: &TestCluster,
    group: &Group,
    (runs, end): (usize, Instant),
) {
    let mut failures = 0;
    for run in 0..runs {
        if Instant::now() > end {
            // Running out of time is a failure only within the group's default number of runs.
            if run < group.runs {
                measured.record_failure(group.figures, "no time was left");
            }
            return;
        }
        if failures >= MAX_FAILURES {
            eprintln!("{}: given up after {failures} failed runs", group.name);
            return;
        }
        let begun_at = Instant::now();
        let result = (group.run)(office, run);
        let seconds = begun_at.elapsed().as_secs_f64();
        let title = format!("{} {}/{runs} ({seconds:.1} s)", group.name, run + 1);
        match result {
            Ok(values) => {
                eprintln!("{title}: {}", describe(&values));
                measured.record(values);
            }
            Err(error) => {
                failures += 1;
                eprintln!("{title}: FAILED: {error:#}");
                measured.record_failure(group.figures, &format!("{error:#}"));
            }
        }
    }
}

fn describe(values: &[(&str, f64)]) -> String {
    let words: Vec<String> = values
        .iter()
        .map(|(name, value)| format!("{} {value:.1}", name.trim_start_matches("e2e.")))
        .collect();
    words.join(", ")
}

#[cfg(test)]
mod tests {
    use pbx_tests::measure::{Figure, Goal};

    use super::*;

    #[test]
    fn every_figure_of_a_group_is_defined_and_every_figure_measured() {
        let measured: Vec<&str> = GROUPS
            .iter()
            .flat_map(|group| group.figures.iter().copied())
            .collect();
        for name in &measured {
            assert!(FIGURES.iter().any(|figure| figure.name == *name), "{name}");
        }
        for figure in &FIGURES {
            assert!(measured.contains(&figure.name), "{}", figure.name);
        }
    }

    #[test]
    fn earlier_figures_are_kept_replaced_or_counted_together() {
        let of = |name: &str, value: f64| Figure::new(name, "", "", Goal::Max(1.0), &[value], &[]);
        let earlier = [
            of("e2e.kill_status_ms", 7.0),
            of("e2e.api_down", 5.0),
            of("e2e.dual", 0.0),
        ];
        let now = [of("e2e.api_down", 6.0), of("e2e.dual", 2.0)];
        let found: Vec<_> = merge_with_earlier(&FIGURES, &now, &earlier, is_of_several_groups)
            .into_iter()
            .map(|figure| (figure.name, figure.values))
            .collect();
        let expected = [
            ("e2e.kill_status_ms", vec![7.0]),
            ("e2e.api_down", vec![6.0]),
            ("e2e.dual", vec![2.0, 0.0]),
        ];
        assert_eq!(found, expected.map(|(name, values)| (name.into(), values)));
    }

    #[test]
    fn unknown_group_is_refused_by_name() {
        let error = groups(&["kil".into()]).err().unwrap().to_string();
        assert!(
            error.contains("kil") && error.contains("node_off"),
            "{error}"
        );
        assert!(
            groups(&[])
                .unwrap()
                .iter()
                .all(|group| group.name != "steady")
        );
    }
}
