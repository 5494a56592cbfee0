//! Backups by schedule, to a real S3 server on the hosts' own switch or to a folder; and new clusters that start from one.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::SocketAddrV4;

use pbx_crds::backups::BackupsStatus;
use pbx_crds::cluster::StandbyMode;
use pbx_tests::bare_hosts::wait_for_other;
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::pbxctl;
use pbx_tests::object_store::{self, ACCESS_KEY, BUCKET, ObjectStore, SECRET_KEY};
use pbx_tests::progress::output_of;
use serde_json::json;

use super::*;

const BACKUP_TIMEOUT: Duration = Duration::from_secs(90);
const PREFIX: &str = "pbx/office";
/// So only the first backup is made.
const YEARLY: &str = "0 0 1 1 *";

/// Hosts that are off.
fn prepare(name: &str, standby: StandbyMode) -> BareHosts {
    let settings = BareSettings {
        standby,
        ..settings(name)
    };
    BareHosts::prepare_with(settings).unwrap()
}

/// The store runs on the first client.
fn start_store(hosts: &BareHosts) -> ObjectStore {
    let host = hosts.host(hosts.count());
    ObjectStore::start(&host.path(), SocketAddrV4::new(host.address, 8333)).unwrap()
}

/// `backups`, with `store` as its destination.
fn in_store(hosts: &BareHosts, store: &ObjectStore, mut backups: Value) -> Value {
    let file = hosts.folder(0).join("credentials");
    let text = format!("AWS_ACCESS_KEY_ID={ACCESS_KEY}\nAWS_SECRET_ACCESS_KEY={SECRET_KEY}\n");
    fs::write(&file, text).unwrap();
    backups["s3"] = json!({"endpoint": store.endpoint(), "bucket": BUCKET, "prefix": PREFIX, "credentialsFile": file});
    backups["unencrypted"] = backups["encryptTo"].is_null().into();
    backups
}

/// A section without a retention leaves the recordings out.
fn boot(hosts: &BareHosts, backups: &Value) {
    let mut backups = backups.clone();
    if backups["retention"].is_null() {
        backups["recordings"] = false.into();
    }
    for index in 0..hosts.count() {
        let path = hosts.folder(index).join("sidecar.yaml");
        let text = fs::read_to_string(&path).unwrap();
        fs::write(path, format!("{text}backups: {backups}\n")).unwrap();
        hosts.boot(index).unwrap();
    }
}

fn wait_status(
    hosts: &BareHosts,
    index: usize,
    what: &str,
    holds: impl Fn(&BackupsStatus) -> bool,
) -> BackupsStatus {
    let mut last = None;
    let waited = wait_until(what, BACKUP_TIMEOUT, || {
        std::thread::sleep(Duration::from_millis(100));
        last = hosts.report(index).ok().and_then(|report| report.backups);
        Ok(last.as_ref().is_some_and(&holds))
    });
    assert!(waited.is_ok(), "{waited:?}: {last:?}");
    last.unwrap()
}

fn wait_reason(hosts: &BareHosts, index: usize, reason: &str) -> String {
    let has = |status: &BackupsStatus| status.problems.iter().any(|it| it.reason == reason);
    let mut problems = wait_status(hosts, index, reason, has).problems.into_iter();
    problems.find(|it| it.reason == reason).unwrap().message
}

/// The name of a good backup other than `before`.
fn wait_backup(hosts: &BareHosts, index: usize, before: &str) -> String {
    let is_good = |status: &BackupsStatus| {
        status.problems.is_empty() && status.last_archive.as_ref().is_some_and(|it| it != before)
    };
    wait_status(hosts, index, "a backup", is_good)
        .last_archive
        .unwrap()
}

/// A folder of the spool that is not replicated, and that gzip cannot shrink. Its files are links to one.
fn fill_spool(hosts: &BareHosts, index: usize, megabytes: u64) -> PathBuf {
    let folder = hosts.voicemail(index).with_file_name("large");
    fs::create_dir_all(&folder).unwrap();
    let mut noise = File::open("/dev/urandom").unwrap().take(10 << 20);
    io::copy(&mut noise, &mut File::create(folder.join("0")).unwrap()).unwrap();
    for number in 1..megabytes / 10 {
        fs::hard_link(folder.join("0"), folder.join(number.to_string())).unwrap();
    }
    folder
}

