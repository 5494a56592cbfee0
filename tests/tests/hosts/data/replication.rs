//! Replication on real components without Kubernetes: registrations, Asterisk's database, voicemail and recordings.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use pbx_crds::cluster::StandbyMode;
use pbx_crds::status::AsteriskState;
use pbx_tests::bare_hosts::{
    BareHosts, BareSettings, INBOX, MAILBOX, ONE_VOICEMAIL, TEN_THOUSAND_KEYS, wait_for_other,
};
use pbx_tests::cluster::wait_until;
use pbx_tests::phone::Phone;

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// From the registration at the active until every peer has it, and from the death of the active until a call arrives.
const IMMEDIATE_TIMEOUT: Duration = Duration::from_secs(1);
/// Seconds between two OPTIONS to a phone.
const QUALIFY: u64 = 2;
/// Like a queue, it calls a phone only if its device state allows it.
const DIALPLAN: &str = "[default]\nexten => 500,1,GotoIf($[${DEVICE_STATE(PJSIP/100)} = NOT_INUSE]?free)\n same => n,Hangup(21)\n same => n(free),Dial(PJSIP/100,5)\n";
/// Time for a key to reach every node.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(2);
/// 601 saves a call forward, a device state and a queue member, and 602 answers if they exist; 603 removes them, and 604 answers if they are gone.
const ASTDB_DIALPLAN: &str = "\
exten => 601,1,Set(DB(CF/100)= 200\\;)
 same => n,Set(DEVICE_STATE(Custom:lamp)=INUSE)
 same => n,AddQueueMember(sales,Local/100@default,2,,Anna)
 same => n,PauseQueueMember(sales,Local/100@default,,lunch)
 same => n,Answer()
 same => n,Wait(9)
