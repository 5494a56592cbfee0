//! Decides what to do with a node's volume claim. Pure.
//!
//! Kubernetes allows two changes of a claim: a size above its capacity, and a StorageClass where it has none. Any other difference is reported to the user, who knows what the
//! data is worth. The operator never deletes a claim.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use pbx_crds::Reason;
use pbx_crds::names::OPERATOR_MANAGER;
use pbx_crds::report::Problem;

use super::ApplyError;
use crate::cluster::quantity::{amount, is_same_amount};

/// What a request that is taken back keeps above the capacity: Kubernetes refuses the capacity itself.
const LEAST_GROWTH_MIB: f64 = 1.0;
const MIB: f64 = 1_048_576.0;
const NEW_CLAIM: &str = "give the node a new claim once another node has a current copy, since this claim may hold the only one (manual: Move a node to another volume)";

/// How an existing claim compares with the spec.
#[derive(Debug, PartialEq)]
pub enum ClaimState {
    /// It has the size that is asked for, or more.
    AsAsked,
    /// Kubernetes has accepted a larger size, which the volume does not have yet.
    Growing(Problem),
    /// The user has to decide.
    Stuck(Problem),
}

/// The StorageClass for a claim that has waited for a default one.
pub fn first_class<'a>(
    desired: &'a PersistentVolumeClaim,
    live: &PersistentVolumeClaim,
) -> Option<&'a String> {
    let is_open = volume(live).is_none() && live.spec.as_ref()?.storage_class_name.is_none();
    desired
        .spec
        .as_ref()?
        .storage_class_name
        .as_ref()
        .filter(|_| is_open)
}

/// The size that `live` is to ask for, if that is another. A growth that somebody else has asked for is not taken back.
pub fn new_request(
    desired: &PersistentVolumeClaim,
    live: &PersistentVolumeClaim,
) -> Option<Quantity> {
    if volume(live).is_none() || other_class(desired, live).is_some() {
        return None;
    }
    let (wanted, requested) = (size(desired)?, bytes(&size(live)?));
    let capacity = capacity(live).map_or(requested, bytes);
    if bytes(&wanted) > requested.max(capacity) {
        return Some(wanted);
    }
    let lowest = if bytes(&wanted) > capacity {
        wanted
    } else {
        Quantity(format!("{}Mi", (capacity / MIB).floor() + LEAST_GROWTH_MIB))
    };
    (bytes(&lowest) < requested && is_own_request(live)).then_some(lowest)
}

/// Whether `request` takes a growth back, which Kubernetes refuses by default before 1.32.
pub fn is_lower(request: &Quantity, live: &PersistentVolumeClaim) -> bool {
    size(live).is_some_and(|requested| bytes(request) < bytes(&requested))
}

/// Asking for the larger size again, as [`refusal`] advises, would only bring back the growth that has failed.
pub fn refused_lowering(live: &PersistentVolumeClaim) -> Problem {
    Problem {
        reason: Reason::VolumeNotGrown,
        message: format!(
            "Kubernetes refuses to lower the request of claim {}, which it allows from 1.32 on. The volume works at its present size. Let it grow, or {NEW_CLAIM}",
            live.metadata.name.as_deref().unwrap_or_default()
        ),
    }
}

/// Compares the live claim, which has its [`new_request`], with the desired one.
pub fn state(desired: &PersistentVolumeClaim, live: &PersistentVolumeClaim) -> ClaimState {
    let has_volume = volume(live).is_some();
    if let Some(difference) = other_class(desired, live) {
        return ClaimState::Stuck(immutable_field_problem(live, &difference, has_volume));
    }
    let (Some(wanted), Some(requested)) = (size(desired), size(live)) else {
        return ClaimState::AsAsked;
    };
    if !has_volume && !is_same_amount(&wanted.0, &requested.0) {
        let difference = format!("{}, and {} is asked for", requested.0, wanted.0);
        return ClaimState::Stuck(immutable_field_problem(live, &difference, has_volume));
    }
    let awaited = if is_own_request(live) {
        &wanted
    } else {
        &requested
    };
    match capacity(live) {
        Some(capacity) if bytes(capacity) < bytes(awaited) => growth(live, capacity, &requested),
        _ => ClaimState::AsAsked,
    }
}

