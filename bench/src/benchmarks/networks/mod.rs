//! `cargo xtask bench networks`: what a phone on the internet notices of a failover, in each kind of network. One module for each.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use pbx_tests::networks::Outcome;

use super::measured::{Definition, Measured, Values, chosen, count};
use super::output::Output;

mod balancer;
mod bgp;
mod elastic_ip;
mod late_call;
mod metallb;
mod srv;

/// In the order of the table.
const GROUPS: &[Group] = &[
    bgp::GROUP,
    metallb::GROUP,
    elastic_ip::GROUP,
    late_call::GROUP,
    balancer::GROUP,
    srv::GROUP,
];

/// The options.
#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    output: Output,
    /// Only these groups
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Runs of each fault
    #[arg(long, default_value_t = 3)]
    runs: usize,
}

/// One kind of network.
struct Group {
    /// For `--only`. The names of its figures begin with `networks.NAME.`.
    name: &'static str,
    figures: &'static [Definition],
    /// Makes the runs, usually by [`Measured::repeat`]. An error counts against all its figures.
    measure: fn(&Arguments, &mut Measured) -> Result<()>,
}

/// Measures, prints the table, and fails when a goal is missed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let mut figures = Vec::new();
    for group in chosen(GROUPS, &arguments.only, |group| group.name)? {
        let mut measured = Measured::default();
        if let Err(error) = (group.measure)(arguments, &mut measured) {
            eprintln!("    {}: {error:#}", group.name);
            let rows: Vec<_> = group.figures.iter().map(|row| row.name).collect();
            measured.record_failure(&rows, &format!("{error:#}"));
        }
        figures.extend(measured.figures(group.figures));
    }
    arguments.output.publish("networks", &figures)
}

/// The values of a call for the rows of its pause, of lost calls, and of answers by two nodes.
fn call_values([pause, lost, dual]: [&'static str; 3], outcome: &Outcome) -> Values {
    if let Some(why) = &outcome.call.lost {
        eprintln!("    the call is lost: {why}");
    }
    vec![
        (pause, ms(outcome.call.pause())),
        (lost, count(outcome.lost())),
        (dual, count(outcome.dual)),
    ]
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
