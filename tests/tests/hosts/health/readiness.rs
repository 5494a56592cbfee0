//! "Ready" and "serving" must mean that a call would be answered. Covers missing and restarted guards, restarted networking, an
//! Asterisk without SIP, and a fault that hits whichever node serves. On bare hosts with real Asterisks.

use std::time::Duration;

use pbx_crds::Cause;
use pbx_crds::report::{FAULT_FOLLOWS, GUARD_MISSING, Report, SIP_SILENT};
use pbx_tests::bare_hosts::BareHosts;
use pbx_tests::care::{
    begin_calls, end_calls, floating_settings, last_cause, settings, wait_for_other,
};
use pbx_tests::cluster::wait_until;
use rustix::process::Signal;

use crate::SOON;

const PATIENCE: Duration = Duration::from_secs(40);
/// The time allowed to report a host that cannot serve.
const TOLD: Duration = Duration::from_secs(10);
/// A transport bound to an address that no test host has.
const NOWHERE: &str = "[udp]\ntype=transport\nprotocol=udp\nbind=192.0.2.1:5060\n";
const ANYWHERE: &str = "[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0:5060\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n";

const MODULES: &str = include_str!("../../../../docker/asterisk-modules.conf");

fn reason(report: &Report) -> Option<&str> {
    report.problem.as_ref().map(|problem| &*problem.reason)
}

#[test]
fn a_standby_without_its_guard_is_named_and_never_elected() {
    let mut hosts = BareHosts::start_with(settings("noguard")).unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    let (dead, well) = ((active + 1) % 3, (active + 2) % 3);
    hosts.kill_guard(dead).unwrap();
    wait_until("the standby not to be ready", SOON, || {
        Ok(!hosts.report(dead)?.ready)
    })
    .unwrap();
    wait_until("the guard to be missed", TOLD, || {
        Ok(reason(&hosts.report(dead)?) == Some(GUARD_MISSING))
    })
    .unwrap();
    hosts.crash(active).unwrap();
    assert_eq!(wait_for_other(&hosts, active, SOON).unwrap(), well);
    assert_eq!(end_calls(begin_calls(&hosts, well, 1).unwrap()), 0);
    hosts.revive_guard(dead).unwrap();
    wait_until("the standby to be ready again", PATIENCE, || {
        let report = hosts.report(dead)?;
        Ok(report.ready && report.problem.is_none())
    })
    .unwrap();
    assert_eq!(hosts.actives(), [well]);
}

#[test]
fn an_active_without_its_guard_hands_over_and_guards_restarted_in_turn_end_no_service() {
    let mut hosts = BareHosts::start_with(settings("guards")).unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    hosts.kill_guard(active).unwrap();
    let heir = wait_for_other(&hosts, active, SOON).unwrap();
    assert_eq!(end_calls(begin_calls(&hosts, heir, 1).unwrap()), 0);
    hosts.revive_guard(active).unwrap();
    hosts.wait_whole(PATIENCE).unwrap();

    for index in [(heir + 1) % 3, heir] {
        hosts.kill_guard(index).unwrap();
        hosts.revive_guard(index).unwrap();
        let serving = hosts.wait_whole(PATIENCE).unwrap();
        assert_eq!(end_calls(begin_calls(&hosts, serving, 1).unwrap()), 0);
    }
}

#[test]
fn asterisk_waits_for_its_addresses_when_networking_is_restarted() {
    let hosts = BareHosts::start_with(floating_settings("netagain")).unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    hosts
        .restart_networking(active, Duration::from_secs(8))
        .unwrap();
    let serving = hosts.wait_whole(PATIENCE).unwrap();
    if serving != active {
        hosts.ask_for(serving, &format!("pbx-{active}")).unwrap();
        assert_eq!(wait_for_other(&hosts, serving, SOON).unwrap(), active);
    }
    assert_eq!(end_calls(begin_calls(&hosts, active, 1).unwrap()), 0);
}

