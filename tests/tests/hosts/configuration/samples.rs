//! Asterisk's sample files, as Debian ships them, open no port, account or dialplan that the user's files did not ask for.

use std::time::Duration;

use pbx_tests::bare_hosts::listeners::{SIP_ONLY, listeners};
use pbx_tests::bare_hosts::{BareHosts, BareSettings};
use pbx_tests::cluster::wait_until;

const TIMEOUT: Duration = Duration::from_secs(90);

mod extended {
    use super::*;

    #[test]
    fn only_sip_listens_until_the_user_supplies_iax_conf() {
        let mut settings = BareSettings::plain("samples", 3);
        let every_module = "[modules]\nautoload = yes\n";
        settings
            .files
            .push(("modules.conf".into(), every_module.into()));
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let ports = |index| listeners(hosts.asterisk(index)?.pid);
        for index in 0..hosts.count() {
            assert_eq!(ports(index).unwrap(), SIP_ONLY, "host {index}");
        }
        for (command, sample) in [
            ("voicemail show users", "1234"),
            ("dialplan show", "demo"),
            ("dialplan show", "pbx_lua"),
        ] {
            let output = hosts.console(active, command).unwrap();
            assert!(!output.contains(sample), "{command}: {output}");
        }

        let pid = hosts.asterisk(active).unwrap().pid;
        let iax = "[general]\n[branch]\ntype=user\nsecret=s3cret\ncontext=default\n";
        for index in 0..hosts.count() {
            hosts.write_file(index, "iax.conf", iax).unwrap();
        }
        wait_until("the active to listen for IAX", TIMEOUT, || {
            Ok(ports(active)?.contains(&"udp 0.0.0.0:4569".to_owned()))
        })
        .unwrap();
        assert_eq!(hosts.asterisk(active).unwrap().pid, pid, "by a reload");

        for index in 0..hosts.count() {
            std::fs::remove_file(hosts.folder(index).join("user/iax.conf")).unwrap();
        }
        wait_until("all hosts to close the port", TIMEOUT, || {
            Ok((0..hosts.count()).all(|index| ports(index).is_ok_and(|ports| ports == SIP_ONLY)))
        })
        .unwrap();
    }
}
