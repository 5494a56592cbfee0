//! Status, switchovers and maintenance, asked for on a server that stands by.

use pbx_crds::calls::CallsSpec;
use pbx_crds::copies::why_behind;
use pbx_tests::bare_hosts::{BareHosts, begin_calls, settings};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::{healthy, pbxctl, pbxctl_on_terminal};
use pbx_tests::progress::output_of;
use serde_json::json;

use crate::calls::fixture::{RecoveringPbx, TIMEOUT};

/// No caller can be put back into `WaitDigit`.
const DIALPLAN: &str = "[default]\nexten => 600,1,Answer()\n same => n,Echo()\nexten => 601,1,Answer()\n same => n,WaitDigit(300)\n";

#[test]
fn a_switchover_does_what_its_dry_run_says_and_cuts_no_call_unasked() {
    let office = RecoveringPbx::start_with(
        "ctlmove",
        CallsSpec::default(),
        &[("extensions.conf", DIALPLAN)],
        "transport=own",
    );
    let (hosts, active) = (&office.hosts, office.active());
    let run = |words: &[&str]| pbxctl(hosts, (active + 1) % 3, words).unwrap();
    let (mut echo, lost) = (office.call("600"), office.call("601"));
    let expected = json!([
        {"kind": "in a menu, voicemail or another application", "count": 1, "fate": "Recovered"},
        {"kind": "that cannot be recovered, such as in AGI programs", "count": 1, "fate": "Cut"},
    ]);
    let dry_run = || run(&["switchover", "--dry-run", "-o", "json"]).json();
    wait_until("both calls in the dry run", TIMEOUT, || {
        Ok(dry_run()?["calls"] == expected)
    })
    .unwrap();
    let successor = dry_run().unwrap()["to"].as_str().unwrap().to_owned();
    healthy(|| run(&["status"])).assert(
        0,
        &[
            &format!("office: healthy. pbx-{active} is active, with 2 calls."),
            "current",
            // Each host's pjsip.conf has its own address.
            "runs other files for Asterisk",
        ],
    );

    run(&["switchover"]).assert(1, &["This cuts 1 call", "--yes"]);
    run(&["switchover", "pbx-9"]).assert(1, &["choose one of pbx-0, pbx-1, pbx-2"]);
    run(&["switchover", &format!("pbx-{active}"), "--dry-run"]).assert(3, &["is active already"]);
    assert_eq!(hosts.actives(), [active]);

    std::thread::scope(|scope| {
        scope.spawn(|| echo.wait_reinvite(TIMEOUT).unwrap());
        scope.spawn(|| lost.wait_bye(TIMEOUT).unwrap());
        run(&["switchover", "--yes"]).assert(
            0,
            &[
                &format!("{successor} is active"),
                "Of 2 calls, 1 went on and 1 ended.",
            ],
        );
    });

    run(&["status", "--wait"]).assert(0, &["a planned switchover, 1 of 2 calls went on"]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            run(&["switchover", "--strategy", "whenidle"])
                .assert(1, &["Waiting for the end of 1 call", "called off"]);
        });
        wait_until("the move waits", TIMEOUT, || {
            Ok(run(&["status"])
                .output
                .contains("A switchover (WhenIdle) is under way"))
        })
        .unwrap();
        run(&["unfence", &successor]).assert(0, &["is not fenced"]);
        run(&["switchover", "--cancel"]).assert(0, &[]);
    });

    // The recovered call moves again, so the drain waits only for the new one.
    let (caller, own) = (hosts.host(hosts.count() + 2), hosts.sip(office.active()));
    let staying = Call::begin(&caller.path(), caller.address, own, "600").unwrap();
    let drain = ["switchover", "--strategy", "drain"];
    wait_until("both fates in the dry run", TIMEOUT, || {
        let calls = &run(&[&drain[..], &["--dry-run", "-o", "json"]].concat()).json()?["calls"];
        Ok(
            [&calls[0]["fate"], &calls[1]["fate"]] == ["Drained", "Recovered"]
                && calls[0]["kind"] == calls[1]["kind"],
        )
    })
    .unwrap();
    let mut drain_with_echo = || {
        std::thread::scope(|scope| {
            scope.spawn(|| echo.wait_reinvite(TIMEOUT).unwrap());
            run(&drain)
        })
    };
    let remark = format!("{successor} still carries 1 call, for up to 1h");
    drain_with_echo().assert(0, &["1 went on", &remark]);
    run(&["trash"]).assert(0, &[&format!("{successor} is draining")]);
    staying.hang_up().unwrap();
    office.active();

    // With no other call there is nothing to drain.
    drain_with_echo().assert(0, &["1 went on"]);
    office.active();
    echo.hang_up().unwrap();
}

