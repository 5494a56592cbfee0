//! The replicated folders, and how the keys of their items map to paths.
//!
//! A key is the folder as Asterisk names it, with a NUL after each name, then `/` and the file's name; for a message the folder is its mailbox, followed by
//! `//` and its ID. So the files of one folder, and all that is below a folder, each have a prefix of their own.

use std::ffi::OsStr;
use std::io::ErrorKind;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use pbx_crds::copied_folders;
use pbx_crds::sidecar_config::AsteriskConfig;
use pbx_support::fs;

use crate::call_records::is_followed;
use crate::disk::{DiskError, inherit_owner, io_error_at, is_reserved};
use crate::rules::Key;

/// Below the folder of voicemail: a context, a mailbox, its folder of messages.
pub const MAILBOX_DEPTH: usize = 2;
/// Below the sounds: a language, its folder of announcements.
pub const CUSTOM_DEPTH: usize = 2;
/// The name of a language's folder of announcements.
pub const CUSTOM: &str = "custom";

/// A folder that is replicated recursively.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Root {
    /// The path as Asterisk sees it, which is the same on all nodes.
    pub name: PathBuf,
    /// The path as this sidecar sees it.
    pub path: PathBuf,
    /// It has only `LANGUAGE/custom`, and of that only what no other root has.
    pub has_only_custom: bool,
}

impl Root {
    /// Whether peers are told of it. An older release would ask its owner to add a root that it does not know to `copiedFolders`.
    pub fn is_announced(&self) -> bool {
        !self.has_call_files() && !self.has_only_custom
    }

    pub fn has_call_files(&self) -> bool {
        self.name == Path::new(copied_folders::CALL_FILES)
    }
}

/// A folder in a root.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Folder {
    /// The index in [`Layout::roots`].
    pub root: usize,
    /// The path below that root.
    pub relative: PathBuf,
}

impl Folder {
    /// The root itself.
    pub fn root(root: usize) -> Self {
        Self {
            root,
            relative: PathBuf::new(),
        }
    }

    /// A folder in this one.
    #[must_use]
    pub fn join(&self, name: impl AsRef<Path>) -> Self {
        Self {
            root: self.root,
            relative: self.relative.join(name),
        }
    }

    /// `None` for a root.
    pub fn parent(&self) -> Option<Self> {
        Some(Self {
            root: self.root,
            relative: self.relative.parent()?.to_owned(),
        })
    }

    /// How many folders lie between the root and its content: 0 for the root itself.
    pub fn depth(&self) -> usize {
        self.relative.iter().count()
    }
}

/// What a key names in its folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leaf<'a> {
    File(&'a OsStr),
    Message(&'a [u8]),
}

/// What a symbolic link is to replication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkKind {
    /// It is copied as a link.
    Plain,
    /// A context or mailbox on another disk. Asterisk follows it, and so does the sidecar.
    Folder,
    /// A context or mailbox on another disk, whose target the sidecar does not find.
    UnreachableFolder,
}

/// The replicated folders of one store, and the keys of what is in them.
#[derive(Clone, Debug)]
pub struct Layout {
    /// The topmost folders.
    pub roots: Vec<Root>,
    /// The one root holds mailboxes.
    pub is_voicemail: bool,
}

impl Layout {
    /// The layout of this Asterisk's voicemail.
    pub fn voicemail(asterisk: &AsteriskConfig) -> Self {
        Self::voicemail_at(asterisk.voicemail_folder())
    }

    /// `path` is the folder of voicemail as this sidecar sees it.
    pub fn voicemail_at(path: PathBuf) -> Self {
        let root = Root {
            name: copied_folders::VOICEMAIL.into(),
            path,
            has_only_custom: false,
        };
        Self {
            roots: vec![root],
            is_voicemail: true,
        }
    }

    /// All other replicated folders, except those nested in another.
    pub fn files(asterisk: &AsteriskConfig) -> Self {
        Self::files_below(&asterisk.file_system(), &asterisk.copied_folders)
    }