fn growth(live: &PersistentVolumeClaim, capacity: &Quantity, requested: &Quantity) -> ClaimState {
    let status = live.status.clone().unwrap_or_default();
    let (name, namespace) = (live.name_any(), live.namespace().unwrap_or_default());
    let conditions = status.conditions.iter().flatten();
    let told: Vec<String> = conditions
        .filter(|one| one.status == "True" && one.type_.contains("Resiz"))
        .map(|one| match &one.message {
            Some(message) => format!(
                "{} ({})",
                one.type_,
                message.chars().take(250).collect::<String>()
            ),
            None => one.type_.clone(),
        })
        .collect();
    let told = if told.is_empty() {
        "no driver has begun to resize it".to_owned()
    } else {
        format!("Kubernetes reports {}", told.join(", "))
    };
    let facts = format!(
        "claim {namespace}/{name} has {} of the {} that it asks for: {told}",
        capacity.0, requested.0
    );
    // The verdict on a former request stays until the driver tries the new one.
    let tried = status
        .allocated_resources
        .as_ref()
        .and_then(|all| all.get("storage"));
    let verdict = status
        .allocated_resource_statuses
        .as_ref()
        .and_then(|all| all.get("storage"));
    let is_infeasible = verdict.is_some_and(|verdict| verdict.ends_with("Infeasible"))
        && tried.is_some_and(|tried| is_same_amount(&tried.0, &requested.0));
    if is_infeasible {
        return ClaimState::Stuck(Problem {
            reason: Reason::VolumeNotGrown,
            message: format!("{facts}. Lower spec.asterisk.storage.size, or {NEW_CLAIM}"),
        });
    }
    ClaimState::Growing(Problem {
        reason: Reason::VolumeGrowing,
        message: format!(
            "{facts}. If that lasts, see `kubectl describe pvc {name} --namespace {namespace}`, or set spec.asterisk.storage.size back"
        ),
    })
}

/// How the StorageClass differs. If none is specified, any matches.
fn other_class(desired: &PersistentVolumeClaim, live: &PersistentVolumeClaim) -> Option<String> {
    let class = |claim: &PersistentVolumeClaim| claim.spec.as_ref()?.storage_class_name.clone();
    let wanted = class(desired).filter(|wanted| class(live).as_ref() != Some(wanted))?;
    let kept = class(live).filter(|class| !class.is_empty());
    let kept = kept.unwrap_or_else(|| "(none)".into());
    Some(format!(
        "StorageClass {kept}, and {} is asked for",
        class_or_none(&wanted)
    ))
}

/// Whether the operator has written the claim's size, and not a person or an autoscaler of volumes.
fn is_own_request(live: &PersistentVolumeClaim) -> bool {
    let entries = live.managed_fields().iter();
    let own = entries.filter(|entry| entry.manager.as_deref() == Some(OPERATOR_MANAGER));
    own.filter_map(|entry| entry.fields_v1.as_ref())
        .any(|fields| {
            fields
                .0
                .pointer("/f:spec/f:resources/f:requests/f:storage")
                .is_some()
        })
}

fn capacity(claim: &PersistentVolumeClaim) -> Option<&Quantity> {
    claim.status.as_ref()?.capacity.as_ref()?.get("storage")
}

fn bytes(size: &Quantity) -> f64 {
    amount(&size.0).unwrap_or_default()
}

fn immutable_field_problem(
    live: &PersistentVolumeClaim,
    difference: &str,
    has_volume: bool,
) -> Problem {
    let (name, namespace) = (live.name_any(), live.namespace().unwrap_or_default());
    let remedy = if has_volume {
        format!("set spec.asterisk.storage back, or {NEW_CLAIM}")
    } else {
        format!(
            "it has no volume yet, so nothing is lost: kubectl delete pvc {name} --namespace {namespace}"
        )
    };
    Problem {
        reason: Reason::VolumeFixed,
        message: format!(
            "claim {namespace}/{name} has {difference}, which Kubernetes does not change: {remedy}"
        ),
    }
}

fn class_or_none(class: &str) -> &str {
    if class.is_empty() { "none" } else { class }
}

fn volume(claim: &PersistentVolumeClaim) -> Option<&String> {
    let volume = claim.spec.as_ref()?.volume_name.as_ref();
    volume.filter(|name| !name.is_empty())
}

fn size(claim: &PersistentVolumeClaim) -> Option<Quantity> {
    let resources = claim.spec.as_ref()?.resources.as_ref()?;
    resources.requests.as_ref()?.get("storage").cloned()
}