exten => 602,1,Set(found=${DB(CF/100)} ${DEVICE_STATE(Custom:lamp)} ${QUEUE_MEMBER(sales,count)} ${QUEUE_MEMBER(sales,paused,Local/100@default)})
 same => n,GotoIf($[\"${found}\" = \" 200\\; INUSE 1 1\"]?yes)
 same => n,Hangup(21)
 same => n(yes),Answer()
 same => n,Wait(9)
exten => 603,1,Set(old=${DB_DELETE(CF/100)})
 same => n,Set(DEVICE_STATE(Custom:lamp)=NOT_INUSE)
 same => n,RemoveQueueMember(sales,Local/100@default)
 same => n,Answer()
 same => n,Wait(9)
exten => 604,1,GotoIf($[\"${DB(CF/100)}${DEVICE_STATE(Custom:lamp)} ${QUEUE_MEMBER(sales,count)}\" = \"NOT_INUSE 0\"]?yes)
 same => n,Hangup(21)
 same => n(yes),Answer()
 same => n,Wait(9)
";
const QUEUES: &str = "[general]\npersistentmembers=yes\n[sales]\nstrategy=ringall\n";
/// 611 saves three hundred keys in three seconds.
const BULK_ASTDB_DIALPLAN: &str = "\
exten => 611,1,Set(number=0)
 same => n(next),Set(DB(M/${INC(number)})=${number})
 same => n,Wait(0.01)
 same => n,GotoIf($[${number} < 300]?next)
 same => n,Answer()
 same => n,Wait(9)
";

/// Three hosts, plus clients for a caller and a phone.
fn settings(name: &str) -> BareSettings {
    let phone = format!(
        "[100]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\ndirect_media=no\naors=100\n\n\
         [100]\ntype=aor\nmax_contacts=1\nqualify_frequency={QUALIFY}\n"
    );
    BareSettings {
        clients: 2,
        files: vec![
            ("extensions.conf".into(), DIALPLAN.into()),
            ("phones.conf".into(), phone),
        ],
        ..BareSettings::plain(name, 3)
    }
}

/// Waits until every host knows `count` registrations and has applied them.
fn wait_registrations(hosts: &BareHosts, count: u32, limit: Duration) {
    let known = format!("pbxha_phones {count}");
    let lines = [&*known, "pbxha_phones_lag_seconds 0.0"];
    hosts.wait_metrics(&lines, limit).unwrap();
}

/// Kills the active's Asterisk; returns the successor, once a call through it has arrived.
fn fail_over(hosts: &BareHosts, active: usize, phone: &Phone) -> usize {
    let before = phone.calls();
    let killed_at = Instant::now();
    hosts.kill_asterisk(active).unwrap();
    let successor = wait_for_other(hosts, active, IMMEDIATE_TIMEOUT).unwrap();
    hosts.dial(successor, "500").unwrap();
    let took = killed_at.elapsed();
    println!("killed → the phone has taken a call through another node: {took:?}");
    assert_eq!(phone.calls(), before + 1, "the first call arrives");
    assert!(took < IMMEDIATE_TIMEOUT, "took {took:?}");
    successor
}

fn resident_kib(pid: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let number = line.unwrap().trim().trim_end_matches(" kB");
    number.parse().unwrap()
}

#[test]
fn registration_survives_failover_to_a_cold_standby() {
    let hosts = BareHosts::start_with(BareSettings {
        standby: StandbyMode::Cold,
        ..settings("coldregs")
    })
    .unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let phone = hosts.phone().unwrap();
    wait_until("the active to take the phone", WAIT_TIMEOUT, || {
        Ok(phone.register(hosts.sip(active), 600).is_ok())
    })
    .unwrap();
    wait_registrations(&hosts, 1, SHORT_TIMEOUT);
    hosts.kill_asterisk(active).unwrap();
    let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
    wait_until("a call to arrive", SHORT_TIMEOUT, || {
        // A call that is begun during the boot may be answered just after its caller has given up, and then keeps the phone in use.
        let report = hosts.report(successor);
        let is_booted = report.is_ok_and(|it| it.asterisk.state == AsteriskState::Running);
        Ok(is_booted && hosts.dial(successor, "500").is_ok())
    })
    .unwrap();
    assert_eq!(phone.calls(), 1);
}

/// Three hosts with a queue, and extensions that save something.
fn astdb_settings(name: &str) -> BareSettings {
    BareSettings {
        clients: 2,
        files: vec![
            (
                "extensions.conf".into(),
                format!("[default]\n{ASTDB_DIALPLAN}{BULK_ASTDB_DIALPLAN}"),
            ),
            ("queues.conf".into(), QUEUES.into()),
        ],
        ..BareSettings::plain(name, 3)
    }
}

/// Waits until every host knows `count` keys and has written them to its Asterisk.
fn wait_astdb_keys(hosts: &BareHosts, count: u32, limit: Duration) {
    let known = format!("pbxha_astdb_keys {count}");
    let lines = [&*known, "pbxha_astdb_lag_seconds 0.0"];
    let began = Instant::now();
    hosts.wait_metrics(&lines, limit).unwrap();
    println!("saved → {count} keys on every host: {:?}", began.elapsed());
}

/// Saves a call forward, a device state and a queue member.
fn save_keys(hosts: &BareHosts, active: usize) {
    assert!(hosts.dial(active, "602").is_err(), "nothing is saved yet");
    hosts.dial(active, "601").unwrap();
    wait_astdb_keys(hosts, 3, SHORT_TIMEOUT);
}

/// The successor has what [`save_keys`] saved, and undoes it while the old active is away.
fn undo_keys(hosts: &BareHosts, successor: usize) {
    hosts
        .dial(successor, "602")
        .expect("the successor has all of it");
    let queue = hosts.console(successor, "queue show sales").unwrap();
    assert!(queue.contains("paused:lunch"), "{queue}");
    hosts.dial(successor, "603").unwrap();
}

fn assert_keys_are_gone(hosts: &BareHosts) {
    wait_astdb_keys(hosts, 1, SHORT_TIMEOUT);
    for index in 0..hosts.count() {
        hosts
            .dial_inside(index, "604")
            .expect("every node knows that they are gone");
    }
}

const VOICEMAIL_DIALPLAN: &str = "exten => 700,1,Answer()\n same => n,VoiceMail(100@default,s)\n";

/// Three hosts with a mailbox, and a phone with MWI.
pub(super) fn voicemail_settings(name: &str) -> BareSettings {
    let phone = "[100]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\naors=100\nmailboxes=100@default\n\n\
                 [100]\ntype=aor\nmax_contacts=1\n";
    BareSettings {
        clients: 2,
        files: vec![
            (
                "extensions.conf".into(),
                format!("[default]\n{VOICEMAIL_DIALPLAN}"),
            ),
            ("voicemail.conf".into(), MAILBOX.into()),
            ("modules.conf".into(), ONE_VOICEMAIL.into()),
            ("phones.conf".into(), phone.into()),
        ],
        ..BareSettings::plain(name, 3)
    }
}

/// Each message's text, if its audio file exists too.
fn messages(folder: &Path) -> Vec<String> {
    let files = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let paths = files.map(|file| file.path());
    let texts = paths.filter(|path| path.extension().is_some_and(|kind| kind == "txt"));
    let complete = texts.filter(|path| path.with_extension("wav").exists());
    let mut messages: Vec<_> = complete
        .map(|path| std::fs::read_to_string(path).unwrap())
        .collect();
    messages.sort();
    messages
}

/// Waits until every host has the active's messages.
pub(super) fn wait_voicemail_replicated(
    hosts: &BareHosts,
    active: usize,
    count: usize,
    limit: Duration,
) {
    let began = Instant::now();
    let at = |index: usize| messages(&hosts.voicemail(index).join(INBOX));
    wait_until("every host to have the messages", limit, || {
        let wanted = at(active);
        let metric = format!("\npbxha_voicemail_messages {count}\n");
        Ok(wanted.len() == count
            && (0..hosts.count()).all(|index| {
                at(index) == wanted && hosts.metrics(index).is_ok_and(|all| all.contains(&metric))
            }))
    })
    .unwrap_or_else(|error| {
        let counts: Vec<_> = (0..hosts.count()).map(|index| at(index).len()).collect();
        panic!("{error:#}: they have {counts:?} of {count}, and host {active} is active");
    });
    println!(
        "left or deleted → {count} messages on every host: {:?}",
        began.elapsed()
    );
}

fn leave_two_messages_and_delete_one(hosts: &BareHosts, active: usize) {
    hosts.leave_message(active, "msg0000.txt").unwrap();
    hosts.leave_message(active, "msg0001.txt").unwrap();
    wait_voicemail_replicated(hosts, active, 2, SHORT_TIMEOUT);
    let inbox = hosts.voicemail(active).join(INBOX);
    let first = std::fs::read_to_string(inbox.join("msg0000.txt")).unwrap();
    let id = first
        .lines()
        .find_map(|line| line.strip_prefix("msg_id="))
        .unwrap();
    hosts
        .console(active, &format!("voicemail remove 100 default INBOX {id}"))
        .unwrap();
    wait_voicemail_replicated(hosts, active, 1, SHORT_TIMEOUT);
}

fn assert_one_message_is_waiting(hosts: &BareHosts, successor: usize, phone: &Phone) {
    assert_eq!(hosts.new_messages(successor).unwrap(), "1");
    phone.register(hosts.sip(successor), 600).unwrap();
    let address = IpAddr::V4(hosts.host(successor).address);
    wait_until("the phone's MWI", SHORT_TIMEOUT, || {
        Ok(phone.last_notify_from_contains(address, "Messages-Waiting: yes"))
    })
    .unwrap();
}

#[test]
fn crashed_nodes_last_message_and_key_are_merged_when_it_returns() {
    let hosts = BareHosts::start_with(voicemail_settings("vmmerge")).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    hosts.leave_message(active, "msg0000.txt").unwrap();
    wait_voicemail_replicated(&hosts, active, 1, SHORT_TIMEOUT);
    hosts.crash(active).unwrap();
    // What its Asterisk saved in its last moment, which the sidecar never saw.
    let inbox = hosts.voicemail(active).join(INBOX);
    let first = std::fs::read_to_string(inbox.join("msg0000.txt")).unwrap();
    let last = first.replace("msg_id=", "msg_id=9");
    std::fs::copy(inbox.join("msg0000.wav"), inbox.join("msg0001.wav")).unwrap();
    std::fs::write(inbox.join("msg0001.txt"), &last).unwrap();
    let keys = "REPLACE INTO astdb VALUES('/CF/100','200'),('/CF/101','old active')";
    let database = rusqlite::Connection::open(hosts.astdb(active)).unwrap();
    database.execute_batch(keys).unwrap();
    drop(database);
    let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
    assert_eq!(hosts.new_messages(successor).unwrap(), "1");
    hosts.leave_message(successor, "msg0001.txt").unwrap();
    hosts
        .console(successor, "database put CF 101 successor")
        .unwrap();
    wait_until("the successor to see its key", SHORT_TIMEOUT, || {
        Ok(hosts.metric(successor, "pbxha_astdb_keys")? > 0.0)
    })
    .unwrap();

    hosts.boot(active).unwrap();
    hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    wait_voicemail_replicated(&hosts, successor, 3, WAIT_TIMEOUT);
    assert_eq!(hosts.new_messages(successor).unwrap(), "3");
    let appended = hosts.voicemail(successor).join(INBOX).join("msg0002.txt");
    assert_eq!(std::fs::read_to_string(appended).unwrap(), last);
    assert!(!hosts.voicemail(active).join("pbx-ha-kept").exists());
    wait_astdb_keys(&hosts, 2, SHORT_TIMEOUT);
    let value = |index, key| {
        hosts
            .console(index, &format!("database get {key}"))
            .unwrap()
    };
    for index in 0..hosts.count() {
        assert!(value(index, "CF 100").contains("Value: 200"));
        assert!(value(index, "CF 101").contains("Value: successor"));
    }
    assert!(value(active, "pbx-ha-kept CF/101").contains("Value: old active"));
    let problem = hosts.report(active).unwrap().problem.unwrap();
    assert!(
        problem.message.contains("/pbx-ha-kept/CF/101"),
        "{problem:?}"
    );
}

/// 8… records the call, 9… a greeting, as Debian's sounds have it: `recordings` is a link to /var/lib/asterisk/sounds/custom.
const RECORDING_DIALPLAN: &str = "\
exten => _8XX,1,Answer()
 same => n,MixMonitor(2026/${EXTEN}.wav)
 same => n,Wait(60)
exten => _9XX,1,Answer()
 same => n,Record(recordings/${EXTEN}.wav,0,0,k)
";
const MONITOR_DIR: &str = "spool/asterisk/monitor";
const GREETINGS_DIR: &str = "lib/asterisk/sounds/custom";

fn recording_settings(name: &str) -> BareSettings {
    BareSettings {
        clients: 2,
        files: vec![(
            "extensions.conf".into(),
            format!("[default]\n{RECORDING_DIALPLAN}"),
        )],
        ..BareSettings::plain(name, 3)
    }
}

/// All files below a folder of a host's /var, except the sidecar's own.
fn files(hosts: &BareHosts, index: usize, folder: &str) -> Vec<(String, Vec<u8>)> {
    let var = hosts.voicemail(index);
    let root = var.ancestors().nth(3).unwrap().join(folder);
    let (mut files, mut folders) = (Vec::new(), vec![root.clone()]);
    while let Some(folder) = folders.pop() {
        for entry in std::fs::read_dir(folder).into_iter().flatten() {
            let path = entry.unwrap().path();
            let name = path.strip_prefix(&root).unwrap().display().to_string();
            if path.is_dir() {
                folders.push(path);
            } else if !name.starts_with("pbx-ha-new") {
                files.push((name, std::fs::read(path).unwrap_or_default()));
            }
        }
    }
    files.sort();
    files
}

/// Waits until every host has exactly the given host's files, byte for byte.
fn wait_same_files(
    hosts: &BareHosts,
    of: usize,
    (calls, greetings): (&[&str], &[&str]),
    limit: Duration,
) {
    let began = Instant::now();
    let is_same = |index: usize, folder: &str, names: &[&str]| {
        let (own, wanted) = (files(hosts, index, folder), files(hosts, of, folder));
        let own = own
            .iter()
            .filter(|(name, _)| !name.starts_with("pbx-ha-kept"));
        let named = wanted
            .iter()
            .filter(|(name, _)| !name.starts_with("pbx-ha-kept"));
        named.clone().map(|(name, _)| name).eq(names)
            && named.clone().all(|(_, sound)| sound.len() > 1000)
            && own.eq(named)
    };
    wait_until("every host to have the recordings", limit, || {
        Ok((0..hosts.count()).all(|index| {
            is_same(index, MONITOR_DIR, calls) && is_same(index, GREETINGS_DIR, greetings)
        }))
    })
    .unwrap();
    println!("recorded or deleted → on every host: {:?}", began.elapsed());
}

fn record_two_calls_and_delete_one(hosts: &BareHosts, active: usize) {
    for extension in ["801", "802", "901"] {
        hosts.talk(active, extension).unwrap().hang_up().unwrap();
    }
    let recorded = (&["2026/801.wav", "2026/802.wav"][..], &["901.wav"][..]);
    wait_same_files(hosts, active, recorded, SHORT_TIMEOUT);
    let calls = hosts.voicemail(active).with_file_name("monitor");
    std::fs::remove_file(calls.join("2026/801.wav")).unwrap();
    let left = (&["2026/802.wav"][..], &["901.wav"][..]);
    wait_same_files(hosts, active, left, SHORT_TIMEOUT);
}

#[test]
fn keys_voicemail_and_recordings_survive_failover_and_deleted_ones_stay_deleted() {
    let mut settings = voicemail_settings("saved");
    let dialplan = format!("[default]\n{ASTDB_DIALPLAN}{VOICEMAIL_DIALPLAN}{RECORDING_DIALPLAN}");
    settings.files.retain(|(name, _)| name != "extensions.conf");
    settings.files.extend([
        ("extensions.conf".into(), dialplan),
        ("queues.conf".into(), QUEUES.into()),
    ]);
    let hosts = BareHosts::start_with(settings).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let phone = hosts.phone().unwrap();
    save_keys(&hosts, active);
    leave_two_messages_and_delete_one(&hosts, active);
    record_two_calls_and_delete_one(&hosts, active);
    let _cut_off = hosts.talk(active, "803").unwrap();
    wait_for_audio(
        &hosts
            .voicemail(active)
            .with_file_name("monitor/2026/803.wav"),
    );
    // A stale lock, as left by an Asterisk that died while writing.
    let lock = hosts.voicemail(active).join(INBOX).join(".lock");
    std::fs::write(&lock, "").unwrap();
    hosts.kill_asterisk(active).unwrap();

    let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
    undo_keys(&hosts, successor);
    assert_one_message_is_waiting(&hosts, successor, &phone);
    hosts.talk(successor, "804").unwrap().hang_up().unwrap();

    hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    assert_keys_are_gone(&hosts);
    assert!(!lock.exists(), "the mailbox is free");
    hosts.leave_message(successor, "msg0001.txt").unwrap();
    wait_voicemail_replicated(&hosts, successor, 2, SHORT_TIMEOUT);
    let all = ["2026/802.wav", "2026/803.wav", "2026/804.wav"];
    wait_same_files(&hosts, successor, (&all, &["901.wav"]), SHORT_TIMEOUT);
    assert_playable(&files(&hosts, active, MONITOR_DIR), all.len());
}

/// Asterisk writes a recording in blocks.
fn wait_for_audio(path: &Path) {
    let has_audio = || Ok(std::fs::metadata(path).is_ok_and(|file| file.len() > 1000));
    wait_until("audio in the recording", SHORT_TIMEOUT, has_audio).unwrap();
}

/// There are `count` files, and the header of each names all its audio.
fn assert_playable(recordings: &[(String, Vec<u8>)], count: usize) {
    assert_eq!(recordings.len(), count);
    for (name, bytes) in recordings {
        let audio = u32::from_le_bytes(bytes[40..44].try_into().unwrap());
        assert_eq!(audio as usize, bytes.len() - 44, "{name}");
    }
}

mod extended {
    use super::*;

    mod timing {
        use super::*;

        #[test]
        fn thousand_registrations_replicate_within_a_second_and_to_a_rejoining_node() {
            let mut settings = settings("manyregs");
            let (_, phones) = settings.files.last_mut().unwrap();
            phones.push_str("\n[line](!)\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n[place](!)\ntype=aor\nmax_contacts=1\nqualify_frequency=60\n");
            let names: Vec<String> = (1000..2000).map(|number| number.to_string()).collect();
            for name in &names {
                writeln!(phones, "[{name}](line)\naors={name}\n[{name}](place)").unwrap();
            }
            let hosts = BareHosts::start_with(settings).unwrap();
            let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let memory = || -> Vec<u64> {
                let sidecars = (0..hosts.count()).map(|index| hosts.sidecar(index).unwrap().pid);
                sidecars.map(resident_kib).collect()
            };
            let before = memory();
            let phone = hosts.phone().unwrap();
            for name in &names {
                phone.register_as(name, hosts.sip(active), 600).unwrap();
            }
            wait_registrations(&hosts, 1000, IMMEDIATE_TIMEOUT);
            println!(
                "KiB of the sidecars, active is {active}: {before:?} → {:?}",
                memory()
            );
            phone.register(hosts.sip(active), 600).unwrap();
            wait_registrations(&hosts, 1001, IMMEDIATE_TIMEOUT);

            let standby = usize::from(active == 0);
            hosts.crash(standby).unwrap();
            std::fs::remove_file(hosts.astdb(standby)).unwrap();
            hosts.boot(standby).unwrap();
            wait_until("the standby to be ready", WAIT_TIMEOUT, || {
                Ok(hosts.report(standby).is_ok_and(|report| report.ready))
            })
            .unwrap();
            let shown = hosts.console(standby, "database show registrar").unwrap();
            assert_eq!(shown.matches("/registrar/contact/").count(), 1001);
            hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            fail_over(&hosts, active, &phone);
        }

        #[test]
        fn ten_thousand_astdb_keys_replicate_and_new_ones_within_two_seconds() {
            let hosts = BareHosts::start_with(astdb_settings("manykeys")).unwrap();
            let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let memory = || -> Vec<u64> {
                let sidecars = (0..hosts.count()).map(|index| hosts.sidecar(index).unwrap().pid);
                sidecars.map(resident_kib).collect()
            };
            let before = memory();
            hosts.console(active, TEN_THOUSAND_KEYS).unwrap();
            wait_astdb_keys(&hosts, 10_000, 5 * REPLICATION_TIMEOUT);
            println!(
                "KiB of the sidecars, active is {active}: {before:?} → {:?}",
                memory()
            );
            hosts.dial(active, "611").unwrap();
            wait_astdb_keys(&hosts, 10_300, REPLICATION_TIMEOUT);
        }

        #[test]
        fn registered_phone_is_reachable_within_a_second_of_each_failover() {
            let hosts = BareHosts::start_with(settings("regs")).unwrap();
            let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let phone = hosts.phone().unwrap();
            phone.register(hosts.sip(active), 600).unwrap();
            wait_registrations(&hosts, 1, IMMEDIATE_TIMEOUT);
            let successor = fail_over(&hosts, active, &phone);

            // It does not register again, and the old active comes back as a standby.
            hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            wait_registrations(&hosts, 1, WAIT_TIMEOUT);
            let is_qualified = || {
                Ok(phone
                    .take_options_senders()
                    .contains(&IpAddr::V4(hosts.host(successor).address)))
            };
            wait_until(
                "the new active to qualify the phone",
                WAIT_TIMEOUT,
                is_qualified,
            )
            .unwrap();
            phone.take_options_senders();
            std::thread::sleep(Duration::from_secs(2 * QUALIFY + 1));
            let active: IpAddr = hosts.host(successor).address.into();
            assert_eq!(
                phone.take_options_senders(),
                [active].into(),
                "no standby sends OPTIONS"
            );
            fail_over(&hosts, successor, &phone);
        }
    }

    #[test]
    fn keys_removed_on_a_standby_or_with_a_database_come_back() {
        let hosts = BareHosts::start_with(astdb_settings("repair")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        hosts.dial(active, "601").unwrap();
        wait_astdb_keys(&hosts, 3, SHORT_TIMEOUT);
        for index in (0..hosts.count()).filter(|index| *index != active) {
            hosts.console(index, "database deltree CF").unwrap();
        }
        hosts.crash(active).unwrap();
        std::fs::remove_file(hosts.astdb(active)).unwrap();
        wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        hosts.boot(active).unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        for index in 0..hosts.count() {
            let has_all = || Ok(hosts.dial_inside(index, "602").is_ok());
            wait_until("a node to have all again", WAIT_TIMEOUT, has_all).unwrap();
        }
        let problem = hosts.report(active).unwrap().problem.unwrap();
        assert!(
            problem.message.contains("astdb.sqlite3 was deleted"),
            "{problem:?}"
        );
    }

    #[test]
    fn unregistered_phone_is_not_called_after_failover() {
        let hosts = BareHosts::start_with(settings("unregs")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let phone = hosts.phone().unwrap();
        phone.register(hosts.sip(active), 600).unwrap();
        wait_registrations(&hosts, 1, SHORT_TIMEOUT);
        phone.register(hosts.sip(active), 0).unwrap();
        wait_registrations(&hosts, 0, SHORT_TIMEOUT);
        hosts.kill_asterisk(active).unwrap();
        let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
        assert!(hosts.dial(successor, "500").is_err());
        assert_eq!(phone.calls(), 0);
    }

    #[test]
    fn recording_cut_off_by_a_power_failure_is_repaired_and_copied() {
        let hosts = BareHosts::start_with(recording_settings("reckept")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let call = hosts.talk(active, "802").unwrap();
        wait_for_audio(
            &hosts
                .voicemail(active)
                .with_file_name("monitor/2026/802.wav"),
        );
        hosts.crash(active).unwrap();
        drop(call);
        let cut_off = files(&hosts, active, MONITOR_DIR).pop().unwrap().1;
        assert_eq!(cut_off[40..44], [0; 4]);
        let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        hosts.boot(active).unwrap();
        wait_same_files(&hosts, successor, (&["2026/802.wav"], &[]), WAIT_TIMEOUT);
        let copied = files(&hosts, successor, MONITOR_DIR);
        assert_playable(&copied, 1);
        assert_eq!(copied[0].1[44..], cut_off[44..]);
    }
}
