//! The `NetworkPolicy`: the one object that is deleted when the spec no longer asks for it.

use k8s_openapi::api::networking::v1::NetworkPolicy;
use pbx_crds::names;

use super::{ApplyError, Objects};

impl Objects<'_> {
    /// Most clusters have no policy, so only the cache is asked for one to delete. One that arrives there later starts another reconcile.
    pub(super) async fn apply_network_policy(
        &self,
        desired: Option<&NetworkPolicy>,
    ) -> Result<(), ApplyError> {
        if let Some(desired) = desired {
            return self.apply(desired).await;
        }
        match self.cached::<NetworkPolicy>(&names::network_policy(&self.cluster.name)) {
            Some(live) => self.delete(&live).await,
            None => Ok(()),
        }
    }
}
