//! All registrations that this node knows, and the order in which they changed. Pure.
//!
//! An ended registration is kept as a tombstone for a while: Asterisk's own database may still have it after a crash.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

use super::registration::{Registration, is_bound};

/// Limit on replicated registrations: 20 MiB of the sidecar's memory.
pub const MAX_REGISTRATIONS: usize = 20_000;
/// Limit on tombstones, and on the changes that a peer may lag before it gets the full list again.
const MAX_REMEMBERED: usize = 4096;
/// Tolerance in seconds: both clocks are read in whole seconds.
const ROUNDING: u32 = 2;

/// A registration's state in the local Asterisk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placed {
    Absent,
    /// Differs from the book.
    Differing,
    /// Matches the book.
    Right,
}

/// A registration, or the tombstone of one.
#[derive(Debug)]
pub struct Entry {
    /// As in [`Registration`]; `None` for a tombstone.
    pub fields: Option<Box<str>>,
    /// In served time.
    pub expires_at: u32,
    /// The phone answers OPTIONS, or is not qualified.
    pub is_reachable: bool,
    /// Whether the contact is reachable only over the connection it registered on, and so ends with its Asterisk.
    pub is_bound: bool,
    /// The entry has appeared in the full list that is being received.
    is_told: bool,
    pub placed: Placed,
}

impl Entry {
    /// The registration as sent to peers and Asterisk, at served time `served`.
    pub fn registration(&self, id: &str, served: u32) -> Option<Registration> {
        Some(Registration {
            id: id.into(),
            fields: self.fields.clone()?,
            seconds_left: self.expires_at.saturating_sub(served),
            is_reachable: self.is_reachable,
        })
    }
}

/// The result of adding a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taken {
    /// Unchanged.
    Known,
    /// New or changed.
    Changed,
    /// The book is full.
    Full,
}

#[derive(Debug, Default)]
pub struct Book {
    entries: BTreeMap<Arc<str>, Entry>,
    living: usize,
    ended: VecDeque<Arc<str>>,
    changes: VecDeque<Arc<str>>,
    /// Number of changes dropped from the log.
    forgotten: u64,
}

impl Book {
    /// Registrations that have not ended.
    pub fn len(&self) -> usize {
        self.living
    }

    pub fn get(&self, id: &str) -> Option<&Entry> {
        self.entries.get(id)
    }

    pub fn set_placed(&mut self, id: &str, placed: Placed) {
        if let Some(entry) = self.entries.get_mut(id) {
            entry.placed = placed;
        }
    }

    /// Forgets the registrations' state in Asterisk, which has exited.
    pub fn forget_placed(&mut self) {
        for entry in self.entries.values_mut() {
            entry.placed = Placed::Absent;
        }
    }

    /// Entries after the given one, in sorted order.
    pub fn after(&self, id: Option<&Arc<str>>) -> impl Iterator<Item = (&Arc<str>, &Entry)> {
        let from = id.map_or(Bound::Unbounded, |id| Bound::Excluded(id.clone()));
        self.entries.range((from, Bound::Unbounded))
    }

    /// Inserts or updates a registration.
    pub fn take(&mut self, told: Registration, served: u32) -> Taken {
        let expires_at = served.saturating_add(told.seconds_left);
        if let Some(entry) = self.entries.get_mut(&*told.id) {
            entry.is_told = true;
            let is_same = entry.fields.as_ref() == Some(&told.fields)
                && entry.expires_at.abs_diff(expires_at) <= ROUNDING
                && entry.is_reachable == told.is_reachable;
            if is_same {
                return Taken::Known;
            }
        }
        let lived = self.get(&told.id).is_some_and(|one| one.fields.is_some());
        if !lived && self.living == MAX_REGISTRATIONS {
            return Taken::Full;
        }
        let known = self.entries.get_key_value(&*told.id);
        let id = known.map_or_else(|| Arc::from(&*told.id), |(id, _)| id.clone());
        let placed = match known.map_or(Placed::Absent, |(_, entry)| entry.placed) {
            Placed::Absent => Placed::Absent,
            _ => Placed::Differing,
        };
        let entry = Entry {
            expires_at,
            is_reachable: told.is_reachable,
            is_bound: is_bound(&told.fields),
            is_told: true,
            placed,
            fields: Some(told.fields),
        };
        self.entries.insert(id.clone(), entry);
        self.living += usize::from(!lived);
        self.note(id);
        Taken::Changed
    }

    /// Ends a registration; returns whether it was live.
    pub fn end(&mut self, id: &str) -> bool {
        let Some((id, entry)) = self.entries.get_key_value(id) else {
            return false;
        };
        if entry.fields.is_none() {
            return false;
        }
        let id = id.clone();
        let entry = self.entries.get_mut(&id).expect("it was just found");
        entry.fields = None;
        self.living -= 1;
        self.ended.push_back(id.clone());
        self.note(id);
        self.forget_ended();
        true
    }

