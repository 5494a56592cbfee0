//! `apply -f DIRECTORY` and `cp`, and what mode Host needs without further settings.

mod extended {
    use std::fs;
    use std::net::{Ipv4Addr, SocketAddrV4};
    use std::path::Path;
    use std::process::Command;

    use pbx_tests::asterisk_chroot;
    use pbx_tests::brought::{Office, Places};
    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::{Ran, kubectl_pbx};
    use pbx_tests::http;
    use pbx_tests::progress::output_of;
    use serde_json::{Value, json};

    use crate::shop::{PJSIP, Shop, TIMEOUT};

    const VIP: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 201);
    const ECHO: &str = "[office]\nexten => 100,1,Answer()\n same => n,Echo()\n";

    fn run(shop: &Shop, words: &[&str]) -> Ran {
        kubectl_pbx(shop.cluster, shop.namespace, words).unwrap()
    }

    fn apply(shop: &Shop, directory: &Path, more: &[&str]) -> Ran {
        let words = ["apply", "-f", directory.to_str().unwrap(), "--timeout=4m"];
        run(shop, &[&words[..], more].concat())
    }

    fn append(path: &Path, text: &str) {
        let before = fs::read_to_string(path).unwrap_or_default();
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, before + text).unwrap();
    }

    /// Debian's whole /etc/asterisk with a small office, whose phones are in a subdirectory.
    fn write_office(directory: &Path) {
        let debians = asterisk_chroot::rootfs().unwrap().join("etc/asterisk/.");
        output_of(Command::new("cp").arg("-r").args([&debians, directory])).unwrap();
        for (path, bytes) in Office::Small.files(&Places::of_server(VIP)).unwrap() {
            if let Some(name) = path.strip_prefix("/etc/asterisk/") {
                fs::write(directory.join(name), bytes).unwrap();
            }
        }
        append(&directory.join("pjsip.conf"), "#include pjsip.d/*.conf\n");
        let phone = "[101]\ntype=auth\nusername=101\npassword=first-word\n";
        append(&directory.join("pjsip.d/101.conf"), phone);
    }

    fn assert_clients_reach_the_active(shop: &Shop) {
        let address = shop.kubectl("get service shop-clients -o jsonpath={.spec.clusterIP}");
        let address = SocketAddrV4::new(address.unwrap().parse().unwrap(), 8081);
        let token = http::token_of(shop.cluster, shop.namespace, "shop").unwrap();
        for node in shop.cluster.nodes() {
            let from = shop.cluster.netns_of_node(*node);
            wait_until("the active's answer", TIMEOUT, || {
                let said = http::get_with_token(&from, address, "/status", &token);
                Ok(said.is_ok_and(|it| it.contains(r#""role": "active""#)))
            })
            .unwrap();
        }
    }

    #[test]
    fn debians_directory_serves_in_mode_host_and_each_edit_tells_its_result() {
        let network = json!({"mode": "Host", "vip": [{"address": format!("{VIP}/24")}]});
        let settings = json!({"network": network, "asterisk.config.configMap": "shop-files", "doors.http.requireToken": false});
        let shop = Shop::new("directory", &json!({}), &settings);
        shop.kubectl(
            "label namespace directory --overwrite pod-security.kubernetes.io/enforce=privileged",
        )
        .unwrap();
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path();
        write_office(directory);

        let printed = apply(&shop, directory, &["-o", "yaml"]);
        printed.assert(
            0,
            &["kind: Secret", "shop-files-pjsip-d", "Nothing was changed"],
        );
        let for_git = ["--server-side", "--dry-run=server", "-n", shop.namespace];
        shop.cluster.apply_text(&for_git, &printed.output).unwrap();
        assert!(shop.kubectl("get configmap shop-files").is_err());

        apply(&shop, directory, &[]).assert(
            0,
            &[
                &format!("bind = {VIP}"),
                "samples are left out",
                "is in effect on",
            ],
        );
        shop.wait("Healthy", "");
        let maps = shop.kubectl("get configmaps -o yaml").unwrap();
        assert!(
            maps.contains("Echo()") && !maps.contains("first-word") && !maps.contains("1234,Ann")
        );
        let pods = ["shop-0", "shop-1"]
            .map(|it| shop.cluster.running_pod(shop.namespace, it).unwrap().node);
        let client = *shop
            .cluster
            .nodes()
            .iter()
            .find(|it| !pods.contains(it))
            .unwrap();
        let (from, own) = (
            shop.cluster.netns_of_node(client),
            shop.cluster.address_of(client),
        );
        let call =
            |number| Call::begin_with_audio(&from, own, SocketAddrV4::new(VIP, 5060), number);
        call("100").unwrap().hang_up().unwrap();
        assert_clients_reach_the_active(&shop);

        append(
            &directory.join("extensions.conf"),
            "exten => 7,1,Goto(100,1)\n",
        );
        apply(&shop, directory, &[]).assert(0, &["+exten => 7,1,Goto(100,1)"]);
        call("7").unwrap().hang_up().unwrap();

        let phone = directory.join("pjsip.d/101.conf");
        let good = fs::read_to_string(&phone)
            .unwrap()
            .replace("first", "second");
        fs::write(&phone, &good).unwrap();
        let ran = apply(&shop, directory, &[]);
        ran.assert(0, &["pjsip.d/101.conf"]);
        assert!(!ran.output.contains("-word"), "{ran:?}");
        run(&shop, &["console", "pjsip show auth 101"]).assert(0, &["second-word"]);

        for (mistake, words) in [
            ("[102]\ntype=endpoint\nalow=ulaw\n", "102"),
            ("[103\n", "101.conf:5"),
        ] {
            fs::write(&phone, format!("{good}{mistake}")).unwrap();
            apply(&shop, directory, &[]).assert(1, &["refuses the files", words]);
        }
        fs::write(&phone, good).unwrap();
        apply(&shop, directory, &[]).assert(0, &["is in effect on"]);

        run(&shop, &["switchover", "--yes"]).assert(0, &[]);
        call("7").unwrap().hang_up().unwrap();
        assert_clients_reach_the_active(&shop);
    }

    #[test]
    fn a_file_that_moves_into_a_new_secret_is_never_missing_and_cp_finds_the_active() {
        let voicemail = "[default]\n100 => 4711,Ann\n";
        let files = json!({"pjsip.conf": PJSIP, "extensions.conf": ECHO, "voicemail.conf": voicemail, "old.conf": ""});
        let shop = Shop::new("directory-pod", &files, &json!({}));
        let before = shop.wait("Healthy", "").config_hash.unwrap();
        let scratch = tempfile::tempdir().unwrap();
        let directory = &scratch.path().join("asterisk");
        for (name, text) in files.as_object().unwrap() {
            append(&directory.join(name), text.as_str().unwrap());
        }
        apply(&shop, directory, &[])
            .assert(0, &["pods are replaced", &format!("{before} is in effect")]);
        assert!(
            !shop
                .kubectl("get configmap shop -o yaml")
                .unwrap()
                .contains("4711")
        );
        let versions = run(&shop, &["versions", "-o", "json"]).json().unwrap();
        assert_eq!(versions["items"].as_array().unwrap().len(), 1, "{versions}");
        fs::remove_file(directory.join("old.conf")).unwrap();
        apply(&shop, directory, &[]).assert(0, &["Removed: old.conf"]);

        let (prompt, copy) = (
            scratch.path().join("welcome.ulaw"),
            scratch.path().join("copy"),
        );
        let audio: Vec<u8> = (0..3_000_000_u32).map(|it| (it % 251) as u8).collect();
        fs::write(&prompt, &audio).unwrap();
        let cp = |from: &str, to: &str| run(&shop, &["cp", from, to]);
        let [prompt, to] = [&prompt, &copy].map(|it| it.to_str().unwrap());
        cp(prompt, ":/tmp/").assert(1, &["is not replicated"]);
        cp(prompt, ":/var/lib/asterisk/sounds/custom/").assert(0, &[]);
        run(&shop, &["switchover", "--yes"]).assert(0, &[]);
        cp(":/var/lib/asterisk/sounds/custom/none.ulaw", to).assert(1, &["No such file"]);
        assert!(!copy.exists());
        cp(":/var/lib/asterisk/sounds/custom/welcome.ulaw", to).assert(0, &[]);
        assert!(fs::read(&copy).unwrap() == audio);
    }

    #[test]
    fn the_commands_in_the_refusal_of_another_mode_keep_the_data() {
        let files = json!({"pjsip.conf": PJSIP.replace("0.0.0.0", &VIP.to_string())});
        let shop = Shop::new(
            "other-mode",
            &json!({"pjsip.conf": PJSIP}),
            &json!({"asterisk.storage": {}}),
        );
        shop.wait("Healthy", "");
        run(&shop, &["console", "database put CF 100 200"]).assert(0, &["successfully"]);
        let object: Value =
            serde_json::from_str(&shop.kubectl("get pbx shop -o json").unwrap()).unwrap();
        let mut spec = object["spec"].clone();
        spec["network"] = json!({"mode": "Host", "vip": [{"address": format!("{VIP}/24")}]});
        let object = json!({"apiVersion": object["apiVersion"], "kind": "PbxCluster", "metadata": {"name": "shop"}, "spec": spec});
        let refusal = shop
            .cluster
            .apply_text(&["-n", shop.namespace], &object.to_string());
        let refusal = format!("{:#}", refusal.unwrap_err());
        let delete = refusal
            .split('`')
            .find_map(|it| it.strip_prefix("kubectl delete"));

        shop.kubectl(&format!(
            "delete{}",
            delete.unwrap().replace("NAME", "shop")
        ))
        .unwrap();
        shop.kubectl(
            "label namespace other-mode --overwrite pod-security.kubernetes.io/enforce=privileged",
        )
        .unwrap();
        shop.set_files(&files);
        shop.apply(&object);
        wait_until("the key", TIMEOUT, || {
            Ok(run(&shop, &["console", "database get CF 100"])
                .output
                .contains("200"))
        })
        .unwrap();
    }
}
