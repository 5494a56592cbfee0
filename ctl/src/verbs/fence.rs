//! `fence NODE` and `unfence NODE`: keep a node out of service, and let it back.

use anyhow::Result;
use clap::Args;
use pbx_crds::report::ReportedRole;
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
    action::run(&cluster.authorized(node)?, "unfence", &json!({}))?;
    Done::print(
        options,
        format!("{node} is back in service, and stands by once its Asterisk has started."),
    )
}
