//! The operator of pbx-ha: reconciles `PbxCluster` and reports its status.
//!
//! - [`cluster`]: the objects of a cluster, step by step.
//! - [`observe`]: report streams, status, labels, rollouts and seats.
//! - [`facts`]: what is observed of a cluster, for both of these.
//! - [`scope`]: which namespaces, and the watches in them.
//! - [`cache`]: the objects that the watches have shown.
//! - [`api`]: the API client, and the backoff of watches; [`concurrency`]: how many calls at a time, and which first.
//! - [`annotate`]: the one write to a cluster outside its status.
//! - [`cluster_key`]: the key that identifies a cluster.
//! - [`leader_election`], [`http`], [`events`], [`metrics`], [`settings`]: what every operator has.
//!
//! It takes no part in a failover: without it, only the status is stale.
//!
//! Invariants:
//! - Calls to the API server are bounded, and reads come from caches. There is no polling and no finalizer.
//! - An object is touched only if the cluster owns it, or if it has the cluster's labels and no living owner.
//! - The last pod with the data is removed only at its owner's word (`observe/data/`). A volume is known by the ID of its data.
//! - It has no right to read Secrets or to delete claims, and writes endpoints only to empty a restored slice.

mod annotate;
mod api;
mod cache;
mod cluster;
mod cluster_key;
mod concurrency;
mod events;
mod facts;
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
use pbx_pinned_tls::Key;
use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tracing_subscriber::EnvFilter;

use crate::concurrency::Permits;
use crate::events::EventRecorder;
use crate::leader_election::{LeaderElector, LeaderError};
use crate::metrics::Metrics;
use crate::observe::rollout::queue::UpgradeQueue;
use crate::scope::Shared;
use crate::settings::Settings;

/// As large as a main thread's.
const WORKER_STACK_BYTES: usize = 8 << 20;

/// Why the work ends without an error.
enum ExitReason {
    /// By a signal.
    Terminated,
    /// Another replica is the leader, or the API server was unreachable for too long.
    LeadershipLost(LeaderError),
}

fn main() -> anyhow::Result<()> {
    // As a release build does by itself. In the unoptimised program of demo and tests a panic would end only its task.
    std::panic::set_hook(Box::new(|panic| {
        eprintln!("{panic}");
        std::process::abort();
    }));
    let settings = Arc::new(Settings::parse());
    log_as_json();
    pbx_pinned_tls::crypto_provider()
        .install_default()
        .ok()
        .context("a TLS provider is installed already")?;
    raise_open_files_limit();
    match runtime()?.block_on(run(settings))? {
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

fn runtime() -> anyhow::Result<Runtime> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder
        .enable_all()
        .build()
        .context("cannot make a runtime")
}

/// Each pod's report stream takes a file descriptor, and a container may start with a soft limit of 1,024.
fn raise_open_files_limit() {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    if let Err(error) = setrlimit(Resource::Nofile, limit) {
        tracing::warn!(%error, "cannot raise the limit of open files");
    }
}

/// Holds the Lease on this thread, with a connection of its own, so that no amount of work delays a renewal. The worker ends with the process.
async fn run(settings: Arc<Settings>) -> anyhow::Result<ExitReason> {
    let key = Key::generate().context("cannot make a TLS key")?;
    let leader = LeaderElector::new(api::client().await?, &settings, key.fingerprint());
    let mut terminate = signal(SignalKind::terminate()).context("cannot catch SIGTERM")?;
    let (elect, elected) = oneshot::channel();
    let (fail, failed) = oneshot::channel();
    std::thread::Builder::new()
        .name("worker".into())
        .stack_size(WORKER_STACK_BYTES)
        .spawn(move || {
            fail.send(runtime().and_then(|own| own.block_on(work(settings, key, elected))))
        })
        .context("cannot start a thread")?;
    let lead = async {
        leader.acquire().await;
        elect.send(()).ok();
        leader.renew_until_lost().await
    };
    tokio::select! {
        result = failed => result.context("the worker panicked")?.map(|()| ExitReason::Terminated),
        lost = lead => Ok(ExitReason::LeadershipLost(lost)),
        _ = terminate.recv() => release(&leader).await.map(|()| ExitReason::Terminated),
    }
}

/// Serves HTTP, and works on the clusters once `elected`. The probes are answered on this thread, so they fail if it hangs.
async fn work(
    settings: Arc<Settings>,
    key: Key,
    elected: oneshot::Receiver<()>,
) -> anyhow::Result<()> {
    let metrics = Metrics::new();
    tokio::select! {
        result = http::serve(settings.listen.clone(), metrics.clone()) => result.context("the operator's HTTP failed"),
        result = run_as_leader(settings.clone(), key, metrics, elected) => result,
    }
}

async fn run_as_leader(
    settings: Arc<Settings>,
    key: Key,
    metrics: Metrics,
    elected: oneshot::Receiver<()>,
) -> anyhow::Result<()> {
    if elected.await.is_err() {
        // The process is ending.
        return Ok(());
    }
    tracing::info!(identity = %settings.identity, "leading");
    metrics.leader.set(1);
    let client = api::client().await?;
    let permits = Permits::default();
    let shared = Shared {
        key,
        announcer: EventRecorder::start(client.clone(), permits.clone(), settings.identity.clone()),
        client,
        metrics,
        permits,
        upgrades: Arc::new(UpgradeQueue::new(
            settings.max_concurrent_upgrades,
            settings.scopes().len(),
        )),
        settings: Arc::clone(&settings),
    };
    let scopes = settings.scopes().into_iter();
    futures::future::join_all(scopes.map(|namespace| scope::run(shared.clone(), namespace))).await;
    anyhow::bail!("all watches ended")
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
