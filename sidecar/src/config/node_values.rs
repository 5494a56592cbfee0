//! This node's values: those that it knows of itself, and those of the entries of `nodeValues` that match it. Pure.

use std::collections::BTreeMap;

use pbx_crds::node_values::ADDRESS;
use pbx_crds::sidecar_config::SidecarConfig;

use super::Environment;

/// The values by their names, without the prefix `PBXHA_`.
pub fn resolve(
    file: &SidecarConfig,
    environment: &Environment,
    node: &str,
) -> BTreeMap<String, String> {
    let own = file.nodes.iter().find(|peer| peer.name == node);
    let heartbeats = own.and_then(|own| own.address.or(own.addresses.first().map(|it| it.address)));
    let address = heartbeats.map(|address| address.ip().to_string());
    let address = address.or(environment.pod_ip.clone());
    let machine = environment.node_name.as_deref().unwrap_or(node);
    let mut values = BTreeMap::from([
        ("NODE".into(), node.into()),
        ("MACHINE".into(), machine.into()),
    ]);
    values.extend(address.map(|address| (ADDRESS.into(), address)));
    values
}
