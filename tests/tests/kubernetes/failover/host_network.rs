//! Mode Host on Kubernetes: the pods use their nodes' network, and a floating address moves with the role. `hosts/failover/vip.rs`
//! tests the shared address and fence code under all other faults, on bare hosts. Changes to a running resource must take effect
//! as in mode Pod.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, TcpListener};
use std::sync::mpsc;
use std::time::Duration;

use jiff::Timestamp;
use pbx_crds::status::NodeState;
use pbx_crds::{Cause, PbxClusterStatus, names};
use pbx_tests::clock::Moment;
use pbx_tests::cluster::{Cluster, NodeId, wait_until};
use pbx_tests::http;
use pbx_tests::netns::run_in;
use pbx_tests::probe::{VipProbe, VipProbeSettings};
use pbx_tests::test_cluster::{self, SIP_PORT, repository};
use pbx_tests::watcher::Watcher;
use rustix::process::Signal;
use serde_json::json;

use crate::support::test_cluster;

const NAMESPACE: &str = "pbx-host";
const NAME: &str = "desk";
const VIP: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 200);
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
/// Bare hosts take milliseconds; this limit allows for a busy machine.
const MAX_GAP_MS: f64 = 500.0;
/// 30 February: this drill schedule is reported as a problem, which proves that it was read.
const IMPOSSIBLE_SCHEDULE: &str = "0 3 30 2 *";

fn apply(cluster: &Cluster) {
    let example = repository().join("examples/floating-address.yaml");
    let text = fs::read_to_string(example).unwrap();
    let manifest = text.replace("192.0.2.50", &VIP.to_string());
    assert_ne!(manifest, text);
    cluster
        .apply_text(&["--namespace", NAMESPACE], &manifest)
        .unwrap();
}

fn node_of(cluster: &Cluster, pod: &str) -> NodeId {
    cluster.running_pod(NAMESPACE, pod).unwrap().node
}

/// Starts a probe on the node without a PBX pod. Answering nodes are identified by MAC address.
fn start_vip_probe(cluster: &Cluster, pods: &[NodeId]) -> VipProbe {
    let client = cluster.nodes().iter().find(|node| !pods.contains(node));
    let client = cluster.netns_of_node(*client.expect("three nodes, two pods"));
    VipProbe::start(VipProbeSettings {
        target: SocketAddrV4::new(VIP, SIP_PORT),
        observer: client.clone(),
        client,
        nodes: pods
            .iter()
            .map(|node| cluster.netns_of_node(*node))
            .collect(),
        hardware: pods.iter().map(|node| cluster.mac_of(*node)).collect(),
        interval: pbx_tests::probe::INTERVAL,
        limit: WAIT_TIMEOUT,
    })
    .unwrap()
}

/// The PBX under test, accessed as an administrator would.
struct PbxFixture<'a> {
    cluster: &'a Cluster,
    watcher: Watcher,
}

impl PbxFixture<'_> {
    fn patch(&self, spec: &serde_json::Value) {
        let patch = json!({ "spec": spec }).to_string();
        self.kubectl(&[
            "patch",
            "pbxcluster",
            NAME,
            "--type=merge",
            "--patch",
            &patch,
        ]);
    }

    fn annotate(&self, request: &str) {
        let annotation = format!("{}={request}", names::SWITCHOVER_ANNOTATION);
        self.kubectl(&["annotate", "pbxcluster", NAME, "--overwrite", &annotation]);
    }

    fn log_of(&self, pod: &str) -> String {
        self.kubectl(&["logs", pod, "--container=sidecar"])
    }

    fn kubectl(&self, arguments: &[&str]) -> String {
        let all = [&["--namespace", NAMESPACE], arguments].concat();
        self.cluster.kubectl(&all).unwrap()
    }

    /// The status report of the first pod's sidecar.
    fn report(&self) -> anyhow::Result<String> {
        let node = node_of(self.cluster, "desk-0");
        let token = http::token_of(self.cluster, NAMESPACE, "desk")?;
        http::get_with_token(
            &self.cluster.netns_of_node(node),
            http::LOCAL,
            "/status",
            &token,
        )
    }

    fn wait(&self, what: &str, predicate: impl Fn(&PbxClusterStatus) -> bool) -> PbxClusterStatus {
        let found = self
            .watcher
            .wait_until(what, WAIT_TIMEOUT, |view| predicate(&view.status));
        found.unwrap().status
    }
}

