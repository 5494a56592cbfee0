//! A WebRTC phone in a real browser, on the configuration of `examples/webrtc.yaml`: it registers over wss, calls, hears itself, and
//! after a role change registers again and continues its call. On servers with a floating address.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_crds::calls::CallsSpec;
use pbx_crds::cluster::PbxCluster;
use pbx_tests::bare_hosts::{ARI_PATH, BareHosts, BareSettings, VIP};
use pbx_tests::browser_phone::{Account, BrowserPhone, Library};
use pbx_tests::netns::Host;
use pbx_tests::progress::output_of;
use serde::Deserialize as _;
use serde_yaml::{Deserializer, Value};

const WAIT_TIMEOUT: Duration = Duration::from_mins(2);
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const ARI: &str = "[general]\nenabled = yes\n[desk]\ntype = user\npassword = s3cret\n";
const EXAMPLE: &str = include_str!("../../../../examples/webrtc.yaml");
/// The supplied image's modules.conf, which excludes [`ARI_MODULES`].
const MODULES: &str = include_str!("../../../../docker/asterisk-modules.conf");
const ARI_MODULES: [&str; 3] = ["res_ari", "res_stasis", "res_websocket_client"];

/// The hosts, their active, and a phone that is in a call.
fn start(name: &str, library: Library) -> (BareHosts, usize, BrowserPhone) {
    start_with(name, library, files())
}

fn start_with(
    name: &str,
    library: Library,
    files: Vec<(String, String)>,
) -> (BareHosts, usize, BrowserPhone) {
    let hosts = BareHosts::start_with(BareSettings {
        has_vip: true,
        clients: 1,
        has_webrtc: true,
        calls: CallsSpec {
            recover: true,
            ring_again: library == Library::UnchangedJsSip,
            ..CallsSpec::default()
        },
        files,
        ..BareSettings::plain(name, 3)
    })
    .unwrap();
    let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let client = hosts.lan().hosts().last().unwrap();
    let account = Account {
        server: &format!("wss://{VIP}:8089/ws"),
        user: "200",
        password: "change-me-200",
        echo: "600",
    };
    let phone = BrowserPhone::start_with(library, client, account, &hosts.certificate()).unwrap();
    for step in ["registered", "answered", "heard", "ended", "heard"] {
        phone.wait_for(step, STEP_TIMEOUT).unwrap();
    }
    hosts.wait_calls_replicated(WAIT_TIMEOUT).unwrap();
    (hosts, first, phone)
}

#[test]
fn sip_js_call_survives_a_loss_of_power() {
    let (hosts, active, phone) = start("sipjs", Library::SipJs);
    hosts.crash(active).unwrap();
    for step in ["replaced", "heard"] {
        phone.wait_for(step, STEP_TIMEOUT).unwrap();
    }
}

/// The example's Asterisk configuration, plus ARI with a user.
fn files() -> Vec<(String, String)> {
    let parts = Deserializer::from_str(EXAMPLE).map(|part| Value::deserialize(part).unwrap());
    let [files, cluster]: [Value; 2] = parts.collect::<Vec<_>>().try_into().unwrap();
    let cluster: PbxCluster = serde_yaml::from_value(cluster).unwrap();
    assert!(cluster.spec.doors.webrtc.enabled);
    let mut files: BTreeMap<String, String> =
        serde_yaml::from_value(files["data"].clone()).unwrap();
    let is_of_ari = |line: &&str| ARI_MODULES.iter().any(|module| line.contains(module));
    let modules = MODULES.lines().filter(|line| !is_of_ari(line));
    files.insert(
        "modules.conf".into(),
        modules.collect::<Vec<_>>().join("\n"),
    );
    files.insert("ari.conf".into(), ARI.into());
    files.into_iter().collect()
}

/// Asterisk has these paths too, for programs on the host itself.
fn assert_unlisted_paths_are_refused(client: &Host, address: &str) {
    for path in ["/ari", "/ari/channels", "/httpstatus", "/static/", "/"] {
        let refused = https_get(client, address, path);
        assert!(
            refused.starts_with("404 nothing is served"),
            "{path}: {refused}"
        );
    }
}

