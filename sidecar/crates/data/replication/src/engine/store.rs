//! What the engine needs of the place where a kind of data lives: AstDB, or folders.

use pbx_core::BootTime;

use crate::rules::{Index, Key, Replica, StoreState, Value};
use crate::status::{DataProblem, LastScan};

/// How far a scan has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scan {
    /// The index has all that was written before the last [`Store::request_scan`].
    Complete,
    Running,
    /// The data cannot be read for now.
    Unreadable,
}

/// Runs on the engine's thread, and may block it.
#[allow(async_fn_in_trait, reason = "only this crate implements and calls it")]
pub trait Store: 'static {
    type Value: Value;

    /// Resolves when [`Self::scan`] or [`Self::apply`] has something to do. Cancel-safe.
    async fn ready(&mut self, replica: &Replica<Self::Value>);

    /// Makes the next scan look for changes at once.
    fn request_scan(&mut self);

    /// Compares with the index what is due.
    async fn scan(&mut self, replica: &mut Replica<Self::Value>) -> Scan;

    /// The earliest time at which a change can have been written that the next scan finds.
    fn unscanned_since(&self) -> Option<BootTime>;

    /// `None` while changes are taken in at once.
    fn last_scan(&self) -> Option<LastScan> {
        None
    }

    /// Writes some of the pending items.
    async fn apply(&mut self, replica: &mut Replica<Self::Value>);

    /// Makes durable all that was scanned or written, and its markers. The index is committed only after that.
    fn flush(&mut self, _index: &mut Index<Self::Value>) -> Result<(), String> {
        Ok(())
    }

    /// Whether nothing is pending that this store should have written by now.
    fn is_applied(&self, index: &Index<Self::Value>) -> bool {
        index.is_applied()
    }

    /// This node's stream to a peer has opened.
    fn on_opened(&mut self, _seat: usize) {}

    fn on_peer_state(&mut self, _seat: usize, _state: &StoreState) {}

    /// False while the index lacks items of which a peer must hear before it counts as complete.
    fn may_send(&self) -> bool {
        true
    }

    fn state_for(&self, seat: usize) -> StoreState;

    /// Why items cannot be stored.
    fn failure(&self, index: &Index<Self::Value>) -> Option<String>;

    /// Why this node lacks something that its source has, although nothing is left to ask for.
    fn why_incomplete(&self) -> Option<String> {
        None
    }

    /// Why this node needs no copy of its own.
    fn why_not_replicated(&self) -> Option<&'static str> {
        None
    }

    fn problems(&self) -> Vec<(DataProblem, String)>;

    /// An item's name as its user knows it.
    fn describe(key: &Key) -> String;

    /// The number of items, for the metric.
    fn count(&self, index: &Index<Self::Value>) -> usize;
}
