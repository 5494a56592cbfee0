//! Reads tokio's `watch` channels by value.
//!
//! `borrow` holds a read lock that is not reentrant: a second `borrow` waits behind another thread's `send`, which waits for the first. A temporary
//! lives to the end of its statement, so that is hard to see. `sidecar/clippy.toml` therefore allows `borrow` only here.

#![expect(
    clippy::disallowed_methods,
    reason = "the lock is released before these return"
)]

use tokio::sync::watch::{Receiver, Sender};

/// A copy of a channel's value.
pub trait Latest<T> {
    /// Does not mark the value as seen.
    fn latest(&self) -> T;
}

/// Takes a copy of the value and marks it as seen, for a receiver that waits for changes.
pub trait LatestAndUpdate<T> {
    /// Marks the value as seen.
    fn latest_and_update(&mut self) -> T;
}

impl<T: Clone> Latest<T> for Receiver<T> {
    fn latest(&self) -> T {
        self.borrow().clone()
    }
}

impl<T: Clone> Latest<T> for Sender<T> {
    fn latest(&self) -> T {
        self.borrow().clone()
    }
}

impl<T: Clone> LatestAndUpdate<T> for Receiver<T> {
    fn latest_and_update(&mut self) -> T {
        self.borrow_and_update().clone()
    }
}

/// The sending side.
pub trait Publish<T> {
    /// Wakes the receivers only if `value` differs from the channel's.
    fn publish(&self, value: T);
}

impl<T: PartialEq> Publish<T> for Sender<T> {
    fn publish(&self, value: T) {
        self.send_if_modified(|known| {
            let former = std::mem::replace(known, value);
            former != *known
        });
    }
}
