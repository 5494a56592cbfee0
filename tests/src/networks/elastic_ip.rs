//! The first example of docs/networks/clouds.md on three servers behind the [`Cloud`]: no floating address, and commands that move the public one.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::cloud::{API, Cloud, TAKE};
use super::moto::Moto;
use super::{Fault, Outcome, PUBLIC_SIP, Phones, Sites, SitesSettings};
use crate::packages;

const PAGE_ALLOCATION: &str = "eipalloc-0123456789abcdef0";

/// What the commands are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cli {
    /// The recipe's, with the real AWS CLI and moto.
    Aws,
    /// curl, which starts faster and needs no moto.
    Curl,
}

/// The nodes in their cloud, and two registered phones.
#[derive(Debug)]
pub struct ElasticIp {
    /// The phones.
    pub phones: Phones,
    /// The NAT and its API.
    pub cloud: Cloud,
    /// The nodes.
    pub sites: Sites,
    _home: TempDir,
}

/// A call through a move of the address.
#[derive(Clone, Debug)]
pub struct Move {
    /// What became of the call.
    pub outcome: Outcome,
    /// From the address's arrival at the new active until both phones had sound.
    pub after_arrival: Duration,
}

impl ElasticIp {
    /// `name` (at most 7 bytes) must be unique to the test. Unlike the recipe, a dead Asterisk moves the role.
    pub fn start(name: &str, cli: Cli) -> Result<Self> {
        let settings = SitesSettings::of_recipe(name, "clouds.md", "## AWS")?;
        let recipe: Value = serde_yaml::from_str(&settings.sections)?;
        let home = TempDir::new().context("create a folder")?;
        let mut cloud = None;
        let sites = Sites::start_after(&settings, |router| {
            let network = &recipe["network"];
            let (commands, node_values, moto) = match cli {
                Cli::Aws => {
                    packages::ensure(&[packages::AWS_CLI])?;
                    let moto = Moto::start(name, router)?;
                    let commands = aws_commands(&network["commands"], &moto.allocation, &home)?;
                    (commands, node_values(&moto.interfaces), Some(moto))
                }
                Cli::Curl => (curl_commands(), json!([]), None),
            };
            cloud = Some(Cloud::start(router, moto)?);
            let network = json!({"fence": network["fence"], "commands": commands});
            let sections = json!({"network": network, "nodeValues": node_values});
            Ok(serde_yaml::to_string(&sections)?)
        })?;
        sites.wait_healthy()?;
        Ok(Self {
            phones: Phones::register(&sites.internet, PUBLIC_SIP)?,
            cloud: cloud.context("no cloud")?,
            sites,
            _home: home,
        })
    }

    /// A call through a fault of the active, which is repaired afterwards. The NAT follows the API after `delay`.
    pub fn call_through(&mut self, fault: Fault, delay: Duration) -> Result<Move> {
        self.cloud.set_delay(delay);
        let outcome = self.sites.call_through(&self.phones, fault)?;
        self.cloud.set_delay(Duration::ZERO);
        self.sites.repair(fault, outcome.from)?;
        self.moved(outcome)
    }

    /// A call through `kill -9` of Asterisk, in which the successor's sidecar is killed too while the address is on its way.
    pub fn call_through_restart_of_sidecar(&mut self) -> Result<Move> {
        self.cloud.set_delay(Duration::from_secs(12));
        let outcome = self
            .sites
            .call_through_with(&self.phones, Fault::Kill, |sites, from| {
                let successor = || sites.hosts.actives().into_iter().find(|node| *node != from);
                let has_read_back = || {
                    let metrics = successor()
                        .map(|node| sites.hosts.metrics(node))
                        .transpose()?;
                    Ok(metrics.is_some_and(|text| {
                        text.contains("pbxha_address_commands_total{reason=\"Here\"}")
                    }))
                };
                crate::cluster::wait_until(
                    "the take to be read back",
                    Duration::from_secs(10),
                    has_read_back,
                )?;
                let sidecar = sites.hosts.sidecar(successor().context("no successor")?)?;
                sidecar.signal(rustix::process::Signal::KILL)
            })?;
        self.moved(outcome)
    }

    /// Fails unless the address has followed the role.
    pub(super) fn moved(&self, outcome: Outcome) -> Result<Move> {
        let (holder, arrived_at) = self.cloud.holder().context("no node has the address")?;
        ensure!(
            holder == outcome.to,
            "node {holder} has the address: {outcome:?}"
        );
        let after_arrival = outcome.call.resumed_at.duration_since(arrived_at);
        Ok(Move {
            after_arrival: after_arrival.context("the longest pause ended before the move")?,
            outcome,
        })
    }
}

/// The recipe's commands and variables, with nothing of this machine's environment: made-up credentials, our endpoint, and no metadata lookup.
fn aws_commands(recipe: &Value, allocation: &str, home: &TempDir) -> Result<Value> {
    let mut prefix = [
        "env",
        "-i",
        "PATH=/usr/bin",
        "AWS_ACCESS_KEY_ID=testing",
        "AWS_SECRET_ACCESS_KEY=testing",
        "AWS_EC2_METADATA_DISABLED=true",
    ]
    .map(String::from)
    .to_vec();
    prefix.push(format!("HOME={}", home.path().display()));
    let variables = recipe["container"]["env"].as_array().into_iter().flatten();
    for variable in variables {
        let text = |field: &str| variable[field].as_str().context("no text");
        prefix.push(format!("{}={}", text("name")?, text("value")?));
    }
    let command = |name: &str| -> Result<Vec<String>> {
        let words = recipe[name]
            .to_string()
            .replace(PAGE_ALLOCATION, allocation);
        let endpoint = vec![format!("--endpoint-url=http://{API}")];
        Ok([prefix.clone(), serde_json::from_str(&words)?, endpoint].concat())
    };
    Ok(json!({"check": command("check")?, "expect": recipe["expect"], "take": command("take")?}))
}

fn node_values(interfaces: &[String]) -> Value {
    let entry = |(node, id)| json!({"machine": format!("pbx-{node}"), "values": {"INTERFACE": id}});
    interfaces.iter().enumerate().map(entry).collect()
}

fn curl_commands() -> Value {
    let url = format!("http://{API}/");
    let curl = |form: &str| json!(["curl", "-qfsS", "--noproxy", "*", "--data", form, url]);
    json!({
        "check": curl("Action=DescribeAddresses"),
        "expect": "$(PBXHA_ADDRESS)",
        "take": curl(&format!("{TAKE}&Address=$(PBXHA_ADDRESS)")),
    })
}
