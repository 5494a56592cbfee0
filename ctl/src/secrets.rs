//! The files with pbx-ha's secrets on this server, and what to do about one that Asterisk's user has read. Changes nothing.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use pbx_crds::sidecar_config::SidecarConfig;

pub const FOLDER: &str = "/etc/pbx-ha";
pub const KEY: &str = "/etc/pbx-ha/key";
pub const TOKEN: &str = "/etc/pbx-ha/token";
/// The sidecar's unit names it, and [`HOME`].
const COMMANDS_ENV: &str = "/etc/pbx-ha/commands.env";
pub const HOME: &str = "/etc/pbx-ha/home";
pub const CURLRC: &str = "/etc/pbx-ha/home/.curlrc";
/// Whoever can change one of these can run commands as root, or with the sidecar's group.
pub const SETTINGS_OF_UNIT: [&str; 4] = [FOLDER, COMMANDS_ENV, HOME, CURLRC];
/// Only the sidecar's unit has it.
pub const GROUP: &str = "pbx-ha";
/// The names of the units and of the manual. They count before the sidecar's file names them.
const USUAL: [(&str, Kind); 9] = [
    (KEY, Kind::Key),
    ("/etc/pbx-ha/key-next", Kind::Key),
    (TOKEN, Kind::Token),
    (COMMANDS_ENV, Kind::CommandsEnv),
    ("/etc/pbx-ha/backups.env", Kind::StoreCredentials),
    ("/etc/pbx-ha/ami-users.yaml", Kind::AmiUsers),
    ("/etc/pbx-ha/tls.key", Kind::TlsKey),
    ("/etc/mysql/pbx-ha/password", Kind::Mariadb),
    ("/etc/mysql/pbx-ha/key.pem", Kind::Mariadb),
];
/// How a line with a key of age begins.
const AGE_IDENTITY: &str = "AGE-SECRET-KEY-";
const MAX_IDENTITY_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Key,
    Token,
    CommandsEnv,
    /// Any file below [`HOME`], such as `.aws/credentials`.
    OfHome,
    StoreCredentials,
    /// A key of age that the sidecar's file names.
    Identity,
    /// Any other, which is for `restore`.
    SpareIdentity,
    Kubeconfig,
    AmiUsers,
    /// The `secretFile` of one of them.
    AmiSecret,
    TlsKey,
    Mariadb,
    JoinFile,
}

impl Kind {
    pub fn replacement(self) -> &'static str {
        match self {
            Self::Key => "run pbxctl rotate-key",
            Self::Token => "replace the token on all servers",
            Self::CommandsEnv | Self::OfHome | Self::Kubeconfig => {
                "replace the credentials in it, and revoke the old ones"
            }
            Self::StoreCredentials => {
                "replace the store's credentials, and revoke the old ones at the store"
            }
            Self::Identity | Self::SpareIdentity => {
                "encrypt backups to a new key of age; the old one opens all earlier archives"
            }
            Self::AmiUsers | Self::AmiSecret => "replace the secrets of the AMI users in it",
            Self::TlsKey => "replace key and certificate",
            Self::Mariadb => "check the database, to which it gives access",
            Self::JoinFile => {
                "delete it, run pbxctl rotate-key, and replace the token and the passwords of Asterisk's files and a GUI"
            }
        }
    }

    /// Only root needs the others.
    pub fn is_for_sidecar(self) -> bool {
        !matches!(
            self,
            Self::CommandsEnv | Self::SpareIdentity | Self::Mariadb | Self::JoinFile
        )
    }

    /// Whether Asterisk or a script of its user may need the same file.
    pub fn may_be_shared(self) -> bool {
        matches!(self, Self::TlsKey | Self::AmiSecret)
    }
}

/// Those that `config` names, whether they exist or not.
fn required(config: &SidecarConfig) -> Vec<(PathBuf, Kind)> {
    let backups = config.backups.as_ref();
    let credentials = backups.and_then(|it| it.s3.as_ref()?.credentials_file.as_ref());
    let identity = backups.and_then(|it| it.start_from.as_ref()?.identity_file.as_ref());
    present([
        (Some(&config.heartbeat.key_file), Kind::Key),
        (config.doors.token_file.as_ref(), Kind::Token),
        (credentials, Kind::StoreCredentials),
        (identity, Kind::Identity),
    ])
}

/// The [`required`] ones, and all others that exist.
pub fn all(config: Option<&SidecarConfig>) -> BTreeMap<PathBuf, Kind> {
    let of_home = files_below(Path::new(HOME)).into_iter();
    let in_folder = files_below(Path::new(FOLDER)).into_iter();
    let recognised = in_folder.filter_map(|path| recognise(&path).map(|kind| (path, kind)));
    // Of two kinds for one path the later one counts.
    let found = (of_home.map(|path| (path, Kind::OfHome)))
        .chain(USUAL.map(|(path, kind)| (path.into(), kind)))
        .chain(recognised)
        .chain(config.into_iter().flat_map(optional));
    let existing = found.filter(|(path, _)| path.is_file());
    existing
        .chain(config.into_iter().flat_map(required))
        .collect()
}

