//! Records, beside the snapshots, which one Asterisk uses outside trials. A restarted sidecar continues with that one: the user's files may have
//! changed since, and must pass their trial first.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;
use std::sync::Arc;

use pbx_support::fs;
use serde::{Deserialize, Serialize};

use crate::overlays::ari::AriEndpoint;
use crate::overlays::trunks::TrunkPlan;
use crate::overlays::voicemail::{ConfiguredPins, MessageStorage};
use crate::reading::contacts::ContactPlan;
use crate::reading::databases::Databases;
use crate::reading::http_access::HttpAccess;
use crate::reading::manager::Manager;
use crate::reading::sources;
use crate::store::overwritten::Checksums;
use crate::store::snapshot::{self, Snapshot};

const FILE: &str = "proven.json";

/// The properties of a snapshot that cannot be derived from its files.
#[derive(Serialize, Deserialize)]
struct VerifiedRecord {
    /// The hash in the name of the snapshot's folder.
    hash: String,
    trunks: TrunkPlan,
    #[serde(rename = "way")]
    ari_endpoint: Result<AriEndpoint, String>,
    #[serde(rename = "quiet")]
    unqualified_aors: BTreeSet<String>,
    #[serde(rename = "remarks")]
    warnings: Vec<String>,
}

/// Records that `snapshot` is in use, and needs no trial.
pub fn record_verified(snapshot: &Snapshot) -> io::Result<()> {
    let record = VerifiedRecord {
        hash: snapshot.folder_hash().to_owned(),
        trunks: snapshot.trunks.clone(),
        ari_endpoint: snapshot.contacts.ari_endpoint.clone(),
        unqualified_aors: BTreeSet::clone(&snapshot.contacts.unqualified_aors),
        warnings: snapshot.warnings.clone(),
    };
    fs::write(
        snapshot.path.with_file_name(FILE),
        serde_json::to_vec(&record)?,
    )
}

/// The recorded snapshot, if it is still there and is not `built`. A record that cannot be read counts as none.
///
/// Its hash is that of its folder. So one with values counts as a configuration that no other node has, until it is built again and found unchanged.
pub fn load_other_verified(out_dir: &Path, built: Option<&Snapshot>) -> Option<Snapshot> {
    let built = built.map(Snapshot::folder_hash);
    let record = serde_json::from_slice::<VerifiedRecord>(&fs::read(out_dir.join(FILE)).ok()?).ok();
    let record = record.filter(|record| Some(record.hash.as_str()) != built)?;
    let names = [snapshot::folder_name(&record.hash), record.hash.clone()];
    let mut paths = names.iter().map(|name| out_dir.join(name));
    let path = paths.find(|path| path.is_dir())?;
    let files = sources::read_dir(&path.join(snapshot::ACTIVE)).ok()?;
    let standby = sources::read_dir(&path.join(snapshot::STANDBY)).unwrap_or_default();
    let transports = crate::read_pjsip(&files).unwrap_or_default().0;
    let chan_sip_ports = crate::overlays::chan_sip::ports(&files);
    Some(Snapshot {
        listeners: crate::Listeners::read(&files, &transports, &chan_sip_ports),
        writable: Arc::default(),
        values: Arc::default(),
        hash: record.hash,
        path,
        config_dir: snapshot::config_dir_of(out_dir),
        trunks: TrunkPlan {
            has_chan_sip: crate::overlays::chan_sip::is_used(&files),
            has_ari_programs: crate::overlays::ari::is_held_back(&standby),
            further_modules: crate::overlays::trunks::further_modules(&files),
            ..record.trunks
        },
        transports,
        rtp_ports: crate::reading::ports::rtp_ports(&files),
        chan_sip_ports,
        acknowledged: snapshot::acknowledged_in(&files),
        earlier_contents: Vec::new(),
        contacts: ContactPlan {
            ari_endpoint: record.ari_endpoint,
            unqualified_aors: Arc::new(record.unqualified_aors),
        },
        http_access: Arc::new(HttpAccess::read(&files)),
        manager: Arc::new(Manager::of_built(&files)),
        databases: Arc::new(Databases::read(&files, &standby)),
        warnings: record.warnings,
        invalid_files: crate::checks::invalid_files::invalid(&files),
        is_accepted: false,
        may_cut_off_phones: false,
        skips_trial: false,
        sources: None,
        files_digest: String::new(),
        configured_pins: ConfiguredPins::read(&files).map(Arc::new),
        message_storage: MessageStorage::read(&files),
        checksums: Arc::new(Checksums::of(&files, &standby)),
    })
}

#[cfg(test)]
#[path = "verified_sample_tests.rs"]
mod sample_tests;
