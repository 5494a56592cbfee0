//! Damaged or excessive data on bare hosts: the affected kind of data is reported, the others keep replicating, and nothing is deleted.

use std::fs::{self, File};
use std::io::ErrorKind;
use std::os::unix::fs::FileExt as _;
use std::time::{Duration, UNIX_EPOCH};

use pbx_crds::copies::{CopyLevel, names_at};
use pbx_tests::bare_hosts::{
    BareHosts, BareSettings, MAILBOX, ONE_VOICEMAIL, TEN_THOUSAND_KEYS, phone_section, settings,
    wait_for_other,
};
use pbx_tests::cluster::wait_until;
use pbx_tests::spool::{differing, leave_messages, record, spool};
use rustix::process::Signal;

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

fn keys(hosts: &BareHosts, index: usize) -> usize {
    let output = hosts.console(index, "database show N").unwrap();
    output.matches("/N/").count()
}

fn write_ten_thousand_keys(hosts: &BareHosts, active: usize) {
    hosts.console(active, TEN_THOUSAND_KEYS).unwrap();
    let copied = ["pbxha_astdb_keys 10000", "pbxha_astdb_lag_seconds 0.0"];
    hosts.wait_metrics(&copied, WAIT_TIMEOUT).unwrap();
}

/// Overwrites pages in the middle of a database with ten thousand keys.
fn corrupt_database(hosts: &BareHosts, index: usize) {
    let path = hosts.astdb(index);
    wait_until("Asterisk to commit", WAIT_TIMEOUT, || {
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
    wait_until("Asterisk to meet the damage", WAIT_TIMEOUT, || {
        Ok(hosts
            .console(index, "database query \"SELECT count(value) FROM astdb\"")?
            .trim()
            .is_empty())
    })
    .unwrap();
}

/// Waits until exactly these kinds of a standby's replicated data are `Behind`.
fn wait_behind(hosts: &BareHosts, standby: usize, names: &str) {
    let mut copies = Vec::new();
    let waited = wait_until("the standby's report", WAIT_TIMEOUT, || {
        copies = hosts.report(standby)?.copies;
        Ok(names_at(&copies, CopyLevel::Behind).as_deref() == Some(names))
    });
    assert!(waited.is_ok(), "{copies:?}");
}

mod extended {
    use super::*;

    #[test]
    fn data_survives_switchovers_with_an_hour_of_clock_skew() {
        const HOUR: i32 = 3600;
        const EXPIRY: u32 = 600;
        let clocks_ahead = vec![0, HOUR, -HOUR];
        let dialplan = "[default]\nexten => 500,1,Dial(PJSIP/100,5)\n\
                        exten => 700,1,Answer()\n same => n,VoiceMail(100@default,s)\n";
        let hosts = BareHosts::start_with(BareSettings {
            clients: 2,
            clocks_ahead: clocks_ahead.clone(),
            files: vec![
                ("extensions.conf".into(), dialplan.into()),
                ("voicemail.conf".into(), MAILBOX.into()),
                ("modules.conf".into(), ONE_VOICEMAIL.into()),
                ("phones.conf".into(), phone_section("100", "")),
            ],
            ..BareSettings::plain("clocks", 3)
        })
        .unwrap();
        let mut active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (phone, mut files) = (hosts.phone().unwrap(), Vec::new());
        for round in 0..3 {
            phone.register(hosts.sip(active), EXPIRY).unwrap();
            let ends_at = UNIX_EPOCH.elapsed().unwrap().as_secs() + u64::from(EXPIRY);
            hosts
                .console(active, &format!("database put N {round} x"))
                .unwrap();
            hosts
                .leave_message(active, &format!("msg000{round}.txt"))
                .unwrap();
            files.extend(record(&spool(&hosts, active), round..round + 1).unwrap());
            let successor = (active + 1) % 3;
            wait_until("the copies", SHORT_TIMEOUT, || {
                let missing = differing(&spool(&hosts, active), &spool(&hosts, successor), &files);
                let messages = hosts.new_messages(successor)?.parse()?;
                Ok((missing, keys(&hosts, successor), messages) == (0, round + 1, round + 1))
            })
            .unwrap();
            hosts
                .request_switchover(active, &format!("pbx-{successor}"))
                .unwrap();
            active = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
            assert_eq!(active, successor);
            hosts.dial(successor, "500").unwrap();
            // The registration expires at the same moment, measured by the successor's own clock.
            let output = hosts.console(successor, "database show registrar").unwrap();
            let (_, after) = output.split_once("\"expiration_time\":\"").unwrap();
            let expires_at: i64 = after.split('"').next().unwrap().parse().unwrap();
            let error = expires_at - i64::from(clocks_ahead[successor]) - ends_at.cast_signed();
            assert!(error.abs() <= 3, "the expiry is wrong by {error} s");
            hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        }
        for index in 0..3 {
            let spool = spool(&hosts, index);
            assert!(!spool.join("monitor/pbx-ha-kept").exists());
            assert!(!spool.join("voicemail/pbx-ha-kept").exists());
        }
    }

    #[test]
    fn million_small_files_are_reported_with_bounded_memory_and_block_no_replication() {
        let hosts = BareHosts::start_with(settings("million")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (source, standby) = (spool(&hosts, active), usize::from(active == 0));
        let wait_replicated = |names: &[String]| {
            wait_until("the copy", WAIT_TIMEOUT, || {
                Ok(differing(&source, &spool(&hosts, standby), names) == 0)
            })
            .unwrap();
        };
        let early = record(&source, 0..1).unwrap();
        wait_replicated(&early);
        let folder = source.join("dictate");
        for number in 0..1_000_000 {
            fs::write(folder.join(number.to_string()), "").unwrap();
        }
        wait_replicated(&leave_messages(&source, 0..1).unwrap());
        wait_replicated(&early);
        wait_until("the problem", WAIT_TIMEOUT, || {
            let message = hosts.report(active)?.problem.map(|problem| problem.message);
            Ok(message.is_some_and(|text| text.contains("dictate") && text.contains("200000")))
        })
        .unwrap();
        let peak = hosts.sidecar(active).unwrap().memory_kib("VmHWM").unwrap();
        println!("the active's sidecar took {peak} KiB at most");
        assert!(peak < 100_000.0);
        assert_eq!(hosts.actives(), [active]);
    }

    /// Both faults share the half minute after which replication counts as behind.
    #[test]
    fn full_disk_and_corrupt_astdb_on_standbys_are_reported_without_data_loss() {
        let hosts = BareHosts::start_with(BareSettings {
            has_small_disks: true,
            ..settings("fulldisk")
        })
        .unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (full, corrupt) = ((active + 1) % 3, (active + 2) % 3);
        write_ten_thousand_keys(&hosts, active);
        corrupt_database(&hosts, corrupt);
        hosts
            .sidecar(corrupt)
            .unwrap()
            .signal(Signal::KILL)
            .unwrap();

        // With a few pages free SQLite takes writes, and rolls them back when it cannot commit them.
        let filler = File::create(spool(&hosts, full).join("filler")).unwrap();
        let length = std::io::copy(&mut std::io::repeat(0), &mut &filler).map(drop);
        assert_eq!(length.unwrap_err().kind(), ErrorKind::StorageFull);
        let length = filler.metadata().unwrap().len();
        filler.set_len(length - (64 << 10)).unwrap();
        let more = TEN_THOUSAND_KEYS.replace("'/N/'", "'/N/more/'");
        hosts.console(active, &more).unwrap();
        let source = spool(&hosts, active);
        let mut files = record(&source, 0..2).unwrap();
        files.extend(leave_messages(&source, 0..2).unwrap());

        wait_behind(&hosts, full, "astdb, voicemail, files");
        wait_behind(&hosts, corrupt, "astdb");
        assert_eq!(differing(&source, &spool(&hosts, corrupt), &files), 0);

        filler.set_len(0).unwrap();
        // `database show` holds Asterisk's lock while it prints, and so would hold up the writes that are awaited.
        let count = "database query \"SELECT count(*) FROM astdb WHERE key LIKE '/N/%'\"";
        let mut output = String::new();
        let waited = wait_until("the keys", WAIT_TIMEOUT, || {
            output = hosts.console(full, count)?;
            Ok(output.split_whitespace().any(|word| word == "20000"))
        });
        assert!(waited.is_ok(), "{waited:?}: {output}");
        assert_eq!(keys(&hosts, full), 20_000);
        wait_until("the files", WAIT_TIMEOUT, || {
            Ok(differing(&source, &spool(&hosts, full), &files) == 0)
        })
        .unwrap();
        assert_eq!(
            (hosts.actives(), keys(&hosts, active)),
            (vec![active], 20_000)
        );
    }

    /// Asterisk rolls its open transaction back when a commit of its own fails, which may be in the middle of the sidecar's batch.
    #[test]
    fn rolled_back_astdb_writes_are_retried_and_conflicting_values_kept() {
        let hosts = BareHosts::start_with(settings("rollback")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let standby = usize::from(active == 0);
        write_ten_thousand_keys(&hosts, active);
        let query = |sql: &str| hosts.console(standby, &format!("database query \"{sql}\""));
        // Without the sidecar's own keys, the standby's database has values that the active never knew.
        query("UPDATE astdb SET value='own' WHERE key LIKE '/N/%0';DELETE FROM astdb WHERE key LIKE '/pbx-ha/%';COMMIT;BEGIN").unwrap();
        let sidecar = hosts.sidecar(standby).unwrap();
        sidecar.signal(Signal::KILL).unwrap();
        let own = |keys: &str| {
            let output = query(&format!(
                "SELECT key FROM astdb WHERE value='own' AND key LIKE '{keys}%'"
            ))?;
            anyhow::Ok(output.matches("/N/").count())
        };
        let log = hosts.folder(standby).join("sidecar.log");
        wait_until("a rollback to be noticed", WAIT_TIMEOUT, || {
            query("ROLLBACK;BEGIN")?;
            let is_noticed = fs::read_to_string(&log)?.contains("cannot replicate AstDB");
            Ok(is_noticed || own("/N/")? == 0)
        })
        .unwrap();
        wait_until("the active's values", WAIT_TIMEOUT, || Ok(own("/N/")? == 0)).unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        assert_eq!(own("/pbx-ha-kept/N/").unwrap(), 1000);
    }

    mod timing {
        use super::*;

        #[test]
        fn corrupt_astdb_on_the_active_is_reported_and_standbys_keep_their_keys() {
            let hosts = BareHosts::start_with(settings("corrupt")).unwrap();
            let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let standby = usize::from(active == 0);
            write_ten_thousand_keys(&hosts, active);
            corrupt_database(&hosts, active);
            // A new sidecar reads all rows.
            hosts.sidecar(active).unwrap().signal(Signal::KILL).unwrap();
            let mut message = None;
            let reported = wait_until("the standby to report its copy", WAIT_TIMEOUT, || {
                let report = hosts.report(standby)?;
                message = report.problem.map(|problem| problem.message);
                let is_damaged = hosts.metric(standby, "pbxha_astdb_keys")? < 10_000.0;
                Ok(is_damaged
                    || names_at(&report.copies, CopyLevel::Behind).as_deref() == Some("astdb"))
            });
            assert_eq!(keys(&hosts, standby), 10_000, "keys were deleted");
            reported.unwrap();
            let message = message.unwrap();
            assert!(message.contains("cannot read its database"), "{message}");

            // The manual's remedy.
            hosts.crash(active).unwrap();
            wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
            fs::remove_file(hosts.astdb(active)).unwrap();
            hosts.boot(active).unwrap();
            hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            assert_eq!(keys(&hosts, active), 10_000);
        }
    }
}
