//! Faults of a PBX on the local Kubernetes, in mode Pod: phones send requests to the Service.

use std::time::Duration;

use anyhow::{Context, Result};
use pbx_crds::names;
use pbx_tests::cluster::pods::RunningPod;
use pbx_tests::cluster::{NodeId, NodeState};
use pbx_tests::faults::on_cluster::{FaultContext, Steps};
use pbx_tests::scenario::nodes::keep_operator_off;
use pbx_tests::test_cluster::{NAME, NAMESPACE};
use pbx_tests::troubles::freeze::freeze;
use rustix::process::Signal;
use serde_json::json;

use super::plan::{self, Fault, Goal, NO_FAILOVER, USUAL};

const BRIEF_FAULT: Duration = Duration::from_secs(3);
const LONG_FAULT: Duration = Duration::from_secs(12);
/// Time for every node to detect an outage of the API server.
const KNOWN: Duration = Duration::from_secs(8);
/// Time for the active to write the long hold into the witness Lease.
const ALONE: Duration = Duration::from_secs(20);
/// Time for the status to report that the operator cannot reach a node.
const UNREACHED: Duration = Duration::from_secs(18);
/// A kube-proxy that lost the API server takes up to a minute to reconnect (`client-go`), and follows no role change until then.
const PROXIES_BACK: Duration = Duration::from_mins(1);
/// No node may take a new Lease before the deleted one's longest hold has ended, so losing a node in that time interrupts the service.
const LONG_HOLD: Duration = Duration::from_secs(17);
/// A lone active's longest hold of the Lease, plus the time to detect its death.
const LONG_HOLD_MS: f64 = 17_000.0;

