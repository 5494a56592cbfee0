//! `join-file NAME`: writes the file with which a new server takes the place of a lost one.
//!
//! The owner may have edited /etc/pbx-ha since `init`. So the new server gets this one's [`Settings`], and not those of a [`Plan`].

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use pbx_asterisk_config::Replacements;
use pbx_crds::report::{ReportedRole, VOTER};
use pbx_crds::shared_settings::accepted_copy_of;
use pbx_crds::sidecar_config::{PeerConfig, SidecarConfig};
use serde::{Deserialize, Serialize};
use serde_yaml::Value;

use super::files::{self, Rights};
use super::join_file::{self, Contents, Manifest};
use super::network::{Interface, Vip};
use super::plan::{FILE_HEADING, Node, Plan};
use super::{ami, install, outside_files, services};
use crate::asterisk_access::{AsteriskUser, NAME};
use crate::cluster::Cluster;
use crate::cluster::server::DEFAULT_FILE;
use crate::options::Options;
use crate::program::group_id;
use crate::relative_path::stays_inside;
use crate::secrets::{FOLDER, GROUP, KEY, TOKEN};
use crate::{Outcome, terminal};

/// In base64 they must fit into a part of a join file.
const MAX_SETTINGS_BYTES: usize = 2 << 20;
/// Of the sidecar's file, what a voter has too.
const VOTER_FIELDS: [&str; 6] = ["cluster", "node", "nodes", "heartbeat", "failover", "http"];
/// Where an owner keeps programs that no package installs.
const OWN_FOLDERS: [&str; 5] = ["/home/", "/opt/", "/root/", "/srv/", "/usr/local/"];
const BY_HAND: &str = "reference/standalone.md of the manual has the steps by hand";

#[derive(Args)]
pub struct Arguments {
    /// The lost server, whose name and address the new one takes
    name: String,
    /// It only votes
    #[arg(long)]
    voter: bool,
}

/// /etc/pbx-ha for the new server, apart from key and token.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Settings {
    /// With the interfaces of the server that made it.
    sidecar_file: String,
    /// A folder comes before what is in it.
    entries: Vec<Entry>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Entry {
    name: PathBuf,
    group: String,
    mode: u32,
    /// In base64; none for a folder.
    content: Option<String>,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let asterisk = install::begin(options)?;
    let cluster = Cluster::one(options, None)?;
    let Cluster::Servers(server) = &cluster else {
        unreachable!("`begin` refuses Kubernetes");
    };
    let (config, name) = (&server.config, &arguments.name);
    let report = cluster.sidecar(&server.node)?.status()?.report;
    ensure!(
        report.role == ReportedRole::Active,
        "{} is not active: run this on the server that is. pbxctl status names it, or says what to do without one",
        server.node
    );
    ensure!(
        *name != server.node,
        "{name} is this server: name the one that is to be replaced"
    );
    let plan = plan_of(config, name, arguments.voter)?;
    let node = plan.nodes.iter().find(|it| it.name == *name);
    let names: Vec<_> = plan.nodes.iter().map(|it| &*it.name).collect();
    let node = node.with_context(|| {
        format!(
            "there is no server {name}: name one of {}",
            names.join(", ")
        )
    })?;
    check_kind(&cluster, &plan, &server.node, node)?;
    super::check_current_folder(&plan, &asterisk)?;
    let [key, token] = secrets_of(config)?;
    let text = pbx_support::text::read(DEFAULT_FILE)
        .with_context(|| format!("cannot read {DEFAULT_FILE}"))?;
    let mut settings = Settings {
        sidecar_file: file_for(&text, &server.node, node)?,
        entries: Vec::new(),
    };
    let (mut outside, mut service_files) = (outside_files::Found::default(), BTreeMap::new());
    let (mut ami_listen, mut is_open_on_all) = (None, false);
    if !node.vote_only {
        warn_of_programs(&settings.sidecar_file);
        settings.entries = entries_of(Path::new(FOLDER), &asterisk)?;
        let folder = config
            .asterisk
            .managed_dir
            .as_ref()
            .or(config.asterisk.user_dirs.last());
        let takeover = pbx_asterisk_config::take_over(
            folder.unwrap_or(&config.asterisk.defaults_dir),
            &Replacements::of(config),
        );
        let takeover = takeover.context("cannot read Asterisk's files")?;
        ami_listen = takeover.manager.address;
        is_open_on_all = !ami::has_firewall();
        outside = outside_files::find(&takeover, &plan, &asterisk)?;
        super::confirm_left_out(&outside.left_out, options)?;
        service_files = services::of_active(&plan)?;
    }
    let contents = Contents {
        manifest: Manifest {
            format: join_file::FORMAT_WITH_SETTINGS,
            node: name.clone(),
            first: server.node.clone(),
            plan: Plan {
                ami_listen,
                is_open_on_all,
                ..plan.clone()
            },
            key,
            token,
            named_paths: outside.named,
            settings: Some(settings),
            surroundings: super::surroundings::Surroundings::of_member(&asterisk)?,
        },
        asterisk_files: BTreeMap::new(),
        service_files,
    };
    let file = join_file::write(&contents, node, &outside.copied, &asterisk)?;
    terminal::print(&format!(
        "Switch the old {name} off, and give the new one its address, {}. Install the package there, copy {file} to it, and run\n  pbxctl join {file}\n\
         Delete the file afterwards: it holds the cluster's key and other secrets.",
        node.address
    ));
    Ok(Outcome::Done)
}

