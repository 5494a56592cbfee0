//! Turns the runs of the failover benchmark into JSON and Markdown rows that compare each system with the peer. No I/O.

use std::collections::BTreeMap;
use std::fmt::Write;

use anyhow::{Result, ensure};
use pbx_tests::failover::cost::Cost;
use pbx_tests::failover::{Fault, Run};
use pbx_tests::measure::{Spread, median};
use serde::Serialize;

use super::plan::{COST_PEER, DEFAULTS, Figure, Goal, PEER, SHORTEST, System};

/// How far the outage may exceed the peer's with the shortest deadtime.
const ALLOWANCE_MS: f64 = 10.0;

/// All runs.
#[derive(Default)]
pub(super) struct Measured {
    runs: BTreeMap<(&'static str, &'static str), Vec<Run>>,
    costs: BTreeMap<&'static str, Cost>,
    failures: BTreeMap<(&'static str, &'static str), Vec<String>>,
}

/// One figure of one system.
#[derive(Serialize)]
pub(super) struct Row {
    pub(super) figure: &'static str,
    pub(super) system: &'static str,
    pub(super) unit: &'static str,
    /// The number of runs in which the probe did not stall.
    pub(super) n: usize,
    pub(super) min: f64,
    pub(super) median: f64,
    pub(super) max: f64,
    /// The longest time without an answer in any of these runs, until 1.5 s after the fault.
    pub(super) longest: Option<f64>,
    /// Answers by two nodes at the same time, in all runs.
    pub(super) dual: usize,
    /// Runs in which another node served.
    pub(super) moved: usize,
    /// The peer's median in the same run of the benchmark.
    pub(super) peer: Option<f64>,
    pub(super) ratio: Option<f64>,
    pub(super) goal: String,
    /// `None` without a goal, and where only the missing peer could decide it.
    pub(super) met: Option<bool>,
    /// The goal depends on the peer's median, and the peer has no run without a stall.
    pub(super) lacks_peer: bool,
    /// Runs excluded because the machine was too busy to probe.
    pub(super) stalled: usize,
    pub(super) values: Vec<f64>,
    pub(super) failures: Vec<String>,
}

impl Measured {
    pub(super) fn record(&mut self, system: &'static str, figure: &'static str, run: Run) {
        self.runs.entry((figure, system)).or_default().push(run);
    }

    pub(super) fn record_cost(&mut self, system: &'static str, cost: Cost) {
        self.costs.insert(system, cost);
    }

    pub(super) fn record_failure(&mut self, system: &'static str, figure: &'static str, why: &str) {
        self.failures
            .entry((figure, system))
            .or_default()
            .push(why.to_owned());
    }

