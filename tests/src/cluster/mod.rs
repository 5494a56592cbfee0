//! A real Kubernetes of several nodes on this machine, without Docker. A node is a network
//! namespace with its own containerd, kubelet and kube-proxy; the control plane runs beside them.
//! All state is in files below one folder, so any process can attach to a running cluster; what is
//! started outlives its starter, and `down` leaves nothing behind.
//!
//! Deliberately absent: outside connectivity. No image is pulled but from [`REGISTRY`], no external name is resolved, and the nodes
//! reach only each other and the control plane.

use std::fs;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, anyhow, bail, ensure};

use crate::images::Image;
use crate::progress::output_of;
use crate::troubles::freeze;

pub mod api_only;
mod certificates;
pub(crate) mod cgroups;
mod control_plane;
mod families;
mod layout;
mod lifecycle;
mod mounts;
mod node;
pub mod pods;
pub(crate) mod process;
mod runtime_images;
pub mod volumes;

pub(crate) use layout::BRIDGE;
pub use layout::{
    API_SERVICE, CONTROL_PLANE, DNS_SERVICE, Layout, NodeId, PODS, REGISTRY, SERVICES,
};
pub use process::{Process, own_start, wait_until};

use pods::RunningPod;

const PAUSE_IMAGE: &str = "localhost/pbx-ha/pause:1";
const COREDNS_IMAGE: &str = "localhost/pbx-ha/coredns:1";

/// A cluster that runs, or did when we attached to it.
#[derive(Clone, Debug)]
pub struct Cluster {
    layout: Layout,
    /// The multi-call binary with all Kubernetes components.
    kube: PathBuf,
    nodes: Vec<NodeId>,
}

/// A node's power and link state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeState {
    /// Running and connected.
    On,
    /// Running, with its link cut.
    Cut,
    /// Powered off.
    Off,
}

impl Cluster {
    /// Starts a cluster of `nodes` nodes and waits until all are Ready and names are resolved.
    /// A cluster that runs already is used as it is; it must have as many nodes.
    pub fn up(nodes: u8) -> Result<Self> {
        lifecycle::up(nodes)
    }

    /// Attaches to the running cluster, which another process may have started.
    pub fn attach() -> Result<Self> {
        lifecycle::attach(Layout::from_environment()?)
    }

    /// Ends everything of the cluster and removes every trace; does nothing when there is none.
    pub fn down() -> Result<()> {
        lifecycle::down(&Layout::from_environment()?)
    }

    /// All nodes, off or on.
    pub fn nodes(&self) -> &[NodeId] {
        &self.nodes
    }

    /// Folders and files of the cluster.
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// The administrator's kubeconfig.
    pub fn kubeconfig(&self) -> PathBuf {
        self.layout.kubeconfig()
    }

