//! Notes in the sidecars' file which timings pods may still have, until a change of the timings has reached them all (R16).
//!
//! The note is no part of the file's hash, so neither adding nor removing it replaces a pod.

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt as _;
use pbx_crds::cluster::FailoverSpec;
use pbx_crds::timing::Timings;
use serde::Deserialize;

use super::template::file_hash;
use super::{ApplyError, Objects, to_json};
use crate::cluster::build::Resources;
use crate::cluster::build::config_map::FILE;

impl Objects<'_> {
    pub(super) async fn apply_sidecar_config(
        &self,
        resources: &Resources,
    ) -> Result<(), ApplyError> {
        let mut desired = resources.sidecar_config.clone();
        let live = self.get::<ConfigMap>(&desired.name_any()).await?;
        let file = live.as_ref().and_then(|live| live.data.as_ref()?.get(FILE));
        let mut previous = file.map_or_else(Vec::new, |file| timings_in(file));
        previous.retain(|timings| *timings != Timings::of(&self.cluster.failover));
        if !previous.is_empty()
            && let Some(pods) = &resources.stateful_set
            && self
                .get(&pods.name_any())
                .await?
                .is_some_and(|live| is_rolled_out(&live, pods))
        {
            previous.clear();
        }
        if let Some(file) = desired.data.as_mut().and_then(|data| data.get_mut(FILE)) {
            file.extend(previous.iter().map(Timings::previous_line));
        }
        self.apply_if_changed(live.as_ref(), &desired, to_json(&desired))
            .await
    }
}

/// The noted timings of a file, then its own. The file may be of another release.
fn timings_in(file: &str) -> Vec<Timings> {
    #[derive(Deserialize)]
    struct File {
        failover: FailoverSpec,
    }
    let own = serde_yaml::from_str::<File>(file).map(|file| Timings::of(&file.failover));
    Timings::previous_in(file).chain(own.ok()).collect()
}

/// Whether all pods have the desired file, and are ready.
fn is_rolled_out(live: &StatefulSet, desired: &StatefulSet) -> bool {
    let replicas = live.spec.as_ref().and_then(|spec| spec.replicas);
    file_hash(live) == file_hash(desired)
        && live.status.as_ref().is_some_and(|status| {
            status.observed_generation == live.metadata.generation
                && [
                    Some(status.replicas),
                    status.updated_replicas,
                    status.ready_replicas,
                ] == [replicas; 3]
        })
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::apps::v1::StatefulSetStatus;

    use super::*;
    use crate::cluster::build::build;
    use crate::testing;

    fn resources(failover: &str) -> Resources {
        let spec = format!("asterisk: {{config: {{configMap: a}}}}\nfailover: {{{failover}}}");
        build(&testing::validated(&spec))
    }

    #[test]
    fn a_second_change_keeps_the_timings_of_the_first() {
        let file = |failover| resources(failover).sidecar_config.data.unwrap()[FILE].clone();
        let noted = timings_in(&file("deadtime: 3s"))[0].previous_line();
        let all = timings_in(&(file("deadtime: 2s") + &noted));
        let seconds: Vec<_> = all.iter().map(|one| one.deadtime.get().as_secs()).collect();
        assert_eq!(seconds, [3, 2]);
    }

    #[test]
    fn rollout_is_over_once_all_pods_are_ready_with_the_new_file() {
        let [old, new] = ["deadtime: 3s", "deadtime: 2s"]
            .map(|failover| resources(failover).stateful_set.unwrap());
        let with_pods = |set: &StatefulSet, updated| StatefulSet {
            status: Some(StatefulSetStatus {
                replicas: 2,
                ready_replicas: Some(2),
                updated_replicas: Some(updated),
                ..StatefulSetStatus::default()
            }),
            ..set.clone()
        };
        assert!(!is_rolled_out(&with_pods(&old, 2), &new));
        assert!(!is_rolled_out(&with_pods(&new, 1), &new));
        assert!(is_rolled_out(&with_pods(&new, 2), &new));
    }
}
