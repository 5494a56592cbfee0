//! What can go wrong on a server around pbx-ha: a firewall that phones would not pass, an upgrade below the running Asterisk, and other [`surroundings`]
//! than its peers have. All only warn.
//!
//! Asterisk listens at the floating address, so a peer's kernel refuses a probe of the same port at its own address. That refusal shows that no firewall
//! is in the way, and the fence stays shut. Where no address floats, the fence itself covers those ports, and nothing is probed.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pbx_api::View;
use pbx_asterisk::process;
use pbx_asterisk_config::{Snapshot, summarize};
use pbx_crds::Reason;
use pbx_crds::report::{BlockedPort, Problem, Surroundings, VOTER};
use pbx_crds::service::Protocol;
use pbx_crds::sidecar_config::FencedPorts;
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::watch::{Latest as _, Publish as _};
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::{Mutex, watch};
use tokio::time::timeout;

use crate::config::ValidatedConfig;
use crate::surroundings;

const INTERVAL: Duration = Duration::from_secs(10);
/// Together they last longer than the second in which Linux sends one ICMP error to a host.
const ATTEMPTS: u16 = 3;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(600);
/// SIP's keep-alive (RFC 5626, 3.5.1), in case something listens.
const PROBE: &[u8] = b"\r\n\r\n";

/// The results, for the report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostFindings {
    pub blocked_ports: Vec<BlockedPort>,
    pub problem: Option<Problem>,
    pub ami: PortFindings,
    pub http: PortFindings,
    pub surroundings: Option<Surroundings>,
}

/// What has come of the addresses of manager.conf, or of http.conf.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortFindings {
    pub ports: BTreeSet<u16>,
    pub problem: Option<Problem>,
}

impl PortFindings {
    pub fn new(node: &str, ports: impl Iterator<Item = u16>, messages: &[String]) -> Self {
        Self {
            ports: ports.collect(),
            problem: (!messages.is_empty()).then(|| Problem {
                reason: Reason::ConfigIgnored,
                message: format!("on {node}: {}", messages.join("; ")),
            }),
        }
    }
}

/// Probes the peers.
#[derive(Clone)]
pub struct HostChecks {
    view: watch::Receiver<Arc<View>>,
    in_use: watch::Receiver<Option<Arc<Snapshot>>>,
    /// Empty where nothing is probed.
    vips: Vec<IpAddr>,
    /// Two rounds of probes at once would take each other's answers: see [`blocked_at`].
    probing: Arc<Mutex<()>>,
    findings: watch::Sender<HostFindings>,
}

impl HostChecks {
    /// On a server with an Asterisk, also repeats the checks.
    pub fn start(
        config: &ValidatedConfig,
        view: watch::Receiver<Arc<View>>,
        in_use: watch::Receiver<Option<Arc<Snapshot>>>,
        findings: watch::Sender<HostFindings>,
    ) -> Self {
        let is_server = config.resource_namespace().is_none() && !config.file.vote_only;
        let plans = config.vip_plan.iter();
        let plans = plans.filter(|plan| is_server && plan.ports.is_empty());
        let checks = Self {
            view,
            in_use,
            vips: plans
                .flat_map(|plan| &plan.addresses)
                .map(|it| it.ip)
                .collect(),
            probing: Arc::default(),
            findings,
        };
        if is_server {
            tokio::spawn(checks.clone().repeat());
        }
        checks
    }

    pub fn report_ports(
        &self,
        part: fn(&mut HostFindings) -> &mut PortFindings,
        found: &PortFindings,
    ) {
        self.findings
            .send_if_modified(|known| std::mem::replace(part(known), found.clone()) != *found);
    }

    async fn repeat(self) {
        let (mut blocked_before, mut problem_before) = (Vec::new(), None);
        loop {
            sleep_coalesced(INTERVAL).await;
            // Lost packets are no firewall, so it takes two rounds.
            let found = self.blocked_ports().await;
            let before = std::mem::replace(&mut blocked_before, found.clone());
            let blocked_ports: Vec<_> =
                found.into_iter().filter(|it| before.contains(it)).collect();
            // And one more, in which the standby's own findings arrive.
            let problem = self.ports_problem(&blocked_ports);
            let is_lasting = std::mem::replace(&mut problem_before, problem.clone()).is_some();
            let problem = problem
                .filter(|_| is_lasting)
                .or_else(|| self.restart_problem());
            let new = HostFindings {
                blocked_ports,
                problem,
                surroundings: Some(surroundings::read()),
                ..self.findings.latest()
            };
            let difference = surroundings::difference(&self.view.latest());
            pbx_support::problems::publish(Reason::ServerDiffers, difference);
            self.findings.publish(new);
        }
    }

