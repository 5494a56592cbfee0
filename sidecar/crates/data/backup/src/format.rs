//! The layout of an archive. Pure.
//!
//! ```text
//!  manifest.json                             what it is; first
//!  configuration/pjsip.conf                  the user's files
//!  astdb/0000.jsonl                          a line for each key
//!  registrations/0000.jsonl                  a line for each phone
//!  voicemail/default/100/INBOX/msg0000.txt   as Asterisk keeps them
//!  folders/var/lib/asterisk/moh/a.wav        further folders, by their paths
//!  spool/monitor/a.wav                       those of them that are in /var/spool/asterisk
//!  services/mariadb                          on servers: the output of a service's `backup`
//!  left-out.jsonl                            a line for each file that could not be saved, if any; last
//! ```
//!
//! The large folders are written last, and there are [checkpoints](super::checkpoint) between the files.
//! Any order is read, with or without one folder around it all: people pack what they have unpacked.

use std::path::{Component, Path, PathBuf};

use jiff::Timestamp;
use pbx_crds::copied_folders;
use pbx_crds::role_services::BACKUP_FOLDER;
use pbx_replication::for_backups::RawPath;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// The archive format version. Adding a field keeps the version; changing a meaning raises it.
pub const FORMAT: u32 = 1;
/// The manifest's file name.
pub const MANIFEST: &str = "manifest.json";
/// The files that the archive lacks.
pub const LEFT_OUT: &str = "left-out.jsonl";
/// Folders in an archive.
pub const CONFIGURATION: &str = "configuration";
pub const KEYS: &str = "astdb";
pub const REGISTRATIONS: &str = "registrations";
pub const VOICEMAIL: &str = "voicemail";
const SPOOL: &str = "spool";
const FOLDERS: &str = "folders";
/// What `spool/` stands for.
pub const SPOOL_DIR: &str = "/var/spool/asterisk";

/// An archive's metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Manifest {
    /// The version of the archive format.
    pub format: u32,
    /// The version of the sidecar that wrote the archive.
    pub version: String,
    /// The cluster's name.
    pub cluster: String,
    /// Of a stored archive: what tells the cluster from others of its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<String>,
    /// The node that wrote the archive.
    pub node: String,
    /// That node's role: `active` or `standby`.
    pub role: String,
    /// When the backup started.
    pub created_at: Timestamp,
    /// The user's files for Asterisk have their own modes. Before 0.5.0 all have 640.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_modes: bool,
    /// Item counts at the start of the backup.
    pub counts: Counts,
    /// Omitted data, with reasons.
    pub left_out: Vec<LeftOut>,
    /// Those of them that nobody has chosen to omit, but for single files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<LeftOut>,
}

/// How many items an archive has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Counts {
    /// The user's files for Asterisk.
    pub configuration_files: usize,
    /// Keys of Asterisk's database.
    pub keys: usize,
    /// Of phones.
    pub registrations: usize,
    /// Of voicemail.
    pub messages: usize,
    /// Files and links of the further folders.
    pub files: usize,
}

/// Data omitted from an archive.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeftOut {
    /// The kind of data, or a folder's path.
    pub what: String,
    /// Why the data is omitted, and where to get it.
    pub why: String,
}

/// A file that could not be saved, as a line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct LeftOutFile {
    /// As Asterisk sees it.
    pub path: RawPath,
    pub why: String,
    /// The archive has it, filled up with zeros.
    #[serde(default, rename = "damaged")]
    pub is_damaged: bool,
    /// It has lost a conflict, so it is not the cluster's data. Known only to the writer.
    #[serde(skip)]
    pub is_set_aside: bool,
}

/// The part of a manifest that every format has.
#[derive(Deserialize)]
struct VersionProbe {
    format: u32,
    #[serde(default)]
    version: String,
}

/// Why a manifest cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    /// The JSON is not a manifest.
    #[error("{MANIFEST} is not what a backup of pbx-ha has there")]
    Invalid(#[from] serde_json::Error),
    /// Another release wrote the archive, in another format.
    #[error(
        "the archive has format {0} and this sidecar reads format {FORMAT}: restore it with pbx-ha {1}, which made it, or a later one"
    )]
    Format(u32, String),
}

impl Manifest {
    /// The folders with data that its settings have left out.
    pub fn folders_left_out(&self) -> Vec<String> {
        let chosen = self.left_out.iter().filter(|it| !self.gaps.contains(it));
        let folders = chosen.filter(|it| it.what.starts_with('/'));
        folders.map(|it| it.what.clone()).collect()
    }

    /// Parses a manifest and checks its format version.
    pub fn read(json: &[u8]) -> Result<Self, ManifestError> {
        let probe: VersionProbe = serde_json::from_slice(json)?;
        if probe.format != FORMAT {
            return Err(ManifestError::Format(probe.format, probe.version));
        }
        Ok(serde_json::from_slice(json)?)
    }
}

/// A key of Asterisk's database, as a line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyLine {
    /// `/family/key`.
    pub key: Box<str>,
    pub value: Box<str>,
}

/// A registration of a phone, as a line.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RegistrationLine {
    /// The contact's name in Asterisk.
    pub contact: Box<str>,
    pub expires_at: Timestamp,
    /// The contact's other fields.
    pub fields: Map<String, Value>,
}

