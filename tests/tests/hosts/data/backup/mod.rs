//! Backs up a cluster and restores it on new hosts with empty disks, using curl and tar as an administrator would.

mod restic;
mod scheduled;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use pbx_crds::names::HTTP_PORT;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, INBOX, MAILBOX, ONE_VOICEMAIL, TOKEN};
use serde_json::Value;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// The time allowed for the active's data to replicate to every node.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(10);
/// 500 calls the phone, 601 saves a call forward, 602 answers only if that forward is set, 700 takes a message.
const DIALPLAN: &str = "\
[default]
exten => 500,1,Dial(PJSIP/100,5)
exten => 601,1,Set(DB(CF/100)= 200\\;)
 same => n,Answer()
 same => n,Wait(9)
exten => 602,1,GotoIf($[\"${DB(CF/100)}\" = \" 200\\;\"]?yes)
 same => n,Hangup(21)
 same => n(yes),Answer()
 same => n,Wait(9)
exten => 700,1,Answer()
 same => n,VoiceMail(100@default,s)
";
const PHONES: &str = "[100]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\ndirect_media=no\naors=100\n\n\
                      [100]\ntype=aor\nmax_contacts=1\nqualify_frequency=2\n";

fn settings(name: &str) -> BareSettings {
    let file = |name: &str, text: &str| (name.to_owned(), text.to_owned());
    BareSettings {
        clients: 2,
        files: vec![
            file("extensions.conf", DIALPLAN),
            file("voicemail.conf", MAILBOX),
            file("modules.conf", ONE_VOICEMAIL),
            file("phones.conf", PHONES),
        ],
        ..BareSettings::plain(name, 3)
    }
}

fn start(name: &str) -> (BareHosts, usize) {
    let hosts = BareHosts::start_with(settings(name)).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    (hosts, active)
}

/// Runs curl with the token on host `from`. Writes the body to `answer` and returns the HTTP status.
fn curl(hosts: &BareHosts, from: usize, url: &str, extra_args: &[&str], answer: &Path) -> String {
    let mut curl = hosts.host(from).command("curl");
    curl.args(["-sS", "-H", &format!("Authorization: Bearer {TOKEN}")]);
    curl.args(["-w", "%{http_code}", "-o"]).arg(answer);
    let output = curl.args(extra_args).arg(url).output().unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

fn local(path: &str) -> String {
    format!("http://127.0.0.1:{HTTP_PORT}{path}")
}

/// Sends an archive to a host, from that host itself.
fn restore(hosts: &BareHosts, index: usize, query: &str, archive: &Path) -> (String, Value) {
    let answer = archive.with_extension("answer");
    let url = local(&format!("/v1/restore{query}"));
    let file = archive.to_str().unwrap();
    let status = curl(hosts, index, &url, &["-X", "POST", "-T", file], &answer);
    let json = std::fs::read(&answer).unwrap();
    let json = serde_json::from_slice(&json).unwrap();
    println!("restore: {status} {json:#}");
    (status, json)
}

fn archive_entries(archive: &Path) -> Vec<String> {
    let list = Command::new("tar")
        .arg("-tzf")
        .arg(archive)
        .output()
        .unwrap();
    assert!(
        list.status.success(),
        "{}",
        String::from_utf8_lossy(&list.stderr)
    );
    let names = String::from_utf8(list.stdout).unwrap();
    names.lines().map(str::to_owned).collect()
}

fn voicemail_audio(hosts: &BareHosts, index: usize, name: &str) -> Vec<u8> {
    std::fs::read(hosts.voicemail(index).join(INBOX).join(name)).unwrap_or_default()
}

/// A standby makes the archive.
fn back_up(folder: &Path) -> (PathBuf, Vec<u8>) {
    let (hosts, active) = start("backup");
    hosts
        .phone()
        .unwrap()
        .register(hosts.sip(active), 600)
        .unwrap();
    hosts.leave_message(active, "msg0000.txt").unwrap();
    hosts.dial(active, "601").unwrap();
    let all = [
        "pbxha_phones 1",
        "pbxha_astdb_keys 1",
        "pbxha_voicemail_messages 1",
    ];
    hosts.wait_metrics(&all, REPLICATION_TIMEOUT).unwrap();
    let (archive, standby) = (folder.join("office.tar.gz"), (active + 1) % hosts.count());
    let address = hosts.host(standby).address;
    let remote_url = format!("http://{address}:{HTTP_PORT}/v1/backup");
    assert_eq!(curl(&hosts, active, &remote_url, &[], &archive), "403");
    let body = std::fs::read_to_string(&archive).unwrap();
    assert!(
        body.contains("NotEncrypted") && body.contains("port-forward"),
        "{body}"
    );
    assert_eq!(
        curl(&hosts, standby, &local("/v1/backup"), &[], &archive),
        "200"
    );
    let names = archive_entries(&archive);
    println!("{names:#?}");
    assert_eq!(names[0], "manifest.json");
    for name in [
        "configuration/extensions.conf",
        "astdb/0000.jsonl",
        "registrations/0000.jsonl",
        "voicemail/default/100/INBOX/msg0000.txt",
        "voicemail/default/100/INBOX/msg0000.wav",
    ] {
        assert!(names.iter().any(|found| found == name), "{name}");
    }
    (archive, voicemail_audio(&hosts, active, "msg0000.wav"))
}

#[test]
fn backup_restores_voicemail_astdb_and_registrations_on_new_hosts() {
    let folder = tempfile::tempdir().unwrap();
    let (archive, audio) = back_up(folder.path());
    assert!(audio.len() > 1000, "somebody spoke");

    let (hosts, active) = start("restore");
    let phone = hosts.phone().unwrap();
    assert!(hosts.dial(active, "602").is_err(), "nothing is there yet");
    let (status, refused) = restore(&hosts, (active + 1) % hosts.count(), "", &archive);
    assert_eq!((&*status, &refused["reason"]), ("409", &"NotActive".into()));
    assert!(
        refused["message"]
            .as_str()
            .unwrap()
            .contains(&format!("pbx-{active}"))
    );

    // A truncated archive changes nothing.
    let bytes = std::fs::read(&archive).unwrap();
    let half = folder.path().join("half.tar.gz");
    std::fs::write(&half, &bytes[..bytes.len() - 9]).unwrap();
    let (status, refused) = restore(&hosts, active, "", &half);
    assert_eq!(
        (&*status, &refused["reason"]),
        ("400", &"BadArchive".into())
    );
    assert_eq!(hosts.new_messages(active).unwrap(), "0");

    // A message left after the backup keeps its number.
    hosts.leave_message(active, "msg0000.txt").unwrap();
    let (status, report) = restore(&hosts, active, "", &archive);
    assert_eq!(status, "200");
    for kind in ["messages", "keys", "registrations"] {
        assert_eq!(report[kind]["restored"], 1, "{kind}");
        assert_eq!(report[kind]["left"], 0, "{kind}");
    }
    let all = [
        "pbxha_phones 1",
        "pbxha_astdb_keys 1",
        "pbxha_voicemail_messages 2",
    ];
    hosts.wait_metrics(&all, REPLICATION_TIMEOUT).unwrap();
    for index in 0..hosts.count() {
        assert_eq!(hosts.new_messages(index).unwrap(), "2", "host {index}");
        assert_eq!(voicemail_audio(&hosts, index, "msg0001.wav"), audio);
        hosts
            .dial_inside(index, "602")
            .expect("every node knows the call forward");
    }
    hosts
        .dial(active, "500")
        .expect("the phone is called without registering again");
    assert_eq!(phone.calls(), 1);

    let (status, report) = restore(&hosts, active, "?replace=true", &archive);
    assert_eq!(status, "200");
    assert_eq!(
        (&report["messages"]["present"], &report["keys"]["present"]),
        (&1.into(), &1.into())
    );
    assert_eq!(
        hosts.new_messages(active).unwrap(),
        "2",
        "restoring is idempotent"
    );
}
