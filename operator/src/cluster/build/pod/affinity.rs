//! Where the pods may run: what the user asks for, apart from each other, and away from the API server.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Affinity, NodeSelectorRequirement, NodeSelectorTerm, PodAffinityTerm, PodAntiAffinity,
    PreferredSchedulingTerm, TopologySpreadConstraint, WeightedPodAffinityTerm,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use kube::core::{Selector, SelectorExt as _};
use pbx_crds::cluster::ZoneSpread;
use pbx_crds::names;

use super::ValidatedCluster;
use crate::cluster::build::stateful_set;
use crate::cluster::validate::ZONE_LABEL;
use crate::facts::machines::CONTROL_PLANE_LABEL;

/// The user's affinity plus our anti-affinity. A user's rule about other pods or about machines does not replace ours.
pub fn affinity(cluster: &ValidatedCluster) -> Affinity {
    let mut affinity = cluster.asterisk.affinity.clone().unwrap_or_default();
    let user_rule = affinity.pod_anti_affinity.take();
    affinity.pod_anti_affinity = match user_rule {
        Some(rule) if overrides_default(&rule, cluster) => Some(rule),
        user_rule => Some(with_default_anti_affinity(
            user_rule.unwrap_or_default(),
            cluster,
        )),
    };
    avoid_control_plane(&mut affinity);
    if !cluster.architectures.is_empty() {
        require_architecture(&mut affinity, &cluster.architectures);
    }
    affinity
}

/// A machine that has a pod and the only API server takes two votes of three along. The user's own preferences for machines replace this one.
///
/// The scheduler scales each kind of score to its best machine, so a single term would count as much as the anti-affinity, and could put two pods on
/// one machine. A second term that all machines match halves the difference.
fn avoid_control_plane(affinity: &mut Affinity) {
    let term = |key: &str, operator: &str| PreferredSchedulingTerm {
        weight: 50,
        preference: NodeSelectorTerm {
            match_expressions: Some(vec![NodeSelectorRequirement {
                key: key.into(),
                operator: operator.into(),
                values: None,
            }]),
            match_fields: None,
        },
    };
    let of_nodes = affinity.node_affinity.get_or_insert_default();
    let preferred = &mut of_nodes.preferred_during_scheduling_ignored_during_execution;
    preferred.get_or_insert_with(|| {
        vec![
            term(CONTROL_PLANE_LABEL, "DoesNotExist"),
            term("kubernetes.io/hostname", "Exists"),
        ]
    });
}

/// One term is enough for a machine to match, so each gets the requirement.
fn require_architecture(affinity: &mut Affinity, architectures: &[String]) {
    let of_nodes = affinity.node_affinity.get_or_insert_default();
    let required = &mut of_nodes.required_during_scheduling_ignored_during_execution;
    let terms = &mut required.get_or_insert_default().node_selector_terms;
    if terms.is_empty() {
        terms.push(NodeSelectorTerm::default());
    }
    for term in terms {
        term.match_expressions
            .get_or_insert_default()
            .push(NodeSelectorRequirement {
                key: "kubernetes.io/arch".into(),
                operator: "In".into(),
                values: Some(architectures.to_vec()),
            });
    }
}

/// The user's constraints, and that of `zones`.
pub fn spread_constraints(cluster: &ValidatedCluster) -> Vec<TopologySpreadConstraint> {
    let over_zones = cluster.asterisk.zones.map(|zones| {
        // Without `minDomains` a single zone would count as an even spread.
        let (when_unsatisfiable, min_domains) = match zones {
            ZoneSpread::Preferred => ("ScheduleAnyway", None),
            ZoneSpread::Required => ("DoNotSchedule", Some(2)),
        };
        TopologySpreadConstraint {
            topology_key: ZONE_LABEL.into(),
            max_skew: 1,
            when_unsatisfiable: when_unsatisfiable.into(),
            min_domains,
            label_selector: Some(own_pods(cluster)),
            ..TopologySpreadConstraint::default()
        }
    });
    let users = cluster.asterisk.topology_spread_constraints.iter().cloned();
    users.chain(over_zones).collect()
}

fn own_pods(cluster: &ValidatedCluster) -> LabelSelector {
    LabelSelector {
        match_labels: Some(stateful_set::selector(cluster)),
        ..LabelSelector::default()
    }
}

