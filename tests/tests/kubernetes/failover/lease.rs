//! Checks the failover protocol's assumptions against a real API server. The simulated one (`sidecar/crates/failover/model/src/world/api.rs`)
//! behaves identically; a more lenient model would hide split brain.

use anyhow::ensure;
use pbx_tests::cluster::Cluster;
use pbx_tests::test_cluster::{NAME, NAMESPACE};
use serde_json::{Value, json};

use crate::support::test_cluster;

/// A Lease of the test's own.
struct Lease<'a> {
    cluster: &'a Cluster,
}

impl<'a> Lease<'a> {
    const NAME: &'static str = "conformance";

    fn create(cluster: &'a Cluster) -> Self {
        let lease = Self { cluster };
        lease.delete();
        let object = json!({
            "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": Self::NAME},
        });
        let options = ["--namespace", NAMESPACE];
        cluster.apply_text(&options, &object.to_string()).unwrap();
        lease
    }

    fn delete(&self) {
        let options = ["--namespace", NAMESPACE, "--ignore-not-found"];
        let arguments = [&["delete", "lease", Self::NAME], &options[..]].concat();
        self.cluster.kubectl(&arguments).unwrap();
    }

    fn read(&self) -> Value {
        let arguments = [
            "get",
            "lease",
            Self::NAME,
            "--namespace",
            NAMESPACE,
            "--output",
            "json",
        ];
        serde_json::from_str(&self.cluster.kubectl(&arguments).unwrap()).unwrap()
    }

    /// Applies a merge patch, as the sidecars do, and returns the updated object.
    fn patch(&self, patch: &Value) -> anyhow::Result<Value> {
        let text = patch.to_string();
        let arguments = [
            "patch",
            "lease",
            Self::NAME,
            "--namespace",
            NAMESPACE,
            "--type",
            "merge",
            "--output",
            "json",
            "--patch",
            &text,
        ];
        Ok(serde_json::from_str(&self.cluster.kubectl(&arguments)?)?)
    }
}

impl Drop for Lease<'_> {
    fn drop(&mut self) {
        self.delete();
    }
}

fn version(lease: &Value) -> &str {
    lease["metadata"]["resourceVersion"].as_str().unwrap()
}

mod extended {
    use super::*;

    #[test]
    fn lease_updates_and_conflicts_match_protocol_assumptions() {
        let lease = Lease::create(&test_cluster().cluster);
        let renewed_at =
            |time: &str| json!({"spec": {"holderIdentity": "office-0", "renewTime": time}});
        let taken = lease
            .patch(&renewed_at("2026-01-01T00:00:00.000001Z"))
            .unwrap();

        let repeated = lease
            .patch(&renewed_at("2026-01-01T00:00:00.000001Z"))
            .unwrap();
        assert_eq!(
            version(&repeated),
            version(&taken),
            "what changes nothing is not stored"
        );

        let renewed = lease
            .patch(&renewed_at("2026-01-01T00:00:00.000002Z"))
            .unwrap();
        assert_ne!(version(&renewed), version(&taken), "a new time is a change");
        assert_eq!(
            version(&lease.read()),
            version(&renewed),
            "a read shows the last write"
        );
        assert!(
            lease.patch(&renewed_at("2026-01-01T00:00:00.01Z")).is_err(),
            "six decimals"
        );

        let mut stale = renewed_at("2026-01-01T00:00:00.000003Z");
        stale["metadata"] = json!({"resourceVersion": version(&taken)});
        assert!(lease.patch(&stale).is_err(), "an older version was read");
        stale["metadata"] = json!({"uid": "00000000-0000-0000-0000-000000000001"});
        assert!(lease.patch(&stale).is_err(), "another object was read");
        assert_eq!(
            version(&lease.read()),
            version(&renewed),
            "what was refused changed nothing"
        );
    }

    #[test]
    fn second_api_server_reads_latest_write_and_rejects_stale_version() {
        let cluster = &test_cluster().cluster;
        let lease = Lease::create(cluster);
        let compared = cluster.with_second_apiserver(|second| {
        let kubectl_at_second = |verb, more: &[&str]| cluster.kubectl(&[&[second, verb, "lease", Lease::NAME, "-n", NAMESPACE], more].concat());
        let mut before = lease.read();
        for turn in 1..=5 {
            let written = lease.patch(&json!({"spec": {"leaseTransitions": turn}}))?;
            let read = kubectl_at_second("get", &["-o=jsonpath={.metadata.resourceVersion}"])?;
            ensure!(read == version(&written), "{read} was read after {written}");
            let stale = json!({"metadata": {"resourceVersion": version(&before)}, "spec": {"holderIdentity": "rival"}});
            let answer = kubectl_at_second("patch", &["--type=merge", "-p", &stale.to_string()]);
            ensure!(format!("{answer:?}").contains("Conflict"), "{answer:?}");
            before = written;
        }
        Ok(())
    });
        compared.unwrap();
    }

    /// A uid in a status patch is not enforced, so the operator makes its writes conditional on `resourceVersion`.
    #[test]
    fn status_patch_with_stale_resource_version_conflicts() {
        let patch = json!({"metadata": {"resourceVersion": "1"}, "status": {"active": "nobody"}})
            .to_string();
        let refused = test_cluster().cluster.kubectl(&[
            "patch",
            "pbx",
            NAME,
            "-n",
            NAMESPACE,
            "--subresource=status",
            "--type=merge",
            "-p",
            &patch,
        ]);
        assert!(refused.unwrap_err().to_string().contains("Conflict"));
    }
}
