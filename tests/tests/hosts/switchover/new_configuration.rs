//! The switchover for changed files that need a restart.

use std::time::Duration;

use pbx_crds::cluster::StandbyMode;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, settings, wait_for_other};
use pbx_tests::cluster::wait_until;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const CHANGED: &str = "[options]\nmaxcalls = 500\n";

mod extended {
    use super::*;

    /// A standby's announcement can arrive a moment before its readiness. Here a missing guard makes that moment long enough to be certain.
    #[test]
    fn switchover_waits_for_the_standby_that_has_just_tried_the_files() {
        let hosts = BareHosts::start_with(BareSettings {
            standby: StandbyMode::Cold,
            ..settings("newconf")
        })
        .unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (standby, absent) = ((active + 1) % 3, (active + 2) % 3);
        hosts.crash(absent).unwrap();
        let before = hosts.report(standby).unwrap();
        hosts.write_file(standby, "asterisk.conf", CHANGED).unwrap();
        wait_until("the trial to pass", WAIT_TIMEOUT, || {
            let report = hosts.report(standby)?;
            Ok(report.config_hash != before.config_hash && report.detail == "Cold")
        })
        .unwrap();

        hosts.kill_guard(standby).unwrap();
        wait_until("no standby to be ready", WAIT_TIMEOUT, || {
            Ok(hosts.metric(active, "pbxha_redundant")? < 1.0)
        })
        .unwrap();
        hosts.write_file(active, "asterisk.conf", CHANGED).unwrap();
        wait_until("the active to want a move", WAIT_TIMEOUT, || {
            Ok(hosts.log_tail(active).contains("needs a restart"))
        })
        .unwrap();
        hosts.revive_guard(standby).unwrap();
        assert_eq!(
            wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap(),
            standby
        );
        let counts = hosts.report(active).unwrap().ledger.cluster_counts();
        assert_eq!(counts.suppressed, 0);
    }
}
