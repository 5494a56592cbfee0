//! A takeover: bridges and the channels of bots are made again, and each phone is put back where it was once it has entered Stasis alone.
//!
//! ```text
//!  a phone:                                         Away ──► Back ──► Restoring
//!  a bot's channel, a snoop:  Unmade ──► Making ──► Away ──► Back ──► Restoring
//!  a phone that rang:         Unmade ──► Making
//!  a bridge:   (Deferred ──►) Unmade ──► Making ──► Empty ──► Restoring
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use serde_json::Value;

use super::applications::subscription;
use super::events::TEMPORARY_FAILURE;
use super::requests::rtp_address;
use super::tasks::{OnFailure, Step, Then};
use super::{Effect, Hub, Now, Records, id_of, losses};
use crate::CHANNEL_ID_SUFFIX;
use crate::record::{Activity, BRIDGE, CHANNEL, Record, Resource, obstacles, text};
use crate::request::Request;

/// From a phone's answer, or the making of a channel, until it is in Stasis.
const ENTRY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a list of channels or bridges waits for those that are not back.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);
/// From the program's return until a phone that rang is called again. Meanwhile its CANCEL is answered, and the program may hang it up.
const RING_DELAY: Duration = Duration::from_secs(1);
/// Nobody knows when the old Asterisk has stopped playing. To repeat a second is better than to skip one.
const PLAYBACK_OVERLAP_MS: u64 = 1000;
/// How many members a bridge's playbacks and recordings [wait for](Phase::Empty), if it has so many.
pub(super) const MEMBERS_FOR_ACTIVITIES: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// A bridge without members waits until the hub has nothing else to do.
    Deferred,
    /// With the earliest time.
    Unmade(Option<Duration>),
    Making,
    /// With the time at which it counts as lost.
    Away(Option<Duration>),
    /// In Stasis, and waiting for its bridge; or in the dialplan, and waiting for its application.
    Back,
    /// Its playbacks and recordings wait for its members, or two of them. Without any, Asterisk sends no events, and a single one would get the
    /// recorder's empty caller ID as its partner's.
    Empty,
    Restoring,
}

impl Phase {
    pub(super) fn deadline(&self) -> Option<Duration> {
        match self {
            Self::Unmade(at) | Self::Away(at) => *at,
            _ => None,
        }
    }

    /// Whether the channel is not in Stasis yet.
    pub(super) fn is_absent(&self) -> bool {
        matches!(self, Self::Unmade(_) | Self::Making | Self::Away(_))
    }
}

impl Hub {
    /// The records of a dead Asterisk, and the [tracked IDs](crate::record::verdicts) of the phones that are dialled for their programs.
    pub fn take_over(&mut self, now: Now, records: Records, dialled: &BTreeSet<Box<str>>) {
        let uris = self.adopt(now, records, true);
        let all: BTreeMap<_, _> = self
            .resources
            .iter()
            .map(|(uri, it)| (&**uri, it))
            .collect();
        let obstacles = obstacles(&all);
        let phones = all.iter().filter_map(|(uri, it)| {
            let id = dialled.get(it.tracked_id()).filter(|_| it.is_phone())?;
            Some(((*uri).to_owned(), id.clone()))
        });
        let phones: BTreeMap<_, _> = phones.collect();
        let uris = uris.into_iter().chain(phones.keys().cloned());
        for uri in uris.collect::<BTreeSet<_>>() {
            let Some(resource) = self.resources.get_mut(&uri) else {
                continue;
            };
            for activity in &mut resource.activities {
                activity.halt(now.unix_ms().saturating_sub(PLAYBACK_OVERLAP_MS));
                // The members of such a bridge do not come back to it.
                activity.is_stopped |= activity.has_events() && obstacles.contains_key(&uri);
            }
            let is_undialled =
                resource.is_media() && resource.is_in_stasis && resource.text("state") != "Up";
            let phase = if uri.starts_with(BRIDGE) {
                self.repeated.insert(("BridgeCreated".into(), uri.clone()));
                if resource.members().next().is_some() {
                    Phase::Unmade(None)
                } else {
                    Phase::Deferred
                }
            } else if phones.contains_key(&uri) {
                Phase::Away(None)
            } else if resource.creation.is_some() && !is_undialled && !obstacles.contains_key(&uri)
            {
                Phase::Unmade(None)
            } else {
                self.lose(now, &uri, TEMPORARY_FAILURE);
                continue;
            };
            (resource.is_recovered, resource.has_no_events) = (true, false);
            if let Some(id) = phones.get(&uri) {
                self.set_real_id(&uri, &format!("{id}{CHANNEL_ID_SUFFIX}"));
                self.dialled.insert(id.clone(), uri.clone());
            }
            self.save(&uri);
            self.phases.insert(uri, phase);
            self.lists_at = Some(now.monotonic + LIST_TIMEOUT);
        }
    }

