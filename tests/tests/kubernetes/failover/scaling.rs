//! Scales from two nodes to three and back on Kubernetes under a SIP probe. The role stays unless its node is removed, and
//! failover works at each size. With three, the heartbeats are also blocked, and one node returns after being off long enough for its pod to be replaced.

use std::time::Duration;

use pbx_tests::office::{NAMESPACE, apply, remove};
use pbx_tests::scenario::blocked::{Harm, Lost, heartbeats_alone};
use pbx_tests::scenario::resize::resize;
use pbx_tests::scenario::{kills, nodes};

use crate::support::office;

/// The delay that kube-proxy may add when it has just synced.
const BUSY_PROXY_MS: f64 = 1500.0;
/// The pod that is removed when scaling down.
const LAST: &str = "office-2";

#[test]
fn two_nodes_become_three_and_two_again_while_they_serve() {
    let more = resize(office(), 3).unwrap();
    assert_eq!((more.dual, more.moves), (0, 0), "{more:?}");
    kills::kill_asterisk(office()).unwrap();
    let fewer = resize(office(), 2).unwrap();
    let moves = u64::from(fewer.active.0 == LAST);
    assert_eq!((fewer.dual, fewer.moves), (0, moves), "{fewer:?}");
}

mod extended {
    use super::*;

    /// Five pods share three machines, so two of them may be gone at once.
    #[test]
    fn one_of_five_nodes_gets_its_seat_back_after_an_eviction() {
        let office = office();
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
    fn when_both_machines_were_off_until_their_pods_were_deleted_the_service_returns() {
        nodes::return_of_all_after_eviction(office()).unwrap();
    }

    #[test]
    fn a_third_node_bears_lost_heartbeats_and_an_eviction_before_it_is_removed() {
        let more = resize(office(), 3).unwrap();
        let unheard = heartbeats_alone(office(), Lost::BothWays, Duration::from_secs(10));
        let returned = nodes::return_after_eviction(office());
        let failed_over = kills::kill_asterisk(office());
        let fewer = resize(office(), 2);
        assert_eq!((more.dual, more.moves), (0, 0), "{more:?}");
        assert!(more.gap_ms <= BUSY_PROXY_MS, "{more:?}");
        assert_eq!(unheard.unwrap(), Harm::default());
        returned.unwrap();
        failed_over.unwrap();
        let fewer = fewer.unwrap();
        let moves = u64::from(fewer.active.0 == LAST);
        assert_eq!((fewer.dual, fewer.moves), (0, moves), "{fewer:?}");
        assert!(fewer.gap_ms <= BUSY_PROXY_MS, "{fewer:?}");
        kills::kill_asterisk(office()).unwrap();
    }
}
