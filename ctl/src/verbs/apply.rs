//! `apply`: saves `asterisk.managedDir` as a version now, and waits until the active's Asterisk runs it or refuses it.
//! On Kubernetes it has the pods fetch their files, writes a [directory](super::directory) or an earlier version, or accepts the configuration that waits for a standby, without a trial.

use std::path::PathBuf;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail};
use clap::Args;
use pbx_crds::Reason;
use pbx_crds::ShortDuration;
use pbx_crds::managed_dir::{Applied, ApplyRequest, ManagedDirReport, VersionName, VersionState};
use pbx_crds::reason::{Mark, Subject};
use pbx_crds::report::{Problem, Report, ReportedRole};
use serde_json::{Value, json};

use super::history::reached;
use super::versions::rollback;
use crate::Outcome;
use crate::action::Done;
use crate::cluster::Cluster;
use crate::cluster::api::Kind;
use crate::cluster::resource::Resource;
use crate::cluster::server::Server;
use crate::options::Options;
use crate::terminal;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const POD_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a move that a change needs is waited for. It may wait for calls to end.
const MOVE_TIMEOUT: Duration = Duration::from_secs(20);
pub(super) const ACCEPT_FILE: &str = "pbx-ha-accept";

#[derive(Args)]
pub struct Arguments {
    /// On Kubernetes: write this directory into ConfigMaps and Secrets, and wait for its trial. With -o yaml, only print them
    #[arg(short = 'f', long, value_name = "DIRECTORY", conflicts_with_all = ["no_trial", "earlier"])]
    filename: Option<PathBuf>,
    /// The active reloads at once, as a plain Asterisk would: errors are told, and refuse nothing. For a GUI, or while no standby runs
    #[arg(long)]
    no_trial: bool,
    /// First put back the files of this version, as the verb versions lists it
    #[arg(long = "version", value_name = "VERSION", id = "earlier")]
    version: Option<String>,
    /// How long to wait
    #[arg(long, default_value = "2m")]
    timeout: ShortDuration,
}

/// This server, if it has `asterisk.managedDir`.
pub fn managed_server(cluster: &Cluster) -> Result<&Server> {
    match cluster {
        Cluster::Servers(server) if server.config.asterisk.managed_dir.is_some() => Ok(server),
        Cluster::Servers(server) => bail!(
            "{} has no asterisk.managedDir: run this on a server with an Asterisk, or see servers/configuration.md of the manual",
            server.path.display()
        ),
        Cluster::Kubernetes(_) => bail!("this is for servers without Kubernetes"),
    }
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    if let Some(directory) = &arguments.filename {
        return super::directory::apply(directory, arguments.timeout.get(), options);
    }
    let result = match Cluster::one(options, None) {
        Ok(ref cluster @ Cluster::Kubernetes(ref resource)) => {
            return match &arguments.version {
                Some(version) => roll_back(cluster, resource, version, arguments, options),
                None if arguments.no_trial => skip_trial(cluster, resource, arguments, options),
                None => fetch_files(cluster, resource, options),
            };
        }
        cluster => cluster.and_then(|cluster| apply(&cluster, arguments, options)),
    };
    match result {
        // A GUI shows only the standard output of its hook.
        Err(error) if arguments.no_trial => {
            Done::print(options, format!("pbx-ha: {error:#}"))?;
            Ok(Outcome::ExitCode(1))
        }
        result => result,
    }
}

