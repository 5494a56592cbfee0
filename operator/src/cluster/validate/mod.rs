//! Step 2: the raw spec becomes a [`ValidatedCluster`]; nothing after it reads the raw spec. Pure.
//!
//! The API server has checked the schema and its rules already; this catches what they cannot say, and clusters
//! that were stored under older rules.

use std::net::{IpAddr, Ipv4Addr};

use jiff::tz::TimeZone;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::{Resource, ResourceExt};
use pbx_crds::Reason;
use pbx_crds::address_commands::CommandsContainerSpec;
use pbx_crds::calls::CallsSpec;
use pbx_crds::cluster::{AsteriskSpec, FailoverSpec, NetworkSpec, PbxClusterSpec, ServiceSpec};
use pbx_crds::doors::DoorsSpec;
use pbx_crds::network::{NetworkMode, sidecar_network};
use pbx_crds::network_policy::NetworkPolicySpec;
use pbx_crds::node_values::{self, NodeValuesSpec};
use pbx_crds::sidecar_config::NetworkConfig;
use pbx_crds::storage::StorageSpec;
use pbx_crds::time_zone::{self, UnknownZone};
use pbx_crds::{PbxCluster, names, timing};

use super::config_maps::{ConfigFound, Missing};
use super::dereference::Dereferenced;
use crate::facts::hibernation;
use crate::observe::data::removal::Protection;
use crate::settings::Settings;

mod address_commands;
mod backups;
mod service;
mod storage;
mod volume_mounts;

pub use backups::{BackupMounts, BackupsError};
pub use service::KeepServiceError;
pub use volume_mounts::VolumeMountError;

/// The label of a Kubernetes node that names its zone.
pub const ZONE_LABEL: &str = "topology.kubernetes.io/zone";

/// A cluster that can be built.
#[derive(Clone, Debug, PartialEq)]
pub struct ValidatedCluster {
    pub name: String,
    pub namespace: String,
    pub uid: String,
    /// Makes the garbage collector remove the objects with the cluster.
    pub owner: OwnerReference,
    /// Number of nodes.
    pub nodes: u8,
    /// An eviction could remove the only copy of the data.
    pub blocks_evictions: bool,
    /// No pod is to run.
    pub is_hibernated: bool,
    /// As the owner wrote it. What `image` and `storage` come to is in the fields below.
    pub asterisk: AsteriskSpec,
    /// The PBX image.
    pub asterisk_image: String,
    /// The image of sidecar and guard.
    pub sidecar_image: String,
    pub sidecar_pull_policy: String,
    /// Those that the images of this installation have; empty if that is not known.
    pub architectures: Vec<String>,
    pub time_zone: TimeZone,
    /// The spec names the zone. Otherwise Asterisk keeps that of its image.
    pub time_zone_name: Option<String>,
    /// Whether the pods can be made, and the hash of the configuration.
    pub config: Config,
    pub network_policy: Option<NetworkPolicySpec>,
    /// Where the operator runs, which the policy lets in.
    pub operator_namespace: String,
    /// A volume claim for each node.
    pub storage: Option<StorageSpec>,
    /// Whether there is a Service: in Pod mode, or by `keepService`.
    pub has_service: bool,
    pub service: ServiceSpec,
    /// The floating address that the Service's load balancer is to announce.
    pub announced_address: Option<Ipv4Addr>,
    /// Floating addresses, in Host mode.
    pub vip_config: Option<NetworkConfig>,
    pub node_values: Vec<NodeValuesSpec>,
    /// The container of `network.commands`.
    pub commands_container: Option<CommandsContainerSpec>,
    /// Timings.
    pub failover: FailoverSpec,
    /// The handling of calls whose Asterisk has died.
    pub calls: CallsSpec,
    /// Interfaces for clients.
    pub doors: DoorsSpec,
    pub backups: BackupMounts,
}

/// The user's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Config {
    /// Present, so pods can be created. The hash is empty when all of it is in Secrets.
    Present {
        /// Hash of the ConfigMaps' entries.
        hash: String,
    },
    /// A ConfigMap or an entry is missing: pods are neither created nor changed.
    Missing(Missing),
}