#[test]
fn an_asterisk_without_sip_serves_only_while_no_other_is_heard() {
    of_hosts_without_sip_the_mended_one_serves("nosip", 1, ("pjsip.conf", NOWHERE, ANYWHERE));
}

/// Starts all hosts with `broken` as `file`, which disables SIP, then writes `good` on the host at offset `after_active` from the active.
fn of_hosts_without_sip_the_mended_one_serves(
    name: &str,
    after_active: usize,
    (file, broken, good): (&str, &str, &str),
) {
    let mut settings = settings(name);
    settings.files.push((file.into(), broken.into()));
    let hosts = BareHosts::start_with(settings).unwrap();
    let mut serving = None;
    wait_until("an active that says what it lacks", PATIENCE, || {
        let actives = hosts.actives();
        let [active] = actives[..] else {
            return Ok(false);
        };
        serving = Some(active);
        let report = hosts.report(active)?;
        Ok(!report.ready && reason(&report) == Some(SIP_SILENT))
    })
    .unwrap();
    let mended = (serving.unwrap() + after_active) % hosts.count();
    hosts.write_file(mended, file, good).unwrap();
    wait_until("the one that answers to serve", PATIENCE, || {
        Ok(hosts.actives() == [mended] && hosts.report(mended)?.ready)
    })
    .unwrap();
    assert_eq!(end_calls(begin_calls(&hosts, mended, 1).unwrap()), 0);
}

#[test]
fn a_fault_that_follows_the_role_is_not_moved_on() {
    let hosts = BareHosts::start_with(settings("follows")).unwrap();
    let mut active = hosts.wait_whole(PATIENCE).unwrap();
    for _ in 0..2 {
        hosts
            .asterisk(active)
            .unwrap()
            .signal(Signal::SEGV)
            .unwrap();
        active = wait_for_other(&hosts, active, SOON).unwrap();
        let report = hosts.report(active).unwrap();
        assert_eq!(last_cause(&report), Some(Cause::AsteriskExited));
        hosts.wait_whole(PATIENCE).unwrap();
    }
    let before = hosts.asterisk(active).unwrap().pid;
    hosts
        .asterisk(active)
        .unwrap()
        .signal(Signal::SEGV)
        .unwrap();
    // Asterisk's startup time depends on the machine's load.
    wait_until("it to be started again in place", PATIENCE, || {
        let is_new = hosts.asterisk(active).is_ok_and(|now| now.pid != before);
        Ok(is_new && hosts.report(active)?.detail == "Serving")
    })
    .unwrap();
    assert_eq!(hosts.actives(), [active]);
    assert_eq!(reason(&hosts.report(active).unwrap()), Some(FAULT_FOLLOWS));
    assert_eq!(end_calls(begin_calls(&hosts, active, 1).unwrap()), 0);
}

mod timing {
    use super::*;

    #[test]
    fn an_active_without_its_guard_is_replaced_within_deadtime_and_a_second() {
        let mut hosts = BareHosts::start_with(settings("guardms")).unwrap();
        let active = hosts.wait_whole(PATIENCE).unwrap();
        hosts.kill_guard(active).unwrap();
        wait_for_other(&hosts, active, Duration::from_millis(1800)).unwrap();
    }
}

mod extended {
    use super::*;

    /// Without the module, Asterisk does not even recognize the request to list transports.
    #[test]
    fn an_asterisk_without_its_sip_module_answers_nobody() {
        let without = format!("{MODULES}noload => res_pjsip.so\n");
        of_hosts_without_sip_the_mended_one_serves(
            "nomodule",
            1,
            ("modules.conf", &without, MODULES),
        );
    }

    /// There is no standby that could try the file, and nothing to lose.
    #[test]
    fn an_active_without_sip_takes_its_mended_file_at_once() {
        of_hosts_without_sip_the_mended_one_serves("mended", 0, ("pjsip.conf", NOWHERE, ANYWHERE));
    }
}
