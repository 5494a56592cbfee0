//! One node: a network namespace with its own containerd, kubelet and kube-proxy. It can be
//! powered off and on like a machine: what lives in memory (processes, network, tmpfs, the state
//! of containerd) is gone, what is on its disk (images, kubelet's folders, identity) stays.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::control_plane::{command, path};
use super::families::twin;
use super::layout::{
    API_PORT, API_SERVICE_PORT, BRIDGE, CONTROL_PLANE, DNS_SERVICE, Layout, NodeId, PODS, REGISTRY,
};
use super::pods::RunningPod;
use super::process::{self, Process};
use super::{PAUSE_IMAGE, cgroups, families, mounts};
use crate::netns::{HOST_LINK, ip};
use crate::progress::output_of;

const CONTAINERD_TIMEOUT: Duration = Duration::from_secs(30);
const CNI_PLUGINS: &str = "/usr/lib/cni";
/// The conntrack timeout, in seconds, for UDP flows with fewer than two packets each way. Unlike a phone, the probe creates a
/// hundred of these a second, and kube-proxy scans all conntrack entries at every move.
const SHORT_FLOW_TIMEOUT: &str = "/proc/sys/net/netfilter/nf_conntrack_udp_timeout";

/// All nodes share the kernel's boot ID, so each gets its own in this file at every power-on.
const BOOT_ID: &str = "boot_id";
/// The base OCI spec for containers: containerd's default plus the node's boot ID.
const CONTAINER_DEFAULTS: &str = "container.json";

/// The nftables table that blocks a node's traffic to the API server.
const API_CUT: &str = "pbxha_api_cut";

/// Name prefixes of the per-node programs.
const NODE_PROGRAMS: [&str; 3] = ["containerd", "runc", "kube"];

/// A kubelet that starts takes seconds of processor time, which a real one does not take from the pods of other nodes.
const AGENT_NICE: i8 = 5;

/// Gives the node its network and starts its containerd; `others` are the nodes whose pods it
/// must reach. Returns once containerd answers.
pub(super) fn start_runtime(layout: &Layout, node: NodeId, others: &[NodeId]) -> Result<()> {
    connect(node, others).with_context(|| format!("connect {node}"))?;
    write_settings(layout, node)?;
    write_boot(layout, node)?;
    let settings = path(&layout.node(node).join("containerd.toml"));
    let containerd = ["containerd".to_owned(), "--config".to_owned(), settings];
    process::start(
        &layout.log(),
        &format!("containerd-{node}"),
        &inside(node, containerd),
    )?;
    process::wait_until(&format!("containerd of {node}"), CONTAINERD_TIMEOUT, || {
        Ok(ctr(layout, node)
            .arg("version")
            .output()
            .context("run ctr")?
            .status
            .success())
    })
}

/// Starts the node's kubelet and kube-proxy.
pub(super) fn start_agents(layout: &Layout, node: NodeId, kube: &Path) -> Result<()> {
    let command = process::with_nice(AGENT_NICE, &inside(node, kubelet(layout, node, kube)?));
    process::start(&layout.log(), &format!("kubelet-{node}"), &command)?;
    start_proxy(layout, node, kube)
}

/// Replaces the node's kube-proxy. Its rules stay in place meanwhile.
pub(super) fn restart_proxy(layout: &Layout, node: NodeId, kube: &Path) -> Result<()> {
    process::kill(&layout.log(), &format!("proxy-{node}"))?;
    start_proxy(layout, node, kube)
}

fn start_proxy(layout: &Layout, node: NodeId, kube: &Path) -> Result<()> {
    let command = inside(node, proxy(layout, node, kube));
    process::start(&layout.log(), &format!("proxy-{node}"), &command)
}

/// Powers the node off. The link is cut first, so no packet escapes; all its processes are dead on return.
pub(super) fn power_off(layout: &Layout, node: NodeId) -> Result<()> {
    // A node that is off already has no link to cut.
    node.host().cut().ok();
    let daemons = ["kubelet", "containerd", "proxy"].map(|part| format!("{part}-{node}"));
    let daemons = daemons
        .iter()
        .filter_map(|name| process::running(&layout.log(), name));
    process::kill_all(&daemons.collect())?;
    let containers = containers(layout, node);
    process::kill_all(&processes(layout, node, &containers))?;
    // A second pass catches processes that were starting during the first.
    process::kill_all(&processes(layout, node, &containers))?;
    mounts::unmount_below(&layout.node(node))?;
    fs::remove_dir_all(layout.containerd_state(node)).ok();
    node.host().remove();
    for id in &containers {
        cgroups::remove_container(id);
    }
    Ok(())
}

