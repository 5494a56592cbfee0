//! Calls through the Service outlive their Asterisk and their pod.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

use pbx_tests::call::Call;
use pbx_tests::cluster::{Cluster, wait_until};
use pbx_tests::netns::HOST_LINK;
use pbx_tests::test_cluster::{NAME, SIP_PORT, create_namespace, is_healthy, remove_namespace};
use pbx_tests::watcher::Watcher;
use rustix::process::Signal;

use crate::support::test_cluster;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);

mod extended {
    use pbx_tests::watcher::View;

    use super::*;

    const NAMESPACE: &str = "pbx-calls";

    #[test]
    fn a_drain_ends_when_a_phone_has_sent_its_bye_to_the_service() {
        let office = test_cluster();
        let ((namespace, client), active) = (office.client().unwrap(), office.active().unwrap());
        let call =
            Call::begin_with_audio(&namespace, client, office.service().unwrap(), "100").unwrap();
        let drain = [
            "annotate",
            "pbx",
            NAME,
            "--namespace=pbx",
            "--overwrite",
            "pbxha.dev/switchover=any Drain",
        ];
        office.cluster.kubectl(&drain).unwrap();
        let has_moved = |view: &View| view.status.active.as_ref().is_some_and(|it| *it != active);
        office
            .watcher
            .wait_until("another active", WAIT_TIMEOUT, has_moved)
            .unwrap();
        // Until kube-proxy has ended the phone's flow to the former pod.
        std::thread::sleep(Duration::from_secs(4));
        assert!(!is_healthy(&office.watcher.view().status));
        let refusal = call.hang_up().unwrap_err().to_string();
        assert!(refusal.contains("481"), "{refusal}");
        let has_standby = |view: &View| is_healthy(&view.status);
        office
            .watcher
            .wait_until("a standby", SHORT_TIMEOUT * 3, has_standby)
            .unwrap();
    }

    /// The Service's address, and its node port on this machine.
    fn targets(cluster: &Cluster, machine: Ipv4Addr) -> (SocketAddrV4, SocketAddrV4) {
        let service = cluster
            .kubectl(&[
                "--namespace",
                NAMESPACE,
                "get",
                "service",
                NAME,
                "--output=jsonpath={.spec.clusterIP} {.spec.ports[0].nodePort}",
            ])
            .unwrap();
        let (service, node_port) = service.split_once(' ').unwrap();
        (
            SocketAddrV4::new(service.parse().unwrap(), SIP_PORT),
            SocketAddrV4::new(machine, node_port.parse().unwrap()),
        )
    }

    #[test]
    fn calls_through_the_service_survive_failover() {
        let cluster = &test_cluster().cluster;
        remove_namespace(cluster, NAMESPACE).unwrap();
        create_namespace(cluster, NAMESPACE).unwrap();
        let watcher = Watcher::start(cluster, NAMESPACE, NAME).unwrap();
        let example = include_str!("../../../../examples/office.yaml").replace(
            "\nspec:\n",
            "\nspec:\n  network: {service: {type: NodePort}}\n",
        );
        cluster
            .apply_text(&["--namespace", NAMESPACE], &example)
            .unwrap();
        let wait_healthy = || {
            watcher
                .wait_until("a healthy cluster", WAIT_TIMEOUT, |view| {
                    is_healthy(&view.status)
                })
                .unwrap()
                .status
                .active
                .unwrap()
        };
        let active = cluster.running_pod(NAMESPACE, &wait_healthy()).unwrap();
        let (service, node_port) = targets(cluster, cluster.address_of(active.node));
        let pod = (
            test_cluster().active_pod().unwrap().network_namespace(),
            test_cluster().serving_address().unwrap(),
        );
        let other = *cluster
            .nodes()
            .iter()
            .find(|node| **node != active.node)
            .unwrap();
        let machine = (cluster.netns_of_node(other), cluster.address_of(other));
        let [a, b, c, _] = machine.1.octets();
        let outside = (machine.0.clone(), Ipv4Addr::new(a, b, c, 220));
        let second_address = format!("{}/24 dev {HOST_LINK}", outside.1);
        let host = other.host();
        host.ip(&format!("addr replace {second_address}")).unwrap();
        let mut calls = [
            ("from a pod", &pod, service),
            (
                "from a node, whose source port kube-proxy changes",
                &machine,
                service,
            ),
            (
                "from outside, whose address kube-proxy changes too",
                &outside,
                service,
            ),
            (
                "to the node port, as a load balancer passes it on",
                &machine,
                node_port,
            ),
        ]
        .map(|(route, (netns, address), target)| {
            let call = Call::begin_with_audio(netns, *address, target, "100").expect(route);
            wait_until("the echo", SHORT_TIMEOUT, || {
                Ok(call.take_audio_gap().is_some())
            })
            .expect(route);
            (route, call)
        });
        std::thread::sleep(Duration::from_millis(500));
        active.processes_of("asterisk").unwrap()[0]
            .signal(Signal::KILL)
            .unwrap();
        for (route, call) in &mut calls {
            call.wait_reinvite(SHORT_TIMEOUT).expect(route);
        }
        std::thread::sleep(Duration::from_secs(2));
        for (route, call) in &calls {
            let pause = call.take_audio_gap().unwrap();
            println!("{route}: the sound paused for {pause:?}");
            assert!(
                pause < Duration::from_secs(2),
                "{route}: the echo has not come back"
            );
        }
        let active = wait_healthy();
        let delete = [
            "--namespace",
            NAMESPACE,
            "delete",
            "pod",
            &active,
            "--wait=false",
        ];
        cluster.kubectl(&delete).unwrap();
        for (route, call) in &mut calls {
            call.wait_reinvite(WAIT_TIMEOUT).expect(route);
        }
        for (route, call) in calls {
            call.hang_up().expect(route);
        }
        host.ip(&format!("addr del {second_address}")).unwrap();
        remove_namespace(cluster, NAMESPACE).unwrap();
    }
}
