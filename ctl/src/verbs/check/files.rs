//! `check -f DIR`: Asterisk's files before they are applied, by the code with which a sidecar builds its configuration.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use pbx_asterisk_config::{
    BuildInputs, Doors, OwnAddress, Trunks, assume_values, only_fenced_ports, preflight,
};
use pbx_crds::cluster::TrunkPolicy;
use pbx_crds::node_values::{self, ADDRESS, MACHINE, NODE, NodeValuesSpec, Values};

use super::{Arguments, Finding};
use crate::cluster::Cluster;
use crate::cluster::server::{DEFAULT_FILE, Server};
use crate::options::Options;

pub const LIMITS: &str = "Only a running Asterisk finds unknown options, wrong values and dialplan steps, missing modules and applications, and ports or \
                          hosts that do not work. A standby tries each change before the active loads it.";

/// From the manual, so that both have one list.
pub fn differences() -> String {
    let page = include_str!("../../../../docs/differences.md");
    let items: Vec<_> = page.lines().filter(|line| line.starts_with("- ")).collect();
    format!("What differs from a plain Asterisk:\n{}", items.join("\n"))
}

pub fn check(arguments: &Arguments, options: &Options) -> Result<Vec<Finding>> {
    let scratch = tempfile::tempdir().context("cannot make a temporary folder")?;
    let folder = |name: &str| {
        let path = scratch.path().join(name);
        fs::create_dir(&path).map(|()| path)
    };
    let mut user_dirs = Vec::new();
    for (index, dir) in arguments.folders.iter().enumerate() {
        user_dirs.push(without_git(dir, &folder(&index.to_string())?)?);
    }
    let server = this_server(options)?;
    let mut values = server.as_ref().map_or_else(sample_values, |server| {
        node_values::of_node(&server.config, &server.node, &server.node, None)
    });
    values.extend(arguments.values.iter().cloned());
    let server = server.map(|server| server.config);
    let is_untouched = arguments.untouched_trunks
        || server
            .as_ref()
            .is_some_and(|config| config.asterisk.trunks == TrunkPolicy::Untouched);
    let vips = server
        .iter()
        .flat_map(|config| &config.network)
        .flat_map(|network| &network.vip);
    let defaults = server
        .as_ref()
        .map(|config| config.asterisk.defaults_dir.clone())
        .filter(|dir| dir.is_dir());
    let mut inputs = BuildInputs {
        defaults_dir: defaults.map_or_else(|| folder("defaults"), Ok)?,
        user_dirs,
        managed: server
            .as_ref()
            .filter(|config| config.asterisk.managed_dir.is_some())
            .map(pbx_asterisk_config::Replacements::of),
        out_dir: folder("built")?,
        trunks: if is_untouched {
            Trunks::Untouched
        } else {
            Trunks::ActiveOnly
        },
        quick_registration: true,
        doors: server
            .as_ref()
            .map_or_default(|config| Doors::of(&config.doors)),
        recovers_calls: server.as_ref().is_some_and(|config| config.calls.recover),
        has_hub_users: server
            .as_ref()
            .is_some_and(|config| config.doors.has_ami_users()),
        has_voicemail_folder: true,
        is_in_pod: false,
        vips: vips
            .filter_map(|vip| vip.address.split('/').next()?.parse().ok())
            .collect(),
        own_address: server
            .as_ref()
            .and_then(|config| OwnAddress::of(config, &values)),
        values,
    };
    let assumed = if server.is_none() {
        assume_values(&mut inputs)
    } else {
        Vec::new()
    };
    let mut found = preflight(&inputs, server.as_ref().and_then(only_fenced_ports));
    found.warnings.extend(assumed.iter().map(|(name, place)| {
        format!("{place}: $(PBXHA_{name}) needs a value on each node: see that nodeValues or a Secret has it, and pass --value {name}=TEXT to check with one")
    }));
    let errors = found
        .errors
        .into_iter()
        .map(|error| Finding::failed("files", error));
    let mut findings: Vec<Finding> = errors
        .chain(
            found
                .warnings
                .into_iter()
                .map(|warning| Finding::warning("files", warning)),
        )
        .collect();
    if findings.is_empty() {
        findings.push(Finding::ok("files", "a sidecar would take these files"));
    }
    Ok(findings)
}

/// Parses `NAME=TEXT` by the rules of `nodeValues`.
pub fn parse_value(text: &str) -> Result<(String, String), String> {
    let (name, value) = text
        .split_once('=')
        .ok_or("write NAME=TEXT, such as TRUNK=sip.example")?;
    let pair = (name.to_owned(), value.to_owned());
    let entry = NodeValuesSpec {
        values: [pair.clone()].into(),
        ..NodeValuesSpec::default()
    };
    let problem = node_values::problems(&[entry]).pop();
    match problem
        .as_deref()
        .and_then(|problem| problem.split_once(": "))
    {
        Some((_path, why)) if ![NODE, MACHINE].contains(&name) => Err(why.to_owned()),
        _ => Ok(pair),
    }
}

/// Stand-ins for the values that every node has.
fn sample_values() -> Values {
    let samples = [(ADDRESS, "192.0.2.1"), (MACHINE, "machine"), (NODE, "node")];
    samples
        .map(|(name, text)| (name.to_owned(), text.to_owned()))
        .into()
}

/// This server, if it is one of a cluster.
fn this_server(options: &Options) -> Result<Option<Server>> {
    if options.is_kubernetes() || (options.config.is_none() && !Path::new(DEFAULT_FILE).exists()) {
        return Ok(None);
    }
    Ok(match Cluster::one(options, None)? {
        Cluster::Servers(server) => Some(*server),
        Cluster::Kubernetes(_) => None,
    })
}

/// `dir`; or for a checkout `links`, filled with links to all but `.git`, which nobody applies and which has more files than a sidecar takes.
fn without_git(dir: &Path, links: &Path) -> Result<PathBuf> {
    let shown = dir.display();
    ensure!(
        !dir.is_file(),
        "{shown} is a file: name the folder that holds pjsip.conf, extensions.conf and the files that they include"
    );
    let entries: Vec<_> = fs::read_dir(dir)
        .and_then(Iterator::collect)
        .with_context(|| format!("cannot read {shown}"))?;
    let is_conf = |entry: &fs::DirEntry| {
        entry
            .file_name()
            .to_string_lossy()
            .to_ascii_lowercase()
            .contains(".conf")
    };
    ensure!(
        entries.iter().any(is_conf),
        "{shown} has no .conf file: name the folder that holds Asterisk's files"
    );
    if !dir.join(".git").is_dir() {
        return Ok(dir.to_owned());
    }
    for entry in entries.iter().filter(|entry| entry.file_name() != ".git") {
        std::os::unix::fs::symlink(
            std::path::absolute(entry.path())?,
            links.join(entry.file_name()),
        )?;
    }
    Ok(links.to_owned())
}
