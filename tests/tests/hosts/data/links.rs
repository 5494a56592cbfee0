//! Links in the folders that Asterisk can write lead to another disk, but never to the sidecar's secrets.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown, symlink};
use std::time::Duration;

use pbx_crds::names::HTTP_PORT;
use pbx_tests::bare_hosts::{BareHosts, TOKEN};
use pbx_tests::cluster::wait_until;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const FLIGHT: &str = "1-epoch-1-asked.pbxflight";

#[test]
fn links_lead_to_another_disk_but_not_to_the_token() {
    let hosts = BareHosts::start("symlinks", 3).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let (home, voicemail) = (hosts.folder(active), hosts.voicemail(active));
    let (token, disk) = (home.join("token"), tempfile::tempdir().unwrap());
    let owner = fs::metadata(voicemail.parent().unwrap()).unwrap().uid();
    chown(&disk, Some(owner), None).unwrap();
    fs::write(disk.path().join("greet.wav"), "from another disk").unwrap();
    for (link, target) in [
        (home.join("record/flights").join(FLIGHT), &*token),
        (home.join("root/var/log/asterisk/cdr-custom/a.csv"), &*token),
        (voicemail.join("default/666"), &*home),
        (voicemail.join("default/700"), disk.path()),
    ] {
        fs::create_dir_all(link.parent().unwrap()).unwrap();
        // Asterisk has another root folder here, so only a relative link is followed.
        let up = "../".repeat(link.components().count());
        symlink(format!("{up}{}", target.display()), link).unwrap();
    }

    let flight = hosts.http_get(active, &format!("/debug/flights/{FLIGHT}"));
    assert!(!flight.unwrap_or_default().contains(TOKEN));
    let copy = hosts.voicemail((active + 1) % hosts.count());
    wait_until("the other disk's file on a standby", WAIT_TIMEOUT, || {
        Ok(copy.join("default/700/greet.wav").exists())
    })
    .unwrap();
    let wait_problem = |reason: &str| {
        wait_until(reason, WAIT_TIMEOUT, || {
            let report = hosts.report(active)?;
            let mut of_data = report.data_problems.iter();
            Ok(of_data.any(|it| it.message.contains("666 is not followed"))
                && report.problem.is_some_and(|it| {
                    it.reason == reason && it.message.contains("is not followed")
                }))
        })
    };
    wait_problem("CallRecordsFailed").unwrap();
    assert!(!copy.join("default/666").exists());

    let save = format!(
        "curl -fsS -H 'Authorization: Bearer {TOKEN}' http://127.0.0.1:{HTTP_PORT}/v1/backup?include=all | gunzip"
    );
    let archive = hosts
        .host(active)
        .command("sh")
        .args(["-c", &save])
        .output()
        .unwrap();
    let archive = String::from_utf8_lossy(&archive.stdout);
    assert!(archive.contains("from another disk") && archive.contains("666 is not followed"));
    assert!(!archive.contains(TOKEN));

    fs::remove_file(home.join("root/var/log/asterisk/cdr-custom/a.csv")).unwrap();
    wait_problem("PathRefused").unwrap();
}
