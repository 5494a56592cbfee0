//! The EndpointSlice of the active node: its metadata and port names. The endpoints belong to the sidecars, which change them in one write;
//! [`crate::cluster::apply`] creates the slice without any and never applies that field. Port numbers also belong to the sidecars once they have
//! written them, because the numbers follow the Asterisk that listens.

use k8s_openapi::api::discovery::v1::{EndpointPort, EndpointSlice};
use kube::ResourceExt as _;
use pbx_crds::cluster::PortSpec;
use pbx_crds::names;

use super::{ValidatedCluster, metadata};

/// The slice of `cluster`, without endpoints.
pub fn build(cluster: &ValidatedCluster) -> EndpointSlice {
    let mut metadata = metadata(cluster, names::endpoint_slice(&cluster.name));
    metadata.labels.get_or_insert_default().extend([
        (
            "kubernetes.io/service-name".to_owned(),
            cluster.name.clone(),
        ),
        (
            "endpointslice.kubernetes.io/managed-by".to_owned(),
            "pbx-ha".to_owned(),
        ),
    ]);
    EndpointSlice {
        metadata,
        address_type: "IPv4".into(),
        endpoints: Vec::new(),
        ports: Some(cluster.service.ports.iter().map(port).collect()),
    }
}

/// The ports of `desired`, with the numbers of the `live` slice once a sidecar has written it.
pub fn merge_ports(desired: &EndpointSlice, live: &EndpointSlice) -> Vec<EndpointPort> {
    let live_ports = live.ports.as_deref();
    let live_ports = live_ports
        .filter(|_| live.annotations().contains_key(names::EPOCH_ANNOTATION))
        .unwrap_or_default();
    let desired = desired.ports.iter().flatten();
    desired
        .map(|port| {
            let is_same = |other: &&EndpointPort| {
                other.name == port.name && other.protocol == port.protocol && other.port.is_some()
            };
            live_ports.iter().find(is_same).unwrap_or(port).clone()
        })
        .collect()
}

fn port(port: &PortSpec) -> EndpointPort {
    EndpointPort {
        name: Some(port.name.clone()),
        port: Some(port.target_port.unwrap_or(port.port).into()),
        protocol: Some(port.protocol.as_str().into()),
        ..EndpointPort::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing;

    fn slice(ports: &str) -> EndpointSlice {
        build(&testing::validated(&format!(
            "{{asterisk: {{config: {{configMap: a}}}}, network: {{service: {{ports: {ports}}}}}}}"
        )))
    }

    fn written(ports: &str) -> EndpointSlice {
        let mut slice = slice(ports);
        let annotations = slice.metadata.annotations.get_or_insert_default();
        annotations.insert(names::EPOCH_ANNOTATION.into(), "7".into());
        slice
    }

    #[test]
    fn a_changed_port_waits_for_the_sidecar_whose_asterisk_listens_on_it() {
        let live = "[{name: sip, port: 5060}, {name: gone, port: 9}]";
        let live = written(live);
        let desired = slice(
            "[{name: sip, port: 5060, targetPort: 5070}, {name: sips, port: 5061, protocol: TCP}]",
        );
        let ports = merge_ports(&desired, &live);
        let numbers: Vec<_> = ports.iter().map(|port| port.port).collect();
        assert_eq!(numbers, [Some(5060), Some(5061)]);
    }

    #[test]
    fn a_port_of_another_protocol_is_another_port() {
        let live = written("[{name: sip, port: 5060}]");
        let desired = slice("[{name: sip, port: 5070, protocol: TCP}]");
        assert_eq!(Some(merge_ports(&desired, &live)), desired.ports);
    }

    #[test]
    fn a_slice_that_no_sidecar_has_written_gets_its_ports_at_once() {
        let desired = slice("[{name: sip, port: 5070}]");
        let live = slice("[{name: sip, port: 5060}]");
        assert_eq!(Some(merge_ports(&desired, &live)), desired.ports);
    }
}
