//! The line of `kubectl get pbx` tells whether the phones work.

mod extended {
    use std::time::{Duration, Instant};

    use pbx_crds::status::NodeState;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::kubectl_pbx;
    use pbx_tests::scenario::storage::SharedClaim;
    use pbx_tests::test_cluster::OPERATOR_NAMESPACE;
    use pbx_tests::watcher::View;
    use serde_json::{Value, json};

    use crate::shop::{PJSIP, Shop, TIMEOUT};

    #[test]
    fn a_wait_follows_changed_files_and_none_that_cut_off_the_phones_are_applied() {
        let shop = Shop::new("line-files", &json!({"pjsp.conf": PJSIP}), &json!({}));
        shop.wait("NoListener", "pjsip.conf is missing");
        let change = |files: Value, timeout: u8| {
            shop.set_files(&files);
            shop.kubectl(&format!(
                "wait pbx/shop --for=condition=Ready --timeout={timeout}s"
            ))
        };
        change(json!({"pjsip.conf": PJSIP}), 90).unwrap();
        let first = shop.wait("Healthy", "").config_hash;

        change(
            json!({"pjsip.conf": PJSIP, "extensions.conf": "[added]\nexten => 1,1,Busy()\n"}),
            90,
        )
        .unwrap();
        let dialplan = kubectl_pbx(
            shop.cluster,
            shop.namespace,
            &["console", "--", "dialplan show added"],
        );
        dialplan.unwrap().assert(0, &["Busy()"]);
        let second = shop.wait("Healthy", "").config_hash;
        assert_ne!(first, second);

        change(json!({"extensions.conf": "[added]\n"}), 15).unwrap_err();
        assert_eq!(
            shop.wait("ConfigRejected", "pjsip.conf is missing")
                .config_hash,
            second
        );

        shop.set_files(&json!({"pjsip.conf": PJSIP.replace("5060", "5070")}));
        assert_eq!(
            shop.wait("ConfigRejected", "SIP listens on UDP 5070")
                .config_hash,
            second
        );
        shop.patch(&json!({"network": {"service": {"ports": [{"name": "sip-udp", "port": 5060, "targetPort": 5070, "protocol": "UDP"}]}}}));
        assert_ne!(shop.wait("Healthy", "").config_hash, second);
    }

    #[test]
    fn a_secret_is_named_before_the_first_start_and_under_running_pods_and_so_is_a_balancer() {
        let shop = Shop::new(
            "line-secret",
            &json!({"pjsip.conf": PJSIP}),
            &json!({"asterisk.config.secrets": ["passwords"]}),
        );
        let named = "the Secret line-secret/passwords does not exist";
        shop.wait("SecretMissing", named);
        wait_until("no standby", TIMEOUT, || {
            Ok(shop
                .watcher
                .view()
                .status
                .nodes
                .iter()
                .all(|it| it.state == NodeState::Dead))
        })
        .unwrap();
        let status = kubectl_pbx(shop.cluster, shop.namespace, &["status"]).unwrap();
        status.assert(4, &[named]);
        assert!(
            !status.output.contains("start its machine"),
            "{}",
            status.output
        );

        let create = "create secret generic passwords --from-literal=passwords.conf=";
        shop.kubectl(create).unwrap();
        shop.wait("Healthy", "");
        shop.kubectl("delete secret passwords").unwrap();
        assert_eq!(
            shop.wait("SecretMissing", named).ready_nodes.unwrap(),
            "2/2"
        );
        shop.kubectl(create).unwrap();
        shop.wait("Healthy", "");

        shop.patch(&json!({"network": {"service": {"type": "LoadBalancer"}}}));
        assert_eq!(
            shop.wait("LoadBalancerPending", "an address yet").address,
            None
        );
        let given = json!({"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.50"}]}}});
        shop.kubectl(&format!(
            "patch service shop --subresource=status --type=merge -p {given}"
        ))
        .unwrap();
        assert_eq!(shop.wait("Healthy", "").address.unwrap(), "192.0.2.50");
        assert!(!shop.warnings().contains("LoadBalancerPending"));
    }

    #[test]
    fn a_start_a_rollout_and_a_first_backup_raise_no_warning() {
        let shop = Shop::new("line-quiet", &json!({"pjsip.conf": PJSIP}), &json!({}));
        shop.wait("Healthy", "");
        let claim = SharedClaim::provide(shop.cluster, shop.namespace).unwrap();
        std::fs::create_dir_all(&claim.folder).unwrap();
        std::os::unix::fs::chown(&claim.folder, Some(101), Some(101)).unwrap();
        shop.patch(&json!({"backups": {"claimName": SharedClaim::NAME, "schedule": "* * * * *", "retention": {"count": 3}}}));
        shop.wait("Rolling", "");
        let has_backup = |view: &View| {
            view.status
                .backups
                .as_ref()
                .is_some_and(|it| it.last_good_at.is_some())
        };
        shop.watcher
            .wait_until("a backup", TIMEOUT, has_backup)
            .unwrap();
        shop.wait("Healthy", "");
        assert_eq!(shop.warnings(), "");
    }

    #[test]
    fn the_line_is_right_within_twenty_seconds_when_the_operator_dies_with_the_active() {
        let shop = Shop::new(
            "line-operator",
            &json!({"pjsip.conf": PJSIP}),
            &json!({"nodes": 3}),
        );
        let status = shop.wait("Healthy", "");
        let lease = [
            "get",
            "lease",
            "pbx-ha-operator",
            "-n",
            OPERATOR_NAMESPACE,
            "-o=jsonpath={.spec.holderIdentity}",
        ];
        let leader = shop.cluster.kubectl(&lease).unwrap();
        let machine = shop
            .cluster
            .running_pod(OPERATOR_NAMESPACE, leader.trim())
            .unwrap()
            .node;
        let doomed = status
            .nodes
            .iter()
            .find(|it| it.node_name == Some(machine.to_string()))
            .unwrap()
            .name
            .clone();
        if status.active.as_ref() != Some(&doomed) {
            kubectl_pbx(
                shop.cluster,
                shop.namespace,
                &["switchover", &doomed, "--yes"],
            )
            .unwrap()
            .assert(0, &[]);
        }
        let is_settled = |view: &View| {
            view.status.active.as_ref() == Some(&doomed)
                && view.status.ready_nodes.as_deref() == Some("3/3")
        };
        shop.watcher
            .wait_until("the active beside the operator", TIMEOUT, is_settled)
            .unwrap();

        let began = Instant::now();
        shop.cluster.crash(machine).unwrap();
        let told = shop.watcher.wait_until("the dead node", TIMEOUT, |view| {
            let is_dead = view
                .status
                .nodes
                .iter()
                .any(|it| it.name == doomed && it.state == NodeState::Dead);
            is_dead
                && view.status.active.is_some()
                && view.status.ready_nodes.as_deref() == Some("2/3")
        });
        let took = began.elapsed();
        eprintln!("the status was right after {took:?}");
        assert_ne!(told.unwrap().status.summary.unwrap(), "Healthy");
        assert!(took < Duration::from_secs(20), "{took:?}");
    }
}
