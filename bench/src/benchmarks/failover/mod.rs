//! `cargo xtask bench failover`: puts pbx-ha and other HA systems through identical faults, in turn, in network namespaces.

mod plan;
mod table;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Args;
use pbx_core::Timing;
use pbx_tests::failover::cost::{baseline_cost, baseline_heartbeat_cost, cost};
use pbx_tests::failover::{Fault, measure};
use pbx_tests::programs;
use pbx_tests::scenario::steady::SETTLED;

pub(super) use self::plan::responder;
use self::plan::{BEATS, CONTROL, DEFAULTS, FIGURES, Figure, SYSTEMS, System};
use self::table::{Measured, Row, ensure_met, markdown};
use super::measured::chosen;
use super::output::Output;

const COST_TIME: Duration = Duration::from_secs(15);
/// The heartbeat interval of `COST_PEER`.
const BEAT: Duration = Duration::from_millis(100);
/// After this many failures, a system is skipped until its next turn.
const MAX_FAILURES: usize = 3;
/// Maximum attempts at a run when the machine is too busy to probe.
const TRIES: usize = 3;

/// Command-line options of the benchmark.
#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    output: Output,
    /// This system only; may be repeated, and an unknown name lists the valid ones
    #[arg(long)]
    system: Vec<String>,
    /// This figure only, such as failover.kill; may be repeated
    #[arg(long)]
    only: Vec<String>,
    /// Runs per figure and system; the systems take turns, so load spikes and the time limit affect all of them
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Begin no run after this many minutes
    #[arg(long, default_value_t = 27)]
    limit: u64,
}

/// Measures, prints the table, and fails when a goal is missed or could not be judged.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let systems = chosen(&SYSTEMS, &arguments.system, |system| system.name)?;
    let figures = chosen(&FIGURES, &arguments.only, |figure| figure.name)?;
    // Build time does not count against the limit.
    programs::folder()?;
    let end = Instant::now() + Duration::from_secs(arguments.limit * 60);
    let mut measured = Measured::default();
    for turn in 0..arguments.runs {
        for system in &systems {
            if let Err(error) = take_turn(system, &figures, turn, end, &mut measured) {
                eprintln!("{}: {error:#}", system.name);
                for figure in &figures {
                    measured.record_failure(system.name, figure.name, &format!("{error:#}"));
                }
            }
        }
    }
    report(arguments, &measured.rows(&systems, &figures))
}

fn report(arguments: &Arguments, rows: &[Row]) -> Result<()> {
    arguments.output.write("failover", &markdown(rows), rows)?;
    ensure_met(rows)
}

/// Starts one system, injects every fault once, and tears the system down.
fn take_turn(
    system: &System,
    figures: &[&'static Figure],
    turn: usize,
    end: Instant,
    measured: &mut Measured,
) -> Result<()> {
    let mut contender = (system.start)()?;
    let mut failures = 0;
    if turn == 0 {
        if system.name == DEFAULTS {
            std::thread::sleep(SETTLED);
        }
        let cost = match system.name {
            CONTROL => baseline_cost(COST_TIME, BEAT)?,
            BEATS => {
                let beat = Timing::default().keepalive;
                baseline_heartbeat_cost(contender.lan(), COST_TIME, beat)?
            }
            _ => cost(contender.as_mut(), COST_TIME)?,
        };
        measured.record_cost(system.name, cost);
    }
    for figure in figures.iter().filter(|figure| system.applies_to(figure)) {
        if Instant::now() > end {
            return Ok(());
        }
        let title = format!("{} {} turn {}", system.name, figure.name, turn + 1);
        for _ in 0..TRIES {
            let result = match measure(contender.as_mut(), figure.fault) {
                Ok(result) => result,
                Err(error) => {
                    failures += 1;
                    eprintln!("{title}: {error:#}");
                    measured.record_failure(system.name, figure.name, &format!("{error:#}"));
                    ensure!(
                        failures < MAX_FAILURES,
                        "given up after {failures} failed runs"
                    );
                    break;
                }
            };
            eprintln!("{title}: {result:?}");
            let is_stalled = result.is_stalled;
            measured.record(system.name, figure.name, result);
            // A short partition lengthens the default deadtime, so a second one would move nothing.
            if !is_stalled || (system.name == DEFAULTS && figure.fault == Fault::Partition) {
                break;
            }
        }
    }
    Ok(())
}
