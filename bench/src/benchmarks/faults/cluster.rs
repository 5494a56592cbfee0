//! Faults of a PBX on the local Kubernetes, in mode Pod: phones send requests to the Service.

use std::time::Duration;

use super::measure::on_cluster::{FaultContext, Steps};
use anyhow::{Context, Result, ensure};
use pbx_crds::names;
use pbx_tests::scenario::nodes::{keep_operator_off, wait_ready};
use pbx_tests::site::Site as _;
use pbx_tests::test_cluster::NAME;
use pbx_tests::troubles::{self, freeze::freeze};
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
        Steps::new(kill_asterisk, BRIEF_FAULT),
        USUAL,
    ),
    fault(
        "sidecar_killed",
        "`kill -9` of the active's sidecar",
        Steps::new(|scene| scene.on_active("kill-sidecar"), BRIEF_FAULT),
        NO_FAILOVER,
    ),
    fault(
        "host_off",
        "the active's machine loses its power",
        machine(|scene| power_off(scene, scene.active)),
        USUAL.must_be_reported(),
    ),
    fault(
        "cable_pulled",
        "the active's machine is cut from the network",
        machine(|scene| scene.on_active("link-down")),
        USUAL.must_be_reported(),
    ),
    fault(
        "host_frozen",
        "everything in the active's pod stands still for 3 s",
        Steps::new(freeze_active, BRIEF_FAULT),
        USUAL,
    ),
    fault(
        "beats_cut",
        "heartbeats are dropped both ways (a NetworkPolicy), the API server is reachable",
        Steps::new(cut_all_beats, LONG_FAULT),
        NO_FAILOVER.must_be_reported(),
    ),
    fault(
        "beats_cut_one_way",
        "heartbeats to the standbys are dropped, the API server is reachable",
        Steps::new(|scene| scene.on_standbys("block-peer-port"), LONG_FAULT),
        NO_FAILOVER.must_be_reported(),
    ),
    fault(
        "beats_cut_then_off",
        "heartbeats are dropped both ways for 20 s, then the active's machine loses its power: the lone active's hold of the Lease, up to 15 s, ends first",
        machine(cut_beats_then_power),
        Goal {
            most_ms: LONG_HOLD_MS,
            most_untrue_ms: LONG_HOLD_MS,
            ..USUAL.must_be_reported()
        },
    ),
    fault(
        "reports_cut",
        "the operator cannot reach the standbys' TCP 8081, then the active's Asterisk is killed",
        Steps::new(
            |scene| {
                scene.on_standbys("block-reports")?;
                kill_asterisk(scene)
            },
            UNREACHED,
        ),
        USUAL.must_be_reported(),
    ),
    fault(
        "api_down",
        "the API server is away for 20 s; 8 s into it the active's Asterisk is killed, and started again in place",
        Steps::new(kill_without_api, LONG_FAULT),
        Goal {
            most_moves: 0,
            ..USUAL
        },
    ),
    fault(
        "api_cut_from_active",
        "the active alone is cut from the API server, then its Asterisk is killed",
        Steps::new(|scene| kill_during(scene, "api-cut"), LONG_FAULT),
        USUAL,
    ),
    fault(
        "pod_deleted",
        "`kubectl delete pod` of the active",
        Steps::new(|scene| scene.on_active("delete-pod"), LONG_FAULT),
        USUAL,
    ),
    fault(
        "pod_deleted_by_force",
        "`kubectl delete pod --force` of the active",
        Steps::new(|scene| scene.on_active("force-delete-pod"), LONG_FAULT),
        USUAL,
    ),
    fault(
        "slice_wrong",
        "the EndpointSlice is changed by hand to name a standby",
        Steps::new(point_to_standby, BRIEF_FAULT),
        Goal {
            most_moves: 0,
            ..USUAL
        },
    ),
    fault(
        "lease_deleted",
        "the witness Lease is deleted",
        Steps::new(delete_lease, LONG_HOLD),
        NO_FAILOVER,
    ),
    fault(
        "standby_evicted",
        "a standby's machine is off until Kubernetes has deleted the pod, and comes back",
        Steps::new(lose_standby, LONG_FAULT),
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

/// The steps of a fault that takes down the active's machine. The operator's only pod is moved off it first.
const fn machine(inject: fn(&FaultContext) -> Result<()>) -> Steps {
    Steps {
        prepare: Some(|office| keep_operator_off(office, office.active_pod()?.node)),
        ..Steps::new(inject, LONG_FAULT)
    }
}

/// A standby that is not on the client's machine.
fn standby(scene: &FaultContext) -> Result<usize> {
    let (client, _) = scene.site.client()?;
    let is_apart = |node: &usize| {
        scene
            .site
            .machine(*node)
            .is_ok_and(|host| host.path() != client)
    };
    let standby = scene.standbys.iter().copied().find(is_apart);
    standby.context("there is no standby but on the client's machine")
}

/// Fails unless the pod runs exactly one Asterisk.
fn kill_asterisk(scene: &FaultContext) -> Result<()> {
    scene.site.asterisk_of(&scene.site.pod_at(scene.active)?)?;
    scene.on_active("kill-asterisk")
}

fn power_off(scene: &FaultContext, node: usize) -> Result<()> {
    let (office, machine) = (scene.site, scene.site.pod_at(node)?.node);
    scene.troubles.begin("power-off", node)?;
    scene.troubles.on_heal(move || wait_ready(office, machine));
    Ok(())
}

fn freeze_active(scene: &FaultContext) -> Result<()> {
    let frozen = freeze(&scene.site.processes(scene.active)?)?;
    std::thread::sleep(BRIEF_FAULT);
    frozen.thaw()
}

fn cut_all_beats(scene: &FaultContext) -> Result<()> {
    scene.on_standbys("block-peer-port")?;
    scene.on_active("block-peer-port")
}

/// The ports open only once the machine is back. The rules of its own pods go with its power.
fn cut_beats_then_power(scene: &FaultContext) -> Result<()> {
    let mut heals = Vec::new();
    for &node in scene.standbys.iter().chain([&scene.active]) {
        heals.push((node, troubles::begin("block-peer-port", scene.site, node)?));
    }
    std::thread::sleep(ALONE);
    let done = power_off(scene, scene.active);
    for (node, heal) in heals {
        if scene.site.pod_at(node).is_ok() {
            scene.troubles.on_heal(heal);
        }
    }
    done
}

fn kill_during(scene: &FaultContext, outage: &str) -> Result<()> {
    scene.on_active(outage)?;
    std::thread::sleep(KNOWN);
    kill_asterisk(scene)
}

fn kill_without_api(scene: &FaultContext) -> Result<()> {
    let done = kill_during(scene, "api-down-with-backoff");
    scene.troubles.on_heal(|| {
        std::thread::sleep(PROXIES_BACK);
        Ok(())
    });
    done
}

fn point_to_standby(scene: &FaultContext) -> Result<()> {
    let standby = scene.site.name(standby(scene)?);
    let nodes = scene.site.watcher.view().status.nodes;
    let node = nodes.into_iter().find(|node| node.name == standby);
    let address = node.and_then(|node| node.address);
    let address = address.context("the status has no address of the standby")?;
    let wrong = json!({ "endpoints": [{ "addresses": [address] }] });
    let slice = names::endpoint_slice(NAME);
    scene
        .site
        .patch("endpointslice", &slice, &wrong.to_string())
}

fn delete_lease(scene: &FaultContext) -> Result<()> {
    let witness = scene.site.watcher.view().status.witness;
    let lease = witness.context("the status names no Lease")?.lease;
    ensure!(lease == names::lease(NAME), "the status names {lease}");
    scene.on_active("delete-lease")
}

fn lose_standby(scene: &FaultContext) -> Result<()> {
    let standby = standby(scene)?;
    // Otherwise the status would stop updating too.
    keep_operator_off(scene.site, scene.site.pod_at(standby)?.node)?;
    power_off(scene, standby)?;
    scene.troubles.begin("delete-pod", standby)
}
