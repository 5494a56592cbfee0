//! AstDB: a list of all keys, then their changes. The standby never answers.
//!
//! Nothing is deleted on a doubt. A standby knows the epoch in which it last had all of the active's keys, and an active names the epoch whose keys it
//! inherited. Unless that covers the standby's, the values that a list replaces are set aside.

use std::collections::BTreeSet;
use std::time::Duration;

use pbx_peer::stream::Service;
use pbx_support::watch::Latest as _;
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use super::receiver::Receiver;
use super::sender::{Sender, Unsent};
use super::{Protocol, Result, parse_json, send_json};
use crate::astdb::{
    AstDbReplica, AstDbStore, KeyValue, UNREADABLE_MESSAGE, is_replicated, key_text,
};
use crate::rules::{Entry, Index, Key};
use crate::status::Progress;

/// A batch counts as delivered after this. A standby ignores one that it reads after its promotion.
const DELIVERY_TIME: Duration = Duration::from_millis(50);

/// Release 0.1.0 neither sends nor keeps track of a longer value.
const MAX_VALUE_BYTES: usize = 8192;

#[allow(clippy::struct_excessive_bools, reason = "a released format")]
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Batch {
    /// The sender's.
    epoch: u64,
    /// The epoch whose keys the sender had in full when it was promoted.
    #[serde(rename = "heirOf")]
    inherited_epoch: u64,
    #[serde(rename = "begins")]
    begins_list: bool,
    keys: Vec<(Box<str>, Box<str>)>,
    deleted: Vec<Box<str>>,
    /// Keys that the list lacked were deleted.
    #[serde(rename = "isWhole")]
    ends_list: bool,
    /// The sender's Asterisk cannot read its database, so changes are not sent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_unreadable: bool,
    /// The sender is not of 0.1.0, which ignores this field.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    has_versions: bool,
}

#[derive(Clone)]
pub struct AstDb;

impl Protocol for AstDb {
    type Store = AstDbStore;
    const SERVICE: Service = Service::AstDb;

    async fn send(&mut self, mut sender: Sender<AstDbStore>) -> Result<()> {
        let mut was_unreadable = false;
        loop {
            // An index that has never seen the database would list no keys.
            let was_read = sender.run(|node| !node.replica.needs_scan()).await?;
            let keys = if was_read {
                sender.next_keys().await?
            } else {
                None
            };
            let is_idle = keys.is_none();
            let batch = sender.run(|node| batch_of(node, keys.unwrap_or_default()));
            let batch = batch.await?;
            if is_idle && batch.is_unreadable == was_unreadable {
                sender.wait().await?;
                continue;
            }
            was_unreadable = batch.is_unreadable;
            send_json(&mut sender.stream, &batch).await?;
            if !sender.has_more() {
                sleep(DELIVERY_TIME).await;
            }
        }
    }

    async fn receive(mut receiver: Receiver<AstDbStore>) -> Result<()> {
        let mut batch: Batch = parse_json(&receiver.next_message().await?)?;
        let holds_data = receiver.begin(batch.has_versions).await?;
        let mut list = List::Awaited;
        loop {
            if holds_data {
                let apply = move |node: &mut AstDbReplica| {
                    let (epoch, is_unreadable) = (batch.epoch, batch.is_unreadable);
                    list.apply(&mut node.replica.index, batch);
                    node.old_peers.active_epoch = Some(epoch);
                    node.report_old_active(Some(match list {
                        _ if is_unreadable => Progress::Failed(UNREADABLE_MESSAGE.into()),
                        List::Complete => Progress::Complete,
                        _ => Progress::Receiving,
                    }));
                    list
                };
                list = receiver.run(apply).await?;
            }
            batch = parse_json(&receiver.next_message().await?)?;
        }
    }
}

fn batch_of(node: &AstDbReplica, keys: Unsent) -> Batch {
    let outline = node.old_peers.outline().latest();
    let mut batch = Batch {
        epoch: outline.epoch,
        inherited_epoch: node.old_peers.inherited_epoch,
        begins_list: keys.begins_list,
        ends_list: keys.ends_list,
        is_unreadable: outline.is_unreadable,
        has_versions: true,
        ..Batch::default()
    };
    for key in keys.keys {
        let name = key_text(&key).into();
        match node.replica.index.get(&key).and_then(Entry::wanted) {
            Some(value) if is_too_long(value) => {}
            Some(KeyValue(value)) => batch.keys.push((name, value.clone())),
            None => batch.deleted.push(name),
        }
    }
    batch
}

fn is_too_long(KeyValue(value): &KeyValue) -> bool {
    value.len() > MAX_VALUE_BYTES
}

/// The active's list of all keys.
#[derive(Debug)]
enum List {
    Awaited,
    /// The keys so far.
    Begun(BTreeSet<Key>),
    Complete,
}

impl List {
    fn apply(&mut self, index: &mut Index<KeyValue>, batch: Batch) {
        if batch.begins_list {
            *self = Self::Begun(BTreeSet::new());
        }
        let own = index.header.old_epoch();
        let is_inherited = own != 0 && (own <= batch.inherited_epoch || own == batch.epoch);
        let keeps = !is_inherited && !matches!(self, Self::Complete);
        for (key, value) in batch.keys.into_iter().filter(|(key, _)| is_replicated(key)) {
            let key = Key::from(key.as_bytes());
            index.replace_unversioned(&key, Some(KeyValue(value)), keeps);
            if let Self::Begun(listed) = self {
                listed.insert(key);
            }
        }
        for key in batch.deleted {
            index.replace_unversioned(&key.as_bytes().into(), None, keeps);
        }
        if batch.ends_list
            && let Self::Begun(listed) = std::mem::replace(self, Self::Complete)
        {
            let all = index.with_prefix(b"");
            let all = all.filter(|(_, entry)| !entry.wanted().is_some_and(is_too_long));
            let all = all.map(|(key, _)| key);
            let unlisted: Vec<Key> = all.filter(|key| !listed.contains(*key)).cloned().collect();
            for key in unlisted {
                index.replace_unversioned(&key, None, keeps);
            }
            index.header.set_old_epoch(batch.epoch);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::{Header, Origin};

    #[test]
    fn list_sets_values_aside_unless_the_active_inherited_them() {
        // This node's epoch, the one that the active of epoch 7 inherited, and the values that are set aside.
        for (own, inherited_epoch, kept) in [(5, 5, 0), (7, 0, 0), (5, 4, 2), (0, 5, 2)] {
            let mut index = Index::new(Header::default(), 1);
            index.header.set_old_epoch(own);
            for key in ["/CF/same", "/CF/changed", "/CF/deleted"] {
                let value = Some(KeyValue("1".into()));
                index.observe(&key.as_bytes().into(), value, Origin::Damage);
            }
            let keys = [("/CF/same", "1"), ("/CF/changed", "2"), ("/pbx/UUID", "3")];
            let batch = Batch {
                epoch: 7,
                inherited_epoch,
                begins_list: true,
                keys: keys.map(|(key, value)| (key.into(), value.into())).into(),
                ends_list: true,
                ..Batch::default()
            };
            List::Awaited.apply(&mut index, batch);
            let entries = index.with_prefix(b"");
            let to_keep: usize = entries.map(|(_, entry)| entry.to_keep().len()).sum();
            assert_eq!((to_keep, index.counts().live), (kept, 2), "{own}");
            assert_eq!(index.header.old_epoch(), 7);
        }
    }
}
