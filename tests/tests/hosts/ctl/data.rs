//! Backup, restore and the trash, each by one command on a server that cannot answer it itself.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use pbx_tests::bare_hosts::BareHosts;
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::pbxctl;

use crate::calls::fixture::TIMEOUT;

#[test]
fn a_deleted_key_returns_from_a_backup_and_from_the_trash() {
    let hosts = BareHosts::start("ctldata", 3).unwrap();
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    let standby = (active + 1) % 3;
    let run = |index, words: &[&str]| pbxctl(&hosts, index, words).unwrap();
    let forward = |index| hosts.console(index, "database get CF 100").unwrap();
    let change = |command, expected| {
        hosts.console(active, command).unwrap();
        wait_until(command, TIMEOUT, || {
            Ok((0..3).all(|index| forward(index).contains(expected)))
        })
        .unwrap();
    };

    // Neither a backup nor a restore is behind Asterisk's last change.
    hosts.console(active, "database put CF 100 200").unwrap();
    run(standby, &["backup", "a.tar.gz"])
        .assert(0, &[&format!("from pbx-{active}"), "1 AstDB key"]);
    let archive = hosts.folder(standby).join("a.tar.gz");
    assert_eq!(
        fs::metadata(&archive).unwrap().permissions().mode() & 0o777,
        0o600
    );
    run(standby, &["backup", "a.tar.gz"]).assert(1, &["exists"]);
    run(standby, &["backup", "b.tar.gz", "--include", "nothing"]).assert(1, &["nothing"]);
    assert!(!archive.with_file_name("b.tar.gz").exists());

    run(standby, &["backup", "-"]).assert(0, &[]);
    let unmounted = hosts.voicemail(active).join("unmounted");
    std::os::unix::fs::symlink("../disk", &unmounted).unwrap();
    run(standby, &["backup", "-"]).assert(3, &["voicemail/unmounted"]);
    fs::remove_file(unmounted).unwrap();

    // Each follows the one before at once, most of them within its second.
    let folder = tempfile::tempdir().unwrap();
    for verb in ["backup", "backup", "backup", "report"] {
        run(standby, &[verb, folder.path().to_str().unwrap()]).assert(0, &[]);
    }
    assert_eq!(fs::read_dir(&folder).unwrap().count(), 4);

    hosts.console(active, "database put CF 100 300").unwrap();
    run(standby, &["restore", "a.tar.gz"]).assert(3, &["Not restored", "--replace"]);
    run(standby, &["restore", "a.tar.gz", "--replace"]).assert(1, &["--yes"]);
    assert!(forward(active).contains("Value: 300"));
    run(standby, &["restore", "a.tar.gz", "--replace", "--yes"]).assert(0, &[]);
    assert!(forward(active).contains("Value: 200"));
    let whole = fs::read(&archive).unwrap();
    fs::write(
        archive.with_file_name("cut.tar.gz"),
        &whole[..whole.len() / 2],
    )
    .unwrap();
    run(standby, &["restore", "cut.tar.gz"]).assert(1, &["cannot restore cut.tar.gz"]);

    change("database put CF 100 400", "Value: 400");
    change("database deltree CF", "not found");
    let is_listed = || {
        Ok(run(active, &["trash", "--key", "CF"])
            .output
            .contains("\"400\""))
    };
    wait_until("the key in the trash", TIMEOUT, is_listed).unwrap();
    run(active, &["trash", "restore", "--since", "5m"]).assert(0, &[]);
    assert!(forward(active).contains("Value: 400"));
    run(active, &["trash", "empty"]).assert(1, &["for good"]);
    run(active, &["trash", "empty", "--yes"]).assert(0, &[]);
    run(active, &["trash"]).assert(0, &["Nothing"]);
}

mod extended {
    use super::*;

    #[test]
    fn a_backup_of_13000_messages_is_restored() {
        let hosts = BareHosts::start("ctlmany", 3).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let run = |words: &[&str]| pbxctl(&hosts, active, words).unwrap();
        let inbox = |mailbox| {
            hosts
                .voicemail(active)
                .join(format!("default/{mailbox}/INBOX"))
        };
        for number in 0..13_000 {
            fs::create_dir_all(inbox(number / 100)).unwrap();
            for kind in ["WAV", "gsm", "wav", "txt"] {
                let name = format!("msg{:04}.{kind}", number % 100);
                fs::write(inbox(number / 100).join(name), format!("msg_id={number}")).unwrap();
            }
        }
        run(&["backup", "a.tar.gz"]).assert(0, &[]);
        fs::remove_dir_all(inbox(129)).unwrap();
        run(&["restore", "a.tar.gz"]).assert(0, &[]);
        for mailbox in 0..130 {
            assert_eq!(fs::read_dir(inbox(mailbox)).unwrap().count(), 400);
        }
    }
}
