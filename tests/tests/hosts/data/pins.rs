//! A voicemail PIN that was changed by phone stays changed on every node, until the user's files give that mailbox another.

use std::time::Duration;

use pbx_crds::cluster::StandbyMode;
use pbx_crds::names::HTTP_PORT;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, ONE_VOICEMAIL, TOKEN, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::progress::output_of;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// Time for each standby in turn to try changed files.
const TRIAL_TIMEOUT: Duration = Duration::from_secs(90);
/// `keys` presses 0 for the options, 5 for the PIN, and the new one twice.
const DIALPLAN: &str = "\
[default]
exten => _1XX,1,Answer()
 same => n,VoiceMailMain(${EXTEN}@default,s)
exten => keys,1,Wait(1.5)
 same => n,SendDTMF(0w5w2468#w2468#w,250,120)
 same => n,Wait(1)
";

fn start(name: &str, general: &str, standby: StandbyMode) -> (BareHosts, usize) {
    let file = |name: &str, text: &str| (name.to_owned(), text.to_owned());
    let voicemail = format!("[general]\n{general}\n[default]\n#include mailboxes.conf\n");
    let hosts = BareHosts::start_with(BareSettings {
        standby,
        files: vec![
            file("extensions.conf", DIALPLAN),
            file("voicemail.conf", &voicemail),
            file("mailboxes.conf", "100 => 1111,Anna\n101 => 1111,Bert\n"),
            // ADSI would take the first key for the answer of a phone with a screen.
            file(
                "modules.conf",
                &format!("{ONE_VOICEMAIL}noload=res_adsi.so\n"),
            ),
        ],
        ..BareSettings::plain(name, 3)
    });
    let hosts = hosts.unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    (hosts, active)
}

/// Changes the PINs of both mailboxes to 2468.
fn change_by_phone(hosts: &BareHosts, active: usize) {
    wait_pins(hosts, &[active], ["1111", "1111"], WAIT_TIMEOUT);
    hosts.console(active, "core waitfullybooted").unwrap();
    for mailbox in ["100", "101"] {
        let call = format!("channel originate Local/{mailbox}@default/n extension keys@default");
        hosts.console(active, &call).unwrap();
    }
    wait_pins(hosts, &[active], ["2468", "2468"], WAIT_TIMEOUT);
}

/// Waits until the Asterisks of `among` ask for these PINs at the mailboxes 100 and 101.
#[track_caller]
fn wait_pins(hosts: &BareHosts, among: &[usize], pins: [&str; 2], limit: Duration) {
    for (&index, (mailbox, pin)) in among
        .iter()
        .flat_map(|index| [(index, (100, pins[0])), (index, (101, pins[1]))])
    {
        let read = format!("dialplan eval function VM_INFO({mailbox}@default,password)");
        wait_until(
            &format!("PIN {pin} of mailbox {mailbox} on host {index}"),
            limit,
            || {
                let printed = hosts.console(index, &read);
                Ok(printed.is_ok_and(|printed| printed.contains(&format!("Result: {pin}"))))
            },
        )
        .unwrap();
    }
}

fn curl(hosts: &BareHosts, index: usize, path: &str, arguments: &[&str]) {
    let mut curl = hosts.host(index).command("curl");
    curl.args(["-sSf", "-H", &format!("Authorization: Bearer {TOKEN}")]);
    output_of(
        curl.args(arguments)
            .arg(format!("http://127.0.0.1:{HTTP_PORT}{path}")),
    )
    .unwrap();
}

#[test]
fn pin_changed_by_phone_outlives_a_crash_a_restore_and_new_files_until_they_change_it() {
    const ALL: [usize; 3] = [0, 1, 2];
    let (hosts, first) = start("pins", "", StandbyMode::Hot);
    let hash = hosts.report(first).unwrap().config_hash;
    change_by_phone(&hosts, first);
    wait_pins(&hosts, &ALL, ["2468", "2468"], WAIT_TIMEOUT);

    hosts.kill_asterisk(first).unwrap();
    wait_for_other(&hosts, first, WAIT_TIMEOUT).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    wait_pins(&hosts, &ALL, ["2468", "2468"], WAIT_TIMEOUT);

    let archive = hosts.folder(active).join("backup.tar.gz");
    let archive = archive.to_str().unwrap();
    curl(&hosts, active, "/v1/backup", &["-o", archive]);
    std::fs::remove_file(hosts.voicemail(active).join("default/100/secret.conf")).unwrap();
    wait_pins(&hosts, &ALL, ["1111", "2468"], WAIT_TIMEOUT);
    curl(
        &hosts,
        active,
        "/v1/restore",
        &["-X", "POST", "-T", archive],
    );
    wait_pins(&hosts, &ALL, ["2468", "2468"], WAIT_TIMEOUT);
    for index in ALL {
        let report = hosts.report(index).unwrap();
        assert_eq!((report.problem, &report.config_hash), (None, &hash));
    }

    for index in ALL {
        let mailboxes = "100 => 1111,Anna Berg\n101 => 5555,Bert\n";
        hosts
            .write_file(index, "mailboxes.conf", mailboxes)
            .unwrap();
    }
    wait_pins(&hosts, &ALL, ["2468", "5555"], TRIAL_TIMEOUT);
}

mod extended {
    use super::*;

    #[test]
    fn a_removed_mailbox_loses_its_pin_and_a_refused_removal_costs_none() {
        let (hosts, active) = start("gonepins", "", StandbyMode::Hot);
        change_by_phone(&hosts, active);
        let write = |name, text| (0..3).for_each(|at| hosts.write_file(at, name, text).unwrap());
        let has_pin = |at| hosts.voicemail(at).join("default/100/secret.conf").exists();
        wait_pins(&hosts, &[0, 1, 2], ["2468", "2468"], WAIT_TIMEOUT);
        let pjsip = std::fs::read_to_string(hosts.folder(active).join("user/pjsip.conf")).unwrap();
        let misspelt = format!("{pjsip}[desk]\ntype=endpoint\ndirect_medai=no\n");
        write("pjsip.conf", &misspelt);
        write("mailboxes.conf", "101 => 1111,Bert\n");
        wait_until("the refusal", TRIAL_TIMEOUT, || {
            let mut problems = (0..3).filter_map(|at| hosts.report(at).ok()?.problem);
            Ok(problems.any(|it| it.reason == "ConfigRejected"))
        })
        .unwrap();
        assert!((0..3).all(has_pin));

        write("pjsip.conf", &pjsip);
        wait_until("no PIN", TRIAL_TIMEOUT, || Ok(!(0..3).any(has_pin))).unwrap();
        write("mailboxes.conf", "100 => 1111,Carl\n101 => 1111,Bert\n");
        wait_pins(&hosts, &[0, 1, 2], ["1111", "2468"], TRIAL_TIMEOUT);
    }

    #[test]
    fn pin_changed_with_externpass_reaches_cold_standbys_and_outlives_all_hosts() {
        let (hosts, first) = start(
            "coldpins",
            "externpass = cd /tmp && touch",
            StandbyMode::Cold,
        );
        change_by_phone(&hosts, first);
        wait_until("the script and the copies", WAIT_TIMEOUT, || {
            let has_pin = |index, mailbox: &str| {
                let secret = hosts.voicemail(index).join(mailbox).join("secret.conf");
                std::fs::read_to_string(secret).is_ok_and(|text| text.contains("= 2468"))
            };
            let is_copied =
                (0..3).all(|index| has_pin(index, "default/100") && has_pin(index, "default/101"));
            Ok(is_copied && hosts.folder(first).join("root/tmp/2468").exists())
        })
        .unwrap();
        for index in 0..3 {
            hosts.crash(index).unwrap();
        }
        for index in (0..3).filter(|index| *index != first) {
            hosts.boot(index).unwrap();
        }
        let active = wait_for_other(&hosts, first, WAIT_TIMEOUT).unwrap();
        wait_pins(&hosts, &[active], ["2468", "2468"], WAIT_TIMEOUT);
    }
}
