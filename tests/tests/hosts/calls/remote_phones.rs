//! Phones that have to connect again, the parties that wait for them, and trunks over TLS. Browsers are in `interfaces/webrtc.rs`.

use pbx_tests::bare_hosts::{BareSettings, PBX, VIP, wait_for_other};
use pbx_tests::certificate::server_pem;
use pbx_tests::cluster::wait_until;
use pbx_tests::pjsip_phone::{Kind, PjsipPhone};
use pbx_tests::softphone::Softphone;
use pbx_tests::tls_phones::TlsOffice;
use rustix::process::Signal;

use super::fixture::{TIMEOUT, long_deadtime};

const CONTEXTS: &str =
    "[waiting]\nexten => s,1,Milliwatt(o)\n[alone]\nexten => s,1,Wait(30${PBXHA_PARTNER_LOST})\n";

fn settings(name: &str, calls: &str) -> BareSettings {
    BareSettings {
        calls: serde_yaml::from_str(calls).unwrap(),
        failover: long_deadtime(),
        ..BareSettings::plain(name, 3)
    }
}

fn office(name: &str, calls: &str) -> TlsOffice {
    TlsOffice::start(settings(name, calls), 3, ["", CONTEXTS]).unwrap()
}

fn pjsip(office: &TlsOffice, number: &str, retry_seconds: u8) -> PjsipPhone {
    PjsipPhone::start(
        office.client(0),
        VIP,
        number,
        Kind::PhoneWithRetry(retry_seconds),
    )
    .unwrap()
}

/// The phone 2001, over UDP.
fn desk(office: &TlsOffice) -> Softphone {
    let host = office.client(1);
    Softphone::start(&host.path(), host.address, "2001", PBX).unwrap()
}

/// Returns the successor.
fn kill(office: &TlsOffice) -> usize {
    let active = office.hosts.wait_calls_replicated(TIMEOUT).unwrap();
    office.hosts.kill_asterisk(active).unwrap();
    wait_for_other(&office.hosts, active, TIMEOUT).unwrap()
}

/// Waits until there is one channel for each of `parts`, and no other.
fn wait_channels(office: &TlsOffice, active: usize, parts: &[&str]) {
    let mut rows = String::new();
    let waited = wait_until("the channels", TIMEOUT, || {
        rows = office.hosts.console(active, "core show channels concise")?;
        Ok(rows.lines().count() == parts.len() && parts.iter().all(|it| rows.contains(it)))
    });
    assert!(
        waited.is_ok(),
        "{parts:?}:\n{rows}\n{}",
        office.hosts.log_tail(active)
    );
}

fn wait_conversation(office: &TlsOffice, active: usize) {
    wait_channels(office, active, &["!Up!Dial!", "!Up!AppDial!"]);
}

fn restart_sidecar(office: &TlsOffice, host: usize) {
    office
        .hosts
        .sidecar(host)
        .unwrap()
        .signal(Signal::KILL)
        .unwrap();
}

#[test]
fn the_other_party_hears_a_tone_until_the_phone_is_back_also_through_a_restart_of_the_sidecar() {
    let office = office("waits", "{}");
    let (remote, desk) = (pjsip(&office, "2000", 7), desk(&office));
    remote.ask("dial 2001").unwrap();
    remote.wait_audio().unwrap();
    let active = kill(&office);
    wait_channels(&office, active, &["!Up!Wait!"]);
    desk.wait_audio(true).unwrap();
    restart_sidecar(&office, active);
    wait_conversation(&office, active);
    remote.wait_audio().unwrap();
    desk.wait_audio(true).unwrap();
    desk.ask("hangup").unwrap();
    remote.wait_calls(0).unwrap();
}

mod extended {
    use super::*;

