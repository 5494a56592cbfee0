//! Reads the image's defaults and the user's mounted files into memory, within limits.
//!
//! A UTF-8 byte-order mark, as written by Windows and some editors, is removed. Asterisk skips it at the start of a file, but not in the second file
//! of an include pattern, nor after text that we prepend. UTF-16 is refused.
//!
//! A mounted ConfigMap is a directory of links into `..data`, which kubelet swaps as a whole; so a
//! directory is read through one `..data` and again if that was swapped meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use pbx_support::fs;

use crate::error::ConfigError;
use crate::overlays::secret_values::is_value_file;

/// File contents by their path relative to the configuration directory.
pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// Debian's package brings 115. The image's defaults and the user's files are counted apart, so that a check without the image finds the same.
pub const FILES_LIMIT: usize = 1000;
/// The files that are values have a limit of their own.
const VALUES_LIMIT: usize = 20_000;
/// A ConfigMap holds 1 MiB; several may be given.
pub const FILE_LIMIT_BYTES: usize = 4 << 20;
/// All of the user's files together; they are kept in memory while a snapshot is built.
pub const TOTAL_LIMIT_BYTES: usize = 16 << 20;
/// Images have `manager.d/` and its like.
pub const DEPTH_LIMIT: usize = 4;
/// Kubelet swaps `..data` at most every few seconds, so a retry succeeds.
const READ_ATTEMPTS: usize = 3;
const UTF_8_BOM: &[u8] = b"\xEF\xBB\xBF";
const UTF_16_BOMS: [&[u8]; 2] = [b"\xFF\xFE", b"\xFE\xFF"];

#[derive(Debug, Default)]
pub(crate) struct Sources {
    /// The defaults with the user's files laid over them, later directories over earlier ones.
    pub(crate) files: Files,
    /// Names of the files that the user brought.
    pub(crate) user_files: BTreeSet<String>,
    /// The image's own asterisk.conf, whether or not the user's has taken its place.
    pub(crate) image_asterisk_conf: Files,
    /// A message for each file that has the content of an earlier version.
    pub(crate) earlier_contents: Vec<String>,
}

/// Reads all layers.
pub(crate) fn read(defaults_dir: &Path, user_dirs: &[PathBuf]) -> Result<Sources, ConfigError> {
    const OPTIONS: &str = "asterisk.conf";
    let files = read_dir(defaults_dir)?;
    check_limits(&files, |_, _| false)?;
    let image_asterisk_conf = files.get_key_value(OPTIONS);
    let image_asterisk_conf = image_asterisk_conf.map(|(name, text)| (name.clone(), text.clone()));
    let mut sources = Sources {
        earlier_contents: Vec::new(),
        files,
        user_files: BTreeSet::new(),
        image_asterisk_conf: image_asterisk_conf.into_iter().collect(),
    };
    add_user_dirs(&mut sources, user_dirs)?;
    Ok(sources)
}

pub(crate) fn add_user_dirs(sources: &mut Sources, dirs: &[PathBuf]) -> Result<(), ConfigError> {
    let found = read_user_dirs(dirs, read_text)?;
    sources.user_files.extend(found.keys().cloned());
    sources.files.extend(found);
    Ok(())
}

/// The user's files as they were written, whether Asterisk can read them or not.
pub(crate) fn read_verbatim(user_dirs: &[PathBuf]) -> Result<Files, ConfigError> {
    read_user_dirs(user_dirs, read_limited)
}

fn read_user_dirs(dirs: &[PathBuf], read: ReadFile) -> Result<Files, ConfigError> {
    let mut files = Files::new();
    for dir in dirs {
        files.extend(read_mounted(dir, read)?);
        check_limits(&files, is_value_file)?;
    }
    Ok(files)
}

/// Reads a directory that is not swapped concurrently.
pub(crate) fn read_dir(dir: &Path) -> Result<Files, ConfigError> {
    let mut found = Found::default();
    collect(dir, "", DEPTH_LIMIT, read_text, &mut found)?;
    Ok(found.files)
}

/// How a file is read, by its path and its name.
type ReadFile = fn(&Path, &str) -> Result<Vec<u8>, ConfigError>;

fn read_mounted(dir: &Path, read: ReadFile) -> Result<Files, ConfigError> {
    for _ in 0..READ_ATTEMPTS {
        let before = data_links(dir)?;
        let own = before.iter().find(|(mount, _)| mount == dir);
        let root = own.map_or_else(|| dir.to_owned(), |(_, data)| dir.join(data));
        let mut found = Found::default();
        let outcome = collect(&root, "", DEPTH_LIMIT, read, &mut found);
        if data_links(dir)? == before {
            return outcome.map(|()| found.files);
        }
    }
    Err(ConfigError::KeepsChanging {
        path: dir.to_owned(),
        attempts: READ_ATTEMPTS,
    })
}

