//! Call files follow the role, and are placed at most once.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, SystemTime};

use pbx_tests::bare_hosts::{BareHosts, settings, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::pbxctl;
use pbx_tests::spool::spool;
use pbx_tests::troubles;
use pbx_tests::wake_up::{ASLEEP, KEPT, Sleeper, set_aside};

const TIMEOUT: Duration = Duration::from_mins(1);

fn start(name: &str) -> (BareHosts, usize, Sleeper) {
    let hosts = BareHosts::start_with(settings(name)).unwrap();
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    for host in 0..3 {
        fs::create_dir_all(spool(&hosts, host).join("outgoing")).unwrap();
    }
    let sleeper = Sleeper::start(&hosts.lan().hosts()[3]).unwrap();
    (hosts, active, sleeper)
}

fn in_seconds(seconds: u64) -> SystemTime {
    SystemTime::now() + Duration::from_secs(seconds)
}

fn wait_for(what: &str, is_true: impl Fn() -> bool) {
    wait_until(what, TIMEOUT, || Ok(is_true())).unwrap();
}

#[test]
fn a_planned_move_drops_none_of_the_calls_that_fall_due_meanwhile() {
    let (hosts, first, sleeper) = start("duemove");
    let names: Vec<_> = (0..8).map(|second| format!("room-{second}")).collect();
    let begin = in_seconds(6);
    for (second, name) in (0..).zip(&names) {
        let due = begin + Duration::from_secs(second);
        sleeper.order(&spool(&hosts, first), name, due, "").unwrap();
    }
    wait_for("the second call", || sleeper.calls(&names[1]) == 1);
    // The next one then falls due just before the role moves.
    sleep(Duration::from_millis(600));
    hosts.request_switchover(first, "any").unwrap();
    wait_for_other(&hosts, first, TIMEOUT).unwrap();
    // A file that was held is more than a second late, so the next one can come first.
    wait_for("all calls", || names.iter().all(|it| sleeper.calls(it) > 0));
    let calls: Vec<_> = names.iter().map(|name| sleeper.calls(name)).collect();
    assert_eq!(calls, [1; 8]);
}

mod extended {
    use super::*;

    /// Twenty a second, as a dialer paces them.
    fn order_batch(hosts: &BareHosts, host: usize, sleeper: &Sleeper) -> Vec<String> {
        let begin = in_seconds(5);
        let order = |number: u64| {
            let (name, due) = (
                format!("guest-{number}"),
                begin + Duration::from_secs(number / 20),
            );
            sleeper.order(&spool(hosts, host), &name, due, "").unwrap();
            name
        };
        (0..1000).map(order).collect()
    }

    #[test]
    fn a_move_loses_no_call_of_a_batch_and_emptying_outgoing_cancels_the_rest() {
        let (hosts, first, sleeper) = start("batch");
        let names = order_batch(&hosts, first, &sleeper);
        wait_for("the first call", || sleeper.calls(&names[0]) == 1);
        hosts.request_switchover(first, "any").unwrap();
        let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
        wait_for("400 calls", || {
            names[..400].iter().all(|it| sleeper.calls(it) > 0)
        });
        let mut find = std::process::Command::new("find");
        find.arg(spool(&hosts, second).join("outgoing"));
        find.args(["-type", "f", "-delete"]).output().unwrap();
        let rung = || names.iter().map(|it| sleeper.calls(it)).sum::<usize>();
        sleep(Duration::from_secs(2));
        let before = rung();
        sleep(Duration::from_secs(3));
        hosts.wait_healthy(TIMEOUT).unwrap();
        hosts.crash(second).unwrap();
        wait_for_other(&hosts, second, TIMEOUT).unwrap();
        sleep(Duration::from_secs(15));
        assert!(before < 900, "{before}");
        assert_eq!(rung(), before);
        assert!(names.iter().all(|it| sleeper.calls(it) <= 1));
    }

    #[test]
    fn a_loss_of_power_during_a_batch_doubles_no_call_and_hides_none() {
        let (hosts, first, sleeper) = start("batchOff");
        let names = order_batch(&hosts, first, &sleeper);
        wait_for("the first calls", || sleeper.calls(&names[20]) == 1);
        hosts.crash(first).unwrap();
        let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
        wait_for("the warning", || {
            let problems = hosts.report(second).unwrap().data_problems;
            problems
                .iter()
                .any(|it| it.message.contains("were being copied"))
        });
        hosts.boot(first).unwrap();
        let is_kept = |name| {
            [first, second]
                .iter()
                .any(|it| set_aside(&spool(&hosts, *it), name).is_some())
        };
        wait_for("each call to be placed or set aside", || {
            names.iter().all(|it| sleeper.calls(it) > 0 || is_kept(it))
        });
        assert!(names.iter().all(|it| sleeper.calls(it) <= 1));
    }

    #[test]
    fn each_wake_up_call_is_placed_once_by_whichever_node_is_active() {
        let (hosts, first, sleeper) = start("wakeup");
        let order = |host, name, seconds, more| {
            let due = in_seconds(seconds);
            sleeper
                .order(&spool(&hosts, host), name, due, more)
                .unwrap();
        };
        let outgoing = |host, name| spool(&hosts, host).join("outgoing").join(name);
        order(first, "now", 0, "");
        order(first, "soon", 4, "");
        wait_for("two calls", || {
            sleeper.calls("now") + sleeper.calls("soon") == 2
        });

        // The last one comes just before the move.
        order(first, "cancelled", 45, "");
        order(first, "late", 45, "");
        let due = in_seconds(45);
        let order_for_due = |name| sleeper.order(&spool(&hosts, first), name, due, "").unwrap();
        order_for_due("room-1");
        order(first, "retried", 0, "MaxRetries: 1\nRetryTime: 15\n");
        wait_for("the first attempt", || sleeper.calls("retried") == 1);
        sleep(Duration::from_secs(2));
        // Another text under the same name, with the same size and time.
        order_for_due("room-2");
        fs::rename(outgoing(first, "room-2"), outgoing(first, "room-1")).unwrap();
        order(first, "moved", 8, "");
        hosts.request_switchover(first, "any").unwrap();
        let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
        wait_for("the files to be where their writer looks", || {
            outgoing(second, "cancelled").exists()
        });
        fs::remove_file(outgoing(second, "cancelled")).unwrap();
        wait_for("the successor's calls", || {
            sleeper.calls("moved") == 1 && sleeper.calls("retried") == 2
        });

        hosts.wait_healthy(TIMEOUT).unwrap();
        sleep(Duration::from_secs(2));
        hosts.crash(second).unwrap();
        wait_for("the last call", || sleeper.calls("late") == 1);
        hosts.boot(second).unwrap();
        hosts.wait_healthy(TIMEOUT).unwrap();
        wait_for("the former active to drop its files", || {
            !outgoing(second, "late").exists()
        });
        let names = ["now", "soon", "moved", "retried", "late", "cancelled"];
        assert_eq!(names.map(|it| sleeper.calls(it)), [1, 1, 1, 2, 1, 0]);
        wait_for("the changed call", || sleeper.calls("room-2") == 1);
        assert_eq!(sleeper.calls("room-1"), 0);
        for host in 0..3 {
            assert_eq!(hosts.report(host).unwrap().data_problems, []);
        }
    }

    #[test]
    fn a_call_that_rings_during_a_move_or_a_crash_gets_its_retries_and_no_more() {
        let (hosts, first, sleeper) = start("ringing");
        let retries = "MaxRetries: 2\nRetryTime: 8\nWaitTime: 15\n";
        sleeper
            .order(&spool(&hosts, first), ASLEEP, in_seconds(0), retries)
            .unwrap();
        wait_for("the first attempt", || sleeper.calls(ASLEEP) == 1);
        hosts.request_switchover(first, "any").unwrap();
        let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
        wait_for("the second attempt", || sleeper.calls(ASLEEP) == 2);
        sleep(Duration::from_secs(2));
        hosts.crash(second).unwrap();
        let third = wait_for_other(&hosts, second, TIMEOUT).unwrap();
        wait_for("the last attempt", || sleeper.calls(ASLEEP) == 3);
        wait_for("the file to end", || {
            !spool(&hosts, third).join("outgoing").join(ASLEEP).exists()
        });
        assert_eq!(sleeper.calls(ASLEEP), 3);
        assert_eq!(
            [first, third].map(|it| set_aside(&spool(&hosts, it), ASLEEP)),
            [None, None]
        );
    }

    #[test]
    fn a_file_in_doubt_or_on_a_standby_is_set_aside_and_reported() {
        let (hosts, active, sleeper) = start("indoubt");
        let (standby, cut_off) = ((active + 1) % 3, (active + 2) % 3);
        let of = |host| spool(&hosts, host);
        let stray = sleeper.order(&of(standby), "stray", in_seconds(0), "");
        stray.unwrap();
        wait_for("the standby's file to be set aside", || {
            set_aside(&of(standby), "stray").as_deref() == Some("of-standby")
        });

        // A standby that hears nothing more keeps the active from releasing the file.
        let due = in_seconds(5);
        sleeper.order(&of(active), "doubt", due, "").unwrap();
        let copy = |host| fs::metadata(of(host).join("call-files/doubt"));
        wait_for("the copies", || copy(standby).and(copy(cut_off)).is_ok());
        sleep(due.duration_since(SystemTime::now()).unwrap() / 2);
        let mut heal = troubles::begin("block-streams", &hosts, cut_off).unwrap();
        wait_for("the note", || {
            copy(standby).is_ok_and(|it| it.permissions().readonly())
        });
        hosts.crash(active).unwrap();
        heal().unwrap();
        let successor = wait_for_other(&hosts, active, TIMEOUT).unwrap();
        wait_for("the file to be set aside, or placed", || {
            let is_kept = set_aside(&of(successor), "doubt").as_deref() == Some("in-doubt");
            is_kept || successor == cut_off && sleeper.calls("doubt") == 1
        });
        hosts.boot(active).unwrap();
        hosts.wait_healthy(TIMEOUT).unwrap();
        let status = || pbxctl(&hosts, successor, &["status"]).unwrap();
        status().assert(3, &["DataKeptAside", "call-files/of-standby"]);
        let listed = || pbxctl(&hosts, successor, &["set-aside"]).unwrap();
        listed().assert(0, &["call files", "call-files/of-standby"]);
        sleep(Duration::from_secs(5));
        assert_eq!(sleeper.calls("stray"), 0);
        assert!(sleeper.calls("doubt") <= usize::from(successor == cut_off));

        for host in 0..3 {
            fs::remove_dir_all(of(host).join(KEPT)).ok();
        }
        wait_for("the warning to end", || {
            !status().output.contains("DataKeptAside")
        });
        listed().assert(0, &["Nothing is set aside."]);
    }
}
