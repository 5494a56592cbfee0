//! The traps of other people's clusters that the API shows: docs/platform.md. What the user may not read is not checked.

use serde_json::Value;

use super::Finding;
use crate::cluster::api::Kind;
use crate::cluster::resource::Resource;

pub fn check(resource: &Resource) -> Vec<Finding> {
    let api = &resource.api;
    let groups = api.get_path("/apis").unwrap_or_default();
    let labels = format!("{}={}", pbx_crds::names::CLUSTER_LABEL, resource.name);
    let platform = Platform {
        groups: list(&groups["groups"])
            .map(|it| text(&it["name"]).to_owned())
            .collect(),
        nodes: api.list_everywhere(Kind::NODE, "").unwrap_or_default(),
        pods: api.list(Kind::POD, &labels).unwrap_or_default(),
    };
    let traps = platform.traps(&resource.object["spec"]).into_iter();
    traps
        .map(|(message, fix)| Finding::warning("platform", message).fix(fix))
        .collect()
}

struct Platform {
    /// The API groups.
    groups: Vec<String>,
    nodes: Vec<Value>,
    pods: Vec<Value>,
}

impl Platform {
    /// Each with its remedy.
    fn traps(&self, spec: &Value) -> Vec<(&'static str, &'static str)> {
        let has_group = |name: &str| self.groups.iter().any(|group| group == name);
        let has_node = |path: &str, part: &str| {
            let mut values = self.nodes.iter().filter_map(|node| node.pointer(path));
            values.any(|value| text(value).contains(part))
        };
        let (network, service) = (&spec["network"], &spec["network"]["service"]);
        let is_balanced = service["type"] == "LoadBalancer"
            && (network["mode"] != "Host" || network["keepService"] == true);
        let annotation = |name: &str| {
            text(
                &service["annotations"]
                    [format!("service.beta.kubernetes.io/aws-load-balancer-{name}")],
            )
        };
        let containers = self.pods.iter().flat_map(|pod| {
            list(&pod["spec"]["initContainers"]).chain(list(&pod["spec"]["containers"]))
        });
        let has_proxy = containers
            .map(|it| text(&it["name"]))
            .any(|name| ["istio-proxy", "linkerd-proxy"].contains(&name));
        let traps = [
            (
                has_group("crd.projectcalico.org") && network["route"].is_object(),
                "Calico's default address detection takes the floating address on the link pbxha0 for the machine's own",
                "unless that is done, set its IP_AUTODETECTION_METHOD to kubernetes-internal-ip",
            ),
            (
                has_node("/status/nodeInfo/osImage", "Talos")
                    && list(&network["vip"]).next().is_some(),
                "Talos may give kubelet a floating address as the machine's own",
                "unless that is done, exclude it by machine.kubelet.nodeIP.validSubnets",
            ),
            (
                has_group("cilium.io")
                    && network["keepService"] == true
                    && list(&network["vip"]).next().is_some()
                    && service["loadBalancerClass"].is_null(),
                "Cilium in place of kube-proxy drops all ports of a balancer's address that its Service does not list",
                "set network.service.loadBalancerClass, and the same class in MetalLB",
            ),
            (
                has_group("cilium.io") && network["policy"].is_object(),
                "older releases of Cilium ignore the port ranges of network.policy, and so block RTP",
                "see docs/platform.md for the release that is needed",
            ),
            (
                has_node("/status/nodeInfo/kubeletVersion", "k3s")
                    && is_balanced
                    && service["externalTrafficPolicy"] != "Cluster"
                    && service["loadBalancerClass"].is_null(),
                "the balancer of k3s publishes only the active's machine, so the Service's address changes at a failover",
                "use a floating address, or MetalLB",
            ),
            (
                is_balanced
                    && (annotation("nlb-target-type") == "ip" || annotation("type") == "nlb-ip"),
                "an AWS balancer with IP targets takes minutes to follow a failover",
                "set the annotation service.beta.kubernetes.io/aws-load-balancer-nlb-target-type to instance",
            ),
            (
                has_node("/spec/providerID", "azure://")
                    && is_balanced
                    && list(&service["ports"]).all(|port| port["protocol"] != "TCP"),
                "Azure's balancer passes no IP fragments, so large SIP messages over UDP are lost",
                "offer SIP over TCP or TLS too",
            ),
            (
                has_proxy,
                "a service mesh's proxy is in the pods, and so in the way of replication and of the operator's reports",
                "turn its injection off by asterisk.podMetadata",
            ),
            (
                has_group("security.openshift.io")
                    && spec["asterisk"]["podSecurityContext"].is_null(),
                "OpenShift's default SCC refuses the pods' user 101",
                "set asterisk.podSecurityContext to {}, or grant an SCC that allows that user",
            ),
        ];
        let found = traps.into_iter().filter(|(applies, ..)| *applies);
        found.map(|(_, message, fix)| (message, fix)).collect()
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_trap_needs_its_platform_and_its_setting() {
        let balanced = "network: {service: {type: LoadBalancer, ports: [{protocol: UDP}]}}";
        let routed = "network: {mode: Host, keepService: true, vip: [{routed: true}]}";
        let yaml = |text: &str| serde_yaml::from_str::<Value>(text).unwrap();
        for (group, node, spec, expected) in [
            (
                "crd.projectcalico.org",
                "{}",
                "network: {route: {}}",
                "Calico",
            ),
            (
                "",
                "status: {nodeInfo: {osImage: Talos (v1.9.0)}}",
                routed,
                "Talos",
            ),
            ("cilium.io", "{}", routed, "in place of kube-proxy"),
            ("cilium.io", "{}", "network: {policy: {}}", "port ranges"),
            (
                "",
                "status: {nodeInfo: {kubeletVersion: v1.33.1+k3s1}}",
                balanced,
                "k3s",
            ),
            (
                "",
                "spec: {providerID: 'azure:///subscriptions/0'}",
                balanced,
                "Azure",
            ),
            ("security.openshift.io", "{}", "{}", "OpenShift"),
        ] {
            let mut platform = Platform {
                groups: vec![group.into()],
                nodes: vec![yaml(node)],
                pods: Vec::new(),
            };
            let traps = platform.traps(&yaml(spec));
            assert!(
                traps.len() == 1 && traps[0].0.contains(expected),
                "{traps:?}"
            );
            assert_eq!(
                platform.traps(&yaml("asterisk: {podSecurityContext: {}}")),
                []
            );
            (platform.groups, platform.nodes) = (Vec::new(), Vec::new());
            assert_eq!(platform.traps(&yaml(spec)), []);
        }
    }
}
