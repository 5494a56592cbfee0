//! Reads and validates the sidecar's file, and reports all problems at once, each with its path in the file. [`links`], [`network`] and [`interfaces`]
//! validate their sections.
//!
//! In a pod the environment adds what only the pod knows: `POD_NAME`, `POD_UID`, `POD_IPS`, `NODE_NAME`.

pub mod accepted;
mod address_commands;
mod backups;
mod interfaces;
mod ip_families;
mod links;
mod network;
mod node_values;
mod own_address;
mod services;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::tz::TimeZone;
use pbx_core::{Incarnation, MAX_NODES, Occupant, OnQuorumLoss, Seat, Seats, Settings, Timing};
use pbx_crds::doors::AddressRules;
use pbx_crds::network::preferred_address;
use pbx_crds::node_values::ADDRESS;
use pbx_crds::shared_settings::accepted_copy_of;
use pbx_crds::sidecar_config::{PeerConfig, SidecarConfig};
use pbx_crds::switchover::SwitchoverStrategy;
use pbx_crds::timing::Timings;
use pbx_crds::yaml_mistakes;
use pbx_crds::{copied_folders, names, timing};
use pbx_peer::heartbeat::key_files::{KeyFileError, KeyFiles};
use pbx_peer::heartbeat::{ClusterKey, LinkPlan, key_files};
use pbx_runner::runner;
use pbx_support::clock::unix_time;
use pbx_vip::plan::VipPlan;
use sha2::{Digest, Sha256};
use thiserror::Error;

use crate::address_commands::AddressCommands;
use crate::floating_addresses::{self, selection::Selection};
use crate::kubernetes::endpoint_slice::OwnEndpoint;
use crate::kubernetes::parse_uid;
use crate::kubernetes::ports::{self, SlicePort};

/// Why a file cannot be used.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// It cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        path: PathBuf,
        source: std::io::Error,
    },
    /// Its accepted copy cannot be written.
    #[error("cannot write {path}: {source}: run this as root, and make room on that disk")]
    Write {
        path: PathBuf,
        source: std::io::Error,
    },
    /// It is no YAML, a field is unknown or of the wrong type, or values do not go together.
    #[error("{path}: {} problem(s)\n{}", problems.len(), problems.join("\n"))]
    Invalid {
        path: PathBuf,
        /// Each with its path in the file, and the fix.
        problems: Vec<String>,
    },
}

/// The pod's environment variables.
#[derive(Clone, Debug, Default)]
pub struct Environment {
    pub pod_name: Option<String>,
    pub pod_uid: Option<String>,
    /// See [`preferred_address`].
    pub pod_ip: Option<String>,
    /// The kubelet's probes come by IPv6.
    pub is_ipv6_first: bool,
    pub time_zone: Option<String>,
    /// The Kubernetes node.
    pub node_name: Option<String>,
    /// The resource has `doors.addressRules: Loopback`.
    pub has_loopback_rules: bool,
}

impl Environment {
    pub fn read() -> Self {
        let get = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let addresses = get("POD_IPS").or_else(|| get("POD_IP")).unwrap_or_default();
        let addresses: Vec<_> = addresses.split(',').collect();
        Self {
            pod_name: get("POD_NAME"),
            pod_uid: get("POD_UID"),
            pod_ip: preferred_address(addresses.iter().copied()).map(|it| it.to_string()),
            is_ipv6_first: addresses[0].contains(':'),
            time_zone: get(names::TIME_ZONE_VARIABLE),
            node_name: get("NODE_NAME"),
            has_loopback_rules: get(names::LOOPBACK_RULES_VARIABLE).is_some_and(|it| it == "true"),
        }
    }
}

