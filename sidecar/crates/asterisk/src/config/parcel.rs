//! Packs a snapshot for a node that has none and cannot use the user's current files.
//!
//! A node starts with an empty volume in a new pod or after a reboot. If the files are broken by then, it cannot rebuild the snapshot that its peers
//! still run. A compressed parcel is also saved in a Secret in case all nodes are lost, so later releases must be able to read this format.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use memchr::memmem::Finder;
use miniz_oxide::{deflate, inflate};
use serde::{Deserialize, Serialize};

use super::ari::AriPlace;
use super::error::ConfigError;
use super::snapshot::{self, Known, Snapshot};
use super::sources::{self, Files};
use super::trunks::{Held, TrunkPlan};

/// The format version, which is the first byte of a parcel.
const VERSION: u8 = 1;
/// Both copies of the largest configuration, if all of it differed.
pub const MAX_PARCEL_BYTES: usize = 33 << 20;

/// As gzip does by default.
const COMPRESSION: u8 = 6;

/// Both copies of a snapshot.
#[derive(Serialize, Deserialize)]
struct Parcel {
    version: u8,
    hash: String,
    /// The sender's snapshot directory, which appears in some of the files.
    place: Vec<u8>,
    plan: TrunkPlan,
    active: Files,
    /// Only the files that differ from the active's.
    standby: Files,
    way_to_phones: Result<AriPlace, String>,
    /// AORs that a standby does not qualify.
    quiet: BTreeSet<String>,
}

/// Packs the snapshot below `out_dir`.
pub fn pack(snapshot: &Snapshot) -> Result<Vec<u8>, ConfigError> {
    let read = |copy: &str| sources::read_dir(&snapshot.path.join(copy));
    let (active, mut standby) = (read(snapshot::ACTIVE)?, read(snapshot::STANDBY)?);
    standby.retain(|name, bytes| active.get(name) != Some(bytes));
    let place = snapshot.path.parent().unwrap_or(&snapshot.path);
    let parcel = Parcel {
        version: VERSION,
        hash: snapshot.hash.clone(),
        place: place.as_os_str().as_bytes().to_vec(),
        plan: snapshot.trunks.clone(),
        active,
        standby,
        way_to_phones: snapshot.phones.way.clone(),
        quiet: BTreeSet::clone(&snapshot.phones.quiet),
    };
    Ok(postcard::to_allocvec(&parcel).expect("files can be serialised"))
}

/// Unpacks a snapshot and writes it below `out_dir`.
pub fn unpack(bytes: &[u8], out_dir: &Path) -> Result<Snapshot, ConfigError> {
    let parcel: Parcel = postcard::from_bytes(bytes).map_err(|_| ConfigError::Parcel)?;
    let is_safe = |name: &String| {
        let mut parts = Path::new(name).components();
        parts.all(|part| matches!(part, std::path::Component::Normal(_)))
    };
    if parcel.version != VERSION
        || !parcel
            .active
            .keys()
            .chain(parcel.standby.keys())
            .all(is_safe)
    {
        return Err(ConfigError::Parcel);
    }
    let own = out_dir.as_os_str().as_bytes();
    let finder = Finder::new(&parcel.place);
    let moved = |files: Files| -> Files {
        let files = files.into_iter();
        files
            .map(|(name, bytes)| (name, replaced(bytes, &finder, own)))
            .collect()
    };
    let active = moved(parcel.active);
    let mut standby: BTreeMap<_, _> = active.clone();
    standby.extend(moved(parcel.standby));
    let held = Held {
        active,
        standby,
        plan: parcel.plan,
        quiet: parcel.quiet,
    };
    if snapshot::hash_of(&held, out_dir) != parcel.hash {
        return Err(ConfigError::Parcel);
    }
    let (transports, _) = super::read_pjsip(&held.active).unwrap_or_default();
    let known = Known {
        transports,
        remarks: Vec::new(),
        refused: Vec::new(),
        way_to_phones: parcel.way_to_phones,
    };
    snapshot::write(held, known, out_dir)
}

/// Compresses a parcel to fit into the Secret.
pub fn compress(parcel: &[u8]) -> Vec<u8> {
    deflate::compress_to_vec(parcel, COMPRESSION)
}

/// The inverse of `compress`.
pub fn expand(bytes: &[u8]) -> Result<Vec<u8>, ConfigError> {
    inflate::decompress_to_vec_with_limit(bytes, MAX_PARCEL_BYTES).map_err(|_| ConfigError::Parcel)
}

fn replaced(text: Vec<u8>, place: &Finder<'_>, own: &[u8]) -> Vec<u8> {
    if place.needle() == own || place.find(&text).is_none() {
        return text;
    }
    let (mut changed, mut start) = (Vec::with_capacity(text.len()), 0);
    for found in place.find_iter(&text) {
        changed.extend(&text[start..found]);
        changed.extend(own);
        start = found + place.needle().len();
    }
    changed.extend(&text[start..]);
    changed
}

#[cfg(test)]
#[path = "parcel_sample_tests.rs"]
mod sample_tests;
