//! `cargo xtask bench`: measured figures, as a table and as JSON.

use anyhow::{Context, Result};
use clap::Subcommand;
use pbx_tests::cluster::Cluster;

mod ami;
mod asterisk;
mod asterisk_rows;
mod calls;
mod database;
mod e2e;
mod failover;
mod faults;
mod figures;
mod fleet;
mod groups;
mod interfaces;
mod latency;
mod measured;
mod networks;
mod output;
mod state;
mod waits;

/// The benchmarks.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// The AMI hub against Asterisk's own manager, on a real Asterisk (needs root; up to 10 minutes)
    Ami(ami::Arguments),
    /// Answered calls that outlive their Asterisk, on bare hosts, with audio (needs root; 45 minutes)
    Calls(calls::Arguments),
    /// 10,000 endpoints in PostgreSQL: idle queries, and the time until a queue rings after a takeover (needs root; 10 minutes)
    Database(database::Arguments),
    /// A call from behind NAT through a failover: balancers, BGP, clouds' addresses and two sites (needs root; 20 minutes)
    Networks(networks::Arguments),
    /// Registrations, keys, voicemail and recordings on their way to the standbys, on bare hosts (needs root and 5 GB of disk; 15 minutes)
    State(state::Arguments),
    /// The clients' interfaces on bare hosts: event delay, crash detection, client load and round trips, compared with heartbeat (needs root and
    /// heartbeat; 20 minutes)
    Doors(interfaces::Arguments),
    /// Failovers of the whole system on the local cluster, from the cause to the first answer (needs root; up to 30 minutes)
    E2e(e2e::Arguments),
    /// An Asterisk that hangs, drains, reloads and is upgraded, on bare hosts and on the local cluster (needs root; ends within 30 minutes)
    Asterisk(asterisk::Arguments),
    /// Every fault of the page of failure modes, on bare hosts and on the local cluster (needs root; ends within 40 minutes, compiled)
    Faults(faults::Arguments),
    /// Where the time of a failover goes, by the flight recorders, on the local cluster (needs root; a few minutes)
    Latency(latency::Arguments),
    /// pbx-ha on bare hosts against keepalived, in turns, under the same faults (needs root, keepalived and nft; ends within 30 minutes)
    Failover(failover::Arguments),
    /// One operator with a thousand clusters, on a real API server with simulated pods (needs root; 10 minutes)
    Fleet(fleet::Arguments),
    /// What an owner waits for, with 30 and 10,000 phones: the first call, an edit, a rollout, and each verb of the plugin (needs root; 30 minutes)
    Waits(waits::Arguments),
}

/// Runs one command.
pub(crate) fn run(command: Command) -> Result<()> {
    match command {
        Command::Ami(arguments) => ami::run(&arguments),
        Command::Asterisk(arguments) => on_cluster(|| asterisk::run(&arguments)),
        Command::Calls(arguments) => calls::run(&arguments),
        Command::Database(arguments) => database::run(&arguments),
        Command::Networks(arguments) => networks::run(&arguments),
        Command::State(arguments) => state::run(&arguments),
        Command::Doors(arguments) => interfaces::run(&arguments),
        Command::E2e(arguments) => on_cluster(|| e2e::run(&arguments)),
        Command::Faults(arguments) => faults::run(&arguments),
        Command::Fleet(arguments) => fleet::run(&arguments),
        Command::Latency(arguments) => on_cluster(|| latency::run(&arguments)),
        Command::Waits(arguments) => on_cluster(|| waits::run(&arguments)),
        Command::Failover(arguments) => failover::run(&arguments),
    }
}

/// Runs a benchmark on the local cluster. If the cluster was not running before, it is torn down afterwards, even on failure.
fn on_cluster(measure: impl FnOnce() -> Result<()>) -> Result<()> {
    let was_running = Cluster::attach().is_ok();
    let measured = measure();
    if was_running {
        eprintln!("The cluster ran before, and goes on running: cargo xtask cluster down ends it.");
        return measured;
    }
    let ended = Cluster::down().context("end the cluster of the benchmark");
    measured.and(ended)
}
