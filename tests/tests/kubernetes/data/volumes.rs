//! Asterisk's data outlives its pods on volumes, which may be turned on and off while the cluster serves.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use pbx_tests::cluster::{Cluster, wait_until};
use pbx_tests::ctl::kubectl_pbx;
use pbx_tests::scenario::pods::{delete_all, pod_uids};
use pbx_tests::scenario::storage::{
    CLASS, Volumes, change, console, folder_of, set_storage, write_file,
};
use pbx_tests::test_cluster::{
    TestCluster, create_namespace, is_healthy_and_current, remove_namespace, repository,
};
use pbx_tests::watcher::{View, Watcher};
use serde_json::json;

use crate::support::{ephemeral_cluster, test_cluster};

/// Asterisk writes its database once a second, and the other node has it two seconds later.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(20);
const REPORT_TIMEOUT: Duration = Duration::from_mins(1);
const SPOOL: &str = "/var/spool/asterisk";
const MESSAGE: &str = "voicemail/default/100/INBOX/msg0000.txt";
const OWN_FILE: &str = "reports/office.csv";
const FULL_BOX: &str = "voicemail/default/200/INBOX";
const LONG_MESSAGES: usize = 30;
const LONG_BYTES: usize = 2 << 20;
const PODS: [&str; 2] = ["office-0", "office-1"];

fn read_spool_file(office: &TestCluster, pod: &str, file: &str) -> Option<String> {
    let spool = folder_of(office, pod, SPOOL).ok()?;
    fs::read_to_string(spool.join(file)).ok()
}

fn is_forwarded(office: &TestCluster, pod: &str) -> bool {
    let output = console(office, pod, "database get CF 100");
    output.is_ok_and(|output| output.contains("Value: 200"))
}

/// Many long messages, which take longer to replicate than a new pod takes to be trusted.
fn leave_messages(office: &TestCluster) {
    let spool = folder_of(office, &office.active().unwrap(), SPOOL).unwrap();
    for number in 0..LONG_MESSAGES {
        let name = format!("{FULL_BOX}/msg{number:04}");
        let sound = number.to_string().repeat(LONG_BYTES);
        write_file(&spool, &format!("{name}.wav"), &sound[..LONG_BYTES]).unwrap();
        write_file(
            &spool,
            &format!("{name}.txt"),
            &format!("[message]\n;{number}\n"),
        )
        .unwrap();
    }
}

fn messages(office: &TestCluster, pod: &str) -> usize {
    let folder = folder_of(office, pod, SPOOL).unwrap().join(FULL_BOX);
    let names = fs::read_dir(folder).into_iter().flatten().flatten();
    let names = names.filter(|entry| entry.path().extension().is_some_and(|kind| kind == "txt"));
    names.count()
}

fn condition_message(view: &View, type_: &str, reason: &str) -> Option<String> {
    let conditions = view.status.conditions.iter();
    let mut found = conditions.filter(|one| one.type_ == type_ && one.reason == reason);
    found.next().map(|one| one.message.clone())
}

/// Sets `spec.hibernate`, and waits for a condition with this reason.
fn hibernate(office: &TestCluster, is_on: bool, type_: &str, reason: &str) {
    let patch = json!({"spec": {"hibernate": is_on}}).to_string();
    office.patch("pbx", "office", &patch).unwrap();
    let has_it = |view: &View| condition_message(view, type_, reason).is_some();
    office
        .watcher
        .wait_until(reason, REPORT_TIMEOUT * 2, has_it)
        .unwrap();
}

const HOST_MODE_NAMESPACE: &str = "pbx-host";
const VIP: &str = "198.18.0.201";

/// Asterisk's spool in a pod with floating addresses, and the pod's UID.
fn host_mode_spool(cluster: &Cluster, pod: &str) -> anyhow::Result<(PathBuf, String)> {
    let pod = cluster.running_pod(HOST_MODE_NAMESPACE, pod)?;
    let asterisk = pod.processes_of("asterisk")?[0].pid;
    Ok((format!("/proc/{asterisk}/root{SPOOL}").into(), pod.uid))
}

