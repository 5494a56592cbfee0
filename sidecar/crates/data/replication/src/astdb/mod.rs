//! Asterisk's database (call forwards, do-not-disturb, agents, BLF states) as a store of the [engine](crate::engine).
//!
//! While Asterisk runs, all reads and writes go through it. Reading order: [`families`] (which keys), [`queries`] (the SQL), [`reader`] (what has changed),
//! [`marker`] (whether it is the same database), [`runtime_state`] and [`queue_members`] (what Asterisk keeps in memory), all pure; [`asterisk_client`] and
//! [`database_file`] (the I/O); [`store`], which joins them; [`archive`] for backups. Not here: registrations ([`crate::registrations`]).

mod action;
mod archive;
mod asterisk_client;
mod database_file;
mod families;
mod marker;
mod queries;
mod queue_members;
mod reader;
mod runtime_state;
#[cfg(test)]
mod sample_tests;
mod store;

use serde::{Deserialize, Serialize};

pub use self::archive::RestoreOutcome;
pub use self::database_file::FileStamp;
pub use self::queries::{value_command, value_in};
pub use self::store::{AstDbStore, DatabasePaths};
use crate::engine::Node;
use crate::rules::{Key, Value};

/// Limit on replicated keys: 20 MiB of the sidecar's memory with typical values.
pub const MAX_KEYS: usize = 50_000;

/// This node's copy of Asterisk's database.
pub type AstDbReplica = Node<AstDbStore>;

/// The value of a key, in the form of `pbx_syntax::raw_text`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue(pub Box<str>);

impl Value for KeyValue {
    const IS_INLINE: bool = true;

    fn size(&self) -> usize {
        self.0.len()
    }

    /// A deleted value is in the trash, or nowhere.
    fn as_deleted(&self) -> Self {
        Self(Box::default())
    }

    fn resembles(&self, _tombstone: &Self) -> bool {
        false
    }

    fn is_newer_than(&self, _other: &Self) -> bool {
        true
    }
}

/// Every node makes its keys from text.
pub fn key_text(key: &Key) -> &str {
    std::str::from_utf8(key).unwrap_or_default()
}
