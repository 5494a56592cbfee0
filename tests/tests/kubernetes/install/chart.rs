//! The chart's Helm lifecycle: it upgrades in place, uninstalling leaves the CRD and PBXs intact, and an operator under another
//! name takes them over only after the first is gone.

use std::time::Duration;

use pbx_tests::cluster::{Cluster, wait_until};
use pbx_tests::scenario::{kills, pods};
use pbx_tests::test_cluster::{
    NAMESPACE, OPERATOR_NAMESPACE, RELEASE, chart, helm, helm_in, install_chart,
};

use crate::support::test_cluster;

/// Release and namespace of another operator.
const OTHER: &str = "telephony";
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);

/// The other tests need the usual operator, and no second one.
struct RestoreOnFailure<'a>(&'a Cluster);

impl Drop for RestoreOnFailure<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let removed = helm_in(
                OTHER,
                self.0,
                &["uninstall", OTHER],
                &["--ignore-not-found"],
            );
            if let Err(error) = removed.and_then(|_| install_chart(self.0)) {
                eprintln!("cannot restore the operator: {error:#}");
            }
        }
    }
}

fn events(cluster: &Cluster) -> String {
    let of = "involvedObject.name=office,reason=LedByAnotherOperator";
    let columns = "jsonpath={.items[*].message}";
    let list = [
        "get",
        "events",
        "--namespace",
        NAMESPACE,
        "--field-selector",
        of,
        "-o",
        columns,
    ];
    cluster.kubectl(&list).unwrap_or_default()
}

#[test]
fn both_namespaces_enforce_restricted_pods() {
    let cluster = &test_cluster().cluster;
    for namespace in [NAMESPACE, OPERATOR_NAMESPACE] {
        let run = [
            "run",
            "intruder",
            "--image=localhost/none",
            "--dry-run=server",
            "--namespace",
            namespace,
        ];
        let error = cluster.kubectl(&run).unwrap_err().to_string();
        assert!(error.contains("violates PodSecurity"), "{error}");
    }
}

mod extended {
    use super::*;

    #[test]
    fn the_chart_is_taken_with_a_version_of_flux_and_as_a_dependency() {
        let (cluster, folder) = (&test_cluster().cluster, tempfile::tempdir().unwrap());
        let (path, version) = (folder.path().to_str().unwrap(), "0.7.0+4fda46fd8c4e");
        let umbrella = format!(
            "{{apiVersion: v2, name: all, version: 1.0.0, dependencies: [{{name: pbx-ha, version: '{version}', condition: pbx-ha.enabled}}]}}"
        );
        std::fs::write(folder.path().join("Chart.yaml"), umbrella).unwrap();
        let run = |words: &[&str]| {
            pbx_tests::progress::output_of(
                std::process::Command::new(pbx_tests::tools::helm().unwrap()).args(words),
            )
            .unwrap()
        };
        run(&[
            "package",
            &chart().unwrap(),
            "--version",
            version,
            "--destination",
            &format!("{path}/charts"),
        ]);
        let term = r#"pbx-ha.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms=[{"matchExpressions":[{"key":"a","operator":"Exists"}]},{"matchExpressions":[{"key":"b","operator":"Exists"}]}]"#;
        let render = |enabled| {
            run(&[
                "template",
                "all",
                path,
                "-n",
                "default",
                "--set",
                &format!(
                    "pbx-ha.enabled={enabled},pbx-ha.architectures={{arm64}},pbx-ha.crds.install=false"
                ),
                "--set-json",
                term,
            ])
        };
        assert_eq!(render(false).trim(), "");
        let objects = render(true);
        assert_eq!(objects.matches("key: kubernetes.io/arch").count(), 2);
        cluster
            .apply_text(&["--server-side", "--dry-run=server"], &objects)
            .unwrap();
    }

    #[test]
    fn a_pause_belongs_to_no_manager_that_flux_removes() {
        let shop = crate::shop::Shop::new(
            "own-pause",
            &serde_json::json!({"pjsip.conf": crate::shop::PJSIP}),
            &serde_json::json!({}),
        );
        shop.wait("Healthy", "");
        pbx_tests::ctl::kubectl_pbx(shop.cluster, shop.namespace, &["pause"])
            .unwrap()
            .assert(0, &[]);
        let owned = shop.kubectl("get pbx shop -o=jsonpath={.metadata.managedFields[?(@.manager=='pbxctl')].fieldsV1}").unwrap();
        assert!(owned.contains("f:paused"), "{owned}");
    }

    #[test]
    fn helm_upgrade_and_uninstall_leave_the_pbx_running() {
        let office = test_cluster();
        let original_uids = pods::pod_uids(office);
        let cluster = &office.cluster;
        let _restore = RestoreOnFailure(cluster);
        let set = ["--wait", "--timeout", "2m", "--set", "replicas=2"];
        helm(cluster, &["upgrade", RELEASE, &chart().unwrap()], &set).unwrap();
        assert_eq!(pods::pod_uids(office), original_uids);
        let budgets = [
            "get",
            "pdb",
            "-n",
            OPERATOR_NAMESPACE,
            "-o=jsonpath={..spec.minAvailable}",
        ];
        assert_eq!(cluster.kubectl(&budgets).unwrap().trim(), "1");

        let get_field = |kind: &str, name: &str, path: &str| {
            let output = format!("jsonpath={path}");
            let get = ["get", kind, name, "--namespace", NAMESPACE, "-o", &output];
            cluster.kubectl(&get)
        };
        let generation = || get_field("statefulset", "office", "{.metadata.generation}").unwrap();
        let before = generation();
        let options = ["--create-namespace", "--set", "crds.install=false"];
        let options = [&options[..], &["--wait", "--timeout", "2m"]].concat();
        helm_in(
            OTHER,
            cluster,
            &["install", OTHER, &chart().unwrap()],
            &options,
        )
        .unwrap();
        wait_until(
            "the Event that the first operator leads",
            WAIT_TIMEOUT,
            || {
                Ok(events(cluster)
                    .contains("operator pbx-ha-system/pbx-ha-operator leads this cluster"))
            },
        )
        .unwrap();
        assert_eq!(generation(), before, "one operator writes");

        let waiting = ["--wait", "--timeout", "2m"];
        helm(cluster, &["uninstall", RELEASE], &waiting).unwrap();
        wait_until("the other operator to lead", WAIT_TIMEOUT, || {
            let role = get_field("rolebinding", "office-heartbeat-key", "{.roleRef.name}");
            // The binding is deleted and made anew, since its `roleRef` cannot change.
            Ok(role.is_ok_and(|role| role.starts_with(OTHER)))
        })
        .unwrap();
        kills::kill_asterisk(office).unwrap();
        office.wait_healthy().unwrap();
        assert_eq!(pods::pod_uids(office), original_uids);

        helm_in(OTHER, cluster, &["uninstall", OTHER], &waiting).unwrap();
        cluster
            .kubectl(&["delete", "namespace", OTHER, "--wait=false"])
            .unwrap();
        install_chart(cluster).unwrap();
        office.wait_healthy().unwrap();
        assert_eq!(pods::pod_uids(office), original_uids);
        kills::kill_asterisk(office).unwrap();
    }
}
