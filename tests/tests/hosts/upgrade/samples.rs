//! The programs of the working tree on what releases 0.2.0 to 0.6.0 wrote, and 0.6.0 printed. Formats that one crate can read alone have their samples there.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use pbx_testkit::samples::{assert_has_lines, assert_serializes, metric_series};
use pbx_tests::bare_hosts::{BareHosts, BareSettings, INBOX, MAILBOX, ONE_VOICEMAIL, TOKEN};
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::pbxctl;
use pbx_tests::programs;
use pbx_tests::progress::output_of;
use pbx_tests::spool::spool;
use pbx_tests::test_cluster::repository;

const TIMEOUT: Duration = Duration::from_secs(40);
/// The disk is that of a standby with this seat.
const UPGRADED: usize = 0;

/// What one release has written.
struct Samples {
    version: &'static str,
    /// The trash and the call records expire by the dates in their folders' names.
    written: &'static str,
    message_bytes: u64,
}

const V0_2: Samples = Samples {
    version: "0.2.0",
    written: "2026-12-27",
    message_bytes: 17_964,
};
const V0_3: Samples = Samples {
    version: "0.3.0",
    written: "2026-12-29",
    message_bytes: 16_044,
};
const V0_4: Samples = Samples {
    version: "0.4.0",
    written: "2027-01-02",
    message_bytes: 17_644,
};
const V0_5: Samples = Samples {
    version: "0.5.0",
    written: "2027-01-04",
    message_bytes: 17_964,
};
const V0_6: Samples = Samples {
    version: "0.6.0",
    written: "2027-01-09",
    message_bytes: 17_964,
};

impl Samples {
    fn path(&self, name: &str) -> PathBuf {
        let folder = repository().join("tests/tests/hosts/upgrade/samples");
        folder.join(self.version).join(name)
    }
}

#[test]
fn disk_and_backup_open_whole_and_all_metrics_are_still_there() {
    open_disk_and_backup("disk02", &V0_2);
}

mod extended {
    use super::*;

    #[test]
    fn disk_and_backup_of_0_3_open_whole() {
        open_disk_and_backup("disk03", &V0_3);
    }

    #[test]
    fn disk_and_backup_of_0_4_open_whole() {
        open_disk_and_backup("disk04", &V0_4);
    }

    #[test]
    fn disk_and_backup_of_0_5_open_whole() {
        open_disk_and_backup("disk05", &V0_5);
    }

    #[test]
    fn disk_and_backup_of_0_6_open_whole_and_all_metrics_are_still_there() {
        let (hosts, active) = open_disk_and_backup("disk06", &V0_6);
        let standby = (active + 1) % hosts.count();
        assert_has_metrics(&hosts, standby, &V0_6.path("metrics-standby.txt"));
    }

    #[test]
    fn new_cluster_starts_from_an_encrypted_archive_of_0_4_and_lists_the_store() {
        start_from_the_store("start04", &V0_4);
    }

    #[test]
    fn new_cluster_starts_from_an_encrypted_archive_of_0_5_and_lists_the_store() {
        start_from_the_store("start05", &V0_5);
    }

    #[test]
    fn new_cluster_starts_from_an_encrypted_archive_of_0_6_and_lists_the_store() {
        start_from_the_store("start06", &V0_6);
    }

