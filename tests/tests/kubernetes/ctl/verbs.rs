//! The verbs that act, through the real kubectl and API server.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::Duration;

use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::{healthy, kubectl_pbx, plugin_command};
use pbx_tests::test_cluster::{NAME, NAMESPACE, TestCluster};

const TIMEOUT: Duration = Duration::from_secs(40);

#[test]
fn the_plugin_finds_token_and_active_by_itself() {
    let office = TestCluster::attach().unwrap();
    let run = |words: &[&str]| {
        kubectl_pbx(
            &office.cluster,
            NAMESPACE,
            &[&["--pbx", NAME], words].concat(),
        )
        .unwrap()
    };
    let (active, standby) = (
        office.active().unwrap(),
        office.standbys().unwrap().remove(0),
    );
    healthy(|| run(&["status"])).assert(0, &[&format!("office: healthy. {active} is active")]);
    healthy(|| run(&["status", "-A"])).assert(0, &["NAMESPACE", &active]);
    run(&["status", "--as", "nobody"]).assert(1, &["forbidden"]);
    kubectl_pbx(&office.cluster, "default", &["status"])
        .unwrap()
        .assert(1, &["no PbxCluster in the namespace default"]);

    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("a.tar.gz");
    run(&["console", "--", "database", "put", "plugin", "it's", "200"])
        .assert(0, &["successfully"]);
    run(&["backup", archive.to_str().unwrap()]).assert(0, &[]);
    run(&["console", "database deltree plugin"]).assert(0, &["1 database entries removed"]);

    run(&["pause"]).assert(0, &[]);
    let refused = run(&["switchover"]);
    run(&["resume"]).assert(0, &[]);
    refused.assert(1, &["paused"]);
    run(&["switchover", &standby]).assert(0, &[&format!("{standby} is active")]);
    run(&["restore", archive.to_str().unwrap()]).assert(0, &[]);
    run(&["console", "database deltree plugin"]).assert(0, &["1 database entries removed"]);
    run(&["status", "--wait"]).assert(0, &[]);

    office.wait_healthy().unwrap();
}

mod extended {
    use pbx_tests::scenario::planned_moves::write_files;
    use pbx_tests::test_cluster::CONFIG_MAP;
    use serde_json::json;

    use super::*;

    #[test]
    fn an_earlier_version_is_listed_compared_and_put_back() {
        let office = TestCluster::attach().unwrap();
        let run = |words: &[&str]| {
            let words = [&["--pbx", NAME], words].concat();
            kubectl_pbx(&office.cluster, NAMESPACE, &words).unwrap()
        };
        let files = || {
            let get = [
                "get",
                "configmap",
                CONFIG_MAP,
                "-n",
                NAMESPACE,
                "-o=jsonpath={.data}",
            ];
            office.cluster.kubectl(&get).unwrap()
        };
        let (old, before) = (
            office.wait_healthy().unwrap().status.config_hash.unwrap(),
            files(),
        );
        let changed = json!({"extensions.conf": "[default]\nexten => 1,1,NoOp(second)\n", "further.conf": "[a]\n"});
        write_files(&office, &changed).unwrap();
        run(&["apply"]).assert(0, &["fetch their files now"]);
        let mut new = String::new();
        wait_until("the second version", 4 * TIMEOUT, || {
            let listed = run(&["versions", "-o", "json"]).json()?;
            let newest = listed["items"]
                .as_array()
                .and_then(|it| it.last()?["hash"].as_str());
            newest.unwrap_or(&old).clone_into(&mut new);
            Ok(new != old && office.watcher.view().status.config_hash.as_ref() == Some(&new))
        })
        .unwrap();
        run(&["versions"]).assert(0, &[&old, "extensions.conf; further.conf"]);
        run(&["versions", &new]).assert(0, &["+exten => 1,1,NoOp(second)"]);

        write_files(&office, &json!({"pjsip.conf": "[udp\n"})).unwrap();
        run(&["apply", "--version", &old]).assert(1, &["your last edit of pjsip.conf"]);
        run(&["apply", "--version", &old, "--yes"]).assert(0, &[&format!("{old} is in effect")]);
        assert_eq!(files(), before);
        office.wait_healthy().unwrap();
    }

    #[test]
    fn the_key_is_rotated_without_a_move() {
        let office = TestCluster::attach().unwrap();
        let run = |words: &[&str]| {
            kubectl_pbx(
                &office.cluster,
                NAMESPACE,
                &[&["--pbx", NAME], words].concat(),
            )
            .unwrap()
        };
        let key = || {
            office
                .cluster
                .kubectl(&[
                    "get",
                    "secret",
                    "office-heartbeat",
                    "-n",
                    NAMESPACE,
                    "-o=jsonpath={.data.key}{.data.key-next}",
                ])
                .unwrap()
        };
        let (old_key, epoch) = (
            key(),
            run(&["status", "-o", "json"]).json().unwrap()["lastMoves"][0]["epoch"].clone(),
        );
        run(&["rotate-key"]).assert(0, &[]);
        assert_ne!(key(), old_key);
        // As text, or `join-file` could not carry a server's key.
        let text = data_encoding::BASE64.decode(key().as_bytes()).unwrap();
        let random = data_encoding::BASE64URL_NOPAD.decode(&text).unwrap();
        assert_eq!(random.len(), 32);
        assert_eq!(
            run(&["status", "-o", "json"]).json().unwrap()["lastMoves"][0]["epoch"],
            epoch
        );
        office.wait_healthy().unwrap();
    }

    #[test]
    fn the_port_of_the_page_outlives_the_pod_behind_it() {
        let office = TestCluster::attach().unwrap();
        let mut command = plugin_command(&office.cluster).unwrap();
        let mut ui = command
            .args(["ui", "--no-browser", "-n", NAMESPACE, "--pbx", NAME])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut url = String::new();
        BufReader::new(ui.stdout.take().unwrap())
            .read_line(&mut url)
            .unwrap();
        let answering_pod = || {
            let text = ureq::get(
                url.trim()
                    .replace("/ui/#token=", "/v1/status?access_token="),
            )
            .config()
            .proxy(None)
            .timeout_global(Some(TIMEOUT))
            .build()
            .call()
            .ok()?
            .into_body()
            .read_to_string()
            .ok()?;
            let status: serde_json::Value = serde_json::from_str(&text).ok()?;
            Some((status["node"].as_str()?.to_owned(), status["uid"].clone()))
        };
        let outcome = (|| {
            let (pod, uid) =
                answering_pod().ok_or_else(|| anyhow::anyhow!("nothing answers at {url}"))?;
            office
                .cluster
                .kubectl(&["delete", "pod", &pod, "-n", NAMESPACE])?;
            wait_until("another pod answers", TIMEOUT, || {
                Ok(answering_pod().is_some_and(|(_, other)| other != uid))
            })
        })();
        ui.kill().unwrap();
        ui.wait().unwrap();
        outcome.unwrap();
        office.wait_healthy().unwrap();
    }
}
