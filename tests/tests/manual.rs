//! Runs the manual's kubectl, helm and curl commands, as they are printed. A command that changes Kubernetes is a dry run at
//! the API server. Leaves out commands that never end or need the reader's own objects and files: see `LEFT_OUT`.

#![allow(clippy::unwrap_used, reason = "a failed helper is a failed test")]

use std::fs;
use std::process::Command;
use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, TOKEN};
use pbx_tests::cluster::wait_until;
use pbx_tests::office::{NAMESPACE, repository};
use pbx_tests::packages;
use pbx_tests::progress::output_of;
use pbx_tests::tools::{helm, kubectl};
use support::office;

mod support;

const LEFT_OUT: [&str; 11] = [
    "--watch",
    " -it ",
    " edit ",
    " port-forward ",
    " cp ",
    " jq ",
    "--from-file",
    "--cert",
    "office.json",
    " pvc asterisk-data",
    "HeartbeatKeyRotated",
];
const KUBECTL: &str = r#"set -eo pipefail
kubectl() {
    case "$*" in
        *--dry-run*|get*|describe*|explain*|wait*|exec*|*logs*) ;;
        *) set -- "$@" --dry-run=server ;;
    esac
    "$KUBECTL" --cache-dir cache --namespace "$OWN_NAMESPACE" "$@"
}
"#;

/// The manual's commands of one program, in the order of their pages.
fn commands_of(program: &str) -> Vec<String> {
    let pages = fs::read_dir(repository().join("docs"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let mut pages: Vec<_> = pages
        .filter(|path| path.is_file())
        .chain([repository().join("README.md")])
        .collect();
    pages.sort();
    let text: String = pages
        .iter()
        .map(|path| fs::read_to_string(path).unwrap())
        .collect();
    let start = format!("    {program} ");
    let commands: Vec<String> = text
        .replace("\\\n", "")
        .lines()
        .filter(|line| line.starts_with(&start))
        .map(Into::into)
        .collect();
    assert!(commands.len() >= 5, "{commands:#?}");
    commands
}

#[test]
fn the_helm_commands_of_the_manual_work() {
    for line in commands_of("helm") {
        let line = line
            .replace("REGISTRY", "registry.example")
            .replace('…', "replicas=1");
        let mut command = Command::new(helm().unwrap());
        command
            .args(line.split_whitespace().skip(1))
            .arg(if line.contains("uninstall") {
                "--dry-run"
            } else {
                "--dry-run=server"
            });
        output_of(
            command
                .current_dir(repository())
                .env("KUBECONFIG", office().cluster.kubeconfig()),
        )
        .unwrap();
    }
}

#[test]
fn the_curl_commands_of_the_manual_work() {
    /// Every host name leads to the server itself, and every HTTP error counts.
    const CURL: &str = r#"set -eo pipefail
        curl() { command curl --noproxy '*' --connect-to ::127.0.0.1: --dump-header head "$@" && grep -q '^HTTP/1.1 20' head; }
        echo '{"action": "Ping"}' > call.json
    "#;
    const PATIENCE: Duration = Duration::from_mins(1);
    packages::ensure(&[packages::MANUAL]).unwrap();
    let hosts = BareHosts::start("curl", 3).unwrap();
    let active = hosts.wait_whole(PATIENCE).unwrap();
    let mut hash = None;
    wait_until("a configuration to be listed", PATIENCE, || {
        let listed = hosts.ask(active, "/v1/configurations")?;
        hash = listed
            .split('"')
            .skip_while(|word| *word != "hash")
            .nth(2)
            .map(str::to_owned);
        Ok(hash.is_some())
    })
    .unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut transaction = 0;
    for line in commands_of("curl") {
        let line = line
            .replace("HASH", hash.as_ref().unwrap())
            .replace("office-2026-12-01T08-00-00Z", "*")
            .replace("actions/7", &format!("actions/{transaction}"))
            .replace("office-1", &format!("pbx-{}", (active + 1) % 3));
        let mut shell = hosts.host(active).command("bash");
        let answer = output_of(
            shell
                .args(["-c", &format!("{CURL}{line}")])
                .current_dir(&folder)
                .env("TOKEN", TOKEN),
        )
        .unwrap();
        let answer: serde_json::Value = serde_json::from_str(&answer).unwrap_or_default();
        transaction = answer["id"].as_u64().unwrap_or(transaction);
    }
}

#[test]
fn the_kubectl_commands_of_the_manual_work() {
    let office = office();
    let node = office.active_pod().unwrap().node.to_string();
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(
        repository().join("examples"),
        folder.path().join("examples"),
    )
    .unwrap();
    let commands: Vec<String> = commands_of("kubectl")
        .into_iter()
        .filter(|line| !LEFT_OUT.iter().any(|word| line.contains(word)))
        // The last step of a key rotation needs the first to be stored.
        .filter(|line| !line.contains(r#""op":"move""#))
        .collect();
    assert!(commands.len() >= 30, "{commands:#?}");
    let failures = commands.iter().filter_map(|line| {
        let script = KUBECTL.to_owned()
            + &line
                .replace("NAMESPACE", NAMESPACE)
                .replace("NODE", &node)
                .replace("phones-0", "office-0");
        let mut shell = Command::new("bash");
        shell.args(["-c", &script]).current_dir(&folder);
        shell
            .env("KUBECTL", kubectl().unwrap())
            .env("KUBECONFIG", office.cluster.kubeconfig())
            .env("OWN_NAMESPACE", NAMESPACE);
        output_of(&mut shell)
            .err()
            .map(|error| format!("{error:#}"))
    });
    let failures: Vec<String> = failures.collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
