//! Packs a snapshot for a node that has none and cannot use the user's current files.
//!
//! A node starts with an empty volume in a new pod or after a reboot. If the files are broken by then, it cannot rebuild the snapshot that its peers
//! still run. A compressed bundle is also saved in a Secret in case all nodes are lost, so later releases must be able to read this format.
//!
//! A snapshot with this node's values is never packed: its template is (`template.rs`), and the receiver builds that with its own.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use memchr::memmem::Finder;
use miniz_oxide::{deflate, inflate};
use serde::{Deserialize, Serialize};

use crate::changes::restart::{files_to_keep, restore_startup_only};
use crate::error::ConfigError;
use crate::overlays::ari::AriEndpoint;
use crate::overlays::log_channel::LogChannel;
use crate::overlays::trunks::{RoleFiles, TrunkPlan};
use crate::reading::sources::{self, Files};
use crate::store::overwritten::Checksums;
use crate::store::snapshot::{self, Analysis, Snapshot};
use crate::{BuildInputs, build_from, store::template};

/// The format version, which is the first byte of a bundle.
const VERSION: u8 = 1;
/// Both copies of the largest configuration, if all of it differed.
pub const MAX_BUNDLE_BYTES: usize = 33 << 20;

/// As gzip does by default.
const COMPRESSION: u8 = 6;

/// Both copies of a snapshot.
#[derive(Serialize, Deserialize)]
struct Bundle {
    version: u8,
    hash: String,
    /// The sender's snapshot directory, which appears in some of the files.
    #[serde(rename = "place")]
    source_dir: Vec<u8>,
    plan: TrunkPlan,
    active: Files,
    /// Only the files that differ from the active's.
    standby: Files,
    #[serde(rename = "way_to_phones")]
    ari_endpoint: Result<AriEndpoint, String>,
    /// AORs that a standby does not qualify.
    #[serde(rename = "quiet")]
    unqualified_aors: BTreeSet<String>,
}

/// Packs the snapshot. Fails if it was written to, since `unpack` would refuse the result.
pub fn pack(snapshot: &Snapshot) -> Result<Vec<u8>, ConfigError> {
    if snapshot.has_values() {
        return template::read_packed(&snapshot.path);
    }
    let read = |copy: &str| sources::read_dir(&snapshot.path.join(copy));
    let (active, mut standby) = (read(snapshot::ACTIVE)?, read(snapshot::STANDBY)?);
    if Checksums::of(&active, &standby) != *snapshot.checksums {
        return Err(ConfigError::Overwritten {
            path: snapshot.path.clone(),
        });
    }
    standby.retain(|name, bytes| active.get(name) != Some(bytes));
    let source_dir = snapshot.path.parent().unwrap_or(&snapshot.path);
    let bundle = Bundle {
        version: VERSION,
        hash: snapshot.hash.clone(),
        source_dir: source_dir.as_os_str().as_bytes().to_vec(),
        plan: snapshot.trunks.clone(),
        active,
        standby,
        ari_endpoint: snapshot.contacts.ari_endpoint.clone(),
        unqualified_aors: BTreeSet::clone(&snapshot.contacts.unqualified_aors),
    };
    Ok(postcard::to_vec(&bundle).expect("files can be serialised"))
}

/// Unpacks a configuration, and writes this node's snapshot of it.
pub fn unpack(bytes: &[u8], inputs: &BuildInputs) -> Result<Snapshot, ConfigError> {
    if bytes.first() == Some(&template::VERSION) {
        return build_from(template::unpack(bytes)?, inputs, |_| Ok(()));
    }
    unpack_snapshot(bytes, &inputs.out_dir)
}

/// Writes a snapshot of `new` that a running Asterisk can take by a reload, with those files and sections of `old` whose changes need a restart; `None` if that would not help.
pub fn without_restart(
    old: &Snapshot,
    new: &Snapshot,
    inputs: &BuildInputs,
) -> Result<Option<Snapshot>, ConfigError> {
    // Files with values are built again, which would double the sidecar's additions to files that are built already.
    if new.has_values() && !old.has_values() {
        return Ok(None);
    }
    let Some(kept) = files_to_keep(old, new)? else {
        return Ok(None);
    };
    let packed = pack(new)?;
    let built = if new.has_values() {
        let mut sources = template::unpack(&packed)?;
        restore_startup_only(&template::unpack(&pack(old)?)?.files, &mut sources.files)?;
        sources.files.extend(kept);
        build_from(sources, inputs, |_| Ok(()))
    } else {
        unpack_changing(&packed, &inputs.out_dir, |copy, files| {
            files.extend(kept.clone());
            restore_startup_only(&sources::read_dir(&old.path.join(copy))?, files)
        })
    };
    Ok(Some(Snapshot {
        warnings: new.warnings.clone(),
        invalid_files: new.invalid_files.clone(),
        is_accepted: new.is_accepted,
        values: new.values.clone(),
        ..built?
    }))
}

