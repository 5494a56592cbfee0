//! The cluster that the user asks for: its checks, and the sidecar's file of each server. Pure.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context, Result, bail, ensure};
use pbx_crds::ShortDuration;
use pbx_crds::names::HEARTBEAT_PORT;
use pbx_crds::role_services::RoleService;
use pbx_crds::sidecar_config::FencedPorts;
use serde::{Deserialize, Serialize};

use super::install::{ASTERISK_FILES, DEFAULTS};
use super::network::{Interface, Vip, parse_host};
use crate::secrets::{KEY, TOKEN};

pub const FILE_HEADING: &str = "# The fields are in reference/standalone.md of the manual. After a change: systemctl reload pbx-ha-sidecar\n\
# For calls, drills, health, hooks and the like, the last edit on any server counts: see servers/configuration.md.\n";

/// A server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    pub name: String,
    pub address: IpAddr,
    pub vote_only: bool,
}

/// What all servers have in common.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Plan {
    pub cluster: String,
    pub nodes: Vec<Node>,
    pub vips: Vec<Vip>,
    /// Routers bring `vips` to the active.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_routed: bool,
    /// Without `vips`, what a standby does not answer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fenced_ports: Vec<FencedPorts>,
    pub recovers_calls: bool,
    /// None in a join file of format 1, which has the files for /etc/pbx-ha/asterisk.
    #[serde(default)]
    pub managed_dir: Option<PathBuf>,
    /// Where the first server's Asterisk served AMI. Only for messages: the hubs read manager.conf.
    #[serde(default)]
    pub ami_listen: Option<SocketAddr>,
    /// The ports of manager.conf and http.conf are open on the other servers too, whatever their firewalls.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_open_on_all: bool,
    /// Fields of `failover`.
    #[serde(default)]
    pub timings: BTreeMap<String, ShortDuration>,
    #[serde(default)]
    pub copied_folders: Vec<PathBuf>,
    #[serde(default)]
    pub services: Vec<RoleService>,
}

impl FromStr for Node {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let (name, address) = text
            .split_once('=')
            .context("write a name and an address, such as pbx-a=192.0.2.11")?;
        check_name(name)?;
        Ok(Self {
            name: name.to_owned(),
            address: parse_host(address)?,
            vote_only: false,
        })
    }
}

/// Names go into files' names, URLs and YAML as they are.
fn check_name(name: &str) -> Result<()> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    ensure!(
        name.len() <= 63
            && name.starts_with(|first: char| first.is_ascii_alphabetic())
            && name.chars().all(is_plain),
        "{name:?} is no name: begin with a letter, and use at most 63 letters, digits, `-`, `_` and `.`"
    );
    // YAML's word for no value, and the words of a switchover.
    let reserved = ["null", "any", "drill", "cancel", "pause", "resume"];
    ensure!(
        !reserved.contains(&&*name.to_lowercase()),
        "{name} is a reserved word: choose another name"
    );
    Ok(())
}

impl Plan {
    pub fn new(
        cluster: &str,
        (servers, voters): (&[Node], &[Node]),
        vips: &[Vip],
        recovers_calls: bool,
        is_pair: bool,
    ) -> Result<Self> {
        check_name(cluster)?;
        let voters = voters.iter().map(|voter| Node {
            vote_only: true,
            ..voter.clone()
        });
        let nodes: Vec<Node> = servers.iter().cloned().chain(voters).collect();
        ensure!(
            servers.len() >= 2,
            "name at least two servers with an Asterisk, such as pbx-a=192.0.2.11 pbx-b=192.0.2.12"
        );
        match nodes.len() {
            2 if is_pair => {}
            count if is_pair => {
                bail!("--no-voter is for two servers, and these are {count}: leave it out")
            }
            3 | 5 => {}
            count @ (2 | 4) => bail!(
                "half of {count} servers is no majority: add a server, or a small machine that only votes (--voter NAME=ADDRESS). Two can do without one, at a price (--no-voter)"
            ),
            count => bail!("{count} servers are too many: name three or five"),
        }
        ensure!(vips.len() <= 8, "name at most 8 floating addresses");
        let mut addresses = Vec::new();
        for (at, node) in nodes.iter().enumerate() {
            ensure!(
                nodes[..at].iter().all(|other| other.name != node.name),
                "two servers are named {}: give each a name of its own",
                node.name
            );
            ensure!(
                node.address.is_ipv4() == nodes[0].address.is_ipv4(),
                "the servers' addresses are of IPv4 and of IPv6: use one of the two for all"
            );
            addresses.push(node.address);
        }
        addresses.extend(vips.iter().map(|vip| vip.ip));
        for (at, address) in addresses.iter().enumerate() {
            ensure!(
                !addresses[..at].contains(address),
                "{address} stands there twice: each server has an address of its own, and --vip is a further one"
            );
        }
        Ok(Self {
            cluster: cluster.to_owned(),
            nodes,
            vips: vips.to_vec(),
            is_routed: false,
            fenced_ports: Vec::new(),
            recovers_calls,
            managed_dir: None,
            ami_listen: None,
            is_open_on_all: false,
            timings: BTreeMap::new(),
            copied_folders: Vec::new(),
            services: Vec::new(),
        })
    }

