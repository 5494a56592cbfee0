//! Failovers without the operator, and for a while without the API server. `cargo xtask bench e2e` holds each to its time limit.

use std::time::Duration;

use pbx_crds::Cause;
use pbx_tests::scenario::outages;

use crate::support::office;

#[test]
fn a_failover_needs_no_operator_and_is_counted_when_it_is_back() {
    outages::operator_down(office()).unwrap();
    let cause = office().watcher.view().status.last_cause;
    assert_eq!(cause, Some(Cause::AsteriskExited));
}

#[test]
fn asterisk_killed_without_the_api_is_restarted_in_place() {
    let gap_ms = outages::api_down(office(), Duration::from_secs(20)).unwrap();
    // The kill is in the middle of the outage.
    assert!(gap_ms < 10_000.0, "no answer until the API was back");
}

mod extended {
    use super::*;

    #[test]
    fn an_api_cut_from_one_node_moves_nothing_that_can_stay() {
        outages::api_cut_from_active(office()).unwrap();
        let cause = office().watcher.view().status.last_cause;
        assert_eq!(cause, Some(Cause::AsteriskExited));
        let gap_ms = outages::api_cut_from_standby(office()).unwrap();
        // The cut outlasts the kill by this long.
        assert!(gap_ms < 4000.0, "no answer until the API was back");
    }

    #[test]
    fn the_active_is_found_again_after_its_watches_died_silently() {
        let (repaired, heeded) = outages::watches_die_silently(office()).unwrap();
        println!("slice repaired after {repaired:?}, pause and annotation heeded after {heeded:?}");
    }

    #[test]
    fn lone_active_keeps_its_call_through_a_blip_of_the_api() {
        outages::api_blip_alone(office(), Duration::from_secs(5)).unwrap();
    }
}