fn apply(cluster: &Cluster, arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let is_voter = matches!(cluster, Cluster::Servers(server) if server.config.vote_only);
    let server = match &arguments.version {
        Some(version) if !is_voter => managed_server(cluster).with_context(|| {
            format!("get the files by pbxctl versions {version} --to FOLDER, and copy them to every server")
        }),
        _ => managed_server(cluster),
    };
    let node = &server?.node;
    let sidecar = cluster.sidecar(node)?;
    let number = arguments.version.as_deref().map(str::parse).transpose();
    let mut request = ApplyRequest {
        no_trial: arguments.no_trial,
        version: number.context("--version takes a number that pbxctl versions lists")?,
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
    let follows_other = own.active.as_ref().is_some_and(|active| active != node);
    let names = heard.map(|peer| &peer.name);
    let names = names.chain((follows_other && !request.no_trial).then_some(node));
    let mut standbys = names.filter(|name| Some(*name) != own.active.as_ref());
    let has_standby = standbys.any(|name| may_try(&name));
    if !request.no_trial && !has_standby {
        terminal::note("No standby can try the files, so they are read at once.");
        request.no_trial = true;
    }
    // Asterisk's user has only the local token, with which it reads too.
    let acting = cluster.authorized(node).unwrap_or_else(|_| sidecar.clone());
    let Applied { version, skipped } = acting.post("/v1/apply", &request)?;
    if own.active.is_none() {
        terminal::note(
            "This server knows no active. The others get the files once they hear it, unless they have changed the same.",
        );
    }
    let (began, spinner) = (Instant::now(), terminal::spinner("waiting for Asterisk"));
    loop {
        let reports = if request.no_trial {
            let own = sidecar.status()?.report;
            match own.active.as_ref().filter(|active| *active != node) {
                // An active that does not answer may be about to be replaced.
                Some(active) => {
                    let status = cluster.sidecar(active).and_then(|it| it.status());
                    status.into_iter().map(|it| it.report).collect()
                }
                None => vec![own],
            }
        } else {
            reached(&cluster.statuses())
                .map(|it| it.report.clone())
                .collect()
        };
        let found = verdict(&reports, &version, request.no_trial);
        let is_moving = !request.no_trial && reports.iter().any(needs_restart);
        let may_wait = began.elapsed() < MOVE_TIMEOUT.min(arguments.timeout.get());
        let is_final =
            |(outcome, _): &(Outcome, _)| *outcome != Outcome::Done || !is_moving || !may_wait;
        if let Some((outcome, message)) = found.filter(is_final) {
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

fn needs_restart(report: &Report) -> bool {
    let state = report.managed_dir.as_ref().map(|it| it.state);
    report.role == ReportedRole::Active && state == Some(VersionState::NeedsRestart)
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
            VersionState::Refused if managed.version.as_ref() != Some(version) => Some((Outcome::ExitCode(1), format!("is overtaken by a later version, which is refused on {node}:\n{said}"))),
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

/// The operator does this for a changed ConfigMap, and does not see a Secret change.
fn fetch_files(cluster: &Cluster, resource: &Resource, options: &Options) -> Result<Outcome> {
    for pod in cluster.nodes() {
        hasten(resource, &pod).with_context(|| {
            format!("cannot annotate {pod}: its files arrive by themselves within two minutes")
        })?;
    }
    let message = "The pods fetch their files now. The event ConfigApplied tells when a change is in effect, and kubectl pbx status why it is not.";
    Done::print(options, message.to_owned())?;
    Ok(Outcome::Done)
}

/// Writes the files of `version` back, and waits until the active runs them.
fn roll_back(
    cluster: &Cluster,
    resource: &Resource,
    version: &str,
    arguments: &Arguments,
    options: &Options,
) -> Result<Outcome> {
    let running = || Some(cluster.active().ok()?.report);
    let first = running().and_then(|it| it.config_hash);
    let written = rollback::write_back(cluster, resource, version, options)?;
    for sentence in &written.skipped {
        terminal::warn(sentence);
    }
    for pod in cluster.nodes() {
        let _ = hasten(resource, &pod);
    }
    let is_running = first.as_deref() == Some(version);
    if arguments.no_trial && !is_running {
        return skip_trial(cluster, resource, arguments, options);
    }
    let (began, spinner) = (Instant::now(), terminal::spinner("waiting for the active"));
    loop {
        let report = running();
        // With files that have stayed, the hash is not that of the version.
        let is_done = |report: &&Report| {
            report.config_hash.as_deref() == Some(version)
                || !written.skipped.is_empty()
                    && (report.config_hash != first || !written.has_changed)
        };
        if let Some(Report { node, .. }) = report.as_ref().filter(is_done) {
            spinner.finish_and_clear();
            let (rest, outcome) = if written.skipped.is_empty() {
                ("", Outcome::Done)
            } else {
                (", except for the files that have stayed", Outcome::Problem)
            };
            Done::print(
                options,
                format!("Version {version} is in effect on {node}{rest}."),
            )?;
            return Ok(outcome);
        }
        if began.elapsed() > arguments.timeout.get() {
            let why = report.and_then(|it| it.problem).map(|it| it.message);
            let why = why.as_deref().unwrap_or("see kubectl pbx status");
            bail!("the files of version {version} are written, and not in effect yet: {why}");
        }
        sleep(POD_POLL_INTERVAL);
    }
}

/// Kubelet brings a changed pod its files at once, and otherwise within a minute. So a missing right only costs time.
pub(super) fn hasten(resource: &Resource, pod: &str) -> Result<()> {
    resource.api.touch(pod, "pbxha.dev/files-changed")
}

/// Waits until the active names the configuration that waits, accepts that one, and waits for its reload.
fn skip_trial(
    cluster: &Cluster,
    resource: &Resource,
    arguments: &Arguments,
    options: &Options,
) -> Result<Outcome> {
    let (kind, name, field) = holder_of_files(&resource.object["spec"]["asterisk"]["config"]).context(
        "spec.asterisk.config has neither configMap nor secrets: add the file pbx-ha-accept yourself, as the problem ConfigWaiting says",
    )?;
    let first = cluster.active()?.report;
    let _ = hasten(resource, &first.node);
    let (began, spinner) = (Instant::now(), terminal::spinner("waiting for the active"));
    let mut accepted = None;
    while began.elapsed() <= arguments.timeout.get() {
        let report = cluster.active()?.report;
        let (node, running) = (&report.node, report.config_hash.as_deref());
        match next_step(
            report.find_problem(|it| it.is_about(Subject::Files)),
            running,
            first.config_hash.as_deref(),
            accepted.as_deref(),
        ) {
            Step::Wait => sleep(POD_POLL_INTERVAL),
            Step::Accept(hash) => {
                let text = format!("{hash} no-trial");
                resource.api.patch(kind, name, &json!({field: {ACCEPT_FILE: text}})).with_context(|| {
                    format!("cannot change the {kind} {name}: add a file {ACCEPT_FILE} with the text `{text}` to your files in another way")
                })?;
                let _ = hasten(resource, node);
                accepted = Some(hash.to_owned());
            }
            Step::Done(hash) => {
                spinner.finish_and_clear();
                Done::print(
                    options,
                    format!("Configuration {hash} is in effect on {node}."),
                )?;
                return Ok(Outcome::Done);
            }
            Step::Failed(why) => bail!("{why}"),
        }
    }
    match accepted {
        Some(hash) => {
            bail!("configuration {hash} is accepted, and not in effect yet: see kubectl pbx status")
        }
        None => bail!(
            "{} reports no change that waits for a standby: it may be in effect already, see kubectl pbx status",
            first.node
        ),
    }
}

/// The kind, the name and the field of an object whose entries are all files of /etc/asterisk itself.
pub(super) fn holder_of_files(config: &Value) -> Option<(Kind, &str, &'static str)> {
    let config_map = config["configMap"]
        .as_str()
        .map(|name| (Kind::CONFIG_MAP, name, "data"));
    config_map.or_else(|| Some((Kind::SECRET, config["secrets"][0].as_str()?, "stringData")))
}

#[derive(Debug, PartialEq, Eq)]
enum Step<'a> {
    Wait,
    Accept(&'a str),
    Done(&'a str),
    Failed(&'a str),
}

/// From the active's problem with its files, and the hash that it runs. It ran `first` when the command began.
fn next_step<'a>(
    problem: Option<&'a Problem>,
    running: Option<&'a str>,
    first: Option<&str>,
    accepted: Option<&str>,
) -> Step<'a> {
    let message =
        |test: fn(&Reason) -> bool| Some(&*problem.filter(|it| test(&it.reason))?.message);
    let waiting = message(|it| *it == Reason::ConfigWaiting);
    // A sidecar that can do without a trial has the text to accept in its message.
    let offered = waiting.and_then(|it| Some(it.split_once(" no-trial`")?.0.rsplit_once('`')?.1));
    let failure = waiting.or(message(|it| it.has(Mark::FilesRefused)));
    match (offered, running, failure) {
        (_, Some(hash), _) if accepted == running => Step::Done(hash),
        (Some(hash), ..) if accepted.is_none() => Step::Accept(hash),
        (None, _, Some(why)) if accepted.is_some() || waiting.is_some() => Step::Failed(why),
        // A standby has tried it meanwhile.
        (None, Some(hash), None) if accepted.is_none() && running != first => Step::Done(hash),
        _ => Step::Wait,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_change_that_waits_is_accepted_and_only_once() {
        let offer = "configuration new waits: run kubectl pbx apply --no-trial, or add the text `new no-trial` to your files";
        let restart = "configuration new waits: modules.conf needs a restart";
        for (problem, running, accepted, step) in [
            (None, "old", None, Step::Wait),
            (None, "new", None, Step::Done("new")),
            (
                Some(("ConfigWaiting", offer)),
                "old",
                None,
                Step::Accept("new"),
            ),
            (
                Some(("ConfigWaiting", offer)),
                "old",
                Some("new"),
                Step::Wait,
            ),
            (
                Some(("ConfigWaiting", offer)),
                "old",
                Some("earlier"),
                Step::Wait,
            ),
            (None, "new", Some("new"), Step::Done("new")),
            (None, "part", Some("new"), Step::Wait),
            (
                Some(("ConfigWaiting", restart)),
                "part",
                Some("new"),
                Step::Failed(restart),
            ),
            (
                Some(("ConfigRejected", "line 3")),
                "old",
                Some("new"),
                Step::Failed("line 3"),
            ),
            // The mended files may be on their way.
            (Some(("ConfigRejected", "line 3")), "old", None, Step::Wait),
        ] {
            let problem = problem.map(|(reason, message)| Problem {
                reason: pbx_crds::Reason::named(reason),
                message: message.into(),
            });
            assert_eq!(
                next_step(problem.as_ref(), Some(running), Some("old"), accepted),
                step
            );
        }
    }

    #[test]
    fn accepted_hash_goes_into_the_config_map_or_else_a_secret() {
        let both = json!({"configMap": "files", "secrets": ["passwords"]});
        assert_eq!(
            holder_of_files(&both),
            Some((Kind::CONFIG_MAP, "files", "data"))
        );
        let secret = json!({"secrets": ["passwords"]});
        assert_eq!(
            holder_of_files(&secret),
            Some((Kind::SECRET, "passwords", "stringData"))
        );
        assert_eq!(holder_of_files(&Value::Null), None);
    }
}