#[test]
fn pause_fence_and_a_dead_server_show_in_the_status_and_its_exit_code() {
    let hosts = BareHosts::start_with(settings("ctlhold")).unwrap();
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    let (own, other, name) = ((active + 1) % 3, (active + 2) % 3, format!("pbx-{active}"));
    let run = |words: &[&str]| pbxctl(&hosts, own, words).unwrap();

    run(&["pause"]).assert(0, &["office is paused"]);
    assert!((0..3).all(|index| hosts.report(index).unwrap().paused));
    run(&["status"]).assert(3, &["Paused: failovers are paused: `pbxctl resume`"]);
    run(&["drill"]).assert(1, &["paused"]);
    let started_at = hosts.report(other).unwrap().started_at;
    hosts
        .sidecar(other)
        .unwrap()
        .signal(rustix::process::Signal::KILL)
        .unwrap();
    let is_paused_again = || {
        Ok(hosts
            .report(other)
            .is_ok_and(|report| report.started_at != started_at && report.paused))
    };
    wait_until(
        "a new sidecar takes the pause over",
        TIMEOUT,
        is_paused_again,
    )
    .unwrap();
    run(&["resume"]).assert(0, &[]);
    run(&["status", "--wait"]).assert(0, &[]);

    run(&["fence", &name]).assert(0, &["is out of service"]);
    assert!(!hosts.actives().contains(&active));
    run(&["status"]).assert(3, &[&format!("`pbxctl unfence {name}`")]);
    run(&["unfence", &name]).assert(0, &[]);
    healthy(|| run(&["status"])).assert(0, &["healthy"]);

    let draining = hosts.wait_healthy(TIMEOUT).unwrap();
    let (_calls, drainer) = (
        begin_calls(&hosts, draining, 1).unwrap(),
        format!("pbx-{draining}"),
    );
    run(&["switchover", "--strategy", "drain"]).assert(0, &["still carries 1 call"]);
    run(&["fence", &drainer]).assert(1, &["This cuts them"]);
    run(&["fence", &drainer, "--yes"]).assert(0, &["is out of service"]);
    run(&["unfence", &drainer]).assert(0, &["is back in service"]);
    healthy(|| run(&["status"])).assert(0, &["healthy"]);

    // Only a client on the machine itself is forwarded.
    let forwarded = hosts.http_get(own, &format!("/v1/nodes/{name}/v1/status"));
    assert!(!forwarded.unwrap_or_default().contains("epoch"));

    for (dead, code) in [(active, 3), (other, 4)] {
        hosts.crash(dead).unwrap();
        let is_shown = || {
            let ran = pbxctl(&hosts, own, &["status", "-o", "json"])?;
            Ok(ran.code == code && ran.json()?["nodes"][dead]["state"] == "dead")
        };
        wait_until("the dead server in the status", TIMEOUT, is_shown).unwrap();
    }
    let waiting = pbxctl_on_terminal(&hosts, own, "status", "").unwrap();
    waiting.assert(4, &["asking the nodes"]);
}

mod extended {
    use super::*;

    #[test]
    fn a_switchover_without_replication_warns_and_leaves_no_copy_current() {
        let hosts = BareHosts::start_with(settings("ctlstale")).unwrap();
        let old = hosts.wait_healthy(TIMEOUT).unwrap();
        let run = |words: &[&str]| pbxctl(&hosts, old, words).unwrap();
        let warns = || {
            run(&["switchover", "--dry-run"])
                .output
                .contains("may be outdated")
        };
        wait_until("no warning", TIMEOUT, || Ok(!warns())).unwrap();
        let block = "add table inet cut; add chain inet cut in { type filter hook input priority 0; }; \
                 add rule inet cut in tcp dport 6940 drop; add rule inet cut in tcp sport 6940 drop";
        output_of(hosts.host(old).command("nft").arg(block)).unwrap();
        wait_until("the warning", TIMEOUT, || Ok(warns())).unwrap();
        run(&["drill"]).assert(1, &["StandbyNotReady"]);
        run(&["switchover"]).assert(0, &["may be outdated"]);
        wait_until("the level Behind", TIMEOUT, || {
            Ok(why_behind("old", &hosts.report(old)?.copies).is_some())
        })
        .unwrap();
        let message = hosts.report(old).unwrap().switchover.unwrap().message;
        assert!(message.contains("not confirmed"), "{message}");
    }
}
