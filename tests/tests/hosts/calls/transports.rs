//! Calls over TCP, TLS and IPv6, and calls of trunks, outlive their Asterisk; and each part of a call has its record. WebRTC is in `interfaces/webrtc.rs`.

use std::fmt::Display;
use std::fs;
use std::time::{Duration, Instant};

use pbx_crds::calls::CallsSpec;
use pbx_crds::cluster::StandbyMode;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, VIP, VIP6, phone_section};
use pbx_tests::certificate::self_signed;
use pbx_tests::cluster::wait_until;
use pbx_tests::linphone::Linphone;
use pbx_tests::netns::HOST_LINK;
use pbx_tests::plain_asterisk::PlainAsterisk;
use pbx_tests::progress::output_of;
use pbx_tests::softphone::{Softphone, has_sound};
use rustix::process::Signal;

const PATIENCE: Duration = Duration::from_mins(1);
const SOON: Duration = Duration::from_secs(10);
const DIALPLAN: &str = "[default]\nexten => _10X,1,Dial(PJSIP/${EXTEN},5)\nexten => _9.,1,Dial(PJSIP/600@${EXTEN},5)\n";
const RECORDS: &str = "[general]\nenable=yes\n[csv]\nloguserfield=yes\nloguniqueid=yes\n";
const EVENTS: &str = "[mappings]\nMaster.csv => ${eventtype},${CHANNEL(userfield)}\n";

/// Three hosts, and the endpoints 100, with `more` in it, and 101.
fn hosts(name: &str, recover: bool, more: &str) -> BareHosts {
    hosts_with(name, recover, more, StandbyMode::Hot)
}

fn hosts_with(name: &str, recover: bool, more: &str, standby: StandbyMode) -> BareHosts {
    let folder = std::env::temp_dir().join(format!("pbxha-{name}-certificate"));
    fs::create_dir_all(&folder).unwrap();
    let made = self_signed(&folder, VIP.into()).unwrap();
    let both = [made.certificate, made.key].map(|file| fs::read_to_string(file).unwrap());
    fs::remove_dir_all(folder).unwrap();
    let transports =
        format!("[tcp]\ntype=transport\nprotocol=tcp\nbind={PBX}\n") + &tls_transport(VIP);
    let hosts = BareHosts::start_with(BareSettings {
        calls: CallsSpec { recover },
        standby,
        clients: 2,
        has_vip: true,
        files: vec![
            ("extensions.conf".into(), DIALPLAN.into()),
            ("cdr.conf".into(), RECORDS.into()),
            (
                "cel.conf".into(),
                "[general]\nenable=yes\nevents=LINKEDID_END\n".into(),
            ),
            ("cel_custom.conf".into(), EVENTS.into()),
            ("tls.pem".into(), both.concat()),
            (
                "phones.conf".into(),
                transports + &phone_section("100", more) + &phone_section("101", ""),
            ),
        ],
        ..BareSettings::plain(name, 3)
    })
    .unwrap();
    hosts.wait_whole(PATIENCE).unwrap();
    hosts
}

fn tls_transport(address: impl Display) -> String {
    format!(
        "[tls]\ntype=transport\nprotocol=tls\nbind={address}:5061\nmethod=tlsv1_2\ncert_file=/etc/asterisk/tls.pem\npriv_key_file=/etc/asterisk/tls.pem\n"
    )
}

/// The phone 100 or 101.
fn baresip(hosts: &BareHosts, client: usize, transport: &str) -> Softphone {
    let place = hosts.host(hosts.count() + client);
    let account = format!("<sip:10{client}@{PBX};transport={transport}>;answermode=auto");
    Softphone::start_as(&place.path(), place.address, place.address.into(), &account).unwrap()
}

/// The active, once all hosts know the one call.
fn active_with_call(hosts: &BareHosts) -> usize {
    let active = hosts.wait_whole(PATIENCE).unwrap();
    hosts
        .wait_metrics(&["pbxha_calls 1", "pbxha_call_legs 2"], SOON)
        .unwrap();
    active
}

