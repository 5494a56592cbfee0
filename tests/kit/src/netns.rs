//! Network namespaces: hosts with a link of their own on one bridge, which can be cut and healed,
//! and code that runs inside one. The nodes of the local cluster are such hosts; [`Lan`] makes
//! some for a test of bare hosts.

use std::fmt::Write as _;
use std::fs::File;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use rustix::process::Signal;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::process::Process;
use crate::progress::output_of;

/// The link of a host inside its namespace.
pub const HOST_LINK: &str = "eth0";
/// The second link of a host inside its namespace.
const CABLE_LINK: &str = "eth1";
const PREFIX_LENGTH: u8 = 24;
/// States of a bridge's port, as `bridge link` takes them.
const PORT_DISABLED: &str = "0";
const PORT_FORWARDING: &str = "3";

/// A host: a namespace and the outer end of its only link.
#[derive(Clone, Debug)]
pub struct Host {
    /// Name of the namespace.
    pub namespace: String,
    /// Name of the link's end in the namespace of the machine, at most 15 bytes.
    pub outer_link: String,
    /// Its address, in a /24.
    pub address: Ipv4Addr,
}

impl Host {
    /// A socket of this host, at its address and this port; 0 is any.
    pub fn udp_socket(&self, port: u16) -> Result<UdpSocket> {
        run_in(&self.path(), || UdpSocket::bind((self.address, port)))?
            .with_context(|| format!("open port {port} at {}", self.address))
    }

    /// Creates the namespace and its link on `bridge`, up and addressed. `gateway` becomes the default route.
    pub fn create(&self, bridge: &str, gateway: Option<Ipv4Addr>) -> Result<()> {
        let (namespace, outer) = (self.namespace.as_str(), self.outer_link.as_str());
        let address = format!("{}/{PREFIX_LENGTH}", self.address);
        ip(&["netns", "add", namespace])?;
        let mac = format_mac(self.mac());
        ip(&[
            "link", "add", outer, "type", "veth", "peer", "name", HOST_LINK, "address", &mac,
            "netns", namespace,
        ])?;
        ip(&["link", "set", outer, "master", bridge, "up"])?;
        ip(&["-n", namespace, "link", "set", "lo", "up"])?;
        ip(&["-n", namespace, "addr", "add", &address, "dev", HOST_LINK])?;
        ip(&["-n", namespace, "link", "set", HOST_LINK, "up"])?;
        if let Some(gateway) = gateway {
            ip(&[
                "-n",
                namespace,
                "route",
                "add",
                "default",
                "via",
                &gateway.to_string(),
            ])?;
        }
        Ok(())
    }

    /// Removes the namespace and the link, if they exist.
    pub fn remove(&self) {
        // Either may already be gone. Delete the link explicitly, since a process may keep the namespace alive.
        ip(&["link", "del", &self.outer_link]).ok();
        ip(&["netns", "del", &self.namespace]).ok();
    }

    /// Cuts the link: all packets in either direction are lost.
    pub fn cut(&self) -> Result<()> {
        ip(&["link", "set", &self.outer_link, "down"])
    }

    /// Restores the link.
    pub fn heal(&self) -> Result<()> {
        ip(&["link", "set", &self.outer_link, "up"])
    }

    /// Blocks the switch port. The carrier stays up, so the host notices nothing.
    pub fn silence(&self) -> Result<()> {
        set_port(&self.outer_link, PORT_DISABLED)
    }

    /// The port passes packets again.
    pub fn unsilence(&self) -> Result<()> {
        set_port(&self.outer_link, PORT_FORWARDING)
    }

    /// The MAC address of the host's link. As on a real machine, it survives recreating the host, so neighbour tables stay valid.
    pub fn mac(&self) -> [u8; 6] {
        mac_of(self.address)
    }

    /// Gives the host a further link, named `link` (at most 5 bytes), to any switch. The link is removed with the host.
    pub fn plug(&self, link: &str, bridge: &str, address: Ipv4Addr) -> Result<Cable> {
        let cable = Cable {
            namespace: self.namespace.clone(),
            outer_link: format!("{}{link}", self.outer_link),
            address,
        };
        // The kernel may not yet have removed the link of an earlier host of this name.
        ip(&["link", "del", &cable.outer_link]).ok();
        cable.create(bridge, link)?;
        Ok(cable)
    }

    /// Runs `ip` on the host with the words of `arguments`, and returns its output.
    pub fn ip(&self, arguments: &str) -> Result<String> {
        output_of(self.command("ip").args(arguments.split_whitespace()))
    }

