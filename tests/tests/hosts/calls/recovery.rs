//! Phones whose Asterisk dies in the middle of a call, on real components without Kubernetes.

use std::time::{Duration, Instant};

use pbx_crds::calls::CallsSpec;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, phone_section, wait_for_other};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::phone::Phone;
use pbx_tests::softphone::Softphone;
use rustix::process::Signal;

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// From the promotion until a phone knows that its call is over.
const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(1);
/// 601 sets the BLF hint 700 to INUSE.
const DIALPLAN: &str = "[default]\nexten => 500,1,Dial(PJSIP/100,5)\nexten => 700,hint,Custom:lamp\n\
                        exten => 601,1,Set(DEVICE_STATE(Custom:lamp)=INUSE)\n same => n,Answer()\n same => n,Wait(9)\n";
/// Long enough to detect whether audio has resumed.
const AUDIO_CHECK_TIME: Duration = Duration::from_millis(500);
/// Given by name, so that the sidecar has to resolve its address.
const CAPTURE_SERVER: &str = "[general]\nenabled=yes\ncapture_address=localhost:9060\n";
/// For the endpoint 101: the password that the softphone has.
const PASSWORD: &str = "auth=101\n[101]\ntype=auth\nusername=101\npassword=none";

fn hosts(name: &str, recover: bool) -> BareHosts {
    BareHosts::start_with(settings(name, recover)).unwrap()
}

fn settings(name: &str, recover: bool) -> BareSettings {
    BareSettings {
        calls: CallsSpec {
            recover,
            ..CallsSpec::default()
        },
        clients: 2,
        has_vip: true,
        files: vec![
            ("extensions.conf".into(), DIALPLAN.into()),
            (
                "phones.conf".into(),
                phone_section("100", "") + &phone_section("101", PASSWORD),
            ),
            ("hep.conf".into(), CAPTURE_SERVER.into()),
        ],
        ..BareSettings::plain(name, 3)
    }
}

/// Waits until every host tracks the given number of calls.
fn wait_calls(hosts: &BareHosts, count: u32) {
    let legs = format!("pbxha_call_legs {}", 2 * count);
    let calls = format!("pbxha_calls {count}");
    hosts.wait_metrics(&[&legs, &calls], SHORT_TIMEOUT).unwrap();
}

fn begin_call(hosts: &BareHosts) -> Call {
    let caller = hosts.host(hosts.count() + 1);
    let call = Call::begin_with_audio(&caller.path(), caller.address, PBX, "500").unwrap();
    wait_calls(hosts, 1);
    call
}

/// One softphone rings another, and the active's Asterisk dies. Returns the caller and the callee, whose first ringing was cancelled.
fn crash_while_ringing(hosts: &BareHosts) -> [Softphone; 2] {
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let [alice, bob] = [(0, "101"), (1, "100")].map(|(index, number)| {
        let phone_host = hosts.host(hosts.count() + index);
        Softphone::start_with(
            &phone_host.path(),
            phone_host.address,
            number,
            PBX,
            "manual",
        )
        .unwrap()
    });
    hosts
        .wait_metrics(
            &["pbxha_phones 2", "pbxha_phones_lag_seconds 0.0"],
            WAIT_TIMEOUT,
        )
        .unwrap();
    alice.ask(&format!("dial sip:500@{PBX}")).unwrap();
    hosts
        .wait_metrics(&["pbxha_ringing_legs 2"], WAIT_TIMEOUT)
        .unwrap();
    hosts.kill_asterisk(active).unwrap();
    bob.wait_logged("SIP/2.0 487", 0).unwrap();
    [alice, bob]
}

#[test]
fn ringing_call_rings_again_after_failover_and_is_answered() {
    ring_again_and_answer(&hosts("ringOn", true));
}

fn ring_again_and_answer(hosts: &BareHosts) {
    let [alice, bob] = crash_while_ringing(hosts);
    wait_until("the second ringing", WAIT_TIMEOUT, || {
        Ok(bob.times_logged("SIP/2.0 180", 0)? >= 2)
    })
    .unwrap();
    bob.ask("accept").unwrap();
    alice.wait_audio(true).unwrap();
    bob.wait_audio(true).unwrap();
    wait_calls(hosts, 1);
    alice.ask("hangup").unwrap();
    bob.wait_calls(0).unwrap();
}

