//! A pod, reduced to the facts that decisions need, and what keeps it from starting. Pure.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod, PodCondition};
use kube::ResourceExt;
use pbx_crds::Reason;
use pbx_crds::names;
use pbx_crds::network::address_of_pod;
use pbx_crds::report::Problem;
use pbx_crds::storage::VOLUME;

/// By these, Karpenter and the Cluster Autoscaler leave a pod's machine alone. They would otherwise drain it at any time of day.
pub const NOT_DISRUPTED: [(&str, &str); 2] = [
    ("karpenter.sh/do-not-disrupt", "true"),
    ("cluster-autoscaler.kubernetes.io/safe-to-evict", "false"),
];

#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct PodFacts {
    pub name: String,
    pub uid: String,
    pub address: Option<String>,
    /// The Kubernetes node it runs on.
    pub node_name: Option<String>,
    /// The revision of its template.
    pub revision: Option<String>,
    /// Whether kubelet calls it ready.
    pub is_ready: bool,
    /// Whether the pod has never been ready.
    pub was_never_ready: bool,
    /// Whether it is terminating.
    pub is_terminating: bool,
    pub created_at: Timestamp,
    /// When it got its machine, by the API server's clock. Its claims existed by then.
    pub scheduled_at: Option<Timestamp>,
    /// UID of its StatefulSet; `None` while it is an orphan.
    pub owner: Option<String>,
    pub role_label: Option<String>,
    /// The keys of [`NOT_DISRUPTED`] that it has.
    pub not_disrupted: Vec<&'static str>,
    /// The hash of the user's ConfigMap that it is marked with.
    pub user_hash: Option<String>,
    /// The claim on which it keeps Asterisk's data.
    pub own_claim: Option<String>,
    /// The problem that keeps the pod from starting.
    pub problem: Option<Problem>,
}

impl PodFacts {
    /// From the pod; `None` without the fields that every stored pod has.
    pub fn of(pod: &Pod) -> Option<Self> {
        let status = pod.status.clone().unwrap_or_default();
        let conditions = status.conditions.unwrap_or_default();
        let ready = conditions.iter().find(|one| one.type_ == "Ready");
        let is_ready = ready.is_some_and(|ready| ready.status == "True");
        let own_claim = claims(pod).find(|(volume, _)| *volume == VOLUME);
        Some(Self {
            name: pod.name_any(),
            uid: pod.uid()?,
            address: pod
                .status
                .as_ref()
                .and_then(address_of_pod)
                .map(|it| it.to_string()),
            node_name: pod.spec.as_ref().and_then(|spec| spec.node_name.clone()),
            revision: pod.labels().get("controller-revision-hash").cloned(),
            is_ready,
            was_never_ready: !is_ready
                && was_never_ready(ready, status.start_time.as_ref().map(|time| time.0)),
            is_terminating: pod.metadata.deletion_timestamp.is_some(),
            created_at: pod.creation_timestamp()?.0,
            scheduled_at: conditions
                .iter()
                .find(|one| one.type_ == "PodScheduled" && one.status == "True")
                .and_then(|one| Some(one.last_transition_time.as_ref()?.0)),
            owner: pod
                .owner_references()
                .first()
                .map(|owner| owner.uid.clone()),
            role_label: pod.labels().get(names::ROLE_LABEL).cloned(),
            not_disrupted: (NOT_DISRUPTED.into_iter().map(|(key, _)| key))
                .filter(|key| pod.annotations().contains_key(*key))
                .collect(),
            user_hash: pod
                .annotations()
                .get(names::USER_CONFIG_ANNOTATION)
                .cloned(),
            own_claim: own_claim.map(|(_, claim)| claim.to_owned()),
            problem: problem_of(pod, &conditions),
        })
    }

    /// False for a pod of a deleted cluster with the same name. Such a pod may still be terminating and reporting the old cluster's history. An older
    /// pod does belong to the cluster if that has adopted its StatefulSet (`own_set`), or if it is an orphan that the StatefulSet will adopt.
    pub fn belongs_to_cluster(&self, created_at: Timestamp, own_set: Option<&str>) -> bool {
        self.created_at >= created_at || self.owner.is_none() || self.owner.as_deref() == own_set
    }
}

/// Kubelet creates the Ready condition as False when it accepts the pod. The transition time changes only if the pod has been ready since.
fn was_never_ready(ready: Option<&PodCondition>, started_at: Option<Timestamp>) -> bool {
    let changed_at = ready.and_then(|ready| ready.last_transition_time.as_ref());
    match (changed_at, started_at) {
        (Some(changed_at), Some(started_at)) => {
            changed_at.0.as_second() <= started_at.as_second() + 1
        }
        _ => true,
    }
}

