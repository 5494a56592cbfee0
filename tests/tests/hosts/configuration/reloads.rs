//! Asterisk configuration changes on bare hosts: tried on a standby, then applied to the active during calls or rejected with a reason.

use std::fmt::Write as _;
use std::time::Duration;

use pbx_crds::report::Problem;
use pbx_tests::bare_hosts::config_sets::{boot_with, files_of};
use pbx_tests::bare_hosts::{
    BareHosts, DIALPLAN, TOKEN, begin_calls, end_calls, settings, wait_files, wait_for_other,
    write_dialplan,
};
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::pbxctl;
use pbx_tests::progress::output_of;
use pbx_tests::scenario::on_hosts::reload;
use pbx_tests::troubles::throttle::Throttle;
use rustix::process::Signal;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// Time for each standby in turn to try the changed files.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(90);
const PJSIP: &str = "[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0:5060\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n";

#[test]
fn new_dialplan_is_tried_on_a_standby_and_reloaded_without_dropping_calls() {
    let hosts = BareHosts::start_with(settings("reload")).unwrap();
    let (lost, took) = reload(&hosts, 20, "first").unwrap();
    println!("the active has the new files after {took:?}");
    assert_eq!(lost, 0);
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();

    // The previous configuration can be downloaded, but only with the token.
    let mut listed = serde_json::Value::Null;
    wait_until("two good configurations", WAIT_TIMEOUT, || {
        listed = serde_json::from_str(&hosts.http_get(active, "/v1/configurations")?)?;
        Ok(listed[1].is_object())
    })
    .unwrap();
    let path = format!("/v1/configurations/{}", listed[1]["hash"].as_str().unwrap());
    assert!(hosts.http_get(active, &path).is_err());
    let fetch = format!(
        "curl -sSf -H 'Authorization: Bearer {TOKEN}' http://127.0.0.1:8081{path} | tar -xzO configuration/extensions.conf"
    );
    assert_eq!(
        output_of(hosts.host(active).command("sh").args(["-c", &fetch])).unwrap(),
        DIALPLAN
    );

    let run = |words: &[&str]| pbxctl(&hosts, active, words).unwrap();
    let [new, old] = [0, 1].map(|at| listed[at]["hash"].as_str().unwrap());
    run(&["versions"]).assert(0, &[old, new, "extensions.conf"]);
    run(&["versions", new]).assert(0, &[&format!("--- {old}/extensions.conf"), "first"]);
    run(&["apply", "--version", old]).assert(1, &[&format!("versions {old} --to FOLDER")]);
    let scratch = tempfile::tempdir().unwrap();
    let folder = scratch.path().join("old");
    let fetch = ["versions", old, "--to", folder.to_str().unwrap()];
    run(&fetch).assert(0, &[]);
    assert_eq!(
        std::fs::read_to_string(folder.join("extensions.conf")).unwrap(),
        DIALPLAN
    );
    run(&fetch).assert(1, &["name a new folder"]);
}

/// A dialplan that is slow to load.
fn large() -> String {
    let mut large = String::from("large");
    for context in 0..500 {
        write!(large, "\n[large-{context}]").unwrap();
        for extension in 0..100 {
            write!(large, "\nexten => {extension},1,Hangup()").unwrap();
        }
    }
    large
}

fn write_everywhere(hosts: &BareHosts, name: &str, text: &str) {
    for index in 0..hosts.count() {
        hosts.write_file(index, name, text).unwrap();
    }
}

fn problem(hosts: &BareHosts, index: usize) -> Option<Problem> {
    hosts.report(index).ok()?.problem
}

/// Waits until each host in `of` reports a problem with `reason` whose message contains `words`.
fn wait_problem(hosts: &BareHosts, of: &[usize], reason: &str, words: &str) {
    wait_until(words, TRIAL_TIMEOUT, || {
        let mut reported = of.iter().map(|index| problem(hosts, *index));
        Ok(reported.all(|problem| {
            problem.is_some_and(|reported| {
                reported.reason == reason && reported.message.contains(words)
            })
        }))
    })
    .unwrap();
}

