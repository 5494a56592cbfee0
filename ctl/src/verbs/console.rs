//! `console [-- COMMAND]`: Asterisk's console on the active.

use std::io::IsTerminal as _;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::cluster::Cluster;
use crate::options::Options;
use crate::{Outcome, terminal};

/// Where the sidecar of a pod builds the configuration.
const POD_CONFIG_DIR: &str = "/run/pbx-ha/config";

/// The exit code of ssh's own errors.
const SSH_FAILED: i32 = 255;

#[derive(Args)]
pub struct Arguments {
    /// This node's console [default: the active's]
    #[arg(long)]
    node: Option<String>,
    /// Run this one command, such as: core show channels
    #[arg(trailing_var_arg = true)]
    command: Vec<String>,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, arguments.node.as_deref())?;
    let node = match &arguments.node {
        Some(node) => node.clone(),
        None => cluster.active()?.report.node,
    };
    let folder = match &cluster {
        Cluster::Kubernetes(_) => Path::new(POD_CONFIG_DIR),
        Cluster::Servers(server) => {
            let status = cluster.sidecar(&node).and_then(|sidecar| sidecar.status());
            ensure!(
                !status.is_ok_and(|status| status.report.detail == pbx_crds::report::VOTER),
                "{node} only votes, and has no Asterisk"
            );
            if node != server.node {
                terminal::note(&format!("The console of {node}, by ssh:"));
            }
            &server.config.asterisk.config_dir
        }
    };
    // Not by `join`, which on Windows writes a backslash.
    let (file, command) = (
        format!("{}/current/asterisk.conf", folder.display()),
        arguments.command.join(" "),
    );
    let is_interactive = command.is_empty();
    ensure!(
        !is_interactive || std::io::stdin().is_terminal(),
        "there is no terminal: name a command, as in console -- core show channels"
    );
    let mode: &[&str] = if is_interactive {
        &["-rvvv"]
    } else {
        &["-rx", &command]
    };
    let mut asterisk = cluster.command_on(
        &node,
        &[&["asterisk", "-C", &file], mode].concat(),
        is_interactive,
    )?;
    let status = asterisk
        .status()
        .with_context(|| format!("cannot start {}", asterisk.get_program().display()))?;
    if asterisk.get_program() == "ssh" && status.code() == Some(SSH_FAILED) {
        terminal::warn(&format!(
            "ssh to {node} has failed: let root log in there by a key, or run this command on {node}"
        ));
    }
    Ok(Outcome::ExitCode(
        status
            .code()
            .and_then(|code| code.try_into().ok())
            .unwrap_or(1),
    ))
}
