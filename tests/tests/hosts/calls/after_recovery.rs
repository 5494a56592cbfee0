//! Hold, transfer, DTMF and more in a call that outlived its Asterisk: real softphones on hosts without Kubernetes, judged by their SIP and audio.

use std::thread;
use std::time::{Duration, Instant};

use pbx_crds::calls::CallsSpec;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, VIP, phone_section, wait_for_other};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::pbxctl;
use pbx_tests::netns::Host;
use pbx_tests::softphone::Softphone;
use pbx_tests::troubles::freeze;
use rustix::process::Signal;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(1);
/// Time for both phones of a call to be recovered, if they ever are.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(8);
const DIALPLAN: &str =
    "[default]\ninclude => parkedcalls\nexten => _10X,1,Dial(PJSIP/${EXTEN},5)\n";
/// Any audio will do.
const MUSIC: &str = "[default]\nmode=files\ndirectory=/usr/share/asterisk/sounds/en\n";
const SESSION_TIMERS: &str = "timers=always\ntimers_sess_expires=90\n";
const PHONES: [&str; 3] = ["100", "101", "102"];

/// Three hosts and three phones.
struct Fixture {
    phones: [Softphone; 3],
    hosts: BareHosts,
}

impl Fixture {
    /// With `endpoint_options` in each phone's endpoint.
    fn start(name: &str, endpoint_options: &str) -> Self {
        let phone = |number: &&str| phone_section(number, endpoint_options);
        let hosts = BareHosts::start_with(BareSettings {
            calls: CallsSpec {
                recover: true,
                ..CallsSpec::default()
            },
            clients: 4,
            has_vip: true,
            files: vec![
                ("extensions.conf".into(), DIALPLAN.into()),
                ("musiconhold.conf".into(), MUSIC.into()),
                ("phones.conf".into(), PHONES.iter().map(phone).collect()),
            ],
            ..BareSettings::plain(name, 3)
        })
        .unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let phones = [0, 1, 2].map(|index| {
            let phone_host = hosts.host(hosts.count() + index);
            Softphone::start(&phone_host.path(), phone_host.address, PHONES[index], PBX).unwrap()
        });
        Self { phones, hosts }
    }

    /// Kills the active's Asterisk, and waits for `calls` recoveries; returns the new active.
    fn fail_over(&self, calls: u32) -> usize {
        let active = self.hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        self.wait_tracked_calls(calls);
        self.hosts.kill_asterisk(active).unwrap();
        self.hosts.wait_recovered(active, calls).unwrap()
    }

    /// Waits until every host tracks the given number of calls.
    fn wait_tracked_calls(&self, calls: u32) {
        let known = format!("pbxha_calls {calls}");
        self.hosts
            .wait_metrics(&[&known], RECOVERY_TIMEOUT)
            .unwrap();
    }

    /// Hangs up one phone, and waits until the call has ended everywhere.
    fn end_call(&self, by: &Softphone, other: &Softphone) {
        by.ask("hangup").unwrap();
        other.wait_calls(0).unwrap();
        self.wait_tracked_calls(0);
    }
}

fn wait_two_way_audio(phones: [&Softphone; 2]) {
    thread::scope(|scope| {
        for phone in phones {
            scope.spawn(|| phone.wait_audio(true).unwrap());
        }
    });
}

/// One phone calls another, and they hear each other.
fn establish_call(from: &Softphone, to: &Softphone, number: &str) {
    from.ask(&format!("dial sip:{number}@{PBX}")).unwrap();
    wait_two_way_audio([from, to]);
}