/// Starts a one-shot webhook server on a node. The request is delivered over the returned channel.
fn start_webhook_server(cluster: &Cluster) -> (mpsc::Receiver<String>, SocketAddr) {
    let node = cluster.nodes()[0];
    let own = SocketAddrV4::new(cluster.address_of(node), 0);
    let listener = run_in(&cluster.netns_of_node(node), || TcpListener::bind(own));
    let listener = listener.unwrap().unwrap();
    let address = listener.local_addr().unwrap();
    let (sender, received) = mpsc::channel();
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut request = Vec::new();
        // The event is one JSON object, the end of the request.
        while !request.ends_with(b"}") {
            let mut bytes = [0; 1024];
            let count = stream.read(&mut bytes).unwrap();
            assert_ne!(count, 0, "{request:?}");
            request.extend(&bytes[..count]);
        }
        stream
            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
            .unwrap();
        sender.send(String::from_utf8(request).unwrap()).unwrap();
    });
    (received, address)
}

/// The active, and how often its Asterisk was started again in place.
fn restarts(status: &PbxClusterStatus) -> (String, u64) {
    let active = status.active.clone().unwrap();
    let mut nodes = status.nodes.iter();
    let node = nodes.find(|node| node.name == active).unwrap();
    (active, node.counts.asterisk_restarts)
}

#[test]
fn vip_fails_over_and_spec_changes_apply_in_host_mode() {
    let cluster = &test_cluster().cluster;
    // Remove leftovers of a failed run, which may use outdated images.
    test_cluster::remove_namespace(cluster, NAMESPACE).unwrap();
    test_cluster::create_namespace(cluster, NAMESPACE).unwrap();
    let privileged = "pod-security.kubernetes.io/enforce=privileged";
    cluster
        .kubectl(&["label", "namespace", NAMESPACE, "--overwrite", privileged])
        .unwrap();
    let watcher = Watcher::start(cluster, NAMESPACE, NAME).unwrap();
    apply(cluster);
    let is_healthy = |view: &pbx_tests::watcher::View| test_cluster::is_healthy(&view.status);
    let view = watcher
        .wait_until("a healthy cluster", WAIT_TIMEOUT, is_healthy)
        .unwrap();
    let first = view.status.active.unwrap();
    assert!(
        cluster
            .kubectl(&["get", "service", NAME, "-n", NAMESPACE])
            .is_err()
    );

    let pods = ["desk-0", "desk-1"].map(|pod| node_of(cluster, pod));
    let probe = start_vip_probe(cluster, &pods);
    wait_until("answers", WAIT_TIMEOUT, || Ok(probe.answered() > 100)).unwrap();
    let pod = cluster.running_pod(NAMESPACE, &first).unwrap();
    let asterisk = pod.processes_of("asterisk").unwrap().remove(0);
    let killed_at = Moment::now();
    asterisk.signal(Signal::KILL).unwrap();
    let has_moved = |view: &pbx_tests::watcher::View| {
        view.status
            .active
            .as_ref()
            .is_some_and(|active| *active != first)
    };
    let view = watcher
        .wait_until("another active", WAIT_TIMEOUT, has_moved)
        .unwrap();
    assert_eq!(view.status.last_cause, Some(Cause::AsteriskExited));
    assert_eq!(view.status.counts.failovers, 1);
    watcher
        .wait_until("a healthy cluster", WAIT_TIMEOUT, is_healthy)
        .unwrap();
    let log = probe.finish().unwrap();
    let gap_ms = log.longest_gap_ms(killed_at);
    println!(
        "kill to answer: {gap_ms:.1} ms, by two: {}",
        log.interleaved_answers()
    );
    assert_eq!(log.interleaved_answers(), 0);
    let successor = usize::from(first == "desk-0");
    assert_eq!(log.answerers_since(killed_at).last(), Some(&successor));
    assert!(gap_ms < MAX_GAP_MS, "{gap_ms} ms");
    let states = watcher
        .view()
        .status
        .nodes
        .into_iter()
        .map(|node| node.state);
    let states: Vec<NodeState> = states.collect();
    assert!(states.contains(&NodeState::Active) && states.contains(&NodeState::Standby));
    let pbx = PbxFixture { cluster, watcher };
    check_spec_changes_apply(&pbx);
    check_service_is_kept(&pbx);
    test_cluster::remove_namespace(cluster, NAMESPACE).unwrap();
}

/// Checks the operator's part of `keepService`, on a cluster whose pods find no machine. `networks::metallb` has the rest.
fn check_service_is_kept(pbx: &PbxFixture) {
    const KEPT: &str = "
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: kept}
spec:
  asterisk: {config: {configMap: desk-asterisk}, nodeSelector: {machine: none}}
  network: {mode: Host, keepService: true, service: {type: LoadBalancer}, vip: [{address: 203.0.113.50/32, routed: true}]}
