//! Time from a node's crash to a Heartbeat client's callback. One C client runs against pbx-ha and the real heartbeat, with equal
//! keepalive and deadtime. The clock starts when the node's link is cut; its processes are killed right after.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::{TIMING, WAIT_TIMEOUT};
use crate::bare_hosts::BareHosts;
use crate::failover::HaSystem as _;
use crate::failover::heartbeat::Heartbeat;
use crate::linux_ha::{Client, compile_c_client, with_socket_for};

/// The observing and the crashing node of the real heartbeat.
const WATCHER: usize = 1;
const VICTIM: usize = 0;
/// The client's time limit, longer than all runs together.
const LIFETIME: Duration = Duration::from_mins(30);

/// Our hosts, with a client on the last one.
pub struct PbxHaSetup<'h> {
    hosts: &'h BareHosts,
    client: Client,
    deaths: usize,
}

/// Two nodes of the real heartbeat.
pub struct HeartbeatSetup {
    nodes: Heartbeat,
}

impl<'h> PbxHaSetup<'h> {
    /// Starts the client.
    pub fn new(hosts: &'h BareHosts) -> Result<Self> {
        let watcher = hosts.count() - 1;
        let program = compile_c_client()?;
        let program = program.to_str().context("the cache's path is text")?;
        let mut command = hosts.host(watcher).command("unshare");
        let folder = hosts.heartbeat_folder(watcher);
        with_socket_for(LIFETIME, &mut command, &folder, &[program, "-"]);
        Ok(Self {
            client: Client::start(&mut command)?,
            hosts,
            deaths: 0,
        })
    }

    /// Crashes the next of the other hosts, active or not, and returns the milliseconds until the callback.
    pub fn once(&mut self) -> Result<f64> {
        self.hosts.wait_healthy(WAIT_TIMEOUT)?;
        let victim = self.deaths % (self.hosts.count() - 1);
        self.deaths += 1;
        let began = Instant::now();
        self.hosts.crash(victim)?;
        let (told_at, _) = self.client.expect_at(&format!("node pbx-{victim} dead"))?;
        self.hosts.boot(victim)?;
        self.client.expect(&format!("node pbx-{victim} active"))?;
        Ok(milliseconds(told_at.duration_since(began)))
    }
}

impl HeartbeatSetup {
    /// Starts both nodes. `responder` is the service's command line.
    pub fn start(name: &str, responder: &[String]) -> Result<Self> {
        let mut nodes = Heartbeat::start(name, responder, TIMING)?;
        nodes.wait_healthy()?;
        Ok(Self { nodes })
    }

    /// The nodes.
    pub fn nodes(&self) -> &Heartbeat {
        &self.nodes
    }

    /// Crashes a node and returns the milliseconds until the callback. Each run needs a new client: heartbeat restarts and drops
    /// its clients when a dead node returns.
    pub fn once(&mut self) -> Result<f64> {
        for node in [VICTIM, WATCHER] {
            self.nodes.restore(node)?;
        }
        self.nodes.wait_healthy()?;
        let mut command: Command = self.nodes.inside(WATCHER)?;
        let mut client = Client::start(command.arg(compile_c_client()?).arg("-"))?;
        let began = Instant::now();
        self.nodes.crash(VICTIM)?;
        let (told_at, _) = client.expect_at(&format!("node node{VICTIM} dead"))?;
        Ok(milliseconds(told_at.duration_since(began)))
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
