//! Which fields of the sidecar's file the servers share, and how they are read from and laid over a file. Pure.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

pub const BACKUPS: &str = "backups";
/// Only a new cluster's first server starts from a backup, so this field of [`BACKUPS`] stays that server's.
const START_FROM: &str = "startFrom";

/// A running sidecar takes these, as one in a pod does.
const LIVE: [&str; 6] = [
    BACKUPS,
    "drills",
    "failover.mode",
    "failover.switchover",
    "health",
    "hooks",
];
/// A sidecar reads these at its start, and so each field of `calls`.
///
/// The timings and what else keeps two servers from serving are not shared: a server must know those before it hears another one.
const AT_START: [&str; 7] = [
    "asterisk.callRecordRetentionDays",
    "asterisk.copiedFolders",
    "asterisk.trashRetention",
    "asterisk.trunks",
    "failover.preferredNode",
    "failover.restartInPlace",
    "timeZone",
];

/// Values by their paths, such as `calls.recover`.
pub type Fields = BTreeMap<String, Value>;

pub fn is_live(path: &str) -> bool {
    LIVE.contains(&path)
}

pub fn is_shared(path: &str) -> bool {
    is_live(path) || AT_START.contains(&path) || path.starts_with("calls.")
}

/// All that a file sets: each shared field as a whole, and the others down to the fields of their sections.
pub fn all(file: &Value) -> Fields {
    let mut found = Fields::new();
    for (section, value) in file.as_object().into_iter().flatten() {
        match value.as_object().filter(|_| !is_shared(section)) {
            Some(fields) => found.extend(
                (fields.iter()).map(|(name, value)| (format!("{section}.{name}"), value.clone())),
            ),
            None => drop(found.insert(section.clone(), value.clone())),
        }
    }
    if let Some(Value::Object(backups)) = found.get_mut(BACKUPS) {
        backups.remove(START_FROM);
    }
    found.retain(|_, value| !value.is_null());
    found
}

pub fn shared(file: &Value) -> Fields {
    let mut found = all(file);
    found.retain(|path, _| is_shared(path));
    found
}

/// The paths whose values differ.
pub fn differences(one: &Fields, other: &Fields) -> BTreeSet<String> {
    let paths = one.keys().chain(other.keys());
    let differing = paths.filter(|path| one.get(*path) != other.get(*path));
    differing.cloned().collect()
}

/// `file` with the values that `fields` has at these paths.
pub fn laid_over<'a>(
    file: &Value,
    fields: &Fields,
    paths: impl IntoIterator<Item = &'a String>,
) -> Value {
    let mut result = file.clone();
    for path in paths {
        let (section, name) = match path.split_once('.') {
            Some((section, name)) => (&mut result[section], name),
            None => (&mut result, &**path),
        };
        match (fields.get(path), section.as_object_mut()) {
            (Some(value), _) => section[name] = value.clone(),
            (None, Some(section)) => drop(section.remove(name)),
            (None, None) => *section = Value::Object(serde_json::Map::new()),
        }
    }
    if let (Some(Value::Object(backups)), Some(start)) =
        (result.get_mut(BACKUPS), file[BACKUPS].get(START_FROM))
    {
        backups.insert(START_FROM.into(), start.clone());
    }
    result
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_shared_fields_are_taken_and_the_start_from_a_backup_stays_local() {
        let of_a = json!({"node": "a", "failover": {"mode": "Manual", "deadtime": "9s"}, "backups": {"folder": "/a", "startFrom": {"archive": "a"}}});
        let of_b = json!({"node": "b", "timeZone": "UTC", "backups": {"folder": "/b", "startFrom": {"archive": "b"}}});
        let wanted = shared(&of_a);
        assert_eq!(wanted[BACKUPS], json!({"folder": "/a"}));
        assert_eq!(
            laid_over(&of_b, &wanted, &differences(&wanted, &shared(&of_b))),
            json!({"node": "b", "failover": {"mode": "Manual"}, "backups": {"folder": "/a", "startFrom": {"archive": "b"}}})
        );
    }
}
