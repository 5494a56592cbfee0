//! Calls over TCP, TLS, IPv6 and trunks outlive their Asterisk, and each segment of a call has its CDR. WebRTC is in `interfaces/webrtc.rs`.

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
use pbx_tests::softphone::{Softphone, has_audio};
use pbx_tests::tls_phones::tls_transport;
use rustix::process::Signal;

use super::fixture::long_deadtime;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const SHORT_TIMEOUT: Duration = Duration::from_secs(10);
const DIALPLAN: &str = "[default]\nexten => _10X,1,Dial(PJSIP/${EXTEN},5)\nexten => _9.,1,Dial(PJSIP/600@${EXTEN},5)\n";
const CDR_CONF: &str = "[general]\nenable=yes\n[csv]\nloguserfield=yes\nloguniqueid=yes\n";
const CEL_CUSTOM_CONF: &str = "[mappings]\nMaster.csv => ${eventtype},${CHANNEL(userfield)}\n";

/// Three hosts, and the endpoints 100, with `endpoint_options` in it, and 101.
fn hosts(name: &str, recover: bool, endpoint_options: &str) -> BareHosts {
    hosts_with(BareSettings::plain(name, 3), recover, endpoint_options)
}

fn hosts_with(settings: BareSettings, recover: bool, endpoint_options: &str) -> BareHosts {
    let name = &settings.name;
    let folder = std::env::temp_dir().join(format!("pbxha-{name}-certificate"));
    fs::create_dir_all(&folder).unwrap();
    let tls_files = self_signed(&folder, VIP.into()).unwrap();
    let both = [tls_files.certificate, tls_files.key].map(|file| fs::read_to_string(file).unwrap());
    fs::remove_dir_all(folder).unwrap();
    let transports =
        format!("[tcp]\ntype=transport\nprotocol=tcp\nbind={PBX}\n") + &tls_transport(VIP);
    let hosts = BareHosts::start_with(BareSettings {
        calls: CallsSpec {
            recover,
            ..CallsSpec::default()
        },
        clients: 2,
        has_vip: true,
        files: vec![
            ("extensions.conf".into(), DIALPLAN.into()),
            ("cdr.conf".into(), CDR_CONF.into()),
            (
                "cel.conf".into(),
                "[general]\nenable=yes\nevents=LINKEDID_END\n".into(),
            ),
            ("cel_custom.conf".into(), CEL_CUSTOM_CONF.into()),
            ("tls.pem".into(), both.concat()),
            (
                "phones.conf".into(),
                transports + &phone_section("100", endpoint_options) + &phone_section("101", ""),
            ),
        ],
        ..settings
    })
    .unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    // A cold standby has the role before its Asterisk has started, and a phone sends no request twice over TCP.
    wait_until("the active's Asterisk", WAIT_TIMEOUT, || {
        Ok(hosts.report(active)?.ready)
    })
    .unwrap();
    hosts
}

/// The phone 100 or 101.
fn baresip(hosts: &BareHosts, client: usize, transport: &str) -> Softphone {
    let phone_host = hosts.host(hosts.count() + client);
    let account = format!("<sip:10{client}@{PBX};transport={transport}>;answermode=auto");
    Softphone::start_as(
        &phone_host.path(),
        phone_host.address,
        phone_host.address.into(),
        &account,
    )
    .unwrap()
}

/// The active, once all hosts know the one call.
fn active_with_call(hosts: &BareHosts) -> usize {
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    hosts
        .wait_metrics(&["pbxha_calls 1", "pbxha_call_legs 2"], SHORT_TIMEOUT)
        .unwrap();
    active
}

fn fail_over(hosts: &BareHosts) -> usize {
    let (active, killed_at) = (active_with_call(hosts), Instant::now());
    hosts.kill_asterisk(active).unwrap();
    let successor = hosts.wait_recovered(active, 1).unwrap();
    println!("recovered after {:?}", killed_at.elapsed());
    successor
}

