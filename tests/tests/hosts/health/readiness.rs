//! "Ready" and "serving" must mean that a call would be answered. Covers missing and restarted guards, restarted networking, an
//! Asterisk without SIP, and a fault that hits whichever node serves. On bare hosts with real Asterisks.

use std::time::Duration;

use pbx_crds::Cause;
use pbx_crds::report::Report;
use pbx_tests::bare_hosts::{
    BareHosts, begin_calls, end_calls, last_cause, settings, vip_settings, wait_for_other,
};
use pbx_tests::cluster::wait_until;
use rustix::process::Signal;

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// The time allowed to report a host that cannot serve.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
/// A transport bound to an address that no test host has.
const UNBINDABLE_TRANSPORT: &str = "[udp]\ntype=transport\nprotocol=udp\nbind=192.0.2.1:5060\n";
const WORKING_TRANSPORT: &str = "[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0:5060\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n";

const MODULES: &str = include_str!("../../../../docker/asterisk-modules.conf");

fn reason(report: &Report) -> Option<&str> {
    report
        .problem
        .as_ref()
        .map(|problem| problem.reason.as_str())
}

/// Starts all hosts with `broken` as `file`, which disables SIP, then writes `good` on the host at offset `after_active` from the active.
fn assert_repaired_host_serves(
    name: &str,
    after_active: usize,
    (file, broken, good): (&str, &str, &str),
) {
    let mut settings = settings(name);
    settings.files.push((file.into(), broken.into()));
    let hosts = BareHosts::start_with(settings).unwrap();
    let mut serving = None;
    wait_until("an active that says what it lacks", WAIT_TIMEOUT, || {
        let actives = hosts.actives();
        let [active] = actives[..] else {
            return Ok(false);
        };
        serving = Some(active);
        let report = hosts.report(active)?;
        Ok(!report.ready && reason(&report) == Some("SipSilent"))
    })
    .unwrap();
    let repaired = (serving.unwrap() + after_active) % hosts.count();
    hosts.write_file(repaired, file, good).unwrap();
    wait_until("the one that answers to serve", WAIT_TIMEOUT, || {
        Ok(hosts.actives() == [repaired] && hosts.report(repaired)?.ready)
    })
    .unwrap();
    assert_eq!(end_calls(begin_calls(&hosts, repaired, 1).unwrap()), 0);
}

#[test]
fn crash_on_every_active_stops_failovers_and_restarts_in_place() {
    let hosts = BareHosts::start_with(settings("follows")).unwrap();
    let mut active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    for _ in 0..2 {
        hosts
            .asterisk(active)
            .unwrap()
            .signal(Signal::SEGV)
            .unwrap();
        active = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
        let report = hosts.report(active).unwrap();
        assert_eq!(last_cause(&report), Some(Cause::AsteriskExited));
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    }
    let before = hosts.asterisk(active).unwrap().pid;
    hosts
        .asterisk(active)
        .unwrap()
        .signal(Signal::SEGV)
        .unwrap();
    // Asterisk's startup time depends on the machine's load.
    wait_until("it to be started again in place", WAIT_TIMEOUT, || {
        let is_new = hosts.asterisk(active).is_ok_and(|now| now.pid != before);
        Ok(is_new && hosts.report(active)?.detail == "Serving")
    })
    .unwrap();
    assert_eq!(hosts.actives(), [active]);
    assert_eq!(
        reason(&hosts.report(active).unwrap()),
        Some("FaultFollowsRole")
    );
    assert_eq!(end_calls(begin_calls(&hosts, active, 1).unwrap()), 0);
}

mod timing {
    use super::*;

    #[test]
    fn an_active_without_its_guard_is_replaced_within_deadtime_and_a_second() {
        let hosts = BareHosts::start_with(settings("guardms")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        hosts.kill_guard(active).unwrap();
        wait_for_other(&hosts, active, Duration::from_millis(1800)).unwrap();
    }
}

mod extended {
    use super::*;

    /// Without the module, Asterisk does not even recognize the request to list transports.
    #[test]
    fn asterisk_without_res_pjsip_is_unready_and_hands_over() {
        let without = format!("{MODULES}noload => res_pjsip.so\n");
        assert_repaired_host_serves("nomodule", 1, ("modules.conf", &without, MODULES));
    }

    /// There is no standby that could try the file, and nothing to lose.
    #[test]
    fn active_without_sip_applies_fixed_configuration_without_trial() {
        assert_repaired_host_serves(
            "mended",
            0,
            ("pjsip.conf", UNBINDABLE_TRANSPORT, WORKING_TRANSPORT),
        );
    }

    #[test]
    fn asterisk_waits_for_its_addresses_when_networking_is_restarted() {
        let hosts = BareHosts::start_with(vip_settings("netagain")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        hosts
            .restart_networking(active, Duration::from_secs(8))
            .unwrap();
        let serving = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        if serving != active {
            hosts
                .request_switchover(serving, &format!("pbx-{active}"))
                .unwrap();
            assert_eq!(
                wait_for_other(&hosts, serving, SHORT_TIMEOUT).unwrap(),
                active
            );
        }
        assert_eq!(end_calls(begin_calls(&hosts, active, 1).unwrap()), 0);
    }

    #[test]
    fn standby_without_guard_is_reported_and_never_elected() {
        let hosts = BareHosts::start_with(settings("noguard")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (dead, healthy) = ((active + 1) % 3, (active + 2) % 3);
        hosts.kill_guard(dead).unwrap();
        wait_until("the standby not to be ready", SHORT_TIMEOUT, || {
            Ok(!hosts.report(dead)?.ready)
        })
        .unwrap();
        wait_until("the guard to be missed", REPORT_TIMEOUT, || {
            Ok(reason(&hosts.report(dead)?) == Some("GuardMissing"))
        })
        .unwrap();
        hosts.crash(active).unwrap();
        assert_eq!(
            wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap(),
            healthy
        );
        assert_eq!(end_calls(begin_calls(&hosts, healthy, 1).unwrap()), 0);
        hosts.revive_guard(dead).unwrap();
        wait_until("the standby to be ready again", WAIT_TIMEOUT, || {
            let report = hosts.report(dead)?;
            Ok(report.ready && report.problem.is_none())
        })
        .unwrap();
        assert_eq!(hosts.actives(), [healthy]);
    }

    #[test]
    fn asterisk_without_sip_transport_is_active_only_until_another_is_ready() {
        assert_repaired_host_serves(
            "nosip",
            1,
            ("pjsip.conf", UNBINDABLE_TRANSPORT, WORKING_TRANSPORT),
        );
    }

    #[test]
    fn active_without_guard_hands_over_and_service_survives_guard_restarts() {
        let hosts = BareHosts::start_with(settings("guards")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        hosts.kill_guard(active).unwrap();
        let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
        assert_eq!(end_calls(begin_calls(&hosts, successor, 1).unwrap()), 0);
        hosts.revive_guard(active).unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();

        for index in [(successor + 1) % 3, successor] {
            hosts.kill_guard(index).unwrap();
            hosts.revive_guard(index).unwrap();
            let serving = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            assert_eq!(end_calls(begin_calls(&hosts, serving, 1).unwrap()), 0);
        }

        let active = hosts.actives()[0];
        hosts.restart_guard(active).unwrap();
        assert_ne!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
    }
}
