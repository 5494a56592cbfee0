//! Step 1: reads what the spec refers to. Decides nothing.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::Api;
use kube::{Client, ResourceExt};
use pbx_crds::PbxCluster;
use pbx_crds::Reason;
use pbx_crds::files::FileItem;
use pbx_crds::files::digest;

use super::config_maps::{ConfigFound, Missing};
use super::context::Context;
use crate::cluster_key::ClusterKey;

/// The cluster, and what it refers to.
#[derive(Debug)]
pub struct Dereferenced<'a> {
    pub cluster: &'a PbxCluster,
    /// The result of reading the user's ConfigMaps.
    pub config: ConfigFound,
    /// The pods that run on a deleted claim.
    pub last_users: Vec<String>,
    /// The spec is silent on storage, and the cluster's StatefulSet makes no claims.
    pub runs_without_volumes: bool,
}

/// Why something could not be read.
#[derive(Debug, thiserror::Error)]
pub enum DereferenceError {
    #[error("cannot read ConfigMap {namespace}/{name}")]
    GetConfigMap {
        namespace: String,
        name: String,
        source: kube::Error,
    },
    #[error("cannot read StatefulSet {name}")]
    GetStatefulSet { name: String, source: kube::Error },
}

impl DereferenceError {
    /// A stable reason.
    pub fn reason(&self) -> Reason {
        match self {
            Self::GetConfigMap { .. } => Reason::ConfigMapUnreadable,
            Self::GetStatefulSet { .. } => Reason::ObjectUnreadable,
        }
    }
}

/// Reads the user's ConfigMaps, unless they are known to be unchanged. Secrets are not read: the operator has no right to.
pub async fn dereference<'a>(
    context: &Context,
    cluster: &'a PbxCluster,
) -> Result<Dereferenced<'a>, DereferenceError> {
    let found = context.config_maps.found(cluster);
    let read = || read_config(&context.client, cluster);
    let config = found.get_or_try_init(read).await?.clone();
    let key = ClusterKey::of(cluster);
    if matches!(config, ConfigFound::Missing(_)) {
        // An operator that may not watch ConfigMaps finds it by the next attempt.
        context.config_maps.read_again(&key);
    }
    let (pods, claims) = (context.caches.pods(&key), context.caches.claims(&key));
    Ok(Dereferenced {
        cluster,
        config,
        last_users: claims.last_users(pods.iter().map(|pod| &pod.facts)),
        runs_without_volumes: cluster.spec.asterisk.storage.is_none()
            && lacks_claim_templates(context, cluster).await?,
    })
}

/// The cache has no StatefulSet that was restored and is not adopted yet, and none that was just written.
async fn lacks_claim_templates(
    context: &Context,
    cluster: &PbxCluster,
) -> Result<bool, DereferenceError> {
    let ClusterKey { namespace, name } = ClusterKey::of(cluster);
    let uid = cluster.uid().unwrap_or_default();
    let set: Option<StatefulSet> = match context.caches.get_owned(&namespace, &name, &uid) {
        Some(cached) => Some(cached),
        None => Api::namespaced(context.client.clone(), &namespace)
            .get_opt(&name)
            .await
            .map_err(|source| DereferenceError::GetStatefulSet { name, source })?,
    };
    let spec = set.and_then(|set| set.spec);
    Ok(spec.is_some_and(|spec| spec.volume_claim_templates.unwrap_or_default().is_empty()))
}

async fn read_config(
    client: &Client,
    cluster: &PbxCluster,
) -> Result<ConfigFound, DereferenceError> {
    let namespace = cluster.namespace().unwrap_or_default();
    let mut hashes = Vec::new();
    let referenced: Vec<_> = cluster.spec.asterisk.config.config_maps().collect();
    for (name, items) in referenced {
        let found = read_config_map(client, &namespace, name).await?;
        match check(&format!("{namespace}/{name}"), found.as_ref(), items) {
            Ok(hash) => hashes.push(hash),
            Err(missing) => return Ok(ConfigFound::Missing(missing)),
        }
    }
    Ok(if hashes.is_empty() {
        ConfigFound::NotSpecified
    } else {
        ConfigFound::Hash(hashes.join(","))
    })
}