/// A validated configuration.
pub struct ValidatedConfig {
    pub file: SidecarConfig,
    /// Name of this node.
    pub node: String,
    /// UID of this node's pod; on a bare host its name.
    pub uid: String,
    /// The core's settings.
    pub settings: Settings,
    /// Timings that other nodes may still have, as the operator has noted them in the file.
    pub previous_timings: Vec<Timing>,
    /// The heartbeat keys, the newest last: one, or two while it is changed.
    pub keys: Vec<ClusterKey>,
    /// Why the second key's file is unusable.
    pub next_key_problem: Option<String>,
    /// A message on fields that mean nothing.
    pub unknown_fields: Option<String>,
    /// On a server.
    pub shared_settings: Option<crate::shared_settings::SharedSettings>,
    /// The floating addresses and their fence, if addresses float.
    pub vip_plan: Option<VipPlan>,
    /// Which of the file's addresses are in `file` and `vip_plan`. Only a sidecar that runs has it.
    pub addresses: Option<floating_addresses::Start>,
    /// This node's values, by their names without `PBXHA_`.
    pub values: BTreeMap<String, String>,
    /// That of the schedules.
    pub time_zone: TimeZone,
    /// `network.commands`, unless this node only votes.
    pub commands: Option<AddressCommands>,
    /// This node as an endpoint, if traffic is moved by an EndpointSlice.
    pub endpoint: Option<OwnEndpoint>,
    /// The links to the peers.
    pub links: Vec<LinkPlan>,
    /// Names of the nodes by seat. For pods this covers all possible seats, since their number can change.
    pub names: Vec<String>,
}

impl ValidatedConfig {
    /// The longest that the deadtime becomes.
    pub fn max_deadtime(&self) -> std::time::Duration {
        Timings::of(&self.file.failover).longest_deadtime()
    }

    /// The timings under that deadtime.
    pub fn longest_timing(&self) -> Timing {
        self.settings.timing.lengthened(self.max_deadtime())
    }

    /// Name of the node in `seat`.
    pub fn name_of(&self, seat: Seat) -> String {
        let name = self.names.get(usize::from(seat.0));
        name.map_or_else(|| format!("seat {}", seat.0), Clone::clone)
    }

    /// The namespace of the cluster's resource, where there is one: in a pod. A bare host comes with a kubeconfig, for the witness alone.
    pub fn resource_namespace(&self) -> Option<&str> {
        let kubernetes = self.file.kubernetes.as_ref()?;
        let is_in_pod = kubernetes.kubeconfig.is_none();
        is_in_pod.then_some(&kubernetes.namespace)
    }

    /// The settings from which Asterisk's configuration is built.
    pub fn asterisk_settings(&self) -> pbx_asterisk::Settings {
        let vips = self.vip_plan.iter().flat_map(|plan| &plan.addresses);
        pbx_asterisk::Settings {
            vips: vips.map(|vip| vip.ip).collect(),
            asterisk: self.file.asterisk.clone(),
            replacements: pbx_asterisk_config::Replacements::of(&self.file),
            doors: pbx_asterisk_config::Doors::of(&self.file.doors),
            recovers_calls: self.file.calls.recover,
            has_hub_users: self.file.doors.has_ami_users(),
            values: self.values.clone(),
            own_address: pbx_asterisk_config::OwnAddress::of(&self.file, &self.values),
        }
    }

    /// Puts these floating addresses in the place of the file's, unless they do not suit the rest of it.
    pub fn use_addresses(&mut self, selection: &Selection) -> Result<(), Vec<String>> {
        let (mut file, mut problems) = (self.file.clone(), Vec::new());
        if let Some(network) = &mut file.network {
            network.vip.clone_from(&selection.addresses);
        }
        let own_address = self.vip_plan.as_ref().and_then(|it| it.own_address);
        let plan = network::plan(&file, own_address, &mut problems);
        let plan = plan.map(|it| pbx_vip::address::with_links(it, &mut problems));
        if !problems.is_empty() {
            return Err(problems);
        }
        self.file = file;
        self.vip_plan = plan.map(|plan| VipPlan {
            withheld: selection.withheld.clone(),
            ..plan
        });
        Ok(())
    }

    /// The longest that a new active waits for its traffic, if it does.
    pub fn traffic_timeout(&self) -> Option<Duration> {
        let network = self.file.network.as_ref()?;
        let of_commands = network.commands.as_ref().map(|_| Duration::from_mins(1));
        network.wait_for_traffic.map(Into::into).or(of_commands)
    }

    /// The seats that other nodes have or may get. On Kubernetes nodes are added while this one runs, and its file does not name them.
    pub fn possible_peer_seats(&self) -> impl Iterator<Item = usize> + use<> {
        let own = usize::from(self.settings.seat.0);
        (0..self.names.len()).filter(move |seat| *seat != own)
    }

