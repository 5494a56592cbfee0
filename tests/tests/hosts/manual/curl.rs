//! Runs the manual's curl commands, as they are printed.

use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, BareSettings, TOKEN, wait_for_other};
use pbx_tests::manual::commands_of;
use pbx_tests::packages;
use pbx_tests::progress::output_of;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

#[test]
fn the_curl_commands_of_the_manual_work() {
    /// Every host name leads to the server itself, and every HTTP error counts.
    const CURL: &str = r#"set -eo pipefail
        curl() { command curl --noproxy '*' --connect-to ::127.0.0.1: --dump-header head "$@" && grep -q '^HTTP/1.1 20' head; }
        echo '{"action": "Ping"}' > call.json
    "#;
    packages::ensure(&[packages::MANUAL]).unwrap();
    let users = pbx_tests::ari::CONFIGURATION.replace("sample", "choose-one");
    let hosts = BareHosts::start_with(BareSettings {
        has_ari: true,
        files: vec![("ari.conf".into(), users)],
        ..BareSettings::plain("curl", 3)
    })
    .unwrap();
    let mut active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let mut transaction = 0;
    for line in commands_of("curl").unwrap() {
        let standby = (active + 1) % 3;
        let line = line
            .replace("office-2026-12-01T08-00-00Z", "*")
            .replace("actions/7", &format!("actions/{transaction}"))
            .replace("office-1", &format!("pbx-{standby}"));
        let mut shell = hosts.host(active).command("bash");
        let answer = output_of(
            shell
                .args(["-c", &format!("{CURL}{line}")])
                .current_dir(&folder)
                .envs([("TOKEN", TOKEN), ("READ_TOKEN", TOKEN)]),
        )
        .unwrap();
        let answer: serde_json::Value = serde_json::from_str(&answer).unwrap_or_default();
        transaction = answer["id"].as_u64().unwrap_or(transaction);
        // The answer comes before the move, and the next commands are for the new active.
        if line.contains("/v1/actions/switchover") {
            wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
            active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            assert_eq!(active, standby);
        }
    }
}