mod extended {
    use super::*;

    #[test]
    fn volumes_enabled_while_serving_keep_data_when_all_pods_are_lost_or_hibernate() {
        let office = ephemeral_cluster();
        let volumes = Volumes::provide(office).unwrap();
        let standby = office.standbys().unwrap().remove(0);
        leave_messages(office);
        hibernate(office, true, "Progressing", "HibernationRefused");
        hibernate(office, false, "Ready", "AllNodesReady");
        let found = change(
            office,
            &json!({"size": "1Gi", "storageClassName": CLASS, "ephemeral": null}),
        )
        .unwrap();
        println!("turned on: {found:?}");
        assert_eq!(found.to, standby, "the standby is replaced first");
        assert_eq!(
            messages(office, &found.to),
            LONG_MESSAGES,
            "voicemail went with its pod"
        );

        let active = office.active().unwrap();
        let forward = console(office, &active, "database put CF 100 200").unwrap();
        assert!(forward.contains("success"), "{forward}");
        let spool = folder_of(office, &active, SPOOL).unwrap();
        write_file(&spool, MESSAGE, "[message]\n").unwrap();
        for pod in PODS {
            // The rest of the spool is not replicated.
            write_file(&folder_of(office, pod, SPOOL).unwrap(), OWN_FILE, pod).unwrap();
        }
        wait_until(
            "both nodes to have what was saved",
            REPLICATION_TIMEOUT,
            || {
                let has_all = |pod: &&str| {
                    is_forwarded(office, pod) && read_spool_file(office, pod, MESSAGE).is_some()
                };
                Ok(PODS.iter().all(has_all))
            },
        )
        .unwrap();

        delete_all(office).unwrap();
        let failovers = office.wait_healthy().unwrap().status.counts.failovers;
        hibernate(office, true, "Available", "Hibernated");
        let left = [
            "get",
            "pods,endpointslices",
            "--namespace=pbx",
            "--output=jsonpath={.items[*].status.podIP}{.items[*].endpoints[*]}",
        ];
        wait_until("no pod and no endpoint", REPORT_TIMEOUT, || {
            Ok(office.cluster.kubectl(&left)?.trim().is_empty())
        })
        .unwrap();
        for verb in ["status", "check", "console", "logs", "backup"] {
            let ran = kubectl_pbx(&office.cluster, "pbx", &[verb]).unwrap();
            assert!(
                format!("{ran:?}").contains(" hibernated."),
                "{verb}: {ran:?}"
            );
        }
        hibernate(office, false, "Ready", "AllNodesReady");
        let status = office.wait_healthy().unwrap().status;
        assert_eq!((status.counts.failovers, status.problem), (failovers, None));
        for pod in PODS {
            assert!(is_forwarded(office, pod), "{pod} has lost a call forward");
            assert_eq!(
                read_spool_file(office, pod, MESSAGE).as_deref(),
                Some("[message]\n")
            );
            assert_eq!(read_spool_file(office, pod, OWN_FILE).as_deref(), Some(pod));
        }

        // These volumes cannot grow: the status reports that, and nothing else changes.
        let old = pod_uids(office);
        set_storage(office, &json!({"size": "2Gi"})).unwrap();
        let reported =
            office
                .watcher
                .wait_until("the claim that does not grow", REPORT_TIMEOUT, |view| {
                    condition_message(view, "Progressing", "VolumeNotGrown").is_some()
                });
        println!(
            "{:?}",
            condition_message(&reported.unwrap(), "Progressing", "VolumeNotGrown")
        );
        set_storage(office, &json!({"size": "1Gi"})).unwrap();
        office.wait_healthy().unwrap();
        assert_eq!(pod_uids(office), old, "a pod was replaced");
        drop(volumes);
        assert!(
            read_spool_file(office, PODS[0], OWN_FILE).is_none(),
            "it is off again"
        );
    }

