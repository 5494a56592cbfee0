//! A standby's replication status, on bare hosts.

use std::fs;
use std::time::Duration;

use pbx_crds::cluster::StandbyMode;
use pbx_crds::copies::{CopyLevel, names_at};
use pbx_tests::bare_hosts::{BareHosts, settings, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::spool::{differing, record, spool};

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

mod extended {
    use super::*;

    #[test]
    fn standby_that_cannot_store_recordings_reports_it_and_is_not_elected() {
        let hosts = BareHosts::start_with(settings("behind")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        // Of two equal standbys this one would be the successor.
        let standby = usize::from(active == 0);
        let monitor = spool(&hosts, standby).join("monitor");
        fs::create_dir_all(&monitor).unwrap();
        fs::write(monitor.join("day-0"), "a file in the way of a folder").unwrap();
        record(&spool(&hosts, active), 0..1).unwrap();
        wait_until("the problem", WAIT_TIMEOUT, || {
            Ok(hosts
                .report(standby)?
                .problem
                .is_some_and(|problem| problem.reason == "CopyBehind"))
        })
        .unwrap();
        let report = hosts.report(standby).unwrap();
        assert_eq!(
            names_at(&report.copies, CopyLevel::Behind).as_deref(),
            Some("files")
        );
        assert!(report.problem.unwrap().message.contains("monitor/day-0"));
        // A heartbeat carries the rank to the active.
        std::thread::sleep(Duration::from_secs(1));
        hosts.kill_asterisk(active).unwrap();
        assert_ne!(
            wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap(),
            standby
        );
    }

    #[test]
    fn registrations_outside_astdb_are_reported_as_not_replicated() {
        let mut settings = settings("nocopy");
        settings.standby = StandbyMode::Cold;
        settings.files.push((
            "sorcery.conf".into(),
            "[res_pjsip]\ncontact=memory\n".into(),
        ));
        let hosts = BareHosts::start_with(settings).unwrap();
        let standby = usize::from(hosts.wait_healthy(WAIT_TIMEOUT).unwrap() == 0);
        wait_until("the level", WAIT_TIMEOUT, || {
            Ok(
                names_at(&hosts.report(standby)?.copies, CopyLevel::NotCopied).as_deref()
                    == Some("registrations"),
            )
        })
        .unwrap();
    }

    #[test]
    fn rejoining_node_has_all_recordings_before_it_is_ready() {
        let hosts = BareHosts::start_with(settings("return")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let standby = usize::from(active == 0);
        hosts.crash(standby).unwrap();
        let files = record(&spool(&hosts, active), 0..30).unwrap();
        hosts.boot(standby).unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        assert_eq!(
            differing(&spool(&hosts, active), &spool(&hosts, standby), &files),
            0
        );
        let copies = hosts.report(standby).unwrap().copies;
        assert_eq!(
            names_at(&copies, CopyLevel::Current).as_deref(),
            Some("registrations, astdb, voicemail, files")
        );
    }
}
