//! A change of the timings reaches the hosts one by one, as the manual describes it.

use std::fs;
use std::time::Duration;

use pbx_crds::ShortDuration;
use pbx_crds::cluster::FailoverSpec;
use pbx_crds::sidecar_config::SidecarConfig;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, wait_for_other};
use pbx_tests::cluster::wait_until;
use rustix::process::Signal;

const TIMEOUT: Duration = Duration::from_secs(30);
const LONG_DEADTIME: Duration = Duration::from_secs(3);

fn slow_timings() -> FailoverSpec {
    FailoverSpec {
        keepalive: ShortDuration::from_millis(250),
        warntime: ShortDuration::from_millis(1000),
        deadtime: ShortDuration::from_millis(3000),
        ..FailoverSpec::default()
    }
}

/// Edits the file, and restarts the sidecar.
fn change_timings(hosts: &BareHosts, index: usize, failover: FailoverSpec) {
    let path = hosts.folder(index).join("sidecar.yaml");
    let mut file: SidecarConfig =
        serde_yaml::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
    let deadtime = failover.deadtime;
    file.failover = FailoverSpec {
        max_deadtime: Some(deadtime),
        ..failover
    };
    fs::write(path, serde_yaml::to_string(&file).unwrap()).unwrap();
    hosts.sidecar(index).unwrap().signal(Signal::KILL).unwrap();
    wait_until("the new timings", TIMEOUT, || {
        let timings = hosts.report(index).ok().and_then(|report| report.timings);
        Ok(timings.is_some_and(|timings| timings.deadtime == deadtime))
    })
    .unwrap();
}

fn reporting_a_difference(hosts: &BareHosts) -> usize {
    let problems = (0..hosts.count()).filter_map(|index| hosts.report(index).ok()?.problem);
    problems
        .filter(|problem| problem.reason == "TimingsDiffer")
        .count()
}

/// How long each move since the start took to detect its cause.
fn detection_times(hosts: &BareHosts, active: usize) -> Vec<Duration> {
    let entries = hosts.report(active).unwrap().ledger.entries.into_values();
    let moves = entries.filter(|entry| entry.from.is_some());
    moves
        .map(|entry| Duration::from_millis(entry.detection_ms.unsigned_abs()))
        .collect()
}

/// The active keeps its role only if its sidecar is back within deadtime.
mod timing {
    use super::*;

    #[test]
    fn shorter_timings_move_nothing_and_take_effect_once_all_hosts_have_them() {
        let hosts = BareHosts::start_with(BareSettings {
            failover: slow_timings(),
            has_vip: true,
            ..BareSettings::plain("timings", 3)
        })
        .unwrap();
        let first = hosts.wait_healthy(TIMEOUT).unwrap();
        for standby in (0..3).filter(|index| *index != first) {
            change_timings(&hosts, standby, FailoverSpec::default());
        }
        // The active beats less often than the new deadtime asks for.
        std::thread::sleep(LONG_DEADTIME);
        assert_eq!(hosts.wait_healthy(TIMEOUT).unwrap(), first);
        assert_eq!(detection_times(&hosts, first), [Duration::ZERO; 0]);
        assert_eq!(reporting_a_difference(&hosts), 2);

        hosts.host(first).cut().unwrap();
        let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
        let waited = detection_times(&hosts, second);
        assert!(
            waited[0] >= LONG_DEADTIME,
            "the old active still served: {waited:?}"
        );

        hosts.host(first).heal().unwrap();
        change_timings(&hosts, first, FailoverSpec::default());
        wait_until("no difference", TIMEOUT, || {
            Ok(reporting_a_difference(&hosts) == 0)
        })
        .unwrap();
        std::thread::sleep(LONG_DEADTIME + Duration::from_secs(1));
        assert_eq!(hosts.wait_healthy(TIMEOUT).unwrap(), second);
        hosts.crash(second).unwrap();
        let third = wait_for_other(&hosts, second, TIMEOUT).unwrap();
        let waited = detection_times(&hosts, third);
        assert!(waited.len() == 2 && waited[1] < LONG_DEADTIME, "{waited:?}");
    }
}
