//! Which of Asterisk's sounds and scripts are those of a package. Each server has its own, so they are not replicated. Blocks.

#![allow(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change the lists, and no other file is opened"
)]

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// Where packages put such files.
pub const FOLDER: &str = "/usr/share";
/// The packages' files that `pbxctl join` has brought from the first server, one path on each line.
pub const BROUGHT: &str = "/var/lib/pbx-ha/packages-1.list";
/// dpkg's.
pub const DATABASE: &str = "/var/lib/dpkg";
/// A dpkg that has written nothing for so long was interrupted.
const MAX_DPKG_PAUSE: Duration = Duration::from_mins(5);

/// The lists of the installed packages, which are read again when they change.
#[derive(Debug)]
pub struct Packages {
    database: PathBuf,
    /// By path, when it was installed.
    installed: HashMap<PathBuf, SystemTime>,
    /// The time of the folder with the lists, when they were read.
    read_at: Option<SystemTime>,
}

impl Default for Packages {
    fn default() -> Self {
        Self::of(DATABASE.into())
    }
}

fn modified(path: &Path) -> Option<SystemTime> {
    fs::symlink_metadata(path).and_then(|it| it.modified()).ok()
}

impl Packages {
    fn of(database: PathBuf) -> Self {
        Self {
            database,
            installed: HashMap::new(),
            read_at: None,
        }
    }

    /// Whether `path` is still as a package has installed it.
    pub fn has(&mut self, path: &Path) -> bool {
        if !path.starts_with(FOLDER) {
            return false;
        }
        self.refresh();
        fs::read_link(path).is_ok_and(|it| it.starts_with("/etc/alternatives"))
            || self.is_installed(path)
    }

    /// dpkg lists a package's files only after it has written them.
    pub fn may_get(&self, path: &Path) -> bool {
        let journal = self.database.join("updates");
        path.starts_with(FOLDER)
            && fs::read_dir(&journal).is_ok_and(|mut it| it.next().is_some())
            && modified(&journal).is_some_and(|at| at.elapsed().is_ok_and(|it| it < MAX_DPKG_PAUSE))
    }

    /// dpkg keeps the time that a file has in its package.
    fn is_installed(&self, path: &Path) -> bool {
        (self.installed.get(path)).is_some_and(|at| modified(path).is_some_and(|it| it <= *at))
    }

    fn refresh(&mut self) {
        let folder = self.database.join("info");
        let changed_at = modified(&folder).unwrap_or(SystemTime::UNIX_EPOCH);
        if self.read_at.replace(changed_at) == Some(changed_at) {
            return;
        }
        let is_of_asterisk = |path: &PathBuf| {
            path.extension().is_some_and(|it| it == "list")
                && path
                    .file_name()
                    .is_some_and(|it| it.to_string_lossy().contains("asterisk"))
        };
        let lists = fs::read_dir(folder).into_iter().flatten().flatten();
        let lists = lists.map(|it| it.path()).filter(is_of_asterisk);
        self.installed.clear();
        for list in [BROUGHT.into()].into_iter().chain(lists) {
            if let (Some(at), Ok(text)) = (modified(&list), fs::read_to_string(&list)) {
                self.installed
                    .extend(text.lines().map(|path| (path.into(), at)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_its_owner_has_replaced_is_no_packages() {
        let root = tempfile::tempdir().unwrap();
        let [stock, replaced, own] = ["stock", "replaced", "own"].map(|it| root.path().join(it));
        for path in [&stock, &replaced, &own] {
            fs::write(path, "").unwrap();
        }
        fs::create_dir(root.path().join("info")).unwrap();
        let list = format!("{}\n{}\n", stock.display(), replaced.display());
        fs::write(root.path().join("info/asterisk-core-sounds-fr.list"), list).unwrap();
        let later = SystemTime::now() + Duration::from_secs(1);
        fs::File::open(&replaced)
            .unwrap()
            .set_modified(later)
            .unwrap();
        let mut packages = Packages::of(root.path().into());
        packages.refresh();
        assert_eq!(
            [stock, replaced, own].map(|it| packages.is_installed(&it)),
            [true, false, false]
        );
    }
}
