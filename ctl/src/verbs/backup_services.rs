//! Adds the data of a server's services to a backup. Their commands need root, which this program has there.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{Read, Seek as _, Write};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use pbx_crds::copies::CopyLevel;
use pbx_crds::role_services::{BACKUP_FOLDER, RoleService};
use tar::{Archive, Builder, Header};

use crate::cluster::Cluster;
use crate::cluster::server::Server;
use crate::terminal;

/// The services' data on this server.
#[derive(Default)]
pub struct Dumps {
    /// By service, the output of its `backup`.
    files: Vec<(String, File)>,
    /// By service, why there is none. The rest is saved all the same.
    pub failures: Vec<(String, String)>,
}

/// A service's command, without its verb. Like the runner, root refuses one that another user can change or choose.
pub fn command_of(server: &Server, service: &RoleService) -> Result<Command> {
    let (program, arguments) = service.command.split_first().context("it has no command")?;
    for path in [&server.path, Path::new(program)] {
        check_owner(path)?;
    }
    let mut command = Command::new(program);
    command.args(arguments);
    Ok(command)
}

#[cfg(target_os = "linux")]
fn check_owner(path: &Path) -> Result<()> {
    if rustix::process::geteuid().is_root() {
        pbx_support::fs::root_only::check_owner(path).map_err(anyhow::Error::msg)?;
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn check_owner(_: &Path) -> Result<()> {
    anyhow::bail!("run this on one of the servers")
}

/// `None` for a service without data.
fn dump(server: &Server, service: &RoleService) -> Result<Option<File>> {
    let run = |verb: &str, output: Stdio| {
        let mut command = command_of(server, service)?;
        command.arg(verb).stdout(output);
        let ended = command.output().context("cannot run its command")?;
        let errors = String::from_utf8_lossy(&ended.stderr);
        ensure!(
            ended.status.success(),
            "its {verb} failed: {}",
            errors.trim()
        );
        Ok(ended.stdout)
    };
    let checked = run("check", Stdio::piped())?;
    let checked = String::from_utf8_lossy(&checked);
    if !checked.lines().any(|line| line.starts_with("level=")) {
        return Ok(None);
    }
    let file = tempfile::tempfile_in("/var/tmp").context("cannot make a file in /var/tmp")?;
    run("backup", file.try_clone()?.into())?;
    Ok(Some(file))
}

impl Dumps {
    pub fn make(cluster: &Cluster) -> Self {
        let mut dumps = Self::default();
        let Cluster::Servers(server) = cluster else {
            return dumps;
        };
        if server.config.vote_only {
            let statuses = cluster.statuses().into_iter().filter_map(|(_, it)| it.ok());
            let names: BTreeSet<_> = statuses
                .flat_map(|it| it.report.service_positions.into_keys())
                .collect();
            let why = "it can be saved only on a server that has it: run this on the active";
            dumps
                .failures
                .extend(names.into_iter().map(|name| (name, why.into())));
        }
        let services = server.config.services.iter();
        for service in services.filter(|it| !it.command.is_empty()) {
            let name = service.name.clone();
            match dump(server, service) {
                Ok(file) => dumps.files.extend(file.map(|file| (name, file))),
                Err(error) => dumps.failures.push((name, format!("{error:#}"))),
            }
        }
        dumps.warn_of_old_copies(cluster, &server.node);
        dumps
    }

    /// Whether there is nothing to add to an archive.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    fn warn_of_old_copies(&self, cluster: &Cluster, node: &str) {
        for (name, _) in &self.files {
            let status = cluster.sidecar(node).and_then(|it| it.status());
            let mut copies = status.iter().flat_map(|it| &it.report.copies);
            if copies.any(|it| it.name == *name && it.level != CopyLevel::Current) {
                terminal::warn(&format!(
                    "{name} is saved from this server, whose copy is not current: run this on the active"
                ));
            }
        }
    }

    /// The sidecar's `archive` with the dumps at its end.
    pub fn append_to(self, archive: impl Read) -> Result<File> {
        let mut file =
            tempfile::tempfile_in("/var/tmp").context("cannot make a file in /var/tmp")?;
        let mut builder = Builder::new(GzEncoder::new(&mut file, Compression::fast()));
        let mut source = Archive::new(GzDecoder::new(archive));
        for entry in source.entries()?.raw(true) {
            let entry = entry?;
            builder.append(&entry.header().clone(), entry)?;
        }
        // gzip's checksum is at the end.
        std::io::copy(&mut source.into_inner(), &mut std::io::sink())?;
        for (name, mut dump) in self.files {
            let mut header = Header::new_gnu();
            header.set_size(dump.metadata()?.len());
            header.set_mode(0o600);
            header.set_uid(0);
            header.set_gid(0);
            header.set_mtime(jiff::Timestamp::now().as_second().unsigned_abs());
            dump.rewind()?;
            builder.append_data(&mut header, Path::new(BACKUP_FOLDER).join(&name), dump)?;
            terminal::note(&format!(
                "{name} is in the archive as {BACKUP_FOLDER}/{name}."
            ));
        }
        builder.into_inner()?.finish()?.flush()?;
        file.rewind()?;
        Ok(file)
    }
}
