//! Whether the loss of one machine would end the service, though a standby is ready. Pure.

use std::collections::BTreeMap;

use super::readiness::is_successor;
use crate::facts::machines::EXCLUDED_LABEL;
use crate::facts::{Observed, PodFacts};

/// A message naming the machine whose loss would end the service, if there is such a machine.
pub fn single_point_of_failure(observed: &Observed, active: Option<&str>) -> Option<String> {
    let mut machines: BTreeMap<&str, Vec<&PodFacts>> = BTreeMap::new();
    for pod in observed.pods.values().filter(|pod| !pod.is_terminating) {
        if let Some(machine) = pod.node_name.as_deref() {
            machines.entry(machine).or_default().push(pod);
        }
    }
    let mut machines = machines.into_iter();
    machines
        .find_map(|(machine, pods)| of_machine(observed, active, machine, &pods))
        .or_else(|| of_load_balancer(observed, active?))
}

fn of_machine(
    observed: &Observed,
    active: Option<&str>,
    machine: &str,
    pods: &[&PodFacts],
) -> Option<String> {
    let is_active = |pod: &&PodFacts| active == Some(&pod.name);
    let names: Vec<&str> = pods.iter().map(|pod| &*pod.name).collect();
    let names = names.join(" and ");
    let standby = pods.iter().rfind(|pod| !is_active(pod));
    let remedy = how_to_move(standby.or(pods.last())?);
    if !is_survivable(observed.nodes, pods.len(), true) {
        return Some(format!(
            "{names} run on one machine, {machine}, whose loss would end the service: give the pods another machine, then {remedy}"
        ));
    }
    if observed.machines.api_server.as_deref() != Some(machine) {
        return None;
    }
    let place =
        format!("{machine} has the only API server and {names}, so its loss would end the service");
    if !is_survivable(observed.nodes, pods.len(), false) {
        return Some(format!(
            "{place}: run three API servers, or give the pods another machine, then {remedy}"
        ));
    }
    let (name, namespace) = (&observed.name, &observed.rollout.namespace);
    (observed.traffic.is_some() && pods.iter().any(is_active)).then(|| {
        format!(
            "{place}, since the Service could not move: run three API servers, or kubectl pbx switchover --pbx {name} --namespace {namespace}"
        )
    })
}

/// A failover to a machine that the load balancer excludes brings no phone there.
fn of_load_balancer(observed: &Observed, active: &str) -> Option<String> {
    let is_excluded = |pod: &PodFacts| {
        observed
            .machines
            .of_pod(pod)
            .is_some_and(|it| it.is_excluded)
    };
    let active = observed.pods.get(active).filter(|pod| !is_excluded(pod))?;
    let is_ready = |pod: &&PodFacts| observed.connected(&pod.name).is_some_and(is_successor);
    let standbys: Vec<&PodFacts> = observed.node_pods().filter(is_ready).collect();
    let standby = standbys
        .last()
        .filter(|_| standbys.iter().all(|pod| is_excluded(pod)))?;
    Some(format!(
        "the loss of {} would end the service, since the load balancer excludes {}, where {} runs: remove its label {EXCLUDED_LABEL}, or give the pods another machine, then {}",
        active.node_name.as_ref()?,
        standby.node_name.as_ref()?,
        standby.name,
        how_to_move(standby)
    ))
}

/// A pod with a local volume, as from the default class of k3s, returns to that volume's machine.
fn how_to_move(pod: &PodFacts) -> String {
    let of_volume = pod.own_claim.as_ref().map_or_default(|claim| {
        format!(". If its volume is local to that machine, delete its claim {claim} with it")
    });
    format!(
        "delete pod {} once another pod has all data{of_volume}",
        pod.name
    )
}

/// The rest still has a majority. With an even number of nodes the witness votes too, as long as it `has_api`.
fn is_survivable(nodes: u8, lost: usize, has_api: bool) -> bool {
    let nodes = usize::from(nodes);
    let witness = usize::from(nodes.is_multiple_of(2));
    let left = nodes.saturating_sub(lost) + witness * usize::from(has_api);
    2 * left > nodes + witness
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::facts::machines::MachineFacts;
    use crate::testing::{add_third_node, observed, pod_mut};

    fn message(observed: &Observed) -> String {
        single_point_of_failure(observed, Some("office-0")).unwrap_or_default()
    }

    #[test]
    fn a_machine_may_be_lost_if_the_rest_has_a_majority() {
        for (nodes, lost, expected) in [
            (2, 1, true),
            (2, 2, false),
            (3, 2, false),
            (4, 2, true),
            (4, 3, false),
            (5, 2, true),
            (5, 3, false),
        ] {
            assert_eq!(
                is_survivable(nodes, lost, true),
                expected,
                "{lost} of {nodes}"
            );
        }
    }

    #[test]
    fn all_pods_on_one_machine_are_reported() {
        let mut observed = observed();
        assert_eq!(message(&observed), "");
        pod_mut(&mut observed, "office-1").node_name = Some("kube-0".into());
        let said = message(&observed);
        assert!(
            said.starts_with("office-0 and office-1 run on one machine, kube-0"),
            "{said}"
        );
        pod_mut(&mut observed, "office-1").is_terminating = true;
        assert_eq!(message(&observed), "");
    }

    #[test]
    fn advice_names_a_standby_and_its_claim() {
        let mut observed = observed();
        let pod = pod_mut(&mut observed, "office-0");
        (pod.node_name, pod.own_claim) = (Some("kube-1".into()), Some("data-0".into()));
        let said = single_point_of_failure(&observed, Some("office-1")).unwrap();
        assert!(
            said.contains("delete pod office-0") && said.contains("claim data-0"),
            "{said}"
        );
    }

    #[test]
    fn only_api_server_takes_the_witness_and_the_services_move_along() {
        for (nodes, machine, has_service, is_fatal) in [
            (2, "kube-0", false, true),
            (2, "kube-1", false, true),
            (2, "another", true, false),
            (3, "kube-0", true, true),
            (3, "kube-0", false, false),
            (3, "kube-1", true, false),
        ] {
            let mut observed = observed();
            if nodes == 3 {
                add_third_node(&mut observed);
            }
            observed.traffic.take_if(|_| !has_service);
            observed.machines.api_server = Some(machine.into());
            let is_said = message(&observed).contains("only API server");
            assert_eq!(is_said, is_fatal, "{nodes} nodes, {machine}, {has_service}");
        }
    }

    #[test]
    fn standbys_that_the_load_balancer_excludes_do_not_count() {
        let excluded = MachineFacts {
            is_excluded: true,
            ..MachineFacts::default()
        };
        let mut observed = observed();
        observed.machines.by_name.insert("kube-1".into(), excluded);
        assert!(message(&observed).contains("excludes kube-1"));
        let mut with_third = observed.clone();
        add_third_node(&mut with_third);
        assert_eq!(message(&with_third), "");
        observed.machines.by_name.insert("kube-0".into(), excluded);
        assert_eq!(
            message(&observed),
            "",
            "this load balancer ignores the label"
        );
    }
}
