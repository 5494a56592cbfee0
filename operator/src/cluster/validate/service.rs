//! The Service of mode Host with floating addresses (`keepService`). It carries no calls: it makes a load balancer such as `MetalLB` announce one of
//! the addresses from the machine that its slice names, and kube-proxy leaves all other ports of that address alone.

use std::net::Ipv4Addr;

use pbx_crds::cluster::{NetworkSpec, ServiceSpec, ServiceType, TrafficPolicy};

/// `MetalLB`'s other ways to ask for an address. It refuses a Service that has `loadBalancerIP` as well.
const ADDRESS_ANNOTATIONS: [&str; 2] = [
    "metallb.io/loadBalancerIPs",
    "metallb.universe.tf/loadBalancerIPs",
];

/// Why the Service could not bring the floating address to the active's machine.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeepServiceError {
    #[error(
        "only a load balancer announces the floating address: set service.type to LoadBalancer"
    )]
    Type,
    #[error(
        "the load balancer announces a routed IPv4 address, and vip has none: add one with routed: true"
    )]
    NoRoutedAddress,
    #[error(
        "the Service asks for the address {0}, which is no routed IPv4 address of vip: correct it, or leave it out"
    )]
    OtherAddress(String),
    #[error(
        "service.loadBalancerIP and an annotation both ask for an address, which MetalLB refuses: leave one out"
    )]
    TwoAddresses,
    #[error(
        "with service.externalTrafficPolicy Cluster any machine may announce the address, and only the active's answers: leave it out"
    )]
    TrafficPolicy,
    #[error(
        "kube-proxy would send service.ports to the machine's own address, and not to the floating one: leave them out, since all ports of the floating address reach Asterisk"
    )]
    Ports,
    #[error(
        "service.loadBalancerSourceRanges would not restrict SIP or RTP, which pass by kube-proxy: leave it out, and use a firewall or Asterisk's ACLs"
    )]
    SourceRanges,
}

/// The Service to build, and the floating address that it announces, if it is one of those.
pub fn resolve(network: &NetworkSpec) -> Result<(ServiceSpec, Option<Ipv4Addr>), KeepServiceError> {
    let mut service = network.service.clone();
    if !network.keep_service || network.vip.is_empty() {
        return Ok((service, None));
    }
    check(&service)?;
    let annotated = ADDRESS_ANNOTATIONS
        .iter()
        .find_map(|name| service.annotations.get(*name));
    let requested = match (annotated, &service.load_balancer_ip) {
        (Some(_), Some(_)) => return Err(KeepServiceError::TwoAddresses),
        (one, other) => one.or(other.as_ref()),
    };
    let mut routed = network
        .vip
        .iter()
        .filter(|vip| vip.routed)
        .filter_map(|vip| vip.address.split('/').next()?.parse::<Ipv4Addr>().ok());
    let address = match requested {
        Some(text) => routed
            .find(|address| text.trim().parse() == Ok(*address))
            .ok_or_else(|| KeepServiceError::OtherAddress(text.clone()))?,
        None => routed.next().ok_or(KeepServiceError::NoRoutedAddress)?,
    };
    if requested.is_none() {
        service.load_balancer_ip = Some(address.to_string());
    }
    service.ports = network.service_ports();
    Ok((service, Some(address)))
}

fn check(service: &ServiceSpec) -> Result<(), KeepServiceError> {
    if service.type_ != ServiceType::LoadBalancer {
        return Err(KeepServiceError::Type);
    }
    if service.external_traffic_policy == Some(TrafficPolicy::Cluster) {
        return Err(KeepServiceError::TrafficPolicy);
    }
    // The API server fills in the default, so that cannot be told from none.
    if service.ports != ServiceSpec::default().ports {
        return Err(KeepServiceError::Ports);
    }
    if !service.load_balancer_source_ranges.is_empty() {
        return Err(KeepServiceError::SourceRanges);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const VIP: &str = "[{address: 192.0.2.50/24, interface: eth0}, {address: '2001:db8::50/128', routed: true}, \
                       {address: 203.0.113.50/32, routed: true}, {address: 203.0.113.51/32, routed: true}]";

    fn resolved(vip: &str, service: &str) -> Result<(Option<String>, String), KeepServiceError> {
        let text = format!("{{mode: Host, keepService: true, vip: {vip}, service: {{{service}}}}}");
        let (service, address) = resolve(&serde_yaml::from_str(&text).unwrap())?;
        Ok((service.load_balancer_ip, address.unwrap().to_string()))
    }

    #[test]
    fn the_service_asks_for_the_first_routed_ipv4_address_unless_another_is_named() {
        let (first, second) = ("203.0.113.50", "203.0.113.51");
        for (fields, field, address) in [
            ("", Some(first), first),
            ("loadBalancerIP: 203.0.113.51", Some(second), second),
            (
                "annotations: {metallb.io/loadBalancerIPs: 203.0.113.51}",
                None,
                second,
            ),
        ] {
            assert_eq!(
                resolved(VIP, &format!("type: LoadBalancer, {fields}")),
                Ok((field.map(Into::into), address.into()))
            );
        }
    }

    #[test]
    fn a_service_that_would_not_do_as_it_says_is_refused() {
        assert_eq!(resolved(VIP, ""), Err(KeepServiceError::Type));
        let only_ipv6 = "[{address: '2001:db8::50/128', routed: true}]";
        assert_eq!(
            resolved(only_ipv6, "type: LoadBalancer"),
            Err(KeepServiceError::NoRoutedAddress)
        );
        for (fields, expected) in [
            (
                "loadBalancerIP: 192.0.2.50",
                KeepServiceError::OtherAddress("192.0.2.50".into()),
            ),
            (
                "loadBalancerIP: 203.0.113.50, annotations: {metallb.io/loadBalancerIPs: 203.0.113.50}",
                KeepServiceError::TwoAddresses,
            ),
            (
                "externalTrafficPolicy: Cluster",
                KeepServiceError::TrafficPolicy,
            ),
            ("ports: [{name: sip, port: 5070}]", KeepServiceError::Ports),
            (
                "loadBalancerSourceRanges: [192.0.2.0/24]",
                KeepServiceError::SourceRanges,
            ),
        ] {
            let service = format!("type: LoadBalancer, {fields}");
            assert_eq!(resolved(VIP, &service), Err(expected));
        }
    }
}
