//! The user's files as they were written, packed, so that a person can put an earlier configuration back.

use std::hash::{BuildHasher as _, RandomState};
use std::io;

use flate2::Compression;
use flate2::write::GzEncoder;
use tar::{Builder, Header};

use super::sources::Files;
use super::{BuildInputs, ConfigError, Snapshot, build, user_files};

/// The packed files stay in memory.
const MAX_BYTES: usize = 1 << 20;

/// Builds a snapshot that carries the files it was built from, unless they changed meanwhile or are too large.
pub fn build_with_sources(inputs: &BuildInputs) -> Result<Snapshot, ConfigError> {
    let (hasher, read) = (RandomState::new(), || user_files(&inputs.user_dirs).ok());
    let before = hasher.hash_one(read());
    let mut snapshot = build(inputs)?;
    let files = read();
    if hasher.hash_one(&files) == before {
        let packed = files.and_then(|files| archive(&files).ok());
        snapshot.sources = packed
            .filter(|packed| packed.len() <= MAX_BYTES)
            .map(Into::into);
    }
    Ok(snapshot)
}

fn archive(files: &Files) -> io::Result<Vec<u8>> {
    let mut tar = Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    for (name, bytes) in files {
        let mut header = Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o640);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(jiff::Timestamp::now().as_second().unsigned_abs());
        tar.append_data(&mut header, format!("configuration/{name}"), &bytes[..])?;
    }
    tar.into_inner()?.finish()
}