    fn start_from_the_store(name: &str, release: &Samples) {
        let samples = repository().join("sidecar/crates/data/backup/src/store/samples");
        let samples = samples.join(release.version);
        let folder = tempfile::tempdir().unwrap();
        let mut copy = Command::new("cp");
        copy.args(["--recursive", "--no-target-directory"]);
        output_of(copy.arg(samples).arg(folder.path())).unwrap();
        let listing = fs::read_to_string(release.path("v1-backups.json")).unwrap();
        let listing: serde_json::Value = serde_json::from_str(&listing).unwrap();
        let backups = serde_json::json!({"backups": {
            "folder": folder.path().join("stored"),
            "startFrom": {
                "archive": listing["latest"],
                "identityFile": folder.path().join("made-up-test.agekey"),
            },
        }});
        let hosts = BareHosts::start_with(BareSettings {
            files: vec![
                ("voicemail.conf".into(), MAILBOX.into()),
                ("modules.conf".into(), ONE_VOICEMAIL.into()),
            ],
            sections: vec![backups.to_string(); 3],
            ..BareSettings::plain(name, 3)
        })
        .unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let keys = hosts.console(active, "database show CF").unwrap();
        assert!(
            keys.contains("/CF/100") && keys.contains("/CF/101"),
            "{keys}"
        );
        assert_eq!(hosts.new_messages(active).unwrap(), "1");

        let backup = |flag| pbxctl(&hosts, active, &["backup", flag, "--output=json"]).unwrap();
        // The recordings are restored while the cluster serves, and no backup is made before that has ended.
        let mut made = backup("--now");
        wait_until("the end of the restore", TIMEOUT, || {
            if made.errors.contains("RestoringRecordings") {
                made = backup("--now");
            }
            Ok(!made.errors.contains("RestoringRecordings"))
        })
        .unwrap();
        made.assert(0, &[]);
        let recording = fs::metadata(spool(&hosts, active).join("monitor/sample.wav"));
        assert_eq!(recording.unwrap().len(), 20_000);
        let listed = backup("--list").json().unwrap();
        for released in listing["archives"].as_array().unwrap() {
            let mut archives = listed["archives"].as_array().unwrap().iter();
            let found = archives.find(|it| it["name"] == released["name"]).unwrap();
            // A new cluster has another identity, and the copies have other times.
            let mut expected = released.clone();
            expected["own"] = false.into();
            expected["completedAt"] = found["completedAt"].clone();
            // The sample is the answer of HTTP. pbxctl omits this list if it is empty.
            let fields = expected.as_object_mut().unwrap();
            fields.retain(|name, value| name != "leftOut" || *value != serde_json::json!([]));
            assert_serializes(&expected.to_string(), found);
        }
        // The sample's cluster also had a floating address, with metrics of its own.
        let released = fs::read_to_string(V0_6.path("metrics-with-backups.txt")).unwrap();
        let mut released = metric_series(&released);
        released.retain(|series| series.contains("pbxha_backup"));
        let series = metric_series(&hosts.metrics(active).unwrap());
        assert_has_lines(&released.join("\n"), &series);
    }
}

/// Also returns the active.
fn open_disk_and_backup(name: &str, samples: &Samples) -> (BareHosts, usize) {
    let today = jiff::Timestamp::now().strftime("%F").to_string();
    let hosts = hosts_with_the_disk(name, samples, &today);
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    let get = |index: usize, path: &str| {
        let mut curl = hosts.host(index).command("curl");
        curl.args(["-sS", "--oauth2-bearer", TOKEN]);
        let port = pbx_crds::names::HTTP_PORT;
        output_of(curl.arg(format!("http://127.0.0.1:{port}{path}"))).unwrap()
    };
    let message = format!("spool/asterisk/voicemail/{INBOX}/msg0000.wav");
    let files = [
        (message.as_str(), samples.message_bytes),
        ("spool/asterisk/monitor/sample.wav", 20_000),
        ("lib/asterisk/sounds/custom/welcome.wav", 8),
    ];
    let records = fs::read_to_string(samples.path("call-records-expected.csv")).unwrap();
    for index in 0..hosts.count() {
        let var = hosts.folder(index).join("root/var");
        let has = |(name, bytes): &(&str, u64)| {
            fs::metadata(var.join(name)).is_ok_and(|file| file.len() == *bytes)
        };
        wait_until("files, key and call records on every node", TIMEOUT, || {
            Ok(files.iter().all(has)
                && hosts.console(index, "database get CF 100")?.contains("200")
                && get(index, "/v1/call-records/cdr-csv/Master.csv") == records)
        })
        .unwrap();
    }
    assert_eq!(hosts.new_messages(active).unwrap(), "1");
    let trash = fs::read_to_string(samples.path("trash-expected.json")).unwrap();
    let listed: serde_json::Value = serde_json::from_str(&get(UPGRADED, "/v1/trash")).unwrap();
    let mut trash: serde_json::Value = serde_json::from_str(&trash).unwrap();
    // A file has the time of its renamed folder, and a key its own.
    for item in trash["items"].as_array_mut().unwrap() {
        if item["path"].is_string() {
            let time = item["deletedAt"]
                .as_str()
                .unwrap()
                .replace(samples.written, &today);
            item["deletedAt"] = time.into();
        }
    }
    assert_serializes(&trash["items"].to_string(), &listed["items"]);

    // The backup has the same message, and one more recording.
    let backup = samples.path("backup.tar.gz");
    let restore = ["restore", backup.to_str().unwrap(), "--output=json"];
    let report = pbxctl(&hosts, active, &restore).unwrap().json().unwrap();
    assert_eq!(report["messages"]["present"], 1, "{report:#}");
    assert!(spool(&hosts, active).join("monitor/call.wav").exists());
    assert_eq!(hosts.new_messages(active).unwrap(), "1");

    assert_has_metrics(&hosts, active, &V0_6.path("metrics-active.txt"));
    (hosts, active)
}

