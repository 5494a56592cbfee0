//! Finds the files of a snapshot that were written after it was built, and whose change `write_back.rs` has not kept: on a standby, or by root. Only this
//! node has such a change, and the next snapshot lacks it.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::hash::{DefaultHasher, Hasher as _};
use std::path::{Path, PathBuf};

use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_support::fs;

use crate::reading::sources::Files;
use crate::store::snapshot::{ACTIVE, STANDBY, Snapshot};

/// Limit of files named in a status message.
const MAX_FILES_SHOWN: usize = 5;

/// A checksum of each file as it was built, by its path below the snapshot. Never stored or sent.
#[derive(Debug, PartialEq, Eq)]
pub struct Checksums(BTreeMap<PathBuf, u64>);

impl Checksums {
    pub(crate) fn of(active: &Files, standby: &Files) -> Self {
        let copies = [(ACTIVE, active), (STANDBY, standby)].into_iter();
        let checksums = copies.flat_map(|(copy, files)| {
            let files = files.iter();
            files.map(move |(name, bytes)| (Path::new(copy).join(name), checksum(bytes)))
        });
        Self(checksums.collect())
    }

    pub(crate) fn of_file(&self, path: &Path) -> Option<u64> {
        self.0.get(path).copied()
    }
}

fn checksum(bytes: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(bytes);
    hasher.finish()
}

impl Snapshot {
    /// The folders of the active's and the standby's copy.
    pub fn copies(&self) -> [PathBuf; 2] {
        [ACTIVE, STANDBY].map(|copy| self.path.join(copy))
    }

    /// The problem of files that were changed, removed or added. `found` are the paths of all that is in the snapshot now, and `kept` the
    /// names of those whose change is kept.
    pub fn overwritten<'a>(
        &self,
        node: &str,
        found: impl Iterator<Item = &'a Path>,
        kept: &BTreeSet<String>,
    ) -> Option<Problem> {
        let built = &self.checksums.0;
        let is_changed = |(path, built): &(&PathBuf, &u64)| {
            !fs::read(self.path.join(path)).is_ok_and(|bytes| checksum(&bytes) == **built)
        };
        let changed = built.iter().filter(is_changed).map(|(path, _)| &**path);
        let added = found
            .filter(|path| path.is_file())
            .filter_map(|path| path.strip_prefix(&self.path).ok())
            .filter(|path| !built.contains_key(*path) && !is_temporary(path));
        let name = |path: &Path| {
            path.iter()
                .skip(1)
                .collect::<PathBuf>()
                .display()
                .to_string()
        };
        let names = changed.map(name).chain(added.map(name));
        let names: BTreeSet<_> = names.filter(|it| !kept.contains(it)).collect();
        let shown: Vec<_> = names
            .iter()
            .take(MAX_FILES_SHOWN)
            .map(String::as_str)
            .collect();
        let more = match names.len() - shown.len() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        (!names.is_empty()).then(|| Problem {
            reason: Reason::ConfigOverwritten,
            message: format!(
                "{}{more} changed in {} on {node}, as by 'dialplan save' or UpdateConfig; no other node has that change, and it will be lost: \
                 put it into your own files",
                shown.join(", "),
                self.config_dir.display(),
            ),
        })
    }
}

/// Asterisk's lock during a reload, an editor's swap file, and what Python compiles beside an AGI script.
fn is_temporary(path: &Path) -> bool {
    let mut names = path.iter().map(OsStr::as_encoded_bytes);
    names.any(|name| name.starts_with(b".") || name == b"__pycache__")
}
