//! What the spec, the annotations and the other clusters say about a rollout. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use kube::ResourceExt as _;
use pbx_crds::cluster::PbxClusterSpec;
use pbx_crds::network::NetworkMode;
use pbx_crds::rollout::Approval;
use pbx_crds::switchover::SwitchoverStrategy;
use pbx_crds::{PbxCluster, names};

/// What the cluster's owner, and the operator itself, have said about a rollout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RolloutFacts {
    pub namespace: String,
    pub is_paused: bool,
    pub needs_approval: bool,
    /// The revision that was approved last.
    pub approved: Option<String>,
    /// `None`: the active's pod is deleted without a switchover.
    pub strategies: Option<Strategies>,
    /// The UID of the pod whose data the owner gives up.
    pub accepted_loss: Option<String>,
    /// The switchover annotation.
    pub request: Option<String>,
    pub turn: Turn,
    /// By UID, since when this operator has seen an old pod neither ready nor active.
    pub unready_since: BTreeMap<String, Timestamp>,
}

impl RolloutFacts {
    /// From the resource; the rollout's reconciler adds the rest.
    pub fn of(cluster: &PbxCluster) -> Self {
        let annotation = |name: &str| cluster.annotations().get(name).cloned();
        Self {
            namespace: cluster.namespace().unwrap_or_default(),
            is_paused: cluster.spec.paused,
            needs_approval: cluster.spec.rollout.approval == Approval::Manual,
            approved: annotation(names::APPROVAL_ANNOTATION),
            strategies: Strategies::of(&cluster.spec),
            accepted_loss: annotation(names::DATA_LOSS_ANNOTATION),
            request: annotation(names::SWITCHOVER_ANNOTATION),
            ..Self::default()
        }
    }
}

/// How the role is moved.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Strategies {
    pub preferred: SwitchoverStrategy,
    /// After a refusal. The old pod may run without the `calls.recover` of the spec, and only it knows whether it can drain.
    pub fallback: SwitchoverStrategy,
    /// `rollout.strategy` is not set, so the active takes one that cuts no call.
    pub spares_calls: bool,
}

impl Strategies {
    /// `None`: the pod is just deleted.
    pub fn of(spec: &PbxClusterSpec) -> Option<Self> {
        use SwitchoverStrategy::{Drain, Immediate, Move, WhenIdle};
        let network = &spec.network;
        let is_traffic_slow = network.wait_for_traffic.is_some() || network.commands.is_some();
        let waiting = if network.mode == NetworkMode::Host {
            WhenIdle
        } else {
            Drain
        };
        let preferred = match (spec.rollout.strategy, spec.failover.switchover.strategy) {
            (Some(Immediate), Immediate) => return None,
            (None, Immediate) if spec.calls().recover && !is_traffic_slow => Move,
            (None, Immediate) => waiting,
            (Some(chosen), _) | (None, chosen) => chosen,
        };
        Some(Self {
            preferred,
            fallback: match preferred {
                Move | Drain => waiting,
                Immediate | WhenIdle => preferred,
            },
            spares_calls: spec.rollout.strategy.is_none(),
        })
    }
}

/// The answer to a cluster that asks to begin.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Turn {
    /// The limit is reached, or the cluster has not asked.
    #[default]
    Queued,
    Granted,
    /// This other cluster is stuck.
    Stopped {
        namespace: String,
        name: String,
    },
}