/// The sidecar's file does not say which of the other servers only vote.
fn check_kind(cluster: &Cluster, plan: &Plan, own: &str, node: &Node) -> Result<()> {
    let is_voter = |name: &str| {
        let status = cluster.sidecar(name).and_then(|it| it.status());
        status.ok().map(|it| it.report.detail == VOTER)
    };
    let name = &node.name;
    match (is_voter(name), node.vote_only) {
        (Some(true), false) => bail!("{name} only votes: add --voter, or first switch it off"),
        (Some(false), true) => bail!("{name} has an Asterisk: leave out --voter"),
        _ => {}
    }
    let mut others = plan
        .nodes
        .iter()
        .filter(|it| it.name != *name && it.name != own);
    ensure!(
        !node.vote_only || others.any(|it| is_voter(&it.name) != Some(true)),
        "with {name} as a voter, only {own} would have an Asterisk: leave out --voter"
    );
    Ok(())
}

/// Names the hooks' and commands' programs, and the edits of units. They may need packages, so they are the owner's to install.
fn warn_of_programs(text: &str) {
    let words = text.split(|it: char| it.is_whitespace() || "[]{},'\"".contains(it));
    let is_own = |path: &&str| OWN_FOLDERS.iter().any(|it| path.starts_with(it));
    let mut paths: BTreeSet<String> = words.filter(is_own).map(str::to_owned).collect();
    paths.extend(
        ["pbx-ha-sidecar", "pbx-ha-asterisk", "pbx-ha-services"]
            .map(|unit| format!("/etc/systemd/system/{unit}.service.d/override.conf")),
    );
    for path in paths.iter().filter(|it| Path::new(it).is_file()) {
        terminal::warn(&format!("{path} is not in the file: copy it yourself"));
    }
}

/// As far as `join` needs one beside the [`Settings`].
fn plan_of(config: &SidecarConfig, name: &str, is_voter: bool) -> Result<Plan> {
    let node = |peer: &PeerConfig| {
        Ok(Node {
            name: peer.name.clone(),
            address: *addresses(peer)
                .first()
                .with_context(|| format!("{} has no address in {DEFAULT_FILE}", peer.name))?,
            vote_only: is_voter && peer.name == name,
        })
    };
    Ok(Plan {
        cluster: config.cluster.clone(),
        nodes: config.nodes.iter().map(node).collect::<Result<_>>()?,
        managed_dir: config.asterisk.managed_dir.clone(),
        copied_folders: config.asterisk.copied_folders.clone(),
        services: config.services.clone(),
        ..Plan::default()
    })
}

/// By link.
fn addresses(peer: &PeerConfig) -> Vec<IpAddr> {
    peer.heartbeat_addresses().map(|it| it.ip()).collect()
}

fn secrets_of(config: &SidecarConfig) -> Result<[String; 2]> {
    ensure!(
        config.heartbeat.key_file == Path::new(KEY)
            && config.doors.token_file.as_deref() == Some(Path::new(TOKEN)),
        "this server's key and token are not {KEY} and {TOKEN}: {BY_HAND}"
    );
    ensure!(
        !Path::new(&format!("{KEY}-next")).exists(),
        "the key is being changed: let pbxctl rotate-key end, or remove {KEY}-next on all servers"
    );
    let read = |path| {
        fs::read_to_string(path).with_context(|| format!("cannot read {path} as text: {BY_HAND}"))
    };
    Ok([read(KEY)?, read(TOKEN)?])
}

