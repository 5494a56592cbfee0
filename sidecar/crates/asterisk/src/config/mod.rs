//! Builds the configuration directory that Asterisk reads, since it never reads the mounted
//! ConfigMap (that changes under both nodes at once).
//!
//! **Precedence**, later over earlier:
//! 1. the image's defaults (`defaults_dir`, a copy of its /etc/asterisk), without Asterisk's samples of listeners, accounts and dialplans (`samples.rs`);
//! 2. the user's files (`user_dirs`, in order): a file replaces the default of the same name as a
//!    whole;
//! 3. ours, added to what is there (`own.rs` says what; AMI and HTTP end up on loopback whatever
//!    the user says).
//!
//! Anything that Asterisk ignores or reads from a database is ignored here too. The reference is its main/config.c and `res_sorcery_config.c`, whose
//! relevant parts are the same in releases 20 to 23.
//!
//! **Trunks**: every snapshot has two copies, the active's and the standby's, which lacks the registrations (`trunks.rs`). Asterisk reads through one
//! symlink; a promotion switches it and reloads the affected modules. The user's statements are never re-rendered. The active's copy is the user's
//! text, with paths below /etc/asterisk rewritten (`references.rs`) and statements appended. The standby's copy has lines blanked, so that line
//! numbers in Asterisk's messages stay correct.
//!
//! Reading order: `sources.rs`, `dialect.rs` (one file), `tree.rs` (with includes), `databases.rs` (what is in no file), `trunks.rs`,
//! `wanted.rs` (modules), `own.rs`, `copies.rs` (calls), `ari.rs` and `phones.rs` (registrations of phones), `reader.rs` (Asterisk's user), `snapshot.rs` (disk), `change.rs` (reload or start),
//! `dialogs.rs` (what a drain keeps), `transports.rs` (what has to answer), `passed_over.rs` and `refused.rs` (what Asterisk tells its log alone),
//! `named.rs` (what a trial has to find), `modules.rs` (what a reload has to load), `parcel.rs` (from one node to another). Not here: when to build, when
//! to switch, and the reload itself (`ami`).

mod ari;
mod change;
mod copies;
mod databases;
mod dialect;
mod dialogs;
mod error;
mod modules;
mod named;
mod own;
mod parcel;
mod passed_over;
mod phones;
mod proven;
mod reader;
mod references;
mod refused;
mod samples;
mod secret;
mod snapshot;
mod sources;
mod transports;
mod tree;
mod trunks;
mod wanted;
mod written;

use std::collections::BTreeMap;
use std::path::PathBuf;

pub use ari::AriPlace;
pub use change::{Start, needs_start};
pub use copies::{COPIES_PORT, capture_server};
pub use dialogs::why_calls_leave;
pub use error::ConfigError;
pub use modules::ChangedFiles;
pub use named::{Named, named};
pub use own::{AMI_PORT, AMI_USER, HTTP_PORT, SELF_ENDPOINT, WEB_CLIENTS};
pub use parcel::{MAX_PARCEL_BYTES, compress, expand, pack, unpack};
pub use proven::{note_proven, other_proven};
use reader::Reader;
pub use snapshot::{Snapshot, set_trunks};
pub use transports::Transport;
use tree::{Tree, Unseen};
pub use trunks::Trunks;
pub use written::build_with_sources;

/// Directories and options for building a snapshot.
#[derive(Debug, Clone)]
pub struct Inputs {
    /// The image's own configuration, as the seeding init container left it.
    pub defaults_dir: PathBuf,
    /// The mounted `ConfigMaps` and Secrets; later ones win.
    pub user_dirs: Vec<PathBuf>,
    /// Where snapshots are written; its path must be the same for the sidecar and for Asterisk, and
    /// short (Asterisk cuts paths at 255 bytes).
    pub out_dir: PathBuf,
    /// Whether a standby is kept from registering.
    pub trunks: Trunks,
    /// Whether this Asterisk knows `max_random_initial_delay` of a registration; one that does not
    /// would refuse to load it. Without it, the first REGISTER after a promotion is up to ten
    /// seconds late.
    pub quick_registration: bool,
    /// Whether WebRTC phones have a door here: Asterisk serves them on loopback.
    pub has_webrtc: bool,
}

