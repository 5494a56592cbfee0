//! The pods that run on the nodes, seen from the machine: containers and processes with their
//! pids here. Read from the files of the container runtime alone, so it works while the API server
//! or containerd itself is down.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use pbx_testkit::process::rustix_pid;
use rustix::process::{Signal, kill_process};
use serde_json::Value;

use super::layout::{Layout, NodeId};
use super::process::{self, Process};
use crate::netns::command_in;
use crate::progress::output_of;

/// The table that keeps packets out of a pod.
const INPUT_CUT: &str = "pbxha_input_cut";

/// A pod with at least one running container.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningPod {
    /// The node that runs the pod.
    pub node: NodeId,
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's UID.
    pub uid: String,
    /// Its running containers, without the sandbox.
    pub containers: Vec<RunningContainer>,
    /// PID 1 of the sandbox, which holds the network namespace.
    sandbox_pid: u32,
}

/// A container of a [`RunningPod`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RunningContainer {
    /// Its name in the pod.
    pub name: String,
    /// The runtime's container ID.
    pub id: String,
    /// Its PID 1, as numbered on the machine.
    pub init_pid: u32,
}

impl RunningPod {
    /// All processes of all containers; the sandbox is not among them.
    pub fn processes(&self) -> Vec<Process> {
        self.containers
            .iter()
            .flat_map(RunningContainer::processes)
            .collect()
    }

    /// The container of this name.
    pub fn container(&self, name: &str) -> Result<&RunningContainer> {
        let found = self
            .containers
            .iter()
            .find(|container| container.name == name);
        found.with_context(|| format!("pod {} runs no container {name}", self.name))
    }

    /// Kills the sandbox. Kubelet then stops the containers, and starts them in a new one: with another address, and the same UID and volumes.
    pub fn kill_sandbox(&self) -> Result<()> {
        kill_process(rustix_pid(self.sandbox_pid)?, Signal::KILL).context("kill the sandbox")
    }

    /// Processes of this program, such as `asterisk`; fails when there is none.
    pub fn processes_of(&self, program: &str) -> Result<Vec<Process>> {
        let found: Vec<Process> = self
            .processes()
            .into_iter()
            .filter(|process| process.program() == program)
            .collect();
        ensure!(
            !found.is_empty(),
            "no process {program} runs in pod {}",
            self.name
        );
        Ok(found)
    }

    /// Silently drops the pod's incoming packets that match an nftables rule, such as `udp dport 6940`, as a `NetworkPolicy`
    /// would. Lasts until [`Self::heal_input`]; another call replaces the rule.
    pub fn cut_input(&self, rule: &str) -> Result<()> {
        self.heal_input()?;
        let chain = format!("chain input {{ type filter hook input priority 10; {rule} drop; }}");
        self.nft(&format!("table ip {INPUT_CUT} {{ {chain}; }}"))
    }

    /// Removes the input filter. Idempotent.
    pub fn heal_input(&self) -> Result<()> {
        // Deleting a missing table fails, so add it first.
        self.nft(&format!(
            "add table ip {INPUT_CUT}; delete table ip {INPUT_CUT};"
        ))
    }

    fn nft(&self, commands: &str) -> Result<()> {
        let mut nft = command_in(&self.network_namespace(), "nft");
        output_of(nft.arg(commands)).map(drop)
    }

    /// The local ports of the pod's established TCP connections to any of `ports`.
    pub fn connections_to(&self, ports: &[u16]) -> Result<Vec<u16>> {
        const ESTABLISHED: &str = "01";
        let read = |name| fs::read_to_string(format!("/proc/{}/net/{name}", self.sandbox_pid));
        let table =
            read("tcp").context("read the pod's connections")? + &read("tcp6").unwrap_or_default();
        let port = |address: &str| u16::from_str_radix(address.split(':').nth(1)?, 16).ok();
        let connections = table.lines().filter_map(|line| {
            let fields: Vec<&str> = line.split_ascii_whitespace().collect();
            let [_, own, other, state, ..] = fields[..] else {
                return None;
            };
            let is_meant = state == ESTABLISHED && ports.contains(&port(other)?);
            is_meant.then(|| port(own)).flatten()
        });
        Ok(connections.collect())
    }

    /// The path of the pod's network namespace.
    pub fn network_namespace(&self) -> PathBuf {
        format!("/proc/{}/ns/net", self.sandbox_pid).into()
    }
}

impl RunningContainer {
    /// Its processes, PID 1 among them.
    pub fn processes(&self) -> Vec<Process> {
        process::find(|process| process::cgroups(process.pid).contains(&self.id))
    }
}

/// One container as its bundle describes it.
struct Bundle {
    container: RunningContainer,
    is_sandbox: bool,
    sandbox_id: String,
    namespace: String,
    name: String,
    uid: String,
}

/// Every pod that runs on a node.
pub(super) fn running_on(layout: &Layout, node: NodeId) -> Vec<RunningPod> {
    let folder = layout
        .containerd_state(node)
        .join("io.containerd.runtime.v2.task/k8s.io");
    let bundles: Vec<Bundle> = fs::read_dir(folder)
        .into_iter()
        .flatten()
        .filter_map(|entry| read_bundle(&entry.ok()?.path()))
        .collect();
    let (sandboxes, containers): (Vec<_>, Vec<_>) =
        bundles.into_iter().partition(|bundle| bundle.is_sandbox);
    let pods = sandboxes
        .into_iter()
        .map(|sandbox| pod_of(node, sandbox, &containers));
    pods.filter(|pod| !pod.containers.is_empty()).collect()
}

fn pod_of(node: NodeId, sandbox: Bundle, containers: &[Bundle]) -> RunningPod {
    let own = containers
        .iter()
        .filter(|bundle| bundle.sandbox_id == sandbox.sandbox_id);
    RunningPod {
        node,
        containers: own.map(|bundle| bundle.container.clone()).collect(),
        namespace: sandbox.namespace,
        name: sandbox.name,
        uid: sandbox.uid,
        sandbox_pid: sandbox.container.init_pid,
    }
}

/// None when the container is not (or not any more) running.
fn read_bundle(folder: &Path) -> Option<Bundle> {
    let id = folder.file_name()?.to_str()?.to_owned();
    let init_pid = fs::read_to_string(folder.join("init.pid"))
        .ok()?
        .trim()
        .parse()
        .ok()?;
    if !process::cgroups(init_pid).contains(&id) {
        return None;
    }
    let settings: Value =
        serde_json::from_str(&fs::read_to_string(folder.join("config.json")).ok()?).ok()?;
    let annotation = |name: &str| {
        let value = &settings["annotations"][format!("io.kubernetes.cri.{name}")];
        value.as_str().map(str::to_owned)
    };
    let is_sandbox = annotation("container-type")? == "sandbox";
    let name = annotation("container-name").unwrap_or_default();
    Some(Bundle {
        is_sandbox,
        sandbox_id: annotation("sandbox-id")?,
        namespace: annotation("sandbox-namespace")?,
        name: annotation("sandbox-name")?,
        uid: annotation("sandbox-uid").unwrap_or_default(),
        container: RunningContainer { name, id, init_pid },
    })
}
