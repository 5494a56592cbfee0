//! What a rollout does with the pods that it has not replaced yet.

mod extended {
    use pbx_tests::cluster::wait_until;
    use serde_json::json;

    use crate::shop::{PJSIP, Shop, TIMEOUT};

    fn with_tcp(settings: &str) -> serde_json::Value {
        json!({"pjsip.conf": format!("{PJSIP}[tcp]\ntype=transport\nprotocol=tcp\n{settings}\n")})
    }

    #[test]
    fn old_pod_that_only_the_new_template_can_cure_is_replaced() {
        // Asterisk cannot bind this transport without the Secret's certificate.
        let tls = "[tls]\ntype=transport\nprotocol=tls\nbind=0.0.0.0:5061\n\
            cert_file=/etc/asterisk/tls/tls.crt\npriv_key_file=/etc/asterisk/tls/tls.key\n";
        let files = json!({"pjsip.conf": format!("{PJSIP}{tls}")});
        let shop = Shop::new("old-pod", &files, &json!({}));
        let folder = tempfile::tempdir().unwrap();
        let request = "req -x509 -newkey rsa:2048 -nodes -keyout key -out crt -subj /CN=shop";
        let mut openssl = std::process::Command::new("openssl");
        pbx_tests::progress::output_of(openssl.current_dir(&folder).args(request.split(' ')))
            .unwrap();
        let path = folder.path().display();
        shop.kubectl(&format!(
            "create secret tls tls --cert {path}/crt --key {path}/key"
        ))
        .unwrap();
        let serving = shop
            .watcher
            .wait_until("an active", TIMEOUT, |view| view.status.active.is_some());
        // Only the active's pod becomes ready. One that never was is replaced at once.
        let active = serving.unwrap().status.active.unwrap();
        shop.kubectl(&format!(
            "wait pod/{active} --for=condition=Ready --timeout=90s"
        ))
        .unwrap();

        let source = json!({"secret": "tls", "folder": "tls"});
        shop.patch(&json!({"asterisk": {"config": {"sources": [source]}}}));
        let status = shop.wait("Healthy", "all pods have the present configuration");
        assert_eq!(status.data.unwrap().lost_at, None);
    }

    #[test]
    fn changed_files_move_the_role_into_no_pod_that_is_to_be_replaced() {
        let shop = Shop::new(
            "doomed-pod",
            &with_tcp("bind=0.0.0.0:5060"),
            &json!({"nodes": 3}),
        );
        let before = shop.wait("Healthy", "2 of 2 standbys");
        // The first new pod finds no machine, so the other standby is next for as long as the test needs.
        shop.kubectl("cordon --selector=kubernetes.io/hostname")
            .unwrap();
        shop.patch(&json!({"asterisk": {"tolerations": [{"key": "new"}]}}));
        shop.wait("Unschedulable", "");
        shop.set_files(&with_tcp("bind=0.0.0.0:5060\ntos=cs3"));
        let active = || shop.watcher.view().status.active;
        wait_until("a move, or its wait", TIMEOUT, || {
            Ok(active() != before.active || shop.warnings().contains("is about to be replaced"))
        })
        .unwrap();
        assert_eq!(active(), before.active);

        shop.kubectl("uncordon --selector=kubernetes.io/hostname")
            .unwrap();
        let after = shop.wait("Healthy", "all pods have the present configuration");
        assert_ne!(after.config_hash, before.config_hash);
        assert_eq!(after.counts.switchovers, before.counts.switchovers + 1);
        assert_eq!(after.counts.failovers, before.counts.failovers);
    }
}