fn hold_survives_failover_and_both_phones_can_hold_and_resume(fixture: &Fixture) {
    let [alice, bob, _] = &fixture.phones;
    establish_call(alice, bob, "101");
    for holder in [alice, bob] {
        holder.ask("hold").unwrap();
        holder.wait_audio(false).unwrap();
        let other = if std::ptr::eq(holder, alice) {
            bob
        } else {
            alice
        };
        other.wait_audio(true).unwrap();
        fixture.fail_over(1);
        assert!(
            !holder.receives_audio().unwrap(),
            "the call must stay on hold"
        );
        holder.ask("resume").unwrap();
        wait_two_way_audio([alice, bob]);
    }
    for holder in [alice, bob] {
        holder.ask("hold").unwrap();
        holder.wait_audio(false).unwrap();
        holder.ask("resume").unwrap();
        wait_two_way_audio([alice, bob]);
    }
    fixture.end_call(bob, alice);
}

fn send_dtmf_both_ways([alice, bob]: [&Softphone; 2], digit: char) -> anyhow::Result<()> {
    for (from, to) in [(alice, bob), (bob, alice)] {
        let mark = to.mark()?;
        from.ask(&format!("sndcode {digit}"))?;
        to.wait_logged(&format!("received event: '{digit}'"), mark)?;
    }
    Ok(())
}

fn rfc4733_dtmf_passes_after_recovery(fixture: &Fixture) {
    let [alice, bob, _] = &fixture.phones;
    // An ordinary call changes its SSRC when the native bridge begins. If baresip 1.0's jitter buffer is still filling then, it may drop all
    // audio from there on, also that of another Asterisk (`jbuf_started` in its stream.c). So the call must work before the failover.
    let works = (0..3).any(|_| {
        establish_call(alice, bob, "101");
        let sent = send_dtmf_both_ways([alice, bob], '5');
        sent.inspect_err(|_| fixture.end_call(alice, bob)).is_ok()
    });
    assert!(works, "no DTMF in three ordinary calls");
    let active = fixture.fail_over(1);
    // In a `native_rtp` bridge about one recovered call in twenty stays silent for baresip.
    let bridges = || fixture.hosts.console(active, "bridge show all");
    wait_until("a bridge of two", RECOVERY_TIMEOUT, || {
        Ok(bridges()?.contains(" 2 basic "))
    })
    .unwrap();
    wait_two_way_audio([alice, bob]);
    let bridges = bridges().unwrap();
    assert!(bridges.contains("simple_bridge"), "{bridges}");
    send_dtmf_both_ways([alice, bob], '7').unwrap();
    fixture.end_call(alice, bob);
}

/// Whether an INVITE from `host` that replaces a dialog gets a 481 within a second. It comes from phone 100: the anonymous endpoint would answer from
/// the host's own address.
fn gets_481(host: &Host, number: u32, replaces: &str) -> bool {
    let socket = host.udp_socket(0).unwrap();
    let own = socket.local_addr().unwrap();
    let invite = format!(
        "INVITE sip:101@{PBX} SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bK{number}\r\nFrom: <sip:100@{own}>;tag=x\r\nTo: <sip:101@{PBX}>\r\n\
         Call-ID: replacing-{number}\r\nCSeq: 1 INVITE\r\nContact: <sip:x@{own}>\r\nReplaces: {replaces}\r\nContent-Length: 0\r\n\r\n"
    );
    socket.set_read_timeout(Some(IMMEDIATE_TIMEOUT)).unwrap();
    socket.send_to(invite.as_bytes(), PBX).unwrap();
    let mut response = [0; 2048];
    while socket.recv(&mut response).is_ok() {
        if response.starts_with(b"SIP/2.0 481 ") {
            return true;
        }
    }
    false
}

mod timing {
    use super::*;

