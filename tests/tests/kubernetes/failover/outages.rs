//! Failovers without the operator, and for a while without the API server. `cargo xtask bench e2e` holds each to its time limit.

use std::time::Duration;

use pbx_crds::Cause;
use pbx_tests::scenario::outages;

use crate::support::test_cluster;

mod extended {
    use super::*;

    #[test]
    fn api_partition_of_one_node_causes_no_needless_failover() {
        outages::api_cut_from_active(test_cluster()).unwrap();
        let cause = test_cluster().watcher.view().status.last_cause;
        assert_eq!(cause, Some(Cause::AsteriskExited));
        let gap_ms = outages::api_cut_from_standby(test_cluster()).unwrap();
        // The cut outlasts the kill by this long.
        assert!(gap_ms < 4000.0, "no answer until the API was back");
    }

    #[test]
    fn sidecar_recovers_from_silently_dead_watches() {
        let (repaired, applied) = outages::watches_die_silently(test_cluster()).unwrap();
        println!(
            "slice repaired after {repaired:?}, pause and annotation applied after {applied:?}"
        );
    }

    #[test]
    fn lone_active_keeps_its_call_through_a_short_api_outage() {
        outages::api_blip_alone(test_cluster(), Duration::from_secs(5)).unwrap();
    }

    #[test]
    fn lone_active_suspends_its_call_through_an_api_outage_that_outlasts_its_hold() {
        outages::api_blip_alone(test_cluster(), Duration::from_secs(20)).unwrap();
    }

    #[test]
    fn failover_works_without_operator_and_is_counted_when_it_returns() {
        outages::operator_down(test_cluster()).unwrap();
        let cause = test_cluster().watcher.view().status.last_cause;
        assert_eq!(cause, Some(Cause::AsteriskExited));
    }

    #[test]
    fn asterisk_killed_without_the_api_is_restarted_in_place() {
        let gap_ms = outages::api_down(test_cluster(), Duration::from_secs(20)).unwrap();
        // The kill is in the middle of the outage.
        assert!(gap_ms < 10_000.0, "no answer until the API was back");
    }
}
