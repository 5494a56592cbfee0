//! `pause` and `resume`: maintenance, in which the role does not move.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use serde_json::json;

use crate::action::{self, Done};
use crate::cluster::Cluster;
use crate::cluster::api::Kind;
use crate::options::{Options, Program};
use crate::sidecar::Sidecar;
use crate::{Outcome, terminal};

/// The sidecars watch the resource.
const WATCH_TIMEOUT: Duration = Duration::from_secs(5);

pub fn run(is_paused: bool, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    let results = match &cluster {
        Cluster::Kubernetes(resource) => {
            resource.api.patch(
                Kind::PBX,
                &resource.name,
                &json!({"spec": {"paused": is_paused}}),
            )?;
            cluster.on_each_node(|node| wait_until_applied(&cluster.sidecar(node)?, is_paused))
        }
        Cluster::Servers(server) => {
            server.token()?;
            let name = if is_paused { "pause" } else { "resume" };
            cluster.on_each_node(|node| {
                action::run(&cluster.authorized(node)?, name, &json!({})).map(drop)
            })
        }
    };
    let failures: Vec<String> = results
        .iter()
        .filter_map(|(node, result)| {
            Some(format!(
                "{node} has not confirmed it: {:#}",
                result.as_ref().err()?
            ))
        })
        .collect();
    for failure in &failures {
        terminal::warn(failure);
    }
    ensure!(
        failures.len() < results.len() || matches!(cluster, Cluster::Kubernetes(_)),
        "no node was reached"
    );
    let (name, program) = (cluster.name(), Program::running().name());
    let message = if is_paused {
        format!("{name} is paused: no standby takes over until `{program} resume`.")
    } else {
        format!("{name} fails over again.")
    };
    let done = Done::print(options, message)?;
    Ok(if failures.is_empty() {
        done
    } else {
        Outcome::Problem
    })
}

fn wait_until_applied(sidecar: &Sidecar, is_paused: bool) -> Result<()> {
    let began = Instant::now();
    while began.elapsed() < WATCH_TIMEOUT {
        if sidecar.status()?.report.paused == is_paused {
            return Ok(());
        }
        sleep(Duration::from_millis(100));
    }
    Err(anyhow!("it does not reach the API server"))
}
