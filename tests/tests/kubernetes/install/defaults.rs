//! The shortest manifest loses nothing, and shows nothing.

mod extended {
    use std::net::SocketAddrV4;
    use std::time::Duration;

    use pbx_crds::names::HTTP_PORT;
    use pbx_tests::call::Call;
    use pbx_tests::cluster::volumes::DEFAULT_CLASS;
    use pbx_tests::cluster::{Cluster, wait_until};
    use pbx_tests::http;
    use pbx_tests::test_cluster::NAMESPACE;
    use serde_json::json;

    use crate::data::desk::{Desk, PODS, TIMEOUT};
    use crate::support::test_cluster;

    #[test]
    fn the_data_outlives_the_manifest_and_the_status_needs_a_token() {
        let office = test_cluster();
        let desk = Desk::prepare(&office.cluster);
        desk.apply(json!({}));
        let (message, active) = (desk.leave_message(), desk.wait_clean());
        desk.shell(&active, "echo 1 > /var/log/asterisk/master.db")
            .unwrap();
        desk.kubectl("delete pbx desk --cascade=foreground");
        desk.apply(json!({}));
        desk.wait_reason("AllNodesReady", "");
        desk.wait_clean();
        for pod in PODS {
            assert_eq!(desk.message_on(pod).unwrap(), message);
        }
        desk.shell(&active, "test -s /var/log/asterisk/master.db")
            .unwrap();
        desk.plugin(&["records"]).assert(0, &["VoiceMail"]);
        let refusal = desk.shell(&active, "asterisk -rx 'dialplan save'").unwrap();
        assert!(refusal.contains("Failed to create file"), "{refusal}");
        let memory = desk.kubectl(
            "get pods -o jsonpath={.items[*].spec.containers[0].resources.requests.memory}",
        );
        assert_eq!(memory.trim(), "64Mi 64Mi");

        let (client, _) = office.client().unwrap();
        let sidecar = SocketAddrV4::new(office.serving_address().unwrap(), HTTP_PORT);
        http::get(&client, sidecar, "/metrics").unwrap();
        let refusal = http::get(&client, sidecar, "/v1/status").unwrap_err();
        assert!(refusal.to_string().contains("403"), "{refusal}");
    }

    #[test]
    fn an_eviction_takes_the_call_along_and_autoscalers_spare_only_the_active() {
        let office = test_cluster();
        let assert_spared = || {
            let path = r"--output=jsonpath={.items[?(@.metadata.annotations.karpenter\.sh/do-not-disrupt)].metadata.name}";
            wait_until("the annotation on the active alone", TIMEOUT, || {
                let spared =
                    office
                        .cluster
                        .kubectl(&["get", "pods", "--namespace", NAMESPACE, path])?;
                Ok(spared.trim() == office.active()?)
            })
            .unwrap();
        };
        assert_spared();
        let ((namespace, client), active) =
            (office.client().unwrap(), office.active_pod().unwrap());
        let mut call =
            Call::begin_with_audio(&namespace, client, office.service().unwrap(), "100").unwrap();
        std::thread::sleep(Duration::from_secs(1));
        let machine = active.node.to_string();
        std::thread::scope(|scope| {
            scope.spawn(|| call.wait_reinvite(TIMEOUT).unwrap());
            let drain = [
                "drain",
                &machine,
                "--delete-emptydir-data",
                "--pod-selector=pbxha.dev/cluster",
                "--timeout=90s",
            ];
            office.cluster.kubectl(&drain).unwrap();
        });
        office.cluster.kubectl(&["uncordon", &machine]).unwrap();
        office.wait_healthy().unwrap();
        assert_spared();
        std::thread::scope(|scope| {
            scope.spawn(|| call.wait_reinvite(TIMEOUT).unwrap());
            let switchover =
                pbx_tests::ctl::kubectl_pbx(&office.cluster, NAMESPACE, &["switchover", "--yes"]);
            switchover.unwrap().assert(0, &["1 went on"]);
        });
        assert_spared();
        call.hang_up().unwrap();
    }

    struct NoDefaultClass<'a>(&'a Cluster);

    impl NoDefaultClass<'_> {
        fn set(&self, is_default: bool) -> anyhow::Result<String> {
            let annotation = format!("storageclass.kubernetes.io/is-default-class={is_default}");
            self.0.kubectl(&[
                "annotate",
                "storageclass",
                DEFAULT_CLASS,
                "--overwrite",
                &annotation,
            ])
        }
    }

    impl Drop for NoDefaultClass<'_> {
        fn drop(&mut self) {
            if let Err(error) = self.set(true) {
                eprintln!("the cluster has no default StorageClass: {error:#}");
            }
        }
    }

    #[test]
    fn without_a_default_class_a_new_cluster_waits_and_both_ways_out_work() {
        let cluster = NoDefaultClass(&test_cluster().cluster);
        cluster.set(false).unwrap();
        for way_out in [
            json!({"storageClassName": DEFAULT_CLASS}),
            json!({"ephemeral": true}),
        ] {
            let desk = Desk::prepare(cluster.0);
            desk.apply(json!({}));
            let message = desk.wait_reason("VolumePending", "storage.storageClassName");
            assert!(message.contains("storage.ephemeral"), "{message}");
            desk.change(&json!({"asterisk": {"storage": way_out}}));
            desk.wait_clean();
        }
    }
}
