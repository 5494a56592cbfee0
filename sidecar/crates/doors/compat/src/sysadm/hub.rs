//! The events of this node, made once for all clients: from the jobs, the view and the storage. Keeps the last of each topic.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use pbx_api::ApiContext;
use pbx_api::job::{Action, Job};
use pbx_api::view::View;
use pbx_crds::Reason;
use pbx_crds::copies::{CopyLevel, CopyStatus};
use pbx_support::watch::LatestAndUpdate as _;
use tokio::sync::broadcast;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::codec::Topic;
use super::events::{self, Class, Form, PreserverEvent, Priority, Storage};
use super::storage;

/// Events that a client may lag behind before it is dropped.
const EVENTS_CAPACITY: usize = 256;
/// How often storage is polled.
const STORAGE_POLL_INTERVAL: Duration = Duration::from_secs(30);
/// A healthy file system answers at once.
const STORAGE_TIMEOUT: Duration = Duration::from_secs(2);

/// An event on its way to the clients.
#[derive(Clone, Debug)]
pub struct Event {
    /// Its topic.
    pub topic: Topic,
    /// Its text.
    pub text: Arc<str>,
}

/// Where the clients' sessions get events. Cheap to clone.
#[derive(Clone)]
pub struct Hub {
    events: broadcast::Sender<Event>,
    /// The last event of each topic. Locked only to clone or replace an entry, and only by the listeners' thread.
    last: Arc<Mutex<[Option<Arc<str>>; Topic::ALL.len()]>>,
}

impl Hub {
    /// Returns a hub that follows `api`, and the task that produces its events. `storage` lists the file systems to report, by name and folder.
    pub fn follow(
        api: ApiContext,
        storage: Vec<(String, PathBuf)>,
    ) -> (Self, impl Future<Output = ()>) {
        let hub = Self {
            events: broadcast::channel(EVENTS_CAPACITY).0,
            last: Arc::default(),
        };
        let task = hub.clone().run(api, storage);
        (hub, task)
    }

    /// All events from now on.
    pub fn subscribe(&self) -> broadcast::Receiver<Event> {
        self.events.subscribe()
    }

    /// The last event of `topic`.
    pub fn last(&self, topic: Topic) -> Option<Arc<str>> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last[topic as usize].clone()
    }

    async fn run(self, api: ApiContext, storage: Vec<(String, PathBuf)>) {
        let mut jobs = api.jobs.subscribe();
        let mut view = api.view.clone();
        let mut snapshots = Snapshots::default();
        let mut replication = Replication::default();
        let mut system = System::default();
        let mut storage_timer = tokio::time::interval(STORAGE_POLL_INTERVAL);
        view.mark_changed();
        loop {
            tokio::select! {
                job = jobs.recv() => match job {
                    Ok(job) => self.on_job(&job),
                    Err(broadcast::error::RecvError::Lagged(_)) => {}
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                changed = view.changed() => {
                    if changed.is_err() { return }
                    let view = view.latest_and_update();
                    let news = [snapshots.on_view(&view), replication.on_view(&view)].concat();
                    for entry in &news {
                        self.publish(Topic::LifePreserver, events::life_preserver(entry));
                    }
                }
                _ = storage_timer.tick() => self.poll_storage(&mut system, storage.clone()).await,
            }
        }
    }

    /// A job that concerns the whole cluster is also sent as an event of a class.
    fn on_job(&self, job: &Job) {
        if concerns_cluster(&job.action) {
            self.send(
                Topic::Dispatcher,
                events::dispatcher(job, Form::Class).into(),
            );
        }
        self.publish(Topic::Dispatcher, events::dispatcher(job, Form::Plain));
    }

    /// A file system that does not answer holds up one thread of its own, and this loop no longer than the deadline.
    async fn poll_storage(&self, system: &mut System, folders: Vec<(String, PathBuf)>) {
        let query = move || (storage::hostname(), storage::query(&folders));
        let pending_query = system
            .pending_query
            .get_or_insert_with(|| spawn_blocking(query));
        let Ok(queried) = timeout(STORAGE_TIMEOUT, pending_query).await else {
            tracing::warn!("a file system of the node's data does not answer");
            return;
        };
        system.pending_query = None;
        let (hostname, storage) = queried.expect("polling storage never panics");
        let news = system.on_poll(&hostname, &storage);
        // Later subscribers get the state without the flag for a changed host name.
        let retained = events::system_state(&hostname, false, &storage);
        self.retain(Topic::SystemState, retained.into());
        if let Some(news) = news {
            self.send(Topic::SystemState, news.into());
        }
    }

    fn publish(&self, topic: Topic, text: String) {
        let text: Arc<str> = text.into();
        self.retain(topic, text.clone());
        self.send(topic, text);
    }

    fn retain(&self, topic: Topic, text: Arc<str>) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last[topic as usize] = Some(text);
    }

    /// There may be no subscriber.
    fn send(&self, topic: Topic, text: Arc<str>) {
        let _ = self.events.send(Event { topic, text });
    }
}

