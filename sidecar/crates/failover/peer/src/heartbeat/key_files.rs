//! The key files: `heartbeat.keyFile` and, during a rotation, the same name with `-next`. They are polled; an unreadable file changes nothing.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pbx_support::clock::coalescing_timer::sleep_coalesced;
use thiserror::Error;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;

use super::key::{ClusterKey, KeyError};

/// Why a file gives no key.
#[derive(Debug, Error)]
pub enum KeyFileError {
    /// It cannot be read.
    #[error("{path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: std::io::Error,
    },
    /// The content is not a valid key.
    #[error("{path}: {source}")]
    Content {
        /// The file.
        path: PathBuf,
        /// Why the key is invalid.
        source: KeyError,
    },
}

/// The content of the key files.
#[derive(Debug)]
pub struct KeyFiles {
    /// The keys that can be used, the newest last; at least one.
    pub keys: Vec<ClusterKey>,
    /// The second file exists but is unusable, so only the first key is used.
    pub next_problem: Option<KeyFileError>,
}

/// Reads both key files.
pub fn read(path: &Path) -> Result<KeyFiles, KeyFileError> {
    let first = read_one(path)?;
    let next = match read_one(&next_of(path)) {
        Err(KeyFileError::Read { source, .. }) if source.kind() == ErrorKind::NotFound => None,
        read => Some(read),
    };
    let mut keys = vec![first];
    let next_problem = match next {
        Some(Ok(next)) => {
            // Identical keys count as one.
            keys.retain(|first| *first != next);
            keys.push(next);
            None
        }
        Some(Err(error)) => Some(error),
        None => None,
    };
    Ok(KeyFiles { keys, next_problem })
}

#[expect(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change this path"
)]
fn read_one(path: &Path) -> Result<ClusterKey, KeyFileError> {
    let bytes = std::fs::read(path).map_err(|source| KeyFileError::Read {
        path: path.into(),
        source,
    })?;
    ClusterKey::new(&bytes).map_err(|source| KeyFileError::Content {
        path: path.into(),
        source,
    })
}

/// The file of the second key.
pub fn next_of(path: &Path) -> PathBuf {
    let mut name = OsString::from(path);
    name.push("-next");
    name.into()
}

/// Polls the files every `interval` and reports keys that differ from `known`, until the listener is gone.
pub async fn watch<E>(
    path: PathBuf,
    interval: Duration,
    mut known: Vec<ClusterKey>,
    listener: mpsc::Sender<E>,
    event: fn(Vec<ClusterKey>) -> E,
) {
    let mut last_logged = None;
    loop {
        sleep_coalesced(interval).await;
        let path = path.clone();
        let found = spawn_blocking(move || read(&path)).await;
        let problem = match found.expect("reading two files does not panic") {
            Ok(files) => {
                if files.keys != known {
                    known.clone_from(&files.keys);
                    if listener.send(event(files.keys)).await.is_err() {
                        return;
                    }
                }
                files.next_problem
            }
            Err(error) => Some(error),
        };
        let problem = problem.map(|problem| problem.to_string());
        if problem != last_logged
            && let Some(problem) = &problem
        {
            tracing::error!(
                problem,
                "a file with a heartbeat key cannot be used: keeping the previous keys; correct the file"
            );
        }
        last_logged = problem;
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn the_second_file_is_the_newer_key_and_a_bad_one_changes_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("key");
        let next = folder.path().join("key-next");
        assert!(matches!(read(&path), Err(KeyFileError::Read { .. })));
        let [old, new] = [[1; 32], [2; 32]];
        let keys = |bytes: &[[u8; 32]]| -> Vec<ClusterKey> {
            let keys = bytes.iter().map(|bytes| ClusterKey::new(bytes).unwrap());
            keys.collect()
        };
        fs::write(&path, old).unwrap();
        assert_eq!(read(&path).unwrap().keys, keys(&[old]));
        fs::write(&next, new).unwrap();
        assert_eq!(read(&path).unwrap().keys, keys(&[old, new]));
        fs::write(&next, old).unwrap();
        assert_eq!(read(&path).unwrap().keys, keys(&[old]));
        fs::write(&next, "short").unwrap();
        let files = read(&path).unwrap();
        assert_eq!(files.keys, keys(&[old]));
        let problem = files.next_problem.unwrap().to_string();
        assert!(
            problem.contains("key-next") && problem.contains("at least 32"),
            "{problem}"
        );
    }
}
