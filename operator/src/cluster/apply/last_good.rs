//! The Secret in which the active's sidecar saves the configuration in use, and the permission to write it. The operator never reads the Secret.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Secret;
use pbx_crds::last_good;

use super::{ApplyError, Objects};
use crate::cluster::build::LastGood;

impl Objects<'_> {
    /// A 403 is only logged: an operator whose image was upgraded without its chart cannot grant this permission. The sidecars then save no
    /// configuration, but otherwise work normally.
    pub(super) async fn apply_last_good(&self, rbac: &LastGood) -> Result<(), ApplyError> {
        let applied = async {
            self.apply(&rbac.role).await?;
            self.apply(&rbac.role_binding).await
        };
        match applied.await {
            Err(error) if error.code() == Some(403) => {
                tracing::warn!(
                    cluster = self.cluster.name,
                    namespace = self.cluster.namespace,
                    "the last good configuration is not kept, since the operator may not replace Secrets: upgrade its chart too"
                );
                Ok(())
            }
            result => result,
        }
    }

    pub(super) fn last_good_secret(&self) -> Secret {
        let cluster = self.cluster;
        let (name, namespace) = (&cluster.name, &cluster.namespace);
        last_good::secret(name, namespace, cluster.owner.clone(), BTreeMap::new())
    }
}
