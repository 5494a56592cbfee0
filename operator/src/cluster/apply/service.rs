//! Immutable fields of a Service, refusals of a Service by the API server, and an address that its load balancer has not assigned. Pure.
//!
//! The clusterIP and loadBalancerClass of an existing Service cannot change. Only the user can choose when to recreate the Service, because phones
//! and firewalls know the old address.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::{Service, ServiceSpec};
use kube::ResourceExt;
use pbx_crds::Reason;
use pbx_crds::report::Problem;

use super::ApplyError;

/// Copies the immutable fields of `live` into `desired`, so that the rest can be applied. Returns a problem if the spec asks for other values.
pub fn keep_immutable_fields(desired: &mut Service, live: &Service) -> Option<Problem> {
    let name = desired.name_any();
    let namespace = desired.namespace().unwrap_or_default();
    let (requested, live) = (desired.spec.as_mut()?, live.spec.as_ref()?);
    let address = keep_cluster_ip(requested, live);
    let class = keep_load_balancer_class(requested, live);
    let (field, kept, wanted) = address.or(class)?;
    Some(Problem {
        reason: Reason::ServiceFixed,
        message: format!(
            "Service {namespace}/{name} has {field} {kept}, which Kubernetes changes for no Service that exists: to get {wanted}, delete the Service (`kubectl delete service {name} --namespace {namespace}`), and it is made anew at once; phones are cut off until they use its new address. To keep it, set network.service.{field} to {kept}"
        ),
    })
}