/// The faults of a spec, each with its remedy.
#[derive(Debug, thiserror::Error)]
pub enum ValidateError {
    /// The API server gave no UID or namespace.
    #[error("the cluster has no {0}: it was not read from an API server")]
    NotStored(&'static str),
    #[error(
        "the name \"{0}\" has more than 40 characters or a dot: make a cluster with a shorter, plain name"
    )]
    Name(String),
    #[error(
        "the name \"{0}\" begins with a digit, which Kubernetes refuses for the Service of the same name: make a cluster whose name begins with a letter"
    )]
    NameStartsWithDigit(String),
    #[error("spec.nodes is {0}: choose 2 to 5")]
    Nodes(u8),
    #[error("spec.asterisk.config names nothing: set configMap, or list secrets or sources")]
    NoConfig,
    #[error("spec.failover.{field}: {message}")]
    Timing {
        /// The field.
        field: &'static str,
        /// The fault.
        message: String,
    },
    /// Two ports conflict.
    #[error(
        "spec.network.service.ports: {0}: give each port its own name, and each protocol its own port"
    )]
    Ports(String),
    #[error("spec.network.keepService: {0}")]
    KeepService(KeepServiceError),
    #[error(transparent)]
    PodParts(#[from] VolumeMountError),
    #[error(
        "spec.asterisk.zones and an entry of topologySpreadConstraints both spread the pods by {ZONE_LABEL}: remove one of them"
    )]
    Zones,
    #[error("spec.asterisk.{0} has the name \"{1}\", which network.commands needs: choose another")]
    NameOfCommands(&'static str, String),
    #[error(
        "spec.asterisk.volumes has the name {}, which each node's own volume has: choose another, such as office-data",
        pbx_crds::storage::VOLUME
    )]
    NameOfStorage,
    #[error("spec.backups.{0}")]
    Backups(BackupsError),
    #[error("spec.network.vip: {0}")]
    Vip(String),
    #[error("spec.{0}")]
    NodeValues(String),
    #[error("spec.{0}")]
    TimeZone(UnknownZone),
    #[error(
        "spec.timeZone and an entry of spec.asterisk.volumeMounts both set /etc/localtime: remove the mount"
    )]
    TwoTimeZones,
    #[error(
        "spec.failover.preferredNode is \"{given}\", which is no node of this cluster: choose one of {known}"
    )]
    PreferredNode {
        /// The value in the spec.
        given: String,
        /// The cluster's node names.
        known: String,
    },
}

impl ValidateError {
    /// A stable reason: one for all, since the message says what to change.
    pub fn reason(&self) -> Reason {
        match self {
            Self::NotStored(_)
            | Self::Name(_)
            | Self::NameStartsWithDigit(_)
            | Self::Nodes(_)
            | Self::NoConfig
            | Self::Timing { .. }
            | Self::Ports(_)
            | Self::KeepService(_)
            | Self::PodParts(_)
            | Self::Zones
            | Self::NameOfCommands(..)
            | Self::Backups(_)
            | Self::Vip(_)
            | Self::NodeValues(_)
            | Self::TimeZone(_)
            | Self::TwoTimeZones
            | Self::NameOfStorage
            | Self::PreferredNode { .. } => Reason::InvalidSpec,
        }
    }
}

/// Checks the spec and fills in the defaults of this installation.
pub fn validate(
    dereferenced: &Dereferenced<'_>,
    settings: &Settings,
) -> Result<ValidatedCluster, ValidateError> {
    let cluster = dereferenced.cluster;
    let spec = &cluster.spec;
    let name = cluster.name_any();
    check_name(&name, spec.network.has_service())?;
    check_nodes(spec.nodes)?;
    check_config(cluster)?;
    check_timing(spec)?;
    check_ports(&spec.network.service)?;
    volume_mounts::check(&spec.asterisk)?;
    let commands_container = address_commands::container(spec)?;
    check_zones(&spec.asterisk)?;
    if spec.time_zone.is_some()
        && spec
            .asterisk
            .volume_mounts
            .iter()
            .any(|it| it.mount_path == "/etc/localtime")
    {
        return Err(ValidateError::TwoTimeZones);
    }
    check_node_values(&spec.node_values)?;
    check_preferred(&name, spec.nodes, &spec.failover)?;
    let vip_config = vip_config(&spec.network)?;
    let (service, announced_address) =
        service::resolve(&spec.network).map_err(ValidateError::KeepService)?;
    let backups = backups::mounts(&name, spec).map_err(ValidateError::Backups)?;
    let storage = storage::resolve(&spec.asterisk, dereferenced.runs_without_volumes)?;
    let protection = Protection::of(cluster);
    Ok(ValidatedCluster {
        owner: cluster
            .controller_owner_ref(&())
            .ok_or(ValidateError::NotStored("UID"))?,
        namespace: cluster
            .namespace()
            .ok_or(ValidateError::NotStored("namespace"))?,
        uid: cluster.uid().ok_or(ValidateError::NotStored("UID"))?,
        name,
        nodes: protection.nodes,
        blocks_evictions: protection.blocks_evictions,
        is_hibernated: hibernation::is_hibernated(cluster, &dereferenced.last_users),
        asterisk: spec.asterisk.clone(),
        asterisk_image: (spec.asterisk.image.clone())
            .unwrap_or_else(|| settings.asterisk_image.clone()),
        sidecar_image: settings.sidecar_image.clone(),
        sidecar_pull_policy: settings.sidecar_pull_policy.clone(),
        architectures: settings
            .architectures
            .iter()
            .filter(|it| !it.is_empty())
            .cloned()
            .collect(),
        time_zone: time_zone::named(spec.time_zone.as_deref()).map_err(ValidateError::TimeZone)?,
        time_zone_name: spec.time_zone.clone(),
        config: match &dereferenced.config {
            ConfigFound::Missing(missing) => Config::Missing(missing.clone()),
            ConfigFound::NotSpecified => Config::Present {
                hash: String::new(),
            },
            ConfigFound::Hash(hash) => Config::Present { hash: hash.clone() },
        },
        network_policy: spec.network.policy.clone(),
        operator_namespace: settings.lease_namespace.clone(),
        storage,
        has_service: spec.network.has_service(),
        service,
        announced_address,
        vip_config,
        node_values: spec.node_values.clone(),
        commands_container,
        failover: spec.failover.clone(),
        calls: spec.calls(),
        doors: spec.doors.clone(),
        backups,
    })
}