/// An empty rule, or one that selects the cluster's own pods, deliberately overrides ours.
fn overrides_default(rule: &PodAntiAffinity, cluster: &ValidatedCluster) -> bool {
    let required = rule
        .required_during_scheduling_ignored_during_execution
        .iter()
        .flatten();
    let preferred = rule
        .preferred_during_scheduling_ignored_during_execution
        .iter()
        .flatten()
        .map(|weighted| &weighted.pod_affinity_term);
    let mut terms = required.chain(preferred).peekable();
    let labels = names::labels(&cluster.name);
    terms.peek().is_none() || terms.any(|term| selects(term, &labels))
}

/// A term without a selector selects no pod.
fn selects(term: &PodAffinityTerm, labels: &BTreeMap<String, String>) -> bool {
    let selector = term.label_selector.clone().map(Selector::try_from);
    selector.is_some_and(|found| found.is_ok_and(|selector| selector.matches(labels)))
}

/// Preferred, not required: two pods on one machine are better than one pod. Required on the host network, where their ports would collide.
fn with_default_anti_affinity(
    mut rule: PodAntiAffinity,
    cluster: &ValidatedCluster,
) -> PodAntiAffinity {
    let another_node = PodAffinityTerm {
        topology_key: "kubernetes.io/hostname".into(),
        label_selector: Some(own_pods(cluster)),
        ..PodAffinityTerm::default()
    };
    if cluster.vip_config.is_some() {
        rule.required_during_scheduling_ignored_during_execution
            .get_or_insert_default()
            .push(another_node);
    } else {
        rule.preferred_during_scheduling_ignored_during_execution
            .get_or_insert_default()
            .push(WeightedPodAffinityTerm {
                weight: 100,
                pod_affinity_term: another_node,
            });
    }
    rule
}

#[cfg(test)]
mod tests {
    use crate::testing;

    /// How many preferred rules there are with this `affinity`, and whether ours is among them.
    fn preferred(affinity: &str) -> (usize, bool) {
        let cluster = testing::validated(&format!(
            "asterisk: {{config: {{configMap: a}}, affinity: {affinity}}}"
        ));
        let rule = super::affinity(&cluster).pod_anti_affinity.unwrap();
        let terms = rule
            .preferred_during_scheduling_ignored_during_execution
            .unwrap_or_default();
        let ours = terms.iter().any(|term| term.weight == 100);
        (terms.len(), ours)
    }

    #[test]
    fn default_anti_affinity_applies_unless_the_user_overrides_it() {
        let about = |labels: &str| {
            format!(
                "{{podAntiAffinity: {{preferredDuringSchedulingIgnoredDuringExecution: [{{weight: 1, podAffinityTerm: {{topologyKey: zone, labelSelector: {{matchLabels: {labels}}}}}}}]}}}}"
            )
        };
        let of_machines = "{nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchExpressions: [{key: disk, operator: Exists}]}]}}}";
        assert_eq!(preferred(of_machines), (1, true));
        assert_eq!(preferred(&about("{app: database}")), (2, true));
        assert_eq!(preferred(&about("{pbxha.dev/cluster: office}")), (1, false));
        assert_eq!(preferred("{podAntiAffinity: {}}"), (0, false));
    }

    #[test]
    fn control_plane_is_avoided_unless_the_user_prefers_machines() {
        let users = "{nodeAffinity: {preferredDuringSchedulingIgnoredDuringExecution: [{weight: 1, preference: {}}]}}";
        for (text, is_avoided) in [("{}", true), (users, false)] {
            let mut affinity = serde_yaml::from_str(text).unwrap();
            super::avoid_control_plane(&mut affinity);
            let text = serde_yaml::to_string(&affinity).unwrap();
            assert_eq!(text.contains("control-plane"), is_avoided, "{text}");
        }
    }

    #[test]
    fn each_of_the_users_terms_requires_the_images_architecture() {
        let users = "nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {nodeSelectorTerms: [{matchFields: []}, {matchExpressions: [{key: a, operator: Exists}]}]}}";
        for (text, terms) in [("{}", 1), (users, 2)] {
            let mut affinity = serde_yaml::from_str(text).unwrap();
            super::require_architecture(&mut affinity, &["amd64".into()]);
            let text = serde_yaml::to_string(&affinity).unwrap();
            assert_eq!(text.matches("kubernetes.io/arch").count(), terms, "{text}");
        }
    }
}
