//! Transfers a file in chunks, each compressed if worthwhile and sent as a delta against the peer's version. Pure except for [`OutgoingFile`].
//!
//! A chunk is compared with the same byte range of the peer's file, so that neither side ever holds more than that: a recording may be of any length.

use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use fast_rsync::{Signature, SignatureOptions, apply_limited, diff};
use miniz_oxide::deflate::compress_to_vec;
use miniz_oxide::inflate::decompress_to_vec_with_limit;

use super::appended::RecentVersions;
use super::item::Stamp;
use crate::disk::open;

/// Bytes of file content per message.
pub const CHUNK_BYTES: usize = 128 << 10;
/// Encoding flags, in the first byte of a chunk.
const PLAIN: u8 = 0;
const COMPRESSED: u8 = 1;
/// Flag for a delta; may be combined with compression.
const DELTA: u8 = 2;
/// A delta against unrelated data is slightly larger than the chunk.
const MAX_ENCODED_BYTES: usize = CHUNK_BYTES + 1024;
/// The fastest compression level: an eighth of a processor at the default rate.
const COMPRESSION_LEVEL: u8 = 1;
/// If compression saves less than 1/`MIN_SAVING_DIVISOR` of a chunk, it is skipped for later chunks: the audio is already compressed.
const MIN_SAVING_DIVISOR: usize = 16;
/// Rsync's own: blocks of a kilobyte, known by 12 bytes each.
const SIGNATURE_OPTIONS: SignatureOptions = SignatureOptions {
    block_size: 1024,
    crypto_hash_size: 8,
};

/// Whether compression may save anything, by a sample: to try takes longer than to send on a fast link.
pub fn may_shrink(chunk: &[u8]) -> bool {
    const SAMPLES: usize = 1024;
    /// So many random bytes have 251 different values on average.
    const MIN_VALUES_OF_NOISE: usize = 240;
    const MIN_BYTES: usize = 256;
    let mut is_seen = [false; 256];
    // An odd step meets both bytes of 16-bit audio.
    for byte in chunk
        .iter()
        .step_by((chunk.len() / SAMPLES).saturating_sub(1) | 1)
        .take(SAMPLES)
    {
        is_seen[usize::from(*byte)] = true;
    }
    chunk.len() >= MIN_BYTES
        && is_seen.iter().filter(|is_seen| **is_seen).count() < MIN_VALUES_OF_NOISE
}

/// Encodes a chunk. `basis` is the signature of the peer's version of that chunk, or empty.
pub fn encode(chunk: &[u8], basis: &[u8], is_worth_compressing: &mut bool) -> Vec<u8> {
    let delta = compute_delta(chunk, basis);
    let (mut kind, mut body) = match &delta {
        Some(delta) => (DELTA, &delta[..]),
        None => (PLAIN, chunk),
    };
    let compressed = is_worth_compressing.then(|| compress_to_vec(body, COMPRESSION_LEVEL));
    if let Some(compressed) = &compressed {
        // A delta is small, and says nothing about the chunks after it.
        *is_worth_compressing =
            delta.is_some() || compressed.len() + chunk.len() / MIN_SAVING_DIVISOR <= chunk.len();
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

fn compute_delta(chunk: &[u8], basis: &[u8]) -> Option<Vec<u8>> {
    if basis.is_empty() {
        return None;
    }
    // With an invalid signature the peer gets the entire chunk.
    let basis = Signature::deserialize(basis.to_vec()).ok()?;
    let mut delta = Vec::new();
    diff(&basis.index(), chunk, &mut delta).ok()?;
    (delta.len() < chunk.len()).then_some(delta)
}

/// Decodes a chunk against the local data `basis`; `None` if it is invalid.
pub fn decode(message: &[u8], basis: &[u8]) -> Option<Vec<u8>> {
    let (kind, body) = message.split_first()?;
    let plain;
    let body = if kind & COMPRESSED == 0 {
        body
    } else {
        plain = decompress_to_vec_with_limit(body, MAX_ENCODED_BYTES).ok()?;
        &plain
    };
    if kind & DELTA == 0 {
        return Some(body.to_vec());
    }
    let mut chunk = Vec::new();
    apply_limited(basis, body, &mut chunk, CHUNK_BYTES).ok()?;
    Some(chunk)
}

/// The rsync signature of the local version of a chunk.
pub fn signature(basis: &[u8]) -> Vec<u8> {
    if basis.is_empty() {
        return Vec::new();
    }
    Signature::calculate(basis, SIGNATURE_OPTIONS).into_serialized()
}

pub fn read_range(file: &File, range: &Range<u64>) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; (range.end - range.start) as usize];
    file.read_exact_at(&mut bytes, range.start)?;
    Ok(bytes)
}

