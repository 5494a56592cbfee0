//! Learns from inotify that the folder has changed, and which of its files are being written. The kernel tells the latter directly only of the sidecar's
//! own files, and not of root's.

use std::collections::BTreeMap;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::Path;

use pbx_guard::writers::has_writer;
use pbx_support::clock::input_watch::watch_input;
use pbx_support::fs::{self, Pinned};
use rustix::fs::inotify::{CreateFlags, ReadFlags, Reader, WatchFlags, add_watch, init};
use tokio::io::unix::AsyncFd;

/// Holds some hundred events; what does not fit is read next.
const BUFFER_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum LastEvent {
    Created,
    Written,
    /// Closed, or moved here.
    Finished,
}

pub struct Writers {
    /// Without it the folder is only polled.
    inotify: Option<AsyncFd<OwnedFd>>,
    /// By watch, what the names of its files begin with.
    prefixes: BTreeMap<i32, String>,
    files: BTreeMap<String, LastEvent>,
}

impl Writers {
    pub fn new() -> Self {
        let inotify = init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC);
        Self {
            inotify: inotify.ok().and_then(|it| watch_input(it).ok()),
            prefixes: BTreeMap::new(),
            files: BTreeMap::new(),
        }
    }

    /// Watches the subfolder `prefix`, which is empty or ends with a slash.
    pub fn watch(&mut self, folder: &Path, prefix: &str) {
        let wanted = WatchFlags::CREATE
            | WatchFlags::MODIFY
            | WatchFlags::CLOSE_WRITE
            | WatchFlags::ATTRIB
            | WatchFlags::DELETE
            | WatchFlags::MOVE
            | WatchFlags::ONLYDIR;
        if let (Some(inotify), Ok(pinned)) = (&self.inotify, Pinned::target(folder.join(prefix)))
            && let Ok(watch) = add_watch(inotify.get_ref(), pinned.path(), wanted)
        {
            self.prefixes.insert(watch, prefix.to_owned());
        }
    }

    /// Waits for events. Cancel-safe.
    pub async fn readable(&self) {
        match async { self.inotify.as_ref()?.readable().await.ok() }.await {
            Some(mut ready) => ready.clear_ready(),
            None => std::future::pending().await,
        }
    }

    /// Returns whether there were any.
    pub fn take_events(&mut self) -> bool {
        let Some(inotify) = &self.inotify else {
            return false;
        };
        let mut buffer = [MaybeUninit::uninit(); BUFFER_BYTES];
        let mut reader = Reader::new(inotify.get_ref().as_fd(), &mut buffer);
        let mut has_events = false;
        while let Ok(event) = reader.next() {
            has_events = true;
            let flags = event.events();
            if flags.contains(ReadFlags::QUEUE_OVERFLOW) {
                self.files.clear();
            } else if flags.contains(ReadFlags::IGNORED) {
                self.prefixes.remove(&event.wd());
            }
            let Some((prefix, name)) = self.prefixes.get(&event.wd()).zip(event.file_name()) else {
                continue;
            };
            let name = format!("{prefix}{}", name.to_string_lossy());
            match flags {
                ReadFlags::CREATE => self.files.insert(name, LastEvent::Created),
                ReadFlags::MODIFY => self.files.insert(name, LastEvent::Written),
                ReadFlags::CLOSE_WRITE | ReadFlags::MOVED_TO => {
                    self.files.insert(name, LastEvent::Finished)
                }
                ReadFlags::DELETE | ReadFlags::MOVED_FROM => self.files.remove(&name),
                _ => None,
            };
        }
        has_events
    }

    /// Whether a program has this file open for writing; `None` if nothing tells.
    pub fn is_open(&self, folder: &Path, name: &str) -> Option<bool> {
        let path = folder.join(name);
        let found = fs::metadata(&path).ok().filter(fs::Metadata::is_file)?;
        has_writer(&fs::open(&path).ok()?).or_else(|| match self.files.get(name)? {
            // A link is created too, and never closed.
            LastEvent::Created => (found.len() == 0 && !path.is_symlink()).then_some(true),
            LastEvent::Written => Some(true),
            LastEvent::Finished => Some(false),
        })
    }
}
