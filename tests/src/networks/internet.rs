//! The hosts outside: a router, a home network behind NAT, and hosts with public addresses. It runs no program.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::netns::{HOST_LINK, Host, Lan};
use crate::packages;
use crate::probe::sip::options;

/// The public addresses of everything outside. A network behind the router needs a route to it.
pub const INTERNET: &str = "198.51.100.0/24";
const HOME_ROUTER: Ipv4Addr = Ipv4Addr::new(192, 168, 1, 1);
/// The router, the home router, phone 102, two servers, and phone 101.
const ADDRESSES: [Ipv4Addr; 6] = [
    Ipv4Addr::new(198, 51, 100, 1),
    Ipv4Addr::new(198, 51, 100, 2),
    Ipv4Addr::new(198, 51, 100, 3),
    Ipv4Addr::new(198, 51, 100, 4),
    Ipv4Addr::new(198, 51, 100, 5),
    Ipv4Addr::new(192, 168, 1, 10),
];

/// The hosts, gone when dropped.
#[derive(Debug)]
pub struct Internet {
    lan: Lan,
    folder: TempDir,
}

impl Internet {
    /// `name` (at most 7 bytes) must be unique to the test. The router has no link yet but to the internet: see [`Host::plug`].
    pub fn create(name: &str) -> Result<Self> {
        packages::ensure(&[packages::FENCE])?;
        let internet = Self {
            lan: Lan::create_at(&format!("{name}i"), &ADDRESSES)?,
            folder: TempDir::new().context("create a folder")?,
        };
        let (router, home) = (internet.router(), &internet.lan.hosts()[1]);
        router.enable_forwarding()?;
        for host in &internet.lan.hosts()[1..5] {
            host.ip(&format!("route add default via {}", router.address))?;
        }
        home.enable_forwarding()?;
        let switch = internet.lan.switch_of(HOME_ROUTER).context("no switch")?;
        home.plug("home", switch, HOME_ROUTER)?;
        // Port-restricted (RFC 4787, 5): only the address and port that the phone has sent to may answer. Other packets are dropped before they
        // are tracked, since they would take the phone's port.
        home.nft(&format!(
            "add table ip home; \
             add chain ip home out {{ type nat hook postrouting priority srcnat; }}; \
             add rule ip home out oifname {HOST_LINK} masquerade; \
             add chain ip home in {{ type filter hook input priority filter; policy drop; }}"
        ))?;
        let route = format!("route add default via {HOME_ROUTER}");
        internet.behind_nat().ip(&route)?;
        Ok(internet)
    }

    /// The router between the internet, which is on its `eth0`, and the nodes' networks.
    pub fn router(&self) -> &Host {
        &self.lan.hosts()[0]
    }

    /// The host of phone 101.
    pub fn behind_nat(&self) -> &Host {
        &self.lan.hosts()[5]
    }

    /// The host of phone 102.
    pub fn without_nat(&self) -> &Host {
        &self.lan.hosts()[2]
    }

    /// Two hosts for a scenario's own use, such as a provider or a DNS server.
    pub fn servers(&self) -> [&Host; 2] {
        [3, 4].map(|index| &self.lan.hosts()[index])
    }

    /// A path in a folder that is removed with the hosts.
    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a file into that folder, such as a daemon's configuration.
    pub fn write(&self, name: &str, text: &str) -> Result<PathBuf> {
        let path = self.path(name);
        fs::write(&path, text).with_context(|| format!("write {name}"))?;
        Ok(path)
    }

    /// Waits until an OPTIONS from the internet is answered at `server`. To `waitForTraffic` that is traffic.
    pub fn wait_answer(&self, server: SocketAddrV4, limit: Duration) -> Result<()> {
        let socket = self.servers()[0].udp_socket(0)?;
        socket.set_read_timeout(Some(Duration::from_millis(50)))?;
        let (own, mut number) = (socket.local_addr()?, 0);
        wait_until(&format!("an answer from {server}"), limit, || {
            number += 1;
            let request = options(own.port().into(), number, own, server.into());
            socket.send_to(request.as_bytes(), server)?;
            let answer = socket.recv_from(&mut [0; 2048]);
            Ok(answer.is_ok_and(|(_, from)| from == server.into()))
        })
    }
}