    pub async fn blocked_ports(&self) -> Vec<BlockedPort> {
        let (view, snapshot) = (self.view.latest(), self.in_use.latest());
        let Some(snapshot) = snapshot.filter(|_| !self.vips.is_empty()) else {
            return Vec::new();
        };
        let ports = snapshot.ports_to_probe(&self.vips);
        let peers = view.nodes.iter().enumerate().filter_map(|(seat, node)| {
            let has_asterisk = node.report.as_ref().is_some_and(|it| it.detail != VOTER);
            let is_probed = seat != view.own && node.is_up && has_asterisk;
            Some((&node.name, node.address.filter(|_| is_probed)?))
        });
        let _only_prober = self.probing.lock().await;
        let probes = peers.map(async |(node, ip)| {
            let blocked = blocked_at(ip, ports.clone()).await.into_iter();
            blocked.map(|ports| BlockedPort {
                node: node.clone(),
                port: ports.to_firewalld(),
            })
        });
        join_all(probes).await.into_iter().flatten().collect()
    }

    fn ports_problem(&self, blocked: &[BlockedPort]) -> Option<Problem> {
        let view = self.view.latest();
        view.active.filter(|seat| *seat == view.own)?;
        view.nodes.iter().find_map(|node| {
            BlockedPort::problem(
                (&view.own().name, blocked),
                (&node.name, &node.report.as_ref()?.blocked_ports),
            )
        })
    }

    fn restart_problem(&self) -> Option<Problem> {
        let replaced = process::replaced_files();
        (!replaced.is_empty()).then(|| Problem {
            reason: Reason::RestartDue,
            message: format!(
                "Asterisk on {} runs files that an upgrade has replaced ({}): on one server after the other, and the active last, run \
                 pbxctl status --wait && systemctl restart pbx-ha-sidecar",
                self.view.latest().own().name,
                summarize(&replaced)
            ),
        })
    }
}

/// Linux sends a host one ICMP error a second, after a burst of six. So an attempt counts only if no other port of UDP has used that one up.
async fn blocked_at(ip: IpAddr, mut silent: Vec<FencedPorts>) -> Vec<FencedPorts> {
    let mut attempt = 0;
    while attempt < ATTEMPTS && !silent.is_empty() {
        let answers = join_all(silent.iter().map(|ports| is_answered(ip, ports, attempt))).await;
        let mut answers = answers.into_iter();
        let answered: Vec<_> = silent
            .extract_if(.., |_| answers.next() == Some(true))
            .collect();
        let is_udp = |ports: &FencedPorts| ports.protocol != Protocol::Tcp;
        let is_limited = answered.iter().any(is_udp) && silent.iter().any(is_udp);
        attempt = if is_limited { 0 } else { attempt + 1 };
    }
    silent
}

async fn is_answered(ip: IpAddr, ports: &FencedPorts, attempt: u16) -> bool {
    // A call may use a port of RTP, which is then silent.
    let port = ports
        .port
        .saturating_add(2 * attempt)
        .min(ports.end_port.unwrap_or(ports.port));
    let answer = timeout(ATTEMPT_TIMEOUT, probe(ports.protocol, (ip, port).into())).await;
    // firewalld's "administratively prohibited" arrives as an unreachable host, or for IPv6 as a lack of rights.
    answer.is_ok_and(|it| {
        it.err()
            .is_none_or(|it| it.kind() == ErrorKind::ConnectionRefused)
    })
}

async fn probe(protocol: Protocol, target: SocketAddr) -> std::io::Result<()> {
    if protocol == Protocol::Tcp {
        return TcpStream::connect(target).await.map(drop);
    }
    let any: IpAddr = if target.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        Ipv6Addr::UNSPECIFIED.into()
    };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.connect(target).await?;
    socket.send(PROBE).await?;
    socket.recv(&mut [0; PROBE.len()]).await.map(drop)
}
