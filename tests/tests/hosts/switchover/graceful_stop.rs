//! `core stop gracefully` and `core restart gracefully`, typed at Asterisk's console during a call.

use std::process::{Child, Stdio};
use std::time::Duration;

use pbx_crds::Cause;
use pbx_crds::calls::CallsSpec;
use pbx_crds::switchover::{SwitchoverState, SwitchoverStrategy};
use pbx_tests::bare_hosts::{
    BareHosts, BareSettings, PBX, begin_calls, end_calls, settings, vip_settings, wait_for_other,
    wait_state,
};
use pbx_tests::call::{Call, refused_status};
use pbx_tests::cluster::wait_until;
use pbx_tests::office::conversations::{Conversations, DIALPLAN, endpoints, fail_over};
use rustix::process::Signal;

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

/// A console whose command returns only when Asterisk ends.
struct Console(Child);

impl Console {
    fn run(hosts: &BareHosts, index: usize, command: &str) -> Self {
        let mut console = hosts.console_command(index, command);
        Self(console.stdout(Stdio::null()).spawn().unwrap())
    }
}

impl Drop for Console {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn wait_detail(hosts: &BareHosts, index: usize, detail: &str) {
    wait_until(detail, SHORT_TIMEOUT, || {
        Ok(hosts.report(index).is_ok_and(|one| one.detail == detail))
    })
    .unwrap();
}

/// Transports on the floating address alone, which rule a drain out.
pub fn without_drain(mut settings: BareSettings, phones: &str) -> BareSettings {
    let pjsip = format!(
        "[udp]\ntype=transport\nbind={PBX}\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\ndirect_media=no\n{phones}"
    );
    settings.files.push(("pjsip.conf".into(), pjsip));
    settings
}

#[test]
fn active_drains_and_stays_closed_after_an_abort() {
    let hosts = BareHosts::start_with(settings("gsDrain")).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let calls = begin_calls(&hosts, active, 1).unwrap();
    let _console = Console::run(&hosts, active, "core stop gracefully");
    let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
    assert_eq!(end_calls(begin_calls(&hosts, successor, 1).unwrap()), 0);
    wait_state(&hosts, active, SwitchoverState::Draining).unwrap();

    hosts.console(active, "core abort shutdown").unwrap();
    let caller = hosts.host(3);
    wait_until("new calls to be refused again", SHORT_TIMEOUT, || {
        let status = refused_status(&caller.path(), caller.address, hosts.sip(active), "100");
        Ok(status.is_ok_and(|status| status == 503))
    })
    .unwrap();
    assert_eq!(end_calls(calls), 0);
    assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), successor);
}

mod extended {
    use super::*;

    #[test]
    fn core_stop_now_is_an_exit_and_no_planned_move() {
        let hosts = BareHosts::start_with(settings("gsNow")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let _calls = begin_calls(&hosts, active, 1).unwrap();
        let _console = Console::run(&hosts, active, "core stop now");
        let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
        wait_until("the exit in the history", SHORT_TIMEOUT, || {
            let history = hosts.report(successor)?.ledger.entries;
            let last = history.values().next_back();
            let exit = last.and_then(|last| Some((last.cause, last.exit.as_ref()?.exit_code)));
            Ok(exit == Some((Cause::AsteriskExited, Some(0))))
        })
        .unwrap();
    }

    #[test]
    fn drained_asterisk_that_restarts_itself_becomes_a_standby() {
        let hosts = BareHosts::start_with(settings("gsAgain")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let calls = begin_calls(&hosts, active, 1).unwrap();
        let _console = Console::run(&hosts, active, "core restart gracefully");
        let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
        assert_eq!(end_calls(calls), 0);
        assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), successor);
    }

    #[test]
    fn active_that_cannot_keep_its_calls_says_so_and_waits() {
        let hosts = BareHosts::start_with(without_drain(vip_settings("gsWait"), "")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let caller = hosts.host(3);
        let call = || Call::begin(&caller.path(), caller.address, PBX, "100");
        let held = call().unwrap();
        let _console = Console::run(&hosts, active, "core stop gracefully");
        wait_detail(&hosts, active, "ShuttingDown");
        let report = hosts.report(active).unwrap();
        let problem = report.problem.unwrap();
        assert_eq!(
            (report.ready, problem.reason.as_str()),
            (false, "AsteriskShuttingDown")
        );
        wait_until("the reason why the role stays", SHORT_TIMEOUT, || {
            let problem = hosts.report(active)?.problem;
            Ok(problem.is_some_and(|problem| problem.message.contains("calls.recover")))
        })
        .unwrap();

        hosts.console(active, "core abort shutdown").unwrap();
        wait_detail(&hosts, active, "Serving");
        call().unwrap().hang_up().unwrap();
        held.hang_up().unwrap();
        assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
    }

    #[test]
    fn standby_that_refuses_calls_is_not_ready_even_for_a_new_sidecar() {
        let hosts = BareHosts::start_with(settings("gsStand")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let standby = usize::from(active == 0);
        // Without a channel Asterisk would end at once.
        let channel = hosts.originate(standby, "100").unwrap();
        let _console = Console::run(&hosts, standby, "core stop gracefully");
        wait_detail(&hosts, standby, "ShuttingDown");
        let before = hosts.report(standby).unwrap();
        assert!(!before.ready);

        let sidecar = hosts.sidecar(standby).unwrap();
        sidecar.signal(Signal::KILL).unwrap();
        wait_until("a new sidecar", SHORT_TIMEOUT, || {
            Ok(hosts
                .sidecar(standby)
                .is_ok_and(|new| new.pid != sidecar.pid))
        })
        .unwrap();
        wait_detail(&hosts, standby, "ShuttingDown");
        hosts.console(standby, "core abort shutdown").unwrap();
        wait_detail(&hosts, standby, "Ready");
        let channels = hosts
            .console(standby, "core show channels concise")
            .unwrap();
        assert!(channels.contains(&channel), "{channels}");
    }

    #[test]
    fn active_that_cannot_drain_takes_its_calls_along() {
        let settings = BareSettings {
            calls: CallsSpec {
                recover: true,
                ..CallsSpec::default()
            },
            clients: 2,
            has_vip: true,
            files: vec![("extensions.conf".into(), format!("[default]\n{DIALPLAN}"))],
            ..BareSettings::plain("gsMove", 3)
        };
        let hosts = BareHosts::start_with(without_drain(settings, &endpoints(1))).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let phones = Conversations::start(1, hosts.host(3), hosts.host(4)).unwrap();
        let talks = phones.begin().unwrap();
        hosts
            .wait_metrics(&["pbxha_calls 1"], WAIT_TIMEOUT)
            .unwrap();
        let mut console = None;
        let moved = fail_over(talks, || {
            console = Some(Console::run(&hosts, active, "core stop gracefully"));
            wait_for_other(&hosts, active, SHORT_TIMEOUT).map(drop)
        });
        assert_eq!(moved.unwrap().conversations.len(), 1);
        let done = wait_state(&hosts, active, SwitchoverState::Done).unwrap();
        assert_eq!(done.strategy, SwitchoverStrategy::Move);
    }
}