    #[test]
    fn call_with_session_timer_is_recovered_within_a_second() {
        let fixture = Fixture::start("timed", SESSION_TIMERS);
        let [_, bob, _] = &fixture.phones;
        let phone_host = fixture.hosts.host(fixture.hosts.count() + PHONES.len());
        let mut call =
            Call::begin_with_session_timer(&phone_host.path(), phone_host.address, PBX, "101")
                .unwrap();
        bob.wait_audio(true).unwrap();
        fixture.wait_tracked_calls(1);
        fixture
            .hosts
            .kill_asterisk(fixture.hosts.actives()[0])
            .unwrap();
        call.wait_reinvite(IMMEDIATE_TIMEOUT).unwrap();
        bob.wait_audio(true).unwrap();
        call.refresh().unwrap();
        assert!(!gets_481(phone_host, 1, &call.replaces()));
    }
}

mod extended {
    use super::*;

    #[test]
    fn sip_info_dtmf_passes_after_recovery() {
        let fixture = Fixture::start("info", "dtmf_mode=info\n");
        let [_, bob, _] = &fixture.phones;
        let phone_host = fixture.hosts.host(fixture.hosts.count() + PHONES.len());
        let mut call =
            Call::begin_with_audio(&phone_host.path(), phone_host.address, PBX, "101").unwrap();
        bob.wait_audio(true).unwrap();
        fixture.wait_tracked_calls(1);
        let active = fixture.hosts.actives()[0];
        fixture.hosts.kill_asterisk(active).unwrap();
        call.wait_reinvite(RECOVERY_TIMEOUT).unwrap();
        // A DTMF digit that is sent before the other phone is recovered is lost.
        fixture.hosts.wait_recovered(active, 1).unwrap();
        let mark = bob.mark().unwrap();
        call.send_dtmf('7').unwrap();
        bob.wait_logged("\nINFO ", mark).unwrap();
        call.hang_up().unwrap();
    }

    #[test]
    fn blind_and_attended_transfers_work_after_recovery() {
        let fixture = Fixture::start("moved", "");
        let [alice, bob, carol] = &fixture.phones;
        let transfer = |from: &Softphone, to: &str| {
            let mark = from.mark().unwrap();
            from.ask(&format!("transfer sip:{to}")).unwrap();
            // The body of a NOTIFY: how the transfer went.
            from.wait_logged("\n\nSIP/2.0 200 ", mark).unwrap();
            from.wait_calls(0).unwrap();
        };
        // The callee transfers the caller; after another failover the caller transfers the third phone.
        establish_call(alice, bob, "101");
        fixture.fail_over(1);
        transfer(bob, &format!("102@{PBX}"));
        wait_two_way_audio([alice, carol]);
        fixture.fail_over(1);
        transfer(alice, &format!("101@{PBX}"));
        wait_two_way_audio([carol, bob]);
        carol.ask("hangup").unwrap();
        fixture.wait_tracked_calls(0);

        // An attended transfer; both calls are older than the Asterisk that joins them.
        establish_call(alice, bob, "101");
        alice.ask("hold").unwrap();
        alice.wait_audio(false).unwrap();
        establish_call(alice, carol, "102");
        let asked = alice.last_placed().unwrap();
        fixture.fail_over(2);
        alice.ask("line 1").unwrap();
        let replaced = format!(
            "102@{PBX}?Replaces={}%3Bto-tag%3D{}%3Bfrom-tag%3D{}",
            asked.call_id, asked.other_tag, asked.own_tag
        );
        transfer(alice, &replaced);
        wait_two_way_audio([bob, carol]);
        fixture.end_call(bob, carol);
    }

    #[test]
    fn call_is_recovered_after_two_crashes_in_quick_succession() {
        let fixture = Fixture::start("twice", "");
        let [alice, bob, _] = &fixture.phones;
        for wait in [100, 250, 1000].map(Duration::from_millis) {
            let active = fixture.hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            establish_call(alice, bob, "101");
            fixture.wait_tracked_calls(1);
            fixture.hosts.kill_asterisk(active).unwrap();
            let killed_at = Instant::now();
            let successor = wait_for_other(&fixture.hosts, active, RECOVERY_TIMEOUT).unwrap();
            thread::sleep(wait.saturating_sub(killed_at.elapsed()));
            fixture.hosts.kill_asterisk(successor).unwrap();
            thread::sleep(IMMEDIATE_TIMEOUT);
            let mut is_back = false;
            wait_until(
                "the call to be back, or over at both phones",
                RECOVERY_TIMEOUT,
                || {
                    is_back = alice.receives_audio()? && bob.receives_audio()?;
                    Ok(is_back || (alice.has_calls(0)? && bob.has_calls(0)?))
                },
            )
            .unwrap();
            println!("killed again after {wait:?}: the call is back: {is_back}");
            assert!(is_back, "after {wait:?}");
            fixture.end_call(alice, bob);
        }
    }

