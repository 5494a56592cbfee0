//! The example of docs/networks/metallb.md on the local Kubernetes. The router of the [`Internet`] is on the nodes' switch, where `MetalLB` answers
//! its ARP requests for the address.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, bail, ensure};
use pbx_crds::names;
use rustix::process::Signal;
use serde_json::Value;

pub use super::metallb_install::build;
use super::metallb_install::{self, list_of, objects_of};
use super::{CallOutcome, Fault, INTERNET, Internet, Phones, SIP_PORT, endpoints};
use crate::cluster::{BRIDGE, Cluster, NodeId, wait_until};
use crate::http;
use crate::test_cluster::{self, repository};
use crate::watcher::Watcher;

const NAMESPACE: &str = "pbx-metallb";
const NAME: &str = "desk";
const PAGE_ADDRESS: &str = "192.0.2.50";
/// Free addresses of the nodes' subnet.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 201);
const ROUTER: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 202);
/// Long enough for a rollout, and for a machine to come back.
const HEALTHY_TIMEOUT: Duration = Duration::from_mins(3);
const LOST_AFTER: Duration = Duration::from_secs(30);

/// `MetalLB`, the PBX, and two registered phones; all gone when dropped.
pub struct Announced<'a> {
    /// The phones.
    pub phones: Phones,
    watcher: Watcher,
    _internet: Internet,
    installation: Installation<'a>,
}

/// What is added to the cluster.
struct Installation<'a>(&'a Cluster);

impl<'a> Announced<'a> {
    /// `cluster` has the operator.
    pub fn start(cluster: &'a Cluster) -> Result<Self> {
        // An earlier run may have been killed, and its pods may have other images.
        test_cluster::remove_namespace(cluster, NAMESPACE)?;
        let installation = Installation(cluster);
        metallb_install::install(cluster)?;
        let internet = Internet::create("metallb")?;
        internet.router().plug("k8s", BRIDGE, ROUTER)?;
        for node in cluster.nodes() {
            add_route(*node)?;
        }
        test_cluster::create_namespace(cluster, NAMESPACE)?;
        let privileged = "pod-security.kubernetes.io/enforce=privileged";
        cluster.kubectl(&["label", "namespace", NAMESPACE, "--overwrite", privileged])?;
        let watcher = Watcher::start(cluster, NAMESPACE, NAME)?;
        cluster.apply_text(&[], &list_of(&example()?))?;
        wait_healthy(&watcher)?;
        Ok(Self {
            phones: Phones::register(&internet, SocketAddrV4::new(ADDRESS, SIP_PORT))?,
            watcher,
            _internet: internet,
            installation,
        })
    }

    /// Runs kubectl in the PBX's namespace.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        let all = [&["--namespace", NAMESPACE], arguments].concat();
        self.installation.0.kubectl(&all)
    }

    /// Sets `network.keepService`, and waits until the pods are replaced.
    pub fn set_keep_service(&self, is_kept: bool) -> Result<()> {
        let before = self.watcher.view().generation;
        let patch = format!(r#"--patch={{"spec":{{"network":{{"keepService":{is_kept}}}}}}}"#);
        self.kubectl(&["patch", "pbxcluster", NAME, "--type=merge", &patch])?;
        self.watcher
            .wait_until("the new spec", HEALTHY_TIMEOUT, |view| {
                view.generation > before
            })?;
        wait_healthy(&self.watcher).map(drop)
    }

    /// A call through a fault of the active, which is repaired afterwards. Fails unless the role has moved.
    pub fn call_through(&self, fault: Fault) -> Result<CallOutcome> {
        let cluster = self.installation.0;
        let active = wait_healthy(&self.watcher)?;
        let pod = cluster.running_pod(NAMESPACE, &active)?;
        let call = self.phones.call().context("place the call")?;
        self.wait_call_replicated()?;
        let fault_at = SystemTime::now();
        match fault {
            Fault::Kill => pod.processes_of("asterisk")?[0].signal(Signal::KILL)?,
            Fault::MachineOff => cluster.crash(pod.node)?,
            Fault::SiteCutOff => bail!("the local Kubernetes has one site"),
            Fault::PodKilled => bail!("a killed pod is a fault of the scenario with BGP"),
        }
        let outcome = call.judge(fault_at, LOST_AFTER)?;
        // From the slice, since the operator may have been on that machine.
        let named = "--output=jsonpath={.endpoints[0].targetRef.name}";
        let named = self.kubectl(&["get", "endpointslice", &names::endpoint_slice(NAME), named])?;
        ensure!(named.trim() != active, "the slice still names {active}");
        if fault == Fault::MachineOff {
            cluster.start(pod.node)?;
            add_route(pod.node)?;
        }
        self.watcher
            .wait_until("another active", HEALTHY_TIMEOUT, |view| {
                view.status.active.as_deref() == Some(named.trim())
            })?;
        wait_healthy(&self.watcher)?;
        metallb_install::wait_ready(cluster)?;
        Ok(outcome)
    }

    fn wait_call_replicated(&self) -> Result<()> {
        let cluster = self.installation.0;
        for seat in 0..2 {
            let node = cluster
                .running_pod(NAMESPACE, &names::pod(NAME, seat))?
                .node;
            let sidecar = SocketAddrV4::new(node.address(), names::HTTP_PORT);
            wait_until("both nodes to know the call", LOST_AFTER, || {
                let metrics = http::get(&cluster.netns_of_node(node), sidecar, "/metrics")?;
                let has = |wanted| metrics.lines().any(|line| line == wanted);
                Ok(has("pbxha_calls 1") && has("pbxha_call_legs 2"))
            })?;
        }
        Ok(())
    }
}

impl Drop for Installation<'_> {
    fn drop(&mut self) {
        let cluster = self.0;
        cluster.repair().ok();
        test_cluster::remove_namespace(cluster, NAMESPACE).ok();
        metallb_install::remove(cluster).ok();
        for node in cluster.nodes() {
            node.host().ip(&format!("route del {INTERNET}")).ok();
        }
    }
}

/// The page's objects, with our address and phones.
fn example() -> Result<Vec<Value>> {
    let page = fs::read_to_string(repository().join("docs/networks/metallb.md"));
    let page = page.context("read the recipe")?;
    let page = page.replace(PAGE_ADDRESS, &ADDRESS.to_string());
    let blocks = page.split("```yaml\n").skip(1);
    let blocks: Vec<&str> = blocks.filter_map(|rest| rest.split("```").next()).collect();
    let mut objects = objects_of(&blocks.join("---\n"))?;
    for object in &mut objects {
        if object["metadata"]["namespace"].is_null() {
            object["metadata"]["namespace"] = NAMESPACE.into();
        }
        if let Some(Value::String(pjsip)) = object.pointer_mut("/data/pjsip.conf") {
            pjsip.push_str(&endpoints());
        }
    }
    Ok(objects)
}

fn add_route(node: NodeId) -> Result<()> {
    let route = format!("route replace {INTERNET} via {ROUTER}");
    node.host().ip(&route).map(drop)
}

/// Returns the active.
fn wait_healthy(watcher: &Watcher) -> Result<String> {
    let is_healthy = test_cluster::is_healthy_and_current;
    let view = watcher.wait_until("a healthy PBX", HEALTHY_TIMEOUT, is_healthy)?;
    view.status.active.context("no node is active")
}
