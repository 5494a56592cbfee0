//! Who is connected with whom after a failover: a consultation, three parties, a target that rings, a caller who cannot be put back.

use std::time::Duration;

use pbx_crds::calls::CallsSpec;
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;

use super::fixture::{RecoveringPbx, TIMEOUT, press};

const DIALPLAN: &str = "[default]
exten => 10,1,Dial(Local/100@default/n,5,T)
exten => _10X,1,Dial(PJSIP/${EXTEN},5)
exten => 20,1,Answer()
 same => n,Set(TICKET=42)
 same => n,System(sleep 60)
exten => 21,1,Answer()
 same => n,Dial(Local/late@default/n,60)
exten => late,1,While($[${DB_EXISTS(desk/open)}=0])
 same => n,Wait(0.2)
 same => n,EndWhile()
 same => n,Dial(PJSIP/101,5)
exten => 22,1,Answer()
 same => n,Read(CHOICE,,3,,1,60)
 same => n,Set(DB(seen/choice)=${CHOICE})
 same => n,Wait(60)
exten => 23,1,Read(CHOICE,,3,,1,60)
 same => n,Set(DB(seen/choice)=${CHOICE})
 same => n,Wait(60)
exten => 24,1,Answer()
 same => n,Set(TIMEOUT(absolute)=8)
 same => n,Wait(60)
exten => T,1,Set(DB(seen/timeout)=ran)
[apology]
exten => s,1,Set(DB(seen/fallback)=${PBXHA_CONTEXT},${PBXHA_EXTEN},${PBXHA_PRIORITY},${PBXHA_APPLICATION},${PBXHA_ARGUMENTS},${TICKET})
 same => n,Wait(60)
";
const FILES: [(&str, &str); 4] = [
    ("extensions.conf", DIALPLAN),
    ("confbridge.conf", "[default_user]\ntype=user\nquiet=yes\n"),
    (
        "features.conf",
        "[general]\nfeaturedigittimeout=3000\n[featuremap]\natxfer=*2\n",
    ),
    (
        "musiconhold.conf",
        "[default]\nmode=files\ndirectory=/usr/share/asterisk/sounds/en\n",
    ),
];

/// Waits until the phones' channels that begin so, and no others, share a bridge.
fn wait_bridged(office: &RecoveringPbx, expected: &[&str]) {
    let mut rows = String::new();
    let waited = wait_until("a bridge", TIMEOUT / 2, || {
        rows = office.console("core show channels concise");
        let fields = rows.lines().map(|row| row.split('!').collect::<Vec<_>>());
        let bridged = fields.filter(|row| row.len() > 2 && !row[row.len() - 2].is_empty());
        let mut endpoints: Vec<_> = bridged
            .filter_map(|row| Some(row[0].rsplit_once('-')?.0))
            .collect();
        endpoints.sort_unstable();
        Ok(endpoints == expected)
    });
    assert!(waited.is_ok(), "not {expected:?}:\n{rows}");
}

/// A caller who talked to phone 100 and now consults 101.
fn consult(office: &RecoveringPbx) -> Call {
    let call = office.call("10");
    let invites = office.phones[1].calls();
    office.wait_replicated();
    press(&call, "*2");
    // No event says that Asterisk listens for the number.
    std::thread::sleep(Duration::from_secs(1));
    press(&call, "101#");
    wait_until("the consultation", TIMEOUT, || {
        Ok(office.phones[1].calls() > invites)
    })
    .unwrap();
    call
}

fn consultation_goes_on_and_whoever_stays_gets_the_party_who_waits(office: &RecoveringPbx) {
    let mut call = consult(office);
    for _ in 0..2 {
        office.fail_over(&mut [&mut call], 2);
        wait_bridged(office, &["PJSIP/101", "PJSIP/anonymous"]);
    }
    call.hang_up().unwrap();
    wait_bridged(office, &["PJSIP/100", "PJSIP/101"]);
    office.phones[0].hang_up().unwrap();
    office.wait_idle();

    let mut call = consult(office);
    office.fail_over(&mut [&mut call], 2);
    wait_bridged(office, &["PJSIP/101", "PJSIP/anonymous"]);
    office.phones[1].hang_up().unwrap();
    wait_bridged(office, &["PJSIP/100", "PJSIP/anonymous"]);
    call.hang_up().unwrap();
    office.wait_idle();
}

