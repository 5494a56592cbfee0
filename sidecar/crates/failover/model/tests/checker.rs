//! A short exploration of every configuration, and of each with one rule dropped: then two must serve.
//!
//! Longer: `cargo xtask model`.

use std::time::Duration;

use pbx_core::Rule;
use pbx_model::checker::{
    FaultCounts, LONGER_TIMING, NO_FAULTS, NONE_RESUMES_LATE, ONE_SERVES, OUTRANKED_STOPS,
    SCENARIOS, Scenario, TIMING, explore,
};

/// The number of states ends each exploration. A time that a busy machine can reach would fail a test by chance.
const LIMIT: Duration = Duration::from_hours(1);

#[test]
fn the_checked_timing_is_legal_to_the_core() {
    assert_eq!(TIMING.problems(2), []);
    assert_eq!(TIMING.problems(3), []);
    assert_eq!(LONGER_TIMING.problems(2), []);
}

/// With just the faults that it takes, so that the shortest path is found soon.
fn check_without(rule: Rule, name: &str, limits: FaultCounts) {
    let broken = Scenario {
        dropped_rule: Some(rule),
        limits,
        ..scenario(name)
    };
    let violation = explore(broken, 3_000_000, 2, LIMIT).violation;
    let violation = violation.unwrap_or_else(|| panic!("{rule:?} can be dropped unnoticed"));
    println!("without {rule:?}, {name}: {violation}");
    assert!(violation.contains(ONE_SERVES));
}

fn scenario(name: &str) -> Scenario {
    Scenario::named(name).expect("a configuration")
}

#[test]
fn r1_without_drift_margin_two_serve() {
    check_without(Rule::DriftMargin, "two-drift", NO_FAULTS);
}

#[test]
fn r4_without_stop_first_two_serve() {
    let limits = FaultCounts {
        switchovers: 1,
        ..NO_FAULTS
    };
    check_without(Rule::StopFirst, "two-guard", limits);
}

#[test]
fn r6_without_one_grant_two_serve() {
    check_without(Rule::OneGrant, "two", NO_FAULTS);
}

#[test]
fn r7_without_quarantine_two_serve() {
    let limits = FaultCounts {
        restarts_without_record: 1,
        ..NO_FAULTS
    };
    check_without(Rule::Quarantine, "two-restarts", limits);
}

#[test]
fn r9_without_watching_two_serve() {
    check_without(Rule::WatchHold, "alone", NO_FAULTS);
}

#[test]
fn r18_without_attestations_a_superseded_asterisk_is_resumed() {
    for (rule, name) in [
        (Rule::AttestWitness, "superseded"),
        (Rule::AttestVotes, "three-superseded"),
    ] {
        let broken = Scenario {
            dropped_rule: Some(rule),
            ..scenario(name)
        };
        let violation = explore(broken, 3_000_000, 2, LIMIT).violation;
        let violation = violation.unwrap_or_else(|| panic!("{rule:?} can be dropped unnoticed"));
        assert!(violation.contains(NONE_RESUMES_LATE));
    }
}

/// Each takes up to a minute and a half.
mod extended {
    use super::*;

    #[test]
    fn r2_without_send_time_two_serve() {
        check_without(Rule::SendTime, "two-guard", NO_FAULTS);
    }

    #[test]
    fn r3_without_the_refusal_of_late_deadlines_two_serve() {
        let broken = Scenario {
            guard_accepts_late_deadlines: true,
            limits: NO_FAULTS,
            ..scenario("two-guard")
        };
        let violation = explore(broken, 3_000_000, 2, LIMIT).violation;
        let violation = violation.expect("R3 can be dropped unnoticed");
        println!("without R3: {violation}");
    }

    #[test]
    fn r14_with_renewals_that_the_api_server_does_not_store_two_serve() {
        check_without(Rule::CountStored, "two-cut", NO_FAULTS);
    }

    #[test]
    fn no_short_exploration_shows_two_serving() {
        for scenario in SCENARIOS {
            let explored = explore(scenario, 30_000, 2, LIMIT);
            assert_eq!(explored.violation, None, "{}", scenario.name);
            assert!(explored.unique > 1_000, "{}: {explored:?}", scenario.name);
        }
    }

    #[test]
    fn r15_without_the_rule_an_outranked_active_keeps_serving() {
        for name in ["two-stops", "continue"] {
            let broken = Scenario {
                dropped_rule: Some(Rule::YieldToRivals),
                ..scenario(name)
            };
            let violation = explore(broken, 3_000_000, 2, LIMIT).violation;
            let violation =
                violation.unwrap_or_else(|| panic!("{name}: R15 can be dropped unnoticed"));
            println!("without YieldToRivals, {name}: {violation}");
            assert!(violation.contains(OUTRANKED_STOPS));
        }
    }

    #[test]
    fn r21_with_votes_counted_by_the_own_deadtime_two_serve() {
        check_without(Rule::StatedTime, "lengthened-unevenly", NO_FAULTS);
    }

    #[test]
    fn r21_with_a_long_vote_that_is_cut_short_two_serve() {
        let wishes = FaultCounts {
            wishes: 1,
            ..NO_FAULTS
        };
        check_without(Rule::KeepLongVotes, "lengthened", wishes);
    }

    #[test]
    fn r22_with_long_votes_that_the_disk_does_not_know_two_serve() {
        let crashes = FaultCounts {
            crashes: 1,
            ..NO_FAULTS
        };
        check_without(Rule::DiskFirst, "lengthened-restarts", crashes);
    }

    #[test]
    fn r22_with_an_empty_disk_taken_for_short_votes_two_serve() {
        let disk_losses = FaultCounts {
            disk_losses: 1,
            ..NO_FAULTS
        };
        check_without(Rule::WaitWithoutDisk, "lengthened-restarts", disk_losses);
    }

    #[test]
    fn r16_with_each_node_on_its_own_timings_two_serve() {
        let limits = FaultCounts {
            timing_changes: 1,
            ..NO_FAULTS
        };
        check_without(Rule::TimingRange, "shorter", limits);
    }
}
