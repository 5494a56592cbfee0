//! A normal installation on the local cluster: pbx-ha installed by Helm and the example PBX `office` from `examples/`, in
//! namespaces that enforce Pod Security `restricted`. The faults applied to it are in `scenario`.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use pbx_crds::PbxClusterStatus;

pub use pbx_testkit::repository;

use crate::cluster::pods::RunningPod;
use crate::cluster::{Cluster, NodeId, NodeState, Process};
use crate::images::{Profile, ProjectImages, build_project_images, images_of};
use crate::probe::{INTERVAL, ProbeSettings, ServiceProbe};
use crate::progress::{Step, output_of};
use crate::watcher::{View, Watcher};

/// The namespace of the PBX.
pub const NAMESPACE: &str = "pbx";
/// The namespace of the operator.
pub const OPERATOR_NAMESPACE: &str = "pbx-ha-system";
/// Name of the PBX.
pub const NAME: &str = "office";
/// Name of the Helm release.
pub const RELEASE: &str = "pbx-ha";

/// The ConfigMap with Asterisk's files, in the same example.
pub const CONFIG_MAP: &str = "office-asterisk";
/// Asterisk's port, and the Service's.
pub const SIP_PORT: u16 = 5060;
/// The machines of the local cluster.
pub const NODES: u8 = 3;
const HEALTHY_TIMEOUT: Duration = Duration::from_mins(2);
const PROBE_LIMIT: Duration = Duration::from_mins(5);
/// Records the digests of the deployed images, whose names do not change with their content.
const IMAGES_ANNOTATION: &str = "pbxha.dev/local-images";
const RESTRICTED: &str = "pod-security.kubernetes.io/enforce=restricted";

/// The PBX `office`, and a client that watches it.
#[derive(Debug)]
pub struct TestCluster {
    /// The cluster that runs the PBX.
    pub cluster: Cluster,
    /// An API client's view of the PBX.
    pub watcher: Watcher,
}

/// Sets up a three-node local cluster, the working tree's images, the chart and a healthy PBX. Reuses any parts that exist.
pub fn ready() -> Result<TestCluster> {
    let cluster = Cluster::up(NODES)?;
    ready_with(cluster, &build_project_images(Profile::of_fixtures())?)
}

/// Like `ready`, on this cluster and with the programs in this folder.
pub fn ready_on(cluster: Cluster, programs: &Path) -> Result<TestCluster> {
    ready_with(cluster, &images_of(programs)?)
}

/// Like [`ready_on`], with these images.
pub fn ready_with(cluster: Cluster, images: &ProjectImages) -> Result<TestCluster> {
    cluster.repair()?;
    load(&cluster, images)?;
    install(&cluster, images)?;
    let step = Step::begin("Telephone system: applying, until it is healthy", "5 s");
    let office = TestCluster::deploy(cluster)?;
    step.done();
    Ok(office)
}

/// Imports the project's images into every node.
pub fn load(cluster: &Cluster, images: &ProjectImages) -> Result<()> {
    let step = Step::begin("Images: importing into the nodes", "15 s, once");
    cluster.load_images(images.all())?;
    step.done();
    Ok(())
}

/// Installs the chart, or upgrades it; `images` are on the nodes. Returns when the operator is ready.
///
/// A PBX that runs other images is removed first, since a node does not notice that an image changed under its name.
pub fn install(cluster: &Cluster, images: &ProjectImages) -> Result<()> {
    for namespace in [NAMESPACE, OPERATOR_NAMESPACE] {
        create_namespace(cluster, namespace)?;
    }
    let step = Step::begin("pbx-ha: installing by Helm", "5 s");
    let digests: Vec<&str> = images
        .all()
        .iter()
        .map(|image| image.digest.as_str())
        .collect();
    let digests = digests.join("-");
    if made_from(cluster)? != digests {
        remove(cluster)?;
        let annotation = format!("{IMAGES_ANNOTATION}={digests}");
        cluster.kubectl(&[
            "annotate",
            "namespace",
            NAMESPACE,
            "--overwrite",
            &annotation,
        ])?;
    }
    install_chart(cluster)?;
    step.done();
    Ok(())
}

/// Installs or upgrades the chart for the images of the last [`install`].
pub fn install_chart(cluster: &Cluster) -> Result<()> {
    let (digests, tag) = (made_from(cluster)?, crate::asterisk_chroot::image_tag()?);
    let values = format!("podAnnotations.images={digests},image.asterisk.tag={tag}");
    // A test edits the CRD directly, and an older chart may be installed; without forcing, helm would leave both unchanged.
    let options = ["--wait", "--timeout", "2m", "--force-conflicts"];
    helm(
        cluster,
        &["upgrade", "--install", RELEASE, chart()?.as_str()],
        &[&options[..], &["--set-string", &values]].concat(),
    )
    .context("install the chart")
    .map(drop)
}