    /// This node as an endpoint, if it is on the pod network, where no fence keeps traffic from a standby.
    pub fn pod_endpoint(&self) -> Option<&OwnEndpoint> {
        self.endpoint.as_ref().filter(|_| self.vip_plan.is_none())
    }

    /// The ports of the EndpointSlice, as they were when this pod was made.
    pub fn slice_ports(&self) -> Vec<SlicePort> {
        let kubernetes = self.file.kubernetes.as_ref();
        let slice = kubernetes.and_then(|kubernetes| kubernetes.endpoint_slice.as_ref());
        slice.map_or_else(Vec::new, |slice| ports::desired(&slice.ports))
    }
}

/// Checks the text of a file.
pub fn of_text(text: &str, environment: &Environment) -> Result<ValidatedConfig, Vec<String>> {
    let file = SidecarConfig::parse(text)?;
    let keys = key_files::read(&file.heartbeat.key_file);
    Ok(ValidatedConfig {
        previous_timings: Timings::previous_in(text).map(core_timing).collect(),
        unknown_fields: unknown_fields(text),
        ..check(file, environment, keys)?
    })
}

/// The sections that the file shares with the resource take any field, and released sidecars have run with such files. So these are reported, not refused.
fn unknown_fields(text: &str) -> Option<String> {
    let mut paths = Vec::new();
    let note = |path: serde_ignored::Path<'_>| paths.push(path.to_string().replace(".?", ""));
    let _: Result<SidecarConfig, _> =
        serde_ignored::deserialize(serde_yaml::Deserializer::from_str(text), note);
    (!paths.is_empty()).then(|| {
        let remedy = yaml_mistakes::false_spaces(text)
            .next()
            .unwrap_or_else(|| "correct the name, or remove it".into());
        format!(
            "{}: unknown in the sidecar's file, and without effect: {remedy}",
            paths.join(", ")
        )
    })
}

/// Reads only what the executor of `network.commands` needs: it has no heartbeat key.
pub fn load_commands(
    path: &Path,
    environment: &Environment,
) -> Result<AddressCommands, ConfigError> {
    let file = read(path)?;
    let mut problems = Vec::new();
    let node = own_name(&file, environment, &mut problems);
    let values = node_values::resolve(&file, environment, &node, &mut problems);
    let commands = address_commands::of_node(&file, &values, &mut problems);
    if commands.is_none() {
        problems.push("network.commands: missing: this node has none to run".into());
    }
    let commands = commands.filter(|_| problems.is_empty());
    commands.ok_or_else(|| ConfigError::Invalid {
        path: path.into(),
        problems,
    })
}

fn read(path: &Path) -> Result<SidecarConfig, ConfigError> {
    let text = accepted::Source::of_file(path)?.text;
    let path = path.into();
    SidecarConfig::parse(&text).map_err(|problems| ConfigError::Invalid { path, problems })
}

/// Reads only what the runner of `services` needs. Beside a file with a mistake it runs with the accepted copy, as the sidecar does.
pub fn load_services(path: &Path) -> Result<runner::Settings, ConfigError> {
    match services_of(path) {
        // The copy of a file that another user can change is as little to be trusted.
        Err(error) if runner::check_owner(path).is_ok() => {
            services_of(&accepted_copy_of(path)).map_err(|_| error)
        }
        result => result,
    }
}

fn services_of(path: &Path) -> Result<runner::Settings, ConfigError> {
    let file = read(path)?;
    let mut problems = Vec::new();
    let group = runner::check_owner(path)
        .map_err(|why| problems.push(why))
        .unwrap_or_default();
    let node = own_name(&file, &Environment::default(), &mut problems);
    services::check(&file, &mut problems);
    if !problems.is_empty() {
        let path = path.into();
        return Err(ConfigError::Invalid { path, problems });
    }
    let address_of = |peer: PeerConfig| {
        let address = peer
            .address
            .or(peer.addresses.first().map(|link| link.address));
        Some((peer.name, address?.ip()))
    };
    Ok(runner::Settings {
        node,
        group,
        key_file: file.heartbeat.key_file,
        addresses: file.nodes.into_iter().filter_map(address_of).collect(),
        services: file.services,
    })
}

/// The core's durations that follow from these.
pub fn core_timing(timings: Timings) -> Timing {
    Timing::from_detection(
        timings.keepalive.get(),
        timings.warntime.get(),
        timings.deadtime.get(),
    )
}

