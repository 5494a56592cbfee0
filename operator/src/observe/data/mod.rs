//! Keeps the operator from removing the only copy of the data, and tells when that is gone. Pure.
//!
//! [`holders`] follows which pods have the data, and [`claims`] whether their volumes outlive them. [`removal`] says whether a pod may go.
//! Here: `status.data`, and its warnings.

pub mod claims;
mod holders;
pub mod removal;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pbx_crds::PbxClusterStatus;
use pbx_crds::Reason;
use pbx_crds::copies::{CopyLevel, names_at};
use pbx_crds::data_holders::{DataHolder, DataStatus};
use pbx_crds::names::BY_HAND;

use self::claims::claim_of;
use self::holders::{Holders, LEVEL_DELAY};
use self::removal::{Objection, accept_command};
use crate::facts::Observed;

/// Time for a person to react, after which a fault of one cluster no longer stops the maintenance of machines.
const EVICTION_BLOCK: SignedDuration = SignedDuration::from_hours(1);
/// A loss at night is still shown in the morning.
const LOSS_SHOWN: SignedDuration = SignedDuration::from_hours(24);

/// The next `status.data`; `None` until a node has served.
pub fn status_of(observed: &Observed, active: Option<&str>, now: Timestamp) -> Option<DataStatus> {
    let holders = Holders::of(observed, active, now);
    let old = observed.status.data.clone();
    let old = old.or_else(|| (!holders.pods.is_empty()).then(DataStatus::default))?;
    let only_copy_since =
        only_copy(observed, active, now).map(|_| old.only_copy_since.unwrap_or(Time(now)));
    let is_shown = |at: &Time| {
        now < at.0 + LOSS_SHOWN && observed.data.accepted != Some(format!("{:.0}", at.0))
    };
    let new_loss = holders.is_lost.then_some(Time(now));
    Some(DataStatus {
        holders: holders.pods,
        blocks_evictions: only_copy_since
            .as_ref()
            .is_some_and(|since| now < since.0 + EVICTION_BLOCK),
        only_copy_since,
        lost_at: new_loss.or(old.lost_at).filter(is_shown),
    })
}

/// Why an eviction could lose data. While no other pod runs, the usual budget protects the last one.
fn only_copy(observed: &Observed, active: Option<&str>, now: Timestamp) -> Option<Objection> {
    observed.all_connected().nth(1)?;
    let staying = || observed.pods.values().filter(|pod| !pod.is_terminating);
    staying().nth(1)?;
    staying().find_map(|pod| removal::of_replacement(observed, active, pod, now))
}

/// The reason and message of each condition about the data that is True.
pub fn warnings(
    observed: &Observed,
    status: &PbxClusterStatus,
    now: Timestamp,
) -> impl Iterator<Item = (Reason, String)> {
    let data = status.data.clone().unwrap_or_default();
    let lost = data.lost_at.map(|Time(at)| {
        let command = accept_command(observed, &format!("{at:.0}"));
        let how = if observed.data.has_backups {
            " by `kubectl pbx restore --stored latest`"
        } else {
            ""
        };
        format!(
            "since {at:.0} the cluster serves without the data that it had: no pod or volume with a current copy of AstDB, voicemail and recordings was left. \
             Restore a backup{how}. To end this warning: {command}"
        )
    });
    let lasting = only_copy(observed, status.active.as_deref(), now).filter(|one| one.is_lasting);
    let only = lasting.zip(data.only_copy_since).map(|(objection, since)| {
        let tense = if data.blocks_evictions { "are" } else { "were" };
        let until = since.0 + EVICTION_BLOCK;
        format!(
            "evictions {tense} refused until {until:.0}: {}",
            objection.message
        )
    });
    let active = status.active.as_deref();
    let all = [
        (Reason::DataLost, lost),
        (Reason::DataAway, away(observed, active, &data.holders)),
        (
            Reason::ClaimDeleted,
            claims::warning(observed, active, &data.holders, now),
        ),
        (Reason::OnlyCopy, only),
        (Reason::DataNotCopied, not_copied(observed)),
        (Reason::NoVolumes, no_volumes(observed)),
    ];
    all.into_iter()
        .filter_map(|(reason, message)| Some((reason, message?)))
}

