//! The parts of the PbxCluster that a sidecar reads: the status, from which a new pod recovers the history and counters, and the settings that may
//! change at run time.

use kube::ResourceExt;
use pbx_crds::PbxCluster;
use pbx_crds::Reason;
use pbx_crds::ledger::Ledger;
use pbx_crds::names::SWITCHOVER_ANNOTATION;
use pbx_crds::switchover::LiveSettings;

use super::ports::{self, SlicePort};
use crate::backups::BackupSettings;

/// The user's settings and requests for a running cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredState {
    /// Settings that need no restart.
    pub live_settings: LiveSettings,
    /// The annotation that asks for a planned move.
    pub request: Option<String>,
    /// The Service's target ports.
    pub ports: Vec<SlicePort>,
    /// The names of the mounted folders of Asterisk's files that are ConfigMaps.
    pub config_map_folders: Vec<String>,
    /// With what the backups need of the status.
    pub backups: BackupSettings,
    /// The nodes that the operator wants no role moved to.
    pub avoided: Vec<String>,
}

/// The settings that `resource` asks for.
pub fn desired_state(resource: &PbxCluster) -> DesiredState {
    DesiredState {
        live_settings: LiveSettings::of(&resource.spec),
        request: resource.annotations().get(SWITCHOVER_ANNOTATION).cloned(),
        config_map_folders: (resource.spec.asterisk.config.layers().into_iter())
            .filter_map(|(name, source)| source.config_map.map(|_| name))
            .collect(),
        ports: ports::desired(&resource.spec.network.service_ports()),
        backups: backup_settings(resource),
        avoided: resource
            .status
            .as_ref()
            .map_or_default(|it| it.avoided.clone()),
    }
}

fn backup_settings(resource: &PbxCluster) -> BackupSettings {
    let status = resource.status.as_ref();
    let data = status.and_then(|it| it.data.as_ref());
    let mut conditions = status.iter().flat_map(|it| &it.conditions);
    let is_away = conditions.any(|it| it.type_ == Reason::DataAway);
    BackupSettings {
        spec: resource.spec.backups.clone(),
        uid: resource.uid().unwrap_or_default(),
        has_served: status.is_some_and(|it| !it.failover_history.is_empty()),
        is_data_lost: is_away || data.is_some_and(|it| it.lost_at.is_some()),
    }
}

/// The ledger recorded in the status of `resource`.
pub fn ledger(resource: &PbxCluster) -> Ledger {
    let status = resource.status.as_ref();
    status.map_or_default(Ledger::from_status)
}
