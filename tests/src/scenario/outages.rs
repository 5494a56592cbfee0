//! Outages of what a failover must not need: the operator, and the API server, for all or for one node.

use std::net::SocketAddrV4;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pbx_crds::names;
use pbx_crds::quorum::LONGEST_HOLD_MS;
use pbx_crds::suspension::SuspensionOutcome;
use pbx_crds::switchover::SwitchoverState;
use serde_json::json;

use super::kills::signal_asterisk;
use super::role_change::{RoleChange, Steps, observe};
use crate::call::Call;
use crate::clock::Moment;
use crate::cluster::wait_until;
use crate::sidecar_log::notices_since;
use crate::site::seat;
use crate::test_cluster::{NAME, NAMESPACE, OPERATOR_NAMESPACE, SIP_PORT, TestCluster};
use crate::troubles::{self, Ongoing};
use crate::watcher::View;

const SLICE_TIMEOUT: Duration = Duration::from_secs(30);
const ALONE_TIMEOUT: Duration = Duration::from_mins(1);
const APPLIED_TIMEOUT: Duration = Duration::from_secs(15);
/// A watch with a dead connection is restarted within half a minute.
const HEARD_AGAIN: Duration = Duration::from_secs(30);
/// Answers and echoes, in the example's dialplan.
const CALLED: &str = "100";
/// Delay from the start of the outage to the kill, so that nothing relies on earlier API responses.
const BEFORE_KILL: Duration = Duration::from_secs(20);
/// Time for a sidecar to detect that it is silently cut off from the API: it probes every five seconds, with a one-second timeout.
const CUT_NOTICED: Duration = Duration::from_secs(8);
/// Time from a kill until a restart in place has certainly finished.
const AFTER_KILL: Duration = Duration::from_secs(4);

/// Stops the operator, kills the active's Asterisk, and restarts the operator once the traffic has moved. The status must then be
/// complete and the counts exact. The returned `status_ms` includes the operator's downtime.
pub fn operator_down(office: &TestCluster) -> Result<RoleChange> {
    office.wait_healthy()?;
    let steps = Steps {
        cause: &fail_over_without_operator,
        repair: &|_| Ok(()),
    };
    let found = scale_operator(office, 0).and_then(|()| observe(office, &steps));
    // Also after a failure: the cluster cannot recover fully without the operator.
    scale_operator(office, 2)?;
    found
}

fn fail_over_without_operator(office: &TestCluster) -> Result<Moment> {
    let old = office.watcher.view().traffic;
    let at = signal_asterisk(office)?;
    let has_moved = |view: &View| view.traffic.address.is_some() && view.traffic != old;
    office
        .watcher
        .wait_until("the traffic to move", SLICE_TIMEOUT, has_moved)?;
    scale_operator(office, 2)?;
    Ok(at)
}

fn scale_operator(office: &TestCluster, replicas: u8) -> Result<()> {
    let own = ["--namespace", OPERATOR_NAMESPACE];
    let replicas = format!("--replicas={replicas}");
    let scale = ["scale", "deployment", "--all", &replicas];
    office.cluster.kubectl(&[&scale[..], &own].concat())?;
    // After an API server outage each of Kubernetes' own controllers takes up to half a minute to resume watching, and creating a pod takes three
    // of them and a kubelet.
    let seen = ["rollout", "status", "deployment", "--timeout=180s"];
    office.cluster.kubectl(&[&seen[..], &own].concat())?;
    if replicas == "--replicas=0" {
        let gone = ["wait", "pods", "--all", "--for=delete", "--timeout=180s"];
        office.cluster.kubectl(&[&gone[..], &own].concat())?;
    }
    Ok(())
}

/// Stops the API server for `length` and kills the active's Asterisk during it: it is restarted in place, the role stays, and the
/// operator's container outlives it. Returns the longest time without an answer, in milliseconds.
pub fn api_down(office: &TestCluster, length: Duration) -> Result<f64> {
    let operator_ends = ends_of_operator(office)?;
    let before_kill = BEFORE_KILL.min(length / 2);
    let gap_ms = restarted_in_place(
        office,
        &Outage {
            trouble: "api-down-with-backoff",
            node: 0,
            before_kill,
            after_kill: length.saturating_sub(before_kill),
        },
    )?;
    ensure!(
        ends_of_operator(office)? == operator_ends,
        "the operator's container ended: kubelet holds the next starts back"
    );
    changes_are_applied(office)?;
    Ok(gap_ms)
}