fn three_parties_are_one_call_and_go_on_together(office: &RecoveringPbx) {
    let mut call = consult(office);
    office.wait_replicated();
    press(&call, "*3");
    office
        .hosts
        .wait_metrics(&["pbxha_calls 1", "pbxha_call_legs 3"], TIMEOUT)
        .unwrap();
    for _ in 0..2 {
        office.fail_over(&mut [&mut call], 1);
        wait_bridged(office, &["PJSIP/100", "PJSIP/101", "PJSIP/anonymous"]);
    }
}

#[test]
fn answered_caller_is_rung_through_asked_again_or_given_to_the_fallback_context() {
    let calls = CallsSpec {
        fallback_context: Some("apology".into()),
        gosub_context: Some("misspelt".into()),
        ..CallsSpec::default()
    };
    let office = RecoveringPbx::start("fallback", calls, &FILES);
    let [mut in_command, mut ringing, mut in_menu] = ["20", "21", "22"].map(|it| office.call(it));
    office.fail_over(&mut [&mut in_command, &mut ringing, &mut in_menu], 3);
    office.wait_printed("core show channels concise", &["!Read!"]);
    press(&in_menu, "123");
    office.wait_printed(
        "database show seen",
        &[": default,20,3,System,sleep 60,42\n", ": 123 "],
    );
    office.console("database put desk open 1");
    wait_until("the desk to ring", TIMEOUT, || {
        Ok(office.phones[1].calls() == 1)
    })
    .unwrap();
    let active = office.active();
    assert!(
        office
            .hosts
            .metrics(active)
            .unwrap()
            .contains("pbxha_calls_fallback_total 1\n")
    );
    let missing = office.hosts.report(active).unwrap().asterisk.missing;
    assert!(
        missing.len() == 1 && missing[0].contains("[misspelt]"),
        "{missing:?}"
    );
}

mod extended {
    use super::*;

    #[test]
    fn three_parties_go_on_although_asterisk_is_late_with_the_second() {
        const SLOW: &str = "[slow]\nexten => s,1,ExecIf($[\"${PBXHA_RUN}\"=\"120\"]?Wait(7))\n same => n,Return()\n";
        let calls = CallsSpec {
            gosub_context: Some("slow".into()),
            ..CallsSpec::default()
        };
        let (dialplan, mut files) = ([DIALPLAN, SLOW].concat(), FILES);
        files[0].1 = &dialplan;
        three_parties_are_one_call_and_go_on_together(&RecoveringPbx::start(
            "latedial", calls, &files,
        ));
    }

    #[test]
    fn an_invited_member_goes_on_during_its_entry_prompt() {
        let profile = "[default_user]\ntype=user\nannouncement=demo-instruct\n";
        let office = RecoveringPbx::start(
            "prompt",
            CallsSpec::default(),
            &[("confbridge.conf", profile)],
        );
        for phone in ["PJSIP/100", "PJSIP/101"] {
            office.console(&format!(
                "channel originate {phone} application ConfBridge room"
            ));
            office.wait_printed("confbridge list room", &[phone]);
        }
        office.fail_over(&mut [], 2);
        office.wait_printed("confbridge list room", &["PJSIP/100", "PJSIP/101"]);
    }

    #[test]
    fn redirected_caller_invited_member_and_timeout_extension_go_on() {
        let office = RecoveringPbx::start("redirect", CallsSpec::default(), &FILES);
        let mut redirected = office.call("101");
        let rows = office.console("core show channels concise");
        let row = rows.lines().find(|row| row.contains("!Dial!")).unwrap();
        let caller = row.split('!').next().unwrap();
        let target = [("Context", "default"), ("Exten", "23"), ("Priority", "1")];
        office.ami("Redirect", &[&[("Channel", caller)], &target[..]].concat());
        office.console("channel originate PJSIP/100 application ConfBridge room");
        office.wait_printed("core show channels concise", &["!Read!", "!ConfBridge!"]);
        let mut limited = office.call("24");
        office.fail_over(&mut [&mut redirected, &mut limited], 3);
        office.wait_printed("core show channels concise", &["!Read!", "!ConfBridge!"]);
        press(&redirected, "123");
        limited.wait_bye(TIMEOUT).unwrap();
        office.wait_printed("database show seen", &[": 123 ", ": ran "]);
    }

    #[test]
    fn consultations_and_three_party_calls_go_on() {
        let office = RecoveringPbx::start("consult", CallsSpec::default(), &FILES);
        consultation_goes_on_and_whoever_stays_gets_the_party_who_waits(&office);
        three_parties_are_one_call_and_go_on_together(&office);
    }
}
