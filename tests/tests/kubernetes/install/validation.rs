//! API server validation of a `PbxCluster`: each violation is rejected with a remedy, and the fields are documented.

use std::fs;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use pbx_tests::cluster::wait_until;
use pbx_tests::test_cluster::{NAMESPACE, repository};

use crate::support::test_cluster;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn invalid_resources_are_rejected_with_a_remedy() {
    let cluster = &test_cluster().cluster;
    let folder = repository().join("operator/tests/cases");
    let mut cases: Vec<_> = fs::read_dir(folder)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect();
    cases.sort();
    assert!(cases.len() >= 20, "{} cases", cases.len());
    let wrong_answer = |case: &PathBuf| {
        let text = fs::read_to_string(case).unwrap();
        let expected = text.lines().next().unwrap();
        let expected = expected.strip_prefix("# expect: ").expect("a first line");
        let output = cluster
            .kubectl_command()
            .args(["apply", "--dry-run=server", "--namespace", NAMESPACE, "-f"])
            .arg(case)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let message = String::from_utf8_lossy(&output.stderr).into_owned();
        let is_wrong = output.status.success() || !message.contains(expected);
        is_wrong.then(|| format!("{}: {message}", case.display()))
    };
    let (first, second) = cases.split_at(cases.len() / 2);
    let wrong_among = |cases: &[PathBuf]| cases.iter().filter_map(wrong_answer).collect();
    let wrong: Vec<String> = std::thread::scope(|scope| {
        let other = scope.spawn(|| wrong_among(first));
        let own: Vec<String> = wrong_among(second);
        [other.join().unwrap(), own].concat()
    });
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn kubectl_explain_describes_the_fields() {
    let cluster = &test_cluster().cluster;
    for field in [
        "pbx",
        "pbx.spec.asterisk.config.configMap",
        "pbx.spec.failover.deadtime",
        "pbx.spec.network.service.ports",
        "pbx.status.failoverHistory",
    ] {
        let text = cluster.kubectl(&["explain", field]).unwrap();
        let (_, description) = text.split_once("DESCRIPTION:").expect("a description");
        assert!(description.trim().len() > 20, "{field}: {text}");
        assert!(!description.contains("<empty>"), "{field}: {text}");
    }
}

#[test]
fn kubectl_get_shows_one_line_that_anybody_can_read() {
    let office = test_cluster();
    let get = || {
        office
            .cluster
            .kubectl(&["get", "pbx", "office", "--namespace", NAMESPACE])
            .unwrap()
    };
    let words = |text: &str, line| -> Vec<String> {
        text.lines()
            .nth(line)
            .unwrap()
            .split_whitespace()
            .map(String::from)
            .collect()
    };
    let text = get();
    assert_eq!(
        words(&text, 0).join(" "),
        "NAME STATUS ACTIVE NODES ADDRESS FAILOVERS LAST-CAUSE SINCE AGE"
    );
    let (cells, address) = (words(&text, 1), office.service().unwrap().ip().to_string());
    assert_eq!(cells.len(), 9, "{text}");
    assert_eq!(
        cells[2..5],
        [office.active().unwrap(), "2/2".into(), address],
        "{text}"
    );
}

#[test]
fn kubectl_scale_accepts_valid_sizes_and_explains_invalid_ones() {
    let cluster = &test_cluster().cluster;
    let scale = |nodes: &str| {
        let to = format!("--replicas={nodes}");
        let scale = ["scale", "pbx", "office", "--namespace", NAMESPACE];
        cluster.kubectl(&[&scale[..], &[&to, "--dry-run=server"]].concat())
    };
    assert!(scale("3").unwrap().contains("scaled"));
    for (nodes, expected) in [
        ("4", "for another size make a new PbxCluster"),
        ("1", "should be greater than or equal to 2"),
    ] {
        let error = scale(nodes).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn manifest_in_any_encoding_is_parsed_or_rejected_with_the_cause() {
    const CLEAN: &str = "apiVersion: pbxha.dev/v1alpha1\nkind: PbxCluster\nmetadata:\n  name: saved # Büro\nspec:\n  nodes: 3\n  asterisk: {config: {configMap: saved}}\n";
    let marked = format!("\u{feff}{CLEAN}");
    let variants: [(Vec<u8>, &str); 6] = [
        (marked.clone().into(), "nodes=3"),
        (CLEAN.replace('\n', "\r\n").into(), "nodes=3"),
        (
            marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            "nodes=3",
        ),
        (
            CLEAN.chars().map(|letter| letter as u8).collect(),
            "nodes=3",
        ),
        (
            CLEAN.replace("nodes", "Nodes").into(),
            "unknown field \"spec.Nodes\"",
        ),
        (CLEAN.replace("  nodes", "\tnodes").into(), "line 6"),
    ];
    let file = tempfile::NamedTempFile::new().unwrap();
    for (bytes, expected) in variants {
        fs::write(&file, bytes).unwrap();
        let path = file.path().to_str().unwrap();
        let apply = [
            "apply",
            "--dry-run=server",
            "-n",
            NAMESPACE,
            "-o",
            "jsonpath=nodes={.spec.nodes}",
            "-f",
            path,
        ];
        let message = test_cluster()
            .cluster
            .kubectl(&apply)
            .unwrap_or_else(|error| error.to_string());
        assert!(message.contains(expected), "{expected}: {message}");
    }
}

mod extended {
    use super::*;

    /// A cluster with an invalid name may predate the rule. It never served, and its owner must be able to change and delete it.
    #[test]
    fn resource_with_formerly_valid_name_can_still_be_edited() {
        let cluster = &test_cluster().cluster;
        let crd = ["crd", "pbxclusters.pbxha.dev"];
        let rules_at = "/spec/versions/0/schema/openAPIV3Schema/x-kubernetes-validations";
        let get = "jsonpath={.spec.versions[0].schema.openAPIV3Schema.x-kubernetes-validations}";
        let rules = cluster
            .kubectl(&[&["get"], &crd[..], &["-o", get]].concat())
            .unwrap();
        let patch = |patch: &str| {
            let patch = format!("[{patch}]");
            cluster.kubectl(&[&["patch"], &crd[..], &["--type=json", "-p", &patch]].concat())
        };
        patch(&format!(r#"{{"op": "remove", "path": "{rules_at}"}}"#)).unwrap();
        let text = fs::read_to_string(
            repository().join("operator/tests/cases/name_with_digit_first.yaml"),
        );
        let created = wait_until("the rules to be gone", WAIT_TIMEOUT, || {
            Ok(cluster
                .apply_text(&["--namespace", NAMESPACE], text.as_ref().unwrap())
                .is_ok())
        });
        patch(&format!(
            r#"{{"op": "add", "path": "{rules_at}", "value": {rules}}}"#
        ))
        .unwrap();
        created.unwrap();
        let own = ["pbx", "2nd-office", "--namespace", NAMESPACE];
        wait_until("the rules to be back", WAIT_TIMEOUT, || {
            let bad = r#"{"spec": {"failover": {"warntime": "790ms"}}}"#;
            let patch = [
                &["patch"],
                &own[..],
                &["--type=merge", "-p", bad, "--dry-run=server"],
            ]
            .concat();
            Ok(cluster.kubectl(&patch).is_err())
        })
        .unwrap();
        let pause = r#"{"spec": {"paused": true}}"#;
        let edited =
            cluster.kubectl(&[&["patch"], &own[..], &["--type=merge", "-p", pause]].concat());
        cluster.kubectl(&[&["delete"], &own[..]].concat()).unwrap();
        edited.unwrap();
    }
}
