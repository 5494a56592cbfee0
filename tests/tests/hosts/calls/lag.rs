//! What the standbys know of young calls while Asterisk's events are late, or their stream stands still.

use pbx_crds::calls::CallsSpec;
use pbx_tests::cluster::wait_until;
use pbx_tests::troubles::deadlock::BlockedThreads;

use super::fixture::{RecoveringPbx, TIMEOUT};

const DIALPLAN: &str = "[default]
exten => 100,1,Set(TICKET=7)
 same => n,Dial(PJSIP/100)
exten => 200,1,Answer()
 same => n,Queue(support)
exten => 300,1,Set(TENANT=a)
 same => n,Answer()
 same => n,WaitExten(600)
";

fn start(name: &str) -> (RecoveringPbx, usize) {
    let files = [
        ("extensions.conf", DIALPLAN),
        ("queues.conf", "[support]\n"),
    ];
    let office = RecoveringPbx::start(name, CallsSpec::default(), &files);
    let active = office.wait_replicated();
    (office, active)
}

fn hold_events(office: &RecoveringPbx, active: usize) -> BlockedThreads {
    let process = office.hosts.asterisk(active).unwrap().pid.cast_signed();
    BlockedThreads::of_events(process, |command| office.hosts.console(active, command)).unwrap()
}

/// Waits for a `CallsBehind` whose message has `part`, or for none.
fn wait_behind(office: &RecoveringPbx, active: usize, part: Option<&str>) {
    let waited = wait_until("CallsBehind", TIMEOUT, || {
        let problem = office.hosts.report(active)?.problem;
        Ok(
            match (problem.filter(|it| it.reason == "CallsBehind"), part) {
                (Some(problem), Some(part)) => problem.message.contains(part),
                (problem, part) => problem.is_none() && part.is_none(),
            },
        )
    });
    waited.unwrap();
}

fn dry_run(office: &RecoveringPbx, active: usize) -> String {
    let path = "/v1/switchover?strategy=Move";
    office.hosts.http_get(active, path).unwrap()
}

#[test]
fn calls_whose_events_are_late_outlast_a_crash_and_the_status_tells_of_the_lag() {
    let (office, active) = start("late");
    let held = hold_events(&office, active);
    let [mut talking, mut queued, in_menu] = ["100", "200", "300"].map(|it| office.call(it));
    wait_behind(&office, active, Some("reports its calls"));
    let forecast = dry_run(&office, active);
    for part in [
        "callsBehindSeconds",
        "between two parties",
        "waiting in a queue",
    ] {
        assert!(forecast.contains(part), "{forecast}");
    }

    office.fail_over(&mut [&mut talking, &mut queued], 2);
    drop(held);
    in_menu.wait_bye(TIMEOUT).unwrap();
    office.wait_printed("queue show support", &["has 1 calls"]);
    office.wait_printed("bridge show all", &[" 2 "]);
    let history = office
        .hosts
        .report(office.active())
        .unwrap()
        .ledger
        .history();
    assert_eq!(
        (history[0].calls_before, history[0].calls_lost),
        (Some(3), Some(1))
    );
}

mod extended {
    use pbx_tests::progress::output_of;

    use super::*;

    #[test]
    fn details_follow_when_the_events_arrive() {
        let (office, active) = start("lateEnd");
        let held = hold_events(&office, active);
        let [mut talking, mut in_menu] = ["100", "300"].map(|it| office.call(it));
        wait_behind(&office, active, Some("reports its calls"));
        drop(held);
        wait_behind(&office, active, None);
        assert!(!dry_run(&office, active).contains("callsBehindSeconds"));
        office.fail_over(&mut [&mut talking, &mut in_menu], 2);
        let metrics = office.hosts.metrics(office.active()).unwrap();
        assert!(
            metrics.contains("pbxha_calls_incomplete_total 0"),
            "{metrics}"
        );
    }

    #[test]
    fn a_call_that_the_dialplan_may_have_muted_ends() {
        let dialplan =
            "[default]\nexten => 100,1,Set(MUTEAUDIO(in)=on)\n same => n,Dial(PJSIP/100)\n";
        let office = RecoveringPbx::start(
            "lateMute",
            CallsSpec::default(),
            &[("extensions.conf", dialplan)],
        );
        let active = office.wait_replicated();
        let _held = hold_events(&office, active);
        let call = office.call("100");
        wait_behind(&office, active, Some("reports its calls"));
        office.fail_over(&mut [], 0);
        call.wait_bye(TIMEOUT).unwrap();
        let history = office
            .hosts
            .report(office.active())
            .unwrap()
            .ledger
            .history();
        let parties = history[0]
            .call_outcomes
            .as_ref()
            .map(|it| it.unknown_parties);
        assert_eq!((history[0].calls_lost, parties), (Some(1), Some(1)));
    }

    #[test]
    fn switchover_recovers_a_call_whose_events_are_late() {
        let (office, active) = start("lateMove");
        let _held = hold_events(&office, active);
        let mut call = office.call("100");
        office.hosts.request_switchover(active, "any Move").unwrap();
        call.wait_reinvite(TIMEOUT).unwrap();
        office.hosts.wait_recovered(active, 1).unwrap();
    }

    #[test]
    fn a_standby_whose_stream_stands_still_is_named() {
        let (office, active) = start("lateTcp");
        let nft = |rules: &str| {
            output_of(office.hosts.host(active).command("nft").arg(rules)).unwrap();
        };
        nft(
            "add table ip test; add chain ip test out { type filter hook output priority 0; }; add rule ip test out tcp dport 6940 drop",
        );
        let _call = office.call("100");
        wait_behind(&office, active, Some("knows the calls of"));
        assert!(dry_run(&office, active).contains("callsBehindSeconds"));
        nft("delete table ip test");
        wait_behind(&office, active, None);
    }

    /// Before 22.11, Asterisk wakes each session for each event.
    #[test]
    fn the_active_keeps_one_session_for_actions_one_for_events_and_one_for_its_hub() {
        let (office, active) = start("sessions");
        let _call = office.call("100");
        let waited = wait_until("three AMI sessions", 2 * TIMEOUT, || {
            let printed = office.hosts.console(active, "manager show connected")?;
            Ok(printed.contains("\n3 users connected"))
        });
        waited.unwrap();
    }
}
