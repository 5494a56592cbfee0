//! What is compiled into the static programs, and its licence texts: crates, Rust's standard library, SQLite and glibc.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use super::Architecture;
use super::debian::{COMMON_LICENCES, Package};
use super::project::{CTL_PACKAGE, PACKAGES};
use crate::progress::output_of;
use crate::test_cluster::repository;
use crate::tools::cargo;

/// How the names of licence files begin.
const LICENCE_FILES: [&str; 5] = ["LICENSE", "LICENCE", "COPYING", "COPYRIGHT", "NOTICE"];

/// A crate of another project, as `cargo metadata` describes it.
#[derive(Clone, Debug, Deserialize)]
pub struct Crate {
    /// Its name.
    pub name: String,
    /// Its version.
    pub version: String,
    license: Option<String>,
    authors: Vec<String>,
    /// None for this project's own.
    source: Option<String>,
    manifest_path: PathBuf,
}

/// All that the programs of one architecture hold beside this project's code.
#[derive(Clone, Debug)]
pub struct Contents {
    /// Those that are linked: no build scripts' dependencies, and no procedural macros.
    pub crates: Vec<Crate>,
    /// The version of SQLite.
    pub sqlite: String,
    /// The package that the static glibc comes from.
    pub glibc: Package,
}

impl Crate {
    /// Its licence as an SPDX expression. `/` is an old way to write OR.
    pub fn licence(&self) -> String {
        let choices = self.license.as_deref().unwrap_or_default().split('/');
        choices.map(str::trim).collect::<Vec<_>>().join(" OR ")
    }

    fn folder(&self) -> &Path {
        self.manifest_path.parent().expect("a file is in a folder")
    }
}

impl Contents {
    /// Asks Cargo and dpkg.
    pub fn of_programs(architecture: Architecture) -> Result<Self> {
        let crates = linked_crates(architecture.target(), &PACKAGES)?;
        let glibc = if architecture == Architecture::NATIVE {
            "libc6-dev".to_owned()
        } else {
            format!("libc6-dev-{}-cross", architecture.name())
        };
        let status = output_of(Command::new("dpkg-query").args(["--status", &glibc]))
            .with_context(|| format!("find the programs' glibc: apt-get install {glibc}"))?;
        Ok(Self {
            sqlite: sqlite_version(&crates)?,
            crates,
            glibc: Package::all_in(&status)
                .pop()
                .context("dpkg names no glibc")?,
        })
    }

    /// One text with all licences, this project's first. A text that several crates share stands once.
    pub fn licences(&self) -> Result<String> {
        let mut text = licences_of(&self.crates)?;
        let sqlite = "SQLite is in the public domain.";
        append(&mut text, &format!("SQLite {}", self.sqlite), sqlite);
        let (package, version) = (self.glibc.name(), self.glibc.field("Version"));
        let copyright = Path::new("/usr/share/doc").join(package).join("copyright");
        let title = format!("glibc, from Debian's {package} {version}");
        append(&mut text, &title, &read(&copyright)?);
        let lgpl = Path::new("/").join(COMMON_LICENCES).join("LGPL-2.1");
        append(&mut text, "LGPL-2.1", &read(&lgpl)?);
        Ok(text)
    }
}

/// The licences of `kubectl pbx` for a target whose C library is the system's.
pub fn plugin_licences(target: &str) -> Result<String> {
    licences_of(&linked_crates(target, &[CTL_PACKAGE])?)
}

/// The licences of `cargo xtask`, which a release carries for its demo.
pub fn demo_licences() -> Result<String> {
    licences_of(&demo_crates()?)
}

/// The crates that are linked into it.
pub fn demo_crates() -> Result<Vec<Crate>> {
    linked_crates(Architecture::Amd64.target(), &["xtask"])
}