fn problem_of(pod: &Pod, conditions: &[PodCondition]) -> Option<Problem> {
    let status = pod.status.as_ref()?;
    let containers = status.init_container_statuses.iter().flatten();
    containers
        .chain(status.container_statuses.iter().flatten())
        .find_map(|container| container_problem(pod, container))
        .or_else(|| unschedulable(pod, conditions))
}

fn container_problem(pod: &Pod, status: &ContainerStatus) -> Option<Problem> {
    let waiting = status.state.as_ref()?.waiting.as_ref()?;
    let detail = waiting.message.as_deref().unwrap_or_default();
    let (pod, container, image) = (qualified(pod), &status.name, &status.image);
    let (reason, message) = match waiting.reason.as_deref()? {
        "ErrImagePull" | "ImagePullBackOff" | "InvalidImageName" | "ErrImageNeverPull" => (
            Reason::ImageUnavailable,
            format!(
                "pod {pod} cannot get image {image} of container {container}: correct the image, or set imagePullSecrets ({detail})"
            ),
        ),
        "CrashLoopBackOff" if container == "asterisk" => (
            Reason::AsteriskCrashLoop,
            format!(
                "container asterisk of pod {pod} ends again and again: see `kubectl logs {pod} -c asterisk`"
            ),
        ),
        "CrashLoopBackOff" => (
            Reason::ContainerCrashLoop,
            format!("container {container} of pod {pod} ends again and again: see its log"),
        ),
        "CreateContainerConfigError" | "CreateContainerError" | "RunContainerError" => (
            Reason::ContainerNotCreated,
            format!("container {container} of pod {pod} cannot be made: {detail}"),
        ),
        _ => return None,
    };
    Some(Problem {
        reason,
        message: truncated(&message),
    })
}

fn unschedulable(pod: &Pod, conditions: &[PodCondition]) -> Option<Problem> {
    let scheduled = conditions.iter().find(|one| one.type_ == "PodScheduled")?;
    if scheduled.status != "False" || scheduled.reason.as_deref() != Some("Unschedulable") {
        return None;
    }
    let detail = scheduled.message.as_deref().unwrap_or_default();
    if let Some(problem) = volume_problem(pod, detail) {
        return Some(problem);
    }
    let message = format!(
        "no Kubernetes node takes pod {}: add a node or relax the placement ({detail})",
        qualified(pod)
    );
    Some(Problem {
        reason: Reason::Unschedulable,
        message: truncated(&message),
    })
}

/// Volume name and claim name of each of the pod's volume claims.
fn claims(pod: &Pod) -> impl Iterator<Item = (&str, &str)> {
    let volumes = pod
        .spec
        .iter()
        .flat_map(|spec| spec.volumes.iter().flatten());
    volumes.filter_map(|volume| {
        let claim = volume.persistent_volume_claim.as_ref()?;
        Some((volume.name.as_str(), claim.claim_name.as_str()))
    })
}

/// The problem to report if the scheduler's message is about a volume that is missing, or bound where the pod cannot run.
fn volume_problem(pod: &Pod, detail: &str) -> Option<Problem> {
    let names: Vec<&str> = claims(pod).map(|(_, claim)| claim).collect();
    let mentions = |words: &[&str]| {
        let detail = detail.to_lowercase();
        words.iter().any(|word| detail.contains(word))
    };
    if names.is_empty() || !mentions(&["volume", "pvc", "storage"]) {
        return None;
    }
    // The scheduler quotes a claim that does not exist.
    let quoted = names
        .iter()
        .find(|it| detail.contains(&format!("\"{it}\"")));
    let names = quoted.map_or_else(|| names.join(" or "), |it| (*it).to_owned());
    let pod = qualified(pod);
    let remedy = if mentions(&["node affinity", "volume zone"]) {
        "it is bound to a machine or a zone that is away or full: bring that back. The claim may hold the only copy of the data (see the condition DataAway): only if the volume is lost for good, delete the claim and then the pod"
    } else if mentions(&["\" not found"]) && !mentions(&["storageclass"]) {
        "create that claim, or correct its name"
    } else {
        "set spec.asterisk.storage.storageClassName to a class that makes volumes here (see `kubectl get storageclass`), or go without volumes by spec.asterisk.storage.ephemeral: true, which loses the data when all pods end"
    };
    let message = format!("pod {pod} waits for the volume of claim {names}: {remedy} ({detail})");
    Some(Problem {
        reason: Reason::VolumePending,
        message: truncated(&message),
    })
}