    #[test]
    fn unbound_claim_is_reported_and_the_active_keeps_serving() {
        let office = ephemeral_cluster();
        let (active, standby) = (
            office.active().unwrap(),
            office.standbys().unwrap().remove(0),
        );
        set_storage(
            office,
            &json!({"size": "1Gi", "storageClassName": "no-such-class", "ephemeral": null}),
        )
        .unwrap();
        let claim = format!("claim asterisk-data-{standby}");
        let view = office
            .watcher
            .wait_until("the claim in the conditions", REPORT_TIMEOUT, |view| {
                let conditions = view.status.conditions.iter();
                let mut redundant = conditions.filter(|one| one.type_ == "Redundant");
                redundant.any(|one| one.status == "False" && one.message.contains(&claim))
            })
            .unwrap();
        println!("{:?}", view.status.conditions);
        assert_eq!(view.status.active, Some(active.clone()));
        // Without storage the pod is created as before, and the active was never replaced.
        set_storage(
            office,
            &json!({"ephemeral": true, "storageClassName": null}),
        )
        .unwrap();
        let healthy = office.watcher.wait_until(
            "a healthy cluster",
            REPORT_TIMEOUT * 2,
            is_healthy_and_current,
        );
        assert_eq!(healthy.unwrap().status.active, Some(active));
    }

    #[test]
    fn voicemail_is_replicated_to_a_new_claim_in_host_mode() {
        let office = test_cluster();
        let cluster = &office.cluster;
        let _volumes = Volumes::provide(office).unwrap();
        remove_namespace(cluster, HOST_MODE_NAMESPACE).unwrap();
        create_namespace(cluster, HOST_MODE_NAMESPACE).unwrap();
        let privileged = "pod-security.kubernetes.io/enforce=privileged";
        let label = [
            "label",
            "namespace",
            HOST_MODE_NAMESPACE,
            "--overwrite",
            privileged,
        ];
        cluster.kubectl(&label).unwrap();
        let watcher = Watcher::start(cluster, HOST_MODE_NAMESPACE, "desk").unwrap();
        let example = repository().join("examples/floating-address.yaml");
        let storage = format!("asterisk:\n    storage: {{size: 1Gi, storageClassName: {CLASS}}}");
        let text = fs::read_to_string(example).unwrap();
        let text = text.replace("192.0.2.50", VIP);
        let text = text.replace("asterisk:\n", &format!("{storage}\n"));
        cluster
            .apply_text(&["--namespace", HOST_MODE_NAMESPACE], &text)
            .unwrap();
        let healthy =
            watcher.wait_until("a healthy cluster", REPORT_TIMEOUT, is_healthy_and_current);
        let active = healthy.unwrap().status.active.unwrap();
        let standby = if active == "desk-0" {
            "desk-1"
        } else {
            "desk-0"
        };
        let (spool, _) = host_mode_spool(cluster, &active).unwrap();
        write_file(&spool, MESSAGE, "[message]\n").unwrap();
        let has_message = || Ok(host_mode_spool(cluster, standby)?.0.join(MESSAGE).exists());
        wait_until(
            "the standby to have the message",
            REPLICATION_TIMEOUT,
            has_message,
        )
        .unwrap();

        let (_, old) = host_mode_spool(cluster, standby).unwrap();
        let claim = format!("asterisk-data-{standby}");
        for delete in [
            ["delete", "pvc", &claim, "--wait=false"],
            ["delete", "pod", standby, "--wait"],
        ] {
            let delete = [&delete[..], &["--namespace", HOST_MODE_NAMESPACE]].concat();
            cluster.kubectl(&delete).unwrap();
        }
        wait_until("the new pod to have the message", REPORT_TIMEOUT, || {
            let found = host_mode_spool(cluster, standby).ok();
            Ok(found.is_some_and(|(spool, uid)| uid != old && spool.join(MESSAGE).exists()))
        })
        .unwrap();
        remove_namespace(cluster, HOST_MODE_NAMESPACE).unwrap();
    }
}
