//! Hold, transfer, keys and more in a call that outlived its Asterisk: real softphones on hosts without Kubernetes, judged by their SIP and audio.

use std::thread;
use std::time::{Duration, Instant};

use pbx_crds::calls::CallsSpec;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, VIP, phone_section};
use pbx_tests::call::Call;
use pbx_tests::care::wait_for_other;
use pbx_tests::cluster::wait_until;
use pbx_tests::netns::Host;
use pbx_tests::softphone::Softphone;
use rustix::process::Signal;

const PATIENCE: Duration = Duration::from_secs(40);
const AT_ONCE: Duration = Duration::from_secs(1);
/// Both phones of a call have come back by then, or none does.
const DECIDED: Duration = Duration::from_secs(8);
const DIALPLAN: &str = "[default]\nexten => _10X,1,Dial(PJSIP/${EXTEN},5)\n";
/// Any sound will do.
const MUSIC: &str = "[default]\nmode=files\ndirectory=/usr/share/asterisk/sounds/en\n";
const SESSION_TIMERS: &str = "timers=always\ntimers_sess_expires=90\n";
const PHONES: [&str; 3] = ["100", "101", "102"];

/// Three hosts and three phones.
struct Stage {
    phones: [Softphone; 3],
    hosts: BareHosts,
}