    /// The server that has one of `interfaces`' addresses, and an Asterisk to take over.
    pub fn own_node(&self, interfaces: &[Interface]) -> Result<&Node> {
        let is_own = |node: &&Node| interfaces.iter().any(|own| own.ip == node.address);
        let own: Vec<&Node> = self.nodes.iter().filter(is_own).collect();
        match own[..] {
            [] => bail!(
                "none of the servers is this one, which has {}: correct its address",
                Interface::list(interfaces)
            ),
            [node] if node.vote_only => bail!(
                "this is the voter {}: run pbxctl init on the server whose Asterisk is to be taken over",
                node.name
            ),
            [node] => Ok(node),
            [one, other, ..] => bail!(
                "this server has the addresses of both {} and {}: correct one of them",
                one.name,
                other.name
            ),
        }
    }

    /// The text of sidecar.yaml for `node`, whose interfaces these are. `is_first`: Asterisk's files were written for this server, and its firewall.
    pub fn sidecar_file(
        &self,
        node: &Node,
        interfaces: &[Interface],
        is_first: bool,
    ) -> Result<String> {
        let mut text = format!(
            "{FILE_HEADING}cluster: {}\nnode: {}\nnodes:\n",
            self.cluster, node.name
        );
        for Node { name, address, .. } in &self.nodes {
            let address = SocketAddr::new(*address, HEARTBEAT_PORT);
            writeln!(text, "  - {{name: {name}, address: \"{address}\"}}")?;
        }
        writeln!(text, "heartbeat:\n  keyFile: {KEY}")?;
        if node.address.is_ipv6() {
            writeln!(text, "  listen: \"[::]:{HEARTBEAT_PORT}\"")?;
        }
        if self.nodes.len() == 2 {
            text += "failover:\n  # There is no voter: see last_server.md of the manual.\n  onQuorumLoss: Continue\n";
        } else if !self.timings.is_empty() {
            writeln!(text, "failover:")?;
        }
        for (field, time) in &self.timings {
            writeln!(text, "  {field}: {time}")?;
        }
        writeln!(
            text,
            "doors:\n  tokenFile: {TOKEN}\n  http: {{requireToken: true}}"
        )?;
        if node.vote_only {
            return Ok(text + "asterisk:\n  userDirs: []\nvoteOnly: true\n");
        }
        if self.managed_dir.is_some() {
            text += "  # WebRTC phones and ARI are served where http.conf says.\n  webrtc: {}\n";
        }
        if (is_first || self.is_open_on_all) && self.managed_dir.is_some() {
            text += "  # Without this line, loopback takes the place of 0.0.0.0, :: and a floating address in manager.conf and http.conf.\n  ami: {anyBindaddr: true}\n";
        }
        text += &self.network_section(node, interfaces)?;
        writeln!(
            text,
            "calls:\n  # Answered calls go on through the next active. The same on all servers.\n  recover: {}\nasterisk:",
            self.recovers_calls
        )?;
        // JSON is YAML, whatever a path contains.
        match &self.managed_dir {
            Some(folder) => writeln!(
                text,
                "  # Edit it on any server.\n  managedDir: {}",
                serde_json::to_string(folder)?
            )?,
            None => writeln!(
                text,
                "  # Empty, so that all servers run the same files.\n  defaultsDir: {DEFAULTS}\n  userDirs: [{ASTERISK_FILES}]"
            )?,
        }
        if !self.copied_folders.is_empty() {
            writeln!(
                text,
                "  copiedFolders: {}",
                serde_json::to_string(&self.copied_folders)?
            )?;
        }
        if !self.services.is_empty() {
            write!(
                text,
                "services:\n{}",
                serde_yaml::to_string(&self.services)?
            )?;
        }
        Ok(text)
    }

    /// Whether the addresses move by ARP. Otherwise the user adds what moves them.
    pub fn is_on_link(&self) -> bool {
        !self.vips.is_empty() && !self.is_routed
    }

    fn network_section(&self, node: &Node, interfaces: &[Interface]) -> Result<String> {
        let mut text = String::from("network:\n");
        if !self.is_on_link() {
            text += "  # Add how your network finds the active: see networks.md of the manual.\n";
        }
        text += if self.vips.is_empty() {
            "  fence:\n    ports:\n"
        } else {
            "  vip:\n"
        };
        for ports in &self.fenced_ports {
            let end = ports.end_port.map(|end| format!(", endPort: {end}"));
            let (protocol, port) = (ports.protocol.as_str(), ports.port);
            writeln!(
                text,
                "      - {{protocol: {protocol}, port: {port}{}}}",
                end.unwrap_or_default()
            )?;
        }
        for vip in &self.vips {
            let (place, prefix) = if self.is_routed {
                (
                    "routed: true".to_owned(),
                    if vip.ip.is_ipv4() { 32 } else { 128 },
                )
            } else {
                let (interface, prefix) = vip.place(node.address, interfaces)?;
                (format!("interface: {interface:?}"), prefix)
            };
            writeln!(text, "    - {{address: \"{}/{prefix}\", {place}}}", vip.ip)?;
        }
        Ok(text)
    }
}