/// Listed paths reach Asterisk, which authenticates with ARI's own users.
fn assert_listed_paths_reach_asterisk(client: &Host, address: &str) {
    let info = |key: &str| https_get(client, address, &format!("{ARI_PATH}/info?api_key={key}"));
    assert!(info("desk:wrong").starts_with("401 "));
    let response = info("desk:s3cret");
    assert!(
        response.starts_with("200 ") && response.contains("\"version\""),
        "{response}"
    );
}

/// Status and text of an answer.
fn https_get(client: &Host, address: &str, path: &str) -> String {
    let mut curl = client.command("curl");
    curl.args(["-sk", "--max-time", "10", "-w", "\n%{http_code}"]);
    curl.arg(format!("https://{address}:8089{path}"));
    let text = output_of(&mut curl).unwrap();
    let (body, status) = text.trim_end().rsplit_once('\n').unwrap();
    format!("{status} {body}")
}

mod extended {
    use super::*;

    #[test]
    fn a_call_survives_behind_a_restriction_that_admits_only_its_phone() {
        let http = "[/]\ntype=restriction\ndeny=0.0.0.0/0\npermit=198.18.65.4\n";
        let files = [files(), vec![("http.conf".into(), http.into())]].concat();
        let (hosts, active, phone) = start_with("wsacl", Library::JsSip, files);
        let client = hosts.lan().hosts().last().unwrap();
        assert_listed_paths_reach_asterisk(client, &VIP.to_string());
        for path in ["/ws", &format!("{ARI_PATH}/info?api_key=desk:s3cret")] {
            let other = hosts.host((active + 1) % hosts.count());
            // A standby has the floating address itself.
            let refused = https_get(other, &hosts.host(active).address.to_string(), path);
            assert!(refused.starts_with("403 "), "{path}: {refused}");
        }
        hosts.kill_asterisk(active).unwrap();
        assert_eq!(phone.wait_recovered(STEP_TIMEOUT).unwrap(), "600");
    }

    #[test]
    fn the_status_names_a_rule_that_has_admitted_browsers_only_as_loopback() {
        let mut files: BTreeMap<_, _> = files().into_iter().collect();
        *files.get_mut("pjsip.conf").unwrap() +=
            "[known]\ntype=acl\ndeny=0.0.0.0/0\npermit=127.0.0.1\n";
        let hosts = BareHosts::start_with(BareSettings {
            has_webrtc: true,
            files: files.into_iter().collect(),
            ..BareSettings::plain("wsloop", 3)
        })
        .unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let status = pbx_tests::ctl::pbxctl(&hosts, active, &["status"]).unwrap();
        status.assert(3, &["[known] permits 127.0.0.1, which admits no browser"]);
    }

    #[test]
    fn a_page_that_ignores_replaces_gets_a_bye_and_is_rung_again() {
        let (hosts, active, phone) = start("jsring", Library::UnchangedJsSip);
        hosts.kill_asterisk(active).unwrap();
        for step in ["ended", "rung", "heard"] {
            phone.wait_for(step, STEP_TIMEOUT).unwrap();
        }
    }

    #[test]
    fn webrtc_call_survives_switchover_and_failover() {
        let (hosts, first, phone) = start("webrtc", Library::JsSip);
        let client = hosts.lan().hosts().last().unwrap();
        assert_unlisted_paths_are_refused(client, &VIP.to_string());
        assert_listed_paths_reach_asterisk(client, &VIP.to_string());
        let standby = (0..hosts.count()).find(|index| *index != first).unwrap();
        let refused = https_get(client, &hosts.host(standby).address.to_string(), "/ws");
        assert!(
            refused.starts_with("503 this node is not active"),
            "{refused}"
        );

        hosts.request_switchover(first, "any").unwrap();
        assert_eq!(phone.wait_recovered(STEP_TIMEOUT).unwrap(), "600");
        let second = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        hosts.kill_asterisk(second).unwrap();
        assert_eq!(phone.wait_recovered(STEP_TIMEOUT).unwrap(), "600");
    }
}
