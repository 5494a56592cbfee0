//! The records of the ARI hub. They travel in the batches of the legs, and the hub of the next PBX gets them.

use std::collections::BTreeMap;
use std::sync::Arc;

use pbx_ari_state::hub::Records;
use pbx_ari_state::record::{MAX_RECORDS, Record, Verdict, has_partner, verdicts};

/// A record by its URI; `None` if it has ended.
pub type RecordChange = (Arc<str>, Option<Arc<Record>>);

#[derive(Debug)]
struct Entry {
    record: Arc<Record>,
    /// The hub of this node's running PBX has it.
    is_local: bool,
    /// It has appeared in the full list that is being received.
    is_listed: bool,
}

#[derive(Debug, Default)]
pub(crate) struct AriRecords(BTreeMap<Arc<str>, Entry>);

impl AriRecords {
    pub(crate) fn apply(&mut self, (uri, record): RecordChange, is_local: bool) {
        match record {
            // The hub's own limit leaves out those whose ends wait for their programs.
            Some(record) if self.0.len() < 2 * MAX_RECORDS || self.0.contains_key(&uri) => {
                let entry = Entry {
                    record,
                    is_local,
                    is_listed: true,
                };
                self.0.insert(uri, entry);
            }
            _ => drop(self.0.remove(&uri)),
        }
    }

    pub(crate) fn uris(&self) -> impl Iterator<Item = Arc<str>> {
        self.0.keys().cloned()
    }

    pub(crate) fn change_of(&self, uri: Arc<str>) -> RecordChange {
        let record = self.0.get(&uri).map(|it| it.record.clone());
        (uri, record)
    }

    /// The PBX has ended, or another node is active.
    pub(crate) fn disown(&mut self) {
        self.0.values_mut().for_each(|it| it.is_local = false);
    }

    /// Returns those of a dead PBX, which are this node's from now on.
    pub(crate) fn claim(&mut self) -> Records {
        let orphaned = self.0.iter_mut().filter(|(_, it)| !it.is_local);
        let claimed = orphaned.map(|(uri, it)| {
            it.is_local = true;
            (uri.clone(), it.record.clone())
        });
        claimed.collect()
    }

    pub(crate) fn begin_list(&mut self) {
        self.0.values_mut().for_each(|it| it.is_listed = false);
    }

    pub(crate) fn end_list(&mut self) {
        self.0.retain(|_, it| it.is_listed);
    }

    /// As [`has_partner`].
    pub(crate) fn has_partner(&self, id: &str) -> bool {
        has_partner(id, |uri| Some(&*self.0.get(uri)?.record))
    }

    /// As [`verdicts`].
    pub(crate) fn verdicts(&self) -> BTreeMap<&str, Verdict<'_>> {
        verdicts(self.0.iter().map(|(uri, it)| (&**uri, &*it.record)))
    }
}
