//! Runs the manual's kubectl and helm commands, as they are printed. A command that changes Kubernetes is a dry run at
//! the API server. Leaves out commands that never end or need the reader's own objects and files: see `EXCLUDED`.
//! The tutorial's commands have a test of their own.

use std::process::Command;

use pbx_tests::manual::commands_of;
use pbx_tests::progress::output_of;
use pbx_tests::test_cluster::{NAMESPACE, repository};
use pbx_tests::tools::{helm, kubectl};
use pbx_tests::tutorial;
use pbx_tests::{http, programs};

use crate::support::test_cluster;

const EXCLUDED: [&str; 11] = [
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
        pbx\ *)
            # The plugin has no dry run of every verb. It refuses a wrong verb or flag before it comes to --help.
            shift; local words=()
            for word; do [ "$word" != -- ] || break; words+=("$word"); done
            "$PBXCTL" "${words[@]}" --help; return ;;
        *--dry-run*|get*|describe*|explain*|wait*|exec*|*logs*) ;;
        *) set -- "$@" --dry-run=server ;;
    esac
    "$KUBECTL" --cache-dir cache --namespace "$OWN_NAMESPACE" "$@"
}
"#;

#[test]
fn the_helm_commands_of_the_manual_work() {
    for line in commands_of("helm").unwrap() {
        let line = line
            // `install::registry` installs from a real registry.
            .replace("oci://REGISTRY/pbx-ha", "charts/pbx-ha")
            .replace("REGISTRY", "registry.example")
            .replace('…', "replicas=1");
        let mut command = Command::new(helm().unwrap());
        command
            .args(
                line.split_whitespace()
                    .skip(1)
                    .map(|word| word.trim_matches('\'')),
            )
            .arg(if line.contains("uninstall") {
                "--dry-run"
            } else {
                "--dry-run=server"
            });
        output_of(
            command
                .current_dir(repository())
                .env("KUBECONFIG", test_cluster().cluster.kubeconfig()),
        )
        .unwrap();
    }
}

#[test]
fn the_kubectl_commands_of_the_manual_work() {
    let office = test_cluster();
    let node = office.active_pod().unwrap().node.to_string();
    let folder = tempfile::tempdir().unwrap();
    std::os::unix::fs::symlink(
        repository().join("examples"),
        folder.path().join("examples"),
    )
    .unwrap();
    // The manual fetches it by curl, through a port-forward.
    let pod = office.pod("office-1").unwrap().network_namespace();
    let token = http::token_of(&office.cluster, NAMESPACE, "office").unwrap();
    let flight = http::get_bytes(&pod, http::LOCAL, "/debug/flight", &token).unwrap();
    std::fs::write(folder.path().join("office-1.pbxflight"), flight).unwrap();
    let commands: Vec<String> = commands_of("kubectl")
        .unwrap()
        .into_iter()
        .filter(|line| !EXCLUDED.iter().any(|word| line.contains(word)))
        .filter(|line| !tutorial::commands().contains(line))
        // The last step of a key rotation needs the first to be stored.
        .filter(|line| !line.contains(r#""op":"move""#))
        .collect();
    assert!(commands.len() >= 30, "{commands:#?}");
    let failures = commands.iter().filter_map(|line| {
        let script = KUBECTL.to_owned()
            + &line
                .replace("NAMESPACE", NAMESPACE)
                .replace("NODE", &node)
                // That command is for a Secret that was deleted.
                .replace("generic office-heartbeat", "generic deleted-heartbeat")
                .replace("phones-0", "office-0")
                .replace("pbx/phones", "pbx/office");
        let mut shell = Command::new("bash");
        shell.args(["-c", &script]).current_dir(&folder);
        shell
            .env("PBXCTL", programs::folder().unwrap().join("pbxctl"))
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
