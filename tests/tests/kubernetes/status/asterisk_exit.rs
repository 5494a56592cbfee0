//! The Event and the history say how Asterisk ended.

use std::time::Duration;

use pbx_tests::scenario::firewall::event;
use rustix::process::Signal;

use crate::support::test_cluster;

const TIMEOUT: Duration = Duration::from_secs(30);

mod extended {
    use super::*;

    #[test]
    fn a_crash_is_described_in_the_event_and_the_history() {
        let office = test_cluster();
        let before = office.wait_healthy().unwrap().status.epoch;
        let pod = office.active_pod().unwrap();
        office
            .asterisk_of(&pod)
            .unwrap()
            .signal(Signal::SEGV)
            .unwrap();
        let view = office.watcher.wait_until("the exit", TIMEOUT, |view| {
            let newest = view.status.failover_history.first();
            newest.is_some_and(|record| Some(record.epoch) > before && record.exit.is_some())
        });
        let record = view.unwrap().status.failover_history.remove(0);
        let exit = record.exit.unwrap();
        assert_eq!(exit.signal.as_deref(), Some("SIGSEGV"));
        let words = format!(
            "epoch {}. Asterisk on {} ended: {exit}",
            record.epoch, pod.name
        );
        event(office, "AsteriskExited", &words).unwrap();
        office.wait_healthy().unwrap();
    }
}