";
    let field = |object: &str, path: &str| {
        let output = format!("--output=jsonpath={{{path}}}");
        pbx.kubectl(&["get", object, "--ignore-not-found", &output])
    };
    let reason = || {
        let path = ".status.conditions[?(@.type=='Progressing')].reason";
        field("pbxcluster/kept", path)
    };
    let wait = |what: &str, is_so: &dyn Fn() -> bool| {
        wait_until(what, WAIT_TIMEOUT, || Ok(is_so())).unwrap();
    };
    let may_write_slice = || field("role/kept-sidecar", ".rules").contains("endpointslices");
    pbx.cluster
        .apply_text(&["--namespace", NAMESPACE], KEPT)
        .unwrap();
    wait("the problem", &|| reason() == "LoadBalancerPending");
    assert_eq!(field("service/kept", ".spec.ports[*].port"), "9");
    assert_eq!(
        field("service/kept", ".spec.loadBalancerIP"),
        "203.0.113.50"
    );
    assert!(may_write_slice());

    let assigned = r#"--patch={"status":{"loadBalancer":{"ingress":[{"ip":"203.0.113.50"}]}}}"#;
    pbx.kubectl(&["patch", "service/kept", "--subresource=status", assigned]);
    wait("the problem's end", &|| reason() != "LoadBalancerPending");

    let off = r#"--patch={"spec":{"network":{"keepService":false}}}"#;
    pbx.kubectl(&["patch", "pbxcluster/kept", "--type=merge", off]);
    wait("the right to be withdrawn", &|| !may_write_slice());
    let left = pbx.kubectl(&["get", "services,endpointslices", "--output=name"]);
    assert!(left.lines().all(|it| it.contains("-clients")), "{left}");
    assert_eq!(field("service/kept-clients", ".spec.ports[*].port"), "8081");
}

/// Checks that changes to a running cluster's resource have the same effect as in mode Pod.
fn check_spec_changes_apply(pbx: &PbxFixture) {
    let (received, address) = start_webhook_server(pbx.cluster);
    pbx.patch(&json!({
        "drills": { "schedule": IMPOSSIBLE_SCHEDULE },
        "health": { "warning": 1, "sensors": [{ "name": "ours", "kind": "Command", "command": ["/no/such/program"], "failures": 1 }] },
        "hooks": [{ "name": "ours", "events": ["Promote"], "url": format!("http://{address}/") }],
    }));
    pbx.wait("health: the sensor in the status", |status| {
        let levels = status.nodes.iter().filter_map(|node| node.health.as_ref());
        levels
            .filter(|health| health.sensors.contains(&"ours".to_owned()))
            .count()
            == 2
    });
    wait_until("drills: the schedule's problem", WAIT_TIMEOUT, || {
        Ok(pbx.report()?.contains("ScheduleInvalid"))
    })
    .unwrap();

    let before = pbx.watcher.view().status;
    pbx.annotate("any #1");
    pbx.wait("the annotation: another active", |status| {
        status.active.is_some() && status.active != before.active
    });
    let after = pbx.wait("a healthy cluster", test_cluster::is_healthy);
    assert_eq!(after.last_cause, Some(Cause::Switchover));
    let posted = received.recv_timeout(WAIT_TIMEOUT).unwrap();
    assert!(posted.contains("Promote"), "hooks: {posted}");

    // The status shows the newest switchover that any node reports, and its timestamps have one-second resolution.
    let moved_at = after.switchover.unwrap().since.0;
    wait_until("the next second", WAIT_TIMEOUT, || {
        Ok(Timestamp::now().as_second() > moved_at.as_second())
    })
    .unwrap();

    pbx.patch(&json!({ "paused": true }));
    pbx.annotate("any #2");
    let status = pbx.wait("paused: a refused switchover", |status| {
        let received = status.switchover.as_ref();
        received.is_some_and(|received| received.requested_by == "any #2")
    });
    let received = status.switchover.as_ref().unwrap();
    assert!(received.message.contains("paused"), "{received:?}");

    pbx.patch(&json!({ "paused": false, "failover": { "mode": "Manual" } }));
    wait_until("the mode to be applied", WAIT_TIMEOUT, || {
        let logs = ["desk-0", "desk-1"].map(|pod| pbx.log_of(pod));
        Ok(logs.iter().all(|log| log.contains("\"mode\":\"Manual\"")))
    })
    .unwrap();
    let (active, restarts) = restarts(&status);
    let pod = pbx.cluster.running_pod(NAMESPACE, &active).unwrap();
    let asterisk = pod.processes_of("asterisk").unwrap().remove(0);
    asterisk.signal(Signal::KILL).unwrap();
    let status = pbx.wait("mode Manual: a restart in place", |status| {
        status.active.is_some() && self::restarts(status).1 > restarts
    });
    assert_eq!(status.active, Some(active));
}
