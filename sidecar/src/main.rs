//! `pbx-sidecar`: sends heartbeats to its peers, decides by a quorum lease which node is active, drives Asterisk, moves the traffic.
//!
//! Reading order: [`config`] (the file), [`startup`] (the threads, and how the libraries are connected), [`daemon`] (the loop around the core),
//! [`controller`] (all that may wait), [`listeners`] (what clients see). They use [`switchover`] (planned moves), [`kubernetes`] (API objects),
//! [`peer_streams`] (TCP between sidecars), [`state_store`] (what survives a restart), [`address_commands`] (the user's `check` and `take`),
//! [`backups`] (by schedule), [`shared_settings`] (from server to server), [`floating_addresses`] (which are new), [`host_checks`] (firewalls and upgrades of a server), [`metrics`] and [`tcp_listener`].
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
use crate::config::accepted::{self, Source};
use crate::config::{ConfigError, Environment};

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
    /// As root, for the unit: keep a copy of the file, unless it has a mistake. `run` reads that copy, if there is one.
    Accept {
        /// The sidecar's YAML file.
        #[arg(long, env = "PBXHA_CONFIG", default_value = "/etc/pbx-ha/sidecar.yaml")]
        config: PathBuf,
        /// Its edits of the cluster's settings are to count too, on all servers.
        #[arg(long)]
        reload: bool,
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
    let result = match Arguments::parse().command {
        CliCommand::Run { config } => run(&config),
        CliCommand::Check { config, fence } => check(&config, fence),
        CliCommand::Accept { config, reload } => {
            accepted::accept(&config, reload).map(|()| ExitCode::SUCCESS)
        }
        CliCommand::Services { config, stop } => run_services(&config, stop),
        CliCommand::Replay(request) => Ok(replay::run(&request)),
        CliCommand::Commands { config } => run_executor(&config),
        CliCommand::Install { directory } => Ok(exit_code(executor::install(&directory))),
    };
    result.unwrap_or_else(|error| {
        eprintln!("{error}");
        ExitCode::from(2)
    })
}

fn run(path: &Path) -> Result<ExitCode, ConfigError> {
    startup::restart::reap_earlier_children();
    let source = Source::find(path)?;
    let mut config = shared_settings::apply(source.load(&Environment::read())?, &source);
    pbx_guard::memory::limit_free_heap();
    startup::confinement::build(&config, path).apply();
    floating_addresses::select(&mut config, &source);
    Ok(exit_code(startup::run(Arc::new(config))))
}

fn run_executor(path: &Path) -> Result<ExitCode, ConfigError> {
    let commands = config::load_commands(path, &Environment::read())?;
    Ok(exit_code(executor::run(&commands)))
}

fn run_services(path: &Path, stops: bool) -> Result<ExitCode, ConfigError> {
    let settings = config::load_services(path)?;
    Ok(exit_code(startup::runtime().and_then(|runtime| {
        if stops {
            anyhow::ensure!(
                runtime.block_on(runner::stop(&settings)),
                "a service may still lead"
            );
            return Ok(());
        }
        Ok(runtime.block_on(runner::run(&settings))?)
    })))
}

fn check(path: &Path, tries_fence: bool) -> Result<ExitCode, ConfigError> {
    let source = Source::of_file(path)?;
    let invalid = |problems| ConfigError::Invalid {
        path: path.into(),
        problems,
    };
    let config = config::of_text(&source.text, &Environment::read()).map_err(invalid)?;
    if let Some(problem) = shared_settings::objection_to_reload(&config, &source) {
        return Err(invalid(vec![problem]));
    }
    if let Some(plan) = config.vip_plan.as_ref().filter(|_| tries_fence)
        && let Err(error) = pbx_vip::fence::try_rules(plan, config.settings.timing.deadtime)
    {
        eprintln!(
            "no standby could be fenced, so this server would never serve: {error}. The fence needs nftables 1.0 and Linux 5.16, or later ones"
        );
        return Ok(ExitCode::FAILURE);
    }
    if let Some(problem) = &config.next_key_problem {
        eprintln!("heartbeat.keyFile: the key beside it: {problem}");
        return Ok(ExitCode::from(2));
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
    Ok(ExitCode::SUCCESS)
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
