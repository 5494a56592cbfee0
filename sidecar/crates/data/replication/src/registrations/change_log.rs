//! All registrations that this node knows, and the order in which they changed. Pure.
//!
//! An ended registration is kept as a tombstone for a while: Asterisk's own database may still have it after a crash.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use super::registration::{Registration, is_connection_bound};

/// Limit on replicated registrations: 20 MiB of the sidecar's memory.
pub const MAX_REGISTRATIONS: usize = 20_000;
/// Limit on tombstones, and on the changes that a peer may lag before it gets the full list again.
pub const MAX_HISTORY: usize = 4096;
/// Tolerance in seconds: both clocks are read in whole seconds.
pub const ROUNDING_SECONDS: u32 = 2;

/// A registration's state in the local Asterisk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContactState {
    Absent,
    /// Differs from the change log.
    Outdated,
    /// Matches the change log.
    Current,
}

/// A registration, or the tombstone of one.
#[derive(Debug)]
pub struct Entry {
    /// As in [`Registration`]; `None` for a tombstone.
    pub fields: Option<Box<str>>,
    /// In seconds of the `ServingClock`.
    pub expires_at: u32,
    /// The phone answers OPTIONS, or is not qualified.
    pub is_reachable: bool,
    /// Whether the contact is reachable only over the connection it registered on, and so ends with its Asterisk.
    pub is_connection_bound: bool,
    /// The entry has appeared in the full list that is being received.
    is_listed: bool,
    pub state: ContactState,
}

impl Entry {
    /// Whether Asterisk's contact is no news from the phone, but what a pending write removes or refreshes. `is_writing`: that write is in flight.
    pub fn supersedes(&self, found: &Registration, service_time: u32, is_writing: bool) -> bool {
        let seconds_left = self.expires_at.saturating_sub(service_time);
        if self.fields.is_none() {
            (is_writing || self.state != ContactState::Absent)
                && found.seconds_left.abs_diff(seconds_left) <= ROUNDING_SECONDS
        } else {
            (is_writing || self.state == ContactState::Outdated)
                && found.seconds_left.saturating_add(ROUNDING_SECONDS) < seconds_left
        }
    }

    /// The registration as sent to peers and Asterisk, at `service_time`.
    pub fn registration(&self, id: &str, service_time: u32) -> Option<Registration> {
        Some(Registration {
            id: id.into(),
            fields: self.fields.clone()?,
            seconds_left: self.expires_at.saturating_sub(service_time),
            is_reachable: self.is_reachable,
        })
    }
}

/// The result of adding a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpsertOutcome {
    /// Unchanged.
    Unchanged,
    /// New or changed.
    Changed,
    /// The change log is full.
    Full,
}

#[derive(Debug, Default)]
pub struct ChangeLog {
    entries: BTreeMap<Arc<str>, Entry>,
    live_count: usize,
    tombstones: VecDeque<Arc<str>>,
    changes: VecDeque<Arc<str>>,
    /// Number of changes dropped from the log.
    dropped_changes: u64,
}

impl ChangeLog {
    /// Registrations that have not ended.
    pub fn len(&self) -> usize {
        self.live_count
    }

    pub fn get(&self, id: &str) -> Option<&Entry> {
        self.entries.get(id)
    }

    pub fn set_state(&mut self, id: &str, state: ContactState) {
        if let Some(entry) = self.entries.get_mut(id) {
            entry.state = state;
        }
    }

    /// Forgets the registrations' state in Asterisk, which has exited.
    pub fn reset_states(&mut self) {
        for entry in self.entries.values_mut() {
            entry.state = ContactState::Absent;
        }
    }

