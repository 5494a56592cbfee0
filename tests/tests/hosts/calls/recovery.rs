//! Phones whose Asterisk dies in the middle of a call, on real parts without Kubernetes.

use std::time::{Duration, Instant};

use pbx_crds::calls::CallsSpec;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, phone_section};
use pbx_tests::call::Call;
use pbx_tests::care::wait_for_other;
use pbx_tests::cluster::wait_until;
use pbx_tests::phone::Phone;
use pbx_tests::softphone::Softphone;
use rustix::process::Signal;

use crate::SOON;

const PATIENCE: Duration = Duration::from_secs(40);
/// From the promotion until a phone knows that its call is over.
const AT_ONCE: Duration = Duration::from_secs(1);
/// 601 turns on the lamp 700.
const DIALPLAN: &str = "[default]\nexten => 500,1,Dial(PJSIP/100,5)\nexten => 700,hint,Custom:lamp\n\
                        exten => 601,1,Set(DEVICE_STATE(Custom:lamp)=INUSE)\n same => n,Answer()\n same => n,Wait(9)\n";
/// Long enough to hear whether the sound is back.
const HEARD: Duration = Duration::from_millis(500);
const SAVED: Duration = Duration::from_secs(2);
/// Named, so that the sidecar looks its address up.
const CAPTURE_SERVER: &str = "[general]\nenabled=yes\ncapture_address=localhost:9060\n";
/// For the endpoint 101: the password that the softphone has.
const PASSWORD: &str = "auth=101\n[101]\ntype=auth\nusername=101\npassword=none";

fn hosts(name: &str, recover: bool) -> BareHosts {
    BareHosts::start_with(BareSettings {
        calls: CallsSpec { recover },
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
    })
    .unwrap()
}

/// Waits until every host tracks the given number of calls.
fn wait_calls(hosts: &BareHosts, count: u32) {
    let legs = format!("pbxha_call_legs {}", 2 * count);
    let calls = format!("pbxha_calls {count}");
    hosts.wait_metrics(&[&legs, &calls], SOON).unwrap();
}

fn begin(hosts: &BareHosts) -> Call {
    let caller = hosts.host(hosts.count() + 1);
    let call = Call::begin_talk(&caller.path(), caller.address, PBX, "500").unwrap();
    wait_calls(hosts, 1);
    call
}

/// One softphone rings another, and the active's Asterisk dies. Returns the caller and the callee, whose first ringing was cancelled.
fn crash_while_ringing(hosts: &BareHosts) -> [Softphone; 2] {
    let active = hosts.wait_whole(PATIENCE).unwrap();
    let [alice, bob] = [(0, "101"), (1, "100")].map(|(index, number)| {
        let place = hosts.host(hosts.count() + index);
        Softphone::start_with(&place.path(), place.address, number, PBX, "manual").unwrap()
    });
    hosts
        .wait_metrics(
            &["pbxha_phones 2", "pbxha_phones_lag_seconds 0.0"],
            PATIENCE,
        )
        .unwrap();
    alice.ask(&format!("dial sip:500@{PBX}")).unwrap();
    hosts
        .wait_metrics(&["pbxha_ringing_legs 2"], PATIENCE)
        .unwrap();
    hosts.kill_asterisk(active).unwrap();
    bob.wait_said("SIP/2.0 487", 0).unwrap();
    [alice, bob]
}

#[test]
fn a_ringing_call_rings_again_through_the_heir_and_is_answered() {
    let hosts = hosts("ringOn", true);
    let [alice, bob] = crash_while_ringing(&hosts);
    wait_until("the second ringing", PATIENCE, || {
        Ok(bob.times_said("SIP/2.0 180", 0)? >= 2)
    })
    .unwrap();
    bob.ask("accept").unwrap();
    alice.wait_hears(true).unwrap();
    bob.wait_hears(true).unwrap();
    wait_calls(&hosts, 1);
    alice.ask("hangup").unwrap();
    bob.wait_calls(0).unwrap();
}

#[test]
fn a_ringing_call_ends_for_both_phones_where_calls_are_not_recovered() {
    let hosts = hosts("ringOff", false);
    for phone in &crash_while_ringing(&hosts) {
        phone.wait_calls(0).unwrap();
    }
}

#[test]
fn a_lamp_is_right_at_once_after_a_failover() {
    let hosts = hosts("lamps", false);
    let active = hosts.wait_whole(PATIENCE).unwrap();
    let place = hosts.host(hosts.count());
    let phone = Phone::start(&place.path(), place.address, "100").unwrap();
    phone.register(PBX, 600).unwrap();
    let caller = hosts.host(hosts.count() + 1);
    let call = Call::begin(&caller.path(), caller.address, PBX, "601").unwrap();
    call.hang_up().unwrap();

    let wait_lamp = |state: &str| {
        wait_until(state, SOON, || Ok(phone.was_told(state))).unwrap();
    };
    phone.subscribe(PBX, "700").unwrap();
    wait_lamp("<state>confirmed</state>");
    hosts
        .wait_metrics(&["pbxha_subscriptions 1"], SOON)
        .unwrap();
    // The value of the lamp is on every host within two seconds.
    std::thread::sleep(SAVED);

    hosts.kill_asterisk(active).unwrap();
    wait_lamp("\r\nSubscription-State: terminated;reason=deactivated\r\n");
    phone.subscribe(PBX, "700").unwrap();
    wait_lamp("<state>confirmed</state>");
}

