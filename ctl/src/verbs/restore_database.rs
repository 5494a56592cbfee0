//! `restore --with-database`: on the active server, puts MariaDB and Asterisk's files back too.
//!
//! A GUI keeps an extension in its database, in AstDB and in voicemail.conf, so only all of them together bring one back.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, Read, Seek as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, bail, ensure};
use flate2::read::GzDecoder;
use pbx_crds::role_services::{BACKUP_FOLDER, GUI};
use tar::{Archive, Builder, Header};

use super::apply::managed_server;
use super::backup_services::command_of;
use crate::PROBLEM_EXIT_CODE;
use crate::cluster::Cluster;
use crate::cluster::server::Server;
use crate::options::Options;
use crate::relative_path::stays_inside;
use crate::{asterisk_user, terminal};

/// Where the present state is saved first.
pub const SAVED_IN: &str = "/var/backups/pbx-ha";
const MANIFEST: &str = "manifest.json";
const CONFIGURATION: &str = "configuration";
const MARIADB: &str = "mariadb";

pub struct Restore<'a> {
    server: &'a Server,
    managed_dir: &'a Path,
}

/// The parts of an archive that the sidecar passes over.
pub struct Parts {
    dump: File,
    /// A tar of Asterisk's files.
    files: File,
    /// The GUI's folders of which the archive has nothing.
    lacking: Vec<PathBuf>,
}

fn scratch_file() -> Result<File> {
    tempfile::tempfile_in("/var/tmp").context("cannot make a file in /var/tmp")
}

/// Its messages go to the terminal.
fn run(command: &mut Command, input: Stdio) -> Result<()> {
    let program = command.get_program().to_string_lossy().into_owned();
    let status = command.stdin(input).stdout(io::stderr()).status();
    let status = status.with_context(|| format!("cannot run {program}"))?;
    ensure!(
        status.success(),
        "{program} has failed: do what it says above"
    );
    Ok(())
}

/// What follows `folder` in an entry's path, with or without one folder around the whole archive.
fn below<'a>(path: &'a Path, folder: &str) -> Option<&'a Path> {
    let inner = path.strip_prefix(path.iter().next()?).ok()?;
    let is_wrapped = !["folders", "spool", "voicemail", CONFIGURATION]
        .iter()
        .any(|it| path.starts_with(it));
    let rest = path
        .strip_prefix(folder)
        .ok()
        .or(inner.strip_prefix(folder).ok().filter(|_| is_wrapped))?;
    stays_inside(rest).then_some(rest)
}

impl<'a> Restore<'a> {
    /// Changes nothing.
    pub fn check(cluster: &'a Cluster, active: &str) -> Result<Self> {
        let Cluster::Servers(server) = cluster else {
            bail!(
                "--with-database is for servers with a replicated MariaDB: on Kubernetes, restore a database with its own tools"
            );
        };
        ensure!(
            server.node == active,
            "the database takes writes on {active}: run this there"
        );
        let managed_dir = managed_server(cluster)?
            .config
            .asterisk
            .managed_dir
            .as_deref();
        let restore = Self {
            server,
            managed_dir: managed_dir.context("it has a managedDir")?,
        };
        ensure!(
            restore.service(MARIADB)?.is_some(),
            "this cluster has no service {MARIADB}: leave out --with-database"
        );
        restore.service(GUI)?;
        Ok(restore)
    }

    fn service(&self, name: &str) -> Result<Option<Command>> {
        let mut services = self.server.config.services.iter();
        let service = services.find(|it| it.name == name && !it.command.is_empty());
        service.map(|it| command_of(self.server, it)).transpose()
    }

    fn pbxctl(&self) -> Result<Command> {
        let mut command = Command::new(std::env::current_exe()?);
        command.arg("--config").arg(&self.server.path);
        Ok(command)
    }

    /// Reads all of `archive`, and returns a copy of it with its parts. Changes nothing.
    pub fn read(&self, mut archive: impl Read) -> Result<(File, Parts)> {
        let mut copy = scratch_file()?;
        io::copy(&mut archive, &mut copy).context("cannot copy it to /var/tmp")?;
        copy.rewind()?;
        let mut lacking = self.server.config.asterisk.copied_folders.clone();
        lacking.retain(|it| it.starts_with("/var/www"));
        let (mut dump, mut files) = (None, Builder::new(scratch_file()?));
        let (mut archive, mut has_modes) = (Archive::new(GzDecoder::new(&copy)), false);
        for entry in archive.entries()? {
            let mut entry = entry.context("it is damaged, or no archive of pbxctl backup")?;
            let path = entry.path()?.into_owned();
            if !entry.header().entry_type().is_file() {
                continue;
            }
            if path.ends_with(MANIFEST)
                && path.iter().count() <= 2
                && below(&path, CONFIGURATION).is_none()
            {
                let manifest = serde_json::from_reader::<_, serde_json::Value>(entry);
                has_modes |= manifest.is_ok_and(|it| it["hasModes"] == true);
            } else if below(&path, BACKUP_FOLDER) == Some(Path::new(MARIADB)) {
                io::copy(&mut entry, dump.insert(scratch_file()?))?;
            } else if let Some(name) = below(&path, CONFIGURATION).filter(|it| !self.is_linked(it))
            {
                let mut header = Header::new_gnu();
                header.set_size(entry.size());
                let saved = entry.header().mode().ok().filter(|_| has_modes);
                header.set_mode(saved.map_or_else(|| self.mode_of(name), |it| it & 0o777));
                files.append_data(&mut header, name, entry)?;
            } else if let Some(name) = below(&path, "folders") {
                lacking.retain(|it| !Path::new("/").join(name).starts_with(it));
            }
        }
        // gzip's checksum is at the end.
        io::copy(&mut archive.into_inner(), &mut io::sink()).context("it is damaged")?;
        let mut dump = dump.context("it has no database: leave out --with-database, or take an archive that pbxctl backup has made on a server")?;
        let mut files = files.into_inner()?;
        [&mut copy, &mut dump, &mut files]
            .into_iter()
            .try_for_each(File::rewind)?;
        Ok((
            copy,
            Parts {
                dump,
                files,
                lacking,
            },
        ))
    }