#[test]
fn schedule_outlasts_a_store_that_is_away_and_retention_leaves_a_clones_archives() {
    let hosts = prepare("bkSched", StandbyMode::Hot);
    let mut store = start_store(&hosts);
    let foreign = [
        "notes.txt",
        "office-2020-01-01T02-00-00Z-0123456789abcdef.tar.gz",
    ];
    for name in foreign {
        store.put(&format!("{PREFIX}/{name}"), "of others").unwrap();
    }
    let backups = json!({"schedule": "*/5 * * * * *", "retention": {"count": 2}});
    boot(&hosts, &in_store(&hosts, &store, backups));
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let standby = (active + 1) % hosts.count();
    let warning = wait_reason(&hosts, active, "BackupSchedule");
    assert!(warning.contains("It comes at 20"), "{warning}");
    wait_status(&hosts, active, "a backup", |it| it.last_archive.is_some());
    let acknowledged = pbxctl(&hosts, standby, &["acknowledge", "BackupSchedule"]);
    acknowledged.unwrap().assert(0, &["is acknowledged"]);
    let first = wait_backup(&hosts, active, "");
    let mut names = Vec::new();
    wait_until("the first archive to expire", BACKUP_TIMEOUT, || {
        names = store.objects(PREFIX)?;
        Ok(!names.contains(&first) && names.len() == 4)
    })
    .unwrap();
    assert_eq!(names[..2], foreign);
    let metric = |index, name| {
        hosts
            .metric(index, &format!("pbxha_backup_{name}"))
            .unwrap()
    };
    assert!(metric(active, "last_success_timestamp_seconds") > 1e9);
    assert!(metric(standby, "last_success_timestamp_seconds") < 1.0);
    let status = || pbxctl(&hosts, standby, &["status"]).unwrap();
    status().assert(0, &["healthy", "Last backup: 20"]);
    let listed = pbxctl(&hosts, standby, &["backup", "--list"]).unwrap();
    listed.assert(0, &[foreign[1], "another", "this cluster"]);

    store.stop().unwrap();
    let message = wait_reason(&hosts, active, "BackupFailed");
    assert!(message.contains(&store.endpoint()), "{message}");
    wait_reason(&hosts, active, "BackupOverdue");
    status().assert(3, &["BackupFailed", "BackupOverdue", "does not answer"]);
    assert!(metric(active, "failed") > 0.0 && metric(active, "overdue") > 0.0);
    let last = hosts.report(active).unwrap().backups.unwrap().last_archive;

    store.start_again().unwrap();
    wait_backup(&hosts, active, &last.unwrap());
    assert!(metric(active, "failed") + metric(active, "overdue") < 1.0);
    assert_eq!(hosts.actives(), [active]);
    let log = fs::read_to_string(hosts.folder(active).join("sidecar.log")).unwrap();
    assert!(!log.contains("X-Amz") && !log.contains(SECRET_KEY));
}

/// Leaves a message and a call forward, and stores an archive. Returns its name, and the message's audio.
fn use_and_back_up(hosts: &BareHosts) -> (String, Vec<u8>) {
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    hosts.leave_message(active, "msg0000.txt").unwrap();
    hosts.dial(active, "601").unwrap();
    let made = pbxctl(hosts, 0, &["backup", "--now", "-o", "json"]).unwrap();
    made.assert(0, &[]);
    let name = made.json().unwrap()["name"].as_str().unwrap().to_owned();
    (name, voicemail_audio(hosts, active, "msg0000.wav"))
}

/// The first node that serves has the data at that moment, and the others get it. Returns that node.
fn assert_starts_with(hosts: &BareHosts, audio: &[u8]) -> usize {
    wait_until("an active", BACKUP_TIMEOUT, || {
        Ok(!hosts.actives().is_empty())
    })
    .unwrap();
    let active = hosts.actives()[0];
    assert!(audio.len() > 1000 && voicemail_audio(hosts, active, "msg0000.wav") == audio);
    assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
    hosts.dial(active, "602").expect("the call forward is back");
    assert_eq!(hosts.new_messages(active).unwrap(), "1");
    wait_until("the message on all nodes", REPLICATION_TIMEOUT, || {
        Ok((0..hosts.count()).all(|index| voicemail_audio(hosts, index, "msg0000.wav") == audio))
    })
    .unwrap();
    let warning = wait_reason(hosts, active, "StartedFromBackup");
    assert!(
        warning.contains("original cluster is stopped") && !warning.contains("Not restored"),
        "{warning}"
    );
    for index in 0..hosts.count() {
        assert_eq!(hosts.report(index).unwrap().data_problems, []);
    }
    active
}

