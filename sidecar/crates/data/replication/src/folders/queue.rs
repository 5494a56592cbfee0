//! The order in which pending items are fetched. Pure.
//!
//! Items are in classes by the bytes that they lack. The classes share the link equally, and in each the newest file is first. So a small item waits for
//! no large one, a new item for no old one, and the large ones still advance.

use std::collections::BTreeSet;

use super::item::FileItem;
use crate::rules::{Entry, Key};

const CLASSES: usize = 4;
/// The first class has what needs no content, and the files that have grown by little.
pub const SMALL_BYTES: u64 = 64 << 10;
pub const MEDIUM_BYTES: u64 = 4 << 20;
/// Items of each class that are under way at once: enough for a fast link to another site. As many again may overtake them.
const MAX_STARTED: [usize; CLASSES] = [256, 2048, 128, 4];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Priority {
    class: usize,
    modified_ns: u64,
}

impl Priority {
    pub fn of(entry: &Entry<FileItem>) -> Self {
        let wanted = entry.wanted().map_or(0, FileItem::bytes);
        let growth = entry
            .stored()
            .map(|stored| wanted.saturating_sub(stored.bytes()));
        let class = match wanted {
            _ if wanted == 0 || growth.is_some_and(|bytes| (1..=SMALL_BYTES).contains(&bytes)) => 0,
            ..=SMALL_BYTES => 1,
            _ if wanted <= MEDIUM_BYTES => 2,
            _ => 3,
        };
        let modified_ns = entry
            .wanted()
            .and_then(FileItem::modified_ns)
            .unwrap_or_default();
        Self { class, modified_ns }
    }
}

#[derive(Debug, Default)]
pub struct Queue {
    classes: [BTreeSet<(u64, Key)>; CLASSES],
    /// What each class has had more than the one whose turn it was last.
    lead: [u64; CLASSES],
}

impl Queue {
    pub fn insert(&mut self, priority: Priority, key: Key) {
        self.classes[priority.class].insert((priority.modified_ns, key));
    }

    pub fn remove(&mut self, priority: Priority, key: &Key) {
        self.classes[priority.class].remove(&(priority.modified_ns, key.clone()));
    }

    /// The item whose turn it is.
    pub fn first(&self) -> Option<(Priority, Key)> {
        self.first_beside(&Self::default())
    }

    /// The same, of those that may begin while `started` are under way.
    pub fn first_beside(&self, started: &Self) -> Option<(Priority, Key)> {
        let newest = |class: usize| {
            let (started, (modified_ns, key)) =
                (&started.classes[class], self.classes[class].last()?);
            let overtakes = started.last().is_some_and(|(other, _)| other < modified_ns);
            let limit = MAX_STARTED[class] * (1 + usize::from(overtakes));
            let priority = Priority {
                class,
                modified_ns: *modified_ns,
            };
            (started.len() < limit).then(|| (priority, key.clone()))
        };
        (0..CLASSES)
            .filter_map(newest)
            .min_by_key(|(priority, _)| self.lead[priority.class])
    }

    /// An item has had its turn, at this cost.
    pub fn charge(&mut self, priority: Priority, cost: u64) {
        let own = self.lead[priority.class];
        self.lead = self.lead.map(|lead| lead.saturating_sub(own));
        self.lead[priority.class] = cost;
    }
}
