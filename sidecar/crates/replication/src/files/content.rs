//! Transfers a file in parts, each compressed if worthwhile and sent as a delta against the peer's version. A SHA-256 verifies the whole file. Pure except
//! for [`Outgoing`], which reads the file.
//!
//! A part is compared with the same stretch of the peer's file, so that neither side ever holds more than that: a recording may be of any length.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::path::{Path, PathBuf};

use fast_rsync::{Signature, SignatureOptions, apply_limited, diff};
use miniz_oxide::deflate::compress_to_vec;
use miniz_oxide::inflate::decompress_to_vec_with_limit;
use sha2::{Digest as _, Sha256};

use super::listing::State;
use crate::disk::{modified_ns, open};
use crate::transfer::PART_BYTES;

/// Encoding flags, in the first byte of a part.
const PLAIN: u8 = 0;
const COMPRESSED: u8 = 1;
/// Flag for a delta; may be combined with compression.
const DELTA: u8 = 2;
/// A delta against unrelated data is slightly larger than the part.
const MAX_BYTES: usize = PART_BYTES + 1024;
/// The fastest compression level: an eighth of a processor at a stream's rate limit.
const LEVEL: u8 = 1;
/// If compression saves less than 1/`PAYS` of a part, it is skipped for this and later parts: the audio is already compressed.
const PAYS: usize = 16;
/// Rsync's own: blocks of a kilobyte, known by 12 bytes each.
const BLOCKS: SignatureOptions = SignatureOptions {
    block_size: 1024,
    crypto_hash_size: 8,
};

/// Encodes a part. `before` is the signature of the peer's version of that part, or empty.
pub fn encode(part: &[u8], before: &[u8], pays: &mut bool) -> Vec<u8> {
    let delta = difference(part, before);
    let (mut kind, mut body) = match &delta {
        Some(delta) => (DELTA, &delta[..]),
        None => (PLAIN, part),
    };
    let compressed = pays.then(|| compress_to_vec(body, LEVEL));
    if let Some(compressed) = &compressed {
        // A difference is small, and says nothing of the parts after it.
        *pays = delta.is_some() || compressed.len() + part.len() / PAYS <= part.len();
        if compressed.len() < body.len() {
            kind |= COMPRESSED;
            body = compressed;
        }
    }
    let mut message = Vec::with_capacity(body.len() + 1);
    message.push(kind);
    message.extend(body);
    message
}

fn difference(part: &[u8], before: &[u8]) -> Option<Vec<u8>> {
    if before.is_empty() {
        return None;
    }
    // With an invalid signature the peer gets the whole part.
    let before = Signature::deserialize(before.to_vec()).ok()?;
    let mut delta = Vec::new();
    diff(&before.index(), part, &mut delta).ok()?;
    (delta.len() < part.len()).then_some(delta)
}

/// Decodes a part against the local data `before`; `None` if it is invalid.
pub fn decode(message: &[u8], before: &[u8]) -> Option<Vec<u8>> {
    let (kind, body) = message.split_first()?;
    let plain;
    let body = if kind & COMPRESSED == 0 {
        body
    } else {
        plain = decompress_to_vec_with_limit(body, MAX_BYTES).ok()?;
        &plain
    };
    if kind & DELTA == 0 {
        return Some(body.to_vec());
    }
    let mut part = Vec::new();
    apply_limited(before, body, &mut part, PART_BYTES).ok()?;
    Some(part)
}

/// The rsync signature of the local version of a part.
pub fn signature(before: &[u8]) -> Vec<u8> {
    if before.is_empty() {
        return Vec::new();
    }
    Signature::calculate(before, BLOCKS).into_serialized()
}

impl State {
    pub fn of(metadata: &std::fs::Metadata) -> Self {
        use std::os::unix::fs::MetadataExt as _;
        Self {
            bytes: metadata.len(),
            modified_ns: modified_ns(metadata),
            mode: metadata.mode() & 0o777,
        }
    }
}

/// A file that is sent.
#[derive(Debug)]
pub struct Outgoing {
    path: PathBuf,
    disk: File,
    state: State,
    left: u64,
    hasher: Sha256,
    pays: bool,
}

impl Outgoing {
    /// Opens the file, provided that it still has the announced state.
    pub fn open(path: &Path, state: State) -> io::Result<Self> {
        let disk = open(path)?;
        let file = Self {
            path: path.to_owned(),
            disk,
            state,
            left: state.bytes,
            hasher: Sha256::new(),
            pays: true,
        };
        file.check()?;
        Ok(file)
    }

    fn check(&self) -> io::Result<()> {
        let is_same = State::of(&self.disk.metadata()?) == self.state;
        is_same.then_some(()).ok_or(ErrorKind::InvalidData.into())
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Whether there is another part.
    pub fn is_more(&self) -> bool {
        self.left > 0
    }

    /// Encodes the next part against the peer's signature `before`.
    pub fn part(&mut self, before: &[u8]) -> io::Result<Vec<u8>> {
        let length = self.left.min(PART_BYTES as u64) as usize;
        let mut part = vec![0; length];
        self.disk.read_exact(&mut part)?;
        self.left -= length as u64;
        self.hasher.update(&part);
        Ok(encode(&part, before, &mut self.pays))
    }

    /// The file's digest, unless the file changed while it was sent.
    pub fn end(self) -> io::Result<Vec<u8>> {
        self.check()?;
        Ok(self.hasher.finalize().to_vec())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Incompressible data.
    fn noise(seed: u8) -> Vec<u8> {
        let blocks = (0..PART_BYTES / 32).map(|number| {
            let text = format!("{seed} {number}");
            Sha256::digest(text)
        });
        blocks.flatten().collect()
    }

    #[test]
    fn only_what_changed_is_sent() {
        let before = noise(1);
        let mut part = before.clone();
        part.splice(5000..5000, *b"inserted");
        part.truncate(PART_BYTES);
        part[90_000] ^= 1;
        let message = encode(&part, &signature(&before), &mut true);
        assert!(message.len() < 4000, "{}", message.len());
        assert_eq!(decode(&message, &before), Some(part));
    }

    #[test]
    fn incompressible_sound_is_not_compressed() {
        let mut pays = true;
        let message = encode(&noise(1), &[], &mut pays);
        assert_eq!((message.len(), pays), (PART_BYTES + 1, false));
        let (silence, mut pays) = (vec![0; PART_BYTES], true);
        let message = encode(&silence, &signature(&noise(1)), &mut pays);
        assert!(message.len() < 1000 && pays);
        assert_eq!(decode(&message, &noise(1)), Some(silence));
    }

    proptest! {
        #[test]
        fn nothing_that_a_peer_says_is_taken_for_more_than_a_part(message: Vec<u8>, before: Vec<u8>) {
            let part = decode(&message, &before);
            prop_assert!(part.is_none_or(|part| part.len() <= MAX_BYTES.max(message.len())));
            encode(&before, &message, &mut true);
        }

        #[test]
        fn any_part_arrives(part: Vec<u8>, before: Vec<u8>) {
            let message = encode(&part, &signature(&before), &mut true);
            prop_assert_eq!(decode(&message, &before), Some(part));
        }
    }
}
