//! Publishes Events about clusters (`kubectl describe pbx`). Delivery is best effort and never blocks the caller: Events wait in a bounded queue, are
//! retried a few times with backoff, and are then dropped and logged. Several are published at a time, and retries have permits of their own, so an
//! Event that fails delays no other.
//!
//! They are created in the core API group, not in events.k8s.io as by kube's `Recorder`: that group refuses `lastTimestamp`, by which users sort
//! Events. A repeat within a few minutes increments the count of the first Event.

use std::collections::VecDeque;
use std::time::Duration;

use futures::StreamExt as _;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::api::{Api, Patch, PatchParams, PostParams};
use kube::runtime::events::EventType;
use kube::{Client, Resource, ResourceExt};
use pbx_crds::PbxCluster;
use pbx_crds::error_chain::chain;
use serde_json::json;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use crate::api::jittered;
use crate::concurrency::{Permits, Work};

const COMPONENT: &str = "pbxha.dev/operator";
/// Room for a few Events of each of a thousand clusters, as after the loss of a zone.
const QUEUE_CAPACITY: usize = 4096;
/// Events that are being published or wait for a retry.
const MAX_UNFINISHED: usize = 256;
const TRIES: u32 = 6;
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const FIRST_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The API server keeps an Event for an hour.
const AGGREGATION_WINDOW: SignedDuration = SignedDuration::from_mins(10);
const MAX_RECENT_EVENTS: usize = 64;

/// An Event to publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterEvent {
    /// Normal or Warning.
    pub type_: EventType,
    /// Stable, `CamelCase`.
    pub reason: String,
    /// One sentence.
    pub message: String,
    /// The Event's action, in one word.
    pub action: String,
}

/// Takes Events to be published.
#[derive(Clone)]
pub struct EventRecorder(mpsc::Sender<(ObjectReference, ClusterEvent)>);

impl EventRecorder {
    /// Starts the publishing task; `instance` is this operator's pod.
    pub fn start(client: Client, permits: Permits, instance: String) -> Self {
        let (sender, queue) = mpsc::channel(QUEUE_CAPACITY);
        let publisher = Publisher {
            client,
            permits,
            instance,
        };
        tokio::spawn(publisher.run(queue));
        Self(sender)
    }

    /// Queues the Event. If the queue is full, drops it with a warning.
    pub fn record(&self, cluster: &PbxCluster, cluster_event: ClusterEvent) {
        let involved_object = cluster.object_ref(&());
        if let Err(error) = self.0.try_send((involved_object, cluster_event)) {
            tracing::warn!(error = %error, "event dropped");
        }
    }
}

struct Publisher {
    client: Client,
    permits: Permits,
    instance: String,
}

impl Publisher {
    async fn run(self, mut queue: mpsc::Receiver<(ObjectReference, ClusterEvent)>) {
        // The newest last.
        let mut recent = VecDeque::new();
        let publisher = &self;
        futures::stream::poll_fn(|context| queue.poll_recv(context))
            .for_each_concurrent(MAX_UNFINISHED, |(involved_object, cluster_event)| {
                let now = Timestamp::now();
                let event = event(&involved_object, &cluster_event, &self.instance, now);
                let event = aggregate(&mut recent, event, now);
                if recent.len() == MAX_RECENT_EVENTS {
                    recent.pop_front();
                }
                recent.push_back(event.clone());
                async move { publisher.publish(&event).await }
            })
            .await;
    }

    async fn publish(&self, event: &Event) {
        let mut pause = FIRST_RETRY_DELAY;
        let mut work = Work::Event;
        for _ in 0..TRIES {
            let permit = self.permits.acquire(work).await;
            let written = timeout(CALL_TIMEOUT, Box::pin(self.write(event))).await;
            drop(permit);
            work = Work::EventRetry;
            match written {
                Ok(Ok(())) => return,
                Ok(Err(error)) if is_final(&error) => {
                    tracing::warn!(reason = event.reason, error = %chain(&error), "event dropped: the API server refuses it");
                    return;
                }
                Ok(Err(error)) => {
                    tracing::debug!(error = %chain(&error), "event not yet published");
                }
                Err(_) => tracing::debug!("event not yet published: no answer"),
            }
            sleep(jittered(pause)).await;
            pause *= 2;
        }
        tracing::warn!(
            reason = event.reason,
            "event dropped: the API server did not take it"
        );
    }

    async fn write(&self, event: &Event) -> kube::Result<()> {
        let namespace = event.namespace().unwrap_or_default();
        let api = Api::<Event>::namespaced(self.client.clone(), &namespace);
        if event.count != Some(1) {
            let change = json!({"count": event.count, "lastTimestamp": event.last_timestamp});
            let (name, change) = (event.name_any(), Patch::Merge(change));
            match api.patch(&name, &PatchParams::default(), &change).await {
                // The first Event was deleted or dropped.
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                other => return other.map(drop),
            }
        }
        match api.create(&PostParams::default(), event).await {
            // An earlier attempt succeeded, but its response was lost.
            Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
            other => other.map(drop),
        }
    }
}

