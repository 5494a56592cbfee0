//! Damaged or excessive data on bare hosts: the kind of data concerned is reported, the others go on, and nothing is deleted.

#![allow(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::fs::{self, File};
use std::os::unix::fs::FileExt as _;
use std::time::Duration;

use pbx_crds::copies::{CopyLevel, names_at};
use pbx_tests::bare_hosts::{BareHosts, TEN_THOUSAND_KEYS};
use pbx_tests::care::{settings, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::spool::{differing, leave_messages, record, spool};
use rustix::process::Signal;

const PATIENCE: Duration = Duration::from_mins(1);

fn keys(hosts: &BareHosts, index: usize) -> usize {
    let shown = hosts.console(index, "database show N").unwrap();
    shown.matches("/N/").count()
}

#[test]
fn a_corrupt_database_of_the_active_is_reported_and_deletes_no_key_elsewhere() {
    let mut hosts = BareHosts::start_with(settings("corrupt")).unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    let standby = usize::from(active == 0);
    hosts.console(active, TEN_THOUSAND_KEYS).unwrap();
    let copied = ["pbxha_astdb_keys 10000", "pbxha_astdb_lag_seconds 0.0"];
    hosts.wait_metrics(&copied, PATIENCE).unwrap();
    let path = hosts
        .folder(active)
        .join("root/var/lib/asterisk/astdb.sqlite3");
    wait_until("Asterisk to commit", PATIENCE, || {
        Ok(
            fs::metadata(&path)?.len() > 400_000
                && !path.with_extension("sqlite3-journal").exists(),
        )
    })
    .unwrap();
    let file = File::options().write(true).open(&path).unwrap();
    file.write_all_at(&vec![0xff; 64 << 10], 128 << 10).unwrap();
    // A new change counter makes SQLite drop its cache after the next commit.
    file.write_all_at(&[0x7f; 4], 24).unwrap();
    wait_until("Asterisk to meet the damage", PATIENCE, || {
        Ok(hosts
            .console(active, "database query \"SELECT count(value) FROM astdb\"")?
            .trim()
            .is_empty())
    })
    .unwrap();
    // A new sidecar reads all rows.
    hosts.sidecar(active).unwrap().signal(Signal::KILL).unwrap();
    let mut message = None;
    let reported = wait_until("the standby to report its copy", PATIENCE, || {
        let report = hosts.report(standby)?;
        message = report.problem.map(|problem| problem.message);
        let is_damaged = hosts.metric(standby, "pbxha_astdb_keys")? < 10_000.0;
        Ok(is_damaged || names_at(&report.copies, CopyLevel::Behind).as_deref() == Some("astdb"))
    });
    assert_eq!(keys(&hosts, standby), 10_000, "keys were deleted");
    reported.unwrap();
    let message = message.unwrap();
    assert!(message.contains("cannot read its database"), "{message}");

    // The manual's remedy.
    hosts.crash(active).unwrap();
    wait_for_other(&hosts, active, PATIENCE).unwrap();
    fs::remove_file(&path).unwrap();
    hosts.boot(active).unwrap();
    hosts.wait_whole(PATIENCE).unwrap();
    assert_eq!(keys(&hosts, active), 10_000);
}

#[test]
#[ignore = "writes a million files, which takes minutes"]
fn a_million_small_files_are_reported_cost_bounded_memory_and_hold_up_no_other_data() {
    let hosts = BareHosts::start_with(settings("million")).unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    let (source, standby) = (spool(&hosts, active), usize::from(active == 0));
    let wait_copied = |names: &[String]| {
        wait_until("the copy", PATIENCE, || {
            Ok(differing(&source, &spool(&hosts, standby), names) == 0)
        })
        .unwrap();
    };
    let early = record(&source, 0..1).unwrap();
    wait_copied(&early);
    let folder = source.join("dictate");
    for number in 0..1_000_000 {
        fs::write(folder.join(number.to_string()), "").unwrap();
    }
    wait_copied(&leave_messages(&source, 0..1).unwrap());
    wait_copied(&early);
    let log = fs::read_to_string(hosts.folder(active).join("sidecar.log")).unwrap();
    assert!(log.contains("dictate has more than 200000 files"));
    let peak = hosts.sidecar(active).unwrap().memory_kib("VmHWM").unwrap();
    println!("the active's sidecar took {peak} KiB at most");
    assert!(peak < 100_000.0);
    assert_eq!(hosts.actives(), [active]);
}