/// The problem to report if `error` is a refusal of the claim (a quota, or a StorageClass that cannot expand); `None` for other failures.
pub fn refusal(error: &ApplyError, live: Option<&PersistentVolumeClaim>) -> Option<Problem> {
    const REFUSED: [u16; 2] = [403, 422];
    let ApplyError::Write { source, name, .. } = error else {
        return None;
    };
    let kube::Error::Api(status) = source else {
        return None;
    };
    let detail = &status.message;
    let kept = live.and_then(size);
    let (reason, message) = match kept {
        Some(size) => (
            Reason::VolumeNotGrown,
            format!(
                "claim {name} keeps its request of {0}: {detail}; set spec.asterisk.storage.size to {0}, or {NEW_CLAIM}",
                size.0
            ),
        ),
        None => (
            Reason::VolumeRefused,
            format!(
                "Kubernetes refuses the claim {name}: {detail}; change what refuses it, or spec.asterisk.storage. Pods that run are left as they are"
            ),
        ),
    };
    REFUSED
        .contains(&status.code)
        .then_some(Problem { reason, message })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(size: &str, rest: &str) -> PersistentVolumeClaim {
        let yaml = format!(
            "metadata: {{name: asterisk-data-office-0, namespace: default}}\nspec: {{resources: {{requests: {{storage: {size}}}}}, {rest}}}"
        );
        serde_yaml::from_str(&yaml).unwrap()
    }

    fn reported_message(desired: &PersistentVolumeClaim, live: &PersistentVolumeClaim) -> String {
        assert_eq!(new_request(desired, live), None);
        match state(desired, live) {
            ClaimState::Stuck(problem) => problem.message,
            other => panic!("{other:?}"),
        }
    }

    /// A claim of 10Gi for which `manager` has asked for `size`.
    fn bound(size: &str, manager: &str, status: &str) -> PersistentVolumeClaim {
        let mut live = claim(size, "storageClassName: standard, volumeName: v");
        let fields = r#"{"f:spec": {"f:resources": {"f:requests": {"f:storage": {}}}}}"#;
        let entries = format!("[{{manager: {manager}, fieldsV1: {fields}}}]");
        live.metadata.managed_fields = serde_yaml::from_str(&entries).unwrap();
        live.status =
            serde_yaml::from_str(&format!("{{capacity: {{storage: 10Gi}}, {status}}}")).unwrap();
        live
    }

    #[test]
    fn a_claim_grows_and_only_its_own_growth_is_taken_back() {
        for (wanted, requested, manager, new) in [
            ("10240Mi", "10Gi", OPERATOR_MANAGER, None),
            ("5Gi", "10Gi", OPERATOR_MANAGER, None),
            ("8Gi", "5Gi", OPERATOR_MANAGER, None),
            ("20Gi", "10Gi", "kube-controller-manager", Some("20Gi")),
            ("20Gi", "20Ti", OPERATOR_MANAGER, Some("20Gi")),
            ("10Gi", "20Ti", OPERATOR_MANAGER, Some("10241Mi")),
            ("10Gi", "10241Mi", OPERATOR_MANAGER, None),
            ("10Gi", "20Gi", "autoresizer", None),
        ] {
            let request = new_request(&claim(wanted, ""), &bound(requested, manager, ""));
            assert_eq!(
                request.map(|size| size.0).as_deref(),
                new,
                "{wanted} after {requested}"
            );
        }
    }

    #[test]
    fn growth_is_reported_until_the_capacity_is_there_or_the_size_is_taken_back() {
        let state = |wanted, requested, status| {
            state(
                &claim(wanted, ""),
                &bound(requested, OPERATOR_MANAGER, status),
            )
        };
        let pending =
            "conditions: [{type: FileSystemResizePending, status: 'True', message: restart a pod}]";
        let failed = "allocatedResources: {storage: 20Ti}, allocatedResourceStatuses: {storage: ControllerResizeInfeasible}";
        for (status, words) in [
            ("", "has 10Gi of the 20Gi that it asks for: no driver"),
            (pending, "FileSystemResizePending (restart a pod)"),
            (failed, "10Gi of the 20Gi"),
        ] {
            let found = state("20Gi", "20Gi", status);
            assert!(
                matches!(&found, ClaimState::Growing(it) if it.message.contains(words)),
                "{found:?}"
            );
        }
        let found = state("20Ti", "20Ti", failed);
        assert!(
            matches!(&found, ClaimState::Stuck(it) if it.reason == "VolumeNotGrown"),
            "{found:?}"
        );
        assert_eq!(state("10Gi", "10Gi", ""), ClaimState::AsAsked);
        assert_eq!(state("10Gi", "10241Mi", failed), ClaimState::AsAsked);
    }

    #[test]
    fn changed_storage_class_is_reported() {
        let desired = claim("10Gi", "storageClassName: fast");
        let live = claim("10Gi", "storageClassName: slow, volumeName: v");
        let detail = reported_message(&desired, &live);
        assert!(
            detail.contains("StorageClass slow, and fast is asked for"),
            "{detail}"
        );
        assert!(detail.contains("or give the node a new claim"), "{detail}");
        assert!(detail.contains("may hold the only one"), "{detail}");
    }

    #[test]
    fn unbound_claim_is_reported_as_safe_to_delete() {
        let live = claim("10Gi", "storageClassName: typo");
        for desired in [
            claim("10Gi", "storageClassName: fast"),
            claim("20Gi", "storageClassName: typo"),
        ] {
            let detail = reported_message(&desired, &live);
            let command = "kubectl delete pvc asterisk-data-office-0 --namespace default";
            assert!(detail.ends_with(command), "{detail}");
        }
    }
}
