//! Announcements and recordings in a backup, and a server that has none to give.

use std::fs;
use std::time::Duration;

use pbx_crds::names::HTTP_PORT;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, TOKEN};
use pbx_tests::cluster::wait_until;
use rustix::process::Signal;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
const VOTER: usize = 2;

/// Asks a host from that host itself; returns what curl prints.
pub(super) fn curl(hosts: &BareHosts, index: usize, path: &str, arguments: &[&str]) -> String {
    let mut curl = hosts.host(index).command("curl");
    curl.args(["-s", "-H", &format!("Authorization: Bearer {TOKEN}")]);
    curl.args(arguments)
        .arg(format!("http://127.0.0.1:{HTTP_PORT}{path}"));
    String::from_utf8_lossy(&curl.output().unwrap().stdout).into_owned()
}

#[test]
fn folders_are_restored_on_all_nodes_and_a_voter_serves_no_backup() {
    let hosts = BareHosts::start_with(BareSettings {
        // Whatever room the machine has.
        has_small_disks: true,
        ..BareSettings::plain("folders", 3)
    })
    .unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let files = |index| {
        let voicemail = hosts.voicemail(index);
        let var = voicemail.ancestors().nth(3).unwrap();
        [
            "lib/asterisk/sounds/custom/a.wav",
            "spool/asterisk/monitor/b.wav",
        ]
        .map(|file| var.join(file))
    };
    let wait_everywhere = |what, expected: Option<&str>| {
        wait_until(what, WAIT_TIMEOUT, || {
            let mut all = (0..hosts.count()).flat_map(files);
            Ok(all.all(|file| fs::read_to_string(file).ok().as_deref() == expected))
        })
        .unwrap();
    };
    for file in files(active) {
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, "sound").unwrap();
    }
    wait_everywhere("the files on all nodes", Some("sound"));
    let archive = tempfile::NamedTempFile::new().unwrap();
    let archive = archive.path().to_str().unwrap();
    curl(
        &hosts,
        (active + 1) % hosts.count(),
        "/v1/backup?include=all",
        &["-o", archive],
    );
    for file in files(active) {
        fs::remove_file(file).unwrap();
    }
    wait_everywhere("the deletions on all nodes", None);
    let report = curl(
        &hosts,
        active,
        "/v1/restore",
        &["-X", "POST", "-T", archive],
    );
    assert!(files(active).iter().all(|file| file.exists()), "{report}");
    wait_everywhere("the restored files on all nodes", Some("sound"));

    hosts.kill_guard(VOTER).unwrap();
    let file = hosts.folder(VOTER).join("sidecar.yaml");
    fs::write(
        &file,
        fs::read_to_string(&file).unwrap() + "voteOnly: true\n",
    )
    .unwrap();
    hosts.sidecar(VOTER).unwrap().signal(Signal::KILL).unwrap();
    wait_until("a voter", WAIT_TIMEOUT, || {
        Ok(hosts
            .report(VOTER)
            .is_ok_and(|voter| voter.detail == "Voter"))
    })
    .unwrap();
    for (method, path) in [
        ("GET", "/v1/backup"),
        ("POST", "/v1/restore"),
        ("GET", "/v1/trash"),
        ("POST", "/v1/trash/restore"),
    ] {
        let answer = curl(&hosts, VOTER, path, &["-X", method]);
        assert!(answer.contains("\"VoteOnly\""), "{path}: {answer}");
    }
}
