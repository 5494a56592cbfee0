//! `pbx-sidecar`: sends heartbeats to its peers, decides by a quorum lease which node is active, drives Asterisk, moves the traffic.
//!
//! Reading order: [`config`] (the file), [`startup`] (the threads, and how the libraries are connected), [`daemon`] (the loop around the core),
//! [`controller`] (all that may wait), [`listeners`] (what clients see). Exit codes: 0 the node has left, 1 it could not go on, 2 the file is wrong.

mod config;
mod controller;
mod daemon;
mod kubernetes;
mod listeners;
mod metrics;
mod peer_streams;
#[cfg(test)]
mod sample_tests;
mod startup;
mod state_store;
mod switchover;
mod tcp_listener;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;

use clap::{Parser, Subcommand};
use pbx_recorder::replay;

use crate::config::{Checked, Environment};

#[derive(Parser)]
#[command(version, about = "One node of a highly available Asterisk")]
struct Arguments {
    #[command(subcommand)]
    command: Verb,
}

#[derive(Subcommand)]
enum Verb {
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
    },
    /// Run the core again on what a flight recorder kept, and tell step by step why.
    Replay(replay::Request),
}

fn main() -> ExitCode {
    pbx_support::log::as_json();
    let (path, is_check) = match Arguments::parse().command {
        Verb::Run { config } => (config, false),
        Verb::Check { config } => (config, true),
        Verb::Replay(request) => return replay::run(&request),
    };
    match config::load(&path, &Environment::read()) {
        Err(error) => {
            eprintln!("{error}");
            ExitCode::from(2)
        }
        Ok(checked) if is_check => tell_check(&path, &checked),
        Ok(checked) => end(startup::run(Arc::new(checked))),
    }
}

fn tell_check(path: &Path, checked: &Checked) -> ExitCode {
    if let Some(problem) = &checked.next_key_problem {
        eprintln!("heartbeat.keyFile: the key beside it: {problem}");
        return ExitCode::from(2);
    }
    println!("{}: ok", path.display());
    ExitCode::SUCCESS
}

fn end(result: anyhow::Result<()>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(error = format!("{error:#}"), "the sidecar cannot go on");
            ExitCode::FAILURE
        }
    }
}
