//! `pbxctl`, which is `kubectl pbx` when its file is named `kubectl-pbx`: shows a cluster and acts on it.
//!
//! Reading order: [`options`] (the flags of all verbs), [`cluster`] (finds the cluster and reaches its nodes), [`sidecar`] (one node's HTTP), [`proof`] (who gets the token), [`action`]
//! (runs one and waits for it), [`verbs`] (one file each), [`terminal`] (tables, colours, questions), [`parallel`], [`archive_file`], [`asterisk_user`], [`firewall`], [`random`].
//! For root on a server: `program`, `asterisk_access` (what Asterisk's user can read and change), `sidecar_access` (what the sidecar cannot read), `secrets` (their files).
//! The sidecars decide; nothing here is needed for a failover.
//!
//! Invariants:
//! - On Kubernetes it logs in as the user's kubeconfig says. Only the console at a terminal runs kubectl.
//! - The token goes only to loopback, and on servers only to a sidecar that [`proof`] has checked. Reading takes the read token.
//! - `init` and `join` set rights only on what they make, before it has content.
//! - Foreign text is escaped before it reaches a terminal. A report's text passes `verbs/report/redact.rs`.

mod action;
mod archive_file;
#[cfg(target_os = "linux")]
mod asterisk_access;
mod asterisk_user;
mod cluster;
mod firewall;
mod options;
mod parallel;
#[cfg(target_os = "linux")]
mod program;
mod proof;
mod random;
#[cfg(test)]
mod reference_page;
mod relative_path;
#[cfg(target_os = "linux")]
mod secrets;
mod sidecar;
#[cfg(target_os = "linux")]
mod sidecar_access;
mod terminal;
mod verbs;

use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _, Parser};

use crate::options::{Options, Program};

const EXIT_CODES: &str = "Exit codes: 0 done, or all is well; 1 failed or refused; 2 wrong arguments; 3 a problem was found; 4 no node is known to serve";

#[derive(Parser)]
#[command(version, about = "Show a highly available Asterisk, and act on it", after_help = EXIT_CODES)]
struct Arguments {
    #[command(subcommand)]
    verb: verbs::Verb,
    #[command(flatten)]
    options: Options,
}

/// How a verb has ended, unless it failed (exit code 1) or its arguments were wrong (2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    /// Done, or all is well.
    Done,
    /// A problem was found.
    Problem,
    /// No node is known to serve.
    NotServing,
    /// The exit code of a program that the verb has run for the user.
    ExitCode(u8),
}

const PROBLEM_EXIT_CODE: u8 = 3;

fn main() -> ExitCode {
    let program = Program::running();
    let command = Arguments::command()
        .name(program.file_name())
        .bin_name(program.name());
    if verbs::answer_kubectl(&command) {
        return ExitCode::SUCCESS;
    }
    let arguments = Arguments::from_arg_matches(&command.clone().get_matches())
        .unwrap_or_else(|error| error.exit());
    match arguments.verb.run(&arguments.options, command) {
        Ok(Outcome::Done) => ExitCode::SUCCESS,
        Ok(Outcome::Problem) => ExitCode::from(PROBLEM_EXIT_CODE),
        Ok(Outcome::NotServing) => ExitCode::from(4),
        Ok(Outcome::ExitCode(code)) => ExitCode::from(code),
        Err(error) => {
            terminal::error(&format!("{error:#}"));
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flag_of_a_verb_collides_with_a_global_one() {
        Arguments::command().debug_assert();
    }
}
