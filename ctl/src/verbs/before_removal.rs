//! `before-removal`, which the package runs: keeps the role from going to servers that have no majority without this one.
//!
//! A successor could serve with the parting vote for some seconds. That bridges a restart. After a removal it only draws the phones away from the
//! plain Asterisk that takes the floating address next.

use std::thread::sleep;

use anyhow::Result;
use pbx_crds::report::{PeerReport, ReportedRole};
use serde_json::json;

use crate::cluster::Cluster;
use crate::options::Options;
use crate::{Outcome, action};

pub fn run(options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    let Cluster::Servers(server) = &cluster else {
        return Ok(Outcome::Done);
    };
    let own = server.local_route(&server.node)?;
    let mut report = own.status()?.report;
    // A Lease has a vote too, and no report tells whether the others reach it.
    if report.role != ReportedRole::Active || server.config.kubernetes.is_some() {
        return Ok(Outcome::Done);
    }
    // A server that has just left counts as heard until then.
    if cluster.statuses().iter().any(|(_, status)| status.is_err()) {
        let in_force = report.deadtime.map(|it| it.in_force);
        sleep(in_force.unwrap_or(server.config.failover.deadtime).get());
        report = own.status()?.report;
    }
    let peers = report.peers.unwrap_or_default();
    for node in successors_without_majority(&peers) {
        action::run(&cluster.authorized(node)?, "fence", &json!({}))?;
        println!(
            "pbx-ha: {node} is fenced, since it has no majority without this server. If the cluster is to go on, run 'pbxctl unfence {node}' there."
        );
    }
    Ok(Outcome::Done)
}

fn successors_without_majority(peers: &[PeerReport]) -> impl Iterator<Item = &str> {
    let heard = peers.iter().filter(|it| it.heard).count();
    let has_majority = 2 * heard > peers.len() + 1;
    let successors = peers.iter().filter(move |it| it.ready && !has_majority);
    successors.map(|it| &*it.name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_successors_that_could_not_go_on_are_fenced() {
        let count = |states: &str| {
            let peer = |state| PeerReport {
                name: "b".into(),
                heard: state != '-',
                ready: state == 'r',
            };
            successors_without_majority(&states.chars().map(peer).collect::<Vec<_>>()).count()
        };
        // Ready, only voting, and gone.
        let states = ["rv", "r-", "v-", "rrv-", "rr--"];
        assert_eq!(states.map(count), [0, 1, 0, 0, 2]);
    }
}
