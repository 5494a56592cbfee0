//! What Asterisk's user can read of this server's secrets, and change of what root and the sidecar trust. And which files the sidecar may not use.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::Access;

use super::Finding;
use crate::asterisk_access::AsteriskUser;
use crate::cluster::server::{DEFAULT_FILE, Server};
use crate::secrets::{self, Kind, SETTINGS_OF_UNIT};
use crate::sidecar_access::SidecarUser;

const STEPS: &str = "\"Secrets\" in the manual's reference/standalone.md";

/// `process` is the running sidecar's folder in /proc.
pub fn check(server: &Server, process: Option<&Path>) -> Vec<Finding> {
    // A voter that was set up by hand may have no such user.
    let asterisk = AsteriskUser::find().ok();
    let secrets = secrets::all(Some(&server.config));
    let each = secrets.iter();
    let mut findings: Vec<_> = each
        .map(|(path, kind)| secret(path, *kind, asterisk.as_ref()))
        .collect();
    let sidecar = match process {
        Some(process) => SidecarUser::of_process(process).ok(),
        None if server.path == Path::new(DEFAULT_FILE) => SidecarUser::of_unit().ok(),
        None => None,
    };
    let refused = sidecar.as_ref().map(|it| it.refused(other_files(server)));
    findings.extend(refused.iter().flatten().flatten().map(|path| {
        let shown = path.display();
        Finding::warning("rights", format!("the sidecar may not use {shown}")).fix(
            "give it and its folders the group asterisk, which must be able to read a file or a script and to run a program; or move it to /etc/pbx-ha",
        )
    }));
    let unreadable = sidecar.and_then(|it| it.unreadable(&secrets).ok());
    findings.extend(unreadable.iter().flatten().map(|path| {
        let message = format!("the sidecar cannot read {}", path.display());
        Finding::warning("rights", message).fix(format!(
            "unless only root needs it, open it and its folders to the sidecar by {STEPS}"
        ))
    }));
    let settings = SETTINGS_OF_UNIT.map(PathBuf::from);
    let trusted = secrets.keys().chain(&settings).chain([&server.path]);
    // Without root each secret has a warning already.
    let writable: BTreeSet<_> = trusted
        .filter(|path| path.exists())
        .filter_map(|path| asterisk.as_ref()?.writable_part(path).ok()?)
        .collect();
    findings.extend(writable.iter().map(|part| {
        let shown = part.display();
        let message = format!(
            "Asterisk's user can write {shown}, and so change settings or secrets of pbx-ha"
        );
        Finding::warning("rights", message)
            .fix("give it to root alone, or move the file of pbx-ha out of that folder")
    }));
    findings
}

/// What the sidecar needs beside its secrets. A running one may not have opened these since they were replaced.
fn other_files<'a>(server: &'a Server) -> BTreeMap<&'a Path, Access> {
    let config = &server.config;
    let hooks = config.hooks.iter().map(|it| &it.command);
    let sensors = config.health.sensors.iter().map(|it| &it.command);
    let network = config.network.iter().flat_map(|it| &it.commands);
    let network = network.flat_map(|it| [&it.check, &it.take]);
    let commands = || hooks.clone().chain(sensors.clone()).chain(network.clone());
    let absolute = |words: &'a [String]| words.iter().map(Path::new).filter(|it| it.is_absolute());
    let programs = commands().flat_map(|it| absolute(&it[..it.len().min(1)]));
    // As in `[/bin/sh, /etc/pbx-ha/hook.sh]`.
    let scripts = commands()
        .flat_map(|it| absolute(it))
        .filter(|it| is_script(it));
    let certificate = config.doors.tls.iter().map(|it| it.certificate.as_path());
    let read = certificate.chain([server.path.as_path()]).chain(scripts);
    let mut needed: BTreeMap<_, _> = read.map(|path| (path, Access::READ_OK)).collect();
    for program in programs {
        *needed.entry(program).or_insert(Access::empty()) |= Access::EXEC_OK;
    }
    needed
}

fn is_script(path: &Path) -> bool {
    let has_interpreter = || -> io::Result<bool> {
        let mut start = [0; 2];
        fs::File::open(path)?.read_exact(&mut start)?;
        Ok(start == *b"#!")
    };
    path.is_file()
        && (path.extension() == Some("sh".as_ref()) || has_interpreter().unwrap_or(false))
}

fn secret(path: &Path, kind: Kind, asterisk: Option<&AsteriskUser>) -> Finding {
    let shown = path.display();
    let rights = || -> io::Result<_> {
        let is_read = asterisk.map_or(Ok(false), |user| user.can_read(path))?;
        Ok((fs::metadata(path)?.mode(), is_read))
    };
    let replacement = kind.replacement();
    match rights() {
        // The home is closed as a whole.
        Ok((mode, _)) if mode & 0o006 != 0 && kind != Kind::OfHome => Finding::warning(
            "rights",
            format!("the mode of {shown} gives every user access"),
        )
        .fix(format!("close it by {STEPS}; then {replacement}")),
        Ok((_, true)) => {
            let unless = if kind.may_be_shared() {
                "unless Asterisk or a script needs it too, "
            } else {
                ""
            };
            Finding::warning("rights", format!("Asterisk's user can read {shown}"))
                .fix(format!("{unless}close it by {STEPS}; then {replacement}"))
        }
        Ok(_) => Finding::ok("rights", format!("{shown} is closed to other users")),
        Err(error) if error.kind() == ErrorKind::PermissionDenied => {
            Finding::warning("rights", format!("who can read {shown} is not checked"))
                .fix("run this as root")
        }
        Err(error) => Finding::failed("rights", format!("cannot read {shown}: {error}"))
            .fix("copy it from another server"),
    }
}
