//! How the operator and this sidecar know each other. The sidecar publishes the fingerprint of its key in the detour Lease, and finds the operator's
//! in the operator's own Lease. Neither Lease is watched: a failed handshake or an unknown key has it read again, once a second at most.

use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use kube::api::{Api, ListParams, Patch, PatchParams};
use kube::{Client, ResourceExt as _};
use pbx_core::Seat;
use pbx_crds::error_chain::chain;
use pbx_crds::names;
use pbx_pinned_tls::Key;
use pbx_support::watch::Latest as _;
use serde_json::json;
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use super::{KubeError, call_with_timeout};

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_secs(1);
/// Less than the operator waits for its answer.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(1500);

/// Shared by the listener and the tasks that call the API server.
pub struct OperatorTrust {
    pub key: Key,
    /// `status.operator` of the resource: namespace and name of the operator's Lease.
    lease: watch::Sender<Option<String>>,
    fingerprint: watch::Sender<Option<String>>,
    unknown_key: Notify,
    failed_handshake: Notify,
}

impl OperatorTrust {
    pub fn new(key: Key) -> Arc<Self> {
        Arc::new(Self {
            key,
            lease: watch::Sender::default(),
            fingerprint: watch::Sender::default(),
            unknown_key: Notify::new(),
            failed_handshake: Notify::new(),
        })
    }

    /// The status names this operator.
    pub fn on_operator(&self, lease: Option<&String>) {
        if lease.is_some() && self.lease.send_replace(lease.cloned()).as_ref() != lease {
            self.unknown_key.notify_one();
        }
    }

    /// The operator may not know this sidecar's key.
    pub fn on_failed_handshake(&self) {
        self.failed_handshake.notify_one();
    }

    /// Whether the key with this fingerprint is the operator's.
    pub async fn is_operator(&self, fingerprint: &str) -> bool {
        let mut known = self.fingerprint.subscribe();
        let is_same = |known: &Option<String>| known.as_deref() == Some(fingerprint);
        if !is_same(&known.latest()) {
            self.unknown_key.notify_one();
        }
        timeout(LOOKUP_TIMEOUT, known.wait_for(is_same))
            .await
            .is_ok()
    }

    /// Reads the operator's fingerprint whenever it may have changed.
    pub async fn look_up(self: Arc<Self>, client: Client) {
        loop {
            self.unknown_key.notified().await;
            let lease = self.lease.latest().unwrap_or_default();
            let Some((namespace, name)) = lease.split_once('/') else {
                continue;
            };
            let api = Api::<Lease>::namespaced(client.clone(), namespace);
            match call_with_timeout("read Lease", &lease, CALL_TIMEOUT, api.get(name)).await {
                Ok(found) => {
                    let published = found.annotations().get(names::TLS_KEY_ANNOTATION);
                    self.fingerprint.send_replace(published.cloned());
                }
                Err(error) => {
                    tracing::warn!(error = %chain(&error), "cannot learn the operator's key");
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Keeps this sidecar's fingerprint in the detour Lease of `cluster`.
    pub async fn publish(
        self: Arc<Self>,
        api: Api<Lease>,
        cluster: String,
        seat: Seat,
        pod_uid: String,
    ) {
        let (name, annotation) = (names::detour(&cluster), names::tls_key_annotation(seat.0));
        let value = format!("{pod_uid} {}", self.key.fingerprint());
        loop {
            match ensure_annotation(&api, &name, &annotation, &value).await {
                Ok(()) => {
                    sleep(PAUSE).await;
                    self.failed_handshake.notified().await;
                }
                Err(error) => {
                    tracing::debug!(error = %chain(&error), "cannot publish this sidecar's key yet");
                    // Until the operator tries again, which it does within seconds if it runs.
                    let _ = timeout(PAUSE * 30, self.failed_handshake.notified()).await;
                    sleep(PAUSE).await;
                }
            }
        }
    }
}

/// The sidecars' Role has `list` on this Lease, and no `get`.
async fn ensure_annotation(
    api: &Api<Lease>,
    name: &str,
    annotation: &str,
    value: &str,
) -> Result<(), KubeError> {
    let named = ListParams::default()
        .fields(&format!("metadata.name={name}"))
        .match_any();
    let found = call_with_timeout("read Lease", name, CALL_TIMEOUT, api.list(&named)).await?;
    let mut values = found
        .iter()
        .filter_map(|lease| lease.annotations().get(annotation));
    if values.any(|known| known == value) {
        return Ok(());
    }
    let patch = Patch::Merge(json!({"metadata": {"annotations": {annotation: value}}}));
    let params = PatchParams::default();
    let call = api.patch(name, &params, &patch);
    call_with_timeout("write the key into Lease", name, CALL_TIMEOUT, call)
        .await
        .map(drop)
}
