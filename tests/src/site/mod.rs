//! An installation that [troubles](crate::troubles) can befall: a cluster of [`Servers`], a plain Asterisk on one, or [`Pods`] on the local Kubernetes.
//! The tests' bare hosts and [`TestCluster`] are sites too, without the office. A site's nodes are numbered as their seats are.

use std::any::Any;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};
use pbx_crds::ShortDuration;
use pbx_crds::cluster::FailoverSpec;

use crate::clock::Moment;
use crate::cluster::Process;
use crate::ctl::Ran;
use crate::netns::{Host, command_in};
use crate::office::data::{Inventory, Write};
use crate::office::setup::OfficeNetwork;
use crate::progress::output_of;
use crate::test_cluster::TestCluster;

mod bare_hosts;
mod pods;
mod servers;
mod test_cluster;

pub(crate) use pods::kubectl;
pub use pods::{Network, Pods};
pub use servers::{Servers, Setup};
pub use test_cluster::seat;

/// Asterisk's spool.
pub const SPOOL: &str = "/var/spool/asterisk";
/// Short enough for [`crate::split_brain`], and light enough to run for hours.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);
const PROBE_LIMIT: Duration = Duration::from_mins(15);

/// Ends a trouble. It is repeated until it succeeds, since another trouble may be in its way.
pub type Heal<'a> = Box<dyn FnMut() -> Result<()> + Send + 'a>;
/// Ends a probe, and returns which node answered when.
pub type Answers = Box<dyn FnOnce() -> Result<Vec<(Moment, String)>>>;

/// What the owner of a cluster has chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// `calls.recover`.
    pub recovers_calls: bool,
    /// `failover.suspendLimit`, if it is set.
    pub suspend_limit: Option<ShortDuration>,
    /// `failover.maxDeadtime`. By default it pins the deadtime, or the first pause would keep most later troubles from moving the role.
    pub max_deadtime: ShortDuration,
    /// A backup goes to an S3 server three times a minute.
    pub makes_backups: bool,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            recovers_calls: true,
            suspend_limit: None,
            max_deadtime: FailoverSpec::default().deadtime,
            makes_backups: false,
        }
    }
}

/// The machines and processes of an installation.
pub trait Site: Any + Sync {
    /// A node's name in the status.
    fn name(&self, node: usize) -> String;
    /// How many nodes there are.
    fn nodes(&self) -> usize;
    /// The machine of a node.
    fn machine(&self, node: usize) -> Result<Host>;
    /// The network namespace of a node's programs.
    fn namespace(&self, node: usize) -> Result<PathBuf>;
    /// A node's processes, and perhaps others of its machine.
    fn processes(&self, node: usize) -> Result<Vec<Process>>;
    /// Cuts the power of a node's machine.
    fn power_off(&self, node: usize) -> Result<Heal<'_>>;
    /// Runs `pbxctl WORDS` on a node, or `kubectl pbx WORDS`.
    fn ctl(&self, node: usize, words: &str) -> Result<Ran>;
    /// Changes one of Asterisk's files, as the installation's owner would.
    fn write_file(&self, name: &str, text: &str) -> Result<()>;
    /// One of the files that [`Self::write_file`] changes.
    fn read_file(&self, name: &str) -> Result<String>;
}

/// An installation that serves [the office](crate::office).
pub trait OfficeSite: Site {
    /// How many of the nodes, from the first on, have an Asterisk.
    fn asterisks(&self) -> usize;
    /// The hosts around it.
    fn network(&self) -> &OfficeNetwork;
    /// The address that phones use.
    fn address(&self) -> Ipv4Addr;
    /// Master.csv, as the owner would get it from this node.
    fn call_records(&self, node: usize) -> Result<String>;
    /// Starts sending OPTIONS.
    fn probe(&self) -> Result<Answers>;
    /// Keeps the programs' logs in this folder.
    fn save_logs(&self, folder: &Path) -> Result<()>;
    /// What its Prometheus scrapes now, with the labels that the manual gives each.
    fn scrape_targets(&self) -> Result<Vec<(SocketAddrV4, serde_json::Value)>>;
    /// The rules that are shipped for it.
    fn alert_rules(&self) -> Result<String>;

