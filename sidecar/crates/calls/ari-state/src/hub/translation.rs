//! Between the IDs and names that the program knows and those of the present Asterisk.
//!
//! A recovered channel cannot have its old ID: Asterisk refuses one with which another channel's begins. A bridge and a playback keep theirs.

use std::net::SocketAddr;
use std::sync::Arc;

use serde_json::{Map, Value, json};

use super::{Effect, Hub, id_of};
use crate::CHANNEL_ID_SUFFIX;
use crate::operations::Action;
use crate::record::{ASTERISK, BRIDGE, CHANNEL, RECORDING, Record, Resource, text};
use crate::request::Request;

/// The parameters that name channels by ID or name, and those that do so by URI.
const CHANNEL_PARAMETERS: [&str; 3] = ["channel", "originator", "caller"];
const SOURCE_PARAMETERS: [&str; 2] = ["eventSource", "source"];
const RTP_CHANNEL: &str = "UnicastRTP/";

impl Hub {
    /// The URI of the channel that the program calls so.
    pub(super) fn uri_of_channel(&self, id_or_name: &str) -> String {
        let mut resources = self.resources.iter();
        let is_named = |it: &Resource| it.is_recovered && it.text("name") == id_or_name;
        let named = id_or_name
            .contains('/')
            .then(|| resources.find(|(_, it)| is_named(it)));
        named
            .flatten()
            .map_or_else(|| format!("{CHANNEL}{id_or_name}"), |(uri, _)| uri.clone())
    }

    pub(super) fn named_in_parameters(&self, request: &Request) -> Vec<String> {
        let channels = CHANNEL_PARAMETERS.iter().flat_map(|it| request.list(it));
        let sources = SOURCE_PARAMETERS.iter().flat_map(|it| request.list(it));
        channels
            .map(|it| self.uri_of_channel(&it))
            .chain(sources)
            .collect()
    }

    fn recovered(&self, uri: &str) -> Option<&Resource> {
        self.resources.get(uri).filter(|it| it.is_recovered)
    }

    fn real_id(&self, id_or_name: &str) -> Option<String> {
        let channel = self.recovered(&self.uri_of_channel(id_or_name));
        channel.map(Resource::present_id)
    }

    fn by_real_id(&self, id: &str) -> Option<&Resource> {
        if let Some(uri) = self.real_ids.get(id) {
            return self.resources.get(uri);
        }
        let uri = format!("{CHANNEL}{}", id.strip_suffix(CHANNEL_ID_SUFFIX)?);
        self.recovered(&uri).filter(|it| it.real_id.is_none())
    }

    /// The ID that the program knows for a channel of the present Asterisk.
    pub(super) fn known_id<'a>(&'a self, real_id: &'a str) -> &'a str {
        self.by_real_id(real_id).map_or(real_id, |it| it.text("id"))
    }

    /// The present Asterisk has the recovered channel under this ID.
    pub(super) fn set_real_id(&mut self, uri: &str, id: &str) {
        let Some(channel) = self.resources.get_mut(uri) else {
            return;
        };
        let is_usual = id.strip_suffix(CHANNEL_ID_SUFFIX) == Some(id_of(uri));
        let before = std::mem::replace(&mut channel.real_id, (!is_usual).then(|| id.into()));
        self.forget_real_id(uri, before.as_deref());
        if !is_usual {
            self.real_ids.insert(id.into(), uri.into());
        }
    }

    /// Another channel may have the ID by now.
    pub(super) fn forget_real_id(&mut self, uri: &str, id: Option<&str>) {
        if let Some(id) = id.filter(|id| self.real_ids.get(*id).is_some_and(|it| it == uri)) {
            self.real_ids.remove(id);
        }
    }

    pub(super) fn for_asterisk(&self, mut request: Request) -> Request {
        if request.is(Action::Continue) {
            request = self.with_own_step(request);
        }
        let real = match request.segments()[..] {
            ["channels", id, ..] => self.real_id(id).map(|it| (1, it)),
            ["bridges", _, "videoSource", id] => self.real_id(id).map(|it| (3, it)),
            ["recordings", "live", name, ..] => {
                let uri = self.real_activity_uri(&format!("{RECORDING}{name}"));
                uri.map(|it| (2, id_of(&it).to_owned()))
            }
            _ => None,
        };
        if let Some((at, segment)) = real {
            request.path[at] = segment;
        }
        for name in CHANNEL_PARAMETERS.into_iter().chain(SOURCE_PARAMETERS) {
            let scheme = if SOURCE_PARAMETERS.contains(&name) {
                CHANNEL
            } else {
                ""
            };
            let known = request.list(name);
            let real = known.iter().map(|entry| {
                let id = entry.strip_prefix(scheme).and_then(|it| self.real_id(it));
                id.map_or_else(|| entry.clone(), |id| format!("{scheme}{id}"))
            });
            let real: Vec<_> = real.collect();
            if real != known {
                request = request.with(name, real.join(","));
            }
        }
        request
    }

