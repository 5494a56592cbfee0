//! `check`: a line for each thing that must hold, with its remedy. [`nodes`] judges what the sidecars say, [`kubernetes`] and [`server`] what is
//! particular to each, and [`files`] is `check -f`.

#[cfg(target_os = "linux")]
mod files;
mod kubernetes;
mod nodes;
mod platforms;
#[cfg(target_os = "linux")]
mod rights;
#[cfg(target_os = "linux")]
mod server;

use std::fmt::Write as _;
use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use console::style;
use serde::Serialize;

use self::nodes::Probe;
use super::history::{self, Statuses};
use super::status::overview::State;
use super::status::{judge, statuses_to_judge};
use crate::cluster::Cluster;
use crate::options::Options;
use crate::sidecar::Refusal;
use crate::{Outcome, firewall, terminal};

#[derive(Args)]
pub struct Arguments {
    /// Check Asterisk's files in this folder instead, without a cluster. If repeated, a later folder's file wins
    #[arg(short = 'f', long = "files", value_name = "DIR")]
    folders: Vec<PathBuf>,
    /// With -f: the files are for a cluster with `asterisk.trunks: Untouched`
    #[arg(long, requires = "folders")]
    untouched_trunks: bool,
    /// With -f: the text for `$(PBXHA_NAME)`. May be repeated. On a server the default is its own
    #[cfg(target_os = "linux")]
    #[arg(long = "value", value_name = "NAME=TEXT", requires = "folders", value_parser = files::parse_value)]
    values: Vec<(String, String)>,
}

/// What the nodes cannot reach of each other's ports for phones.
fn blocked_ports(cluster: &Cluster) -> Vec<Finding> {
    let probes = cluster.on_each_node(|node| firewall::blocked_for(cluster, node));
    let mut findings = Vec::new();
    for (from, blocked) in &probes {
        for of_node in blocked.chunk_by(|one, next| one.node == next.node) {
            let ports: Vec<_> = of_node.iter().map(|it| &*it.port).collect();
            let message = format!(
                "a firewall blocks {} of {} for {from}",
                ports.join(", "),
                of_node[0].node
            );
            findings.push(Finding::warning("ports", message).fix(
                "open these ports, unless the firewall rightly admits only phones and providers",
            ));
        }
    }
    findings
}

/// Each server has a file of its own, and a backup or an action fails only once the other one is active.
fn refused_tokens(cluster: &Cluster) -> Vec<Finding> {
    if !matches!(cluster, Cluster::Servers(_)) {
        return Vec::new();
    }
    let answers =
        cluster.on_each_node(|node| cluster.authorized(node)?.bytes("/v1/trash?since=1s"));
    let errors = answers.into_iter().filter_map(|(_, answer)| answer.err());
    errors
        .filter(|error| Refusal::reason_of(error) == Some(Refusal::UNAUTHORIZED))
        .map(|error| {
            Finding::warning("rights", error.to_string())
                .fix("give all servers the same doors.tokenFile")
        })
        .collect()
}

/// Advice, and no warning: `pbxctl init` and the operator close the port, so an open one is its owner's choice.
fn open_port(is_token_required: bool) -> Option<Finding> {
    let message = "whoever reaches port 8081 can read the status, and a token can be sent there unencrypted; doors.http.requireToken closes it";
    (!is_token_required).then(|| Finding::ok("ports", message))
}

/// The result of one check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Ok,
    /// Worth a look, or it could not be checked.
    Warning,
    Failed,
}

/// One check.
#[derive(Debug, Serialize)]
pub struct Finding {
    result: Verdict,
    /// `nodes`, `ports`, `timings`, `versions`, `platform`, `rights` or `files`.
    area: &'static str,
    message: String,
    /// None if all is well, or the message has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    fix: Option<String>,
}

impl Finding {
    fn new(result: Verdict, area: &'static str, message: impl Into<String>) -> Self {
        Self {
            result,
            area,
            message: message.into(),
            fix: None,
        }
    }

    fn ok(area: &'static str, message: impl Into<String>) -> Self {
        Self::new(Verdict::Ok, area, message)
    }

    fn warning(area: &'static str, message: impl Into<String>) -> Self {
        Self::new(Verdict::Warning, area, message)
    }

    fn failed(area: &'static str, message: impl Into<String>) -> Self {
        Self::new(Verdict::Failed, area, message)
    }

