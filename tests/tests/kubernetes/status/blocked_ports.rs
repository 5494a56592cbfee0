//! A blocked port is reported in the status and causes no unnecessary failover.

use std::time::Duration;

use pbx_tests::scenario::firewall::{self, Impact, Lost};

use crate::support::test_cluster;

#[test]
fn blocked_heartbeat_port_is_reported_without_failover() {
    firewall::heartbeats(test_cluster()).unwrap();
}

mod extended {
    use super::*;

    /// Regression test: witness renewals that did not change the Lease caused ten failovers in 20 s.
    #[test]
    fn heartbeat_loss_alone_causes_no_failover_and_drops_no_call() {
        for lost in [Lost::BothWays, Lost::OneWay] {
            let impact =
                firewall::heartbeats_alone(test_cluster(), lost, Duration::from_secs(12)).unwrap();
            assert_eq!(impact, Impact::default(), "{lost:?}");
        }
    }

    #[test]
    fn sidecar_unreachable_from_operator_is_reported_with_its_role() {
        firewall::reports(test_cluster()).unwrap();
    }
}
