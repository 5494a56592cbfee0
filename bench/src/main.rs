//! The long runs: benchmarks, model checker, simulation, soak, fuzzing. `cargo xtask` passes these commands on to this program, so that the
//! demo does not wait for it to compile.

use std::process::ExitCode;

use anyhow::Result;
use clap::Parser;
use pbx_tests::results::exit_code;

mod benchmarks;
mod fuzz;
mod model;
mod simulate;
mod soak;

#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
enum Command {
    /// Model-check the real core: at most one node serves, in every interleaving of a few faults
    Model(model::Arguments),
    /// Run the real core in random simulations: at most one node serves, and one does after the last fault
    Simulate(simulate::Arguments),
    /// Soak three real hosts under CPU load: no fault is injected, so no failover may occur (needs root)
    Soak(soak::Arguments),
    /// Give the protocol parsers random and mutated bytes
    Fuzz(fuzz::Arguments),
    /// Run a benchmark
    Bench {
        /// Measure the release build, which takes minutes longer to compile
        #[arg(long, global = true)]
        release: bool,
        #[command(subcommand)]
        command: benchmarks::Command,
    },
    /// Answer SIP OPTIONS at an address: the small service of the failover benchmark
    #[command(hide = true)]
    Responder {
        /// The address to listen on.
        address: std::net::SocketAddrV4,
    },
}

fn main() -> ExitCode {
    pbx_tests::programs::build_on_demand();
    exit_code(run(Command::parse()))
}

fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Model(arguments) => model::run(&arguments)?,
        Command::Simulate(arguments) => simulate::run(&arguments)?,
        Command::Soak(arguments) => soak::run(&arguments)?,
        Command::Fuzz(arguments) => fuzz::run(&arguments)?,
        Command::Bench { release, command } => {
            if release {
                pbx_tests::images::use_release_profile();
            }
            benchmarks::run(command)?;
        }
        Command::Responder { address } => pbx_tests::failover::responder::serve(address)?,
    }
    Ok(ExitCode::SUCCESS)
}
