//! The checks of this server: the sidecar's file, [its secrets](super::rights), its capabilities, nft, and edits that nothing reads.

use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use pbx_asterisk_config::{ports_in, user_files};

use super::{Finding, Verdict};
use crate::cluster::server::{DEFAULT_FILE, Server};
use crate::firewall;
use crate::verbs::init::NOTE;

/// Each with its number in capabilities(7).
const FOR_ADDRESSES: [(&str, u8); 2] = [("CAP_NET_ADMIN", 12), ("CAP_NET_RAW", 13)];
const FOR_DEADLINES: [(&str, u8); 2] = [("CAP_SYS_NICE", 23), ("CAP_IPC_LOCK", 14)];
/// `CAP_NET_BROADCAST`.
const FOR_COMMANDS: u8 = 11;

pub fn check(server: &Server) -> Vec<Finding> {
    let config = &server.config;
    let mut findings = vec![sidecar_file(&server.path)];
    let process = sidecar_process(&server.path);
    findings.extend(super::rights::check(server, process.as_deref()));
    if config.doors.token_file.is_none() {
        let message = "there is no token, so switchover, backup and other actions are refused";
        findings.push(
            Finding::warning("rights", message)
                .fix("set doors.tokenFile, with the same token on all servers"),
        );
    }
    findings.extend(super::open_port(config.doors.http.require_token));
    if !config.vote_only {
        let effective = process.as_deref().and_then(effective_capabilities);
        if config.network.iter().any(|it| it.commands.is_some()) {
            findings.extend(effective.and_then(traceable_commands));
        }
        findings.push(match effective {
            Some(effective) => capabilities(effective, config.network.is_some()),
            None => Finding::warning(
                "rights",
                "the sidecar's capabilities are not known: its process is not to be seen",
            )
            .fix("start pbx-ha-sidecar, and run this as root"),
        });
    }
    if config.network.is_some() {
        findings.push(nft());
    }
    let files = &config.asterisk;
    let of_asterisk = ports_in(&files.config_dir.join("current")).unwrap_or_default();
    let offered = pbx_asterisk_config::offered_in(&files.config_dir.join("current"));
    let commands = firewall::commands(config, &of_asterisk, &offered)
        .replace(":\n  ", ": ")
        .replace("\n  ", ", or ");
    findings.extend(
        commands
            .lines()
            .map(|line| Finding::ok("ports", format!("a firewall must admit, {line}"))),
    );
    if files.managed_dir.is_none() {
        findings.extend(unread_edits(
            Path::new(NOTE),
            &files.defaults_dir,
            &files.user_dirs,
        ));
    }
    findings
}

/// The files beside `note` that were changed after `init` or `join` wrote it, and that the cluster does not have.
fn unread_edits(note: &Path, defaults: &Path, user_dirs: &[PathBuf]) -> Option<Finding> {
    let modified = |path: &Path| fs::metadata(path).and_then(|it| it.modified()).ok();
    let (since, folder, right) = (modified(note)?, note.parent()?, user_dirs.last()?);
    let mut read = user_dirs.iter().map(PathBuf::as_path).chain([defaults]);
    if read.any(|dir| dir.canonicalize().ok() == folder.canonicalize().ok()) {
        return None;
    }
    let (shown, used) = (folder.display(), user_files(user_dirs).unwrap_or_default());
    let unread = match user_files(&[folder.to_owned()]) {
        Ok(unread) => unread,
        Err(error) => {
            let message = format!("{shown} is not checked for edits: {error}");
            return Some(Finding::warning("files", message));
        }
    };
    let edited: Vec<&str> = unread
        .iter()
        .filter(|(name, text)| {
            modified(&folder.join(name)) > Some(since) && used.get(*name) != Some(text)
        })
        .map(|(name, _)| &**name)
        .collect();
    let message = format!(
        "{shown} is not read, but has changes: {}",
        edited.join(", ")
    );
    (!edited.is_empty()).then(|| {
        Finding::warning("files", message).fix(format!(
            "make them in {}, on every server; then touch {}",
            right.display(),
            note.display()
        ))
    })
}

/// The sidecar's own check, by the program beside this one, or else that of `PATH`.
fn sidecar_file(path: &Path) -> Finding {
    let beside = std::env::current_exe()
        .ok()
        .map(|own| own.with_file_name("pbx-sidecar"))
        .filter(|program| program.exists());
    match Command::new(beside.unwrap_or_else(|| "pbx-sidecar".into()))
        .args(["check", "--config"])
        .arg(path)
        .output()
    {
        Ok(output) if output.status.success() => Finding::ok(
            "rights",
            format!("the sidecar accepts {} and its key", path.display()),
        ),
        Ok(output) => Finding::failed("rights", String::from_utf8_lossy(&output.stderr).trim()),
        Err(error) => Finding::warning(
            "rights",
            format!(
                "{} is not checked: cannot start pbx-sidecar: {error}",
                path.display()
            ),
        ),
    }
}