fn licences_of(crates: &[Crate]) -> Result<String> {
    let mut text = read(&repository().join("NOTICE"))?;
    append(&mut text, "pbx-ha", &read(&repository().join("LICENSE"))?);
    let rust = "Copyright The Rust Project Developers. MIT OR Apache-2.0, and Unicode-3.0 for its tables of characters.";
    append(&mut text, "Rust's standard library", rust);

    let mut users_of: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for one in crates {
        let mut texts = Vec::new();
        collect_licences(one.folder(), &mut texts)?;
        if texts.is_empty() {
            let authors = one.authors.join(", ");
            texts.push(format!("The crate has no licence file. Authors: {authors}"));
        }
        for licence in texts {
            let user = format!("{} {} ({})", one.name, one.version, one.licence());
            users_of.entry(licence).or_default().insert(user);
        }
    }
    let by_users: BTreeSet<_> = users_of.iter().map(|(text, users)| (users, text)).collect();
    for (users, licence) in by_users {
        let users: Vec<&str> = users.iter().map(String::as_str).collect();
        append(&mut text, &users.join("\n"), licence);
    }

    Ok(text)
}

/// Appends a licence under a heading.
pub fn append(text: &mut String, title: &str, licence: &str) {
    let rule = "=".repeat(79);
    let licence = licence.trim_end();
    write!(text, "\n{rule}\n{title}\n{rule}\n\n{licence}\n").expect("a string takes any text");
}

fn linked_crates(target: &str, packages: &[&str]) -> Result<Vec<Crate>> {
    #[derive(Deserialize)]
    struct Metadata {
        packages: Vec<Crate>,
    }
    // `cargo metadata` has the features of the whole workspace, and so more crates than a build of these packages.
    let mut tree = cargo();
    tree.args(["tree", "--locked", "--prefix=none", "--color=never"]);
    tree.arg("--edges=normal,no-proc-macro");
    tree.args(["--target", target]);
    for package in packages {
        tree.args(["--package", package]);
    }
    let tree = output_of(&mut tree)?;
    let linked: BTreeSet<(&str, &str)> = tree
        .lines()
        .filter_map(|line| line.split_once(" v"))
        .filter_map(|(name, rest)| Some((name, rest.split(' ').next()?)))
        .collect();
    let mut metadata = cargo();
    metadata.args(["metadata", "--format-version=1", "--locked"]);
    metadata.args(["--filter-platform", target]);
    let Metadata { mut packages } =
        serde_json::from_str(&output_of(&mut metadata)?).context("read cargo metadata")?;
    packages.retain(|one| linked.contains(&(one.name.as_str(), one.version.as_str())));
    ensure!(
        packages.len() == linked.len(),
        "cargo tree and cargo metadata name different crates"
    );
    packages.retain(|one| one.source.is_some());
    Ok(packages)
}

fn sqlite_version(crates: &[Crate]) -> Result<String> {
    let sys = crates.iter().find(|one| one.name == "libsqlite3-sys");
    let folder = sys.context("no crate brings SQLite")?.folder();
    let header = read(&folder.join("sqlite3/sqlite3.h"))?;
    let mut lines = header.lines();
    let version = lines.find_map(|line| line.strip_prefix("#define SQLITE_VERSION "));
    let version = version.context("sqlite3.h names no version")?;
    Ok(version.trim().trim_matches('"').to_owned())
}

/// Looks in subfolders too: code that a crate has taken from elsewhere has its licence beside it.
fn collect_licences(folder: &Path, texts: &mut Vec<String>) -> Result<()> {
    let context = || format!("list {}", folder.display());
    for entry in fs::read_dir(folder).with_context(context)? {
        let entry = entry.with_context(context)?;
        let name = entry.file_name().to_string_lossy().to_uppercase();
        let path = entry.path();
        let is_source = path.extension().is_some_and(|kind| kind == "rs");
        if entry.file_type().with_context(context)?.is_dir() {
            collect_licences(&path, texts)?;
        } else if !is_source && LICENCE_FILES.iter().any(|start| name.starts_with(start)) {
            texts.push(read(&path)?.replace("\r\n", "\n").trim().to_owned());
        }
    }
    Ok(())
}

fn read(path: &Path) -> Result<String> {
    let bytes = fs::read(path).with_context(|| format!("read {}", path.display()))?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