    /// A link leads to a file of one of the GUI's modules, or to a certificate, which are not Asterisk's files.
    fn is_linked(&self, name: &Path) -> bool {
        let mut parts = name.ancestors().filter(|it| !it.as_os_str().is_empty());
        parts.any(|it| self.managed_dir.join(it).is_symlink())
    }

    /// An archive from before 0.5.0 does not have the modes of Asterisk's files.
    fn mode_of(&self, name: &Path) -> u32 {
        match fs::metadata(self.managed_dir.join(name)) {
            #[cfg(unix)]
            Ok(present) => std::os::unix::fs::PermissionsExt::mode(&present.permissions()) & 0o777,
            _ => 0o660,
        }
    }

    /// Saves what it can of all that is going to be replaced, and then restores the database.
    pub fn begin(&self, parts: &Parts, options: &Options) -> Result<()> {
        for folder in &parts.lacking {
            terminal::warn(&format!(
                "{} is not in the archive, and stays as it is. If modules were upgraded since the backup, run fwconsole ma installlocal afterwards",
                folder.display()
            ));
        }
        run(
            Command::new("install").args(["-d", "-m", "700", SAVED_IN]),
            Stdio::null(),
        )?;
        let mut backup = self.pbxctl()?;
        backup.args(["backup", SAVED_IN]);
        let folders = self.server.config.asterisk.copied_folders.iter();
        let folders: Vec<_> = folders
            .filter(|it| !it.starts_with("/var/spool"))
            .map(|it| it.to_string_lossy())
            .collect();
        if !folders.is_empty() {
            backup.args(["--include", &folders.join(",")]);
        }
        let saved = backup.stdin(Stdio::null()).stdout(io::stderr()).status();
        let saved = saved.context("cannot run pbxctl")?;
        // A crashed table is the usual reason for a restore. It fails the dump, and the rest is saved.
        ensure!(
            saved.success() || saved.code() == Some(PROBLEM_EXIT_CODE.into()),
            "the present state could not be saved, and nothing was restored: do what it says above"
        );
        if !saved.success() {
            let consequence = "The present state could not be saved whole, as it says above. The restore replaces that part for good";
            terminal::confirm(options, consequence)?;
            terminal::warn("the restore goes on without a whole copy of the present state");
        }
        let mut database = self.service(MARIADB)?.context("it was checked")?;
        run(database.arg("restore"), parts.dump.try_clone()?.into())
    }

    /// Writes Asterisk's files, and puts them into effect.
    pub fn finish(&self, parts: Parts) -> Result<()> {
        let options = ["--extract", "--touch", "--same-permissions", "--directory"].map(OsStr::new);
        let arguments = [&options[..], &[self.managed_dir.as_os_str()]].concat();
        asterisk_user::run("tar", &arguments, parts.files.into())?;
        // An archive from before the cluster would switch batches of call records off, which takes a restart of Asterisk. `apply` repeats what fails here.
        if let Some(mut gui) = self.service(GUI)? {
            let _ = run(gui.arg("adapt"), Stdio::null());
        }
        // Before the GUI's own Apply, which logs in to AMI with the restored password. It may end with warnings, which it has printed.
        let applied = run(self.pbxctl()?.args(["apply", "--no-trial"]), Stdio::null());
        self.service(GUI)?
            .map_or(applied, |mut gui| run(gui.arg("apply"), Stdio::null()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_asterisks_own_files_count_as_configuration() {
        let name =
            |path: &'static str| below(Path::new(path), CONFIGURATION).and_then(Path::to_str);
        assert_eq!(
            ["configuration/keys/a.pem", "office/configuration/a.conf"].map(name),
            [Some("keys/a.pem"), Some("a.conf")]
        );
        assert_eq!(
            [
                "configuration/../a",
                "voicemail/configuration/a",
                "a/b/configuration/c"
            ]
            .map(name),
            [None; 3]
        );
    }
}