fn assert_has_metrics(hosts: &BareHosts, index: usize, sample: &Path) {
    let released = fs::read_to_string(sample).unwrap();
    let metrics = hosts.metrics(index).unwrap();
    let types = released.lines().filter(|line| line.starts_with("# TYPE"));
    let gone: Vec<&str> = types.filter(|line| !metrics.contains(line)).collect();
    assert!(gone.is_empty(), "{gone:?}");
}

/// One host has the sample's disk, and the others are new.
fn hosts_with_the_disk(name: &str, samples: &Samples, today: &str) -> BareHosts {
    let hosts = BareHosts::prepare_with(BareSettings {
        files: vec![
            // The samples' PIN. With another the active would remove secret.conf, and a standby would add that to its trash.
            ("voicemail.conf".into(), MAILBOX.replace("1234", "1111")),
            ("modules.conf".into(), ONE_VOICEMAIL.into()),
        ],
        ..BareSettings::plain(name, 3)
    })
    .unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(samples.path("standby-disk.tar.gz"));
    tar.arg(r"--transform=s,^[a-z]*,var/&/asterisk,");
    let written = samples.written;
    tar.arg(format!("--transform=s,trash/{written},trash/{today},"));
    output_of(tar.arg("-C").arg(hosts.folder(UPGRADED).join("root"))).unwrap();
    for index in 0..hosts.count() {
        let path = hosts.folder(index).join("sidecar.yaml");
        let retention = "\nasterisk:\n  callRecordRetentionDays: 36500\n";
        let file = fs::read_to_string(&path).unwrap();
        fs::write(path, file.replace("\nasterisk:\n", retention)).unwrap();
        hosts.boot(index).unwrap();
    }
    hosts
}

#[test]
fn all_commands_flags_and_variables_are_still_there() {
    let folder = programs::folder().unwrap();
    let released = fs::read_to_string(V0_6.path("help.txt")).unwrap();
    let is_name = |word: &&str| word.starts_with('-') || word.ends_with("=]");
    let commands: Vec<&str> = released.split("\n$ ").skip(1).collect();
    assert_eq!(commands.len(), 38);
    for command in commands {
        let (line, printed) = command.split_once('\n').unwrap();
        let mut words = line.split(' ');
        let mut program = Command::new(folder.join(words.next().unwrap()));
        let help = output_of(program.env_clear().args(words)).unwrap();
        for name in printed.split_whitespace().filter(is_name) {
            assert!(help.contains(name), "{line} lacks {name}");
        }
    }
}
