//! Keeps the word to serve without a majority (R20) across a restart, with the time at which a sidecar last ran. The core says when it has lapsed.

use std::time::Duration;

use pbx_core::{BootTime, Node};
use pbx_crds::error_chain::chain;

use crate::state_store::record::RecordStore;

/// After a kill of the sidecar the word lapses up to this much earlier.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

pub(super) struct ForceWord {
    records: RecordStore,
    /// `None`: there is no word.
    ran_at: Option<BootTime>,
    written_at: BootTime,
    has_write_failed: bool,
    /// The last word has lapsed, and no node has been known to serve since.
    pub(super) has_lapsed: bool,
}

impl ForceWord {
    pub(super) fn load(records: RecordStore, now: BootTime) -> Self {
        Self {
            ran_at: records.read_forced(now),
            records,
            written_at: BootTime::default(),
            has_write_failed: false,
            has_lapsed: false,
        }
    }

    pub(super) fn stands(&self) -> bool {
        self.ran_at.is_some()
    }

    pub(super) fn give(&mut self, now: BootTime) {
        (self.ran_at, self.written_at, self.has_lapsed) = (Some(now), now, false);
        self.write();
    }

    pub(super) fn end(&mut self) {
        self.ran_at = None;
        self.write();
    }

    /// This sidecar runs. Returns whether the word has lapsed since one last did.
    pub(super) fn renew_or_lapse(&mut self, node: &Node, now: BootTime) -> bool {
        let Some(ran_at) = self.ran_at else {
            return false;
        };
        if node.has_force_lapsed(ran_at, now) {
            tracing::error!(absent = ?now.since(ran_at), "the word to serve without a majority has lapsed: start the other servers, or run pbxctl force again");
            self.has_lapsed = true;
            self.end();
            return true;
        }
        self.ran_at = Some(now);
        if now.since(self.written_at) >= WRITE_INTERVAL {
            self.written_at = now;
            self.write();
        }
        false
    }

    fn write(&mut self) {
        let error = self.records.write_forced(self.ran_at).err();
        let has_failed_before = std::mem::replace(&mut self.has_write_failed, error.is_some());
        if let Some(error) = error.filter(|_| !has_failed_before) {
            tracing::error!(error = %chain(&error), "a restarted sidecar will not know whether this node is forced");
        }
    }
}
