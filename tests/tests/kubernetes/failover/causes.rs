//! Role changes for each cause: one active afterwards, exact counts, and never two nodes answering.
//! `cargo xtask bench e2e` holds each to its time limit.

use std::net::SocketAddrV4;
use std::time::Duration;

use pbx_crds::Cause;
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::scenario::{kills, nodes, pods};
use pbx_tests::test_cluster::{NAME, NAMESPACE, SIP_PORT};

use crate::support::test_cluster;

fn last_cause() -> Option<Cause> {
    test_cluster().watcher.view().status.last_cause
}

#[test]
fn killed_asterisk_is_replaced_by_the_standby() {
    let office = test_cluster();
    for _ in 0..2 {
        let old_binding = SocketAddrV4::new(office.serving_address().unwrap(), SIP_PORT);
        kills::kill_asterisk(office).unwrap();
        assert_eq!(last_cause(), Some(Cause::AsteriskExited));
        office.wait_healthy().unwrap();
        let (namespace, provider) = office.client().unwrap();
        let refused = Call::begin(&namespace, provider, old_binding, "100").unwrap_err();
        assert!(refused.to_string().contains("got 503"), "{refused}");
    }
}

#[test]
fn killed_sidecar_resumes_its_role_without_restarting_asterisk() {
    for _ in 0..2 {
        kills::kill_sidecar(test_cluster()).unwrap();
    }
}

#[test]
fn deleted_pod_hands_over_before_it_ends() {
    pods::delete_active(test_cluster()).unwrap();
    assert_eq!(last_cause(), Some(Cause::PodDeleted));
}

#[test]
fn silent_node_is_replaced_after_deadtime() {
    nodes::power_off(test_cluster()).unwrap();
    assert_eq!(last_cause(), Some(Cause::NodeSilent));
}

mod extended {
    use super::*;

    #[test]
    fn changed_pod_template_rolls_all_pods_and_moves_the_role_once() {
        let mark = format!("test {:?}", std::time::SystemTime::now());
        pods::roll(test_cluster(), &mark).unwrap();
    }

    #[test]
    fn drained_node_hands_over_before_it_is_empty() {
        pods::drain(test_cluster()).unwrap();
    }

    #[test]
    fn deleted_endpoint_slice_is_recreated_without_failover() {
        let office = test_cluster();
        let before = office.watcher.view();
        let selector = format!("--selector=kubernetes.io/service-name={NAME}");
        let slices = ["endpointslices", &selector, "--namespace", NAMESPACE];
        let form =
            "--output=jsonpath={.items[*].metadata.uid} {.items[*].endpoints[*].addresses[*]}";
        let shown = || {
            office
                .cluster
                .kubectl(&[&["get"], &slices[..], &[form]].concat())
        };
        let (uid, address) = (shown().unwrap(), before.traffic.address.unwrap());
        let uid = uid.split(' ').next().unwrap();
        office
            .cluster
            .kubectl(&[&["delete"], &slices[..]].concat())
            .unwrap();
        wait_until("the slice of the active", Duration::from_secs(10), || {
            let now = shown()?;
            Ok(!now.contains(uid) && now.ends_with(&address))
        })
        .unwrap();
        let after = office.wait_healthy().unwrap();
        assert_eq!(after.status.epoch, before.status.epoch);
    }
}