    /// Runs kubectl as administrator and returns what it printed.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String> {
        output_of(self.kubectl_command().args(arguments))
    }

    /// Applies the objects that `text` describes; `options` are kubectl's.
    pub fn apply_text(&self, options: &[&str], text: &str) -> Result<()> {
        let mut apply = self.kubectl_command();
        apply
            .arg("apply")
            .args(options)
            .args(["--filename", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut apply = apply.spawn().context("start kubectl")?;
        let mut input = apply.stdin.take().expect("stdin is piped");
        // If kubectl exits without reading, report its error rather than the broken pipe.
        let given = input.write_all(text.as_bytes());
        drop(input);
        let output = apply.wait_with_output().context("wait for kubectl")?;
        let said = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.success(),
            "kubectl apply ended with {}: {said}",
            output.status
        );
        given.context("give kubectl a manifest")
    }

    /// A kubectl command as administrator, for piping input or running in the background.
    pub fn kubectl_command(&self) -> Command {
        kubectl_command(&self.kube, &self.layout)
    }

    /// A node's power and link state.
    pub fn node_state(&self, node: NodeId) -> NodeState {
        match (node::is_on(&self.layout, node), node.host().is_linked()) {
            (false, _) => NodeState::Off,
            (true, false) => NodeState::Cut,
            (true, true) => NodeState::On,
        }
    }

    /// Powers a node off abruptly: removes its link, then kills every process.
    pub fn crash(&self, node: NodeId) -> Result<()> {
        node::power_off(&self.layout, self.known(node)?)
    }

    /// Powers a node on again: the same identity and disk, nothing of its memory. Returns when it
    /// was started; it is Ready some seconds later.
    pub fn start(&self, node: NodeId) -> Result<()> {
        let node = self.known(node)?;
        ensure!(self.node_state(node) == NodeState::Off, "{node} is on");
        // Clean up after an incomplete crash or a reboot of the machine.
        node::power_off(&self.layout, node)?;
        let others: Vec<NodeId> = self
            .nodes
            .iter()
            .copied()
            .filter(|other| *other != node)
            .collect();
        node::start_runtime(&self.layout, node, &others)?;
        runtime_images::load_remembered(&self.layout, node)?;
        node::start_agents(&self.layout, node, &self.kube)
    }

    /// Cuts a node's link; the node keeps running.
    pub fn cut(&self, node: NodeId) -> Result<()> {
        self.known(node)?.host().cut()
    }

    /// Restores a node's link.
    pub fn heal(&self, node: NodeId) -> Result<()> {
        self.known(node)?.host().heal()
    }

    /// Silently drops all traffic from a node and its pods to the API server.
    pub fn cut_api(&self, node: NodeId) -> Result<()> {
        write(&self.api_outage_mark(), "")?;
        node::cut_api(self.known(node)?)
    }

    /// Blackholes a pod's existing connections to the API server; new ones work. Undone by [`Cluster::heal_api`].
    pub fn cut_connections(&self, pod: &RunningPod) -> Result<()> {
        self.known(pod.node)?;
        node::cut_connections(pod)
    }

    /// Restores a node's traffic to the API server. Idempotent.
    pub fn heal_api(&self, node: NodeId) -> Result<()> {
        node::heal_api(self.known(node)?)
    }

    /// Kills the API server.
    pub fn stop_apiserver(&self) -> Result<()> {
        write(&self.api_outage_mark(), "")?;
        process::kill(&self.layout.log(), control_plane::API_SERVER)
    }

    /// Starts the API server on the data it had, and waits until it answers.
    pub fn start_apiserver(&self) -> Result<()> {
        if self.is_apiserver_running() {
            return Ok(());
        }
        // In a real cluster, controllers and scheduler exit and restart when an outage keeps them from renewing their leader
        // lease. Ours elect no leader and would take up to two minutes to reconnect (`client-go` backs off exponentially), so
        // restart them here.
        control_plane::stop_controllers(&self.layout)?;
        control_plane::start_api(&self.layout, &self.kube)?;
        control_plane::wait_for_api(&self.layout, control_plane::API_SERVER, || {
            self.kubectl(&["get", "--raw=/readyz"]).is_ok()
        })?;
        control_plane::start_controllers(&self.layout, &self.kube)
    }

    /// Undoes every fault: all nodes are on, connected and schedulable, and reach the API server.
    pub fn repair(&self) -> Result<()> {
        self.start_apiserver()?;
        let had_outage = fs::remove_file(self.api_outage_mark()).is_ok();
        for &node in &self.nodes {
            match self.node_state(node) {
                NodeState::Off => self.start(node)?,
                NodeState::Cut => self.heal(node)?,
                NodeState::On => {}
            }
            self.heal_api(node)?;
            // After an outage kube-proxy's watches back off, and it misses the next move for seconds.
            if had_outage {
                node::restart_proxy(&self.layout, node, &self.kube)?;
            }
        }
        self.restock_volumes()?;
        self.kubectl(&["uncordon", "--selector=kubernetes.io/hostname"])
            .map(drop)
    }

    /// Does a provisioner's work for the default StorageClass.
    pub fn restock_volumes(&self) -> Result<()> {
        volumes::restock(self)
    }

    /// The process of `etcd`, `kubelet-NODE` or `proxy-NODE`.
    pub fn daemon(&self, name: &str) -> Result<Process> {
        let pid = process::running(&self.layout.log(), name);
        process::find(|process| Some(process.pid) == pid)
            .pop()
            .with_context(|| format!("{name} does not run"))
    }

    /// Restarts each kubelet and kube-proxy that runs. That ends their backoff after an outage, and empties their caches after a restore of etcd.
    pub fn restart_agents(&self) -> Result<()> {
        for &node in self
            .nodes
            .iter()
            .filter(|node| node::is_on(&self.layout, **node))
        {
            for agent in ["kubelet", "proxy"] {
                process::kill(&self.layout.log(), &format!("{agent}-{node}"))?;
            }
            node::start_agents(&self.layout, node, &self.kube)?;
        }
        Ok(())
    }

    /// Takes a snapshot of etcd's disk.
    pub fn save_etcd(&self) -> Result<()> {
        let _stopped = freeze::stop(&[self.daemon(control_plane::ETCD)?])?;
        self.copy_folder("etcd", "etcd.snapshot")
    }

    /// Kills etcd and puts that snapshot back. etcd starts again with the API server.
    pub fn restore_etcd(&self) -> Result<()> {
        process::kill(&self.layout.log(), control_plane::ETCD)?;
        self.copy_folder("etcd.snapshot", "etcd")
    }

    fn copy_folder(&self, from: &str, to: &str) -> Result<()> {
        fs::remove_dir_all(self.layout.run().join(to)).ok();
        output_of(
            Command::new("cp")
                .args(["-a", from, to])
                .current_dir(self.layout.run()),
        )
        .map(drop)
    }

    fn api_outage_mark(&self) -> PathBuf {
        self.layout.run().join("api-outage")
    }

    /// Runs `work` beside a second API server, with the kubectl option that selects that server.
    pub fn with_second_apiserver<T>(&self, work: impl FnOnce(&str) -> Result<T>) -> Result<T> {
        let server = format!(
            "--server={}",
            control_plane::start_second_api(&self.layout, &self.kube)?
        );
        let is_ready = || self.kubectl(&[&server, "get", "--raw=/readyz"]).is_ok();
        let done =
            control_plane::wait_for_api(&self.layout, control_plane::SECOND_API_SERVER, is_ready)
                .and_then(|()| work(&server));
        process::kill(&self.layout.log(), control_plane::SECOND_API_SERVER)?;
        done
    }

    /// Whether the API server's process runs.
    pub fn is_apiserver_running(&self) -> bool {
        process::running(&self.layout.log(), control_plane::API_SERVER).is_some()
    }

    /// Imports images into every node that lacks them, now or when it is started.
    pub fn load_images<'a>(&self, images: impl IntoIterator<Item = &'a Image>) -> Result<()> {
        let images: Vec<Image> = images.into_iter().cloned().collect();
        runtime_images::load(&self.layout, &self.nodes, &images)
    }

    /// Gives an image that was loaded a second name, on every node that is on.
    pub fn tag_image(&self, image: &Image, reference: &str) -> Result<()> {
        runtime_images::tag(&self.layout, &self.nodes, image, reference)
    }

    /// Imports an OCI archive (such as `docker save` writes) into every node that lacks it.
    pub fn load_image(&self, archive: &Path) -> Result<Image> {
        let image = Image::open(archive)?;
        self.load_images([&image])?;
        Ok(image)
    }

    /// The path of a node's network namespace; see [`crate::netns::run_in`].
    pub fn netns_of_node(&self, node: NodeId) -> PathBuf {
        node.host().path()
    }

    /// A command that will run in a node's network namespace.
    pub fn command_on(&self, node: NodeId, program: &str) -> Command {
        node.host().command(program)
    }

    /// Address of a node.
    pub fn address_of(&self, node: NodeId) -> Ipv4Addr {
        node.address()
    }

    /// Hardware address of a node.
    pub fn mac_of(&self, node: NodeId) -> [u8; 6] {
        node.host().mac()
    }

    /// Every pod with running containers, on all nodes.
    pub fn running_pods(&self) -> Vec<RunningPod> {
        self.nodes
            .iter()
            .flat_map(|node| pods::running_on(&self.layout, *node))
            .collect()
    }

    /// The running pod of this name. Asks the nodes and not the API, so it works in an outage.
    pub fn running_pod(&self, namespace: &str, name: &str) -> Result<RunningPod> {
        let mut found = self.running_pods();
        found.retain(|pod| pod.namespace == namespace && pod.name == name);
        match found.len() {
            1 => Ok(found.remove(0)),
            0 => bail!("pod {namespace}/{name} runs on no node"),
            // An old instance of a force-deleted pod is still running elsewhere.
            lives => bail!("pod {namespace}/{name} runs {lives} times: choose by UID"),
        }
    }

    /// The folders with the logs of every pod that the nodes' disks hold, each called
    /// `namespace_pod_uid`; of pods that ended too, until their kubelet removes them.
    pub fn pod_log_folders(&self) -> Result<Vec<PathBuf>> {
        let mut folders = Vec::new();
        for node in &self.nodes {
            let logs = self.layout.pod_logs(*node);
            let entries = fs::read_dir(&logs).into_iter().flatten();
            folders.extend(entries.filter_map(|entry| Some(entry.ok()?.path())));
        }
        ensure!(!folders.is_empty(), "no node holds logs of a pod");
        Ok(folders)
    }

    /// Puts the logs of every pod into `folder`: as hard links where the file system allows, since the files go on growing.
    pub fn save_pod_logs(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        for pod in self.pod_log_folders()? {
            let copy = |options| output_of(Command::new("cp").arg(options).arg(&pod).arg(folder));
            // kubelet may remove a pod's folder meanwhile. The other pods' logs are still of use.
            if let Err(error) = copy("-rlf").or_else(|_| copy("-rf"))
                && pod.exists()
            {
                eprintln!("cannot keep the logs in {}: {error:#}", pod.display());
            }
        }
        Ok(())
    }

    fn known(&self, node: NodeId) -> Result<NodeId> {
        let last = self
            .nodes
            .last()
            .ok_or_else(|| anyhow!("the cluster has no nodes"))?;
        ensure!(
            self.nodes.contains(&node),
            "{node} is not a node of this cluster: the last is {last}"
        );
        Ok(node)
    }
}

fn kubectl_command(kube: &Path, layout: &Layout) -> Command {
    let mut command = Command::new(kube);
    command
        .arg("kubectl")
        .arg("--kubeconfig")
        .arg(layout.kubeconfig());
    // kubectl's default discovery cache would outlive the cluster.
    command
        .arg("--cache-dir")
        .arg(layout.run().join("kubectl-cache"));
    command
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("write {}", path.display()))
}
