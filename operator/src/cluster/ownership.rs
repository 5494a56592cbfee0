//! Step 0: decides which operator leads this cluster. Two operators with different settings would replace its pods endlessly.
//!
//! The leader is recorded in the binding that lets an operator create the heartbeat key: every release creates that binding, and each operator binds
//! its own role. That operator leads until its own Lease expires; after that another may replace the binding ([`super::apply`]). Replicas of an
//! operator share a Lease and count as one.

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::rbac::v1::RoleBinding;
use kube::ResourceExt;
use kube::api::Api;
use pbx_crds::Reason;
use pbx_crds::{PbxCluster, names};

use super::context::Context;
use crate::leader_election;
use crate::settings::Settings;

/// An operator, identified by its leader election Lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    pub namespace: String,
    /// Name of its Lease, which is the name of its Deployment, too.
    pub lease: String,
}

/// Why this operator leaves a cluster alone.
#[derive(Debug, thiserror::Error)]
pub enum OwnershipError {
    #[error("cannot read RoleBinding {name}")]
    GetBinding {
        /// Its name.
        name: String,
        /// The API server's error.
        source: kube::Error,
    },
    #[error(
        "cannot read Lease {namespace}/{lease} of the operator that made the cluster's objects"
    )]
    GetLease {
        /// Its namespace.
        namespace: String,
        /// Its name.
        lease: String,
        /// The API server's error.
        source: kube::Error,
    },
    /// Another operator leads the cluster.
    #[error(
        "operator {namespace}/{lease} leads this cluster, and {own} leaves it alone: uninstall one of the two, or give each its own namespaces (chart value watchNamespaces)"
    )]
    OtherOperator {
        /// Its namespace.
        namespace: String,
        /// Name of its Lease.
        lease: String,
        /// This operator.
        own: String,
    },
}

impl OwnershipError {
    /// A stable reason.
    pub fn reason(&self) -> Reason {
        match self {
            Self::GetBinding { .. } | Self::GetLease { .. } => Reason::ObjectUnreadable,
            Self::OtherOperator { .. } => Reason::LedByAnotherOperator,
        }
    }
}

impl Operator {
    /// This operator.
    pub fn own(settings: &Settings) -> Self {
        Self {
            namespace: settings.lease_namespace.clone(),
            lease: settings.lease_name.clone(),
        }
    }

    /// The operator that created `binding`. Older releases wrote no annotation; their identity is taken from the role's name, which the chart derives from it.
    fn of(binding: &RoleBinding) -> Option<Self> {
        if let Some(written) = binding.annotations().get(names::OPERATOR_ANNOTATION) {
            let (namespace, lease) = written.split_once('/')?;
            return Some(Self {
                namespace: namespace.into(),
                lease: lease.into(),
            });
        }
        let subject = binding.subjects.as_ref()?.first()?;
        let namespace = subject.namespace.clone()?;
        let role = binding.role_ref.name.strip_suffix("-heartbeat-key");
        let lease = role
            .and_then(|role| role.strip_prefix(&namespace)?.strip_prefix('-'))
            .unwrap_or(&subject.name);
        Some(Self {
            lease: lease.into(),
            namespace,
        })
    }

    /// The value of the binding's annotation.
    pub fn annotation_value(&self) -> String {
        format!("{}/{}", self.namespace, self.lease)
    }
}

/// Fails if another operator leads `cluster`.
pub async fn check(context: &Context, cluster: &PbxCluster) -> Result<(), OwnershipError> {
    let (client, settings) = (&context.client, &context.settings);
    let namespace = cluster.namespace().unwrap_or_default();
    let name = names::heartbeat_binding(&cluster.name_any());
    let uid = cluster.uid().unwrap_or_default();
    let mut binding = context.caches.get_owned(&namespace, &name, &uid);
    if binding.is_none() {
        let bindings = Api::<RoleBinding>::namespaced(client.clone(), &namespace);
        let found = bindings.get_opt(&name).await;
        binding = found.map_err(|source| OwnershipError::GetBinding { name, source })?;
    }
    let own = Operator::own(settings);
    let leading = binding.as_ref().and_then(Operator::of);
    let Some(other) = leading.filter(|leading| *leading != own) else {
        return Ok(());
    };
    let leases = Api::<Lease>::namespaced(client.clone(), &other.namespace);
    let (namespace, lease) = (other.namespace, other.lease);
    match leases.get_opt(&lease).await {
        Ok(Some(held)) if leader_election::is_in_use(&held, Timestamp::now()) => {
            Err(OwnershipError::OtherOperator {
                namespace,
                lease,
                own: own.annotation_value(),
            })
        }
        Ok(_) => Ok(()),
        Err(source) => Err(OwnershipError::GetLease {
            namespace,
            lease,
            source,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn operator(binding: &str) -> String {
        let binding = serde_yaml::from_str(binding).unwrap();
        Operator::of(&binding).unwrap().annotation_value()
    }

    #[test]
    fn binding_identifies_its_operator_with_or_without_the_annotation() {
        let subject = "subjects: [{kind: ServiceAccount, name: account, namespace: tel}]";
        let role = |name: &str| {
            format!(
                "roleRef: {{apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {name}}}"
            )
        };
        let old = format!("{subject}\n{}", role("tel-pbx-ha-operator-heartbeat-key"));
        assert_eq!(operator(&old), "tel/pbx-ha-operator");
        let by_hand = format!("{subject}\n{}", role("pbx-ha-heartbeat-key"));
        assert_eq!(operator(&by_hand), "tel/account");
        let new = format!("{old}\nmetadata: {{annotations: {{pbxha.dev/operator: a/b}}}}");
        assert_eq!(operator(&new), "a/b");
    }
}
