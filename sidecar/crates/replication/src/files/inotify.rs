//! Uses inotify to learn which files were closed after writing, moved or removed.
//!
//! Only an optimization: watches per user are limited, and the event queue can overflow. Callers also scan periodically.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use rustix::fs::inotify::{
    CreateFlags, ReadFlags, Reader, WatchFlags, add_watch, init, remove_watch,
};
use rustix::io::Errno;

use crate::disk::{RawPath, is_reserved};

/// Holds some hundred events; what does not fit is read next.
const BUFFER_BYTES: usize = 16 << 10;

/// Events that add a directory entry.
const ENTRY_ADDED: ReadFlags = ReadFlags::CREATE.union(ReadFlags::MOVED_TO);

/// Folders that are watched.
#[derive(Debug)]
pub struct Inotify {
    descriptor: OwnedFd,
    folders: BTreeMap<i32, RawPath>,
    /// Whether every requested watch was added.
    is_complete: bool,
}

/// A batch of inotify events.
#[derive(Debug, Default)]
pub struct Events {
    /// Folders and names of files.
    pub files: BTreeSet<(RawPath, RawPath)>,
    /// Folders that are new.
    pub folders: BTreeSet<RawPath>,
    /// Another kind of event occurred, which needs a full scan.
    pub needs_full_scan: bool,
}

impl Inotify {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            descriptor: init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?,
            folders: BTreeMap::new(),
            is_complete: true,
        })
    }

    /// Becomes readable when there are events.
    pub fn descriptor(&self) -> io::Result<OwnedFd> {
        self.descriptor.try_clone()
    }

    /// Watches a folder, reporting its events under `name`.
    pub fn add(&mut self, path: &Path, name: &RawPath) {
        let wanted = WatchFlags::CREATE
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::DELETE
            | WatchFlags::MOVED_FROM
            | WatchFlags::MOVED_TO
            | WatchFlags::ONLYDIR;
        match add_watch(&self.descriptor, path, wanted) {
            Ok(watch_id) => drop(self.folders.insert(watch_id, name.clone())),
            // It was removed in between.
            Err(Errno::NOENT | Errno::NOTDIR) => {}
            Err(_) => self.is_complete = false,
        }
    }

    /// Whether every requested watch was added.
    pub fn is_complete(&self) -> bool {
        self.is_complete
    }

    /// Removes all watches.
    pub fn clear(&mut self) {
        for watch_id in std::mem::take(&mut self.folders).into_keys() {
            // The kernel has already removed the watch of a deleted folder.
            let _ = remove_watch(&self.descriptor, watch_id);
        }
        self.is_complete = true;
    }

    /// Drains the pending events.
    pub fn drain(&mut self) -> Events {
        let mut events = Events::default();
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut reader = Reader::new(self.descriptor.as_fd(), &mut buffer);
        while let Ok(event) = reader.next() {
            let flags = event.events();
            if flags.contains(ReadFlags::IGNORED) {
                self.folders.remove(&event.wd());
                continue;
            }
            let name = event
                .file_name()
                .map(|name| OsStr::from_bytes(name.to_bytes()));
            if name.is_some_and(is_reserved) {
                continue;
            }
            match (self.folders.get(&event.wd()), name) {
                (Some(folder), Some(name)) if !flags.contains(ReadFlags::ISDIR) => {
                    let file = (folder.clone(), name.to_owned().into());
                    events.files.insert(file);
                }
                (Some(folder), Some(name)) if flags.intersects(ENTRY_ADDED) => {
                    events.folders.insert(folder.as_ref().join(name).into());
                }
                _ => events.needs_full_scan = true,
            }
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn files_and_new_folders_are_reported_by_name() {
        let root = tempfile::tempdir().unwrap();
        let mut watch = Inotify::new().unwrap();
        watch.add(root.path(), &"/monitor".into());
        fs::write(root.path().join("a"), "x").unwrap();
        fs::write(root.path().join("b"), "x").unwrap();
        fs::remove_file(root.path().join("b")).unwrap();
        let events = watch.drain();
        let files = ["a", "b"].map(|name| ("/monitor".into(), name.into()));
        assert_eq!(events.files, files.into());
        assert!(!events.needs_full_scan && watch.is_complete());
        fs::create_dir(root.path().join("day")).unwrap();
        let events = watch.drain();
        assert_eq!(events.folders, ["/monitor/day".into()].into());
        assert!(!events.needs_full_scan);
        fs::remove_dir(root.path().join("day")).unwrap();
        assert!(watch.drain().needs_full_scan);
        watch.clear();
        fs::write(root.path().join("a"), "y").unwrap();
        assert!(watch.drain().files.is_empty());
        watch.add(&root.path().join("none"), &"/none".into());
        assert!(watch.is_complete());
    }
}
