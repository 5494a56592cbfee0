//! The installation of the manual: a release folder is pushed to a registry on the cluster's network, and the nodes pull from there.

mod extended {
    use std::net::SocketAddrV4;
    use std::time::Duration;

    use pbx_tests::call::Call;
    use pbx_tests::cluster::{Cluster, REGISTRY, wait_until};
    use pbx_tests::progress::output_of;
    use pbx_tests::release_folder::{Registry, ReleaseFolder};
    use pbx_tests::test_cluster::{
        NAME, OPERATOR_NAMESPACE, RELEASE, SIP_PORT, apply, create_namespace, helm, install_chart,
        remove, remove_namespace,
    };
    use rustix::process::Signal;

    use crate::support::test_cluster;

    const NAMESPACE: &str = "pbx-release";
    const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

    /// Puts the operator and the PBX of the other tests back.
    struct Restore<'a>(&'a Cluster);

    impl Drop for Restore<'_> {
        fn drop(&mut self) {
            let restored = remove_namespace(self.0, NAMESPACE)
                .and_then(|()| install_chart(self.0))
                .and_then(|()| apply(self.0));
            if let Err(error) = restored {
                eprintln!("cannot restore the operator: {error:#}");
            }
        }
    }

    #[test]
    fn release_is_installed_from_a_registry_and_a_call_survives_a_kill() {
        let cluster = &test_cluster().cluster;
        let registry = Registry::start(REGISTRY).unwrap();
        let release = ReleaseFolder::write(&[]).unwrap();
        let _restore = Restore(cluster);
        remove(cluster).unwrap();
        helm(cluster, &["uninstall", RELEASE], &["--wait"]).unwrap();
        create_namespace(cluster, NAMESPACE).unwrap();

        let run = |script: &str| {
            let mut shell = release.shell(script).unwrap();
            output_of(shell.env("KUBECONFIG", cluster.kubeconfig())).unwrap()
        };
        let kubectl =
            |arguments: &str| run(&format!("kubectl --namespace {NAMESPACE} {arguments}"));
        let pushed = run(&format!("./push --plain-http {REGISTRY}/telephony"));
        let install = pushed.lines().last().unwrap().trim();
        assert!(install.starts_with("helm install") && !install.contains("--set"));
        run(install);
        kubectl("apply -f examples/office.yaml");
        kubectl("wait pbx/office --for=condition=Ready --timeout=5m");

        let images = |namespace: &str| {
            let path =
                "{.items[*].spec.containers[*].image} {.items[*].spec.initContainers[*].image}";
            run(&format!(
                "kubectl --namespace {namespace} get pods --output=jsonpath='{path}'"
            ))
        };
        let images = images(NAMESPACE) + " " + &images(OPERATOR_NAMESPACE);
        let affinity = kubectl("get pod office-0 --output=jsonpath={.spec.affinity.nodeAffinity}");
        assert!(affinity.contains("kubernetes.io/arch"), "{affinity}");
        let log = registry.log().unwrap();
        for name in ["operator", "sidecar", "asterisk"] {
            let start = format!("{REGISTRY}/telephony/{name}:");
            assert!(images.contains(&start), "{images}");
            let request = format!("/v2/telephony/{name}/manifests/sha256:");
            let is_pull = |line: &str| line.contains(&request) && line.contains("containerd/");
            assert!(log.lines().any(is_pull), "no node has pulled {name}");
        }

        let active = || kubectl("get pbx office --output=jsonpath={.status.active}");
        let first = cluster.running_pod(NAMESPACE, &active()).unwrap();
        let service = kubectl(&format!(
            "get service {NAME} --output=jsonpath={{.spec.clusterIP}}"
        ));
        let service = SocketAddrV4::new(service.parse().unwrap(), SIP_PORT);
        let node = *cluster
            .nodes()
            .iter()
            .find(|node| **node != first.node)
            .unwrap();
        let (netns, address) = (cluster.netns_of_node(node), cluster.address_of(node));
        let mut call = Call::begin_with_audio(&netns, address, service, "100").unwrap();
        wait_until("the echo", WAIT_TIMEOUT, || {
            Ok(call.take_audio_gap().is_some())
        })
        .unwrap();
        for pod in ["office-0", "office-1"] {
            let metrics =
                format!("get --raw /api/v1/namespaces/{NAMESPACE}/pods/{pod}:8081/proxy/metrics");
            wait_until("both nodes to know the call", WAIT_TIMEOUT, || {
                Ok(kubectl(&metrics).contains("\npbxha_calls 1\n"))
            })
            .unwrap();
        }
        let asterisk = first.processes_of("asterisk").unwrap();
        asterisk[0].signal(Signal::KILL).unwrap();
        call.wait_reinvite(WAIT_TIMEOUT).unwrap();
        wait_until("another active", WAIT_TIMEOUT, || {
            Ok(![first.name.as_str(), ""].contains(&active().as_str()))
        })
        .unwrap();
        call.hang_up().unwrap();
    }
}
