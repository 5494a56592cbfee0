//! `/v1/events`: server-sent events, for browsers and scripts; `/v1/jobs`: the newest jobs.
//!
//! `event: cluster` carries this node's view of the cluster: the current state first, then every change. `event: job` carries each change of a
//! job. A slow reader misses intermediate cluster states, and job updates that have left the buffer. `?details=true` adds the events of
//! [`page_events`].

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::extract::{RawQuery, State};
use axum::http::StatusCode;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use futures::stream::{select, unfold};
use futures::{Stream, StreamExt as _};
use pbx_api::{JOB_UPDATES_CAPACITY, Job, View};
use pbx_crds::status::NodeState;
use pbx_support::watch::LatestAndUpdate as _;
use serde::Serialize;
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::{OwnedSemaphorePermit, broadcast, watch};

use super::access::{IsLocal, Reader};
use super::{HttpState, page_events};

/// The interval of the comments that show the reader, and any proxy, that the stream is alive.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// The cluster as this node knows it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Cluster<'a> {
    #[serde(rename = "cluster")]
    name: &'a str,
    reporter: &'a str,
    active: Option<&'a str>,
    epoch: i64,
    nodes: Vec<Node<'a>>,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Node<'a> {
    name: &'a str,
    state: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    detail: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ready: Option<bool>,
}

/// The newest jobs. Cheap to clone.
#[derive(Clone, Default)]
pub struct JobList {
    /// Locked only briefly, and only by the network thread.
    jobs: Arc<Mutex<VecDeque<Arc<Job>>>>,
}

impl JobList {
    /// An empty list, and the task that fills it from `updates`.
    pub fn follow(mut updates: broadcast::Receiver<Arc<Job>>) -> (Self, impl Future<Output = ()>) {
        let list = Self::default();
        let filled = list.clone();
        let task = async move {
            loop {
                match updates.recv().await {
                    Ok(job) => filled.record(job),
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return,
                }
            }
        };
        (list, task)
    }

    fn record(&self, job: Arc<Job>) {
        let mut jobs = self.jobs.lock().unwrap_or_else(PoisonError::into_inner);
        match jobs.iter_mut().find(|known| known.id == job.id) {
            Some(known) => *known = job,
            None => jobs.push_front(job),
        }
        jobs.truncate(JOB_UPDATES_CAPACITY);
    }

    fn all(&self) -> Vec<Arc<Job>> {
        let jobs = self.jobs.lock().unwrap_or_else(PoisonError::into_inner);
        jobs.iter().cloned().collect()
    }
}

/// `GET /v1/jobs`, newest first.
pub async fn jobs(State(shared): State<HttpState>) -> Response {
    let jobs = shared.jobs.all();
    let jobs: Vec<&Job> = jobs.iter().map(|job| &**job).collect();
    axum::Json(jobs).into_response()
}

/// `GET /v1/events`.
pub async fn events(
    State(shared): State<HttpState>,
    axum::Extension(reader): axum::Extension<Reader>,
    axum::Extension(is_local): axum::Extension<IsLocal>,
    RawQuery(query): RawQuery,
) -> Response {
    let Some(permit) = shared.event_clients.admit(is_local) else {
        let message = "too many event streams: close some\n";
        return (StatusCode::SERVICE_UNAVAILABLE, message).into_response();
    };
    let mut view = shared.api.view.clone();
    view.mark_changed();
    let source = Source {
        view,
        jobs: shared.api.jobs.subscribe(),
        _permit: permit,
    };
    let stream = unfold(source, |mut source| async move {
        let event = source.next().await?;
        Some((event, source))
    });
    let query = query.unwrap_or_default();
    if query.split('&').any(|pair| pair == "details=true") {
        respond(select(stream, page_events::details(&shared, reader)))
    } else {
        respond(stream)
    }
}

fn respond(events: impl Stream<Item = Event> + Send + 'static) -> Response {
    let events = Sse::new(events.map(Ok::<_, Infallible>));
    // Otherwise nginx, as an Ingress, holds events back until its buffer is full.
    let unbuffered = [("x-accel-buffering", "no")];
    let events = events.keep_alive(KeepAlive::new().interval(KEEPALIVE));
    (unbuffered, events).into_response()
}

struct Source {
    view: watch::Receiver<Arc<View>>,
    jobs: broadcast::Receiver<Arc<Job>>,
    _permit: OwnedSemaphorePermit,
}

impl Source {
    async fn next(&mut self) -> Option<Event> {
        loop {
            tokio::select! {
                // The state first: a new reader sees it before any job.
                biased;
                changed = self.view.changed() => {
                    changed.ok()?;
                    let view = self.view.latest_and_update();
                    return Some(sse_event("cluster", &cluster(&view)));
                }
                job = self.jobs.recv() => match job {
                    Ok(job) => return Some(sse_event("job", &*job)),
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return None,
                },
            }
        }
    }
}

/// An event with `data` as JSON.
pub fn sse_event(name: &str, data: &impl Serialize) -> Event {
    let json = serde_json::to_string(data).expect("a view and a job are JSON");
    Event::default().event(name).data(json)
}

/// The state of the node at an index of the view.
pub fn state_of(view: &View, at: usize) -> &'static str {
    let node = &view.nodes[at];
    let cannot_run = || {
        node.report
            .as_ref()
            .is_some_and(|it| it.state() == NodeState::Dead)
    };
    let state = match (view.active == Some(at), node.is_up) {
        (true, true) => NodeState::Active,
        (false, true) if !cannot_run() => NodeState::Standby,
        _ => NodeState::Dead,
    };
    state.as_str()
}

fn cluster(view: &View) -> Cluster<'_> {
    let nodes = view.nodes.iter().enumerate().map(|(at, node)| {
        let report = node.report.as_ref().filter(|_| node.is_up);
        Node {
            name: &node.name,
            state: state_of(view, at),
            address: node.address.map(|address| address.to_string()),
            detail: report.map(|report| &*report.detail),
            ready: report.map(|report| report.ready),
        }
    });
    Cluster {
        name: &view.cluster,
        reporter: &view.own().name,
        active: view.active.map(|at| &*view.nodes[at].name),
        epoch: view.epoch,
        nodes: nodes.collect(),
    }
}

#[cfg(test)]
#[path = "events_sample_tests.rs"]
mod sample_tests;