    /// Makes the host a router, which also passes packets whose answers would take another way.
    pub fn enable_forwarding(&self) -> Result<()> {
        let settings = [
            ("ip_forward", "1"),
            ("conf/all/rp_filter", "0"),
            ("conf/default/rp_filter", "0"),
        ];
        let set = |(name, value)| std::fs::write(format!("/proc/sys/net/ipv4/{name}"), value);
        run_in(&self.path(), || settings.into_iter().try_for_each(set))?
            .context("enable forwarding")
    }

    /// Whether the link passes packets.
    pub fn is_linked(&self) -> bool {
        let state =
            std::fs::read_to_string(format!("/sys/class/net/{}/operstate", self.outer_link));
        state.is_ok_and(|state| state.trim() == "up")
    }

    /// The path of the namespace file.
    pub fn path(&self) -> PathBuf {
        Path::new("/run/netns").join(&self.namespace)
    }

    /// Runs nftables commands on the host.
    pub fn nft(&self, commands: &str) -> Result<()> {
        output_of(self.command("nft").arg(commands)).map(drop)
    }

    /// Loads a rule set like that of a cluster with thousands of Services in one transaction, then deletes it. The load blocks all
    /// other rule changes on the host. Returns its duration, usually some seconds.
    pub fn load_many_rules(&self) -> Result<Duration> {
        const SERVICES: usize = 2_500;
        let mut text = "add table ip many\n".to_owned();
        for number in 0..SERVICES {
            writeln!(text, "add chain ip many to{number}")?;
            writeln!(text, "add chain ip many for{number}")?;
            let choice = format!("numgen random mod 2 vmap {{ 0 : goto to{number} }}");
            writeln!(text, "add rule ip many for{number} {choice}")?;
        }
        let file = std::env::temp_dir().join(format!("pbxha-rules-{}", self.namespace));
        std::fs::write(&file, text).context("write many rules")?;
        let begun = Instant::now();
        let loaded = output_of(self.command("nft").arg("-f").arg(&file));
        std::fs::remove_file(&file).ok();
        loaded?;
        let took = begun.elapsed();
        self.nft("delete table ip many")?;
        Ok(took)
    }

    /// A command that will run in the namespace, with the machine's mounts.
    pub fn command(&self, program: &str) -> Command {
        command_in(&self.path(), program)
    }
}

/// A further link of a host, on a switch of its own.
#[derive(Clone, Debug)]
pub struct Cable {
    namespace: String,
    outer_link: String,
    /// The host's address on it, in a /24.
    pub address: Ipv4Addr,
}

impl Cable {
    /// Hardware address of the host's end.
    pub fn mac(&self) -> [u8; 6] {
        mac_of(self.address)
    }

    /// Cuts the link: all packets in either direction are lost.
    pub fn cut(&self) -> Result<()> {
        ip(&["link", "set", &self.outer_link, "down"])
    }

    /// Restores the link.
    pub fn heal(&self) -> Result<()> {
        ip(&["link", "set", &self.outer_link, "up"])
    }

    /// Blocks the switch port. The carrier stays up, so the host notices nothing.
    pub fn silence(&self) -> Result<()> {
        set_port(&self.outer_link, PORT_DISABLED)
    }

    /// The port passes packets again.
    pub fn unsilence(&self) -> Result<()> {
        set_port(&self.outer_link, PORT_FORWARDING)
    }

    fn create(&self, bridge: &str, link: &str) -> Result<()> {
        let (namespace, outer) = (self.namespace.as_str(), self.outer_link.as_str());
        let address = format!("{}/{PREFIX_LENGTH}", self.address);
        let mac = format_mac(mac_of(self.address));
        ip(&[
            "link", "add", outer, "type", "veth", "peer", "name", link, "address", &mac, "netns",
            namespace,
        ])?;
        ip(&["link", "set", outer, "master", bridge, "up"])?;
        ip(&["-n", namespace, "addr", "add", &address, "dev", link])?;
        ip(&["-n", namespace, "link", "set", link, "up"])
    }
}

/// Hosts on a switch for each subnet, gone when dropped.
#[derive(Debug)]
pub struct Lan {
    bridge: String,
    /// Each subnet's first address and its switch, beginning with `bridge`.
    switches: Vec<(Ipv4Addr, String)>,
    hosts: Vec<Host>,
    cables: Vec<Cable>,
    _name_lock: File,
}

impl Lan {
    /// Makes `count` hosts with the addresses `network`.1 and following, for instance 198.18.64.1.
    /// `name` (at most 8 bytes) must be unique to the test, since links and namespaces are named after it.
    pub fn create(name: &str, network: Ipv4Addr, count: u8) -> Result<Self> {
        let [a, b, c, _] = network.octets();
        let addresses: Vec<_> = (1..=count).map(|d| Ipv4Addr::new(a, b, c, d)).collect();
        Self::create_at(name, &addresses)
    }

