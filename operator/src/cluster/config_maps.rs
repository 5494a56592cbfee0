//! Which clusters use which of the user's ConfigMaps, and what each cluster found in them. They are read again only after they or the spec change.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex};

use kube::ResourceExt as _;
use pbx_crds::PbxCluster;
use pbx_crds::Reason;
use tokio::sync::OnceCell;

use crate::cache::lock;
use crate::cluster_key::ClusterKey;

/// The user's ConfigMaps.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigFound {
    /// The spec names none.
    NotSpecified,
    /// A ConfigMap or one of its entries is missing.
    Missing(Missing),
    /// The digest of each, with commas between.
    Hash(String),
}

/// A missing input that would keep pods from starting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Missing {
    /// No ConfigMap has this name.
    #[error(
        "ConfigMap {0} does not exist: create it with Asterisk's files, or correct its name in spec.asterisk.config"
    )]
    ConfigMap(String),
    /// The ConfigMap lacks a key listed in `items`.
    #[error(
        "ConfigMap {map} has no entry {key}, which spec.asterisk.config.sources places at {path}: add it, or correct the key (there are: {known})"
    )]
    Entry {
        /// Namespace and name of the ConfigMap.
        map: String,
        key: String,
        /// The path that the entry is mapped to.
        path: String,
        /// The keys that the ConfigMap has.
        known: String,
    },
}

impl Missing {
    /// A stable reason.
    pub fn reason(&self) -> Reason {
        match self {
            Self::ConfigMap(_) => Reason::ConfigMapMissing,
            Self::Entry { .. } => Reason::ConfigMapEntryMissing,
        }
    }
}

#[derive(Default)]
pub struct UserConfigMaps(Mutex<Index>);

#[derive(Default)]
struct Index {
    /// By namespace and name of the ConfigMap.
    users: HashMap<(String, String), HashSet<ClusterKey>>,
    clusters: HashMap<ClusterKey, Entry>,
}

struct Entry {
    /// UID and generation of the cluster.
    spec: (Option<String>, Option<i64>),
    names: Vec<String>,
    found: Arc<OnceCell<ConfigFound>>,
}

impl UserConfigMaps {
    /// The cell for what `cluster` finds. A change drops the cell, so a read that it overtakes is not remembered.
    pub fn found(&self, cluster: &PbxCluster) -> Arc<OnceCell<ConfigFound>> {
        let key = ClusterKey::of(cluster);
        let spec = (cluster.uid(), cluster.metadata.generation);
        let mut index = lock(&self.0);
        if let Some(entry) = index.clusters.get(&key).filter(|entry| entry.spec == spec) {
            return Arc::clone(&entry.found);
        }
        index.remove(&key);
        let used = cluster.spec.asterisk.config.config_maps();
        let names: Vec<String> = used.map(|(name, _)| name.to_owned()).collect();
        for name in &names {
            let users = index.users.entry((key.namespace.clone(), name.clone()));
            users.or_default().insert(key.clone());
        }
        let found = Arc::default();
        let entry = Entry {
            spec,
            names,
            found: Arc::clone(&found),
        };
        index.clusters.insert(key, entry);
        found
    }

    /// This ConfigMap was created, changed or deleted. Returns the clusters that must read it again.
    pub fn on_change(&self, namespace: String, name: String) -> Vec<ClusterKey> {
        let mut index = lock(&self.0);
        let users = index.users.remove(&(namespace, name)).unwrap_or_default();
        for key in &users {
            index.remove(key);
        }
        users.into_iter().collect()
    }

    /// Drops what the cluster has found. A change of its ConfigMaps still names it.
    pub fn read_again(&self, key: &ClusterKey) {
        if let Some(entry) = lock(&self.0).clusters.get_mut(key) {
            entry.found = Arc::default();
        }
    }

    /// Forgets a cluster that is gone.
    pub fn forget(&self, key: &ClusterKey) {
        lock(&self.0).remove(key);
    }

    /// Any ConfigMap may have changed.
    pub fn clear(&self) {
        *lock(&self.0) = Index::default();
    }
}

impl Index {
    fn remove(&mut self, key: &ClusterKey) {
        let entry = self.clusters.remove(key);
        for name in entry.into_iter().flat_map(|entry| entry.names) {
            let map = (key.namespace.clone(), name);
            let Some(users) = self.users.get_mut(&map) else {
                continue;
            };
            users.remove(key);
            if users.is_empty() {
                self.users.remove(&map);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    #[test]
    fn config_map_is_read_again_only_after_it_or_the_spec_has_changed() {
        let mut cluster = testing::cluster("asterisk: {config: {configMap: a}}");
        let maps = UserConfigMaps::default();
        let change = |name: &str| maps.on_change("default".into(), name.into());
        let overtaken = maps.found(&cluster);
        assert_eq!(change("a"), [ClusterKey::of(&cluster)]);
        overtaken.set(ConfigFound::NotSpecified).unwrap();
        maps.found(&cluster).set(ConfigFound::NotSpecified).unwrap();
        assert_eq!(change("b"), []);
        assert!(maps.found(&cluster).initialized());
        maps.read_again(&ClusterKey::of(&cluster));
        maps.found(&cluster).set(ConfigFound::NotSpecified).unwrap();
        cluster.metadata.generation = Some(2);
        assert!(!maps.found(&cluster).initialized());
        maps.forget(&ClusterKey::of(&cluster));
        assert_eq!(change("a"), []);
    }
}
