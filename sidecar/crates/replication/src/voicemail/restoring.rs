//! Restores mailboxes from an archive on the active. The other nodes get them by normal replication.
//!
//! All files are staged on the same file system before the first is renamed, so that a corrupt archive changes nothing. It only adds: a
//! message gets the next free number of its folder, and one that is there already is known by its ID, whatever its number and folder are.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File as DiskFile, FileTimes, Permissions};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use pbx_crds::error_chain::chain;
use sha2::{Digest as _, Sha256};

use super::lock::FolderLock;
use super::mailbox::{MAX_FILE_BYTES, file_of_mailbox};
use super::saving::{groups, parent, seen, text_of};
use super::store::{MAX_FILES, Seen, Store, StoreError, at, digest, finish, mailboxes};
use crate::disk::{Place, open};

/// The staging folder.
const FOLDER: &str = "pbx-ha-restore";
/// Asterisk's highest message number.
const MAX_NUMBER: u32 = 9999;
/// Read limit for a message's text file, which contains its ID.
const TEXT_BYTES: u64 = 64 << 10;
const BUFFER: usize = 64 << 10;

/// The result of restoring a message or greeting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Restored from the archive.
    Restored,
    /// Already present.
    Present,
    /// Not restored, for this reason.
    Left(String),
}

/// Staged files; removed on drop.
#[derive(Debug)]
pub struct Staging {
    store: Store,
    files: usize,
}

impl Drop for Staging {
    fn drop(&mut self) {
        if let Err(error) = clear(&self.store.root) {
            tracing::warn!(error = %chain(&error), "files of an archive are left there: remove them");
        }
    }
}

/// Removes files left by a sidecar that exited during a restore.
pub fn clear(root: &Path) -> Result<(), StoreError> {
    let path = root.join(FOLDER);
    match fs::remove_dir_all(&path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(at(&path)(error)),
        _ => Ok(()),
    }
}

impl Staging {
    /// `root` is the voicemail folder.
    pub fn begin(root: PathBuf) -> Result<Self, StoreError> {
        clear(&root)?;
        let store = Store::new(root);
        Ok(Self { store, files: 0 })
    }

    /// Stages a file from `read`; returns whether it belongs to a mailbox.
    pub fn take<E: From<StoreError>>(
        &mut self,
        path: &Path,
        (bytes, modified): (u64, Duration),
        mut read: impl FnMut(&mut [u8]) -> Result<usize, E>,
    ) -> Result<bool, E> {
        if !file_of_mailbox(path) {
            return Ok(false);
        }
        self.files += 1;
        if bytes > MAX_FILE_BYTES || self.files > MAX_FILES {
            return Err(StoreError::TooMuch(path.to_owned()).into());
        }
        let below = Path::new(FOLDER).join(path);
        self.store.make_folder(below.parent().unwrap_or(&below))?;
        self.store.check_room(bytes)?;
        let place = self.store.root.join(&below);
        let failed = at(&place);
        let mut disk = DiskFile::create(&place).map_err(&failed)?;
        let mut buffer = vec![0; BUFFER];
        loop {
            let length = read(&mut buffer)?;
            if length == 0 {
                break;
            }
            disk.write_all(&buffer[..length]).map_err(&failed)?;
        }
        let times = FileTimes::new().set_modified(UNIX_EPOCH + modified);
        let is_done = disk
            .set_times(times)
            .and_then(|()| disk.set_permissions(Permissions::from_mode(0o640)));
        is_done
            .and_then(|()| self.store.give_away(&place))
            .map_err(&failed)?;
        Ok(true)
    }

    /// Moves the staged files into place while this node `serves`, and reports the result for each message and each other item.
    pub fn place(
        self,
        replaces: bool,
        serves: impl Fn() -> bool,
        mut tell: impl FnMut(&Path, bool, Fate),
    ) -> Result<(), StoreError> {
        let ready = self.store.root.join(FOLDER);
        for name in mailboxes(&ready)? {
            let staged = seen(&ready.join(&name))?;
            let mailbox = Target::read(&self.store, &name);
            let mut mailbox = match mailbox {
                Ok(mailbox) => mailbox,
                Err(error) => {
                    for group in groups(&staged) {
                        let left = Fate::Left(chain(&error));
                        tell(&path_of(&name, group), text_of(group).is_some(), left);
                    }
                    continue;
                }
            };
            for folder in staged.chunk_by(|one, next| parent(&one.place) == parent(&next.place)) {
                let mut lock = None;
                for group in groups(folder) {
                    let fate = if serves() {
                        mailbox.put(&ready.join(&name), group, replaces, &mut lock)
                    } else {
                        Err(StoreError::ServesNot)
                    };
                    let fate = fate.unwrap_or_else(|error| Fate::Left(chain(&error)));
                    tell(&path_of(&name, group), text_of(group).is_some(), fate);
                }
            }
        }
        Ok(())
    }
}

fn path_of(name: &Place, group: &[Seen]) -> PathBuf {
    let file = text_of(group).unwrap_or(&group[0]);
    Path::new(name.as_ref()).join(&file.place)
}

/// A folder that is locked, and its next free number.
type Locked = Option<(FolderLock, u32)>;

