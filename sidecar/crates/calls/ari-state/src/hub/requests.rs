//! A program's request on its way: whether it has to wait, what Asterisk gets, and what the hub notes once Asterisk has accepted it.

use std::net::SocketAddr;

use serde_json::Value;

use super::applications::{subscription, subscription_key};
use super::events::{NORMAL_CLEARING, without_variables};
use super::restoration::{MEMBERS_FOR_ACTIVITIES, Phase};
use super::{Effect, Hub, Now, id_of, losses};
use crate::mute::MuteChange;
use crate::operations::{Action, Treatment};
use crate::record::{BRIDGE, CHANNEL, Relay, Resource, text};
use crate::request::Request;

/// Functions that set a property of the channel. Asterisk raises no event when ARI writes to one, so the channel's snapshot lacks it.
#[rustfmt::skip]
const PROPERTIES: [&str; 16] = [
    "AGC(", "CDR(", "CDR_PROP(", "CHANNEL(accountcode)", "CHANNEL(amaflags)", "CHANNEL(language)", "CHANNEL(musicclass)", "CHANNEL(tonezone)",
    "CHANNEL(userfield)", "DENOISE(", "GROUP(", "JITTERBUFFER(", "PITCH_SHIFT(", "TALK_DETECT(", "TONE_DETECT(", "VOLUME(",
];
/// Limit on an application's event sources and filters.
const MAX_LIST_LENGTH: usize = 128;
/// Its bot connects to Asterisk, by an ID that a new channel would not have.
const INCOMING: &str = "WEBSOCKET/INCOMING";
/// Asterisk reports this flag as the cause of a hangup by ARI.
const SOFTHANGUP_EXPLICIT: u16 = 32;

/// A request that is on its way to Asterisk.
#[derive(Debug)]
pub struct Ticket {
    request: Request,
    /// What Asterisk gets, unless that is the program's own request.
    pub rewritten: Option<Request>,
    relay: Option<Relay>,
    /// The phones of the call that it ends, whose bot has just lost its connection.
    ended_call: Vec<String>,
    /// The earlier parts of the recording that it discards.
    discarded_parts: Vec<String>,
    /// [`Hub::event_count`] when it left.
    event_count: usize,
}

impl Hub {
    /// Whether the request concerns something that is not restored yet, or [follows](Request::must_follow) one that is under way.
    /// It has not been sent, so it is not repeated afterwards.
    pub fn must_wait(&self, request: &Request) -> bool {
        if self.awaits_joining(request) || self.beginning.iter().any(|it| request.must_follow(it)) {
            return true;
        }
        if self.phases.is_empty() || self.unmade_channel_to_end(request).is_some() {
            return false;
        }
        let lists_absent = match request.segments()[..] {
            _ if request.method != "GET" => false,
            ["bridges"] => {
                let mut phases = self.phases.iter();
                self.lists_at.is_some()
                    || phases.any(|(uri, it)| {
                        uri.starts_with(BRIDGE) && (it.is_absent() || *it == Phase::Deferred)
                    })
            }
            ["channels"] | ["applications", ..] => {
                self.lists_at.is_some() && self.phases.keys().any(|uri| uri.starts_with(CHANNEL))
            }
            _ => false,
        };
        let named = self.named_by(request);
        lists_absent
            || named.iter().any(|uri| self.phases.contains_key(uri))
            || self.begins_activity_early(request)
    }

    /// A bridge's new playback or recording waits for its members as a restored one does. Asterisk would end it when the first one back leaves.
    fn begins_activity_early(&self, request: &Request) -> bool {
        let bridge = self
            .target_of(request)
            .and_then(|it| self.resources.get(&it));
        request.begins_activity()
            && bridge.is_some_and(|it| self.awaits_members(it, MEMBERS_FOR_ACTIVITIES))
    }

    /// The request [has to wait](Self::must_wait). An empty bridge that it names is made next.
    pub fn on_waiting(&mut self, request: &Request) {
        self.note_claims(request);
        for uri in self.named_by(request) {
            if let Some(phase @ Phase::Deferred) = self.phases.get_mut(&uri) {
                *phase = Phase::Unmade(None);
            }
        }
    }

    pub(super) fn named_by(&self, request: &Request) -> Vec<String> {
        let mut named = self.named_in_parameters(request);
        named.extend(self.target_of(request));
        // A bridge is shown with its members.
        if let ("GET", ["bridges", id]) = (&*request.method, &request.segments()[..]) {
            let bridge = self.resources.get(&format!("{BRIDGE}{id}"));
            named.extend(bridge.into_iter().flat_map(Resource::members));
        }
        named
    }