#[test]
fn one_file_starts_empty_at_first_and_from_the_folder_later() {
    let folder = tempfile::tempdir().unwrap();
    let backups = json!({"folder": folder.path(), "startFrom": {"optional": true}});
    let hosts = prepare("bkFirst", StandbyMode::Hot);
    boot(&hosts, &backups);
    let (name, audio) = use_and_back_up(&hosts);
    assert_eq!(
        archive_entries(&folder.path().join(&name))[0],
        "manifest.json"
    );
    let mut python = Command::new("python3");
    output_of(
        python
            .args(["-m", "tarfile", "--test"])
            .arg(folder.path().join(name)),
    )
    .unwrap();
    drop(hosts);

    // No Asterisk runs yet that could take the keys.
    let hosts = prepare("bkCold", StandbyMode::Cold);
    boot(&hosts, &backups);
    assert_starts_with(&hosts, &audio);
}

mod extended {

    use super::*;

    /// The oldest first.
    fn archives_in(folder: &std::path::Path) -> Vec<String> {
        let names = fs::read_dir(folder).unwrap();
        let names = names.map(|it| it.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names
            .filter(|it| !it.starts_with('.') && !it.ends_with(".catalog-1.json"))
            .collect();
        names.sort();
        names
    }

    /// A cluster that has started from an archive makes none before the recordings are back.
    fn back_up(hosts: &BareHosts) -> String {
        let ask = || pbxctl(hosts, 0, &["backup", "--now", "-o", "json"]).unwrap();
        let mut made = ask();
        wait_until("the end of the restore", BACKUP_TIMEOUT, || {
            if made.errors.contains("RestoringRecordings") {
                made = ask();
            }
            Ok(!made.errors.contains("RestoringRecordings"))
        })
        .unwrap();
        made.assert(0, &[]);
        made.json().unwrap()["name"].as_str().unwrap().to_owned()
    }

    /// Recordings that gzip cannot shrink. Returns their folder.
    fn record(hosts: &BareHosts, index: usize, count: usize, bytes: u64) -> PathBuf {
        let folder = hosts.voicemail(index).with_file_name("monitor");
        fs::create_dir_all(&folder).unwrap();
        for number in 0..count {
            let mut noise = File::open("/dev/urandom").unwrap().take(bytes);
            let mut file = File::create(folder.join(format!("{number}.raw"))).unwrap();
            io::copy(&mut noise, &mut file).unwrap();
        }
        folder
    }

    fn recordings(hosts: &BareHosts, index: usize) -> usize {
        let files = fs::read_dir(hosts.voicemail(index).with_file_name("monitor"));
        let files = files.into_iter().flatten().flatten();
        files
            .filter(|it| it.path().extension().is_some_and(|it| it == "raw"))
            .count()
    }

    #[test]
    fn the_last_full_archive_outlasts_a_wipe_and_a_new_cluster_starts_from_it() {
        let folder = tempfile::tempdir().unwrap();
        let mut backups = json!({"folder": folder.path(), "retention": {"count": 1}});
        let hosts = prepare("bkWipe", StandbyMode::Hot);
        boot(&hosts, &backups);
        let (full, audio) = use_and_back_up(&hosts);
        let active = hosts.actives()[0];
        fs::remove_dir_all(hosts.voicemail(active).join("default")).unwrap();
        let empty = [(); 2].map(|()| back_up(&hosts));
        assert_eq!(archives_in(folder.path()), [&*full, &empty[1]]);
        assert!(wait_reason(&hosts, active, "BackupShrunk").contains(&full));
        drop(hosts);

        let hosts = prepare("bkFull", StandbyMode::Hot);
        backups["startFrom"] = json!({});
        boot(&hosts, &backups);
        let active = assert_starts_with(&hosts, &audio);
        assert!(wait_reason(&hosts, active, "StartedFromBackup").contains("the last full archive"));

        let own = back_up(&hosts);
        fs::remove_dir_all(hosts.voicemail(active).join("default")).unwrap();
        back_up(&hosts);
        assert!(archives_in(folder.path()).contains(&own));
        let acknowledged = pbxctl(&hosts, 0, &["acknowledge", "BackupShrunk"]);
        acknowledged.unwrap().assert(0, &[&own]);
        wait_until("the full archive to expire", BACKUP_TIMEOUT, || {
            Ok(!archives_in(folder.path()).contains(&own))
        })
        .unwrap();
    }

    #[test]
    fn the_first_archive_outlasts_a_wipe_without_its_catalog() {
        let folder = tempfile::tempdir().unwrap();
        let backups = json!({"folder": folder.path(), "retention": {"count": 1}});
        let hosts = prepare("bkDots", StandbyMode::Hot);
        boot(&hosts, &backups);
        let (full, _) = use_and_back_up(&hosts);
        for file in fs::read_dir(folder.path()).unwrap().map(Result::unwrap) {
            if file.file_name() != *full {
                fs::remove_file(file.path()).unwrap();
            }
        }
        let active = hosts.actives()[0];
        fs::remove_dir_all(hosts.voicemail(active).join("default")).unwrap();
        let empty = back_up(&hosts);
        assert_eq!(archives_in(folder.path()), [&*full, &empty]);
        assert!(wait_reason(&hosts, active, "BackupShrunk").contains(&full));
    }

    #[test]
    fn a_damaged_archive_is_no_backup_and_gives_what_is_still_whole() {
        let folder = tempfile::tempdir().unwrap();
        let hosts = prepare("bkCut", StandbyMode::Hot);
        boot(
            &hosts,
            &json!({"folder": folder.path(), "include": ["all"]}),
        );
        let (first, _) = use_and_back_up(&hosts);
        let active = hosts.actives()[0];
        let monitor = record(&hosts, active, 5, 400_000);
        let second = back_up(&hosts);
        let run = |words: &[&str]| pbxctl(&hosts, 0, words).unwrap();
        let check = ["restore", "--stored", &second, "--dry-run"];
        run(&check).assert(0, &["would restore", "1 voicemail message"]);

        let path = folder.path().join(&second);
        let mut bytes = fs::read(&path).unwrap();
        let at = bytes.len() - 600_000;
        bytes[at] ^= 4;
        fs::write(&path, &bytes).unwrap();
        run(&check).assert(1, &["would not restore", "--salvage"]);
        fs::remove_dir_all(hosts.voicemail(active).join("default")).unwrap();
        (0..5).for_each(|it| fs::remove_file(monitor.join(format!("{it}.raw"))).unwrap());
        run(&["restore", "--stored", &second, "--salvage"]).assert(3, &["The archive is damaged"]);
        assert_eq!(hosts.new_messages(active).unwrap(), "1");
        assert!((3..=4).contains(&recordings(&hosts, active)));

        fs::write(&path, &bytes[..at]).unwrap();
        run(&["restore", "--stored", "latest"]).assert(3, &[&first, "is damaged"]);
        hosts.crash(active).unwrap();
        let next = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        assert!(wait_reason(&hosts, next, "BackupDamaged").contains(&second));
        assert_eq!(
            hosts.report(next).unwrap().backups.unwrap().last_archive,
            Some(first)
        );
    }

    #[test]
    fn namesakes_are_reported_and_a_new_cluster_does_not_choose_between_them() {
        let folder = tempfile::tempdir().unwrap();
        let mut backups = json!({"folder": folder.path()});
        let [live, staging] = ["bkLive", "bkStage"].map(|it| prepare(it, StandbyMode::Hot));
        let names = [&live, &staging].map(|hosts| {
            boot(hosts, &backups);
            use_and_back_up(hosts).0
        });
        let latest = back_up(&live);
        wait_reason(&live, live.actives()[0], "BackupNamesake");
        drop([live, staging]);

        let hosts = prepare("bkWhich", StandbyMode::Hot);
        backups["startFrom"] = json!({"optional": true});
        boot(&hosts, &backups);
        let message = wait_reason(&hosts, 0, "AwaitingBackup");
        assert!(
            message.contains(&latest) && message.contains(&names[1]),
            "{message}"
        );
        assert_eq!(hosts.actives(), [] as [usize; 0]);
    }

    #[test]
    fn recordings_follow_a_start_across_a_failover_and_phones_are_registered() {
        let folder = tempfile::tempdir().unwrap();
        let mut backups = json!({"folder": folder.path(), "include": ["all"]});
        let hosts = prepare("bkMany", StandbyMode::Hot);
        boot(&hosts, &backups);
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        record(&hosts, active, 12, 2 << 20);
        let phone = hosts.phone().unwrap();
        phone.register(hosts.sip(active), 600).unwrap();
        use_and_back_up(&hosts);
        drop((phone, hosts));

        let hosts = prepare("bkLater", StandbyMode::Hot);
        backups["startFrom"] = json!({});
        boot(&hosts, &backups);
        let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        wait_reason(&hosts, first, "RestoringRecordings");
        assert_eq!(hosts.new_messages(first).unwrap(), "1");
        assert!(
            hosts
                .console(first, "pjsip show contacts")
                .unwrap()
                .contains("sip:100@")
        );
        assert_eq!(recordings(&hosts, first), 0);
        let made = pbxctl(&hosts, first, &["backup", "--now"]).unwrap();
        made.assert(1, &["RestoringRecordings"]);
        hosts.crash(first).unwrap();
        let second = wait_for_other(&hosts, first, WAIT_TIMEOUT).unwrap();
        wait_until("the recordings", BACKUP_TIMEOUT, || {
            Ok(recordings(&hosts, second) == 12)
        })
        .unwrap();
        wait_status(&hosts, second, "the end of the restore", |status| {
            status
                .problems
                .iter()
                .all(|it| it.reason != "RestoringRecordings")
        });
    }

    #[test]
    fn a_standby_that_cannot_write_says_so_and_recordings_that_would_take_too_long_are_left_out() {
        let (hosts, folder) = (
            prepare("bkTry", StandbyMode::Hot),
            tempfile::tempdir().unwrap(),
        );
        let share = folder.path().join("share");
        boot(
            &hosts,
            &json!({"schedule": "0 * * * *", "folder": share, "include": ["large"]}),
        );
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let standby = (active + 1) % hosts.count();
        let message = wait_reason(&hosts, standby, "BackupFailed");
        assert!(message.contains("if it became active"), "{message}");

        let large = hosts.voicemail(active).with_file_name("large");
        fs::create_dir_all(&large).unwrap();
        File::create(large.join("sparse"))
            .unwrap()
            .set_len(500 << 30)
            .unwrap();
        fs::create_dir(&share).unwrap();
        let message = wait_reason(&hosts, active, "BackupIncomplete");
        assert!(
            message.contains("large: the 536870 MB of all files"),
            "{message}"
        );
        wait_status(&hosts, standby, "no problem", |it| it.problems.is_empty());
    }

    #[test]
    fn an_archive_whose_recordings_are_deleted_while_it_is_written_displaces_no_full_one() {
        let folder = tempfile::tempdir().unwrap();
        let hosts = prepare("bkAmid", StandbyMode::Hot);
        let backups =
            json!({"folder": folder.path(), "include": ["all"], "retention": {"count": 1}});
        boot(&hosts, &backups);
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let monitor = record(&hosts, active, 100, 100_000);
        let full = back_up(&hosts);
        std::thread::scope(|scope| {
            let made = scope.spawn(|| back_up(&hosts));
            wait_until("an upload", BACKUP_TIMEOUT, || {
                let mut files = fs::read_dir(folder.path())?.flatten();
                Ok(files.any(|it| it.path().extension().is_some_and(|it| it == "part")))
            })
            .unwrap();
            (0..100).for_each(|it| fs::remove_file(monitor.join(format!("{it}.raw"))).unwrap());
            made.join().unwrap();
        });
        assert!(wait_reason(&hosts, active, "BackupShrunk").contains(&full));
        assert!(archives_in(folder.path()).contains(&full));
    }

    #[test]
    fn a_store_that_is_away_for_a_minute_aborts_no_upload_and_the_trash_is_restored_meanwhile() {
        let hosts = prepare("bkAway", StandbyMode::Hot);
        let mut store = start_store(&hosts);
        boot(
            &hosts,
            &in_store(&hosts, &store, json!({"include": ["large"]})),
        );
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        hosts.dial(active, "601").unwrap();
        fill_spool(&hosts, active, 60);
        std::thread::scope(|scope| {
            let made = scope.spawn(|| back_up(&hosts));
            wait_until("an upload", BACKUP_TIMEOUT, || {
                Ok(store.open_uploads()? == 1)
            })
            .unwrap();
            store.stop().unwrap();
            hosts.console(active, "database del CF 100").unwrap();
            std::thread::sleep(Duration::from_mins(1));
            let restored = pbxctl(&hosts, active, &["trash", "restore", "-y", "--key", "CF"]);
            restored.unwrap().assert(0, &[]);
            store.start_again().unwrap();
            let name = made.join().unwrap();
            assert_eq!(store.objects(PREFIX).unwrap(), [name]);
        });
    }

    #[test]
    fn one_servers_section_counts_on_all_once_its_owner_has_decided_what_the_archives_hold() {
        let hosts = prepare("bkHalf", StandbyMode::Hot);
        let store = start_store(&hosts);
        (0..2).for_each(|index| hosts.boot(index).unwrap());
        wait_until("an active", WAIT_TIMEOUT, || {
            Ok(!hosts.actives().is_empty())
        })
        .unwrap();
        let active = hosts.actives()[0];
        let recordings = hosts.voicemail(active).with_file_name("monitor");
        fs::create_dir_all(&recordings).unwrap();
        fs::write(recordings.join("call.wav"), "sound").unwrap();
        let path = hosts.folder(2).join("sidecar.yaml");
        let plain = fs::read_to_string(&path).unwrap();
        let mut backups = in_store(&hosts, &store, json!({"schedule": YEARLY}));
        backups["unencrypted"] = false.into();
        fs::write(&path, format!("{plain}backups: {backups}\n")).unwrap();
        hosts.boot(2).unwrap();
        let mut change = |field: &str, value: Value| {
            backups[field] = value;
            fs::write(&path, format!("{plain}backups: {backups}\n")).unwrap();
            hosts.crash(2).unwrap();
            hosts.boot(2).unwrap();
        };
        let wait_refusal = |words: &str| {
            wait_status(&hosts, active, words, |it| {
                it.problems.iter().any(|it| it.message.contains(words))
            })
        };
        wait_refusal("set encryptTo");
        change("unencrypted", true.into());
        wait_refusal("set retention");
        change("recordings", false.into());
        wait_backup(&hosts, active, "");
        let without = "/var/spool/asterisk/monitor";
        for words in [
            &["status"][..],
            &["backup", "--list"],
            &["restore", "--stored", "latest"],
        ] {
            pbxctl(&hosts, active, words).unwrap().assert(0, &[without]);
        }

        change("retention", json!({"days": 30}));
        change("recordings", Value::Null);
        wait_until("an archive with the recordings", BACKUP_TIMEOUT, || {
            let made = pbxctl(&hosts, active, &["backup", "--now"])?;
            Ok(made.code == 0 && !made.output.contains(without))
        })
        .unwrap();
        // The others have a copy of the section and its credentials.
        hosts.crash(2).unwrap();
        fs::remove_file(hosts.folder(0).join("credentials")).unwrap();
        pbxctl(&hosts, active, &["backup", "--now"])
            .unwrap()
            .assert(0, &[]);
    }

    #[test]
    fn a_folder_that_does_not_exist_is_named_and_the_rest_is_saved() {
        let (hosts, folder) = (
            prepare("bkTypo", StandbyMode::Hot),
            tempfile::tempdir().unwrap(),
        );
        let backups =
            json!({"schedule": YEARLY, "folder": folder.path(), "include": ["recordings"]});
        boot(&hosts, &backups);
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let message = wait_reason(&hosts, active, "BackupIncomplete");
        assert!(message.contains("recordings: no such folder"), "{message}");
        assert_eq!(archives_in(folder.path()).len(), 1);
        let checked = pbxctl(
            &hosts,
            active,
            &["restore", "--stored", "latest", "--dry-run"],
        );
        checked.unwrap().assert(3, &["Not in it: recordings"]);
        let restored = pbxctl(&hosts, active, &["restore", "--stored", "latest"]);
        restored.unwrap().assert(3, &["the archive lacks it"]);

        // What was set aside is no gap.
        let spool = hosts.voicemail(active).with_file_name("recordings");
        for folder in [spool, hosts.voicemail(active).join("pbx-ha-kept/2026")] {
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("a.wav"), "a call").unwrap();
        }
        let made = pbxctl(&hosts, active, &["backup", "--now"]).unwrap();
        made.assert(0, &["Stored"]);
    }

