//! User errors: a condition and an Event name the faulty object, and the operator retries until it is fixed, without restarting.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use pbx_crds::PbxClusterStatus;
use pbx_crds::copies::{CopyLevel, names_at};
use pbx_tests::cluster::{Cluster, Process, wait_until};
use pbx_tests::scenario::storage::{SharedClaim, write_file};
use pbx_tests::test_cluster::{NAMESPACE, OPERATOR_NAMESPACE};
use pbx_tests::troubles::freeze;
use pbx_tests::watcher::{View, Watcher};
use rustix::process::Signal;
use serde_json::json;

use crate::support::test_cluster;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const GOOD_CONFIG: &str =
    r#"{"pjsip.conf": "[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0:5060\n"}"#;
/// Asterisk exits when a required module cannot be loaded.
const CRASHING_CONFIG: &str =
    r#"{"modules.conf": "[modules]\nautoload=no\nrequire=res_no_such.so\n"}"#;

/// A test's own PBX, deleted when the test ends.
struct PbxFixture<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    watcher: Watcher,
    operator_restarts: String,
}

impl<'a> PbxFixture<'a> {
    fn apply(cluster: &'a Cluster, name: &'static str, asterisk: &str) -> Self {
        Self::apply_spec(cluster, name, &format!(r#"{{"asterisk": {asterisk}}}"#))
    }

    fn apply_spec(cluster: &'a Cluster, name: &'static str, spec: &str) -> Self {
        let pbx = Self {
            cluster,
            name,
            watcher: Watcher::start(cluster, NAMESPACE, name).unwrap(),
            operator_restarts: operator_restarts(cluster),
        };
        pbx.apply_text(&format!(
            r#"{{"apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster", "metadata": {{"name": "{name}"}},
                "spec": {spec}}}"#
        ));
        pbx
    }

    fn apply_config(&self, data: &str) {
        self.apply_text(&format!(
            r#"{{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {{"name": "{}"}}, "data": {data}}}"#,
            self.name
        ));
    }