/// A host's generated configuration is on tmpfs, so a reboot loses it.
#[test]
fn host_booting_with_invalid_configuration_gets_last_good_from_a_peer() {
    let hosts = BareHosts::start_with(settings("lastgood")).unwrap();
    hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let good = hosts.report(0).unwrap().config_hash;
    write_everywhere(&hosts, "pjsip.conf", "[udp\ntype=transport\n");
    write_everywhere(&hosts, "extensions.conf", &format!("{DIALPLAN}[sales\n"));
    wait_problem(&hosts, &[0, 1, 2], "ConfigInvalid", "pjsip.conf:1: ");
    for index in 0..hosts.count() {
        hosts.crash(index).unwrap();
        hosts.boot(index).unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        wait_problem(
            &hosts,
            &[index],
            "ConfigRejected",
            "last good configuration",
        );
        assert_eq!(hosts.report(index).unwrap().config_hash, good);
    }
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    assert_eq!(end_calls(begin_calls(&hosts, active, 1).unwrap()), 0);
}

/// Realistic configurations (`tests/assets/sets`), as: set, outcome, a CLI command, and output that only this set produces. A
/// refused set is followed by the working set that its error message leads to.
const SETS: [[&str; 4]; 15] = [
    ["samples", "refused: has no transport", "", ""],
    [
        "samples with-transport",
        "runs incomplete: voicemail is to be sent by e-mail",
        "dialplan show demo",
        "'s' =>",
    ],
    ["basic in-utf-16", "refused: save it as UTF-8", "", ""],
    ["basic", "runs", "pjsip show endpoint 201", "(ulaw)"],
    [
        "generator",
        "runs but: astmoddir",
        "dialplan show from-internal",
        "PJSIP/1001",
    ],
    ["layers", "runs", "pjsip show endpoint 301", "(ulaw|alaw)"],
    [
        "providers",
        "runs",
        "pjsip show registrations",
        "No objects",
    ],
    [
        "database",
        "runs without its database",
        "pjsip show transports",
        "udp",
    ],
    ["iax", "runs", "iax2 show registry", "0 IAX2 registrations"],
    [
        "chan-sip",
        "runs incomplete: write its phones into pjsip.conf",
        "",
        "",
    ],
    [
        "chan-sip chan-sip-mended",
        "runs",
        "pjsip show endpoint 401",
        "(ulaw)",
    ],
    [
        "run-time",
        "refused: put that file beside pjsip.conf",
        "",
        "",
    ],
    [
        "run-time run-time-mended",
        "runs",
        "dialplan show holidays",
        "Playback(closed)",
    ],
    ["keys with-keys", "runs", "pjsip show transports", "tls"],
    [
        "by-hand on-windows",
        "runs but: write type=registration",
        "pjsip show endpoint 701",
        "(ulaw)",
    ],
];

mod extended {
    use super::*;

