//! Uses inotify to learn which entries of the folders have changed.
//!
//! Watches per user are limited, the event queue can overflow, and a write by another client of a network file system raises no event. So callers also scan
//! periodically.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use pbx_support::clock::input_watch::watch_input;
use pbx_support::fs::Pinned;
use rustix::fs::inotify::{CreateFlags, ReadFlags, Reader, WatchFlags, add_watch, init};
use rustix::io::Errno;
use tokio::io::unix::AsyncFd;

use super::layout::Folder;
use crate::disk::is_reserved;

/// Holds some hundred events; what does not fit is read next.
const BUFFER_BYTES: usize = 16 << 10;
/// The kernel's queue holds 16,384 by default.
const MAX_EVENTS: usize = 20_000;

#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// An entry that is no folder.
    File(Folder, OsString, FileEvent),
    /// A folder has come, gone or changed its rights.
    Folder(Folder),
    /// A folder was renamed from or to this place. Its files raise no events for that.
    FolderMoved(Folder),
    /// Events were lost.
    Overflow,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileEvent {
    Created,
    /// By a writer.
    Closed,
    Attributes,
    MovedOrDeleted,
}

#[derive(Debug)]
pub struct Inotify {
    descriptor: AsyncFd<OwnedFd>,
    folders: BTreeMap<i32, Folder>,
}

impl Inotify {
    pub fn new() -> io::Result<Self> {
        Ok(Self {
            descriptor: watch_input(init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?)?,
            folders: BTreeMap::new(),
        })
    }

    /// Waits for events. Cancel-safe.
    pub async fn readable(&self) {
        match self.descriptor.readable().await {
            Ok(mut ready) => ready.clear_ready(),
            Err(_) => std::future::pending().await,
        }
    }

    /// Watches a folder; false if the kernel's limit is reached.
    pub fn add(&mut self, path: &Path, folder: &Folder) -> bool {
        let wanted = WatchFlags::CREATE
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::ATTRIB
            | WatchFlags::DELETE
            | WatchFlags::MOVED_FROM
            | WatchFlags::MOVED_TO
            | WatchFlags::MOVE_SELF
            | WatchFlags::ONLYDIR;
        // Whoever reads the folder reports why it cannot be opened.
        let Ok(pinned) = Pinned::target(path) else {
            return true;
        };
        let watch = add_watch(self.descriptor.get_ref(), pinned.path(), wanted);
        self.folders
            .extend(watch.ok().map(|watch| (watch, folder.clone())));
        !matches!(watch, Err(Errno::NOSPC | Errno::NOMEM))
    }

    pub fn drain(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut reader = Reader::new(self.descriptor.get_ref().as_fd(), &mut buffer);
        while let Ok(event) = reader.next() {
            let flags = event.events();
            if flags.contains(ReadFlags::QUEUE_OVERFLOW) || events.len() == MAX_EVENTS {
                events.push(Event::Overflow);
                continue;
            }
            let Some(folder) = self
                .folders
                .get(&event.wd())
                .filter(|_| events.len() < MAX_EVENTS)
                .cloned()
            else {
                continue;
            };
            if flags.contains(ReadFlags::IGNORED) {
                self.folders.remove(&event.wd());
            }
            let moves = ReadFlags::MOVED_FROM | ReadFlags::MOVED_TO | ReadFlags::MOVE_SELF;
            let of_folder = if flags.intersects(moves) {
                Event::FolderMoved
            } else {
                Event::Folder
            };
            events.push(
                match event
                    .file_name()
                    .map(|name| OsStr::from_bytes(name.to_bytes()))
                {
                    Some(name) if is_reserved(name) => continue,
                    Some(name) if flags.contains(ReadFlags::ISDIR) => of_folder(folder.join(name)),
                    Some(name) => {
                        let what = match flags {
                            ReadFlags::CREATE => FileEvent::Created,
                            ReadFlags::CLOSE_WRITE => FileEvent::Closed,
                            ReadFlags::ATTRIB => FileEvent::Attributes,
                            _ => FileEvent::MovedOrDeleted,
                        };
                        Event::File(folder, name.to_owned(), what)
                    }
                    None => of_folder(folder),
                },
            );
        }
        events
    }
}
