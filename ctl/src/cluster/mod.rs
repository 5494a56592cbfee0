//! The cluster that a verb is about: a [`resource`] on Kubernetes, which is reached by the [`api`] and a [`port_forward`] to each pod, or that of
//! this [`server`]. [`operator`] says whether the resource's status is current.

pub mod api;
pub mod login;
pub mod operator;
mod port_forward;
pub mod resource;
pub mod server;
pub mod sources;
pub mod supervisor;

use anyhow::{Context, Result, bail, ensure};
use pbx_crds::report::ReportedRole;
use pbx_crds::timing::DeadtimeStatus;

use self::resource::Resource;
use self::server::Server;
use crate::options::{Options, Program};
use crate::parallel::{at_once, both};
use crate::sidecar::{Sidecar, Status};
use crate::terminal;

/// For a user who may not get at the cluster's token.
pub fn read_token_of_environment() -> Option<String> {
    std::env::var("PBXHA_READ_TOKEN").ok()
}

/// A cluster, and the way to its nodes.
pub enum Cluster {
    Kubernetes(Box<Resource>),
    Servers(Box<Server>),
}

impl Cluster {
    /// The clusters that the flags choose: at least one.
    pub fn all(options: &Options) -> Result<Vec<Self>> {
        if options.is_kubernetes() {
            let resources = Resource::list(options)?.into_iter();
            return Ok(resources
                .map(|resource| Self::Kubernetes(resource.into()))
                .collect());
        }
        Ok(vec![Self::Servers(Server::read(options)?.into())])
    }

    /// The one cluster that the flags choose, or the one that has `node`.
    pub fn one(options: &Options, node: Option<&str>) -> Result<Self> {
        let mut clusters = Self::all(options)?;
        if let Some(node) = node {
            let known: Vec<String> = clusters.iter().flat_map(Self::nodes).collect();
            clusters.retain(|cluster| cluster.nodes().iter().any(|name| name == node));
            ensure!(
                !clusters.is_empty(),
                "there is no node {node}: choose one of {}",
                known.join(", ")
            );
        }
        if clusters.len() > 1 {
            let names: Vec<String> = clusters.iter().map(Self::full_name).collect();
            bail!(
                "there are several clusters: choose one of {} with --pbx NAME and -n NAMESPACE",
                names.join(", ")
            );
        }
        Ok(clusters.remove(0))
    }

    pub fn name(&self) -> &str {
        match self {
            Self::Kubernetes(resource) => &resource.name,
            Self::Servers(server) => &server.config.cluster,
        }
    }

    /// With the namespace, if there is one.
    pub fn full_name(&self) -> String {
        match self {
            Self::Kubernetes(resource) => format!("{}/{}", resource.namespace, resource.name),
            Self::Servers(_) => self.name().to_owned(),
        }
    }

    /// Reads again what may have changed since the cluster was found.
    pub fn refresh(&mut self) -> Result<()> {
        match self {
            Self::Kubernetes(resource) => resource.refresh(),
            Self::Servers(_) => Ok(()),
        }
    }

    /// The names of all nodes, in the order of their seats.
    pub fn nodes(&self) -> Vec<String> {
        match self {
            Self::Kubernetes(resource) => resource.nodes(),
            Self::Servers(server) => server
                .config
                .nodes
                .iter()
                .map(|node| node.name.clone())
                .collect(),
        }
    }

    /// The token of actions.
    pub fn token(&self) -> Result<String> {
        match self {
            Self::Kubernetes(resource) => resource.token(),
            Self::Servers(server) => server.token(),
        }
    }

    /// The sidecar of `node`, for reading: with a token that cannot act if the user has one, and the path is fit for it.
    pub fn sidecar(&self, node: &str) -> Result<Sidecar> {
        match self {
            Self::Kubernetes(resource) => {
                let (sidecar, token) = both(|| resource.sidecar(node), || resource.reading_token());
                Ok(sidecar?.with_token(token?))
            }
            Self::Servers(server) => server.sidecar(node),
        }
    }

    /// The sidecar of `node`, with the token, on a path that is encrypted or stays on one machine.
    pub fn authorized(&self, node: &str) -> Result<Sidecar> {
        match self {
            Self::Kubernetes(resource) => {
                let (sidecar, token) = both(|| resource.sidecar(node), || resource.token());
                Ok(sidecar?.with_token(Some(token?)))
            }
            Self::Servers(server) => Ok(server
                .local_route(node)?
                .with_token_after_proof(server.token()?)),
        }
    }

    /// Runs `ask` with the name of each node, all at once.
    pub fn on_each_node<T: Send>(&self, ask: impl Fn(&str) -> T + Sync) -> Vec<(String, T)> {
        let nodes = self.nodes();
        terminal::with_progress("asking the nodes", || {
            at_once(&nodes, |node| (node.clone(), ask(node)))
        })
    }

    /// What each node says of itself, or why it cannot be asked.
    pub fn statuses(&self) -> Vec<(String, Result<Status>)> {
        self.on_each_node(|node| self.sidecar(node)?.status())
    }

    /// The node of `--node`, or else the active.
    pub fn named_or_active(&self, node: Option<&str>) -> Result<String> {
        node.map_or_else(|| Ok(self.active()?.report.node), |it| Ok(it.to_owned()))
    }

    /// The status of the node that serves. The sidecars are asked, since the resource's status is only as new as the operator's last write.
    pub fn active(&self) -> Result<Status> {
        let mut statuses = self.statuses();
        if let Some(active) = active_of(&statuses) {
            return Ok(active.clone());
        }
        let named = statuses
            .iter()
            .find_map(|(_, status)| status.as_ref().ok()?.report.active.clone());
        let is_any_reached = statuses.iter().any(|(_, status)| status.is_ok());
        statuses.retain(|(node, _)| !is_any_reached || named.as_ref() == Some(node));
        if let Some((node, Err(error))) = statuses.into_iter().next() {
            return Err(error).context(format!("cannot ask {node}"));
        }
        bail!(
            "no node is active: see {} status",
            Program::running().name()
        )
    }
}

/// The node that says that it serves; of two, the one with the newer epoch.
pub fn active_of(statuses: &[(String, Result<Status>)]) -> Option<&Status> {
    let reached = statuses
        .iter()
        .filter_map(|(_, status)| status.as_ref().ok());
    let actives = reached.filter(|status| status.report.role == ReportedRole::Active);
    actives.max_by_key(|status| status.report.epoch)
}

/// The active's deadtime, or else that of another node.
pub fn deadtime_of(statuses: &[(String, Result<Status>)]) -> Option<&DeadtimeStatus> {
    let reached = statuses.iter().flat_map(|(_, status)| status);
    let mut all = active_of(statuses).into_iter().chain(reached);
    all.find_map(|status| status.report.deadtime.as_ref())
}
