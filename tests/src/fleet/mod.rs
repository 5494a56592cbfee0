//! Many clusters on one real operator and a real API server. Pods and sidecars are simulated, so a thousand fit on one machine.

use std::collections::HashMap;
use std::fmt::Debug;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::api::PartialObjectMeta;
use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client, Resource, ResourceExt as _};
use pbx_crds::{PbxCluster, PbxClusterStatus, names};
use rustix::process::{Resource as Limit, getrlimit, setrlimit};
use serde::de::DeserializeOwned;
use tokio::runtime::Runtime;
use tokio::sync::watch;

use crate::cluster::{Cluster, api_only, wait_until};

mod operator;
mod sidecars;
mod tenant;

pub use operator::{Calls, Operator};
use sidecars::Sidecars;
use tenant::{NAME, SEATS, Tenant};

/// Calls that the simulation makes at a time.
const CONCURRENCY: usize = 16;
/// The operator has finished its work once it has made no write for this long.
/// Longer than the 3 s for which the Event of a crash waits to learn how Asterisk ended.
const QUIET: Duration = Duration::from_secs(4);

/// The newest object of each namespace.
type Watched<K> = watch::Receiver<HashMap<String, K>>;

/// The clusters, and their operator.
pub struct Fleet<'a> {
    /// The API server, for kubectl.
    pub api: &'a Cluster,
    /// The operator under test.
    pub operator: Operator,
    runtime: Runtime,
    tenants: Vec<Tenant>,
    sidecars: Sidecars,
    clusters: Watched<PbxCluster>,
    stateful_sets: Watched<PartialObjectMeta<StatefulSet>>,
}

/// Runs `work` with the operator in the folder `programs`, and `count` namespaces that have no cluster yet.
pub fn run<T: Send>(
    programs: &Path,
    count: u32,
    work: impl FnOnce(&mut Fleet) -> Result<T> + Send,
) -> Result<T> {
    // The namespace has no way out to fetch it.
    crate::tools::helm()?;
    // Another fixture of this process may have installed it.
    pbx_pinned_tls::crypto_provider().install_default().ok();
    let mut limit = getrlimit(Limit::Nofile);
    limit.current = limit.maximum;
    setrlimit(Limit::Nofile, limit).context("raise the limit of open files")?;
    api_only::run("fleet", |api| {
        let mut fleet = Fleet::start(api, &programs.join("pbx-operator"), count)?;
        work(&mut fleet).with_context(|| fleet.operator.log_tail())
    })
}

impl<'a> Fleet<'a> {
    fn start(api: &'a Cluster, program: &Path, count: u32) -> Result<Self> {
        let operator = Operator::install(api, program)?;
        let runtime = Runtime::new()?;
        let _entered = runtime.enter();
        let (kubeconfig, options) = (
            Kubeconfig::read_from(api.kubeconfig())?,
            KubeConfigOptions::default(),
        );
        let config =
            runtime.block_on(kube::Config::from_custom_kubeconfig(kubeconfig, &options))?;
        let client = Client::try_from(config)?;
        let key = pbx_pinned_tls::Key::generate()?;
        let tenants =
            (0..count).map(|number| Tenant::new(client.clone(), number, key.fingerprint()));
        let tenants: Vec<Tenant> = tenants.collect();
        runtime.block_on(for_each(&tenants, Tenant::create_namespace))?;
        let addresses = tenants
            .iter()
            .flat_map(|one| SEATS.map(|seat| one.address(seat)));
        Ok(Self {
            api,
            operator,
            sidecars: Sidecars::start(addresses, key)?,
            clusters: watch_all(&client),
            stateful_sets: watch_all(&client),
            tenants,
            runtime,
        })
    }

    /// Creates all clusters. Returns the time until each has its last object, the StatefulSet.
    pub fn apply(&self) -> Result<Duration> {
        let began = Instant::now();
        self.runtime
            .block_on(for_each(&self.tenants, Tenant::create_cluster))?;
        wait_until("every StatefulSet", self.timeout(), || {
            Ok(self.stateful_sets.borrow().len() == self.tenants.len())
        })?;
        Ok(began.elapsed())
    }

    /// Starts all pods, and waits until every status shows them.
    pub fn start_pods(&mut self) -> Result<()> {
        let sidecars = &self.sidecars;
        self.runtime
            .block_on(for_each(&mut self.tenants, |tenant| async move {
                tenant.create_pods().await?;
                report(sidecars, tenant);
                tenant.run_pods().await
            }))?;
        self.wait_until_right()
    }

