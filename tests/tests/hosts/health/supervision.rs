//! Supervision of real Asterisks: hangs, health sensors, hooks and cold standbys.

use std::fs;
use std::time::Duration;

use pbx_crds::Cause;
use pbx_crds::cluster::StandbyMode;
use pbx_crds::health::{HealthLevel, HealthSpec};
use pbx_crds::status::AsteriskState;
use pbx_crds::switchover::HookSpec;
use pbx_tests::bare_hosts::{
    BareHosts, BareSettings, begin_calls, end_calls, last_cause, settings, wait_for_other,
};
use pbx_tests::cluster::wait_until;
use pbx_tests::scenario::on_hosts::{Hang, hang};

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// The failover time allowed for a hung Asterisk with default settings.
const HUNG_LIMIT: Duration = Duration::from_secs(2);

/// Adds a sensor that fails while the host's address is listed in the file `unhealthy`.
fn with_sensor(name: &str) -> BareSettings {
    let health = format!(
        "sensors: [{{name: mine, kind: Command, interval: 200ms, points: 100, command: [sh, -c, 'ip -4 addr show | grep -qf /tmp/pbxha-{name}/sick && exit 2; exit 0']}}]"
    );
    let health: HealthSpec = serde_yaml::from_str(&health).unwrap();
    BareSettings {
        health,
        ..settings(name)
    }
}

/// Makes the hosts with the indexes in `unhealthy` unhealthy, and all others healthy, by listing their addresses.
fn set_unhealthy(hosts: &BareHosts, name: &str, unhealthy: &[usize]) {
    let addresses: Vec<String> = unhealthy
        .iter()
        .map(|index| format!("{}/", hosts.host(*index).address))
        .collect();
    let pattern = if addresses.is_empty() {
        "nothing is sick".to_owned()
    } else {
        addresses.join("\n")
    };
    // A sensor that found the file empty would count every node as healthy.
    let [next, file] = ["next", "sick"].map(|file| format!("/tmp/pbxha-{name}/{file}"));
    fs::write(&next, pattern + "\n").unwrap();
    fs::rename(next, file).unwrap();
}

#[test]
fn unhealthy_active_fails_over_only_to_a_healthier_node() {
    let name = "sick";
    let hosts = BareHosts::start_with(with_sensor(name)).unwrap();
    set_unhealthy(&hosts, name, &[]);
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let others: Vec<usize> = (0..hosts.count())
        .filter(|index| *index != active)
        .collect();
    let level = |index: usize| hosts.report(index).map(|report| report.health.level);

    set_unhealthy(&hosts, name, &others);
    wait_until("the standbys to be unhealthy", WAIT_TIMEOUT, || {
        Ok(others
            .iter()
            .all(|index| level(*index).is_ok_and(|level| level == HealthLevel::Failure)))
    })
    .unwrap();
    set_unhealthy(&hosts, name, &[0, 1, 2]);
    wait_until("the refusal to be counted", SHORT_TIMEOUT, || {
        Ok(hosts
            .metrics(active)?
            .contains("moves_suppressed_total{reason=\"HeirSicker\"}"))
    })
    .unwrap();
    assert_eq!(hosts.actives(), [active], "a sicker one never takes over");

    set_unhealthy(&hosts, name, &[active]);
    let successor = wait_for_other(&hosts, active, Duration::from_secs(20)).unwrap();
    let report = hosts.report(successor).unwrap();
    assert_eq!(last_cause(&report), Some(Cause::HealthFailed));
    assert_eq!(report.ledger.cluster_counts().suppressed, 1);
}

#[test]
fn hooks_run_on_failover_and_slow_hook_does_not_delay_it() {
    let folder = std::env::temp_dir().join("pbxha-hooks-told");
    fs::remove_dir_all(&folder).ok();
    fs::create_dir_all(&folder).unwrap();
    let hook = |text: String| serde_yaml::from_str::<HookSpec>(&text).unwrap();
    let output_dir = folder.display();
    let hooks = vec![
        hook(format!(
            "{{name: note, events: [Promote, Failover], command: [sh, -c, 'cat > {output_dir}/$PBXHA_EVENT.$$']}}"
        )),
        hook("{name: slow, events: [Demote, Promote], command: [sleep, '60'], timeout: 6s}".into()),
    ];
    let hosts = BareHosts::start_with(BareSettings {
        hooks,
        ..settings("hooks")
    })
    .unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    hosts.kill_asterisk(active).unwrap();
    // Less than the slow hook's timeout.
    wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
    wait_until("the hook to run", WAIT_TIMEOUT, || {
        let files = fs::read_dir(&folder)?.flatten();
        let texts = files.filter_map(|file| fs::read_to_string(file.path()).ok());
        Ok(texts
            .into_iter()
            .any(|text| text.contains("\"event\":\"Failover\"") && text.contains("AsteriskExited")))
    })
    .unwrap();
    wait_until("the slow one to be given up", WAIT_TIMEOUT, || {
        Ok((0..hosts.count()).any(|index| {
            let metrics = hosts.metrics(index).unwrap_or_default();
            metrics.contains("hooks_total{reason=\"TimedOut\"}")
        }))
    })
    .unwrap();
    drop(hosts);
    fs::remove_dir_all(folder).unwrap();
}

