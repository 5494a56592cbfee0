//! Which folders an archive has beside voicemail. A folder that is itself a symbolic link is followed; a link within one never is.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pbx_crds::copied_folders::{CALL_FILES, CALL_RECORDS, SOUNDS};
use pbx_crds::sidecar_config::AsteriskConfig;
use pbx_replication::for_backups::{CUSTOM, Layout, is_reserved, uncopied};
use pbx_support::fs;

use super::format::{LeftOut, SPOOL_DIR};

/// Announcements, music and scripts are here, and are small. What grows with the calls is in the spool or among the logs.
const LIB_DIR: &str = "/var/lib/asterisk";
const LARGE_DIRS: [&str; 2] = ["/var/spool", "/var/log"];
/// In `?include=`: every replicated folder.
pub const ALL: &str = "all";
/// Limit on the names in `?include=`.
const MAX_NAMES: usize = 64;
/// Folders of the spool that are in every archive anyway, whose files Asterisk consumes at once, or whose calls would be placed again.
const EXCLUDED_FOLDERS: [&str; 4] = ["voicemail", "outgoing", "tmp", "call-files"];

/// Parses a comma-separated list of names and absolute paths; none if one is not allowed.
pub fn parse_include(names: &str) -> Option<Vec<String>> {
    let is_allowed = |name: &&str| name.starts_with('/') || is_plain_name(name);
    let names: Vec<&str> = names.split(',').collect();
    let is_valid = names.len() <= MAX_NAMES && names.iter().all(is_allowed);
    is_valid.then(|| names.into_iter().map(str::to_owned).collect())
}