pub(super) const FAULTS: [Fault; 16] = [
    fault(
        "asterisk_killed",
        "`kill -9` of the active's Asterisk",
        steps(kill_asterisk, BRIEF_FAULT, no_op),
        USUAL,
    ),
    fault(
        "sidecar_killed",
        "`kill -9` of the active's sidecar",
        steps(kill_sidecar, BRIEF_FAULT, no_op),
        NO_FAILOVER,
    ),
    fault(
        "host_off",
        "the active's machine loses its power",
        machine(
            |scene| scene.test_cluster.cluster.crash(scene.active.node),
            start_machine,
        ),
        USUAL.must_be_reported(),
    ),
    fault(
        "cable_pulled",
        "the active's machine is cut from the network",
        machine(
            |scene| scene.test_cluster.cluster.cut(scene.active.node),
            |scene| scene.test_cluster.cluster.heal(scene.active.node),
        ),
        USUAL.must_be_reported(),
    ),
    fault(
        "host_frozen",
        "everything in the active's pod stands still for 3 s",
        steps(freeze_active, BRIEF_FAULT, no_op),
        USUAL,
    ),
    fault(
        "beats_cut",
        "heartbeats are dropped both ways (a NetworkPolicy), the API server is reachable",
        steps(cut_all_beats, LONG_FAULT, open_ports),
        NO_FAILOVER.must_be_reported(),
    ),
    fault(
        "beats_cut_one_way",
        "heartbeats to the standbys are dropped, the API server is reachable",
        steps(
            |scene| {
                scene
                    .standbys
                    .iter()
                    .try_for_each(RunningPod::cut_heartbeats)
            },
            LONG_FAULT,
            open_ports,
        ),
        NO_FAILOVER.must_be_reported(),
    ),
    fault(
        "beats_cut_then_off",
        "heartbeats are dropped both ways for 20 s, then the active's machine loses its power: the lone active's hold of the Lease, up to 15 s, ends first",
        machine(cut_beats_then_power, |scene| {
            start_machine(scene)?;
            open_ports(scene)
        }),
        Goal {
            most_ms: LONG_HOLD_MS,
            most_untrue_ms: LONG_HOLD_MS,
            ..USUAL.must_be_reported()
        },
    ),
    fault(
        "reports_cut",
        "the operator cannot reach the standbys' TCP 8081, then the active's Asterisk is killed",
        steps(
            |scene| {
                drop_reports(scene)?;
                kill_asterisk(scene)
            },
            UNREACHED,
            open_ports,
        ),
        USUAL.must_be_reported(),
    ),
    fault(
        "api_down",
        "the API server is away for 20 s; 8 s into it the active's Asterisk is killed, and started again in place",
        steps(
            |scene| {
                scene.test_cluster.cluster.stop_apiserver()?;
                std::thread::sleep(KNOWN);
                kill_asterisk(scene)
            },
            LONG_FAULT,
            |scene| {
                scene.test_cluster.cluster.start_apiserver()?;
                std::thread::sleep(PROXIES_BACK);
                Ok(())
            },
        ),
        Goal {
            most_moves: 0,
            ..USUAL
        },
    ),
    fault(
        "api_cut_from_active",
        "the active alone is cut from the API server, then its Asterisk is killed",
        steps(
            |scene| {
                scene.test_cluster.cluster.cut_api(scene.active.node)?;
                std::thread::sleep(KNOWN);
                kill_asterisk(scene)
            },
            LONG_FAULT,
            |scene| scene.test_cluster.cluster.heal_api(scene.active.node),
        ),
        USUAL,
    ),
    fault(
        "pod_deleted",
        "`kubectl delete pod` of the active",
        steps(|scene| delete_active(scene, &[]), LONG_FAULT, no_op),
        USUAL,
    ),
    fault(
        "pod_deleted_by_force",
        "`kubectl delete pod --force` of the active",
        steps(
            |scene| delete_active(scene, &["--force", "--grace-period=0"]),
            LONG_FAULT,
            no_op,
        ),
        USUAL,
    ),
    fault(
        "slice_wrong",
        "the EndpointSlice is changed by hand to name a standby",
        steps(point_to_standby, BRIEF_FAULT, no_op),
        Goal {
            most_moves: 0,
            ..USUAL
        },
    ),
    fault(
        "lease_deleted",
        "the witness Lease is deleted",
        steps(delete_lease, LONG_HOLD, no_op),
        NO_FAILOVER,
    ),
    fault(
        "standby_evicted",
        "a standby's machine is off until Kubernetes has deleted the pod, and comes back",
        steps(lose_standby, LONG_FAULT, |scene| {
            start(scene, standby(scene)?.node)
        }),
        NO_FAILOVER.must_be_reported(),
    ),
];

const fn fault(name: &'static str, what: &'static str, steps: Steps, goal: Goal) -> Fault {
    Fault {
        name,
        what,
        steps: plan::Steps::Cluster(steps),
        goal,
    }
}

const fn steps(
    inflict: fn(&FaultContext) -> Result<()>,
    lasts: Duration,
    heal: fn(&FaultContext) -> Result<()>,
) -> Steps {
    Steps {
        takes_machine: false,
        inject: inflict,
        lasts,
        heal,
    }
}

/// The steps of a fault that takes down the active's machine.
const fn machine(
    inflict: fn(&FaultContext) -> Result<()>,
    heal: fn(&FaultContext) -> Result<()>,
) -> Steps {
    Steps {
        takes_machine: true,
        ..steps(inflict, LONG_FAULT, heal)
    }
}

/// A no-op step, for faults that need no action at that point.
#[allow(clippy::unnecessary_wraps, reason = "as every other step of a fault")]
fn no_op(_: &FaultContext) -> Result<()> {
    Ok(())
}

/// A standby that is not on the client's machine.
fn standby<'a>(scene: &'a FaultContext<'a>) -> Result<&'a RunningPod> {
    let (client, _) = scene.test_cluster.client()?;
    let is_apart = |pod: &&RunningPod| scene.test_cluster.cluster.netns_of_node(pod.node) != client;
    let standby = scene.standbys.iter().find(is_apart);
    standby.context("there is no standby but on the client's machine")
}

