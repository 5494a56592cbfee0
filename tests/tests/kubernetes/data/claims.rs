//! The status knows where the data is: on claims that are deleted, emptied, away or too small, and on pods in mode Host that have none.

mod extended {
    use pbx_tests::cluster::wait_until;
    use pbx_tests::scenario::storage::{CLASS, Volumes};
    use serde_json::json;

    use crate::data::desk::{Desk, NAMESPACE, PODS, TIMEOUT, with_volumes};
    use crate::support::test_cluster;

    /// Runs the command with which a message ends.
    fn follow(desk: &Desk, message: &str) {
        let (_, command) = message.rsplit_once("kubectl ").unwrap();
        desk.kubectl(command);
    }

    /// Nothing grows these volumes, whatever their class promises.
    fn assert_typo_is_reported_and_taken_back(desk: &Desk) {
        desk.kubectl(&format!(
            r#"patch storageclass {CLASS} -p {{"allowVolumeExpansion":true}}"#
        ));
        let resize = |size: &str| desk.change(&json!({"asterisk": {"storage": {"size": size}}}));
        for size in ["2Ti", "2Gi"] {
            resize(size);
            desk.wait_reason("VolumeGrowing", &format!("has 1Gi of the {size}"));
            let conditions = desk.watcher.view().status.conditions;
            assert!(conditions.iter().all(|one| one.type_ != "Stalled"));
        }
        resize("1Gi");
        desk.wait_clean();
        let requests = desk.kubectl("get pvc -o jsonpath={..spec.resources.requests.storage}");
        assert_eq!(requests.trim(), "1025Mi 1025Mi");
    }

    #[test]
    fn deleted_claims_hold_a_hibernation_until_their_remedy_has_saved_the_data() {
        let office = test_cluster();
        let volumes = Volumes::provide(office).unwrap();
        let desk = Desk::prepare(&office.cluster);
        desk.apply(with_volumes());
        let message = desk.leave_message();
        assert_typo_is_reported_and_taken_back(&desk);

        desk.kubectl("delete pvc --all --wait=false");
        desk.change(&json!({"hibernate": true}));
        desk.wait_reason("HibernationRefused", "deleted");
        desk.plugin(&["status"])
            .assert(3, &["ClaimDeleted", "HibernationRefused"]);
        follow(
            &desk,
            &desk.wait_reason("ClaimDeleted", "kubectl delete pod"),
        );
        volumes.replace_released(1).unwrap();
        desk.wait_reason("ClaimDeleted", "kubectl pbx switchover");
        // The claim that the StatefulSet has made again is marked too.
        let marks = desk.kubectl("get pvc -o jsonpath={..annotations}");
        assert_eq!(marks.matches("Prune=false").count(), 2, "{marks}");
        desk.wait_reason("StandbyReady", "");
        desk.plugin(&["switchover", "--yes"]).assert(0, &[]);
        follow(
            &desk,
            &desk.wait_reason("ClaimDeleted", "kubectl delete pod"),
        );
        volumes.replace_released(1).unwrap();

        desk.wait_reason("Hibernated", "");
        desk.change(&json!({"hibernate": false}));
        desk.wait_clean();
        for pod in PODS {
            assert_eq!(desk.message_on(pod).unwrap(), message);
        }
    }

    #[test]
    fn empty_volumes_are_a_loss_and_one_that_is_away_is_named() {
        let office = test_cluster();
        let volumes = Volumes::provide(office).unwrap();
        let desk = Desk::prepare(&office.cluster);
        desk.apply(with_volumes());
        desk.leave_message();
        desk.kubectl("delete pvc --all --wait=false");
        desk.kubectl("delete pods --all --grace-period=1");
        volumes.replace_released(2).unwrap();
        follow(&desk, &desk.wait_reason("DataLost", "kubectl annotate"));

        desk.leave_message();
        let machine = office
            .cluster
            .running_pod(NAMESPACE, "desk-1")
            .unwrap()
            .node;
        desk.change(&json!({"hibernate": true}));
        desk.wait_reason("Hibernated", "");
        desk.kubectl("delete pvc asterisk-data-desk-0 --wait=false");
        desk.wait_reason("ClaimDeleted", "Keep claim asterisk-data-desk-1");
        volumes.replace_released(1).unwrap();
        desk.kubectl(&format!("cordon {machine}"));
        desk.change(&json!({"hibernate": false}));
        desk.wait_reason("DataAway", "is on claim asterisk-data-desk-1,");
        desk.plugin(&["status"]).assert(3, &["DataAway"]);
        assert_eq!(desk.watcher.view().status.data.unwrap().lost_at, None);

        // The same claim returns, with nothing on it.
        volumes.empty(&machine.to_string()).unwrap();
        desk.kubectl(&format!("uncordon {machine}"));
        follow(&desk, &desk.wait_reason("DataLost", "kubectl annotate"));
        desk.wait_clean();
    }

    #[test]
    fn mode_host_replicates_voicemail_without_volumes_and_a_deleted_secret_is_named() {
        let desk = Desk::prepare(&test_cluster().cluster);
        desk.kubectl(&format!(
            "label namespace {NAMESPACE} --overwrite pod-security.kubernetes.io/enforce=privileged"
        ));
        desk.apply(json!({
            "asterisk": {"storage": {"ephemeral": true}},
            "network": {"mode": "Host", "vip": [{"address": "198.18.0.201/24", "interface": "eth0"}]},
        }));
        let message = desk.leave_message();

        desk.kubectl("delete secret desk-heartbeat");
        let words = ["Secret pbx-desk/desk-heartbeat does not exist"];
        for verb in [&["status"][..], &["check"], &["backup", "-"]] {
            let ran = desk.plugin(verb);
            assert_ne!(ran.code, 0, "{ran:?}");
            ran.assert(ran.code, &words);
        }
        let active = desk.wait_clean();
        let standby = PODS.into_iter().find(|pod| *pod != active).unwrap();
        desk.kubectl(&format!("delete pod {standby}"));
        wait_until("the new token", TIMEOUT * 2, || {
            Ok(desk.plugin(&["status"]).code == 0)
        })
        .unwrap();
        assert_eq!(desk.wait_clean(), active);
        assert_eq!(desk.message_on(standby).unwrap(), message);
    }
}
