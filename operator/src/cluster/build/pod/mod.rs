//! The pod: Asterisk under the guard, the sidecar beside it, both within Pod Security `restricted`.
//!
//! No liveness probe and no preStop hook for Asterisk: the sidecar knows better than kubelet when to stop or restart it.

pub mod address_commands;
mod affinity;
mod containers;
mod resources;
mod security;
mod volumes;

use std::time::Duration;

use k8s_openapi::api::core::v1::{HostAlias, PodDNSConfig, PodDNSConfigOption, PodSpec};
use pbx_crds::cluster::DEFAULT_MAX_DEADTIME;
use pbx_crds::names;
use pbx_crds::switchover::SwitchoverStrategy;
use pbx_crds::timing::Timings;

use super::ValidatedCluster;

pub use self::volumes::{LIB_VOLUME, LOG_VOLUME, SEED_DIR, SPOOL_VOLUME};

/// The pod's termination grace period; the guard gets the same value.
const GRACE_SECONDS: i64 = 30;
/// The longest that the guard accepts.
const MAX_GRACE_SECONDS: i64 = 86_400;

pub fn build(cluster: &ValidatedCluster) -> PodSpec {
    let pod = PodSpec {
        init_containers: Some(
            [containers::sidecar(cluster), containers::seed(cluster)]
                .into_iter()
                .chain(containers::user_sidecars(cluster))
                .collect(),
        ),
        containers: [containers::asterisk(cluster)]
            .into_iter()
            .chain(containers::user_containers(cluster))
            .collect(),
        volumes: Some(volumes::all(cluster)),
        service_account_name: Some(names::sidecar_account(&cluster.name)),
        automount_service_account_token: Some(false),
        enable_service_links: Some(false),
        termination_grace_period_seconds: Some(grace_seconds(cluster)),
        security_context: Some(security::context(cluster)),
        host_network: cluster.vip_config.is_some().then_some(true),
        dns_policy: cluster
            .vip_config
            .is_some()
            .then(|| "ClusterFirstWithHostNet".into()),
        dns_config: Some(fast_failing_dns()),
        host_aliases: Some(vec![ipv6_host_alias(cluster)]),
        image_pull_secrets: non_empty(&cluster.asterisk.image_pull_secrets),
        node_selector: (!cluster.asterisk.node_selector.is_empty())
            .then(|| cluster.asterisk.node_selector.clone()),
        tolerations: non_empty(&cluster.asterisk.tolerations),
        affinity: Some(affinity::affinity(cluster)),
        priority_class_name: cluster.asterisk.priority_class_name.clone(),
        topology_spread_constraints: non_empty(&affinity::spread_constraints(cluster)),
        ..PodSpec::default()
    };
    address_commands::add(cluster, pod)
}

/// Adds the switchover timeout if the strategy waits for calls to end. A node that leaves also waits until its last vote has expired, and the
/// usual period has room for the default `maxDeadtime`.
pub(super) fn grace_seconds(cluster: &ValidatedCluster) -> i64 {
    let switchover = &cluster.failover.switchover;
    let for_calls = match switchover.strategy {
        SwitchoverStrategy::Immediate | SwitchoverStrategy::Move => Duration::ZERO,
        SwitchoverStrategy::Drain | SwitchoverStrategy::WhenIdle => switchover.timeout.get(),
    };
    let longest_vote = Timings::of(&cluster.failover).longest_deadtime();
    let more = for_calls + longest_vote.saturating_sub(DEFAULT_MAX_DEADTIME.get());
    let more = i64::try_from(more.as_secs()).unwrap_or(i64::MAX);
    more.saturating_add(GRACE_SECONDS).min(MAX_GRACE_SECONDS)
}

fn non_empty<T: Clone>(list: &[T]) -> Option<Vec<T>> {
    (!list.is_empty()).then(|| list.to_vec())
}

/// Asterisk looks up the IPv6 address of its own host name at startup and for every INVITE. Kubelet writes only the IPv4 address into /etc/hosts, so
/// the lookup would go to DNS: 20 s with a dead resolver, 3.4 s with short DNS options, no delay with this alias. All possible pod names are listed,
/// so that scaling replaces no other pod.
fn ipv6_host_alias(cluster: &ValidatedCluster) -> HostAlias {
    let pods = (0..names::MAX_NODES).map(|seat| names::pod(&cluster.name, seat));
    HostAlias {
        ip: "::1".into(),
        hostnames: Some(pods.collect()),
    }
}

/// Short timeouts, so that a dead resolver does not stall Asterisk's other lookups, such as a trunk's name.
fn fast_failing_dns() -> PodDNSConfig {
    let option = |name: &str| PodDNSConfigOption {
        name: Some(name.into()),
        value: Some("1".into()),
    };
    PodDNSConfig {
        options: Some(vec![option("timeout"), option("attempts")]),
        ..PodDNSConfig::default()
    }
}