    /// The first `count` clusters fail over within one second. Returns the time from the first failover until every status is right.
    pub fn fail_over(&mut self, count: u32) -> Result<Duration> {
        let began = Instant::now();
        let sidecars = &self.sidecars;
        let moves = (0..count)
            .zip(&mut self.tenants)
            .map(|(number, tenant)| async move {
                tokio::time::sleep(Duration::from_secs(1) * number / count).await;
                tenant.active = 1;
                report(sidecars, tenant);
                tenant.take_traffic().await
            });
        self.runtime
            .block_on(futures::future::try_join_all(moves))?;
        self.wait_until_right()?;
        Ok(began.elapsed())
    }

    /// Returns the time from the start of the new process until it follows every sidecar, and every status is right.
    pub fn restart_operator(&mut self) -> Result<Duration> {
        self.operator.stop()?;
        let wait_for_streams = |fleet: &Self, count: usize| {
            wait_until(&format!("{count} report streams"), fleet.timeout(), || {
                Ok(fleet.sidecars.followed() == count)
            })
        };
        wait_for_streams(self, 0)?;
        let began = Instant::now();
        self.operator.start()?;
        wait_for_streams(self, self.tenants.len() * SEATS.len())?;
        self.wait_until_right()?;
        Ok(began.elapsed())
    }

    /// Waits until the operator has stopped writing. Returns its calls since they were last taken.
    pub fn settle(&mut self) -> Result<Calls> {
        let mut calls = self.operator.take_calls()?;
        wait_until("the operator's last write", self.timeout(), || {
            std::thread::sleep(QUIET);
            let more = self.operator.take_calls()?;
            let is_quiet = more.writes.is_empty();
            calls.writes.extend(more.writes);
            calls.reads.extend(more.reads);
            Ok(is_quiet)
        })?;
        Ok(calls)
    }

    /// The standby of the last cluster reports this `role`. Returns the cluster's namespace.
    pub fn report_role(&self, role: &str) -> Result<String> {
        let tenant = self.tenants.last().context("no cluster")?;
        let standby = 1 - tenant.active;
        let mut report = tenant.report(standby);
        report["role"] = role.into();
        self.sidecars.report(tenant.address(standby), &report);
        Ok(tenant.namespace())
    }

    fn wait_until_right(&self) -> Result<()> {
        let wrong = || {
            let clusters = self.clusters.borrow();
            self.tenants.iter().find_map(|tenant| {
                let cluster = clusters.get(&tenant.namespace());
                let status = cluster.and_then(|cluster| cluster.status.as_ref());
                let is_right = status.is_some_and(|status| is_right(status, tenant));
                (!is_right).then(|| format!("{}: {status:?}", tenant.namespace()))
            })
        };
        wait_until("every status", self.timeout(), || Ok(wrong().is_none()))
            .with_context(|| wrong().unwrap_or_default())
    }

    fn timeout(&self) -> Duration {
        Duration::from_mins(1) + Duration::from_secs(3) * self.tenants.len() as u32
    }
}

fn is_right(status: &PbxClusterStatus, tenant: &Tenant) -> bool {
    let is_true = |type_: &str| {
        let mut conditions = status.conditions.iter();
        conditions.any(|one| one.type_ == type_ && one.status == "True")
    };
    status.active == Some(names::pod(NAME, tenant.active))
        && is_true("Available")
        && is_true("Redundant")
}

fn report(sidecars: &Sidecars, tenant: &Tenant) {
    for seat in SEATS {
        sidecars.report(tenant.address(seat), &tenant.report(seat));
    }
}

async fn for_each<T, F: Future<Output = Result<()>>>(
    items: impl IntoIterator<Item = T>,
    work: impl FnMut(T) -> F,
) -> Result<()> {
    let items = stream::iter(items).map(Ok);
    items.try_for_each_concurrent(CONCURRENCY, work).await
}

fn watch_all<K>(client: &Client) -> Watched<K>
where
    K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static,
{
    let (sender, receiver) = watch::channel(HashMap::new());
    let events = watcher(Api::<K>::all(client.clone()), watcher::Config::default());
    tokio::spawn(
        events
            .default_backoff()
            .applied_objects()
            .for_each(move |object| {
                if let Ok(object) = object {
                    let namespace = object.namespace().unwrap_or_default();
                    sender.send_modify(|objects| drop(objects.insert(namespace, object)));
                }
                std::future::ready(())
            }),
    );
    receiver
}