fn optional(config: &SidecarConfig) -> Vec<(PathBuf, Kind)> {
    let mut next_key = config.heartbeat.key_file.clone();
    next_key.as_mut_os_string().push("-next");
    let (doors, kubernetes) = (&config.doors, config.kubernetes.as_ref());
    let users = doors.ami.as_ref().and_then(|it| it.users_file.as_ref());
    let mut found = present([
        (Some(&next_key), Kind::Key),
        (
            kubernetes.and_then(|it| it.kubeconfig.as_ref()),
            Kind::Kubeconfig,
        ),
        (users, Kind::AmiUsers),
        (doors.tls.as_ref().map(|tls| &tls.key), Kind::TlsKey),
    ]);
    let users = users.filter(|path| path.is_file());
    let text = users.and_then(|path| pbx_support::text::read(path).ok());
    let of_users = ami_secret_files(&text.unwrap_or_default());
    found.extend(of_users.into_iter().map(|path| (path, Kind::AmiSecret)));
    found
}

fn present(named: [(Option<&PathBuf>, Kind); 4]) -> Vec<(PathBuf, Kind)> {
    let with_path = |(path, kind): (Option<&PathBuf>, Kind)| Some((path?.clone(), kind));
    named.into_iter().filter_map(with_path).collect()
}

/// The sidecar reports a file that is wrong.
fn ami_secret_files(users: &str) -> Vec<PathBuf> {
    let users: Vec<serde_yaml::Value> = serde_yaml::from_str(users).unwrap_or_default();
    let files = users.iter().filter_map(|user| user["secretFile"].as_str());
    files.map(PathBuf::from).collect()
}

/// The files that are not empty. No link is followed.
pub fn files_below(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(it) if it.is_dir() => files.extend(files_below(&entry.path())),
            Ok(it) if it.is_file() && it.len() > 0 => files.push(entry.path()),
            _ => {}
        }
    }
    files
}

/// A secret that nothing names.
fn recognise(path: &Path) -> Option<Kind> {
    if path.extension().is_some_and(|it| it == "join") {
        Some(Kind::JoinFile)
    } else {
        is_identity(path).then_some(Kind::SpareIdentity)
    }
}

/// One for `restore --identity` has any name, and is not in the sidecar's file.
fn is_identity(path: &Path) -> bool {
    let has_key = |text: String| {
        let mut lines = text.lines();
        lines.any(|line| line.trim_start().starts_with(AGE_IDENTITY))
    };
    fs::metadata(path).is_ok_and(|it| it.len() <= MAX_IDENTITY_BYTES)
        && pbx_support::text::read(path).is_ok_and(has_key)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_secret_that_the_sidecars_file_leads_to_is_found() {
        let folder = tempfile::tempdir().unwrap();
        let at = folder.path().display();
        let users =
            format!("\u{feff}- {{name: a, secret: b}}\r\n- {{name: c, secretFile: {at}/desk}}\r\n");
        for name in ["k-next", "kube", "users", "desk", "tls"] {
            fs::write(folder.path().join(name), &users).unwrap();
        }
        let config = format!(
            "{{cluster: a, nodes: [], asterisk: {{}}, heartbeat: {{keyFile: {at}/k}}, kubernetes: {{namespace: a, lease: a, kubeconfig: {at}/kube}},
              doors: {{tokenFile: {at}/t, ami: {{usersFile: {at}/users}}, tls: {{certificate: {at}/crt, key: {at}/tls}}}},
              backups: {{s3: {{endpoint: 'https://a', bucket: abc, credentialsFile: {at}/s3}}, startFrom: {{identityFile: {at}/age}}}}}}"
        );
        let found = all(Some(&serde_yaml::from_str(&config).unwrap()));
        let own = found.iter().filter_map(|(path, kind)| {
            Some((path.strip_prefix(folder.path()).ok()?.to_str()?, *kind))
        });
        let expected = [
            ("age", Kind::Identity),
            ("desk", Kind::AmiSecret),
            ("k", Kind::Key),
            ("k-next", Kind::Key),
            ("kube", Kind::Kubeconfig),
            ("s3", Kind::StoreCredentials),
            ("t", Kind::Token),
            ("tls", Kind::TlsKey),
            ("users", Kind::AmiUsers),
        ];
        assert_eq!(own.collect::<Vec<_>>(), expected);
    }
}