/// The kind of a file in an archive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EntryKind {
    Manifest,
    /// One of the user's files.
    Configuration,
    /// Lines of keys.
    Keys,
    /// Lines of registrations.
    Registrations,
    /// A file at this path below the folder of voicemail.
    Voicemail(PathBuf),
    /// A file of a further folder, at this path as Asterisk sees it.
    File(PathBuf),
    /// Lines of files that could not be saved.
    LeftOut,
    /// A service's data.
    Service,
    /// A file that is not part of the format.
    Foreign,
}

/// Where an archive has the file that Asterisk sees at `path`.
pub fn archive_path(path: &Path) -> PathBuf {
    let places = [
        (copied_folders::VOICEMAIL, VOICEMAIL),
        (SPOOL_DIR, SPOOL),
        ("/", FOLDERS),
    ];
    let in_place = |(folder, place)| Some(Path::new(place).join(path.strip_prefix(folder).ok()?));
    let found = places.into_iter().find_map(in_place);
    found.unwrap_or_else(|| Path::new(FOLDERS).join(path))
}

/// The path of a file of keys or registrations.
pub fn page_path(folder: &str, number: usize) -> PathBuf {
    Path::new(folder).join(format!("{number:04}.jsonl"))
}

/// Classifies a path; `None` if it escapes the archive.
pub fn entry_kind(path: &Path) -> Option<EntryKind> {
    let mut names = Vec::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => names.push(name),
            Component::CurDir => {}
            _ => return None,
        }
    }
    // One enclosing folder is allowed.
    let rest = |from: usize| names[from..].iter().collect::<PathBuf>();
    for (at, name) in names.iter().enumerate().take(2) {
        let is_last = at + 1 == names.len();
        let kind = match name.to_str().unwrap_or_default() {
            MANIFEST if is_last => EntryKind::Manifest,
            CONFIGURATION if !is_last => EntryKind::Configuration,
            BACKUP_FOLDER if !is_last => EntryKind::Service,
            KEYS if !is_last => EntryKind::Keys,
            REGISTRATIONS if !is_last => EntryKind::Registrations,
            LEFT_OUT if is_last => EntryKind::LeftOut,
            SPOOL if !is_last => EntryKind::File(Path::new(SPOOL_DIR).join(rest(at + 1))),
            FOLDERS if !is_last => EntryKind::File(Path::new("/").join(rest(at + 1))),
            VOICEMAIL if !is_last => EntryKind::Voicemail(rest(at + 1)),
            _ => continue,
        };
        return Some(kind);
    }
    Some(EntryKind::Foreign)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kind(path: &str) -> Option<EntryKind> {
        entry_kind(Path::new(path))
    }

    #[test]
    fn entries_are_classified_by_path() {
        let message = EntryKind::Voicemail("default/100/INBOX/msg0000.txt".into());
        for (path, expected) in [
            ("manifest.json", EntryKind::Manifest),
            ("./manifest.json", EntryKind::Manifest),
            ("office/manifest.json", EntryKind::Manifest),
            ("configuration/pjsip.d/a.conf", EntryKind::Configuration),
            ("astdb/0000.jsonl", EntryKind::Keys),
            (
                "office/./registrations/0000.jsonl",
                EntryKind::Registrations,
            ),
            ("voicemail/default/100/INBOX/msg0000.txt", message.clone()),
            ("./x/voicemail/default/100/INBOX/msg0000.txt", message),
            (
                "spool/monitor/voicemail/a",
                EntryKind::File("/var/spool/asterisk/monitor/voicemail/a".into()),
            ),
            ("folders/srv/tftp/a", EntryKind::File("/srv/tftp/a".into())),
            ("x/y/manifest.json", EntryKind::Foreign),
            ("notes.txt", EntryKind::Foreign),
            ("voicemail", EntryKind::Foreign),
            ("", EntryKind::Foreign),
        ] {
            assert_eq!(kind(path), Some(expected), "{path}");
        }
    }

    #[test]
    fn escaping_paths_are_rejected() {
        for path in ["/etc/passwd", "../manifest.json", "voicemail/../../a", ".."] {
            assert_eq!(kind(path), None, "{path}");
        }
    }

    #[test]
    fn a_manifest_of_another_format_names_the_release_that_made_it() {
        let error = Manifest::read(br#"{"format":2,"version":"3.1.0","new":[]}"#).unwrap_err();
        assert!(error.to_string().contains("format 2"), "{error}");
        assert!(error.to_string().contains("pbx-ha 3.1.0"), "{error}");
        for text in ["", "[]", "{}", r#"{"format":1}"#] {
            let error = Manifest::read(text.as_bytes()).unwrap_err();
            assert!(matches!(error, ManifestError::Invalid(_)), "{text}");
        }
    }

    #[test]
    fn a_later_release_may_add_fields() {
        let text = r#"{"format":1,"version":"9.9.9","cluster":"office","node":"office-0","role":"active",
            "createdAt":"2026-12-01T08:00:00Z","counts":{"keys":3,"faxes":7},"leftOut":[],"more":true}"#;
        assert_eq!(Manifest::read(text.as_bytes()).unwrap().counts.keys, 3);
    }
}