    #[test]
    fn backups_of_an_active_that_cannot_store_a_standbys_file_say_so() {
        let (hosts, folder) = (
            prepare("bkLack", StandbyMode::Hot),
            tempfile::tempdir().unwrap(),
        );
        boot(&hosts, &json!({"folder": folder.path()}));
        let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let second = (first + 1) % hosts.count();
        let monitor = |index| hosts.voicemail(index).with_file_name("monitor");
        fs::create_dir_all(monitor(first).join("2026")).unwrap();
        fs::create_dir_all(monitor(second)).unwrap();
        fs::write(
            monitor(second).join("2026"),
            "a file in the way of a folder",
        )
        .unwrap();
        fs::write(monitor(first).join("2026/a.wav"), "a call").unwrap();
        let moved = pbxctl(&hosts, first, &["switchover", &format!("pbx-{second}")]).unwrap();
        moved.assert(0, &["was not confirmed to be up to date"]);
        assert_eq!(wait_for_other(&hosts, first, WAIT_TIMEOUT).unwrap(), second);
        wait_until("DataMayBeOld", WAIT_TIMEOUT, || {
            let problems = hosts.report(second)?.data_problems;
            Ok(problems
                .iter()
                .any(|it| it.message.contains("cannot store some")))
        })
        .unwrap();
        let run = |words: &[&str]| pbxctl(&hosts, second, words).unwrap();
        run(&["backup", "a.tar.gz"]).assert(0, &["newest changes", "ask the other nodes"]);
        run(&["backup", "--now"]).assert(3, &["-incomplete", "cannot store some"]);
    }

