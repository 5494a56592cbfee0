//! A WebRTC phone in a real browser calls through the Service of `examples/webrtc.yaml`, and keeps its call through a failover.

use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use pbx_tests::browser_phone::{Account, BrowserPhone};
use pbx_tests::certificate::self_signed;
use pbx_tests::office::{create_namespace, is_whole, remove_namespace};
use pbx_tests::watcher::{View, Watcher};
use rustix::process::Signal;

use crate::support::office;

const PATIENCE: Duration = Duration::from_mins(2);
const STEP: Duration = Duration::from_secs(30);
const EXAMPLE: &str = include_str!("../../../../examples/webrtc.yaml");

#[test]
fn a_phone_in_a_browser_calls_through_the_service_of_a_cluster() {
    const NAMESPACE: &str = "pbx-webrtc";
    const NAME: &str = "webrtc";
    let cluster = &office().cluster;
    let kubectl = |arguments: &[&str]| {
        let all = [&["--namespace", NAMESPACE], arguments].concat();
        cluster.kubectl(&all).unwrap()
    };
    // Remove leftovers of a failed run, which may use outdated images.
    remove_namespace(cluster, NAMESPACE).unwrap();
    create_namespace(cluster, NAMESPACE).unwrap();
    let folder = std::env::temp_dir().join("pbxha-webrtc-certificate");
    fs::create_dir_all(&folder).unwrap();
    let made = self_signed(&folder, Ipv4Addr::LOCALHOST.into()).unwrap();
    let [certificate, key] = [&made.certificate, &made.key].map(|file| file.to_str().unwrap());
    let [certificate, key] = [format!("--cert={certificate}"), format!("--key={key}")];
    kubectl(&["create", "secret", "tls", "webrtc-tls", &certificate, &key]);
    let watcher = Watcher::start(cluster, NAMESPACE, NAME).unwrap();
    cluster
        .apply_text(
            &["--namespace", NAMESPACE],
            &format!("{EXAMPLE}  calls: {{recover: true}}\n"),
        )
        .unwrap();
    let wait_whole = || {
        let whole = |view: &View| is_whole(&view.status);
        let view = watcher.wait_until("a whole system", PATIENCE, whole);
        view.unwrap().status.active.unwrap()
    };
    let active = wait_whole();

    let address = kubectl(&[
        "get",
        "service",
        NAME,
        "--output=jsonpath={.spec.clusterIP}",
    ]);
    let account = Account {
        server: &format!("wss://{address}:8089/ws"),
        user: "200",
        password: "change-me-200",
        echo: "600",
    };
    let client = cluster.nodes()[0].host();
    let phone = BrowserPhone::start(&client, account, &made.certificate).unwrap();
    for step in ["registered", "answered", "heard", "ended", "heard"] {
        phone.wait_for(step, STEP).unwrap();
    }
    let pod = cluster.running_pod(NAMESPACE, &active).unwrap();
    let asterisk = pod.processes_of("asterisk").unwrap().remove(0);
    asterisk.signal(Signal::KILL).unwrap();
    assert_eq!(phone.wait_recovered(STEP).unwrap(), "600");
    assert_ne!(wait_whole(), active);
    drop(phone);
    remove_namespace(cluster, NAMESPACE).unwrap();
    fs::remove_dir_all(folder).unwrap();
}
