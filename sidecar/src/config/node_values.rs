//! This node's values: those that it knows of itself, and those of the entries of `nodeValues` that match it. Pure.

use pbx_crds::node_values::{self, Values};
use pbx_crds::sidecar_config::SidecarConfig;

use super::Environment;

/// The values by their names, without the prefix `PBXHA_`.
pub fn resolve(
    file: &SidecarConfig,
    environment: &Environment,
    node: &str,
    problems: &mut Vec<String>,
) -> Values {
    problems.extend(node_values::problems(&file.node_values));
    // Kubernetes nodes come and go, but the servers are all in the file.
    if environment.node_name.is_none() {
        check_machines(file, problems);
    }
    let machine = environment.node_name.as_deref().unwrap_or(node);
    let pod_ip = environment.pod_ip.as_ref().and_then(|ip| ip.parse().ok());
    node_values::of_node(file, node, machine, pod_ip)
}

fn check_machines(file: &SidecarConfig, problems: &mut Vec<String>) {
    let is_unknown = |name: &&String| !file.nodes.iter().any(|peer| peer.name == **name);
    for (at, entry) in file.node_values.iter().enumerate() {
        if let Some(machine) = entry.machine.as_ref().filter(is_unknown) {
            problems.push(format!(
                "nodeValues[{at}].machine: {machine} is not among nodes: name one of them, or remove the entry"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r"
cluster: office
nodes: [{name: a, address: '10.0.1.1:1'}, {name: b, address: '10.0.2.1:1'}, {name: c, address: '10.0.2.2:1'}]
heartbeat: {keyFile: /key}
asterisk: {userDirs: []}
nodeValues:
  - {values: {TRUNK: any}}
  - {machine: c, values: {ADDRESS: 10.17.0.5, TRUNK: replaced}}
  - {subnet: 10.0.2.0/24, values: {TRUNK: second}}
";

    /// The values in the order of their names, and the problems.
    fn resolved(file: &str, environment: &Environment, node: &str) -> (String, String) {
        let (file, mut problems) = (serde_yaml::from_str(file).unwrap(), Vec::new());
        let values = resolve(&file, environment, node, &mut problems);
        let values: Vec<_> = values.into_values().collect();
        (values.join(" "), problems.concat())
    }

    #[test]
    fn the_last_entry_that_matches_a_servers_own_address_or_name_wins() {
        for (node, values) in [
            ("a", "10.0.1.1 a a any"),
            ("b", "10.0.2.1 b b second"),
            ("c", "10.17.0.5 c c second"),
        ] {
            let found = resolved(FILE, &Environment::default(), node);
            assert_eq!(found, (values.into(), String::new()));
        }
    }

    #[test]
    fn an_unknown_machine_is_refused_on_a_server_only() {
        let file = FILE.replace("machine: c", "machine: worker-3");
        let (_, problem) = resolved(&file, &Environment::default(), "a");
        assert!(problem.starts_with("nodeValues[1].machine"), "{problem}");
        let pod = Environment {
            pod_ip: Some("10.0.2.9".into()),
            node_name: Some("worker-1".into()),
            ..Environment::default()
        };
        let expected = ("10.0.2.9 worker-1 a second".into(), String::new());
        assert_eq!(resolved(&file, &pod, "a"), expected);
    }
}