/// Silently drops traffic from the node and its pods to the API server. Idempotent.
pub(super) fn cut_api(node: NodeId) -> Result<()> {
    let dropped = format!("tcp dport {API_PORT} drop;");
    let chain =
        |hook: &str| format!("chain {hook} {{ type filter hook {hook} priority 10; {dropped} }};");
    let chains = [chain("output"), chain("forward")].concat();
    heal_api(node)?;
    node.host()
        .nft(&format!("table inet {API_CUT} {{ {chains} }}"))
}

/// Silently drops traffic in both directions on the pod's current connections to the API server.
pub(super) fn cut_connections(pod: &RunningPod) -> Result<()> {
    let ports = pod.connections_to(&[API_PORT, API_SERVICE_PORT])?;
    ensure!(
        !ports.is_empty(),
        "{} has no connection to the API",
        pod.name
    );
    let ports: Vec<String> = ports.iter().map(u16::to_string).collect();
    let ports = ports.join(", ");
    let there = format!("tcp dport {API_PORT} tcp sport {{ {ports} }} drop;");
    let back = format!("tcp sport {API_PORT} tcp dport {{ {ports} }} drop;");
    let chain =
        format!("chain forward {{ type filter hook forward priority 10; {there} {back} }};");
    heal_api(pod.node)?;
    let host = pod.node.host();
    host.nft(&format!("table inet {API_CUT} {{ {chain} }}"))
}

/// Undoes `cut_api` and `cut_connections`. Idempotent.
pub(super) fn heal_api(node: NodeId) -> Result<()> {
    // Deleting a missing table fails, so add it first.
    let gone = format!("add table inet {API_CUT}; delete table inet {API_CUT};");
    node.host().nft(&gone)
}

/// Whether the node is powered on.
pub(super) fn is_on(layout: &Layout, node: NodeId) -> bool {
    process::running(&layout.log(), &format!("containerd-{node}")).is_some()
}

/// A command to the node's containerd.
pub(super) fn ctr(layout: &Layout, node: NodeId) -> Command {
    let mut command = Command::new("ctr");
    command
        .arg("--address")
        .arg(layout.containerd_socket(node))
        .args(["--namespace", "k8s.io"]);
    command
}

/// The ids of the node's containers, sandboxes among them.
fn containers(layout: &Layout, node: NodeId) -> Vec<String> {
    fs::read_dir(layout.bundles(node))
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.ok()?.file_name().into_string().ok())
        .collect()
}

/// All processes of `containers` and of the node's container runtime.
fn processes(layout: &Layout, node: NodeId, containers: &[String]) -> BTreeSet<u32> {
    let folder = path(&layout.node(node)) + "/";
    let is_runtime = |process: &Process| {
        NODE_PROGRAMS
            .iter()
            .any(|name| process.program().starts_with(name))
            && process
                .arguments
                .iter()
                .any(|argument| argument.contains(&folder))
    };
    let is_contained = |process: &Process| {
        let cgroups = process::cgroups(process.pid);
        containers.iter().any(|id| cgroups.contains(id))
    };
    let found = process::find(|process| is_runtime(process) || is_contained(process));
    found.into_iter().map(|process| process.pid).collect()
}

fn connect(node: NodeId, others: &[NodeId]) -> Result<()> {
    let host = node.host();
    host.create(BRIDGE, Some(CONTROL_PLANE))?;
    ip(&[
        "route",
        "replace",
        &node.pod_network(),
        "via",
        &node.address().to_string(),
    ])?;
    for other in others {
        let (network, gateway) = (other.pod_network(), other.address().to_string());
        ip(&[
            "-n",
            &host.namespace,
            "route",
            "add",
            &network,
            "via",
            &gateway,
        ])?;
    }
    if families::has_ipv6() {
        connect_ipv6(node, others)?;
    }
    // /proc/sys/net refers to the network namespace of the thread that opens it.
    crate::netns::run_in(&host.path(), || {
        // The file is missing until conntrack is loaded; the default timeout applies in that case.
        fs::write(SHORT_FLOW_TIMEOUT, "2").ok();
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")
    })?
    .context("let the node forward packets")
}

