//! User errors: a condition and an Event name the faulty object, and the operator retries until it is fixed, without restarting.

use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use pbx_crds::PbxClusterStatus;
use pbx_crds::copies::{CopyLevel, names_at};
use pbx_tests::cluster::{Cluster, Process, freeze, wait_until};
use pbx_tests::office::{NAMESPACE, OPERATOR_NAMESPACE};
use pbx_tests::scenario::storage::{SharedClaim, write_file};
use pbx_tests::watcher::{View, Watcher};
use rustix::process::Signal;
use serde_json::json;

use crate::support::office;

const PATIENCE: Duration = Duration::from_mins(1);
const GOOD_CONFIG: &str =
    r#"{"pjsip.conf": "[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0:5060\n"}"#;
/// Asterisk ends when a required module cannot be loaded.
const DEADLY_CONFIG: &str =
    r#"{"modules.conf": "[modules]\nautoload=no\nrequire=res_no_such.so\n"}"#;

/// A telephone system of a test's own, taken away when the test ends.
struct Lab<'a> {
    cluster: &'a Cluster,
    name: &'static str,
    watcher: Watcher,
    operator_restarts: String,
}

impl<'a> Lab<'a> {
    fn apply(cluster: &'a Cluster, name: &'static str, asterisk: &str) -> Self {
        Self::apply_spec(cluster, name, &format!(r#"{{"asterisk": {asterisk}}}"#))
    }

    fn apply_spec(cluster: &'a Cluster, name: &'static str, spec: &str) -> Self {
        let lab = Self {
            cluster,
            name,
            watcher: Watcher::start(cluster, NAMESPACE, name).unwrap(),
            operator_restarts: operator_restarts(cluster),
        };
        lab.apply_text(&format!(
            r#"{{"apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster", "metadata": {{"name": "{name}"}},
                "spec": {spec}}}"#
        ));
        lab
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
            .wait_until("a standby", PATIENCE, is_ready)
            .unwrap()
            .status
    }

    fn wait_condition(&self, type_: &str, reason: &str) {
        let is_told = |view: &View| {
            view.status
                .conditions
                .iter()
                .any(|one| one.type_ == type_ && one.reason == reason)
        };
        self.watcher.wait_until(reason, PATIENCE, is_told).unwrap();
    }

    fn asterisk(&self, pod: &str) -> Process {
        let pod = self.cluster.running_pod(NAMESPACE, pod).unwrap();
        pod.processes_of("asterisk").unwrap().remove(0)
    }