    fn apply_text(&self, text: &str) {
        let mut apply = self
            .cluster
            .kubectl_command()
            .args(["apply", "--namespace", NAMESPACE, "-f", "-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .spawn()
            .unwrap();
        let mut input = apply.stdin.take().unwrap();
        input.write_all(text.as_bytes()).unwrap();
        drop(input);
        assert!(apply.wait().unwrap().success());
    }

    fn patch(&self, spec: &str) {
        let patch = format!(r#"{{"spec": {spec}}}"#);
        let own = ["patch", "pbx", self.name, "--namespace", NAMESPACE];
        let change = [&own[..], &["--type=merge", "-p", &patch]].concat();
        self.cluster.kubectl(&change).unwrap();
    }

    fn wait_standby(&self) -> PbxClusterStatus {
        let is_ready = |view: &View| {
            view.status.active.is_some() && view.status.ready.as_deref() == Some("1/1")
        };
        self.watcher
            .wait_until("a standby", WAIT_TIMEOUT, is_ready)
            .unwrap()
            .status
    }

    fn wait_condition(&self, type_: &str, reason: &str) {
        let is_reported = |view: &View| {
            view.status
                .conditions
                .iter()
                .any(|one| one.type_ == type_ && one.reason == reason)
        };
        self.watcher
            .wait_until(reason, WAIT_TIMEOUT, is_reported)
            .unwrap();
    }

    fn asterisk(&self, pod: &str) -> Process {
        let pod = self.cluster.running_pod(NAMESPACE, pod).unwrap();
        pod.processes_of("asterisk").unwrap().remove(0)
    }

    /// Asserts that an Event and a condition that is not True both have `reason` and name `object`.
    fn assert_reported(&self, reason: &str, object: &str) {
        self.watcher
            .wait_until(&format!("{reason} naming {object}"), WAIT_TIMEOUT, |view| {
                view.status.conditions.iter().any(|one| {
                    one.status != "True" && one.reason == reason && one.message.contains(object)
                })
            })
            .unwrap();
        wait_until("an Event", WAIT_TIMEOUT, || {
            Ok(self
                .events()
                .lines()
                .any(|line| line.starts_with(&format!("{reason} ")) && line.contains(object)))
        })
        .unwrap_or_else(|error| panic!("{error:#}: {}", self.events()));
        assert_eq!(self.operator_restarts, operator_restarts(self.cluster));
    }

    fn events(&self) -> String {
        let of = format!("involvedObject.name={}", self.name);
        let columns = "jsonpath={range .items[*]}{.reason} {.message}{\"\\n\"}{end}";
        let list = [
            "get",
            "events",
            "--namespace",
            NAMESPACE,
            "--field-selector",
        ];
        self.cluster
            .kubectl(&[&list[..], &[&of, "-o", columns]].concat())
            .unwrap()
    }
}

impl Drop for PbxFixture<'_> {
    fn drop(&mut self) {
        for kind in ["pbxclusters", "configmap"] {
            let own = ["--namespace", NAMESPACE, "--ignore-not-found"];
            let delete = [&["delete", kind, self.name], &own[..]].concat();
            if let Err(error) = self.cluster.kubectl(&delete) {
                eprintln!("cannot take {} away: {error:#}", self.name);
            }
        }
    }
}

fn operator_restarts(cluster: &Cluster) -> String {
    let path = "jsonpath={.items[*].status.containerStatuses[*].restartCount}";
    let list = ["get", "pods", "--namespace", OPERATOR_NAMESPACE, "-o", path];
    cluster.kubectl(&list).unwrap()
}

/// Uses the commands in `docs/secrets.md`.
#[test]
fn heartbeat_secret_rotates_without_failover() {
    let cluster = &test_cluster().cluster;
    let pbx = PbxFixture::apply(
        cluster,
        "lab-key",
        r#"{"config": {"configMap": "lab-key"}}"#,
    );
    pbx.apply_config(GOOD_CONFIG);
    let before = pbx.wait_standby();
    let kubectl = |arguments: &[&str]| {
        cluster
            .kubectl(&[arguments, &["-n", NAMESPACE]].concat())
            .unwrap()
    };
    let next = json!({"stringData": {"key-next": "k".repeat(32)}}).to_string();
    kubectl(&["patch", "secret", "lab-key-heartbeat", "-p", &next]);
    // Changing a pod makes kubelet sync the Secret now, instead of within two minutes.
    kubectl(&["annotate", "pod", "lab-key-0", "lab-key-1", "key=next"]);
    kubectl(&[
        "wait",
        "pbx/lab-key",
        "--for=condition=HeartbeatKeyRotated",
        "--timeout=3m",
    ]);
    let after = pbx.wait_standby();
    assert_eq!(
        (after.active, after.active_since),
        (before.active, before.active_since)
    );
}

mod extended {
    use super::*;

    #[test]
    fn asterisk_crash_loop_is_reported() {
        let cluster = &test_cluster().cluster;
        let pbx = PbxFixture::apply(
            cluster,
            "lab-dying",
            r#"{"config": {"configMap": "lab-dying"}}"#,
        );
        pbx.apply_config(CRASHING_CONFIG);
        pbx.assert_reported("AsteriskCrashLoop", "lab-dying-");
    }

    /// As with a quota or a limit range: the API server refuses the pods, and only an Event of the StatefulSet says so.
    #[test]
    fn pod_admission_failure_is_reported_with_its_reason() {
        let cluster = &test_cluster().cluster;
        let pbx = PbxFixture::apply(
            cluster,
            "lab-refused",
            r#"{"priorityClassName": "no-such-class", "config": {"configMap": "lab-refused"}}"#,
        );
        pbx.apply_config(GOOD_CONFIG);
        pbx.assert_reported("PodRefused", "no PriorityClass with name no-such-class");
        pbx.patch(r#"{"asterisk": {"priorityClassName": null}}"#);
        pbx.watcher
            .wait_until("Available", WAIT_TIMEOUT, |view| {
                view.status.active.is_some()
            })
            .unwrap();
    }

    /// The pod's one-hour grace period for draining calls must not apply to a hung sidecar.
    #[test]
    fn a_hung_sidecar_is_replaced_within_a_minute() {
        let cluster = &test_cluster().cluster;
        let pbx = PbxFixture::apply_spec(
            cluster,
            "lab-hung",
            r#"{"failover": {"switchover": {"strategy": "Drain", "timeout": "1h"}}, "asterisk": {"config": {"configMap": "lab-hung"}}}"#,
        );
        pbx.apply_config(GOOD_CONFIG);
        let active = pbx.wait_standby().active.unwrap();
        let standby = ["lab-hung-0", "lab-hung-1"];
        let standby = standby.into_iter().find(|name| **name != active).unwrap();
        let pod = cluster.running_pod(NAMESPACE, standby).unwrap();
        let hung = pod.processes_of("pbx-sidecar").unwrap();
        let _stopped = freeze::stop(&hung).unwrap();
        wait_until("a new sidecar process", WAIT_TIMEOUT, || {
            let now = cluster.running_pod(NAMESPACE, standby)?;
            let sidecars = now.processes_of("pbx-sidecar").unwrap_or_default();
            Ok(now.uid == pod.uid
                && !sidecars.is_empty()
                && sidecars.iter().all(|one| !hung.contains(one)))
        })
        .unwrap();
    }

    #[test]
    fn single_machine_is_not_redundant_and_recreated_cluster_resets_counts() {
        let cluster = &test_cluster().cluster;
        let asterisk = r#"{"nodeSelector": {"kubernetes.io/hostname": "node-1"}, "config": {"configMap": "lab-again"}}"#;
        let pbx = PbxFixture::apply(cluster, "lab-again", asterisk);
        pbx.apply_config(GOOD_CONFIG);
        let active = pbx.wait_standby().active.unwrap();
        pbx.wait_condition("Redundant", "OneMachine");
        pbx.asterisk(&active).signal(Signal::KILL).unwrap();
        pbx.watcher
            .wait_until("the count", WAIT_TIMEOUT, |view| {
                view.status.counts.failovers == 1
            })
            .unwrap();
        drop(pbx);
        let pbx = PbxFixture::apply(cluster, "lab-again", asterisk);
        pbx.apply_config(GOOD_CONFIG);
        let status = pbx.wait_standby();
        assert_eq!(status.counts.failovers, 0, "{status:?}");
    }

    #[test]
    fn image_pull_failure_is_reported() {
        let cluster = &test_cluster().cluster;
        let pbx = PbxFixture::apply(
            cluster,
            "lab-image",
            r#"{"image": "localhost/pbx-ha/no-such:1", "config": {"configMap": "lab-image"}}"#,
        );
        pbx.apply_config(GOOD_CONFIG);
        pbx.assert_reported("ImageUnavailable", "localhost/pbx-ha/no-such:1");
    }

    #[test]
    fn missing_config_map_is_reported_until_it_is_created() {
        let cluster = &test_cluster().cluster;
        let pbx = PbxFixture::apply(
            cluster,
            "lab-config",
            r#"{"config": {"configMap": "lab-config"}}"#,
        );
        pbx.assert_reported("ConfigMapMissing", "lab-config");
        pbx.apply_config(GOOD_CONFIG);
        pbx.watcher
            .wait_until("Available", WAIT_TIMEOUT, |view| {
                view.status.active.is_some()
            })
            .unwrap();
    }

    #[test]
    fn shared_claim_is_not_replicated_and_stale_locks_are_removed() {
        let cluster = &test_cluster().cluster;
        let claim = SharedClaim::provide(cluster, NAMESPACE).unwrap();
        let asterisk = json!({
            "config": {"configMap": "lab-shared"},
            "volumes": [{"name": "shared", "persistentVolumeClaim": {"claimName": SharedClaim::NAME}}],
            "volumeMounts": [{"name": "shared", "subPath": "voicemail", "mountPath": "/var/spool/asterisk/voicemail"}],
        });
        let inbox = "voicemail/default/100/INBOX";
        write_file(
            &claim.folder,
            &format!("{inbox}/msg0000.txt"),
            "[message]\n",
        )
        .unwrap();
        let pbx = PbxFixture::apply(cluster, "lab-shared", &asterisk.to_string());
        pbx.apply_config(GOOD_CONFIG);
        let is_reported = |view: &View| {
            view.status.nodes.iter().any(|node| {
                names_at(&node.copies, CopyLevel::NotCopied).as_deref() == Some("voicemail")
            })
        };
        pbx.watcher
            .wait_until("the shared voicemail", WAIT_TIMEOUT, is_reported)
            .unwrap();
        let active = pbx.wait_standby().active.unwrap();
        let inbox = claim.folder.join(inbox);
        write_file(&inbox, ".lock", "").unwrap();
        pbx.asterisk(&active).signal(Signal::KILL).unwrap();
        wait_until("the mailbox to be free", WAIT_TIMEOUT / 4, || {
            Ok(!inbox.join(".lock").exists())
        })
        .unwrap();
        assert!(inbox.join("msg0000.txt").exists());
    }
}
