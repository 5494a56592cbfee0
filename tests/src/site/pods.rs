//! The office's PBX on the local Kubernetes, behind a Service or at a floating address. The last machine runs none of its pods: it is the phones' router.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::json;
use tempfile::TempDir;

use super::{
    Answers, Heal, OfficeSite, PROBE_INTERVAL, PROBE_LIMIT, Settings, Site, collected_call_records,
};
use crate::cluster::pods::RunningPod;
use crate::cluster::{Cluster, NodeId, Process};
use crate::ctl::{Ran, plugin_command};
use crate::netns::{HOST_LINK, Host, Lan};
use crate::object_store::{ACCESS_KEY, SECRET_KEY};
use crate::office::setup::{self, OfficeNetwork};
use crate::probe::{ProbeSettings, ServiceProbe, VipProbe, VipProbeSettings};
use crate::progress::output_of;
use crate::prometheus;
use crate::test_cluster::{self, CONFIG_MAP, NAME, NAMESPACE, SIP_PORT, TestCluster};

/// Within the pods' range, so that kube-proxy keeps the phones' addresses.
const PHONES: Ipv4Addr = Ipv4Addr::new(198, 18, 250, 0);
const GATEWAY: Ipv4Addr = Ipv4Addr::new(198, 18, 250, 253);
const PHONES_LINK: &str = "ph";
const VIP: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 201);

/// How phones reach the pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Network {
    /// Mode Pod: by a Service.
    Pod {
        /// The pods' data outlives them.
        has_volumes: bool,
    },
    /// Mode Host: at a floating address. The pods have volumes.
    Host,
}

/// The PBX and its phones' network, gone when dropped.
pub struct Pods {
    /// The PBX.
    pub pbx: TestCluster,
    /// The machine whose kube-proxy the phones depend on.
    pub router: NodeId,
    /// How phones reach it.
    pub mode: Network,
    nodes: u8,
    address: Ipv4Addr,
    network: OfficeNetwork,
    folder: TempDir,
    _lan: Lan,
}

impl Pods {
    /// Replaces the PBX of a cluster that has the chart installed.
    pub fn start(cluster: Cluster, mode: Network, nodes: u8, settings: Settings) -> Result<Self> {
        remove(&cluster)?;
        let router = *cluster.nodes().last().context("the cluster has no nodes")?;
        let lan = Lan::create("phones", PHONES, setup::HOSTS)?;
        router.host().plug(PHONES_LINK, lan.bridge(), GATEWAY)?;
        for host in lan.hosts() {
            host.ip(&format!("route add default via {GATEWAY}"))?;
        }
        let mut site = Self {
            pbx: TestCluster::watch(cluster)?,
            router,
            mode,
            nodes,
            address: Ipv4Addr::UNSPECIFIED,
            network: OfficeNetwork::start(lan.hosts())?,
            folder: tempfile::tempdir().context("make a folder")?,
            _lan: lan,
        };
        for &machine in site.pbx.cluster.nodes() {
            site.add_route(machine)?;
        }
        if mode == Network::Host {
            site.kubectl(&format!(
                "label namespace {NAMESPACE} --overwrite pod-security.kubernetes.io/enforce=privileged"
            ))?;
            site.address = VIP;
        }
        let backups = settings.makes_backups.then(|| site.network.start_store());
        site.apply(settings, backups.transpose()?)?;
        site.pbx.wait_healthy()?;
        if mode != Network::Host {
            site.address = *site.pbx.service()?.ip();
        }
        Ok(site)
    }

    fn apply(&self, settings: Settings, mut backups: Option<serde_json::Value>) -> Result<()> {
        if let Some(backups) = &mut backups {
            backups["secretName"] = "store".into();
        }
        let files = setup::files(self.address, &self.network.outside.address.to_string())?;
        let elsewhere = json!({"key": "kubernetes.io/hostname", "operator": "NotIn", "values": [self.router.to_string()]});
        let ports = [
            ("sip", SIP_PORT, "UDP"),
            ("sip-tcp", SIP_PORT, "TCP"),
            ("sips", 5061, "TCP"),
            ("ami", setup::AMI_PORT, "TCP"),
            ("ari", crate::ari::PORT, "TCP"),
        ];
        let ports = ports.map(
            |(name, port, protocol)| json!({"name": name, "port": port, "protocol": protocol}),
        );
        let network = match self.mode {
            Network::Pod { .. } => json!({"service": {"ports": ports}}),
            Network::Host => {
                json!({"mode": "Host", "vip": [{"address": format!("{VIP}/24"), "interface": HOST_LINK}]})
            }
        };
        let has_volumes = self.mode != Network::Pod { has_volumes: false };
        let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
            {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": CONFIG_MAP}, "data": files},
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "hub-users"}, "stringData": {"users.yaml": setup::hub_users()}},
            {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "store"}, "stringData": {"AWS_ACCESS_KEY_ID": ACCESS_KEY, "AWS_SECRET_ACCESS_KEY": SECRET_KEY}},
            {"apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster", "metadata": {"name": NAME}, "spec": {
                "nodes": self.nodes,
                "asterisk": {
                    "config": {"configMap": CONFIG_MAP},
                    "storage": (!has_volumes).then(|| json!({"ephemeral": true})),
                    "affinity": {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [{"matchExpressions": [elsewhere]}]}}},
                },
                "backups": backups,
                "calls": {"recover": settings.recovers_calls, "applications": settings.recovers_calls.then_some(["office"])},
                "failover": {"maxDeadtime": settings.max_deadtime, "suspendLimit": settings.suspend_limit},
                "doors": {"ami": {"enabled": true, "usersSecret": "hub-users"}, "ari": {"enabled": true}},
                "network": network,
            }},
        ]});
        self.pbx
            .cluster
            .apply_text(&["--namespace", NAMESPACE], &objects.to_string())
    }

    fn add_route(&self, machine: NodeId) -> Result<()> {
        if machine != self.router {
            machine.host().ip(&format!(
                "route replace {PHONES}/24 via {}",
                self.router.address()
            ))?;
        }
        Ok(())
    }

    /// Each machine that can run a pod also asks itself, which only an open fence lets it do.
    fn probe_floating_address(&self) -> Result<Answers> {
        let mut machines = self.pbx.cluster.nodes().to_vec();
        machines.retain(|machine| *machine != self.router);
        let probe = VipProbe::start(VipProbeSettings {
            target: SocketAddrV4::new(VIP, SIP_PORT),
            client: self.router.host().path(),
            observer: self.router.host().path(),
            nodes: machines.iter().map(|it| it.host().path()).collect(),
            hardware: machines.iter().map(|it| it.host().mac()).collect(),
            interval: PROBE_INTERVAL,
            limit: PROBE_LIMIT,
        })?;
        Ok(Box::new(move || {
            let answers = probe.finish()?.answers.into_iter();
            Ok(answers
                .map(|one| (one.at, machines[one.by].to_string()))
                .collect())
        }))
    }

    /// The running pod of a node.
    pub fn pod(&self, node: usize) -> Result<RunningPod> {
        self.pbx.pod_at(node)
    }

    /// Runs `kubectl WORDS`, in the PBX's namespace unless they name another.
    pub fn kubectl(&self, words: &str) -> Result<()> {
        kubectl(&self.pbx.cluster, words)
    }
}

