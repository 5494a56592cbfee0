//! Measures failovers of different HA systems with identical networks, faults and a client that probes every 2 ms.
//!
//! Reading order: [`probe`] (the clients and their log), this file (fault injection and figures),
//! then the systems: [`pbx_ha`], [`keepalived`], [`heartbeat`], [`pacemaker`], [`no_ha`] (a
//! control that cannot fail over). [`responder`] is the other systems' service, `simple_hosts` has their hosts, and [`cost`] measures idle resource use.
//!
//! Kubernetes is measured separately, by `cargo xtask bench e2e`.

pub mod cost;
pub mod heartbeat;
pub mod keepalived;
pub mod no_ha;
pub mod pacemaker;
pub mod pbx_ha;
pub mod responder;
mod simple_hosts;

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use pbx_crds::names::HEARTBEAT_PORT;

use crate::clock::Moment;
use crate::cluster::{Process, wait_until};
use crate::netns::{HOST_LINK, Host, Lan};
use crate::probe::{self, ProbeLog, VipProbe, VipProbeSettings};
use crate::progress::output_of;
use crate::troubles::freeze::{Freezer, freeze_by, stop};
use crate::troubles::impairment::{ActiveImpairment, Impairment};

/// The approximate size of a pbx-ha heartbeat.
const HEARTBEAT_BYTES: usize = 115;
/// Consecutive answers from one node required before a fault is injected.
const WARM_ANSWERS: usize = 250;
const WARM_LIMIT: Duration = Duration::from_secs(20);
/// The duration of a partition or other sustained fault.
const FAULT_DURATION: Duration = Duration::from_secs(3);
/// How long probing continues once the fault is over and answers have resumed.
const AFTERWARDS: Duration = Duration::from_millis(1500);
const LONGEST: Duration = Duration::from_mins(1);
/// Ingress packet loss on each node under `Fault::Loss`.
const LOSS_PERCENT: u32 = 30;

/// A system that keeps a floating address served. The last two hosts of its switch are clients.
pub trait HaSystem {
    /// The address to probe.
    fn target(&self) -> SocketAddrV4;
    /// Nodes, then two clients.
    fn lan(&self) -> &Lan;
    /// Waits until one node serves and the others are ready to take over.
    fn wait_healthy(&mut self) -> Result<()>;
    /// Kills the service of a node, as a crash of Asterisk.
    fn kill_service(&mut self, node: usize) -> Result<()>;
    /// Kills all processes of a node at once.
    fn crash(&mut self, node: usize) -> Result<()>;
    /// Requests a manual switchover away from a node.
    fn switch_over(&mut self, node: usize) -> Result<()>;
    /// Restarts the processes that a fault killed on a node, and clears any switchover request.
    fn restore(&mut self, node: usize) -> Result<()>;
    /// Everything that runs on a node.
    fn processes(&self, node: usize) -> Result<Vec<Process>>;
    /// Longest wait for an answer after a fault.
    fn failover_timeout(&self) -> Duration;
}

/// A fault injected at the active node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// No fault: measures the machine's noise.
    None,
    /// The service dies.
    Kill,
    /// An administrator requests a switchover.
    Switchover,
    /// The node dies.
    Crash,
    /// The switch drops all of the node's traffic; the carrier stays up.
    Partition,
    /// A cgroup freezer suspends the whole node.
    Pause(Freezer, Duration),
    /// SIGSTOP suspends the whole node.
    Stop(Duration),
    /// All of the node's incoming packets are dropped.
    Deaf,
    /// All of the node's outgoing packets are dropped.
    Mute,
    /// Every node loses 30 % of its incoming packets.
    Loss,
    /// Traffic between nodes is delayed, duplicated or reordered.
    Weather(Impairment),
    /// A large rule set is loaded on the node, which holds the nftables lock meanwhile.
    Rules,
    /// A host outside the cluster floods the node's heartbeat port.
    Flood,
}

