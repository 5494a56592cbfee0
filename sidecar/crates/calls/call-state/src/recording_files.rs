//! The files in which a call's recordings go on after a takeover, and the fields of its CDR that name them, as FreePBX's `recordingfile` does. Pure.

use std::sync::Arc;

use crate::redial::{Destination, Redial};
use crate::snapshot::{Assignment, ChannelSnapshot, Recording, part_of};

/// A new Asterisk would begin this file anew, and replication would replace the first part by it.
const CONFERENCE_FILE: &str = "CONFBRIDGE(bridge,record_file)";

fn file_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn is_conference_file(variable: &str) -> bool {
    variable.eq_ignore_ascii_case(CONFERENCE_FILE)
}

fn cdr_field(variable: &str) -> Option<&str> {
    variable.strip_prefix("CDR(")?.strip_suffix(')')
}

fn conference_file(snapshot: &ChannelSnapshot) -> Option<&str> {
    let mut variables = snapshot.variables.iter();
    let found = variables.find(|(name, _)| is_conference_file(name));
    found.map(|(_, file)| &**file)
}

/// `a.wav` for `a.part7.wav`.
fn first_part(file: &str) -> String {
    let parts = file.rsplit_once(".part").and_then(|(name, rest)| {
        let (number, format) = rest.split_once('.')?;
        number.parse::<u64>().ok().map(|_| (name, format))
    });
    parts.map_or_else(|| file.into(), |(name, format)| format!("{name}.{format}"))
}

/// The names, without their folders, of the files that the channel records to.
pub(crate) fn present_names(snapshot: &ChannelSnapshot) -> impl Iterator<Item = String> {
    let own = snapshot.recordings.iter().map(Recording::present_file);
    let files = own.chain(conference_file(snapshot).map(String::from));
    files.map(|it| file_name(&it).to_owned())
}

/// The CDR's field whose value is a file for which `is_recording` holds, with that value.
pub(crate) fn naming_field(
    snapshot: &ChannelSnapshot,
    is_recording: impl Fn(&str) -> bool,
) -> Option<Assignment> {
    snapshot.variables.iter().find_map(|(name, value)| {
        let field =
            cdr_field(name).filter(|_| !value.is_empty() && is_recording(file_name(value)))?;
        Some((field.into(), value.clone()))
    })
}

/// Gives the parties the names of the next parts. A conference's is numbered by the `epoch`, on which all of its members agree.
pub(crate) fn name_next_parts(redial: &mut Redial, epoch: u64) {
    if let Some(merged) = &mut redial.merged {
        name_next_parts(merged, epoch);
    }
    let partner = match &mut redial.destination {
        Destination::Partner(partner) => partner.snapshot.as_mut(),
        _ => None,
    };
    let locals = redial
        .local_channels
        .iter_mut()
        .flat_map(|it| &mut it.snapshot);
    let snapshots = redial
        .first
        .snapshot
        .iter_mut()
        .chain(locals)
        .chain(partner);
    rename(snapshots.collect(), epoch);
}

fn rename(snapshots: Vec<&mut Arc<ChannelSnapshot>>, epoch: u64) {
    let mut renamed = Vec::new();
    for snapshot in &snapshots {
        let own = snapshot.recordings.iter().map(Recording::next_file);
        let of_conference = conference_file(snapshot).map(|it| part_of(&first_part(it), epoch));
        let next = own.chain(of_conference).map(|it| file_name(&it).to_owned());
        renamed.extend(present_names(snapshot).zip(next));
    }
    for snapshot in snapshots.into_iter().filter(|_| !renamed.is_empty()) {
        let variables = Arc::make_mut(snapshot).variables.iter_mut();
        let naming = variables.filter(|it| is_conference_file(&it.0) || cdr_field(&it.0).is_some());
        for (_, value) in naming {
            if let Some((old, new)) = renamed.iter().find(|(old, _)| old == file_name(value)) {
                *value = format!("{}{new}", &value[..value.len() - old.len()]).into();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The values after a takeover at each of these epochs.
    fn renamed(variables: &[(&str, &str)], recording: &str, epochs: &[u64]) -> Vec<Box<str>> {
        let recording = Recording {
            file: recording.into(),
            ..Recording::default()
        };
        let snapshot = ChannelSnapshot {
            variables: variables
                .iter()
                .map(|it| (it.0.into(), it.1.into()))
                .collect(),
            recordings: vec![recording],
            ..ChannelSnapshot::default()
        };
        let mut snapshot = Arc::new(snapshot);
        for epoch in epochs {
            rename(vec![&mut snapshot], *epoch);
            Arc::make_mut(&mut snapshot).recordings[0].recoveries += 1;
        }
        snapshot.variables.iter().map(|it| it.1.clone()).collect()
    }

    #[test]
    fn a_record_names_the_part_that_is_recorded_with_it() {
        let variables = [("CDR(recordingfile)", "a.wav"), ("FILE", "a.wav")];
        let expected = ["a.part3.wav", "a.wav"].map(Box::from);
        assert_eq!(renamed(&variables, "2026/a.wav", &[5, 6]), expected);
    }

    #[test]
    fn a_conference_goes_on_in_a_file_of_its_own() {
        let variables = [(CONFERENCE_FILE, "2026/c.wav"), ("CDR(file)", "c.wav")];
        let expected = ["2026/c.part6.wav", "c.part6.wav"].map(Box::from);
        assert_eq!(renamed(&variables, "a.wav", &[5, 6]), expected);
    }
}
