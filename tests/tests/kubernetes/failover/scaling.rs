//! Scales from two nodes to three and back on Kubernetes under a SIP probe. The role stays unless its node is removed, and
//! failover works at each size. With three, the heartbeats are also blocked, and one node returns after being off long enough for its pod to be replaced.

use std::time::Duration;

use pbx_tests::scenario::firewall::{Impact, Lost, heartbeats_alone};
use pbx_tests::scenario::resize::resize;
use pbx_tests::scenario::{kills, nodes};
use pbx_tests::test_cluster::{NAMESPACE, apply, remove};

use crate::support::test_cluster;

/// The delay that kube-proxy may add when it has just synced.
const BUSY_PROXY_MS: f64 = 1500.0;
/// The pod that is removed when scaling down.
const LAST_POD: &str = "office-2";

#[test]
fn scaling_from_two_to_three_nodes_and_back_keeps_serving() {
    let scaled_up = resize(test_cluster(), 3).unwrap();
    assert_eq!((scaled_up.dual, scaled_up.moves), (0, 0), "{scaled_up:?}");
    kills::kill_asterisk(test_cluster()).unwrap();
    let scaled_down = resize(test_cluster(), 2).unwrap();
    let moves = u64::from(scaled_down.active.0 == LAST_POD);
    assert_eq!(
        (scaled_down.dual, scaled_down.moves),
        (0, moves),
        "{scaled_down:?}"
    );
}

mod extended {
    use super::*;

    /// Five pods share three machines, so two of them may be gone at once.
    #[test]
    fn one_of_five_nodes_gets_its_seat_back_after_an_eviction() {
        let office = test_cluster();
        // Two nodes cannot be resized to five.
        remove(&office.cluster).unwrap();
        let five = include_str!("../../../../examples/office.yaml")
            .replace("\nspec:\n", "\nspec:\n  nodes: 5\n");
        office
            .cluster
            .apply_text(&["--namespace", NAMESPACE], &five)
            .unwrap();
        let all_ready = || {
            office
                .watcher
                .wait_until("five nodes", Duration::from_mins(2), |view| {
                    view.status.ready.as_deref() == Some("4/4")
                })
        };
        let returned = all_ready()
            .and_then(|_| nodes::return_after_eviction(office))
            .and_then(|()| kills::kill_asterisk(office));
        remove(&office.cluster).unwrap();
        apply(&office.cluster).unwrap();
        returned.unwrap();
    }

    #[test]
    fn service_returns_after_both_nodes_were_off_until_eviction() {
        nodes::return_of_all_after_eviction(test_cluster()).unwrap();
    }

    #[test]
    fn three_nodes_survive_heartbeat_loss_and_eviction_then_scale_down() {
        let scaled_up = resize(test_cluster(), 3).unwrap();
        let heartbeat_loss =
            heartbeats_alone(test_cluster(), Lost::BothWays, Duration::from_secs(10));
        let returned = nodes::return_after_eviction(test_cluster());
        let failed_over = kills::kill_asterisk(test_cluster());
        let scaled_down = resize(test_cluster(), 2);
        assert_eq!((scaled_up.dual, scaled_up.moves), (0, 0), "{scaled_up:?}");
        assert!(scaled_up.gap_ms <= BUSY_PROXY_MS, "{scaled_up:?}");
        assert_eq!(heartbeat_loss.unwrap(), Impact::default());
        returned.unwrap();
        failed_over.unwrap();
        let scaled_down = scaled_down.unwrap();
        let moves = u64::from(scaled_down.active.0 == LAST_POD);
        assert_eq!(
            (scaled_down.dual, scaled_down.moves),
            (0, moves),
            "{scaled_down:?}"
        );
        assert!(scaled_down.gap_ms <= BUSY_PROXY_MS, "{scaled_down:?}");
        kills::kill_asterisk(test_cluster()).unwrap();
    }
}