    /// Asserts that an Event and a condition that is not True both have `reason` and name `object`.
    fn assert_told(&self, reason: &str, object: &str) {
        self.watcher
            .wait_until(&format!("{reason} naming {object}"), PATIENCE, |view| {
                view.status.conditions.iter().any(|one| {
                    one.status != "True" && one.reason == reason && one.message.contains(object)
                })
            })
            .unwrap();
        wait_until("an Event", PATIENCE, || {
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

impl Drop for Lab<'_> {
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

#[test]
fn missing_config_map_is_named_and_its_arrival_is_noticed() {
    let cluster = &office().cluster;
    let lab = Lab::apply(
        cluster,
        "lab-config",
        r#"{"config": {"configMap": "lab-config"}}"#,
    );
    lab.assert_told("ConfigMapMissing", "lab-config");
    lab.apply_config(GOOD_CONFIG);
    lab.watcher
        .wait_until("Available", PATIENCE, |view| view.status.active.is_some())
        .unwrap();
}

#[test]
fn image_that_cannot_be_pulled_is_named() {
    let cluster = &office().cluster;
    let lab = Lab::apply(
        cluster,
        "lab-image",
        r#"{"image": "localhost/pbx-ha/no-such:1", "config": {"configMap": "lab-image"}}"#,
    );
    lab.apply_config(GOOD_CONFIG);
    lab.assert_told("ImageUnavailable", "localhost/pbx-ha/no-such:1");
}

#[test]
fn a_shared_claim_is_not_copied_and_loses_the_locks_of_a_dead_asterisk() {
    let cluster = &office().cluster;
    let claim = SharedClaim::provide(cluster).unwrap();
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
    let lab = Lab::apply(cluster, "lab-shared", &asterisk.to_string());
    lab.apply_config(GOOD_CONFIG);
    let is_told = |view: &View| {
        view.status.nodes.iter().any(|node| {
            names_at(&node.copies, CopyLevel::NotCopied).as_deref() == Some("voicemail")
        })
    };
    lab.watcher
        .wait_until("the shared voicemail", PATIENCE, is_told)
        .unwrap();
    let active = lab.wait_standby().active.unwrap();
    let inbox = claim.folder.join(inbox);
    write_file(&inbox, ".lock", "").unwrap();
    lab.asterisk(&active).signal(Signal::KILL).unwrap();
    wait_until("the mailbox to be free", PATIENCE / 4, || {
        Ok(!inbox.join(".lock").exists())
    })
    .unwrap();
    assert!(inbox.join("msg0000.txt").exists());
}

/// Uses the commands in `docs/heartbeat_key.md`.
#[test]
fn the_heartbeat_key_is_rotated_without_a_move() {
    let cluster = &office().cluster;
    let lab = Lab::apply(
        cluster,
        "lab-key",
        r#"{"config": {"configMap": "lab-key"}}"#,
    );
    lab.apply_config(GOOD_CONFIG);
    let before = lab.wait_standby();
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
    let after = lab.wait_standby();
    assert_eq!(
        (after.active, after.active_since),
        (before.active, before.active_since)
    );
}

mod extended {
    use super::*;

    #[test]
    fn asterisk_that_dies_at_once_is_named() {
        let cluster = &office().cluster;
        let lab = Lab::apply(
            cluster,
            "lab-dying",
            r#"{"config": {"configMap": "lab-dying"}}"#,
        );
        lab.apply_config(DEADLY_CONFIG);
        lab.assert_told("AsteriskCrashLoop", "lab-dying-");
    }

    /// As with a quota or a limit range: the API server refuses the pods, and only an Event of the StatefulSet says so.
    #[test]
    fn pods_that_kubernetes_refuses_are_named_with_its_reason() {
        let cluster = &office().cluster;
        let lab = Lab::apply(
            cluster,
            "lab-refused",
            r#"{"priorityClassName": "no-such-class", "config": {"configMap": "lab-refused"}}"#,
        );
        lab.apply_config(GOOD_CONFIG);
        lab.assert_told("PodRefused", "no PriorityClass with name no-such-class");
        lab.patch(r#"{"asterisk": {"priorityClassName": null}}"#);
        lab.watcher
            .wait_until("Available", PATIENCE, |view| view.status.active.is_some())
            .unwrap();
    }

    /// The pod's one-hour grace period for draining calls must not apply to a hung sidecar.
    #[test]
    fn a_hung_sidecar_is_replaced_within_a_minute() {
        let cluster = &office().cluster;
        let lab = Lab::apply_spec(
            cluster,
            "lab-hung",
            r#"{"failover": {"switchover": {"strategy": "Drain", "timeout": "1h"}}, "asterisk": {"config": {"configMap": "lab-hung"}}}"#,
        );
        lab.apply_config(GOOD_CONFIG);
        let active = lab.wait_standby().active.unwrap();
        let standby = ["lab-hung-0", "lab-hung-1"];
        let standby = standby.into_iter().find(|name| **name != active).unwrap();
        let pod = cluster.running_pod(NAMESPACE, standby).unwrap();
        let hung = pod.processes_of("pbx-sidecar").unwrap();
        let _stopped = freeze::stop(&hung).unwrap();
        wait_until("another life of the sidecar", PATIENCE, || {
            let now = cluster.running_pod(NAMESPACE, standby)?;
            let lives = now.processes_of("pbx-sidecar").unwrap_or_default();
            Ok(now.uid == pod.uid
                && !lives.is_empty()
                && lives.iter().all(|one| !hung.contains(one)))
        })
        .unwrap();
    }

    #[test]
    fn one_machine_is_no_redundancy_and_a_cluster_made_again_has_no_old_counts() {
        let cluster = &office().cluster;
        let asterisk = r#"{"nodeSelector": {"kubernetes.io/hostname": "node-1"}, "config": {"configMap": "lab-again"}}"#;
        let lab = Lab::apply(cluster, "lab-again", asterisk);
        lab.apply_config(GOOD_CONFIG);
        let active = lab.wait_standby().active.unwrap();
        lab.wait_condition("Redundant", "OneMachine");
        lab.asterisk(&active).signal(Signal::KILL).unwrap();
        lab.watcher
            .wait_until("the count", PATIENCE, |view| {
                view.status.counts.failovers == 1
            })
            .unwrap();
        drop(lab);
        let lab = Lab::apply(cluster, "lab-again", asterisk);
        lab.apply_config(GOOD_CONFIG);
        let status = lab.wait_standby();
        assert_eq!(status.counts.failovers, 0, "{status:?}");
    }
}