impl Stage {
    /// With `more` in each phone's endpoint.
    fn start(name: &str, more: &str) -> Self {
        let phone = |number: &&str| phone_section(number, more);
        let hosts = BareHosts::start_with(BareSettings {
            calls: CallsSpec { recover: true },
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
        hosts.wait_whole(PATIENCE).unwrap();
        let phones = [0, 1, 2].map(|index| {
            let place = hosts.host(hosts.count() + index);
            Softphone::start(&place.path(), place.address, PHONES[index], PBX).unwrap()
        });
        Self { phones, hosts }
    }

    /// Kills the active's Asterisk, and waits for `calls` recoveries; returns the new active.
    fn fail_over(&self, calls: u32) -> usize {
        let active = self.hosts.wait_whole(PATIENCE).unwrap();
        self.wait_known(calls);
        self.hosts.kill_asterisk(active).unwrap();
        self.hosts.wait_recovered(active, calls).unwrap()
    }

    /// Waits until every host tracks the given number of calls.
    fn wait_known(&self, calls: u32) {
        let known = format!("pbxha_calls {calls}");
        self.hosts.wait_metrics(&[&known], DECIDED).unwrap();
    }

    /// Hangs up one phone, and waits until the call has ended everywhere.
    fn end(&self, by: &Softphone, other: &Softphone) {
        by.ask("hangup").unwrap();
        other.wait_calls(0).unwrap();
        self.wait_known(0);
    }
}

fn wait_talk(phones: [&Softphone; 2]) {
    for phone in phones {
        phone.wait_hears(true).unwrap();
    }
}

/// One phone calls another, and they hear each other.
fn talk(from: &Softphone, to: &Softphone, number: &str) {
    from.ask(&format!("dial sip:{number}@{PBX}")).unwrap();
    wait_talk([from, to]);
}

#[test]
fn a_held_call_stays_held_through_a_failover_and_both_phones_hold_and_resume() {
    let stage = Stage::start("held", "");
    let [alice, bob, _] = &stage.phones;
    talk(alice, bob, "101");
    for holder in [alice, bob] {
        holder.ask("hold").unwrap();
        holder.wait_hears(false).unwrap();
        let other = if std::ptr::eq(holder, alice) {
            bob
        } else {
            alice
        };
        other.wait_hears(true).unwrap();
        stage.fail_over(1);
        assert!(!holder.hears().unwrap(), "it has not asked to go on");
        holder.ask("resume").unwrap();
        wait_talk([alice, bob]);
    }
    for holder in [alice, bob] {
        holder.ask("hold").unwrap();
        holder.wait_hears(false).unwrap();
        holder.ask("resume").unwrap();
        wait_talk([alice, bob]);
    }
    stage.end(bob, alice);
}

#[test]
fn either_phone_of_a_call_that_was_taken_over_can_transfer_it() {
    let stage = Stage::start("moved", "");
    let [alice, bob, carol] = &stage.phones;
    let transfer = |from: &Softphone, to: &str| {
        let mark = from.mark().unwrap();
        from.ask(&format!("transfer sip:{to}")).unwrap();
        // The body of a NOTIFY: how the transfer went.
        from.wait_said("\n\nSIP/2.0 200 ", mark).unwrap();
        from.wait_calls(0).unwrap();
    };
    // The callee transfers the caller; after another failover the caller transfers the third phone.
    talk(alice, bob, "101");
    stage.fail_over(1);
    transfer(bob, &format!("102@{PBX}"));
    wait_talk([alice, carol]);
    stage.fail_over(1);
    transfer(alice, &format!("101@{PBX}"));
    wait_talk([carol, bob]);
    carol.ask("hangup").unwrap();
    stage.wait_known(0);

    // An attended transfer; both calls are older than the Asterisk that joins them.
    talk(alice, bob, "101");
    alice.ask("hold").unwrap();
    alice.wait_hears(false).unwrap();
    talk(alice, carol, "102");
    let asked = alice.last_placed().unwrap();
    stage.fail_over(2);
    alice.ask("line 1").unwrap();
    let replaced = format!(
        "102@{PBX}?Replaces={}%3Bto-tag%3D{}%3Bfrom-tag%3D{}",
        asked.call_id, asked.other_tag, asked.own_tag
    );
    transfer(alice, &replaced);
    wait_talk([bob, carol]);
    stage.end(bob, carol);
}

#[test]
fn a_hold_a_transfer_and_a_hangup_that_the_dead_asterisk_left_unanswered_go_through() {
    // Without the setup for a drain, phones send their later requests to the floating address.
    let stage = Stage::start(
        "gap",
        &format!(
            "transport=udp\n[udp](+)\nexternal_signaling_address={VIP}\nexternal_media_address={VIP}\n"
        ),
    );
    let [alice, bob, carol] = &stage.phones;
    let dies_under = |command: &str, request: &str| {
        let active = stage.hosts.wait_whole(PATIENCE).unwrap();
        talk(alice, bob, "101");
        stage.wait_known(1);
        let (asterisk, mark) = (stage.hosts.asterisk(active).unwrap(), alice.mark().unwrap());
        asterisk.signal(Signal::STOP).unwrap();
        alice.ask(command).unwrap();
        alice.wait_said(request, mark).unwrap();
        asterisk.signal(Signal::KILL).unwrap();
        active
    };
    let dead = dies_under("hold", "\nINVITE ");
    stage.hosts.wait_recovered(dead, 1).unwrap();
    alice.ask("resume").unwrap();
    wait_talk([alice, bob]);
    stage.end(alice, bob);

    dies_under(&format!("transfer sip:102@{PBX}"), "\nREFER ");
    wait_talk([carol, bob]);
    alice.wait_calls(0).unwrap();
    stage.end(carol, bob);
    assert_eq!(alice.times_said("SIP/2.0 481 ", 0).unwrap(), 0);

    // Alice herself answers the re-INVITE with 481 now, so only her partner is judged.
    dies_under("hangup", "\nBYE ");
    bob.wait_calls(0).unwrap();
}

#[test]
fn a_call_with_direct_media_can_be_held_and_ended_after_two_failovers() {
    let stage = Stage::start("direct", "direct_media=yes\n");
    let [alice, bob, _] = &stage.phones;
    let bobs_media = format!(
        "c=IN IP4 {}",
        stage.hosts.host(stage.hosts.count() + 1).address
    );
    talk(alice, bob, "101");
    alice.wait_said(&bobs_media, 0).unwrap();
    for _ in 0..2 {
        let mark = alice.mark().unwrap();
        stage.fail_over(1);
        alice.wait_said(&bobs_media, mark).unwrap();
        wait_talk([alice, bob]);
    }
    alice.ask("hold").unwrap();
    alice.wait_hears(false).unwrap();
    alice.ask("resume").unwrap();
    wait_talk([alice, bob]);
    stage.end(bob, alice);
}

#[test]
fn an_asterisk_without_the_modules_for_copies_serves_and_is_reported_once() {
    let modules = "[modules]\nautoload=yes\nnoload=res_hep_pjsip.so\n";
    let hosts = BareHosts::start_with(BareSettings {
        files: vec![("modules.conf".into(), modules.into())],
        ..BareSettings::plain("nohep", 3)
    })
    .unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    let log = hosts.folder(active).join("sidecar.log");
    wait_until("one warning", DECIDED, || {
        Ok(std::fs::read_to_string(&log)?
            .matches("calls are not tracked")
            .count()
            == 1)
    })
    .unwrap();
}

#[test]
fn keys_told_in_the_sound_of_a_call_that_was_taken_over_reach_the_other_phone() {
    let stage = Stage::start("keys", "dtmf_mode=rfc4733\n");
    let [alice, bob, _] = &stage.phones;
    talk(alice, bob, "101");
    let active = stage.fail_over(1);
    // In a `native_rtp` bridge about one recovered call in twenty stays silent for baresip.
    let bridges = || stage.hosts.console(active, "bridge show all");
    wait_until("a bridge of two", DECIDED, || {
        Ok(bridges()?.contains(" 2 basic "))
    })
    .unwrap();
    wait_talk([alice, bob]);
    let bridges = bridges().unwrap();
    assert!(bridges.contains("simple_bridge"), "{bridges}");
    for (from, to) in [(alice, bob), (bob, alice)] {
        let mark = to.mark().unwrap();
        from.ask("sndcode 7").unwrap();
        to.wait_said("received event: '7'", mark).unwrap();
    }
    stage.end(alice, bob);
}

#[test]
fn keys_told_by_sip_in_a_call_that_was_taken_over_reach_the_other_phone() {
    let stage = Stage::start("info", "dtmf_mode=info\n");
    let [_, bob, _] = &stage.phones;
    let place = stage.hosts.host(stage.hosts.count() + PHONES.len());
    let mut call = Call::begin_talk(&place.path(), place.address, PBX, "101").unwrap();
    bob.wait_hears(true).unwrap();
    stage.wait_known(1);
    let active = stage.hosts.actives()[0];
    stage.hosts.kill_asterisk(active).unwrap();
    call.wait_moved(DECIDED).unwrap();
    // A key that is pressed before the other phone is back reaches nobody.
    stage.hosts.wait_recovered(active, 1).unwrap();
    let mark = bob.mark().unwrap();
    call.press('7').unwrap();
    bob.wait_said("\nINFO ", mark).unwrap();
    call.hang_up().unwrap();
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
    socket.set_read_timeout(Some(AT_ONCE)).unwrap();
    socket.send_to(invite.as_bytes(), PBX).unwrap();
    let mut response = [0; 2048];
    while socket.recv(&mut response).is_ok() {
        if response.starts_with(b"SIP/2.0 481 ") {
            return true;
        }
    }
    false
}

#[test]
fn a_restart_of_the_sidecar_leaves_a_call_that_was_taken_over_whole() {
    let stage = Stage::start("again", "");
    let [alice, bob, _] = &stage.phones;
    talk(alice, bob, "101");
    let heir = stage.fail_over(1);
    stage.hosts.wait_whole(PATIENCE).unwrap();
    stage
        .hosts
        .sidecar(heir)
        .unwrap()
        .signal(Signal::KILL)
        .unwrap();
    // The relay is down, so the phone retransmits its request.
    alice.ask("hold").unwrap();
    alice.wait_hears(false).unwrap();
    bob.wait_hears(true).unwrap();
    assert_eq!(stage.hosts.actives(), [heir]);
    alice.ask("resume").unwrap();
    wait_talk([alice, bob]);
    stage.fail_over(1);
    wait_talk([alice, bob]);
    stage.end(bob, alice);
}

mod slow {
    use super::*;

    /// Its long wait also serves to see the end of the 20 seconds in which the fence holds back 481.
    #[test]
    fn session_timers_go_on_whichever_side_refreshes() {
        const REFRESH: Duration = Duration::from_secs(40);
        /// Beyond three refreshes, and beyond two lists of Asterisk's channels.
        const LONG: Duration = Duration::from_secs(150);
        let stage = Stage::start("timers", SESSION_TIMERS);
        let [_, bob, _] = &stage.phones;
        let place = stage.hosts.host(stage.hosts.count() + PHONES.len());
        let mut call = Call::begin_timed(&place.path(), place.address, PBX, "101").unwrap();
        bob.wait_hears(true).unwrap();
        stage.wait_known(1);
        stage.hosts.kill_asterisk(stage.hosts.actives()[0]).unwrap();
        call.wait_moved(DECIDED).unwrap();
        bob.wait_hears(true).unwrap();
        let replacing = |number| gets_481(place, number, &call.replaces());
        assert!(!replacing(1), "Asterisk's 481 is held back at first");
        let (begun_at, mark) = (Instant::now(), bob.mark().unwrap());
        while begun_at.elapsed() < LONG {
            thread::sleep(REFRESH.min(LONG.saturating_sub(begun_at.elapsed())));
            call.refresh().unwrap();
        }
        let asked =
            bob.times_said("\nINVITE ", mark).unwrap() + bob.times_said("\nUPDATE ", mark).unwrap();
        assert!(asked >= 3, "bob's session was refreshed {asked} times");
        assert!(replacing(2), "Asterisk does not know the old dialog");
        assert!(bob.hears().unwrap());
        bob.ask("hold").unwrap();
        bob.ask("resume").unwrap();
        bob.wait_hears(true).unwrap();
        call.hang_up().unwrap();
        bob.wait_calls(0).unwrap();
    }
}

mod timing {
    use super::*;

    #[test]
    fn a_call_with_a_session_timer_is_recovered_within_a_second() {
        let stage = Stage::start("timed", SESSION_TIMERS);
        let [_, bob, _] = &stage.phones;
        let place = stage.hosts.host(stage.hosts.count() + PHONES.len());
        let mut call = Call::begin_timed(&place.path(), place.address, PBX, "101").unwrap();
        bob.wait_hears(true).unwrap();
        stage.wait_known(1);
        stage.hosts.kill_asterisk(stage.hosts.actives()[0]).unwrap();
        call.wait_moved(AT_ONCE).unwrap();
    }
}

mod extended {
    use super::*;

    #[test]
    fn a_second_death_soon_after_the_first_leaves_no_phone_in_silence() {
        let stage = Stage::start("twice", "");
        let [alice, bob, _] = &stage.phones;
        for wait in [100, 250, 1000].map(Duration::from_millis) {
            let active = stage.hosts.wait_whole(PATIENCE).unwrap();
            talk(alice, bob, "101");
            stage.wait_known(1);
            stage.hosts.kill_asterisk(active).unwrap();
            let killed_at = Instant::now();
            let heir = wait_for_other(&stage.hosts, active, DECIDED).unwrap();
            thread::sleep(wait.saturating_sub(killed_at.elapsed()));
            stage.hosts.kill_asterisk(heir).unwrap();
            thread::sleep(AT_ONCE);
            let mut is_back = false;
            wait_until(
                "the call to be back, or over at both phones",
                DECIDED,
                || {
                    is_back = alice.hears()? && bob.hears()?;
                    Ok(is_back || (alice.has_calls(0)? && bob.has_calls(0)?))
                },
            )
            .unwrap();
            println!("killed again after {wait:?}: the call is back: {is_back}");
            assert!(is_back, "after {wait:?}");
            stage.end(alice, bob);
        }
    }

    #[test]
    fn a_flood_at_the_relay_is_counted_and_logged_once_and_the_recovered_call_goes_on() {
        const INVITE: &str = "INVITE sip:5@h SIP/2.0\r\nVia: SIP/2.0/UDP h;branch=z9hG4bK1\r\nFrom: <sip:x@h>;tag=x\r\nTo: <sip:5@h>\r\n\
                              Call-ID: x\r\nCSeq: 1 INVITE\r\n\r\n";
        const FLOOD: Duration = Duration::from_secs(3);
        let stage = Stage::start("flood", "");
        let ([alice, bob, _], hosts) = (&stage.phones, &stage.hosts);
        talk(alice, bob, "101");
        let heir = stage.fail_over(1);
        let stranger = hosts.host(hosts.count() + PHONES.len());
        let stranger = stranger.udp_socket(0).unwrap();
        stranger.set_nonblocking(true).unwrap();
        let responses = thread::scope(|scope| {
            let flood = scope.spawn(|| {
                let (began, mut responses) = (Instant::now(), 0);
                while began.elapsed() < FLOOD {
                    for text in [INVITE, "\u{7}no SIP"].repeat(10) {
                        stranger.send_to(text.as_bytes(), (VIP, 15061)).unwrap();
                    }
                    responses += std::iter::from_fn(|| stranger.recv(&mut [0; 512]).ok()).count();
                    thread::sleep(Duration::from_millis(1));
                }
                responses
            });
            alice.ask("hold").unwrap();
            alice.wait_hears(false).unwrap();
            alice.ask("resume").unwrap();
            wait_talk([alice, bob]);
            flood.join().unwrap()
        });
        assert!((100..=400).contains(&responses), "{responses} responses");
        for reason in ["Malformed", "UnknownCall"] {
            let name = format!("pbxha_calls_refused_total{{reason=\"{reason}\"}}");
            assert!(hosts.metric(heir, &name).unwrap() > 1000.0, "{reason}");
        }
        let log = std::fs::read_to_string(hosts.folder(heir).join("sidecar.log")).unwrap();
        assert_eq!(log.matches("the call relay refuses").count(), 1);
        assert_eq!(hosts.actives(), [heir]);
        stage.end(bob, alice);
    }

    #[test]
    fn a_restarted_sidecar_knows_its_recovered_call_without_a_peer() {
        let stage = Stage::start("alone", "");
        let ([alice, bob, _], hosts) = (&stage.phones, &stage.hosts);
        talk(alice, bob, "101");
        let heir = stage.fail_over(1);
        hosts.wait_whole(PATIENCE).unwrap();
        // Votes still pass, over UDP.
        let no_streams = "add table ip cut; add chain ip cut out { type filter hook output priority 0; }; add rule ip cut out tcp dport 6940 drop";
        hosts.host(heir).nft(no_streams).unwrap();
        hosts.sidecar(heir).unwrap().signal(Signal::KILL).unwrap();
        alice.ask("hold").unwrap();
        alice.wait_hears(false).unwrap();
        alice.ask("resume").unwrap();
        wait_talk([alice, bob]);
        alice.ask("hangup").unwrap();
        bob.wait_calls(0).unwrap();
        assert_eq!(hosts.actives(), [heir]);
    }
}