fn connect_ipv6(node: NodeId, others: &[NodeId]) -> Result<()> {
    let host = node.host();
    crate::netns::run_in(&host.path(), || {
        // A machine keeps its address while its link is down.
        fs::write("/proc/sys/net/ipv6/conf/all/keep_addr_on_down", "1")?;
        fs::write("/proc/sys/net/ipv6/conf/default/accept_dad", "0")?;
        fs::write("/proc/sys/net/ipv6/conf/all/forwarding", "1")
    })?
    .context("let the node forward IPv6")?;
    let address = twin(format!("{}/24", node.address()));
    host.ip(&format!("addr add {address} dev {HOST_LINK} nodad"))?;
    host.ip(&format!("route add default via {}", twin(CONTROL_PLANE)))?;
    for other in others {
        host.ip(&format!(
            "route add {} via {}",
            twin(other.pod_network()),
            twin(other.address())
        ))?;
    }
    ip(&[
        "route",
        "replace",
        &twin(node.pod_network()),
        "via",
        &twin(node.address()),
    ])
}

/// `nsenter` and not `ip netns exec`, which hides the cgroups.
fn inside(node: NodeId, command: impl IntoIterator<Item = String>) -> Vec<String> {
    let namespace = format!("--net={}", node.host().path().display());
    ["nsenter".to_owned(), namespace]
        .into_iter()
        .chain(command)
        .collect()
}

fn kubelet(layout: &Layout, node: NodeId, kube: &Path) -> Result<Vec<String>> {
    let folder = layout.node(node);
    let mut words = command(
        kube,
        "kubelet",
        &[
            ("config", path(&folder.join("kubelet.json"))),
            (
                "kubeconfig",
                path(&layout.run().join(format!("{node}.kubeconfig"))),
            ),
            ("hostname-override", node.to_string()),
            ("node-ip", families::all(node.address()).join(",")),
            ("root-dir", path(&folder.join("kubelet"))),
            ("cert-dir", path(&folder.join("pki"))),
            ("boot-id-file", path(&folder.join(BOOT_ID))),
        ],
    );
    // Without `cgroupsPerQOS`, a forced deletion can make kubelet resize the pod, and panic (kubernetes/kubernetes#137993). 1.35 has locked the gate.
    let version = output_of(Command::new(kube).args(["kubelet", "--version"]))?;
    if version.as_str() < "Kubernetes v1.35" {
        words.push("--feature-gates=InPlacePodVerticalScaling=false".into());
    }
    Ok(words)
}

fn proxy(layout: &Layout, node: NodeId, kube: &Path) -> Vec<String> {
    command(
        kube,
        "kube-proxy",
        &[
            (
                "proxy-mode",
                std::env::var("PBXHA_PROXY_MODE").unwrap_or_else(|_| "nftables".into()),
            ),
            ("kubeconfig", path(&layout.run().join("proxy.kubeconfig"))),
            ("hostname-override", node.to_string()),
            ("bind-address", families::first(node.address())),
            ("cluster-cidr", families::all(PODS).join(",")),
            // These are settings of the whole machine: left as they are.
            ("conntrack-max-per-core", "0".into()),
            ("conntrack-tcp-timeout-established", "0s".into()),
            ("conntrack-tcp-timeout-close-wait", "0s".into()),
        ],
    )
}

fn write_settings(layout: &Layout, node: NodeId) -> Result<()> {
    let folder = layout.node(node);
    let registry = format!("registries/{REGISTRY}");
    for below in ["cni", &registry] {
        fs::create_dir_all(folder.join(below))
            .with_context(|| format!("create {}", folder.display()))?;
    }
    let hosts = format!("{registry}/hosts.toml");
    let plain_http = format!("server = \"http://{REGISTRY}\"\n[host.\"http://{REGISTRY}\"]\n");
    let files = [
        (hosts.as_str(), plain_http),
        ("cni/10-pods.conflist", pod_network_settings(layout, node)),
        ("containerd.toml", containerd_settings(layout, node)),
        ("kubelet.json", kubelet_settings(layout, node)),
        // A short timeout, so that an unresolvable name costs a pod one second instead of ten.
        ("resolv.conf", "options timeout:1 attempts:1\n".to_owned()),
    ];
    for (name, text) in files {
        fs::write(folder.join(name), text).with_context(|| format!("write {name} of {node}"))?;
    }
    Ok(())
}