    /// Entries after the given one, in sorted order.
    pub fn after(&self, id: Option<&Arc<str>>) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        let from = id.map_or(Bound::Unbounded, |id| Bound::Excluded(id.clone()));
        self.entries.range((from, Bound::Unbounded))
    }

    /// Inserts or updates a registration.
    pub fn upsert(&mut self, registration: Registration, service_time: u32) -> UpsertOutcome {
        let expires_at = service_time.saturating_add(registration.seconds_left);
        if let Some(entry) = self.entries.get_mut(&*registration.id) {
            entry.is_listed = true;
            let is_same = entry.fields.as_ref() == Some(&registration.fields)
                && entry.expires_at.abs_diff(expires_at) <= ROUNDING_SECONDS
                && entry.is_reachable == registration.is_reachable;
            if is_same {
                return UpsertOutcome::Unchanged;
            }
        }
        let was_live = self
            .get(&registration.id)
            .is_some_and(|existing| existing.fields.is_some());
        if !was_live && self.live_count == MAX_REGISTRATIONS {
            return UpsertOutcome::Full;
        }
        let known = self.entries.get_key_value(&*registration.id);
        let id = known.map_or_else(|| Arc::from(&*registration.id), |(id, _)| id.clone());
        let state = match known.map_or(ContactState::Absent, |(_, entry)| entry.state) {
            ContactState::Absent => ContactState::Absent,
            _ => ContactState::Outdated,
        };
        let entry = Entry {
            expires_at,
            is_reachable: registration.is_reachable,
            is_connection_bound: is_connection_bound(&registration.fields),
            is_listed: true,
            state,
            fields: Some(registration.fields),
        };
        self.entries.insert(id.clone(), entry);
        self.live_count += usize::from(!was_live);
        self.log_change(id);
        UpsertOutcome::Changed
    }

    /// Ends a registration; returns whether it was live.
    pub fn remove(&mut self, id: &str) -> bool {
        let Some((id, entry)) = self.entries.get_key_value(id) else {
            return false;
        };
        if entry.fields.is_none() {
            return false;
        }
        let id = id.clone();
        let entry = self.entries.get_mut(&id).expect("it was just found");
        entry.fields = None;
        self.live_count -= 1;
        self.tombstones.push_back(id.clone());
        self.log_change(id);
        self.prune_tombstones();
        true
    }

    /// Adds a tombstone for a contact that only this node's Asterisk has.
    pub fn add_tombstone(&mut self, id: Arc<str>) {
        let entry = Entry {
            fields: None,
            expires_at: 0,
            is_reachable: true,
            is_connection_bound: false,
            is_listed: false,
            state: ContactState::Outdated,
        };
        if self.entries.insert(id.clone(), entry).is_none() {
            self.tombstones.push_back(id);
            self.prune_tombstones();
        }
    }

    /// Starts receiving a full list.
    pub fn begin_list(&mut self) {
        for entry in self.entries.values_mut() {
            entry.is_listed = false;
        }
    }

    /// Ends the registrations that were missing from the full list.
    pub fn end_list(&mut self) -> Vec<Arc<str>> {
        self.remove_where(|entry| !entry.is_listed)
    }

    /// Ends the live registrations that match `predicate`.
    pub fn remove_where(&mut self, predicate: impl Fn(&Entry) -> bool) -> Vec<Arc<str>> {
        let live = self
            .entries
            .iter()
            .filter(|(_, existing)| existing.fields.is_some());
        let matching = live.filter(|(_, entry)| predicate(entry));
        let matching: Vec<Arc<str>> = matching.map(|(id, _)| id.clone()).collect();
        for id in &matching {
            self.remove(id);
        }
        matching
    }

    /// The number of the next change.
    pub fn next_change(&self) -> u64 {
        self.dropped_changes + self.changes.len() as u64
    }

    /// The registration affected by change `number`; an error if that change has left the log.
    pub fn change(&self, number: u64) -> Result<Option<&Arc<str>>, ()> {
        let at = number.checked_sub(self.dropped_changes).ok_or(())?;
        Ok(self.changes.get(at as usize))
    }

    fn log_change(&mut self, id: Arc<str>) {
        self.changes.push_back(id);
        if self.changes.len() > MAX_HISTORY {
            self.changes.pop_front();
            self.dropped_changes += 1;
        }
    }

    fn prune_tombstones(&mut self) {
        if self.tombstones.len() <= MAX_HISTORY {
            return;
        }
        let oldest = self.tombstones.pop_front().expect("the limit is exceeded");
        if self
            .get(&oldest)
            .is_some_and(|entry| entry.fields.is_none())
        {
            self.entries.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn phone(id: &str, seconds_left: u32) -> Registration {
        Registration {
            id: id.into(),
            fields: r#"{"uri":"sip:a"}"#.into(),
            seconds_left,
            is_reachable: true,
        }
    }

    #[test]
    fn refresh_is_a_change_and_duplicate_is_not() {
        let mut change_log = ChangeLog::default();
        assert_eq!(
            change_log.upsert(phone("a;@1", 60), 100),
            UpsertOutcome::Changed
        );
        assert_eq!(
            change_log.upsert(phone("a;@1", 50), 110),
            UpsertOutcome::Unchanged
        );
        assert_eq!(
            change_log.upsert(phone("a;@1", 60), 110),
            UpsertOutcome::Changed
        );
        assert_eq!(change_log.next_change(), 2);
    }

    #[test]
    fn registration_missing_from_full_list_becomes_tombstone() {
        let mut change_log = ChangeLog::default();
        change_log.upsert(phone("a;@1", 60), 0);
        change_log.upsert(phone("b;@1", 60), 0);
        change_log.begin_list();
        change_log.upsert(phone("b;@1", 60), 0);
        assert_eq!(change_log.end_list(), [Arc::from("a;@1")]);
        assert_eq!(change_log.len(), 1);
        assert!(change_log.get("a;@1").unwrap().fields.is_none());
        assert!(!change_log.remove("a;@1"));
    }

    #[test]
    fn log_is_bounded_and_drops_old_changes() {
        let mut change_log = ChangeLog::default();
        for number in 0..MAX_REGISTRATIONS {
            assert_eq!(
                change_log.upsert(phone(&format!("{number};@1"), 60), 0),
                UpsertOutcome::Changed
            );
        }
        assert_eq!(
            change_log.upsert(phone("more;@1", 60), 0),
            UpsertOutcome::Full
        );
        assert_eq!(change_log.change(0), Err(()));
        assert_eq!(change_log.change(change_log.next_change()), Ok(None));
        change_log.remove_where(|_| true);
        assert_eq!(change_log.len(), 0);
        assert_eq!(change_log.after(None).count(), MAX_HISTORY);
    }

    /// A registration of usual size, and all that is kept with it, is below a kibibyte.
    #[test]
    fn a_thousand_phones_take_less_than_a_mebibyte() {
        let mut change_log = ChangeLog::default();
        let fields = format!(r#"{{"uri":"{}"}}"#, "x".repeat(420));
        let before = allocation_counter::measure(|| {
            for number in 0..1000 {
                let id = format!("{number};@0123456789abcdef0123456789abcdef");
                let fields = fields.clone().into_boxed_str();
                let phone = Registration {
                    fields,
                    ..phone(&id, 60)
                };
                change_log.upsert(phone, 0);
            }
        });
        assert!(before.bytes_current < 1 << 20, "{}", before.bytes_current);
        assert_eq!(change_log.len(), 1000);
    }
}