    /// Whether the request makes a channel whose RTP should pass a relay.
    pub fn needs_relay(&self, request: &Request) -> bool {
        let is_rtp = |it: String| it.eq_ignore_ascii_case("rtp");
        request.is(Action::ExternalMedia)
            && request.get("encapsulation").is_none_or(is_rtp)
            && request.get("app").is_some_and(|it| self.is_listed(&it))
    }

    /// `relay` is open for a request that [needs one](Self::needs_relay). Every ticket has to come back to [`Self::finish`].
    pub fn begin(&mut self, now: Now, request: Request, relay: Option<Relay>) -> Ticket {
        self.note_claims(&request);
        if request.begins_activity() {
            self.beginning.push(request.clone());
        }
        let ended_call = self.call_ended_for_media(now, &request);
        let mut real = self.for_asterisk(request.clone());
        if let Some(relay) = &relay {
            let host = request.get("external_host").unwrap_or_default();
            self.relayed_hosts.insert(relay.local, host);
            real = real.with("external_host", relay.local.to_string());
        }
        if request.is(Action::Filter) && self.is_registered(&request.path[1]) {
            real.body.clear();
        }
        Ticket {
            rewritten: (real != request).then(|| real.within_line_limit()),
            ended_call,
            discarded_parts: self.parts_to_discard(&request),
            request,
            relay,
            event_count: self.event_count,
        }
    }

    /// `status` is zero if the response is lost. Returns the status and, if the hub has changed it, the body for the program.
    pub fn finish(
        &mut self,
        now: Now,
        mut ticket: Ticket,
        (status, body): (u16, &[u8]),
    ) -> (u16, Option<String>) {
        self.beginning.retain(|it| *it != ticket.request);
        let mut json = serde_json::from_slice(body).unwrap_or(Value::Null);
        // Asterisk checks the user's rights before it looks for the channel.
        if let Some(uri) = self
            .unmade_channel_to_end(&ticket.request)
            .filter(|_| status == 404)
        {
            self.report_phones(ticket.ended_call, losses::ENDED_BY_PROGRAM);
            self.hang_up_unmade(now, &uri);
            return (204, Some(String::new()));
        }
        if let Some(relay) = &mut ticket.relay {
            relay.asterisk = rtp_address(&json);
        }
        let mut is_changed = false;
        if (200..300).contains(&status) {
            is_changed =
                self.translate(&mut json) | self.translate_variables(&ticket.request, &mut json);
            ticket.request.remove("api_key");
            self.report_phones(
                std::mem::take(&mut ticket.ended_call),
                losses::ENDED_BY_PROGRAM,
            );
            self.discard_parts(&ticket.discarded_parts);
            self.note(now, &mut ticket, &json);
            is_changed |= self.show_filters(&mut json);
        }
        if let Some(relay) = ticket.relay {
            self.close_relay(relay.local);
        }
        (status, is_changed.then(|| json.to_string()))
    }

    /// A phone that is about to be rung again need not ring for its hangup.
    fn unmade_channel_to_end(&self, request: &Request) -> Option<String> {
        let is_hangup =
            request.method == "DELETE" && matches!(request.segments()[..], ["channels", _]);
        let uri = self.target_of(request).filter(|_| is_hangup)?;
        matches!(self.phases.get(&uri)?, Phase::Unmade(_)).then_some(uri)
    }

    fn hang_up_unmade(&mut self, now: Now, uri: &str) {
        let Some(resource) = self.resources.get(uri).cloned() else {
            return;
        };
        let members = [
            ("channel", resource.snapshot),
            ("cause", SOFTHANGUP_EXPLICIT.into()),
            ("soft", true.into()),
        ];
        self.announce(
            now,
            &resource.application,
            "ChannelHangupRequest",
            uri,
            members,
        );
        self.lose(now, uri, NORMAL_CLEARING);
    }

