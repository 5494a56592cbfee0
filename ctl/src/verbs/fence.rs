//! `fence NODE` and `unfence NODE`: keep a node out of service, and let it back.

use anyhow::{Result, ensure};
use clap::Args;
use pbx_crds::report::{ReportedRole, VOTER};
use serde_json::json;

use crate::action::{self, Done, Move};
use crate::cluster::Cluster;
use crate::options::{Options, Program};
use crate::{Outcome, terminal};

#[derive(Args)]
pub struct Arguments {
    /// The node
    node: String,
}

pub fn fence(Arguments { node }: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, Some(node))?;
    let sidecar = cluster.authorized(node)?;
    let report = sidecar.status()?.report;
    ensure!(
        report.detail != VOTER,
        "{node} only votes: it has no Asterisk to keep out of service"
    );
    if report.role == ReportedRole::Active {
        Move::default().confirm(options, &cluster, node)?;
    } else if report.detail == "Draining" {
        terminal::confirm(
            options,
            &format!("{node} still carries calls from before its switchover. This cuts them"),
        )?;
    }
    action::run(&sidecar, "fence", &json!({}))?;
    if cluster
        .statuses()
        .iter()
        .filter(|(name, status)| {
            name != node && status.as_ref().is_ok_and(|status| status.report.ready)
        })
        .count()
        < 2
    {
        terminal::warn("no standby is left to take over");
    }
    Done::print(
        options,
        format!(
            "{node} is out of service until `{} unfence {node}`.",
            Program::running().name()
        ),
    )
}

pub fn unfence(Arguments { node }: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, Some(node))?;
    let sidecar = cluster.authorized(node)?;
    let report = sidecar.status()?.report;
    if !report.fenced {
        return Done::print(
            options,
            format!("{node} is not fenced: nothing was changed."),
        );
    }
    action::run(&sidecar, "unfence", &json!({}))?;
    let message = if report.detail == VOTER {
        format!("{node} is not fenced any more. It only votes.")
    } else {
        format!("{node} is back in service, and stands by once its Asterisk has started.")
    };
    Done::print(options, message)
}
