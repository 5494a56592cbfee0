//! Parts of Kubernetes that fail, and objects that are deleted.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use pbx_crds::names;
use rustix::process::Signal;

use super::Trait::{
    EmptiesService, EndsAsterisk, EndsPod, Instant, LosesDisk, LosesRecord, OnAll, OnKubernetes,
    Planned, StopsApi, StopsCopies, StopsNode, StopsTraffic, StopsVote, Visible, WithService,
};
use super::freeze::stop;
use super::throttle::Throttle;
use super::{Trouble, by_dropping};
use crate::cluster::{Cluster, Process};
use crate::site::{Heal, Pods, Site, kubectl, on_kubernetes, only};
use crate::test_cluster::{NAME, NAMESPACE, OPERATOR_NAMESPACE};

/// What docs/backup.md asks for before etcd is restored.
const LONGEST_HOLD: Duration = Duration::from_millis(15_200);

#[rustfmt::skip]
pub(super) const ALL: &[Trouble] = &[
    Trouble::new("api-down", &[OnKubernetes, StopsApi, StopsTraffic, OnAll], stop_api),
    Trouble::new("api-slow", &[OnKubernetes, StopsApi, StopsTraffic, OnAll], |site, _| Ok(by_dropping(Throttle::begin(cluster(site)?.daemon("etcd")?, 100)))),
    Trouble::new("api-cut", &[OnKubernetes, StopsApi], cut_api),
    Trouble::new("etcd-restored", &[OnKubernetes, StopsApi, StopsTraffic, OnAll, LosesRecord], restore_etcd),
    Trouble::new("freeze-kubelet", &[OnKubernetes], |site, node| freeze_daemon(site, &format!("kubelet-{}", on_kubernetes(site)?.pod_at(node)?.node))),
    Trouble::new("freeze-kube-proxy", &[OnKubernetes, StopsTraffic, WithService], |site, _| freeze_daemon(site, &format!("proxy-{}", only::<Pods>(site)?.router))),
    Trouble::new("freeze-operator", &[OnKubernetes], |site, _| stop(&operator(site)?).map(by_dropping)),
    Trouble::new("kill-operator", &[OnKubernetes, Instant], |site, _| operator(site)?.iter().try_for_each(|one| one.signal(Signal::KILL)).map(by_dropping)),
    Trouble::new("replace-operator", &[OnKubernetes, Instant, Planned], replace_operator),
    Trouble::new("drain", &[OnKubernetes, Planned, EndsPod, StopsNode, StopsVote, StopsCopies, EndsAsterisk, LosesRecord], drain),
    Trouble::new("delete-pod", &[OnKubernetes, Instant, Planned, EndsPod, StopsNode, StopsVote, StopsCopies, EndsAsterisk, LosesRecord], |site, node| delete(site, "pod", &site.name(node))),
    Trouble::new("force-delete-pod", &[OnKubernetes, Instant, EndsPod, StopsNode, StopsVote, StopsCopies, EndsAsterisk, LosesRecord], |site, node| delete(site, "pod --force", &site.name(node))),
    Trouble::new("delete-claim", &[OnKubernetes, Instant, Planned, LosesDisk, EndsPod, StopsNode, StopsVote, StopsCopies, EndsAsterisk, LosesRecord], delete_claim),
    Trouble::new("prune-claim", &[OnKubernetes, LosesDisk, EndsPod, StopsNode, StopsVote, StopsCopies, EndsAsterisk, LosesRecord, Visible], prune_claim),
    Trouble::new("empty-claim", &[OnKubernetes, Instant, LosesDisk, EndsPod, StopsNode, StopsVote, StopsCopies, EndsAsterisk, LosesRecord], empty_claim),
    Trouble::new("delete-lease", &[OnKubernetes, Instant, StopsApi, OnAll, LosesRecord], delete_lease),
    Trouble::new("delete-secret", &[OnKubernetes, Planned, StopsNode, StopsVote, StopsCopies], delete_secret),
    Trouble::new("delete-slice", &[OnKubernetes, Instant, WithService, EmptiesService], |site, _| delete(site, "endpointslice", &names::endpoint_slice(NAME))),
];

/// Nobody restarts kubelet and kube-proxy afterwards, so they may take a minute to reconnect.
#[rustfmt::skip]
pub(super) const VARIANTS: &[Trouble] = &[
    Trouble::new("api-down-with-backoff", &[OnKubernetes, StopsApi, StopsTraffic, OnAll], stop_api_alone),
];

fn cluster(site: &dyn Site) -> Result<&Cluster> {
    Ok(&on_kubernetes(site)?.cluster)
}

fn operator(site: &dyn Site) -> Result<Vec<Process>> {
    let pods = cluster(site)?.running_pods().into_iter();
    Ok(pods
        .filter(|pod| pod.namespace == OPERATOR_NAMESPACE)
        .flat_map(|pod| pod.processes())
        .collect())
}