    #[test]
    fn the_refusal_of_a_large_archive_reaches_its_sender() {
        let hosts = BareHosts::start("bkLarge", 3).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let path = hosts.folder(active).join("zeros.tar.gz");
        File::create(&path).unwrap().set_len(64 << 20).unwrap();
        let ran = pbxctl(&hosts, active, &["restore", path.to_str().unwrap()]).unwrap();
        ran.assert(1, &["nothing was restored"]);
    }

    #[test]
    fn failover_during_an_upload_gives_one_archive() {
        let hosts = prepare("bkFail", StandbyMode::Hot);
        let store = start_store(&hosts);
        for index in 0..hosts.count() {
            fill_spool(&hosts, index, 60);
        }
        let backups = json!({"schedule": YEARLY, "include": ["large"]});
        boot(&hosts, &in_store(&hosts, &store, backups));
        let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        wait_until("an upload", BACKUP_TIMEOUT, || {
            Ok(store.open_uploads()? == 1)
        })
        .unwrap();
        hosts.crash(first).unwrap();
        assert_eq!(store.objects(PREFIX).unwrap(), [""; 0]);

        let second = wait_for_other(&hosts, first, WAIT_TIMEOUT).unwrap();
        let name = wait_backup(&hosts, second, "");
        assert_eq!(store.open_uploads().unwrap(), 0, "the dead node's parts");
        let archive = hosts.folder(second).join("whole.tar.gz");
        store
            .download(&format!("{PREFIX}/{name}"), &archive)
            .unwrap();
        assert!(archive_entries(&archive).contains(&"spool/large/5".to_owned()));

        // The next active learns of it from the store.
        hosts.boot(first).unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        hosts.crash(second).unwrap();
        let third = wait_for_other(&hosts, second, WAIT_TIMEOUT).unwrap();
        assert_eq!(wait_backup(&hosts, third, ""), name);
        // It is read to its end, in several ranges; the folder is not one that a restore writes.
        let restored = pbxctl(&hosts, third, &["restore", "--stored", "latest"]).unwrap();
        restored.assert(3, &[&name, "further folders (6 files)"]);
        assert_eq!(store.objects(PREFIX).unwrap(), [name]);
        assert_eq!(store.open_uploads().unwrap(), 0);
    }

