//! AMI's actions on the files of the configuration work, and reach no other file.

use std::net::SocketAddrV4;
use std::time::Duration;

use pbx_testkit::ami_client::{AmiEndpoint, Client};
use pbx_tests::bare_hosts::{BareHosts, settings, wait_files, write_dialplan};
use pbx_tests::cluster::wait_until;
use pbx_tests::netns::run_in;

const TIMEOUT: Duration = Duration::from_mins(1);

#[test]
fn get_config_and_update_config_work_before_and_after_a_reload() {
    let hosts = BareHosts::start_with(settings("getconf")).unwrap();
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    let endpoint = AmiEndpoint {
        address: SocketAddrV4::new(hosts.host(active).address, 5038),
        user: "desk",
    };
    let request = |action: &str, headers: &[(&str, &str)]| {
        let client = run_in(&hosts.host(active).path(), || Client::connect(endpoint));
        client.unwrap().unwrap().request(action, headers).unwrap()
    };
    let dialplan = [("Filename", "extensions.conf")];
    for action in ["GetConfig", "GetConfigJSON", "ListCategories"] {
        let answer = request(action, &dialplan);
        assert!(answer.contains("default"), "{action}: {answer}");
    }
    for file in ["/etc/asterisk/rtp.conf", "../../ami-secret.conf"] {
        let answer = request("GetConfig", &[("Filename", file)]);
        assert!(answer.contains("requires escalated"), "{file}: {answer}");
    }

    let before = hosts.report(active).unwrap();
    write_dialplan(&hosts, "changed").unwrap();
    wait_files(&hosts, active, &before).unwrap();
    // Saving manager.conf also rewrites the sidecar's secret, with which the hub logs in.
    for (file, section) in [("extensions.conf", "sales"), ("manager.conf", "wallboard")] {
        let update = [
            ("SrcFilename", file),
            ("DstFilename", file),
            ("Action-000000", "NewCat"),
            ("Cat-000000", section),
        ];
        let answer = request("UpdateConfig", &update);
        assert!(answer.contains("Response: Success"), "{file}: {answer}");
    }
    let answer = request("GetConfig", &dialplan);
    assert!(
        answer.contains("300,1,") && answer.contains("sales"),
        "{answer}"
    );
    wait_until("the change to be reported", TIMEOUT, || {
        let problem = hosts.report(active)?.problem;
        Ok(problem.is_some_and(|problem| {
            problem.reason == "ConfigOverwritten" && problem.message.contains("extensions.conf")
        }))
    })
    .unwrap();

    let before = hosts.report(active).unwrap();
    write_dialplan(&hosts, "changed again").unwrap();
    wait_files(&hosts, active, &before).unwrap();
    assert!(!request("GetConfig", &dialplan).contains("sales"));
    assert_eq!(hosts.actives(), [active]);
}
