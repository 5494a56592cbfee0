//! The verbs, one file each.

mod acknowledge;
mod apply;
mod backup;
mod backup_services;
mod backup_store;
mod before_removal;
mod check;
mod completion;
mod console;
mod cp;
mod directory;
mod drill;
mod fence;
mod force;
pub mod history;
#[cfg(target_os = "linux")]
pub mod init;
mod is_active;
mod logs;
mod pause;
mod records;
mod report;
mod restore;
mod restore_database;
mod rotate_key;
mod set_aside;
mod settings;
mod status;
mod switchover;
mod trash;
mod ui;
mod versions;
mod why;

use anyhow::Result;
use clap::Subcommand;

pub use self::completion::answer_kubectl;
use crate::Outcome;
use crate::options::Options;

/// What the user asks for.
#[derive(Subcommand)]
pub enum Verb {
    /// Show nodes, health, calls, data, the last moves and problems
    Status(status::Arguments),
    /// On a server, for scripts: exit with 0 if it is the active one, and with 3 if not
    IsActive,
    /// For the package: fence the servers that could not go on without this one
    #[command(hide = true)]
    BeforeRemoval,
    /// Accept a warning of the status that is going to stay
    Acknowledge(acknowledge::Arguments),
    /// List the changes of the active, with cause, pause and calls
    History,
    /// Tell why it failed over, what that cost, and what to do
    Why(why::Arguments),
    /// Show the logs of all nodes, merged by time
    Logs(logs::Arguments),
    /// Check ports, timings, versions and rights; with -f, Asterisk's files
    Check(check::Arguments),
    /// Write an archive for a bug report, without secrets
    Report(report::Arguments),
    /// Open the cluster's web page
    Ui(ui::Arguments),
    /// Open Asterisk's console on the active, or run one command there
    Console(console::Arguments),
    /// On any server with an Asterisk: put the changed files of Asterisk into effect now, and wait for that. On Kubernetes: make a directory the configuration (-f), have the pods fetch their files now, go back to earlier ones (--version), or apply a change that waits for a standby (--no-trial)
    Apply(apply::Arguments),
    /// On Kubernetes: copy a prompt, a greeting or a recording to or from the active
    Cp(cp::Arguments),
    /// List the last versions of Asterisk's files, or show what one has changed
    Versions(versions::Arguments),
    /// On a server: show the settings that all servers share, and where each was edited
    Settings,
    /// Hand the role to a standby, and wait for that
    Switchover(switchover::Arguments),
    /// Prove that a standby can take over, by a switchover that spares calls
    Drill(drill::Arguments),
    /// Begin maintenance: no standby takes over
    Pause,
    /// End maintenance
    Resume,
    /// Take a node out of service; the active hands over first
    Fence(fence::Arguments),
    /// Let a fenced node back into service
    Unfence(fence::Arguments),
    /// Let this server serve without a majority, when the others are off
    Force,
    /// Change the key that the nodes share, without a failover
    RotateKey,
    /// Save configuration, database, registrations and voicemail in one archive
    Backup(backup::Arguments),
    /// Add the data of a backup to the cluster
    Restore(restore::Arguments),
    /// Print the call records of all nodes, oldest first
    Records(records::Arguments),
    /// List or restore what was deleted on the active
    Trash(trash::Arguments),
    /// List where the nodes keep data that conflicted with the active's, or did not count
    SetAside,
    /// On the first server: make a cluster of servers from its Asterisk
    #[cfg(target_os = "linux")]
    Init(init::Arguments),
    /// On each other server: join the cluster, with the file that init wrote
    #[cfg(target_os = "linux")]
    Join(init::join::Arguments),
    /// On the active server: write the file with which a new server joins in the place of a lost one
    #[cfg(target_os = "linux")]
    JoinFile(init::replacement::Arguments),
    /// Print the completions of pbxctl for a shell
    Completion(completion::Arguments),
}

impl Verb {
    /// `command` describes the whole command line.
    pub fn run(self, options: &Options, command: clap::Command) -> Result<Outcome> {
        match self {
            Self::Status(arguments) => status::run(&arguments, options),
            Self::Acknowledge(arguments) => acknowledge::run(&arguments, options),
            Self::IsActive => is_active::run(options),
            Self::BeforeRemoval => before_removal::run(options),
            Self::History => history::run(options),
            Self::Why(arguments) => why::run(&arguments, options),
            Self::Logs(arguments) => logs::run(&arguments, options),
            Self::Check(arguments) => check::run(&arguments, options),
            Self::Report(arguments) => report::run(&arguments, options),
            Self::Ui(arguments) => ui::run(&arguments, options),
            Self::Console(arguments) => console::run(&arguments, options),
            Self::Apply(arguments) => apply::run(&arguments, options),
            Self::Cp(arguments) => cp::run(&arguments, options),
            Self::Versions(arguments) => versions::run(&arguments, options),
            Self::Switchover(arguments) => switchover::run(&arguments, options),
            Self::Drill(arguments) => drill::run(&arguments, options),
            Self::Pause => pause::run(true, options),
            Self::Resume => pause::run(false, options),
            Self::Fence(arguments) => fence::fence(&arguments, options),
            Self::Unfence(arguments) => fence::unfence(&arguments, options),
            Self::Force => force::run(options),
            Self::RotateKey => rotate_key::run(options),
            Self::Backup(arguments) => backup::run(&arguments, options),
            Self::Restore(arguments) => restore::run(&arguments, options),
            Self::Settings => settings::run(options),
            Self::SetAside => set_aside::run(options),
            Self::Records(arguments) => records::run(&arguments, options),
            Self::Trash(arguments) => trash::run(&arguments, options),
            #[cfg(target_os = "linux")]
            Self::Init(arguments) => init::run(&arguments, options),
            #[cfg(target_os = "linux")]
            Self::Join(arguments) => init::join::run(&arguments, options),
            #[cfg(target_os = "linux")]
            Self::JoinFile(arguments) => init::replacement::run(&arguments, options),
            Self::Completion(arguments) => Ok(completion::run(&arguments, command)),
        }
    }
}
