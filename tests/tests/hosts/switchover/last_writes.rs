//! A planned move loses nothing that the old Asterisk had acknowledged.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use pbx_crds::switchover::SwitchoverState;
use pbx_tests::bare_hosts::{
    BareHosts, DIALPLAN, PBX, end_calls, phone_section, settings, vip_settings, wait_for_other,
    wait_state,
};
use pbx_tests::cluster::wait_until;
use pbx_tests::office::write_load::{EXTENSIONS, WriteLoad, phones};
use pbx_tests::spool::spool;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const STRATEGIES: [&str; 4] = ["any Immediate", "any Move", "any WhenIdle", "any Drain"];

/// The section of a sensor that fails while `file` exists.
fn sensor(file: &Path) -> String {
    let script = format!("test ! -e {} || exit 2", file.display());
    format!(
        "health: {{recovery: 1s, sensors: [{{name: sick, kind: Command, points: 100, interval: 500ms, command: [sh, -c, '{script}']}}]}}"
    )
}

fn batched_cdrs() -> (String, String) {
    let text = "[general]\nbatch=yes\n[csv]\nusegmtime=yes\n";
    ("cdr.conf".into(), text.into())
}

/// How many CDRs of calls to extension 100 the node has written.
fn records_of_100(hosts: &BareHosts, index: usize) -> usize {
    let file = spool(hosts, index).join("../../log/asterisk/cdr-csv/Master.csv");
    let records = fs::read_to_string(file).unwrap_or_default();
    records.matches(r#""100","default""#).count()
}

/// Makes each move under load: `stop` ends the active's services, `sensor` fails its health, and all others are requests.
fn move_under_load(name: &str, keys_per_second: u32, moves: &[&str]) {
    let folder = tempfile::tempdir().unwrap();
    let sick = |index: usize| folder.path().join(index.to_string());
    let mut settings = vip_settings(name);
    settings.calls.recover = true;
    settings.files = vec![
        ("extensions.conf".into(), format!("{DIALPLAN}{EXTENSIONS}")),
        ("phones.conf".into(), phones()),
    ];
    settings.sections = (0..3).map(|index| sensor(&sick(index))).collect();
    let hosts = BareHosts::start_with(settings).unwrap();
    let client = hosts.host(3);
    let mut load = WriteLoad::new(&client.path(), client.address, PBX, keys_per_second).unwrap();
    for (number, &how) in moves.iter().enumerate() {
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let pause = load.during(|| {
            match how {
                "stop" => hosts.shut_down(active)?,
                "sensor" => fs::write(sick(active), "")?,
                _ => hosts.request_switchover(active, &format!("{how} #{number}"))?,
            }
            wait_for_other(&hosts, active, WAIT_TIMEOUT).map(drop)
        });
        println!(
            "move {number}, {how}: a pause of {:?}, {} writes so far",
            pause.unwrap(),
            load.acknowledged
        );
        let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        load.verify(|command| hosts.console(successor, command))
            .unwrap();
        match how {
            "stop" => hosts.boot(active).unwrap(),
            "sensor" => fs::remove_file(sick(active)).unwrap(),
            _ => {}
        }
    }
}

mod extended {
    use pbx_tests::phone::Phone;

    use super::*;

    /// Applies an nftables rule to what the node sends.
    fn cut_streams(hosts: &BareHosts, index: usize, rule: &str) {
        let rules = format!(
            "add table inet cut; add chain inet cut out {{ type filter hook output priority 0; }}; \
             add rule inet cut out {rule}"
        );
        hosts.host(index).nft(&rules).unwrap();
    }

    /// Batched CDRs take all the time that such a move has for its sync.
    #[test]
    fn change_of_contact_that_the_stream_has_missed_follows_a_move_for_a_failed_sensor() {
        let folder = tempfile::tempdir().unwrap();
        let sick = |index: usize| folder.path().join(index.to_string());
        let mut settings = settings("missed");
        settings.clients = 2;
        settings.files = vec![
            ("phones.conf".into(), phone_section("100", "")),
            batched_cdrs(),
        ];
        settings.sections = (0..3).map(|index| sensor(&sick(index))).collect();
        let hosts = BareHosts::start_with(settings).unwrap();
        let old = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let contacts = |index| hosts.console(index, "database show registrar");
        let (leaving, other_desk) = (hosts.phone().unwrap(), hosts.host(hosts.count() + 1));
        let arriving = Phone::start(&other_desk.path(), other_desk.address, "100").unwrap();
        leaving.register(hosts.sip(old), 600).unwrap();
        let names = |index| -> Result<Vec<String>> {
            let rows = contacts(index)?;
            let names = rows
                .lines()
                .filter_map(|row| row.split_once(";@")?.1.get(..32));
            Ok(names.map(str::to_owned).collect())
        };
        let before = names(old).unwrap();
        for index in 0..hosts.count() {
            wait_until("the first contact", WAIT_TIMEOUT, || {
                Ok(names(index)? == before)
            })
            .unwrap();
        }
        cut_streams(&hosts, old, "tcp dport 6940 reject with tcp reset");
        leaving.register(hosts.sip(old), 0).unwrap();
        arriving.register(hosts.sip(old), 600).unwrap();
        let after = names(old).unwrap();
        assert!(
            after.len() == 1 && after != before,
            "{before:?}, then {after:?}"
        );
        wait_until("the commit of the contact", WAIT_TIMEOUT, || {
            Ok(String::from_utf8_lossy(&fs::read(hosts.astdb(old))?).contains(&after[0]))
        })
        .unwrap();
        fs::write(sick(old), "").unwrap();
        let new = wait_for_other(&hosts, old, WAIT_TIMEOUT).unwrap();
        hosts.host(old).nft("delete table inet cut").unwrap();
        wait_until("the second contact alone", WAIT_TIMEOUT, || {
            Ok(names(new)? == after)
        })
        .unwrap();
    }

    #[test]
    fn batched_cdr_is_written_while_a_move_waits_for_replication() {
        let mut settings = settings("waitcdr");
        settings.clients = 2;
        settings.files = vec![("extensions.conf".into(), DIALPLAN.into()), batched_cdrs()];
        let hosts = BareHosts::start_with(settings).unwrap();
        let old = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let wait_written = |count| {
            wait_until("the CDR", WAIT_TIMEOUT, || {
                Ok(records_of_100(&hosts, old) == count)
            })
        };
        hosts.dial(old, "100").unwrap();
        cut_streams(&hosts, old, "tcp dport 6940 drop");
        cut_streams(&hosts, old, "tcp sport 6940 drop");
        hosts.console(old, "database put CF 100 200").unwrap();
        hosts.request_switchover(old, "any Immediate").unwrap();
        wait_written(1).unwrap();
        hosts.dial(old, "100").unwrap();
        wait_written(2).unwrap();
        hosts.dial(old, "100").unwrap();
        wait_written(3).unwrap();
    }

    mod heavy {
        use super::*;

        fn hundred_moves(name: &str, how: &str) {
            move_under_load(name, 10, &[how; 100]);
        }

        #[test]
        fn hundred_moves_by_immediate_lose_nothing() {
            hundred_moves("keysImm", STRATEGIES[0]);
        }

        #[test]
        fn hundred_moves_by_move_lose_nothing() {
            hundred_moves("keysMove", STRATEGIES[1]);
        }

        #[test]
        fn hundred_moves_when_idle_lose_nothing() {
            hundred_moves("keysIdle", STRATEGIES[2]);
        }

        #[test]
        fn hundred_moves_by_drain_lose_nothing() {
            hundred_moves("keysDrn", STRATEGIES[3]);
        }
    }

    #[test]
    fn batched_cdr_is_written_and_a_draining_asterisk_passes_its_writes_on() {
        let mut settings = settings("lastcdr");
        settings.clients = 2;
        let saves = "exten => 600,1,Answer()\n same => n,Read(key,,1,,,60)\n same => n,Set(DB(CF/100)=drained)\n same => n,Wait(3600)\n";
        settings.files = vec![
            ("extensions.conf".into(), format!("{DIALPLAN}{saves}")),
            ("phones.conf".into(), phone_section("100", "")),
            batched_cdrs(),
        ];
        let hosts = BareHosts::start_with(settings).unwrap();
        let shows = |index, command, text| -> Result<()> {
            wait_until(text, WAIT_TIMEOUT, || {
                Ok(hosts.console(index, command)?.contains(text))
            })
        };
        let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let call = hosts.talk(first, "600").unwrap();
        hosts.request_switchover(first, "any Drain").unwrap();
        wait_state(&hosts, first, SwitchoverState::Draining).unwrap();
        let second = wait_for_other(&hosts, first, WAIT_TIMEOUT).unwrap();
        call.send_dtmf('1').unwrap();
        hosts
            .phone()
            .unwrap()
            .register(hosts.sip(first), 600)
            .unwrap();
        shows(second, "database show registrar", "sip:100@").unwrap();
        shows(second, "database show CF", "drained").unwrap();
        assert_eq!(end_calls(vec![call]), 0);

        hosts.dial(second, "100").unwrap();
        hosts.request_switchover(second, "any Immediate").unwrap();
        wait_for_other(&hosts, second, WAIT_TIMEOUT).unwrap();
        assert_eq!(records_of_100(&hosts, second), 1);
    }

    #[test]
    fn keys_deletions_and_registrations_outlive_each_kind_of_move() {
        move_under_load(
            "lastkeys",
            40,
            &[STRATEGIES[0], STRATEGIES[1], "sensor", "stop"],
        );
    }
}
