//! Verifies clients' tokens. The token is reloaded when its file changes, and compared in constant time, so that timing reveals nothing about it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::HEXLOWER;
use pbx_support::watch::Latest as _;
use subtle::ConstantTimeEq;
use tokio::sync::watch;

use super::{Digest, LOCAL_TOKEN_FILE, bearer, digest_of, proof_by_digest, read_token};

/// A changed file is noticed within this: kubelet takes up to a minute to write one.
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// Shorter tokens could be guessed.
const MIN_BYTES: usize = 16;
const MAX_BYTES: u64 = 4096;

#[derive(Clone, Copy, PartialEq, Eq)]
struct Digests {
    token: Digest,
    read_token: Digest,
}

fn is_same(known: Option<Digest>, presented: &[u8]) -> bool {
    known.is_some_and(|known| known.ct_eq(&digest_of(presented)).into())
}

/// Verifies clients' tokens. Cheap to clone.
#[derive(Clone)]
pub struct Token {
    known: watch::Receiver<Option<Digests>>,
    local: Option<Digest>,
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
        (
            Self {
                known: known_rx,
                local: None,
            },
            task,
        )
    }

    /// Whether there is a token at all.
    pub fn is_set(&self) -> bool {
        self.known.latest().is_some()
    }

    /// Whether `presented` is the token.
    pub fn matches(&self, presented: &[u8]) -> bool {
        is_same(self.known.latest().map(|it| it.token), presented)
    }

    /// Whether the value of an `Authorization` header is `Bearer` and the token.
    pub fn is_bearer(&self, header: &[u8]) -> bool {
        bearer(header).is_some_and(|presented| self.matches(presented))
    }

    /// Whether `presented` is the [`read_token`].
    pub fn is_read_token(&self, presented: &[u8]) -> bool {
        is_same(self.known.latest().map(|it| it.read_token), presented)
    }

    /// The [`proof`](super::proof), if there is a token.
    pub fn proof(&self, challenge: &str, ends: [SocketAddr; 2]) -> Option<String> {
        let known = self.known.latest()?;
        Some(proof_by_digest(&known.token, challenge, ends))
    }

    /// Whether `presented` is the local token.
    pub fn is_local(&self, presented: &[u8]) -> bool {
        is_same(self.local, presented)
    }

    /// Whether `presented` is any of the three.
    pub fn may_read(&self, presented: &[u8]) -> bool {
        self.matches(presented) || self.is_read_token(presented) || self.is_local(presented)
    }

    /// Takes the local token from `record_dir`, or makes one there, which the sidecar's group may read. It lasts until the machine reboots.
    pub fn load_local(&mut self, record_dir: &Path) -> std::io::Result<()> {
        use std::os::unix::fs::PermissionsExt as _;

        use ring::rand::{SystemRandom, generate};
        let path = record_dir.join(LOCAL_TOKEN_FILE);
        let mut token = pbx_support::fs::read(&path).unwrap_or_default();
        if token.len() < MIN_BYTES {
            let random = generate::<Digest>(&SystemRandom::new());
            token = HEXLOWER
                .encode(
                    &random
                        .map_err(|_| std::io::ErrorKind::Unsupported)?
                        .expose(),
                )
                .into();
            pbx_support::fs::write(&path, "")?;
            pbx_support::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o640))?;
            pbx_support::fs::write(&path, &token)?;
        }
        self.local = Some(digest_of(&token));
        Ok(())
    }
}

/// `logged` is the problem of the last read: one that lasts is logged once.
fn read(path: &Path, logged: &mut Option<String>) -> Option<Digests> {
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
    let bytes = bytes.ok()?;
    Some(Digests {
        token: digest_of(bytes.trim_ascii()),
        read_token: digest_of(read_token(bytes.trim_ascii()).as_bytes()),
    })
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
