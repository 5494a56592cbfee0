//! Fixed schedules of chaos (contributing/chaos.md). Its limits are in seconds, so they run alone.

use std::path::PathBuf;

use pbx_tests::chaos::{Layout, Run};
use pbx_tests::logs;
use pbx_tests::site::Settings;

fn assert_passes(name: &str, schedule: &str) {
    let has_database = schedule.contains("database");
    let logs = std::env::var_os(logs::VARIABLE).map_or_else(std::env::temp_dir, PathBuf::from);
    let run = Run {
        name: name.into(),
        layout: Layout::Servers {
            count: 3,
            has_voter: true,
            has_database,
            has_gui: schedule.contains("gui"),
        },
        settings: Settings::default(),
        folder: logs.join(name),
        soak: None,
    };
    let report = run.execute(&schedule.parse().unwrap()).unwrap();
    assert!(report.has_passed(), "{report}");
    assert_eq!(report.troubles(), schedule.split([',', '+']).count());
}

mod extended {
    mod timing {
        #[test]
        fn office_in_a_database_fares_no_worse_either() {
            super::super::assert_passes(
                "chaosdb",
                "database-locked:0-7000,database-silent:0-7000+kill-asterisk@standby:1000,database-stopped:0-5000+power-off:1000-8000,\
                 database-fails-over:0-5000,database-refuses:0-14000,database-locked:0-7000+freeze-asterisk@active:6000-26000,database-flood",
            );
        }

        #[test]
        fn schedules_that_once_failed_pass() {
            super::super::assert_passes(
                "chaosx",
                "restart-network@active:0-200,renew-certificate@active+dns-silent@active:0-40000,renew-certificate+good-file:9000,\
                 link-down:0-36000,port-scan@active,switchover,freeze-guard@standby:0-7000+switchover@active:500",
            );
        }

        #[test]
        fn office_fares_no_worse_than_with_a_plain_asterisk() {
            super::super::assert_passes(
                "chaos",
                "restart-firewall@standby+partition@active:1500-3500,power-off@standby:0-5000+freeze-asterisk@active:1000-4000",
            );
        }
    }
}
