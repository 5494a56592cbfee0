//! Errors that Asterisk only logs: new ones refuse a change unless its owner accepts it, and old ones are in the status.

use std::time::Duration;

use pbx_crds::cluster::StandbyMode;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, begin_calls, end_calls, wait_files};
use pbx_tests::cluster::wait_until;

const TIMEOUT: Duration = Duration::from_mins(1);
/// With an error in line 4.
const DIALPLAN: &str =
    "[default]\nexten => 100,1,Answer()\n same => n,Wait(3600)\nexten => 101,Answer()\n";
/// No channel of the user's has warnings, and Asterisk renames every log file.
const LOGGER: &str =
    "[general]\nappendhostname = yes\ndateformat = [%F] %T\n[logfiles]\nconsole => notice\n";

/// Returns the hosts, the active, and the standby that tries changed files first.
fn start(name: &str, standby: StandbyMode, dialplan: &str) -> (BareHosts, usize, usize) {
    let files = [
        ("extensions.conf", dialplan),
        ("logger.conf", LOGGER),
        ("phones.conf", ""),
    ];
    let hosts = BareHosts::start_with(BareSettings {
        clients: 1,
        standby,
        files: files.map(|(name, text)| (name.into(), text.into())).into(),
        ..BareSettings::plain(name, 3)
    });
    let hosts = hosts.unwrap();
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    (hosts, active, usize::from(active == 0))
}

fn write(hosts: &BareHosts, files: &[(&str, &str)]) {
    for index in 0..hosts.count() {
        for (name, text) in files {
            hosts.write_file(index, name, text).unwrap();
        }
    }
}

/// Waits for a problem whose message has all `parts`, and returns the message.
fn wait_problem(hosts: &BareHosts, index: usize, reason: &str, parts: &[&str]) -> String {
    let mut last = None;
    let waited = wait_until(reason, TIMEOUT, || {
        last = hosts.report(index).ok().and_then(|report| report.problem);
        Ok(last.as_ref().is_some_and(|problem| {
            problem.reason == reason && parts.iter().all(|part| problem.message.contains(part))
        }))
    });
    assert!(waited.is_ok(), "no {reason} with {parts:?}, but {last:?}");
    last.unwrap().message
}

/// The standby boots with the changed files, so it has never run the earlier ones.
fn assert_booting_standby_refuses_a_typo(name: &str, mode: StandbyMode) {
    let (hosts, active, standby) = start(name, mode, DIALPLAN);
    let before = hosts.report(active).unwrap().config_hash;
    hosts.crash(standby).unwrap();
    let typo = DIALPLAN.replace("exten => 100", "extem => 100");
    write(&hosts, &[("extensions.conf", &typo)]);
    hosts.boot(standby).unwrap();
    // The other warm standby waits for its turn.
    let has_tried = |index| index == standby || (mode == StandbyMode::Cold && index != active);
    for index in 0..hosts.count() {
        if has_tried(index) {
            let parts = ["extensions.conf:2: Unknown directive: extem"];
            let message = wait_problem(&hosts, index, "ConfigRejected", &parts);
            assert!(!message.contains("Invalid priority"), "{message}");
        }
    }
    assert_eq!(hosts.report(standby).unwrap().config_hash, before);
    assert_eq!(hosts.report(active).unwrap().config_hash, before);
    assert_eq!(end_calls(begin_calls(&hosts, active, 1).unwrap()), 0);
}

#[test]
fn new_errors_refuse_a_change_until_its_owner_accepts_it() {
    let (hosts, active, standby) = start("newerror", StandbyMode::default(), DIALPLAN);
    let before = hosts.report(active).unwrap();
    let asterisk = hosts.asterisk(active).unwrap().pid;
    write(
        &hosts,
        &[
            ("sales.conf", "[sales]\nextem => 200,1,Answer()\n"),
            (
                "extensions.conf",
                &format!("#include sales.conf\n{DIALPLAN}"),
            ),
            ("queues.conf", "[general]\n[sales]\nstrategie = linear\n"),
            ("phones.conf", "\n[200]\ntype=auth\npassword=200\n"),
        ],
    );
    let parts = [
        "sales.conf:2: Unknown directive: extem",
        "queues.conf:3: ",
        "phones.conf:2: ",
    ];
    let message = wait_problem(&hosts, standby, "ConfigRejected", &parts);
    assert!(!message.contains("Invalid priority"), "{message}");
    assert_eq!(
        hosts.report(active).unwrap().config_hash,
        before.config_hash
    );

    let hash = message.split(' ').nth(1).unwrap();
    assert!(message.contains(&format!("pbx-ha-accept with the text {hash}")));
    write(&hosts, &[("pbx-ha-accept", hash)]);
    wait_files(&hosts, active, &before).unwrap();
    assert_eq!(hosts.report(active).unwrap().config_hash.unwrap(), hash);
    assert_eq!(hosts.asterisk(active).unwrap().pid, asterisk);
    wait_problem(&hosts, active, "ConfigIgnored", &["; and 1 more"]);
}

