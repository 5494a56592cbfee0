//! Validates the section `backups`. What it names is read at each use, so a missing file keeps no node from starting.

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::tz::TimeZone;
use pbx_backup::folders::parse_include;
use pbx_backup::store::schedule::Schedule;
use pbx_backup::store::{check_endpoint, encryption};
use pbx_crds::sidecar_config::SidecarConfig;

pub(super) fn check(file: &SidecarConfig, problems: &mut Vec<String>) {
    let Some(spec) = &file.backups else { return };
    let schedule = spec.schedule.as_deref();
    let is_encrypted = !spec.encrypt_to.is_empty();
    let errors = [
        schedule.and_then(|it| Schedule::parse(it, TimeZone::UTC, Timestamp::now()).err()),
        spec.s3.as_ref().and_then(|it| check_endpoint(it).err()),
        is_encrypted
            .then(|| encryption::encryptor(&spec.encrypt_to).err())
            .flatten(),
    ];
    problems.extend(errors.iter().flatten().map(ToString::to_string));
    let retention = spec.retention.unwrap_or_default();
    let rules = [
        (
            spec.s3.is_some() == spec.folder.is_some(),
            "backups: set one destination, either s3 or folder",
        ),
        (
            spec.claim_name.is_some() || spec.secret_name.is_some(),
            "backups: claimName and secretName are for a PbxCluster: use folder, and s3.credentialsFile",
        ),
        (
            spec.s3
                .as_ref()
                .is_some_and(|it| it.credentials_file.is_none()),
            "backups.s3.credentialsFile: missing: name a file with AWS_ACCESS_KEY_ID=... and AWS_SECRET_ACCESS_KEY=...",
        ),
        (
            spec.folder
                .iter()
                .any(|it| !it.is_absolute() || is_saved(file, it)),
            "backups.folder: write an absolute path outside Asterisk's folders, such as /mnt/backups",
        ),
        (
            [retention.days, retention.count].contains(&Some(0)),
            "backups.retention: days and count begin at 1: raise it, or leave it out",
        ),
        (
            !spec.include.is_empty()
                && parse_include(&spec.include.join(",")).as_ref() != Some(&spec.include),
            "backups.include: list folders of the spool, such as [monitor, recording], or write [all]",
        ),
    ];
    let broken = rules.into_iter().filter(|(is_broken, _)| *is_broken);
    problems.extend(broken.map(|(_, problem)| problem.to_owned()));
}

/// Archives there would be replicated, and saved in the next archive.
fn is_saved(file: &SidecarConfig, folder: &Path) -> bool {
    let asterisk = &file.asterisk;
    let own = ["/var/lib/asterisk", "/var/spool/asterisk"].map(PathBuf::from);
    let mut folders = (own.iter().chain(&asterisk.copied_folders))
        .chain(asterisk.user_dirs.iter().chain(&asterisk.managed_dir));
    folders.any(|it| folder.starts_with(it))
}
