//! Registrations of a node that served beside the active, as after a mistaken `force`. Pure.
//!
//! Neither list is the newer one, so each contact is decided alone: what its phone did last counts, at whichever node. A contact that no phone has
//! touched at the former active is not taken from it, so one that has ended at the active stays ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pbx_core::MAX_NODES;
use serde::{Deserialize, Serialize};

use super::change_log::{ChangeLog, MAX_HISTORY, MAX_REGISTRATIONS};
use super::merge::{Changes, Moment};
use super::registration::{Registration, aor_of, user_agent_of};

/// A phone has registered, refreshed or unregistered this contact. It has ended unless the offer's list has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PhoneChange {
    pub id: Box<str>,
    pub ms_ago: i64,
}

/// By seat: whether a peer was connected, and so has probably got a change.
pub type Receivers = [bool; MAX_NODES];

/// When each contact was last changed by its phone, since this node's last list from an active.
#[derive(Debug, Default)]
pub struct PhoneChanges(BTreeMap<Box<str>, (Moment, Receivers)>);

impl PhoneChanges {
    pub fn note(&mut self, id: &str, at: Moment, receivers: Receivers) {
        self.0.insert(id.into(), (at, receivers));
        // A phone that moves leaves a name behind each time.
        if self.0.len() > MAX_REGISTRATIONS + MAX_HISTORY {
            let mut times: Vec<_> = self.0.values().map(|(at, _)| *at).collect();
            let (_, oldest_kept, _) = times.select_nth_unstable(MAX_HISTORY);
            self.0.retain(|_, (at, _)| at > oldest_kept);
        }
    }

    /// Those that `is_missed` selects.
    pub fn select(self, is_missed: impl Fn(Moment, Receivers) -> bool) -> Vec<(Box<str>, Moment)> {
        let all = self.0.into_iter();
        let missed = all.filter(|(_, (at, receivers))| is_missed(*at, *receivers));
        missed.map(|(id, (at, _))| (id, at)).collect()
    }

    /// What the active takes from a former active's `list`, and the `changes` that led to it.
    pub fn merge(
        &mut self,
        list: &[Registration],
        changes: &[(Box<str>, Moment)],
        change_log: &ChangeLog,
    ) -> Changes {
        let listed: BTreeMap<&str, _> = list.iter().map(|one| (&*one.id, one)).collect();
        let touched: BTreeSet<&str> = changes.iter().map(|(id, _)| &**id).collect();
        // The active's contacts that the sender has not heard of, by AOR and kind of phone.
        let mut unknown: BTreeMap<_, Vec<&Arc<str>>> = BTreeMap::new();
        for (id, entry) in change_log.after(None) {
            if let Some(fields) = &entry.fields
                && !listed.contains_key(&**id)
                && !touched.contains(&**id)
            {
                let phone = (aor_of(id), user_agent_of(fields));
                unknown.entry(phone).or_default().push(id);
            }
        }
        let mut taken = Changes::default();
        for (id, at) in changes {
            let is_later = |id: &str| self.0.get(id).is_some_and(|(own, _)| own >= at);
            if is_later(id) {
                continue;
            }
            if let Some(one) = listed.get(&**id).filter(|one| one.seconds_left > 0) {
                // A phone that has moved keeps one contact: with more than `max_contacts` Asterisk would refuse its next refresh.
                let is_new = change_log.get(id).is_none_or(|own| own.fields.is_none());
                let same_phone = unknown.get(&(aor_of(id), user_agent_of(&one.fields)));
                let same_phone = same_phone.filter(|_| is_new).into_iter().flatten();
                if same_phone.clone().any(|other| is_later(other)) {
                    continue;
                }
                taken.ended.extend(same_phone.map(|id| Arc::clone(id)));
                taken.registrations.push((*one).clone());
            } else {
                taken.ended.push(Arc::from(&**id));
            }
            self.note(id, *at, [true; MAX_NODES]);
        }
        taken
    }
}
