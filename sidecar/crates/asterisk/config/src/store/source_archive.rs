//! The user's files as they were written, packed, so that a person can put an earlier configuration back.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use data_encoding::HEXLOWER;
use flate2::Compression;
use flate2::write::GzEncoder;
use sha2::{Digest as _, Sha256};
use tar::{Builder, Header};

use crate::reading::sources::Files;
use crate::{BuildInputs, ConfigError, Snapshot, build, user_files};

/// The packed files stay in memory.
const MAX_BYTES: usize = 1 << 20;

/// Where a node keeps the files that a snapshot was built from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeptFiles {
    /// In this version of `asterisk.managedDir`.
    Version(PathBuf),
    /// In memory, since they come from Secrets or from folders that their owner changes.
    Packed(Arc<[u8]>),
}

impl KeptFiles {
    /// The files as a tar.gz; `None` once the server has removed their version. Blocks.
    pub fn archive(&self) -> Option<Arc<[u8]>> {
        match self {
            Self::Packed(packed) => Some(Arc::clone(packed)),
            Self::Version(folder) => {
                let files = user_files(std::slice::from_ref(folder)).ok()?;
                archive(&files).ok().map(Into::into)
            }
        }
    }
}

/// Builds a snapshot that carries the files it was built from, unless they changed meanwhile or are too large.
pub fn build_with_sources(inputs: &BuildInputs) -> Result<Snapshot, ConfigError> {
    if let (Some(_), [folder]) = (&inputs.managed, &inputs.user_dirs[..])
        && folder.join(pbx_crds::managed_dir::MANIFEST).exists()
    {
        return Ok(Snapshot {
            sources: Some(KeptFiles::Version(folder.clone())),
            ..build(inputs)?
        });
    }
    let read = || user_files(&inputs.user_dirs).ok();
    let before = read().as_ref().map(digest);
    let mut snapshot = build(inputs)?;
    let files = read();
    if files.as_ref().map(digest) == before {
        snapshot.files_digest = before.unwrap_or_default();
        let packed = files.and_then(|files| archive(&files).ok());
        snapshot.sources = packed
            .filter(|packed| packed.len() <= MAX_BYTES)
            .map(|packed| KeptFiles::Packed(packed.into()));
    }
    Ok(snapshot)
}

fn digest(files: &Files) -> String {
    let mut hasher = Sha256::new();
    for (name, bytes) in files {
        hasher.update(format!("{name}\0{}\0", bytes.len()));
        hasher.update(bytes);
    }
    HEXLOWER.encode(&hasher.finalize())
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
