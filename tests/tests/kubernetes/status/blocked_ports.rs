//! A blocked port is reported in the status and causes no unnecessary failover.

use std::time::Duration;

use pbx_tests::scenario::blocked::{self, Harm, Lost};

use crate::support::office;

#[test]
fn blocked_heartbeats_are_named_and_move_nothing() {
    blocked::heartbeats(office()).unwrap();
}

mod extended {
    use super::*;

    /// Regression test: witness renewals that did not change the Lease caused ten failovers in 20 s.
    #[test]
    fn a_loss_of_the_heartbeats_alone_moves_nothing_and_ends_no_call() {
        for lost in [Lost::BothWays, Lost::OneWay] {
            let harm = blocked::heartbeats_alone(office(), lost, Duration::from_secs(12)).unwrap();
            assert_eq!(harm, Harm::default(), "{lost:?}");
        }
    }

    #[test]
    fn a_sidecar_out_of_the_operators_reach_is_named_and_its_role_told() {
        blocked::reports(office()).unwrap();
    }
}
