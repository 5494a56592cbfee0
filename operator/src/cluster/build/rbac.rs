//! The sidecars' permissions: only their own objects, by name. The Asterisk container gets no token.

use k8s_openapi::api::core::v1::ServiceAccount;
use k8s_openapi::api::rbac::v1::{PolicyRule, Role, RoleBinding, RoleRef, Subject};
use pbx_crds::names;

use super::{ValidatedCluster, metadata, with_users};

pub fn service_account(cluster: &ValidatedCluster) -> ServiceAccount {
    let own = metadata(cluster, names::sidecar_account(&cluster.name));
    ServiceAccount {
        metadata: with_users(own, &cluster.asterisk.service_account_metadata),
        automount_service_account_token: Some(false),
        ..ServiceAccount::default()
    }
}

/// All permissions except writing one Secret ([`super::last_good`]). `list` is needed because a watch begins by listing the named object.
pub fn role(cluster: &ValidatedCluster) -> Role {
    let name = &cluster.name;
    let pods = (0..cluster.nodes).map(|seat| names::pod(name, seat));
    let mut rules = vec![
        rule(
            "coordination.k8s.io",
            "leases",
            vec![names::lease(name)],
            &["get", "patch", "update"],
        ),
        rule(
            "coordination.k8s.io",
            "leases",
            vec![names::detour(name)],
            &["list", "watch", "patch"],
        ),
        rule(
            names::GROUP,
            "pbxclusters",
            vec![name.clone()],
            &["get", "list", "watch"],
        ),
        rule("", "pods", pods.collect(), &["get"]),
    ];
    if cluster.has_service {
        rules.extend(slice_rules(name));
    }
    Role {
        metadata: metadata(cluster, names::sidecar_account(name)),
        rules: Some(rules),
    }
}

/// The permissions to write the EndpointSlice of the cluster `name`. Without the second, `OpenShift` refuses a pod's address in it.
pub fn slice_rules(name: &str) -> [PolicyRule; 2] {
    let of_slice = |resource, verbs| {
        rule(
            "discovery.k8s.io",
            resource,
            vec![names::endpoint_slice(name)],
            verbs,
        )
    };
    [
        of_slice(
            "endpointslices",
            &["get", "list", "watch", "patch", "update"],
        ),
        of_slice("endpointslices/restricted", &["create"]),
    ]
}

pub fn role_binding(cluster: &ValidatedCluster) -> RoleBinding {
    binding(cluster, names::sidecar_account(&cluster.name))
}

/// Binds the Role `name` to the sidecars' account. The binding has the same name.
pub fn binding(cluster: &ValidatedCluster, name: String) -> RoleBinding {
    RoleBinding {
        metadata: metadata(cluster, name.clone()),
        role_ref: RoleRef {
            api_group: "rbac.authorization.k8s.io".into(),
            kind: "Role".into(),
            name,
        },
        subjects: Some(vec![Subject {
            kind: "ServiceAccount".into(),
            name: names::sidecar_account(&cluster.name),
            namespace: Some(cluster.namespace.clone()),
            ..Subject::default()
        }]),
    }
}

/// These verbs on objects of these names.
pub fn rule(
    group: &str,
    resource: &str,
    resource_names: Vec<String>,
    verbs: &[&str],
) -> PolicyRule {
    PolicyRule {
        api_groups: Some(vec![group.into()]),
        resources: Some(vec![resource.into()]),
        resource_names: Some(resource_names),
        verbs: verbs.iter().map(|verb| (*verb).to_owned()).collect(),
        ..PolicyRule::default()
    }
}