/// A file that is sent.
#[derive(Debug)]
pub struct OutgoingFile {
    handle: File,
    stamp: Stamp,
    recent: RecentVersions,
}

impl OutgoingFile {
    /// Opens the file, provided that it still begins with the content of `stamp`.
    pub fn open(path: &Path, stamp: Stamp, recent: RecentVersions) -> io::Result<Self> {
        let handle = open(path)?;
        let file = Self {
            handle,
            stamp,
            recent,
        };
        file.check_unchanged()?;
        Ok(file)
    }

    fn check_unchanged(&self) -> io::Result<()> {
        if !self.recent.begins_with(&self.handle, self.stamp) {
            return Err(ErrorKind::InvalidData.into());
        }
        Ok(())
    }

    /// Reads a range, unless the file has changed.
    pub fn read_part(&self, range: &Range<u64>) -> io::Result<Vec<u8>> {
        let bytes = read_range(&self.handle, range)?;
        self.check_unchanged().map(|()| bytes)
    }
}

#[cfg(test)]
#[path = "delta_sample_tests.rs"]
mod sample_tests;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use sha2::{Digest as _, Sha256};

    use super::*;

    /// Incompressible data.
    fn noise(seed: u8) -> Vec<u8> {
        let blocks = (0..CHUNK_BYTES / 32).map(|number| {
            let text = format!("{seed} {number}");
            Sha256::digest(text)
        });
        blocks.flatten().collect()
    }

    #[test]
    fn only_what_changed_is_sent() {
        let basis = noise(1);
        let mut chunk = basis.clone();
        chunk.splice(5000..5000, *b"inserted");
        chunk.truncate(CHUNK_BYTES);
        chunk[90_000] ^= 1;
        let message = encode(&chunk, &signature(&basis), &mut true);
        assert!(message.len() < 4000, "{}", message.len());
        assert_eq!(decode(&message, &basis), Some(chunk));
    }

    #[test]
    fn incompressible_audio_is_sent_plain() {
        let mut is_worth_compressing = true;
        let message = encode(&noise(1), &[], &mut is_worth_compressing);
        assert_eq!(
            (message.len(), is_worth_compressing),
            (CHUNK_BYTES + 1, false)
        );
        let (silence, mut is_worth_compressing) = (vec![0; CHUNK_BYTES], true);
        let message = encode(&silence, &signature(&noise(1)), &mut is_worth_compressing);
        assert!(message.len() < 1000 && is_worth_compressing);
        assert_eq!(decode(&message, &noise(1)), Some(silence));
    }

    #[test]
    fn noise_is_told_from_text_and_audio_by_a_sample() {
        let noise = noise(1);
        let quiet_audio: Vec<u8> = noise.iter().flat_map(|low| [*low, 0]).collect();
        assert!(!may_shrink(&noise) && !may_shrink(&noise[..4096]));
        assert!(may_shrink(&quiet_audio) && may_shrink(include_bytes!("delta.rs")));
    }

    proptest! {
        #[test]
        fn decoded_size_is_bounded(message: Vec<u8>, basis: Vec<u8>) {
            let chunk = decode(&message, &basis);
            prop_assert!(chunk.is_none_or(|chunk| chunk.len() <= MAX_ENCODED_BYTES.max(message.len())));
            encode(&basis, &message, &mut true);
        }

        #[test]
        fn any_chunk_round_trips(chunk: Vec<u8>, basis: Vec<u8>) {
            let message = encode(&chunk, &signature(&basis), &mut true);
            prop_assert_eq!(decode(&message, &basis), Some(chunk));
        }
    }
}