fn concerns_cluster(action: &Action) -> bool {
    match action {
        Action::Promote
        | Action::Demote
        | Action::Switchover { .. }
        | Action::CancelSwitchover
        | Action::Drill
        | Action::Fence
        | Action::Force
        | Action::Unfence
        | Action::Pause
        | Action::Resume => true,
        Action::StartAsterisk
        | Action::StopAsterisk
        | Action::RestartAsterisk
        | Action::ReloadAsterisk => false,
    }
}

/// Which configuration each node runs with, as last reported.
#[derive(Default)]
struct Snapshots {
    known: Vec<(Option<String>, bool)>,
}

impl Snapshots {
    fn on_view(&mut self, view: &View) -> Vec<PreserverEvent> {
        self.known.resize(view.nodes.len(), (None, false));
        let mut news = Vec::new();
        for (known, node) in self.known.iter_mut().zip(&view.nodes) {
            let Some(report) = &node.report else { continue };
            let refused = report.problem_of(&Reason::ConfigInvalid);
            if let (Some(problem), false) = (refused, known.1) {
                news.push(PreserverEvent {
                    message: format!("FAILED: {}: {}", node.name, problem.message),
                    priority: Priority::Critical,
                    class: Class::Snapshot,
                });
            }
            if let Some(hash) = report.config_hash.as_ref()
                && known.0.as_ref() != Some(hash)
            {
                news.push(PreserverEvent {
                    message: format!("{} runs with configuration snapshot {hash}", node.name),
                    priority: Priority::Info,
                    class: Class::Snapshot,
                });
            }
            *known = (report.config_hash.clone(), refused.is_some());
        }
        news
    }
}

/// The replication status of each node, as last reported.
#[derive(Default)]
struct Replication {
    known: Vec<Vec<CopyStatus>>,
}

impl Replication {
    fn on_view(&mut self, view: &View) -> Vec<PreserverEvent> {
        self.known.resize(view.nodes.len(), Vec::new());
        let mut news = Vec::new();
        for (known, node) in self.known.iter_mut().zip(&view.nodes) {
            let Some(report) = &node.report else { continue };
            let changed = report.copies.iter().filter(|copy| !known.contains(copy));
            news.extend(changed.filter_map(|copy| replication_event(&node.name, copy)));
            known.clone_from(&report.copies);
        }
        news
    }
}

fn replication_event(node: &str, copy: &CopyStatus) -> Option<PreserverEvent> {
    let (name, why) = (&copy.name, copy.message.as_deref().unwrap_or_default());
    let (message, priority) = match copy.level {
        CopyLevel::CatchingUp => (
            format!("Starting replication of {name} to {node}"),
            Priority::Info,
        ),
        CopyLevel::Current => (
            format!("Finished replication of {name} to {node}"),
            Priority::Info,
        ),
        CopyLevel::Behind => (
            format!("FAILED replication of {name} to {node}: {why}"),
            Priority::Critical,
        ),
        CopyLevel::NotCopied => return None,
    };
    Some(PreserverEvent {
        message,
        priority,
        class: Class::Replication,
    })
}

/// The host as last reported.
#[derive(Default)]
struct System {
    hostname: String,
    /// The last event reported a changed host name.
    was_renamed: bool,
    alarms: Vec<(String, u64, bool)>,
    /// A storage check that is still running.
    pending_query: Option<JoinHandle<(String, Vec<Storage>)>>,
}

impl System {
    /// Returns an event if the host name changed (one event sets the flag, the next clears it) or storage use crossed a threshold.
    fn on_poll(&mut self, hostname: &str, storage: &[Storage]) -> Option<String> {
        let level = |storage: &Storage| match storage.capacity_percent() {
            95.. => 2,
            90..95 => 1,
            _ => 0,
        };
        let alarms: Vec<_> = storage
            .iter()
            .map(|storage| (storage.name.clone(), level(storage), storage.is_read_only))
            .collect();
        let is_first = self.hostname.is_empty();
        let is_renamed = !is_first && self.hostname != hostname;
        let is_news = is_first || is_renamed || self.was_renamed || self.alarms != alarms;
        hostname.clone_into(&mut self.hostname);
        self.was_renamed = is_renamed;
        self.alarms = alarms;
        is_news.then(|| events::system_state(hostname, is_renamed, storage))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_hostname_is_reported_once() {
        let mut system = System::default();
        let flags = ["a", "a", "b", "b", "b"].map(|name| {
            let event = system.on_poll(name, &[])?;
            Some(event.contains(r#""hostnamechanged":"true""#))
        });
        assert_eq!(flags, [Some(false), None, Some(true), Some(false), None]);
    }
}
