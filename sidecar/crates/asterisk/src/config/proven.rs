//! Which snapshot Asterisk last ran well with, noted beside the snapshots. A restarted sidecar goes on with that one: the user's files may have
//! changed since, and must pass their trial first.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use serde::{Deserialize, Serialize};

use super::ari::AriPlace;
use super::phones::PhonePlan;
use super::snapshot::{self, Snapshot};
use super::sources;
use super::trunks::TrunkPlan;

const FILE: &str = "proven.json";

/// The facts of a snapshot that its files do not tell.
#[derive(Serialize, Deserialize)]
struct Note {
    hash: String,
    trunks: TrunkPlan,
    way: Result<AriPlace, String>,
    quiet: BTreeSet<String>,
    remarks: Vec<String>,
}

/// Records that Asterisk ran well with `snapshot`.
pub fn note_proven(snapshot: &Snapshot) -> io::Result<()> {
    let note = Note {
        hash: snapshot.hash.clone(),
        trunks: snapshot.trunks.clone(),
        way: snapshot.phones.way.clone(),
        quiet: BTreeSet::clone(&snapshot.phones.quiet),
        remarks: snapshot.remarks.clone(),
    };
    fs::write(
        snapshot.path.with_file_name(FILE),
        serde_json::to_vec(&note)?,
    )
}

/// The noted snapshot, if it is still there and its hash is not `built`. A note that cannot be read counts as none.
pub fn other_proven(out_dir: &Path, built: Option<&str>) -> Option<Snapshot> {
    let note = serde_json::from_slice::<Note>(&fs::read(out_dir.join(FILE)).ok()?).ok();
    let note = note.filter(|note| Some(note.hash.as_str()) != built)?;
    let path = Some(out_dir.join(&note.hash)).filter(|path| path.is_dir())?;
    let files = sources::read_dir(&path.join(snapshot::ACTIVE)).ok()?;
    Some(Snapshot {
        hash: note.hash,
        path,
        config_dir: snapshot::config_dir_of(out_dir),
        trunks: note.trunks,
        transports: super::read_pjsip(&files).unwrap_or_default().0,
        phones: PhonePlan {
            way: note.way,
            quiet: Arc::new(note.quiet),
        },
        remarks: note.remarks,
        refused: Vec::new(),
        sources: None,
    })
}

#[cfg(test)]
#[path = "proven_sample_tests.rs"]
mod sample_tests;