#[cfg(test)]
mod tests {
    use pbx_crds::sidecar_config::SidecarConfig;

    use super::*;

    /// The file of the server with 10.0.0.1/24 and `fd00::1/64`, or the error.
    fn file_of(servers: &str, voters: &str, vip: &str) -> Result<SidecarConfig> {
        let nodes =
            |text: &str| -> Result<Vec<Node>> { text.split_whitespace().map(str::parse).collect() };
        let interface = |name: &str, ip: &str, prefix| Interface {
            name: name.into(),
            ip: ip.parse().unwrap(),
            prefix,
        };
        let interfaces = [
            interface("wan", "172.16.0.1", 12),
            interface("lan", "10.0.0.1", 24),
            interface("lan", "fd00::1", 64),
        ];
        let (servers, voters) = (nodes(servers)?, nodes(voters)?);
        let plan = Plan::new("office", (&servers, &voters), &[vip.parse()?], true, false)?;
        let text = plan.sidecar_file(plan.own_node(&interfaces)?, &interfaces, true)?;
        Ok(serde_yaml::from_str(&text)?)
    }

    #[test]
    fn interface_and_prefix_follow_from_the_floating_address() {
        for (vip, address, interface) in [
            ("10.0.0.50", "10.0.0.50/24", "lan"),
            ("172.17.0.50", "172.17.0.50/12", "wan"),
            ("fd00::50", "fd00::50/64", "lan"),
            ("10.0.0.50/32", "10.0.0.50/32", "lan"),
        ] {
            let file = file_of("b=fd00::2 true=fd00::1", "c=fd00::3", vip).unwrap();
            let found = &file.network.unwrap().vip[0];
            assert_eq!((&*found.address, &*found.interface), (address, interface));
            assert_eq!(file.node.unwrap(), "true");
            assert!(file.heartbeat.listen().is_ipv6());
        }
    }

    #[test]
    fn routed_address_needs_no_network_and_without_any_the_ports_are_fenced() {
        let nodes =
            ["a=10.0.1.1", "b=10.0.2.1", "c=10.0.3.1"].map(|it| it.parse::<Node>().unwrap());
        let network_of = |plan: Plan| {
            let file = plan.sidecar_file(&nodes[0], &[], true).unwrap();
            serde_yaml::from_str::<SidecarConfig>(&file)
                .unwrap()
                .network
                .unwrap()
        };
        let plan = |vips: &[Vip]| Plan::new("office", (&nodes, &[]), vips, true, false).unwrap();
        let routed = network_of(Plan {
            is_routed: true,
            ..plan(&["203.0.113.7".parse().unwrap()])
        });
        assert_eq!(
            (&*routed.vip[0].address, routed.vip[0].routed),
            ("203.0.113.7/32", true)
        );
        let ports: Vec<FencedPorts> =
            serde_yaml::from_str("[{protocol: TCP, port: 5061}, {port: 10000, endPort: 20001}]")
                .unwrap();
        let fenced = network_of(Plan {
            fenced_ports: ports.clone(),
            ..plan(&[])
        });
        assert_eq!((fenced.vip.len(), fenced.fence.ports), (0, ports));
    }

    #[test]
    fn wrong_input_is_answered_with_its_fix() {
        let (two, voter, vip) = ("a=10.0.0.1 b=10.0.0.2", "c=10.0.0.3", "10.0.0.50");
        for (servers, voters, vip, message) in [
            (two, "", vip, "--voter NAME=ADDRESS"),
            ("a=10.0.0.1", "b=10.0.0.2 c=10.0.0.3", vip, "at least two"),
            (two, "10.0.0.3", vip, "write a name and an address"),
            (two, "c=voter.lan", vip, "no IP address"),
            (two, "../c=10.0.0.3", vip, "is no name"),
            (two, "a=10.0.0.3", vip, "two servers are named a"),
            (two, "c=fd00::3", vip, "use one of the two"),
            (two, voter, "10.0.0.2", "10.0.0.2 stands there twice"),
            (two, voter, "10.0.1.50", "in none of this server's networks"),
            (two, voter, "10.0.0.255", "first or last address"),
            (two, voter, "172.16.0.1", "this server has 172.16.0.1"),
            (two, voter, "10.0.0.50/33", "from 1 to 32"),
            ("a=10.0.0.4 b=10.0.0.2", voter, vip, "none of the servers"),
            ("a=10.0.0.3 b=10.0.0.2", "c=10.0.0.1", vip, "is the voter"),
        ] {
            let error = file_of(servers, voters, vip).unwrap_err().to_string();
            assert!(error.contains(message), "{message}: {error}");
        }
    }
}
