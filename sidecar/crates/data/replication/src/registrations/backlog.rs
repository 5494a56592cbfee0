//! Registrations that wait to be written to Asterisk, oldest first. Pure.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use pbx_core::BootTime;

/// Holds each registration once, with the time of its oldest unwritten change.
#[derive(Debug, Default)]
pub struct Backlog {
    order: VecDeque<(BootTime, Arc<str>)>,
    ids: BTreeSet<Arc<str>>,
}

impl Backlog {
    pub fn push(&mut self, now: BootTime, id: Arc<str>) {
        if self.ids.insert(id.clone()) {
            self.order.push_back((now, id));
        }
    }

    pub fn front(&self) -> Option<&(BootTime, Arc<str>)> {
        self.order.front()
    }

    pub fn pop(&mut self) {
        if let Some((_, id)) = self.order.pop_front() {
            self.ids.remove(&id);
        }
    }
}