    /// The records of the running Asterisk, for a sidecar that has restarted.
    pub fn resume(&mut self, now: Now, records: Records) {
        self.adopt(now, records, false);
        for name in self.applications.keys().cloned().collect::<Vec<_>>() {
            if self.is_registered(&name) {
                self.verify(&name);
            } else {
                self.applications.entry(name).or_default().has_gap = true;
            }
        }
    }

    /// A dialled phone has answered, or else its call has ended.
    pub fn on_dialled(&mut self, now: Now, id: &str, has_answered: bool) {
        let uri = self.dialled.remove(id).unwrap_or_default();
        match self.phases.get_mut(&uri) {
            Some(Phase::Away(at)) if has_answered => *at = Some(now.monotonic + ENTRY_TIMEOUT),
            Some(Phase::Away(_)) => self.lose(now, &uri, TEMPORARY_FAILURE),
            _ => {}
        }
    }

    /// A phone that was dialled outside Stasis has this channel now.
    pub fn on_continued(&mut self, id: &str, real_id: &str) {
        let uri = self.dialled.remove(id).unwrap_or_default();
        if let Some(phase) = self.phases.get_mut(&uri) {
            *phase = Phase::Back;
            self.set_real_id(&uri, real_id);
            self.save(&uri);
        }
    }

    /// Asterisk sends to the bot itself then.
    pub fn on_relay_failed(&mut self, local: SocketAddr) {
        self.relayed_hosts.remove(&local);
        let relayed = self.resources.iter_mut().find_map(|(uri, resource)| {
            resource
                .relay
                .take_if(|it| it.local == local)
                .map(|_| uri.clone())
        });
        if let Some(uri) = relayed {
            self.report(&uri, losses::NO_RELAY);
        }
    }

    /// Returns the URIs of the new resources.
    fn adopt(&mut self, now: Now, records: Records, has_fallback: bool) -> Vec<String> {
        let (mut uris, mut awaited) = (Vec::new(), BTreeSet::new());
        for (uri, record) in records {
            match &*record {
                Record::Asterisk { id } => self.asterisk_id = Some(id.clone()),
                Record::Application(record) if self.is_listed(id_of(&uri)) => {
                    let registration = self.applications.entry(id_of(&uri).into()).or_default();
                    registration.record = record.clone();
                    awaited.insert(id_of(&uri).to_owned());
                }
                Record::Resource(_) if self.resources.contains_key(&*uri) => {}
                Record::Resource(resource) => {
                    if uri.starts_with(CHANNEL) {
                        awaited.insert(resource.application.clone());
                    }
                    if let Some((relay, creation)) =
                        resource.relay.clone().zip(resource.creation.as_ref())
                    {
                        let host = creation.get("external_host").unwrap_or_default();
                        self.relayed_hosts.insert(relay.local, host);
                        let asterisk = relay.asterisk.filter(|_| !has_fallback);
                        self.effects
                            .push(Effect::Relay(crate::record::Relay { asterisk, ..relay }));
                    }
                    self.resources.insert((*uri).into(), (**resource).clone());
                    self.index_activities(&uri);
                    self.snoops
                        .extend(resource.snooped().map(|it| (it, (*uri).into())));
                    self.real_ids
                        .extend(resource.real_id.clone().map(|id| (id, (*uri).into())));
                    uris.push((*uri).into());
                }
                _ => self.effects.push(Effect::Save(uri, None)),
            }
        }
        self.polls.schedule(now);
        let until = now.monotonic + self.settings.reconnect_timeout;
        for name in awaited {
            let registration = self.applications.entry(name).or_default();
            registration.await_program(until, has_fallback);
        }
        uris
    }