/// Field name, live value, desired value.
type Difference = (&'static str, String, String);

fn keep_cluster_ip(requested: &mut ServiceSpec, live: &ServiceSpec) -> Option<Difference> {
    let wanted = requested.cluster_ip.clone()?;
    let kept = live.cluster_ip.clone().filter(|kept| !kept.is_empty())?;
    let parsed = |text: &str| text.parse::<IpAddr>().ok();
    requested.cluster_ip = Some(kept.clone());
    (parsed(&wanted) != parsed(&kept)).then_some(("clusterIP", kept, wanted))
}

/// A class that the spec does not ask for may come from an admission webhook, so it is kept silently.
fn keep_load_balancer_class(requested: &mut ServiceSpec, live: &ServiceSpec) -> Option<Difference> {
    const TYPE: Option<&str> = Some("LoadBalancer");
    if requested.type_.as_deref() != TYPE || live.type_.as_deref() != TYPE {
        return None;
    }
    let kept = live.load_balancer_class.clone();
    let wanted = std::mem::replace(&mut requested.load_balancer_class, kept.clone())?;
    let is_other = kept.as_ref() != Some(&wanted);
    let kept = kept.unwrap_or_else(|| "(none)".into());
    is_other.then_some(("loadBalancerClass", kept, wanted))
}

/// The problem to report if `error` is a refusal of the Service (a port or address that is taken or out of range); `None` for other failures.
pub fn refusal(error: &ApplyError) -> Option<Problem> {
    const INVALID: u16 = 422;
    let ApplyError::Write { source, name, .. } = error else {
        return None;
    };
    let kube::Error::Api(status) = source else {
        return None;
    };
    let remedy = if status.message.contains("spec.ipFamilies") {
        "SIP through a Service needs IPv4, so give this Kubernetes both families, or set spec.network.mode to Host"
    } else {
        "change spec.network.service"
    };
    (status.code == INVALID).then(|| Problem {
        reason: Reason::ServiceRefused,
        message: format!(
            "Kubernetes refuses the Service {name}: {}; {remedy}",
            status.message
        ),
    })
}

/// The addresses and names that its load balancer has given a Service.
fn ingress(live: &Service) -> impl Iterator<Item = &String> {
    let balancers = live.status.iter().flat_map(|it| &it.load_balancer);
    let ingress = balancers.flat_map(|it| it.ingress.iter().flatten());
    ingress.filter_map(|it| it.ip.as_ref().or(it.hostname.as_ref()))
}

/// Where phones reach a Service; `None` while its load balancer has no address.
pub fn address_of(live: &Service) -> Option<String> {
    let spec = live.spec.as_ref()?;
    let external = ingress(live)
        .chain(spec.external_ips.iter().flatten())
        .next()
        .cloned();
    external.or_else(|| match spec.type_.as_deref() {
        Some("LoadBalancer") => None,
        Some("NodePort") => Some(format!("*:{}", spec.ports.as_ref()?.first()?.node_port?)),
        _ => spec.cluster_ip.clone(),
    })
}

/// The problem to report while the load balancer has given the Service no address, or not the `floating` one: until then nobody announces it.
pub fn pending_address(
    desired: &Service,
    live: Option<&Service>,
    floating: Option<Ipv4Addr>,
) -> Option<Problem> {
    let (name, namespace) = (desired.name_any(), desired.namespace().unwrap_or_default());
    let (lacking, remedy) = if let Some(address) = floating.map(|it| it.to_string()) {
        if live.into_iter().flat_map(ingress).any(|it| *it == address) {
            return None;
        }
        (
            format!("the address {address}"),
            "add the address to an IPAddressPool of MetalLB",
        )
    } else {
        let is_balancer = |it: &&Service| {
            it.spec
                .as_ref()
                .is_some_and(|it| it.type_.as_deref() == Some("LoadBalancer"))
        };
        if !is_balancer(&desired) || live.filter(is_balancer).and_then(address_of).is_some() {
            return None;
        }
        (
            "an address".into(),
            "install a load balancer that takes UDP, such as MetalLB, or choose another spec.network.service.type",
        )
    };
    Some(Problem {
        reason: Reason::LoadBalancerPending,
        message: format!(
            "no load balancer has given the Service {name} {lacking} yet, so phones cannot reach it. If that lasts, {remedy}; `kubectl describe service {name} --namespace {namespace}` says why"
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(spec: &str) -> Service {
        let yaml = format!("metadata: {{name: office, namespace: default}}\nspec: {spec}");
        serde_yaml::from_str(&yaml).unwrap()
    }

    fn kept(desired: &str, live: &str) -> (Service, Option<String>) {
        let mut desired = service(desired);
        let problem = keep_immutable_fields(&mut desired, &service(live));
        (desired, problem.map(|problem| problem.message))
    }

    #[test]
    fn changed_cluster_ip_is_reported_and_the_rest_applied() {
        let live = "{type: ClusterIP, clusterIP: 10.96.0.7}";
        let (desired, reported) = kept("{type: NodePort, clusterIP: 10.96.0.50}", live);
        assert_eq!(desired, service("{type: NodePort, clusterIP: 10.96.0.7}"));
        let reported = reported.unwrap();
        assert!(reported.contains("has clusterIP 10.96.0.7"), "{reported}");
        assert!(reported.contains("to get 10.96.0.50, delete"), "{reported}");
        assert_eq!(kept("{clusterIP: 10.96.0.7}", live).1, None);
        let (desired, reported) = kept("{type: ClusterIP}", live);
        assert_eq!((desired, reported), (service("{type: ClusterIP}"), None));
    }

    #[test]
    fn changed_load_balancer_class_is_reported_only_if_the_spec_sets_it() {
        let live = "{type: LoadBalancer, loadBalancerClass: a/b}";
        for (desired, is_reported) in [
            ("{type: LoadBalancer, loadBalancerClass: c/d}", true),
            ("{type: LoadBalancer, loadBalancerClass: a/b}", false),
            ("{type: LoadBalancer}", false),
        ] {
            let (desired, reported) = kept(desired, live);
            assert_eq!(desired, service(live));
            assert_eq!(reported.is_some(), is_reported, "{reported:?}");
        }
        let to_another_type = "{type: LoadBalancer, loadBalancerClass: c/d}";
        let (desired, reported) = kept(to_another_type, "{type: ClusterIP}");
        assert_eq!((desired, reported), (service(to_another_type), None));
    }

    #[test]
    fn a_refused_service_is_reported_with_its_reason() {
        let error = |code: u16| {
            let status = kube::core::Status {
                code,
                message: "spec.ports[0].nodePort: Invalid value: 30060: provided port is already allocated".into(),
                ..kube::core::Status::default()
            };
            ApplyError::Write {
                kind: "Service".into(),
                name: "office".into(),
                source: kube::Error::Api(Box::new(status)),
            }
        };
        let reported = refusal(&error(422)).unwrap().message;
        assert!(
            reported.contains("30060: provided port is already"),
            "{reported}"
        );
        assert_eq!(refusal(&error(503)), None);
    }

    #[test]
    fn the_address_is_the_one_that_phones_use_and_a_balancer_without_one_is_a_problem() {
        let balancer = "{type: LoadBalancer, clusterIP: 10.96.0.7}";
        let with = |ingress: &str| {
            service(&format!(
                "{balancer}\nstatus: {{loadBalancer: {{ingress: [{ingress}]}}}}"
            ))
        };
        for (live, address) in [
            (
                service("{type: ClusterIP, clusterIP: 10.96.0.7}"),
                Some("10.96.0.7"),
            ),
            (
                service("{type: NodePort, ports: [{port: 5060, nodePort: 30060}]}"),
                Some("*:30060"),
            ),
            (with("{ip: 192.0.2.50}"), Some("192.0.2.50")),
            (with("{hostname: pbx.example.com}"), Some("pbx.example.com")),
            (with(""), None),
        ] {
            assert_eq!(address_of(&live).as_deref(), address);
            assert_eq!(
                pending_address(&live, Some(&live), None).is_some(),
                address.is_none()
            );
        }
    }
}
