//! Every trouble that can befall a [`Site`], by name: how it begins, how a person heals it, and what it does to the nodes. Nothing is judged here.
//! All stay inside the namespaces of the site. The public modules are the means, for a test that needs its own strength or the exact moment.

use anyhow::{Context, Result};

use crate::site::{Heal, Site};

mod administrators;
mod data;
mod databases;
mod disks;
mod gui;
mod kubernetes;
mod machines;
mod mistakes;
mod networks;
mod ongoing;
mod port_scan;
mod processes;
mod slow_disk;

pub mod deadlock;
pub mod flood;
pub mod freeze;
pub mod frozen_disk;
pub mod impairment;
pub mod slow_path;
pub mod throttle;

pub use ongoing::Ongoing;

/// Begins a trouble at a node. It fails where the trouble cannot happen, as on a machine that is off.
type Begin = for<'a> fn(&'a dyn Site, usize) -> Result<Heal<'a>>;

/// A trouble.
#[derive(Debug)]
pub struct Trouble {
    /// Its name in schedules.
    pub name: &'static str,
    traits: &'static [Trait],
    /// Begins it.
    pub begin: Begin,
}

/// Where a trouble can happen, and what it does by its nature, whatever pbx-ha makes of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trait {
    /// Only on servers.
    OnServers,
    /// Only on Kubernetes.
    OnKubernetes,
    /// Only on servers with a GUI.
    WithGui,
    /// Only in an office with a database.
    WithDatabase,
    /// Only behind a Service.
    WithService,
    /// It can befall a plain Asterisk too.
    OnPlain,
    /// It befalls all nodes at once.
    OnAll,
    /// It befalls all nodes, one after the other.
    InTurn,
    /// It befalls all other nodes, and on Kubernetes this node's way to the API server.
    OnOthers,
    /// It makes sense only on the active.
    OnActive,
    /// It is over as soon as it has begun.
    Instant,
    /// It lasts longer than an Asterisk may be suspended.
    OutlastsLimit,
    /// It lasts as long as a switch takes to reboot, or longer.
    OutlastsReboot,
    /// It lasts longer than an outage may go without an alert.
    OutlastsAlert,
    /// A person makes the last server serve, and is right that the others are off. So no further trouble is drawn beside it.
    Forces,
    /// A person's orderly action.
    Planned,
    /// That person asks for a move of the role, or for a change that needs one.
    MovesRole,
    /// That move waits for the calls that it would cut.
    SparesCalls,
    /// It is too slight to be a reason for a move.
    Slight,
    /// No standby may take over.
    StopsTakeovers,
    /// The node's Asterisk ends, or its guard does, or either runs out of memory.
    EndsAsterisk,
    /// The node's Asterisk lives, and may not answer in time.
    HangsAsterisk,
    /// The node's Asterisk writes no call record.
    StopsRecords,
    /// The leash of the node's Asterisk may not run in time.
    StopsLeash,
    /// The record of the node's votes is gone, or the Lease's content.
    LosesRecord,
    /// The node cannot serve, or may not.
    StopsNode,
    /// The node's vote may not reach the others in time.
    StopsVote,
    /// The API server, and so the Lease's vote, may not be reached in time.
    StopsApi,
    /// Data may not travel between this node and the others.
    StopsCopies,
    /// The node cannot write.
    StopsWrites,
    /// A move of the role does not move the traffic.
    StopsTraffic,
    /// The Service has no endpoint until one is written again.
    EmptiesService,
    /// The owner asks for an outage, which only a cluster with volumes grants.
    Hibernates,
    /// Names are not resolved.
    StopsDns,
    /// The office's database does not answer. Only such an office can have the trouble.
    StopsDatabase,
    /// The store of backups does not answer. Only a cluster that makes them can have the trouble.
    StopsBackups,
    /// Data on the node's disk is gone or hidden.
    LosesDisk,
    /// The node's pod ends, and without a volume its data.
    EndsPod,
    /// The sidecar ends while its Asterisk goes on.
    EndsSidecar,
    /// A program of pbx-ha gets no memory. Rust's library then panics when it starts a thread.
    DeniesMemory,
    /// The rules of nftables are flushed.
    OpensFence,
    /// Recordings get another path.
    MovesFiles,
    /// Data is put back on purpose.
    RestoresData,
    /// Asterisk's files change.
    ChangesFiles,
    /// The trunk is not registered.
    BreaksTrunk,
    /// While it lasts, the cluster is certainly not healthy.
    Visible,
}

