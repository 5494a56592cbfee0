//! Two sites and a voter, with BIRD on both serving nodes and on the router. BIRD's files are those of the manual.

use std::time::Duration;

use anyhow::{Context, Result};

use super::{
    Daemon, Fault, NODES, Outcome, PUBLIC, PUBLIC_SIP, Phones, Sites, SitesSettings, gateway,
};
use crate::cluster::wait_until;
use crate::netns::Host;
use crate::packages;
use crate::progress::output_of;

const PAGE: &str = include_str!("../../../docs/networks/bgp.md");
/// The nodes that can serve.
const SERVERS: usize = 2;
const ROUTER: &str = "router";
const SESSION_TIMEOUT: Duration = Duration::from_mins(1);

/// The sites with their routing daemons, and two registered phones.
#[derive(Debug)]
pub struct Routed {
    /// The phones.
    pub phones: Phones,
    /// Those of the serving nodes, then the router's.
    birds: Vec<Daemon>,
    /// The nodes.
    pub sites: Sites,
    name: String,
}

/// The nodes' configuration.
pub fn settings(name: &str) -> SitesSettings {
    let sections =
        format!("network:\n  vip: [{{address: {PUBLIC}/32, routed: true}}]\n  route: {{}}\n");
    let transport = format!("[udp]\ntype=transport\nbind={PUBLIC_SIP}\n");
    SitesSettings {
        has_voter: true,
        ..SitesSettings::new(name, &sections, &transport)
    }
}

impl Routed {
    /// Returns when the phones have registered.
    pub fn start(settings: &SitesSettings) -> Result<Self> {
        packages::ensure(&[packages::BGP])?;
        let (sites, name) = (Sites::start(settings)?, settings.name.clone());
        let nodes = (0..SERVERS).map(|node| start_on_node(&sites, &name, node));
        let mut birds = nodes.collect::<Result<Vec<_>>>()?;
        let config = bird_file(1)?;
        birds.push(start_bird(&sites, sites.router(), [&name, ROUTER], config)?);
        sites.wait_healthy()?;
        Ok(Self {
            phones: Phones::register(&sites.internet, PUBLIC_SIP)?,
            birds,
            sites,
            name,
        })
    }

    /// A call through a fault of the active. The fault is not [repaired](Self::repair).
    pub fn call_through(&mut self, fault: Fault) -> Result<Outcome> {
        self.sites.wait_healthy()?;
        wait_until("both BGP sessions", SESSION_TIMEOUT, || {
            let protocols = self.ask_router("show protocols")?;
            Ok(protocols.matches("Established").count() == SERVERS)
        })?;
        self.sites
            .internet
            .wait_answer(PUBLIC_SIP, SESSION_TIMEOUT)?;
        self.sites.call_through(&self.phones, fault)
    }

    /// Ends a fault; returns at once.
    pub fn repair(&mut self, fault: Fault, node: usize) -> Result<()> {
        self.sites.repair(fault, node)?;
        if matches!(fault, Fault::MachineOff | Fault::PodKilled) {
            self.birds[node] = start_on_node(&self.sites, &self.name, node)?;
        }
        Ok(())
    }

    /// The nodes from which the router has a route to the public address.
    pub fn announcing(&self) -> Result<Vec<usize>> {
        let routes = self.ask_router("show route")?;
        let is_next_hop = |node: &usize| routes.contains(&format!("via {} ", NODES[*node]));
        Ok((0..SERVERS).filter(is_next_hop).collect())
    }

    /// Runs a command of `birdc` on the router.
    pub fn ask_router(&self, command: &str) -> Result<String> {
        let socket = self.sites.internet.path(&format!("{ROUTER}.ctl"));
        let mut birdc = self.sites.router().command("birdc");
        output_of(birdc.arg("-s").arg(socket).arg(command))
    }
}

/// The page's first file is that of node 0, the second the router's.
fn bird_file(index: usize) -> Result<&'static str> {
    let block = PAGE.split("```bird\n").nth(index + 1);
    let file = block.and_then(|block| Some(block.split_once("```")?.0));
    file.context("the page lacks a file of BIRD")
}

fn start_on_node(sites: &Sites, name: &str, node: usize) -> Result<Daemon> {
    let config = bird_file(0)?
        .replace(&format!("{};", NODES[0]), &format!("{};", NODES[node]))
        .replace(&format!("{} ", gateway(0)), &format!("{} ", gateway(node)));
    let role = format!("node{node}");
    start_bird(sites, sites.hosts.host(node), [name, &role], &config)
}

fn start_bird(sites: &Sites, host: &Host, [name, role]: [&str; 2], config: &str) -> Result<Daemon> {
    let config = format!("log stderr all;\ndebug protocols {{states, routes}};\n{config}");
    let file = sites.internet.write(&format!("{role}.conf"), &config)?;
    let socket = sites.internet.path(&format!("{role}.ctl"));
    let mut bird = host.command("bird");
    bird.arg("-f").arg("-c").arg(file).arg("-s").arg(socket);
    Daemon::start(&format!("{name}-bird-{role}"), &mut bird)
}
