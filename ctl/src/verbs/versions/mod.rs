//! `versions [VERSION]`: the earlier versions of Asterisk's files, and the changes or the files of one. A server with `asterisk.managedDir` has them
//! on its disk ([`on_disk`]); other nodes are asked ([`of_nodes`]). [`rollback`] writes one back on Kubernetes.

mod of_nodes;
#[cfg(target_os = "linux")]
mod on_disk;
#[cfg(target_os = "linux")]
mod open_folder;
pub mod rollback;

use std::fs::File;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use jiff::Timestamp;
use pbx_crds::managed_dir::VersionState;
use serde::Serialize;

use super::apply::managed_server;
use crate::action::Done;
use crate::cluster::Cluster;
use crate::cluster::sources::{Files, changes};
use crate::options::{Options, Program};
use crate::relative_path::stays_inside;
use crate::sidecar::Status;
use crate::{Outcome, terminal};

const MAX_NAMES_SHOWN: usize = 3;

#[derive(Args)]
#[command(after_help = "To go back to one: apply --version VERSION")]
pub struct Arguments {
    /// Show how this version differs from the one before. That may print passwords
    version: Option<String>,
    /// Write the version's files into this new folder instead
    #[arg(long, value_name = "FOLDER", requires = "version")]
    to: Option<PathBuf>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Version {
    #[serde(flatten)]
    name: Name,
    node: String,
    saved_at: Timestamp,
    /// The files that differ from the version before.
    changed: Vec<String>,
    /// It is the last that Asterisk has taken.
    is_last_good: bool,
    #[serde(skip)]
    content: Content,
}

/// The servers count the versions of `asterisk.managedDir`. Other nodes share only the hash that the status shows.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
enum Name {
    #[cfg_attr(not(target_os = "linux"), expect(dead_code))]
    Number(u64),
    Hash(String),
}

enum Content {
    #[cfg(target_os = "linux")]
    Stored(on_disk::Stored),
    Fetched(Files),
}

impl Name {
    /// A number stays one in JSON.
    fn value(&self) -> serde_json::Value {
        match self {
            Self::Number(number) => (*number).into(),
            Self::Hash(hash) => hash.as_str().into(),
        }
    }

    fn text(&self) -> String {
        self.value().to_string().replace('"', "")
    }
}

impl Version {
    fn files(&self) -> Result<Files> {
        match &self.content {
            #[cfg(target_os = "linux")]
            Content::Stored(stored) => stored.read(),
            Content::Fetched(files) => Ok(files.clone()),
        }
    }

    fn row(&self) -> Vec<String> {
        let shown = self.changed.iter().take(MAX_NAMES_SHOWN).cloned();
        let more = self.changed.len().saturating_sub(MAX_NAMES_SHOWN);
        let names: Vec<_> = shown
            .chain((more > 0).then(|| format!("and {more} more")))
            .collect();
        vec![
            self.name.text(),
            terminal::local_time(self.saved_at),
            terminal::plain(&self.node),
            terminal::plain(&names.join("; ")),
        ]
    }