/// Cuts the API server off from the standby's node and kills the active's Asterisk during it: it is restarted in place, since the
/// standby could not move the traffic. Returns the longest time without an answer, in milliseconds.
pub fn api_cut_from_standby(office: &TestCluster) -> Result<f64> {
    office.wait_healthy()?;
    let standby = office.standbys()?.remove(0);
    restarted_in_place(
        office,
        &Outage {
            trouble: "api-cut",
            node: seat(&standby)?,
            before_kill: CUT_NOTICED,
            after_kill: AFTER_KILL,
        },
    )
}

/// Cuts the API server off from the active's node, which alone moves nothing, and then kills its Asterisk: the standby takes over and
/// moves the traffic.
pub fn api_cut_from_active(office: &TestCluster) -> Result<RoleChange> {
    office.wait_healthy()?;
    let (troubles, active) = (Ongoing::at(office), seat(&office.active()?)?);
    let found = observe(
        office,
        &Steps {
            cause: &|office| {
                troubles.begin("api-cut", active)?;
                std::thread::sleep(CUT_NOTICED);
                signal_asterisk(office)
            },
            repair: &|_| troubles.heal(),
        },
    );
    // Clean up even after a failure.
    troubles.heal()?;
    found
}

/// Silently drops the sidecars' connections to the API server, and changes the objects that they watch: the EndpointSlice names
/// the standby again, as a write from before the last failover would, `paused` is set, and a switchover is requested. Returns how long the
/// slice was wrong, and how long the change of the resource was ignored.
pub fn watches_die_silently(office: &TestCluster) -> Result<(Duration, Duration)> {
    let before = office.wait_healthy()?;
    let active = office.active_pod()?;
    let standby = office.pod(&office.standbys()?[0])?;
    for pod in [&active, &standby] {
        office.cluster.cut_connections(pod)?;
    }
    let heeded = wait_applied(office, &before);
    // Clean up even after a failure.
    for pod in [&active, &standby] {
        office.cluster.heal_api(pod.node)?;
    }
    office.patch("pbxcluster", NAME, r#"{"spec":{"paused":false}}"#)?;
    let heeded = heeded?;
    let after = office.wait_healthy()?;
    ensure!(
        after.status.epoch == before.status.epoch,
        "the role moved: {:?}",
        after.status.failover_history.first()
    );
    Ok(heeded)
}

fn wait_applied(office: &TestCluster, before: &View) -> Result<(Duration, Duration)> {
    let asked = format!("any #{}", Moment::now().0);
    let request = json!({
        "metadata": { "annotations": { names::SWITCHOVER_ANNOTATION: asked } },
        "spec": { "paused": true },
    });
    let began = Instant::now();
    office.patch("pbxcluster", NAME, &request.to_string())?;
    office.patch("endpointslice", &names::endpoint_slice(NAME), &json!({
        "metadata": { "annotations": { names::EPOCH_ANNOTATION: (before.traffic.epoch - 1).to_string() } },
        "endpoints": [{ "addresses": [standby_address(before)?] }],
    }).to_string())?;
    let is_wrong = |view: &View| view.traffic.address != before.traffic.address;
    office
        .watcher
        .wait_until("the wrong slice", HEARD_AGAIN, is_wrong)?;
    let is_right = |view: &View| view.traffic == before.traffic;
    office
        .watcher
        .wait_until("the active to repair the slice", HEARD_AGAIN, is_right)?;
    let repaired_after = began.elapsed();
    let view = office
        .watcher
        .wait_until("a word on the annotation", HEARD_AGAIN, |view| {
            let reported = view.status.switchover.as_ref();
            reported.is_some_and(|reported| reported.requested_by == asked)
        })?;
    let reported = view.status.switchover.context("there is a switchover")?;
    ensure!(
        reported.state == SwitchoverState::Refused && reported.message.contains("paused"),
        "the switchover was asked for with a pause: {reported:?}"
    );
    Ok((repaired_after, began.elapsed()))
}

fn standby_address(view: &View) -> Result<String> {
    let mut nodes = view.status.nodes.iter();
    let standby = nodes.find(|node| Some(&node.name) != view.status.active.as_ref());
    let address = standby.and_then(|node| node.address.clone());
    address.context("the status has no address of the standby")
}

/// An API outage during which the active's Asterisk is killed.
struct Outage {
    trouble: &'static str,
    node: usize,
    before_kill: Duration,
    after_kill: Duration,
}

/// Checks that the active's Asterisk is restarted once in that outage, that the role stays, and that no other node answers. Returns
/// the longest time without an answer, in milliseconds.
fn restarted_in_place(office: &TestCluster, outage: &Outage) -> Result<f64> {
    let before = office.wait_healthy()?;
    let restarts = restarts_of_active(&before)?;
    let probe = office.probe(office.service()?)?;
    let mut heal = troubles::begin(outage.trouble, office, outage.node)?;
    let killed = kill_during(office, outage);
    // Clean up even after a failure.
    heal()?;
    let log = probe.finish()?;
    let killed_at = killed?;
    let counted =
        office
            .watcher
            .wait_until("the restart in the status", ALONE_TIMEOUT, |view| {
                restarts_of_active(view).is_ok_and(|now| now > restarts)
            })?;
    role_stayed(office, &before, &counted, killed_at)?;
    let now = restarts_of_active(&counted)?;
    ensure!(
        now == restarts + 1,
        "Asterisk was restarted once and {} restarts were counted",
        now - restarts
    );
    ensure!(
        log.answerers() == [office.serving_address()?],
        "others than the active answered: {:?}",
        log.answerers()
    );
    office.wait_healthy()?;
    Ok(log.worst_gap().ms)
}

fn kill_during(office: &TestCluster, outage: &Outage) -> Result<Moment> {
    std::thread::sleep(outage.before_kill);
    let killed_at = signal_asterisk(office)?;
    std::thread::sleep(outage.after_kill);
    Ok(killed_at)
}

/// Removes the standby's pod, waits until the active has the long hold of the witness, and stops the API server for `length`: the
/// active continues with the same Asterisk and the same call, after a suspension if that hold ends. Returns the longest time without an answer of the pod, in milliseconds.
pub fn api_blip_alone(office: &TestCluster, length: Duration) -> Result<f64> {
    let before = office.wait_healthy()?;
    cordon_all(office, true)?;
    let gap = blip(office, &before, length);
    // Clean up even after a failure.
    office.cluster.start_apiserver()?;
    cordon_all(office, false)?;
    office.wait_healthy()?;
    changes_are_applied(office)?;
    gap
}

fn blip(office: &TestCluster, before: &View, length: Duration) -> Result<f64> {
    let standby = office.standbys()?.remove(0);
    office
        .cluster
        .kubectl(&["delete", "pod", &standby, "--namespace", NAMESPACE])?;
    office
        .watcher
        .wait_until("a long hold of the witness", ALONE_TIMEOUT, |view| {
            let witness = view.witness.as_ref();
            witness.is_some_and(|witness| witness.hold_ms == LONGEST_HOLD_MS)
        })?;
    let pod = office.active_pod()?;
    let asterisk = office.asterisk_of(&pod)?;
    let target = SocketAddrV4::new(office.serving_address()?, SIP_PORT);
    let (namespace, client) = office.client()?;
    let call = Call::begin(&namespace, client, target, CALLED)?;
    let probe = office.probe(target)?;
    let stopped_at = Moment::now();
    let mut heal = troubles::begin("api-down-with-backoff", office, 0)?;
    std::thread::sleep(length);
    let restarted = heal();
    let log = probe.finish()?;
    restarted?;
    office
        .watcher
        .wait_until("an active", ALONE_TIMEOUT, |view| {
            view.status.active.is_some()
        })?;
    call.hang_up().context("the call did not live through it")?;
    let after = office.watcher.view();
    role_stayed(office, before, &after, stopped_at)?;
    if length > Duration::from_millis(LONGEST_HOLD_MS) {
        let known = before.status.suspensions.len();
        office
            .watcher
            .wait_until("the suspension in the status", ALONE_TIMEOUT, |view| {
                let all = &view.status.suspensions;
                all.len() > known && all[0].outcome == SuspensionOutcome::Resumed
            })?;
    }
    ensure!(
        office.asterisk_of(&pod)?.pid == asterisk.pid,
        "Asterisk was restarted during an outage of the API"
    );
    Ok(log.worst_gap().ms)
}

/// Checks that spec changes take effect: an operator that lost a watch still updates the status, but ignores them.
fn changes_are_applied(office: &TestCluster) -> Result<()> {
    let annotate = |mark: &str| {
        let annotations = format!(r#"{{"pbxha.dev/test":{mark}}}"#);
        let patch =
            format!(r#"{{"spec":{{"network":{{"service":{{"annotations":{annotations}}}}}}}}}"#);
        office.patch("pbxcluster", NAME, &patch)
    };
    let of = ["get", "service", NAME, "--namespace", NAMESPACE];
    let shown = || {
        office
            .cluster
            .kubectl(&[&of[..], &["--output=jsonpath={.metadata.annotations}"]].concat())
    };
    annotate(r#""heeded""#)?;
    let heeded = wait_until("a changed spec to be heeded", APPLIED_TIMEOUT, || {
        Ok(shown()?.contains("heeded"))
    });
    annotate("null")?;
    heeded?;
    office.wait_healthy().map(drop)
}

/// The restart count of the operator's container, by pod.
fn ends_of_operator(office: &TestCluster) -> Result<String> {
    let of = ["get", "pods", "--namespace", OPERATOR_NAMESPACE];
    let counts = "jsonpath={range .items[*]}{.metadata.name} {.status.containerStatuses[*].restartCount} {.metadata.deletionTimestamp};{end}";
    let pods = office
        .cluster
        .kubectl(&[&of[..], &["--output", counts]].concat())?;
    // One that an earlier test has had evicted may still be terminating.
    Ok(pods.split(';').filter(|it| it.ends_with(' ')).collect())
}

/// A pending pod is scheduled on the first machine that is uncordoned, so the active's machine comes last.
fn cordon_all(office: &TestCluster, is_cordoned: bool) -> Result<()> {
    let verb = if is_cordoned { "cordon" } else { "uncordon" };
    let of = ["get", "pod", &office.active()?, "--namespace", NAMESPACE];
    let machine = office
        .cluster
        .kubectl(&[&of[..], &["--output", "jsonpath={.spec.nodeName}"]].concat())?;
    let nodes = office.cluster.nodes().iter().map(ToString::to_string);
    let (last, first): (Vec<String>, Vec<String>) = nodes.partition(|node| *node == machine);
    for node in first.iter().chain(&last) {
        office.cluster.kubectl(&[verb, node])?;
    }
    Ok(())
}

fn role_stayed(office: &TestCluster, before: &View, after: &View, since: Moment) -> Result<()> {
    let notices = notices_since(&office.cluster, NAMESPACE, NAME, since)?;
    let change = notices
        .iter()
        .find(|notice| matches!(notice.kind.as_str(), "Promoted" | "Demoted"));
    ensure!(
        change.is_none(),
        "the role moved while the API was down: {change:?}"
    );
    ensure!(
        before.status.active == after.status.active
            && before.status.counts.failovers == after.status.counts.failovers,
        "the status tells of a move that was none: active {:?}, then {:?}",
        before.status.active,
        after.status.active
    );
    Ok(())
}

fn restarts_of_active(view: &View) -> Result<u64> {
    let active = view.status.active.as_ref().context("no node is active")?;
    let mut nodes = view.status.nodes.iter();
    let node = nodes
        .find(|node| node.name == *active)
        .context("the active is not among the nodes")?;
    Ok(node.counts.asterisk_restarts)
}
