//! Decides what to do with a node's volume claim. Pure.
//!
//! The only change that Kubernetes allows on a claim is a larger size. Any other difference is reported to the user, who knows what the data is
//! worth. The operator never deletes a claim.

use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::ResourceExt;
use pbx_crds::report::Problem;

use super::ApplyError;
use crate::cluster::quantity::amount;

/// The action for an existing claim.
#[derive(Debug, PartialEq)]
pub enum ClaimAction {
    /// The claim is as requested, or larger.
    Nothing,
    /// Expand the claim to this size.
    Expand(Quantity),
    /// The user has to decide.
    Report(Problem),
}

/// Compares the live claim with the desired one. If no StorageClass is specified, any matches.
pub fn claim_action(desired: &PersistentVolumeClaim, live: &PersistentVolumeClaim) -> ClaimAction {
    let class = |claim: &PersistentVolumeClaim| claim.spec.as_ref()?.storage_class_name.clone();
    let has_volume = volume(live).is_some();
    if let Some(wanted) = class(desired)
        && class(live).as_ref() != Some(&wanted)
    {
        let kept = class(live).filter(|class| !class.is_empty());
        let kept = kept.unwrap_or_else(|| "(none)".into());
        let difference = format!(
            "StorageClass {kept}, and {} is asked for",
            class_or_none(&wanted)
        );
        return ClaimAction::Report(immutable_field_problem(live, &difference, has_volume));
    }
    let (Some(wanted), Some(current)) = (size(desired), size(live)) else {
        return ClaimAction::Nothing;
    };
    if amount(&wanted.0) <= amount(&current.0) {
        return ClaimAction::Nothing;
    }
    if !has_volume {
        let difference = format!("{}, and {} is asked for", current.0, wanted.0);
        return ClaimAction::Report(immutable_field_problem(live, &difference, has_volume));
    }
    ClaimAction::Expand(wanted)
}

fn immutable_field_problem(
    live: &PersistentVolumeClaim,
    difference: &str,
    has_volume: bool,
) -> Problem {
    let (name, namespace) = (live.name_any(), live.namespace().unwrap_or_default());
    let remedy = if has_volume {
        "set spec.asterisk.storage back, or give the node a new claim (manual: Move a node to another volume)".into()
    } else {
        format!(
            "it has no volume yet, so nothing is lost: kubectl delete pvc {name} --namespace {namespace}"
        )
    };
    Problem {
        reason: "VolumeFixed".into(),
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
            "VolumeNotGrown",
            format!(
                "claim {name} keeps {}: {detail}; set spec.asterisk.storage.size back, or give the node a new claim (manual: Move a node to \
                 another volume)",
                size.0
            ),
        ),
        None => (
            "VolumeRefused",
            format!(
                "Kubernetes refuses the claim {name}: {detail}; change what refuses it, or spec.asterisk.storage. Pods that run are left as they are"
            ),
        ),
    };
    REFUSED.contains(&status.code).then(|| Problem {
        reason: reason.into(),
        message,
    })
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
        match claim_action(desired, live) {
            ClaimAction::Report(problem) => problem.message,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_claim_grows_and_never_shrinks() {
        let live = claim("10Gi", "storageClassName: standard, volumeName: v");
        for same in ["10Gi", "10240Mi", "5Gi"] {
            assert_eq!(
                claim_action(&claim(same, ""), &live),
                ClaimAction::Nothing,
                "{same}"
            );
        }
        let more = ClaimAction::Expand(Quantity("20Gi".into()));
        assert_eq!(claim_action(&claim("20Gi", ""), &live), more);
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
