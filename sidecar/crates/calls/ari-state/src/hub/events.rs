//! What the hub learns from Asterisk's events, which of them the program must not see, and those that a dead Asterisk still owes it.

use serde_json::{Value, json};

use super::applications::subscription_key;
use super::restoration::Phase;
use super::{Hub, Now, id_of};
use crate::RECOVERED_ARGUMENT;
use crate::record::{BRIDGE, CHANNEL, PLAYBACK, RECORDING, Resource, text};

/// Limit on [`Hub::recent`].
const MAX_RECENT: usize = 4096;
/// Q.850, as in the BYE of a lost call.
pub(super) const TEMPORARY_FAILURE: (u16, &str) = (41, "Temporary failure");
pub(super) const NORMAL_CLEARING: (u16, &str) = (16, "Normal Clearing");

/// An event whose IDs are those that the program knows.
struct Event<'a> {
    application: &'a str,
    kind: &'a str,
    /// The URI of its channel; empty if it has none.
    channel: &'a str,
    /// Asterisk's URI for its playback, recording or channel, or else its bridge's.
    subject: &'a str,
    json: &'a Value,
}

impl Hub {
    /// An event on the application's websocket.
    pub fn on_event(&mut self, now: Now, application: &str, text_of_event: String) {
        let Ok(mut json) = serde_json::from_str::<Value>(&text_of_event) else {
            return self.deliver(application, "", "", text_of_event);
        };
        let kind = text(&json, "type").to_owned();
        let real_name = text(&json["channel"], "name").to_owned();
        let is_own_dialplan =
            text(&json["channel"]["dialplan"], "context") == self.settings.context;
        let activity = uri_in(&json, "playback", PLAYBACK, "id");
        let activity = activity.or_else(|| uri_in(&json, "recording", RECORDING, "name"));
        let is_changed = self.translate(&mut json);
        let channel = uri_in(&json, "channel", CHANNEL, "id");
        let channel = channel.or_else(|| uri_in(&json, "peer", CHANNEL, "id"));
        let subject = activity.or(channel.clone());
        let subject = subject.or_else(|| uri_in(&json, "bridge", BRIDGE, "id"));
        let event = Event {
            application,
            kind: &kind,
            channel: &channel.unwrap_or_default(),
            subject: &subject.unwrap_or_default(),
            json: &json,
        };
        if kind == "StasisStart" && self.on_return(&event, real_name) {
            return;
        }
        if self.is_internal(&event) || (is_own_dialplan && self.is_from_own_dialplan(&event)) {
            return;
        }
        if !self.is_repeated(&event) {
            let text = if is_changed {
                json.to_string()
            } else {
                text_of_event
            };
            let joined =
                (kind == "RecordingFinished").then(|| self.on_recording_finished(event.subject));
            let uri = joined.flatten();
            self.deliver(
                application,
                &kind,
                uri.as_deref().unwrap_or(event.channel),
                text,
            );
        }
        if kind == "ApplicationReplaced" {
            self.on_replaced(application);
        } else if self.is_listed(application) {
            self.observe(now, &event);
        }
    }

    /// Returns whether this `StasisStart` is that of a channel which has been in the application before.
    fn on_return(&mut self, event: &Event, real_name: String) -> bool {
        let resource = self.resources.get_mut(event.channel);
        let was_in_stasis = resource.filter(|it| it.is_recovered).is_some_and(|it| {
            it.real_name = real_name;
            it.is_in_stasis
        });
        match self.phases.get_mut(event.channel) {
            Some(phase @ (Phase::Away(_) | Phase::Making)) if was_in_stasis => *phase = Phase::Back,
            Some(Phase::Making) => {
                self.phases.remove(event.channel);
                return false;
            }
            // Its program has been told that it is lost.
            _ if event.json["args"] == json!([RECOVERED_ARGUMENT]) => {
                if !was_in_stasis {
                    self.release_unknown(id_of(event.channel));
                }
            }
            _ => return false,
        }
        true
    }

    /// Whether the event comes only from the hub's or the sidecar's own work.
    fn is_internal(&self, event: &Event) -> bool {
        if event.kind == "ChannelVarset" && text(event.json, "variable").contains("PBXHA_") {
            return true;
        }
        if self.phases.get(event.channel).is_some_and(Phase::is_absent) {
            return true;
        }
        let channels = ["channel", "caller", "peer"].map(|it| &event.json[it]);
        let mut subjects = channels.into_iter().chain([&event.json["device_state"]]);
        if subjects.any(|it| is_own_channel(text(it, "name"))) {
            return true;
        }
        // The hub subscribes to each recovered channel, to see its end.
        let registration = self.applications.get(event.application);
        if registration.is_some_and(|it| it.record.has_all_events)
            || ["StasisStart", "StasisEnd", "ChannelDestroyed"].contains(&event.kind)
        {
            return false;
        }
        let is_unwanted = |it: &Resource| {
            let is_in_application = it.is_in_stasis && it.application == event.application;
            let is_subscribed = it.is_subscribed
                || it
                    .settings
                    .contains_key(&subscription_key(event.application));
            it.is_recovered && !is_subscribed && !is_in_application
        };
        let uris = channels.map(|it| format!("{CHANNEL}{}", text(it, "id")));
        let targets = ["playback", "recording"].map(|it| text(&event.json[it], "target_uri"));
        let targets = targets.into_iter().filter(|it| it.starts_with(CHANNEL));
        let named = uris.iter().map(String::as_str).chain(targets);
        let mut known = named.filter_map(|uri| self.resources.get(uri)).peekable();
        known.peek().is_some() && known.all(is_unwanted)
    }