/// Runs helm in the operator's namespace: `command`, then `options`.
pub fn helm(cluster: &Cluster, command: &[&str], options: &[&str]) -> Result<String> {
    helm_in(OPERATOR_NAMESPACE, cluster, command, options)
}

/// Like `helm`, in `namespace`.
pub fn helm_in(
    namespace: &str,
    cluster: &Cluster,
    command: &[&str],
    options: &[&str],
) -> Result<String> {
    let mut helm = Command::new(crate::tools::helm()?);
    helm.args(command)
        .args(["--namespace", namespace])
        .args(options)
        .env("KUBECONFIG", cluster.kubeconfig());
    output_of(&mut helm)
}

/// The chart's folder.
pub fn chart() -> Result<String> {
    let chart = repository().join("charts/pbx-ha");
    let text = chart.to_str();
    text.map(str::to_owned)
        .ok_or_else(|| anyhow!("the path of the repository is not UTF-8"))
}

/// Creates a namespace that enforces Pod Security `restricted`; one that is there is used.
pub fn create_namespace(cluster: &Cluster, namespace: &str) -> Result<()> {
    if cluster.kubectl(&["get", "namespace", namespace]).is_err() {
        cluster.kubectl(&["create", "namespace", namespace])?;
    }
    cluster
        .kubectl(&["label", "namespace", namespace, "--overwrite", RESTRICTED])
        .map(drop)
}

/// Removes a namespace with all that is in it, if it is there.
pub fn remove_namespace(cluster: &Cluster, namespace: &str) -> Result<()> {
    let delete = ["delete", "namespace", namespace, "--ignore-not-found"];
    cluster
        .kubectl(&[&delete[..], &["--timeout=90s"]].concat())
        .map(drop)
}

/// Applies `examples/office.yaml`, a ConfigMap and the PBX, and returns at once.
///
/// A new PBX gets a pinned deadtime: most tests time what follows a trouble, on a machine whose load would lengthen it. The pin has a manager
/// of its own, so it stays when the example is applied.
pub fn apply(cluster: &Cluster) -> Result<()> {
    let example = repository().join("examples/office.yaml");
    let get = ["get", "pbxclusters", NAME, "--namespace", NAMESPACE];
    if cluster.kubectl(&get).is_err() {
        let pinned = std::fs::read_to_string(&example)? + "  failover: {maxDeadtime: 800ms}\n";
        let options = ["--server-side", "--field-manager=pin", "--force-conflicts"];
        cluster.apply_text(&[&options[..], &get[3..]].concat(), &pinned)?;
    }
    let mut apply = cluster.kubectl_command();
    apply
        .args(["apply", "--namespace", NAMESPACE, "--filename"])
        .arg(example);
    output_of(&mut apply)
        .context("apply examples/office.yaml")
        .map(drop)
}

/// Deletes the PBX and its data, and waits until its pods are gone.
pub fn remove(cluster: &Cluster) -> Result<()> {
    let own = ["--namespace", NAMESPACE, "--ignore-not-found"];
    if cluster
        .kubectl(&["get", "crd", "pbxclusters.pbxha.dev"])
        .is_ok()
    {
        cluster.kubectl(&[&["delete", "pbxclusters", NAME], &own[..]].concat())?;
    }
    cluster.kubectl(&[&["delete", "configmap", CONFIG_MAP], &own[..]].concat())?;
    // The demo leaves the tutorial's caller, which would go on dialling.
    cluster.kubectl(&[&["delete", "pod,configmap", "caller"], &own[..]].concat())?;
    let selector = format!("{}={NAME}", pbx_crds::names::CLUSTER_LABEL);
    cluster.kubectl(&[
        "wait",
        "pods",
        "--for=delete",
        "--timeout=90s",
        "--namespace",
        NAMESPACE,
        "--selector",
        &selector,
    ])?;
    cluster
        .kubectl(&[&["delete", "pvc", "--selector", &selector], &own[..]].concat())
        .map(drop)
}

/// Whether the PBX is healthy: a node serves, a standby can take over, and no creation or rollout is in progress.
pub fn is_healthy(status: &PbxClusterStatus) -> bool {
    let has = |type_: &str, test: &dyn Fn(&str, &str) -> bool| {
        let mut found = status
            .conditions
            .iter()
            .filter(|condition| condition.type_ == type_);
        found.any(|condition| test(&condition.status, &condition.reason))
    };
    status.active.is_some()
        && has("Available", &|status, _| status == "True")
        && has("Redundant", &|status, _| status == "True")
        && has("Progressing", &|_, reason| reason == "Complete")
}