    #[test]
    fn relay_flood_is_counted_logged_once_and_spares_the_recovered_call() {
        // The fence drops an INVITE for the relay's port.
        const OPTIONS: &str = "OPTIONS sip:5@h SIP/2.0\r\nVia: SIP/2.0/UDP h;branch=z9hG4bK1\r\nFrom: <sip:x@h>;tag=x\r\nTo: <sip:5@h>\r\n\
                              Call-ID: x\r\nCSeq: 1 OPTIONS\r\n\r\n";
        const FLOOD: Duration = Duration::from_secs(3);
        let fixture = Fixture::start("flood", "");
        let ([alice, bob, _], hosts) = (&fixture.phones, &fixture.hosts);
        establish_call(alice, bob, "101");
        let successor = fixture.fail_over(1);
        let flooder = hosts.host(hosts.count() + PHONES.len());
        let flooder = flooder.udp_socket(0).unwrap();
        flooder.set_nonblocking(true).unwrap();
        let responses = thread::scope(|scope| {
            let flood = scope.spawn(|| {
                let (began, mut responses) = (Instant::now(), 0);
                while began.elapsed() < FLOOD {
                    for text in [OPTIONS, "\u{7}no SIP"].repeat(10) {
                        flooder.send_to(text.as_bytes(), (VIP, 15061)).unwrap();
                    }
                    responses += std::iter::from_fn(|| flooder.recv(&mut [0; 512]).ok()).count();
                    thread::sleep(Duration::from_millis(1));
                }
                responses
            });
            alice.ask("hold").unwrap();
            alice.wait_audio(false).unwrap();
            alice.ask("resume").unwrap();
            wait_two_way_audio([alice, bob]);
            flood.join().unwrap()
        });
        assert!((100..=400).contains(&responses), "{responses} responses");
        for reason in ["Malformed", "UnknownCall"] {
            let name = format!("pbxha_calls_refused_total{{reason=\"{reason}\"}}");
            assert!(hosts.metric(successor, &name).unwrap() > 1000.0, "{reason}");
        }
        let log = std::fs::read_to_string(hosts.folder(successor).join("sidecar.log")).unwrap();
        assert_eq!(log.matches("the call relay refuses").count(), 1);
        assert_eq!(hosts.actives(), [successor]);
        fixture.end_call(bob, alice);
    }

    #[test]
    fn direct_media_call_can_be_held_and_ended_after_two_failovers() {
        let fixture = Fixture::start("direct", "direct_media=yes\n");
        let [alice, bob, _] = &fixture.phones;
        let bobs_media = format!(
            "c=IN IP4 {}",
            fixture.hosts.host(fixture.hosts.count() + 1).address
        );
        establish_call(alice, bob, "101");
        alice.wait_logged(&bobs_media, 0).unwrap();
        for _ in 0..2 {
            let mark = alice.mark().unwrap();
            fixture.fail_over(1);
            alice.wait_logged(&bobs_media, mark).unwrap();
            wait_two_way_audio([alice, bob]);
        }
        alice.ask("hold").unwrap();
        alice.wait_audio(false).unwrap();
        alice.ask("resume").unwrap();
        wait_two_way_audio([alice, bob]);
        fixture.end_call(bob, alice);
    }

