//! A cloud's public address, which the commands `check` and `take` keep at the active.

use std::time::Duration;

use pbx_tests::networks::Fault;
use pbx_tests::networks::cloud::Trouble;
use pbx_tests::networks::elastic_ip::{Cli, ElasticIp};

use super::assert_moved;

fn assert_late_call_is_repaired(network: &ElasticIp) {
    let late = network.late_call().unwrap();
    eprintln!("{late:?}");
    assert_eq!(late.call.lost, None);
}

fn assert_shown_and_survived(network: &mut ElasticIp, trouble: Trouble, said: &str) {
    let troubled = network.call_through_trouble(trouble).unwrap();
    assert_moved(&troubled.moved.outcome);
    assert!(troubled.message.contains(said), "{}", troubled.message);
}

#[test]
fn call_goes_on_through_a_throttled_take_and_an_old_actives_late_one() {
    let mut network = ElasticIp::start("cloud", Cli::Curl).unwrap();
    let said = "take failed: curl ended with code 22: curl: (22)";
    assert_shown_and_survived(&mut network, Trouble::Throttled, said);
    assert_late_call_is_repaired(&network);
}

mod extended {
    use super::*;

    #[test]
    fn call_goes_on_when_the_elastic_ip_has_arrived() {
        let mut network = ElasticIp::start("eip", Cli::Aws).unwrap();
        for (fault, seconds) in [(Fault::Kill, 0), (Fault::Kill, 5), (Fault::MachineOff, 20)] {
            let delay = Duration::from_secs(seconds);
            let moved = network.call_through(fault, delay).unwrap();
            eprintln!("sound {:?} after the address", moved.after_arrival);
            assert_moved(&moved.outcome);
            assert!(moved.outcome.call.pause() >= delay);
        }
    }

    #[test]
    fn restarted_sidecar_goes_on_waiting_for_the_address() {
        let mut network = ElasticIp::start("eipWait", Cli::Curl).unwrap();
        assert_moved(&network.call_through_restart_of_sidecar().unwrap().outcome);
    }

    #[test]
    fn late_refused_throttled_and_ignored_calls_of_the_aws_cli_are_shown_and_repaired() {
        let mut network = ElasticIp::start("eipLate", Cli::Aws).unwrap();
        assert_late_call_is_repaired(&network);
        for (trouble, said) in [
            (Trouble::Throttled, "(RequestLimitExceeded)"),
            (Trouble::Ignored, "elsewhere: it printed \"eni-"),
            (Trouble::Refused, "(AuthFailure)"),
        ] {
            assert_shown_and_survived(&mut network, trouble, said);
        }
    }
}