/// The folder in /proc of the running `pbx-sidecar` that reads `config`.
fn sidecar_process(config: &Path) -> Option<PathBuf> {
    let config = config.canonicalize().ok()?;
    let is_sidecar = |process: &PathBuf| {
        let line = fs::read(process.join("cmdline")).unwrap_or_default();
        let words: Vec<&Path> = line
            .split(|byte| *byte == 0)
            .filter(|word| !word.is_empty())
            .map(|word| Path::new(std::ffi::OsStr::from_bytes(word)))
            .collect();
        let [program, verb, flags @ ..] = &words[..] else {
            return false;
        };
        let file = flags.last().copied().unwrap_or(Path::new(DEFAULT_FILE));
        program.ends_with("pbx-sidecar")
            && verb.ends_with("run")
            && file.canonicalize().is_ok_and(|file| file == config)
    };
    fs::read_dir("/proc")
        .ok()?
        .flatten()
        .map(|entry| entry.path())
        .find(is_sidecar)
}

fn effective_capabilities(process: &Path) -> Option<u64> {
    let status = fs::read_to_string(process.join("status")).ok()?;
    u64::from_str_radix(
        status
            .lines()
            .find_map(|line| line.strip_prefix("CapEff:"))?
            .trim(),
        16,
    )
    .ok()
}

fn capabilities(effective: u64, has_addresses: bool) -> Finding {
    let lacking = |needed: [(&str, u8); 2]| {
        let names = needed
            .into_iter()
            .filter(|(_, number)| effective & (1 << number) == 0);
        names
            .map(|(name, _)| name)
            .collect::<Vec<_>>()
            .join(" and ")
    };
    let (result, names, cost) = match (lacking(FOR_ADDRESSES), lacking(FOR_DEADLINES)) {
        (names, _) if has_addresses && !names.is_empty() => (
            Verdict::Failed,
            names,
            "it cannot hold the floating addresses",
        ),
        (_, names) if !names.is_empty() => (
            Verdict::Warning,
            names,
            "a busy server may lose the role needlessly",
        ),
        _ => return Finding::ok("rights", "the sidecar has its capabilities"),
    };
    Finding::new(
        result,
        "rights",
        format!("the sidecar lacks {names}: {cost}"),
    )
    .fix("add to AmbientCapabilities of pbx-ha-sidecar.service")
}

fn traceable_commands(effective: u64) -> Option<Finding> {
    let message = "the sidecar lacks CAP_NET_BROADCAST: Asterisk's user can trace network.commands, and so get key, token and their credentials";
    (effective & (1 << FOR_COMMANDS) == 0).then(|| {
        Finding::warning("rights", message)
            .fix("restart pbx-ha-sidecar.service with this release's unit")
    })
}

fn nft() -> Finding {
    // Only root has /usr/sbin in PATH; a unit has it too.
    let output = ["nft", "/usr/sbin/nft"]
        .into_iter()
        .find_map(|program| Command::new(program).arg("--version").output().ok());
    match output {
        Some(output) => Finding::ok("versions", String::from_utf8_lossy(&output.stdout).trim()),
        None => Finding::failed("versions", "nft is missing, which floating addresses need")
            .fix("install the package nftables"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_floating_addresses_need_the_network_capabilities() {
        let deadlines = (1 << 23) | (1 << 14);
        let results = [
            (deadlines, false),
            (deadlines | (1 << 12), true),
            (0x3000, true),
            (deadlines | 0x3000, true),
        ];
        assert_eq!(
            results.map(|(effective, has_addresses)| capabilities(effective, has_addresses).result),
            [Verdict::Ok, Verdict::Failed, Verdict::Warning, Verdict::Ok]
        );
    }

    #[test]
    fn edit_in_the_folder_that_is_not_read_is_named() {
        let [old, used] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let note = old.path().join("README.pbx-ha");
        let file = fs::File::create(&note).unwrap();
        file.set_modified(std::time::SystemTime::UNIX_EPOCH)
            .unwrap();
        fs::write(old.path().join("rtp.conf"), "; new").unwrap();
        let check = || unread_edits(&note, used.path(), &[used.path().into()]);
        assert!(
            check()
                .unwrap()
                .message
                .ends_with("but has changes: rtp.conf")
        );
        fs::write(used.path().join("rtp.conf"), "; new").unwrap();
        assert!(check().is_none());
    }
}
