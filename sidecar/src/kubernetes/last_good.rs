//! The Secret with the last good configuration. The active writes it through the API; pods read it from kubelet's mount.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::ByteString;
use kube::api::{Api, PostParams};
use kube::{Client, Resource as _};
use pbx_crds::{PbxCluster, last_good, names};

use super::{KubeError, call_with_timeout};

/// Generous: the request can exceed a megabyte, and nothing waits for it.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The content of the Secret.
#[derive(Debug, PartialEq, Eq)]
pub struct SavedConfig {
    /// Hash of the configuration.
    pub hash: String,
    /// See [`last_good::FILES`].
    pub files_digest: Option<String>,
    /// When the configuration was saved.
    pub saved_at: Timestamp,
    pub packed: Vec<u8>,
}

/// Reads the Secret mounted at `dir`; `None` if it is empty or does not exist.
#[expect(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change this path"
)]
pub fn read(dir: &Path) -> Option<SavedConfig> {
    let at = fs::read_to_string(dir.join(last_good::KEPT_AT)).ok()?;
    Some(SavedConfig {
        hash: fs::read_to_string(dir.join(last_good::HASH)).ok()?,
        files_digest: fs::read_to_string(dir.join(last_good::FILES)).ok(),
        saved_at: at.parse().ok()?,
        packed: fs::read(dir.join(last_good::CONFIGURATION)).ok()?,
    })
}

/// Replaces the Secret of `cluster`. Fails if the operator has not created it; an unrelated Secret of that name is protected by its different type.
pub async fn write(
    client: &Client,
    namespace: &str,
    cluster: &str,
    saved: SavedConfig,
) -> Result<(), KubeError> {
    let resources = Api::<PbxCluster>::namespaced(client.clone(), namespace);
    let resource =
        call_with_timeout("read PbxCluster", cluster, TIMEOUT, resources.get(cluster)).await?;
    let owner = resource.controller_owner_ref(&());
    let owner = owner.expect("an object of the API server has a name and a UID");
    let entries = [
        (last_good::CONFIGURATION, saved.packed),
        (last_good::HASH, saved.hash.into_bytes()),
        (
            last_good::FILES,
            saved.files_digest.unwrap_or_default().into_bytes(),
        ),
        (last_good::KEPT_AT, saved.saved_at.to_string().into_bytes()),
    ];
    let entries = entries.map(|(name, bytes)| (name.to_owned(), ByteString(bytes)));
    let secret = last_good::secret(cluster, namespace, owner, BTreeMap::from(entries));
    let params = PostParams {
        field_manager: Some(names::SIDECAR_MANAGER.into()),
        dry_run: false,
    };
    let (api, name) = (
        Api::namespaced(client.clone(), namespace),
        last_good::name(cluster),
    );
    let call = api.replace(&name, &params, &secret);
    call_with_timeout("write Secret", &name, TIMEOUT, call)
        .await
        .map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_empty_secret_or_none_at_all_holds_nothing() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(read(&dir.path().join("none")), None);
        assert_eq!(read(dir.path()), None);
        let write = |name: &str, text: &str| fs::write(dir.path().join(name), text).unwrap();
        write(last_good::CONFIGURATION, "files");
        write(last_good::HASH, "0123456789ab");
        assert_eq!(read(dir.path()), None);
        write(last_good::KEPT_AT, "2026-12-01T08:00:00Z");
        let saved = read(dir.path()).unwrap();
        assert_eq!(saved.packed, b"files");
        assert_eq!(saved.saved_at.to_string(), "2026-12-01T08:00:00Z");
    }
}
