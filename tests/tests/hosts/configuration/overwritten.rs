//! An Asterisk that runs as root can save into the built configuration. That shows in the status.

use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, BareSettings};
use pbx_tests::cluster::wait_until;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// Time for a standby to try changed files.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(90);
const DIALPLAN: &str =
    "[general]\nstatic=yes\nwriteprotect=no\n[default]\nexten => 100,1,Hangup()\n";

mod extended {
    use super::*;

    #[test]
    fn dialplan_save_is_a_problem_until_the_users_files_change() {
        let hosts = BareHosts::start_with(BareSettings {
            files: vec![("extensions.conf".into(), DIALPLAN.into())],
            ..BareSettings::plain("saved", 3)
        });
        let hosts = hosts.unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        assert_eq!(hosts.report(active).unwrap().problem, None);
        for command in [
            "dialplan add extension 777,1,Hangup() into default",
            "dialplan save",
        ] {
            hosts.console(active, command).unwrap();
        }
        let has_problem = || Ok(hosts.report(active)?.problem.is_some());
        wait_until("a problem", WAIT_TIMEOUT, has_problem).unwrap();
        let problem = hosts.report(active).unwrap().problem.unwrap();
        assert_eq!(problem.reason, "ConfigOverwritten");
        for part in ["extensions.conf changed", "will be lost"] {
            assert!(problem.message.contains(part), "{}", problem.message);
        }

        for index in 0..hosts.count() {
            let text = format!("{DIALPLAN}exten => 777,1,Hangup()\n");
            hosts.write_file(index, "extensions.conf", &text).unwrap();
        }
        wait_until("no problem", TRIAL_TIMEOUT, || {
            has_problem().map(|has| !has)
        })
        .unwrap();
    }
}
