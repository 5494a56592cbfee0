//! Applies the active's files on a standby. Files that only this node has stay in place, and are copied to the peers when this node serves. A file that
//! differs from the active's is set aside in `pbx-ha-kept/` of the same folder, under the time it was found; files truncated by a dead Asterisk go to
//! `TIME-cut-off/`.

use std::fs::{self, File as DiskFile, FileTimes, Permissions};
use std::io::{ErrorKind, Read as _, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use pbx_guard::writers::has_writer;
use sha2::{Digest as _, Sha256};

use super::content::{decode, signature};
use super::listing::{File, Names, Part, State, is_name};
use super::plan::{Plan, plan};
use super::store::{FilesError, NEW_FILE, Root, Store, below_of};
use super::tell::Lacking;
use crate::disk::{
    self, KEPT, NEW, Place, check_room, failed, give_away, make_folder, open, refuse_links,
};
use crate::transfer::PART_BYTES;

/// This part of a disk stays free: at 3 % the node counts as sick (`health/probe/disk.rs`), and copies are not to make it so.
const RESERVE: u64 = 20;

/// A file that a peer sends.
#[derive(Debug)]
pub struct Incoming {
    root: Root,
    below: PathBuf,
    folder: Place,
    file: File,
    /// The staging path.
    ready: PathBuf,
    disk: DiskFile,
    /// The existing local version, which deltas are applied to.
    before: Option<DiskFile>,
    part: Vec<u8>,
    hash_before: Sha256,
    hasher: Sha256,
}

impl Incoming {
    /// The signature of the local version of the next part; empty if there is none.
    pub fn signature(&mut self) -> Vec<u8> {
        self.part.clear();
        if let Some(before) = &mut self.before {
            let read = before.take(PART_BYTES as u64).read_to_end(&mut self.part);
            // Without a signature the whole part is sent.
            if read.is_err() {
                self.part.clear();
            }
        }
        self.hash_before.update(&self.part);
        signature(&self.part)
    }

    /// Writes the next part.
    pub fn write(&mut self, message: &[u8]) -> Result<(), FilesError> {
        let part = decode(message, &self.part);
        let part = part.ok_or_else(|| FilesError::Changed(self.path()))?;
        self.hasher.update(&part);
        let written = self.disk.write_all(&part);
        Ok(written.map_err(failed(&self.ready))?)
    }

    fn path(&self) -> PathBuf {
        below_of(&self.root.path, &self.below).join(&self.file.name)
    }
}

impl Store {
    /// The folders that this node accepts. A folder with the `mark` of the peer in `seat` is shared, and is left out.
    pub fn takes(&mut self, folders: &[Place], seat: usize, mark: &str) -> Vec<Place> {
        self.kept_at = None;
        let is_taken = |folder: &&Place| {
            let root = self.roots.iter().find(|root| root.name == folder.as_ref());
            let Some(Root { path, name }) = root else {
                let name = folder.as_ref().display();
                tracing::warn!(folder = %name, "a folder is not copied to this node: name the same asterisk.copiedFolders on all nodes");
                return false;
            };
            let is_shared = disk::has_mark(path, seat, mark);
            if is_shared {
                tracing::info!(folder = %name.display(), "the serving node has the same folder: nothing is copied");
            }
            // A node that only votes has no folders of Asterisk's.
            !is_shared && path.parent().is_some_and(Path::is_dir)
        };
        folders.iter().filter(is_taken).cloned().collect()
    }

    /// Applies the active's deletions; returns the files that this node lacks.
    pub fn take(&mut self, part: &Part) -> Result<Lacking, FilesError> {
        if self.catalogue.serves() {
            return Err(FilesError::Serves);
        }
        if !part.is_sound() {
            return Err(FilesError::Unsound);
        }
        let (root, below) = self.place_of(&part.folder)?;
        refuse_links(&root.path, &below)?;
        let path = below_of(&root.path, &below);
        let range = part.range.as_ref();
        if range.is_some_and(|range| range.before.is_none()) {
            self.list(&part.folder, &path)?;
        } else {
            for file in part.files.iter().chain(&part.removed) {
                self.see(&part.folder, &file.name);
            }
        }
        self.catalogue.learn(part);
        let none = Names::new();
        let own = self.catalogue.names(&part.folder).unwrap_or(&none);
        let Plan {
            lacking,
            deleted,
            unknown,
        } = plan(own, part);
        let is_known = |index: &usize| own.contains_key(&part.files[*index].name);
        let all = lacking.iter().map(|index| (*index, is_known(index)));
        let mut lacking = Lacking {
            files: all.collect(),
            is_all: true,
        };
        for name in &deleted {
            let path = path.join(name);
            fs::remove_file(&path).map_err(failed(&path))?;
            self.catalogue.see(&part.folder, name, None);
        }
        if !deleted.is_empty() && !below.as_os_str().is_empty() {
            // Succeeds only for an empty folder, which the active may have removed.
            let _ = fs::remove_dir(&path);
        }
        for name in unknown {
            if self.cut_off.contains(&(part.folder.clone(), name.clone())) {
                self.set_aside(&part.folder, &name)?;
            }
        }
        self.leave_out_what_has_no_room(&root.path, part, &mut lacking);
        Ok(lacking)
    }

    fn leave_out_what_has_no_room(&mut self, root: &Path, part: &Part, lacking: &mut Lacking) {
        let above = root.parent().filter(|_| !root.is_dir());
        let (mut bytes, mut problem) = (0, None);
        lacking.files.retain(|(index, _)| {
            let more = part.files[*index].state.bytes;
            match check_room(above.unwrap_or(root), bytes + more, |size| size / RESERVE) {
                Ok(()) => bytes += more,
                Err(error) => problem = Some(error),
            }
            problem.is_none()
        });
        if let Some(error) = problem {
            lacking.is_all = false;
            self.complain(&error.into());
        }
    }

    /// Moves a file aside, for manual recovery.
    fn set_aside(&mut self, folder: &Place, name: &Place) -> Result<(), FilesError> {
        let (root, below) = self.place_of(folder)?;
        let from = below_of(&root.path, &below).join(name);
        // A call that continues on this demoted node is still being recorded.
        if open(&from).is_ok_and(|file| has_writer(&file) == Some(true)) {
            return Ok(());
        }
        let file = (folder.clone(), name.clone());
        let ending = if self.cut_off.remove(&file) {
            "-cut-off"
        } else {
            ""
        };
        let time = self.kept_at.get_or_insert_with(disk::time_of_finding);
        let kept = Path::new(KEPT).join(format!("{time}{ending}"));
        let is_first = !root.path.join(&kept).exists();
        let mut to = below_of(&kept, &below);
        let mut number = 2;
        while root.path.join(&to).join(name).exists() {
            to = below_of(
                Path::new(KEPT),
                Path::new(&format!("{time}{ending}-{number}")),
            );
            to = below_of(&to, &below);
            number += 1;
        }
        make_folder(&root.path, &to)?;
        fs::rename(&from, root.path.join(&to).join(name)).map_err(failed(&from))?;
        self.catalogue.see(folder, name, None);
        if is_first {
            tracing::warn!(
                first = %from.display(),
                folder = %root.path.join(&kept).display(),
                "this node has files that were cut off, or that the serving node has otherwise: they are set aside"
            );
        }
        Ok(())
    }

    /// Starts receiving a file. With `is_before`, the existing file is the base for deltas.
    pub fn incoming(
        &self,
        folder: Place,
        file: File,
        is_before: bool,
    ) -> Result<Incoming, FilesError> {
        if !is_name(&file.name) {
            return Err(FilesError::Unsound);
        }
        let (root, below) = self.place_of(&folder)?;
        make_folder(&root.path, Path::new(NEW))?;
        let ready = root.path.join(NEW_FILE);
        // An older stream may still be writing to its staging file.
        let removed = fs::remove_file(&ready);
        let removed = removed.or_else(|error| match error.kind() {
            ErrorKind::NotFound => Ok(()),
            _ => Err(error),
        });
        let disk = removed.and_then(|()| DiskFile::create_new(&ready));
        let path = below_of(&root.path, &below).join(&file.name);
        Ok(Incoming {
            disk: disk.map_err(failed(&ready))?,
            before: is_before.then(|| open(&path).ok()).flatten(),
            part: Vec::new(),
            hash_before: Sha256::new(),
            hasher: Sha256::new(),
            root,
            below,
            folder,
            file,
            ready,
        })
    }

    /// Verifies a received file and moves it into place.
    pub fn place(&mut self, incoming: Incoming, digest: &[u8]) -> Result<(), FilesError> {
        if self.catalogue.serves() {
            return Err(FilesError::Serves);
        }
        let path = incoming.path();
        let Incoming {
            root,
            below,
            folder,
            file,
            ready,
            disk,
            hash_before,
            hasher,
            ..
        } = incoming;
        if hasher.finalize()[..] != *digest {
            return Err(FilesError::Changed(path));
        }
        let State {
            modified_ns, mode, ..
        } = file.state;
        let times = FileTimes::new().set_modified(UNIX_EPOCH + Duration::from_nanos(modified_ns));
        let is_done = disk
            .set_times(times)
            .and_then(|()| disk.set_permissions(Permissions::from_mode(mode & 0o777)));
        is_done
            .and_then(|()| give_away(&root.path, &ready))
            .map_err(failed(&ready))?;
        make_folder(&root.path, &below)?;
        self.see(&folder, &file.name);
        let own = self.catalogue.state(&folder, &file.name);
        // The image's own music has another time on each node.
        let is_other =
            |own: &State| own.bytes != file.state.bytes || hash_before.finalize()[..] != *digest;
        let is_unknown = |own: &State| !self.catalogue.is_gone(&folder, &file.name, *own);
        if own.filter(is_unknown).is_some_and(|own| is_other(&own)) {
            self.set_aside(&folder, &file.name)?;
        }
        fs::rename(&ready, &path).map_err(failed(&path))?;
        self.see(&folder, &file.name);
        Ok(())
    }
}