    #[test]
    fn an_agent_behind_a_local_channel_stays_in_use_while_it_waits_for_its_caller() {
        let mut settings = settings("inuse", "{}");
        let queue = "[desks]\nringinuse=no\nmember => Local/2001@default/n\n";
        settings.files.push(("queues.conf".into(), queue.into()));
        let dialplan = "[default](+)\nexten => 400,1,Answer()\n same => n,Queue(desks)\n";
        let office = TlsOffice::start(settings, 3, ["", dialplan]).unwrap();
        let (remote, desk) = (pjsip(&office, "2000", 12), desk(&office));
        remote.ask("dial 400").unwrap();
        desk.wait_audio(true).unwrap();
        let active = kill(&office);
        let console = |command| office.hosts.console(active, command).unwrap();
        wait_until("the idle channel", TIMEOUT, || {
            Ok(console("queue show desks").contains("In use"))
        })
        .unwrap();
        // Longer than an idle channel stays by itself.
        std::thread::sleep(std::time::Duration::from_secs(7));
        assert!(console("queue show desks").contains("In use"));
        let channels = console("core show channels concise");
        assert!(!channels.contains("PJSIP/2000"), "{channels}");
        remote.wait_audio().unwrap();
    }

    #[test]
    fn a_remote_phone_waits_for_another_and_reaches_the_fallback_context_and_the_late_one_is_notified()
     {
        let office = office(
            "late",
            "{reconnectTimeout: 6s, waitingContext: waiting, fallbackContext: alone}",
        );
        let (early, late) = (pjsip(&office, "2000", 1), pjsip(&office, "2001", 9));
        early.ask("dial 2001").unwrap();
        early.wait_audio().unwrap();
        let active = kill(&office);
        wait_channels(&office, active, &["!Milliwatt!"]);
        early.wait_audio().unwrap();
        late.wait_calls(0).unwrap();
        wait_channels(&office, active, &["!Wait!301!"]);
        let record = office
            .hosts
            .report(active)
            .unwrap()
            .ledger
            .history()
            .remove(0);
        assert_eq!(
            (record.calls_recovered, record.calls_lost),
            (Some(0), Some(1))
        );
    }

    #[test]
    fn a_phone_without_replaces_is_rung_again() {
        let office = office("ring", "{ringAgain: true}");
        let (host, desk) = (office.client(2), desk(&office));
        // As behind NAT.
        host.nft(&format!("table ip home {{ chain in {{ type filter hook input priority 0; ip saddr != {} tcp flags == syn drop; }}; }}", host.address)).unwrap();
        let account = format!("<sip:2002@{VIP};transport=tls>;answermode=manual;regint=4");
        let remote =
            Softphone::start_as(&host.path(), host.address, host.address.into(), &account).unwrap();
        remote.ask("dial 2001").unwrap();
        remote.wait_audio(true).unwrap();
        let active = kill(&office);
        wait_channels(&office, active, &["!Up!Wait!", "!Ringing!"]);
        remote.ask("accept").unwrap();
        wait_conversation(&office, active);
        remote.wait_audio(true).unwrap();
        remote.ask("hangup").unwrap();
        desk.wait_calls(0).unwrap();
    }

    #[test]
    fn a_call_rings_back_that_was_put_on_hold_before_the_failover_or_during_the_wait() {
        let office = office("recall", "{}");
        let (remote, desk) = (pjsip(&office, "2000", 3), desk(&office));
        remote.ask("dial 2001").unwrap();
        remote.wait_audio().unwrap();
        let wait_rings = |count| {
            wait_until("the ring", TIMEOUT, || {
                Ok(remote.ask("status")?.rings == count)
            })
            .unwrap();
        };
        let active = kill(&office);
        wait_channels(&office, active, &["!Up!Wait!"]);
        remote.ask("hold").unwrap();
        wait_rings(1);
        wait_conversation(&office, active);
        remote.wait_audio().unwrap();

        remote.ask("hold").unwrap();
        wait_until("the hold", TIMEOUT, || Ok(!remote.hears()?)).unwrap();
        let active = kill(&office);
        wait_rings(2);
        wait_conversation(&office, active);
        desk.wait_audio(true).unwrap();
    }