impl Trouble {
    const fn new(name: &'static str, traits: &'static [Trait], begin: Begin) -> Self {
        Self {
            name,
            traits,
            begin,
        }
    }

    /// The trouble of this name. The error lists all names.
    pub fn named(name: &str) -> Result<&'static Self> {
        Self::all()
            .find(|trouble| trouble.name == name)
            .with_context(|| {
                let names: Vec<_> = Self::all().map(|trouble| trouble.name).collect();
                format!(
                    "there is no trouble {name:?}: choose from {}",
                    names.join(", ")
                )
            })
    }

    /// All troubles that chaos draws from.
    pub fn all() -> impl Iterator<Item = &'static Self> {
        [
            processes::ALL,
            machines::ALL,
            networks::ALL,
            disks::ALL,
            data::ALL,
            databases::ALL,
            gui::ALL,
            kubernetes::ALL,
            administrators::ALL,
            mistakes::ALL,
        ]
        .into_iter()
        .flatten()
    }

    /// Whether it has this trait.
    pub fn is(&self, wanted: Trait) -> bool {
        self.traits.contains(&wanted)
    }
}

/// Begins the trouble of this name at a node. Beside [`Trouble::all`] it knows the variants that only tests and benchmarks use.
///
/// A trouble first looks for its processes or its pod, so a time that is measured from before this call includes that search.
pub fn begin<'a>(name: &str, site: &'a dyn Site, node: usize) -> Result<Heal<'a>> {
    let variants = [
        processes::VARIANTS,
        networks::VARIANTS,
        kubernetes::VARIANTS,
    ];
    let variant = variants.into_iter().flatten().find(|one| one.name == name);
    (variant.map_or_else(|| Trouble::named(name), Ok)?.begin)(site, node)
}

/// Heals by dropping what holds the trouble in place, which may be nothing.
pub(crate) fn by_dropping<'a>(held: impl Send + 'a) -> Heal<'a> {
    let mut held = Some(held);
    Box::new(move || {
        held.take();
        Ok(())
    })
}

/// Begins and heals by a shell script on a server.
fn by_scripts<'a>(site: &'a dyn Site, node: usize, begin: &str, heal: &str) -> Result<Heal<'a>> {
    let (server, heal) = (
        &crate::site::only::<crate::site::Servers>(site)?.all[node],
        heal.to_owned(),
    );
    server.run(begin)?;
    Ok(Box::new(move || server.run(&heal).map(drop)))
}

/// Begins a trouble on each node that can have it. They are healed in turn, from the node `first` on.
fn on_all(site: &dyn Site, first: usize, begin: Begin) -> Result<Heal<'_>> {
    together((0..site.nodes()).map(|node| begin(site, (first + node) % site.nodes())))
}

/// The same on all nodes but `spared`.
fn on_others(site: &dyn Site, spared: usize, begin: Begin) -> Result<Heal<'_>> {
    let others = (0..site.nodes()).filter(|node| *node != spared);
    together(others.map(|node| begin(site, node)))
}

/// One trouble of all that could begin.
fn together<'a>(troubles: impl IntoIterator<Item = Result<Heal<'a>>>) -> Result<Heal<'a>> {
    let mut heals: Vec<_> = troubles.into_iter().flatten().collect();
    anyhow::ensure!(!heals.is_empty(), "no node can have that trouble now");
    Ok(Box::new(move || {
        heals.iter_mut().try_for_each(|heal| heal())
    }))
}
