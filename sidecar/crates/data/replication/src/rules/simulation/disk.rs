//! What outlives a sidecar: the data, flushed or not, its marker, and the committed index.

use std::collections::BTreeMap;

use super::content::{Content, ITEMS, Indexed};
use super::ledger::{Exemption, Ledger, Set};
use crate::rules::{Entry, Header, Key};

/// Who last changed an item on a disk. Only the ledger knows this.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Writer {
    #[default]
    Sidecar,
    /// With the write's number in the ledger.
    Asterisk(usize),
    Damage,
}

/// An item's place on a disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct Place {
    pub content: Option<Content>,
    pub writer: Writer,
    /// Why the index may not know this content any more.
    pub forgotten: Option<Exemption>,
    /// Its time shows that it is no part of a snapshot.
    pub is_recent: bool,
}

impl Place {
    pub fn new(content: Option<Content>, writer: Writer) -> Self {
        Self {
            content,
            writer,
            forgotten: None,
            is_recent: true,
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Data {
    pub places: [Place; ITEMS],
    /// The writes that are kept aside.
    pub kept: Set,
    /// The index's ID and a number.
    pub marker: Option<(u64, u64)>,
    /// The writes that Asterisk has overwritten or deleted here.
    pub overwritten: Set,
    /// The writes that were flushed here, and that no fault has destroyed.
    pub owed: Set,
    /// The writes that a restored snapshot has put back, after this node had replaced them.
    pub outdated: Set,
}

impl Data {
    pub fn contents(&self) -> [Option<Content>; ITEMS] {
        self.places.map(|place| place.content)
    }

    /// The writes that are in their place, and whole.
    pub fn in_place(&self) -> Set {
        let contents = self.contents().into_iter().flatten();
        let whole = contents.filter(|content| !content.is_truncated);
        whole.map(|content| content.write).collect()
    }
}

#[derive(Clone, Debug)]
pub struct IndexFile<const IS_INLINE: bool> {
    pub header: Header,
    pub entries: BTreeMap<Key, Entry<Indexed<IS_INLINE>>>,
}

#[derive(Debug, Default)]
pub struct Disk<const IS_INLINE: bool> {
    /// What a reader sees.
    pub data: Data,
    /// What a power cut leaves.
    pub flushed: Data,
    pub index: Option<IndexFile<IS_INLINE>>,
    /// How often another disk has taken its place.
    pub mounts: u32,
    pub snapshot: Option<(Data, Option<IndexFile<IS_INLINE>>)>,
}

impl<const IS_INLINE: bool> Disk<IS_INLINE> {
    pub fn flush(&mut self, ledger: &mut Ledger) {
        self.data.owed |= self.data.in_place().without(self.data.outdated);
        ledger.flushed |= self.data.owed;
        ledger.overwritten |= self.data.overwritten;
        self.flushed = self.data;
    }

    /// The index has lost what it knew of the data.
    pub fn forget(&mut self, why: Exemption) {
        for place in self.data.places.iter_mut().chain(&mut self.flushed.places) {
            place.forgotten = Some(why);
        }
    }
}