/// Of a cluster that was made before volumes were the default.
fn no_volumes(observed: &Observed) -> Option<String> {
    let (mut pods, name, namespace) = (
        observed.pods.values(),
        &observed.name,
        &observed.rollout.namespace,
    );
    let lacks_all = pods.len() > 0 && pods.all(|pod| pod.own_claim.is_none());
    (observed.data.has_default_storage && lacks_all).then(|| format!(
        "voicemail, AstDB and recordings are on no volume, and are lost when all pods end. This gives each node one, and keeps data and calls: \
         kubectl patch pbx {name} --namespace {namespace} {BY_HAND} --type merge --patch '{{\"spec\":{{\"asterisk\":{{\"storage\":{{\"size\":\"10Gi\"}}}}}}}}'. \
         To go without, set spec.asterisk.storage.ephemeral to true"
    ))
}

/// The active is no holder, and no holder runs from which it could get the data.
fn away(observed: &Observed, active: Option<&str>, holders: &[DataHolder]) -> Option<String> {
    let active = active.filter(|name| observed.connected(name).is_some())?;
    let is_here = |one: &DataHolder| one.name == active || observed.connected(&one.name).is_some();
    if holders.is_empty() || holders.iter().any(is_here) {
        return None;
    }
    let place = |one: &DataHolder| {
        if one.on_volume {
            format!("claim {}", claim_of(&one.name))
        } else {
            format!("pod {}", one.name)
        }
    };
    let places: Vec<String> = holders.iter().map(place).collect();
    let places = places.join(" or ");
    Some(format!(
        "{active} serves without the cluster's data, or with an old copy. The only current copy is on {places}, whose node does not run: do not delete that. \
         Bring the node back, and its data is merged. If it is lost for good, so is the data: restore a backup"
    ))
}

/// What a rollout does not carry over, however long it waits.
fn not_copied(observed: &Observed) -> Option<String> {
    let ending = || {
        observed
            .old_pods()
            .filter(|pod| !observed.data.outlives(pod))
    };
    ending().next()?;
    for report in ending().filter_map(|pod| observed.connected(&pod.name)) {
        let mut problems = report.data_problems.iter();
        if let Some(own) =
            problems.find(|one| matches!(one.reason, Reason::DataSkipped | Reason::DataKeptAside))
        {
            let (kind, node, reason) = (&own.name, &report.node, &own.reason);
            return Some(format!(
                "the rollout does not carry over what {node} reports as {reason} of its {kind}"
            ));
        }
    }
    observed.all_connected().find_map(|(_, report)| {
        let kinds = names_at(&report.copies, CopyLevel::NotCopied)?;
        let first = report.copies.iter().find(|copy| copy.level == CopyLevel::NotCopied)?;
        let why = first.message.as_deref().unwrap_or_default();
        Some(format!(
            "the rollout does not copy {kinds} to the new pods, so only what is on a volume is kept: {why}"
        ))
    })
}

/// The moments at which `status.data` may change though nothing happens.
pub fn deadlines(status: &PbxClusterStatus) -> impl Iterator<Item = Timestamp> {
    let data = status.data.as_ref();
    let dead = status.nodes.iter().filter(|node| node.is_absent());
    let waits = [
        (data.and_then(|data| data.lost_at.as_ref()), LOSS_SHOWN),
        (
            data.and_then(|data| data.only_copy_since.as_ref()),
            EVICTION_BLOCK,
        ),
        (status.active_since.as_ref(), LEVEL_DELAY),
    ];
    dead.map(|node| (node.since.as_ref(), LEVEL_DELAY))
        .chain(waits)
        .filter_map(|(since, wait)| Some(since?.0 + wait))
}

#[cfg(test)]
mod tests;
#[cfg(test)]
mod volume_tests;
