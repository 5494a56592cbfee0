//! The operator of pbx-ha: reconciles `PbxCluster` and reports its status.
//!
//! - [`cluster`]: the objects of a cluster, step by step.
//! - [`observe`]: report streams, status, labels, rollouts and seats.
//! - [`scope`]: which namespaces, and the watches in them.
//! - [`api`]: the API client, and the backoff of watches.
//! - [`cluster_key`]: the key that identifies a cluster.
//! - [`leader_election`], [`http`], [`events`], [`metrics`], [`settings`]: what every operator has.
//!
//! It takes no part in a failover: without it, only the status is stale.

mod api;
mod cluster;
mod cluster_key;
mod events;
mod http;
mod leader_election;
mod metrics;
mod observe;
#[cfg(test)]
mod sample_tests;
mod scope;
mod settings;
#[cfg(test)]
mod testing;

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::Arc;

use anyhow::Context as _;
use clap::Parser as _;
use pbx_crds::error_chain::chain;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use crate::events::EventRecorder;
use crate::leader_election::{LeaderElector, LeaderError};
use crate::metrics::Metrics;
use crate::scope::Shared;
use crate::settings::Settings;

/// Why the work ends without an error.
enum ExitReason {
    /// By a signal.
    Terminated,
    /// Another replica is the leader, or the API server was unreachable for too long.
    LeadershipLost(LeaderError),
}

fn main() -> anyhow::Result<()> {
    let settings = Arc::new(Settings::parse());
    log_as_json();
    rustls::crypto::ring::default_provider()
        .install_default()
        .ok()
        .context("a TLS provider is installed already")?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot make a runtime")?;
    match runtime.block_on(run(settings))? {
        ExitReason::Terminated => Ok(()),
        ExitReason::LeadershipLost(why) => {
            tracing::warn!(
                error = %chain(&why),
                "leadership lost: restarting"
            );
            Err(re_exec())
        }
    }
}

/// Re-executes this process, so that no task of the lost leadership survives. Exiting would trigger kubelet's restart backoff, which was seen to
/// reach minutes after a few API server outages; the status would be stale for that long.
fn re_exec() -> anyhow::Error {
    let own = match std::env::current_exe() {
        Ok(path) => path,
        Err(error) => return anyhow::Error::new(error).context("cannot find the own program"),
    };
    let failed = Command::new(own).args(std::env::args_os().skip(1)).exec();
    anyhow::Error::new(failed).context("cannot re-execute the operator")
}

async fn run(settings: Arc<Settings>) -> anyhow::Result<ExitReason> {
    let metrics = Metrics::new();
    let leader = LeaderElector::new(
        api::client().await?,
        &settings.lease_namespace,
        &settings.lease_name,
        &settings.identity,
    );
    let mut terminate = signal(SignalKind::terminate()).context("cannot catch SIGTERM")?;
    let served = http::serve(settings.listen, metrics.clone());
    tokio::select! {
        result = served => result.map(|()| ExitReason::Terminated).context("the operator's HTTP failed"),
        result = run_as_leader(&leader, settings.clone(), metrics) => result.map(ExitReason::LeadershipLost),
        _ = terminate.recv() => release(&leader).await.map(|()| ExitReason::Terminated),
    }
}

/// Waits for leadership, works as long as it lasts, and says why it was lost.
async fn run_as_leader(
    leader: &LeaderElector,
    settings: Arc<Settings>,
    metrics: Metrics,
) -> anyhow::Result<LeaderError> {
    leader.acquire().await;
    tracing::info!(identity = %settings.identity, "leading");
    let client = api::client().await?;
    let shared = Shared {
        announcer: EventRecorder::start(client.clone(), settings.identity.clone()),
        client,
        metrics,
        settings: Arc::clone(&settings),
    };
    let scopes = settings.scopes().into_iter();
    let running = scopes.map(|namespace| scope::run(shared.clone(), namespace));
    tokio::select! {
        _ = futures::future::join_all(running) => anyhow::bail!("all watches ended"),
        lost = leader.renew_until_lost() => Ok(lost),
    }
}

async fn release(leader: &LeaderElector) -> anyhow::Result<()> {
    tracing::info!("received SIGTERM");
    leader.release().await.context("cannot release leadership")
}

fn log_as_json() {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    // kube logs every failed call as an ERROR, though none needs a human, and warns of every watch that ends. Our callers log failures themselves.
    let filter = [
        "kube_client::client::builder=off",
        "kube_client::client=error",
    ]
    .into_iter()
    .map(|quiet| quiet.parse().expect("it is a directive"))
    .fold(filter, EnvFilter::add_directive);
    tracing_subscriber::fmt()
        .json()
        .flatten_event(true)
        .with_current_span(false)
        .with_span_list(false)
        .with_env_filter(filter)
        .init();
}
