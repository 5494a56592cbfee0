//! What `init` prints and `join` reads: a tar.gz with the single files that no replicated folder has, and a list of facts. It holds passwords.

use std::fs;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::system::{self, command, output_of};

/// Lines `KEY=VALUE`. A key may repeat, and an unknown one is for later releases.
const LIST: &str = "pbx-ha-gui.list";
/// The limit of a join file for each service.
const MAX_BYTES: usize = 4 << 20;
/// By folder, the patterns of names with at most one `*`. Only root can replace any of these names.
const SINGLE_FILES: [(&str, &[&str]); 7] = [
    (
        "etc",
        &[
            "freepbx.conf",
            "issabelpbx.conf",
            "issabel.conf",
            "amportal.conf",
            "odbc.ini",
            "odbcinst.ini",
            "apache2",
            "php",
        ],
    ),
    ("etc/logrotate.d", &["freepbx*", "issabelpbx*"]),
    (
        "etc/systemd/system",
        &[
            "freepbx.service",
            "issabelpbx.service",
            "apache2.service.d",
            "php*-fpm.service.d",
        ],
    ),
    ("usr/sbin", &["fwconsole", "amportal"]),
    ("usr/bin", &["fwconsole", "amportal"]),
    ("usr/local/sbin", &["fwconsole", "amportal"]),
    ("usr/local/bin", &["fwconsole", "amportal"]),
];

fn matches(pattern: &str, name: &str) -> bool {
    match pattern.split_once('*') {
        Some((start, end)) => name
            .strip_prefix(start)
            .is_some_and(|rest| rest.ends_with(end)),
        None => name == pattern,
    }
}

/// The single files below `root`, which is / or an unpacked bundle, by relative paths.
pub fn single_files(root: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for (folder, patterns) in SINGLE_FILES {
        let mut names = system::names_in(root.join(folder));
        names.retain(|name| patterns.iter().any(|it| matches(it, name)));
        found.extend(names.iter().map(|name| Path::new(folder).join(name)));
    }
    found.retain(|path| !super::fwconsole::is_own(&root.join(path)));
    found
}

pub fn pack(facts: &[(&str, String)]) -> Result<Vec<u8>> {
    let work = tempfile::tempdir().context("cannot make a temporary folder")?;
    let lines: Vec<_> = facts
        .iter()
        .map(|(key, value)| format!("{key}={value}\n"))
        .collect();
    fs::write(work.path().join(LIST), lines.concat())?;
    let files = single_files(Path::new("/"));
    let mut tar = command("tar");
    tar.args(["--create", "--gzip", "--directory"])
        .arg(work.path());
    let bytes = output_of(tar.args([LIST, "--directory=/"]).args(&files))?;
    let shown: Vec<_> = files
        .iter()
        .map(|it| format!("/{}", it.display()))
        .collect();
    ensure!(
        bytes.len() < MAX_BYTES,
        "the GUI's single files are more than 4 MiB. Move what is not configuration out of: {}",
        shown.join(" ")
    );
    Ok(bytes)
}

pub struct Bundle {
    /// Inside a folder that only root may enter: the files keep their owners and modes.
    pub root: PathBuf,
    facts: String,
    _work: TempDir,
}

impl Bundle {
    pub fn read_input() -> Result<Self> {
        ensure!(
            !io::stdin().is_terminal(),
            "join reads what init has printed from its standard input"
        );
        let work = tempfile::tempdir().context("cannot make a temporary folder")?;
        let root = work.path().join("root");
        system::make_folder(work.path(), 0o700).and_then(|()| system::make_folder(&root, 0o700))?;
        let mut tar = command("tar");
        tar.args([
            "--extract",
            "--gzip",
            "--same-owner",
            "--same-permissions",
            "--directory",
        ])
        .arg(&root);
        let facts = output_of(tar.stdin(Stdio::inherit()))
            .ok()
            .and_then(|_| fs::read_to_string(root.join(LIST)).ok());
        let facts = facts.context("the GUI's files from the first server are damaged or missing. Copy the file for joining again")?;
        Ok(Self {
            root,
            facts,
            _work: work,
        })
    }

    pub fn listed<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.facts
            .lines()
            .filter_map(move |it| it.strip_prefix(key)?.strip_prefix('='))
    }
}

#[cfg(test)]
#[path = "bundle_sample_tests.rs"]
mod sample_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bundle_can_place_only_known_files() {
        let root = tempfile::tempdir().unwrap();
        let names = [
            "etc/freepbx.conf",
            "etc/logrotate.d/freepbx-core",
            "etc/systemd/system/php8.2-fpm.service.d",
        ];
        for name in names.iter().chain(&[
            "etc/shadow",
            "etc/systemd/system/php-evil.service",
            "usr/sbin/fwconsole2",
        ]) {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "").unwrap();
        }
        assert_eq!(single_files(root.path()), names.map(PathBuf::from));
    }
}