/// An incarnation for a sidecar without a record: above any earlier one, since clocks go forward.
pub fn new_incarnation() -> Incarnation {
    Incarnation((unix_time().as_nanos() as u64).max(1))
}

fn check(
    mut file: SidecarConfig,
    environment: &Environment,
    keys: Result<KeyFiles, KeyFileError>,
) -> Result<ValidatedConfig, Vec<String>> {
    if environment.has_loopback_rules {
        file.doors.address_rules = AddressRules::Loopback;
    }
    ip_families::adapt(&mut file, environment);
    let mut problems = Vec::new();
    let zone = environment.time_zone.as_ref().or(file.time_zone.as_ref());
    let time_zone = pbx_crds::time_zone::named(zone.map(String::as_str)).unwrap_or_else(|error| {
        problems.push(error.to_string());
        TimeZone::UTC
    });
    let node = own_name(&file, environment, &mut problems);
    let seat = own_seat(&file, &node, &mut problems);
    check_nodes(&file, &mut problems);
    let timing = check_timing(&file, &mut problems);
    let preferred_seat = preferred_seat(&file, &mut problems);
    let keys = keys.inspect_err(|error| problems.push(format!("heartbeat.keyFile: {error}")));
    let endpoint = endpoint(&file, environment, &node, &mut problems);
    let values = node_values::resolve(&file, environment, &node, &mut problems);
    let vip_plan = network::plan(
        &file,
        values.get(ADDRESS).and_then(|it| it.parse().ok()),
        &mut problems,
    )
    .map(|it| pbx_vip::address::with_links(it, &mut problems));
    let has_slice = file
        .kubernetes
        .as_ref()
        .is_some_and(|it| it.endpoint_slice.is_some());
    if file.calls.recover && file.network.is_none() && !has_slice {
        problems.push(
            "calls.recover: needs floating addresses or fenced ports: add network.vip or network.fence.ports, or leave it out".into(),
        );
    }
    let commands = address_commands::of_node(&file, &values, &mut problems);
    check_strategies(&file, &mut problems);
    check_calls(&file, &mut problems);
    let links = links::plan(&file, usize::from(seat.0), &mut problems);
    interfaces::check(&file, &mut problems);
    services::check(&file, &mut problems);
    backups::check(&file, &mut problems);
    check_managed_dir(&file, &mut problems);
    for folder in &file.asterisk.copied_folders {
        if let Some(problem) = copied_folders::problem(folder) {
            let folder = folder.display();
            problems.push(format!("asterisk.copiedFolders: {folder} {problem}"));
        }
    }
    let uid = environment.pod_uid.clone().unwrap_or_else(|| node.clone());
    let (Ok(keys), []) = (keys, &problems[..]) else {
        return Err(problems);
    };
    let names = names_by_seat(&file);
    let settings = Settings {
        seat,
        occupant: occupant(&uid),
        nodes: file.nodes.len() as u8,
        timing,
        traffic_needs_api: endpoint.is_some(),
        preferred_seat,
        on_quorum_loss: match file.failover.on_quorum_loss {
            pbx_crds::cluster::OnQuorumLoss::Demote => OnQuorumLoss::Demote,
            pbx_crds::cluster::OnQuorumLoss::Continue => OnQuorumLoss::Continue,
        },
        fixed_seats: file.kubernetes.is_none().then(|| fixed_seats(&file)),
    };
    Ok(ValidatedConfig {
        file,
        node,
        uid,
        settings,
        previous_timings: Vec::new(),
        unknown_fields: None,
        shared_settings: None,
        keys: keys.keys,
        next_key_problem: keys.next_problem.map(|problem| problem.to_string()),
        vip_plan,
        addresses: None,
        values,
        time_zone,
        commands,
        endpoint,
        links,
        names,
    })
}

fn check_managed_dir(file: &SidecarConfig, problems: &mut Vec<String>) {
    let asterisk = &file.asterisk;
    let Some(folder) = &asterisk.managed_dir else {
        return;
    };
    let overlaps = |other: &&PathBuf| other.starts_with(folder) || folder.starts_with(other);
    let mut others = asterisk.copied_folders.iter().chain(&asterisk.user_dirs);
    if !folder.is_absolute() {
        problems.push("asterisk.managedDir: write an absolute path, such as /etc/asterisk".into());
    } else if let Some(other) = others.find(overlaps) {
        problems.push(format!(
            "asterisk.managedDir: it overlaps {}: remove that from userDirs and copiedFolders",
            other.display()
        ));
    }
}

