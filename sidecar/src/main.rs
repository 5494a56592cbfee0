//! `pbx-sidecar`: sends heartbeats to its peers, decides by a quorum lease which node is active, drives Asterisk, moves the traffic.
//!
//! Reading order: [`config`] (the file), [`startup`] (the threads, and how the libraries are connected), [`daemon`] (the loop around the core),
//! [`controller`] (all that may wait), [`listeners`] (what clients see). They use [`switchover`] (planned moves), [`kubernetes`] (API objects),
//! [`peer_streams`] (TCP between sidecars), [`state_store`] (what survives a restart), [`address_commands`] (the user's `check` and `take`),
//! [`backups`] (by schedule), [`floating_addresses`] (which are new), [`host_checks`] (firewalls and upgrades of a server), [`metrics`] and [`tcp_listener`].
//!
//! Exit codes: 0 the node has left, 1 it could not go on, 2 the file is wrong.
//!
//! Invariants:
//! - Each piece of state has one owner, and the core's thread waits only for events.
//! - An address is never released, and no command's result changes the role.
//! - The web page (`listeners/http/page/`) has no build step, and makes no markup from strings.

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod address_commands;
mod backups;
mod config;
mod controller;
mod daemon;
mod data_age;
mod floating_addresses;
mod host_checks;
mod kubernetes;
mod listeners;
mod metrics;
mod peer_streams;
mod recordings;
#[cfg(test)]
mod sample_tests;
mod shared_settings;
mod startup;
mod state_store;
mod surroundings;
mod switchover;
mod tcp_listener;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Parser, Subcommand};
use pbx_recorder::replay;
use pbx_runner::runner;
use rustix::process::{DumpableBehavior, set_dumpable_behavior};

use crate::address_commands::executor;
use crate::config::{Environment, ValidatedConfig};

#[derive(Parser)]
#[command(version, about = "One node of a highly available Asterisk")]
struct Arguments {
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Subcommand)]
enum CliCommand {
    /// Run the node.
    Run {
        /// The sidecar's YAML file.
        #[arg(long, env = "PBXHA_CONFIG", default_value = "/etc/pbx-ha/sidecar.yaml")]
        config: PathBuf,
    },
    /// Check the file, say every problem, and change nothing.
    Check {
        /// The sidecar's YAML file.
        #[arg(long, env = "PBXHA_CONFIG", default_value = "/etc/pbx-ha/sidecar.yaml")]
        config: PathBuf,
        /// As root: also ask nft and the kernel whether they would take the fence's rules.
        #[arg(long)]
        fence: bool,
    },
    /// As root: have the file's `services` follow this node's role.
    Services {
        /// The sidecar's YAML file.
        #[arg(long, env = "PBXHA_CONFIG", default_value = "/etc/pbx-ha/sidecar.yaml")]
        config: PathBuf,
        /// Have each follow nobody, and end.
        #[arg(long)]
        stop: bool,
    },
    /// Run the core again on what a flight recorder kept, and tell step by step why.
    Replay(replay::ReplayArgs),
    /// In a pod: run `network.commands` for the sidecar, in the container that has their credentials.
    #[command(hide = true)]
    Commands {
        /// The sidecar's YAML file.
        #[arg(long)]
        config: PathBuf,
    },
    /// In a pod: copy this program and the guard to where that container finds them.
    #[command(hide = true)]
    Install { directory: PathBuf },
}

fn main() -> ExitCode {
    pbx_support::panic::abort_on_panic();
    pbx_support::log::init_json();
    // Before any key is read: on a server Asterisk is the same user, and could have it dumped by a signal.
    if let Err(error) = set_dumpable_behavior(DumpableBehavior::NotDumpable) {
        tracing::warn!(%error, "cannot forbid core dumps, which would hold the keys");
    }
    let (path, is_check, tries_fence) = match Arguments::parse().command {
        CliCommand::Run { config } => (config, false, false),
        CliCommand::Check { config, fence } => (config, true, fence),
        CliCommand::Services { config, stop } => return run_services(&config, stop),
        CliCommand::Replay(request) => return replay::run(&request),
        CliCommand::Commands { config } => return run_executor(&config),
        CliCommand::Install { directory } => return exit_code(executor::install(&directory)),
    };
    match config::load(&path, &Environment::read()) {
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
        Ok(validated) if is_check => print_check_result(&path, &validated, tries_fence),
        Ok(checked) => {
            if let Some(problem) = config::wrong_machine(&checked.file) {
                eprintln!("{}: {problem}", path.display());
                return ExitCode::from(2);
            }
            let mut checked = shared_settings::apply(checked, &path, &Environment::read());
            pbx_guard::memory::limit_free_heap();
            startup::confinement::build(&checked, &path).apply();
            floating_addresses::select(&mut checked, &path);
            exit_code(startup::run(Arc::new(checked)))
        }
    }
}

fn run_executor(path: &Path) -> ExitCode {
    match config::load_commands(path, &Environment::read()) {
        Ok(commands) => exit_code(executor::run(&commands)),
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
    }
}

fn run_services(path: &Path, stops: bool) -> ExitCode {
    let settings = match config::load_services(path) {
        Ok(settings) => settings,
        Err(error) => {
            eprintln!("{error}");
            return ExitCode::from(2);
        }
    };
    exit_code(startup::runtime().and_then(|runtime| {
        if stops {
            anyhow::ensure!(
                runtime.block_on(runner::stop(&settings)),
                "a service may still lead"
            );
            return Ok(());
        }
        Ok(runtime.block_on(runner::run(&settings))?)
    }))
}

fn print_check_result(path: &Path, config: &ValidatedConfig, tries_fence: bool) -> ExitCode {
    if let Some(plan) = config.vip_plan.as_ref().filter(|_| tries_fence)
        && let Err(error) = pbx_vip::fence::try_rules(plan, config.settings.timing.deadtime)
    {
        eprintln!(
            "no standby could be fenced, so this server would never serve: {error}. The fence needs nftables 1.0 and Linux 5.16, or later ones"
        );
        return ExitCode::FAILURE;
    }
    if let Some(problem) = &config.next_key_problem {
        eprintln!("heartbeat.keyFile: the key beside it: {problem}");
        return ExitCode::from(2);
    }
    if let Some(unknown) = &config.unknown_fields {
        eprintln!("warning: {unknown}");
    }
    let folders = config.file.asterisk.copied_folders.iter();
    for folder in folders.filter(|it| is_read_only_in_unit(it)) {
        let folder = folder.display();
        eprintln!(
            "warning: asterisk.copiedFolders: the sidecar's unit may not write {folder}, unless you have added ReadWritePaths={folder} by systemctl edit pbx-ha-sidecar"
        );
    }
    println!("{}: ok", path.display());
    ExitCode::SUCCESS
}

/// By `ProtectSystem` and `ReadWritePaths` of examples/systemd/pbx-ha-sidecar.service.
fn is_read_only_in_unit(folder: &Path) -> bool {
    let is_below = |parents: &[&str]| parents.iter().any(|it| folder.starts_with(it));
    is_below(&["/usr", "/boot", "/efi"])
        && !is_below(&["/usr/share/asterisk", "/usr/local/share/asterisk"])
}

fn exit_code(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "fatal error in the sidecar");
            ExitCode::FAILURE
        }
    }
}