fn check_name(name: &str, has_service: bool) -> Result<(), ValidateError> {
    if name.len() > 40 || name.contains('.') {
        return Err(ValidateError::Name(name.into()));
    }
    if has_service && name.starts_with(|first: char| first.is_ascii_digit()) {
        return Err(ValidateError::NameStartsWithDigit(name.into()));
    }
    Ok(())
}

fn check_nodes(nodes: u8) -> Result<(), ValidateError> {
    if (2..=names::MAX_NODES).contains(&nodes) {
        return Ok(());
    }
    Err(ValidateError::Nodes(nodes))
}

fn check_config(cluster: &PbxCluster) -> Result<(), ValidateError> {
    if cluster.spec.asterisk.config.is_empty() {
        return Err(ValidateError::NoConfig);
    }
    Ok(())
}

fn check_timing(spec: &PbxClusterSpec) -> Result<(), ValidateError> {
    let is_fenced = spec.network.mode == NetworkMode::Host;
    match timing::problems(&spec.failover, is_fenced)
        .into_iter()
        .next()
    {
        None => Ok(()),
        Some(problem) => Err(ValidateError::Timing {
            field: problem.field,
            message: problem.message,
        }),
    }
}

fn check_ports(service: &ServiceSpec) -> Result<(), ValidateError> {
    for (index, port) in service.ports.iter().enumerate() {
        for other in &service.ports[..index] {
            if port.name == other.name {
                return Err(ValidateError::Ports(format!("two are named {}", port.name)));
            }
            if (port.port, port.protocol) == (other.port, other.protocol) {
                let protocol = port.protocol.as_str();
                return Err(ValidateError::Ports(format!(
                    "two are {protocol} {}",
                    port.port
                )));
            }
            if port.node_port.is_some()
                && (port.node_port, port.protocol) == (other.node_port, other.protocol)
            {
                return Err(ValidateError::Ports(format!(
                    "{} and {} have the same nodePort",
                    other.name, port.name
                )));
            }
        }
    }
    Ok(())
}

fn check_node_values(entries: &[NodeValuesSpec]) -> Result<(), ValidateError> {
    let first = node_values::problems(entries).into_iter().next();
    first.map_or(Ok(()), |problem| Err(ValidateError::NodeValues(problem)))
}

fn check_zones(asterisk: &AsteriskSpec) -> Result<(), ValidateError> {
    let mut constraints = asterisk.topology_spread_constraints.iter();
    if asterisk.zones.is_some() && constraints.any(|one| one.topology_key == ZONE_LABEL) {
        return Err(ValidateError::Zones);
    }
    Ok(())
}

fn vip_config(network: &NetworkSpec) -> Result<Option<NetworkConfig>, ValidateError> {
    if network.mode == NetworkMode::Pod {
        return Ok(None);
    }
    let fence = network.fence.clone().unwrap_or_default();
    if network.vip.is_empty() && fence.ports.is_empty() {
        return Err(ValidateError::Vip(
            "mode Host has no floating address: add one with an interface, or fence.ports for SIP and RTP".into(),
        ));
    }
    for vip in &network.vip {
        check_address(&vip.address)?;
    }
    Ok(Some(NetworkConfig {
        wait_for_traffic: network.wait_for_traffic,
        health_check: network.health_check,
        route: network.route,
        commands: network.commands.as_ref().map(address_commands::config),
        ..sidecar_network(&network.vip, &fence)
    }))
}

