//! The operator with many clusters, on an API server of its own: the small version of `cargo xtask bench fleet`.

use std::time::Duration;

use anyhow::Result;
use pbx_tests::cluster::wait_until;
use pbx_tests::fleet::{self, Fleet};
use pbx_tests::programs;

const CLUSTERS: u32 = 20;
const NOTHING: [&str; 0] = [];

fn wait_for(fleet: &Fleet, namespace: &str, object: &str, field: &str, value: &str) -> Result<()> {
    let output = format!("--output=jsonpath={field}");
    let get = ["get", object, "--namespace", namespace, &output];
    wait_until(
        &format!("{field} to be {value}"),
        Duration::from_secs(30),
        || Ok(fleet.api.kubectl(&get)?.trim() == value),
    )
}

mod extended {
    use super::*;

    #[test]
    fn idle_or_restarted_operator_writes_nothing_and_still_notices_changes() {
        let programs = programs::folder().unwrap();
        fleet::run(&programs, CLUSTERS, |fleet| {
            fleet.apply()?;
            fleet.start_pods()?;
            fleet.fail_over(CLUSTERS / 5)?;
            fleet.settle()?;
            let idle = fleet.settle()?;
            assert_eq!(idle.writes, NOTHING);
            assert_eq!(idle.reads, NOTHING);

            fleet.restart_operator()?;
            let mut restart = fleet.settle()?;
            restart.reads.sort();
            assert_eq!(restart.writes, NOTHING);
            // Neither is cached whole: a cluster's ConfigMap, and the claims of its two nodes.
            let files = ["get configmaps"; CLUSTERS as usize];
            let claims = ["get persistentvolumeclaims"; 2 * CLUSTERS as usize];
            assert_eq!(restart.reads, [&files[..], &claims].concat());

            // The second change follows the operator's own write, whose event starts no reconcile.
            for _ in 0..2 {
                let patch = r#"--patch={"automountServiceAccountToken": true}"#;
                let (account, namespace) =
                    ("serviceaccount/office-sidecar", "--namespace=tenant-0");
                fleet.api.kubectl(&["patch", account, namespace, patch])?;
                let field = "{.automountServiceAccountToken}";
                wait_for(fleet, "tenant-0", account, field, "false")?;
            }

            let namespace = fleet.report_role("unknown to this release")?;
            let reason = "{.status.conditions[?(@.type=='Redundant')].reason}";
            wait_for(fleet, &namespace, "pbx/office", reason, "ReportUnreadable")
        })
        .unwrap();
    }
}