    #[test]
    fn new_cluster_waits_for_the_store_and_starts_from_an_encrypted_archive_once() {
        let folder = tempfile::tempdir().unwrap();
        let key = folder.path().join("key");
        let age = |program| Command::new(object_store::programs().unwrap().join(program));
        output_of(age("age-keygen").arg("-o").arg(&key)).unwrap();
        let recipient = output_of(age("age-keygen").arg("-y").arg(&key)).unwrap();
        let mut backups = json!({"encryptTo": [recipient.trim()], "retention": {"count": 1}});

        let hosts = prepare("bkOld", StandbyMode::Hot);
        let mut store = start_store(&hosts);
        boot(&hosts, &in_store(&hosts, &store, backups.clone()));
        let (name, audio) = use_and_back_up(&hosts);
        let [encrypted, plain] = ["a.age", "a.tar.gz"].map(|file| folder.path().join(file));
        store
            .download(&format!("{PREFIX}/{name}"), &encrypted)
            .unwrap();
        output_of(
            age("age")
                .args(["-d", "-i"])
                .arg(&key)
                .arg("-o")
                .arg(&plain)
                .arg(&encrypted),
        )
        .unwrap();
        let texts = output_of(
            Command::new("tar")
                .arg("-xOzf")
                .arg(&plain)
                .args(["manifest.json", "astdb"]),
        )
        .unwrap();
        let identity = name.split(['-', '.']).nth(6).unwrap();
        assert!(
            texts.contains(identity)
                && texts.contains("/CF/100")
                && !texts.contains("pbx-ha-cluster"),
            "{texts}"
        );
        let restore = |words: &[&str]| pbxctl(&hosts, 1, &[&["restore"], words].concat()).unwrap();
        let key_file = key.to_str().unwrap();
        restore(&["--stored", "latest"]).assert(1, &["--identity"]);
        restore(&["--stored", "none"]).assert(1, &["no archive none"]);
        restore(&["--stored", &name, "--identity", key_file]).assert(0, &["voicemail messages"]);
        restore(&[encrypted.to_str().unwrap(), "--identity", key_file]).assert(0, &[]);
        store.stop().unwrap();
        drop(hosts);

        let hosts = prepare("bkNew", StandbyMode::Hot);
        backups["startFrom"] = json!({"identityFile": key, "optional": true});
        boot(&hosts, &in_store(&hosts, &store, backups));
        wait_reason(&hosts, 0, "AwaitingBackup");
        let status = pbxctl(&hosts, 1, &["status"]).unwrap();
        assert!(
            status.output.contains("NOT SERVING") && status.output.contains("AwaitingBackup"),
            "{status:?}"
        );
        assert_eq!(hosts.actives(), [] as [usize; 0]);
        store.move_to(&hosts.host(hosts.count()).path());
        store.start_again().unwrap();
        let active = assert_starts_with(&hosts, &audio);

        // It has another identity, so its retention spares the original's archive.
        back_up(&hosts);
        pbxctl(&hosts, 0, &["backup", "--now"])
            .unwrap()
            .assert(0, &["Stored"]);
        let names = store.objects(PREFIX).unwrap();
        assert!(
            names.len() == 2 && names[0] == name && !names[1].contains(identity),
            "{names:?}"
        );

        // Servers that were all off have no history, and still restore nothing.
        hosts.console(active, "database del CF 100").unwrap();
        // Those of the family pbx-ha-cluster stay.
        hosts
            .wait_metrics(&["pbxha_astdb_keys 3"], REPLICATION_TIMEOUT)
            .unwrap();
        store.stop().unwrap();
        (0..hosts.count())
            .try_for_each(|index| hosts.crash(index))
            .unwrap();
        (0..hosts.count())
            .try_for_each(|index| hosts.boot(index))
            .unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        assert!(hosts.dial(active, "602").is_err());
    }

