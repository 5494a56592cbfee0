//! The parts of the PbxCluster that a sidecar reads: the status, from which a new pod recovers the history and counters, and the settings that may
//! change at run time.

use kube::ResourceExt;
use pbx_crds::PbxCluster;
use pbx_crds::ledger::Ledger;
use pbx_crds::names::SWITCHOVER_ANNOTATION;
use pbx_crds::switchover::LiveSettings;

use super::ports::{self, SlicePort};

/// The user's settings and requests for a running cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DesiredState {
    /// Settings that need no restart.
    pub live_settings: LiveSettings,
    /// The annotation that asks for a planned move.
    pub request: Option<String>,
    /// The Service's target ports.
    pub ports: Vec<SlicePort>,
}

/// The settings that `resource` asks for.
pub fn desired_state(resource: &PbxCluster) -> DesiredState {
    DesiredState {
        live_settings: LiveSettings::of(&resource.spec),
        request: resource.annotations().get(SWITCHOVER_ANNOTATION).cloned(),
        ports: ports::desired(&resource.spec.network.service_ports()),
    }
}

/// The ledger recorded in the status of `resource`.
pub fn ledger(resource: &PbxCluster) -> Ledger {
    let status = resource.status.as_ref();
    status.map(Ledger::from_status).unwrap_or_default()
}
