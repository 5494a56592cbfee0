//! The runner's socket, and the programs of services.

use pbx_tests::systemd_server::Server;

pub fn assert_asterisk_can_give_no_order(server: &Server) {
    let may_connect = "runuser -u asterisk -- test -w /run/pbx-ha-services/socket && echo yes";
    let found = format!("test -S /run/pbx-ha-services/socket; {may_connect} || echo no");
    assert_eq!(server.run(&found).unwrap(), "no\n");
}
