//! `cargo xtask bench fleet`: one operator creates many clusters, idles, reports many failovers at once, and restarts.

use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use pbx_tests::fleet::{self, Fleet};
use pbx_tests::measure::Goal;
use pbx_tests::programs;
use pbx_tests::scenario::steady::cpu_seconds;

use super::measured::{Definition, Measured, Values, count, figure};
use super::output::Output;

const IDLE: Duration = Duration::from_mins(1);
/// Longer than an operator waits for first reports.
const AFTER_RESTART: Duration = Duration::from_secs(10);
const KIB_PER_MIB: f64 = 1024.0;

#[rustfmt::skip]
const FIGURES: [Definition; 16] = [
    figure("fleet.clusters", "clusters of two nodes, each in a namespace of its own", "clusters", Goal::None),
    figure("fleet.objects_s", "all applied at once → all have their objects", "s", Goal::Max(300.0)),
    figure("fleet.create_writes", "the operator's writes for one cluster, until it serves", "writes", Goal::None),
    figure("fleet.create_reads", "… and its reads", "reads", Goal::None),
    figure("fleet.idle_mib", "idle for a minute: resident memory of the operator", "MiB", Goal::Max(192.0)),
    figure("fleet.idle_cpu", "… its share of one processor", "%", Goal::Max(5.0)),
    figure("fleet.idle_calls", "… its writes and reads, except those of its own Lease", "calls", Goal::Max(0.0)),
    figure("fleet.failovers_s", "a fifth of the clusters fail over within one second → every status is right", "s", Goal::Max(10.0)),
    figure("fleet.failover_writes", "… writes for one failover", "writes", Goal::None),
    figure("fleet.events_missing", "… failovers without an Event", "Events", Goal::Max(0.0)),
    figure("fleet.restart_s", "start of a new operator → it follows every sidecar", "s", Goal::Max(60.0)),
    figure("fleet.restart_writes", "… its writes", "writes", Goal::Max(0.0)),
    figure("fleet.restart_reads", "… its reads for one cluster, besides lists", "reads", Goal::None),
    figure("fleet.peak_mib", "the most resident memory in all of the above", "MiB", Goal::Max(192.0)),
    figure("fleet.lease_lost", "losses of the operator's Lease in all of the above", "losses", Goal::Max(0.0)),
    figure("fleet.warnings", "warnings in the operator's log", "lines", Goal::None),
];

/// Command-line options of the benchmark.
#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    output: Output,
    /// How many clusters
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(5..=10_000))]
    clusters: u32,
}

/// Measures, prints the table, and fails when a goal is missed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let mut measured = Measured::default();
    fleet::run(&programs::folder()?, arguments.clusters, |fleet| {
        for step in [create, idle, fail_over, restart] {
            let values = step(fleet, arguments.clusters)?;
            eprintln!("    {values:.2?}");
            measured.record(values);
        }
        Ok(())
    })?;
    arguments
        .output
        .publish("fleet", &measured.figures(&FIGURES))
}

fn create(fleet: &mut Fleet, clusters: u32) -> Result<Values> {
    let took = fleet.apply()?;
    fleet.start_pods()?;
    let (calls, clusters) = (fleet.settle()?, f64::from(clusters));
    Ok(vec![
        ("fleet.clusters", clusters),
        ("fleet.objects_s", took.as_secs_f64()),
        ("fleet.create_writes", count(calls.writes.len()) / clusters),
        ("fleet.create_reads", count(calls.reads.len()) / clusters),
    ])
}

fn idle(fleet: &mut Fleet, _: u32) -> Result<Values> {
    let process = fleet.operator.process();
    let (before, began) = (cpu_seconds(&process)?, Instant::now());
    std::thread::sleep(IDLE);
    let share = (cpu_seconds(&process)? - before) / began.elapsed().as_secs_f64();
    let calls = fleet.operator.take_calls()?;
    Ok(vec![
        ("fleet.idle_mib", process.memory_kib("VmRSS")? / KIB_PER_MIB),
        ("fleet.idle_cpu", share * 100.0),
        (
            "fleet.idle_calls",
            count(calls.writes.len() + calls.reads.len()),
        ),
    ])
}

fn fail_over(fleet: &mut Fleet, clusters: u32) -> Result<Values> {
    let took = fleet.fail_over(clusters / 5)?;
    let (calls, failovers) = (fleet.settle()?, f64::from(clusters / 5));
    let selector = "--field-selector=reason=AsteriskExited";
    let events = fleet.api.kubectl(&[
        "get",
        "events",
        "--all-namespaces",
        "--output=name",
        selector,
    ])?;
    Ok(vec![
        ("fleet.failovers_s", took.as_secs_f64()),
        (
            "fleet.failover_writes",
            count(calls.writes.len()) / failovers,
        ),
        (
            "fleet.events_missing",
            failovers - count(events.lines().count()),
        ),
    ])
}

fn restart(fleet: &mut Fleet, clusters: u32) -> Result<Values> {
    let first_peak = fleet.operator.process().memory_kib("VmHWM")?;
    let took = fleet.restart_operator()?;
    std::thread::sleep(AFTER_RESTART);
    let calls = fleet.settle()?;
    let operator = &fleet.operator;
    let peak = first_peak.max(operator.process().memory_kib("VmHWM")?);
    let warnings = operator.logged(r#""level":"WARN""#)?;
    for warning in warnings.iter().take(5) {
        eprintln!("    {warning}");
    }
    Ok(vec![
        ("fleet.restart_s", took.as_secs_f64()),
        ("fleet.restart_writes", count(calls.writes.len())),
        (
            "fleet.restart_reads",
            count(calls.reads.len()) / f64::from(clusters),
        ),
        ("fleet.peak_mib", peak / KIB_PER_MIB),
        (
            "fleet.lease_lost",
            count(operator.logged("leadership lost")?.len()),
        ),
        ("fleet.warnings", count(warnings.len())),
    ])
}
