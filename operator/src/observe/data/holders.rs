//! Which pods have the cluster's data. Pure.
//!
//! The reports alone cannot tell: a standby is compared with the active, and a node that has nothing may be the active. So the status lists the holders.
//! A standby joins them when it is current with an active that is one. An active joins them when it has merged the data of one.

use jiff::{SignedDuration, Timestamp};
use pbx_crds::Cause;
use pbx_crds::copies::CopyStatus;
use pbx_crds::data_holders::DataHolder;
use pbx_crds::report::{Report, ReportedRole};
use pbx_crds::status::{NodeState, NodeStatus};

use crate::observe::facts::{Observed, PodFacts};

/// A sidecar calls its copy Current for 30 s after it was last complete, or was the active itself. The rest is for the report's way and for clocks.
pub const LEVEL_DELAY: SignedDuration = SignedDuration::from_secs(35);

/// The holders at one moment.
pub struct Holders {
    /// By name.
    pub pods: Vec<DataHolder>,
    /// None of the stored holders is left, and the active's data counts from now on.
    pub is_lost: bool,
}

impl Holders {
    pub fn of(observed: &Observed, active: Option<&str>, now: Timestamp) -> Self {
        let stored = observed.status.data.as_ref();
        let pods = stored.iter().flat_map(|data| &data.holders);
        let mut holders = Self {
            pods: pods.filter(|one| remains(observed, one)).cloned().collect(),
            is_lost: false,
        };
        let active = active.and_then(|name| observed.pods.get(name).zip(observed.connected(name)));
        // A first configuration that never worked has made no data.
        let Some((pod, active)) =
            active.filter(|(pod, _)| stored.is_some() || !pod.was_never_ready)
        else {
            return holders;
        };
        let is_source = |holder: &DataHolder| {
            let report = observed.connected(&holder.name);
            holder.name == pod.name
                || report.is_some_and(|report| match &active.data {
                    Some(data) => data.merged.contains(&holder.name),
                    None => is_current(report, active, now),
                })
        };
        if holders.pods.is_empty() {
            holders.is_lost = stored.is_some() && !was_handed_on_unseen(observed, active);
        } else if !holders.pods.iter().any(is_source) {
            return holders;
        }
        holders
            .pods
            .retain(|one| !has_fallen_behind(observed, &one.name, now));
        for (name, report) in observed.all_connected() {
            if name == pod.name || is_current(report, active, now) {
                holders.add(&observed.pods[name], report);
            }
        }
        holders
    }

    pub fn has(&self, name: &str) -> bool {
        self.pods.iter().any(|holder| holder.name == name)
    }

    fn add(&mut self, pod: &PodFacts, report: &Report) {
        let on_volume = pod.own_claim.is_some();
        self.pods.retain(|holder| holder.name != pod.name);
        self.pods.push(DataHolder {
            name: pod.name.clone(),
            uid: pod.uid.clone(),
            on_volume,
            has_items: on_volume && report.data.as_ref().is_some_and(|data| data.has_items),
        });
        self.pods.sort_by(|one, other| one.name.cmp(&other.name));
    }
}

/// Whether the holder's pod is still there, or its volume.
fn remains(observed: &Observed, holder: &DataHolder) -> bool {
    let Some(pod) = observed.pods.get(&holder.name) else {
        let returns = observed.node_names().any(|name| name == holder.name);
        return holder.on_volume && observed.data.has_storage && returns;
    };
    let data = observed
        .connected(&pod.name)
        .and_then(|report| report.data.as_ref());
    let is_emptied = holder.has_items && data.is_some_and(|data| !data.has_items);
    pod.uid == holder.uid || (holder.on_volume && pod.own_claim.is_some() && !is_emptied)
}

/// Whether a standby has all that this active has.
fn is_current(standby: &Report, active: &Report, now: Timestamp) -> bool {
    let started_at = standby.started_at.as_ref().unwrap_or(&standby.since).0;
    let newest = active.ledger.entries.values().next_back();
    let is_first_active = newest.is_some_and(|record| record.from.is_none());
    let is_about_this_active = now >= active.since.0 + LEVEL_DELAY
        || started_at >= active.since.0
        || (is_first_active && standby.since.0 <= started_at);
    // A sidecar's first report has no levels yet.
    let has_levels = standby.ready || !standby.copies.is_empty();
    standby.role == ReportedRole::Standby
        && standby.active.as_ref() == Some(&active.node)
        && is_about_this_active
        && has_levels
        && !standby.copies.iter().any(CopyStatus::is_lacking)
}

fn has_fallen_behind(observed: &Observed, name: &str, now: Timestamp) -> bool {
    match observed.connected(name) {
        Some(report) => report.copies.iter().any(CopyStatus::is_lacking),
        None => stored_node(observed, name)
            .filter(|node| node.state == NodeState::Dead)
            .and_then(|node| node.since.as_ref())
            .is_some_and(|since| now >= since.0 + LEVEL_DELAY),
    }
}

/// Whether the pods were replaced one by one while no operator looked: each new active took over from a running one.
fn was_handed_on_unseen(observed: &Observed, active: &Report) -> bool {
    let stored = &observed.status;
    let moves = active.ledger.entries.values();
    let mut unseen = moves
        .filter(|record| Some(record.epoch) > stored.epoch)
        .peekable();
    stored.active.is_some()
        && stored_node(observed, &active.node)
            .is_none_or(|node| !node.copies.iter().any(CopyStatus::is_lacking))
        && unseen.peek().is_some()
        && unseen.all(|record| record.from.is_some() && record.cause != Cause::Startup)
}

fn stored_node<'a>(observed: &'a Observed, name: &str) -> Option<&'a NodeStatus> {
    observed.status.nodes.iter().find(|node| node.name == name)
}

/// Replication came with 0.1.0, as did the report's `peers`.
pub fn replicates(report: &Report) -> bool {
    report.peers.is_some()
}
