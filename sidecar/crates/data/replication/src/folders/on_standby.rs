//! The new files that count although a standby finds them: prompts, music, scripts and keys, and all in a folder that its `copiedFolders` has just got.
//! A missing file or an older content is still repaired.

use std::path::Path;
use std::time::Duration;

use pbx_support::fs;

use super::item::FileItem;
use super::past::changed_at;
use super::scan::ScanError;
use super::store::FolderStore;
use crate::rules::{Index, Key, Origin};

/// A standby cannot delete, so a temporary file must be gone before it counts.
const REST_TIME: Duration = Duration::from_secs(3);
/// A root with one of these names in its path has files that people put there, and not Asterisk.
const OWNERS_FOLDERS: [&str; 4] = ["sounds", "moh", "agi-bin", "keys"];

/// What the index knew of a root at the start, until its first scan has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Novelty {
    Known,
    /// The index has only other roots.
    Root,
    /// The node is new, and its own data is not merged.
    Index,
}

impl FolderStore {
    /// What `found` at `path` counts for, on a node that does not serve.
    pub(super) fn origin_on_standby(
        &self,
        index: &Index<FileItem>,
        (root, path): (usize, &Path),
        key: &Key,
        found: &FileItem,
    ) -> Result<Origin, ScanError> {
        let mut names = self.layout.roots[root].name.iter();
        let is_owners = names.any(|name| OWNERS_FOLDERS.iter().any(|it| name == *it));
        match self.roots[root].novelty {
            _ if index.may_be_past(key, Some(found)) => Ok(Origin::Damage),
            Novelty::Root => Ok(Origin::Unwatched),
            Novelty::Known if is_owners && found.bytes() > 0 => {
                let age = fs::symlink_metadata(path).map(|it| changed_at(&it).elapsed());
                match age {
                    Ok(Ok(age)) if age < REST_TIME => Err(ScanError::Unsettled),
                    _ => Ok(Origin::Service),
                }
            }
            Novelty::Known | Novelty::Index => Ok(Origin::Damage),
        }
    }
}
