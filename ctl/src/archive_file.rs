//! The file that `backup` or `report` writes. Only its owner can read it, it gets its name once it is whole, and it replaces no other.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use tempfile::NamedTempFile;

/// An archive that is being written. It is removed if it is dropped.
pub struct ArchiveFile {
    pub file: NamedTempFile,
    path: PathBuf,
    /// The name without `.tar.gz`, unless the user has chosen it.
    stem: Option<String>,
}

impl ArchiveFile {
    /// Begins the file that the user has `given`. If that is empty or a folder, the file is named after `stem`.
    pub fn create(given: &Path, stem: &str) -> Result<Self> {
        let is_folder = given.as_os_str().is_empty() || given.is_dir();
        let path = if is_folder {
            given.join(format!("{stem}.tar.gz"))
        } else {
            let text = given.to_string_lossy();
            ensure!(
                !text.ends_with('/'),
                "there is no folder {text}: make it first"
            );
            ensure!(
                given.symlink_metadata().is_err(),
                "{text} exists: name another file"
            );
            given.to_owned()
        };
        let folder = path
            .parent()
            .filter(|folder| !folder.as_os_str().is_empty())
            .unwrap_or(Path::new("."));
        let file = tempfile::Builder::new()
            .prefix(".pbx-archive-")
            .tempfile_in(folder)
            .map_err(|error| io::Error::from(error.kind()))
            .with_context(|| format!("cannot write in {}", folder.display()))?;
        let stem = is_folder.then(|| stem.to_owned());
        Ok(Self { file, path, stem })
    }

    /// Gives the file its name, and returns that. A `stem` that is taken gets `_2`, `_3` and so on, which sort after it.
    pub fn persist(mut self) -> Result<PathBuf> {
        let mut number = 1_u64;
        loop {
            let Err(refusal) = self.file.persist_noclobber(&self.path) else {
                return Ok(self.path);
            };
            let is_taken = refusal.error.kind() == ErrorKind::AlreadyExists;
            let Some(stem) = self.stem.as_ref().filter(|_| is_taken) else {
                return Err(refusal.error)
                    .with_context(|| format!("cannot write {}", self.path.display()));
            };
            number += 1;
            self.path.set_file_name(format!("{stem}_{number}.tar.gz"));
            self.file = refusal.file;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Write as _;

    use super::*;

    fn begin(given: &Path, content: &str) -> ArchiveFile {
        let mut archive = ArchiveFile::create(given, "office").unwrap();
        archive.file.write_all(content.as_bytes()).unwrap();
        archive
    }

    #[test]
    fn archives_of_one_second_get_a_name_each_also_when_written_at_once() {
        let folder = tempfile::tempdir().unwrap();
        let first = begin(folder.path(), "office.tar.gz").persist().unwrap();
        let others = ["office_2.tar.gz", "office_3.tar.gz"].map(|name| begin(folder.path(), name));
        let others = others.map(|archive| archive.persist().unwrap());
        for path in others.into_iter().chain([first]) {
            assert_eq!(path, folder.path().join(fs::read_to_string(&path).unwrap()));
        }
    }

    #[test]
    fn the_users_name_is_not_changed_and_replaces_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("mine.tar.gz");
        let late = begin(&path, "late");
        assert_eq!(begin(&path, "first").persist().unwrap(), path);
        assert!(late.persist().is_err());
        assert!(ArchiveFile::create(&path, "office").is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "first");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 1);
    }
}
