//! The EndpointSlice of the active node: its metadata and port names. The endpoints belong to the sidecars, which change them in one write;
//! [`crate::cluster::apply`] creates the slice without any and never applies that field. Port numbers also belong to the sidecars once they have
//! written them, because the numbers follow the Asterisk that listens.

use k8s_openapi::api::discovery::v1::{EndpointPort, EndpointSlice};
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

/// The ports of `desired`, with the numbers of the `live` slice if a sidecar manages them.
pub fn merge_ports(desired: &EndpointSlice, live: &EndpointSlice) -> Vec<EndpointPort> {
    let live_ports = live.ports.as_deref();
    let live_ports = live_ports
        .filter(|_| are_ports_sidecar_managed(live))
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

/// Whether the sidecar that last wrote the slice manages its ports. Older sidecars write only the epoch annotation.
fn are_ports_sidecar_managed(live: &EndpointSlice) -> bool {
    let annotation = |name: &str| live.metadata.annotations.as_ref()?.get(name);
    let written = annotation(names::PORTS_ANNOTATION);
    written.is_some() && written == annotation(names::EPOCH_ANNOTATION)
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

    fn written(ports: &str, epoch: &str, ports_epoch: Option<&str>) -> EndpointSlice {
        let mut slice = slice(ports);
        let annotations = slice.metadata.annotations.get_or_insert_default();
        annotations.insert(names::EPOCH_ANNOTATION.into(), epoch.into());
        if let Some(epoch) = ports_epoch {
            annotations.insert(names::PORTS_ANNOTATION.into(), epoch.into());
        }
        slice
    }

    #[test]
    fn a_changed_port_waits_for_the_sidecar_whose_asterisk_listens_on_it() {
        let live = "[{name: sip, port: 5060}, {name: gone, port: 9}]";
        let live = written(live, "7", Some("7"));
        let desired = slice(
            "[{name: sip, port: 5060, targetPort: 5070}, {name: sips, port: 5061, protocol: TCP}]",
        );
        let ports = merge_ports(&desired, &live);
        let numbers: Vec<_> = ports.iter().map(|port| port.port).collect();
        assert_eq!(numbers, [Some(5060), Some(5061)]);
    }

    #[test]
    fn a_port_of_another_protocol_is_another_port() {
        let live = written("[{name: sip, port: 5060}]", "7", Some("7"));
        let desired = slice("[{name: sip, port: 5070, protocol: TCP}]");
        assert_eq!(Some(merge_ports(&desired, &live)), desired.ports);
    }

    #[test]
    fn sidecars_of_a_release_that_leaves_the_ports_to_the_operator_get_them_at_once() {
        let desired = slice("[{name: sip, port: 5070}]");
        for ports_epoch in [None, Some("6")] {
            let live = written("[{name: sip, port: 5060}]", "7", ports_epoch);
            assert_eq!(Some(merge_ports(&desired, &live)), desired.ports);
        }
    }
}
