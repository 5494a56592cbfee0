//! What the engine shares with [`crate::legacy`], which exchanges data with nodes of release 0.1.0.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_support::watch::Latest as _;
use tokio::sync::watch;

use super::{Node, Store};
use crate::status::Progress;

/// A node that was promoted later than this after it last had all of the active's items may have missed changes.
const MAX_REPLICATION_GAP: Duration = Duration::from_secs(10);

/// What the streams of 0.1.0 wait for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outline {
    pub is_loaded: bool,
    /// This node is active, and has tried to read its data since.
    pub is_serving: bool,
    pub is_unreadable: bool,
    /// The highest epoch known.
    pub epoch: u64,
    /// The seats that have no stream of the present protocol.
    pub unheard: Vec<usize>,
    /// The sequence number that the next logged change gets.
    pub next_change: u64,
    /// Grows when items without a version are found changed on the disk.
    pub own_changes: u64,
}

/// How far a connected standby of 0.1.0 has been served.
#[derive(Clone, Copy, Debug)]
pub struct OldStandby {
    /// It was sent all before this change; `None` until the end of its first list.
    pub next_change: Option<u64>,
    /// Some of that did not arrive. A planned move does not wait for it.
    pub has_failed: bool,
}

#[derive(Debug, Default)]
pub struct OldPeers {
    pub standbys: BTreeMap<usize, OldStandby>,
    /// The epoch of the active of 0.1.0 that is connected, if its stream names one.
    pub active_epoch: Option<u64>,
    /// On the active: the epoch whose items it had in full when it was promoted, or 0.
    pub inherited_epoch: u64,
    /// The state of the stream from an active of 0.1.0. That takes nothing, so no `SyncRequest` waits for it.
    pub(super) progress: Option<Progress>,
    /// Since when a standby has lacked something.
    pub(super) behind_since: Option<BootTime>,
    /// The last epoch whose items this node had in full, and since when it may not.
    level: (u64, Option<BootTime>),
    was_active: bool,
    outline: watch::Sender<Outline>,
}

impl OldPeers {
    pub fn outline(&self) -> watch::Receiver<Outline> {
        self.outline.subscribe()
    }
}

impl<S: Store> Node<S> {
    /// Whether neither this node serves, nor a peer that has versions. The stream of a dead active lingers for seconds.
    pub fn may_follow_old_active(&self) -> bool {
        let epoch = Some(self.old_peers.outline.latest().epoch);
        let active = self.replica.active();
        !self.replica.index.is_active()
            && active.is_none_or(|(_, active)| active.active_epoch < epoch)
    }

    /// Takes the state of the stream from an active of 0.1.0; `None`: it has ended.
    pub fn report_old_active(&mut self, progress: Option<Progress>) {
        self.replica.is_level_without_versions = progress == Some(Progress::Complete);
        self.old_peers.progress = progress;
    }

    /// Whether the standbys of 0.1.0 that a `SyncRequest` names were sent all.
    pub(super) fn is_sent_to_old_standbys(&self, to: Option<usize>) -> bool {
        let next_change = Some(self.replica.index.logged().end);
        let mut standbys = self.old_peers.standbys.iter();
        standbys.all(|(seat, standby)| {
            to.is_some_and(|to| to != *seat) || standby.next_change == next_change
        })
    }

    /// Ends a step. `written_at`: the earliest time at which its changes were written.
    pub(super) fn update_old_peers(&mut self, epoch: u64, now: BootTime, written_at: BootTime) {
        let is_sent = self.is_sent_to_old_standbys(None);
        let (replica, old) = (&self.replica, &mut self.old_peers);
        let is_behind = !is_sent || old.standbys.values().any(|standby| standby.has_failed);
        old.behind_since = is_behind.then(|| old.behind_since.unwrap_or(written_at));
        let is_active = replica.index.is_active();
        if is_active && !old.was_active {
            let (level, until) = old.level;
            let is_recent = until.is_none_or(|until| now.since(until) <= MAX_REPLICATION_GAP);
            old.inherited_epoch = if is_recent { level } else { 0 };
        }
        old.was_active = is_active;
        let level = match replica.active() {
            _ if is_active => Some(epoch),
            _ if replica.is_level_without_versions => old.active_epoch,
            Some((_, active)) if replica.is_level_with_active() => active.active_epoch,
            _ => None,
        };
        old.level = level.map_or((old.level.0, old.level.1.or(Some(now))), |level| {
            (level, None)
        });
        let is_unreadable = is_active && self.store.state_for(0).unreadable.is_some();
        let outline = Outline {
            is_loaded: replica.is_loaded(),
            is_serving: is_active && (is_unreadable || !replica.needs_scan()),
            is_unreadable,
            epoch,
            unheard: replica.unheard().collect(),
            next_change: replica.index.logged().end,
            own_changes: replica.index.unversioned_changes(),
        };
        old.outline
            .send_if_modified(|before| std::mem::replace(before, outline) != *before);
        if !self.may_follow_old_active() {
            self.report_old_active(None);
        }
    }
}