fn check_calls(file: &SidecarConfig, problems: &mut Vec<String>) {
    if !pbx_crds::calls::RECONNECT_TIMEOUTS.contains(&file.calls.reconnect_timeout()) {
        problems.push(
            "calls.reconnectTimeout: it is not between 1s and 5m: correct it, or leave it out"
                .into(),
        );
    }
    // The names go into the dialplan as they are.
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    for (field, context) in file.calls.contexts() {
        if !(1..80).contains(&context.len()) || !context.bytes().all(is_plain) {
            problems.push(format!(
                "{field}: write the name of a dialplan context alone: up to 79 letters, digits, `_`, `.` and `-`"
            ));
        }
    }
}

/// Strategy Move needs `calls.recover`.
fn check_strategies(file: &SidecarConfig, problems: &mut Vec<String>) {
    let strategies = [
        (
            "failover.switchover.strategy",
            Some(file.failover.switchover.strategy),
        ),
        ("drills.strategy", file.drills.strategy),
    ];
    for (field, strategy) in strategies {
        if strategy == Some(SwitchoverStrategy::Move) && !file.calls.recover {
            problems.push(format!(
                "{field}: Move takes calls along by calls.recover: set that to true, or choose another strategy"
            ));
        }
    }
}

fn names_by_seat(file: &SidecarConfig) -> Vec<String> {
    let mut names: Vec<String> = file.nodes.iter().map(|node| node.name.clone()).collect();
    let has_address = |node: &PeerConfig| node.address.is_some() || !node.addresses.is_empty();
    if file.kubernetes.is_some() && !file.nodes.iter().any(has_address) {
        let more = names.len()..MAX_NODES;
        names.extend(more.map(|seat| names::pod(&file.cluster, seat as u8)));
    }
    names
}

fn own_name(file: &SidecarConfig, environment: &Environment, problems: &mut Vec<String>) -> String {
    let name = file.node.clone().or_else(|| environment.pod_name.clone());
    name.unwrap_or_else(|| {
        problems.push(
            "node: missing: name this node, as it stands in nodes (in a pod, set POD_NAME)".into(),
        );
        String::new()
    })
}

fn own_seat(file: &SidecarConfig, node: &str, problems: &mut Vec<String>) -> Seat {
    let at = file.nodes.iter().position(|peer| peer.name == node);
    if at.is_none() && !node.is_empty() {
        problems.push(format!(
            "node: {node} is not among nodes: add it there, or correct the name"
        ));
    }
    Seat(at.unwrap_or(0) as u8)
}

fn check_nodes(file: &SidecarConfig, problems: &mut Vec<String>) {
    if !(2..=MAX_NODES).contains(&file.nodes.len()) {
        problems.push(format!(
            "nodes: {} nodes: list 2 to {MAX_NODES}",
            file.nodes.len()
        ));
    }
    let is_pair = file.nodes.len() == 2
        && file.failover.on_quorum_loss == pbx_crds::cluster::OnQuorumLoss::Continue;
    if file.nodes.len().is_multiple_of(2) && file.kubernetes.is_none() && !is_pair {
        problems.push("kubernetes: missing: an even number of nodes needs the witness Lease; add kubernetes, or a third node; two alone need failover.onQuorumLoss: Continue".into());
    }
    for (at, peer) in file.nodes.iter().enumerate() {
        if file.nodes[..at].iter().any(|other| other.name == peer.name) {
            problems.push(format!(
                "nodes[{at}].name: {} stands there twice: names are unique",
                peer.name
            ));
        }
        let has_address = peer.address.is_some() || !peer.addresses.is_empty();
        if !has_address && file.kubernetes.is_none() {
            problems.push(format!("nodes[{at}].address: missing: without kubernetes each node needs the address of its heartbeats"));
        }
    }
}