fn fail_over(hosts: &BareHosts) -> usize {
    let (active, killed_at) = (active_with_call(hosts), Instant::now());
    hosts.kill_asterisk(active).unwrap();
    let heir = hosts.wait_recovered(active, 1).unwrap();
    println!("recovered after {:?}", killed_at.elapsed());
    heir
}

fn hold_and_resume(phone: &Softphone) {
    phone.wait_hears(true).unwrap();
    phone.ask("hold").unwrap();
    phone.wait_hears(false).unwrap();
    phone.ask("resume").unwrap();
    phone.wait_hears(true).unwrap();
}

fn records(hosts: &BareHosts, index: usize, count: usize) -> Vec<String> {
    logged(hosts, index, "cdr-csv", count)
}

/// The lines of a host's Master.csv in `folder`, once there are `count`.
fn logged(hosts: &BareHosts, index: usize, folder: &str, count: usize) -> Vec<String> {
    let file = format!(
        "/proc/{}/root/var/log/asterisk/{folder}/Master.csv",
        hosts.asterisk(index).unwrap().pid
    );
    let read = || fs::read_to_string(&file).unwrap_or_default();
    let waited = wait_until("the records", SOON, || Ok(read().lines().count() == count));
    assert!(waited.is_ok(), "{}\n{}", read(), hosts.latest(index));
    read().lines().map(Into::into).collect()
}

#[test]
fn a_phone_that_listens_on_tcp_keeps_its_call_through_two_failovers_and_a_restart_of_the_sidecar() {
    let hosts = hosts("tcp", true, "transport=tcp\nrewrite_contact=yes\n");
    let [alice, bob] = [0, 1].map(|client| baresip(&hosts, client, "tcp"));
    alice
        .ask(&format!("dial sip:101@{PBX};transport=tcp"))
        .unwrap();
    fail_over(&hosts);
    hold_and_resume(&bob);
    let heir = fail_over(&hosts);
    active_with_call(&hosts);
    hosts.sidecar(heir).unwrap().signal(Signal::KILL).unwrap();
    assert_eq!(active_with_call(&hosts), heir);
    hold_and_resume(&alice);
    bob.ask("hangup").unwrap();
    alice.wait_calls(0).unwrap();
}

