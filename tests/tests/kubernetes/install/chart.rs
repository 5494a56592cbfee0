//! The chart's Helm lifecycle: it upgrades in place, uninstalling leaves the CRD and PBXs intact, and an operator under another
//! name takes them over only after the first is gone.

use std::time::Duration;

use pbx_tests::cluster::{Cluster, wait_until};
use pbx_tests::office::{
    NAMESPACE, OPERATOR_NAMESPACE, RELEASE, chart, helm, helm_in, install_chart,
};
use pbx_tests::scenario::{kills, pods};

use crate::support::office;

/// Release and namespace of another operator.
const OTHER: &str = "telephony";
const PATIENCE: Duration = Duration::from_mins(1);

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

#[test]
fn upgrade_and_removal_leave_the_telephone_system_alone() {
    let office = office();
    let lives = pods::lives(office);
    let cluster = &office.cluster;
    let _restore = RestoreOnFailure(cluster);
    let set = ["--wait", "--timeout", "2m", "--set", "replicas=2"];
    helm(cluster, &["upgrade", RELEASE, &chart().unwrap()], &set).unwrap();
    assert_eq!(pods::lives(office), lives);

    let of_office = |kind: &str, name: &str, path: &str| {
        let output = format!("jsonpath={path}");
        let get = ["get", kind, name, "--namespace", NAMESPACE, "-o", &output];
        cluster.kubectl(&get)
    };
    let written = || of_office("statefulset", "office", "{.metadata.generation}").unwrap();
    let before = written();
    let options = ["--create-namespace", "--set", "crds.install=false"];
    let options = [&options[..], &["--wait", "--timeout", "2m"]].concat();
    helm_in(
        OTHER,
        cluster,
        &["install", OTHER, &chart().unwrap()],
        &options,
    )
    .unwrap();
    wait_until("word that the first operator leads", PATIENCE, || {
        Ok(events(cluster).contains("operator pbx-ha-system/pbx-ha-operator leads this cluster"))
    })
    .unwrap();
    assert_eq!(written(), before, "one operator writes");

    let waiting = ["--wait", "--timeout", "2m"];
    helm(cluster, &["uninstall", RELEASE], &waiting).unwrap();
    wait_until("the other operator to lead", PATIENCE, || {
        let role = of_office("rolebinding", "office-heartbeat-key", "{.roleRef.name}");
        // The binding is deleted and made anew, since its `roleRef` cannot change.
        Ok(role.is_ok_and(|role| role.starts_with(OTHER)))
    })
    .unwrap();
    kills::kill_asterisk(office).unwrap();
    office.wait_whole().unwrap();
    assert_eq!(pods::lives(office), lives);

    helm_in(OTHER, cluster, &["uninstall", OTHER], &waiting).unwrap();
    cluster
        .kubectl(&["delete", "namespace", OTHER, "--wait=false"])
        .unwrap();
    install_chart(cluster).unwrap();
    office.wait_whole().unwrap();
    assert_eq!(pods::lives(office), lives);
    kills::kill_asterisk(office).unwrap();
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
    let cluster = &office().cluster;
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
