//! Changes of Asterisk's configuration on Kubernetes.
//! `cargo xtask bench asterisk` measures their effect on calls.

use std::fmt::Write;
use std::time::Duration;

use pbx_tests::call::Call;
use pbx_tests::clock::Moment;
use pbx_tests::cluster::wait_until;
use pbx_tests::scenario::kills::kill_asterisk;
use pbx_tests::scenario::planned_moves::{ForwardingPbx, write_files};
use pbx_tests::scenario::pods::{delete_all, pod_uids, wait_pods_replaced_within};
use pbx_tests::scenario::sip_port::move_sip_port;
use pbx_tests::test_cluster::{NAME, NAMESPACE, SIP_PORT, TestCluster, apply};
use pbx_tests::watcher::Change;
use serde_json::json;

use crate::support::test_cluster;

/// Time for kubelet to sync the files, both nodes to try them and the operator to report.
const REJECTION_TIMEOUT: Duration = Duration::from_mins(3);
/// The timeout for saving a configuration as last good, which happens after it has served for ten seconds.
const LAST_GOOD_TIMEOUT: Duration = Duration::from_secs(40);
/// Time for both pods to terminate gracefully and their replacements to start.
const REPLACEMENT_TIMEOUT: Duration = Duration::from_secs(90);
const BROKEN: &str = "[modules]\nautoload = yes\nrequire = no_such_module.so\n";

fn reason(view: &pbx_tests::watcher::View) -> Option<(String, String)> {
    let conditions = view.status.conditions.iter();
    let mut found = conditions.filter(|condition| condition.type_ == "Progressing");
    found
        .next()
        .map(|condition| (condition.reason.clone(), condition.message.clone()))
}

fn last_good_hash(office: &TestCluster) -> anyhow::Result<String> {
    let secret = format!("{NAME}-last-good");
    let template = "go-template={{with .data}}{{with .hash}}{{. | base64decode}}{{end}}{{end}}";
    let get = [
        "get",
        "secret",
        &secret,
        "--namespace",
        NAMESPACE,
        "-o",
        template,
    ];
    office.cluster.kubectl(&get)
}

mod extended {
    use super::*;

    /// Sixteen `ConfigMap`s of 960 kB each, so that the image's files still fit into 16 MiB. The first three are dialplan, and the others stand for sounds.
    fn large_files(revision: usize) -> serde_json::Value {
        let map = |part: usize| {
            let mut text = String::new();
            for line in 0..12_000 {
                if line % 100 == 0 {
                    writeln!(text, "[c{part}-{line}]").unwrap();
                }
                writeln!(text, "exten => {line:05},1,NoOp({revision:056})").unwrap();
            }
            let file = format!("{part}.{}", if part < 3 { "conf" } else { "ulaw" });
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": format!("part-{part}")}, "data": {file: text}})
        };
        json!({"apiVersion": "v1", "kind": "List", "items": (0..16).map(map).collect::<Vec<_>>()})
    }

    #[test]
    fn largest_configuration_survives_four_reloads_and_a_failover() {
        let office = test_cluster();
        let write = |revision| {
            let options = ["--server-side", "--namespace", NAMESPACE];
            office
                .cluster
                .apply_text(&options, &large_files(revision).to_string())
                .unwrap();
        };
        let set_sources = |sources: serde_json::Value| {
            let (old, patch) = (
                pod_uids(office),
                json!({"spec": {"asterisk": {"config": {"sources": sources}}}}),
            );
            office
                .patch("pbxcluster", NAME, &patch.to_string())
                .unwrap();
            wait_pods_replaced_within(office, &old, REJECTION_TIMEOUT).unwrap();
            office.wait_healthy().unwrap().status.epoch
        };
        write(0);
        let epoch = set_sources(
            (0..16)
                .map(|part| json!({"configMap": format!("part-{part}"), "folder": "parts"}))
                .collect(),
        );
        let (old, (netns, client), service) = (
            pod_uids(office),
            office.client().unwrap(),
            office.service().unwrap(),
        );
        for revision in 1..=4 {
            write(revision);
            let dialplan = format!(
                "[default]\nexten => {revision},1,Answer()\n same => n,Echo()\n#include parts/*.conf\n"
            );
            write_files(office, &json!({"extensions.conf": dialplan})).unwrap();
            wait_until("the new dialplan", REJECTION_TIMEOUT, || {
                std::thread::sleep(Duration::from_millis(500));
                Ok(Call::begin(&netns, client, service, &revision.to_string())
                    .and_then(Call::hang_up)
                    .is_ok())
            })
            .unwrap();
        }
        assert_eq!(
            (
                office.wait_healthy().unwrap().status.epoch,
                pod_uids(office)
            ),
            (epoch, old)
        );
        kill_asterisk(office).unwrap();
        Call::begin(&netns, client, service, "4")
            .unwrap()
            .hang_up()
            .unwrap();
        apply(&office.cluster).unwrap();
        set_sources(json!(null));
    }