fn qualified(pod: &Pod) -> String {
    format!("{}/{}", pod.namespace().unwrap_or_default(), pod.name_any())
}

/// Events and conditions have room for about a thousand characters.
fn truncated(message: &str) -> String {
    message.chars().take(900).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pod(status: &str) -> PodFacts {
        let yaml = format!(
            "metadata: {{name: office-0, namespace: default, uid: u, creationTimestamp: '2026-01-01T00:00:00Z'}}\nstatus: {status}"
        );
        PodFacts::of(&serde_yaml::from_str(&yaml).unwrap()).unwrap()
    }

    #[test]
    fn a_pod_older_than_the_cluster_is_of_a_former_one_unless_it_was_adopted() {
        let mut pod = pod("{}");
        pod.owner = Some("set".into());
        assert!(pod.belongs_to_cluster(pod.created_at, None));
        let later = pod.created_at + jiff::SignedDuration::from_secs(1);
        assert!(!pod.belongs_to_cluster(later, Some("another")));
        assert!(pod.belongs_to_cluster(later, Some("set")));
    }

    #[test]
    fn an_image_that_cannot_be_pulled_is_named() {
        let facts = pod(
            "{containerStatuses: [{name: asterisk, image: nowhere/a:1, imageID: '', ready: false, restartCount: 0, state: {waiting: {reason: ErrImagePull, message: no such host}}}]}",
        );
        let problem = facts.problem.unwrap();
        assert_eq!(problem.reason, "ImageUnavailable");
        assert!(
            problem
                .message
                .contains("default/office-0 cannot get image nowhere/a:1")
        );
    }

    #[test]
    fn a_pod_that_waits_for_its_first_start_has_no_problem() {
        let facts = pod(
            "{containerStatuses: [{name: asterisk, image: a, imageID: '', ready: false, restartCount: 0, state: {waiting: {reason: PodInitializing}}}]}",
        );
        assert_eq!(facts.problem, None);
    }

    #[test]
    fn a_claim_without_a_volume_is_named_with_what_to_do() {
        let problem_for = |detail: &str| {
            let yaml = format!(
                "metadata: {{name: office-0, namespace: default, uid: u, creationTimestamp: '2026-01-01T00:00:00Z'}}
spec: {{containers: [], volumes: [{{name: asterisk-data, persistentVolumeClaim: {{claimName: asterisk-data-office-0}}}}]}}
status: {{conditions: [{{type: PodScheduled, status: 'False', reason: Unschedulable, message: \"{detail}\"}}]}}"
            );
            let pod = PodFacts::of(&serde_yaml::from_str(&yaml).unwrap()).unwrap();
            assert_eq!(pod.own_claim.as_deref(), Some("asterisk-data-office-0"));
            let problem = pod.problem.unwrap();
            (problem.reason, problem.message)
        };
        for (detail, expected) in [
            (
                "0/3 nodes are available: pod has unbound immediate PersistentVolumeClaims.",
                "storageClassName to a class that makes volumes here (see `kubectl get storageclass`), or go without volumes",
            ),
            (
                "0/3 nodes are available: 3 node(s) didn't match PersistentVolume's node affinity.",
                "bring that back. The claim may hold the only copy",
            ),
            (
                r#"0/3 nodes are available: persistentvolumeclaim \"archives\" not found."#,
                "create that claim",
            ),
        ] {
            let (reason, message) = problem_for(detail);
            assert_eq!(reason, "VolumePending");
            assert!(
                message.contains("claim asterisk-data-office-0: "),
                "{message}"
            );
            assert!(message.contains(expected), "{message}");
        }
        assert_eq!(
            problem_for("0/3 nodes are available: 3 Insufficient cpu.").0,
            "Unschedulable"
        );
    }

    #[test]
    fn lost_readiness_is_distinguished_from_never_ready() {
        let at = |second: u32, status: &str| {
            format!(
                "{{startTime: '2026-01-01T00:00:01Z', conditions: [{{type: Ready, status: '{status}', lastTransitionTime: '2026-01-01T00:00:{second:02}Z'}}]}}"
            )
        };
        assert!(pod(&at(1, "False")).was_never_ready);
        assert!(!pod(&at(9, "False")).was_never_ready);
        assert!(!pod(&at(1, "True")).was_never_ready);
        assert!(pod("{}").was_never_ready);
    }
}