/// Builds a snapshot from the current inputs. Asterisk does not see it until `set_trunks` is called.
pub fn build(inputs: &Inputs) -> Result<Snapshot, ConfigError> {
    let config_dir = snapshot::config_dir_of(&inputs.out_dir);
    let mut sources = sources::read(&inputs.defaults_dir, &inputs.user_dirs)?;
    references::lead(&mut sources, &config_dir);
    samples::remove(&mut sources);
    wanted::turn_on(&mut sources);
    modules::keep_func_odbc_loadable(&mut sources.files);
    let reader = reader(&sources.files)?;
    let own = own::Own {
        config_dir,
        secret_file: secret::file_of(&inputs.out_dir),
        changes_user: matches!(reader, Reader::OfGroup(_)),
        has_webrtc: inputs.has_webrtc,
    };
    let mut remarks = own::overlay(&mut sources, &own)?;
    remarks.extend(reader.remark());
    copies::overlay(&mut sources.files);
    let ari = ari::overlay(&mut sources.files, &secret::ari_file_of(&inputs.out_dir))?;
    let files = sources.files;
    // If no trunks are held back, pjsip.conf may be in a form that only Asterisk can read. No transports are expected then.
    let (transports, ignored) = read_pjsip(&files).unwrap_or_default();
    remarks.extend(ignored);
    if transports.is_empty() && sources.of_user.contains("sip.conf") {
        remarks.push(passed_over::OF_CHAN_SIP.into());
    }
    let refused = refused::refused(&files);
    remarks.extend(refused.iter().map(|file| file.why.clone()));
    for remark in &remarks {
        tracing::warn!(remark, "a part of the configuration has no effect");
    }
    let way_to_phones = phones::way(&files, ari);
    let held = trunks::hold_back(files, inputs.trunks, inputs.quick_registration)?;
    ami_secret(&inputs.out_dir)?;
    let secrets = [
        own.secret_file.clone(),
        secret::ari_file_of(&inputs.out_dir),
    ];
    let admitted = reader.admit(&inputs.out_dir, &secrets.each_ref().map(PathBuf::as_path));
    admitted.map_err(|source| ConfigError::Write {
        path: inputs.out_dir.clone(),
        source,
    })?;
    let known = snapshot::Known {
        transports,
        remarks,
        refused,
        way_to_phones,
    };
    snapshot::write(held, known, &inputs.out_dir)
}

/// The user's files by their names, as they were written: for an archive.
pub fn user_files(user_dirs: &[PathBuf]) -> Result<BTreeMap<String, Vec<u8>>, ConfigError> {
    sources::as_written(user_dirs)
}

/// The transports of pjsip.conf, and remarks on its ignored parts. The file may be large, so it is parsed once for both.
fn read_pjsip(files: &sources::Files) -> Result<(Vec<Transport>, Vec<String>), ConfigError> {
    let databases = databases::Databases::read(files)?;
    if let Some((object, source)) = databases.holds("pjsip.conf") {
        return Ok((Vec::new(), vec![passed_over::in_database(object, source)]));
    }
    let pjsip = Tree::load(files, "pjsip.conf", Unseen::PassedOver)?;
    Ok((
        transports::transports(&pjsip),
        passed_over::of_pjsip(&pjsip),
    ))
}

/// In a pod even root cannot become another user.
fn reader(files: &sources::Files) -> Result<Reader, ConfigError> {
    let may_change = rustix::process::geteuid().is_root()
        && std::env::var_os("KUBERNETES_SERVICE_HOST").is_none();
    if !may_change {
        return Ok(Reader::SidecarsUser);
    }
    let asterisk = Tree::load(files, "asterisk.conf", Unseen::PassedOver)?;
    Ok(reader::reader(&asterisk))
}

/// The secret of the AMI user that every snapshot below `out_dir` has; drawn at the first call.
pub fn ami_secret(out_dir: &std::path::Path) -> Result<String, ConfigError> {
    secret::load_or_draw(out_dir)
}

#[cfg(test)]
mod tests;