    mod timing {
        use super::*;

        #[test]
        fn recovered_call_survives_sidecar_restart() {
            let fixture = Fixture::start("again", "");
            let [alice, bob, _] = &fixture.phones;
            establish_call(alice, bob, "101");
            let successor = fixture.fail_over(1);
            fixture.hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            fixture
                .hosts
                .sidecar(successor)
                .unwrap()
                .signal(Signal::KILL)
                .unwrap();
            // The relay is down, so the phone retransmits its request.
            alice.ask("hold").unwrap();
            alice.wait_audio(false).unwrap();
            bob.wait_audio(true).unwrap();
            assert_eq!(fixture.hosts.actives(), [successor]);
            alice.ask("resume").unwrap();
            wait_two_way_audio([alice, bob]);
            fixture.fail_over(1);
            wait_two_way_audio([alice, bob]);
            fixture.end_call(bob, alice);
        }

        #[test]
        fn restarted_sidecar_restores_recovered_call_without_peers() {
            let fixture = Fixture::start("alone", "");
            let ([alice, bob, _], hosts) = (&fixture.phones, &fixture.hosts);
            establish_call(alice, bob, "101");
            let successor = fixture.fail_over(1);
            hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            // Votes still pass, over UDP.
            let no_streams = "add table ip cut; add chain ip cut out { type filter hook output priority 0; }; add rule ip cut out tcp dport 6940 drop";
            hosts.host(successor).nft(no_streams).unwrap();
            hosts
                .sidecar(successor)
                .unwrap()
                .signal(Signal::KILL)
                .unwrap();
            alice.ask("hold").unwrap();
            alice.wait_audio(false).unwrap();
            alice.ask("resume").unwrap();
            wait_two_way_audio([alice, bob]);
            alice.ask("hangup").unwrap();
            bob.wait_calls(0).unwrap();
            assert_eq!(hosts.actives(), [successor]);
        }
    }

    mod slow {
        use super::*;

        /// The long wait also covers the end of the 20 seconds in which the fence holds back 481.
        #[test]
        fn session_timers_survive_recovery_with_either_refresher() {
            const REFRESH: Duration = Duration::from_secs(40);
            /// Longer than three session refreshes, and than two scans of Asterisk's channels.
            const LONG: Duration = Duration::from_secs(150);
            let fixture = Fixture::start("timers", SESSION_TIMERS);
            let [_, bob, _] = &fixture.phones;
            let phone_host = fixture.hosts.host(fixture.hosts.count() + PHONES.len());
            let mut call =
                Call::begin_with_session_timer(&phone_host.path(), phone_host.address, PBX, "101")
                    .unwrap();
            bob.wait_audio(true).unwrap();
            fixture.wait_tracked_calls(1);
            fixture
                .hosts
                .kill_asterisk(fixture.hosts.actives()[0])
                .unwrap();
            call.wait_reinvite(RECOVERY_TIMEOUT).unwrap();
            bob.wait_audio(true).unwrap();
            let replacing = |number| gets_481(phone_host, number, &call.replaces());
            assert!(!replacing(1), "Asterisk's 481 is held back at first");
            let (begun_at, mark) = (Instant::now(), bob.mark().unwrap());
            while begun_at.elapsed() < LONG {
                thread::sleep(REFRESH.min(LONG.saturating_sub(begun_at.elapsed())));
                call.refresh().unwrap();
            }
            let asked = bob.times_logged("\nINVITE ", mark).unwrap()
                + bob.times_logged("\nUPDATE ", mark).unwrap();
            assert!(asked >= 3, "bob's session was refreshed {asked} times");
            assert!(replacing(2), "Asterisk does not know the old dialog");
            assert!(bob.receives_audio().unwrap());
            bob.ask("hold").unwrap();
            bob.ask("resume").unwrap();
            bob.wait_audio(true).unwrap();
            call.hang_up().unwrap();
            bob.wait_calls(0).unwrap();
        }
    }