/// Whether the API server would refuse the Event again, as it does in a namespace that is being deleted (403) or gone (404).
fn is_final(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if matches!(status.code, 400 | 403 | 404 | 422))
}

fn event(
    involved_object: &ObjectReference,
    cluster_event: &ClusterEvent,
    instance: &str,
    now: Timestamp,
) -> Event {
    let name = involved_object.name.clone().unwrap_or_default();
    Event {
        metadata: ObjectMeta {
            name: Some(format!("{name}.{:x}", now.as_nanosecond())),
            namespace: involved_object.namespace.clone(),
            ..ObjectMeta::default()
        },
        involved_object: involved_object.clone(),
        type_: Some(
            match cluster_event.type_ {
                EventType::Normal => "Normal",
                EventType::Warning => "Warning",
            }
            .into(),
        ),
        reason: Some(cluster_event.reason.clone()),
        message: Some(cluster_event.message.clone()),
        action: Some(cluster_event.action.clone()),
        count: Some(1),
        first_timestamp: Some(Time(now)),
        last_timestamp: Some(Time(now)),
        reporting_component: Some(COMPONENT.into()),
        reporting_instance: Some(instance.into()),
        source: Some(EventSource {
            component: Some(COMPONENT.into()),
            host: None,
        }),
        ..Event::default()
    }
}

/// A recent identical Event with its count incremented, or else `event` itself.
fn aggregate(published: &mut VecDeque<Event>, event: Event, now: Timestamp) -> Event {
    let is_same = |old: &Event| {
        let is_recent = old
            .last_timestamp
            .as_ref()
            .is_some_and(|at| at.0 + AGGREGATION_WINDOW > now);
        is_recent
            && old.involved_object == event.involved_object
            && old.reason == event.reason
            && old.message == event.message
    };
    let Some(at) = published.iter().position(is_same) else {
        return event;
    };
    let mut aggregated = published.remove(at).unwrap_or_default();
    aggregated.count = aggregated.count.map(|count| count + 1);
    aggregated.last_timestamp = event.last_timestamp;
    aggregated
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_in_a_deleted_namespace_is_not_retried_and_one_during_an_outage_is() {
        let refusal = |code| {
            let status = kube::core::Status {
                code,
                ..Default::default()
            };
            kube::Error::Api(Box::new(status))
        };
        assert!([403, 404].map(refusal).iter().all(is_final));
        assert!(![401, 429, 500, 503].map(refusal).iter().any(is_final));
    }

    #[tokio::test]
    async fn events_that_get_500_do_not_delay_that_of_another_cluster() {
        let (sender, mut requests) = mpsc::channel(1024);
        let service = tower::service_fn(move |request: hyper::Request<kube::client::Body>| {
            sender.try_send(request.uri().path().to_owned()).unwrap();
            let response = hyper::Response::builder().status(500);
            std::future::ready(response.body(kube::client::Body::empty()))
        });
        let client = Client::new(service, "default");
        let recorder = EventRecorder::start(client, Permits::default(), "operator".into());
        let mut cluster = crate::testing::cluster("{asterisk: {config: {configMap: a}}}");
        for namespace in ["failing"; 20].into_iter().chain(["other"]) {
            cluster.metadata.namespace = Some(namespace.into());
            let cluster_event = ClusterEvent {
                type_: EventType::Normal,
                reason: "Startup".into(),
                message: "office-0 became active".into(),
                action: "Observe".into(),
            };
            recorder.record(&cluster, cluster_event);
        }
        let other = async { while !requests.recv().await.unwrap().contains("/other/") {} };
        timeout(Duration::from_secs(10), other).await.unwrap();
    }

    #[test]
    fn a_repeated_event_is_counted_and_moves_the_last_time() {
        let involved_object =
            crate::testing::cluster("{asterisk: {config: {configMap: a}}}").object_ref(&());
        let cluster_event = |message: &str| ClusterEvent {
            type_: EventType::Warning,
            reason: "HeartbeatsBlocked".into(),
            message: message.into(),
            action: "Observe".into(),
        };
        let at = |minute: i64| crate::testing::now() + SignedDuration::from_mins(minute);
        let make = |message: &str, minute| {
            event(
                &involved_object,
                &cluster_event(message),
                "operator-1",
                at(minute),
            )
        };
        let mut published = VecDeque::from([make("a", 0), make("b", 1)]);
        let again = aggregate(&mut published, make("a", 2), at(2));
        assert_eq!(
            (again.count, again.name_any()),
            (Some(2), make("a", 0).name_any())
        );
        assert_eq!(again.first_timestamp, Some(Time(at(0))));
        assert_eq!(again.last_timestamp, Some(Time(at(2))));
        assert_eq!(published.len(), 1);
        let late = aggregate(&mut published, make("b", 12), at(12));
        assert_eq!(late.count, Some(1), "an hour later it would be gone");
    }
}