/// The digest of what a pod mounts of a ConfigMap that has all `items`.
fn check(name: &str, found: Option<&ConfigMap>, items: &[FileItem]) -> Result<String, Missing> {
    let map = found.ok_or_else(|| Missing::ConfigMap(name.into()))?;
    let entries = entries(map);
    let lacking = items
        .iter()
        .find(|item| !entries.contains_key(item.key.as_str()));
    match lacking {
        None if items.is_empty() => Ok(digest(entries.into_iter())),
        None => Ok(digest(
            items.iter().map(|it| (&*it.path, entries[&*it.key])),
        )),
        Some(item) => Err(Missing::Entry {
            map: name.into(),
            key: item.key.clone(),
            path: item.path.clone(),
            known: summarize_keys(&entries),
        }),
    }
}

/// The first names, since there may be hundreds.
fn summarize_keys(entries: &BTreeMap<&str, &[u8]>) -> String {
    const MAX_KEYS_LISTED: usize = 10;
    let names: Vec<&str> = entries.keys().copied().take(MAX_KEYS_LISTED).collect();
    let rest = if entries.len() > MAX_KEYS_LISTED {
        ", …"
    } else {
        ""
    };
    if names.is_empty() {
        return "none".into();
    }
    format!("{}{rest}", names.join(", "))
}

async fn read_config_map(
    client: &Client,
    namespace: &str,
    name: &str,
) -> Result<Option<ConfigMap>, DereferenceError> {
    Api::<ConfigMap>::namespaced(client.clone(), namespace)
        .get_opt(name)
        .await
        .map_err(|source| DereferenceError::GetConfigMap {
            namespace: namespace.into(),
            name: name.into(),
            source,
        })
}

fn entries(map: &ConfigMap) -> BTreeMap<&str, &[u8]> {
    let texts = map.data.iter().flatten();
    let binaries = map.binary_data.iter().flatten();
    texts
        .map(|(name, text)| (name.as_str(), text.as_bytes()))
        .chain(binaries.map(|(name, bytes)| (name.as_str(), bytes.0.as_slice())))
        .collect()
}

/// The first 16 bytes in hex: enough against accidental collisions, short enough to read.
pub fn short_hex(bytes: &[u8]) -> String {
    HEXLOWER.encode(&bytes[..bytes.len().min(16)])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(entries: &[(&str, &str)]) -> ConfigMap {
        let data = entries
            .iter()
            .map(|(name, text)| ((*name).into(), (*text).into()))
            .collect();
        ConfigMap {
            data: Some(data),
            ..ConfigMap::default()
        }
    }

    #[test]
    fn the_hash_follows_names_and_contents() {
        let hash_of = |map: &ConfigMap| check("default/a", Some(map), &[]).unwrap();
        let hash = hash_of(&map(&[("a", "1"), ("b", "2")]));
        assert_eq!(hash, hash_of(&map(&[("b", "2"), ("a", "1")])));
        for other in [
            map(&[("a", "1"), ("b", "3")]),
            map(&[("a", "1"), ("c", "2")]),
            map(&[("a", "1b"), ("", "2")]),
        ] {
            assert_ne!(hash, hash_of(&other));
        }
    }

    #[test]
    fn a_missing_file_that_pods_would_wait_for_is_named() {
        let item = FileItem {
            key: "trunk.conf".into(),
            path: "pjsip.d/trunk.conf".into(),
        };
        let there = map(&[("trunk.conf", "1")]);
        let items = std::slice::from_ref(&item);
        check("default/a", Some(&there), items).unwrap();
        let other = map(&[("trunks.conf", "1")]);
        let missing = check("default/a", Some(&other), items).unwrap_err();
        assert_eq!(missing.reason(), "ConfigMapEntryMissing");
        let message = missing.to_string();
        assert!(message.contains("has no entry trunk.conf"), "{message}");
        assert!(message.contains("(there are: trunks.conf)"), "{message}");
        let missing = check("default/a", None, items).unwrap_err();
        assert!(missing.to_string().contains("default/a does not exist"));
    }
}