    /// Asterisk takes the missing parts of a target from the channel's place, which is the sidecar's dialplan. That goes on to the next step by itself.
    fn with_own_step(&self, request: Request) -> Request {
        let has = |name| request.get(name).is_some();
        let is_relative = !has("context")
            && (has("extension")
                || has("label")
                || request.get("priority").is_some_and(|it| it != "0"));
        let channel = self.recovered(&self.uri_of_channel(&request.path[1]));
        let Some(step) = channel
            .filter(|_| is_relative)
            .map(|it| &it.snapshot["dialplan"])
        else {
            return request;
        };
        let extension = request
            .get("extension")
            .unwrap_or_else(|| text(step, "exten").into());
        request
            .with("context", text(step, "context"))
            .with("extension", extension)
    }

    /// Makes an event or a response that of the Asterisk which the program knows. Returns whether it has changed.
    pub(super) fn translate(&mut self, value: &mut Value) -> bool {
        match value {
            Value::String(text) => {
                let (scheme, id) = text
                    .strip_prefix(CHANNEL)
                    .map_or(("", &**text), |id| (CHANNEL, id));
                let known = self
                    .by_real_id(id)
                    .map(|it| format!("{scheme}{}", it.text("id")));
                known.map(|it| *text = it).is_some()
            }
            Value::Array(entries) => entries
                .iter_mut()
                .fold(false, |any, it| self.translate(it) | any),
            Value::Object(members) => {
                let is_changed = self.translate_object(members);
                members
                    .values_mut()
                    .fold(is_changed, |any, it| self.translate(it) | any)
            }
            _ => false,
        }
    }

    fn translate_object(&mut self, members: &mut Map<String, Value>) -> bool {
        let text_of = |name: &str| members.get(name).and_then(Value::as_str);
        let mut changes: Vec<(&str, Value)> = Vec::new();
        for name in ["asterisk_id", "entity_id"] {
            changes.extend(text_of(name).map(|id| (name, self.first_asterisk_id(id).into())));
        }
        let (id, name) = (
            text_of("id").unwrap_or_default(),
            text_of("name").unwrap_or_default(),
        );
        if members.contains_key("dialplan") {
            changes.extend(self.relayed_channel(name, members.get("channelvars")));
            if let Some(known) = self.by_real_id(id) {
                let is_own_step = text(&members["dialplan"], "context") == self.settings.context;
                let names = ["name", "creationtime", "protocol_id"]
                    .into_iter()
                    .chain(is_own_step.then_some("dialplan"));
                changes.extend(names.filter_map(|it| Some((it, known.snapshot.get(it)?.clone()))));
            }
        } else if members.contains_key("bridge_type") {
            let known = self
                .recovered(&format!("{BRIDGE}{id}"))
                .and_then(|it| it.snapshot.get("creationtime"));
            changes.extend(known.map(|it| ("creationtime", it.clone())));
        } else if members.contains_key("format") && members.contains_key("target_uri") {
            let uri = format!("{RECORDING}{name}");
            let orphan = || self.orphans.iter().find(|it| it.real_uri() == uri);
            let recording = self.activity(&uri).or_else(orphan);
            if let Some(recording) = recording.filter(|it| it.recoveries > 0) {
                changes.push(("name", id_of(&recording.uri).into()));
                let seconds = members.get("duration").and_then(Value::as_u64);
                changes.extend(
                    seconds.map(|it| ("duration", (it + recording.earlier_ms / 1000).into())),
                );
            }
        } else if text_of("variable") == Some("BRIDGEPEER") {
            changes.extend(text_of("value").map(|it| ("value", self.known_names(it).into())));
        } else if let Some((variable, channel)) = text_of("variable").zip(members.get("channel")) {
            let relay = self.relay_of(text(channel, "name"));
            let value = relay.and_then(|(local, ..)| relay_variable(variable, local));
            changes.extend(value.map(|it| ("value", it)));
        }
        let mut is_changed = false;
        for (name, value) in changes {
            is_changed |= members.insert(name.into(), value.clone()) != Some(value);
        }
        is_changed
    }

