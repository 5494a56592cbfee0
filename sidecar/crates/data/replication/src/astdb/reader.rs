//! Turns the answers to [`ReadPosition`]'s queries into changed keys. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::families::{KEPT_FAMILY, is_replicated};
use super::marker::Marker;
use super::queries::{AstDbRow, MAX_KEY_BYTES, QueryResult, ReadPosition};

/// What a database has, as far as it differs from the previous reading.
#[derive(Debug)]
pub struct Reading {
    pub marker: Marker,
    /// `None`: the key was deleted.
    pub values: BTreeMap<Box<str>, Option<Box<str>>>,
    /// All rows were read: a key that [`Reader::has`] not is not in the database.
    pub is_full: bool,
}

/// Follows the database of one Asterisk process.
#[derive(Debug)]
pub struct Reader {
    pub position: ReadPosition,
    /// The row of each replicated or kept key; 0 if the sidecar has written it since.
    rows: BTreeMap<Box<str>, i64>,
    too_long: BTreeSet<Box<str>>,
    /// The values of the kept keys, as they were read.
    kept: BTreeMap<Box<str>, String>,
    pub reading: Reading,
}

impl Default for Reader {
    fn default() -> Self {
        Self {
            position: ReadPosition::START,
            rows: BTreeMap::new(),
            too_long: BTreeSet::new(),
            kept: BTreeMap::new(),
            reading: Reading {
                marker: Marker::None,
                values: BTreeMap::new(),
                is_full: false,
            },
        }
    }
}

impl Reader {
    /// Takes the answer to the present position's query; returns whether the reading is complete. Pages are read at different times, so one more query
    /// follows the last of them.
    pub fn on_result(&mut self, result: QueryResult) -> bool {
        let before = self.position;
        self.position = before.after(&result);
        if before == ReadPosition::START {
            *self = Self {
                position: self.position,
                ..Self::default()
            };
            self.reading.is_full = true;
        }
        let is_complete = matches!(
            (before, self.position),
            (ReadPosition::Complete(_), ReadPosition::Complete(_))
        );
        if is_complete && before.has_deletions(&result) {
            self.find_deleted(&result);
        }
        self.reading.marker = Marker::parse(&result.marker);
        result.rows.into_iter().for_each(|row| self.on_row(row));
        is_complete
    }

    /// Rows that are gone, or whose number another key has now.
    fn find_deleted(&mut self, result: &QueryResult) {
        let mut unchanged: BTreeSet<i64> = result.row_ids.iter().copied().collect();
        for row in &result.rows {
            unchanged.remove(&row.row_id);
        }
        for (key, _) in self.rows.extract_if(.., |_, row| !unchanged.contains(row)) {
            self.too_long.remove(&key);
            self.kept.remove(&key);
            if is_replicated(&key) {
                self.reading.values.insert(key, None);
            }
        }
    }

    pub fn on_row(&mut self, row: AstDbRow) {
        let key: Box<str> = row.key.into();
        if is_replicated(&key) {
            if let Some(value) = row.value.filter(|_| key.len() <= MAX_KEY_BYTES) {
                self.too_long.remove(&key);
                self.reading.values.insert(key.clone(), Some(value.into()));
            } else {
                self.reading.values.remove(&key);
                self.too_long.insert(key.clone());
            }
        } else if key.starts_with(KEPT_FAMILY) {
            self.kept.insert(key.clone(), row.value.unwrap_or_default());
        } else {
            return;
        }
        self.rows.insert(key, row.row_id);
    }

    /// The sidecar has written this key: should it be deleted before the next query, that query finds it gone.
    pub fn on_written(&mut self, key: &str) {
        self.rows.insert(key.into(), 0);
    }

    pub fn has(&self, key: &str) -> bool {
        self.rows.contains_key(key)
    }

    /// Whether this key of the kept family is free, or has this value from a batch that failed in part.
    pub fn can_keep(&self, key: &str, value: &str) -> bool {
        !self.has(key) || self.kept.get(key).is_some_and(|kept| kept == value)
    }

    /// Whether the key has a value that was not read.
    pub fn is_too_long(&self, key: &str) -> bool {
        self.too_long.contains(key)
    }

    pub fn first_too_long(&self) -> Option<&str> {
        self.too_long.first().map(|key| &**key)
    }

    /// A key that was set aside.
    pub fn first_kept(&self) -> Option<&str> {
        let from = (Bound::Included(KEPT_FAMILY), Bound::Unbounded);
        let (key, _) = self.rows.range::<str, _>(from).next()?;
        key.starts_with(KEPT_FAMILY).then_some(key)
    }
}

#[cfg(test)]
#[path = "reader_tests.rs"]
mod tests;
