//! The Service that phones and trunks use: no selector, since the sidecars write its one endpoint. In mode Host, also the one for programs.

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pbx_crds::cluster::{PortSpec, ServiceType, TrafficPolicy};
use pbx_crds::names;

use super::{ValidatedCluster, interfaces, metadata};

/// The Service of `cluster`, named like it.
pub fn build(cluster: &ValidatedCluster) -> Service {
    let requested = &cluster.service;
    let mut metadata = metadata(cluster, cluster.name.clone());
    if !requested.annotations.is_empty() {
        metadata.annotations = Some(requested.annotations.clone());
    }
    Service {
        metadata,
        spec: Some(ServiceSpec {
            type_: Some(type_name(requested.type_).into()),
            // Phones and the usual transport have IPv4, whichever family the cluster lists first.
            ip_families: Some(vec!["IPv4".into()]),
            ports: Some(requested.ports.iter().map(port).collect()),
            external_traffic_policy: external_traffic_policy(cluster),
            // Its one port leads nowhere.
            allocate_load_balancer_node_ports: cluster.announced_address.map(|_| false),
            cluster_ip: requested.cluster_ip.clone(),
            load_balancer_ip: requested.load_balancer_ip.clone(),
            load_balancer_class: requested.load_balancer_class.clone(),
            load_balancer_source_ranges: Some(requested.load_balancer_source_ranges.clone())
                .filter(|ranges| !ranges.is_empty()),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    }
}

/// The sidecar's ports at the active's machine. A standby's machine has the floating address itself, so its pods cannot use that.
/// `None` in mode Pod, and for a name that no Service may have.
pub fn for_clients(cluster: &ValidatedCluster) -> Option<Service> {
    let is_name = !cluster
        .name
        .starts_with(|first: char| first.is_ascii_digit());
    cluster.vip_config.as_ref().filter(|_| is_name)?;
    let ports = [("http", names::HTTP_PORT)].into_iter();
    let ports = ports.chain(interfaces::ports(&cluster.doors));
    let ports = ports.map(|(name, number)| ServicePort {
        name: Some(name.into()),
        port: number.into(),
        protocol: Some("TCP".into()),
        target_port: Some(IntOrString::Int(number.into())),
        ..ServicePort::default()
    });
    let selector = [
        (names::CLUSTER_LABEL, &*cluster.name),
        (names::ROLE_LABEL, "active"),
    ];
    Some(Service {
        metadata: metadata(cluster, names::clients_service(&cluster.name)),
        spec: Some(ServiceSpec {
            selector: Some(
                selector
                    .map(|(name, value)| (name.into(), value.into()))
                    .into(),
            ),
            ports: Some(ports.collect()),
            // The label says who serves. A pod that is being deleted does so until it has handed over.
            publish_not_ready_addresses: Some(true),
            ..ServiceSpec::default()
        }),
        ..Service::default()
    })
}

fn type_name(type_: ServiceType) -> &'static str {
    match type_ {
        ServiceType::ClusterIP => "ClusterIP",
        ServiceType::NodePort => "NodePort",
        ServiceType::LoadBalancer => "LoadBalancer",
    }
}

fn port(port: &PortSpec) -> ServicePort {
    ServicePort {
        name: Some(port.name.clone()),
        port: port.port.into(),
        protocol: Some(port.protocol.as_str().into()),
        target_port: Some(IntOrString::Int(
            port.target_port.unwrap_or(port.port).into(),
        )),
        node_port: port.node_port.map(Into::into),
        ..ServicePort::default()
    }
}

/// Local unless asked otherwise: Asterisk may identify phones by their address, which Cluster rewrites.
fn external_traffic_policy(cluster: &ValidatedCluster) -> Option<String> {
    if cluster.service.type_ == ServiceType::ClusterIP {
        return None;
    }
    let policy = match cluster.service.external_traffic_policy {
        None | Some(TrafficPolicy::Local) => "Local",
        Some(TrafficPolicy::Cluster) => "Cluster",
    };
    Some(policy.into())
}