    /// A recovered channel runs the sidecar's dialplan, also if it was originated straight into its application. Asterisk ends each dialplan with a hangup request.
    fn is_from_own_dialplan(&self, event: &Event) -> bool {
        let had_no_dialplan = |it: &Resource| it.is_originated && !it.is_in_stasis;
        match event.kind {
            "ChannelDialplan" => true,
            "ChannelHangupRequest" => self
                .resources
                .get(event.channel)
                .is_some_and(had_no_dialplan),
            _ => false,
        }
    }

    fn is_repeated(&self, event: &Event) -> bool {
        if event.kind == "ChannelDestroyed" {
            let registration = self.applications.get(event.application);
            let resource = self.resources.get(event.channel);
            return resource.is_some_and(|it| it.is_recovered && !it.is_subscribed)
                && !registration.is_some_and(|it| it.record.has_all_events);
        }
        !self.repeated.is_empty()
            && self
                .repeated
                .contains(&(event.kind.into(), event.subject.into()))
    }

    fn observe(&mut self, now: Now, event: &Event) {
        let (uri, snapshot) = (event.channel, &event.json["channel"]);
        let is_of_activity =
            event.kind.starts_with("Playback") || event.kind.starts_with("Recording");
        if is_of_activity || ["StasisEnd", "ChannelDestroyed"].contains(&event.kind) {
            if self.recent.len() == MAX_RECENT {
                self.recent.pop_front();
            }
            self.recent
                .push_back((event.kind.into(), event.subject.into()));
            self.event_count += 1;
        }
        match event.kind {
            _ if is_of_activity => self.on_activity_event(now, event.kind, event.subject),
            "StasisStart" => self.on_stasis_start(now, event),
            "StasisEnd" => {
                self.on_media_ended(now, uri);
                self.on_stasis_end(event);
            }
            "ChannelDestroyed" => self.forget_after_stasis(uri),
            "BridgeDestroyed" => self.remove(event.subject),
            "ChannelEnteredBridge" => self.on_bridge_event(event),
            "ChannelLeftBridge" => {
                self.on_media_ended(now, uri);
                self.note_deserted(uri);
                self.on_bridge_event(event);
                let bridge = uri_in(event.json, "bridge", BRIDGE, "id");
                self.watch_activities(now, &bridge.unwrap_or_default());
            }
            "ChannelStateChange" | "ChannelCallerId" => self.update(uri, |it| {
                it.snapshot = without_variables(snapshot);
                if it.is_phone() && it.text("state") == "Up" {
                    it.creation = None;
                }
            }),
            _ => {}
        }
    }

    /// No `ChannelDestroyed` will come for the channel any more.
    fn forget_after_stasis(&mut self, uri: &str) {
        if self.resources.get(uri).is_some_and(|it| it.is_in_stasis) {
            self.update(uri, |it| it.is_destroyed = true);
        } else {
            self.remove(uri);
        }
    }

    fn on_stasis_start(&mut self, now: Now, event: &Event) {
        // At a transfer, Asterisk ends the subscription to the channel that is replaced.
        if let Some(replaced) = uri_in(event.json, "replace_channel", CHANNEL, "id") {
            self.forget_after_stasis(&replaced);
        }
        let Some(registration) = self.applications.get(event.application) else {
            return;
        };
        let is_unannounced = !registration.has_client();
        if is_unannounced {
            self.on_call_without_program(now, event.application, event.channel);
        }
        let Some(resource) = self.resource(event.channel) else {
            return;
        };
        resource.snapshot = without_variables(&event.json["channel"]);
        event.application.clone_into(&mut resource.application);
        (resource.is_in_stasis, resource.is_unannounced) = (true, is_unannounced);
        if resource.is_phone() {
            resource.creation = None;
        }
        self.save(event.channel);
    }

    /// After a move, the next application's `StasisStart` may come first.
    fn on_stasis_end(&mut self, event: &Event) {
        let Some(resource) = self.resources.get(event.channel) else {
            return;
        };
        if resource.application != event.application {
            return;
        }
        let is_followed =
            resource.is_subscribed || resource.is_recovered || self.is_snooped(event.channel);
        let is_gone = resource.is_destroyed || !is_followed;
        self.leave_without_event(event.channel);
        if is_gone {
            return self.remove(event.channel);
        }
        self.clear_activities(event.channel);
        self.phases.remove(event.channel);
        self.update(event.channel, |it| {
            (it.is_in_stasis, it.obstacle) = (false, None);
        });
    }