    /// Asks Asterisk for what may have ended unseen.
    pub(super) fn verify(&mut self, application: &str) {
        let present = self
            .resources
            .iter()
            .filter(|(uri, it)| it.application == application && !self.phases.contains_key(*uri));
        let checks = present.map(|(uri, resource)| {
            let channel = uri.starts_with(CHANNEL).then(|| {
                Step(
                    Request::new("GET", &["channels", id_of(uri)]),
                    OnFailure::Gone,
                )
            });
            let activities = resource.activities.iter().filter(|it| it.has_events());
            let steps = channel
                .into_iter()
                .chain(activities.map(|it| it.check(uri)));
            (uri.clone(), steps.collect())
        });
        for (uri, steps) in checks.collect::<Vec<_>>() {
            self.run(&uri, steps, Then::Nothing);
        }
    }

    pub(super) fn advance_restoration(&mut self, now: Now) {
        let mut is_changed = !self.phases.is_empty();
        while std::mem::take(&mut is_changed) || self.take_deferred_bridge() {
            let ready = self
                .phases
                .iter()
                .filter(|(uri, it)| self.may_advance(now, uri, **it));
            for uri in ready.map(|(uri, _)| uri.clone()).collect::<Vec<_>>() {
                // An earlier step of this round may have changed it.
                let phase = self.phases.get(&uri).copied();
                if let Some(phase) = phase.filter(|it| self.may_advance(now, &uri, *it)) {
                    self.advance_resource(now, &uri, phase);
                    is_changed = true;
                }
            }
        }
    }

    /// Returns whether there was one whose turn has come.
    fn take_deferred_bridge(&mut self) -> bool {
        if !self.tasks.is_empty() {
            return false;
        }
        let deferred = self.phases.values_mut().find(|it| **it == Phase::Deferred);
        deferred.map(|it| *it = Phase::Unmade(None)).is_some()
    }

    /// Whether the resource has all that its next step needs.
    fn may_advance(&self, now: Now, uri: &str, phase: Phase) -> bool {
        if phase == Phase::Deferred {
            // There may be thousands, so they are not even looked up.
            return false;
        }
        let Some(resource) = self.resources.get(uri) else {
            return false;
        };
        let is_due = phase.deadline().is_none_or(|at| at <= now.monotonic);
        let is_pending = |uri: &String| self.phases.contains_key(uri);
        match phase {
            // A subscription needs its application.
            Phase::Unmade(_) if uri.starts_with(BRIDGE) => subscriptions(resource)
                .filter_map(|it| it.path.get(1))
                .all(|name| !self.is_registering(name)),
            Phase::Unmade(None) if resource.is_phone() => self.attached_at(resource).is_some(),
            Phase::Unmade(_) => {
                // A bot's channel takes its codec from its originator.
                let creation = resource.creation.as_ref().filter(|_| resource.is_media());
                let originator = creation.and_then(|it| it.get("originator"));
                let mut needed = originator
                    .map(|it| self.uri_of_channel(&it))
                    .into_iter()
                    .chain(resource.snooped());
                is_due
                    && self.is_registered(&resource.application)
                    && !needed.any(|it| is_pending(&it))
            }
            Phase::Away(at) => at.is_some() && is_due,
            Phase::Back if !resource.is_in_stasis => !self.is_registering(&resource.application),
            Phase::Back => {
                let bridge = resource.bridge.as_ref().map(|id| format!("{BRIDGE}{id}"));
                !bridge
                    .and_then(|it| self.phases.get(&it))
                    .is_some_and(Phase::is_absent)
            }
            Phase::Empty => {
                let has_activities = resource.activities.iter().any(Activity::has_events);
                let enough = if has_activities {
                    MEMBERS_FOR_ACTIVITIES
                } else {
                    1
                };
                !self.awaits_members(resource, enough)
            }
            Phase::Deferred | Phase::Making | Phase::Restoring => false,
        }
    }

    /// Whether fewer than `enough` of the bridge's members are back, and more may come.
    pub(super) fn awaits_members(&self, bridge: &Resource, enough: usize) -> bool {
        let (away, back): (Vec<_>, Vec<_>) = bridge
            .members()
            .filter(|it| self.resources.contains_key(it))
            .partition(|it| self.phases.contains_key(it));
        !away.is_empty() && back.len() < enough
    }