/// Whether a file of this name stays inside its folder.
pub(crate) fn is_safe_name(name: &str) -> bool {
    let mut parts = Path::new(name).components();
    parts.all(|part| matches!(part, std::path::Component::Normal(_)))
}

pub(crate) fn unpack_snapshot(bytes: &[u8], out_dir: &Path) -> Result<Snapshot, ConfigError> {
    unpack_changing(bytes, out_dir, |_, _| Ok(()))
}

/// `change` gets the name and the files of each copy.
fn unpack_changing(
    bytes: &[u8],
    out_dir: &Path,
    change: impl Fn(&str, &mut Files) -> Result<(), ConfigError>,
) -> Result<Snapshot, ConfigError> {
    let bundle: Bundle = postcard::from_bytes(bytes).map_err(|_| ConfigError::InvalidBundle)?;
    if bundle.version != VERSION
        || !bundle
            .active
            .keys()
            .chain(bundle.standby.keys())
            .all(|name| is_safe_name(name))
    {
        return Err(ConfigError::InvalidBundle);
    }
    let own = out_dir.as_os_str().as_bytes();
    let finder = Finder::new(&bundle.source_dir);
    let relocate = |files: Files| -> Files {
        let files = files.into_iter();
        files
            .map(|(name, bytes)| (name, replace_dir(bytes, &finder, own)))
            .collect()
    };
    let active = relocate(bundle.active);
    let mut standby: BTreeMap<_, _> = active.clone();
    standby.extend(relocate(bundle.standby));
    let mut role_files = RoleFiles {
        active,
        standby,
        plan: bundle.plan,
        unqualified_aors: bundle.unqualified_aors,
    };
    if snapshot::hash_of(&role_files, out_dir) != bundle.hash {
        return Err(ConfigError::InvalidBundle);
    }
    role_files.plan.has_chan_sip = crate::overlays::chan_sip::is_used(&role_files.active);
    role_files.plan.has_ari_programs = crate::overlays::ari::is_held_back(&role_files.standby);
    change(snapshot::ACTIVE, &mut role_files.active)?;
    change(snapshot::STANDBY, &mut role_files.standby)?;
    let (transports, _) = crate::read_pjsip(&role_files.active).unwrap_or_default();
    let analysis = Analysis {
        writable: Files::new(),
        transports,
        warnings: Vec::new(),
        invalid_files: Vec::new(),
        ari_endpoint: bundle.ari_endpoint,
    };
    let created = LogChannel::new(out_dir).create();
    created.map_err(|source| ConfigError::Write {
        path: out_dir.to_owned(),
        source,
    })?;
    snapshot::write(role_files, analysis, None, out_dir)
}

/// Compresses a bundle to fit into the Secret.
pub fn compress(bundle: &[u8]) -> Vec<u8> {
    deflate::compress_to_vec(bundle, COMPRESSION)
}

/// The inverse of `compress`.
pub fn decompress(bytes: &[u8]) -> Result<Vec<u8>, ConfigError> {
    inflate::decompress_to_vec_with_limit(bytes, MAX_BUNDLE_BYTES)
        .map_err(|_| ConfigError::InvalidBundle)
}

fn replace_dir(text: Vec<u8>, source_dir: &Finder<'_>, own: &[u8]) -> Vec<u8> {
    if source_dir.needle() == own || source_dir.find(&text).is_none() {
        return text;
    }
    let (mut changed, mut start) = (Vec::with_capacity(text.len()), 0);
    for found in source_dir.find_iter(&text) {
        changed.extend(&text[start..found]);
        changed.extend(own);
        start = found + source_dir.needle().len();
    }
    changed.extend(&text[start..]);
    changed
}

#[cfg(test)]
#[path = "bundle_sample_tests.rs"]
mod sample_tests;
