//! Three nodes with call recovery, each in a subnet of its own behind the router of the [`Internet`], and their faults. How traffic finds the active
//! is left to the scenario.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use pbx_crds::calls::CallsSpec;
use serde_yaml::Value;

use super::observers::Observers;
use super::{CallOutcome, DIALPLAN, Internet, Phones, SIP_PORT, endpoints};
use crate::bare_hosts::{BareHosts, BareSettings};
use crate::netns::{Cable, Host, Lan};
use crate::split_brain::interleaved_answers;
use crate::troubles;

/// The nodes' own addresses, each in a /24.
pub const NODES: [Ipv4Addr; 3] = [in_site(0, 10), in_site(1, 10), in_site(2, 10)];
const OBSERVERS: [Ipv4Addr; 3] = [in_site(0, 20), in_site(1, 20), in_site(2, 20)];
const HEALTHY_TIMEOUT: Duration = Duration::from_secs(90);
/// A call that is not recovered within this time is lost: more than the slowest address takes to move.
const LOST_AFTER: Duration = Duration::from_secs(45);
/// How long all nodes are asked once more after a call.
const LAST_OBSERVATION: Duration = Duration::from_millis(300);

const fn in_site(site: usize, host: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 0, site as u8 + 1, host)
}

/// The router's address in a node's subnet.
pub const fn gateway(node: usize) -> Ipv4Addr {
    in_site(node, 1)
}

/// The router's link to a node's subnet.
pub fn link(node: usize) -> String {
    format!("site{node}")
}

/// The configuration of the nodes.
#[derive(Clone, Debug)]
pub struct SitesSettings {
    /// A name unique to the test, at most 7 bytes.
    pub name: String,
    /// YAML with sections of the sidecar's file: `network`, and others such as `nodeValues` and `failover`.
    pub sections: String,
    /// The beginning of pjsip.conf: the transport, and trunks. The phones' [`endpoints`] follow.
    pub pjsip: String,
    /// Further files of Asterisk, as name and content. An extensions.conf replaces [`DIALPLAN`].
    pub files: Vec<(String, String)>,
    /// Whether the third node only votes.
    pub has_voter: bool,
}

impl SitesSettings {
    /// Three nodes that can all serve.
    pub fn new(name: &str, sections: &str, pjsip: &str) -> Self {
        Self {
            name: name.into(),
            sections: sections.into(),
            pjsip: pjsip.into(),
            files: Vec::new(),
            has_voter: false,
        }
    }

    /// The first example below `heading` of a page in `docs/networks`: its `ConfigMap`'s pjsip.conf, and the sections of its `PbxCluster` that servers have too.
    pub fn of_recipe(name: &str, page: &str, heading: &str) -> Result<Self> {
        let path = pbx_testkit::repository().join("docs/networks").join(page);
        let text = std::fs::read_to_string(path).with_context(|| format!("read {page}"))?;
        let section = text.split_once(heading).map(|(_, rest)| rest);
        let example = section.and_then(|it| it.split("```yaml\n").nth(1));
        let example = example.and_then(|rest| rest.split("```").next()?.split_once("---\n"));
        let (files, cluster) = example.with_context(|| format!("{page} has no whole example"))?;
        let files: Value = serde_yaml::from_str(files)?;
        let mut cluster: Value = serde_yaml::from_str(cluster)?;
        if let Some(network) = cluster["spec"]["network"].as_mapping_mut() {
            network.remove("mode");
        }
        let sections = cluster["spec"].as_mapping_mut().context("no spec")?;
        sections.retain(|name, _| name != "asterisk" && name != "nodes");
        let pjsip = files["data"]["pjsip.conf"].as_str();
        let sections = serde_yaml::to_string(sections)?;
        Ok(Self::new(name, &sections, pjsip.context("no pjsip.conf")?))
    }