fn check_timing(file: &SidecarConfig, problems: &mut Vec<String>) -> Timing {
    let failover = &file.failover;
    let violations = timing::problems(failover, file.network.is_some());
    problems.extend(
        violations
            .iter()
            .map(|problem| format!("failover.{}: {}", problem.field, problem.message)),
    );
    let timing = core_timing(Timings::of(failover));
    if violations.is_empty() {
        problems.extend(
            timing
                .problems(file.nodes.len() as u8)
                .iter()
                .map(|problem| format!("failover: {problem}")),
        );
    }
    timing
}

fn preferred_seat(file: &SidecarConfig, problems: &mut Vec<String>) -> Option<Seat> {
    let name = file.failover.preferred_node.as_ref()?;
    let at = file.nodes.iter().position(|peer| peer.name == *name);
    if at.is_none() {
        problems.push(format!(
            "failover.preferredNode: {name} is not among nodes: name one of them, or leave it out"
        ));
    }
    at.map(|at| Seat(at as u8))
}

fn endpoint(
    file: &SidecarConfig,
    environment: &Environment,
    node: &str,
    problems: &mut Vec<String>,
) -> Option<OwnEndpoint> {
    file.kubernetes.as_ref()?.endpoint_slice.as_ref()?;
    let address = environment.pod_ip.clone();
    if address.is_none() {
        problems.push(
            "kubernetes.endpointSlice: needs the pod's address: set POD_IP from status.podIP"
                .into(),
        );
    }
    // The Service has IPv4 only, and the operator reports that Kubernetes refuses it.
    if address.as_ref().is_some_and(|it| it.contains(':')) {
        return None;
    }
    let uid = environment
        .pod_uid
        .clone()
        .filter(|uid| parse_uid(uid).is_some());
    if uid.is_none() {
        problems.push(
            "kubernetes.endpointSlice: needs the pod's UID: set POD_UID from metadata.uid".into(),
        );
    }
    Some(OwnEndpoint {
        namespace: file.kubernetes.as_ref()?.namespace.clone(),
        pod: node.to_owned(),
        uid: uid?,
        address: address?,
        node_name: environment.node_name.clone(),
    })
}

/// A pod's UID as it is; a bare host's name by its digest.
pub(crate) fn occupant(uid: &str) -> Occupant {
    let digest = Sha256::digest(uid.as_bytes());
    let hashed = digest
        .first_chunk()
        .map(|bytes| u128::from_le_bytes(*bytes))
        .expect("SHA-256 has 32 bytes");
    Occupant(parse_uid(uid).unwrap_or(hashed))
}

/// On bare hosts without an API server the file is the seat map.
fn fixed_seats(file: &SidecarConfig) -> Seats {
    let mut seats = Seats {
        count: file.nodes.len() as u8,
        occupants: [None; MAX_NODES],
        requested: [false; MAX_NODES],
    };
    for (seat, peer) in seats.occupants.iter_mut().zip(&file.nodes) {
        *seat = Some(occupant(&peer.name));
    }
    seats
}

#[cfg(test)]
mod tests {
    use super::*;

    const POD: &str = r"
cluster: office
nodes: [{name: office-0}, {name: office-1}]
heartbeat: {keyFile: /etc/pbx-ha/key/key}
asterisk: {userDirs: [/etc/pbx-ha/user/config]}
kubernetes: {namespace: default, lease: office-witness, endpointSlice: {name: office-active, ports: [{name: sip, port: 5060}]}}
";

    fn pod_environment() -> Environment {
        Environment {
            pod_name: Some("office-1".into()),
            pod_uid: Some("0b9f3c1e-7d2a-4c55-9e01-ffd2c3a4b5c6".into()),
            pod_ip: Some("10.0.0.2".into()),
            node_name: Some("worker".into()),
            ..Environment::default()
        }
    }

    fn check_text(text: &str, environment: &Environment) -> Result<ValidatedConfig, Vec<String>> {
        let keys = KeyFiles {
            keys: vec![ClusterKey::new(&[7; 32]).unwrap()],
            next_problem: None,
        };
        check(serde_yaml::from_str(text).unwrap(), environment, Ok(keys))
    }

