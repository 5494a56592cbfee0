//! A snapshot is put back while Asterisk and the sidecar run.

use std::fs;
use std::process::Command;
use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, BareSettings};
use pbx_tests::cluster::wait_until;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn snapshot_of_spool_astdb_and_index_under_the_active_is_repaired_and_reported() {
    let hosts = BareHosts::start_with(BareSettings::plain("rolled", 3)).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let recording = |index, name| hosts.voicemail(index).with_file_name("monitor").join(name);
    let save = |name| {
        fs::write(recording(active, name), name).unwrap();
        hosts
            .console(active, &format!("database put CF {name} 200"))
            .unwrap();
    };
    let wait_for_only = |wanted| {
        for index in 0..hosts.count() {
            wait_until("a node's keys and recordings", WAIT_TIMEOUT, || {
                let keys = hosts.console(index, "database show CF")?;
                Ok(["deleted", "newer"].into_iter().all(|name| {
                    [keys.contains(name), recording(index, name).exists()] == [name == wanted; 2]
                }))
            })
            .unwrap();
        }
    };
    let run = |script| {
        let mut shell = Command::new("sh");
        shell.current_dir(hosts.voicemail(active).ancestors().nth(3).unwrap());
        assert!(shell.args(["-ec", script]).status().unwrap().success());
    };
    save("deleted");
    wait_for_only("deleted");
    run(
        "mkdir old; cp -a lib/asterisk/astdb.sqlite3 lib/asterisk/pbx-ha-index spool/asterisk/monitor old",
    );
    hosts.console(active, "database del CF deleted").unwrap();
    fs::remove_file(recording(active, "deleted")).unwrap();
    save("newer");
    wait_for_only("newer");

    run(
        "cp -a old/astdb.sqlite3 old/pbx-ha-index lib/asterisk; rm spool/asterisk/monitor/newer; cp -a old/monitor spool/asterisk",
    );
    wait_until("the active to report it", WAIT_TIMEOUT, || {
        let mut problems = hosts.report(active)?.data_problems;
        problems.retain(|one| one.reason == "DataReset");
        let is_named = |name| problems.iter().any(|one| one.message.contains(name));
        Ok(["astdb.sqlite3", "monitor", "files.redb"]
            .into_iter()
            .all(is_named))
    })
    .unwrap();
    wait_for_only("newer");
    assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
}