/// The sidecar's file of the server `own`, made into that of `node`.
fn file_for(text: &str, own: &str, node: &Node) -> Result<String> {
    let config: SidecarConfig = serde_yaml::from_str(text)?;
    let mut file: serde_yaml::Mapping = serde_yaml::from_str(text)?;
    let of = |name: &str| {
        config
            .nodes
            .iter()
            .find(|it| it.name == name)
            .map_or_default(addresses)
    };
    let pairs: Vec<_> = of(own).into_iter().zip(of(&node.name)).collect();
    file.insert("node".into(), node.name.clone().into());
    for (field, value) in &mut file {
        // These name each server already.
        if !matches!(field.as_str(), Some("nodes" | "nodeValues")) {
            replace_addresses(value, &pairs);
        }
    }
    if node.vote_only {
        file.retain(|field, _| field.as_str().is_some_and(|it| VOTER_FIELDS.contains(&it)));
        let own = format!(
            "{{doors: {{tokenFile: {TOKEN}, http: {{requireToken: true}}}}, asterisk: {{userDirs: []}}, voteOnly: true}}"
        );
        file.extend(serde_yaml::from_str::<serde_yaml::Mapping>(&own)?);
    }
    Ok(serde_yaml::to_string(&file)?)
}

/// In each value that is an address, with or without a port.
fn replace_addresses(value: &mut Value, pairs: &[(IpAddr, IpAddr)]) {
    match value {
        Value::String(text) => {
            let new = |ip: IpAddr| {
                pairs
                    .iter()
                    .find(|(old, _)| *old == ip)
                    .map(|(_, new)| *new)
            };
            let with_port = text.parse::<SocketAddr>().ok();
            let with_port = with_port
                .and_then(|it| Some(SocketAddr::new(new(it.ip())?, it.port()).to_string()));
            let plain = text.parse().ok().and_then(new).map(|it| it.to_string());
            if let Some(replaced) = with_port.or(plain) {
                *text = replaced;
            }
        }
        Value::Sequence(items) => items.iter_mut().for_each(|it| replace_addresses(it, pairs)),
        Value::Mapping(fields) => fields
            .values_mut()
            .for_each(|it| replace_addresses(it, pairs)),
        _ => {}
    }
}

/// Only root's own files and folders: another user could make root read any file through them.
fn entries_of(folder: &Path, asterisk: &AsteriskUser) -> Result<Vec<Entry>> {
    let (mut entries, mut folders, mut bytes) = (Vec::new(), vec![folder.to_owned()], 0);
    let sidecars_group = group_id(GROUP);
    while let Some(inner) = folders.pop() {
        for found in
            fs::read_dir(&inner).with_context(|| format!("cannot read {}", inner.display()))?
        {
            let path = found?.path();
            let metadata = path.symlink_metadata()?;
            if [KEY, TOKEN, DEFAULT_FILE].map(Path::new).contains(&&*path)
                || path == accepted_copy_of(Path::new(DEFAULT_FILE))
                || path.extension().is_some_and(|it| it == "join")
            {
                continue;
            }
            let is_open = metadata.is_dir() && metadata.mode() & 0o022 != 0;
            if metadata.uid() != 0 || is_open || !(metadata.is_dir() || metadata.is_file()) {
                terminal::warn(&format!(
                    "{} is a link, or not root's alone, and is left out: copy it yourself",
                    path.display()
                ));
                continue;
            }
            let content = metadata.is_file().then(|| fs::read(&path)).transpose();
            let content = content.with_context(|| format!("cannot read {}", path.display()))?;
            bytes += content.as_ref().map_or(0, Vec::len);
            ensure!(
                bytes <= MAX_SETTINGS_BYTES,
                "{FOLDER} holds more than 2 MiB: move what is no setting out of it"
            );
            let group = match metadata.gid() {
                gid if gid == asterisk.gid => NAME,
                gid if Some(gid) == sidecars_group => GROUP,
                _ => "root",
            };
            entries.push(Entry {
                name: path.strip_prefix(folder)?.to_owned(),
                group: group.into(),
                mode: metadata.mode() & 0o2777,
                content: content.map(|it| STANDARD.encode(it)),
            });
            folders.extend(metadata.is_dir().then_some(path));
        }
    }
    Ok(entries)
}

