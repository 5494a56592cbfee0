//! The operator's `/metrics`, in `OpenMetrics`. The library adds `_total` to counters.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};

use pbx_crds::PbxClusterStatus;
use pbx_crds::Reason;
use pbx_crds::reason::Mark;
use pbx_crds::status::FailoverRecord;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::cache::lock;
use crate::cluster_key::ClusterKey;

/// All metrics of the operator. Clones share the same values.
#[derive(Clone)]
pub struct Metrics {
    registry: Arc<Registry>,
    /// 1 from the election on. A lost leadership ends the process.
    pub leader: Gauge,
    /// Runs of the reconciler.
    pub reconciles: Counter,
    reconcile_errors: Family<ReasonLabels, Counter>,
    active: Family<NodeLabels, Gauge>,
    redundant: Family<ClusterLabels, Gauge>,
    problems: Family<ProblemLabels, Gauge>,
    /// Those that `problems` has of each cluster.
    shown_problems: Arc<Mutex<HashMap<ClusterKey, BTreeSet<Reason>>>>,
    data_lost: Family<ClusterLabels, Gauge>,
    data_at_risk: Family<ClusterLabels, Gauge>,
    restarts: Family<NodeLabels, Counter>,
    failovers: Family<CauseLabels, Counter>,
    switchovers: Family<CauseLabels, Counter>,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ReasonLabels {
    reason: &'static str,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct NodeLabels {
    namespace: String,
    cluster: String,
    node: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ClusterLabels {
    namespace: String,
    cluster: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct ProblemLabels {
    namespace: String,
    cluster: String,
    reason: String,
}

#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
struct CauseLabels {
    namespace: String,
    cluster: String,
    cause: &'static str,
}

impl Metrics {
    pub fn new() -> Self {
        let leader = Gauge::default();
        let reconciles = Counter::default();
        let reconcile_errors = Family::default();
        let active = Family::default();
        let redundant = Family::default();
        let problems = Family::default();
        let data_lost = Family::default();
        let data_at_risk = Family::default();
        let restarts = Family::default();
        let failovers = Family::default();
        let switchovers = Family::default();
        let mut registry = Registry::with_prefix("pbxha");
        registry.register(
            "operator_leader",
            "1 while this operator leads",
            leader.clone(),
        );
        registry.register(
            "operator_reconciles",
            "Reconciliations of a cluster",
            reconciles.clone(),
        );
        registry.register(
            "operator_reconcile_errors",
            "Reconciliations that failed",
            reconcile_errors.clone(),
        );
        registry.register(
            "cluster_active",
            "1 for the node that serves, 0 for the others",
            active.clone(),
        );
        registry.register(
            "cluster_redundant",
            "1 while a standby could take over",
            redundant.clone(),
        );
        registry.register(
            "cluster_problem",
            "1 for each problem of the cluster or of a node, except acknowledged warnings and work that ends by itself",
            problems.clone(),
        );
        registry.register(
            "cluster_data_lost",
            "1 while the cluster has the condition DataLost",
            data_lost.clone(),
        );
        registry.register(
            "cluster_data_at_risk",
            "1 while the cluster has the condition ClaimDeleted, DataAway or OnlyCopy",
            data_at_risk.clone(),
        );
        registry.register(
            "cluster_asterisk_restarts",
            "Restarts of the active's Asterisk in place, seen by this operator",
            restarts.clone(),
        );
        registry.register(
            "cluster_failovers",
            "Unplanned moves seen by this operator, by cause",
            failovers.clone(),
        );
        registry.register(
            "cluster_switchovers",
            "Planned moves seen by this operator, by cause",
            switchovers.clone(),
        );
        Self {
            registry: Arc::new(registry),
            leader,
            reconciles,
            reconcile_errors,
            active,
            redundant,
            problems,
            shown_problems: Arc::default(),
            data_lost,
            data_at_risk,
            restarts,
            failovers,
            switchovers,
        }
    }

    /// Counts a failed run.
    pub fn reconcile_failed(&self, reason: &'static str) {
        self.reconcile_errors
            .get_or_create(&ReasonLabels { reason })
            .inc();
    }

    /// Counts a change of the active; a first start is neither failover nor switchover.
    pub fn count_role_change(&self, key: &ClusterKey, record: &FailoverRecord) {
        if record.from.is_none() {
            return;
        }
        let family = if record.planned {
            &self.switchovers
        } else {
            &self.failovers
        };
        let labels = CauseLabels {
            namespace: key.namespace.clone(),
            cluster: key.name.clone(),
            cause: record.cause.as_str(),
        };
        family.get_or_create(&labels).inc();
    }

    /// Counts restarts of Asterisk in place.
    pub fn count_restarts(&self, key: &ClusterKey, node: &str, restarts: u64) {
        let labels = node_labels(key, node.to_owned());
        self.restarts.get_or_create(&labels).inc_by(restarts);
    }

    /// Shows which node of a cluster serves, and whether another could.
    pub fn set_cluster_gauges(
        &self,
        key: &ClusterKey,
        nodes: impl Iterator<Item = String>,
        status: &PbxClusterStatus,
    ) {
        for node in nodes {
            let is_active = status.active.as_ref() == Some(&node);
            let labels = node_labels(key, node);
            self.active.get_or_create(&labels).set(i64::from(is_active));
        }
        let mut conditions = status.conditions.iter();
        let is_redundant = conditions.any(|one| one.type_ == "Redundant" && one.status == "True");
        self.redundant
            .get_or_create(&cluster_labels(key))
            .set(i64::from(is_redundant));
        let is_lost = status.data.iter().any(|data| data.lost_at.is_some());
        self.data_lost
            .get_or_create(&cluster_labels(key))
            .set(i64::from(is_lost));
        let mut types = status.conditions.iter().map(|one| one.type_.as_str());
        let is_at_risk = types.any(|type_| Reason::named(type_).has(Mark::DataAtRisk));
        self.data_at_risk
            .get_or_create(&cluster_labels(key))
            .set(i64::from(is_at_risk));
    }

    /// Shows these problems of a cluster, and no others.
    pub fn set_problems(&self, key: &ClusterKey, reasons: BTreeSet<Reason>) {
        let labels = |reason: &Reason| ProblemLabels {
            namespace: key.namespace.clone(),
            cluster: key.name.clone(),
            reason: reason.to_string(),
        };
        let mut shown = lock(&self.shown_problems);
        let before = shown.remove(key).unwrap_or_default();
        for reason in reasons.difference(&before) {
            self.problems.get_or_create(&labels(reason)).set(1);
        }
        for reason in before.difference(&reasons) {
            self.problems.remove(&labels(reason));
        }
        if !reasons.is_empty() {
            shown.insert(key.clone(), reasons);
        }
    }

    /// Removes the gauges and restart counters of a deleted cluster.
    pub fn forget_cluster(&self, key: &ClusterKey) {
        self.set_problems(key, BTreeSet::new());
        self.redundant.remove(&cluster_labels(key));
        self.data_lost.remove(&cluster_labels(key));
        self.data_at_risk.remove(&cluster_labels(key));
        for seat in 0..5 {
            let labels = node_labels(key, pbx_crds::names::pod(&key.name, seat));
            self.active.remove(&labels);
            self.restarts.remove(&labels);
        }
    }

    /// The text format that Prometheus scrapes.
    pub fn text(&self) -> Result<String, std::fmt::Error> {
        let mut text = String::new();
        encode(&mut text, &self.registry)?;
        Ok(text)
    }
}

fn cluster_labels(key: &ClusterKey) -> ClusterLabels {
    ClusterLabels {
        namespace: key.namespace.clone(),
        cluster: key.name.clone(),
    }
}

fn node_labels(key: &ClusterKey, node: String) -> NodeLabels {
    NodeLabels {
        namespace: key.namespace.clone(),
        cluster: key.name.clone(),
        node,
    }
}

#[cfg(test)]
mod tests {
    use pbx_testkit::generated;

    use super::*;

    fn office() -> ClusterKey {
        ClusterKey {
            namespace: "default".into(),
            name: "office".into(),
        }
    }

    #[test]
    fn the_reference_page_is_fresh() {
        let (metrics, key) = (Metrics::new(), office());
        metrics.reconcile_failed("InvalidSpec");
        let mut change = crate::testing::change(2, Some("office-0"), "office-1");
        for planned in [false, true] {
            change.planned = planned;
            metrics.count_role_change(&key, &change);
        }
        metrics.count_restarts(&key, "office-0", 1);
        let nodes = ["office-0".to_owned()].into_iter();
        metrics.set_cluster_gauges(&key, nodes, &PbxClusterStatus::default());
        metrics.set_problems(&key, [Reason::BackupOverdue].into());
        let table = generated::metrics_table(&metrics.text().unwrap(), &metrics.registry).unwrap();
        generated::check("docs/reference/metrics.md", "operator/src", &table).unwrap();
    }

    #[test]
    fn counters_count_errors_and_failovers_but_no_first_start() {
        let (metrics, key) = (Metrics::new(), office());
        metrics.reconciles.inc();
        metrics.reconcile_failed("InvalidSpec");
        metrics.count_role_change(
            &key,
            &crate::testing::change(2, Some("office-0"), "office-1"),
        );
        metrics.count_role_change(&key, &crate::testing::change(1, None, "office-0"));
        let text = metrics.text().unwrap();
        for line in [
            "pbxha_operator_reconciles_total 1",
            "pbxha_operator_reconcile_errors_total{reason=\"InvalidSpec\"} 1",
            "pbxha_cluster_failovers_total{namespace=\"default\",cluster=\"office\",cause=\"NodeSilent\"} 1",
        ] {
            assert!(text.contains(line), "{line} is not in:\n{text}");
        }
    }
}
