//! Failovers without the operator, and for a while without the API server.

use std::time::Duration;

use pbx_tests::scenario::outages;

use crate::support::office;

/// Named to run first: after an API server outage, kube-proxy may miss a move for seconds (seen: 4 s), and keeps sending clients to the old node, whose
/// Asterisk is back as a standby.
#[test]
fn a_failover_needs_no_operator_and_is_counted_when_it_is_back() {
    let found = outages::operator_down(office()).unwrap();
    assert!(found.promoted_ms <= 200.0, "{found:?}");
}

/// Before the outages too, for the same reason.
#[test]
fn an_api_cut_from_one_node_moves_nothing_that_can_stay() {
    let found = outages::api_cut_from_active(office()).unwrap();
    assert!(found.promoted_ms <= 200.0, "{found:?}");
    let gap_ms = outages::api_cut_from_standby(office()).unwrap();
    assert!(gap_ms <= 2500.0, "{gap_ms} ms without an answer");
}

#[test]
fn asterisk_killed_without_the_api_is_restarted_in_place() {
    let gap_ms = outages::api_down(office(), Duration::from_secs(20)).unwrap();
    assert!(gap_ms <= 2500.0, "{gap_ms} ms without an answer");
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
