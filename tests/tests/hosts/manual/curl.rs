//! Runs the manual's curl commands, as they are printed.

use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, TOKEN};
use pbx_tests::cluster::wait_until;
use pbx_tests::manual::commands_of;
use pbx_tests::packages;
use pbx_tests::progress::output_of;

#[test]
fn the_curl_commands_of_the_manual_work() {
    /// Every host name leads to the server itself, and every HTTP error counts.
    const CURL: &str = r#"set -eo pipefail
        curl() { command curl --noproxy '*' --connect-to ::127.0.0.1: --dump-header head "$@" && grep -q '^HTTP/1.1 20' head; }
        echo '{"action": "Ping"}' > call.json
    "#;
    const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
    packages::ensure(&[packages::MANUAL]).unwrap();
    let hosts = BareHosts::start("curl", 3).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let mut hash = None;
    wait_until("a configuration to be listed", WAIT_TIMEOUT, || {
        let listed = hosts.http_get(active, "/v1/configurations")?;
        hash = listed
            .split('"')
            .skip_while(|word| *word != "hash")
            .nth(2)
            .map(str::to_owned);
        Ok(hash.is_some())
    })
    .unwrap();
    // The commands of the trash need a deletion, and are for a standby.
    let standby = (active + 1) % 3;
    for (command, metric) in [
        ("put CF 100 200", "pbxha_astdb_keys"),
        ("del CF 100", "pbxha_trash_keys"),
    ] {
        hosts
            .console(active, &format!("database {command}"))
            .unwrap();
        wait_until("the standby to follow", WAIT_TIMEOUT, || {
            Ok(hosts.metric(standby, metric)? > 0.0
                && hosts.metric(standby, "pbxha_astdb_lag_seconds")? <= 0.0)
        })
        .unwrap();
    }
    let folder = tempfile::tempdir().unwrap();
    let mut transaction = 0;
    for line in commands_of("curl").unwrap() {
        let line = line
            .replace("HASH", hash.as_ref().unwrap())
            .replace("office-2026-12-01T08-00-00Z", "*")
            .replace("actions/7", &format!("actions/{transaction}"))
            .replace("office-1", &format!("pbx-{standby}"));
        let asked = if line.contains("/v1/trash") {
            standby
        } else {
            active
        };
        let mut shell = hosts.host(asked).command("bash");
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