    /// Makes a host for each address, and a switch for each /24 among them. No host has a route to another subnet.
    pub fn create_at(name: &str, addresses: &[Ipv4Addr]) -> Result<Self> {
        let name_lock = lock_name(name)?;
        remove_leftovers(name, addresses.len())?;
        let mut lan = Self {
            bridge: format!("{name}-br"),
            switches: Vec::new(),
            hosts: Vec::new(),
            cables: Vec::new(),
            _name_lock: name_lock,
        };
        for (address, index) in addresses.iter().zip(1..) {
            if lan.switch_of(*address).is_none() {
                lan.add_switch(*address)?;
            }
            let host = Host {
                namespace: format!("{name}-{index}"),
                outer_link: format!("{name}-{index}"),
                address: *address,
            };
            // Register the host first, so that it is cleaned up even if creation fails halfway.
            lan.hosts.push(host.clone());
            host.create(lan.switch_of(*address).context("no switch")?, None)?;
        }
        Ok(lan)
    }

    fn add_switch(&mut self, address: Ipv4Addr) -> Result<()> {
        let switch = match self.switches.len() {
            0 => self.bridge.clone(),
            number => format!("{}s{number}", self.bridge),
        };
        // A killed run may have left it.
        ip(&["link", "del", &switch]).ok();
        ip(&["link", "add", &switch, "type", "bridge"])?;
        self.switches.push((address, switch.clone()));
        // Without ARP the machine itself never answers for a host's address that it happens to have too.
        ip(&["link", "set", &switch, "arp", "off", "up"])
    }

    /// Name of the switch of the subnet that has `address`.
    pub fn switch_of(&self, address: Ipv4Addr) -> Option<&str> {
        let mut switches = self.switches.iter();
        let found = switches.find(|(first, _)| first.octets()[..3] == address.octets()[..3]);
        found.map(|(_, switch)| switch.as_str())
    }

    /// Gives every host a second link, on a second switch, with addresses of `network`.
    pub fn add_cables(&mut self, network: Ipv4Addr) -> Result<()> {
        let switch = self.second_bridge();
        ip(&["link", "add", &switch, "type", "bridge"])?;
        ip(&["link", "set", &switch, "up"])?;
        let [a, b, c, _] = network.octets();
        for (host, index) in self.hosts.iter().zip(1..) {
            let cable = Cable {
                namespace: host.namespace.clone(),
                outer_link: format!("{}x", host.outer_link),
                address: Ipv4Addr::new(a, b, c, index),
            };
            self.cables.push(cable.clone());
            cable.create(&switch, CABLE_LINK)?;
        }
        Ok(())
    }

    /// Gives a host another link to the primary switch, with `address`. The link is removed with the host.
    pub fn add_second_link(&self, host: usize, address: Ipv4Addr) -> Result<Cable> {
        let host = &self.hosts[host];
        let cable = Cable {
            namespace: host.namespace.clone(),
            outer_link: format!("{}y", host.outer_link),
            address,
        };
        cable.create(&self.bridge, CABLE_LINK)?;
        Ok(cable)
    }

    /// The second links, in the order of the hosts.
    pub fn cables(&self) -> &[Cable] {
        &self.cables
    }

    fn second_bridge(&self) -> String {
        format!("{}2", self.bridge)
    }

    /// Name of the first host's switch.
    pub fn bridge(&self) -> &str {
        &self.bridge
    }

    /// The hosts, in the order of their addresses.
    pub fn hosts(&self) -> &[Host] {
        &self.hosts
    }
}

impl Drop for Lan {
    fn drop(&mut self) {
        for cable in &self.cables {
            ip(&["link", "del", &cable.outer_link]).ok();
        }
        if !self.cables.is_empty() {
            ip(&["link", "del", &self.second_bridge()]).ok();
        }
        for host in &self.hosts {
            host.remove();
        }
        for (_, switch) in &self.switches {
            ip(&["link", "del", switch]).ok();
        }
    }
}

/// Waits until no other process uses `name`, whose hosts would otherwise be removed as leftovers.
fn lock_name(name: &str) -> Result<File> {
    let folder = Path::new("/run/lock/pbxha");
    std::fs::create_dir_all(folder).context("create the folder of locks (as root)")?;
    let file = File::create(folder.join(name)).context("create a lock")?;
    rustix::fs::fcntl_lock(&file, rustix::fs::FlockOperation::LockExclusive)
        .with_context(|| format!("lock the name {name}"))?;
    Ok(file)
}

