//! The hub registers an application while its program is connected, and for a while when that is expected back. Otherwise `Stasis()` fails at once,
//! as on any Asterisk.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::tasks::{OnFailure, Step, Then};
use super::{Effect, Hub, Now, id_of};
use crate::record::{APPLICATION, Application, Record};
use crate::request::Request;

/// How long a new call waits for a program, and how long one is waited for whose websocket has closed without a failover.
const SHORT_WAIT: Duration = Duration::from_secs(5);
/// Limit on the events that wait for one application.
const MAX_QUEUE_BYTES: usize = 4 << 20;
const ALL_SOURCES: &str = "channel:,bridge:,endpoint:,deviceState:";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Websocket {
    #[default]
    Closed,
    Opening,
    Open,
    Closing,
}

#[derive(Debug)]
struct Queued {
    kind: String,
    uri: String,
    text: String,
}

impl Queued {
    fn is_end(&self) -> bool {
        ["StasisEnd", "ChannelDestroyed"].contains(&&*self.kind)
    }
}

#[derive(Debug, Default)]
pub(super) struct Registration {
    pub(super) record: Application,
    client: Option<u64>,
    pub(super) attached_at: Option<Duration>,
    websocket: Websocket,
    /// Without a client, the application stays registered until then.
    held_until: Option<Duration>,
    /// After a takeover: when the callers go to the fallback context.
    fallback_at: Option<Duration>,
    /// Events may have been missed since the records were current.
    pub(super) has_gap: bool,
    queue: VecDeque<Queued>,
    queue_bytes: usize,
    /// The resources whose records are removed once the queue is delivered.
    pub(super) ended: Vec<String>,
}

impl Registration {
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Duration> {
        self.held_until.into_iter().chain(self.fallback_at)
    }

    pub(super) fn is_awaited(&self) -> bool {
        self.held_until.is_some()
    }

    pub(super) fn has_client(&self) -> bool {
        self.client.is_some()
    }

    /// `has_fallback`: the calls were taken over, and nobody else knows of them.
    pub(super) fn await_program(&mut self, until: Duration, has_fallback: bool) {
        if self.client.is_none() {
            self.held_until = Some(until);
            self.fallback_at = self.fallback_at.or(has_fallback.then_some(until));
        }
    }

    pub(super) fn on_new_call(&mut self, now: Now) {
        let limit = now.monotonic + SHORT_WAIT;
        self.held_until = self.held_until.map(|it| it.min(limit));
    }

    /// Returns how many events have made room. The starts and ends of calls go last.
    fn enqueue(&mut self, event: Queued) -> usize {
        self.queue_bytes += event.text.len();
        self.queue.push_back(event);
        let before = self.queue.len();
        while self.queue_bytes > MAX_QUEUE_BYTES {
            let is_minor = |it: &Queued| !it.is_end() && it.kind != "StasisStart";
            let at = self.queue.iter().position(is_minor).unwrap_or(0);
            self.queue_bytes -= self.queue.remove(at).map_or(0, |it| it.text.len());
        }
        before - self.queue.len()
    }

    /// What is left is still true whenever the program returns.
    fn keep_only_ends(&mut self) {
        let starts = self.queue.iter().filter(|it| it.kind == "StasisStart");
        let unknown: BTreeSet<_> = starts.map(|it| it.uri.clone()).collect();
        self.queue
            .retain(|it| it.is_end() && !unknown.contains(&it.uri));
        self.queue_bytes = self.queue.iter().map(|it| it.text.len()).sum();
    }
}

impl Hub {
    /// Has the application registered for a client that is about to be attached. Returns whether it is.
    pub fn register(&mut self, now: Now, application: &str) -> bool {
        let registration = self.applications.entry(application.into()).or_default();
        if registration.client.is_none() && registration.held_until.is_none() {
            registration.held_until = Some(now.monotonic + SHORT_WAIT);
        }
        self.is_registered(application)
    }