/// The new pod has another address and another key, which the sidecars have to learn.
fn replace_operator(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let words = [
        "delete",
        "pods",
        "--all",
        "--wait=false",
        "--namespace",
        OPERATOR_NAMESPACE,
    ];
    cluster(site)?.kubectl(&words).map(by_dropping)
}

fn freeze_daemon<'a>(site: &'a dyn Site, name: &str) -> Result<Heal<'a>> {
    stop(&[cluster(site)?.daemon(name)?]).map(by_dropping)
}

fn stop_api(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let cluster = cluster(site)?;
    cluster.stop_apiserver()?;
    Ok(Box::new(|| {
        cluster
            .start_apiserver()
            .and_then(|()| cluster.restart_agents())
    }))
}

fn stop_api_alone(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let cluster = cluster(site)?;
    cluster.stop_apiserver()?;
    Ok(Box::new(|| cluster.start_apiserver()))
}

pub(super) fn cut_api(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let (cluster, machine) = (cluster(site)?, on_kubernetes(site)?.pod_at(node)?.node);
    cluster.cut_api(machine)?;
    Ok(Box::new(move || cluster.heal_api(machine)))
}

/// The snapshot is taken at the beginning, and put back at the end.
fn restore_etcd(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    cluster(site)?.save_etcd()?;
    Ok(Box::new(move || {
        let mut start = stop_api(site, node)?;
        std::thread::sleep(LONGEST_HOLD);
        cluster(site)?.restore_etcd()?;
        start()
    }))
}

fn drain(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let pbx = on_kubernetes(site)?;
    let machine = pbx.pod_at(node)?.node;
    kubectl(&pbx.cluster, &format!("cordon {machine}"))?;
    // The disruption budget may refuse.
    kubectl(
        &pbx.cluster,
        &format!("drain {machine} --ignore-daemonsets --delete-emptydir-data --timeout=20s"),
    )
    .ok();
    Ok(Box::new(move || {
        kubectl(&pbx.cluster, &format!("uncordon {machine}"))
    }))
}

fn delete<'a>(site: &'a dyn Site, kind: &str, name: &str) -> Result<Heal<'a>> {
    kubectl(
        cluster(site)?,
        &format!("delete {kind} {name} --wait=false"),
    )
    .map(by_dropping)
}

pub(super) fn delete_claim(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    only::<Pods>(site)?.pbx.cluster.restock_volumes()?;
    drop(delete(site, "pvc", &names::claim(NAME, node as u8))?);
    delete(site, "pod", &site.name(node))
}

/// Kubernetes keeps the claim for as long as its pod, which the administrator replaces in the end.
fn prune_claim(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    only::<Pods>(site)?.pbx.cluster.restock_volumes()?;
    let before = uid_of_claim(site, node)?;
    drop(delete(site, "pvc", &names::claim(NAME, node as u8))?);
    Ok(Box::new(move || {
        if uid_of_claim(site, node).is_ok_and(|uid| uid == before) {
            drop(delete(site, "pod", &site.name(node))?);
        }
        Ok(())
    }))
}

fn uid_of_claim(site: &dyn Site, node: usize) -> Result<String> {
    field(site, "pvc", &names::claim(NAME, node as u8), "metadata.uid")
}

fn field(site: &dyn Site, kind: &str, name: &str, path: &str) -> Result<String> {
    let output = format!("--output=jsonpath={{.{path}}}");
    cluster(site)?.kubectl(&["--namespace", NAMESPACE, "get", kind, name, &output])
}

/// The pod that ends keeps its mounts, and the next one finds the same claim empty.
fn empty_claim(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let claim = names::claim(NAME, node as u8);
    let volume = field(site, "pvc", &claim, "spec.volumeName")?;
    let path = PathBuf::from(field(site, "pv", volume.trim(), "spec.local.path")?.trim());
    for folder in ["lib", "spool"] {
        let old = format!("{folder}-{}", crate::clock::now_ms());
        std::fs::rename(path.join(folder), path.join(old))?;
    }
    delete(site, "pod", &site.name(node))
}

/// It is over once the new Lease has a vote: all nodes read it within 20 s, and then watch it for the longest hold.
fn delete_lease(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    drop(delete(site, "lease", &names::lease(NAME))?);
    Ok(Box::new(|| {
        std::thread::sleep(Duration::from_secs(20) + LONGEST_HOLD);
        Ok(())
    }))
}

/// Healed by the step of `docs/secrets.md`. It is over once the node takes the new token. A pod that starts before that may lack the others' key.
fn delete_secret(site: &dyn Site, node: usize) -> Result<Heal<'_>> {
    let secret = names::heartbeat_secret(NAME);
    drop(delete(site, "secret", &secret)?);
    Ok(Box::new(move || {
        if field(site, "secret", &secret, "metadata.name").is_err() {
            let [key, token] = [(); 2].map(|()| fastrand::u128(..));
            kubectl(
                cluster(site)?,
                &format!(
                    "create secret generic {secret} --from-literal=key={key:032x} --from-literal=token={token:032x}"
                ),
            )?;
        }
        super::administrators::succeed(site, node, &format!("unfence {}", site.name(node)))
    }))
}
