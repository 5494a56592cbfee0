//! Callers who talk to Asterisk itself when it dies: in a queue, a conference, a parking space, a voice menu.

use std::time::Duration;

use pbx_crds::calls::CallsSpec;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, phone_section, wait_for_other};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::phone::Phone;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
const SHORT_TIMEOUT: Duration = Duration::from_secs(5);
/// A caller with a longer pause hears nobody.
const MAX_AUDIO_GAP: Duration = Duration::from_millis(500);
const DIALPLAN: &str = r#"[default]
include => parkedcalls
exten => _1X,1,Answer()
 same => n,Set(CALLERID(num)=55${EXTEN})
 same => n,Set(CALLERID(name)=Doe, "J" <x>)
 same => n,Set(QUEUE_PRIO=$[${EXTEN} = 19])
 same => n,Set(wanted=help)
 same => n,Queue(${wanted},r,,,600)
exten => 20,1,ConfBridge(room)
exten => 30,1,Answer()
 same => n,Set(PARKINGEXTEN=707)
 same => n,Park(default,s)
exten => 40,1,Answer()
 same => n,Goto(menu,s,1)
exten => 50,1,Answer()
 same => n,Wait(0.1)
 same => n,System(sleep 20)
[menu]
exten => s,1,WaitExten(600)
exten => 7,1,Dial(PJSIP/100)
"#;

fn start(name: &str) -> (BareHosts, Phone) {
    let files = [
        ("extensions.conf", DIALPLAN),
        ("queues.conf", "[help]\nretry=1\nringinuse=no\n"),
        (
            "confbridge.conf",
            "[default_user]\ntype=user\nquiet=yes\nannounce_only_user=no\n",
        ),
        (
            "res_parking.conf",
            "[default]\nparkext=700\nparkpos=701-720\ncontext=parkedcalls\nparkingtime=600\n",
        ),
        ("phones.conf", &phone_section("100", "")),
    ];
    let hosts = BareHosts::start_with(BareSettings {
        calls: CallsSpec {
            recover: true,
            ..CallsSpec::default()
        },
        clients: 2,
        has_vip: true,
        files: files.map(|(name, text)| (name.into(), text.into())).into(),
        ..BareSettings::plain(name, 3)
    })
    .unwrap();
    hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let phone = hosts.phone().unwrap();
    phone.register(PBX, 600).unwrap();
    (hosts, phone)
}

fn call(hosts: &BareHosts, extension: &str) -> Call {
    let caller = hosts.host(hosts.count() + 1);
    Call::begin_with_audio(&caller.path(), caller.address, PBX, extension).unwrap()
}

/// Kills the active's Asterisk and returns the successor. The phones answer in reverse order.
fn fail_over(hosts: &BareHosts, calls: &mut [Call]) -> usize {
    let active = hosts.wait_calls_replicated(WAIT_TIMEOUT).unwrap();
    hosts.kill_asterisk(active).unwrap();
    for call in calls.iter_mut().rev() {
        call.wait_reinvite(SHORT_TIMEOUT).unwrap();
    }
    wait_for_other(hosts, active, SHORT_TIMEOUT).unwrap()
}

fn wait_audio(call: &Call) {
    wait_until("the caller to hear somebody", SHORT_TIMEOUT, || {
        Ok(call
            .take_audio_gap()
            .is_some_and(|pause| pause < MAX_AUDIO_GAP))
    })
    .unwrap();
}

/// The number and the unique ID of each caller in the queue, in order.
fn queued_callers(hosts: &BareHosts, index: usize) -> Vec<(String, String)> {
    let queue = hosts.console(index, "queue show help").unwrap();
    let channels = hosts.console(index, "core show channels concise").unwrap();
    let names = queue
        .split_whitespace()
        .filter(|word| word.starts_with("PJSIP/anonymous"));
    let rows = names.filter_map(|name| channels.lines().find(|row| row.starts_with(name)));
    let fields = rows.map(|row| row.split('!').collect::<Vec<_>>());
    fields
        .map(|row| (row[7].into(), row[row.len() - 1].into()))
        .collect()
}

#[test]
fn queue_callers_keep_their_positions_after_failover_and_reach_an_agent() {
    let (hosts, agent) = start("queue");
    let mut active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let mut calls = ["11", "12", "19", "13"].map(|extension| {
        let call = call(&hosts, extension);
        wait_until("the caller to be in the queue", SHORT_TIMEOUT, || {
            Ok(queued_callers(&hosts, active)
                .iter()
                .any(|(number, _)| number.ends_with(extension)))
        })
        .unwrap();
        call
    });
    let before = queued_callers(&hosts, active);
    assert!(
        before
            .iter()
            .map(|(number, _)| number)
            .eq(["5519", "5511", "5512", "5513"]),
        "{before:?}"
    );
    // A caller keeps only an ID of an earlier second, which the next Asterisk cannot make again.
    std::thread::sleep(Duration::from_secs(1));
    for _ in 0..2 {
        active = fail_over(&hosts, &mut calls);
        wait_until("all to wait again", SHORT_TIMEOUT, || {
            Ok(queued_callers(&hosts, active).len() == before.len())
        })
        .unwrap();
        assert_eq!(queued_callers(&hosts, active), before);
    }
    let first = hosts
        .console(active, &format!("core show channel {}", before[0].1))
        .unwrap();
    assert!(
        first.contains("Caller ID Name: Doe, \"J\" <x>\n"),
        "{first}"
    );
    hosts
        .console(active, "queue add member PJSIP/100 to help")
        .unwrap();
    wait_until("the agent to hear the first", WAIT_TIMEOUT, || {
        Ok(agent.take_audio_gap().is_some())
    })
    .unwrap();
    assert_eq!(queued_callers(&hosts, active), before[1..]);
    // Now two people talk, and three wait. Those are dialled only after the conversation, so its caller answers first.
    calls.swap(2, 3);
    let successor = fail_over(&hosts, &mut calls);
    wait_until("the calls to be counted", SHORT_TIMEOUT, || {
        Ok(hosts.report(successor)?.ledger.history()[0].calls_recovered == Some(4))
    })
    .unwrap();
    assert_eq!((agent.calls(), agent.ended()), (2, 0));
}

#[test]
fn confbridge_parking_and_ivr_survive_failover_and_system_is_not_rerun() {
    let (hosts, phone) = start("stations");
    let mut calls = ["20", "20", "20", "30", "40"].map(|extension| call(&hosts, extension));
    let in_command = call(&hosts, "50");
    fail_over(&hosts, &mut calls);
    in_command.wait_bye(SHORT_TIMEOUT).unwrap();
    let successor = fail_over(&hosts, &mut calls);
    // Audio from before the kill does not count.
    std::thread::sleep(MAX_AUDIO_GAP);
    calls[..3].iter().for_each(wait_audio);
    let room = hosts.console(successor, "confbridge list room").unwrap();
    assert_eq!(room.matches("PJSIP/").count(), 3, "{room}");
    let lot = hosts.console(successor, "parking show default").unwrap();
    assert!(lot.contains(":  707"), "{lot}");
    let colleague = call(&hosts, "707");
    wait_audio(&colleague);
    colleague.hang_up().unwrap();
    let [.., parked, in_menu] = calls;
    parked.wait_bye(SHORT_TIMEOUT).unwrap();
    in_menu.send_dtmf('7').unwrap();
    wait_until("the menu to dial", SHORT_TIMEOUT, || Ok(phone.calls() == 1)).unwrap();
}