#[test]
fn blf_subscriber_resubscribes_and_gets_current_state_after_failover() {
    let hosts = hosts("lamps", false);
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let phone_host = hosts.host(hosts.count());
    let phone = Phone::start(&phone_host.path(), phone_host.address, "100").unwrap();
    phone.register(PBX, 600).unwrap();
    let caller = hosts.host(hosts.count() + 1);
    let call = Call::begin(&caller.path(), caller.address, PBX, "601").unwrap();
    call.hang_up().unwrap();

    let wait_notify = |state: &str| {
        wait_until(state, SHORT_TIMEOUT, || {
            Ok(phone.last_notify_contains(state))
        })
        .unwrap();
    };
    phone.subscribe(PBX, "700").unwrap();
    wait_notify("<state>confirmed</state>");
    hosts
        .wait_metrics(&["pbxha_subscriptions 1"], SHORT_TIMEOUT)
        .unwrap();
    for index in 0..hosts.count() {
        wait_until("the device state on every host", SHORT_TIMEOUT, || {
            Ok(hosts.console(index, "devstate list")?.contains("'INUSE'"))
        })
        .unwrap();
    }

    hosts.kill_asterisk(active).unwrap();
    wait_notify("\r\nSubscription-State: terminated;reason=deactivated\r\n");
    phone.subscribe(PBX, "700").unwrap();
    wait_notify("<state>confirmed</state>");
}

mod timing {
    use super::*;

    /// Kills the active's Asterisk, and checks that both phones get a BYE; returns the new active.
    fn kill_and_expect_bye(hosts: &BareHosts, active: usize, call: Call, phone: &Phone) -> usize {
        let ended = phone.ended();
        hosts.kill_asterisk(active).unwrap();
        let successor = wait_for_other(hosts, active, IMMEDIATE_TIMEOUT).unwrap();
        let promoted_at = Instant::now();
        let bye = call.wait_bye(IMMEDIATE_TIMEOUT).unwrap();
        wait_until("the callee to get a BYE", IMMEDIATE_TIMEOUT, || {
            Ok(phone.ended() > ended)
        })
        .unwrap();
        let took = promoted_at.elapsed();
        println!("promoted → both phones know that their call is over: {took:?}");
        assert!(took < IMMEDIATE_TIMEOUT, "took {took:?}");
        assert!(bye.contains("\r\nReason: Q.850;cause=41;"), "{bye}");
        successor
    }

    #[test]
    fn both_phones_get_bye_within_a_second_when_recovery_is_off() {
        let hosts = hosts("calls", false);
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let phone_host = hosts.host(hosts.count());
        let phone = Phone::start(&phone_host.path(), phone_host.address, "100").unwrap();
        phone.register(PBX, 600).unwrap();

        begin_call(&hosts).hang_up().unwrap();
        wait_calls(&hosts, 0);

        let call = begin_call(&hosts);
        let successor = kill_and_expect_bye(&hosts, active, call, &phone);
        wait_calls(&hosts, 0);
        let metrics = hosts.metrics(successor).unwrap();
        for line in [
            "pbxha_calls_lost_total 1\n",
            "pbxha_calls_ended_legs_total{reason=\"Answered\"} 2\n",
        ] {
            assert!(metrics.contains(line), "{line} is missing in {metrics}");
        }
        let history = hosts.report(successor).unwrap().ledger.history();
        let counted = (history[0].calls_before, history[0].calls_lost);
        assert_eq!(counted, (Some(1), Some(1)));

        // A sidecar that has been restarted knows the call from its peers.
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let call = begin_call(&hosts);
        hosts
            .sidecar(successor)
            .unwrap()
            .signal(Signal::KILL)
            .unwrap();
        wait_until("the sidecar to be back", IMMEDIATE_TIMEOUT, || {
            Ok(hosts.actives() == [successor])
        })
        .unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        wait_calls(&hosts, 1);
        kill_and_expect_bye(&hosts, successor, call, &phone);
    }
}