    /// `PBXHA_BACKUP_MEGABYTES` sets the size, which the store needs on its disk. With `PBXHA_BACKUP_ZEROS` it needs a two-hundredth of that.
    #[test]
    fn large_backup_takes_little_memory() {
        let megabytes =
            std::env::var("PBXHA_BACKUP_MEGABYTES").map_or(300, |it| it.parse().unwrap());
        let hosts = prepare("bkLarge", StandbyMode::Hot);
        let store = start_store(&hosts);
        let recipient = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";
        let backups = json!({"include": ["large"], "encryptTo": [recipient]});
        boot(&hosts, &in_store(&hosts, &store, backups));
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let folder = fill_spool(&hosts, active, megabytes);
        if std::env::var_os("PBXHA_BACKUP_ZEROS").is_some() {
            File::create(folder.join("0"))
                .unwrap()
                .set_len(10 << 20)
                .unwrap();
        }
        let sidecar = hosts.sidecar(active).unwrap();
        sidecar.reset_peak_rss().unwrap();
        let before = sidecar.memory_kib("VmRSS").unwrap();
        let made = pbxctl(&hosts, active, &["backup", "--now"]).unwrap();
        made.assert(0, &["Stored"]);
        let more = (sidecar.memory_kib("VmHWM").unwrap() - before) / 1024.0;
        println!(
            "{megabytes} MiB raise the memory by {more:.1} MiB: {}",
            made.output
        );
        assert!(more < 64.0, "{more} MiB");
        assert_eq!(hosts.actives(), [active]);
    }
}
