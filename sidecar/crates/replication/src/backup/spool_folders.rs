//! Folders of Asterisk's spool that a person asks for beside voicemail, such as recordings. No symbolic link is followed.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::disk;

/// Limit on the folders in `?include=`.
const MAX_FOLDERS: usize = 8;
/// Folders that are in every archive anyway, or whose files Asterisk consumes at once.
const EXCLUDED_FOLDERS: [&str; 3] = ["voicemail", "outgoing", "tmp"];

/// Parses a comma-separated list of folders; none if a name is not allowed.
pub fn parse_include(names: &str) -> Option<Vec<String>> {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    let is_folder = |name: &&str| {
        !name.is_empty()
            && !name.starts_with('.')
            && !EXCLUDED_FOLDERS.contains(name)
            && name.chars().all(is_plain)
    };
    let names: Vec<&str> = names.split(',').collect();
    let is_valid = names.len() <= MAX_FOLDERS && names.iter().all(is_folder);
    is_valid.then(|| names.into_iter().map(str::to_owned).collect())
}

/// A file that is open, with its path below the spool.
pub struct SpoolFile {
    pub(super) path: PathBuf,
    pub(super) handle: File,
    /// Its length now; a recording may grow.
    pub bytes: u64,
    /// Modification time since the Unix epoch.
    pub modified: Duration,
}

/// Passes each file of a spool folder to `visit`, skipping files deleted meanwhile.
pub fn for_each_file(
    spool: &Path,
    folder: &str,
    mut visit: impl FnMut(SpoolFile) -> io::Result<()>,
) -> io::Result<()> {
    let mut folders = vec![PathBuf::from(folder)];
    while let Some(folder) = folders.pop() {
        let entries = match fs::read_dir(spool.join(&folder)) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let (path, kind) = (folder.join(entry.file_name()), entry.file_type()?);
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file()
                && let Some(found) = open(spool, path)?
            {
                visit(found)?;
            }
        }
    }
    Ok(())
}

fn open(spool: &Path, path: PathBuf) -> io::Result<Option<SpoolFile>> {
    let handle = match disk::open(&spool.join(&path)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        handle => handle?,
    };
    let metadata = handle.metadata()?;
    Ok(Some(SpoolFile {
        path,
        handle,
        bytes: metadata.len(),
        modified: Duration::from_secs(metadata.mtime().max(0).unsigned_abs()),
    }))
}

/// Whether the spool has this folder.
pub fn exists(spool: &Path, folder: &str) -> bool {
    spool.join(folder).is_dir()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn only_plain_folder_names_are_accepted() {
        let two = ["monitor", "recording"].map(String::from).to_vec();
        assert_eq!(parse_include("monitor,recording"), Some(two));
        for names in [
            "",
            "monitor,",
            "..",
            "a/b",
            "%2e%2e",
            "voicemail",
            "outgoing",
            ".x",
            "a b",
        ] {
            assert_eq!(parse_include(names), None, "{names}");
        }
    }

    #[test]
    fn walks_subfolders_and_skips_symlinks() {
        let spool = tempfile::tempdir().unwrap();
        fs::create_dir_all(spool.path().join("monitor/2026/12")).unwrap();
        fs::write(spool.path().join("secret"), "x").unwrap();
        fs::write(spool.path().join("monitor/a.wav"), "a").unwrap();
        fs::write(spool.path().join("monitor/2026/12/b.wav"), "bb").unwrap();
        symlink("../secret", spool.path().join("monitor/link.wav")).unwrap();
        symlink("/", spool.path().join("monitor/root")).unwrap();
        let mut found = Vec::new();
        for_each_file(spool.path(), "monitor", |file| {
            found.push((file.path.display().to_string(), file.bytes));
            Ok(())
        })
        .unwrap();
        found.sort();
        let expected = [("monitor/2026/12/b.wav", 2), ("monitor/a.wav", 1)];
        assert_eq!(
            found,
            expected.map(|(path, bytes)| (path.to_owned(), bytes))
        );
        assert!(exists(spool.path(), "monitor") && !exists(spool.path(), "fax"));
    }
}