/// The targets of `..data` in `dir` and in any mounts nested in it.
fn data_links(dir: &Path) -> Result<Vec<(PathBuf, PathBuf)>, ConfigError> {
    let mut links = Vec::new();
    let mut folders = vec![(dir.to_owned(), DEPTH_LIMIT)];
    while let Some((folder, depth_left)) = folders.pop() {
        links.extend(data_link(&folder)?.map(|data| (folder.clone(), data)));
        if depth_left == 0 {
            continue;
        }
        // Errors are ignored here; `collect` reports them.
        for entry in fs::read_dir(&folder).into_iter().flatten().flatten() {
            // Skip symlinks and the target of `..data`.
            let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
            if is_folder && !entry.file_name().to_string_lossy().starts_with("..") {
                folders.push((entry.path(), depth_left - 1));
            }
        }
    }
    links.sort();
    Ok(links)
}

/// Where `..data` leads, if the directory is mounted by kubelet.
fn data_link(dir: &Path) -> Result<Option<PathBuf>, ConfigError> {
    let link = dir.join("..data");
    match fs::read_link(&link) {
        Ok(target) => Ok(Some(target)),
        Err(source) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(ConfigError::Read { path: link, source }),
    }
}

#[derive(Default)]
struct Found {
    files: Files,
    bytes: usize,
}

/// Gives up only far beyond the limits, since a snapshot has the defaults and the sidecar's additions on top of the user's files.
fn collect(
    dir: &Path,
    prefix: &str,
    depth_left: usize,
    read: ReadFile,
    found: &mut Found,
) -> Result<(), ConfigError> {
    let unreadable = |path: &Path| {
        let path = path.to_owned();
        move |source| ConfigError::Read { path, source }
    };
    for entry in fs::read_dir(dir).map_err(unreadable(dir))? {
        let path = entry.map_err(unreadable(dir))?.path();
        let Some(name) = path
            .file_name()
            .and_then(|name| name.to_str())
            .filter(|name| !name.starts_with(".."))
        else {
            continue;
        };
        let name = format!("{prefix}{name}");
        let metadata = fs::metadata(&path).map_err(unreadable(&path))?;
        if metadata.is_dir() && depth_left > 0 {
            collect(&path, &format!("{name}/"), depth_left - 1, read, found)?;
        } else if metadata.is_file() {
            let bytes = read(&path, &name)?;
            found.bytes += bytes.len();
            found.files.insert(name, bytes);
            if found.files.len() > 2 * VALUES_LIMIT || found.bytes > 3 * TOTAL_LIMIT_BYTES {
                check_limits(&found.files, is_value_file)?;
            }
        }
    }
    Ok(())
}

fn read_limited(path: &Path, name: &str) -> Result<Vec<u8>, ConfigError> {
    let mut bytes = Vec::new();
    fs::open(path)
        .and_then(|file| {
            file.take(FILE_LIMIT_BYTES as u64 + 1)
                .read_to_end(&mut bytes)
        })
        .map_err(|source| ConfigError::Read {
            path: path.to_owned(),
            source,
        })?;
    if bytes.len() > FILE_LIMIT_BYTES {
        return Err(ConfigError::FileTooLarge {
            name: name.to_owned(),
            limit_bytes: FILE_LIMIT_BYTES,
        });
    }
    Ok(bytes)
}

fn read_text(path: &Path, name: &str) -> Result<Vec<u8>, ConfigError> {
    let mut bytes = read_limited(path, name)?;
    if is_utf_16(&bytes, name) {
        return Err(ConfigError::NotUtf8 {
            file: name.to_owned(),
        });
    }
    if has_cr_line_ends(&bytes, name) {
        return Err(ConfigError::LineEnds {
            file: name.to_owned(),
        });
    }
    if bytes.starts_with(UTF_8_BOM) {
        bytes.drain(..UTF_8_BOM.len());
    }
    Ok(bytes)
}

/// Detects UTF-16 by its byte-order mark, or by a NUL byte in the first character.
fn is_utf_16(bytes: &[u8], name: &str) -> bool {
    let is_half = |first: &[u8; 2]| (first[0] == 0) != (first[1] == 0);
    UTF_16_BOMS.iter().any(|mark| bytes.starts_with(mark))
        || (is_configuration(name) && bytes.first_chunk().is_some_and(is_half))
}

