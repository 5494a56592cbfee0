//! Supervision of real Asterisks: hangs, health sensors, hooks and cold standbys.

use std::fs;
use std::time::Duration;

use pbx_crds::Cause;
use pbx_crds::cluster::StandbyMode;
use pbx_crds::health::{HealthLevel, HealthSpec};
use pbx_crds::status::AsteriskState;
use pbx_crds::switchover::HookSpec;
use pbx_tests::bare_hosts::{BareHosts, BareSettings};
use pbx_tests::care::{Hang, begin_calls, end_calls, hang, last_cause, settings, wait_for_other};
use pbx_tests::cluster::wait_until;

use crate::SOON;

const PATIENCE: Duration = Duration::from_secs(40);
/// The failover time allowed for a hung Asterisk with default settings.
const HUNG_LIMIT: Duration = Duration::from_secs(2);

/// Adds a sensor that fails while the host's address is listed in the file `sick`.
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

/// Makes the hosts with the indexes in `sick` unhealthy, and all others healthy, by listing their addresses.
fn make_sick(hosts: &BareHosts, name: &str, sick: &[usize]) {
    let addresses: Vec<String> = sick
        .iter()
        .map(|index| format!("{}/", hosts.host(*index).address))
        .collect();
    let pattern = if addresses.is_empty() {
        "nothing is sick".to_owned()
    } else {
        addresses.join("\n")
    };
    fs::write(format!("/tmp/pbxha-{name}/sick"), pattern + "\n").unwrap();
}

#[test]
fn a_sick_active_gives_way_to_a_healthier_node_and_never_to_a_sicker_one() {
    let name = "sick";
    let hosts = BareHosts::start_with(with_sensor(name)).unwrap();
    make_sick(&hosts, name, &[]);
    let active = hosts.wait_whole(PATIENCE).unwrap();
    let others: Vec<usize> = (0..hosts.count())
        .filter(|index| *index != active)
        .collect();
    let level = |index: usize| hosts.report(index).map(|report| report.health.level);

    make_sick(&hosts, name, &others);
    wait_until("the standbys to be sick", PATIENCE, || {
        Ok(others
            .iter()
            .all(|index| level(*index).is_ok_and(|level| level == HealthLevel::Failure)))
    })
    .unwrap();
    make_sick(&hosts, name, &[0, 1, 2]);
    wait_until("the refusal to be counted", SOON, || {
        Ok(hosts
            .metrics(active)?
            .contains("moves_suppressed_total{reason=\"HeirSicker\"}"))
    })
    .unwrap();
    assert_eq!(hosts.actives(), [active], "a sicker one never takes over");

    make_sick(&hosts, name, &[active]);
    let heir = wait_for_other(&hosts, active, Duration::from_secs(20)).unwrap();
    let report = hosts.report(heir).unwrap();
    assert_eq!(last_cause(&report), Some(Cause::HealthFailed));
    assert_eq!(report.ledger.cluster_counts().suppressed, 1);
}

#[test]
fn hooks_are_told_of_a_failover_and_a_slow_one_holds_nothing_up() {
    let folder = std::env::temp_dir().join("pbxha-hooks-told");
    fs::remove_dir_all(&folder).ok();
    fs::create_dir_all(&folder).unwrap();
    let hook = |text: String| serde_yaml::from_str::<HookSpec>(&text).unwrap();
    let told = folder.display();
    let hooks = vec![
        hook(format!(
            "{{name: note, events: [Promote, Failover], command: [sh, -c, 'cat > {told}/$PBXHA_EVENT.$$']}}"
        )),
        hook("{name: slow, events: [Demote, Promote], command: [sleep, '60'], timeout: 6s}".into()),
    ];
    let hosts = BareHosts::start_with(BareSettings {
        hooks,
        ..settings("hooks")
    })
    .unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    hosts.kill_asterisk(active).unwrap();
    // Less than the slow hook's timeout.
    wait_for_other(&hosts, active, SOON).unwrap();
    wait_until("the hook to be told", PATIENCE, || {
        let files = fs::read_dir(&folder)?.flatten();
        let texts = files.filter_map(|file| fs::read_to_string(file.path()).ok());
        Ok(texts
            .into_iter()
            .any(|text| text.contains("\"event\":\"Failover\"") && text.contains("AsteriskExited")))
    })
    .unwrap();
    wait_until("the slow one to be given up", PATIENCE, || {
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
fn a_cold_standby_runs_nothing_and_takes_over() {
    let hosts = BareHosts::start_with(BareSettings {
        standby: StandbyMode::Cold,
        ..settings("cold")
    })
    .unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    wait_until("the active's Asterisk to run", PATIENCE, || {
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
    let heir = wait_for_other(&hosts, active, SOON).unwrap();
    wait_until("its Asterisk to answer", PATIENCE, || {
        Ok(begin_calls(&hosts, heir, 1).is_ok_and(|calls| end_calls(calls) == 0))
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