/// Whether the PBX is healthy and its status reflects the resource's current generation.
pub fn is_healthy_and_current(view: &View) -> bool {
    view.generation.is_some()
        && view.status.observed_generation == view.generation
        && is_healthy(&view.status)
}

fn is_on_one_machine(view: &View) -> bool {
    let has = |reason: &str| {
        view.status
            .conditions
            .iter()
            .any(|one| one.reason == reason)
    };
    view.status.observed_generation == view.generation && has("OneMachine") && has("Complete")
}

impl TestCluster {
    /// Watches the PBX, which need not exist yet.
    pub fn watch(cluster: Cluster) -> Result<Self> {
        let watcher = Watcher::start(&cluster, NAMESPACE, NAME)?;
        Ok(Self { cluster, watcher })
    }

    /// The PBX that [`ready_on`] has installed, healthy and as the example describes it, whatever an earlier test has left behind.
    pub fn attach() -> Result<Self> {
        let remedy = "tests install nothing: run this one by `cargo xtask test --filter NAME`";
        let cluster = Cluster::attach().context(remedy)?;
        cluster.repair()?;
        made_from(&cluster).context(remedy)?;
        let pristine = cluster.layout().run().join("office.pristine");
        if std::fs::read_to_string(&pristine).ok() == Some(definitions(&cluster)?) {
            return Self::deploy(cluster);
        }
        cluster.kubectl(&["delete", "pbxclusters", "--all", "--all-namespaces"])?;
        remove(&cluster)?;
        let office = Self::deploy(cluster)?;
        std::fs::write(pristine, definitions(&office.cluster)?).context("note the example")?;
        Ok(office)
    }

    /// The example made anew, with `storage: {ephemeral: true}`.
    pub fn attach_without_volumes() -> Result<Self> {
        let cluster = Cluster::attach()?;
        cluster.repair()?;
        remove(&cluster)?;
        let example = std::fs::read_to_string(repository().join("examples/office.yaml"))?;
        let ephemeral = "  asterisk:\n    storage: {ephemeral: true}\n";
        let example = example.replace("  asterisk:\n", ephemeral);
        cluster.apply_text(&["--namespace", NAMESPACE], &example)?;
        Self::watch(cluster)
    }

    /// Applies the example and waits until it is healthy. Recreates a PBX that a failed test left broken.
    pub fn deploy(cluster: Cluster) -> Result<Self> {
        let office = Self::watch(cluster)?;
        let was_there = office.watcher.view().generation.is_some();
        apply(&office.cluster)?;
        let is_healthy = office.wait_healthy();
        if was_there && let Err(error) = is_healthy {
            println!("made anew, since it did not become whole: {error:#}");
            remove(&office.cluster)?;
            apply(&office.cluster)?;
            office.wait_healthy()?;
        } else {
            is_healthy?;
        }
        Ok(office)
    }

    /// Waits for an active node, a ready standby and no rollout in progress.
    pub fn wait_healthy(&self) -> Result<View> {
        let what = "an active node, a ready standby and nothing in progress";
        let is_settled = |view: &View| is_healthy_and_current(view) || is_on_one_machine(view);
        let mut found = self.watcher.wait_until(what, HEALTHY_TIMEOUT, is_settled);
        if found.as_ref().is_ok_and(is_on_one_machine) {
            self.spread()?;
            found = self
                .watcher
                .wait_until(what, HEALTHY_TIMEOUT, is_healthy_and_current);
        }
        // Put the error first, so that truncating the text cuts only the diagnostics.
        found.map_err(|error| anyhow!("{error:#}\n{}", self.diagnostics()))
    }

    /// Kubernetes lifts the taints of returning machines one by one, and waiting pods all go to the first. The remedy is to delete a standby.
    fn spread(&self) -> Result<()> {
        println!("all pods run on one machine: deleting a standby");
        let taints = ["get", "nodes", "--output=jsonpath={.items[*].spec.taints}"];
        crate::cluster::wait_until("all machines to take pods", HEALTHY_TIMEOUT, || {
            Ok(self.cluster.kubectl(&taints)?.trim().is_empty())
        })?;
        let standby = self.standbys()?.pop().context("there is no standby")?;
        let delete = ["delete", "pod", &standby, "--namespace", NAMESPACE];
        self.cluster.kubectl(&delete).map(drop)
    }

    /// The pod list and the tail of the operator's log, to diagnose a PBX that never became healthy.
    fn diagnostics(&self) -> String {
        let operator = "--selector=app.kubernetes.io/name=pbx-ha-operator";
        let log = [
            "logs",
            operator,
            "--tail=12",
            "--prefix",
            "--namespace",
            OPERATOR_NAMESPACE,
        ];
        let pods = ["get", "pods", "--all-namespaces", "--output=wide"];
        let shown = [&pods[..], &log].map(|asked| match self.cluster.kubectl(asked) {
            Ok(reported) => reported,
            Err(error) => format!("{error:#}"),
        });
        shown.join("\n")
    }