    #[test]
    fn each_fault_of_backups_is_named() {
        let problems = |backups: &str| {
            let checked = check_text(&format!("{POD}backups: {backups}"), &pod_environment());
            checked.err().unwrap_or_default().join("\n")
        };
        assert_eq!(
            problems("{schedule: '0 2 * * *', folder: /mnt/backups, include: [all]}"),
            ""
        );
        for (backups, field) in [
            ("{}", "one destination"),
            ("{folder: /mnt/b, schedule: daily}", "backups.schedule"),
            ("{folder: /var/spool/asterisk/monitor/b}", "backups.folder"),
            (
                "{folder: /mnt/b, retention: {count: 0}}",
                "backups.retention",
            ),
            ("{folder: /mnt/b, include: [outgoing]}", "backups.include"),
            (
                "{folder: /mnt/b, encryptTo: [AGE-SECRET-KEY-1X]}",
                "backups.encryptTo[0]",
            ),
            (
                "{s3: {endpoint: 'https://s3.example', bucket: b}}",
                "credentialsFile",
            ),
            (
                "{s3: {endpoint: 'https://a:SECRET@s3.example', bucket: b}}",
                "backups.s3.endpoint",
            ),
        ] {
            let said = problems(backups);
            assert!(
                said.contains(field) && !said.contains("SECRET-") && !said.contains(":SECRET"),
                "{said}"
            );
        }
    }

    #[test]
    fn a_pod_is_known_by_its_environment() {
        let config =
            check_text(POD, &pod_environment()).unwrap_or_else(|problems| panic!("{problems:?}"));
        assert_eq!((config.settings.seat, config.settings.nodes), (Seat(1), 2));
        assert!(config.settings.traffic_needs_api);
        assert_eq!(config.name_of(Seat(0)), "office-0");
    }

    #[test]
    fn a_pod_on_the_hosts_network_may_have_a_slice_beside_its_fence() {
        let text = format!("{POD}network: {{vip: [{{address: 192.0.2.50/24, interface: eth0}}]}}");
        let config =
            check_text(&text, &pod_environment()).unwrap_or_else(|problems| panic!("{problems:?}"));
        assert!(config.endpoint.is_some() && config.vip_plan.is_some());
        assert!(config.settings.traffic_needs_api);
        assert!(config.pod_endpoint().is_none());
    }

    #[test]
    fn misspelt_field_in_a_section_of_the_resource_is_named() {
        assert_eq!(unknown_fields(POD), None);
        let found = unknown_fields(&format!("{POD}failover: {{restartInplace: true}}")).unwrap();
        assert!(
            found.starts_with("failover.restartInplace: unknown"),
            "{found}"
        );
    }

    #[test]
    fn a_pod_gets_the_rules_for_loopback_by_its_environment() {
        let environment = Environment {
            has_loopback_rules: true,
            ..pod_environment()
        };
        let config = check_text(POD, &environment).unwrap();
        assert_eq!(config.file.doors.address_rules, AddressRules::Loopback);
    }

    #[test]
    fn three_bare_hosts_need_no_kubernetes() {
        let text = r"
cluster: office
node: b
nodes: [{name: a, address: '127.0.0.1:1'}, {name: b, address: '127.0.0.1:2'}, {name: c, address: '127.0.0.1:3'}]
heartbeat: {keyFile: /key}
asterisk: {userDirs: []}
";
        let config = check_text(text, &Environment::default())
            .unwrap_or_else(|problems| panic!("{problems:?}"));
        assert!(config.settings.fixed_seats.is_some());
    }

    #[test]
    fn all_problems_are_reported_at_once_with_their_paths() {
        let text = r"
cluster: office
node: c
nodes: [{name: a}, {name: a}]
heartbeat: {keyFile: /key}
asterisk: {userDirs: []}
failover: {keepalive: 100ms, warntime: 150ms, deadtime: 10ms, preferredNode: z}
";
        let file = serde_yaml::from_str(text).unwrap();
        let no_key = key_files::read(Path::new("/nonexistent"));
        let problems = check(file, &Environment::default(), no_key)
            .err()
            .unwrap()
            .join("\n");
        for path in [
            "node: c",
            "kubernetes:",
            "nodes[0].address",
            "nodes[1].name",
            "failover.warntime",
            "failover.deadtime",
            "failover.preferredNode",
            "heartbeat.keyFile",
        ] {
            assert!(problems.contains(path), "{path} is missing in\n{problems}");
        }
    }

    #[test]
    fn an_unknown_field_is_refused() {
        let error =
            serde_yaml::from_str::<SidecarConfig>(&format!("{POD}colour: blue")).unwrap_err();
        assert!(error.to_string().contains("colour"), "{error}");
    }
}
