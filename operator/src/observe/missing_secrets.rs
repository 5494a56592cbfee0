//! Finds the Secrets that pods mount and that do not exist, without reading any.
//!
//! kubelet names one in an Event `FailedMount`, also for a pod that runs. No Event tells of its return, so the operator then asks whether it could
//! create a Secret of that name, as a dry run. A cluster without such an Event costs no call.

use std::collections::BTreeMap;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Event, Secret};
use kube::Client;
use kube::api::{Api, ObjectMeta, PostParams};
use pbx_crds::report::Problem;
use pbx_crds::{Reason, names};
use tokio::time::{Instant, timeout};

use super::pod_refusal::time_of;
use crate::cluster_key::ClusterKey;
use crate::facts::PodFacts;

/// The Events to watch.
pub const EVENTS: &str = "reason=FailedMount,involvedObject.kind=Pod";
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Short, because the next status write waits for this call.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// An Event counts for this long if a quota or a policy refuses the dry run. kubelet repeats one every five minutes at least.
const EVENT_LIFETIME: SignedDuration = SignedDuration::from_mins(8);

/// kubelet could not mount a Secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedMount {
    secret: String,
    pod_uid: String,
    at: Timestamp,
}

impl FailedMount {
    /// With the cluster that would have a pod of that name.
    pub fn of(event: &Event) -> Option<(ClusterKey, Self)> {
        let (before, _) = event.message.as_deref()?.split_once("\" not found")?;
        let (_, secret) = before.rsplit_once("secret \"")?;
        let pod = &event.involved_object;
        let key = ClusterKey::of_pod(pod.namespace.clone()?, pod.name.as_deref()?)?;
        let mount = Self {
            secret: secret.into(),
            pod_uid: pod.uid.clone()?,
            at: time_of(event)?,
        };
        Some((key, mount))
    }
}

/// The Secrets of one cluster that may be missing.
#[derive(Default)]
pub struct MissingSecrets {
    /// By Secret and UID of the pod: the time of the last Event, and whether the lack is confirmed.
    suspects: BTreeMap<(String, String), (Timestamp, bool)>,
    next_poll_at: Option<Instant>,
}

impl MissingSecrets {
    /// Takes new Events, and forgets those of pods that are gone: the spec may no longer name their Secret.
    pub fn follow(&mut self, mounts: Vec<FailedMount>, pods: &BTreeMap<String, PodFacts>) {
        for mount in mounts {
            let suspect = self.suspects.entry((mount.secret, mount.pod_uid));
            suspect.or_insert((mount.at, false)).0 = mount.at;
        }
        self.suspects
            .retain(|(_, uid), _| pods.values().any(|pod| pod.uid == *uid));
    }

    /// The problem of all pods, or of the one with this UID.
    pub fn problem(&self, key: &ClusterKey, pod_uid: Option<&str>) -> Option<Problem> {
        let confirmed = self.suspects.iter().filter(|((_, uid), (_, is_missing))| {
            *is_missing && pod_uid.is_none_or(|it| it == uid)
        });
        let mut secrets: Vec<&str> = confirmed.map(|((secret, _), _)| &**secret).collect();
        secrets.dedup();
        let describe = |secret: &&str| {
            let remedy = if *secret == names::heartbeat_secret(&key.name) {
                names::HEARTBEAT_SECRET_REMEDY
            } else {
                "create it, or correct its name in the spec"
            };
            format!(
                "the Secret {}/{secret} does not exist, so no new pod starts: {remedy}",
                key.namespace
            )
        };
        let messages: Vec<String> = secrets.iter().map(describe).collect();
        (!messages.is_empty()).then(|| Problem::new(Reason::SecretMissing, messages.join("; ")))
    }

    /// Runs one turn; returns when the next is due, which is at once after a change.
    pub async fn sync(&mut self, client: &Client, key: &ClusterKey) -> Option<Instant> {
        let now = Instant::now();
        if self.suspects.is_empty() || self.next_poll_at.is_some_and(|at| now < at) {
            return self.next_poll_at.filter(|_| !self.suspects.is_empty());
        }
        self.next_poll_at = Some(now + POLL_INTERVAL);
        let (api, before) = (
            Api::namespaced(client.clone(), &key.namespace),
            self.problem(key, None),
        );
        let mut answers = BTreeMap::new();
        for (secret, _) in self.suspects.keys() {
            if !answers.contains_key(secret) {
                answers.insert(secret.clone(), exists(&api, secret).await);
            }
        }
        self.suspects.retain(|(secret, _), (at, is_missing)| {
            *is_missing = !answers[secret].unwrap_or(Timestamp::now() > *at + EVENT_LIFETIME);
            *is_missing
        });
        if self.problem(key, None) == before {
            self.next_poll_at
        } else {
            Some(now)
        }
    }
}

/// `None` if the API server does not tell.
async fn exists(api: &Api<Secret>, name: &str) -> Option<bool> {
    let secret = Secret {
        metadata: ObjectMeta {
            name: Some(name.into()),
            ..ObjectMeta::default()
        },
        ..Secret::default()
    };
    let dry_run = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    match timeout(CALL_TIMEOUT, api.create(&dry_run, &secret))
        .await
        .ok()?
    {
        Ok(_) => Some(false),
        Err(kube::Error::Api(status)) if status.is_already_exists() => Some(true),
        Err(_) => None,
    }
}
