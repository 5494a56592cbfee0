//! Machines that are being deleted, that the load balancer excludes, or that have the only API server.

mod extended {
    use std::net::SocketAddrV4;
    use std::time::Duration;

    use pbx_crds::PbxClusterStatus;
    use pbx_tests::call::Call;
    use pbx_tests::cluster::{Cluster, wait_until};
    use pbx_tests::test_cluster::SIP_PORT;
    use serde_json::{Value, json};

    use crate::shop::{PJSIP, Shop};
    use crate::support::test_cluster;

    const EXCLUDED: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
    const CONTROL_PLANE: &str = "node-role.kubernetes.io/control-plane";
    const TIMEOUT: Duration = Duration::from_mins(1);

    /// Takes the tests' labels off the machines, and lets a deleted one register again.
    struct Machines(&'static Cluster);

    impl Machines {
        fn kubectl(&self, line: &str) -> anyhow::Result<String> {
            self.0.kubectl(&line.split(' ').collect::<Vec<_>>())
        }

        fn restore(&self) -> anyhow::Result<()> {
            self.kubectl(&format!("label nodes --all {EXCLUDED}- {CONTROL_PLANE}-"))?;
            let held = "get nodes -o jsonpath={.items[?(@.metadata.finalizers)].metadata.name}";
            for node in self.kubectl(held)?.split_whitespace() {
                self.kubectl(&format!(
                    r#"patch node {node} -p {{"metadata":{{"finalizers":null}}}}"#
                ))?;
                self.0.restart_agents()?;
                let ready = format!("wait node/{node} --for=condition=Ready");
                wait_until("the machine's return", TIMEOUT, || {
                    Ok(self.kubectl(&ready).is_ok())
                })?;
            }
            Ok(())
        }
    }

    impl Drop for Machines {
        fn drop(&mut self) {
            if let Err(error) = self.restore() {
                eprintln!("cannot restore the machines: {error:#}");
            }
        }
    }

    fn files() -> Value {
        json!({
            "pjsip.conf": format!("{PJSIP}[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n"),
            "extensions.conf": "[default]\nexten => 100,1,Answer()\n same => n,Echo()\n",
        })
    }

    fn machine_of(status: &PbxClusterStatus, pod: &str) -> String {
        let node = status.nodes.iter().find(|it| it.name == pod).unwrap();
        node.node_name.clone().unwrap()
    }

    fn wait_active(shop: &Shop, pod: &str) {
        let found = shop.watcher.wait_until(pod, TIMEOUT, |view| {
            view.status.active.as_deref() == Some(pod)
        });
        found.unwrap();
    }

    /// A call from a machine without a pod, to the Service or to `pod`.
    fn call(shop: &Shop, pod: Option<&str>) -> Call {
        let status = shop.watcher.view().status;
        let used = ["shop-0", "shop-1"].map(|pod| machine_of(&status, pod));
        let mut nodes = shop.cluster.nodes().iter().copied();
        let free = nodes.find(|it| !used.contains(&it.to_string())).unwrap();
        let address = shop.kubectl(&match pod {
            Some(pod) => format!("get pod {pod} -o jsonpath={{.status.podIP}}"),
            None => "get service shop -o jsonpath={.spec.clusterIP}".into(),
        });
        let target = SocketAddrV4::new(address.unwrap().parse().unwrap(), SIP_PORT);
        let (namespace, client) = (
            shop.cluster.netns_of_node(free),
            shop.cluster.address_of(free),
        );
        Call::begin_with_audio(&namespace, client, target, "100").unwrap()
    }

    #[test]
    fn role_leaves_an_excluded_machine_with_its_call_and_only_for_a_better_one() {
        let spec =
            json!({"network.service.type": "LoadBalancer", "failover.preferredNode": "shop-0"});
        let shop = Shop::new("excluded", &files(), &spec);
        let machines = Machines(shop.cluster);
        shop.wait("LoadBalancerPending", "");
        let address = r#"{"status":{"loadBalancer":{"ingress":[{"ip":"198.19.1.1"}]}}}"#;
        shop.kubectl(&format!(
            "patch service shop --subresource=status -p {address}"
        ))
        .unwrap();
        wait_active(&shop, "shop-0");
        let before = shop.wait("Healthy", "");
        let [preferred, other] = ["shop-0", "shop-1"].map(|pod| machine_of(&before, pod));
        let mut call = call(&shop, None);

        machines
            .kubectl(&format!("label node {other} {EXCLUDED}="))
            .unwrap();
        shop.wait("OneMachine", "load balancer excludes");
        machines
            .kubectl(&format!("label node {preferred} {EXCLUDED}="))
            .unwrap();
        shop.wait("Healthy", "");
        std::thread::sleep(Duration::from_secs(5));
        assert_eq!(shop.watcher.view().status.epoch, before.epoch);

        machines
            .kubectl(&format!("label node {other} {EXCLUDED}-"))
            .unwrap();
        call.wait_reinvite(TIMEOUT).unwrap();
        wait_active(&shop, "shop-1");
        // The preferred node has been ready for long enough, and does not get the role back.
        shop.wait("OneMachine", "load balancer excludes");
        std::thread::sleep(Duration::from_secs(35));
        let after = shop.watcher.view().status;
        assert_eq!(after.active.as_deref(), Some("shop-1"));
        assert_eq!(after.counts.switchovers, before.counts.switchovers + 1);
        call.hang_up().unwrap();
    }

    #[test]
    fn role_leaves_a_machine_that_is_being_deleted_and_its_last_call_keeps_the_drain_away() {
        let shop = Shop::new(
            "deleted-machine",
            &files(),
            &json!({"calls.recover": false}),
        );
        let machines = Machines(shop.cluster);
        let before = shop.wait("Healthy", "");
        let old = before.active.clone().unwrap();
        let new = if old == "shop-0" { "shop-1" } else { "shop-0" };
        let call = call(&shop, Some(&old));
        let wait_protected = |pods: &str| {
            let get = r"get pods -o jsonpath={.items[?(@.metadata.annotations.karpenter\.sh/do-not-disrupt)].metadata.name}";
            wait_until(pods, TIMEOUT, || Ok(shop.kubectl(get)? == pods)).unwrap();
        };

        // As Karpenter does when a machine expires.
        let machine = machine_of(&before, &old);
        let finalizer = r#"{"metadata":{"finalizers":["example.com/drain"]}}"#;
        machines
            .kubectl(&format!("patch node {machine} -p {finalizer}"))
            .unwrap();
        machines
            .kubectl(&format!("delete node {machine} --wait=false"))
            .unwrap();
        wait_active(&shop, new);
        wait_protected("shop-0 shop-1");
        call.hang_up().unwrap();
        wait_protected(new);
        assert_eq!(shop.watcher.view().status.counts.failovers, 0);
    }

    #[test]
    fn pods_avoid_the_only_api_server_but_not_by_sharing_a_machine_and_then_say_so() {
        let office = test_cluster();
        let machines = Machines(&office.cluster);
        // The scheduler would otherwise like this one best.
        let used = [0, 1].map(|node| office.pod_at(node).unwrap().node);
        let mut nodes = office.cluster.nodes().iter();
        let server = nodes.find(|it| !used.contains(it)).unwrap().to_string();
        machines
            .kubectl(&format!("label node {server} {CONTROL_PLANE}=true"))
            .unwrap();
        let shop = Shop::new("api-server", &files(), &json!({}));
        let before = shop.wait("Healthy", "");
        let used = ["shop-0", "shop-1"].map(|pod| machine_of(&before, pod));
        assert!(!used.contains(&server), "{used:?}");

        let standby = usize::from(before.active.as_deref() == Some("shop-0"));
        machines
            .kubectl(&format!("cordon {}", used[standby]))
            .unwrap();
        shop.kubectl(&format!("delete pod shop-{standby}")).unwrap();
        let after = shop.wait("OneMachine", &format!("{server} has the only API server"));
        let redundant = after.conditions.iter().find(|it| it.type_ == "Redundant");
        assert_eq!(redundant.unwrap().status, "False");
    }
}