    /// Writes the files into a new folder that only this user can read.
    fn write_to(&self, folder: &Path) -> Result<()> {
        let files = self.files()?;
        let create_file = create_folder(folder).with_context(|| {
            format!(
                "cannot create {}: name a new folder in one that exists",
                folder.display()
            )
        })?;
        for (name, bytes) in files {
            ensure!(
                stays_inside(name.as_ref()),
                "the version names {name:?}, which is outside its folder"
            );
            create_file(name.as_ref())
                .and_then(|mut file| file.write_all(&bytes))
                .with_context(|| format!("cannot write {name} in {}", folder.display()))?;
        }
        Ok(())
    }
}

/// Returns what makes a file in it. Root may have named a place in a folder of Asterisk's user, such as /etc/asterisk.
#[cfg(target_os = "linux")]
fn create_folder(path: &Path) -> io::Result<impl Fn(&Path) -> io::Result<File>> {
    let folder = open_folder::OpenFolder::create(path)?;
    Ok(move |name: &Path| folder.create_file(name))
}

#[cfg(not(target_os = "linux"))]
fn create_folder(path: &Path) -> io::Result<impl Fn(&Path) -> io::Result<File>> {
    let builder = &mut std::fs::DirBuilder::new();
    #[cfg(unix)]
    std::os::unix::fs::DirBuilderExt::mode(builder, 0o700);
    builder.create(path)?;
    Ok(move |name: &Path| {
        let file = path.join(name);
        std::fs::create_dir_all(file.parent().unwrap_or(path))?;
        File::create_new(file)
    })
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    let mut versions = list(&cluster)?;
    let Some(name) = &arguments.version else {
        if managed_server(&cluster).is_err() {
            of_nodes::mark_last_good(&cluster, &mut versions);
        }
        let rows: Vec<_> = versions.iter().map(Version::row).collect();
        options.print(&serde_json::json!({"items": versions}), || {
            terminal::table(&["VERSION", "SAVED", "ON", "CHANGED"], &rows)
        })?;
        match versions.iter().find(|it| it.is_last_good) {
            _ if options.is_structured() => {}
            Some(good) => terminal::note(&format!(
                "{} is the last version that Asterisk has taken.",
                good.name.text()
            )),
            None => terminal::note("Asterisk has taken no version here yet. A voter keeps none."),
        }
        if !options.is_structured() {
            for sentence in refusals(&cluster) {
                terminal::note(&sentence);
            }
        }
        return Ok(Outcome::Done);
    };
    let at = position(&versions, name)?;
    if let Some(folder) = &arguments.to {
        versions[at].write_to(folder)?;
        let message = format!(
            "The files of version {name} are in {}, with their passwords.",
            folder.display()
        );
        Done::print(options, message)?;
        return Ok(Outcome::Done);
    }
    let before = versions[..at].last().with_context(|| {
        format!("version {name} is the oldest that is kept: add --to FOLDER to get its files")
    })?;
    let diff = diff(before, &versions[at])?;
    options.print(
        &serde_json::json!({"from": before.name.value(), "to": versions[at].name.value(), "diff": diff}),
        || terminal::plain(&diff),
    )?;
    Ok(Outcome::Done)
}

/// A sentence for each server that refuses its present version. Other nodes do not keep what they refuse.
fn refusals(cluster: &Cluster) -> Vec<String> {
    if managed_server(cluster).is_err() {
        return Vec::new();
    }
    let refusal = |(node, status): (String, Result<Status>)| {
        let managed = status.ok()?.report.managed_dir?;
        let number = managed.version?.number;
        (managed.state == VersionState::Refused)
            .then(|| format!("{number} is refused on {node}: pbxctl status says why."))
    };
    cluster.statuses().into_iter().filter_map(refusal).collect()
}

/// The oldest first.
fn list(cluster: &Cluster) -> Result<Vec<Version>> {
    match cluster {
        #[cfg(target_os = "linux")]
        Cluster::Servers(server) if server.config.asterisk.managed_dir.is_some() => {
            on_disk::list(&server.config.asterisk.versions_folder())
        }
        _ => of_nodes::list(cluster),
    }
}

fn position(versions: &[Version], name: &str) -> Result<usize> {
    let at = versions.iter().position(|it| it.name.text() == name);
    at.with_context(|| {
        let program = Program::running().name();
        format!("version {name} is not kept here: see {program} versions")
    })
}

fn diff(old: &Version, new: &Version) -> Result<String> {
    let scratch = tempfile::tempdir().context("cannot create a temporary folder: set TMPDIR")?;
    let names = [old, new].map(|it| it.name.text());
    old.write_to(&scratch.path().join(&names[0]))?;
    new.write_to(&scratch.path().join(&names[1]))?;
    let output = Command::new("diff")
        .args(["--unified", "--recursive", "--new-file", "--"])
        .args(names)
        .current_dir(&scratch)
        .output()
        .context("cannot run diff: install diffutils")?;
    ensure!(
        matches!(output.status.code(), Some(0 | 1)),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