/// The mailbox that is added to.
struct Target<'a> {
    store: &'a Store,
    name: &'a Place,
    /// IDs of its messages.
    messages: BTreeSet<String>,
    /// Its greetings and the like, by their names without a format.
    others: BTreeMap<PathBuf, Vec<Seen>>,
}

impl<'a> Target<'a> {
    fn read(store: &'a Store, name: &'a Place) -> Result<Self, StoreError> {
        store.make_folder(name.as_ref())?;
        let folder = store.root.join(name);
        let (mut messages, mut others) = (BTreeSet::new(), BTreeMap::new());
        for group in groups(&seen(&folder)?) {
            match text_of(group) {
                Some(text) => drop(messages.insert(id_of(&folder.join(&text.place))?)),
                None => drop(others.insert(stem(&group[0].place), group.to_vec())),
            }
        }
        Ok(Self {
            store,
            name,
            messages,
            others,
        })
    }

    fn put(
        &mut self,
        ready: &Path,
        group: &[Seen],
        replaces: bool,
        lock: &mut Locked,
    ) -> Result<Fate, StoreError> {
        match text_of(group) {
            Some(text) => {
                let id = id_of(&ready.join(&text.place))?;
                if !self.messages.insert(id) {
                    return Ok(Fate::Present);
                }
                self.put_message(ready, group, lock)
            }
            None if group[0].place.is_of_message() => Ok(Fate::Left(
                "the archive lacks the text of this message".into(),
            )),
            None => self.put_other(ready, group, replaces),
        }
    }

    /// The sound first: Asterisk knows a message by its text.
    fn put_message(
        &self,
        ready: &Path,
        group: &[Seen],
        lock: &mut Locked,
    ) -> Result<Fate, StoreError> {
        let below = Path::new(self.name.as_ref()).join(parent(&group[0].place));
        if lock.is_none() {
            self.store.make_folder(&below)?;
            let folder = self.store.root.join(&below);
            let taken = FolderLock::take(&folder).map_err(at(&folder))?;
            *lock = Some((taken, next_number(&folder)?));
        }
        let Some((_, next)) = lock else {
            return Err(StoreError::Changed(below));
        };
        if *next > MAX_NUMBER {
            return Ok(Fate::Left(format!(
                "its folder is full: delete messages of {}",
                below.display()
            )));
        }
        let mut files: Vec<&Place> = group.iter().map(|file| &file.place).collect();
        files.sort_by_key(|place| place.is_text());
        for place in files {
            let to = self.store.root.join(self.name);
            let to = to.join(place.renumbered(*next));
            fs::rename(ready.join(place), &to).map_err(at(&to))?;
        }
        *next += 1;
        Ok(Fate::Restored)
    }

    /// A greeting in its formats, or a PIN.
    fn put_other(
        &mut self,
        ready: &Path,
        group: &[Seen],
        replaces: bool,
    ) -> Result<Fate, StoreError> {
        let folder = self.store.root.join(self.name);
        let known = self.others.get(&stem(&group[0].place));
        if let Some(known) = known {
            if contents(&folder, known)? == contents(ready, group)? {
                return Ok(Fate::Present);
            }
            if !replaces {
                return Ok(Fate::Left(
                    "there is another one: it is replaced with ?replace=true".into(),
                ));
            }
        }
        for old in known.into_iter().flatten() {
            let path = folder.join(&old.place);
            fs::remove_file(&path).map_err(at(&path))?;
        }
        for file in group {
            let below = Path::new(self.name.as_ref()).join(&file.place);
            self.store.make_folder(below.parent().unwrap_or(&below))?;
            let to = self.store.root.join(below);
            fs::rename(ready.join(&file.place), &to).map_err(at(&to))?;
        }
        Ok(Fate::Restored)
    }
}

fn contents(folder: &Path, files: &[Seen]) -> Result<BTreeSet<super::mailbox::Digest>, StoreError> {
    let digests = files
        .iter()
        .map(|file| digest(&folder.join(&file.place), file.state));
    digests.collect()
}

/// The path without its extension.
fn stem(place: &Place) -> PathBuf {
    let (_, stem) = place.message();
    parent(place).join(Path::new(std::ffi::OsStr::from_bytes(stem)))
}

/// Asterisk gives each message an ID, which stays when it is moved. One of an old Asterisk is known by its text.
fn id_of(text: &Path) -> Result<String, StoreError> {
    let mut bytes = Vec::new();
    let read = open(text).and_then(|file| file.take(TEXT_BYTES).read_to_end(&mut bytes));
    read.map_err(at(text))?;
    let mut lines = bytes.split(|byte| *byte == b'\n');
    let id = lines.find_map(|line| line.strip_prefix(b"msg_id="));
    let id = id.map(<[u8]>::trim_ascii).filter(|id| !id.is_empty());
    Ok(id.map_or_else(
        || format!("{:x?}", finish(Sha256::new_with_prefix(&bytes))),
        |id| String::from_utf8_lossy(id).into_owned(),
    ))
}

fn next_number(folder: &Path) -> Result<u32, StoreError> {
    let mut next = 0;
    for entry in fs::read_dir(folder).map_err(at(folder))? {
        let name = entry.map_err(at(folder))?.file_name();
        let number = Place::from(PathBuf::from(name)).number();
        next = next.max(number.map_or(0, |number| number.saturating_add(1)));
    }
    Ok(next)
}
