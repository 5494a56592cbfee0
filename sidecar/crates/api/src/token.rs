//! The token that authenticates clients. It is reloaded when its file changes, and compared in constant time, so that timing reveals nothing about it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use ring::digest::{SHA256, digest};
use subtle::ConstantTimeEq;
use tokio::sync::watch;

/// A changed file is noticed within this: kubelet takes up to a minute to write one.
pub(crate) const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// Shorter tokens could be guessed.
const MIN_BYTES: usize = 16;
const MAX_BYTES: u64 = 4096;

/// Verifies clients' tokens. Cheap to clone.
#[derive(Clone)]
pub struct Token {
    /// A digest of the current token, so that comparisons have a fixed length.
    known: watch::Receiver<Option<[u8; 32]>>,
}

impl Token {
    /// Loads the token at `path`, and also returns the task that reloads it. Without a path every token is rejected.
    pub fn load_and_watch(path: Option<PathBuf>) -> (Self, impl Future<Output = ()>) {
        let mut logged = None;
        let first = path.as_deref().and_then(|path| read(path, &mut logged));
        let (known, known_rx) = watch::channel(first);
        let task = async move {
            let Some(path) = path else { return };
            while !known.is_closed() {
                tokio::time::sleep(RELOAD_INTERVAL).await;
                let now = read(&path, &mut logged);
                known.send_if_modified(|before| std::mem::replace(before, now) != now);
            }
        };
        (Self { known: known_rx }, task)
    }

    /// Whether there is a token at all.
    pub fn is_set(&self) -> bool {
        self.known.borrow().is_some()
    }

    /// Whether `presented` is the token.
    pub fn matches(&self, presented: &[u8]) -> bool {
        let presented = digest(&SHA256, presented);
        let known = *self.known.borrow();
        known.is_some_and(|known| known.ct_eq(presented.as_ref()).into())
    }

    /// Whether the value of an `Authorization` header is `Bearer` and the token.
    pub fn is_bearer(&self, header: &[u8]) -> bool {
        let presented = header.split_at_checked(7);
        presented.is_some_and(|(scheme, token)| {
            scheme.eq_ignore_ascii_case(b"bearer ") && self.matches(token.trim_ascii())
        })
    }
}

/// `logged` is the problem of the last read: one that lasts is logged once.
fn read(path: &Path, logged: &mut Option<String>) -> Option<[u8; 32]> {
    let bytes = read_bounded(path);
    let problem = match &bytes {
        Ok(bytes) if bytes.trim_ascii().len() >= MIN_BYTES => None,
        Ok(_) => Some(format!("it has less than {MIN_BYTES} bytes")),
        Err(error) => Some(error.to_string()),
    };
    let is_new = problem != *logged;
    *logged = problem;
    if let Some(problem) = logged.as_deref() {
        if is_new {
            tracing::warn!(path = %path.display(), problem, "cannot use the token: all requests for actions are refused");
        }
        return None;
    }
    let digest = digest(&SHA256, bytes.ok()?.trim_ascii());
    digest.as_ref().try_into().ok()
}

#[expect(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change this path"
)]
fn read_bounded(path: &Path) -> std::io::Result<Vec<u8>> {
    use std::io::Read;
    let mut bytes = Vec::new();
    std::fs::File::open(path)?
        .take(MAX_BYTES)
        .read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(content: &str) -> (tempfile::TempDir, PathBuf) {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("token");
        std::fs::write(&path, content).unwrap();
        (folder, path)
    }

    #[test]
    fn only_the_token_itself_is_right() {
        let (_folder, path) = file("0123456789abcdef\n");
        let (token, _) = Token::load_and_watch(Some(path));
        assert!(token.matches(b"0123456789abcdef"));
        assert!(token.is_bearer(b"bearer 0123456789abcdef"));
        for wrong in ["", "0123456789abcde", "0123456789abcdef0", "Bearer"] {
            assert!(!token.matches(wrong.as_bytes()) && !token.is_bearer(wrong.as_bytes()));
        }
    }

    #[test]
    fn without_a_file_or_with_a_short_token_nothing_is_right() {
        let (_folder, path) = file("short");
        for token in [
            Token::load_and_watch(None).0,
            Token::load_and_watch(Some(path)).0,
        ] {
            assert!(!token.matches(b"") && !token.matches(b"short") && !token.is_set());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_changed_file_is_read_again() {
        let (_folder, path) = file("0123456789abcdef");
        let (token, task) = Token::load_and_watch(Some(path.clone()));
        tokio::spawn(task);
        std::fs::write(&path, "fedcba9876543210").unwrap();
        tokio::time::sleep(RELOAD_INTERVAL * 2).await;
        assert!(token.matches(b"fedcba9876543210") && !token.matches(b"0123456789abcdef"));
    }
}
