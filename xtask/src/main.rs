//! Project tasks, run as `cargo xtask COMMAND`. Each command is a file here or in `bench/` that delegates to a library.

use std::os::unix::process::CommandExt as _;
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Args, Parser, Subcommand};
use pbx_tests::images::{Architecture, Contents};
use pbx_tests::results::exit_code;
use pbx_tests::tools::cargo;

mod chaos;
mod citations;
mod cluster;
mod demo;
mod dist;
mod generate;
mod manual;
mod reasons;
mod reference;
mod release_checks;
mod samples;
mod suite;
mod tidy;

/// The project's own commands.
#[derive(Parser)]
#[command(name = "cargo xtask", bin_name = "cargo xtask")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// A real Kubernetes of several nodes on this machine, without Docker (needs root)
    #[command(subcommand)]
    Cluster(cluster::Command),
    /// Show a call that survives two failovers on a real Kubernetes, from nothing (needs root)
    Demo(demo::Arguments),
    /// Write a release into one folder: images, chart, packages, plugin, manual; and push it (needs root)
    Dist(dist::Arguments),
    /// Build the manual into a site with search
    Manual {
        /// The site's folder, which is replaced
        #[arg(long, value_name = "DIR", default_value = "target/manual")]
        out: std::path::PathBuf,
    },
    /// Print the licence texts of all that is compiled into the programs
    Licences,
    /// Run lints, unit tests, and end-to-end tests on hosts and on a local Kubernetes (needs root)
    Test(suite::Arguments),
    /// Let random troubles befall an office at work, and compare it with a plain Asterisk (needs root)
    Chaos(chaos::Arguments),
    /// Make the runs that a release needs, each once for this commit, and record their results (needs root)
    CheckRelease(release_checks::Arguments),
    /// Run everything that needs neither root nor a cluster: format, lints, tidy, licences, unit tests, generated files, chart
    Ci,
    /// Check the rules that neither rustfmt nor clippy knows
    Tidy,
    /// Model-check the real core: at most one node serves, in every interleaving of a few faults
    Model(ForwardedArgs),
    /// Run the real core in random simulations: at most one node serves, and one does after the last fault
    Simulate(ForwardedArgs),
    /// Soak three real hosts under CPU load: no fault is injected, so no failover may occur (needs root)
    Soak(ForwardedArgs),
    /// Fuzz the codecs of the client protocols with random and mutated bytes
    Fuzz(ForwardedArgs),
    /// Run a benchmark
    Bench(ForwardedArgs),
    /// Write the generated files: the chart's CRD, and the manual's fields, reasons, metrics and verbs
    Generate {
        /// Only check that the files are up to date
        #[arg(long)]
        check: bool,
    },
}

#[derive(Args)]
#[command(disable_help_flag = true)]
struct ForwardedArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<std::ffi::OsString>,
}

fn main() -> ExitCode {
    exit_code(run(Arguments::parse().command))
}

fn run(command: Command) -> Result<ExitCode> {
    match command {
        Command::Cluster(command) => cluster::run(command)?,
        Command::Demo(arguments) => demo::run(&arguments)?,
        Command::Dist(arguments) => dist::run(&arguments)?,
        Command::Manual { out } => {
            manual::build(&out)?;
            println!("{}", out.join("index.html").display());
        }
        Command::Licences => print!(
            "{}",
            Contents::of_programs(Architecture::NATIVE)?.licences()?
        ),
        Command::Test(arguments) => return suite::run(&arguments),
        Command::Chaos(arguments) => chaos::run(arguments)?,
        Command::CheckRelease(arguments) => return release_checks::run(&arguments),
        Command::Ci => return suite::run(&suite::Arguments::ci()),
        Command::Tidy => tidy::check()?,
        Command::Model(_)
        | Command::Simulate(_)
        | Command::Soak(_)
        | Command::Fuzz(_)
        | Command::Bench(_) => {
            let mut bench = cargo();
            bench.arg("run").args(&suite::WORKSPACE[1..]);
            // The fuzzed codecs take millions of inputs. Demo and tests need not wait for that optimisation.
            bench.arg("--config=profile.dev.package.pbx-compat.opt-level=2");
            bench.args(["--example", "bench", "--"]);
            // Files that the arguments name are relative to the caller's folder.
            bench.current_dir(std::env::current_dir()?);
            return Err(bench.args(std::env::args_os().skip(1)).exec()).context("start cargo");
        }
        Command::Generate { check } => generate::run(check)?,
    }
    Ok(ExitCode::SUCCESS)
}
