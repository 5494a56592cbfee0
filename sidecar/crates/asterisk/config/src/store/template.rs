//! The files of a configuration that has placeholders, before any value is put in. Unlike its snapshots they are the same on all nodes, so they
//! give the configuration its hash, and they are what a peer gets.
//!
//! They are kept in the snapshot's folder, which is named by the snapshot's own content: other values give another folder with the same hash.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use pbx_support::fs;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::error::ConfigError;
use crate::reading::sources::{Files, Sources};
use crate::store::bundle::{compress, decompress, is_safe_name};
use crate::store::snapshot::short_hash;

/// The format, which is the first byte. It shares its numbers with `bundle.rs`, so a sidecar that knows only bundles refuses it.
pub(crate) const VERSION: u8 = 2;
/// In a snapshot's folder: the packed template, compressed.
const FILE: &str = "template";
/// In a snapshot's folder, if the dialplan has placeholders: its hash.
const DIALPLAN_HASH_FILE: &str = "dialplan-hash";

#[derive(Debug, Serialize, Deserialize)]
struct Packed {
    version: u8,
    hash: String,
    files: Files,
    user_files: BTreeSet<String>,
    image_asterisk_conf: Files,
}

/// A template, on its way into a snapshot's folder.
#[derive(Debug)]
pub(crate) struct Template {
    packed: Packed,
    dialplan_hash: Option<String>,
}

impl Template {
    pub(crate) fn of(sources: &Sources) -> Self {
        let packed = Packed {
            version: VERSION,
            hash: hash_of(sources),
            files: sources.files.clone(),
            user_files: sources.user_files.clone(),
            image_asterisk_conf: sources.image_asterisk_conf.clone(),
        };
        Self {
            packed,
            dialplan_hash: None,
        }
    }

    pub(crate) fn hash(&self) -> &str {
        &self.packed.hash
    }

    /// Notes that the dialplan consists of these files, of which some have placeholders.
    pub(crate) fn hash_dialplan(&mut self, names: &BTreeSet<String>) {
        let texts = names.iter().map(|name| self.packed.files.get(name));
        self.dialplan_hash = Some(hash_serialized(&texts.collect::<Vec<_>>()));
    }

    /// Writes it into a snapshot's folder, which only the sidecar and Asterisk can enter.
    pub(crate) fn write(&self, folder: &Path) -> io::Result<()> {
        let packed = postcard::to_vec(&self.packed).map_err(io::Error::other)?;
        fs::write(folder.join(FILE), compress(&packed))?;
        let hash = self.dialplan_hash.as_ref();
        hash.map_or(Ok(()), |hash| {
            fs::write(folder.join(DIALPLAN_HASH_FILE), hash)
        })
    }
}

/// Whether the snapshot in `folder` has a template.
pub(crate) fn is_in(folder: &Path) -> bool {
    folder.join(FILE).exists()
}

/// The packed template of the snapshot in `folder`.
pub(crate) fn read_packed(folder: &Path) -> Result<Vec<u8>, ConfigError> {
    let path = folder.join(FILE);
    decompress(&fs::read(&path).map_err(|source| ConfigError::Read { path, source })?)
}

/// The hash of a dialplan with placeholders, for a copy of a snapshot or the link to it.
pub(crate) fn dialplan_hash(copy: &Path) -> Option<String> {
    fs::read_to_string(copy.join("..").join(DIALPLAN_HASH_FILE)).ok()
}

/// The files of a packed template.
pub(crate) fn unpack(bytes: &[u8]) -> Result<Sources, ConfigError> {
    let packed: Packed = postcard::from_bytes(bytes).map_err(|_| ConfigError::InvalidBundle)?;
    let sources = Sources {
        earlier_contents: Vec::new(),
        files: packed.files,
        user_files: packed.user_files,
        image_asterisk_conf: packed.image_asterisk_conf,
    };
    let is_sound = packed.version == VERSION
        && sources.files.keys().all(|name| is_safe_name(name))
        && hash_of(&sources) == packed.hash;
    is_sound
        .then_some(sources)
        .ok_or(ConfigError::InvalidBundle)
}

fn hash_of(sources: &Sources) -> String {
    hash_serialized(&(
        &sources.files,
        &sources.user_files,
        &sources.image_asterisk_conf,
    ))
}

fn hash_serialized(value: &impl Serialize) -> String {
    let bytes = postcard::to_vec(value).expect("files can be serialised");
    short_hash(&Sha256::digest(bytes))
}
