//! Injects a fault into the PBX on the local Kubernetes while a client probes its Service. The status is the `PbxCluster`'s, as a
//! watching client sees it.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::Result;
use pbx_crds::PbxClusterStatus;

use super::status_accuracy::longest_mismatch_ms;
use super::{FaultOutcome, note};
use pbx_tests::clock::Moment;
use pbx_tests::probe::ProbeLog;
use pbx_tests::scenario::resize::resize;
use pbx_tests::site::seat;
use pbx_tests::test_cluster::{TestCluster, is_healthy, is_healthy_and_current};
use pbx_tests::watcher::{Change, ObservedChange, View};

/// Number of answers from the traffic's target node that end a run, on both a new and a reused client port.
const ANSWERS_AFTER: usize = 250;
const ANSWERED_WITHIN: Duration = Duration::from_secs(30);
/// Time for a machine to boot and start its pods.
const COMPLETE_WITHIN: Duration = Duration::from_mins(2);
/// The conditions that report problems.
const REPORTING_CONDITIONS: [&str; 2] = ["Available", "Redundant"];
/// kube-proxy syncs once a second, so it has applied the last recovery within this time.
const KUBE_PROXY_IDLE: Duration = Duration::from_millis(1500);

/// The PBX and the roles of its nodes.
pub type FaultContext<'a> = super::FaultContext<'a, TestCluster>;
/// A fault of pods. It is prepared once the PBX has its size.
pub type Steps = super::Steps<TestCluster, fn(&TestCluster) -> Result<()>>;

/// Injects a fault into a healthy cluster of `nodes` nodes, and waits for full recovery.
pub fn run_fault(office: &TestCluster, nodes: usize, steps: &Steps) -> Result<FaultOutcome> {
    if office.wait_healthy()?.status.nodes.len() != nodes {
        resize(office, nodes)?;
    }
    if let Some(prepare) = steps.prepare {
        prepare(office)?;
    }
    let before = wait_complete(office)?;
    let standbys = office.standbys()?;
    let standbys = standbys
        .iter()
        .map(|name| seat(name))
        .collect::<Result<_>>()?;
    let active = seat(&office.active()?)?;
    let probe = office.probe(office.service()?)?;
    std::thread::sleep(KUBE_PROXY_IDLE);
    let begun_at = Moment::now();
    let done = steps.run(office, active, standbys, || {
        let status = office.watcher.view().status;
        is_troubled(&status) || has_remark(&status)
    });
    let done = done.and_then(|is_reported| {
        wait_complete(office)?;
        let serving = office.serving_address()?;
        probe.wait_answered_by(serving, ANSWERS_AFTER, ANSWERED_WITHIN)?;
        Ok(is_reported)
    });
    // Stop probing even after a failure.
    let log = probe.finish()?;
    let is_reported = done?;
    let seen = office.watcher.seen_since(begun_at);
    Ok(judge(&before, &seen, &log, begun_at, is_reported))
}

/// Waits until no node is missing: two of three nodes already count as redundant.
fn wait_complete(office: &TestCluster) -> Result<View> {
    let is_complete = |view: &View| is_healthy_and_current(view) && !is_troubled(&view.status);
    let what = "every node to be ready";
    let watcher = &office.watcher;
    watcher.wait_until(what, COMPLETE_WITHIN, is_complete)
}

/// Whether the status reports a problem.
fn is_troubled(status: &PbxClusterStatus) -> bool {
    let ready = status
        .ready
        .as_deref()
        .and_then(|ready| ready.split_once('/'));
    !is_healthy(status) || ready.is_none_or(|(now, wanted)| now != wanted)
}

/// Whether the status reports a blocked network path although a standby could take over.
fn has_remark(status: &PbxClusterStatus) -> bool {
    let mut conditions = status.conditions.iter();
    let redundant = conditions.find(|one| one.type_ == "Redundant");
    redundant.is_some_and(|one| one.reason != "StandbyReady")
}

fn judge(
    before: &View,
    seen: &[ObservedChange],
    log: &ProbeLog,
    begun_at: Moment,
    is_reported: bool,
) -> FaultOutcome {
    let statuses: Vec<(Moment, &PbxClusterStatus)> = seen
        .iter()
        .filter_map(|seen| match &seen.change {
            Change::Status(status) => Some((seen.at, &**status)),
            _ => None,
        })
        .collect();
    let claims: Vec<_> = [(begun_at, &before.status)]
        .into_iter()
        .chain(statuses.iter().copied())
        .map(|(at, status)| (at, serving_in(status)))
        .collect();
    let answers: Vec<_> = log.answers.iter().map(|one| (one.at, one.by)).collect();
    let of_fault = answers.partition_point(|(at, _)| *at < begun_at);
    let (moves, reasons) = moves_and_causes(before, statuses.iter().map(|(_, status)| *status));
    #[allow(clippy::cast_precision_loss, reason = "some thousand answers")]
    let dual = log.interleaved_answers() as f64;
    FaultOutcome {
        gap_ms: log.worst_gap().ms,
        dual,
        moves,
        stale_status_ms: longest_mismatch_ms(&claims, &answers[of_fault..], log.ended_at),
        reasons,
        is_reported,
        is_stalled: log.is_stalled(),
    }
}

/// The address of the node that serves, as the status says.
fn serving_in(status: &PbxClusterStatus) -> Option<Ipv4Addr> {
    let active = status.active.as_ref()?;
    let node = status.nodes.iter().find(|node| node.name == *active)?;
    node.address.as_ref()?.parse().ok()
}

/// The role changes since the fault began, and the reported problems and causes.
fn moves_and_causes<'a>(
    before: &View,
    statuses: impl Iterator<Item = &'a PbxClusterStatus>,
) -> (usize, Vec<String>) {
    let known = before.status.epoch.unwrap_or_default();
    let (mut moves, mut reasons) = (Vec::new(), Vec::new());
    for status in statuses {
        for record in status.failover_history.iter().rev() {
            let is_move = record.from.as_ref() != Some(&record.to);
            if record.epoch > known && is_move && !moves.contains(&record.epoch) {
                moves.push(record.epoch);
                note(&mut reasons, &format!("{:?}", record.cause));
            }
        }
        let conditions = status.conditions.iter();
        let wrong = conditions.filter(|one| {
            REPORTING_CONDITIONS.contains(&one.type_.as_str()) && one.status != "True"
        });
        for condition in wrong {
            note(&mut reasons, &condition.reason);
        }
    }
    (moves.len(), reasons)
}