fn hold_and_resume(phone: &Softphone) {
    phone.wait_audio(true).unwrap();
    phone.ask("hold").unwrap();
    phone.wait_audio(false).unwrap();
    phone.ask("resume").unwrap();
    phone.wait_audio(true).unwrap();
}

fn wait_cdrs(hosts: &BareHosts, index: usize, count: usize) -> Vec<String> {
    wait_csv_lines(hosts, index, "cdr-csv", count)
}

/// The lines of a host's Master.csv in `folder`, once there are `count`.
fn wait_csv_lines(hosts: &BareHosts, index: usize, folder: &str, count: usize) -> Vec<String> {
    let file = format!(
        "/proc/{}/root/var/log/asterisk/{folder}/Master.csv",
        hosts.asterisk(index).unwrap().pid
    );
    let read = || fs::read_to_string(&file).unwrap_or_default();
    let waited = wait_until("the records", SHORT_TIMEOUT, || {
        Ok(read().lines().count() == count)
    });
    assert!(waited.is_ok(), "{}\n{}", read(), hosts.log_tail(index));
    read().lines().map(Into::into).collect()
}

#[test]
fn ipv6_call_survives_failover_and_its_cdrs_share_the_linkedid() {
    const PHONE_ADDRESS: &str = "fd00:65::100";
    let hosts = hosts("six", true, "");
    let phone_host = hosts.host(hosts.count());
    output_of(phone_host.command("ip").args([
        "addr",
        "add",
        &format!("{PHONE_ADDRESS}/64"),
        "dev",
        HOST_LINK,
        "nodad",
    ]))
    .unwrap();
    let alice = Softphone::start_as(
        &phone_host.path(),
        phone_host.address,
        PHONE_ADDRESS.parse().unwrap(),
        &format!("<sip:100@[{VIP6}]>"),
    )
    .unwrap();
    let bob = baresip(&hosts, 1, "udp");
    alice.ask(&format!("dial sip:101@[{VIP6}]")).unwrap();
    alice.wait_audio(true).unwrap();
    let successor = fail_over(&hosts);
    hold_and_resume(&alice);
    let first = wait_cdrs(&hosts, successor, 1).remove(0);
    alice.ask("hangup").unwrap();
    bob.wait_calls(0).unwrap();
    let second = wait_cdrs(&hosts, successor, 2).remove(1);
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
fn linphone_tls_srtp_call_survives_asterisk_crash_and_host_crash() {
    let hosts = hosts("tls", true, "rewrite_contact=yes\nmedia_encryption=sdes\n");
    let phone_host = hosts.host(hosts.count()).clone();
    let alice = Linphone::start(
        &phone_host,
        "100",
        &format!("{VIP}:5061;transport=tls"),
        "media_encryption=srtp",
    )
    .unwrap();
    let bob = baresip(&hosts, 1, "udp");
    let wait_two_way_audio = || {
        alice.wait_answer("calls", "StreamsRunning").unwrap();
        wait_until("sound", SHORT_TIMEOUT, || has_audio(&phone_host.path())).unwrap();
        bob.wait_audio(true).unwrap();
    };
    alice.ask("call 101").unwrap();
    wait_two_way_audio();
    fail_over(&hosts);
    wait_two_way_audio();
    let active = active_with_call(&hosts);
    hosts.crash(active).unwrap();
    hosts.wait_recovered(active, 1).unwrap();
    wait_two_way_audio();
    alice.ask("terminate").unwrap();
    bob.wait_calls(0).unwrap();
}

fn fail_over_trunk_calls(name: &str, failovers: u32) {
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
    let hosts = hosts(name, true, &(sections.concat() + PASSWORD));
    let pjsip = format!(
        "[udp]\ntype=transport\nprotocol=udp\nbind={PROVIDER}\n{}[office]\n{ENDPOINT}\nauth=secret\n{PASSWORD}",
        tls_transport(PROVIDER)
    );
    let echo = "[default]\nexten => 600,1,Answer()\n same => n,Echo()\n";
    let files = [
        ("pjsip.conf", pjsip.into()),
        ("extensions.conf", echo.into()),
        // The samples have an extension `s`, which a provider need not have.
        ("extensions.ael", "context none {}\n".into()),
        ("extensions.lua", "extensions = {}\n".into()),
        (
            "tls.pem",
            fs::read(hosts.folder(0).join("user/tls.pem")).unwrap(),
        ),
    ];
    let provider = PlainAsterisk::start(
        hosts.host(hosts.count() + 1),
        &std::env::temp_dir().join(format!("pbxha-{name}-asterisk")),
        &files.map(|(name, bytes)| (format!("etc/asterisk/{name}"), bytes)),
    )
    .unwrap();
    let alice = baresip(&hosts, 0, "udp");
    wait_until("the provider to boot", WAIT_TIMEOUT, || {
        Ok(provider.console("core waitfullybooted").is_ok())
    })
    .unwrap();
    for (trunk, ..) in trunks {
        alice.ask(&format!("dial sip:{trunk}@{PBX}")).unwrap();
        alice.wait_audio(true).unwrap();
        for _ in 0..failovers {
            fail_over(&hosts);
            hold_and_resume(&alice);
        }
        alice.ask("hangup").unwrap();
        wait_until("the call to end at the provider", SHORT_TIMEOUT, || {
            let channels = provider.console("core show channels count")?;
            Ok(channels.starts_with("0 active channels"))
        })
        .unwrap();
    }
}

mod extended {
    use super::*;

    #[test]
    fn authenticated_trunk_calls_survive_two_failovers() {
        fail_over_trunk_calls("provide2", 2);
    }

    #[test]
    fn authenticated_trunk_calls_survive_failover_over_udp_and_tls() {
        fail_over_trunk_calls("provider", 1);
    }

    #[test]
    fn lost_tcp_call_gets_bye_and_cold_standby_writes_its_cdr() {
        let settings = BareSettings {
            standby: StandbyMode::Cold,
            ..BareSettings::plain("tcplost", 3)
        };
        let hosts = hosts_with(settings, false, "");
        let (alice, bob) = (baresip(&hosts, 0, "tcp"), baresip(&hosts, 1, "udp"));
        alice
            .ask(&format!("dial sip:101@{PBX};transport=tcp"))
            .unwrap();
        let active = active_with_call(&hosts);
        std::thread::sleep(Duration::from_secs(2));
        hosts.kill_asterisk(active).unwrap();
        alice.wait_logged("The PBX has failed", 0).unwrap();
        bob.wait_calls(0).unwrap();
        let successor = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let record = wait_cdrs(&hosts, successor, 1).remove(0);
        let events = wait_csv_lines(&hosts, successor, "cel-custom", 1).concat();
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
    fn tcp_call_survives_two_failovers_and_sidecar_restart() {
        let settings = BareSettings {
            failover: long_deadtime(),
            ..BareSettings::plain("tcp", 3)
        };
        let hosts = hosts_with(settings, true, "transport=tcp\nrewrite_contact=yes\n");
        let [alice, bob] = [0, 1].map(|client| baresip(&hosts, client, "tcp"));
        alice
            .ask(&format!("dial sip:101@{PBX};transport=tcp"))
            .unwrap();
        fail_over(&hosts);
        hold_and_resume(&bob);
        let successor = fail_over(&hosts);
        active_with_call(&hosts);
        hosts
            .sidecar(successor)
            .unwrap()
            .signal(Signal::KILL)
            .unwrap();
        assert_eq!(active_with_call(&hosts), successor);
        hold_and_resume(&alice);
        bob.ask("hangup").unwrap();
        alice.wait_calls(0).unwrap();
    }
}