impl Settings {
    /// `doors.ami.listen`, as the file has brought it.
    pub fn ami_listen(&self) -> Option<SocketAddr> {
        let file: SidecarConfig = serde_yaml::from_str(&self.sidecar_file).ok()?;
        file.doors.ami?.listen
    }

    /// The sidecar's file for a server with these interfaces, whose names may be others.
    pub fn sidecar_file(
        &self,
        own: &Node,
        interfaces: &[Interface],
        stays_open: bool,
    ) -> Result<String> {
        let mut file: Value = serde_yaml::from_str(&self.sidecar_file)?;
        ami::close(&mut file, stays_open);
        let vips = file
            .get_mut("network")
            .and_then(|it| it.get_mut("vip")?.as_sequence_mut());
        for entry in vips.into_iter().flatten() {
            let Some(named) = entry["interface"]
                .as_str()
                .filter(|_| entry["routed"] != true)
            else {
                continue;
            };
            let vip: Vip = entry["address"].as_str().unwrap_or_default().parse()?;
            match vip.place(own.address, interfaces) {
                Ok((interface, _)) => entry["interface"] = interface.into(),
                // The owner has chosen an interface that has no address of its own in that network.
                Err(_) if Path::new("/sys/class/net").join(named).exists() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(format!("{FILE_HEADING}{}", serde_yaml::to_string(&file)?))
    }

    /// Writes the other files. One that the owner has prepared here stays.
    pub fn place(&self) -> Result<()> {
        for entry in &self.entries {
            ensure!(
                stays_inside(&entry.name),
                "{} leads out of {FOLDER}",
                entry.name.display()
            );
            let path = Path::new(FOLDER).join(&entry.name);
            let rights = Rights::new(group_id(&entry.group).unwrap_or(0), entry.mode);
            match &entry.content {
                _ if path.exists() => {}
                Some(content) => files::write(&path, rights, &STANDARD.decode(content)?)?,
                None => files::make_folder(&path.to_string_lossy(), rights)?,
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EDITED: &str = "\
cluster: office
node: a
nodes:
  - {name: a, address: '192.0.2.11:6940'}
  - {name: b, address: '192.0.2.12:6940'}
  - {name: c, address: '192.0.2.13:6940'}
heartbeat: {keyFile: /etc/pbx-ha/key}
failover: {deadtime: 3s}
asterisk: {managedDir: /etc/asterisk}
doors: {tokenFile: /etc/pbx-ha/token, ami: {listen: '192.0.2.11:5038', usersFile: /etc/pbx-ha/users}}
hooks: [{name: pager, events: [Failover], url: 'http://192.0.2.11/pager'}]
network: {vip: [{address: 192.0.2.50/24, interface: eth0}]}
";

    fn joined(name: &str, address: &str, vote_only: bool) -> SidecarConfig {
        let node = Node {
            name: name.into(),
            address: address.parse().unwrap(),
            vote_only,
        };
        let settings = Settings {
            sidecar_file: file_for(EDITED, "a", &node).unwrap(),
            entries: Vec::new(),
        };
        let interface = Interface {
            name: "ens18".into(),
            ip: node.address,
            prefix: 24,
        };
        serde_yaml::from_str(&settings.sidecar_file(&node, &[interface], false).unwrap()).unwrap()
    }

    #[test]
    fn new_server_keeps_the_owners_edits_with_its_own_name_address_and_interface() {
        let expected = EDITED
            .replace("node: a", "node: b")
            .replace("11:5038", "12:5038")
            .replace("eth0", "ens18");
        assert_eq!(
            joined("b", "192.0.2.12", false),
            serde_yaml::from_str(&expected).unwrap()
        );
    }

    #[test]
    fn new_voter_gets_the_timings_and_nothing_of_asterisk() {
        let (voter, first) = (
            joined("c", "192.0.2.13", true),
            joined("a", "192.0.2.11", false),
        );
        assert_eq!(
            (&voter.failover, &voter.nodes),
            (&first.failover, &first.nodes)
        );
        assert!(voter.vote_only && voter.network.is_none() && voter.hooks.is_empty());
        assert!(voter.doors.ami.is_none() && voter.doors.http.require_token);
    }
}