    /// The URIs of the contacts that are in a database, one to a line.
    fn contacts_in_table(&self) -> Result<String> {
        Ok(String::new())
    }

    /// The extensions that a node has in both the GUI's database and its files.
    fn extensions(&self, _node: usize) -> Result<Vec<String>> {
        Ok(Vec::new())
    }

    /// What people have asked the GUI to save since the last call.
    fn take_gui_writes(&self) -> Vec<Write> {
        Vec::new()
    }

    /// The office's data on a node.
    fn inventory(&self, node: usize) -> Result<Inventory> {
        let spool = path_of(&Program::Asterisk.one(self, node)?, SPOOL);
        Ok(Inventory::read(
            &spool,
            &console(self, node, "database show")?,
            &self.contacts_in_table()?,
            &self.call_records(node)?,
            &self.extensions(node)?,
        ))
    }
}

/// The programs of a node.
#[derive(Clone, Copy, Debug)]
pub enum Program {
    /// Asterisk, and no console that is attached to it.
    Asterisk,
    /// The sidecar.
    Sidecar,
    /// Asterisk's guard with its leash.
    Guard,
    /// These, and the sidecar's guard.
    All,
}

impl Program {
    /// Its processes on a node; at least one.
    pub fn on(self, site: &(impl Site + ?Sized), node: usize) -> Result<Vec<Process>> {
        let mut found = site.processes(node)?;
        found.retain(|process| {
            let has = |word: &str| process.arguments.iter().any(|argument| argument == word);
            match (self, process.program()) {
                (Self::Asterisk | Self::All, "asterisk") => has("-f"),
                (Self::Sidecar | Self::All, "pbx-sidecar") => has("run"),
                (Self::Guard, "pbx-guard") => !has("sidecar"),
                (Self::All, "pbx-guard") => true,
                _ => false,
            }
        });
        anyhow::ensure!(
            !found.is_empty(),
            "{self:?} does not run on {}",
            site.name(node)
        );
        Ok(found)
    }

    /// The first of them.
    pub fn one(self, site: &(impl Site + ?Sized), node: usize) -> Result<Process> {
        Ok(self.on(site, node)?.swap_remove(0))
    }
}

/// The site as what it is, for a trouble that only this kind can have.
pub fn only<T: Site>(site: &dyn Site) -> Result<&T> {
    (site as &dyn Any)
        .downcast_ref()
        .context("this kind of installation cannot have that trouble")
}

/// The PBX of either kind of site on Kubernetes.
pub fn on_kubernetes(site: &dyn Site) -> Result<&TestCluster> {
    only::<Pods>(site)
        .map(|pods| &pods.pbx)
        .or_else(|_| only(site))
}

/// Runs a command of the console of a node's Asterisk.
pub fn console(site: &(impl Site + ?Sized), node: usize, command: &str) -> Result<String> {
    let pid = Program::Asterisk.one(site, node)?.pid.to_string();
    let enter = [
        "--signal=KILL",
        "10",
        "nsenter",
        "--mount",
        "--net",
        "--root",
        "--target",
        &pid,
    ];
    output_of(
        Command::new("timeout")
            .args(enter)
            .args(["/usr/sbin/asterisk", "-rx", command]),
    )
}

/// Where this machine sees an absolute path of a process.
pub fn path_of(process: &Process, path: &str) -> PathBuf {
    format!("/proc/{}/root{path}", process.pid).into()
}

/// The records of all nodes, from the sidecar of one.
fn collected_call_records(site: &impl Site, node: usize, token_file: &str) -> Result<String> {
    let token = std::fs::read_to_string(path_of(&Program::Sidecar.one(site, node)?, token_file))
        .context("read the token")?;
    let mut curl = command_in(&site.namespace(node)?, "curl");
    curl.args([
        "--silent",
        "--show-error",
        "--noproxy",
        "*",
        "--max-time",
        "10",
        "--oauth2-bearer",
        token.trim(),
    ]);
    output_of(curl.arg("http://127.0.0.1:8081/v1/call-records/cdr-csv/Master.csv"))
}
