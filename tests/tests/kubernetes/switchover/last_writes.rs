//! Planned moves of pods lose nothing that the old Asterisk had acknowledged. The tests on hosts have the default run.

mod extended {
    use std::net::SocketAddrV4;
    use std::time::Duration;

    use pbx_crds::names::SWITCHOVER_ANNOTATION;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::office::write_load::{EXTENSIONS, WriteLoad, phones};
    use pbx_tests::test_cluster::{self, SIP_PORT, is_healthy_and_current};
    use pbx_tests::watcher::Watcher;
    use serde_json::json;

    use crate::support::test_cluster;

    const NAMESPACE: &str = "pbx-writes";
    const NAME: &str = "shop";
    const VIP: &str = "198.18.0.200";
    const WAIT_TIMEOUT: Duration = Duration::from_mins(2);
    const MOVES: [&str; 5] = ["Immediate", "delete", "Drain", "Move", "WhenIdle"];

    fn manifest(has_vip: bool) -> String {
        let bind = if has_vip { VIP } else { "0.0.0.0" };
        let pjsip = format!(
            "[udp]\ntype=transport\nbind={bind}:{SIP_PORT}\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n{}",
            phones()
        );
        let files =
            json!({"pjsip.conf": pjsip, "extensions.conf": format!("[default]\n{EXTENSIONS}")});
        let mut spec = json!({"asterisk": {"config": {"configMap": NAME}}});
        if has_vip {
            spec["network"] = json!({"mode": "Host", "vip": [{"address": format!("{VIP}/24"), "interface": "eth0"}]});
        }
        let items = [
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": NAME}, "data": files}),
            json!({"apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster", "metadata": {"name": NAME}, "spec": spec}),
        ];
        json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()
    }

    /// Makes each move under load: `delete` deletes the active's pod, and all others are strategies.
    fn move_under_load(has_vip: bool, keys_per_second: u32, moves: &[&str]) {
        let cluster = &test_cluster().cluster;
        let kubectl = |arguments: &[&str]| {
            cluster.kubectl(&[&["--namespace", NAMESPACE], arguments].concat())
        };
        test_cluster::remove_namespace(cluster, NAMESPACE).unwrap();
        test_cluster::create_namespace(cluster, NAMESPACE).unwrap();
        let privileged = "pod-security.kubernetes.io/enforce=privileged";
        kubectl(&["label", "namespace", NAMESPACE, "--overwrite", privileged]).unwrap();
        cluster
            .apply_text(&["--namespace", NAMESPACE], &manifest(has_vip))
            .unwrap();
        let watcher = Watcher::start(cluster, NAMESPACE, NAME).unwrap();
        let healthy_active = || {
            let view =
                watcher.wait_until("a healthy cluster", WAIT_TIMEOUT, is_healthy_and_current);
            view.unwrap().status.active.unwrap()
        };
        healthy_active();
        let service =
            || kubectl(&["get", "service", NAME, "-o", "jsonpath={.spec.clusterIP}"]).unwrap();
        let address = if has_vip { VIP.to_owned() } else { service() };
        let target = SocketAddrV4::new(address.trim().parse().unwrap(), SIP_PORT);
        let used =
            ["shop-0", "shop-1"].map(|pod| cluster.running_pod(NAMESPACE, pod).unwrap().node);
        let client = *cluster
            .nodes()
            .iter()
            .find(|node| !used.contains(node))
            .unwrap();
        let (namespace, client) = (cluster.netns_of_node(client), cluster.address_of(client));
        let mut load = WriteLoad::new(&namespace, client, target, keys_per_second).unwrap();
        for (number, &how) in moves.iter().enumerate() {
            let active = healthy_active();
            let successor = if active == "shop-0" {
                "shop-1"
            } else {
                "shop-0"
            };
            let pause = load.during(|| {
                let request = format!("{SWITCHOVER_ANNOTATION}=any {how} #{number}");
                match how {
                    "delete" => kubectl(&["delete", "pod", &active, "--wait=false"])?,
                    _ => kubectl(&["annotate", "pbxcluster", NAME, "--overwrite", &request])?,
                };
                wait_until("the move", WAIT_TIMEOUT, || {
                    Ok(watcher.view().status.active.as_deref() == Some(successor))
                })
            });
            println!(
                "move {number}, {how}: a pause of {:?}, {} writes so far",
                pause.unwrap(),
                load.acknowledged
            );
            let config = "/run/pbx-ha/config/current/asterisk.conf";
            load.verify(|command| {
                kubectl(&[
                    "exec", successor, "-c", "asterisk", "--", "asterisk", "-C", config, "-rx",
                    command,
                ])
            })
            .unwrap();
        }
        test_cluster::remove_namespace(cluster, NAMESPACE).unwrap();
    }

    #[test]
    fn hundred_moves_behind_a_service_lose_nothing() {
        move_under_load(false, 10, &MOVES.repeat(20));
    }

    /// Its sidecar has none of Asterisk's folders at their own paths.
    #[test]
    fn pod_of_mode_host_without_a_volume_delivers_its_last_writes() {
        move_under_load(true, 40, &MOVES[..2]);
    }
}