    fn fix(self, fix: impl Into<String>) -> Self {
        Self {
            fix: Some(fix.into()),
            ..self
        }
    }
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let (findings, is_serving) = if arguments.folders.is_empty() {
        let cluster = Cluster::one(options, None)?;
        if let Cluster::Kubernetes(resource) = &cluster {
            resource.ensure_awake()?;
        }
        let spinner = terminal::spinner("checking");
        let statuses = statuses_to_judge(&cluster);
        let state = judge(&cluster, &statuses).state;
        let findings = of_cluster(&cluster, &statuses);
        spinner.finish_and_clear();
        (findings, matches!(state, State::Healthy | State::Degraded))
    } else {
        #[cfg(not(target_os = "linux"))]
        anyhow::bail!(
            "-f builds the files as a sidecar does, and so needs Linux: run it in WSL 2 or in a container"
        );
        #[cfg(target_os = "linux")]
        (files::check(arguments, options)?, true)
    };
    options.print(&serde_json::json!({"items": findings}), || text(&findings))?;
    #[cfg(target_os = "linux")]
    if !arguments.folders.is_empty() {
        terminal::note(&files::differences());
        terminal::note(files::LIMITS);
    }
    Ok(if !is_serving {
        Outcome::NotServing
    } else if findings
        .iter()
        .any(|finding| finding.result == Verdict::Failed)
    {
        Outcome::Problem
    } else {
        Outcome::Done
    })
}

pub fn of_cluster(cluster: &Cluster, statuses: &Statuses) -> Vec<Finding> {
    let probes = cluster.on_each_node(|node| probe(cluster, statuses, node));
    let probes: Vec<Probe> = probes.into_iter().filter_map(|(_, probe)| probe).collect();
    let (failover, is_fenced, mut findings) = match cluster {
        Cluster::Kubernetes(resource) => {
            let spec = &resource.object["spec"];
            (
                serde_json::from_value(spec["failover"].clone()).ok(),
                spec["network"]["mode"] == "Host",
                kubernetes::check(resource),
            )
        }
        Cluster::Servers(server) => (
            Some(server.config.failover.clone()),
            server.config.network.is_some(),
            #[cfg(target_os = "linux")]
            server::check(server),
            #[cfg(not(target_os = "linux"))]
            Vec::new(),
        ),
    };
    let mut of_nodes = nodes::check(statuses, &probes);
    if probes.is_empty() && kubernetes::is_reported_not_ready(cluster) {
        // The operator may make no pod on purpose, as after a restore.
        for finding in of_nodes.iter_mut().filter(|it| it.area == "nodes") {
            finding.fix = Some("first see to what the operator reports".into());
        }
    }
    findings.extend(of_nodes);
    findings.extend(blocked_ports(cluster));
    findings.extend(refused_tokens(cluster));
    findings.extend(nodes::timings(statuses, failover.as_ref(), is_fenced));
    findings.sort_by_key(|finding| {
        ["nodes", "ports", "timings", "versions", "rights", "files"]
            .iter()
            .position(|area| *area == finding.area)
    });
    findings
}

/// Lets a node that answers open a stream to each peer that answers.
fn probe(cluster: &Cluster, statuses: &Statuses, node: &str) -> Option<Probe> {
    let alive = || history::reached(statuses).map(|status| &status.report.node);
    let own = history::reached(statuses).find(|status| status.report.node == node)?;
    let sidecar = cluster.sidecar(node).ok()?;
    // A sidecar forwards only for a client on its own machine.
    let peers: Vec<String> = match cluster {
        Cluster::Kubernetes(_) => alive().cloned().collect(),
        Cluster::Servers(server) if server.node == node => cluster.nodes(),
        Cluster::Servers(_) => Vec::new(),
    };
    let stream = |peer: String| {
        let answer = sidecar.bytes(&format!("/v1/nodes/{peer}/v1/jobs"));
        (peer, answer.map(drop))
    };
    Some(Probe {
        node: node.to_owned(),
        release: own.report.release.clone(),
        streams: peers
            .into_iter()
            .filter(|peer| peer != node)
            .map(stream)
            .collect(),
    })
}

pub fn text(findings: &[Finding]) -> String {
    let mut text = String::new();
    for finding in findings {
        let result = match finding.result {
            Verdict::Ok => style("ok     ").green(),
            Verdict::Warning => style("warning").yellow(),
            Verdict::Failed => style("failed ").red().bold(),
        };
        let one_line = |text: &str| terminal::plain(text).replace('\n', "; ");
        let _ = writeln!(
            text,
            "{result}  {:8}  {}",
            finding.area,
            one_line(&finding.message)
        );
        if let Some(fix) = &finding.fix {
            let _ = writeln!(text, "{:19}fix: {}", "", one_line(fix));
        }
    }
    text
}