    fn on_bridge_event(&mut self, event: &Event) {
        let snapshot = &event.json["bridge"];
        let (id, has_entered) = (text(snapshot, "id"), event.kind == "ChannelEnteredBridge");
        let (uri, entry) = (
            format!("{BRIDGE}{id}"),
            ("ChannelEnteredBridge".into(), event.channel.into()),
        );
        if text(snapshot, "bridge_class") != "stasis"
            || (has_entered && self.repeated.contains(&entry))
        {
            return;
        }
        self.repeated.remove(&entry);
        if has_entered && self.resources.contains_key(event.channel) {
            self.resource(&uri);
        }
        self.update(&uri, |it| {
            it.snapshot = without_variables(snapshot);
            event.application.clone_into(&mut it.application);
        });
        // Asterisk keeps the application subscribed if a member leaves Stasis with the bridge, which no event tells from a `removeChannel`.
        // It does not for one that has only just entered, as each has after a takeover.
        self.set_subscribed(event.application, &uri, true);
        let ends_music = !has_entered && text(snapshot, "bridge_type") == "holding";
        self.update(event.channel, |it| {
            if has_entered {
                it.bridge = Some(id.into());
            } else {
                it.bridge.take_if(|it| it == id);
            }
            it.activities.retain(|it| !ends_music || it.uri != "moh");
        });
    }

    /// Tells the program all that Asterisk would tell of a channel's end, and forgets the channel.
    pub(super) fn lose(&mut self, now: Now, uri: &str, (cause, reason): (u16, &str)) {
        let Some(resource) = self.resources.get(uri).cloned() else {
            return;
        };
        let (application, channel) = (
            &resource.application,
            ("channel", resource.snapshot.clone()),
        );
        for activity in &resource.activities {
            self.end_activity(now, uri, &activity.uri, "done");
        }
        self.leave_bridge(now, uri);
        if resource.is_in_stasis {
            self.announce(now, application, "StasisEnd", uri, [channel.clone()]);
        }
        let registration = self.applications.get(application);
        if resource.is_subscribed || registration.is_some_and(|it| it.record.has_all_events) {
            let members = [
                channel,
                ("cause", cause.into()),
                ("cause_txt", reason.into()),
            ];
            self.announce(now, application, "ChannelDestroyed", uri, members);
        }
        self.remove(uri);
    }

    /// Tells the program that the channel is no longer in its bridge.
    pub(super) fn leave_bridge(&mut self, now: Now, uri: &str) {
        let Some(resource) = self.resources.get_mut(uri) else {
            return;
        };
        let Some(bridge) = resource.bridge.take().map(|id| format!("{BRIDGE}{id}")) else {
            return;
        };
        let (application, channel) = (resource.application.clone(), resource.snapshot.clone());
        self.repeated
            .remove(&("ChannelEnteredBridge".into(), uri.into()));
        self.save(uri);
        self.remove_member(&bridge, uri);
        let Some(bridge) = self.resources.get(&bridge) else {
            return;
        };
        let members = [("channel", channel), ("bridge", bridge.snapshot.clone())];
        self.announce(now, &application, "ChannelLeftBridge", uri, members);
    }

    /// Makes an event in Asterisk's place.
    pub(super) fn announce<const N: usize>(
        &mut self,
        now: Now,
        application: &str,
        kind: &str,
        uri: &str,
        members: [(&str, Value); N],
    ) {
        let event = self.make_event(now, application, kind, members);
        self.deliver(application, kind, uri, event);
    }

    pub(super) fn make_event<const N: usize>(
        &self,
        now: Now,
        application: &str,
        kind: &str,
        members: [(&str, Value); N],
    ) -> String {
        let time = jiff::Timestamp::UNIX_EPOCH.checked_add(now.unix);
        let time = time
            .unwrap_or_default()
            .strftime("%Y-%m-%dT%H:%M:%S%.3f+0000");
        let mut event = json!({"type": kind, "application": application, "timestamp": time.to_string(), "asterisk_id": self.asterisk_id});
        for (name, value) in members {
            event[name] = value;
        }
        event.to_string()
    }
}

/// The sidecar writes the record of a takeover with a Local channel.
fn is_own_channel(name: &str) -> bool {
    name.starts_with("Local/") && name.contains("@pbxha-records")
}

fn uri_in(event: &Value, member: &str, scheme: &str, id: &str) -> Option<String> {
    Some(format!("{scheme}{}", event.get(member)?[id].as_str()?))
}

/// `calls.excludeVariables` may name any of them.
pub(super) fn without_variables(snapshot: &Value) -> Value {
    let mut snapshot = snapshot.as_object().cloned().unwrap_or_default();
    snapshot.retain(|name, _| !name.ends_with("vars"));
    snapshot.into()
}
