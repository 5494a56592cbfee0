//! Phones on the internet through failovers: load balancers, routed networks, clouds and two sites.

mod balancer;
mod bgp;
mod elastic_ip;
mod srv;

use pbx_tests::networks::Outcome;

/// The role has moved, the call went on, and no two nodes answered.
#[track_caller]
fn assert_moved(outcome: &Outcome) {
    eprintln!("{outcome:?}");
    assert_eq!(outcome.call.lost, None);
    assert_eq!(outcome.dual, 0);
    assert_ne!(outcome.to, outcome.from);
}
