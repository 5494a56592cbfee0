//! Planned moves, and a successor that lacks data.

use std::fs;
use std::thread::sleep;
use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, settings, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::{pbxctl, pbxctl_on_terminal};
use pbx_tests::spool::{differing, spool};
use pbx_tests::troubles;

const TIMEOUT: Duration = Duration::from_mins(2);

#[test]
fn a_restart_for_changed_files_waits_for_a_successor_with_the_data() {
    let hosts = BareHosts::start_with(settings("waitdata")).unwrap();
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    let mut heal = troubles::begin("block-streams", &hosts, active).unwrap();
    wait_until("the dry run to warn", TIMEOUT, || {
        let dry_run = pbxctl(&hosts, active, &["switchover", "--dry-run"])?;
        Ok(dry_run.output.contains("may be outdated"))
    })
    .unwrap();
    for host in 0..3 {
        let changed = "[options]\nmaxcalls = 500\n";
        hosts.write_file(host, "asterisk.conf", changed).unwrap();
    }
    let waiting = |host| {
        let problem = hosts.report(host).unwrap().problem;
        problem.filter(|it| it.reason == "SwitchoverWaiting")
    };
    wait_until("the move to wait", TIMEOUT, || {
        assert_eq!(hosts.actives(), [active]);
        Ok(waiting(active).is_some())
    })
    .unwrap();
    let message = waiting(active).unwrap().message;
    assert!(message.contains("pbxctl switchover pbx-"), "{message}");
    pbxctl_on_terminal(&hosts, active, "switchover", "n")
        .unwrap()
        .assert(1, &["does not have all", "Go on?"]);
    assert_eq!(hosts.actives(), [active]);

    heal().unwrap();
    let successor = wait_for_other(&hosts, active, TIMEOUT).unwrap();
    hosts.wait_healthy(TIMEOUT).unwrap();
    assert_eq!([active, successor].map(waiting), [None, None]);
}

mod extended {
    use super::*;

    #[test]
    fn a_crash_keeps_the_role_beside_a_standby_with_old_data_and_a_second_one_does_not() {
        let hosts = BareHosts::start_with(settings("oldcrash")).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let _blocked = troubles::begin("block-streams", &hosts, active).unwrap();
        hosts.console(active, "database put CF 100 200").unwrap();
        wait_until("the dry run to warn", TIMEOUT, || {
            let dry_run = pbxctl(&hosts, active, &["switchover", "--dry-run"])?;
            Ok(dry_run.output.contains("may be outdated"))
        })
        .unwrap();
        let before = hosts.asterisk(active).unwrap().pid;
        hosts.kill_asterisk(active).unwrap();
        wait_until("the same node to serve again", TIMEOUT, || {
            assert!(hosts.actives().iter().all(|it| *it == active));
            let is_new = hosts.asterisk(active).is_ok_and(|it| it.pid != before);
            Ok(is_new && hosts.report(active)?.ready)
        })
        .unwrap();
        assert!(
            hosts
                .console(active, "database get CF 100")
                .unwrap()
                .contains("200")
        );
        sleep(Duration::from_secs(2));
        hosts.kill_asterisk(active).unwrap();
        wait_for_other(&hosts, active, TIMEOUT).unwrap();
    }

    #[test]
    fn a_move_during_the_first_scan_leaves_no_file_behind() {
        let hosts = BareHosts::prepare_with(settings("firstcp")).unwrap();
        let names: Vec<_> = (0..20_000)
            .map(|number| format!("monitor/{}/{number}.txt", number / 100))
            .collect();
        for name in &names {
            let path = spool(&hosts, 0).join(name);
            fs::create_dir_all(path.with_file_name("")).unwrap();
            fs::write(path, name).unwrap();
        }
        // The second only votes for the first, as a server does that has yet to join.
        hosts.boot(0).unwrap();
        hosts.boot(1).unwrap();
        hosts.kill_guard(1).unwrap();
        wait_until("the first to serve", TIMEOUT, || {
            Ok(hosts.report(0).is_ok_and(|it| it.detail == "Serving"))
        })
        .unwrap();
        let mut speed_up = troubles::begin("slow-disk", &hosts, 0).unwrap();
        hosts.boot(2).unwrap();
        wait_until("the third to wait for its copy", TIMEOUT, || {
            Ok(hosts.report(2).is_ok_and(|it| it.detail == "Copying"))
        })
        .unwrap();
        sleep(Duration::from_secs(6));
        assert_eq!(hosts.report(0).unwrap().data, None, "the scan has ended");
        assert!(!hosts.report(2).unwrap().ready);
        pbxctl(&hosts, 0, &["switchover", "pbx-2"])
            .unwrap()
            .assert(0, &["does not have all of the active's", "files"]);
        speed_up().unwrap();
        hosts.revive_guard(1).unwrap();

        wait_until("the active to say that it fetches", TIMEOUT, || {
            let problems = hosts.report(2)?.data_problems;
            Ok(problems.iter().any(|it| it.message.contains("fetching")))
        })
        .unwrap();
        wait_until("all files on the active", 3 * TIMEOUT, || {
            Ok(hosts.report(2)?.data_problems.is_empty())
        })
        .unwrap();
        assert_eq!(differing(&spool(&hosts, 0), &spool(&hosts, 2), &names), 0);
    }
}
