//! Switchovers on request: drains, waiting for idle, drills, pauses and manual promotion.

use std::time::Duration;

use pbx_crds::Cause;
use pbx_crds::switchover::{FailoverMode, SwitchoverState};
use pbx_tests::bare_hosts::{
    BareHosts, begin_calls, end_calls, last_cause, settings, wait_for_other, wait_state,
};
use pbx_tests::cluster::wait_until;
use pbx_tests::scenario::on_hosts::drain;
use rustix::process::Signal;

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
const TEXT_MESSAGE: &str = "MESSAGE sip:200@pbx SIP/2.0\r\nVia: SIP/2.0/UDP 198.18.65.4;rport;branch=z9hG4bK1\r\nFrom: <sip:a@pbx>;tag=1\r\n\
                            To: <sip:200@pbx>\r\nCall-ID: text\r\nCSeq: 1 MESSAGE\r\nContent-Type: text/plain\r\nContent-Length: 2\r\n\r\nhi";

#[test]
fn drain_switches_over_immediately_without_dropping_calls() {
    let hosts = BareHosts::start_with(settings("drain")).unwrap();
    let drained = drain(&hosts, 20).unwrap();
    println!("{drained:?}");
    assert_eq!((drained.cut, drained.refusal), (0, 503));
    // The old active comes back as a standby.
    hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
}

#[test]
fn when_idle_waits_for_the_last_call_and_can_be_cancelled() {
    let hosts = BareHosts::start_with(settings("idle")).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let calls = begin_calls(&hosts, active, 2).unwrap();
    hosts.request_switchover(active, "any WhenIdle").unwrap();
    wait_state(&hosts, active, SwitchoverState::Waiting).unwrap();
    wait_until("the remaining calls to be reported", SHORT_TIMEOUT, || {
        let calls_left = hosts
            .report(active)?
            .switchover
            .and_then(|one| one.calls_left);
        Ok(calls_left == Some(2))
    })
    .unwrap();
    hosts.request_switchover(active, "cancel").unwrap();
    wait_state(&hosts, active, SwitchoverState::Cancelled).unwrap();

    // Request and cancel again, this time through a standby's HTTP API.
    let standby = usize::from(active == 0);
    hosts
        .post_action(standby, "switchover", r#"{"strategy": "WhenIdle"}"#)
        .unwrap();
    wait_state(&hosts, active, SwitchoverState::Waiting).unwrap();
    hosts.post_action(standby, "cancel-switchover", "").unwrap();
    wait_state(&hosts, active, SwitchoverState::Cancelled).unwrap();
    for index in [active, standby] {
        wait_until("all jobs to end", SHORT_TIMEOUT, || {
            let jobs = hosts.http_get(index, "/v1/jobs")?.to_lowercase();
            Ok(jobs.contains("\"finished\"") && !jobs.contains("\"running\""))
        })
        .unwrap();
    }

    // A text message leaves a channel behind, which must not count as a call.
    let sender = hosts.host(hosts.count()).udp_socket(0).unwrap();
    sender
        .send_to(TEXT_MESSAGE.as_bytes(), hosts.sip(active))
        .unwrap();
    wait_until("the channel of messages", WAIT_TIMEOUT, || {
        Ok(hosts
            .console(active, "core show channels")?
            .contains("Message/"))
    })
    .unwrap();
    hosts.request_switchover(active, "any WhenIdle").unwrap();
    wait_state(&hosts, active, SwitchoverState::Waiting).unwrap();
    assert_eq!(end_calls(calls), 0);
    let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
    assert_eq!(
        last_cause(&hosts.report(successor).unwrap()),
        Some(Cause::Switchover)
    );
}

#[test]
fn manual_mode_waits_for_promote_request_after_host_crash() {
    let mut settings = settings("manual");
    settings.failover.mode = FailoverMode::Manual;
    let hosts = BareHosts::start_with(settings).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    hosts.crash(active).unwrap();
    assert!(wait_for_other(&hosts, active, Duration::from_secs(3)).is_err());
    let chosen = usize::from(active == 0);
    hosts.post_action(chosen, "promote", "").unwrap();
    assert_eq!(
        wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap(),
        chosen
    );
}

mod extended {
    use super::*;

    #[test]
    fn a_sidecar_that_restarts_during_a_drain_becomes_a_standby() {
        let hosts = BareHosts::start_with(settings("drainend")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let _calls = begin_calls(&hosts, active, 1).unwrap();
        hosts.request_switchover(active, "any Drain").unwrap();
        let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        wait_state(&hosts, active, SwitchoverState::Draining).unwrap();
        hosts.sidecar(active).unwrap().signal(Signal::KILL).unwrap();
        assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), successor);
    }

    #[test]
    fn drill_is_counted_and_is_refused_while_paused() {
        let hosts = BareHosts::start_with(settings("drill")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        hosts.request_switchover(active, "pause").unwrap();
        std::thread::sleep(Duration::from_secs(1));
        hosts.request_switchover(active, "drill").unwrap();
        wait_until("the refusal to be counted", SHORT_TIMEOUT, || {
            Ok(hosts
                .metrics(active)?
                .contains("moves_suppressed_total{reason=\"Paused\"} 1"))
        })
        .unwrap();
        assert_eq!(hosts.actives(), [active]);
        hosts.request_switchover(active, "resume").unwrap();
        std::thread::sleep(Duration::from_secs(1));
        hosts.request_switchover(active, "drill").unwrap();
        let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
        let report = hosts.report(successor).unwrap();
        assert_eq!(last_cause(&report), Some(Cause::Drill));
        let counts = report.ledger.cluster_counts();
        assert_eq!(
            (counts.drills, counts.switchovers, counts.failovers),
            (1, 1, 0)
        );
    }
}