    fn note(&mut self, now: Now, ticket: &mut Ticket, response: &Value) {
        let request = ticket.request.clone();
        // No resource has an empty URI.
        let target = self.target_of(&request).unwrap_or_default();
        for (channel, change) in MuteChange::of(&request) {
            self.update(&self.uri_of_channel(&channel), |it| it.mute.apply(&change));
        }
        let action = match request.treatment() {
            Treatment::Harmless => return,
            Treatment::NotRestored => {
                return self.update(&target, |it| it.obstacle = Some(request.name()));
            }
            Treatment::Restored(action) => action,
        };
        match action {
            Action::CreateBridge => self.on_bridge_created(request, response),
            Action::DestroyBridge => self.on_bridge_destroyed(&target),
            Action::RemoveChannel => {
                for channel in self.named_in_parameters(&request) {
                    self.leave_without_event(&channel);
                }
            }
            Action::AddChannel => self.on_channels_added(&target, &request),
            Action::Originate | Action::CreateChannel | Action::ExternalMedia | Action::Snoop => {
                self.on_channel_made(action, ticket, response);
            }
            Action::SetVariables => self.on_variables(&target, &request),
            Action::Indicate | Action::Play | Action::Record => {
                let Some(uri) = self.add_activity(now, &target, request, response) else {
                    return;
                };
                for kind in self.events_since(ticket, &uri) {
                    self.on_activity_event(now, &kind, &uri);
                }
            }
            Action::Control => self.on_control(now, &request),
            Action::Subscribe => self.on_subscription(&request),
            Action::Filter => self.on_filter(&request),
            Action::Mute | Action::Continue => {}
        }
    }

    /// The types of those events on `uri` that have overtaken the response.
    fn events_since(&self, ticket: &Ticket, uri: &str) -> Vec<String> {
        let first = self
            .recent
            .len()
            .saturating_sub(self.event_count - ticket.event_count);
        let own = self.recent.range(first..).filter(|(_, it)| it == uri);
        own.map(|(kind, _)| kind.clone()).collect()
    }

    fn on_bridge_created(&mut self, mut request: Request, response: &Value) {
        let uri = format!("{BRIDGE}{}", text(response, "id"));
        self.drop_excluded(&mut request);
        request.path.truncate(1);
        let Some(bridge) = self.resource(&uri) else {
            return;
        };
        bridge.snapshot = without_variables(response);
        bridge
            .creation
            .get_or_insert(request.with("bridgeId", id_of(&uri)));
        self.save(&uri);
    }

    fn on_bridge_destroyed(&mut self, bridge: &str) {
        let members = self
            .resources
            .get(bridge)
            .into_iter()
            .flat_map(Resource::members);
        for channel in members.collect::<Vec<_>>() {
            self.leave_without_event(&channel);
        }
        self.remove(bridge);
    }

    fn on_channels_added(&mut self, bridge: &str, request: &Request) {
        let mut is_own = self
            .resources
            .get(bridge)
            .is_some_and(|it| it.members().any(|uri| self.resources.contains_key(&uri)));
        for channel in request.list("channel") {
            let entry = Some(request.clone().with("channel", &channel));
            let uri = self.uri_of_channel(&channel);
            is_own |= self
                .resources
                .get(&uri)
                .is_some_and(|it| !it.is_unannounced);
            self.update(&uri, |it| it.entry = entry);
            self.enter_without_event(&uri, bridge);
        }
        // It belongs to an application that is not listed.
        if !is_own {
            self.remove(bridge);
        }
    }

    fn on_channel_made(&mut self, action: Action, ticket: &mut Ticket, response: &Value) {
        let mut request = ticket.request.clone();
        let uri = format!("{CHANNEL}{}", text(response, "id"));
        let Some(application) = request.get("app").filter(|it| self.is_listed(it)) else {
            return;
        };
        // It has ended already.
        if !self.events_since(ticket, &uri).is_empty() {
            return;
        }
        self.drop_excluded(&mut request);
        if action == Action::Snoop {
            let Some(snooped) = self.on_snoop(&uri, text(response, "name"), &application) else {
                return;
            };
            request.path[1] = snooped;
        }
        let Some(resource) = self.resource(&uri) else {
            return;
        };
        if !resource.is_in_stasis {
            (resource.snapshot, resource.application) =
                (without_variables(response), application.clone());
        }
        (resource.is_originated, resource.is_subscribed) = (true, action != Action::Snoop);
        if request.get("connection_type").as_deref() == Some("server") {
            resource.obstacle = Some(format!("{} with connection_type=server", request.name()));
        }
        if (request.get("endpoint")).is_some_and(|it| it.to_ascii_uppercase().starts_with(INCOMING))
        {
            resource.obstacle = Some("a channel to WebSocket/INCOMING".into());
        }
        let is_repeatable = match action {
            Action::Originate if resource.is_phone() => resource.text("state") != "Up",
            Action::Originate | Action::CreateChannel => resource.is_media(),
            _ => true,
        };
        // Originating a channel is the same as creating and dialling it.
        if matches!(action, Action::Originate | Action::CreateChannel) {
            request.path.truncate(1);
        }
        resource.creation = is_repeatable.then(|| request.clone());
        resource.relay = ticket.relay.take();
        let relay = resource.relay.clone();
        self.effects.extend(relay.map(Effect::Relay));
        // `ast_ari_channels_create` subscribes the application to the originator too.
        if let Some(originator) = request
            .get("originator")
            .filter(|_| action == Action::CreateChannel)
        {
            self.set_subscribed(&application, &self.uri_of_channel(&originator), true);
        }
        self.on_variables(&uri, &request);
    }