    /// The client gets the application's events from now on, and first those that wait. An earlier client is told, as Asterisk would tell it.
    pub fn attach(&mut self, now: Now, application: &str, client: u64, has_all_events: bool) {
        if self.has_client(application) {
            self.announce(now, application, "ApplicationReplaced", "", []);
        }
        let registration = self.applications.entry(application.into()).or_default();
        (registration.client, registration.attached_at) = (Some(client), Some(now.monotonic));
        (registration.held_until, registration.fallback_at) = (None, None);
        registration.queue_bytes = 0;
        let events = registration.queue.drain(..);
        self.effects
            .extend(events.map(|it| Effect::Deliver(client, it.text)));
        if has_all_events && !std::mem::replace(&mut registration.record.has_all_events, true) {
            self.subscribe(application, ALL_SOURCES);
        }
        self.remove_ended_records(application);
        for uri in self.unannounced(application) {
            self.update(&uri, |it| it.is_unannounced = false);
        }
        self.save_application(application);
    }

    /// The client's websocket has closed.
    pub fn detach(&mut self, now: Now, client: u64) {
        let own = self.applications.iter();
        let own = own.filter(|(_, it)| it.client == Some(client));
        for name in own.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            let has_calls = self.channels_of(&name).any(|(_, it)| it.is_in_stasis);
            let wait = SHORT_WAIT.min(self.settings.reconnect_timeout);
            let registration = self.applications.entry(name).or_default();
            (registration.client, registration.attached_at) = (None, None);
            registration.held_until = has_calls.then(|| now.monotonic + wait);
        }
    }

    /// Asterisk has registered the application.
    pub fn on_opened(&mut self, application: &str) -> Option<()> {
        let registration = self.applications.get_mut(application)?;
        registration.websocket = Websocket::Open;
        let (has_gap, record) = (
            std::mem::take(&mut registration.has_gap),
            &registration.record,
        );
        let all = record.has_all_events.then(|| ALL_SOURCES.to_owned());
        for source in record.event_sources.clone().into_iter().chain(all) {
            self.subscribe(application, &source);
        }
        has_gap.then(|| self.verify(application))
    }

    /// The application's websocket to Asterisk has closed, or could not be opened.
    pub fn on_closed(&mut self, application: &str) -> Option<()> {
        let registration = self.applications.get_mut(application)?;
        let before = std::mem::take(&mut registration.websocket);
        registration.has_gap |= before != Websocket::Opening;
        if registration.client.is_some() || registration.held_until.is_some() {
            return None;
        }
        registration.keep_only_ends();
        if registration.fallback_at.is_none() {
            registration.record = Application::default();
        }
        self.remove_ended_records(application);
        let uri = format!("{APPLICATION}{application}");
        self.effects.push(Effect::Save(uri.into(), None));
        for uri in self.unannounced(application) {
            self.refuse_new_call(&uri);
        }
        Some(())
    }

    /// A program that does not use the door has registered the application, and has its calls now.
    pub(super) fn on_replaced(&mut self, application: &str) -> Option<()> {
        let registration = self.applications.get_mut(application)?;
        (registration.client, registration.held_until) = (None, None);
        registration.fallback_at = None;
        for uri in self
            .channels_of(application)
            .map(|(uri, _)| uri.clone())
            .collect::<Vec<_>>()
        {
            self.remove(&uri);
        }
        Some(())
    }

    pub(super) fn advance_applications(&mut self, now: Now) {
        let mut absent = Vec::new();
        for (name, it) in &mut self.applications {
            it.held_until.take_if(|at| *at <= now.monotonic);
            let is_wanted = it.client.is_some() || it.held_until.is_some();
            match it.websocket {
                Websocket::Closed if is_wanted => {
                    it.websocket = Websocket::Opening;
                    self.effects.push(Effect::Connect(name.clone()));
                }
                Websocket::Open if !is_wanted => {
                    it.websocket = Websocket::Closing;
                    self.effects.push(Effect::Disconnect(name.clone()));
                }
                // The fallback context may run Stasis, which has to fail.
                Websocket::Closed if it.fallback_at.is_some_and(|at| at <= now.monotonic) => {
                    it.fallback_at = None;
                    absent.push(name.clone());
                }
                _ => {}
            }
        }
        for name in absent {
            self.give_up_program(now, &name);
        }
        let listed = &self.settings.applications;
        self.applications
            .retain(|name, it| it.websocket != Websocket::Closed || listed.contains(name));
    }

    pub(super) fn is_registered(&self, application: &str) -> bool {
        let registration = self.applications.get(application);
        registration.is_some_and(|it| it.websocket == Websocket::Open)
    }

    pub(super) fn has_client(&self, application: &str) -> bool {
        let registration = self.applications.get(application);
        registration.is_some_and(Registration::has_client)
    }

    /// `uri` is that of the event's channel.
    pub(super) fn deliver(&mut self, application: &str, kind: &str, uri: &str, text: String) {
        let registration = self.applications.get_mut(application);
        let Some(registration) = registration.filter(|it| it.record.allows(kind)) else {
            return;
        };
        if let Some(client) = registration.client {
            return self.effects.push(Effect::Deliver(client, text));
        }
        let event = Queued {
            kind: kind.into(),
            uri: uri.into(),
            text,
        };
        if registration.websocket != Websocket::Closed
            || registration.is_awaited()
            || event.is_end()
        {
            let dropped = registration.enqueue(event);
            self.effects
                .extend(std::iter::repeat_n(Effect::EventDropped, dropped));
        }
    }

    pub(super) fn save_application(&mut self, application: &str) -> Option<()> {
        self.is_listed(application).then_some(())?;
        let record = Record::Application(self.applications.get(application)?.record.clone());
        let uri = format!("{APPLICATION}{application}");
        self.effects
            .push(Effect::Save(uri.into(), Some(Arc::new(record))));
        Some(())
    }

    fn subscribe(&mut self, application: &str, sources: &str) {
        let steps = sources.split(',').map(|it| subscription(application, it));
        let steps = steps.map(|it| Step(it, OnFailure::GoOn)).collect();
        self.run("", steps, Then::Nothing);
    }

    fn unannounced(&self, application: &str) -> Vec<String> {
        let channels = self.channels_of(application);
        let new = channels.filter(|(_, it)| it.is_unannounced);
        new.map(|(uri, _)| uri.clone()).collect()
    }

    fn remove_ended_records(&mut self, application: &str) -> Option<()> {
        let ended = std::mem::take(&mut self.applications.get_mut(application)?.ended);
        let gone = ended.into_iter();
        let gone = gone.filter(|uri| !self.resources.contains_key(uri));
        self.effects
            .extend(gone.map(|uri| Effect::Save(uri.into(), None)));
        Some(())
    }

    /// Its Stasis runs once more, and now fails. An originated channel has no dialplan, and ends.
    fn refuse_new_call(&mut self, uri: &str) -> Option<()> {
        let priority = self.resources.get(uri)?.snapshot["dialplan"]["priority"].to_string();
        let request = if self.resources.get(uri)?.is_originated {
            Request::new("DELETE", &["channels", id_of(uri)])
        } else {
            Request::new("POST", &["channels", id_of(uri), "continue"]).with("priority", priority)
        };
        let request = self.for_asterisk(request);
        self.remove(uri);
        self.run("", vec![Step(request, OnFailure::GoOn)], Then::Nothing);
        Some(())
    }
}

/// Names the subscription of an application among the settings of another's channel, or of a bridge.
pub(super) fn subscription_key(application: &str) -> String {
    format!("subscription {application}")
}

pub(super) fn subscription(application: &str, source: &str) -> Request {
    Request::new("POST", &["applications", application, "subscription"]).with("eventSource", source)
}