fn kill_asterisk(scene: &FaultContext) -> Result<()> {
    let asterisk = scene.test_cluster.asterisk_of(&scene.active)?;
    asterisk.signal(Signal::KILL)
}

fn kill_sidecar(scene: &FaultContext) -> Result<()> {
    let sidecars = scene.active.processes_of("pbx-sidecar")?;
    sidecars.iter().try_for_each(|one| one.signal(Signal::KILL))
}

fn start_machine(scene: &FaultContext) -> Result<()> {
    start(scene, scene.active.node)
}

fn start(scene: &FaultContext, node: NodeId) -> Result<()> {
    let cluster = &scene.test_cluster.cluster;
    if cluster.node_state(node) == NodeState::Off {
        cluster.start(node)?;
    }
    let ready = format!("node/{node}");
    let wait = ["wait", "--timeout=90s", "--for=condition=Ready", &ready];
    cluster.kubectl(&wait).map(drop)
}

fn freeze_active(scene: &FaultContext) -> Result<()> {
    let frozen = freeze(&scene.active.processes())?;
    std::thread::sleep(BRIEF_FAULT);
    frozen.thaw()
}

fn all<'a>(scene: &'a FaultContext<'a>) -> impl Iterator<Item = &'a RunningPod> {
    scene.standbys.iter().chain([&scene.active])
}

fn cut_all_beats(scene: &FaultContext) -> Result<()> {
    all(scene).try_for_each(RunningPod::cut_heartbeats)
}

fn cut_beats_then_power(scene: &FaultContext) -> Result<()> {
    cut_all_beats(scene)?;
    std::thread::sleep(ALONE);
    scene.test_cluster.cluster.crash(scene.active.node)
}

fn drop_reports(scene: &FaultContext) -> Result<()> {
    scene.standbys.iter().try_for_each(RunningPod::cut_reports)
}

/// Unblocks the ports of the pods that still run.
fn open_ports(scene: &FaultContext) -> Result<()> {
    let living = scene.test_cluster.cluster.running_pods();
    let mut same = all(scene).filter(|pod| living.iter().any(|one| one.uid == pod.uid));
    same.try_for_each(RunningPod::heal_input)
}

fn delete_active(scene: &FaultContext, how: &[&str]) -> Result<()> {
    delete_pod(scene, &scene.active.name, how)
}

fn delete_pod(scene: &FaultContext, name: &str, how: &[&str]) -> Result<()> {
    let own = ["--namespace", NAMESPACE, "--wait=false"];
    let delete = [&["delete", "pod", name], &own[..], how].concat();
    scene.test_cluster.cluster.kubectl(&delete).map(drop)
}

fn point_to_standby(scene: &FaultContext) -> Result<()> {
    let standby = standby(scene)?;
    let nodes = scene.test_cluster.watcher.view().status.nodes;
    let node = nodes.into_iter().find(|node| node.name == standby.name);
    let address = node.and_then(|node| node.address);
    let address = address.context("the status has no address of the standby")?;
    let wrong = json!({ "endpoints": [{ "addresses": [address] }] });
    let slice = names::endpoint_slice(NAME);
    scene
        .test_cluster
        .patch("endpointslice", &slice, &wrong.to_string())
}

fn delete_lease(scene: &FaultContext) -> Result<()> {
    let witness = scene.test_cluster.watcher.view().status.witness;
    let lease = witness.context("the status names no Lease")?.lease;
    let delete = ["delete", "lease", &lease, "--namespace", NAMESPACE];
    scene.test_cluster.cluster.kubectl(&delete).map(drop)
}

fn lose_standby(scene: &FaultContext) -> Result<()> {
    let standby = standby(scene)?;
    // Otherwise the status would stop updating too.
    keep_operator_off(scene.test_cluster, standby.node)?;
    scene.test_cluster.cluster.crash(standby.node)?;
    delete_pod(scene, &standby.name, &[])
}
