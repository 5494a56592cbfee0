//! Which settings the servers share, and whose edit of each counts: the newest. Pure.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Each is taken as a whole, and so is each field of `calls`.
///
/// The timings and what else keeps two servers from serving are not among them: a server must know those before it hears another one.
const SHARED: [&str; 12] = [
    "asterisk.callRecordRetentionDays",
    "asterisk.copiedFolders",
    "asterisk.trashRetention",
    "asterisk.trunks",
    "drills",
    "failover.mode",
    "failover.preferredNode",
    "failover.restartInPlace",
    "failover.switchover",
    "health",
    "hooks",
    "timeZone",
];

/// By the field's path, such as `calls.recover`.
pub type Newest = BTreeMap<String, Edit>;

/// A field was changed in a server's file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edit {
    time: Timestamp,
    node: String,
    /// `None`: it was removed.
    value: Option<Value>,
}

/// What a server keeps on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edits {
    pub cluster: String,
    /// The shared fields of its own file at the last start.
    own: BTreeMap<String, Value>,
    pub newest: Newest,
}

impl Edits {
    /// At the first start nothing counts as an edit, so servers that were set up to differ stay so.
    pub fn first(cluster: &str, file: &Value) -> Self {
        Self {
            cluster: cluster.into(),
            own: shared_fields(file),
            newest: Newest::new(),
        }
    }

    /// At a later start, what has changed in the file is an edit.
    pub fn on_start(&mut self, node: &str, file: &Value, now: Timestamp) {
        let before = std::mem::replace(&mut self.own, shared_fields(file));
        for path in before.keys().chain(self.own.keys()) {
            let value = self.own.get(path).cloned();
            if before.get(path) != value.as_ref() {
                // The clock of the server that made the last edit may be ahead.
                let after_last = self
                    .newest
                    .get(path)
                    .map(|it| it.time + SignedDuration::from_millis(1));
                let (time, node) = (now.max(after_last.unwrap_or(now)), node.to_owned());
                self.newest.insert(path.clone(), Edit { time, node, value });
            }
        }
    }

    /// Takes the newer ones of a peer's edits.
    pub fn merge(&mut self, of_peer: Newest) {
        for (path, edit) in of_peer.into_iter().filter(|(path, _)| is_shared(path)) {
            if self
                .newest
                .get(&path)
                .is_none_or(|it| (it.time, &it.node) < (edit.time, &edit.node))
            {
                self.newest.insert(path, edit);
            }
        }
    }

    /// The fields for which another server's edit counts and the own file says otherwise, each with that server.
    pub fn overruled(&self) -> impl Iterator<Item = (&String, &Edit)> {
        let all = self.newest.iter();
        all.filter(|(path, edit)| self.own.get(*path) != edit.value.as_ref())
    }

    /// For a message.
    pub fn describe(&self) -> String {
        let named = self
            .overruled()
            .map(|(path, edit)| format!("{path} of {}", edit.node));
        named.collect::<Vec<_>>().join(", ")
    }

    /// The own file with the edits that count.
    pub fn apply(&self, mut file: Value) -> Value {
        for (path, edit) in self.overruled() {
            let (section, name) = match path.split_once('.') {
                Some((section, name)) => (&mut file[section], name),
                None => (&mut file, &**path),
            };
            match (&edit.value, section.as_object_mut()) {
                (Some(value), _) => section[name] = value.clone(),
                (None, Some(fields)) => drop(fields.remove(name)),
                (None, None) => {}
            }
        }
        file
    }
}

fn is_shared(path: &str) -> bool {
    SHARED.contains(&path) || path.starts_with("calls.")
}

fn shared_fields(file: &Value) -> BTreeMap<String, Value> {
    let sections = || file.as_object().into_iter().flatten();
    let fields = sections().flat_map(|(section, fields)| {
        let fields = fields.as_object().into_iter().flatten();
        fields.map(move |(name, value)| (format!("{section}.{name}"), value))
    });
    let all = sections()
        .map(|(name, value)| (name.clone(), value))
        .chain(fields);
    let shared = all.filter(|(path, value)| is_shared(path) && !value.is_null());
    shared.map(|(path, value)| (path, value.clone())).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn the_newest_edit_of_a_shared_field_counts_everywhere() {
        let of_b =
            json!({"node": "b", "calls": {"recover": true}, "hooks": [1], "timeZone": "UTC"});
        let mut a = Edits::first(
            "office",
            &json!({"calls": {"recover": true}, "timeZone": "UTC"}),
        );
        let mut b = Edits::first("office", &of_b);
        let of_a =
            json!({"calls": {"recover": false}, "failover": {"mode": "Manual", "deadtime": "9s"}});
        a.on_start("a", &of_a, at(100));
        b.merge(a.newest.clone());
        let expected = json!({"node": "b", "calls": {"recover": false}, "hooks": [1], "failover": {"mode": "Manual"}});
        assert_eq!(b.apply(of_b.clone()), expected);
        b.on_start("b", &of_b, at(200));
        assert_eq!(b.apply(of_b.clone()), expected, "a start is no edit");

        let mut edited = of_b;
        edited["failover"] = json!({"mode": "Automatic"});
        b.on_start("b", &edited, at(50));
        a.merge(b.newest);
        assert_eq!(a.describe(), "failover.mode of b");
        assert_eq!(
            a.apply(of_a)["failover"],
            json!({"mode": "Automatic", "deadtime": "9s"})
        );
    }

    #[test]
    fn a_file_of_format_1_is_read_and_a_peer_sets_no_other_field() {
        let text = r#"{"cluster":"office","own":{"timeZone":"UTC"},"newest":{
            "timeZone":{"time":"2027-01-05T10:00:00Z","node":"a","value":null},"node":{"time":"2027-01-05T10:00:00Z","node":"a","value":"a"}}}"#;
        let stored: Edits = serde_json::from_str(text).unwrap();
        let file = json!({"node": "b", "timeZone": "UTC"});
        let mut edits = Edits::first("office", &file);
        edits.merge(stored.newest);
        assert_eq!(edits.apply(file), json!({"node": "b"}));
    }
}
