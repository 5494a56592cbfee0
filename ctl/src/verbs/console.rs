//! `console [-- COMMAND]`: Asterisk's console on the active.

use std::io::{IsTerminal as _, stderr, stdout};

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::cluster::{Cluster, login};
use crate::options::Options;
use crate::{Outcome, terminal};

/// In a pod the console has Asterisk's own rights, and so may read its files.
const IN_POD: [&str; 3] = ["asterisk", "-C", "/run/pbx-ha/config/current/asterisk.conf"];
/// On a server it has root's, so it gets an empty asterisk.conf. Asterisk's user can write the real one, by which even a remote console makes folders,
/// and runs the `#exec` of logger.conf (`ast_init_logger_for_socket_console` in Asterisk's main/logger.c). `astctl` may have renamed the socket.
/// The console is needed most when the disk is full or read-only, so the empty file is in memory.
const ON_SERVER: [&str; 4] = [
    "sh",
    "-ec",
    r#"empty=$(mktemp -p /run 2> /dev/null || mktemp -p /dev/shm 2> /dev/null || mktemp); exec 3< "$empty"; rm "$empty"
    socket=/run/asterisk/asterisk.ctl
    for other in /run/asterisk/*; do [ -S "$socket" ] || [ ! -S "$other" ] || socket=$other; done
    exec asterisk -C /proc/self/fd/3 "$@" -s "$socket""#,
    "console",
];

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
    let node = cluster.named_or_active(arguments.node.as_deref())?;
    let program: &[&str] = match &cluster {
        Cluster::Kubernetes(_) => &IN_POD,
        Cluster::Servers(server) => {
            let status = cluster.sidecar(&node).and_then(|sidecar| sidecar.status());
            ensure!(
                !status.is_ok_and(|status| status.report.detail == pbx_crds::report::VOTER),
                "{node} only votes, and has no Asterisk"
            );
            if node != server.node {
                terminal::note(&format!("The console of {node}, by ssh:"));
            }
            &ON_SERVER
        }
    };
    let command = arguments.command.join(" ");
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
    let words = [program, mode].concat();
    let mut asterisk = match &cluster {
        Cluster::Servers(server) => server.command_on(&node, &words, is_interactive)?,
        Cluster::Kubernetes(resource) => {
            resource.ensure_awake()?;
            if !is_interactive {
                let code = (resource.api).exec(&node, &words, None, (&mut stdout(), &mut stderr()));
                return code.map(Outcome::ExitCode);
            }
            let mut kubectl = login::kubectl(&options.kubectl, &resource.namespace);
            kubectl
                .args(["exec", "-it", &node, "--container=asterisk", "--"])
                .args(words);
            kubectl
        }
    };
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
