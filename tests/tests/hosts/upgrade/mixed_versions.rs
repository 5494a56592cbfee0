//! Release 0.6.0 and the working tree in one cluster, as during a rolling upgrade and its rollback.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use pbx_crds::Cause;
use pbx_crds::calls::CallsSpec;
use pbx_crds::cluster::StandbyMode;
use pbx_crds::copies::CopyLevel;
use pbx_crds::report::ReportedRole;
use pbx_crds::status::LinkState;
use pbx_tests::bare_hosts::{
    BareHosts, BareSettings, INBOX, MAILBOX, ONE_VOICEMAIL, PBX, Release, phone_section,
};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::pbxctl;
use pbx_tests::phone::Phone;
use pbx_tests::spool::spool;
use pbx_tests::wake_up::Sleeper;

const TIMEOUT: Duration = Duration::from_secs(40);
/// An active reports an item whose content no node has after ten seconds.
const MISSING_DELAY: Duration = Duration::from_secs(11);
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

mod extended {
    use super::*;

    mod release_0_6 {
        use super::*;

        #[test]
        fn data_and_a_call_move_from_it_and_back() {
            move_data_and_a_call("mixed6");
        }

        #[test]
        fn rolling_upgrade_rollback_and_second_upgrade_lose_nothing_and_bring_nothing_back() {
            upgrade_twice("rolling6");
        }

        #[test]
        fn cold_standbys_of_either_release_have_the_keys_when_they_are_promoted() {
            upgrade_and_roll_back("rollcol6", StandbyMode::Cold);
        }

        #[test]
        fn call_files_and_stored_backups_move_from_it_and_back() {
            move_call_files_and_backups("stored6");
        }
    }
}