/// One run.
#[derive(Clone, Debug)]
pub struct Run {
    /// Longest time without an answer for the client, milliseconds.
    pub gap_ms: f64,
    /// The duration of the move itself: the longest gap between one node's last answer and the next node's first.
    pub move_ms: Option<f64>,
    /// Answers by two nodes at the same time.
    pub by_two: usize,
    /// Whether another node served in the end, or in between.
    pub has_moved: bool,
    /// Whether the machine was too busy to probe on time, so that a gap cannot be attributed to the fault.
    pub is_stalled: bool,
}

/// Applies a fault to the node that serves, and measures what a client sees of it.
pub fn measure(contender: &mut dyn HaSystem, fault: Fault) -> Result<Run> {
    contender.wait_healthy()?;
    let asking = VipProbe::start(probe_settings(contender.lan(), contender.target()))?;
    let active = match wait_warm(&asking) {
        Ok(active) => active,
        Err(error) => {
            asking.finish()?;
            return Err(error);
        }
    };
    let begun_at = Moment::now();
    let result = inject(contender, fault, active, &asking, begun_at);
    let log = asking.finish()?;
    contender.restore(active)?;
    result?;
    Ok(run_of(&log, begun_at, active))
}

fn run_of(log: &ProbeLog<usize>, begun_at: Moment, active: usize) -> Run {
    Run {
        gap_ms: log.longest_gap_ms(begun_at),
        move_ms: log.longest_move_ms(begun_at),
        by_two: log.interleaved_answers(),
        has_moved: log
            .answerers_since(begun_at)
            .iter()
            .any(|node| *node != active),
        is_stalled: log.is_stalled(),
    }
}

/// A contender's ordinary client and the observer, which reaches all nodes.
pub fn clients(lan: &Lan) -> (&Host, &Host) {
    let [.., client, observer] = lan.hosts() else {
        panic!("a contender has two clients");
    };
    (client, observer)
}

/// Maps `target` to the broadcast MAC address on the observer, so that its requests reach all nodes.
pub fn broadcast_neighbour(lan: &Lan, target: SocketAddrV4) -> Result<()> {
    let (_, observer) = clients(lan);
    reach_all(observer, *target.ip())
}

/// Maps `address` to the broadcast MAC address in a host's neighbour table.
pub fn reach_all(observer: &Host, address: Ipv4Addr) -> Result<()> {
    let ip = address.to_string();
    let mut command = observer.command("ip");
    command.args([
        "neigh",
        "replace",
        &ip,
        "lladdr",
        "ff:ff:ff:ff:ff:ff",
        "dev",
        HOST_LINK,
        "nud",
        "permanent",
    ]);
    output_of(&mut command).map(drop)
}

/// Probe settings for a LAN whose last two hosts are clients and whose other hosts are nodes.
pub fn probe_settings(lan: &Lan, target: SocketAddrV4) -> VipProbeSettings {
    let nodes = &lan.hosts()[..lan.hosts().len() - 2];
    let (client, observer) = clients(lan);
    VipProbeSettings {
        target,
        client: client.path(),
        observer: observer.path(),
        nodes: nodes.iter().map(Host::path).collect(),
        hardware: nodes.iter().map(Host::mac).collect(),
        interval: probe::INTERVAL,
        limit: LONGEST,
    }
}

/// Waits for `WARM_ANSWERS` consecutive answers from one node and returns that node.
pub fn wait_warm(asking: &VipProbe) -> Result<usize> {
    let mut since = None;
    wait_until("answers before the fault", WARM_LIMIT, || {
        let Some((node, _)) = asking.last() else {
            return Ok(false);
        };
        let (first, count) = *since.get_or_insert((node, asking.answered()));
        if first != node {
            since = None;
        }
        Ok(first == node && asking.answered() >= count + WARM_ANSWERS)
    })?;
    let (node, _) = asking.last().context("nobody answered")?;
    Ok(node)
}

