//! What has to reach the disk before the index may name it. Asterisk flushes nothing that it writes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use pbx_support::fs;

use crate::disk::{DiskError, io_error_at, sync};

/// Beyond this, one flush of the file system is faster than one for each path. It is not the rule, since it waits for all other writers too.
const MAX_SINGLE_FLUSHES: usize = 48;

/// Files and folders of one root.
#[derive(Debug, Default)]
pub struct Unflushed(BTreeSet<PathBuf>);

impl Unflushed {
    /// Whether all is flushed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a path that was written or removed, and the folders above it as far as `root`'s parent.
    pub fn add(&mut self, root: &Path, path: &Path) {
        if self.0.len() <= MAX_SINGLE_FLUSHES {
            let paths = path.ancestors().take_while(|path| path.starts_with(root));
            self.0
                .extend(paths.chain(root.parent()).map(Path::to_owned));
        }
    }

    /// `disks` has a folder on each file system that the paths may be on.
    pub fn flush<'a>(
        &mut self,
        disks: impl IntoIterator<Item = &'a PathBuf>,
    ) -> Result<(), DiskError> {
        if self.0.len() <= MAX_SINGLE_FLUSHES {
            self.0.iter().try_for_each(|path| sync(path))?;
        } else {
            for (path, folder) in disks
                .into_iter()
                .filter_map(|path| Some((path, fs::open(path).ok()?)))
            {
                rustix::fs::syncfs(folder).map_err(|error| io_error_at(path)(error.into()))?;
            }
        }
        self.0.clear();
        Ok(())
    }
}