    #[test]
    fn a_caller_who_was_transferred_to_the_parking_lot_stays_parked() {
        let fixture = Fixture::start("parked", "");
        let [alice, bob, carol] = &fixture.phones;
        establish_call(alice, bob, "101");
        bob.ask(&format!("transfer sip:700@{PBX}")).unwrap();
        bob.wait_calls(0).unwrap();
        fixture.hosts.wait_calls_replicated(WAIT_TIMEOUT).unwrap();
        let active = fixture.fail_over(1);
        wait_until("the parked call", RECOVERY_TIMEOUT, || {
            Ok(fixture
                .hosts
                .console(active, "parking show default")?
                .contains("PJSIP/100-"))
        })
        .unwrap();
        establish_call(carol, alice, "701");
        fixture.end_call(carol, alice);
    }

    #[test]
    fn hold_transfer_and_bye_pending_at_crash_complete_after_failover() {
        // Without the setup for a drain, phones send their later requests to the floating address.
        let fixture = Fixture::start(
            "gap",
            &format!(
                "transport=udp\n[udp](+)\nexternal_signaling_address={VIP}\nexternal_media_address={VIP}\n"
            ),
        );
        let [alice, bob, carol] = &fixture.phones;
        let crash_during = |command: &str, request: &str| {
            let active = fixture.hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            establish_call(alice, bob, "101");
            fixture.wait_tracked_calls(1);
            let (asterisk, mark) = (
                fixture.hosts.asterisk(active).unwrap(),
                alice.mark().unwrap(),
            );
            let _stopped = freeze::stop(std::slice::from_ref(&asterisk)).unwrap();
            alice.ask(command).unwrap();
            alice.wait_logged(request, mark).unwrap();
            asterisk.signal(Signal::KILL).unwrap();
            active
        };
        let dead = crash_during("hold", "\nINVITE ");
        fixture.hosts.wait_recovered(dead, 1).unwrap();
        alice.ask("resume").unwrap();
        wait_two_way_audio([alice, bob]);
        fixture.end_call(alice, bob);

        crash_during(&format!("transfer sip:102@{PBX}"), "\nREFER ");
        wait_two_way_audio([carol, bob]);
        alice.wait_calls(0).unwrap();
        fixture.end_call(carol, bob);
        assert_eq!(alice.times_logged("SIP/2.0 481 ", 0).unwrap(), 0);

        // Alice herself answers the re-INVITE with 481 now, so only her partner is judged.
        crash_during("hangup", "\nBYE ");
        bob.wait_calls(0).unwrap();
    }

    #[test]
    fn asterisk_without_func_channel_serves_and_warns_once() {
        let modules = "[modules]\nautoload=yes\nnoload=func_channel.so\n";
        let hosts = BareHosts::start_with(BareSettings {
            files: vec![("modules.conf".into(), modules.into())],
            ..BareSettings::plain("nohep", 3)
        })
        .unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let log = hosts.folder(active).join("sidecar.log");
        wait_until("one warning", RECOVERY_TIMEOUT, || {
            Ok(std::fs::read_to_string(&log)?
                .matches("calls are not tracked")
                .count()
                == 1)
        })
        .unwrap();
        hosts.kill_asterisk(active).unwrap();
        let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        let why = pbxctl(&hosts, successor, &["why"]).unwrap();
        why.assert(0, &["Calls were not tracked", "func_channel.so"]);
        let history = hosts.report(successor).unwrap().ledger.history();
        assert_eq!(history[0].calls_before, None);
    }

    #[test]
    fn dtmf_and_hold_work_after_recovery() {
        let fixture = Fixture::start("held", "dtmf_mode=rfc4733\n");
        rfc4733_dtmf_passes_after_recovery(&fixture);
        hold_survives_failover_and_both_phones_can_hold_and_resume(&fixture);
    }
}
