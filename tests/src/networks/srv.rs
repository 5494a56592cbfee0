//! The example of `docs/networks/two_sites.md`: two sites behind 1:1 NAT, each with a public address, and a voter. dnsmasq has SRV records for both,
//! the first for the site that serves at the start.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::{Daemon, Fault, NODES, Outcome, Phones, SIP_PORT, Sites, SitesSettings};
use crate::bare_hosts::wait_for_other;
use crate::cluster::wait_until;
use crate::packages;

const PUBLIC: [Ipv4Addr; 2] = [
    Ipv4Addr::new(203, 0, 113, 11),
    Ipv4Addr::new(203, 0, 113, 12),
];
const DOMAIN: &str = "pbx.example.com";
/// A registration's interval and a transaction's timeout of 32 s, with time to spare.
const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

/// The sites and their DNS server.
#[derive(Debug)]
pub struct TwoSites {
    _name_server: Daemon,
    sites: Sites,
}

/// How the phone behind NAT came back. It has then been called, with sound both ways.
#[derive(Clone, Copy, Debug)]
pub struct Registration {
    /// From the fault until the other site accepted its REGISTER.
    pub registered_after: Duration,
    /// From dialling a call of its own afterwards until half a second of sound, with the first site still not serving.
    pub call_setup: Duration,
}

impl TwoSites {
    /// Returns when one site serves.
    pub fn start(name: &str) -> Result<Self> {
        packages::ensure(&[packages::NAME_SERVER])?;
        let sites = Sites::start(&SitesSettings {
            has_voter: true,
            ..SitesSettings::of_recipe(name, "two_sites.md", "# Two sites")?
        })?;
        let router = sites.router();
        router.nft(
            "add table ip sites; \
             add chain ip sites in { type nat hook prerouting priority dstnat; }; \
             add chain ip sites out { type nat hook postrouting priority srcnat; }",
        )?;
        for (public, own) in PUBLIC.iter().zip(NODES) {
            router.nft(&format!(
                "add rule ip sites in ip daddr {public} dnat to {own}; \
                 add rule ip sites out oifname eth0 ip saddr {own} snat to {public}"
            ))?;
        }
        let active = sites.wait_healthy()?;
        let mut dnsmasq = sites.internet.servers()[0].command("dnsmasq");
        dnsmasq.args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv"]);
        dnsmasq.args(["--no-hosts", "--log-queries", "--local=/example.com/"]);
        for (site, priority) in [(active, 10), (1 - active, 20)] {
            let host = format!("site{site}.example.com");
            dnsmasq.arg(format!("--host-record={host},{}", PUBLIC[site]));
            dnsmasq.args(["udp", "tcp"].map(|transport| {
                format!("--srv-host=_sip._{transport}.{DOMAIN},{host},{SIP_PORT},{priority}")
            }));
        }
        Ok(Self {
            _name_server: Daemon::start(&format!("{name}-dnsmasq"), &mut dnsmasq)?,
            sites,
        })
    }

    /// The phones register by SRV records over `transport` (`udp` or `tcp`), for `seconds`. Then the active has a fault.
    pub fn register_through(
        mut self,
        fault: Fault,
        transport: &str,
        seconds: u32,
    ) -> Result<Registration> {
        let old = self.sites.wait_healthy()?;
        let (other, internet) = (PUBLIC[1 - old], &self.sites.internet);
        let accounts = [101, 102].map(|number| {
            format!("<sip:{number}@{DOMAIN};transport={transport}>;regint={seconds}")
        });
        let config = format!("dns_server {}:53\n", internet.servers()[0].address);
        let phones = Phones::register_as(internet, &accounts, &config)?;
        let mut marks = Vec::new();
        for phone in phones.softphones() {
            marks.push(phone.mark()?);
        }
        let fault_at = Instant::now();
        self.sites.inflict(fault, old)?;
        wait_for_other(&self.sites.hosts, old, WAIT_TIMEOUT)?;
        let wait_registered = |index: usize| {
            let phone = &phones.softphones()[index];
            wait_until("a registration at the other site", WAIT_TIMEOUT, || {
                phone.is_registered_by(other, marks[index])
            })
        };
        wait_registered(0)?;
        let registered_after = fault_at.elapsed();
        wait_registered(1)?;
        let ends_well = |caller, target: &str| -> Result<Duration> {
            let dialled_at = Instant::now();
            let call = phones.dial(caller, target, WAIT_TIMEOUT)?;
            let setup = dialled_at.elapsed();
            let lost = call.finish(std::time::SystemTime::now())?.lost;
            ensure!(lost.is_none(), "{lost:?}");
            Ok(setup)
        };
        // As a provider would, which knows both addresses.
        ends_well(1, &format!("sip:101@{other};transport={transport}"))
            .context("call the phone")?;
        let call_setup = ends_well(0, "102").context("call from the phone")?;
        ensure!(self.sites.answering()? == [1 - old], "not one site answers");
        Ok(Registration {
            registered_after,
            call_setup,
        })
    }

    /// A call between two parties without NAT, which accept both addresses as trunks can, through a fault of the active.
    pub fn trunk_call_through(mut self, fault: Fault) -> Result<Outcome> {
        let server = SocketAddrV4::new(PUBLIC[self.sites.wait_healthy()?], SIP_PORT);
        let phones = Phones::register_without_nat(&self.sites.internet, server)?;
        self.sites.call_through(&phones, fault)
    }
}
