//! The report and the history say how Asterisk ended, and what it logged last.

use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, settings, wait_for_other};
use pbx_tests::cluster::wait_until;
use rustix::process::Signal;

const TIMEOUT: Duration = Duration::from_mins(1);
/// The line break is a caller's, for example from a SIP URI.
const DIALPLAN: &str = "\
[default]
exten => s,1,Verbose(0,the PIN is correct)
 same => n,Log(WARNING,no route to 0123456789${URIDECODE(%0A)}[Jan  2 03:04:05] ERROR[7]: db.c:1 open: forged)
";

#[test]
fn a_crash_is_in_every_nodes_history_with_its_signal_and_last_lines() {
    let mut settings = settings("exit");
    settings.files = vec![("extensions.conf".into(), DIALPLAN.into())];
    let hosts = BareHosts::start_with(settings).unwrap();
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    let call = "channel originate Local/s@default application Wait 1";
    hosts.console(active, call).unwrap();
    wait_until("Asterisk to log", TIMEOUT, || {
        let log = std::fs::read_to_string(hosts.folder(active).join("config/asterisk.log-plain"))?;
        Ok(log.contains("forged"))
    })
    .unwrap();
    hosts
        .asterisk(active)
        .unwrap()
        .signal(Signal::SEGV)
        .unwrap();
    wait_for_other(&hosts, active, TIMEOUT).unwrap();

    let exit_at = |index| anyhow::Ok(hosts.report(index)?.ledger.history().remove(0).exit);
    for index in 0..hosts.count() {
        wait_until("the exit", TIMEOUT, || Ok(exit_at(index)?.is_some())).unwrap();
        let exit = exit_at(index).unwrap().unwrap();
        assert_eq!(exit.signal.as_deref(), Some("SIGSEGV"));
        let is_masked = |line: &String| line.ends_with("no route to ##########");
        assert!(exit.log.iter().any(is_masked), "{exit}");
        let text = exit.to_string();
        assert!(!text.contains("forged") && !text.contains("PIN"), "{exit}");
    }
    let last_exit = hosts.report(active).unwrap().asterisk.last_exit;
    assert_eq!(last_exit, exit_at(active).unwrap());
}

mod extended {
    use super::*;

    #[test]
    fn a_crash_loop_names_the_exit_code_and_the_error() {
        let mut settings = settings("exitloop");
        let modules = "[modules]\nautoload = no\nrequire = app_absent.so\n";
        settings.files.push(("modules.conf".into(), modules.into()));
        let hosts = BareHosts::start_with(settings).unwrap();
        let problem = || hosts.report(0).ok().and_then(|report| report.problem);
        wait_until("the crash loop, with its cause", TIMEOUT, || {
            Ok(problem().is_some_and(|problem| {
                problem.reason == "AsteriskCrashLoop"
                    && problem.message.contains("exit code 2")
                    && problem.message.contains("app_absent")
            }))
        })
        .unwrap_or_else(|error| panic!("{error}: {:?}", problem()));
    }
}
