//! The status that an operator has left behind does not count.

use pbx_tests::ctl::{healthy, kubectl_pbx};
use pbx_tests::test_cluster::{NAMESPACE, OPERATOR_NAMESPACE};

use crate::support::test_cluster;

const VIEWER: &str = "---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: viewer}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: pbx-ha-system-pbx-ha-operator-view}
subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: viewer}]";

mod extended {
    use super::*;

    #[test]
    fn a_user_who_cannot_ask_the_sidecars_is_told_unknown() {
        let cluster = &test_cluster().cluster;
        let run = |line: &str| {
            kubectl_pbx(cluster, NAMESPACE, &line.split(' ').collect::<Vec<_>>()).unwrap()
        };
        let at_operator = |line: &str| {
            let words = line.split(' ').chain(["-n", OPERATOR_NAMESPACE]);
            cluster.kubectl(&words.collect::<Vec<_>>())
        };
        cluster.apply_text(&["-n", NAMESPACE], VIEWER).unwrap();
        healthy(|| run("status --as=viewer")).assert(0, &["office: healthy", "you lack a right"]);

        at_operator("scale deployment pbx-ha-operator --replicas=0").unwrap();
        let gone = at_operator("wait pods --all --for=delete");
        let [text, json, check, why] = ["status", "status -o json", "check", "why"]
            .map(|verb| run(&format!("{verb} --as=viewer")));
        let by_sidecars = run("status");
        at_operator("scale deployment pbx-ha-operator --replicas=2").unwrap();
        gone.unwrap();
        text.assert(4, &["office: unknown.", "OperatorAway", "MissingRight"]);
        json.assert(4, &[r#""state": "Unknown""#, r#""active": null"#]);
        check.assert(4, &["the operator does not run", "you lack the right"]);
        check.assert(
            4,
            &[
                "you may not create pods/portforward: ",
                "you may not patch pbxclusters.pbxha.dev/office: ",
            ],
        );
        why.assert(0, &["may be missing"]);
        by_sidecars.assert(3, &["is active", "OperatorAway"]);
        healthy(|| run("status")).assert(0, &[]);
    }
}