mod extended {
    use pbx_tests::bare_hosts::Release;

    use super::*;

    #[test]
    fn ringing_call_moves_from_release_0_6_and_to_it() {
        let (release, names) = (Release::V0_6, ["ringOld6", "ringNew6"]);
        for (name, upgraded) in names.into_iter().zip([vec![1, 2], vec![0]]) {
            let hosts = BareHosts::start_with(BareSettings {
                release,
                upgraded,
                ..settings(name, true)
            })
            .unwrap();
            if hosts.wait_healthy(WAIT_TIMEOUT).unwrap() != 0 {
                hosts
                    .post_action(0, "switchover", r#"{"to":"pbx-0"}"#)
                    .unwrap();
                wait_until("the role to move", WAIT_TIMEOUT, || {
                    Ok(hosts.actives() == [0])
                })
                .unwrap();
            }
            ring_again_and_answer(&hosts);
        }
    }

    #[test]
    fn ringing_call_ends_for_both_phones_when_recovery_is_off() {
        let hosts = hosts("ringOff", false);
        for phone in &crash_while_ringing(&hosts) {
            phone.wait_calls(0).unwrap();
        }
    }

    mod timing {
        use super::*;

        /// The role leaves the active, and the call continues; returns the successor.
        fn fail_over_with_call(
            hosts: &BareHosts,
            active: usize,
            trigger: &dyn Fn(usize),
            call: &mut Call,
            phone: &Phone,
        ) -> usize {
            hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let pauses = || [call.take_audio_gap(), phone.take_audio_gap()];
            wait_until("both to hear each other", IMMEDIATE_TIMEOUT, || {
                Ok(pauses().iter().all(Option::is_some))
            })
            .unwrap();
            trigger(active);
            let ended_at = Instant::now();
            call.wait_reinvite(IMMEDIATE_TIMEOUT).unwrap();
            println!("the caller's call goes on after {:?}", ended_at.elapsed());
            std::thread::sleep(AUDIO_CHECK_TIME);
            for pause in [call.take_audio_gap(), phone.take_audio_gap()] {
                println!("heard nothing for {pause:?}");
                assert!(pause.unwrap() < AUDIO_CHECK_TIME, "{pause:?}");
            }
            let successor = wait_for_other(hosts, active, IMMEDIATE_TIMEOUT).unwrap();
            wait_until("the call to be counted", IMMEDIATE_TIMEOUT, || {
                let history = hosts.report(successor)?.ledger.history();
                let counted = (history[0].calls_before, history[0].calls_recovered);
                Ok(counted == (Some(1), Some(1)))
            })
            .unwrap();
            successor
        }

        #[test]
        fn answered_call_survives_repeated_failovers_and_a_switchover() {
            let hosts = hosts("recovery", true);
            let mut active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let phone_host = hosts.host(hosts.count());
            let phone = Phone::start(&phone_host.path(), phone_host.address, "100").unwrap();
            phone.register(PBX, 600).unwrap();

            let mut call = begin_call(&hosts);
            let kill = |active| hosts.kill_asterisk(active).unwrap();
            let switch_over = |active| hosts.request_switchover(active, "any Immediate").unwrap();
            for trigger in [&kill as &dyn Fn(usize), &kill, &switch_over] {
                active = fail_over_with_call(&hosts, active, trigger, &mut call, &phone);
            }
            call.hang_up().unwrap();
            wait_until("the callee to get a BYE", IMMEDIATE_TIMEOUT, || {
                Ok(phone.ended() == 1)
            })
            .unwrap();
            wait_calls(&hosts, 0);

            hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let mut call = begin_call(&hosts);
            fail_over_with_call(&hosts, active, &kill, &mut call, &phone);
            phone.hang_up().unwrap();
            call.wait_bye(IMMEDIATE_TIMEOUT).unwrap();
            wait_calls(&hosts, 0);
        }
    }
}
