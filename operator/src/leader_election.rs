//! Leader election among the operator's replicas, by a Lease.
//!
//! A brief overlap of two leaders is harmless: both apply the same objects, server-side. So wall clocks can be trusted here, which lets a new process
//! take an expired Lease at once. No failover depends on this.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use kube::Client;
use kube::api::{Api, PostParams};
use pbx_crds::error_chain::chain;
use pbx_crds::names::{NAMESPACES_ANNOTATION, TLS_KEY_ANNOTATION};
use tokio::time::{Instant, sleep, timeout};

use crate::api::jittered;
use crate::settings::Settings;

/// A holder that has not renewed for this long has lost the Lease.
const LEASE_DURATION: Duration = Duration::from_secs(15);
const RENEW_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Shorter than `LEASE_DURATION`, so that the leader stops before another replica can take over.
const RENEW_DEADLINE: Duration = Duration::from_secs(12);

/// Why leadership was lost or never acquired.
#[derive(Debug, thiserror::Error)]
pub enum LeaderError {
    #[error("cannot read the operator's Lease")]
    Get(#[source] kube::Error),
    #[error("cannot write the operator's Lease")]
    Write(#[source] kube::Error),
    #[error("the API server did not answer")]
    Timeout,
    #[error("another operator, {0}, took the Lease")]
    Lost(String),
    #[error("the Lease could not be renewed for {} s", RENEW_DEADLINE.as_secs())]
    Expired,
}

/// A candidate for the Lease.
pub struct LeaderElector {
    api: Api<Lease>,
    name: String,
    identity: String,
    /// The watched namespaces, outside of which `kubectl pbx` trusts no status; and the fingerprint by which the sidecars know the holder.
    annotations: BTreeMap<String, String>,
}

/// The state of the Lease from a candidate's point of view.
#[derive(Clone, Debug, PartialEq, Eq)]
enum LeaseState {
    Ours,
    Free,
    Held(String),
}

impl LeaderElector {
    pub fn new(client: Client, settings: &Settings, fingerprint: String) -> Self {
        let namespaces: Vec<String> = settings.scopes().into_iter().flatten().collect();
        Self {
            api: Api::namespaced(client, &settings.lease_namespace),
            name: settings.lease_name.clone(),
            identity: settings.identity.clone(),
            annotations: [
                (NAMESPACES_ANNOTATION.into(), namespaces.join(",")),
                (TLS_KEY_ANNOTATION.into(), fingerprint),
            ]
            .into(),
        }
    }

    /// Resolves once the Lease is ours.
    pub async fn acquire(&self) {
        let mut logged_holder: Option<String> = None;
        loop {
            match self.try_acquire_or_renew().await {
                Ok(()) => return,
                Err(LeaderError::Lost(holder)) => {
                    if logged_holder.as_ref() != Some(&holder) {
                        tracing::info!(%holder, "waiting for leadership");
                        logged_holder = Some(holder);
                    }
                }
                Err(error) => {
                    tracing::warn!(error = %chain(&error), "cannot acquire leadership");
                }
            }
            sleep(jittered(RETRY_INTERVAL)).await;
        }
    }

    /// Renews until the Lease is lost, and says why.
    pub async fn renew_until_lost(&self) -> LeaderError {
        let mut renewed_at = Instant::now();
        let mut pause = RENEW_INTERVAL;
        loop {
            sleep(pause).await;
            let asked_at = Instant::now();
            match self.try_acquire_or_renew().await {
                Ok(()) => {
                    renewed_at = asked_at;
                    pause = RENEW_INTERVAL;
                }
                Err(lost @ LeaderError::Lost(_)) => return lost,
                Err(error) => {
                    tracing::warn!(error = %chain(&error), "cannot renew leadership");
                    pause = RETRY_INTERVAL;
                }
            }
            if renewed_at.elapsed() > RENEW_DEADLINE {
                return LeaderError::Expired;
            }
        }
    }

    /// Releases the Lease, so that the next leader need not wait for it to expire. For other operators it stays [in use](is_in_use).
    pub async fn release(&self) -> Result<(), LeaderError> {
        let Some(mut lease) = self.get().await? else {
            return Ok(());
        };
        if lease_state(&lease, &self.identity, Timestamp::now()) != LeaseState::Ours {
            return Ok(());
        }
        let spec = lease.spec.get_or_insert_default();
        spec.holder_identity = Some(String::new());
        spec.renew_time = Some(MicroTime(Timestamp::now()));
        self.replace(&lease).await
    }

    async fn try_acquire_or_renew(&self) -> Result<(), LeaderError> {
        let now = Timestamp::now();
        let Some(mut lease) = self.get().await? else {
            return self.create(now).await;
        };
        let is_new = match lease_state(&lease, &self.identity, now) {
            LeaseState::Ours => false,
            LeaseState::Free => true,
            LeaseState::Held(holder) => return Err(LeaderError::Lost(holder)),
        };
        let annotations = lease.metadata.annotations.get_or_insert_default();
        annotations.extend(self.annotations.clone());
        let spec = lease.spec.get_or_insert_default();
        spec.holder_identity = Some(self.identity.clone());
        spec.lease_duration_seconds = Some(LEASE_DURATION.as_secs() as i32);
        spec.renew_time = Some(MicroTime(now));
        if is_new {
            spec.acquire_time = Some(MicroTime(now));
            spec.lease_transitions = Some(spec.lease_transitions.unwrap_or(0) + 1);
        }
        self.replace(&lease).await
    }

    async fn get(&self) -> Result<Option<Lease>, LeaderError> {
        timeout(CALL_TIMEOUT, self.api.get_opt(&self.name))
            .await
            .map_err(|_| LeaderError::Timeout)?
            .map_err(LeaderError::Get)
    }

    async fn create(&self, now: Timestamp) -> Result<(), LeaderError> {
        let lease = Lease {
            metadata: ObjectMeta {
                name: Some(self.name.clone()),
                annotations: Some(self.annotations.clone()),
                ..ObjectMeta::default()
            },
            spec: Some(LeaseSpec {
                holder_identity: Some(self.identity.clone()),
                lease_duration_seconds: Some(LEASE_DURATION.as_secs() as i32),
                acquire_time: Some(MicroTime(now)),
                renew_time: Some(MicroTime(now)),
                ..LeaseSpec::default()
            }),
        };
        let params = PostParams::default();
        timeout(CALL_TIMEOUT, self.api.create(&params, &lease))
            .await
            .map_err(|_| LeaderError::Timeout)?
            .map(drop)
            .map_err(LeaderError::Write)
    }

    async fn replace(&self, lease: &Lease) -> Result<(), LeaderError> {
        let params = PostParams::default();
        timeout(CALL_TIMEOUT, self.api.replace(&self.name, &params, lease))
            .await
            .map_err(|_| LeaderError::Timeout)?
            .map(drop)
            .map_err(LeaderError::Write)
    }
}

/// Whether the operator of `lease` still runs. It may have no holder: during an upgrade one pod releases it before the next takes it.
pub fn is_in_use(lease: &Lease, now: Timestamp) -> bool {
    let hold = SignedDuration::try_from(LEASE_DURATION).expect("seconds fit");
    let renewed = lease.spec.as_ref().and_then(|it| it.renew_time.as_ref());
    renewed.is_some_and(|renewed| renewed.0 + hold > now)
}

fn lease_state(lease: &Lease, identity: &str, now: Timestamp) -> LeaseState {
    let spec = lease.spec.as_ref();
    if spec.and_then(|spec| spec.holder_identity.as_deref()) == Some(identity) {
        return LeaseState::Ours;
    }
    holder(lease, now).map_or(LeaseState::Free, LeaseState::Held)
}

/// The holder, unless the Lease has expired.
fn holder(lease: &Lease, now: Timestamp) -> Option<String> {
    let spec = lease.spec.as_ref()?;
    let holder = spec.holder_identity.clone().filter(|name| !name.is_empty());
    holder.filter(|_| is_in_use(lease, now))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(holder: &str, renewed_ago_secs: i64, now: Timestamp) -> Lease {
        Lease {
            spec: Some(LeaseSpec {
                holder_identity: Some(holder.into()),
                renew_time: Some(MicroTime(now - SignedDuration::from_secs(renewed_ago_secs))),
                ..LeaseSpec::default()
            }),
            ..Lease::default()
        }
    }

    #[test]
    fn a_released_lease_is_in_use_until_it_expires() {
        let now = Timestamp::from_second(1_800_000_000).unwrap();
        assert!(is_in_use(&lease("", 14, now), now));
        assert!(!is_in_use(&lease("", 15, now), now));
        assert!(!is_in_use(&Lease::default(), now));
    }

    #[test]
    fn a_lease_is_taken_when_released_or_expired_only() {
        let now = Timestamp::from_second(1_800_000_000).unwrap();
        for (holder, renewed_ago, expected) in [
            ("me", 100, LeaseState::Ours),
            ("", 1, LeaseState::Free),
            ("other", 15, LeaseState::Free),
            ("other", 14, LeaseState::Held("other".into())),
        ] {
            let lease = lease(holder, renewed_ago, now);
            assert_eq!(
                lease_state(&lease, "me", now),
                expected,
                "{holder} {renewed_ago}"
            );
        }
        assert_eq!(lease_state(&Lease::default(), "me", now), LeaseState::Free);
    }
}
