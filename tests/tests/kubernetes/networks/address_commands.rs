//! The container `commands`. `hosts/networks/elastic_ip.rs` tests what the commands do to calls.

mod extended {
    use std::fs;
    use std::path::PathBuf;
    use std::time::Duration;

    use pbx_crds::PbxClusterStatus;
    use pbx_crds::address_commands::CONTAINER;
    use pbx_tests::asterisk_chroot::IMAGE;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::test_cluster::{self, is_healthy_and_current};
    use pbx_tests::watcher::Watcher;
    use rustix::process::Signal;

    use crate::support::test_cluster;

    const NAMESPACE: &str = "pbx-commands";
    const WAIT_TIMEOUT: Duration = Duration::from_mins(2);
    /// Each node's "cloud" is a file in its HOME. RTP is not fenced, and that warning must not hide the commands' problems.
    const MANIFEST: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: {name: desk-asterisk}
data:
  pjsip.conf: |
    [udp]
    type=transport
    bind=$(PBXHA_ADDRESS):5060
---
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: desk}
spec:
  asterisk: {config: {configMap: desk-asterisk}}
  nodeValues: [{values: {SITE: "a; b"}}]
  network:
    mode: Host
    fence: {ports: [{port: 5060}]}
    waitForTraffic: 1s
    commands:
      check: [sh, -c, 'test ! -e "$HOME/holder" || { read -r line < "$HOME/holder"; echo "$line"; }']
      expect: $(PBXHA_NODE) $(PBXHA_SITE) made-up
      take: [sh, -c, 'echo "$1 $PBXHA_SITE $TOKEN" > "$HOME/holder"', sh, $(PBXHA_NODE)]
      container: {image: IMAGE, envFrom: [{secretRef: {name: cloud}}]}
"#;

    fn reason(status: &PbxClusterStatus, type_: &str) -> String {
        let found = status.conditions.iter().find(|one| one.type_ == type_);
        found.map_or_else(String::new, |one| format!("{} {}", one.status, one.reason))
    }

    #[test]
    fn asterisk_runs_without_the_container_which_alone_has_the_credentials_and_takes_the_address() {
        let cluster = &test_cluster().cluster;
        let kubectl = |words: &[&str]| cluster.kubectl(&[&["-n", NAMESPACE], words].concat());
        test_cluster::remove_namespace(cluster, NAMESPACE).unwrap();
        test_cluster::create_namespace(cluster, NAMESPACE).unwrap();
        let privileged = "pod-security.kubernetes.io/enforce=privileged";
        kubectl(&["label", "namespace", NAMESPACE, "--overwrite", privileged]).unwrap();
        let watcher = Watcher::start(cluster, NAMESPACE, "desk").unwrap();
        let manifest = MANIFEST.replace("IMAGE", IMAGE);
        cluster.apply_text(&["-n", NAMESPACE], &manifest).unwrap();

        let without_secret = watcher.wait_until("the problems", WAIT_TIMEOUT, |view| {
            reason(&view.status, "Available") == "False AddressElsewhere"
                && reason(&view.status, "Redundant") == "False CommandFailed"
                && view.status.nodes.iter().any(|it| it.detail == "Serving")
        });
        let first = without_secret.unwrap().status.active.unwrap();
        let entry = "--from-literal=TOKEN=made-up";
        kubectl(&["create", "secret", "generic", "cloud", entry]).unwrap();
        let healthy = watcher.wait_until("a healthy PBX", WAIT_TIMEOUT, is_healthy_and_current);
        assert_eq!(healthy.unwrap().status.active.as_ref(), Some(&first));

        let of = |pod: &str, container: &str, path: &str| {
            let pod = cluster.running_pod(NAMESPACE, pod).unwrap();
            let pid = pod.container(container).unwrap().init_pid;
            PathBuf::from(format!("/proc/{pid}/{path}"))
        };
        for (container, expected) in [
            (CONTAINER, (true, true)),
            ("sidecar", (false, true)),
            ("asterisk", (false, false)),
        ] {
            let environment = fs::read_to_string(of(&first, container, "environ")).unwrap();
            let socket = of(&first, container, "root/run/pbx-ha-commands/socket");
            let found = (environment.contains("made-up"), socket.exists());
            assert_eq!(found, expected, "{container}");
        }

        let second = if first == "desk-0" {
            "desk-1"
        } else {
            "desk-0"
        };
        let holder = of(second, CONTAINER, "root/tmp/holder");
        assert!(!holder.exists(), "a standby has taken the address");
        let pod = cluster.running_pod(NAMESPACE, &first).unwrap();
        let asterisk = pod.processes_of("asterisk").unwrap().remove(0);
        asterisk.signal(Signal::KILL).unwrap();
        wait_until("the successor's take", WAIT_TIMEOUT, || {
            let taken = fs::read_to_string(&holder).unwrap_or_default();
            Ok(taken == format!("{second} a; b made-up\n"))
        })
        .unwrap();
        test_cluster::remove_namespace(cluster, NAMESPACE).unwrap();
    }
}