    /// `file_system` is Asterisk's root folder as this sidecar sees it.
    pub fn files_below(file_system: &Path, chosen: &[PathBuf]) -> Self {
        let always = copied_folders::ALWAYS.into_iter();
        let always = always
            .chain([copied_folders::CALL_FILES])
            .map(PathBuf::from);
        let chosen = chosen.iter().map(|name| name.components().collect());
        let mut names: Vec<PathBuf> = always.chain(chosen).collect();
        names.retain(|name| !name.iter().any(is_reserved));
        names.sort_unstable();
        names.dedup_by(|name, before| name.starts_with(before));
        let root = |name: PathBuf, has_only_custom| Root {
            path: file_system.join(name.strip_prefix("/").unwrap_or(&name)),
            name,
            has_only_custom,
        };
        let sounds = Path::new(copied_folders::SOUNDS);
        let has_all_sounds = names.iter().any(|name| sounds.starts_with(name));
        // It comes last, since a folder belongs to the first root that takes it.
        let announcements = (!has_all_sounds).then(|| root(sounds.into(), true));
        let whole = names.into_iter().map(|name| root(name, false));
        Self {
            roots: whole.chain(announcements).collect(),
            is_voicemail: false,
        }
    }

    /// These files, and further folders.
    #[must_use]
    pub fn with(&self, mut chosen: Vec<PathBuf>) -> Self {
        let Root { name, path, .. } = &self.roots[0];
        let file_system = path.ancestors().nth(name.iter().count() - 1);
        let whole = self.roots.iter().filter(|root| !root.has_only_custom);
        chosen.extend(whole.map(|root| root.name.clone()));
        Self::files_below(file_system.unwrap_or(path), &chosen)
    }

    /// Whether the files of a folder are its root's.
    pub fn has_files_of(&self, folder: &Folder) -> bool {
        !self.roots[folder.root].has_only_custom
            || self.folder(&self.name(folder)).as_ref() == Some(folder)
    }

    /// Whether a folder, or one below it, can have files of its root.
    pub fn reaches(&self, folder: &Folder) -> bool {
        folder.depth() == 0
            || self.has_files_of(folder)
            || folder.depth() < CUSTOM_DEPTH && self.has_files_of(&folder.join(CUSTOM))
    }

    /// Whether what is at this path is in a root that is replicated as a whole, perhaps under another name.
    pub fn leads_into_root(&self, path: &Path) -> bool {
        let whole = self.roots.iter().filter(|root| !root.has_only_custom);
        let mut whole = whole.filter_map(|root| fs::canonicalize(&root.path).ok());
        fs::canonicalize(path).is_ok_and(|path| whole.any(|root| path.starts_with(root)))
    }

    /// The folder as this sidecar sees it.
    pub fn path(&self, folder: &Folder) -> PathBuf {
        self.roots[folder.root]
            .path
            .iter()
            .chain(&folder.relative)
            .collect()
    }

    /// The folder as Asterisk sees it.
    pub fn name(&self, folder: &Folder) -> PathBuf {
        self.roots[folder.root]
            .name
            .iter()
            .chain(&folder.relative)
            .collect()
    }

    /// What the keys of all items in and below a folder begin with.
    pub fn prefix(&self, folder: &Folder) -> Vec<u8> {
        let name = self.name(folder);
        let names = name.iter().skip(1);
        names
            .flat_map(|name| name.as_bytes().iter().copied().chain([0]))
            .collect()
    }

    /// The key by which all nodes know a file or message of this folder.
    pub fn key(&self, folder: &Folder, leaf: Leaf<'_>) -> Key {
        let (separator, name): (&[u8], _) = match leaf {
            Leaf::File(name) => (b"/", name.as_bytes()),
            Leaf::Message(id) => (b"//", id),
        };
        [&self.prefix(folder), separator, name].concat().into()
    }