/// Removes the processes, namespaces and links that a killed run left under `name`.
fn remove_leftovers(name: &str, count: usize) -> Result<()> {
    for index in 1..=count {
        let host = Host {
            namespace: format!("{name}-{index}"),
            outer_link: format!("{name}-{index}"),
            address: Ipv4Addr::UNSPECIFIED,
        };
        if host.path().exists() {
            for process in processes_in(&host.namespace)? {
                process.signal(Signal::KILL).ok();
            }
            host.remove();
        }
    }
    ip(&["link", "del", &format!("{name}-br2")]).ok();
    Ok(())
}

/// All processes in a network namespace.
pub fn processes_in(namespace: &str) -> Result<Vec<Process>> {
    let pids = output_of(Command::new("ip").args(["netns", "pids", namespace]))?;
    let processes = pids.lines().filter_map(|pid| {
        let pid: u32 = pid.trim().parse().ok()?;
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline")).ok()?;
        let arguments = line.trim_end_matches('\0').split('\0');
        Some(Process {
            pid,
            arguments: arguments.map(str::to_owned).collect(),
        })
    });
    Ok(processes.collect())
}

/// Runs `work` on a thread of its own inside the network namespace `path`; sockets opened there
/// stay there.
pub fn run_in<T: Send>(path: &Path, work: impl FnOnce() -> T + Send) -> Result<T> {
    let namespace = File::open(path).with_context(|| format!("open {}", path.display()))?;
    thread::scope(|scope| {
        let worker = scope.spawn(|| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .with_context(|| format!("enter {}", path.display()))?;
            Ok(work())
        });
        worker
            .join()
            .map_err(|_| anyhow!("the work in {} panicked", path.display()))?
    })
}

/// A command that will run in the network namespace `path`. Not by `ip netns exec`, which mounts
/// a /sys of its own and so hides the cgroups.
pub fn command_in(path: &Path, program: &str) -> Command {
    let mut command = Command::new("nsenter");
    command
        .arg(format!("--net={}", path.display()))
        .arg(program);
    command
}

fn set_port(link: &str, state: &str) -> Result<()> {
    let mut bridge = Command::new("bridge");
    bridge.args(["link", "set", "dev", link, "state", state]);
    output_of(&mut bridge).map(drop)
}

fn mac_of(address: Ipv4Addr) -> [u8; 6] {
    let [a, b, c, d] = address.octets();
    [2, 0, a, b, c, d]
}

fn format_mac(mac: [u8; 6]) -> String {
    mac.map(|byte| format!("{byte:02x}")).join(":")
}

/// Runs `ip` with these arguments.
pub fn ip(arguments: &[&str]) -> Result<()> {
    output_of(Command::new("ip").args(arguments)).map(drop)
}

/// One of the kernel's UDP counters in a namespace, by its name in `/proc/net/snmp`.
pub fn udp_counter(namespace: &Path, name: &str) -> Result<u64> {
    let read = || std::fs::read_to_string("/proc/thread-self/net/snmp");
    let text = run_in(namespace, read)?.context("read the counters")?;
    let mut rows = text.lines().filter_map(|line| line.strip_prefix("Udp: "));
    let (names, values) = rows.next().zip(rows.next()).context("no counters of UDP")?;
    let found = names
        .split(' ')
        .zip(values.split(' '))
        .find(|(known, _)| *known == name);
    Ok(found
        .with_context(|| format!("no counter {name}"))?
        .1
        .parse()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    fn is_reachable(from: &Host, to: &Host) -> bool {
        let receiver = to.udp_socket(5060).unwrap();
        receiver
            .set_read_timeout(Some(Duration::from_millis(300)))
            .unwrap();
        let sender = from.udp_socket(0).unwrap();
        sender.send_to(b"hello", (to.address, 5060)).ok();
        receiver.recv(&mut [0; 8]).is_ok()
    }

    #[test]
    #[ignore = "needs root"]
    fn cut_host_is_reached_again_once_healed_as_root() {
        let name = format!("t{}", std::process::id() % 1_000_000);
        let lan = Lan::create(&name, Ipv4Addr::new(198, 18, 64, 0), 2).unwrap();
        let [a, b] = lan.hosts() else {
            panic!("two hosts")
        };
        assert!(is_reachable(a, b) && is_reachable(b, a));
        b.cut().unwrap();
        assert!(!b.is_linked() && !is_reachable(a, b) && !is_reachable(b, a));
        b.heal().unwrap();
        // The kernel reports link changes once a second (net/core/link_watch.c).
        let is_back = (0..10).any(|_| is_reachable(a, b) && b.is_linked());
        assert!(is_back);
        let path = a.path();
        drop(lan);
        assert!(!path.exists());
    }
}
