//! The example of `docs/networks/clouds.md` behind a passthrough load balancer: packets for all ports arrive unchanged at a routed address, health checks go to that same address, and any
//! backend may send from it. keepalived on the router checks each node's health URL, and keeps a route to those that pass.

use std::fmt::Write as _;

use anyhow::Result;
use rustix::process::Signal;

use super::{
    Daemon, Fault, NODES, Outcome, PUBLIC, PUBLIC_SIP, Phones, Sites, SitesSettings, link,
};
use crate::netns::Host;
use crate::packages;

const HEALTH_PORT: u16 = 8082;

/// The nodes behind a balancer, and two registered phones.
#[derive(Debug)]
pub struct Balanced {
    /// The phones.
    pub phones: Phones,
    /// The balancer.
    pub balancer: Balancer,
    /// The nodes.
    pub sites: Sites,
}

/// The balancer's health checks.
#[derive(Debug)]
pub struct Balancer(Daemon);

/// The recipe's configuration, with `restartInPlace` or without.
pub fn settings(name: &str, restarts_in_place: bool) -> Result<SitesSettings> {
    let mut settings = SitesSettings::of_recipe(name, "clouds.md", "## Google Cloud")?;
    let chosen = format!("restartInPlace: {restarts_in_place}");
    settings.sections = settings.sections.replace("restartInPlace: true", &chosen);
    Ok(settings)
}

/// As the ip-masq-agent of Kubernetes, and every node of GKE: all that leaves for a public address gets the machine's own as its source.
fn masquerade(node: &Host) -> Result<()> {
    node.nft(
        "add table ip agent; \
         add chain ip agent out { type nat hook postrouting priority srcnat; }; \
         add rule ip agent out fib daddr type != local ip daddr != 10.0.0.0/8 masquerade",
    )
}

impl Balanced {
    /// Returns when the phones are registered.
    pub fn start(settings: &SitesSettings) -> Result<Self> {
        packages::ensure(&[packages::BALANCER])?;
        let sites = Sites::start(settings)?;
        (0..NODES.len()).try_for_each(|node| masquerade(sites.hosts.host(node)))?;
        let balancer = Balancer::start(&sites, &settings.name)?;
        sites.wait_healthy()?;
        Ok(Self {
            phones: Phones::register(&sites.internet, PUBLIC_SIP)?,
            balancer,
            sites,
        })
    }

    /// A call through a fault of the active, which is repaired afterwards.
    pub fn call_through(&mut self, fault: Fault) -> Result<Outcome> {
        let outcome = self.sites.call_through(&self.phones, fault)?;
        self.sites.repair(fault, outcome.from)?;
        masquerade(self.sites.hosts.host(outcome.from))?;
        Ok(outcome)
    }
}

impl Balancer {
    fn start(sites: &Sites, name: &str) -> Result<Self> {
        let (router, internet) = (sites.router(), &sites.internet);
        let mut config = "global_defs {\n vrrp_version 3\n script_user root\n}\n".to_owned();
        for (node, address) in NODES.into_iter().enumerate() {
            let (link, number) = (link(node), node + 1);
            // A check that is bound to a site's link reaches that node, wherever the traffic goes.
            router.ip(&format!("rule add oif {link} table {number}"))?;
            router.ip(&format!("route add {PUBLIC} via {address} table {number}"))?;
            // A virtual server would need IPVS, which not every kernel has. An instance without a peer is master while its check passes. The
            // oldest route is used, so the traffic stays with a node until that is unhealthy.
            write!(
                config,
                "vrrp_script check{node} {{\n\
                   script \"/usr/bin/curl -sf --noproxy * -m 0.9 --interface {link} http://{PUBLIC}:{HEALTH_PORT}/\"\n\
                   interval 1\n rise 2\n fall 2\n init_fail\n\
                 }}\n\
                 vrrp_instance backend{node} {{\n\
                   interface {link}\n virtual_router_id {number}\n advert_int 0.05\n\
                   virtual_ipaddress {{\n 192.0.2.{number}/32\n }}\n\
                   track_script {{\n check{node}\n }}\n\
                   notify_master \"/bin/ip route append {PUBLIC} via {address}\"\n\
                   notify_fault \"/bin/ip route del {PUBLIC} via {address}\"\n\
                 }}\n"
            )?;
        }
        let mut keepalived = router.command("keepalived");
        keepalived.args(["--dont-fork", "--log-console", "--no-syslog", "--vrrp"]);
        for (option, path) in [
            ("--use-file", internet.write("keepalived.conf", &config)?),
            ("--pid", internet.path("keepalived.pid")),
            ("--vrrp_pid", internet.path("vrrp.pid")),
        ] {
            keepalived.arg(option).arg(path);
        }
        Daemon::start(&format!("{name}-keepalived"), &mut keepalived).map(Self)
    }

    /// Stops the checks: the traffic goes where it went.
    pub fn pause(&self) -> Result<()> {
        self.0.signal(Signal::STOP)
    }

    /// Goes on with the checks.
    pub fn resume(&self) -> Result<()> {
        self.0.signal(Signal::CONT)
    }
}