    /// A phone's variables are in its snapshot, and those of a new channel in its creation.
    fn on_variables(&mut self, uri: &str, request: &Request) {
        let Some(resource) = self.resources.get_mut(uri) else {
            return;
        };
        let keeps_all = !resource.is_phone() && request.is(Action::SetVariables);
        let kind = if uri.starts_with(BRIDGE) {
            "bridges"
        } else {
            "channels"
        };
        for (name, value) in request.assignments() {
            let is_property = PROPERTIES.iter().any(|it| name.starts_with(it));
            let is_variable = keeps_all && !name.ends_with(')');
            if name == "TALK_DETECT(remove)" {
                resource.settings.remove("TALK_DETECT(set)");
            } else if (is_property || is_variable) && !(self.settings.is_excluded)(&name) {
                let write = Request::new("POST", &[kind, id_of(uri), "variable"]);
                let write = write.with("variable", &name).with("value", value);
                resource.settings.insert(name, write);
            }
        }
        self.save(uri);
    }

    fn drop_excluded(&self, request: &mut Request) {
        if let Some(Value::Object(variables)) = request.body.get_mut("variables") {
            variables.retain(|name, _| !(self.settings.is_excluded)(name));
        }
    }

    fn on_subscription(&mut self, request: &Request) {
        let (application, is_on) = (&request.path[1], request.method == "POST");
        if !self.is_listed(application) {
            return;
        }
        for source in request.list("eventSource") {
            let is_single = [CHANNEL, BRIDGE]
                .iter()
                .any(|it| source.starts_with(it) && source != *it);
            if is_single {
                self.set_subscribed(application, &source, is_on);
                continue;
            }
            let Some(registration) = self.applications.get_mut(application) else {
                return;
            };
            let sources = &mut registration.record.event_sources;
            if !is_on {
                sources.remove(&source);
            } else if sources.len() < MAX_LIST_LENGTH {
                sources.insert(source);
            }
        }
        self.save_application(application);
    }

    pub(super) fn set_subscribed(&mut self, application: &str, uri: &str, is_on: bool) {
        let key = subscription_key(application);
        self.update(uri, |it: &mut Resource| match () {
            () if uri.starts_with(CHANNEL) && it.application == application => {
                it.is_subscribed = is_on;
            }
            () if is_on => drop(it.settings.insert(key, subscription(application, uri))),
            () => drop(it.settings.remove(&key)),
        });
    }

    /// An empty body clears both lists (`app_event_filter_set`).
    fn on_filter(&mut self, request: &Request) {
        let Some(registration) = self.applications.get_mut(&request.path[1]) else {
            return;
        };
        let record = &mut registration.record;
        for (name, list) in [
            ("allowed", &mut record.allowed_events),
            ("disallowed", &mut record.disallowed_events),
        ] {
            if request.body.is_empty() || request.body.contains_key(name) {
                let entries = request.body.get(name).and_then(Value::as_array);
                let kinds = entries
                    .into_iter()
                    .flatten()
                    .map(|it| text(it, "type").into());
                *list = kinds.take(MAX_LIST_LENGTH).collect();
            }
        }
        self.save_application(&request.path[1]);
    }
}

/// Where Asterisk receives the RTP of the channel that it has just made.
pub(super) fn rtp_address(channel: &Value) -> Option<SocketAddr> {
    let variables = &channel["channelvars"];
    let ip = text(variables, "UNICASTRTP_LOCAL_ADDRESS").parse().ok()?;
    Some(SocketAddr::new(
        ip,
        text(variables, "UNICASTRTP_LOCAL_PORT").parse().ok()?,
    ))
}
