//! The folders that the sidecar shares with Asterisk, and its secrets, by the sidecar's file.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use pbx_crds::backups::{BackupsSpec, CLAIM_MOUNTS, SECRET_MOUNTS};
use pbx_crds::names::ASTDB_MOUNT;
use pbx_crds::shared_settings::accepted_copy_of;
use pbx_peer::heartbeat::key_files::next_of;
use pbx_support::fs::{self, Confinement, LinkTargets};

use crate::config::ValidatedConfig;
use crate::shared_settings::store::Store;

const DATA_FOLDERS: [&str; 4] = [
    ASTDB_MOUNT,
    "/var/lib/asterisk",
    "/var/log/asterisk",
    "/var/spool/asterisk",
];

/// `path` is that of the sidecar's file, whose hooks and commands may have credentials.
pub fn build(config: &ValidatedConfig, path: &Path) -> Confinement {
    let (file, mut confinement) = (&config.file, Confinement::default());
    let (asterisk, doors, ami) = (&file.asterisk, &file.doors, file.doors.ami.as_ref());
    // A pod has no other disks. And in Asterisk's container the folder of the defaults is no mount point, so it can be replaced by a link.
    let (of_data, of_defaults) = match config.resource_namespace() {
        Some(_) => (LinkTargets::Shared, LinkTargets::Shared),
        None => (LinkTargets::OtherDisks, LinkTargets::Any),
    };
    confinement.allow(&asterisk.defaults_dir, of_defaults);
    for folder in asterisk.user_dirs.iter().chain(&asterisk.managed_dir) {
        confinement.allow(folder, LinkTargets::Any);
    }

    let (root, voicemail) = (asterisk.file_system(), asterisk.voicemail_folder());
    let spool = voicemail.parent().unwrap_or(&voicemail);
    confinement.allow(spool, of_data);
    for name in DATA_FOLDERS
        .map(PathBuf::from)
        .iter()
        .chain(&asterisk.copied_folders)
    {
        confinement.allow(&root.join(name.strip_prefix("/").unwrap_or(name)), of_data);
    }
    // Root must not lend its rights to an Asterisk that has given them up.
    let owner = fs::metadata(spool).map_or(0, |spool| spool.uid());
    if owner != 0 && rustix::process::geteuid().is_root() {
        confinement.require_disk_owner(owner);
    }

    let sockets = [
        Some(&asterisk.guard_socket),
        doors.haast.as_ref().and_then(|door| door.socket.as_ref()),
        doors.heartbeat.as_ref().map(|door| &door.socket),
        ami.and_then(|door| door.socket.as_ref()),
    ];
    let folders = sockets.into_iter().filter_map(|socket| socket?.parent());
    let folders = folders.chain(ami.and_then(|door| door.spool_dir.as_deref()));
    for folder in folders.chain([&*file.record_dir, &*asterisk.config_dir]) {
        confinement.allow(folder, LinkTargets::Shared);
    }

    let next_key = next_of(&file.heartbeat.key_file);
    let accepted = accepted_copy_of(path);
    let secrets = [
        Some(path),
        Some(&*accepted),
        Some(&*file.heartbeat.key_file),
        Some(&*next_key),
        doors.token_file.as_deref(),
        ami.and_then(|door| door.users_file.as_deref()),
        file.kubernetes
            .as_ref()
            .and_then(|it| it.kubeconfig.as_deref()),
    ];
    for secret in secrets.into_iter().flatten() {
        confinement.hide(secret);
    }
    // By their names alone: a network file system that hangs must not keep the sidecar from starting.
    let folder = file.backups.iter().filter_map(|it| it.folder.as_deref());
    for folder in folder.chain([Path::new(CLAIM_MOUNTS)]) {
        confinement.allow(folder, LinkTargets::Any);
    }
    confinement.hide(Path::new(SECRET_MOUNTS));
    if let Some(file) = Store::of_unit().path() {
        confinement.allow(file.parent().unwrap_or(&file), LinkTargets::Any);
        confinement.hide(&file);
    }
    for secret in file.backups.iter().flat_map(BackupsSpec::secret_files) {
        confinement.hide(secret);
    }
    // Asterisk's own transports may use the same certificate.
    if let Some(tls) = &doors.tls {
        confinement.hide_from_shared(&tls.key);
    }
    confinement
}