fn check_address(text: &str) -> Result<(), ValidateError> {
    let parts = text.split_once('/');
    let is_valid = parts.is_some_and(|(ip, prefix)| {
        let max_prefix = match ip.parse::<IpAddr>() {
            Ok(IpAddr::V4(_)) => 32,
            Ok(IpAddr::V6(_)) => 128,
            Err(_) => 0,
        };
        prefix
            .parse::<u8>()
            .is_ok_and(|prefix| (1..=max_prefix).contains(&prefix))
    });
    if is_valid {
        return Ok(());
    }
    Err(ValidateError::Vip(format!(
        "{text} is no address with the length of its network's prefix: write it as 192.0.2.50/24 or 2001:db8::50/64"
    )))
}

fn check_preferred(name: &str, nodes: u8, failover: &FailoverSpec) -> Result<(), ValidateError> {
    let Some(given) = &failover.preferred_node else {
        return Ok(());
    };
    let known: Vec<String> = (0..nodes).map(|seat| names::pod(name, seat)).collect();
    if known.contains(given) {
        return Ok(());
    }
    Err(ValidateError::PreferredNode {
        given: given.clone(),
        known: known.join(", "),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn message(spec: &str) -> String {
        let cluster = testing::cluster(spec);
        let dereferenced = Dereferenced {
            cluster: &cluster,
            config: ConfigFound::Hash("c0ffee".into()),
            last_users: Vec::new(),
            runs_without_volumes: false,
        };
        validate(&dereferenced, &testing::settings())
            .unwrap_err()
            .to_string()
    }

    #[test]
    fn a_minimal_spec_gets_all_its_defaults() {
        let validated = testing::validated("asterisk: {config: {configMap: office-asterisk}}");
        assert_eq!(validated.nodes, 2);
        assert_eq!(validated.asterisk_image, "localhost/pbx-ha/asterisk:22");
        assert_eq!(validated.service.ports.len(), 2);
        assert_eq!(validated.owner.controller, Some(true));
    }

    #[test]
    fn invalid_spec_is_refused_with_a_remedy() {
        let config = "asterisk: {config: {configMap: a}}";
        for (rest, expected) in [
            ("nodes: 7", "choose 2 to 5"),
            (
                "backups: {claimName: asterisk-data-office-1}",
                "the volume of a node",
            ),
            ("failover: {keepalive: 300ms}", "raise warntime to 600ms"),
            (
                "nodes: 3\nfailover: {keepalive: 5ms, warntime: 10ms, deadtime: 30ms}",
                "only floating addresses allow",
            ),
            (
                "failover: {preferredNode: office-2}",
                "choose one of office-0, office-1",
            ),
            (
                "network: {service: {ports: [{name: a, port: 5060}, {name: b, port: 5060}]}}",
                "two are UDP 5060",
            ),
            (
                "network: {mode: Host, vip: [{address: 192.0.2.50, interface: eth0}]}",
                "192.0.2.50 is no address with",
            ),
            (
                "network: {service: {ports: [{name: a, port: 5060}, {name: a, port: 5061}]}}",
                "two are named a",
            ),
            (
                "network: {service: {type: NodePort, ports: [{name: a, port: 5060, nodePort: 30060}, {name: b, port: 5061, nodePort: 30060}]}}",
                "a and b have the same nodePort",
            ),
        ] {
            let message = message(&format!("{config}\n{rest}"));
            assert!(message.contains(expected), "{rest}: {message}");
        }
        assert!(message("asterisk: {config: {}}").contains("set configMap"));
        let shared = "asterisk: {config: {secrets: [s]}}\nbackups: {claimName: c, secretName: s}";
        assert!(message(shared).contains("a Secret of their own"));
        let by_zone =
            format!("{{maxSkew: 1, topologyKey: {ZONE_LABEL}, whenUnsatisfiable: DoNotSchedule}}");
        let twice = format!(
            "asterisk: {{config: {{configMap: a}}, zones: Required, topologySpreadConstraints: [{by_zone}]}}"
        );
        assert!(message(&twice).contains("remove one of them"));
    }

    #[test]
    fn a_name_that_no_service_can_have_is_refused_where_there_is_a_service() {
        let reported = check_name("3cx", true).unwrap_err().to_string();
        assert!(reported.contains("begins with a letter"), "{reported}");
        check_name("3cx", false).unwrap();
    }
}