fn write_boot(layout: &Layout, node: NodeId) -> Result<()> {
    let folder = layout.node(node);
    let id = fs::read_to_string("/proc/sys/kernel/random/uuid").context("make a boot id")?;
    let given = format!("PBXHA_BOOT_ID={}", id.trim());
    let text = output_of(Command::new("ctr").args(["oci", "spec"]))?;
    let mut defaults: Value = serde_json::from_str(&text).context("read containerd's defaults")?;
    defaults["process"]["env"] = json!([given]);
    for (name, text) in [(BOOT_ID, id), (CONTAINER_DEFAULTS, defaults.to_string())] {
        fs::write(folder.join(name), text).with_context(|| format!("write {name} of {node}"))?;
    }
    Ok(())
}

fn pod_network_settings(layout: &Layout, node: NodeId) -> String {
    let networks = families::all(node.pod_network());
    let ranges: Vec<_> = networks
        .iter()
        .map(|it| json!([{ "subnet": it }]))
        .collect();
    let default_route =
        |it: &String| json!({ "dst": if it.contains(':') { "::/0" } else { "0.0.0.0/0" } });
    let routes: Vec<_> = networks.iter().map(default_route).collect();
    json!({
        "cniVersion": "1.0.0",
        "name": "pods",
        "plugins": [
            {
                "type": "bridge",
                "bridge": "cni0",
                "isGateway": true,
                "hairpinMode": true,
                "ipam": {
                    "type": "host-local",
                    "dataDir": layout.node(node).join("ipam"),
                    "ranges": ranges,
                    "routes": routes,
                },
            },
            { "type": "portmap", "capabilities": { "portMappings": true } },
        ],
    })
    .to_string()
}

fn containerd_settings(layout: &Layout, node: NodeId) -> String {
    let folder = layout.node(node);
    format!(
        r#"version = 2
root = "{root}"
state = "{state}"
[grpc]
address = "{socket}"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{PAUSE_IMAGE}"
# Without CAP_SYS_RESOURCE, runc fails when it is told to lower an OOM score.
restrict_oom_score_adj = true
netns_mounts_under_state_dir = true
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
base_runtime_spec = "{defaults}"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{CNI_PLUGINS}"
conf_dir = "{cni}"
[plugins."io.containerd.grpc.v1.cri".registry]
config_path = "{registries}"
"#,
        root = folder.join("containerd").display(),
        state = layout.containerd_state(node).display(),
        socket = layout.containerd_socket(node).display(),
        defaults = folder.join(CONTAINER_DEFAULTS).display(),
        cni = folder.join("cni").display(),
        registries = folder.join("registries").display(),
    )
}

fn kubelet_settings(layout: &Layout, node: NodeId) -> String {
    let folder = layout.node(node);
    let pki = |suffix: &str| layout.pki().join(format!("{node}.{suffix}"));
    json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "authentication": {
            "anonymous": { "enabled": false },
            "webhook": { "enabled": true },
            "x509": { "clientCAFile": layout.pki().join("ca.crt") },
        },
        "authorization": { "mode": "Webhook" },
        "tlsCertFile": pki("crt"),
        "tlsPrivateKeyFile": pki("key"),
        "containerRuntimeEndpoint": format!("unix://{}", layout.containerd_socket(node).display()),
        "clusterDNS": [families::first(DNS_SERVICE)],
        "clusterDomain": "cluster.local",
        "resolvConf": folder.join("resolv.conf"),
        // Several kubelets share one machine: none may claim its resources.
        "cgroupDriver": "cgroupfs",
        "cgroupsPerQOS": false,
        "enforceNodeAllocatable": [],
        "failCgroupV1": false,
        "failSwapOn": false,
        "makeIPTablesUtilChains": false,
        "nodeStatusUpdateFrequency": "5s",
        "nodeLeaseDurationSeconds": 20,
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {
            "nodefs.available": "0%", "imagefs.available": "0%", "memory.available": "10Mi",
        },
        "volumePluginDir": folder.join("plugins"),
        "podLogsDir": layout.pod_logs(node),
    })
    .to_string()
}