    /// Reloading a large dialplan on a slow machine takes far longer than any other request to Asterisk.
    #[test]
    fn slow_reload_completes_without_failover() {
        let hosts = BareHosts::start_with(settings("slow")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let before = hosts.report(active).unwrap();
        let throttle = Throttle::begin(hosts.asterisk(active).unwrap(), 10);
        let (lost, took) = reload(&hosts, 5, &large()).unwrap();
        println!("the active has the new files after {took:?}");
        assert_eq!(lost, 0);
        drop(throttle);
        assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        let after = hosts.report(active).unwrap();
        assert_eq!(after.problem, None);
        assert_ne!(after.config_hash, before.config_hash);
    }

    /// The hints alone take that long on some machines. The pause of the active makes it so on all.
    #[test]
    fn reload_of_many_hints_may_take_more_than_half_a_minute() {
        let hosts = BareHosts::start_with(settings("hints")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let before = hosts.report(active).unwrap();
        let pid = hosts.asterisk(active).unwrap().pid;
        let mut text =
            format!("\n[globals]\nPAUSE=${{SHELL(test $PPID = {pid} && sleep 33)}}\n[lamps]");
        for number in 0..7_000 {
            write!(text, "\nexten => {number},hint,Custom:{number}").unwrap();
        }
        write_dialplan(&hosts, &text).unwrap();
        wait_until("the end of the reload", Duration::from_mins(3), || {
            let now = hosts.report(active)?;
            Ok(now.config_hash != before.config_hash || now.problem.is_some())
        })
        .unwrap();
        let after = hosts.report(active).unwrap();
        assert_eq!((after.problem, after.epoch), (None, before.epoch));
    }

    /// The files passed a standby's trial, so the next Asterisk to start uses them.
    #[test]
    fn crash_during_reload_does_not_reject_the_configuration() {
        let hosts = BareHosts::start_with(settings("ended")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let before = hosts.report(active).unwrap();
        let throttle = Throttle::begin(hosts.asterisk(active).unwrap(), 10);
        write_dialplan(&hosts, &large()).unwrap();
        wait_files(&hosts, active, &before).unwrap();
        hosts.kill_asterisk(active).unwrap();
        drop(throttle);
        let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let applied_hash = hosts.report(successor).unwrap().config_hash;
        assert_ne!(applied_hash, before.config_hash);
        for index in 0..hosts.count() {
            let report = hosts.report(index).unwrap();
            assert_eq!((report.problem, &report.config_hash), (None, &applied_hash));
        }
    }

    #[test]
    fn realistic_configurations_run_or_are_rejected_with_a_remedy() {
        let hosts = BareHosts::start_with(settings("sets")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let standby = usize::from(active == 0);
        for [set, outcome, command, expected] in SETS {
            let began = std::time::Instant::now();
            let booted = boot_with(&hosts, standby, &files_of(set).unwrap(), outcome);
            booted.unwrap_or_else(|error| panic!("{set}: {error:#}"));
            println!("{set}: {outcome} after {:?}", began.elapsed());
            if !command.is_empty() {
                let output = hosts.console(standby, command).unwrap();
                assert!(output.contains(expected), "{set}: {command}: {output}");
            }
        }
        assert_eq!(hosts.actives(), [active]);
    }

    /// The dialplan module failed to load, and a reload skips such modules.
    #[test]
    fn dialplan_invalid_at_startup_loads_once_fixed() {
        let mut settings = settings("mendlate");
        settings.files = vec![("extensions.conf".into(), format!("{DIALPLAN}[sales\n"))];
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        wait_problem(&hosts, &[active], "ConfigIgnored", "extensions.conf:");
        assert!(begin_calls(&hosts, active, 1).is_err());
        let before = hosts.report(active).unwrap();
        write_dialplan(&hosts, "mended").unwrap();
        wait_files(&hosts, active, &before).unwrap();
        wait_until("the active to know its dialplan", WAIT_TIMEOUT, || {
            Ok(begin_calls(&hosts, active, 1).is_ok_and(|calls| end_calls(calls) == 0))
        })
        .unwrap();
        assert_eq!(hosts.actives(), [active]);
    }

    #[test]
    fn configuration_that_crashes_asterisk_never_reaches_the_active() {
        let hosts = BareHosts::start_with(settings("badconf")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (before, asterisk) = (
            hosts.report(active).unwrap(),
            hosts.asterisk(active).unwrap().pid,
        );
        for index in 0..hosts.count() {
            let text = "[modules]\nautoload = yes\nrequire = no_such_module.so\n";
            hosts.write_file(index, "modules.conf", text).unwrap();
        }
        let standbys: Vec<usize> = (0..hosts.count())
            .filter(|index| *index != active)
            .collect();
        wait_until("the standbys to refuse it", Duration::from_secs(90), || {
            Ok(standbys.iter().all(|index| {
                let problem = hosts.report(*index).ok().and_then(|report| report.problem);
                problem.is_some_and(|problem| problem.reason == "ConfigRejected")
            }))
        })
        .unwrap();
        assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        let after = hosts.report(active).unwrap();
        assert_eq!(
            (after.epoch, after.config_hash),
            (before.epoch, before.config_hash)
        );
        assert_eq!(hosts.asterisk(active).unwrap().pid, asterisk);
    }

    #[test]
    fn syntax_error_is_reported_with_its_line_and_old_dialplan_stays() {
        let hosts = BareHosts::start_with(settings("refused")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let line = DIALPLAN.lines().count() + 1;
        write_everywhere(&hosts, "extensions.conf", &format!("{DIALPLAN}[sales\n"));
        let location = format!("extensions.conf:{line}: ");
        wait_problem(&hosts, &[0, 1, 2], "ConfigRejected", &location);
        write_everywhere(
            &hosts,
            "extensions.conf",
            &format!("{DIALPLAN}#include sales.conf\n"),
        );
        wait_problem(&hosts, &[0, 1, 2], "ConfigRejected", "sales.conf");
        // An Asterisk that starts now still gets the previous dialplan.
        hosts.kill_asterisk(active).unwrap();
        let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        assert_eq!(end_calls(begin_calls(&hosts, successor, 1).unwrap()), 0);
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let before = hosts.report(successor).unwrap();
        write_dialplan(&hosts, "mended").unwrap();
        wait_files(&hosts, successor, &before).unwrap();
        wait_until("no problem to be left", WAIT_TIMEOUT, || {
            Ok((0..hosts.count()).all(|index| problem(&hosts, index).is_none()))
        })
        .unwrap();
    }

    #[test]
    fn configured_context_or_module_that_fails_to_load_is_reported() {
        let hosts = BareHosts::start_with(settings("lacking")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let standby = usize::from(active == 0);
        let write = |name: &str, text: &str| hosts.write_file(standby, name, text).unwrap();
        write(
            "modules.conf",
            "[modules]\nautoload=yes\nnoload=pbx_config.so\n",
        );
        write(
            "extensions.conf",
            &format!("{DIALPLAN}[sales]\nexten => 1,1,Hangup()\n"),
        );
        wait_problem(&hosts, &[standby], "ConfigRejected", "the context sales");
        write("modules.conf", "[modules]\nautoload=yes\n");
        write("cdr_sqlite3_custom.conf", "[master]\ntable=cdr\n");
        wait_problem(
            &hosts,
            &[standby],
            "ConfigRejected",
            "cdr_sqlite3_custom.so",
        );
    }

    #[test]
    fn standby_that_has_missed_the_last_good_edit_takes_it_from_the_active() {
        let mut settings = settings("missed");
        settings.files.push(("pjsip.conf".into(), PJSIP.into()));
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (informed, behind) = ((active + 1) % 3, (active + 2) % 3);
        let has_phone = |index| {
            let listed = hosts.console(index, "pjsip show endpoints");
            Ok(listed.is_ok_and(|it| it.contains("Endpoint:  200")))
        };
        let good = format!("{PJSIP}[200]\ntype=endpoint\nallow=ulaw\n");
        for index in [active, informed] {
            hosts.write_file(index, "pjsip.conf", &good).unwrap();
        }
        wait_until("the edit", TRIAL_TIMEOUT, || has_phone(active)).unwrap();
        assert!(!has_phone(behind).unwrap());

        write_everywhere(&hosts, "pjsip.conf", &format!("{good}[udp\n"));
        wait_until("the active's files", 2 * TRIAL_TIMEOUT, || {
            let hashes = [active, behind].map(|it| hosts.report(it).map(|it| it.config_hash).ok());
            Ok(hashes[0] == hashes[1] && has_phone(behind)?)
        })
        .unwrap();
        assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        wait_problem(&hosts, &[behind], "ConfigInvalid", "pjsip.conf:");
    }

    #[test]
    fn invalid_pjsip_endpoint_never_reaches_the_active() {
        let mut settings = settings("endpoint");
        settings.files.push(("pjsip.conf".into(), PJSIP.into()));
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let before = hosts.report(active).unwrap().config_hash;
        let misspelt = format!("{PJSIP}[200]\ntype=endpoint\nalow=ulaw\n");
        write_everywhere(&hosts, "pjsip.conf", &misspelt);
        // The first standby to try the file reports the problem.
        wait_until("the endpoint to be named", TRIAL_TIMEOUT, || {
            let reported = (0..hosts.count()).filter_map(|index| problem(&hosts, index));
            Ok(reported.into_iter().any(|problem| {
                problem.reason == "ConfigRejected"
                    && problem.message.contains("endpoints 200 of pjsip.conf")
            }))
        })
        .unwrap();
        assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        assert_eq!(hosts.report(active).unwrap().config_hash, before);
        // A restarted sidecar must not assume that the files it finds have passed a trial.
        hosts.sidecar(active).unwrap().signal(Signal::KILL).unwrap();
        let mut after = None;
        wait_until(
            "the restarted sidecar's configuration",
            WAIT_TIMEOUT,
            || {
                let active = hosts.wait_healthy(WAIT_TIMEOUT)?;
                after = hosts.report(active).ok().and_then(|it| it.config_hash);
                Ok(after.is_some())
            },
        )
        .unwrap();
        assert_eq!(after, before);
    }
}
