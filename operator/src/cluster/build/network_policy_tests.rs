//! Who reaches which port, with the policy's rules evaluated as Kubernetes defines them.

use kube::core::{Selector, SelectorExt as _};

use super::*;
use crate::testing;

/// The namespace and one label of a pod.
type Sender = (&'static str, &'static str, &'static str);

const PEER: Sender = ("pbx", names::CLUSTER_LABEL, "office");
const OTHER_CLUSTER: Sender = ("pbx", names::CLUSTER_LABEL, "shop");
const NAMESAKE: Sender = ("elsewhere", names::CLUSTER_LABEL, "office");
const OPERATOR: Sender = ("default", "app.kubernetes.io/name", "pbx-ha-operator");
const OPERATORS_NEIGHBOUR: Sender = ("default", "app.kubernetes.io/name", "web");
const OPERATORS_NAMESAKE: Sender = ("pbx", "app.kubernetes.io/name", "pbx-ha-operator");
const PROMETHEUS: Sender = ("monitoring", "app.kubernetes.io/name", "prometheus");
const CLIENTS: &str =
    "clients: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]";

fn policy(fields: &str) -> NetworkPolicySpec {
    let cluster = testing::validated(&format!(
        "asterisk: {{config: {{configMap: a}}}}
network: {{policy: {{{fields}}}}}
doors: {{http: {{tlsPort: 8082}}, haast: {{port: 65535}}, ami: {{enabled: true}}, webrtc: {{enabled: true, tlsPort: 8089}}}}"
    ));
    build(&cluster).unwrap().spec.unwrap()
}

fn admits(peer: &NetworkPolicyPeer, (namespace, key, value): Sender) -> bool {
    let matches = |selector: &Option<LabelSelector>, key: &str, value: &str| {
        let selector = Selector::try_from(selector.clone()?).unwrap();
        Some(selector.matches(&[(key.to_owned(), value.to_owned())].into()))
    };
    let name = "kubernetes.io/metadata.name";
    matches(&peer.namespace_selector, name, namespace).unwrap_or(namespace == "pbx")
        && matches(&peer.pod_selector, key, value).unwrap_or(true)
}

/// The ports of `protocol` that `sender` does not reach.
fn closed(policy: &NetworkPolicySpec, sender: Sender, protocol: &str) -> Vec<i32> {
    let rules = policy.ingress.iter().flatten().filter(|rule| {
        let from = rule.from.as_deref().unwrap_or_default();
        from.is_empty() || from.iter().any(|peer| admits(peer, sender))
    });
    let ports = rules.flat_map(|rule| rule.ports.as_ref().unwrap());
    let open: Vec<_> = ports
        .filter(|port| port.protocol.as_deref() == Some(protocol))
        .map(|port| match port.port {
            Some(IntOrString::Int(first)) => first..=port.end_port.unwrap_or(first),
            _ => panic!("{port:?} has no number"),
        })
        .collect();
    let is_valid =
        |range: &std::ops::RangeInclusive<i32>| !range.is_empty() && *range.end() < 65536;
    assert!(open.iter().all(is_valid), "{open:?}");
    let is_closed = |port: &i32| !open.iter().any(|range| range.contains(port));
    (1..=65535).filter(is_closed).collect()
}

#[test]
fn strangers_lose_the_ports_of_pbx_ha_and_no_other() {
    for policy in [policy(""), policy(CLIENTS)] {
        for stranger in [
            OTHER_CLUSTER,
            NAMESAKE,
            OPERATORS_NEIGHBOUR,
            OPERATORS_NAMESAKE,
        ] {
            let tcp = closed(&policy, stranger, "TCP");
            assert_eq!(tcp, [5038, 6940, 8081, 8082, 65535], "{stranger:?}");
            assert_eq!(closed(&policy, stranger, "UDP"), [6940]);
            assert_eq!(closed(&policy, stranger, "SCTP"), [] as [i32; 0]);
        }
        assert_eq!(policy.policy_types.unwrap(), ["Ingress"]);
    }
}

#[test]
fn peers_operator_and_clients_reach_what_they_need() {
    let policy = policy(CLIENTS);
    assert_eq!(closed(&policy, PEER, "TCP"), [] as [i32; 0]);
    assert_eq!(closed(&policy, PEER, "UDP"), [] as [i32; 0]);
    assert_eq!(closed(&policy, OPERATOR, "TCP"), [5038, 6940, 8082, 65535]);
    assert_eq!(closed(&policy, PROMETHEUS, "TCP"), [6940]);
}

#[test]
fn other_ports_can_be_left_to_the_users_policies() {
    let policy = policy("allowOtherPorts: false");
    assert_eq!(closed(&policy, OTHER_CLUSTER, "UDP").len(), 65535);
    assert!(!closed(&policy, PEER, "UDP").contains(&6940));
    assert!(!closed(&policy, OPERATOR, "TCP").contains(&8081));
}

#[test]
fn there_is_no_policy_unless_it_is_asked_for() {
    let cluster = testing::validated("asterisk: {config: {configMap: a}}");
    assert_eq!(build(&cluster), None);
}
