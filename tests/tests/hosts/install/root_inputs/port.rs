//! The sidecar's port, which Asterisk's user can take for a moment.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::sync::mpsc;
use std::thread;

use pbx_tests::programs;
use pbx_tests::test_cluster::repository;
use serde_json::{Value, json};

/// Whatever is appended to it is a query.
const FORGED_NODE: &str = "b/v1/actions/pause?";

#[test]
fn name_of_the_active_in_a_status_chooses_no_route_for_the_token() {
    let sample = fs::read(repository().join("crds/src/samples/0.3.0/report.json")).unwrap();
    let mut status: Value = serde_json::from_slice(&sample).unwrap();
    status["node"] = FORGED_NODE.into();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (sender, requests)) = (listener.local_addr().unwrap(), mpsc::channel());
    thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let mut lines = BufReader::new(&stream).lines().map_while(Result::ok);
            while let Some(request) = lines.next() {
                lines.by_ref().find(String::is_empty);
                let body = if request.starts_with("GET") {
                    status.to_string()
                } else {
                    String::new()
                };
                sender.send(request).unwrap();
                let length = body.len();
                // The client may have gone.
                let _ = write!(
                    &stream,
                    "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}"
                );
            }
        }
    });
    let scratch = tempfile::tempdir().unwrap();
    let [token, config] = ["token", "sidecar.yaml"].map(|it| scratch.path().join(it));
    let file = json!({"cluster": "office", "node": "a", "nodes": [{"name": "a", "address": address}], "http": address,
        "heartbeat": {"keyFile": token}, "doors": {"tokenFile": token}, "asterisk": {}});
    fs::write(&token, "0123456789abcdef").unwrap();
    fs::write(&config, file.to_string()).unwrap();

    let mut pbxctl = Command::new(programs::folder().unwrap().join("pbxctl"));
    pbxctl.arg("--config").arg(config).args(["backup", "--now"]);
    let said = String::from_utf8(pbxctl.output().unwrap().stderr).unwrap();
    let requests: Vec<_> = requests.try_iter().collect();
    assert_eq!(requests, ["GET /v1/status HTTP/1.1"]);
    assert!(said.contains("has no node b/v1"), "{said}");
}
