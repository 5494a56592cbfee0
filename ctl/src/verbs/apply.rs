//! `apply`: saves `asterisk.managedDir` as a version now, and waits until the active's Asterisk runs it or refuses it.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use clap::Args;
use pbx_crds::ShortDuration;
use pbx_crds::managed_dir::{Applied, ApplyRequest, ManagedDirReport, VersionName, VersionState};
use pbx_crds::report::{Report, ReportedRole};

use super::history::reached;
use crate::Outcome;
use crate::action::Done;
use crate::cluster::Cluster;
use crate::cluster::server::Server;
use crate::options::Options;
use crate::terminal;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Args)]
pub struct Arguments {
    /// The active reloads at once, as a plain Asterisk would: errors are told, and refuse nothing. For a GUI
    #[arg(long)]
    no_trial: bool,
    /// First put the files of this version back into the folder
    #[arg(long = "version", value_name = "NUMBER", id = "earlier")]
    version: Option<u64>,
    /// How long to wait
    #[arg(long, default_value = "2m")]
    timeout: ShortDuration,
}

/// This server, if it has `asterisk.managedDir`.
pub fn managed_server(cluster: &Cluster) -> Result<&Server> {
    match cluster {
        Cluster::Servers(server) if server.config.asterisk.managed_dir.is_some() => Ok(server),
        Cluster::Servers(server) => bail!(
            "{} has no asterisk.managedDir: run this on the active server, or see editing.md of the manual",
            server.path.display()
        ),
        Cluster::Kubernetes(_) => bail!(
            "this is for servers without Kubernetes: a changed ConfigMap is applied by itself"
        ),
    }
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let result = apply(arguments, options);
    match result {
        // A GUI shows only the standard output of its hook.
        Err(error) if arguments.no_trial => {
            Done::print(options, format!("pbx-ha: {error:#}"))?;
            Ok(Outcome::ExitCode(1))
        }
        result => result,
    }
}

fn apply(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    let node = &managed_server(&cluster)?.node;
    let sidecar = cluster.sidecar(node)?;
    let mut request = ApplyRequest {
        no_trial: arguments.no_trial,
        version: arguments.version,
    };
    let own = sidecar.status()?.report;
    if own.detail == pbx_crds::report::SUSPENDED {
        bail!(
            "Asterisk on {node} is suspended, since the server has no majority: apply again once `pbxctl status` shows an active"
        );
    }
    // Only those that are heard are asked, since an absent one takes seconds.
    let heard = own
        .peers
        .iter()
        .flatten()
        .filter(|peer| peer.heard && !request.no_trial);
    let may_try = |name: &&String| {
        let status = cluster.sidecar(name).and_then(|peer| peer.status());
        status.is_ok_and(|it| {
            it.report.managed_dir.is_some()
                && !it.report.fenced
                && it.report.detail != "AsteriskDown"
        })
    };
    let has_standby = heard.map(|peer| &peer.name).any(|name| may_try(&name));
    if !request.no_trial && !has_standby {
        terminal::note("No standby can try the files, so this server reads them at once.");
        request.no_trial = true;
    }
    // Asterisk's user has only the local token, with which it reads too.
    let acting = cluster.authorized(node).unwrap_or_else(|_| sidecar.clone());
    let Applied { version, skipped } = acting.post("/v1/apply", &request)?;
    let (began, spinner) = (Instant::now(), terminal::spinner("waiting for Asterisk"));
    loop {
        let reports = if request.no_trial {
            vec![sidecar.status()?.report]
        } else {
            reached(&cluster.statuses())
                .map(|it| it.report.clone())
                .collect()
        };
        if let Some((outcome, message)) = verdict(&reports, &version, request.no_trial) {
            spinner.finish_and_clear();
            let lines = [
                vec![format!("Version {} {message}", version.number)],
                skipped.clone(),
            ]
            .concat();
            Done::print(options, lines.join("\nBut "))?;
            return Ok(if skipped.is_empty() {
                outcome
            } else {
                outcome.max(Outcome::Problem)
            });
        }
        if began.elapsed() > arguments.timeout.get() {
            bail!(
                "version {} is saved, and not in effect yet: see pbxctl status",
                version.number
            );
        }
        sleep(POLL_INTERVAL);
    }
}

/// The end of a sentence on `version`, once there is something to tell. A later version includes it.
fn verdict(reports: &[Report], version: &VersionName, no_trial: bool) -> Option<(Outcome, String)> {
    let mut states = reports.iter().filter_map(|report| {
        let has_version = |it: &&ManagedDirReport| {
            it.version
                .as_ref()
                .is_some_and(|own| own == version || own.number > version.number)
        };
        Some((report, report.managed_dir.as_ref().filter(has_version)?))
    });
    states.find_map(|(report, managed)| {
        let (node, said) = (&report.node, managed.messages.join("\n"));
        let serves = report.role == ReportedRole::Active || no_trial;
        match managed.state {
            VersionState::Refused => Some((Outcome::ExitCode(1), format!("is refused on {node}, and Asterisk runs with the files before:\n{said}"))),
            VersionState::InEffect if serves && said.is_empty() => Some((Outcome::Done, format!("is in effect on {node}."))),
            VersionState::InEffect if serves => Some((Outcome::Problem, format!("is in effect on {node}, with errors:\n{said}"))),
            VersionState::NeedsRestart if serves => Some((
                Outcome::Done,
                format!("needs a restart of Asterisk, for {said}. The role moves to a standby that has started with it: see pbxctl status."),
            )),
            _ => None,
        }
    })
}
