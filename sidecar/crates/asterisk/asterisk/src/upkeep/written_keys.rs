//! The keys of other nodes that replication has written into this Asterisk's AstDB, and that the upkeep has yet to look at.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use pbx_asterisk_config::KeysRead;
use tokio::sync::Notify;

/// More count as all. Nobody takes them on an active, or from an Asterisk on trial.
const MAX_NAMES: usize = 10_000;

/// Some keys, or all.
#[derive(Debug, Default)]
pub(super) struct Keys {
    names: BTreeSet<Vec<u8>>,
    is_all: bool,
}

impl Keys {
    pub(super) const ALL: Self = Self {
        names: BTreeSet::new(),
        is_all: true,
    };

    fn add(&mut self, names: impl IntoIterator<Item = Vec<u8>>) {
        self.names.extend(names);
        if self.is_all || self.names.len() > MAX_NAMES {
            *self = Self::ALL;
        }
    }

    /// Whether a text that reads `keys` has to be evaluated again.
    pub(super) fn concern(&self, keys: &KeysRead) -> bool {
        self.is_all || keys.has_any_of(&self.names)
    }
}

/// Those of one Asterisk process. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct WrittenKeys {
    /// `None` until the first is written.
    pending: Arc<Mutex<Option<Keys>>>,
    added: Arc<Notify>,
}

impl WrittenKeys {
    /// Each name begins with a slash, as in Asterisk's table.
    pub fn add(&self, names: impl IntoIterator<Item = Vec<u8>>) {
        self.pending().get_or_insert_default().add(names);
        self.added.notify_one();
    }

    /// Moves the new ones into `due`.
    pub(super) fn take_into(&self, due: &mut Keys) {
        let new = self.pending().as_mut().map_or_default(std::mem::take);
        due.is_all |= new.is_all;
        due.add(new.names);
    }

    /// Whether any was ever written.
    pub(super) fn has_any(&self) -> bool {
        self.pending().is_some()
    }

    pub(super) async fn added(&self) {
        self.added.notified().await;
    }

    fn pending(&self) -> MutexGuard<'_, Option<Keys>> {
        self.pending.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