    #[test]
    fn invalid_configuration_never_reaches_the_active_and_sets_a_condition() {
        let office = test_cluster();
        let before = office.watcher.view().status;
        let (old, active) = (pod_uids(office), office.active_pod().unwrap());
        let asterisk = office.asterisk_of(&active).unwrap().pid;
        let begun_at = Moment::now();
        write_files(office, &json!({ "modules.conf": BROKEN })).unwrap();
        let reported =
            office
                .watcher
                .wait_until("the refusal in the conditions", REJECTION_TIMEOUT, |view| {
                    reason(view).is_some_and(|(reason, _)| reason == "ConfigRejected")
                });
        // Restore valid files for the next test before asserting.
        write_files(office, &json!({ "modules.conf": null })).unwrap();
        apply(&office.cluster).unwrap();
        let (_, message) = reason(&reported.unwrap()).unwrap();
        println!("{message}");
        assert!(message.contains("is not applied"), "{message}");
        let after = office.wait_healthy().unwrap().status;
        assert_eq!((after.active, after.epoch), (before.active, before.epoch));
        assert_eq!(pod_uids(office), old, "a pod was replaced");
        assert_eq!(office.asterisk_of(&active).unwrap().pid, asterisk);
        let seen = office.watcher.seen_since(begun_at);
        let is_down =
            |change: &Change| matches!(change, Change::Status(status) if status.active.is_none());
        assert!(!seen.iter().any(|seen| is_down(&seen.change)));
    }

    #[test]
    fn service_follows_sip_port_change_with_a_short_outage() {
        // Change the port, then change it back.
        for port in [5070, SIP_PORT] {
            let gap_ms = move_sip_port(test_cluster(), port).unwrap();
            println!("to port {port}: {gap_ms:.0} ms without an answer");
            assert!(gap_ms < 2500.0, "{gap_ms} ms without an answer");
        }
        let default = r#"{"spec":{"network":null}}"#;
        test_cluster().patch("pbxcluster", NAME, default).unwrap();
    }

    #[test]
    fn configuration_change_is_reloaded_without_replacing_pods() {
        let pbx = ForwardingPbx::open(test_cluster(), false).unwrap();
        let (outcome, took) = pbx.reload(10).unwrap();
        println!("the active answers by the new files after {took:?}: {outcome:?}");
        assert_eq!((outcome.held.failed, outcome.fresh.failed), (0, 0));
    }

    #[test]
    fn last_good_configuration_serves_after_all_pods_are_lost_with_invalid_files() {
        lose_all_pods_with("[udp\ntype=transport\n", "pjsip.conf:1: ");
    }

    #[test]
    fn no_pod_starts_with_a_password_from_the_environment() {
        let pjsip = "[udp]\ntype=transport\nbind=0.0.0.0\n[100]\ntype=auth\nusername=100\npassword=${ENV(PW)}\n";
        lose_all_pods_with(pjsip, "pjsip.conf:7: Asterisk does not expand ENV()");
    }

    #[test]
    fn files_that_only_a_trial_refuses_stay_refused_after_all_pods_are_lost() {
        let office = test_cluster();
        let good = office.wait_healthy().unwrap().status.config_hash.unwrap();
        wait_until("the configuration to be kept", LAST_GOOD_TIMEOUT, || {
            Ok(last_good_hash(office)? == good)
        })
        .unwrap();
        write_files(
            office,
            &json!({"extensions.conf": "[default]\nextem => 100,1,Answer()\n"}),
        )
        .unwrap();
        delete_all(office).unwrap();
        let reported =
            office
                .watcher
                .wait_until("an active, and the refusal", REPLACEMENT_TIMEOUT, |view| {
                    view.status.active.is_some()
                        && reason(view).is_some_and(|(reason, message)| {
                            reason == "ConfigRejected" && message.contains("extem")
                        })
                });
        apply(&office.cluster).unwrap();
        assert_eq!(reported.unwrap().status.config_hash, Some(good));
        let is_complete = |view: &_| reason(view).is_some_and(|(reason, _)| reason == "Complete");
        office
            .watcher
            .wait_until("the fixed files", REJECTION_TIMEOUT, is_complete)
            .unwrap();
        office.wait_healthy().unwrap();
    }

    /// The only remaining copy of the good files is the one that the active's sidecar saved.
    fn lose_all_pods_with(pjsip: &str, fault: &str) {
        let office = test_cluster();
        let good = office.wait_healthy().unwrap().status.config_hash.unwrap();
        wait_until("the configuration to be kept", LAST_GOOD_TIMEOUT, || {
            Ok(last_good_hash(office)? == good)
        })
        .unwrap();
        write_files(office, &json!({ "pjsip.conf": pjsip })).unwrap();
        delete_all(office).unwrap();
        let reported = office.watcher.wait_until(
            "an active with the kept files",
            REPLACEMENT_TIMEOUT,
            |view| {
                // The first pod gets the files from the Secret; the second may get them from the first.
                let is_reported = reason(view).is_some_and(|(reason, message)| {
                    reason == "ConfigRejected"
                        && message.contains("the last good configuration")
                        && message.contains(fault)
                });
                view.status.active.is_some() && is_reported
            },
        );
        let is_restored_from_secret = ["office-0", "office-1"].into_iter().any(|pod| {
            let log = ["logs", pod, "--container=sidecar", "--namespace", NAMESPACE];
            let log = office.cluster.kubectl(&log);
            log.is_ok_and(|log| log.contains("of the Secret office-last-good"))
        });
        // Restore valid files for the next test before asserting.
        apply(&office.cluster).unwrap();
        let status = reported.unwrap().status;
        assert!(is_restored_from_secret);
        assert_eq!(status.config_hash, Some(good));
        office
            .watcher
            .wait_until("the fixed files", REJECTION_TIMEOUT, |view| {
                reason(view).is_some_and(|(reason, _)| reason == "Complete")
            })
            .unwrap();
        office.wait_healthy().unwrap();
    }
}
