//! `history`, `why`, `logs`, `check` and `report` of `kubectl pbx`.

use std::fs::{self, File};
use std::process::Command;
use std::time::Duration;

use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::{Ran, kubectl_pbx, plugin_command};
use pbx_tests::test_cluster::{NAMESPACE, TestCluster};
use rustix::process::Signal;

use crate::support::test_cluster;

const TIMEOUT: Duration = Duration::from_mins(1);
const PLANTED: &str = r#"{"metadata": {"annotations": {"example.com/note": "notesesame"}},
    "spec": {"hooks": [{"name": "pager", "events": ["Promote"], "url": "http://pager:hooksesame@127.0.0.1:9/pathsesame"}]}}"#;

fn pbx(office: &TestCluster, words: &[&str]) -> Ran {
    kubectl_pbx(&office.cluster, NAMESPACE, words).unwrap()
}

#[track_caller]
fn assert_soon(office: &TestCluster, words: &[&str], parts: &[&str]) {
    let mut last = None;
    let is_complete =
        |ran: &Ran| ran.code == 0 && parts.iter().all(|part| ran.output.contains(part));
    wait_until("the whole answer", TIMEOUT, || {
        Ok(is_complete(last.insert(pbx(office, words))))
    })
    .ok();
    last.unwrap().assert(0, parts);
}

mod extended {
    use super::*;

    #[test]
    fn logs_follow_a_replaced_pod_and_its_move_is_explained() {
        let office = test_cluster();
        let old = office.active().unwrap();
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("log");
        let mut follower = plugin_command(&office.cluster).unwrap();
        follower
            .args(["-n", NAMESPACE, "logs", &old, "--follow", "--since", "0s"])
            .stdout(File::create(&log).unwrap());
        let mut follower = follower.spawn().unwrap();
        let deleted = office
            .cluster
            .kubectl(&["-n", NAMESPACE, "delete", "pod", &old]);
        let outcome = wait_until("the new pod's lines", TIMEOUT, || {
            Ok(fs::read_to_string(&log)?.contains("the core's thread has started"))
        });
        follower.kill().unwrap();
        follower.wait().unwrap();
        deleted.unwrap();
        outcome.unwrap();
        assert_soon(
            office,
            &["why"],
            &[&format!("The pod {old} was ending"), "started anew"],
        );
        office.wait_healthy().unwrap();
    }

    #[test]
    fn a_crash_is_explained_and_reported_without_secrets() {
        let office = test_cluster();
        office.patch("pbx", "office", PLANTED).unwrap();
        assert_soon(
            office,
            &["check"],
            &[
                "the operator reaches office-0, office-1",
                "from office-1 to office-0 works",
                "Kubernetes v1.",
                "you have the rights",
            ],
        );
        let old = office.active_pod().unwrap();
        office
            .asterisk_of(&old)
            .unwrap()
            .signal(Signal::SEGV)
            .unwrap();
        assert_soon(
            office,
            &["why"],
            &[
                &format!("Asterisk on {} crashed (SIGSEGV)", old.name),
                "The Service pointed at",
            ],
        );
        pbx(office, &["why", "-o", "json"]).assert(0, &[r#""missing": []"#]);
        pbx(office, &["history", "-A"]).assert(0, &["pbx/office", "Asterisk crashed (SIGSEGV)"]);
        assert_soon(
            office,
            &["logs", "--since", "5m"],
            &[
                "office-0 sidecar",
                "office-1 sidecar",
                &format!("{} asterisk", old.name),
                "hooksesame",
            ],
        );

        let folder = tempfile::tempdir().unwrap();
        let archive = folder.path().join("report.tar.gz");
        let report = pbx(
            office,
            &[
                "report",
                archive.to_str().unwrap(),
                "--since",
                "5m",
                "-o",
                "json",
            ],
        );
        office
        .patch(
            "pbx",
            "office",
            r#"{"metadata": {"annotations": {"example.com/note": null}}, "spec": {"hooks": null}}"#,
        )
        .unwrap();
        report.assert(
            0,
            &[
                "events.yaml",
                "operator.txt",
                "-promoted.pbxflight",
                r#""missing": []"#,
            ],
        );
        let unpacked = Command::new("zcat").arg(&archive).output().unwrap().stdout;
        let unpacked = String::from_utf8_lossy(&unpacked);
        assert!(unpacked.contains("hook failed") && unpacked.contains("name: pager"));
        let entry = |name: &str, decode: &str| {
            let template = format!("--template={{{{.data.{name}{decode}}}}}");
            office
                .cluster
                .kubectl(&[
                    "-n",
                    NAMESPACE,
                    "get",
                    "secret",
                    "office-heartbeat",
                    &template,
                ])
                .unwrap()
        };
        for secret in [
            "sesame",
            "last-applied",
            entry("token", " | base64decode").trim(),
            entry("token", "").trim(),
            entry("key", "").trim(),
        ] {
            assert_eq!(unpacked.lines().find(|line| line.contains(secret)), None);
        }
        office.wait_healthy().unwrap();
    }
}