mod extended {
    use super::*;

    #[test]
    fn cold_standbys_keep_a_typo_from_the_active() {
        assert_booting_standby_refuses_a_typo("coldtypo", StandbyMode::Cold);
    }

    #[test]
    fn cold_standby_forgets_the_transport_that_a_refused_change_lost() {
        let (hosts, _, standby) = start("coldsip", StandbyMode::Cold, DIALPLAN);
        let foreign = "[far]\ntype=transport\nprotocol=udp\nbind=192.0.2.99:5070\n";
        write(&hosts, &[("phones.conf", foreign)]);
        wait_problem(&hosts, standby, "ConfigRejected", &[]);
        write(&hosts, &[("phones.conf", "")]);
        wait_problem(&hosts, standby, "ConfigIgnored", &[]);
        assert!(hosts.report(standby).unwrap().ready);
    }

    #[test]
    fn password_without_a_standby_is_applied_at_the_owners_word_and_the_next_waits() {
        let (hosts, active, _) = start("notrial", StandbyMode::Hot, DIALPLAN);
        for standby in (0..hosts.count()).filter(|it| *it != active) {
            hosts.kill_guard(standby).unwrap();
        }
        let change = |password: &str| {
            let auth = format!("[ada]\ntype=auth\nusername=ada\npassword={password}\n");
            hosts.write_file(active, "phones.conf", &auth).unwrap();
        };
        let is_in_use = |password| {
            Ok(hosts
                .console(active, "pjsip show auth ada")?
                .contains(password))
        };
        change("first-one");
        let message = wait_problem(&hosts, active, "ConfigWaiting", &["apply --no-trial"]);
        let text = message.split('`').nth(1).unwrap();
        hosts.write_file(active, "pbx-ha-accept", text).unwrap();
        wait_until("the password", TIMEOUT, || is_in_use("first-one")).unwrap();
        change("second-one");
        wait_problem(&hosts, active, "ConfigWaiting", &["apply --no-trial"]);
        assert!(is_in_use("first-one").unwrap());
    }

    #[test]
    fn old_errors_and_missing_applications_are_reported_and_refuse_nothing() {
        let dialplan = format!("{DIALPLAN}exten => 102,1,Ecoh()\n");
        let (hosts, active, _) = start("olderror", StandbyMode::default(), &dialplan);
        let parts = [
            "extensions.conf:4: Invalid priority",
            "extensions.conf:5: ",
            "'Ecoh'",
        ];
        wait_problem(&hosts, active, "ConfigIgnored", &parts);
        assert_eq!(end_calls(begin_calls(&hosts, active, 1).unwrap()), 0);

        let shifted = format!("; one\n; two\n{dialplan} same => n,Hnagup()\n");
        // DNS has no label as long as this, so the name fails without a query.
        let host = "x".repeat(64);
        let identify = format!("[itsp]\ntype=identify\nendpoint=anonymous\nmatch={host}.invalid\n");
        write(
            &hosts,
            &[("extensions.conf", &shifted), ("phones.conf", &identify)],
        );
        let parts = [
            "extensions.conf:6: Invalid priority",
            "extensions.conf:8: ",
            "'Hnagup'",
        ];
        let message = wait_problem(&hosts, active, "ConfigIgnored", &parts);
        // The name is reported, but not as an error of the file.
        assert!(
            message.contains("identify itsp") && !message.contains("phones.conf"),
            "{message}"
        );
    }

    #[test]
    fn a_password_from_the_environment_is_refused_and_one_in_use_ends_no_service() {
        let dialplan = "[globals]\nHOME=${ENV(HOME)}\n[default]\nexten => 100,1,Answer()\n same => n,Wait(3600)\n";
        let (hosts, active, standby) = start("envpw", StandbyMode::default(), dialplan);
        let before = hosts.report(active).unwrap().config_hash;
        let auth = "[200]\ntype=auth\nusername=200\npassword=${ENV(PW)}\n";
        write(&hosts, &[("phones.conf", auth)]);
        let parts = ["phones.conf:4: Asterisk does not expand ENV()"];
        let message = wait_problem(&hosts, standby, "ConfigRejected", &parts);
        assert!(!message.contains("extensions.conf"), "{message}");
        assert_eq!(hosts.report(active).unwrap().config_hash, before);

        // To servers that boot with these files, they are like those that an earlier release has applied.
        for index in 0..hosts.count() {
            hosts.crash(index).unwrap();
        }
        for index in 0..hosts.count() {
            hosts.boot(index).unwrap();
        }
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        wait_problem(&hosts, active, "ConfigIgnored", &parts);
        assert_eq!(end_calls(begin_calls(&hosts, active, 1).unwrap()), 0);
    }

    #[test]
    fn a_standby_that_boots_with_a_typo_keeps_it_from_the_active() {
        assert_booting_standby_refuses_a_typo("bootypo", StandbyMode::default());
    }
}
