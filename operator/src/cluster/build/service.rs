//! The Service that phones and trunks use: no selector, since the sidecars write its one endpoint.

use k8s_openapi::api::core::v1::{Service, ServicePort, ServiceSpec};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use pbx_crds::cluster::{PortSpec, ServiceType, TrafficPolicy};

use super::{ValidatedCluster, metadata};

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
