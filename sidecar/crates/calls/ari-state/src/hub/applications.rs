//! The hub registers an application while its program is connected, and for a while when that is expected back. Otherwise `Stasis()` fails at once,
//! as on any Asterisk.

use std::collections::{BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::absence::Absence;
use super::tasks::{OnFailure, Step, Then};
use super::{Effect, Hub, Now};
use crate::record::{APPLICATION, Application, Record};
use crate::request::Request;

/// How long a new call waits for a program, and how long one is waited for whose websocket has closed without a failover.
pub(super) const SHORT_WAIT: Duration = Duration::from_secs(5);
/// How long a copy of a program that had been replaced waits for the one that had the calls. Known clients connect again within 7 s.
const OWNER_WAIT: Duration = Duration::from_secs(10);
/// Limit on [`Application::replaced`].
const MAX_REPLACED: usize = 16;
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

/// A program's websocket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Client {
    /// For [`Effect::Deliver`].
    pub number: u64,
    /// Tells the copies of a program from each other.
    pub address: IpAddr,
    /// It has asked for `subscribeAll`.
    pub has_all_events: bool,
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
    client: Option<Client>,
    /// The clients that have had `ApplicationReplaced`.
    replaced: Vec<Client>,
    /// After a takeover all copies of a program connect again, in any order. Until then the one that had the calls is preferred.
    prefers_owner_until: Option<Duration>,
    /// A copy that had been replaced and has come back first, and when it gets the calls.
    early_copy: Option<(Client, Duration)>,
    pub(super) absence: Absence,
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
        let own = [
            self.held_until,
            self.fallback_at,
            self.early_copy.map(|it| it.1),
        ];
        own.into_iter().flatten().chain(self.absence.deadlines())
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
            (self.held_until, self.prefers_owner_until) = (Some(until), Some(until));
            self.fallback_at = self.fallback_at.or(has_fallback.then_some(until));
        }
    }

    pub(super) fn shorten_wait(&mut self, limit: Duration) {
        self.held_until = self.held_until.map(|it| it.min(limit));
    }

    /// The program is not to hear of this channel.
    pub(super) fn drop_events_of(&mut self, uri: &str) {
        self.queue.retain(|it| it.uri != uri);
        self.queue_bytes = self.queue.iter().map(|it| it.text.len()).sum();
    }

    fn was_replaced(&self, now: Now, client: Client) -> bool {
        self.prefers_owner_until
            .is_some_and(|at| now.monotonic < at)
            && self.record.replaced.contains(&client.address)
            && self.record.owner != Some(client.address)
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

    /// The client gets the application's events from now on, and an earlier one is told, as Asterisk would tell it. But a copy that had been replaced
    /// before a takeover does not take the calls from the one that had them.
    pub fn attach(&mut self, now: Now, application: &str, client: Client) {
        let has_calls = self.has_calls(application);
        let registration = self.applications.entry(application.into()).or_default();
        match (registration.client, registration.held_until) {
            _ if !registration.was_replaced(now, client) => {
                self.give_calls(now, application, client);
            }
            (None, Some(until)) if has_calls && registration.early_copy.is_none() => {
                registration.early_copy = Some((client, until.min(now.monotonic + OWNER_WAIT)));
            }
            (None, _) if registration.early_copy.is_none() => {
                self.give_calls(now, application, client);
            }
            _ => self.replace(now, application, client),
        }
    }

    fn replace(&mut self, now: Now, application: &str, client: Client) {
        const KIND: &str = "ApplicationReplaced";
        let event = self.make_event(now, application, KIND, []);
        let registration = self.applications.entry(application.into()).or_default();
        registration.replaced.push(client);
        if registration.record.replaced.len() < MAX_REPLACED {
            registration.record.replaced.insert(client.address);
        }
        if registration.record.allows(KIND) {
            self.effects.push(Effect::Deliver(client.number, event));
        }
    }

    /// The client first gets the events that wait.
    fn give_calls(&mut self, now: Now, application: &str, client: Client) {
        let registration = self.applications.entry(application.into()).or_default();
        let earlier = [
            registration.client.take(),
            registration.early_copy.take().map(|it| it.0),
        ];
        for earlier in earlier.into_iter().flatten() {
            self.replace(now, application, earlier);
        }
        let registration = self.applications.entry(application.into()).or_default();
        (registration.client, registration.attached_at) = (Some(client), Some(now.monotonic));
        let is_after_takeover = registration.fallback_at.take().is_some();
        registration.held_until = None;
        registration.record.owner = Some(client.address);
        registration.record.replaced.remove(&client.address);
        registration.absence.on_return();
        registration.queue_bytes = 0;
        let events = registration.queue.drain(..);
        self.effects
            .extend(events.map(|it| Effect::Deliver(client.number, it.text)));
        if client.has_all_events
            && !std::mem::replace(&mut registration.record.has_all_events, true)
        {
            self.subscribe(application, ALL_SOURCES);
        }
        if is_after_takeover {
            self.on_program_back(now, application);
        }
        self.remove_ended_records(application);
        for uri in self.unannounced(application) {
            self.update(&uri, |it| it.is_unannounced = false);
        }
        self.save_application(application);
    }

    /// The client's websocket has closed.
    pub fn detach(&mut self, now: Now, client: u64) {
        let is_own = |it: &mut Client| it.number == client;
        for name in self.applications.keys().cloned().collect::<Vec<_>>() {
            let has_calls = self.has_calls(&name);
            let wait = SHORT_WAIT.min(self.settings.reconnect_timeout);
            let registration = self.applications.entry(name.clone()).or_default();
            registration.early_copy.take_if(|it| is_own(&mut it.0));
            if registration.client.take_if(is_own).is_some() {
                registration.attached_at = None;
                registration.held_until = has_calls.then(|| now.monotonic + wait);
            }
            let replaced = registration.replaced.extract_if(.., is_own).last();
            if replaced.is_some_and(|it| registration.record.replaced.remove(&it.address))
                && registration.has_client()
            {
                self.save_application(&name);
            }
        }
    }

    /// Whether the program knows of a channel that is in its application.
    pub(super) fn has_calls(&self, application: &str) -> bool {
        let mut channels = self.channels_of(application);
        channels.any(|(_, it)| it.is_in_stasis && !it.is_unannounced)
    }

    /// Asterisk has registered the application.
    pub fn on_opened(&mut self, application: &str) {
        let Some(registration) = self.applications.get_mut(application) else {
            return;
        };
        registration.websocket = Websocket::Open;
        let (has_gap, record) = (
            std::mem::take(&mut registration.has_gap),
            &registration.record,
        );
        let all = record.has_all_events.then(|| ALL_SOURCES.to_owned());
        for source in record.event_sources.clone().into_iter().chain(all) {
            self.subscribe(application, &source);
        }
        if has_gap {
            self.verify(application);
        }
    }

    /// The application's websocket to Asterisk has closed, or could not be opened.
    pub fn on_closed(&mut self, application: &str) {
        let Some(registration) = self.applications.get_mut(application) else {
            return;
        };
        let before = std::mem::take(&mut registration.websocket);
        registration.has_gap |= before != Websocket::Opening;
        if registration.client.is_some() || registration.held_until.is_some() {
            return;
        }
        registration.keep_only_ends();
        registration.absence.on_unregistered();
        if registration.fallback_at.is_none() {
            registration.record = Application::default();
        }
        self.remove_ended_records(application);
        let uri = format!("{APPLICATION}{application}");
        self.effects.push(Effect::Save(uri.into(), None));
        for uri in self.unannounced(application) {
            self.refuse_new_call(&uri);
        }
    }

    /// A program that does not use the door has registered the application, and has its calls now.
    pub(super) fn on_replaced(&mut self, application: &str) {
        let Some(registration) = self.applications.get_mut(application) else {
            return;
        };
        (registration.client, registration.held_until) = (None, None);
        registration.fallback_at = None;
        for uri in self
            .channels_of(application)
            .map(|(uri, _)| uri.clone())
            .collect::<Vec<_>>()
        {
            self.remove(&uri);
        }
    }

    pub(super) fn advance_applications(&mut self, now: Now) {
        let early = self.applications.iter_mut().filter_map(|(name, it)| {
            let (client, _) = it.early_copy.take_if(|it| it.1 <= now.monotonic)?;
            Some((name.clone(), client))
        });
        for (name, client) in early.collect::<Vec<_>>() {
            self.give_calls(now, &name, client);
        }
        let (mut absent, mut unchecked) = (Vec::new(), Vec::new());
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
                Websocket::Closed if it.fallback_at.is_none() && it.absence.take_check(now) => {
                    unchecked.push(name.clone());
                }
                _ => {}
            }
        }
        for name in &absent {
            self.give_up_program(now, name);
        }
        for name in absent.into_iter().chain(unchecked) {
            self.check_conversations(now, &name);
        }
        let listed = &self.settings.applications;
        self.applications
            .retain(|name, it| it.websocket != Websocket::Closed || listed.contains(name));
    }

    pub(super) fn is_registered(&self, application: &str) -> bool {
        let registration = self.applications.get(application);
        registration.is_some_and(|it| it.websocket == Websocket::Open)
    }

    /// `uri` is that of the event's channel.
    pub(super) fn deliver(&mut self, application: &str, kind: &str, uri: &str, text: String) {
        if let Some(joining) = self.joining.values_mut().find(|it| it.holds(uri)) {
            return joining.hold([application, kind], text);
        }
        let Some(registration) = self.applications.get_mut(application) else {
            return;
        };
        if registration.absence.hides(kind, uri) || !registration.record.allows(kind) {
            return;
        }
        if let Some(client) = registration.client {
            return self.effects.push(Effect::Deliver(client.number, text));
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

    pub(super) fn save_application(&mut self, application: &str) {
        let registration = self.applications.get(application);
        let Some(registration) = registration.filter(|_| self.is_listed(application)) else {
            return;
        };
        let record = Record::Application(registration.record.clone());
        let uri = format!("{APPLICATION}{application}");
        self.effects
            .push(Effect::Save(uri.into(), Some(Arc::new(record))));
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

    fn remove_ended_records(&mut self, application: &str) {
        let Some(registration) = self.applications.get_mut(application) else {
            return;
        };
        let ended = std::mem::take(&mut registration.ended);
        let gone = ended.into_iter();
        let gone = gone.filter(|uri| !self.resources.contains_key(uri));
        self.effects
            .extend(gone.map(|uri| Effect::Save(uri.into(), None)));
    }
}

/// Names the subscription of an application among the settings of another's channel, or of a bridge.
pub(super) fn subscription_key(application: &str) -> String {
    format!("subscription {application}")
}

pub(super) fn subscription(application: &str, source: &str) -> Request {
    Request::new("POST", &["applications", application, "subscription"]).with("eventSource", source)
}