fn is_plain_name(name: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    !name.is_empty()
        && !name.starts_with('.')
        && !EXCLUDED_FOLDERS.contains(&name)
        && !is_reserved(name.as_ref())
        && name.chars().all(is_plain)
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Folder {
    /// As Asterisk sees it.
    pub name: PathBuf,
    /// As the sidecar sees it.
    pub path: PathBuf,
}

/// The folders of a node.
#[derive(Clone, Debug)]
pub(super) struct Folders {
    /// Where a restore may write. A file belongs to the first that has its path.
    pub replicated: Vec<Folder>,
    layout: Layout,
    /// As the sidecar sees it.
    pub spool: PathBuf,
}

impl Folders {
    pub fn new(asterisk: &AsteriskConfig) -> Self {
        let (file_system, voicemail) = (asterisk.file_system(), asterisk.voicemail_folder());
        let spool = voicemail.parent().unwrap_or(&voicemail).to_owned();
        Self::below(&file_system, spool, &asterisk.copied_folders)
    }

    pub fn below(file_system: &Path, spool: PathBuf, copied_folders: &[PathBuf]) -> Self {
        let mut layout = Layout::files_below(file_system, copied_folders);
        layout
            .roots
            .retain(|root| !root.name.starts_with(CALL_FILES));
        let replicated = layout.roots.iter().map(|root| Folder {
            name: root.name.clone(),
            path: root.path.clone(),
        });
        Self {
            replicated: replicated.collect(),
            layout,
            spool,
        }
    }

    /// The replicated folders, with the announcements of each language in the place of the sounds.
    fn saved(&self) -> Vec<Folder> {
        let mut folders = Vec::new();
        for (folder, root) in self.replicated.iter().zip(&self.layout.roots) {
            if !root.has_only_custom {
                folders.push(folder.clone());
                continue;
            }
            let entries = folder.list().unwrap_or_default().into_iter();
            let languages = entries.filter(|(_, is_folder)| *is_folder);
            let custom = languages.map(|(language, _)| Folder {
                name: Path::new(SOUNDS).join(&language).join(CUSTOM),
                path: folder.path.join(language).join(CUSTOM),
            });
            folders.extend(custom.filter(|custom| {
                let found = fs::symlink_metadata(&custom.path);
                found.is_ok_and(|found| found.is_dir())
                    && self.layout.folder(&custom.name).is_some()
            }));
        }
        outermost(folders)
    }

    /// The small folders, the call records, and those asked for; the error is a name that stands for none.
    pub fn select(&self, include: &[String]) -> Result<Vec<Folder>, String> {
        let saved = self.saved();
        let replicated = || saved.iter().cloned();
        let small = replicated()
            .filter(|folder| folder.name.starts_with(LIB_DIR) || folder.has_call_records());
        let mut selected: Vec<Folder> = small.collect();
        for name in include {
            let before = selected.len();
            selected.extend(replicated().filter(|folder| {
                name == ALL
                    || folder.name.ends_with(name)
                    || is_plain_name(name) && folder.name.starts_with(Path::new(LIB_DIR).join(name))
            }));
            let in_spool = is_plain_name(name).then(|| self.in_spool(name));
            selected.extend(in_spool.filter(|folder| folder.path.is_dir()));
            if selected.len() == before {
                return Err(name.clone());
            }
        }
        Ok(outermost(selected))
    }

    fn in_spool(&self, name: &str) -> Folder {
        Folder {
            name: Path::new(SPOOL_DIR).join(name),
            path: self.spool.join(name),
        }
    }

    /// The folders that hold something and are not among `selected`.
    pub fn left_out(&self, selected: &[Folder]) -> Vec<LeftOut> {
        let is_missed = |folder: &Folder| {
            !selected.iter().any(|it| folder.name.starts_with(&it.name)) && folder.has_entries()
        };
        let omission = |folder: &Folder, why: String| LeftOut {
            what: folder.name.display().to_string(),
            why,
        };
        let mut left_out = Vec::new();
        for folder in self.saved().iter().filter(|folder| is_missed(folder)) {
            let name = folder.name.display();
            let why = format!("it may be large: ask with ?include={name} or ?include={ALL}");
            left_out.push(omission(folder, why));
        }
        let names = fs::read_dir(&self.spool).into_iter().flatten().flatten();
        let names = names.filter_map(|entry| entry.file_name().into_string().ok());
        for name in names.filter(|name| is_plain_name(name)) {
            let folder = self.in_spool(&name);
            if is_missed(&folder) && !self.replicated.iter().any(|it| it.name == folder.name) {
                let why = format!("each node has its own: ask with ?include={name}");
                left_out.push(omission(&folder, why));
            }
        }
        for found in uncopied::find(&self.layout, &self.spool) {
            let is_named = |it: &LeftOut| found.name.starts_with(&it.what);
            if !left_out.iter().any(is_named)
                && !selected.iter().any(|it| found.name.starts_with(&it.name))
            {
                left_out.push(LeftOut {
                    what: found.name.display().to_string(),
                    why: format!("it is not replicated: {}", found.remedy()),
                });
            }
        }
        left_out
    }
}

fn outermost(mut folders: Vec<Folder>) -> Vec<Folder> {
    folders.sort_unstable();
    folders.dedup_by(|folder, before| folder.name.starts_with(&before.name));
    folders
}

impl Folder {
    /// One that cannot be read may have some.
    fn has_entries(&self) -> bool {
        match fs::read_dir(&self.path) {
            Ok(entries) => entries.flatten().any(|it| !is_reserved(&it.file_name())),
            Err(error) => !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory),
        }
    }

    pub fn has_call_records(&self) -> bool {
        self.name == Path::new(CALL_RECORDS)
    }

    /// Whether it grows with the calls, as recordings and call records do.
    pub fn is_large(&self) -> bool {
        LARGE_DIRS.iter().any(|it| self.name.starts_with(it))
    }

    /// Names, each with whether it is a folder.
    pub fn list(&self) -> io::Result<Vec<(PathBuf, bool)>> {
        let entries = fs::read_dir(&self.path)?.map(|entry| {
            let entry = entry?;
            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            Ok((entry.file_name().into(), is_folder))
        });
        entries.collect()
    }
}
