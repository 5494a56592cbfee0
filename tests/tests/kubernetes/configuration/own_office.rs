//! What an office brings along: passwords in a Secret, its time zone, a prompt, and a script in Python.

mod extended {
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::kubectl_pbx;
    use pbx_tests::images::dockerfiles::build_with_python;
    use serde_json::json;

    use crate::shop::{PJSIP, Shop, TIMEOUT};

    const SHELL: &str =
        "cli() { asterisk -C /run/pbx-ha/config/current/asterisk.conf -rx \"$1\"; };";

    fn shell(shop: &Shop, pod: &str, script: &str) -> anyhow::Result<String> {
        let script = format!("{SHELL} {script}");
        shop.cluster.kubectl(&[
            "exec",
            pod,
            "-n",
            shop.namespace,
            "-c",
            "asterisk",
            "--",
            "sh",
            "-ec",
            &script,
        ])
    }

    #[test]
    fn a_password_comes_from_a_secret_and_shows_nowhere() {
        let auth = "[100]\ntype=auth\nusername=100\npassword=$(PBXHA_PHONE_100)\n[100]\ntype=aor\nmax_contacts=$(PBXHA_CONTACTS)\n";
        let shop = Shop::new(
            "own-secret",
            &json!({"pjsip.conf": format!("{PJSIP}{auth}")}),
            &json!({"asterisk.config.secrets": ["passwords"]}),
        );
        let set = |values| {
            shop.apply(&json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "passwords"}, "stringData": values}));
            // A changed pod makes the kubelet update its volumes now, and not within a minute.
            shop.kubectl(&format!(
                "annotate pods --all --overwrite now={}",
                fastrand::u32(..)
            ))
            .ok();
        };
        let wait_password = |password: &str| {
            for pod in ["shop-0", "shop-1"] {
                wait_until(password, TIMEOUT, || {
                    Ok(shell(&shop, pod, "cli 'pjsip show auth 100'")
                        .is_ok_and(|it| it.contains(&format!(": {password}\n"))))
                })
                .unwrap();
            }
        };
        set(json!({"PHONE_100": "#exec hunter;--one\n", "CONTACTS": "2"}));
        shop.wait("Healthy", "");
        wait_password("#exec hunter;--one");
        set(json!({"PHONE_100": "hunter-two", "CONTACTS": "2"}));
        wait_password("hunter-two");
        set(json!({"PHONE_100": "hunter\nthree", "CONTACTS": "2"}));
        shop.wait("ConfigInvalid", "pjsip.conf:8: $(PBXHA_PHONE_100)");
        set(json!({"PHONE_100": "hunter-four", "CONTACTS": "hunter-five"}));
        shop.wait("ConfigRejected", "max_contacts=(secret)");
        wait_password("hunter-two");

        let mut shown = shop
            .kubectl("get pbx,configmaps,events,pods,leases -o yaml")
            .unwrap();
        shown += &shop
            .kubectl("logs -l pbxha.dev/cluster=shop -c sidecar --tail=-1")
            .unwrap();
        shown += &kubectl_pbx(shop.cluster, shop.namespace, &["status", "-o", "json"])
            .unwrap()
            .output;
        let folder = tempfile::tempdir().unwrap();
        let report = folder.path().join("report.tar.gz");
        kubectl_pbx(
            shop.cluster,
            shop.namespace,
            &["report", report.to_str().unwrap()],
        )
        .unwrap()
        .assert(0, &[]);
        let unpacked = std::process::Command::new("tar")
            .arg("-xzOf")
            .arg(&report)
            .output()
            .unwrap();
        assert!(unpacked.status.success());
        shown += &String::from_utf8_lossy(&unpacked.stdout);
        assert_eq!(shown.lines().find(|line| line.contains("hunter")), None);
    }

    #[test]
    fn a_prompt_of_the_standby_and_a_folder_that_is_named_later_reach_both_pods() {
        const PROMPT: &str = "/var/lib/asterisk/sounds/custom/holiday.ulaw";
        const FOLDER: &str = "/var/lib/asterisk/sounds/hotel";
        let shop = Shop::new("own-folder", &json!({"pjsip.conf": PJSIP}), &json!({}));
        let status = shop.wait("Healthy", "");
        let active = status.active.unwrap();
        let pods: Vec<_> = status.nodes.iter().map(|it| it.name.clone()).collect();
        let standby = pods.iter().find(|it| **it != active).unwrap();
        let wait_everywhere = |script: &str| {
            let has_it = |pod: &String| shell(&shop, pod, script).is_ok();
            wait_until(script, 2 * TIMEOUT, || Ok(pods.iter().all(has_it))).unwrap();
        };
        shell(
            &shop,
            standby,
            &format!("head -c 4000 /dev/zero > {PROMPT}"),
        )
        .unwrap();
        wait_everywhere(&format!("test -s {PROMPT}"));

        let write = format!("mkdir {FOLDER} && head -c 4000 /dev/zero > {FOLDER}/welcome.ulaw");
        shell(&shop, &active, &write).unwrap();
        let variable = json!([{"name": "IS_NEW", "value": "yes"}]);
        shop.patch(&json!({"asterisk": {"copiedFolders": [FOLDER], "env": variable}}));
        wait_everywhere(&format!(
            "test -n \"$IS_NEW\" -a -s {FOLDER}/welcome.ulaw -a -s {PROMPT}"
        ));
    }

    #[test]
    fn local_time_a_custom_prompt_and_a_script_in_python_work() {
        // A node that boots imports the archive again, so it must last as long as the cluster.
        let cluster = &crate::support::test_cluster().cluster;
        let image = build_with_python(cluster.layout().run()).unwrap();
        cluster.load_images([&image]).unwrap();
        let dialplan = "[default]\nexten => 1,1,Answer()\n same => n,AGI(lookup.py)\n same => n,Playback(custom/welcome)\n\
                        same => n,Set(GLOBAL(SEEN)=${NAME} ${PLAYBACKSTATUS} ${STRFTIME(1909137600,,%H:%M)} ${STRFTIME(1893499200,,%H:%M)} ${STRFTIME(1909137600,UTC,%H:%M)})\n";
        let shop = Shop::new(
            "own-image",
            &json!({"pjsip.conf": PJSIP, "extensions.conf": dialplan}),
            &json!({
                "timeZone": "Asia/Jeruslem",
                "drills": {"schedule": "0 3 1 7 *"},
                "asterisk.image": "localhost/pbx-ha/python:1",
                "asterisk.volumes": [{"name": "scripts", "configMap": {"name": "scripts", "defaultMode": 0o555}}],
                "asterisk.volumeMounts": [{"name": "scripts", "mountPath": "/usr/share/asterisk/agi-bin"}],
            }),
        );
        let script = "#!/usr/bin/env python3\nimport sqlite3, ssl\nwhile input(): pass\nprint('SET VARIABLE NAME Ada', flush=True)\ninput()\n";
        shop.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "scripts"}, "data": {"lookup.py": script}}));
        shop.wait("InvalidSpec", "is no time zone");
        shop.patch(&json!({"timeZone": "Asia/Jerusalem"}));
        let active = shop
            .wait(
                "AsteriskIncomplete",
                "there is no sound custom/welcome: put its file",
            )
            .active
            .unwrap();
        shell(
            &shop,
            &active,
            "head -c 4000 /dev/zero > /var/lib/asterisk/sounds/custom/welcome.ulaw",
        )
        .unwrap();
        shop.wait("Healthy", "");
        shell(
            &shop,
            &active,
            "cli 'channel originate Local/1@default application Wait 5'",
        )
        .unwrap();
        // Noon in UTC, in July and in January of 2030.
        let seen = "cli 'dialplan show globals' | grep 'SEEN=Ada SUCCESS 15:00 14:00 12:00'";
        wait_until("the call", TIMEOUT, || {
            Ok(shell(&shop, &active, seen).is_ok())
        })
        .unwrap();
        let log = shop.kubectl(&format!("logs {active} -c sidecar")).unwrap();
        assert!(
            log.contains("-07-01T00:00:00Z"),
            "the drill is at 3 local time"
        );
    }
}
