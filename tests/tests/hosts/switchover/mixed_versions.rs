//! The previous release and the working tree in one cluster, as during a rolling upgrade and its rollback.

use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use pbx_crds::Cause;
use pbx_crds::calls::CallsSpec;
use pbx_crds::copies::CopyLevel;
use pbx_crds::status::LinkState;
use pbx_tests::bare_hosts::{
    BareHosts, BareSettings, INBOX, MAILBOX, ONE_VOICEMAIL, PBX, Release, phone_section,
};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::phone::Phone;

const TIMEOUT: Duration = Duration::from_secs(40);
const OLD: usize = 0;
const NEW: usize = 1;
/// 70N saves a key and a recording with the number N, and leaves a voicemail.
const DIALPLAN: &str = "\
[default]
exten => _10X,1,Dial(PJSIP/${EXTEN},5)
exten => _70X,1,Answer()
 same => n,Set(DB(CF/${EXTEN:2})=saved)
 same => n,MixMonitor(${EXTEN:2}.wav)
 same => n,VoiceMail(100@default,s)
";

#[test]
fn data_and_a_call_move_from_the_previous_release_and_back() {
    let phones = phone_section("100", "") + &phone_section("101", "");
    let hosts = BareHosts::start_with(BareSettings {
        release: Release::Previous,
        upgraded: vec![NEW],
        calls: CallsSpec { recover: true },
        clients: 2,
        has_vip: true,
        files: vec![
            ("extensions.conf".into(), DIALPLAN.into()),
            ("voicemail.conf".into(), MAILBOX.into()),
            ("modules.conf".into(), ONE_VOICEMAIL.into()),
            ("phones.conf".into(), phones),
        ],
        ..BareSettings::plain("mixed", 3)
    })
    .unwrap();
    if hosts.wait_healthy(TIMEOUT).unwrap() != OLD {
        switch_over(&hosts, OLD);
    }
    let program = |index| fs::read_link(format!("/proc/{}/exe", hosts.sidecar(index).unwrap().pid));
    assert_ne!(program(OLD).unwrap(), program(NEW).unwrap());

    let phone = hosts.phone().unwrap();
    for (round, (from, to)) in [(OLD, NEW), (NEW, OLD)].into_iter().enumerate() {
        let number = format!("10{round}");
        phone.register_as(&number, PBX, 600).unwrap();
        let message = dial(&hosts, &format!("70{round}"));
        // Asterisk discards a voicemail without audio.
        std::thread::sleep(Duration::from_secs(1));
        message.hang_up().unwrap();
        wait_replicated(&hosts, round, from, to);

        let mut call = dial(&hosts, &number);
        hosts
            .wait_metrics(&["pbxha_calls 1", "pbxha_call_legs 2"], TIMEOUT)
            .unwrap();
        switch_over(&hosts, to);
        assert_recovered(&hosts, to, &mut call, &phone);
        call.hang_up().unwrap();
        hosts.wait_metrics(&["pbxha_calls 0"], TIMEOUT).unwrap();

        let calls = phone.calls();
        dial(&hosts, &number).hang_up().unwrap();
        assert_eq!(phone.calls(), calls + 1, "the registration is usable");
        let key = hosts.console(to, &format!("database get CF {round}"));
        assert_eq!(key.unwrap().trim(), "Value: saved");
        assert_eq!(hosts.new_messages(to).unwrap(), (round + 1).to_string());
    }
    for index in 0..hosts.count() {
        assert_eq!(hosts.links(index, LinkState::Up).unwrap().len(), 2);
        let log = fs::read_to_string(hosts.folder(index).join("sidecar.log")).unwrap();
        assert!(!log.contains("run the same version"), "{log}");
    }
}

fn dial(hosts: &BareHosts, extension: &str) -> Call {
    let caller = hosts.host(hosts.count() + 1);
    Call::begin_with_audio(&caller.path(), caller.address, PBX, extension).unwrap()
}

/// Asks the successor itself, which forwards the action to the active.
fn switch_over(hosts: &BareHosts, to: usize) {
    hosts.wait_healthy(TIMEOUT).unwrap();
    let details = format!(r#"{{"to":"pbx-{to}","strategy":"Move"}}"#);
    hosts.post_action(to, "switchover", &details).unwrap();
    wait_until("the role to move", TIMEOUT, || Ok(hosts.actives() == [to])).unwrap();
}

/// Waits until `to` has the data saved on `from` in this round, and reports that.
fn wait_replicated(hosts: &BareHosts, round: usize, from: usize, to: usize) {
    let counts = [
        "pbxha_phones",
        "pbxha_astdb_keys",
        "pbxha_voicemail_messages",
    ];
    let counts = counts.map(|metric| format!("{metric} {}", round + 1));
    hosts
        .wait_metrics(&counts.each_ref().map(String::as_str), TIMEOUT)
        .unwrap();
    let files = |index| -> [PathBuf; 3] {
        let voicemail = hosts.voicemail(index);
        let message = voicemail.join(INBOX).join(format!("msg000{round}"));
        let recording = voicemail
            .with_file_name("monitor")
            .join(format!("{round}.wav"));
        [
            message.with_extension("txt"),
            message.with_extension("wav"),
            recording,
        ]
    };
    wait_until("voicemail and recording to be replicated", TIMEOUT, || {
        let [original, copy] = [from, to].map(|index| files(index).map(|path| fs::read(path).ok()));
        let copies = hosts.report(to)?.copies;
        let is_current =
            copies.len() == 4 && copies.iter().all(|copy| copy.level == CopyLevel::Current);
        Ok(is_current && original.iter().all(Option::is_some) && original == copy)
    })
    .unwrap();
}

/// Both parties hear each other through `active`, and every node's history has the recovery.
fn assert_recovered(hosts: &BareHosts, active: usize, call: &mut Call, phone: &Phone) {
    call.wait_reinvite(TIMEOUT).unwrap();
    let successor = format!("pbx-{active}");
    wait_until("every node to count the recovered call", TIMEOUT, || {
        let is_counted = |index| {
            let history = hosts.report(index).unwrap().ledger.history();
            let last = &history[0];
            (&last.to, last.cause, last.calls_recovered) == (&successor, Cause::Switchover, Some(1))
        };
        Ok((0..hosts.count()).all(is_counted))
    })
    .unwrap();
    // A silence shorter than the time since the recovery was ended by new audio.
    let recovered_at = Instant::now();
    wait_until("audio at both parties", TIMEOUT, || {
        let elapsed = recovered_at.elapsed();
        let silences = [call.take_audio_gap(), phone.take_audio_gap()];
        Ok(silences
            .iter()
            .all(|silence| silence.is_some_and(|silence| silence < elapsed)))
    })
    .unwrap();
}
