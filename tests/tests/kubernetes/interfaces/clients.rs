//! The interfaces of pods, each reached by an unmodified client, through a switchover and a failover: the sockets in the shared volume as a
//! neighbour container has them, the ports over the pods' network, the token from its Secret.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use pbx_tests::clients::{Subscriber, node, output_lines, python};
use pbx_tests::cluster::{Cluster, NodeId, wait_until};
use pbx_tests::linux_ha::{self, ask_haast, exit_code_and_stdout, with_socket};
use pbx_tests::progress::output_of;
use pbx_tests::test_cluster::{create_namespace, is_healthy, remove_namespace};
use pbx_tests::watcher::{View, Watcher};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::support::test_cluster;

const NAMESPACE: &str = "pbx-doors";
const NAME: &str = "desk";
const TOKEN: &str = "the-token-of-the-desk";
const WAIT_TIMEOUT: Duration = Duration::from_mins(2);
/// Longer than a switchover takes.
const SYSADM_SECONDS: &str = "15";
const MANIFEST: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: desk-asterisk}
data:
  pjsip.conf: "[udp]\ntype=transport\nbind=0.0.0.0:5060\n"
  extensions.conf: "[default]\nexten => hold,1,Answer()\n same => n,Wait(600)\n"
---
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: desk}
spec:
  asterisk: {config: {configMap: desk-asterisk}}
  doors:
    tokenSecret: desk-doors
    http: {requireToken: false}
    sysadm: {enabled: true}
    droonga: {enabled: true}
    ami: {enabled: true, port: 5038, usersSecret: desk-ami}
"#;
const AMI_USERS: &str =
    "--from-literal=users.yaml=[{name: desk, secret: s3cret, read: all, write: all}]";

/// A PBX with its interfaces enabled; deleted with its namespace on drop.
struct PbxFixture<'a> {
    cluster: &'a Cluster,
    watcher: Watcher,
}

/// Where the interfaces of one of its pods are.
struct PodEndpoints {
    /// The node that runs the clients. On the pod's own node they would connect from the bridge's address, and responses go only
    /// to the requester.
    client_node: NodeId,
    address: String,
    /// `/run/pbx-ha` of the sidecar.
    folder: PathBuf,
}

impl<'a> PbxFixture<'a> {
    fn open(cluster: &'a Cluster) -> Self {
        // Remove leftovers of a failed run, which may use outdated images.
        remove_namespace(cluster, NAMESPACE).unwrap();
        create_namespace(cluster, NAMESPACE).unwrap();
        let token = format!("--from-literal=token={TOKEN}");
        let secret = ["create", "secret", "generic", "desk-doors", &token];
        let users = ["create", "secret", "generic", "desk-ami", AMI_USERS];
        for secret in [secret, users] {
            let create = [&secret[..], &["--namespace", NAMESPACE]].concat();
            cluster.kubectl(&create).unwrap();
        }
        let watcher = Watcher::start(cluster, NAMESPACE, NAME).unwrap();
        cluster
            .apply_text(&["--namespace", NAMESPACE], MANIFEST)
            .unwrap();
        Self { cluster, watcher }
    }

    /// Waits until the PBX is healthy and returns the names of the active and the standby.
    fn roles(&self) -> (String, String) {
        let whole = |view: &View| is_healthy(&view.status);
        let status = self
            .watcher
            .wait_until("a healthy cluster", WAIT_TIMEOUT, whole);
        let status = status.unwrap().status;
        let active = status.active.unwrap();
        let mut names = status.nodes.into_iter().map(|node| node.name);
        let standby = names.find(|name| *name != active).unwrap();
        (active, standby)
    }

    fn wait_active(&self, name: &str) {
        let is_there = |view: &View| view.status.active.as_deref() == Some(name);
        let moved = self.watcher.wait_until("the role", WAIT_TIMEOUT, is_there);
        moved.unwrap();
    }

    fn endpoints(&self, pod: &str) -> PodEndpoints {
        let running = self.cluster.running_pod(NAMESPACE, pod).unwrap();
        let sidecar = running.processes_of("pbx-sidecar").unwrap().remove(0);
        let of = ["get", "pod", pod, "--namespace", NAMESPACE];
        let form = "--output=jsonpath={.status.podIP}";
        let mut nodes = self.cluster.nodes().iter();
        let other = nodes.find(|node| **node != running.node);
        PodEndpoints {
            client_node: *other.expect("three nodes"),
            address: self.cluster.kubectl(&[&of[..], &[form]].concat()).unwrap(),
            folder: format!("/proc/{}/root/run/pbx-ha", sidecar.pid).into(),
        }
    }

    /// A program on another node than the pod.
    fn client(&self, endpoints: &PodEndpoints, program: &Path) -> Command {
        let program = program.to_string_lossy();
        self.cluster.command_on(endpoints.client_node, &program)
    }

    fn curl(&self, endpoints: &PodEndpoints, arguments: &[&str], path: &str) -> String {
        let url = format!("http://{}:8081{path}", endpoints.address);
        let mut curl = self.client(endpoints, Path::new("curl"));
        output_of(curl.arg("-s").args(arguments).arg(url)).unwrap()
    }
}

impl Drop for PbxFixture<'_> {
    fn drop(&mut self) {
        remove_namespace(self.cluster, NAMESPACE).unwrap();
    }
}