    fn for_hosts(&self) -> BareSettings {
        let mut files = vec![
            (
                "pjsip.conf".into(),
                format!("{}\n{}", self.pjsip, endpoints()),
            ),
            ("extensions.conf".into(), DIALPLAN.into()),
        ];
        files.extend(self.files.iter().cloned());
        let mut sections = vec![self.sections.clone(); NODES.len()];
        if self.has_voter {
            sections[2].push_str("\nvoteOnly: true\n");
        }
        BareSettings {
            calls: CallsSpec {
                recover: true,
                ..CallsSpec::default()
            },
            has_ami_hub: false,
            files,
            sections,
            ..BareSettings::plain(&self.name, NODES.len() as u8)
        }
    }
}

/// What happens to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// `kill -9` of its Asterisk.
    Kill,
    /// `kill -9` of its sidecar, its Asterisk and their guards at once. A scenario's daemons go on, until the repair restarts the machine.
    PodKilled,
    /// Its machine loses its power, which also ends a scenario's daemons there. The router's link stays up.
    MachineOff,
    /// Its site loses its way to the router, and goes on running. All links stay up.
    SiteCutOff,
}

/// What a fault of the active did to a call.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// What the phones noticed.
    pub call: CallOutcome,
    /// When the fault began.
    pub fault_at: SystemTime,
    /// The node that was active before.
    pub from: usize,
    /// The node that answers afterwards.
    pub to: usize,
    /// Answers of one node while another served.
    pub dual: usize,
}

impl Outcome {
    /// The number of calls that should have gone on and did not.
    pub fn lost(&self) -> usize {
        usize::from(self.call.lost.is_some())
    }
}

/// The nodes and the internet, gone when dropped.
#[derive(Debug)]
pub struct Sites {
    /// The nodes.
    pub hosts: BareHosts,
    /// The hosts outside, and the router.
    pub internet: Internet,
    uplinks: Vec<Cable>,
    /// The first address of `network.vip`.
    vip: Option<Ipv4Addr>,
    waits_for_traffic: bool,
}

impl Sites {
    /// Makes the networks and starts the nodes; returns at once.
    pub fn start(settings: &SitesSettings) -> Result<Self> {
        Self::start_after(settings, |_| Ok(settings.sections.clone()))
    }

    /// Like `start`. Before the nodes start, `prepare` gets the router, and returns their sections.
    pub fn start_after(
        settings: &SitesSettings,
        prepare: impl FnOnce(&Host) -> Result<String>,
    ) -> Result<Self> {
        let internet = Internet::create(&settings.name)?;
        // Or a phone that is told a private address would have sound all the same. The rule comes before a scenario's NAT.
        internet.router().nft(
            "add table ip private; \
             add chain ip private in { type filter hook prerouting priority -400; }; \
             add rule ip private in iifname eth0 ip daddr 10.0.0.0/8 drop",
        )?;
        let lan = Lan::create_at(&settings.name, &[NODES, OBSERVERS].concat())?;
        let mut uplinks = Vec::new();
        for (node, address) in NODES.into_iter().enumerate() {
            let switch = lan.switch_of(address).context("no switch")?;
            uplinks.push(internet.router().plug(&link(node), switch, gateway(node))?);
            lan.hosts()[node].ip(&format!("route add default via {}", gateway(node)))?;
        }
        let settings = SitesSettings {
            sections: prepare(internet.router())?,
            ..settings.clone()
        };
        let sections: Value =
            serde_yaml::from_str(&settings.sections).context("read the sections")?;
        let network = &sections["network"];
        let vip = network["vip"][0]["address"].as_str();
        let vip: Option<Ipv4Addr> = vip.and_then(|vip| vip.split('/').next()?.parse().ok());
        if let Some(vip) = vip {
            for (node, address) in NODES.into_iter().enumerate() {
                lan.hosts()[NODES.len() + node].ip(&format!("route add {vip} via {address}"))?;
            }
        }
        Ok(Self {
            hosts: BareHosts::start_on(lan, settings.for_hosts())?,
            internet,
            uplinks,
            vip,
            waits_for_traffic: !network["waitForTraffic"].is_null()
                || !network["commands"].is_null(),
        })
    }

    /// The router; see [`link`] and [`gateway`].
    pub fn router(&self) -> &Host {
        self.internet.router()
    }

