//! The StatefulSet, and before it the volume claims of its pods.
//!
//! A StatefulSet's volumeClaimTemplates are immutable. To change them, the StatefulSet is deleted without its pods and created again. It adopts the
//! running pods, which are then replaced as after any other change (`observe/rollout/`).

use std::time::Duration;

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::{DeleteParams, Patch, PatchParams, Preconditions, PropagationPolicy};
use pbx_crds::metadata::MetadataSpec;
use pbx_crds::report::Problem;
use pbx_crds::{PbxCluster, names};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::claims::{self, ClaimState};
use super::{ApplyError, Objects, claim_metadata, template, to_json};
use crate::cluster::quantity::is_same_amount;

/// Before the StatefulSet disappears, the garbage collector removes the pods' owner references. That takes under a second.
const DELETION_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// What is wrong with the claims; of each kind the first.
#[derive(Default)]
pub(super) struct ClaimFindings {
    /// Needs an administrator.
    pub problem: Option<Problem>,
    /// May end by itself.
    pub growth: Option<Problem>,
    /// A claim's creation or its metadata was refused.
    is_refused: bool,
}

impl Objects<'_> {
    pub(super) async fn apply_stateful_set(
        &self,
        cluster: &PbxCluster,
        built: &StatefulSet,
        claims: &[PersistentVolumeClaim],
    ) -> Result<ClaimFindings, ApplyError> {
        let mut findings = ClaimFindings::default();
        for claim in claims {
            let found = self.apply_claim(claim).await?;
            findings = ClaimFindings {
                problem: findings.problem.or(found.problem),
                growth: findings.growth.or(found.growth),
                is_refused: findings.is_refused || found.is_refused,
            };
        }
        let live = self.get::<StatefulSet>(&built.name_any()).await?;
        let desired = &template::choose(cluster, built, live.as_ref());
        let Some(live) = live else {
            self.apply(desired).await?;
            return Ok(findings);
        };
        if has_same_claim_templates(&live, desired) {
            self.apply_if_changed(Some(&live), desired, to_json(desired))
                .await?;
        } else if !findings.is_refused {
            self.check_adoptable(&live)?;
            self.delete_orphaning_pods(&live).await?;
            self.apply(desired).await?;
        }
        Ok(findings)
    }

    async fn apply_claim(
        &self,
        desired: &PersistentVolumeClaim,
    ) -> Result<ClaimFindings, ApplyError> {
        let mut findings = ClaimFindings::default();
        let refused = |error: ApplyError| {
            Ok(ClaimFindings {
                problem: Some(claims::refusal(&error, None).ok_or(error)?),
                growth: None,
                is_refused: true,
            })
        };
        let live = self
            .get::<PersistentVolumeClaim>(&desired.name_any())
            .await?;
        let Some(mut live) = live else {
            return match self.create(desired).await {
                Err(error) if !error.is_conflict() => refused(error),
                _ => Ok(findings),
            };
        };
        // The observer reports it.
        if live.metadata.deletion_timestamp.is_some() {
            return Ok(findings);
        }
        if let Some(patch) = claim_metadata::patch(desired, &live)
            && let Err(error) = self.patch_claim(&live, &patch).await
        {
            return refused(error);
        }
        if let Some(class) = claims::first_class(desired, &live) {
            let patch = json!({"spec": {"storageClassName": class}});
            match self.patch_claim(&live, &patch).await {
                Ok(patched) => live = patched,
                Err(error) => return refused(error),
            }
        }
        if let Some(size) = claims::new_request(desired, &live) {
            let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
            match self.patch_claim(&live, &patch).await {
                Ok(patched) => live = patched,
                Err(error) => {
                    let refusal = claims::refusal(&error, Some(&live)).ok_or(error)?;
                    findings.problem = Some(if claims::is_lower(&size, &live) {
                        claims::refused_lowering(&live)
                    } else {
                        refusal
                    });
                    return Ok(findings);
                }
            }
        }
        match claims::state(desired, &live) {
            ClaimState::AsAsked => {}
            ClaimState::Growing(growth) => findings.growth = Some(growth),
            ClaimState::Stuck(problem) => findings.problem = Some(problem),
        }
        Ok(findings)
    }

    async fn patch_claim(
        &self,
        live: &PersistentVolumeClaim,
        patch: &serde_json::Value,
    ) -> Result<PersistentVolumeClaim, ApplyError> {
        let params = PatchParams {
            field_manager: Some(names::OPERATOR_MANAGER.into()),
            ..PatchParams::default()
        };
        let (api, name) = (self.api::<PersistentVolumeClaim>(), live.name_any());
        let written = api.patch(&name, &params, &Patch::Merge(patch)).await;
        written.map_err(|source| ApplyError::Write {
            kind: "PersistentVolumeClaim".into(),
            name,
            source,
        })
    }

    /// The pods keep running as orphans until the next StatefulSet adopts them.
    async fn delete_orphaning_pods(&self, live: &StatefulSet) -> Result<(), ApplyError> {
        let name = live.name_any();
        if live.metadata.deletion_timestamp.is_none() {
            let params = DeleteParams {
                propagation_policy: Some(PropagationPolicy::Orphan),
                preconditions: Some(Preconditions {
                    uid: live.uid(),
                    resource_version: None,
                }),
                ..DeleteParams::default()
            };
            self.delete_with_params(live, &params).await?;
            tracing::info!(name, namespace = %self.cluster.namespace, "recreating the StatefulSet for changed volumeClaimTemplates; its pods keep running");
        }
        let until = Instant::now() + DELETION_TIMEOUT;
        while let Some(found) = self.get::<StatefulSet>(&name).await? {
            if found.uid() != live.uid() {
                break;
            }
            if Instant::now() > until {
                return Err(ApplyError::NotGone { name });
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }
}

/// Whether `live` has the desired claim templates.
fn has_same_claim_templates(live: &StatefulSet, desired: &StatefulSet) -> bool {
    let (live, desired) = (templates(live), templates(desired));
    let is_same = |(live, desired): (&ClaimTemplate, &ClaimTemplate)| {
        (&live.name, &live.class, &live.modes) == (&desired.name, &desired.class, &desired.modes)
            && live.metadata == desired.metadata
            && is_same_amount(&live.size, &desired.size)
    };
    live.len() == desired.len() && live.iter().zip(&desired).all(is_same)
}

/// The compared fields of a claim template; Kubernetes adds others.
struct ClaimTemplate {
    name: String,
    class: Option<String>,
    modes: Vec<String>,
    size: String,
    metadata: MetadataSpec,
}

fn templates(set: &StatefulSet) -> Vec<ClaimTemplate> {
    let templates = set
        .spec
        .as_ref()
        .and_then(|spec| spec.volume_claim_templates.as_ref());
    let one = |claim: &PersistentVolumeClaim| {
        let spec = claim.spec.clone().unwrap_or_default();
        let requests = spec.resources.and_then(|resources| resources.requests);
        let size = requests.and_then(|mut requests| requests.remove("storage"));
        ClaimTemplate {
            name: claim.name_any(),
            class: spec.storage_class_name,
            modes: spec.access_modes.unwrap_or_default(),
            size: size.unwrap_or_default().0,
            metadata: claim_metadata::recorded(claim),
        }
    };
    templates.into_iter().flatten().map(one).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::build::build;
    use crate::testing;

    fn set(storage: &str) -> StatefulSet {
        let spec = format!("asterisk: {{config: {{configMap: a}}{storage}}}");
        build(&testing::validated(&spec)).stateful_set.unwrap()
    }

    #[test]
    fn only_other_claims_need_another_stateful_set() {
        let none = set(", storage: {ephemeral: true}");
        let small = set(", storage: {size: 1Gi}");
        let mut stored = small.clone();
        let template = &mut stored.spec.as_mut().unwrap().volume_claim_templates;
        let claim = template.as_mut().unwrap()[0].spec.as_mut().unwrap();
        claim.volume_mode = Some("Filesystem".into());
        assert!(has_same_claim_templates(&none, &none));
        assert!(has_same_claim_templates(&stored, &small));
        assert!(has_same_claim_templates(
            &stored,
            &set(", storage: {size: 1024Mi}")
        ));
        for other in [
            none,
            set(", storage: {size: 2Gi}"),
            set(", storage: {size: 1Gi, claimMetadata: {labels: {a: b}}}"),
            set(", storage: {size: 1Gi, storageClassName: fast}"),
        ] {
            assert!(!has_same_claim_templates(&stored, &other));
            assert!(!has_same_claim_templates(&other, &stored));
        }
    }
}