    /// Adds a tombstone for a contact that only this node's Asterisk has.
    pub fn add_ended(&mut self, id: Arc<str>) {
        let entry = Entry {
            fields: None,
            expires_at: 0,
            is_reachable: true,
            is_bound: false,
            is_told: false,
            placed: Placed::Differing,
        };
        if self.entries.insert(id.clone(), entry).is_none() {
            self.ended.push_back(id);
            self.forget_ended();
        }
    }

    /// Starts receiving a full list.
    pub fn begin_list(&mut self) {
        for entry in self.entries.values_mut() {
            entry.is_told = false;
        }
    }

    /// Ends the registrations that were missing from the full list.
    pub fn end_list(&mut self) -> Vec<Arc<str>> {
        self.end_where(|entry| !entry.is_told)
    }

    /// Ends the live registrations that match `is_over`.
    pub fn end_where(&mut self, is_over: impl Fn(&Entry) -> bool) -> Vec<Arc<str>> {
        let living = self.entries.iter().filter(|(_, one)| one.fields.is_some());
        let over = living.filter(|(_, entry)| is_over(entry));
        let over: Vec<Arc<str>> = over.map(|(id, _)| id.clone()).collect();
        for id in &over {
            self.end(id);
        }
        over
    }

    /// The number of the next change.
    pub fn next_change(&self) -> u64 {
        self.forgotten + self.changes.len() as u64
    }

    /// The registration affected by change `number`; an error if that change has left the log.
    pub fn change(&self, number: u64) -> Result<Option<&Arc<str>>, ()> {
        let at = number.checked_sub(self.forgotten).ok_or(())?;
        Ok(self.changes.get(at as usize))
    }

    fn note(&mut self, id: Arc<str>) {
        self.changes.push_back(id);
        if self.changes.len() > MAX_REMEMBERED {
            self.changes.pop_front();
            self.forgotten += 1;
        }
    }

    fn forget_ended(&mut self) {
        if self.ended.len() <= MAX_REMEMBERED {
            return;
        }
        let oldest = self.ended.pop_front().expect("there are thousands");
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
    fn a_refresh_is_a_change_and_a_repetition_is_none() {
        let mut book = Book::default();
        assert_eq!(book.take(phone("a;@1", 60), 100), Taken::Changed);
        assert_eq!(book.take(phone("a;@1", 50), 110), Taken::Known);
        assert_eq!(book.take(phone("a;@1", 60), 110), Taken::Changed);
        assert_eq!(book.next_change(), 2);
    }

    #[test]
    fn a_registration_missing_from_a_list_has_ended_and_its_name_is_remembered() {
        let mut book = Book::default();
        book.take(phone("a;@1", 60), 0);
        book.take(phone("b;@1", 60), 0);
        book.begin_list();
        book.take(phone("b;@1", 60), 0);
        assert_eq!(book.end_list(), [Arc::from("a;@1")]);
        assert_eq!(book.len(), 1);
        assert!(book.get("a;@1").unwrap().fields.is_none());
        assert!(!book.end("a;@1"));
    }

    #[test]
    fn it_is_bounded_and_forgets_old_changes() {
        let mut book = Book::default();
        for number in 0..MAX_REGISTRATIONS {
            assert_eq!(
                book.take(phone(&format!("{number};@1"), 60), 0),
                Taken::Changed
            );
        }
        assert_eq!(book.take(phone("more;@1", 60), 0), Taken::Full);
        assert_eq!(book.change(0), Err(()));
        assert_eq!(book.change(book.next_change()), Ok(None));
        book.end_where(|_| true);
        assert_eq!(book.len(), 0);
        assert_eq!(book.after(None).count(), MAX_REMEMBERED);
    }

    /// A registration of usual size, and all that is kept with it, is below a kibibyte.
    #[test]
    fn a_thousand_phones_take_less_than_a_mebibyte() {
        let mut book = Book::default();
        let fields = format!(r#"{{"uri":"{}"}}"#, "x".repeat(420));
        let before = allocation_counter::measure(|| {
            for number in 0..1000 {
                let id = format!("{number};@0123456789abcdef0123456789abcdef");
                let fields = fields.clone().into_boxed_str();
                let phone = Registration {
                    fields,
                    ..phone(&id, 60)
                };
                book.take(phone, 0);
            }
        });
        assert!(before.bytes_current < 1 << 20, "{}", before.bytes_current);
        assert_eq!(book.len(), 1000);
    }
}
