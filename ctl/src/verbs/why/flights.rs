//! Fetches the recordings of a node's flight recorder, and finds a change of the role in them.

use std::ops::RangeInclusive;

use anyhow::{Context, Result, bail, ensure};
use pbx_recorder::file::{self, SavedFlight};
use pbx_recorder::replay::{RoleChange, replay};

use crate::sidecar::Sidecar;

/// The last minutes.
pub const CURRENT: &str = "/debug/flight";
/// The copies that were saved at changes of the role.
pub const SAVED: &str = "/debug/flights";

/// The node's promotion, or its last demotion, under one of `epochs`.
pub fn find(
    sidecar: &Sidecar,
    is_promotion: bool,
    epochs: &RangeInclusive<u64>,
) -> Result<RoleChange> {
    let mut saved = sidecar.json::<Vec<SavedFlight>>(SAVED)?;
    let mut why_not =
        "it keeps up to ten recordings, and none across a reboot or a new pod".to_owned();
    // A change that follows another within half a second gets no file of its own, and is in the next one.
    let occasion = if is_promotion { "promoted" } else { "demoted" };
    saved.retain(|flight| flight.epoch >= *epochs.start());
    saved.sort_by_key(|flight| {
        (
            flight.occasion != occasion || !epochs.contains(&flight.epoch),
            flight.epoch,
        )
    });
    let paths = saved
        .iter()
        .map(|flight| format!("{SAVED}/{}", flight.name));
    for path in paths.chain([CURRENT.to_owned()]) {
        let is_wanted = |change: &RoleChange| {
            change.is_promotion == is_promotion && epochs.contains(&change.epoch)
        };
        match role_changes(sidecar, &path).map(|changes| changes.into_iter().rfind(is_wanted)) {
            Ok(Some(change)) => return Ok(change),
            Ok(None) => {}
            Err(error) => why_not = format!("{error:#}"),
        }
    }
    bail!(why_not)
}

fn role_changes(sidecar: &Sidecar, path: &str) -> Result<Vec<RoleChange>> {
    let remedy = "use the release of this program that the nodes run";
    let flight = file::parse(&sidecar.bytes(path)?, pbx_recorder::layout()).context(remedy)?;
    let replayed = replay(&flight);
    ensure!(
        replayed.diverged == 0,
        "{remedy}: the recording of release {} does not replay",
        flight.header.program
    );
    Ok(replayed.role_changes)
}