    #[test]
    fn a_conference_stays_locked_and_a_queue_keeps_its_caller_while_a_phone_is_away() {
        let mut settings = settings("away", "{}");
        // The agent is paused, so the caller goes on waiting.
        let queue =
            "[help]\njoinempty=unavailable\nmember => PJSIP/2000,0,agent,PJSIP/2000,no,0,yes\n";
        settings.files.extend([
            ("queues.conf".into(), queue.into()),
            (
                "confbridge.conf".into(),
                "[default_user]\ntype=user\nquiet=yes\n".into(),
            ),
        ]);
        let dialplan =
            "exten => 700,1,ConfBridge(room)\nexten => 701,1,Answer()\n same => n,Queue(help)\n";
        let office = TlsOffice::start(settings, 3, ["", dialplan]).unwrap();
        let (remote, desk, host) = (pjsip(&office, "2000", 6), desk(&office), office.client(2));
        let caller = Softphone::start(&host.path(), host.address, "2002", PBX).unwrap();
        let wait_for = |host, command, words: &str| {
            let shown = || {
                anyhow::Ok(
                    office
                        .hosts
                        .console(host, command)?
                        .split_whitespace()
                        .collect::<Vec<_>>()
                        .join(" "),
                )
            };
            wait_until(words, TIMEOUT, || Ok(shown()?.contains(words))).unwrap();
        };
        let active = office.hosts.wait_healthy(TIMEOUT).unwrap();
        remote.ask("dial 700").unwrap();
        desk.ask("dial 700").unwrap();
        wait_for(active, "confbridge list", "room 2 0 No");
        office
            .hosts
            .console(active, "confbridge lock room")
            .unwrap();
        caller.ask("dial 701").unwrap();
        wait_for(active, "queue show help", "(wait: 0:01");
        let active = kill(&office);
        wait_for(active, "confbridge list", "room 1 0 Yes");
        wait_for(active, "confbridge list", "room 2 0 Yes");
        wait_for(active, "queue show help", "has 1 calls");
    }

    #[test]
    fn a_tls_trunk_gets_its_reinvite_and_its_bye_only_if_its_certificate_is_trusted() {
        let [trusted, forged] = [(); 2].map(|()| server_pem("DNS:provider.invalid").unwrap());
        let mut settings = settings("tlstrunk", "{}");
        settings.files.push(("ca.pem".into(), trusted.clone()));
        let pjsip = "verify_server=yes\nca_list_file=/etc/asterisk/ca.pem\n[2000](+type=endpoint)\ntransport=tls\nrewrite_contact=no\n\
        [2000](+type=aor)\ncontact=sip:provider.invalid\\;transport=tls\n";
        let spy = "exten => 700,1,Answer()\n same => n,ChanSpy(none,q)\n";
        let office = TlsOffice::start(settings, 2, [pjsip, spy]).unwrap();
        let call = |pem, number| {
            let trunk = PjsipPhone::start(office.client(0), VIP, "2000", Kind::Trunk(pem)).unwrap();
            trunk.ask(&format!("dial {number}")).unwrap();
            trunk.wait_calls(1).unwrap();
            trunk
        };
        let (desk, trunk) = (desk(&office), call(&trusted, 2001));
        trunk.ask("dial 700").unwrap();
        trunk.wait_calls(2).unwrap();
        let active = kill(&office);
        trunk.wait_calls(1).unwrap();
        wait_conversation(&office, active);
        office.hosts.wait_calls_replicated(TIMEOUT).unwrap();
        restart_sidecar(&office, active);
        office.hosts.wait_calls_replicated(TIMEOUT).unwrap();
        trunk.wait_audio().unwrap();
        assert_eq!(
            trunk.ask("status").unwrap().dialogs,
            2,
            "no INVITE with Replaces"
        );
        desk.ask("hangup").unwrap();
        trunk.wait_calls(0).unwrap();
        drop(trunk);

        let impostor = call(&forged, 2001);
        let active = kill(&office);
        wait_until("the end of the call", TIMEOUT, || desk.has_calls(0)).unwrap();
        assert_eq!(
            impostor.ask("status").unwrap().calls,
            1,
            "it is sent nothing"
        );
        assert!(
            office
                .hosts
                .metrics(active)
                .unwrap()
                .contains(r#"pbxha_calls_refused_total{reason="Tls"}"#)
        );
    }

    #[test]
    fn idle_phones_are_reset_after_a_loss_of_power_and_stay_registered() {
        let office = TlsOffice::start(BareSettings::plain("idletls", 3), 20, ["", ""]).unwrap();
        office.reset_idle_phones(20).unwrap();
    }
}
