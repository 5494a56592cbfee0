//! Resource requests and limits of each container. The user's values override the defaults here.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::ResourceRequirements;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::{ValidatedCluster, volumes};
use crate::cluster::quantity::amount;

/// Without a request a container has the kernel's lowest weight (2, against a task's 1024), so its calls would stall whenever the machine is busy.
const ASTERISK_CPU: &str = "250m";
/// An idle one uses 55 MiB. A machine that is short of memory first evicts the pods that use more than they request.
const ASTERISK_MEMORY: &str = "64Mi";
/// Beats and votes must not wait for an Asterisk that starts beside them.
const SIDECAR_CPU: &str = "250m";
/// Memory for the sidecar process: 10 MiB normally, with a measured peak of 216 MiB while it reads a 16 MiB configuration.
const SIDECAR_MIB: u32 = 256;

type Amounts = BTreeMap<String, Quantity>;

pub fn asterisk(cluster: &ValidatedCluster) -> ResourceRequirements {
    with_requests(cluster.asterisk.resources.clone().unwrap_or_default())
}

/// Files that the sidecar writes to in-memory volumes count against its memory limit. No CPU limit: throttling would pause the heartbeats.
pub fn sidecar(cluster: &ValidatedCluster) -> ResourceRequirements {
    let memory = SIDECAR_MIB + volumes::SIDECAR_MIB;
    let ours = defaults(SIDECAR_CPU, &format!("{memory}Mi"));
    with_overrides(ours, cluster.asterisk.sidecar_resources.as_ref())
}

/// Resources of the container that copies the image's files.
pub fn seed(cluster: &ValidatedCluster) -> ResourceRequirements {
    with_overrides(
        defaults("50m", "128Mi"),
        cluster.asterisk.seed_resources.as_ref(),
    )
}

/// Resources of the container `commands`. A CLI in Python takes a second of a processor to start, which a failover waits for.
pub fn commands(overrides: Option<&ResourceRequirements>) -> ResourceRequirements {
    with_overrides(defaults("100m", "512Mi"), overrides)
}

fn defaults(cpu: &str, memory_limit: &str) -> ResourceRequirements {
    let amounts = |list: &[(&str, &str)]| -> Amounts {
        list.iter()
            .map(|(name, amount)| ((*name).to_owned(), Quantity((*amount).to_owned())))
            .collect()
    };
    ResourceRequirements {
        requests: Some(amounts(&[("cpu", cpu), ("memory", "32Mi")])),
        limits: Some(amounts(&[("memory", memory_limit)])),
        claims: None,
    }
}

/// Overrides `ours` with `overrides`. Kubernetes refuses a request above its limit, so the value that the user did not set is adjusted.
fn with_overrides(
    ours: ResourceRequirements,
    overrides: Option<&ResourceRequirements>,
) -> ResourceRequirements {
    let overrides = overrides.cloned().unwrap_or_default();
    let user_requests = overrides.requests.unwrap_or_default();
    let user_limits = overrides.limits.unwrap_or_default();
    let mut requests = ours.requests.unwrap_or_default();
    let mut limits = ours.limits.unwrap_or_default();
    requests.extend(user_requests.clone());
    limits.extend(user_limits.clone());
    for (name, limit) in &mut limits {
        let Some(request) = requests.get_mut(name) else {
            continue;
        };
        if amount(&request.0) <= amount(&limit.0) {
            continue;
        }
        if !user_requests.contains_key(name) {
            request.clone_from(limit);
        } else if !user_limits.contains_key(name) {
            limit.clone_from(request);
        }
    }
    ResourceRequirements {
        requests: Some(requests),
        limits: Some(limits),
        claims: overrides.claims,
    }
}

/// Adds Asterisk's request for each kind of which the user has set no request, and no limit, which implies one.
fn with_requests(mut resources: ResourceRequirements) -> ResourceRequirements {
    for (kind, amount) in [("cpu", ASTERISK_CPU), ("memory", ASTERISK_MEMORY)] {
        if !resources.limits.iter().any(|it| it.contains_key(kind)) {
            let requests = resources.requests.get_or_insert_default();
            requests
                .entry(kind.into())
                .or_insert(Quantity(amount.into()));
        }
    }
    resources
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(resources: &str) -> ResourceRequirements {
        serde_yaml::from_str(resources).unwrap()
    }

    #[test]
    fn asterisk_always_requests_processor_time_and_memory() {
        for (users, expected) in [
            ("{}", "{requests: {cpu: 250m, memory: 64Mi}}"),
            ("{requests: {cpu: 2}}", "{requests: {cpu: 2, memory: 64Mi}}"),
            (
                "{limits: {memory: 1Gi}}",
                "{requests: {cpu: 250m}, limits: {memory: 1Gi}}",
            ),
        ] {
            assert_eq!(with_requests(parse(users)), parse(expected));
        }
    }

    #[test]
    fn the_users_resources_replace_the_default_and_no_request_is_above_its_limit() {
        let ours = || defaults("250m", "128Mi");
        for (overrides, expected) in [
            (
                "{limits: {cpu: 1}}",
                "{requests: {cpu: 250m, memory: 32Mi}, limits: {cpu: 1, memory: 128Mi}}",
            ),
            (
                "{limits: {cpu: 100m}}",
                "{requests: {cpu: 100m, memory: 32Mi}, limits: {cpu: 100m, memory: 128Mi}}",
            ),
            (
                "{requests: {memory: 1Gi}}",
                "{requests: {cpu: 250m, memory: 1Gi}, limits: {memory: 1Gi}}",
            ),
        ] {
            assert_eq!(
                with_overrides(ours(), Some(&parse(overrides))),
                parse(expected),
                "{overrides}"
            );
        }
        assert_eq!(with_overrides(ours(), None), ours());
    }
}