fn inject(
    contender: &mut dyn HaSystem,
    fault: Fault,
    active: usize,
    asking: &VipProbe,
    begun_at: Moment,
) -> Result<()> {
    match fault {
        Fault::None => std::thread::sleep(FAULT_DURATION),
        Fault::Kill => contender.kill_service(active)?,
        Fault::Switchover => {
            contender.switch_over(active)?;
            wait_until("the role to move", contender.failover_timeout(), || {
                Ok(asking.last().is_some_and(|(node, _)| node != active))
            })?;
        }
        Fault::Crash => contender.crash(active)?,
        Fault::Partition => {
            let host = contender.lan().hosts()[active].clone();
            host.silence()?;
            std::thread::sleep(FAULT_DURATION);
            host.unsilence()?;
        }
        Fault::Pause(freezer, time) => {
            let frozen = freeze_by(freezer, &contender.processes(active)?)?;
            std::thread::sleep(time);
            frozen.thaw()?;
        }
        Fault::Stop(time) => {
            let stopped = stop(&contender.processes(active)?)?;
            std::thread::sleep(time);
            stopped.resume();
        }
        Fault::Deaf => during(contender, &[active], "ingress", 100)?,
        Fault::Mute => during(contender, &[active], "egress", 100)?,
        Fault::Loss => {
            let nodes: Vec<usize> = (0..contender.lan().hosts().len() - 2).collect();
            during(contender, &nodes, "ingress", LOSS_PERCENT)?;
        }
        Fault::Weather(weather) => {
            let nodes = contender.lan().hosts().len() - 2;
            let storm = ActiveImpairment::begin(contender.lan(), nodes, weather)?;
            std::thread::sleep(FAULT_DURATION);
            storm.end()?;
        }
        Fault::Rules => {
            contender.lan().hosts()[active].load_many_rules()?;
        }
        Fault::Flood => flood(contender.lan(), active)?,
    }
    wait_answered(asking, begun_at, contender.failover_timeout())
}

/// Floods a node with unauthenticated, heartbeat-sized datagrams.
fn flood(lan: &Lan, node: usize) -> Result<()> {
    let (_, other_client) = clients(lan);
    let socket = other_client.udp_socket(0)?;
    let target = (lan.hosts()[node].address, HEARTBEAT_PORT);
    socket.connect(target).context("name the target")?;
    let (begun, mut sent) = (Instant::now(), 0_u32);
    while begun.elapsed() < FAULT_DURATION {
        // The datagram is dropped if the queue is full.
        sent += u32::from(socket.send(&[0x55; HEARTBEAT_BYTES]).is_ok());
    }
    eprintln!("{sent} datagrams of a stranger in {FAULT_DURATION:?}");
    Ok(())
}

/// Loses packets at the links of some nodes for a while.
fn during(contender: &dyn HaSystem, nodes: &[usize], hook: &str, percent: u32) -> Result<()> {
    let hosts = contender.lan().hosts();
    for node in nodes {
        hosts[*node].nft(&lossy(hook, percent))?;
    }
    std::thread::sleep(FAULT_DURATION);
    for node in nodes {
        hosts[*node].nft("delete table netdev fault")?;
    }
    Ok(())
}

/// An nftables table that drops `percent` of packets, after all other rules.
fn lossy(hook: &str, percent: u32) -> String {
    // nft rejects a probability of 100 %.
    let chance = if percent < 100 {
        format!("numgen random mod 100 < {percent} ")
    } else {
        String::new()
    };
    format!(
        "table netdev fault {{ chain {hook} {{ type filter hook {hook} device \"{HOST_LINK}\" priority 500; {chance}drop; }}; }}"
    )
}

/// Waits until the client gets steady answers again.
fn wait_answered(asking: &VipProbe, begun_at: Moment, failover_timeout: Duration) -> Result<()> {
    let deadline = Instant::now() + failover_timeout;
    // Ignore answers that were in flight when the fault began.
    let least = Moment(begun_at.0 + 15_000_000);
    let mut count_at = None;
    loop {
        let is_answered = asking.last().is_some_and(|(_, at)| at > least);
        if is_answered {
            let (count, since) = *count_at.get_or_insert((asking.answered(), Instant::now()));
            if since.elapsed() > AFTERWARDS {
                if asking.answered() > count + WARM_ANSWERS {
                    return Ok(());
                }
                // Answers resumed only briefly; start over.
                count_at = None;
            }
        }
        if Instant::now() > deadline {
            bail!("nobody answered within {failover_timeout:?}");
        }
        std::thread::sleep(Duration::from_millis(5));
    }
}