    /// One row per figure and system that was run, grouped by figure.
    pub(super) fn rows(
        &self,
        systems: &[&'static System],
        figures: &[&'static Figure],
    ) -> Vec<Row> {
        let mut rows = Vec::new();
        for figure in figures {
            for system in systems {
                rows.extend(self.row(figure, system));
            }
        }
        for system in systems {
            rows.extend(self.cost_rows(system).into_iter().flatten());
        }
        rows
    }

    fn row(&self, figure: &'static Figure, system: &'static System) -> Option<Row> {
        let key = (figure.name, system.name);
        let failures = self.failures.get(&key).cloned().unwrap_or_default();
        let runs = self.runs.get(&key).map_or(&[][..], Vec::as_slice);
        if runs.is_empty() && failures.is_empty() {
            return None;
        }
        let quiet: Vec<&Run> = runs.iter().filter(|run| !run.is_stalled).collect();
        let values: Vec<f64> = quiet.iter().map(|run| outage_ms(figure, run)).collect();
        let peer = self.peer_median(figure).filter(|_| system.is_ours);
        let moved = runs.iter().filter(|run| run.has_moved).count();
        let dual = runs.iter().map(|run| run.by_two).sum();
        let mut row = Row {
            stalled: runs.len() - quiet.len(),
            longest: quiet.iter().map(|run| run.gap_ms).max_by(f64::total_cmp),
            dual,
            moved,
            failures,
            ..row_of(figure.name, system.name, "ms", values, peer)
        };
        if system.is_ours {
            let goal = limit_ms(figure.goal, system.name, peer);
            let wanted = figure.expects_failover(system.name);
            row.goal = goal_text(figure, goal, wanted);
            let is_moved_right =
                wanted.is_none_or(|moves| moved == if moves { runs.len() } else { 0 });
            let compared = if matches!(figure.goal, Goal::HalfOfPeer(_)) {
                row.median
            } else {
                row.max
            };
            let is_quick = goal.is_none_or(|most| compared <= most) && row.n > 0;
            let is_met = dual == 0 && is_moved_right && is_quick && row.failures.is_empty();
            row.lacks_peer = peer.is_none() && needs_peer(figure.goal, system.name);
            row.met = (!is_met || !row.lacks_peer).then_some(is_met);
        }
        Some(row)
    }

    fn peer_median(&self, figure: &'static Figure) -> Option<f64> {
        let runs = self.runs.get(&(figure.name, PEER))?;
        let quiet = runs
            .iter()
            .filter(|run| !run.is_stalled)
            .map(|run| outage_ms(figure, run));
        median(&quiet.collect::<Vec<_>>()).ok()
    }

    fn cost_rows(&self, system: &'static System) -> Option<[Row; 2]> {
        let cost = self.costs.get(system.name)?;
        // Without goals: `bench e2e` has the one for memory, and processor time varies too much between runs.
        let peer = self
            .costs
            .get(COST_PEER)
            .filter(|_| system.name == DEFAULTS);
        let cpu = row_of(
            "failover.cost_cpu",
            system.name,
            "s/h",
            vec![cost.cpu_s_per_h],
            peer.map(|peer| peer.cpu_s_per_h),
        );
        let rss = row_of(
            "failover.cost_rss",
            system.name,
            "MiB",
            vec![cost.rss_mib],
            peer.map(|peer| peer.rss_mib),
        );
        Some([cpu, rss])
    }
}

/// The outage that the client saw. For a kill or switchover, only the gap at the move counts: later gaps come from the restarting
/// Asterisk, which shares this machine's CPUs with the other hosts.
fn outage_ms(figure: &Figure, run: &Run) -> f64 {
    let is_moment = matches!(figure.fault, Fault::Kill | Fault::Switchover);
    run.move_ms.filter(|_| is_moment).unwrap_or(run.gap_ms)
}

fn row_of(
    figure: &'static str,
    system: &'static str,
    unit: &'static str,
    values: Vec<f64>,
    peer: Option<f64>,
) -> Row {
    let Spread { min, median, max } = Spread::of(&values).unwrap_or_default();
    Row {
        figure,
        system,
        unit,
        n: values.len(),
        min,
        median,
        max,
        longest: None,
        dual: 0,
        moved: 0,
        peer,
        ratio: peer.filter(|peer| *peer > 0.0).map(|peer| median / peer),
        goal: String::new(),
        met: None,
        lacks_peer: false,
        stalled: 0,
        values,
        failures: Vec::new(),
    }
}

fn needs_peer(goal: Goal, system: &str) -> bool {
    match goal {
        Goal::None => false,
        Goal::HalfOfPeer(_) => true,
        Goal::Detected => system == SHORTEST,
    }
}

fn limit_ms(goal: Goal, system: &str, peer: Option<f64>) -> Option<f64> {
    match goal {
        Goal::None => None,
        Goal::HalfOfPeer(most) => Some(peer.map_or(most, |peer| most.min(peer / 2.0))),
        Goal::Detected if system == SHORTEST => peer.map(|peer| peer + ALLOWANCE_MS),
        Goal::Detected if system == DEFAULTS => Some(830.0),
        Goal::Detected => Some(330.0),
    }
}

fn goal_text(figure: &Figure, limit: Option<f64>, moves: Option<bool>) -> String {
    let mut words = vec!["dual 0".to_owned()];
    if let Some(limit) = limit {
        let what = if matches!(figure.goal, Goal::HalfOfPeer(_)) {
            "median"
        } else {
            "max"
        };
        words.push(format!("{what} ≤ {limit:.0} ms"));
    }
    match moves {
        Some(true) => words.push("moves".into()),
        Some(false) => words.push("no move".into()),
        None => {}
    }
    words.join(", ")
}

/// Fails if a row misses its goal or could not be judged.
pub(super) fn ensure_met(rows: &[Row]) -> Result<()> {
    let faults = rows.iter().filter_map(|row| {
        let fault = match row.met {
            Some(false) => "goal missed".to_owned(),
            None if row.lacks_peer => format!("not judged, needs a run of {PEER} without a stall"),
            _ => return None,
        };
        Some(format!("{} of {}: {fault}", row.figure, row.system))
    });
    let faults: Vec<String> = faults.collect();
    ensure!(faults.is_empty(), "{}", faults.join("; "));
    Ok(())
}

/// Renders the rows as a Markdown table.
pub(super) fn markdown(rows: &[Row]) -> String {
    let mut table = "| figure | system | runs | min | median | max | unit | longest | dual | moved | × peer | goal | met |\n\
                     |---|---|---|---|---|---|---|---|---|---|---|---|---|\n"
        .to_owned();
    for row in rows {
        let ratio = row
            .ratio
            .map_or_else(String::new, |ratio| format!("{ratio:.2}"));
        let met = match row.met {
            Some(true) => "yes",
            Some(false) => "no",
            None if row.lacks_peer => "not judged",
            None => "",
        };
        let longest = row
            .longest
            .map_or_else(String::new, |longest| format!("{longest:.1}"));
        let n = runs_text(row);
        let [min, median, max] = [row.min, row.median, row.max].map(|it| match row.n {
            0 => String::new(),
            _ => format!("{it:.1}"),
        });
        writeln!(
            table,
            "| `{}` | {} | {n} | {min} | {median} | {max} | {} | {longest} | {} | {} | {ratio} | {} | {met} |",
            row.figure,
            row.system,
            row.unit,
            row.dual,
            row.moved,
            row.goal
        )
        .expect("a text can grow");
    }
    table
}

fn runs_text(row: &Row) -> String {
    let mut text = row.n.to_string();
    for (count, what) in [(row.stalled, "busy"), (row.failures.len(), "failed")] {
        if count > 0 {
            write!(text, " (+{count} {what})").expect("a text can grow");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::benchmarks::failover::plan::{FIGURES, SYSTEMS};

    fn run(gap_ms: f64, by_two: usize, has_moved: bool) -> Run {
        Run {
            gap_ms,
            move_ms: has_moved.then_some(gap_ms),
            by_two,
            has_moved,
            is_stalled: false,
        }
    }

    fn kill_row(peer_ms: f64, own: Run) -> Row {
        let ours = SYSTEMS
            .iter()
            .find(|one| one.name == "pbx-ha-300ms")
            .unwrap();
        let kill = FIGURES
            .iter()
            .find(|figure| figure.name == "failover.kill")
            .unwrap();
        let mut measured = Measured::default();
        measured.record(PEER, kill.name, run(peer_ms, 0, true));
        measured.record(ours.name, kill.name, own);
        measured.rows(&[ours], &[kill]).remove(0)
    }

    #[test]
    fn a_goal_is_held_against_the_peer_of_the_same_run() {
        assert_eq!(kill_row(24.0, run(8.0, 0, true)).met, Some(true));
        assert_eq!(kill_row(12.0, run(8.0, 0, true)).met, Some(false));
        assert_eq!(kill_row(90.0, run(11.0, 0, true)).met, Some(false));
    }

    #[test]
    fn a_row_without_its_peer_is_not_judged_and_fails_the_command() {
        let ours = SYSTEMS.iter().find(|one| one.name == SHORTEST).unwrap();
        let with_goal = |figure: &&Figure| !matches!(figure.goal, Goal::None);
        for figure in FIGURES.iter().filter(with_goal) {
            let own = || run(1.0, 0, figure.expects_failover(ours.name).unwrap_or(true));
            let stalled = Run {
                is_stalled: true,
                ..own()
            };
            let mut measured = Measured::default();
            measured.record(ours.name, figure.name, own());
            measured.record(PEER, figure.name, stalled);
            let rows = measured.rows(&[ours], &[figure]);
            assert!(
                markdown(&rows).ends_with("| not judged |\n"),
                "{}",
                figure.name
            );
            assert!(ensure_met(&rows).is_err());
            measured.record(PEER, figure.name, run(24.0, 0, true));
            ensure_met(&measured.rows(&[ours], &[figure])).unwrap();
        }
    }

    #[test]
    fn a_kill_takes_what_its_move_takes_and_the_rest_is_shown_beside() {
        let later = Run {
            gap_ms: 30.0,
            ..run(8.0, 0, true)
        };
        let row = kill_row(24.0, later);
        assert_eq!(
            (row.median, row.longest, row.met),
            (8.0, Some(30.0), Some(true))
        );
    }

    #[test]
    fn an_answer_by_two_or_a_move_that_failed_misses_every_goal() {
        assert_eq!(kill_row(24.0, run(8.0, 1, true)).met, Some(false));
        assert_eq!(kill_row(24.0, run(8.0, 0, false)).met, Some(false));
    }

    #[test]
    fn one_move_among_many_runs_misses_a_goal_of_none() {
        let ours = SYSTEMS.iter().find(|one| one.name == "pbx-ha-300ms");
        let rules = FIGURES
            .iter()
            .find(|figure| figure.name == "failover.degraded_rules");
        let (ours, rules) = (ours.unwrap(), rules.unwrap());
        let mut measured = Measured::default();
        for (has_moved, met) in [(false, true), (true, false), (false, false)] {
            measured.record(ours.name, rules.name, run(8.0, 0, has_moved));
            assert_eq!(measured.rows(&[ours], &[rules])[0].met, Some(met));
        }
    }

    #[test]
    fn the_table_has_a_line_for_each_row() {
        let table = markdown(&[kill_row(24.0, run(8.0, 0, true))]);
        assert!(
            table
                .lines()
                .last()
                .unwrap()
                .starts_with("| `failover.kill` | pbx-ha-300ms | 1 | 8.0 |"),
            "{table}"
        );
    }
}
