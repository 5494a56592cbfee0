//! A recovery is never worse than a cut call: it shows no withheld number, unmutes nobody, and places no new call.

use std::time::Duration;

use pbx_crds::calls::CallsSpec;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, phone_section};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::phone::Phone;

const TIMEOUT: Duration = Duration::from_secs(40);
/// The first client, where the phone is.
const PROXY: &str = "198.18.65.4";
const DIALPLAN: &str = "[default]
exten => _1X,1,Set(CALLERID(all)=Office <5550199>)
 same => n,Set(CALLERID(pres)=prohib)
 same => n,Goto(2${EXTEN:1},1)
exten => 20,1,Dial(PJSIP/100)
exten => 21,1,Answer()
 same => n,Queue(help,r)
exten => 30,1,ConfBridge(room)
exten => 31,1,Set(CONFBRIDGE(user,startmuted)=yes)
 same => n,ConfBridge(room)
exten => 32,1,ConfBridge(room,,guest,keys)
exten => 33,1,ConfBridge(lecture,,guest)
exten => 34,1,ConfBridge(lecture,,chair,keys)
";
const CONFBRIDGE: &str = "[default_user]\ntype=user\nquiet=yes\n[guest]\ntype=user\nquiet=yes\nend_marked=yes\n\
    [chair]\ntype=user\nquiet=yes\nadmin=yes\n[keys]\ntype=menu\n1=toggle_mute\n2=admin_toggle_mute_participants\n";

