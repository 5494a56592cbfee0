//! Switchovers on request: drains, waiting for idle, drills, pauses and manual promotion.

use std::time::Duration;

use pbx_crds::Cause;
use pbx_crds::switchover::{FailoverMode, SwitchoverState};
use pbx_tests::bare_hosts::BareHosts;
use pbx_tests::care::{
    begin_calls, drain, end_calls, last_cause, settings, wait_for_other, wait_state,
};
use pbx_tests::cluster::wait_until;
use rustix::process::Signal;

use crate::SOON;

const PATIENCE: Duration = Duration::from_secs(40);
const TEXT_MESSAGE: &str = "MESSAGE sip:200@pbx SIP/2.0\r\nVia: SIP/2.0/UDP 198.18.65.4;rport;branch=z9hG4bK1\r\nFrom: <sip:a@pbx>;tag=1\r\n\
                            To: <sip:200@pbx>\r\nCall-ID: text\r\nCSeq: 1 MESSAGE\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\nhi";

#[test]
fn a_drain_moves_the_role_at_once_and_cuts_no_call() {
    let hosts = BareHosts::start_with(settings("drain")).unwrap();
    let drained = drain(&hosts, 20).unwrap();
    println!("{drained:?}");
    assert_eq!((drained.cut, drained.refusal), (0, 503));
    // The old active comes back as a standby.
    hosts.wait_whole(PATIENCE).unwrap();
}

#[test]
fn when_idle_waits_for_the_last_call_and_can_be_called_off() {
    let hosts = BareHosts::start_with(settings("idle")).unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    let calls = begin_calls(&hosts, active, 2).unwrap();
    hosts.ask_for(active, "any WhenIdle").unwrap();
    wait_state(&hosts, active, SwitchoverState::Waiting).unwrap();
    wait_until("the calls to be told", SOON, || {
        let told = hosts
            .report(active)?
            .switchover
            .and_then(|one| one.calls_left);
        Ok(told == Some(2))
    })
    .unwrap();
    hosts.ask_for(active, "cancel").unwrap();
    wait_state(&hosts, active, SwitchoverState::Cancelled).unwrap();

    // Request and cancel again, this time through a standby's HTTP API.
    let standby = usize::from(active == 0);
    hosts
        .act(standby, "switchover", r#"{"strategy": "WhenIdle"}"#)
        .unwrap();
    wait_state(&hosts, active, SwitchoverState::Waiting).unwrap();
    hosts.act(standby, "cancel-switchover", "").unwrap();
    wait_state(&hosts, active, SwitchoverState::Cancelled).unwrap();
    for index in [active, standby] {
        wait_until("all jobs to end", SOON, || {
            let jobs = hosts.ask(index, "/v1/jobs")?.to_lowercase();
            Ok(jobs.contains("\"finished\"") && !jobs.contains("\"running\""))
        })
        .unwrap();
    }

    // A text message leaves a channel behind, which must not count as a call.
    let sender = hosts.host(hosts.count()).udp_socket(0).unwrap();
    sender
        .send_to(TEXT_MESSAGE.as_bytes(), hosts.sip(active))
        .unwrap();
    wait_until("the channel of messages", PATIENCE, || {
        Ok(hosts
            .console(active, "core show channels")?
            .contains("Message/"))
    })
    .unwrap();
    hosts.ask_for(active, "any WhenIdle").unwrap();
    wait_state(&hosts, active, SwitchoverState::Waiting).unwrap();
    assert_eq!(end_calls(calls), 0);
    let heir = wait_for_other(&hosts, active, SOON).unwrap();
    assert_eq!(
        last_cause(&hosts.report(heir).unwrap()),
        Some(Cause::Switchover)
    );
}

#[test]
fn a_drill_is_counted_as_one_and_a_pause_forbids_it() {
    let hosts = BareHosts::start_with(settings("drill")).unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    hosts.ask_for(active, "pause").unwrap();
    std::thread::sleep(Duration::from_secs(1));
    hosts.ask_for(active, "drill").unwrap();
    wait_until("the refusal to be counted", SOON, || {
        Ok(hosts
            .metrics(active)?
            .contains("moves_suppressed_total{reason=\"Paused\"} 1"))
    })
    .unwrap();
    assert_eq!(hosts.actives(), [active]);
    hosts.ask_for(active, "resume").unwrap();
    std::thread::sleep(Duration::from_secs(1));
    hosts.ask_for(active, "drill").unwrap();
    let heir = wait_for_other(&hosts, active, SOON).unwrap();
    let report = hosts.report(heir).unwrap();
    assert_eq!(last_cause(&report), Some(Cause::Drill));
    let counts = report.ledger.cluster_counts();
    assert_eq!(
        (counts.drills, counts.switchovers, counts.failovers),
        (1, 1, 0)
    );
}

#[test]
fn a_sidecar_that_restarts_during_a_drain_becomes_a_standby() {
    let hosts = BareHosts::start_with(settings("drainend")).unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    let _calls = begin_calls(&hosts, active, 1).unwrap();
    hosts.ask_for(active, "any Drain").unwrap();
    let heir = wait_for_other(&hosts, active, PATIENCE).unwrap();
    wait_state(&hosts, active, SwitchoverState::Draining).unwrap();
    hosts.sidecar(active).unwrap().signal(Signal::KILL).unwrap();
    assert_eq!(hosts.wait_whole(PATIENCE).unwrap(), heir);
}

#[test]
fn in_mode_manual_a_person_promotes_a_node_while_none_is_active() {
    let mut settings = settings("manual");
    settings.failover.mode = FailoverMode::Manual;
    let mut hosts = BareHosts::start_with(settings).unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    hosts.crash(active).unwrap();
    assert!(wait_for_other(&hosts, active, Duration::from_secs(3)).is_err());
    let chosen = usize::from(active == 0);
    hosts.act(chosen, "promote", "").unwrap();
    assert_eq!(wait_for_other(&hosts, active, PATIENCE).unwrap(), chosen);
}
