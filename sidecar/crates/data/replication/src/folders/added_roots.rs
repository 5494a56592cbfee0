//! Lets the active replicate a folder that only a standby's `copiedFolders` has.
//!
//! A pod gets that setting by being replaced, the standbys first. The active's files would otherwise leave with its pod, or be missing until that returns.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use pbx_crds::copied_folders;
use pbx_support::watch::Latest as _;

use super::inotify::Inotify;
use super::item::FileItem;
use super::schedule::Schedule;
use super::store::{FolderStore, RootState};
use super::uncopied::Findings;
use crate::rules::{Origin, Replica};

/// What a pod's sidecar shares with Asterisk.
const POD_FOLDERS: [&str; 2] = ["/var/lib/asterisk", "/var/spool/asterisk"];

#[derive(Debug, Default)]
pub struct AddedRoots {
    /// What standbys have named, and the layout lacks.
    wanted: Vec<PathBuf>,
    /// Until their files are in the index, a standby must not take itself for complete.
    pub is_scanning: bool,
}

impl FolderStore {
    /// A peer replicates this folder, and this node does not. On a node that does not serve, the peer may be the one with the earlier setting.
    pub(super) fn on_unknown_folder(&mut self, name: &Path) {
        let is_allowed = POD_FOLDERS.iter().any(|it| name.starts_with(it))
            && copied_folders::problem(name).is_none();
        let is_serving = self.is_writing_now();
        let added = self.added_roots.as_mut();
        if let Some(added) = added.filter(|_| is_allowed && is_serving) {
            added.wanted.push(name.to_owned());
        }
    }

    /// Begins anew with the larger layout, as a sidecar does that keeps the role through its restart.
    pub(super) fn add_roots(&mut self, replica: &Replica<FileItem>) {
        let is_settled =
            |root: &RootState| root.max_origin == Origin::Service && root.unflushed.is_empty();
        let can_begin = replica.origin() == Origin::Service && self.roots.iter().all(is_settled);
        let added = self.added_roots.as_mut();
        let Some(added) = added.filter(|it| can_begin && !it.wanted.is_empty()) else {
            return;
        };
        let names = std::mem::take(&mut added.wanted);
        tracing::info!(
            ?names,
            "a standby replicates further folders, and so does this node now"
        );
        added.is_scanning = true;
        self.served_layout
            .send_replace(Arc::new(self.layout.with(names)));
        self.layout = self.served_layout.latest();
        self.roots = self.layout.roots.iter().map(|_| RootState::new()).collect();
        (self.schedule, self.inotify) = (Schedule::default(), Inotify::new().ok());
        (self.was_serving, self.uncopied) = (true, Findings::default());
        self.compare_with_peers();
    }
}
