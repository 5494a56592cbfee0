//! Finds out why Kubernetes does not create a pod. The StatefulSet controller reports a refusal by a quota, limit range or admission policy only in
//! an Event. Events are polled while a pod is missing, after a short delay for the controller's first attempt.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Event;
use kube::Client;
use kube::api::{Api, ListParams};
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::names::BY_HAND;
use pbx_crds::report::Problem;
use tokio::time::{Instant, timeout};

use crate::cluster_key::ClusterKey;
use crate::facts::Observed;

/// A pod that nothing refuses is made in a fraction of this.
const FIRST_POLL_DELAY: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Short, because the next status write waits for this call.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A StatefulSet has only a handful of Events: the controller aggregates repeats.
const EVENTS_LIMIT: u32 = 500;

/// Looks for refusals of one cluster's pods.
pub struct RefusalWatch {
    client: Client,
    key: ClusterKey,
    next_poll_at: Option<Instant>,
    found: Option<Problem>,
}

impl RefusalWatch {
    pub fn new(client: Client, key: ClusterKey) -> Self {
        Self {
            client,
            key,
            next_poll_at: None,
            found: None,
        }
    }

    pub fn found(&self) -> Option<Problem> {
        self.found.clone()
    }

    /// Runs one turn; returns when the next is due if no event comes first.
    pub async fn sync(&mut self, observed: &Observed) -> Option<Instant> {
        let Some(pod) = missing_pod(observed) else {
            self.next_poll_at = None;
            return self.set(None);
        };
        let now = Instant::now();
        let next_poll_at = *self.next_poll_at.get_or_insert(now + FIRST_POLL_DELAY);
        if now < next_poll_at {
            return Some(next_poll_at);
        }
        let next = now + POLL_INTERVAL;
        self.next_poll_at = Some(next);
        let field_selector = format!(
            "involvedObject.kind=StatefulSet,involvedObject.name={}",
            self.key.name
        );
        let api = Api::<Event>::namespaced(self.client.clone(), &self.key.namespace);
        let params = ListParams::default()
            .fields(&field_selector)
            .limit(EVENTS_LIMIT);
        match timeout(CALL_TIMEOUT, api.list(&params)).await {
            Ok(Ok(events)) => {
                let found = refusal(&events.items, &pod, observed.created_at);
                self.set(found).or(Some(next))
            }
            Ok(Err(error)) => {
                tracing::warn!(cluster = %self.key.name, namespace = %self.key.namespace, error = %chain(&error), "cannot read why a pod is missing");
                Some(next)
            }
            Err(_) => Some(next),
        }
    }

    /// Stores the result, and asks for an immediate turn if it changed.
    fn set(&mut self, found: Option<Problem>) -> Option<Instant> {
        if self.found == found {
            return None;
        }
        self.found = found;
        Some(Instant::now())
    }
}

fn missing_pod(observed: &Observed) -> Option<String> {
    // Without a template there is no StatefulSet that could make one.
    observed.template.revision.as_ref()?;
    let mut names = observed.node_names();
    names.find(|name| !observed.pods.contains_key(name))
}

/// The controller's latest Event about `pod`, if that is a refusal and not older than the cluster.
fn refusal(events: &[Event], pod: &str, since: Timestamp) -> Option<Problem> {
    let subject = format!(" Pod {pod} in StatefulSet ");
    let matching = events
        .iter()
        .filter(|event| {
            event
                .message
                .as_ref()
                .is_some_and(|text| text.contains(&subject))
        })
        .filter_map(|event| Some((time_of(event)?, event)));
    let (at, last) = matching.max_by_key(|(at, _)| *at)?;
    if last.reason.as_deref() != Some("FailedCreate") || at < since {
        return None;
    }
    let text = last.message.as_deref()?;
    let why = text.split_once(" error: ").map_or(text, |(_, why)| why);
    let why: String = why.chars().take(600).collect();
    let remedy = if why.contains("violates PodSecurity") {
        let namespace = last.metadata.namespace.as_deref().unwrap_or("NAMESPACE");
        format!(
            "Mode Host needs the level privileged: `kubectl label namespace {namespace} {BY_HAND} --overwrite pod-security.kubernetes.io/enforce=privileged`. \
             In mode Pod, remove from spec.asterisk what the message names"
        )
    } else {
        "Change what refuses it, or what the pods ask for in spec.asterisk: resources, sidecarResources, seedResources, priorityClassName".into()
    };
    Some(Problem {
        reason: Reason::PodRefused,
        message: format!("Kubernetes refuses pod {pod}: {why}. {remedy}"),
    })
}

/// When it was last repeated.
pub fn time_of(event: &Event) -> Option<Timestamp> {
    let last = event.last_timestamp.as_ref().map(|time| time.0);
    last.or(event.event_time.as_ref().map(|time| time.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(second: u32, reason: &str, message: &str) -> Event {
        let yaml = format!(
            "{{metadata: {{}}, involvedObject: {{}}, reason: {reason}, lastTimestamp: '2026-01-01T00:00:{second:02}Z', message: '{message}'}}"
        );
        serde_yaml::from_str(&yaml).unwrap()
    }

    const REFUSED: &str = "create Pod office-1 in StatefulSet office failed error: pods \"office-1\" is forbidden: exceeded quota: small";

    fn found(events: &[Event]) -> Option<String> {
        let since = "2026-01-01T00:00:00Z".parse().unwrap();
        refusal(events, "office-1", since).map(|problem| problem.message)
    }

    #[test]
    fn latest_event_about_the_missing_pod_counts() {
        let refused = event(5, "FailedCreate", REFUSED);
        let matching = found(std::slice::from_ref(&refused)).unwrap();
        assert!(
            matching.contains("office-1: pods \"office-1\" is forbidden: exceeded quota: small. ")
        );
        let made = "create Pod office-1 in StatefulSet office successful";
        assert_eq!(
            found(&[event(6, "SuccessfulCreate", made), refused.clone()]),
            None
        );
        assert!(found(&[event(4, "SuccessfulCreate", made), refused]).is_some());
        let of_another = REFUSED.replace("office-1", "office-0");
        assert_eq!(found(&[event(7, "FailedCreate", &of_another)]), None);
    }

    #[test]
    fn a_refusal_of_a_former_cluster_of_the_name_is_over() {
        let refused = event(5, "FailedCreate", REFUSED);
        let later = "2026-01-01T00:00:06Z".parse().unwrap();
        assert_eq!(refusal(&[refused], "office-1", later), None);
    }

    #[test]
    fn pod_security_is_cured_by_the_label_of_the_namespace() {
        let refused = REFUSED.replace(
            "exceeded quota: small",
            "violates PodSecurity \"baseline:latest\": host namespaces",
        );
        let message = found(&[event(5, "FailedCreate", &refused)]).unwrap();
        assert!(
            message.contains("enforce=privileged") && !message.contains("seedResources"),
            "{message}"
        );
    }
}