/// Whether a .conf file has only CR line ends (classic Mac OS), which Asterisk reads as a single line.
fn has_cr_line_ends(bytes: &[u8], name: &str) -> bool {
    let has_cr = bytes
        .split_last()
        .is_some_and(|(_, text)| text.contains(&b'\r'));
    has_cr && !bytes.contains(&b'\n') && is_configuration(name)
}

pub(crate) fn is_configuration(name: &str) -> bool {
    let extension = Path::new(name).extension();
    extension.is_some_and(|extension| extension == "conf")
}

fn check_limits(files: &Files, is_value: fn(&str, &[u8]) -> bool) -> Result<(), ConfigError> {
    let values = files.iter().filter(|(name, it)| is_value(name, it)).count();
    for (count, limit) in [(files.len() - values, FILES_LIMIT), (values, VALUES_LIMIT)] {
        if count > limit {
            return Err(ConfigError::TooManyFiles { limit });
        }
    }
    let mut total_bytes = 0;
    for (name, bytes) in files {
        total_bytes += bytes.len();
        if total_bytes > TOTAL_LIMIT_BYTES {
            return Err(ConfigError::TooLarge {
                name: name.clone(),
                limit_bytes: TOTAL_LIMIT_BYTES,
            });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    fn write(path: &Path, text: &str) {
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn a_users_file_replaces_the_default_of_its_name() {
        let dir = tempfile::tempdir().unwrap();
        write(&dir.path().join("etc/pjsip.conf"), "default");
        write(&dir.path().join("etc/manager.d/a.conf"), "kept");
        write(&dir.path().join("one/pjsip.conf"), "one");
        write(&dir.path().join("two/pjsip.conf"), "two");
        let sources = read(
            &dir.path().join("etc"),
            &[dir.path().join("one"), dir.path().join("two")],
        )
        .unwrap();
        assert_eq!(sources.files["pjsip.conf"], b"two");
        assert_eq!(sources.files["manager.d/a.conf"], b"kept");
        assert_eq!(sources.files.len(), 2);
        assert_eq!(sources.user_files, ["pjsip.conf".to_owned()].into());
    }

    #[test]
    fn a_directory_as_kubelet_mounts_it_is_read_through_its_data_link() {
        let dir = tempfile::tempdir().unwrap();
        write(&dir.path().join("user/..2026_01/pjsip.conf"), "mounted");
        symlink("..2026_01", dir.path().join("user/..data")).unwrap();
        symlink("..data/pjsip.conf", dir.path().join("user/pjsip.conf")).unwrap();
        let files = read_mounted(&dir.path().join("user"), read_text).unwrap();
        assert_eq!(
            files,
            Files::from([("pjsip.conf".into(), b"mounted".to_vec())])
        );
    }

    #[test]
    fn a_mount_inside_a_mount_is_watched_while_it_is_read() {
        let dir = tempfile::tempdir().unwrap();
        write(&dir.path().join("pjsip.d/..2026_01/a.conf"), "mounted");
        symlink("..2026_01", dir.path().join("pjsip.d/..data")).unwrap();
        symlink("..data/a.conf", dir.path().join("pjsip.d/a.conf")).unwrap();
        let inner = (dir.path().join("pjsip.d"), PathBuf::from("..2026_01"));
        assert_eq!(data_links(dir.path()).unwrap(), [inner]);
        let files = read_mounted(dir.path(), read_text).unwrap();
        assert_eq!(files["pjsip.d/a.conf"], b"mounted");
    }

    #[test]
    fn limits_are_errors_that_name_the_file() {
        let dir = tempfile::tempdir().unwrap();
        write(
            &dir.path().join("big.conf"),
            &"x".repeat(FILE_LIMIT_BYTES + 1),
        );
        let error = read(dir.path(), &[]).unwrap_err();
        assert_eq!(error.reason(), "ConfigTooLarge");
        assert!(
            error.to_string().starts_with("big.conf is larger"),
            "{error}"
        );
        let many = tempfile::tempdir().unwrap();
        for index in 0..=FILES_LIMIT {
            write(&many.path().join(format!("{index}.conf")), "");
        }
        assert_eq!(
            read(many.path(), &[]).unwrap_err().reason(),
            "TooManyConfigFiles"
        );
    }

    #[test]
    fn a_missing_directory_is_named() {
        let error = read(Path::new("/nonexistent"), &[]).unwrap_err();
        assert_eq!(error.to_string(), "failed to read /nonexistent");
    }
}
