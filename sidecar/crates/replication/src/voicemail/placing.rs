//! Makes a standby's mailbox match the active's.
//!
//! All contents are staged on the same file system first; then they are renamed, in a millisecond and at one go of the disk's thread. What
//! this node alone had is set aside in `pbx-ha-kept/`, by the time at which that was found.

use std::collections::BTreeMap;
use std::fs::{self, File as DiskFile, FileTimes, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use sha2::{Digest as _, Sha256};

use super::mailbox::{Digest, File, Mailbox};
use super::plan::{lacking, plan};
use super::store::{Store, StoreError, at, finish};
use crate::disk::{self, KEPT, NEW, Place};

/// Left free on the disk, which Asterisk needs for more than voicemail.
const RESERVE: u64 = 100 << 20;

/// A file being received.
#[derive(Debug)]
pub struct Incoming {
    path: PathBuf,
    disk: DiskFile,
    hasher: Sha256,
    file: File,
}

impl Incoming {
    /// Writes the next part.
    pub fn write(&mut self, part: &[u8]) -> Result<(), StoreError> {
        self.hasher.update(part);
        self.disk.write_all(part).map_err(at(&self.path))
    }
}

impl Store {
    /// Prepares staging; returns the indexes of the files whose content is missing here.
    pub fn lacks(&mut self, told: &Mailbox) -> Result<Vec<usize>, StoreError> {
        if !told.is_sound() {
            return Err(StoreError::Unsound);
        }
        let lacking = lacking(&self.own(&told.name)?, told);
        self.clear_new()?;
        if lacking.is_empty() {
            return Ok(lacking);
        }
        self.make_folder(&Self::new_folder())?;
        let bytes = lacking.iter().map(|index| told.files[*index].bytes);
        self.check_room(bytes.sum())?;
        Ok(lacking)
    }

    /// Checks that writing `bytes` leaves enough space for Asterisk.
    pub(super) fn check_room(&self, bytes: u64) -> Result<(), StoreError> {
        Ok(disk::check_room(&self.root, bytes, |_| RESERVE)?)
    }

    fn own(&mut self, name: &Place) -> Result<Vec<(Place, Digest)>, StoreError> {
        self.see(name, &[])?;
        let files = self.read(name, &mut 0)?;
        Ok(files
            .into_iter()
            .map(|file| (file.place, file.digest))
            .collect())
    }

    /// Starts receiving a file.
    pub fn begin(&self, file: &File) -> Result<Incoming, StoreError> {
        let path = self.ready(&file.digest);
        Ok(Incoming {
            disk: DiskFile::create(&path).map_err(at(&path))?,
            hasher: Sha256::new(),
            file: file.clone(),
            path,
        })
    }

    /// Finishes receiving a file.
    pub fn end(&self, content: Incoming) -> Result<(), StoreError> {
        let Incoming {
            path,
            disk,
            hasher,
            file,
        } = content;
        if finish(hasher) != file.digest {
            return Err(StoreError::Changed(path));
        }
        let modified = UNIX_EPOCH + Duration::from_nanos(file.modified_ns);
        let permissions = Permissions::from_mode(file.mode & 0o777);
        let times = FileTimes::new().set_modified(modified);
        let is_done = disk
            .set_times(times)
            .and_then(|()| disk.set_permissions(permissions));
        is_done
            .and_then(|()| self.give_away(&path))
            .map_err(at(&path))
    }

    /// The staging folder.
    fn new_folder() -> PathBuf {
        Path::new(NEW).join("contents")
    }

    fn ready(&self, digest: &Digest) -> PathBuf {
        let [a, b, c, d] = digest;
        let name = format!("{a:016x}{b:016x}{c:016x}{d:016x}");
        self.root.join(Self::new_folder()).join(name)
    }

    fn clear_new(&self) -> Result<(), StoreError> {
        let path = self.root.join(Self::new_folder());
        match fs::remove_dir_all(&path) {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(at(&path)(error)),
            _ => Ok(()),
        }
    }

    /// Makes the mailbox match `told`, once all missing contents are staged. Returns the number of files set aside.
    pub fn place(&mut self, told: &Mailbox) -> Result<usize, StoreError> {
        let own = self.own(&told.name)?;
        let plan = plan(&own, told);
        let mailbox = self.root.join(&told.name);
        self.make_folder(told.name.as_ref())?;
        if !plan.put.is_empty() {
            self.make_folder(&Self::new_folder())?;
        }
        let places: BTreeMap<Digest, &Place> =
            own.iter().map(|(place, digest)| (*digest, place)).collect();
        let mut ready = Vec::new();
        for (number, file) in plan.put.iter().enumerate() {
            let path = self.root.join(Self::new_folder()).join(number.to_string());
            let source = places
                .get(&file.digest)
                .map_or_else(|| self.ready(&file.digest), |place| mailbox.join(place));
            // Some file systems have no hard links.
            let copied =
                fs::hard_link(&source, &path).or_else(|_| fs::copy(&source, &path).map(drop));
            copied.map_err(at(&source))?;
            if let Some(folder) = file.place.as_ref().parent() {
                self.make_folder(&told.name.as_ref().join(folder))?;
            }
            ready.push(path);
        }
        let kept = self.set_aside(&told.name, &plan.kept)?;
        for (file, path) in plan.put.iter().zip(&ready) {
            let place = mailbox.join(&file.place);
            fs::rename(path, &place).map_err(at(&place))?;
        }
        for place in plan.deleted {
            let path = mailbox.join(place);
            fs::remove_file(&path).map_err(at(&path))?;
        }
        self.clear_new()?;
        self.removals.forget_present(told);
        self.removals.add(&told.name, told.removed.iter().copied());
        self.see(&told.name, &told.files)?;
        Ok(kept)
    }

    /// Makes Asterisk the owner, if it runs as another user than the sidecar.
    pub(super) fn give_away(&self, path: &Path) -> io::Result<()> {
        disk::give_away(&self.root, path)
    }

    /// Moves files of a mailbox aside, for manual recovery.
    fn set_aside(&self, name: &Place, places: &[&Place]) -> Result<usize, StoreError> {
        if places.is_empty() {
            return Ok(0);
        }
        let now = disk::time_of_finding();
        let mut folder = Path::new(KEPT).join(&now).join(name);
        let mut number = 2;
        while self.root.join(&folder).exists() {
            folder = Path::new(KEPT).join(format!("{now}-{number}")).join(name);
            number += 1;
        }
        for place in places {
            let to = folder.join(place);
            self.make_folder(to.parent().unwrap_or(&folder))?;
            let (from, to) = (self.root.join(name).join(place), self.root.join(to));
            fs::rename(&from, &to).map_err(at(&from))?;
        }
        tracing::warn!(
            files = places.len(),
            folder = %self.root.join(&folder).display(),
            "this node had voicemail that the serving node never knew: it was set aside"
        );
        Ok(places.len())
    }

    /// Makes a folder below the one of voicemail, and those above it.
    pub(super) fn make_folder(&self, below: &Path) -> Result<(), StoreError> {
        Ok(disk::make_folder(&self.root, below)?)
    }
}