    /// Takes the step that it [may take](Self::may_advance).
    fn advance_resource(&mut self, now: Now, uri: &str, phase: Phase) {
        let Some(resource) = self.resources.get(uri) else {
            return;
        };
        let has_lost_snooped = resource
            .snooped()
            .is_some_and(|it| !self.resources.contains_key(&it));
        match phase {
            Phase::Unmade(_) if uri.starts_with(BRIDGE) => self.make_bridge(now, uri),
            Phase::Unmade(None) if resource.is_phone() => {
                let rings_at = self.attached_at(resource).map(|at| at + RING_DELAY);
                self.phases.insert(uri.into(), Phase::Unmade(rings_at));
            }
            Phase::Unmade(_) if has_lost_snooped => self.lose(now, uri, TEMPORARY_FAILURE),
            Phase::Unmade(_) => self.make_channel(now, uri),
            Phase::Away(_) => {
                let reason = if resource.is_phone() {
                    losses::NOT_IN_STASIS
                } else {
                    losses::NOT_MADE
                };
                self.report(uri, reason);
                self.lose(now, uri, TEMPORARY_FAILURE);
            }
            Phase::Back if !resource.is_in_stasis => self.follow_channel(uri),
            Phase::Back => self.restore_channel(now, uri),
            Phase::Empty => {
                let steps = self.continue_activities(now, uri, Activity::has_events);
                self.begin_phase(uri, Phase::Restoring, steps);
            }
            Phase::Deferred | Phase::Making | Phase::Restoring => {}
        }
    }

    /// When the channel's program has connected.
    fn attached_at(&self, channel: &Resource) -> Option<Duration> {
        self.applications.get(&channel.application)?.attached_at
    }

    /// Whether the application is about to be registered.
    fn is_registering(&self, application: &str) -> bool {
        let registration = self.applications.get(application);
        !self.is_registered(application)
            && registration.is_some_and(|it| it.is_awaited() || it.has_client())
    }

    fn begin_phase(&mut self, uri: &str, phase: Phase, steps: Vec<Step>) {
        self.phases.insert(uri.into(), phase);
        self.run(uri, steps, Then::Leave(phase));
    }

    /// The task of this phase is done.
    pub(super) fn leave_phase(&mut self, now: Now, uri: &str, phase: Phase) {
        let Some(present) = self.phases.get_mut(uri).filter(|it| **it == phase) else {
            return;
        };
        match phase {
            Phase::Making if uri.starts_with(BRIDGE) => *present = Phase::Empty,
            Phase::Making if self.resources.get(uri).is_some_and(|it| it.is_in_stasis) => {
                *present = Phase::Away(Some(now.monotonic + ENTRY_TIMEOUT));
            }
            _ => {
                self.phases.remove(uri);
                self.on_restored(now, uri);
            }
        }
    }

    fn make_bridge(&mut self, now: Now, uri: &str) {
        let Some(bridge) = self.resources.get(uri) else {
            return;
        };
        let creation = bridge.creation.clone().unwrap_or_else(|| {
            Request::new("POST", &["bridges"])
                .with("bridgeId", id_of(uri))
                .with("type", bridge.text("bridge_type"))
                .with("name", bridge.text("name"))
        });
        let requests = [creation]
            .into_iter()
            .chain(bridge.settings.values().cloned());
        let mut steps: Vec<_> = requests.map(|it| Step(it, OnFailure::GoOn)).collect();
        steps.extend(self.continue_activities(now, uri, |it| !it.has_events()));
        self.begin_phase(uri, Phase::Making, steps);
    }

    fn make_channel(&mut self, now: Now, uri: &str) {
        let Some(resource) = self.resources.get(uri) else {
            return;
        };
        let Some(mut creation) = resource.creation.clone() else {
            return self.lose(now, uri, TEMPORARY_FAILURE);
        };
        creation.path.truncate(3);
        let name = if resource.snooped().is_some() {
            "snoopId"
        } else {
            "channelId"
        };
        creation = creation
            .with(name, format!("{}{CHANNEL_ID_SUFFIX}", id_of(uri)))
            .with("app", &resource.application);
        if let Some(relay) = &resource.relay {
            creation = creation.with("external_host", relay.local.to_string());
        }
        let originator = creation
            .get("originator")
            .map(|it| self.uri_of_channel(&it));
        if originator
            .is_some_and(|it| !self.resources.contains_key(&it) || self.phases.contains_key(&it))
        {
            creation.remove("originator");
        }
        self.begin_phase(uri, Phase::Making, vec![Step(creation, OnFailure::Lose)]);
    }

    /// The response to a channel's creation.
    pub(super) fn on_made(&mut self, uri: &str, channel: &Value) {
        let Some(resource) = self.resources.get_mut(uri) else {
            return;
        };
        text(channel, "name").clone_into(&mut resource.real_name);
        if let Some(relay) = &mut resource.relay {
            relay.asterisk = rtp_address(channel);
            self.effects.push(Effect::Relay(relay.clone()));
        }
        self.save(uri);
    }

