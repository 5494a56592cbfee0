//! Pods without volumes: the operator does not remove the only copy of the data, and says when it is gone.

use std::collections::BTreeSet;
use std::time::Duration;

use pbx_tests::cluster::pods::RunningPod;
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::kubectl_pbx;
use pbx_tests::scenario::firewall::event;
use pbx_tests::scenario::pods::{delete_all, wait_pods_replaced};
use pbx_tests::scenario::resize::resize;
use pbx_tests::scenario::storage::console;
use pbx_tests::test_cluster::{NAME, NAMESPACE, TestCluster};

use crate::support::ephemeral_cluster;

const TIMEOUT: Duration = Duration::from_mins(2);

/// Gives the active a key that it can send to no other pod.
fn isolate_active(office: &TestCluster) -> RunningPod {
    let active = office.active_pod().unwrap();
    active
        .cut_input("tcp sport 6940 drop; tcp dport 6940")
        .unwrap();
    console(office, &active.name, "database put CF 100 200").unwrap();
    active
}

/// Begins a rollout, and returns once it waits for the data of the active.
fn blocked_rollout(office: &TestCluster) -> RunningPod {
    let active = isolate_active(office);
    let change = r#"{"spec": {"asterisk": {"tolerations": [{"key": "only-copy"}]}}}"#;
    office.patch("pbx", NAME, change).unwrap();
    wait_message(office, "Rolling", "has the only copy");
    active
}

fn wait_message(office: &TestCluster, reason: &str, words: &str) -> String {
    let mut message = None;
    let found = office.watcher.wait_until(reason, TIMEOUT, |view| {
        let mut conditions = view.status.conditions.iter();
        let found = conditions.find(|one| one.reason == reason && one.message.contains(words));
        message = found.map(|one| one.message.clone());
        message.is_some()
    });
    found.unwrap();
    message.unwrap()
}

/// Runs the command that a condition offers.
fn accept(office: &TestCluster, reason: &str) {
    let message = wait_message(office, reason, "kubectl annotate");
    let (_, command) = message.split_once("kubectl ").unwrap();
    office
        .cluster
        .kubectl(&command.split(' ').collect::<Vec<_>>())
        .unwrap();
}

fn accept_loss(office: &TestCluster) {
    let message = wait_message(office, "DataLost", "without the data");
    event(office, "DataLost", &message).unwrap();
    let status = kubectl_pbx(&office.cluster, NAMESPACE, &["status"]).unwrap();
    assert!(status.output.contains(&message), "{status:?}");
    accept(office, "DataLost");
    let ended = office.watcher.wait_until("no warning", TIMEOUT, |view| {
        view.status
            .conditions
            .iter()
            .all(|one| one.reason != "DataLost")
    });
    ended.unwrap();
}

fn is_evictable(office: &TestCluster, pod: &str) -> bool {
    let file = tempfile::NamedTempFile::new().unwrap();
    let eviction = serde_json::json!({"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": pod}});
    std::fs::write(&file, eviction.to_string()).unwrap();
    let url = format!("/api/v1/namespaces/{NAMESPACE}/pods/{pod}/eviction?dryRun=All");
    let words = ["create", "--raw", &url, "-f", file.path().to_str().unwrap()];
    let refusal = office.cluster.kubectl(&words).err();
    refusal
        .inspect(|error| {
            assert!(
                format!("{error:#}").contains("disruption budget"),
                "{error:#}"
            );
        })
        .is_none()
}

#[test]
fn only_copy_is_neither_replaced_nor_evicted_and_its_loss_is_reported() {
    let office = ephemeral_cluster();
    let active = blocked_rollout(office);
    let ready = [
        "wait",
        "pod/office-0",
        "pod/office-1",
        "--for=condition=Ready",
        "-n",
        NAMESPACE,
    ];
    office.cluster.kubectl(&ready).unwrap();
    assert!(!is_evictable(office, &active.name));
    office
        .cluster
        .kubectl(&["delete", "pod", &active.name, "-n", NAMESPACE])
        .unwrap();
    accept_loss(office);
}

mod extended {
    use super::*;

    fn assert_key_outlives(office: &TestCluster, old: &RunningPod) {
        assert_eq!(office.pod(&old.name).unwrap().uid, old.uid);
        old.heal_input().unwrap();
        let status = office.wait_healthy().unwrap().status;
        assert!(!office.pod(&old.name).is_ok_and(|pod| pod.uid == old.uid));
        let active = status.active.unwrap();
        let value = console(office, &active, "database get CF 100").unwrap();
        assert!(value.contains("Value: 200"), "{value}");
        assert_eq!(status.data.unwrap().lost_at, None);
        wait_until("evictions", TIMEOUT, || Ok(is_evictable(office, &active))).unwrap();
        console(office, &active, "database del CF 100").unwrap();
    }

    #[test]
    fn rollout_keeps_the_only_copy_after_a_failover_to_the_empty_pod() {
        let office = ephemeral_cluster();
        let old = blocked_rollout(office);
        // The first crash leaves the role with the data.
        let first = office.asterisk_of(&old).unwrap();
        first.signal(rustix::process::Signal::KILL).unwrap();
        wait_until("a restart in place", TIMEOUT, || {
            let is_new = office.asterisk_of(&old).is_ok_and(|it| it != first);
            Ok(is_new
                && console(office, &old.name, "database get CF 100")
                    .is_ok_and(|it| it.contains("200")))
        })
        .unwrap();
        // A death during the boot would count as the first.
        console(office, &old.name, "core waitfullybooted").unwrap();
        std::thread::sleep(Duration::from_secs(2));
        assert_eq!(office.active().unwrap(), old.name);
        let second = office.asterisk_of(&old).unwrap();
        second.signal(rustix::process::Signal::KILL).unwrap();
        wait_message(
            office,
            "RolloutStuck",
            &format!("{} has an outdated copy", old.name),
        );
        assert_key_outlives(office, &old);
    }

    #[test]
    fn stuck_rollout_goes_on_at_the_owners_word() {
        let office = ephemeral_cluster();
        let old = blocked_rollout(office);
        accept(office, "RolloutStuck");
        wait_pods_replaced(office, &BTreeSet::from([old.uid])).unwrap();
        accept_loss(office);
    }

    #[test]
    fn scale_down_waits_for_a_copy() {
        let office = ephemeral_cluster();
        resize(office, 3).unwrap();
        for words in [
            ["status", "--wait"],
            ["switchover", "office-2"],
            ["status", "--wait"],
        ] {
            kubectl_pbx(&office.cluster, NAMESPACE, &words)
                .unwrap()
                .assert(0, &[]);
        }
        let last = isolate_active(office);
        wait_message(office, "OnlyCopy", "pod office-2 has");
        office
            .patch("pbx", NAME, r#"{"spec": {"nodes": 2}}"#)
            .unwrap();
        wait_message(office, "Resizing", "has the only copy");
        let replicas = [
            "get",
            "statefulset",
            NAME,
            "-n",
            NAMESPACE,
            "-o=jsonpath={.spec.replicas}",
        ];
        assert_eq!(office.cluster.kubectl(&replicas).unwrap().trim(), "3");
        assert_key_outlives(office, &last);
    }

    #[test]
    fn start_after_the_deletion_of_all_pods_is_reported() {
        let office = ephemeral_cluster();
        delete_all(office).unwrap();
        accept_loss(office);
    }
}