    /// Waits until one node is active and the others could take over; returns the active.
    pub fn wait_healthy(&self) -> Result<usize> {
        self.hosts.wait_healthy(HEALTHY_TIMEOUT)
    }

    /// Causes a fault.
    pub fn inflict(&mut self, fault: Fault, node: usize) -> Result<()> {
        match fault {
            Fault::Kill => self.hosts.kill_asterisk(node),
            Fault::PodKilled => troubles::begin("kill-all-at-once", &self.hosts, node).map(drop),
            Fault::MachineOff => self.hosts.crash(node),
            Fault::SiteCutOff => self.uplinks[node].silence(),
        }
    }

    /// Ends a fault; returns at once.
    pub fn repair(&mut self, fault: Fault, node: usize) -> Result<()> {
        match fault {
            Fault::Kill => Ok(()),
            Fault::PodKilled => self.hosts.crash(node).and_then(|()| self.hosts.boot(node)),
            Fault::MachineOff => self.hosts.boot(node),
            Fault::SiteCutOff => self.uplinks[node].unsilence(),
        }
    }

    /// Places a call, causes a fault of the active, and [judges](super::PhoneCall::judge) the call. The fault is not [repaired](Self::repair).
    pub fn call_through(&mut self, phones: &Phones, fault: Fault) -> Result<Outcome> {
        self.call_through_with(phones, fault, |_, _| Ok(()))
    }

    /// Like `call_through`. Right after the fault it runs `meanwhile`, with the node that was active.
    pub fn call_through_with(
        &mut self,
        phones: &Phones,
        fault: Fault,
        meanwhile: impl FnOnce(&Self, usize) -> Result<()>,
    ) -> Result<Outcome> {
        let from = self.wait_healthy()?;
        let epoch = self.hosts.report(from)?.epoch;
        let (all, mut others) = ([0, 1, 2], vec![0, 1, 2]);
        others.remove(from);
        // A successor that waits for its traffic would take an observer's request for it.
        let asked = if self.waits_for_traffic {
            &all[from..=from]
        } else {
            &all[..]
        };
        let observers = self.observe(asked)?;
        let call = phones.call().context("place the call")?;
        let tracked = ["pbxha_calls 1", "pbxha_call_legs 2"];
        self.hosts.wait_metrics(&tracked, HEALTHY_TIMEOUT)?;
        let fault_at = SystemTime::now();
        self.inflict(fault, from)?;
        meanwhile(self, from)?;
        let call = call.judge(fault_at, LOST_AFTER)?;
        let mut answers = observers.finish()?;
        ensure!(!answers.is_empty(), "the observers got no answer");
        let observers = self.observe(&all)?;
        thread::sleep(LAST_OBSERVATION);
        answers.extend(observers.finish()?);
        // Nobody is promoted when Asterisk is restarted in place.
        let promoted_at = self.hosts.wait_promotion(&others, epoch, Duration::ZERO);
        let late = promoted_at.map_or(0, |promoted_at| {
            let late = answers.iter().filter(|(at, _)| *at > promoted_at);
            late.filter(|(_, node)| *node == from).count()
        });
        let mut actives = self.hosts.actives().into_iter();
        Ok(Outcome {
            call,
            fault_at,
            from,
            to: actives.find(|node| *node != from).unwrap_or(from),
            dual: late.max(interleaved_answers(answers)),
        })
    }

    /// The nodes that answer an OPTIONS from their own subnet. To `waitForTraffic` that is traffic.
    pub fn answering(&self) -> Result<Vec<usize>> {
        let observers = self.observe(&[0, 1, 2])?;
        thread::sleep(LAST_OBSERVATION);
        let answers = observers.finish()?;
        let has_answered = |node: &usize| answers.iter().any(|(_, by)| by == node);
        Ok((0..NODES.len()).filter(has_answered).collect())
    }

    fn observe(&self, nodes: &[usize]) -> Result<Observers> {
        Observers::start(nodes.iter().map(|node| {
            let target = SocketAddrV4::new(self.vip.unwrap_or(NODES[*node]), SIP_PORT);
            (*node, self.hosts.host(NODES.len() + node), target)
        }))
    }
}
