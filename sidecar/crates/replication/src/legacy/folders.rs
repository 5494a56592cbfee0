//! What the streams of files and of voicemail share: the marker of a shared volume, and putting received items in place.

use std::path::{Path, PathBuf};

use pbx_support::fs;

use crate::disk::{STAGING_DIR, create_dirs};
use crate::engine::{Node, Store as _};
use crate::folders::FolderStore;
use crate::folders::item::FileItem;
use crate::folders::layout::Layout;
use crate::folders::transfer::{Fetch, Outcome};
use crate::random;
use crate::rules::Key;

/// Staged files are numbered from here.
pub const FIRST_STAGED: usize = 1000;
const CHANGED_MESSAGE: &str =
    "a file was changed on this node while the active's arrived: wait for the next attempt";

pub type FolderNode = Node<FolderStore>;

/// Writes a new marker into each root, where only a node that shares the folder finds it.
pub fn write_markers(layout: &Layout, own_seat: usize) -> String {
    let marker = random().to_string();
    for root in layout.roots.iter().filter(|root| root.path.is_dir()) {
        if create_dirs(&root.path, Path::new(STAGING_DIR)).is_ok() {
            let _ = fs::write(marker_path(&root.path, own_seat), &marker);
        }
    }
    marker
}

/// Whether the active in `seat` has the same root. The store then leaves it alone.
pub fn detect_shared(store: &mut FolderStore, root: usize, seat: usize, marker: &str) -> bool {
    let path = marker_path(&store.layout().roots[root].path, seat);
    let is_shared = fs::read_to_string(path).is_ok_and(|found| found == marker);
    if is_shared {
        store.on_shared(root, seat);
    }
    is_shared
}

pub fn marker_path(root: &Path, seat: usize) -> PathBuf {
    root.join(STAGING_DIR).join(format!("mark-{seat}"))
}

/// An item of the active's whose files are staged.
pub struct Received {
    pub key: Key,
    pub item: FileItem,
    pub staged: Vec<PathBuf>,
    /// The active may not have known what this node has in its place.
    pub keeps: bool,
}

/// Puts items in place; the error is a message for the status. The index never keeps an item without its content, which no later active would supply.
pub fn install(node: &mut FolderNode, received: Vec<Received>) -> Result<(), String> {
    let keys: Vec<Key> = received.iter().map(|one| one.key.clone()).collect();
    let index = &mut node.replica.index;
    let fetch = |one: Received| {
        index.replace_unversioned(&one.key, Some(one.item.clone()), one.keeps);
        Fetch {
            key: one.key,
            item: one.item,
            staged: one.staged,
            basis: Vec::new(),
            outcome: Outcome::Staged,
        }
    };
    let batch = received.into_iter().map(fetch).collect();
    node.store.install(&mut node.replica, batch);
    let index = &mut node.replica.index;
    let failure = node.store.failure(index);
    let mut result = Ok(());
    for key in keys {
        if let Some(entry) = index.get(&key).filter(|entry| entry.is_pending()) {
            let stored = entry.stored().cloned();
            index.replace_unversioned(&key, stored, false);
            result = Err(failure.clone().unwrap_or_else(|| CHANGED_MESSAGE.into()));
        }
    }
    result
}
