//! A cluster whose objects are there before it: restored by a backup tool into another namespace, or orphaned by its deletion.

use std::time::Duration;

use pbx_crds::names;
use pbx_tests::call::Call;
use pbx_tests::cluster::{Cluster, wait_until};
use pbx_tests::ctl::kubectl_pbx;
use pbx_tests::scenario::pods::pod_uids;
use pbx_tests::test_cluster::{NAME, NAMESPACE, SIP_PORT, apply, create_namespace, is_healthy};
use pbx_tests::watcher::Watcher;
use serde_json::{Value, json};

use crate::support::test_cluster;

const WAIT_TIMEOUT: Duration = Duration::from_mins(2);
/// In the order of a restore, with the PbxCluster last.
const KINDS: &str = "serviceaccounts,secrets,configmaps,roles,rolebindings,leases,services,endpointslices,poddisruptionbudgets,pods,statefulsets,pbxclusters";

/// The namespace that is restored into.
struct Target<'a>(&'a Cluster, &'static str);

impl Target<'_> {
    fn kubectl(&self, arguments: &[&str]) -> anyhow::Result<String> {
        self.0
            .kubectl(&[&["--namespace", self.1], arguments].concat())
    }

    fn restore(&self, objects: &[Value]) {
        create_namespace(self.0, self.1).unwrap();
        let list = json!({"apiVersion": "v1", "kind": "List", "items": objects});
        let options = ["--namespace", self.1];
        self.0.apply_text(&options, &list.to_string()).unwrap();
    }
}

impl Drop for Target<'_> {
    fn drop(&mut self) {
        let removed = self.kubectl(&["delete", "pbxclusters", "--all"]);
        let namespace = ["delete", "namespace", self.1, "--wait=false"];
        if let Err(error) = removed.and_then(|_| self.0.kubectl(&namespace)) {
            eprintln!("cannot remove the restored namespace: {error:#}");
        }
    }
}

/// The objects of the PBX as a backup tool creates them: without UIDs, owners, status, and what Kubernetes has assigned.
fn backup(cluster: &Cluster) -> Vec<Value> {
    let listed = cluster.kubectl(&["get", KINDS, "--namespace", NAMESPACE, "--output=json"]);
    let listed: Value = serde_json::from_str(&listed.unwrap()).unwrap();
    let mut objects = listed["items"].as_array().unwrap().clone();
    objects.retain(|object| {
        object["metadata"]["name"]
            .as_str()
            .unwrap()
            .starts_with(NAME)
    });
    for object in &mut objects {
        object.as_object_mut().unwrap().remove("status");
        let metadata = object["metadata"].as_object_mut().unwrap();
        metadata.retain(|field, _| ["name", "labels", "annotations"].contains(&field.as_str()));
        if let Some(spec) = object.get_mut("spec").and_then(Value::as_object_mut) {
            spec.retain(|field, _| {
                !["clusterIP", "clusterIPs", "nodeName"].contains(&field.as_str())
            });
        }
    }
    objects
}

#[test]
fn restored_namespace_serves_without_a_person() {
    let office = test_cluster();
    let target = Target(&office.cluster, "pbx-restored");
    target.restore(&backup(&office.cluster));
    let watcher = Watcher::start(&office.cluster, target.1, NAME).unwrap();
    let restored = watcher.wait_until("a healthy PBX", WAIT_TIMEOUT, |view| {
        is_healthy(&view.status)
    });
    assert!(restored.unwrap().status.epoch > office.watcher.view().status.epoch);
    let address = target.kubectl(&[
        "get",
        "service",
        NAME,
        "--output=jsonpath={.spec.clusterIP}",
    ]);
    let service = format!("{}:{SIP_PORT}", address.unwrap()).parse().unwrap();
    let (namespace, client) = office.client().unwrap();
    wait_until("a call to be answered", WAIT_TIMEOUT, || {
        let call = Call::begin(&namespace, client, service, "100");
        Ok(call.and_then(Call::hang_up).is_ok())
    })
    .unwrap();
}

mod extended {
    use super::*;

    #[test]
    fn restored_floating_address_waits_for_a_confirmation() {
        let cluster = &test_cluster().cluster;
        let target = Target(cluster, "pbx-unconfirmed");
        target.restore(&[json!({
        "apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster",
        "metadata": {"name": NAME, "annotations": {names::VIP_OWNER_ANNOTATION: "uid-of-the-original"}},
        "spec": {
            "asterisk": {"config": {"configMap": "not-restored-yet"}},
            "network": {"mode": "Host", "vip": [{"address": "192.0.2.50/24", "interface": "eth0"}]}
        }
    })]);
        let watcher = Watcher::start(cluster, target.1, NAME).unwrap();
        let mut message = None;
        let waiting = watcher.wait_until("the question", WAIT_TIMEOUT, |view| {
            let mut conditions = view.status.conditions.iter();
            let found = conditions.find(|one| one.reason == "RestoreUnconfirmed");
            message = found.map(|one| one.message.clone());
            message.is_some()
        });
        waiting.unwrap();
        let has_lease = || {
            Ok(target
                .kubectl(&["get", "lease", &names::lease(NAME)])
                .is_ok())
        };
        assert!(!has_lease().unwrap());
        let checked = kubectl_pbx(cluster, target.1, &["check"]).unwrap();
        checked.assert(
            4,
            &[
                "RestoreUnconfirmed",
                "first see to what the operator reports",
            ],
        );
        assert!(
            !checked.output.contains("does not exist, so"),
            "{checked:?}"
        );
        let message = message.unwrap();
        let command: Vec<&str> = message
            .split_once("kubectl ")
            .unwrap()
            .1
            .split(' ')
            .collect();
        cluster.kubectl(&command).unwrap();
        wait_until("the Lease", WAIT_TIMEOUT, has_lease).unwrap();
    }

    #[test]
    fn orphaned_pods_are_adopted_while_they_serve() {
        let office = test_cluster();
        let (pods, before) = (pod_uids(office), office.watcher.view().status);
        let kubectl = |arguments: &[&str]| {
            let all = [&["--namespace", NAMESPACE], arguments].concat();
            office.cluster.kubectl(&all).unwrap()
        };
        kubectl(&["delete", "pbxcluster", NAME, "--cascade=orphan"]);
        apply(&office.cluster).unwrap();
        let uid = kubectl(&[
            "get",
            "pbxcluster",
            NAME,
            "--output=jsonpath={.metadata.uid}",
        ]);
        // The operator may not change Secrets, and they must not outlast this PBX into the next test's.
        let owner = json!({"apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster", "name": NAME, "uid": uid});
        let patch = json!({"metadata": {"ownerReferences": [owner]}}).to_string();
        let selector = format!("--selector={}={NAME}", names::CLUSTER_LABEL);
        for secret in kubectl(&["get", "secrets", &selector, "--output=name"]).lines() {
            kubectl(&["patch", secret, "--type=merge", "--patch", &patch]);
        }
        let adopted = office
            .watcher
            .wait_until("the adoption", WAIT_TIMEOUT, |view| {
                let witness = view.status.witness.as_ref();
                is_healthy(&view.status)
                    && witness.is_some_and(|one| one.cluster_uid.as_ref() == Some(&uid))
            });
        let after = adopted.unwrap().status;
        assert_eq!((after.active, after.epoch), (before.active, before.epoch));
        assert_eq!(pod_uids(office), pods);
    }
}