fn check_socket_roles(pbx: &PbxFixture, active: &str, standby: &str) {
    for (own, other, held) in [(active, standby, "all"), (standby, active, "none")] {
        let endpoints = pbx.endpoints(own);
        let cl_status = |arguments: &[&str]| {
            let mut command = Command::new("unshare");
            let client = [&["cl_status"], arguments].concat();
            with_socket(&mut command, &endpoints.folder.join("heartbeat"), &client);
            exit_code_and_stdout(&mut command).unwrap()
        };
        assert_eq!(cl_status(&["rscstatus"]), (0, held.into()), "{own}");
        let of_other = cl_status(&["nodestatus", other]);
        assert_eq!(of_other, (0, "active".into()), "{other} lives");

        let answer = ask_haast(&endpoints.folder.join("haast.sock"), &[]).unwrap();
        let state = if own == active { "Active" } else { "Standby" };
        let reported = &answer["values"]["local haast state formatted"];
        assert_eq!(reported, state, "{answer}");
    }
}

fn start_sysadm(pbx: &PbxFixture, pod: &str) -> Subscriber {
    let [interpreter, script] = python("sysadm.py").unwrap();
    let endpoints = pbx.endpoints(pod);
    let url = format!("ws://{}:8081/sysadm", endpoints.address);
    let mut client = pbx.client(&endpoints, &interpreter);
    client.arg(script).args([&url, TOKEN, SYSADM_SECONDS]);
    Subscriber::start(&mut client).unwrap()
}

/// Checks that the previous active reported every state of the switchover job.
fn check_sysadm_events(client: Subscriber) {
    let text = client.finish().unwrap();
    for state in ["pending", "running", "finished"] {
        assert!(text.contains(&format!("\"state\":\"{state}\"")), "{text}");
    }
}

fn check_token_is_required(pbx: &PbxFixture, pod: &str) {
    let curl_args = ["-X", "POST", "-o", "/dev/null", "-w", "%{http_code}"];
    let status = pbx.curl(&pbx.endpoints(pod), &curl_args, "/v1/actions/switchover");
    assert_eq!(status, "401");
}

fn check_fluentd_loggers(pbx: &PbxFixture, pod: &str) {
    let endpoints = pbx.endpoints(pod);
    let own = pbx.cluster.address_of(endpoints.client_node).to_string();
    let [interpreter, script] = python("ask_droonga.py").unwrap();
    let mut client = pbx.client(&endpoints, &interpreter);
    let lines = output_lines(
        client
            .arg(script)
            .args([&*endpoints.address, "10031", &*own]),
    )
    .unwrap();
    let reported: Value = serde_json::from_str(&lines[0]).unwrap();
    assert_eq!(reported["record"]["type"], "system.status.result");

    let [script, packages] = node("ask_droonga.js").unwrap();
    let mut client = pbx.client(&endpoints, Path::new("node"));
    client.env("NODE_PATH", packages).arg(script);
    let lines = output_lines(client.args([&*endpoints.address, "10031", &*own])).unwrap();
    let last: Value = serde_json::from_str(lines.last().unwrap()).unwrap();
    assert_eq!(last["seen"], json!(["Message", "Forward", "PackedForward"]));
}

fn check_ami_client(pbx: &PbxFixture, pod: &str) {
    let endpoints = pbx.endpoints(pod);
    let [script, packages] = node("ask_asterisk_manager.js").unwrap();
    let mut client = pbx.client(&endpoints, Path::new("node"));
    client.env("NODE_PATH", packages).arg(script);
    let lines = output_lines(client.args([&*endpoints.address, "5038", "desk", "s3cret"])).unwrap();
    let expected = "call Originate successfully queued Success";
    assert!(lines.iter().any(|line| line == expected), "{lines:?}");
    assert_eq!(lines.last().map(String::as_str), Some("logoff Goodbye"));
}

fn check_http_status(pbx: &PbxFixture, active: &str, standby: &str) {
    let endpoints = pbx.endpoints(standby);
    let status: Value = serde_json::from_str(&pbx.curl(&endpoints, &[], "/v1/status")).unwrap();
    assert_eq!(status["active"], active, "{status}");
    let identifier = format!("{}:10031/droonga", pbx.endpoints(active).address);
    wait_until("Droonga's status of the active", WAIT_TIMEOUT, || {
        let body = pbx.curl(&endpoints, &[], "/droonga/system/status");
        let body: Value = serde_json::from_str(&body)?;
        Ok(body["nodes"][&identifier]["status"] == "active")
    })
    .unwrap();
    let metrics = pbx.curl(&endpoints, &[], "/metrics");
    assert!(metrics.ends_with("# EOF\n"), "{metrics}");
}

mod extended {
    use super::*;

    #[test]
    fn unmodified_clients_reach_every_interface_of_a_pod() {
        linux_ha::ensure().unwrap();
        let pbx = PbxFixture::open(&test_cluster().cluster);
        let (first, second) = pbx.roles();
        check_socket_roles(&pbx, &first, &second);

        let sysadm = start_sysadm(&pbx, &first);
        check_token_is_required(&pbx, &second);
        let bearer = format!("Authorization: Bearer {TOKEN}");
        let curl_args = ["-X", "POST", "-H", &bearer];
        let begun = pbx.curl(
            &pbx.endpoints(&second),
            &curl_args,
            "/v1/actions/switchover",
        );
        println!("{begun}");
        pbx.wait_active(&second);
        assert_eq!(pbx.roles(), (second.clone(), first.clone()));
        check_socket_roles(&pbx, &second, &first);
        check_fluentd_loggers(&pbx, &first);
        // The standby's hub forwards to the active's Asterisk.
        check_ami_client(&pbx, &first);
        check_sysadm_events(sysadm);

        let pod = pbx.cluster.running_pod(NAMESPACE, &second).unwrap();
        let asterisk = pod.processes_of("asterisk").unwrap().remove(0);
        asterisk.signal(Signal::KILL).unwrap();
        pbx.wait_active(&first);
        assert_eq!(pbx.roles(), (first.clone(), second.clone()));
        check_socket_roles(&pbx, &first, &second);
        check_http_status(&pbx, &first, &second);
    }
}
