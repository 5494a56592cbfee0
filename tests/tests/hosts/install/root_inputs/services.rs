//! The runner's socket, and the programs of services.

use pbx_tests::systemd_server::Server;

pub fn assert_asterisk_can_give_no_order(server: &Server) {
    let may_connect = "runuser -u asterisk -- test -w /run/pbx-ha-services/socket && echo yes";
    let found = format!("test -S /run/pbx-ha-services/socket; {may_connect} || echo no");
    assert_eq!(server.run(&found).unwrap(), "no\n");
}

/// Both ends of the chain are root's, and the link in its middle is Asterisk's.
pub fn assert_no_program_runs_that_asterisk_can_replace(server: &Server) {
    const REFUSAL: &str =
        "root does not use /usr/sbin/role, since another user can change /var/lib/asterisk";
    let prepared = server.run(
        r"printf '#!/bin/sh\ntouch /root/ran\n' | install /dev/stdin /usr/sbin/marker
        runuser -u asterisk -- ln -s /usr/sbin/marker /var/lib/asterisk/role; ln -s /var/lib/asterisk/role /usr/sbin/role
        sed 's,/usr/lib/pbx-ha/[a-z]*,/usr/sbin/role,; s/pbx-ha-fwconsole.service/absent.service/' /etc/pbx-ha/sidecar.yaml > linked.yaml",
    );
    prepared.unwrap();
    for (line, refusal) in [
        (
            "pbx-sidecar services --config /root/linked.yaml --stop",
            "a service may still lead",
        ),
        (
            "pbxctl --config /root/linked.yaml backup linked.tar.gz",
            REFUSAL,
        ),
        (
            "pbxctl --config /root/linked.yaml restore --yes --with-database linked.tar.gz",
            REFUSAL,
        ),
    ] {
        let said = server.run(&format!("{line} 2>&1 || true")).unwrap();
        assert!(!server.home("ran").unwrap().exists(), "{line}: {said}");
        assert!(said.contains(refusal), "{line}: {said}");
    }
}
