//! Which pods have the cluster's data. Pure.
//!
//! The reports alone cannot tell: a standby is compared with the active, and a node that has nothing may be the active. So the status lists the holders.
//! A standby joins them when it is current with an active that is one. An active joins them when it has merged the data of one.
//! A volume is known by the ID that its sidecar reports. Until a new pod has reported one, its node stays listed, and nobody joins through it.

use jiff::{SignedDuration, Timestamp};
use pbx_crds::Cause;
use pbx_crds::copies::CopyStatus;
use pbx_crds::data_holders::DataHolder;
use pbx_crds::report::{Report, ReportedRole};
use pbx_crds::status::NodeStatus;

use crate::facts::{Observed, PodFacts};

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
            pods: pods.filter_map(|one| followed(observed, one)).collect(),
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
            let is_merged = report.is_some_and(|report| match &active.data {
                Some(data) => data.merged.contains(&holder.name),
                None => is_current(report, active, now),
            });
            let own = observed.pods.get(&holder.name);
            own.is_some_and(|own| own.uid == holder.uid) && (holder.name == pod.name || is_merged)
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
                holders.add(observed, &observed.pods[name]);
            }
        }
        holders
    }

    pub fn has(&self, name: &str) -> bool {
        self.pods.iter().any(|holder| holder.name == name)
    }

    fn add(&mut self, observed: &Observed, pod: &PodFacts) {
        let is_listed = |holder: &DataHolder| holder.uid == pod.uid;
        if !self.pods.iter().any(is_listed) {
            self.pods.retain(|holder| holder.name != pod.name);
            self.pods.push(described(observed, pod, None));
            self.pods.sort_by(|one, other| one.name.cmp(&other.name));
        }
    }
}

/// The holder as it is now; `None` if its data is gone.
fn followed(observed: &Observed, holder: &DataHolder) -> Option<DataHolder> {
    let Some(pod) = observed.pods.get(&holder.name) else {
        let returns = observed.node_names().any(|name| name == holder.name);
        return (holder.on_volume && observed.data.has_storage && returns).then(|| holder.clone());
    };
    let is_new = pod.uid != holder.uid;
    if is_new && !(holder.on_volume && pod.own_claim.is_some()) {
        return None;
    }
    let report = observed.connected(&pod.name);
    let is_same = match report.and_then(|report| report.data.as_ref()) {
        Some(data) => match holder.id.as_ref().zip(data.id.as_ref()) {
            Some((known, reported)) => known == reported,
            // An older release has no ID.
            None => !is_new || data.has_items || !holder.has_items,
        },
        None if is_new && (report.is_none() || holder.id.is_some() || holder.has_items) => {
            return Some(holder.clone());
        }
        None => true,
    };
    is_same.then(|| described(observed, pod, Some(holder)))
}

/// `pod` as a holder. What its sidecar does not tell at the moment is kept from `before`.
fn described(observed: &Observed, pod: &PodFacts, before: Option<&DataHolder>) -> DataHolder {
    let (facts, report) = (&observed.data, observed.connected(&pod.name));
    let data = report.and_then(|report| report.data.as_ref());
    let is_ending = facts.claims.ends_with(pod);
    // A hibernation that has begun is not called off: that would start new pods.
    let is_stopping = facts.is_hibernated && before.is_some_and(|old| old.on_volume);
    let on_volume = pod.own_claim.is_some() && (!is_ending || is_stopping);
    let claim_uid = if is_ending {
        before.and_then(|old| old.claim_uid.clone())
    } else {
        facts.claims.uid(&pod.name)
    };
    let (has_items, id) = match (data, before) {
        (Some(data), _) => (data.has_items, data.id.clone()),
        (None, Some(old)) => (old.has_items, old.id.clone()),
        (None, None) => (false, None),
    };
    DataHolder {
        name: pod.name.clone(),
        uid: pod.uid.clone(),
        on_volume,
        has_items: on_volume && has_items,
        id,
        claim_uid: claim_uid.filter(|_| on_volume),
    }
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
            .filter(|node| node.is_absent())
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