#[test]
fn a_lost_call_ends_for_a_phone_on_tcp_and_a_cold_standby_writes_its_record() {
    let hosts = hosts_with("tcplost", false, "", StandbyMode::Cold);
    let (alice, bob) = (baresip(&hosts, 0, "tcp"), baresip(&hosts, 1, "udp"));
    alice
        .ask(&format!("dial sip:101@{PBX};transport=tcp"))
        .unwrap();
    let active = active_with_call(&hosts);
    std::thread::sleep(Duration::from_secs(2));
    hosts.kill_asterisk(active).unwrap();
    alice.wait_said("The PBX has failed", 0).unwrap();
    bob.wait_calls(0).unwrap();
    let heir = hosts.wait_whole(PATIENCE).unwrap();
    let record = records(&hosts, heir, 1).remove(0);
    let events = logged(&hosts, heir, "cel-custom", 1).concat();
    assert!(events.starts_with("LINKEDID_END,linkedid="), "{events}");
    assert!(
        record.starts_with(r#""","100","101","pbxha-records""#),
        "{record}"
    );
    let seconds: u32 = record
        .rsplit("billsec=")
        .next()
        .unwrap()
        .trim_end_matches('"')
        .parse()
        .unwrap();
    assert!((2..10).contains(&seconds), "{record}");
}

#[test]
fn a_call_over_ipv6_goes_on_and_its_two_records_share_the_linkedid() {
    const OWN: &str = "fd00:65::100";
    let hosts = hosts("six", true, "");
    let place = hosts.host(hosts.count());
    output_of(place.command("ip").args([
        "addr",
        "add",
        &format!("{OWN}/64"),
        "dev",
        HOST_LINK,
        "nodad",
    ]))
    .unwrap();
    let alice = Softphone::start_as(
        &place.path(),
        place.address,
        OWN.parse().unwrap(),
        &format!("<sip:100@[{VIP6}]>"),
    )
    .unwrap();
    let bob = baresip(&hosts, 1, "udp");
    alice.ask(&format!("dial sip:101@[{VIP6}]")).unwrap();
    alice.wait_hears(true).unwrap();
    let heir = fail_over(&hosts);
    hold_and_resume(&alice);
    let first = records(&hosts, heir, 1).remove(0);
    alice.ask("hangup").unwrap();
    bob.wait_calls(0).unwrap();
    let second = records(&hosts, heir, 2).remove(1);
    let linkedid = first
        .split("linkedid=")
        .nth(1)
        .unwrap()
        .split(' ')
        .next()
        .unwrap();
    assert!(
        second.contains(&format!("\"{linkedid}-pbxha\"")),
        "{first}\n{second}"
    );
}

#[test]
fn linphone_keeps_an_encrypted_call_when_asterisk_dies_and_when_its_machine_does() {
    let mut hosts = hosts("tls", true, "rewrite_contact=yes\nmedia_encryption=sdes\n");
    let place = hosts.host(hosts.count()).clone();
    let alice = Linphone::start(
        &place,
        "100",
        &format!("{VIP}:5061;transport=tls"),
        "media_encryption=srtp",
    )
    .unwrap();
    let bob = baresip(&hosts, 1, "udp");
    let wait_talk = || {
        alice.wait_answer("calls", "StreamsRunning").unwrap();
        wait_until("sound", SOON, || has_sound(&place.path())).unwrap();
        bob.wait_hears(true).unwrap();
    };
    alice.ask("call 101").unwrap();
    wait_talk();
    fail_over(&hosts);
    wait_talk();
    let active = active_with_call(&hosts);
    hosts.crash(active).unwrap();
    hosts.wait_recovered(active, 1).unwrap();
    wait_talk();
    alice.ask("terminate").unwrap();
    bob.wait_calls(0).unwrap();
}

#[test]
fn calls_to_a_provider_that_asks_for_a_password_go_on_over_udp_and_tls() {
    /// The second client.
    const PROVIDER: &str = "198.18.65.5";
    const PASSWORD: &str = "[secret]\ntype=auth\nusername=office\npassword=s3cret\n";
    const ENDPOINT: &str = "type=endpoint\ncontext=default\nallow=!all,ulaw\ndirect_media=no";
    let trunks = [
        ("900", "own", "5060"),
        ("901", "tls", "5061\\;transport=tls"),
    ];
    let sections = trunks.map(|(name, transport, port)| {
        format!(
            "[{name}]\n{ENDPOINT}\ntransport={transport}\nfrom_user=office\noutbound_auth=secret\naors={name}\n\
             [{name}]\ntype=aor\ncontact=sip:{PROVIDER}:{port}\n"
        )
    });
    let hosts = hosts("provider", true, &(sections.concat() + PASSWORD));
    let pjsip = format!(
        "[udp]\ntype=transport\nprotocol=udp\nbind={PROVIDER}\n{}[office]\n{ENDPOINT}\nauth=secret\n{PASSWORD}",
        tls_transport(PROVIDER)
    );
    let echo = "[default]\nexten => 600,1,Answer()\n same => n,Echo()\n";
    let files = [
        ("pjsip.conf", pjsip.into()),
        ("extensions.conf", echo.into()),
        (
            "tls.pem",
            fs::read(hosts.folder(0).join("user/tls.pem")).unwrap(),
        ),
    ];
    let provider = PlainAsterisk::start(
        hosts.host(hosts.count() + 1),
        &std::env::temp_dir().join("pbxha-provider-asterisk"),
        &files.map(|(name, bytes)| (format!("etc/asterisk/{name}"), bytes)),
    )
    .unwrap();
    let alice = baresip(&hosts, 0, "udp");
    wait_until("the provider to boot", PATIENCE, || {
        Ok(provider.console("core waitfullybooted").is_ok())
    })
    .unwrap();
    for (trunk, ..) in trunks {
        alice.ask(&format!("dial sip:{trunk}@{PBX}")).unwrap();
        alice.wait_hears(true).unwrap();
        for _ in 0..2 {
            fail_over(&hosts);
            hold_and_resume(&alice);
        }
        alice.ask("hangup").unwrap();
        wait_until("the call to end at the provider", SOON, || {
            let channels = provider.console("core show channels count")?;
            Ok(channels.starts_with("0 active channels"))
        })
        .unwrap();
    }
}