    /// Where a key's item belongs; `None` if that is outside the roots, or one of Asterisk's own logs.
    pub fn place<'a>(&self, key: &'a [u8]) -> Option<(Folder, Leaf<'a>)> {
        let (name, leaf) = parse(key)?;
        let folder = self.folder(&name)?;
        let is_mailbox = self.is_voicemail && folder.depth() == MAILBOX_DEPTH;
        let is_replicated = match leaf {
            Leaf::File(file) => !is_followed(&name.join(file)),
            Leaf::Message(_) => is_mailbox,
        };
        is_replicated.then_some((folder, leaf))
    }

    /// The folder that Asterisk knows by this name.
    pub fn folder(&self, name: &Path) -> Option<Folder> {
        self.roots.iter().enumerate().find_map(|(root, known)| {
            let relative = name.strip_prefix(&known.name).ok()?.to_owned();
            let is_plain = relative.iter().all(|name| is_plain_name(name.as_bytes()));
            let is_taken = !known.has_only_custom
                || relative.iter().nth(CUSTOM_DEPTH - 1) == Some(CUSTOM.as_ref());
            (is_plain && is_taken).then_some(Folder { root, relative })
        })
    }

    /// Whether the link `folder`, whose target is `target`, is in the place of a context or mailbox and leaves the folder of voicemail.
    pub fn leads_out(&self, folder: &Folder, target: &Path) -> bool {
        if !self.is_voicemail || folder.depth() > MAILBOX_DEPTH {
            return false;
        }
        let mut resolved = self.name(folder);
        resolved.pop();
        for component in target.components() {
            match component {
                Component::ParentDir => drop(resolved.pop()),
                other => resolved.push(other),
            }
        }
        // FreePBX links `device/100` to `default/100`.
        !resolved.starts_with(&self.roots[folder.root].name)
    }

    /// Judges the link `folder`, whose target is `target`.
    pub fn link_kind(&self, folder: &Folder, target: &Path) -> LinkKind {
        let root = &self.roots[folder.root];
        if !self.leads_out(folder, target) {
            return LinkKind::Plain;
        }
        match fs::metadata(self.path(folder)) {
            // An absolute target means something else to a sidecar with another root folder.
            _ if target.is_absolute() && root.name != root.path => LinkKind::UnreachableFolder,
            Ok(found) if found.is_dir() => LinkKind::Folder,
            Ok(_) => LinkKind::Plain,
            Err(_) => LinkKind::UnreachableFolder,
        }
    }

    /// Checks that no part of a folder's path leads elsewhere, and returns that path. With `creates`, missing parts are made.
    pub fn enter(&self, folder: &Folder, creates: bool) -> Result<PathBuf, DiskError> {
        let root = &self.roots[folder.root].path;
        let mut part = Folder::root(folder.root);
        for name in &folder.relative {
            part = part.join(name);
            let path = self.path(&part);
            let is_linked_folder = || {
                fs::read_link(&path)
                    .is_ok_and(|target| self.link_kind(&part, &target) == LinkKind::Folder)
            };
            let entered = match fs::symlink_metadata(&path) {
                Ok(found) if found.is_dir() || is_linked_folder() => Ok(()),
                Ok(_) => Err(ErrorKind::NotADirectory.into()),
                Err(error) if error.kind() == ErrorKind::NotFound && creates => {
                    fs::create_dir(&path).and_then(|()| inherit_owner(root, &path))
                }
                Err(error) => Err(error),
            };
            entered.map_err(io_error_at(&path))?;
        }
        Ok(self.path(folder))
    }
}

/// A key's folder as Asterisk names it, and what it names there; `None` if a name could lead out of its folder.
pub fn parse(key: &[u8]) -> Option<(PathBuf, Leaf<'_>)> {
    let at = key.iter().position(|byte| *byte == b'/')?;
    let mut folder = PathBuf::from("/");
    for name in key[..at].strip_suffix(&[0])?.split(|byte| *byte == 0) {
        is_plain_name(name).then(|| folder.push(OsStr::from_bytes(name)))?;
    }
    let leaf = match &key[at + 1..] {
        [b'/', id @ ..] => Leaf::Message(id),
        name => is_plain_name(name).then(|| Leaf::File(OsStr::from_bytes(name)))?,
    };
    Some((folder, leaf))
}

/// Whether this names one entry of a folder, and none of the sidecar's own.
pub fn is_plain_name(name: &[u8]) -> bool {
    !matches!(name, b"" | b"." | b"..")
        && !name.iter().any(|byte| matches!(byte, b'/' | 0))
        && !is_reserved(OsStr::from_bytes(name))
}