/// Three hosts, and phone 100 with `options` in its endpoint.
fn start(name: &str, options: &str) -> (BareHosts, Phone) {
    let files = [
        ("extensions.conf", DIALPLAN),
        ("queues.conf", "[help]\nretry=1\n"),
        ("confbridge.conf", CONFBRIDGE),
        ("phones.conf", &phone_section("100", options)),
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
    hosts.wait_healthy(TIMEOUT).unwrap();
    let phone = hosts.phone().unwrap();
    phone.register(PBX, 600).unwrap();
    (hosts, phone)
}

fn call(hosts: &BareHosts, extension: &str) -> Call {
    let caller = hosts.host(hosts.count() + 1);
    Call::begin_with_audio(&caller.path(), caller.address, PBX, extension).unwrap()
}

/// Kills the active's Asterisk; returns the new active once it has recovered `calls`.
fn fail_over(hosts: &BareHosts, calls: &mut [Call]) -> usize {
    let active = hosts.wait_calls_replicated(TIMEOUT).unwrap();
    hosts.kill_asterisk(active).unwrap();
    for call in &mut *calls {
        call.wait_reinvite(TIMEOUT).unwrap();
    }
    let count = calls.len().try_into().unwrap();
    hosts.wait_recovered(active, count).unwrap()
}

/// The lines of the phone's last INVITE that name the caller.
fn identity(phone: &Phone) -> Vec<String> {
    let invite = phone.last_invite().to_lowercase();
    let names = ["p-asserted-identity:", "remote-party-id:", "privacy:"];
    let mut lines: Vec<String> = invite.lines().map(str::to_owned).collect();
    lines.retain(|line| names.iter().any(|name| line.starts_with(name)));
    lines.sort();
    lines
}

/// The sorted flags of a conference's members, with their channels: `m` is muted, `A` an admin, `E` has `end_marked`.
fn members(hosts: &BareHosts, index: usize, conference: &str) -> Vec<(String, String)> {
    let list = hosts.console(index, &format!("confbridge list {conference}"));
    let list = list.unwrap();
    let rows = list.lines().filter(|row| row.starts_with("PJSIP/"));
    let mut members: Vec<_> = rows
        .map(|row| (row[31..37].trim().into(), row[..30].trim().into()))
        .collect();
    members.sort();
    members
}

fn wait_flags(hosts: &BareHosts, index: usize, conference: &str, expected: &[&str]) {
    let flags = || -> Vec<String> {
        let members = members(hosts, index, conference).into_iter();
        members.map(|(flags, _)| flags).collect()
    };
    let waited = wait_until(
        "the members' flags",
        TIMEOUT / 4,
        || Ok(flags() == expected),
    );
    assert!(
        waited.is_ok(),
        "{conference}: {:?}, not {expected:?}",
        flags()
    );
}

#[test]
fn trunk_with_an_outbound_proxy_keeps_its_call_and_gets_no_second_one() {
    let (hosts, trunk) = start("proxy", &format!("outbound_proxy=sip:{PROXY}\\;lr"));
    let mut outside = [call(&hosts, "20")];
    let call_id = || {
        trunk
            .last_invite()
            .lines()
            .find(|it| it.starts_with("Call-ID"))
            .map(str::to_owned)
    };
    let before = call_id();
    fail_over(&hosts, &mut outside);
    assert_eq!((trunk.calls(), call_id()), (2, before));
    trunk.hang_up().unwrap();
    let [outside] = outside;
    outside.wait_bye(TIMEOUT).unwrap();
}

mod extended {
    use super::*;

    #[test]
    fn trunk_with_a_strict_outbound_proxy_gets_a_bye_and_no_second_call() {
        let (hosts, trunk) = start("strict", &format!("outbound_proxy=sip:{PROXY}"));
        let outside = call(&hosts, "20");
        hosts
            .wait_metrics(&["pbxha_calls 1", "pbxha_call_legs 2"], TIMEOUT)
            .unwrap();
        let invites = trunk.calls();
        let active = fail_over(&hosts, &mut []);
        assert_eq!(trunk.calls(), invites);
        outside.wait_bye(TIMEOUT).unwrap();
        wait_until("the trunk's BYE", TIMEOUT, || Ok(trunk.ended() >= 1)).unwrap();
        let metric = "pbxha_calls_unrecoverable_total{reason=\"OutboundProxy\"} 1\n";
        assert!(hosts.metrics(active).unwrap().contains(metric));
    }

    #[test]
    fn members_stay_muted_by_profile_menu_cli_and_admin() {
        let (hosts, _phone) = start("mute", "");
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let mut calls =
            ["30", "30", "31", "32", "33", "34"].map(|extension| call(&hosts, extension));
        wait_flags(&hosts, active, "room", &["", "", "E", "m"]);
        wait_flags(&hosts, active, "lecture", &["A", "E"]);
        // The admin's DTMF digit must come after the scans that the joins have caused.
        hosts.wait_calls_replicated(TIMEOUT).unwrap();
        let (_, channel) = members(&hosts, active, "room").remove(0);
        hosts
            .console(active, &format!("confbridge mute room {channel}"))
            .unwrap();
        calls[3].send_dtmf('1').unwrap();
        calls[5].send_dtmf('2').unwrap();
        let assert_muted = |index| {
            wait_flags(&hosts, index, "room", &["", "Em", "m", "m"]);
            wait_flags(&hosts, index, "lecture", &["A", "Em"]);
        };
        assert_muted(active);
        assert_muted(fail_over(&hosts, &mut calls));
        assert_muted(fail_over(&hosts, &mut calls));
    }

    #[test]
    fn withheld_number_stays_withheld_in_a_call_and_in_a_queue() {
        let (hosts, phone) = start(
            "privacy",
            "send_pai=yes\nsend_rpid=yes\ntrust_id_outbound=yes",
        );
        let mut calls = ["10", "11"].map(|extension| call(&hosts, extension));
        let before = identity(&phone);
        assert!(before.contains(&"privacy: id".to_owned()), "{before:?}");
        fail_over(&hosts, &mut calls);
        assert_eq!(identity(&phone), before);
        let active = fail_over(&hosts, &mut calls);
        assert_eq!(identity(&phone), before);

        hosts
            .console(active, "queue add member PJSIP/100 to help")
            .unwrap();
        wait_until("the queue to call its agent", TIMEOUT, || {
            Ok(phone.last_invite().starts_with("INVITE sip:100@"))
        })
        .unwrap();
        let invite = phone.last_invite();
        assert!(invite.contains("From: \"Anonymous\""), "{invite}");
    }
}
