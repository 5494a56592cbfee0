//! The modules of the supplied image answer what a plain Asterisk answers, and open no port.

use std::time::Duration;

use pbx_tests::bare_hosts::listeners::{SIP_ONLY, listeners};
use pbx_tests::bare_hosts::{BareHosts, begin_calls, settings};

const MODULES: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../docker/asterisk-modules.conf"
);

mod extended {
    use super::*;

    #[test]
    fn keep_alives_within_a_call_are_answered_and_no_port_opens() {
        let mut settings = settings("imagemod");
        let modules = std::fs::read_to_string(MODULES).unwrap();
        settings.files.push(("modules.conf".into(), modules));
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(Duration::from_secs(40)).unwrap();
        let call = begin_calls(&hosts, active, 1).unwrap().remove(0);
        call.keep_alive("OPTIONS").unwrap();
        call.keep_alive("INFO").unwrap();
        call.hang_up().unwrap();
        for (command, part) in [
            ("module show like res_format_attr_h264", "1 modules"),
            ("module show like xpidf_body", "1 modules"),
            ("core show applications", "ReceiveFAX"),
            ("core show functions", "CURL"),
        ] {
            let output = hosts.console(active, command).unwrap();
            assert!(output.contains(part), "{command}: {output}");
        }
        let pid = hosts.asterisk(active).unwrap().pid;
        assert_eq!(listeners(pid).unwrap(), SIP_ONLY);
    }
}
