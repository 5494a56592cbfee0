//! A WebRTC phone in a real browser calls through the Service of `examples/webrtc.yaml`, and keeps its call through a failover.

use std::fs;
use std::net::Ipv4Addr;
use std::time::Duration;

use pbx_tests::browser_phone::{Account, BrowserPhone};
use pbx_tests::certificate::self_signed;
use pbx_tests::test_cluster::{create_namespace, is_healthy, remove_namespace};
use pbx_tests::watcher::{View, Watcher};
use rustix::process::Signal;

use crate::support::test_cluster;

const WAIT_TIMEOUT: Duration = Duration::from_mins(2);
const STEP_TIMEOUT: Duration = Duration::from_secs(30);
const EXAMPLE: &str = include_str!("../../../../examples/webrtc.yaml");

mod extended {
    use super::*;

    #[test]
    fn webrtc_call_through_the_service_survives_failover() {
        const NAMESPACE: &str = "pbx-webrtc";
        const NAME: &str = "webrtc";
        let cluster = &test_cluster().cluster;
        let kubectl = |arguments: &[&str]| {
            let all = [&["--namespace", NAMESPACE], arguments].concat();
            cluster.kubectl(&all).unwrap()
        };
        // Remove leftovers of a failed run, which may use outdated images.
        remove_namespace(cluster, NAMESPACE).unwrap();
        create_namespace(cluster, NAMESPACE).unwrap();
        let folder = std::env::temp_dir().join("pbxha-webrtc-certificate");
        fs::create_dir_all(&folder).unwrap();
        let tls_files = self_signed(&folder, Ipv4Addr::LOCALHOST.into()).unwrap();
        let [certificate, key] =
            [&tls_files.certificate, &tls_files.key].map(|file| file.to_str().unwrap());
        let [certificate, key] = [format!("--cert={certificate}"), format!("--key={key}")];
        kubectl(&["create", "secret", "tls", "webrtc-tls", &certificate, &key]);
        let watcher = Watcher::start(cluster, NAMESPACE, NAME).unwrap();
        cluster
            .apply_text(&["--namespace", NAMESPACE], EXAMPLE)
            .unwrap();
        let wait_healthy = || {
            let is_ready = |view: &View| is_healthy(&view.status);
            let view = watcher.wait_until("a healthy cluster", WAIT_TIMEOUT, is_ready);
            view.unwrap().status.active.unwrap()
        };
        let active = wait_healthy();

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
        let phone = BrowserPhone::start(&client, account, &tls_files.certificate).unwrap();
        for step in ["registered", "answered", "heard", "ended", "heard"] {
            phone.wait_for(step, STEP_TIMEOUT).unwrap();
        }
        let pod = cluster.running_pod(NAMESPACE, &active).unwrap();
        let asterisk = pod.processes_of("asterisk").unwrap().remove(0);
        asterisk.signal(Signal::KILL).unwrap();
        assert_eq!(phone.wait_recovered(STEP_TIMEOUT).unwrap(), "600");
        assert_ne!(wait_healthy(), active);
        drop(phone);
        remove_namespace(cluster, NAMESPACE).unwrap();
        fs::remove_dir_all(folder).unwrap();
    }
}
