//! The test by difference, on Kubernetes.

mod extended {
    use std::net::{Ipv4Addr, SocketAddrV4};
    use std::sync::Mutex;
    use std::{fs, thread};

    use anyhow::{Context as _, Result};
    use pbx_tests::asterisk_chroot;
    use pbx_tests::brought::{Client, Files, Office, Places, Platform, compare, plain_day};
    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::kubectl_pbx;
    use serde_json::{Map, Value, json};

    use crate::shop::{Shop, TIMEOUT};
    use crate::support::test_cluster;

    const FOLDER: &str = "/etc/asterisk/";

    struct Pods {
        shop: Shop,
        clients: [Client; 2],
        entries: Mutex<Map<String, Value>>,
    }

    impl Pods {
        fn plugin(&self, words: &[&str]) -> Result<String> {
            Ok(kubectl_pbx(self.shop.cluster, self.shop.namespace, words)?.output)
        }

        fn set_entries(&self, files: &Files) -> Result<()> {
            let mut entries = self.entries.lock().unwrap();
            for (path, bytes) in files {
                let name = path.strip_prefix(FOLDER);
                entries.extend(name.map(|it| (it.into(), String::from_utf8_lossy(bytes).into())));
            }
            let map = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "brought"}, "data": *entries});
            // kubectl's own annotation holds only 256 KiB.
            let options = ["--server-side", "-n", self.shop.namespace];
            self.shop
                .cluster
                .apply_text(&options, &map.to_string())
                .map(drop)
        }

        /// The others go into the active's pod.
        fn copy_others(&self, files: &Files) -> Result<()> {
            let active = self
                .shop
                .kubectl("get pbx shop -o jsonpath={.status.active}")?;
            for (path, bytes) in files.iter().filter(|(path, _)| !path.starts_with(FOLDER)) {
                let script = [
                    "sh",
                    "-ec",
                    r#"mkdir -p "${0%/*}"; printf %s "$1" > "$0""#,
                    path,
                    str::from_utf8(bytes)?,
                ];
                let exec = [
                    "exec",
                    &active,
                    "-n",
                    self.shop.namespace,
                    "-c",
                    "asterisk",
                    "--",
                ];
                self.shop.cluster.kubectl(&[&exec[..], &script].concat())?;
            }
            Ok(())
        }
    }

    impl Platform for Pods {
        fn clients(&self) -> [Client; 2] {
            self.clients.clone()
        }

        fn sip(&self) -> SocketAddrV4 {
            let address = self
                .shop
                .kubectl("get service shop -o jsonpath={.spec.clusterIP}");
            SocketAddrV4::new(address.unwrap().parse().unwrap(), 5060)
        }

        fn address(&self) -> Result<Ipv4Addr> {
            let address = self.shop.watcher.view().traffic.address;
            Ok(address.context("no pod serves")?.parse()?)
        }

        fn console(&self, command: &str) -> Result<String> {
            self.plugin(&["console", command])
        }

        fn write(&self, files: &Files) -> Result<()> {
            self.copy_others(files)?;
            self.set_entries(files)
        }

        fn drill(&self, call: &mut Call) -> Result<()> {
            self.shop.wait("Healthy", "");
            thread::scope(|scope| {
                scope.spawn(|| self.plugin(&["switchover", "--yes"]).unwrap());
                call.wait_reinvite(TIMEOUT)
            })
        }

        fn log(&self) -> Result<String> {
            (self.shop).kubectl("logs -l pbxha.dev/cluster=shop -c asterisk --tail=-1")
        }
    }

    /// The entries of `doors` that the status asks for.
    fn asked_doors(shop: &Shop) -> Value {
        let mut lines = Vec::new();
        wait_until("the status to name both lines", TIMEOUT, || {
            let said = shop.kubectl("get pbx shop -o jsonpath={.status}")?;
            let quoted = said.split('`').filter(|it| it.contains(": {enabled: true"));
            lines = quoted.map(str::to_owned).collect();
            lines.sort();
            lines.dedup();
            Ok(lines.len() == 2)
        })
        .unwrap();
        serde_yaml::from_str(&lines.join("\n")).unwrap()
    }

    fn assert_works_as_before(namespace: &'static str, office: Office) {
        let plain = plain_day("brought", office).unwrap();
        let cluster = &test_cluster().cluster;
        // The pods keep off the clients' machine, whose packets would otherwise come from its bridge.
        let [friend, stranger] = [0, 1].map(|at| cluster.nodes()[at]);
        let clients =
            [friend, stranger].map(|it| (cluster.netns_of_node(it), cluster.address_of(it)));
        let places = Places {
            friend: clients[0].1,
            keys: "/etc/asterisk",
            sounds: "/var/lib/asterisk/sounds",
        };
        let mut files = Files::new();
        let debians =
            fs::read_dir(asterisk_chroot::rootfs().unwrap().join("etc/asterisk")).unwrap();
        for entry in debians
            .flatten()
            .filter(|it| office == Office::Small && it.path().is_file())
        {
            files.insert(
                format!("{FOLDER}{}", entry.file_name().display()),
                fs::read(entry.path()).unwrap(),
            );
        }
        files.extend(office.files(&places).unwrap());
        let elsewhere = json!({"key": "kubernetes.io/hostname", "operator": "NotIn", "values": [friend.to_string()]});
        let settings = json!({
            "asterisk.config.configMap": "brought",
            "asterisk.copiedFolders": ["/var/lib/asterisk/agi-bin", "/var/lib/asterisk/sounds"],
            "asterisk.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms": [{"matchExpressions": [elsewhere]}],
        });
        let pods = Pods {
            shop: Shop::new(namespace, &json!({}), &settings),
            clients,
            entries: Mutex::default(),
        };
        pods.set_entries(&files).unwrap();
        if office == Office::Hosted {
            pods.shop.patch(&json!({"doors": asked_doors(&pods.shop)}));
            wait_until("the pods with those ports", TIMEOUT, || {
                let ports = pods
                    .shop
                    .kubectl("get pods -o jsonpath={..containerPort}")?;
                Ok(ports.matches("8089").count() == 2)
            })
            .unwrap();
        }
        match office {
            Office::Container => pods.shop.wait("AsteriskIncomplete", "1 of 1 standbys"),
            Office::Small | Office::Hosted => pods.shop.wait("Healthy", ""),
        };
        pods.copy_others(&files).unwrap();
        compare(&pods, office, &places, &plain).unwrap();
    }

    #[test]
    fn hosted_pbx_works_as_before() {
        assert_works_as_before("brought-hosted", Office::Hosted);
    }

    #[test]
    fn debians_whole_folder_works_as_before() {
        assert_works_as_before("brought-debian", Office::Small);
    }

    #[test]
    fn files_of_a_container_work_as_before() {
        assert_works_as_before("brought-container", Office::Container);
    }
}
