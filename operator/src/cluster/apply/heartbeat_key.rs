//! The Secret with the cluster's heartbeat key and token: created once, never read, never changed. People change the key; the sidecars follow.
//!
//! The operator has no cluster-wide permission on Secrets. It may create them through a `ClusterRole` that it binds to itself in each cluster's
//! namespace, but cannot see whether the Secret exists. So it remembers its attempt, and tries again while a pod is pending, since a deleted key may
//! be the cause. The Secret for the last good configuration is created at the same time.

use std::time::{Duration, Instant};

use data_encoding::HEXLOWER;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::api::rbac::v1::{RoleBinding, RoleRef, Subject};
use kube::ResourceExt as _;
use pbx_crds::names;
use ring::rand::{SecureRandom as _, SystemRandom};

use super::{ApplyError, Objects, to_json};
use crate::cluster::build;
use crate::cluster::ownership::Operator;

const KEY_BYTES: usize = 32;
/// How long a 403 is retried: a new binding takes a moment to reach the API server's authorizer.
const BINDING_PROPAGATION_TIMEOUT: Duration = Duration::from_secs(3);
const BINDING_RETRY_INTERVAL: Duration = Duration::from_millis(50);

impl Objects<'_> {
    /// Makes sure that the Secret was created.
    pub(super) async fn ensure_key(&self, is_waiting: bool) -> Result<(), ApplyError> {
        let attempts = &self.context.key_attempts;
        if !attempts.is_due(&self.cluster.uid, is_waiting, Instant::now()) {
            return Ok(());
        }
        self.create_secret(&self.key_secret()?).await?;
        self.create_secret(&self.last_good_secret()).await?;
        attempts.record(&self.cluster.uid, Instant::now());
        Ok(())
    }

    /// Leaves an existing Secret unchanged.
    async fn create_secret(&self, secret: &Secret) -> Result<(), ApplyError> {
        let started = Instant::now();
        loop {
            match self.create(secret).await {
                Ok(_) => return Ok(()),
                Err(error) if error.code() == Some(409) => return Ok(()),
                Err(error)
                    if error.code() == Some(403)
                        && started.elapsed() < BINDING_PROPAGATION_TIMEOUT =>
                {
                    tokio::time::sleep(BINDING_RETRY_INTERVAL).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Grants this operator the permission to create Secrets in this namespace. The binding also records which operator leads the cluster. A
    /// binding's role is immutable, so the binding of a former operator is deleted and created again.
    pub(super) async fn claim_ownership(&self) -> Result<(), ApplyError> {
        let wanted = self.key_binding();
        let name = wanted.name_any();
        let mut live = self.get::<RoleBinding>(&name).await?;
        if let Some(old) = live.take_if(|live| live.role_ref != wanted.role_ref) {
            self.check_adoptable(&old)?;
            tracing::info!(name, namespace = %self.cluster.namespace, before = old.role_ref.name, "replacing another operator's RoleBinding");
            self.delete(&old).await?;
        }
        let body = to_json(&wanted);
        self.apply_if_changed(live.as_ref(), &wanted, body).await
    }

    fn key_binding(&self) -> RoleBinding {
        let settings = &self.context.settings;
        let mut metadata =
            build::metadata(self.cluster, names::heartbeat_binding(&self.cluster.name));
        let operator = Operator::own(settings).annotation_value();
        metadata.annotations = Some([(names::OPERATOR_ANNOTATION.to_owned(), operator)].into());
        RoleBinding {
            metadata,
            role_ref: RoleRef {
                api_group: "rbac.authorization.k8s.io".into(),
                kind: "ClusterRole".into(),
                name: settings.key_cluster_role.clone(),
            },
            subjects: Some(vec![Subject {
                kind: "ServiceAccount".into(),
                name: settings.service_account.clone(),
                namespace: Some(settings.lease_namespace.clone()),
                ..Subject::default()
            }]),
        }
    }

    fn key_secret(&self) -> Result<Secret, ApplyError> {
        // Text, for a header of HTTP; and a draw of its own, since clients get to know it.
        let token = HEXLOWER.encode(&random()?);
        let entries = [
            ("key".to_owned(), ByteString(random()?.to_vec())),
            (
                names::TOKEN_ENTRY.to_owned(),
                ByteString(token.into_bytes()),
            ),
        ];
        Ok(Secret {
            metadata: build::metadata(self.cluster, names::heartbeat_secret(&self.cluster.name)),
            type_: Some("pbxha.dev/heartbeat-key".into()),
            data: Some(entries.into()),
            ..Secret::default()
        })
    }
}

fn random() -> Result<[u8; KEY_BYTES], ApplyError> {
    let mut bytes = [0; KEY_BYTES];
    let filled = SystemRandom::new().fill(&mut bytes);
    filled.map(|()| bytes).map_err(|_| ApplyError::Random)
}
