//! `force`: this server serves without a majority, on a person's word that the others are off. The sidecar decides by what it hears.

use anyhow::{Result, bail, ensure};
use jiff::Timestamp;
use pbx_crds::report::{Report, VOTER};
use serde_json::json;

use crate::action::{self, Done};
use crate::cluster::Cluster;
use crate::options::Options;
use crate::{Outcome, terminal};

pub fn run(options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    let Cluster::Servers(server) = &cluster else {
        bail!(
            "this verb is for servers: last_server.md of the manual says what to do on Kubernetes"
        );
    };
    let node = &server.node;
    let sidecar = cluster.authorized(node)?;
    let report = sidecar.status()?.report;
    ensure!(
        report.detail != VOTER,
        "{node} only votes: run this on a server with an Asterisk"
    );
    if let Some(active) = &report.active {
        bail!("{active} is active. Nothing was changed");
    }
    terminal::confirm(options, &risks(&report, !server.config.services.is_empty()))?;
    action::run(&sidecar, "force", &json!({}))?;
    Done::print(
        options,
        format!(
            "{node} serves without a majority, until the others are back. After a reboot, run this command again."
        ),
    )
}

fn risks(report: &Report, has_services: bool) -> String {
    let silent = report.peers.iter().flatten().filter(|it| !it.heard);
    let silent: Vec<_> = silent.map(|it| &*it.name).collect();
    let mut sentences = vec![format!(
        "Make sure that these servers are off: {}. From here a server that is only out of reach looks dead too. Then two Asterisks answer, and when they meet, the other one usually loses its calls",
        silent.join(", ")
    )];
    sentences.push(match &report.active_lost_at {
        Some(at) => format!(
            "The data of {} is from {} ({} ago), when it last knew an active",
            report.node,
            terminal::local_time(at.0),
            terminal::age(at.0, Timestamp::now())
        ),
        None => format!(
            "{} has known no active since its sidecar started, so it lacks all that was saved since it last ran with the others",
            report.node
        ),
    });
    if report.data.as_ref().is_some_and(|it| !it.has_items) {
        sentences.push("It has no replicated data".into());
    }
    sentences.push("Voicemail and keys merge when the others return. If you edit Asterisk's files here, newer ones of theirs are set aside".into());
    if has_services {
        sentences.push("Databases do not merge: if another server has changes that this one lacks, one of the two is set aside".into());
    }
    sentences.join(". ")
}
