//! `force`: this server serves without a majority, on a person's word that the others are off. The sidecar decides by what it hears.

use std::net::UdpSocket;

use anyhow::{Result, bail, ensure};
use jiff::{SignedDuration, Timestamp};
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
    // This machine may be a copy of a server that runs, or only its heartbeats are blocked.
    for (other, status) in cluster.statuses() {
        if let Some(active) = status.ok().and_then(|it| it.report.active) {
            bail!(
                "{other} answers, and says that {active} is active. Nothing was changed. If this machine is a copy of {node}, switch it off. \
                 Otherwise run pbxctl check"
            );
        }
    }
    let written = server
        .config
        .asterisk
        .current_at_file()
        .symlink_metadata()
        .and_then(|it| it.modified());
    let current_at = written.ok().and_then(|it| it.try_into().ok());
    let mut risks = risks(&report, current_at, !server.config.services.is_empty());
    // No refusal, since a server behind NAT lacks that address too.
    let address = server.address_of(node)?;
    if UdpSocket::bind((address, 0)).is_err() {
        risks = format!(
            "This machine does not have {address}, the address of {node}. If it is a copy of {node}, make sure that the original is off.\n{risks}"
        );
    }
    terminal::confirm(options, &risks)?;
    action::run(&sidecar, "force", &json!({}))?;
    Done::print(
        options,
        format!(
            "{node} serves without a majority, until the others are back. After a reboot, or a stop of a minute, run this command again."
        ),
    )
}

/// The file that tells `current_at` is written once a minute. An older one shows a copy that had fallen behind before the active was lost.
fn data_time(
    current_at: Option<Timestamp>,
    active_lost_at: Option<Timestamp>,
) -> Option<Timestamp> {
    let was_current = |lost: &Timestamp| {
        current_at.is_none_or(|at| lost.duration_since(at) < SignedDuration::from_secs(70))
    };
    active_lost_at.filter(was_current).or(current_at)
}

fn risks(report: &Report, current_at: Option<Timestamp>, has_services: bool) -> String {
    let silent = report.peers.iter().flatten().filter(|it| !it.heard);
    let silent: Vec<_> = silent.map(|it| &*it.name).collect();
    let mut sentences = vec![format!(
        "Make sure that these servers are off, and stay off until they can reach this one: {}. A BIOS or a hypervisor may start them unasked. From here a server that is only out of reach looks dead too. Then two Asterisks answer, and when the servers hear each other again, the one that was out of reach usually loses its calls",
        silent.join(", ")
    )];
    sentences.push(match data_time(current_at, report.active_lost_at.as_ref().map(|it| it.0)) {
        Some(at) => format!(
            "The data of {} is from {} ({} ago), and lacks what was saved later",
            report.node,
            terminal::local_time(at),
            terminal::age(at, Timestamp::now())
        ),
        None => format!(
            "{} does not know when its data was last current, and lacks all that was saved since it last ran with the others",
            report.node
        ),
    });
    if report.data.as_ref().is_some_and(|it| !it.has_items) {
        sentences.push("It has no replicated data".into());
    }
    sentences.push("Voicemail and keys merge when the others return. If you edit a file of Asterisk here, their newer edits of that file are set aside".into());
    if has_services {
        sentences.push("Databases do not merge: if another server has changes that this one lacks, one of the two is set aside".into());
    }
    sentences.join(".\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_is_as_old_as_the_loss_of_the_active_unless_it_was_behind_or_the_server_has_booted() {
        let at = |second| Timestamp::from_second(second).ok();
        assert_eq!(data_time(at(950), at(1000)), at(1000));
        assert_eq!(data_time(at(100), at(1000)), at(100));
        assert_eq!(data_time(at(950), None), at(950));
    }
}