mod timing {
    use super::*;

    /// Kills the active's Asterisk, and checks that both phones get a BYE; returns the new active.
    fn lose(hosts: &BareHosts, active: usize, call: Call, phone: &Phone) -> usize {
        let ended = phone.ended();
        hosts.kill_asterisk(active).unwrap();
        let heir = wait_for_other(hosts, active, AT_ONCE).unwrap();
        let promoted_at = Instant::now();
        let said = call.wait_ended(AT_ONCE).unwrap();
        wait_until("the callee to be told", AT_ONCE, || {
            Ok(phone.ended() > ended)
        })
        .unwrap();
        let took = promoted_at.elapsed();
        println!("promoted → both phones know that their call is over: {took:?}");
        assert!(took < AT_ONCE, "took {took:?}");
        assert!(said.contains("\r\nReason: Q.850;cause=41;"), "{said}");
        heir
    }

    #[test]
    fn phones_of_a_dead_asterisk_are_told_at_once_that_their_call_is_over() {
        let hosts = hosts("calls", false);
        let active = hosts.wait_whole(PATIENCE).unwrap();
        let place = hosts.host(hosts.count());
        let phone = Phone::start(&place.path(), place.address, "100").unwrap();
        phone.register(PBX, 600).unwrap();

        begin(&hosts).hang_up().unwrap();
        wait_calls(&hosts, 0);

        let call = begin(&hosts);
        let heir = lose(&hosts, active, call, &phone);
        wait_calls(&hosts, 0);
        let metrics = hosts.metrics(heir).unwrap();
        for line in [
            "pbxha_calls_lost_total 1\n",
            "pbxha_calls_ended_legs_total{reason=\"Answered\"} 2\n",
        ] {
            assert!(metrics.contains(line), "{line} is missing in {metrics}");
        }
        let history = hosts.report(heir).unwrap().ledger.history();
        let counted = (history[0].calls_before, history[0].calls_lost);
        assert_eq!(counted, (Some(1), Some(1)));

        // A sidecar that has been restarted knows the call from its peers.
        hosts.wait_whole(PATIENCE).unwrap();
        let call = begin(&hosts);
        hosts.sidecar(heir).unwrap().signal(Signal::KILL).unwrap();
        wait_until("the sidecar to be back", AT_ONCE, || {
            Ok(hosts.actives() == [heir])
        })
        .unwrap();
        hosts.wait_whole(PATIENCE).unwrap();
        wait_calls(&hosts, 1);
        lose(&hosts, heir, call, &phone);
    }

    /// The role leaves the active, and the call goes on; returns the heir.
    fn move_on(
        hosts: &BareHosts,
        active: usize,
        end: &dyn Fn(usize),
        call: &mut Call,
        phone: &Phone,
    ) -> usize {
        hosts.wait_whole(PATIENCE).unwrap();
        let pauses = || [call.take_pause(), phone.take_pause()];
        wait_until("both to hear each other", AT_ONCE, || {
            Ok(pauses().iter().all(Option::is_some))
        })
        .unwrap();
        end(active);
        let ended_at = Instant::now();
        call.wait_moved(AT_ONCE).unwrap();
        println!("the caller's call goes on after {:?}", ended_at.elapsed());
        std::thread::sleep(HEARD);
        for pause in [call.take_pause(), phone.take_pause()] {
            println!("heard nothing for {pause:?}");
            assert!(pause.unwrap() < HEARD, "{pause:?}");
        }
        let heir = wait_for_other(hosts, active, AT_ONCE).unwrap();
        wait_until("the call to be counted", AT_ONCE, || {
            let history = hosts.report(heir)?.ledger.history();
            let counted = (history[0].calls_before, history[0].calls_recovered);
            Ok(counted == (Some(1), Some(1)))
        })
        .unwrap();
        heir
    }

    #[test]
    fn an_answered_call_goes_on_through_the_next_active_and_the_one_after_it() {
        let hosts = hosts("recovery", true);
        let mut active = hosts.wait_whole(PATIENCE).unwrap();
        let place = hosts.host(hosts.count());
        let phone = Phone::start(&place.path(), place.address, "100").unwrap();
        phone.register(PBX, 600).unwrap();

        let mut call = begin(&hosts);
        let killed = |active| hosts.kill_asterisk(active).unwrap();
        let asked = |active| hosts.ask_for(active, "any Immediate").unwrap();
        for end in [&killed as &dyn Fn(usize), &killed, &asked] {
            active = move_on(&hosts, active, end, &mut call, &phone);
        }
        call.hang_up().unwrap();
        wait_until("the callee to be told", AT_ONCE, || Ok(phone.ended() == 1)).unwrap();
        wait_calls(&hosts, 0);

        hosts.wait_whole(PATIENCE).unwrap();
        let mut call = begin(&hosts);
        move_on(&hosts, active, &killed, &mut call, &phone);
        phone.hang_up().unwrap();
        call.wait_ended(AT_ONCE).unwrap();
        wait_calls(&hosts, 0);
    }
}