fn move_data_and_a_call(name: &str) {
    let phones = phone_section("100", "") + &phone_section("101", "");
    let hosts = BareHosts::start_with(BareSettings {
        release: Release::V0_6,
        upgraded: vec![NEW],
        calls: CallsSpec {
            recover: true,
            ..CallsSpec::default()
        },
        clients: 2,
        has_vip: true,
        files: vec![
            ("extensions.conf".into(), DIALPLAN.into()),
            ("voicemail.conf".into(), MAILBOX.into()),
            ("modules.conf".into(), ONE_VOICEMAIL.into()),
            ("phones.conf".into(), phones),
        ],
        ..BareSettings::plain(name, 3)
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

/// Each active places the call that the other release has replicated, and takes that release's archive for its own cluster's.
fn move_call_files_and_backups(name: &str) {
    let store = tempfile::tempdir().unwrap();
    let hosts = BareHosts::start_with(BareSettings {
        release: Release::V0_6,
        upgraded: vec![NEW],
        calls: CallsSpec {
            recover: true,
            ..CallsSpec::default()
        },
        sections: vec![format!("backups: {{folder: {}}}", store.path().display()); 3],
        ..pbx_tests::bare_hosts::vip_settings(name)
    })
    .unwrap();
    if hosts.wait_healthy(TIMEOUT).unwrap() != OLD {
        switch_over(&hosts, OLD);
    }
    let sleeper = Sleeper::start(hosts.host(hosts.count())).unwrap();
    let backup = |index, flag| {
        let run = pbxctl(&hosts, index, &["backup", flag, "--output=json"]).unwrap();
        run.assert(0, &[]);
        run.json().unwrap()
    };
    for (room, from, to) in [("first", OLD, NEW), ("second", NEW, OLD)] {
        hosts.wait_healthy(TIMEOUT).unwrap();
        let stored = backup(from, "--now");
        let due = SystemTime::now() + Duration::from_secs(30);
        sleeper.order(&spool(&hosts, from), room, due, "").unwrap();
        wait_until("the copy of the call file", TIMEOUT, || {
            Ok(spool(&hosts, to).join("call-files").join(room).exists())
        })
        .unwrap();

        switch_over(&hosts, to);
        assert_eq!(sleeper.calls(room), 0, "the call is the successor's");
        wait_until("the call", TIMEOUT, || Ok(sleeper.calls(room) > 0)).unwrap();

        let listing = backup(to, "--list");
        let mut archives = listing["archives"].as_array().unwrap().iter();
        let listed = archives.find(|it| it["name"] == stored["name"]).unwrap();
        assert_eq!(listed["own"], true, "{listing:#}");
        let restore = ["restore", "--stored", stored["name"].as_str().unwrap()];
        pbxctl(&hosts, to, &restore).unwrap().assert(0, &[]);
    }
    hosts.wait_healthy(TIMEOUT).unwrap();
    assert_eq!(["first", "second"].map(|room| sleeper.calls(room)), [1, 1]);
    for index in 0..hosts.count() {
        assert_eq!(hosts.report(index).unwrap().data_problems, []);
    }
}

fn upgrade_twice(name: &str) {
    let (hosts, mut data, inodes) = upgrade_and_roll_back(name, StandbyMode::Hot);
    // The index of the downgraded node still has what is deleted now.
    for _ in 0..2 {
        data.change(&hosts, OLD);
        data.wait_everywhere(&hosts, "changes after the rollback");
    }

    switch_over(&hosts, NEW);
    data.wait_everywhere(&hosts, "the second move to a new active");
    hosts.upgrade(OLD).unwrap();
    data.wait_everywhere(&hosts, "the second upgrade");
    std::thread::sleep(MISSING_DELAY);
    data.wait_everywhere(&hosts, "no item of the outdated index to be missed");
    switch_over(&hosts, OLD);
    data.wait_everywhere(&hosts, "the move to the upgraded node");
    data.change(&hosts, OLD);
    data.wait_everywhere(&hosts, "changes after the second upgrade");
    assert_eq!(Data::inodes(&hosts), inodes, "a content was sent again");
}

/// Ends with the active on 0.6.0 again. Also returns [`Data::inodes`] from before the upgrade.
fn upgrade_and_roll_back(name: &str, standby: StandbyMode) -> (BareHosts, Data, Vec<(u64, i64)>) {
    let hosts = BareHosts::start_with(BareSettings {
        standby,
        release: Release::V0_6,
        upgraded: vec![2],
        calls: CallsSpec {
            recover: true,
            ..CallsSpec::default()
        },
        has_vip: true,
        files: vec![
            ("voicemail.conf".into(), MAILBOX.into()),
            ("modules.conf".into(), ONE_VOICEMAIL.into()),
        ],
        ..BareSettings::plain(name, 3)
    })
    .unwrap();
    if hosts.wait_healthy(TIMEOUT).unwrap() != OLD {
        switch_over(&hosts, OLD);
    }
    let mut data = Data::default();
    data.wait_everywhere(&hosts, "the start");
    data.change(&hosts, OLD);
    data.wait_everywhere(&hosts, "the first data");
    let inodes = Data::inodes(&hosts);

    hosts.upgrade(NEW).unwrap();
    data.change(&hosts, OLD);
    data.wait_everywhere(&hosts, "changes of an old active");
    switch_over(&hosts, NEW);
    data.wait_everywhere(&hosts, "the move to a new active");
    data.change(&hosts, NEW);
    data.wait_everywhere(&hosts, "changes of a new active");
    hosts.upgrade(OLD).unwrap();
    data.wait_everywhere(&hosts, "the completed upgrade");

    hosts.downgrade(OLD).unwrap();
    data.wait_everywhere(&hosts, "the downgrade");
    data.change(&hosts, NEW);
    move_role(&hosts, OLD);
    data.wait_everywhere(&hosts, "changes right before a move to an old node");
    (hosts, data, inodes)
}

/// What every node should have: AstDB's family `CF`, and the files of [`Self::FOLDERS`], set-aside ones included.
#[derive(Debug, Default, PartialEq)]
struct Data {
    keys: BTreeMap<String, String>,
    files: BTreeMap<PathBuf, String>,
}

impl Data {
    /// Below the spool.
    const FOLDERS: [&str; 2] = ["voicemail", "monitor"];
    const LASTING: [&str; 2] = [
        "voicemail/default/100/Old/msg0000.wav",
        "monitor/2026/lasting.wav",
    ];

    /// Adds a key, a recording and a message, overwrites one of each kind, and deletes those of two rounds ago, which renumbers a message.
    fn change(&mut self, hosts: &BareHosts, active: usize) {
        let round = self
            .keys
            .get("/CF/round")
            .map_or(0, |last| last.parse::<u32>().unwrap() + 1);
        let spool = hosts.voicemail(active).with_file_name("");
        let message = |number: u32, suffix| format!("voicemail/{INBOX}/msg000{number}.{suffix}");
        let console = |command: String| hosts.console(active, &command).unwrap();
        if let Some(old) = round.checked_sub(2) {
            console(format!("database del CF {old}"));
            self.keys.remove(&format!("/CF/{old}"));
            let recording = PathBuf::from(format!("monitor/{old}.wav"));
            fs::remove_file(spool.join(&recording)).unwrap();
            self.files.remove(&recording);
            for suffix in ["wav", "txt"] {
                let (from, to) = (message(1, suffix), message(0, suffix));
                fs::rename(spool.join(&from), spool.join(&to)).unwrap();
                let content = self.files.remove(Path::new(&from)).unwrap();
                self.files.insert(to.into(), content);
            }
        }
        let mut written = vec![
            format!("monitor/{round}.wav"),
            "monitor/overwritten.wav".into(),
            "voicemail/default/100/unavail.wav".into(),
            message(round.min(1), "wav"),
            message(round.min(1), "txt"),
        ];
        if round == 0 {
            written.extend(Self::LASTING.map(String::from));
            written.push(Self::LASTING[0].replace(".wav", ".txt"));
        }
        for name in written {
            let (path, content) = (spool.join(&name), format!("; {name} of round {round}\n"));
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, &content).unwrap();
            self.files.insert(name.into(), content);
        }
        for key in ["round".into(), round.to_string()] {
            console(format!("database put CF {key} {round}"));
            self.keys.insert(format!("/CF/{key}"), round.to_string());
        }
    }

    fn of(hosts: &BareHosts, index: usize) -> Self {
        let shown = hosts.console(index, "database show").unwrap_or_default();
        let rows = shown.lines().filter(|row| row.contains("/CF/"));
        let rows = rows.filter_map(|row| row.split_once(':'));
        let keys = rows.map(|(key, value)| (key.trim().into(), value.trim().into()));
        let (spool, mut files) = (hosts.voicemail(index).with_file_name(""), BTreeMap::new());
        let mut paths = Self::FOLDERS.map(PathBuf::from).to_vec();
        while let Some(path) = paths.pop() {
            if let Ok(content) = fs::read_to_string(spool.join(&path)) {
                files.insert(path, content);
            } else if !path.ends_with("pbx-ha-new") {
                let entries = fs::read_dir(spool.join(&path)).into_iter().flatten();
                paths.extend(entries.flatten().map(|entry| path.join(entry.file_name())));
            }
        }
        Self {
            keys: keys.collect(),
            files,
        }
    }

    /// Waits until all nodes have exactly this, and report it as current and without a problem.
    fn wait_everywhere(&self, hosts: &BareHosts, what: &str) {
        hosts.wait_healthy(TIMEOUT).unwrap();
        for index in 0..hosts.count() {
            let found = || {
                let report = hosts.report(index).unwrap();
                let mut copies = report.copies;
                copies.retain(|copy| copy.level != CopyLevel::Current);
                let mut data = Self::of(hosts, index);
                // A cold standby has no Asterisk to ask, so its keys are only counted.
                if report.role == ReportedRole::Standby && hosts.asterisk(index).is_err() {
                    let metrics = hosts.metrics(index).unwrap();
                    if metrics.contains(&format!("pbxha_astdb_keys {}\n", self.keys.len())) {
                        data.keys.clone_from(&self.keys);
                    }
                }
                (data, copies, report.data_problems)
            };
            let is_right = || {
                let (data, outdated, problems) = found();
                Ok(data == *self && outdated.is_empty() && problems.is_empty())
            };
            let waited = wait_until(what, TIMEOUT, is_right);
            assert!(
                waited.is_ok(),
                "{what}: host {index} has {:#?}, not {self:#?}",
                found()
            );
        }
    }

    /// Of the files that never change. A content that is sent again gets a new inode.
    fn inodes(hosts: &BareHosts) -> Vec<(u64, i64)> {
        let spools = (0..hosts.count()).map(|index| hosts.voicemail(index).with_file_name(""));
        let paths = spools.flat_map(|spool| Self::LASTING.map(|name| spool.join(name)));
        let found = paths.map(|path| fs::metadata(path).unwrap());
        found
            .map(|found| (found.ino(), found.mtime_nsec()))
            .collect()
    }
}

fn dial(hosts: &BareHosts, extension: &str) -> Call {
    let caller = hosts.host(hosts.count() + 1);
    Call::begin_with_audio(&caller.path(), caller.address, PBX, extension).unwrap()
}

fn switch_over(hosts: &BareHosts, to: usize) {
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    // Cold standbys are ready before the active's Asterisk has booted, and until then it refuses a switchover.
    wait_until("the active to serve", TIMEOUT, || {
        Ok(hosts.report(active)?.detail == "Serving")
    })
    .unwrap();
    move_role(hosts, to);
}

/// Asks the successor itself, which forwards the action to the active.
fn move_role(hosts: &BareHosts, to: usize) {
    let details = format!(r#"{{"to":"pbx-{to}","strategy":"Move"}}"#);
    hosts.post_action(to, "switchover", &details).unwrap();
    wait_until("the role to move", TIMEOUT, || Ok(hosts.actives() == [to])).unwrap();
    // A cold standby starts its Asterisk after the promotion.
    wait_until("the active's Asterisk", TIMEOUT, || {
        Ok(hosts.console(to, "core waitfullybooted").is_ok())
    })
    .unwrap();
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
