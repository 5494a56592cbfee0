//! Which value of each shared field is in force. Pure.
//!
//! A reload [`combine`]s the changes of a server's file with the values in force, and each result is an edit. The newest edit of a field counts on all
//! servers. A server remembers that an edit of its own was replaced, and so can tell when a part of it no longer counts.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};
use pbx_crds::backups::S3Files;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::combine::{combine, replace};
use super::fields::{BACKUPS, Fields, differences, is_shared};

const TICK: SignedDuration = SignedDuration::from_millis(1);

/// By the field's path. This is what servers send each other.
pub type Newest = BTreeMap<String, Edit>;

/// The whole value of a field after a reload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Edit {
    pub time: Timestamp,
    pub node: String,
    /// `None`: the field is not set.
    pub value: Option<Value>,
    /// By server, the time of its last edit that this one was made on top of.
    #[serde(default)]
    pub follows: BTreeMap<String, Timestamp>,
    /// Nobody has edited the field: a server had it at its first start. It counts only where the file lacks it, and any edit replaces it.
    #[serde(default)]
    pub is_initial: bool,
    /// The credentials of a section `backups`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub files: Option<S3Files>,
}

impl Edit {
    fn rank(&self) -> impl Ord {
        (!self.is_initial, self.time, &self.node)
    }
}

/// What a server keeps on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Edits {
    pub cluster: String,
    /// The shared fields of its own file at the last reload.
    pub own: Fields,
    pub newest: Newest,
    /// The times of its own edits that another server's have replaced.
    #[serde(default)]
    replaced: BTreeMap<String, Timestamp>,
}

impl Edits {
    /// At the first start nothing counts as an edit, so servers that were set up to differ stay so.
    pub fn first(cluster: &str, own: Fields) -> Self {
        Self {
            cluster: cluster.into(),
            own,
            newest: Newest::new(),
            replaced: BTreeMap::new(),
        }
    }

    /// Offers the own section `backups` to the servers that have none, so that backups go on whichever is active.
    pub fn offer_backups(&mut self, node: &str, now: Timestamp) {
        if let Some(section) = self.own.get(BACKUPS) {
            let initial = Edit {
                time: now,
                node: node.into(),
                value: Some(section.clone()),
                is_initial: true,
                ..Edit::default()
            };
            self.newest.insert(BACKUPS.into(), initial);
        }
    }

    /// What has changed in the file since the last reload becomes edits.
    pub fn on_reload(&mut self, node: &str, file: Fields, now: Timestamp) {
        for path in differences(&self.own, &file) {
            let (before, after) = (self.own.get(&path), file.get(&path));
            let in_force = self.value_of(&path);
            // Parts of two destinations make none. And an empty list or section is how a file that lacks the field clears it.
            let is_empty = after.is_some_and(|it| *it == json!([]) || *it == json!({}));
            let value = if path == BACKUPS || (before.is_none() && is_empty) {
                replace(before, after, in_force)
            } else {
                combine(before, after, in_force)
            };
            if after.is_some() || value.as_ref() != in_force {
                let edit = self.edit_after(&path, value, node, now);
                self.newest.insert(path.clone(), edit);
            }
            self.replaced.remove(&path);
        }
        self.own = file;
    }

    fn edit_after(&self, path: &str, value: Option<Value>, node: &str, now: Timestamp) -> Edit {
        let mut last = self.newest.get(path).cloned().unwrap_or_default();
        last.follows.insert(last.node, last.time);
        last.follows.remove("");
        let [old_store, store] = [&last.value, &value].map(|it| it.as_ref()?.get("s3"));
        Edit {
            // The clock of the server that made the last edit may be ahead.
            time: now.max(last.time + TICK),
            node: node.into(),
            follows: last.follows,
            is_initial: false,
            // The schedule can be changed on a server that lacks the credentials.
            files: last.files.filter(|_| store == old_store),
            value,
        }
    }

    /// Notes what the files of the own section `backups` hold now, if that section is the one that the others take.
    pub fn on_credentials(&mut self, node: &str, files: S3Files) {
        if let Some(edit) = self.newest.get_mut(BACKUPS)
            && edit.node == node
            && edit.value.as_ref() == self.own.get(BACKUPS)
            && edit.files.as_ref() != Some(&files)
        {
            // Not the present time, by which it would overtake an edit that this server has yet to hear of.
            (edit.time, edit.files) = (edit.time + TICK, Some(files));
        }
    }

    /// Takes the newer ones of a peer's edits.
    pub fn merge(&mut self, node: &str, of_peer: Newest) {
        for (path, edit) in of_peer.into_iter().filter(|(path, _)| is_shared(path)) {
            let known = self.newest.get(&path);
            if known.is_none_or(|it| it.rank() < edit.rank()) {
                if let Some(own) = known.filter(|it| it.node == node && edit.node != node) {
                    self.replaced.insert(path.clone(), own.time);
                }
                self.newest.insert(path, edit);
            }
        }
    }

    fn value_of(&self, path: &str) -> Option<&Value> {
        match self.newest.get(path) {
            Some(edit) if !edit.is_initial => edit.value.as_ref(),
            initial => self.own.get(path).or_else(|| initial?.value.as_ref()),
        }
    }

    pub fn in_force(&self) -> Fields {
        let paths = self.own.keys().chain(self.newest.keys());
        let values = paths.filter_map(|path| Some((path.clone(), self.value_of(path)?.clone())));
        values.collect()
    }

    /// The fields of which this server's edit does not count in full, each with the server whose edit does.
    pub fn overruled(&self, node: &str) -> Vec<(&str, &str)> {
        let overruled = self.replaced.iter().filter_map(|(path, time)| {
            let (own, in_force) = (self.own.get(path), self.value_of(path));
            let edit = self.newest.get(path).filter(|_| own != in_force)?;
            // The file does not show what an edit has removed, so any edit that was made without knowing it may have undone that.
            let was_known = edit.follows.get(node).is_some_and(|it| it >= time);
            let is_kept = combine(None, own, in_force).as_ref() == in_force;
            (!(was_known && is_kept)).then_some((&**path, &*edit.node))
        });
        overruled.collect()
    }
}

#[cfg(test)]
#[path = "edits_tests.rs"]
mod tests;
