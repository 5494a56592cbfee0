//! The programs of the working tree on what release 0.2.0 wrote and printed. Formats that one crate can read alone have their samples there.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use pbx_testkit::samples::assert_serializes;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, INBOX, MAILBOX, ONE_VOICEMAIL, TOKEN};
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::pbxctl;
use pbx_tests::images::Profile;
use pbx_tests::programs;
use pbx_tests::progress::output_of;
use pbx_tests::spool::spool;
use pbx_tests::test_cluster::repository;

const TIMEOUT: Duration = Duration::from_secs(40);
/// The disk is that of a standby with this seat.
const UPGRADED: usize = 0;
/// The day of the samples. The trash and the call records expire by the dates in their folders' names.
const WRITTEN: &str = "2026-12-27";

fn sample(name: &str) -> PathBuf {
    let folder = repository().join("tests/tests/hosts/upgrade/samples/0.2.0");
    folder.join(name)
}

#[test]
fn disk_and_backup_open_whole_and_all_metrics_are_still_there() {
    let today = jiff::Timestamp::now().strftime("%F").to_string();
    let hosts = hosts_with_the_disk(&today);
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    let get = |index: usize, path: &str| {
        let mut curl = hosts.host(index).command("curl");
        curl.args(["-sS", "--oauth2-bearer", TOKEN]);
        let port = pbx_crds::names::HTTP_PORT;
        output_of(curl.arg(format!("http://127.0.0.1:{port}{path}"))).unwrap()
    };
    let message = format!("spool/asterisk/voicemail/{INBOX}/msg0000.wav");
    let files = [
        (message.as_str(), 17_964),
        ("spool/asterisk/monitor/sample.wav", 20_000),
        ("lib/asterisk/sounds/custom/welcome.wav", 8),
    ];
    let records = fs::read_to_string(sample("call-records-expected.csv")).unwrap();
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
    let trash = fs::read_to_string(sample("trash-expected.json")).unwrap();
    let listed: serde_json::Value = serde_json::from_str(&get(UPGRADED, "/v1/trash")).unwrap();
    let mut trash: serde_json::Value = serde_json::from_str(&trash).unwrap();
    // A file has the time of its renamed folder, and a key its own.
    for item in trash["items"].as_array_mut().unwrap() {
        if item["path"].is_string() {
            let time = item["deletedAt"].as_str().unwrap().replace(WRITTEN, &today);
            item["deletedAt"] = time.into();
        }
    }
    assert_serializes(&trash["items"].to_string(), &listed["items"]);

    // The backup has the same message, and one more recording.
    let backup = sample("backup.tar.gz");
    let restore = ["restore", backup.to_str().unwrap(), "--output=json"];
    let report = pbxctl(&hosts, active, &restore).unwrap().json().unwrap();
    assert_eq!(report["messages"]["present"], 1, "{report:#}");
    assert!(spool(&hosts, active).join("monitor/call.wav").exists());
    assert_eq!(hosts.new_messages(active).unwrap(), "1");

    let released = fs::read_to_string(sample("metrics-active.txt")).unwrap();
    let metrics = hosts.metrics(active).unwrap();
    let types = released.lines().filter(|line| line.starts_with("# TYPE"));
    let gone: Vec<&str> = types.filter(|line| !metrics.contains(line)).collect();
    assert!(gone.is_empty(), "{gone:?}");
}

/// One host has the sample's disk, and the others are new.
fn hosts_with_the_disk(today: &str) -> BareHosts {
    let hosts = BareHosts::prepare_with(BareSettings {
        files: vec![
            ("voicemail.conf".into(), MAILBOX.into()),
            ("modules.conf".into(), ONE_VOICEMAIL.into()),
        ],
        ..BareSettings::plain("disk02", 3)
    })
    .unwrap();
    let mut tar = Command::new("tar");
    tar.arg("-xzf").arg(sample("standby-disk.tar.gz"));
    tar.arg(r"--transform=s,^[a-z]*,var/&/asterisk,");
    tar.arg(format!("--transform=s,trash/{WRITTEN},trash/{today},"));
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
    let folder = programs::folder(Profile::Local).unwrap();
    let released = fs::read_to_string(sample("help.txt")).unwrap();
    let is_name = |word: &&str| word.starts_with('-') || word.ends_with("=]");
    let commands: Vec<&str> = released.split("\n$ ").skip(1).collect();
    assert_eq!(commands.len(), 29);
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
