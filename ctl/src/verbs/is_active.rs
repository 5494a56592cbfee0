//! `is-active`: tells a script by the exit code whether this server is the active one.

use anyhow::{Result, bail};
use pbx_crds::report::ReportedRole;

use crate::Outcome;
use crate::cluster::Cluster;
use crate::options::Options;

/// Prints nothing for either role, since cron mails all output.
pub fn run(options: &Options) -> Result<Outcome> {
    let Cluster::Servers(server) = Cluster::one(options, None)? else {
        bail!("this is for a server: on Kubernetes read .status.active of kubectl get pbx");
    };
    if server.config.vote_only {
        return Ok(Outcome::Problem);
    }
    let report = server.local_route(&server.node)?.status()?.report;
    Ok(if report.role == ReportedRole::Active {
        Outcome::Done
    } else {
        Outcome::Problem
    })
}
