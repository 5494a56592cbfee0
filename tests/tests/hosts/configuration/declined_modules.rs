//! A reload loads only those declined modules whose files have changed.

use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, begin_calls, end_calls, settings, wait_for_other};
use pbx_tests::cluster::wait_until;

const TIMEOUT: Duration = Duration::from_secs(90);

mod extended {
    use super::*;

    /// `func_odbc` declines with a file that it cannot read, and leaves a function registered. Loading it again corrupts Asterisk.
    #[test]
    fn a_reload_loads_the_module_of_a_changed_file_and_leaves_func_odbc_alone() {
        let mut settings = settings("declined");
        for (name, text) in [
            ("modules.conf", "[modules]\nautoload = yes\n"),
            ("func_odbc.conf", "[broken\n"),
            ("followme.conf", "[broken\n"),
        ] {
            settings.files.push((name.into(), text.into()));
        }
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let write = |name: &str, text: &str| {
            for index in 0..hosts.count() {
                hosts.write_file(index, name, text).unwrap();
            }
        };
        let functions = || hosts.console(active, "core show functions").unwrap();
        let (functions_before, before) = (functions(), hosts.report(active).unwrap());
        let calls = begin_calls(&hosts, active, 1).unwrap();

        write("followme.conf", "[general]\n");
        // func_odbc depends on the module of this file.
        write("res_odbc.conf", "[ENV]\n");
        wait_until("the active to finish its reload", TIMEOUT, || {
            let log = std::fs::read_to_string(hosts.folder(active).join("sidecar.log"))?;
            let is_new = hosts.report(active)?.config_hash != before.config_hash;
            Ok(is_new && log.contains("applied by a reload"))
        })
        .unwrap();
        assert_eq!(end_calls(calls), 0);
        assert_eq!(functions(), functions_before);
        let followme = hosts.console(active, "module show like followme").unwrap();
        assert!(followme.contains("Running") && !followme.contains("Not Running"));

        write("func_odbc.conf", "[ONE]\ndsn=db\nreadsql=SELECT 1\n");
        let successor = wait_for_other(&hosts, active, TIMEOUT).unwrap();
        let functions = hosts.console(successor, "core show functions").unwrap();
        assert!(functions.contains("ODBC_ONE"), "{functions}");
    }
}
