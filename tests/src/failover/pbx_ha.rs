//! pbx-ha itself on three bare hosts: sidecar, guard, leash, fence, and a real Asterisk.

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::Result;
use pbx_crds::cluster::FailoverSpec;

use super::{HaSystem, broadcast_neighbour};
use crate::bare_hosts::{BareHosts, BareSettings, PBX};
use crate::cluster::Process;
use crate::netns::Lan;

const NODES: u8 = 3;
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(30);

/// A three-node pbx-ha cluster.
#[derive(Debug)]
pub struct PbxHa {
    hosts: BareHosts,
    crashed: Option<usize>,
}

impl PbxHa {
    /// Starts the cluster with the timings in `failover`.
    pub fn start(name: &str, failover: FailoverSpec) -> Result<Self> {
        let hosts = BareHosts::start_with(BareSettings {
            clients: 2,
            has_vip: true,
            failover,
            ..BareSettings::plain(name, NODES)
        })?;
        let this = Self {
            hosts,
            crashed: None,
        };
        broadcast_neighbour(this.lan(), this.target())?;
        Ok(this)
    }

    /// The hosts.
    pub fn hosts(&self) -> &BareHosts {
        &self.hosts
    }
}

impl HaSystem for PbxHa {
    fn target(&self) -> SocketAddrV4 {
        PBX
    }

    fn lan(&self) -> &Lan {
        self.hosts.lan()
    }

    fn wait_healthy(&mut self) -> Result<()> {
        self.hosts.wait_healthy(HEALTHY_TIMEOUT).map(drop)
    }

    fn kill_service(&mut self, node: usize) -> Result<()> {
        self.hosts.kill_asterisk(node)
    }

    fn crash(&mut self, node: usize) -> Result<()> {
        self.crashed = Some(node);
        self.hosts.crash(node)
    }

    fn switch_over(&mut self, node: usize) -> Result<()> {
        self.hosts.request_switchover(node, "any Immediate")
    }

    fn restore(&mut self, _: usize) -> Result<()> {
        match self.crashed.take() {
            Some(node) => self.hosts.boot(node),
            // The guard restarts killed processes.
            None => Ok(()),
        }
    }

    fn processes(&self, node: usize) -> Result<Vec<Process>> {
        self.hosts.processes(node)
    }

    fn failover_timeout(&self) -> Duration {
        Duration::from_secs(10)
    }
}