    /// Outside Stasis a channel takes no requests. The hub subscribes to it, to see its end.
    fn follow_channel(&mut self, uri: &str) {
        let Some(channel) = self.resources.get(uri) else {
            return;
        };
        let subscriptions = subscriptions(channel)
            .cloned()
            .chain([subscription(&channel.application, uri)]);
        let mut steps: Vec<_> = subscriptions.map(|it| Step(it, OnFailure::GoOn)).collect();
        steps.push(Step(
            Request::new("GET", &["channels", id_of(uri)]),
            OnFailure::Gone,
        ));
        self.begin_phase(uri, Phase::Restoring, steps);
    }

    /// The mute comes first, and without it nothing follows.
    fn restore_channel(&mut self, now: Now, uri: &str) {
        let Some(resource) = self.resources.get(uri) else {
            return;
        };
        let id = id_of(uri);
        let mut steps =
            Vec::from_iter(mute_request(resource, "POST").map(|it| Step(it, OnFailure::Release)));
        let mut rest = resource.settings.values().cloned().collect::<Vec<_>>();
        if resource.is_phone() || resource.snooped().is_some() {
            rest.push(subscription(&resource.application, uri));
        }
        if let Some(bridge) = &resource.bridge {
            let entry = resource
                .entry
                .clone()
                .filter(|it| it.path.get(1) == Some(bridge));
            let entry =
                entry.unwrap_or_else(|| Request::new("POST", &["bridges", bridge, "addChannel"]));
            // Each phone still shows its partner.
            let entry = entry
                .with("channel", id)
                .with("inhibitConnectedLineUpdates", "true");
            steps.push(Step(entry, OnFailure::LeaveBridge));
            self.repeated
                .insert(("ChannelEnteredBridge".into(), uri.into()));
        }
        steps.extend(rest.into_iter().map(|it| Step(it, OnFailure::GoOn)));
        steps.extend(self.continue_activities(now, uri, |_| true));
        self.begin_phase(uri, Phase::Restoring, steps);
    }

    /// Takes a channel from its program: a phone goes to the fallback context, and any other ends. Asterisk runs a channel's requests in order.
    pub(super) fn release(&mut self, now: Now, uri: &str) {
        let Some(resource) = self.resources.get(uri) else {
            return;
        };
        let id = id_of(uri);
        let mut requests = Vec::new();
        if resource.is_phone() {
            requests.extend(
                resource
                    .activities
                    .iter()
                    .rev()
                    .map(|it| it.own_request("DELETE")),
            );
            let bridge = resource.bridge.as_ref();
            requests.extend(bridge.map(|it| {
                Request::new("POST", &["bridges", it, "removeChannel"]).with("channel", id)
            }));
            requests.extend(mute_request(resource, "DELETE"));
            requests.push(self.fallback_request(id));
        } else {
            requests.push(Request::new("DELETE", &["channels", id]));
        }
        let steps = requests
            .into_iter()
            .map(|it| Step(self.for_asterisk(it), OnFailure::GoOn));
        let steps = steps.collect();
        self.lose(now, uri, TEMPORARY_FAILURE);
        self.run("", steps, Then::Nothing);
    }

    pub(super) fn release_unknown(&mut self, real_id: &str) {
        let steps = vec![Step(self.fallback_request(real_id), OnFailure::GoOn)];
        self.run("", steps, Then::Nothing);
    }

    fn fallback_request(&self, id: &str) -> Request {
        Request::new("POST", &["channels", id, "continue"])
            .with("context", self.settings.context)
            .with("priority", self.settings.fallback_priority.to_string())
    }
}

/// The requests by which applications have subscribed to it.
fn subscriptions(resource: &Resource) -> impl Iterator<Item = &Request> {
    let settings = resource.settings.values();
    settings.filter(|it| it.path.first().is_some_and(|it| it == "applications"))
}

fn mute_request(channel: &Resource, method: &str) -> Option<Request> {
    let direction = match (channel.mute.is_in, channel.mute.is_out) {
        (true, true) => "both",
        (true, false) => "in",
        (false, true) => "out",
        (false, false) => return None,
    };
    Some(
        Request::new(method, &["channels", channel.text("id"), "mute"])
            .with("direction", direction),
    )
}