    /// Merges `patch` (JSON) into an object of the PBX.
    pub fn patch(&self, kind: &str, name: &str, patch: &str) -> Result<()> {
        let of = ["patch", kind, name, "--namespace", NAMESPACE];
        let change = [&of[..], &["--type=merge", "--patch", patch]].concat();
        self.cluster.kubectl(&change).map(drop)
    }

    /// The name of the active node.
    pub fn active(&self) -> Result<String> {
        let status = self.watcher.view().status;
        status.active.context("no node is active")
    }

    /// The names of all nodes but the active.
    pub fn standbys(&self) -> Result<Vec<String>> {
        let active = self.active()?;
        let nodes = self.watcher.view().status.nodes;
        let names = nodes.into_iter().map(|node| node.name);
        Ok(names.filter(|name| *name != active).collect())
    }

    /// The running PBX pod called `name`.
    pub fn pod(&self, name: &str) -> Result<RunningPod> {
        self.cluster.running_pod(NAMESPACE, name)
    }

    /// The active node's pod.
    pub fn active_pod(&self) -> Result<RunningPod> {
        self.pod(&self.active()?)
    }

    /// The Asterisk of a pod: exactly one process.
    pub fn asterisk_of(&self, pod: &RunningPod) -> Result<Process> {
        let mut found = pod.processes_of("asterisk")?;
        ensure!(
            found.len() == 1,
            "pod {} runs {} processes of Asterisk",
            pod.name,
            found.len()
        );
        Ok(found.remove(0))
    }

    /// The Service's address and SIP port.
    pub fn service(&self) -> Result<SocketAddrV4> {
        let path = "jsonpath={.spec.clusterIP}";
        let text = self.cluster.kubectl(&[
            "get",
            "service",
            NAME,
            "--namespace",
            NAMESPACE,
            "-o",
            path,
        ])?;
        let address: Ipv4Addr = text
            .trim()
            .parse()
            .context("read the Service's cluster address")?;
        Ok(SocketAddrV4::new(address, SIP_PORT))
    }

    /// The address that the traffic goes to now.
    pub fn serving_address(&self) -> Result<Ipv4Addr> {
        let address = self.watcher.view().traffic.address;
        let address = address.context("the EndpointSlice names nobody")?;
        address.parse().context("read the EndpointSlice")
    }

    /// Starts a SIP probe of `target` on a node that stays on, preferably one without a PBX pod.
    pub fn probe(&self, target: SocketAddrV4) -> Result<ServiceProbe> {
        let (namespace, client) = self.client()?;
        ServiceProbe::start(ProbeSettings {
            namespace,
            client,
            target,
            interval: INTERVAL,
            limit: PROBE_LIMIT,
        })
    }

    /// The network namespace and address of the node chosen for SIP clients.
    pub fn client(&self) -> Result<(PathBuf, Ipv4Addr)> {
        let node = self.client_node()?;
        let cluster = &self.cluster;
        Ok((cluster.netns_of_node(node), cluster.address_of(node)))
    }

    fn client_node(&self) -> Result<NodeId> {
        let active = self.active_pod()?.node;
        let standbys = self.standbys()?;
        let of_standbys: Vec<NodeId> = standbys
            .iter()
            .filter_map(|name| Some(self.pod(name).ok()?.node))
            .collect();
        let mut nodes: Vec<NodeId> = self.cluster.nodes().to_vec();
        nodes.retain(|node| self.cluster.node_state(*node) == NodeState::On && *node != active);
        nodes.sort_by_key(|node| of_standbys.contains(node));
        let first = nodes.first().copied();
        first.context("no node but the active's is on")
    }
}

/// The specifications of all PBXs, their losses of data, and the example's files.
fn definitions(cluster: &Cluster) -> Result<String> {
    let path = format!(
        "jsonpath={{.items[*].spec}}{{.items[*].status.data.lostAt}}{{.items[?(@.metadata.name=='{CONFIG_MAP}')].data}}"
    );
    let kinds = "pbxclusters,configmaps";
    cluster.kubectl(&["get", kinds, "--all-namespaces", "-o", &path])
}

fn made_from(cluster: &Cluster) -> Result<String> {
    let path = format!(
        "jsonpath={{.metadata.annotations.{}}}",
        IMAGES_ANNOTATION.replace('.', "\\.")
    );
    cluster.kubectl(&["get", "namespace", NAMESPACE, "-o", &path])
}