    fn first_asterisk_id(&mut self, id: &str) -> String {
        if self.asterisk_id.is_none() {
            let record = Arc::new(Record::Asterisk { id: id.into() });
            self.effects
                .push(Effect::Save(ASTERISK.into(), Some(record)));
        }
        self.asterisk_id.get_or_insert_with(|| id.into()).clone()
    }

    fn known_names(&self, names: &str) -> String {
        let known = names.split(',').map(|name| {
            let mut channels = self.resources.values().filter(|it| it.is_recovered);
            let channel = channels.find(|it| !name.is_empty() && it.real_name == name);
            channel.map_or(name, |it| it.text("name"))
        });
        known.collect::<Vec<_>>().join(",")
    }

    /// For Asterisk's name of a channel whose RTP passes a relay: that relay, the `external_host` for which it stands, and the end of the name.
    fn relay_of<'a>(&'a self, name: &'a str) -> Option<(SocketAddr, &'a str, &'a str)> {
        let (address, rest) = name.strip_prefix(RTP_CHANNEL)?.rsplit_once('-')?;
        let local = address.parse().ok()?;
        Some((local, self.relayed_hosts.get(&local)?, rest))
    }

    /// The name and the variables of a channel whose RTP passes a relay. The bot is to send there.
    fn relayed_channel(&self, name: &str, variables: Option<&Value>) -> Vec<(&'static str, Value)> {
        let Some((local, host, rest)) = self.relay_of(name) else {
            return Vec::new();
        };
        let mut changes = vec![("name", format!("{RTP_CHANNEL}{host}-{rest}").into())];
        if let Some(Value::Object(mut variables)) = variables.cloned() {
            for (name, value) in &mut variables {
                *value = relay_variable(name, local).unwrap_or(value.take());
            }
            changes.push(("channelvars", variables.into()));
        }
        changes
    }

    /// The response to a request for a channel's variables. Returns whether it has changed.
    pub(super) fn translate_variables(&self, request: &Request, response: &mut Value) -> bool {
        let name = request.get("variable").unwrap_or_default();
        let values: Vec<(&String, &mut Value)> = match request.segments()[..] {
            ["channels", _, "variable"] => {
                Vec::from_iter(response.get_mut("value").map(|it| (&name, it)))
            }
            ["channels", _, "variables"] => {
                let variables = response.get_mut("variables").and_then(Value::as_object_mut);
                variables.into_iter().flatten().collect()
            }
            _ => return false,
        };
        let Some(channel) = self.resources.get(&self.uri_of_channel(&request.path[1])) else {
            return false;
        };
        let mut is_changed = false;
        for (name, value) in values {
            let known = match (name.as_str(), value.as_str()) {
                (_, None) => None,
                ("BRIDGEPEER", Some(names)) => Some(self.known_names(names).into()),
                ("CHANNEL" | "CHANNEL(name)", _) => Some(channel.text("name").into()),
                _ => (channel.relay.as_ref()).and_then(|it| relay_variable(name, it.local)),
            };
            if let Some(known) = known {
                (*value, is_changed) = (known, true);
            }
        }
        is_changed
    }

    /// Puts the filters that the hub applies into ARI's objects of applications.
    pub(super) fn show_filters(&self, response: &mut Value) -> bool {
        if let Value::Array(entries) = response {
            return entries
                .iter_mut()
                .fold(false, |any, it| self.show_filters(it) | any);
        }
        let registration = self.applications.get(text(response, "name"));
        let Some(registration) = registration.filter(|_| response.get("events_allowed").is_some())
        else {
            return false;
        };
        let list = |kinds: &[String]| kinds.iter().map(|it| json!({"type": it})).collect();
        response["events_allowed"] = list(&registration.record.allowed_events);
        response["events_disallowed"] = list(&registration.record.disallowed_events);
        true
    }
}

fn relay_variable(name: &str, local: SocketAddr) -> Option<Value> {
    match name {
        "UNICASTRTP_LOCAL_ADDRESS" => Some(local.ip().to_string().into()),
        "UNICASTRTP_LOCAL_PORT" => Some(local.port().to_string().into()),
        _ => None,
    }
}