pub(crate) fn kubectl(cluster: &Cluster, words: &str) -> Result<()> {
    let mut command = cluster.kubectl_command();
    output_of(
        command
            .args(["--namespace", NAMESPACE])
            .args(words.split(' ')),
    )
    .map(drop)
}

fn remove(cluster: &Cluster) -> Result<()> {
    cluster.repair()?;
    test_cluster::remove(cluster)?;
    // Restricts the namespace again after mode Host.
    test_cluster::create_namespace(cluster, NAMESPACE)?;
    kubectl(cluster, "delete pvc --all --timeout=60s")
}

impl Drop for Pods {
    fn drop(&mut self) {
        self.router
            .host()
            .ip(&format!("link del {PHONES_LINK}"))
            .ok();
        if let Err(error) = remove(&self.pbx.cluster) {
            eprintln!("the office's PBX stays: {error:#}");
        }
    }
}

impl Site for Pods {
    fn name(&self, node: usize) -> String {
        self.pbx.name(node)
    }

    fn nodes(&self) -> usize {
        self.nodes.into()
    }

    fn machine(&self, node: usize) -> Result<Host> {
        self.pbx.machine(node)
    }

    fn namespace(&self, node: usize) -> Result<PathBuf> {
        self.pbx.namespace(node)
    }

    fn processes(&self, node: usize) -> Result<Vec<Process>> {
        self.pbx.processes(node)
    }

    fn power_off(&self, node: usize) -> Result<Heal<'_>> {
        let machine = self.pod(node)?.node;
        let mut power_on = self.pbx.power_off(node)?;
        Ok(Box::new(move || {
            power_on()?;
            self.add_route(machine)
        }))
    }

    fn ctl(&self, _: usize, words: &str) -> Result<Ran> {
        let mut plugin = plugin_command(&self.pbx.cluster)?;
        Ran::of(
            plugin
                .current_dir(&self.folder)
                .args(["--namespace", NAMESPACE])
                .args(words.split(' ')),
        )
    }

    fn write_file(&self, name: &str, text: &str) -> Result<()> {
        self.pbx.write_file(name, text)
    }

    fn read_file(&self, name: &str) -> Result<String> {
        self.pbx.read_file(name)
    }
}

impl OfficeSite for Pods {
    fn asterisks(&self) -> usize {
        self.nodes()
    }

    fn network(&self) -> &OfficeNetwork {
        &self.network
    }

    fn address(&self) -> Ipv4Addr {
        self.address
    }

    fn call_records(&self, node: usize) -> Result<String> {
        collected_call_records(self, node, "/etc/pbx-ha/key/token")
    }

    fn probe(&self) -> Result<Answers> {
        if self.mode == Network::Host {
            return self.probe_floating_address();
        }
        let probe = ServiceProbe::start(ProbeSettings {
            namespace: self.router.host().path(),
            client: self.router.address(),
            target: SocketAddrV4::new(self.address, SIP_PORT),
            interval: PROBE_INTERVAL,
            limit: PROBE_LIMIT,
        })?;
        Ok(Box::new(|| {
            let answers = probe.finish()?.answers.into_iter();
            Ok(answers.map(|one| (one.at, one.by.to_string())).collect())
        }))
    }

    fn scrape_targets(&self) -> Result<Vec<(SocketAddrV4, serde_json::Value)>> {
        prometheus::pod_targets(&self.pbx)
    }

    fn alert_rules(&self) -> Result<String> {
        fs::read_to_string(prometheus::chart_file("alerts.yaml")).context("read the chart's rules")
    }

    fn save_logs(&self, folder: &Path) -> Result<()> {
        self.pbx.cluster.save_pod_logs(folder)
    }
}