#[test]
fn cold_standby_starts_asterisk_only_on_promotion() {
    let hosts = BareHosts::start_with(BareSettings {
        standby: StandbyMode::Cold,
        ..settings("cold")
    })
    .unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    wait_until("the active's Asterisk to run", WAIT_TIMEOUT, || {
        Ok(hosts.report(active)?.asterisk.state == AsteriskState::Running)
    })
    .unwrap();
    for index in (0..hosts.count()).filter(|index| *index != active) {
        let report = hosts.report(index).unwrap();
        assert_eq!(
            (report.detail.as_str(), report.asterisk.state),
            ("Cold", AsteriskState::Stopped)
        );
        assert!(hosts.asterisk(index).is_err());
    }
    hosts.kill_asterisk(active).unwrap();
    let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
    wait_until("its Asterisk to answer", WAIT_TIMEOUT, || {
        Ok(begin_calls(&hosts, successor, 1).is_ok_and(|calls| end_calls(calls) == 0))
    })
    .unwrap();
    wait_until("the old one to be cold", Duration::from_secs(20), || {
        Ok(hosts.report(active)?.detail == "Cold" && hosts.asterisk(active).is_err())
    })
    .unwrap();
}

mod timing {
    use super::*;

    #[test]
    fn a_hung_asterisk_is_replaced_within_two_seconds() {
        let hosts = BareHosts::start_with(settings("hung")).unwrap();
        for how in [Hang::Stopped, Hang::Blocked] {
            let (took, cause) = hang(&hosts, how).unwrap();
            println!("{how:?}: another is active after {took:?}");
            assert_eq!(cause, Cause::AsteriskHung);
            assert!(took < HUNG_LIMIT, "took {took:?}");
        }
    }
}

mod extended {
    use pbx_tests::troubles;

    use super::*;

    #[test]
    fn standby_that_is_fenced_while_its_asterisk_is_being_started_stops_it() {
        let hosts = BareHosts::start_with(settings("fenceSta")).unwrap();
        let standby = (hosts.wait_healthy(WAIT_TIMEOUT).unwrap() + 1) % hosts.count();
        let starts = || hosts.metric(standby, "pbxha_asterisk_starts_total");
        let starts_before = starts().unwrap();
        let is_stopped = || Ok(hosts.report(standby)?.asterisk.state == AsteriskState::Stopped);
        hosts.post_action(standby, "fence", "").unwrap();
        wait_until("Asterisk to stop", SHORT_TIMEOUT, is_stopped).unwrap();
        // No report tells when the guard has reaped Asterisk, or when the next start is ordered.
        let settle = || std::thread::sleep(Duration::from_secs(2));
        settle();
        let mut resume = troubles::begin("freeze-guard", &hosts, standby).unwrap();
        for action in ["unfence", "fence"] {
            hosts.post_action(standby, action, "").unwrap();
            settle();
        }
        resume().unwrap();
        wait_until("the start", SHORT_TIMEOUT, || Ok(starts()? > starts_before)).unwrap();
        wait_until("Asterisk to stop again", SHORT_TIMEOUT, || {
            Ok(is_stopped()? && hosts.asterisk(standby).is_err())
        })
        .unwrap();
        settle();
        assert!(hosts.asterisk(standby).is_err());
        hosts.post_action(standby, "unfence", "").unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    }

    mod timing {
        use rustix::process::Signal;

        use super::*;

        /// Several turns, since the time depends on where in the sensors' interval the hang begins.
        #[test]
        fn a_slow_list_of_channels_does_not_delay_the_replacement_of_a_hung_asterisk() {
            for turn in 0..4 {
                let hosts = BareHosts::start_with(settings("slowlist")).unwrap();
                let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
                let asterisk = hosts.asterisk(active).unwrap();
                for _ in 0..5 + turn {
                    asterisk.signal(Signal::STOP).unwrap();
                    std::thread::sleep(Duration::from_millis(230));
                    asterisk.signal(Signal::CONT).unwrap();
                    std::thread::sleep(Duration::from_millis(20));
                }
                let (took, cause) = hang(&hosts, Hang::Stopped).unwrap();
                assert_eq!(cause, Cause::AsteriskHung);
                assert!(took < HUNG_LIMIT, "turn {turn} took {took:?}");
            }
        }
    }
}
