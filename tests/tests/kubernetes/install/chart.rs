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
