//! The rules by which AstDB, voicemail and files are replicated. Pure: no disk, socket, clock or random number.
//!
//! Each node has an [`Index`] of items. An item has a [`Version`], and the index a [`Position`]: all changes that it has taken in. The active and each other
//! node follow each other's index, so a change travels to the active from wherever it was made, and from there to all. Contents follow separately: an entry
//! is *pending* until the node's own disk matches it.
//!
//! | rule | where |
//! |---|---|
//! | Only a node whose Asterisk serves, or served and still runs, makes versions. Any other difference from the index is repaired | `index.rs`, [`Origin`] |
//! | A version replaces those it was made from. Of two that were made apart the serving node's stays, and the other is kept aside | `merge.rs` |
//! | An item that a position covers and its index lacks was deleted, so deletions are remembered without limit | `merge.rs`, `cursor.rs` |
//! | A moved item stays until its successor is in place | `moves.rs` |
//! | Data without versions is not merged | `index.rs` |
//!
//! Reading order: `version`, `item`, `merge`, `index`, `backlog`, `message`, `cursor`, `replica`, `moves`. `simulation/mod.rs` states what the rules promise, and the exceptions.

mod backlog;
mod cursor;
mod index;
mod item;
mod merge;
mod message;
mod moves;
mod replica;
#[cfg(test)]
mod sample_tests;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
mod version;

pub use self::backlog::Obstacle;
pub use self::index::{Header, Index, Origin};
pub use self::item::{Entry, Key, Value};
pub use self::message::{Message, ScanAge, StoreState};
pub use self::replica::Replica;
pub use self::version::Position;
