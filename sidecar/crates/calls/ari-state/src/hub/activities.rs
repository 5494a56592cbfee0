//! Playbacks, recordings, music and tones: how far each has got, and how it goes on.

use serde_json::Value;

use super::tasks::{OnFailure, Step, Then};
use super::{Hub, Now, id_of};
use crate::record::{Activity, BRIDGE, CHANNEL, PLAYBACK, RECORDING, text};
use crate::request::Request;

/// Limit on the activities of one channel or bridge.
const MAX_ACTIVITIES: usize = 256;
/// What Asterisk skips by `forward` and `reverse`, unless the playback has `skipms`.
const DEFAULT_SKIP_MS: u64 = 3000;

impl Activity {
    /// Asterisk's URI for it.
    pub(super) fn real_uri(&self) -> String {
        self.real_name()
            .map_or_else(|| self.uri.clone(), |name| format!("{RECORDING}{name}"))
    }

    /// The request that reads or stops it, by the name that the program knows.
    pub(super) fn own_request(&self, method: &str) -> Request {
        match self.uri.split_once(':') {
            Some(("playback", id)) => Request::new(method, &["playbacks", id]),
            Some((_, name)) if method == "GET" => {
                Request::new(method, &["recordings", "live", name])
            }
            Some((_, name)) => Request::new("POST", &["recordings", "live", name, "stop"]),
            None => Request::new(method, &self.request.segments()),
        }
    }

    /// Asks Asterisk whether it has ended.
    pub(super) fn check(&self, target: &str) -> Step {
        Step(
            self.own_request("GET"),
            OnFailure::Finished(target.into(), self.uri.clone()),
        )
    }

    /// Whether Asterisk has begun it, with or without an event.
    fn has_begun(&self) -> bool {
        self.has_started || self.started_at_ms.is_some()
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.request.get(name)?.parse().ok()
    }

    /// The request by which a new Asterisk goes on with it.
    fn continuation(&mut self) -> Request {
        let mut request = self.request.clone();
        if let Some(id) = self.uri.strip_prefix(PLAYBACK) {
            request.path.truncate(3);
            return request
                .with("playbackId", id)
                .with("offsetms", self.position_ms.to_string());
        }
        if !self.has_events() {
            return request;
        }
        if self.has_begun() {
            self.recoveries += 1;
            self.earlier_ms += std::mem::take(&mut self.position_ms);
            // The file of a part that a later failover has interrupted is kept.
            request = request.with("beep", "false").with("ifExists", "append");
        }
        if let Some(limit) = self.number("maxDurationSeconds").filter(|it| *it > 0) {
            let left = limit.saturating_sub(self.earlier_ms / 1000).max(1);
            request = request.with("maxDurationSeconds", left.to_string());
        }
        request.with("name", self.real_name().unwrap_or_default())
    }
}

impl Hub {
    /// `snapshot` is the response. Returns the activity's URI.
    pub(super) fn add_activity(
        &mut self,
        now: Now,
        target: &str,
        request: Request,
        snapshot: &Value,
    ) -> Option<String> {
        let uri = match &**request.path.get(2)? {
            "play" => format!("{PLAYBACK}{}", text(snapshot, "id")),
            "record" => format!("{RECORDING}{}", text(snapshot, "name")),
            indication => indication.to_owned(),
        };
        let activities = &mut self.resources.get_mut(target)?.activities;
        activities.retain(|it| it.uri != uri);
        if request.method == "POST" {
            let mut activity = Activity {
                uri: uri.clone(),
                snapshot: snapshot.clone(),
                request,
                ..Activity::default()
            };
            activity.position_ms = activity.number("offsetms").unwrap_or(0);
            // It begins at once, and without an event if the bridge is still empty.
            if uri.starts_with(RECORDING) && target.starts_with(BRIDGE) {
                activity.started_at_ms = Some(now.unix_ms());
                activity.running_since_ms = activity.started_at_ms;
            }
            if activity.has_events() {
                self.targets.insert(uri.clone(), target.into());
            }
            activities.push(activity);
        }
        if activities.len() > MAX_ACTIVITIES {
            self.targets.remove(&activities.remove(0).real_uri());
        }
        self.save(target);
        if target.starts_with(BRIDGE) {
            self.watch_activities(now, target);
        }
        Some(uri)
    }

    /// The URI of the resource, and the place among its activities.
    pub(super) fn find_activity(&self, real_uri: &str) -> Option<(String, usize)> {
        let target = self.targets.get(real_uri)?;
        let mut activities = self.resources.get(target)?.activities.iter();
        Some((
            target.clone(),
            activities.position(|it| it.real_uri() == real_uri)?,
        ))
    }

    pub(super) fn activity(&self, real_uri: &str) -> Option<&Activity> {
        let (target, at) = self.find_activity(real_uri)?;
        self.resources.get(&target)?.activities.get(at)
    }

    /// Asterisk's URI for the playback or recording that the program knows by `uri`.
    pub(super) fn real_activity_uri(&self, uri: &str) -> Option<String> {
        let candidates = self.targets.range(uri.to_owned()..);
        let candidates = candidates.take_while(|(real, _)| real.starts_with(uri));
        let mut candidates = candidates.map(|(real, _)| real);
        let is_wanted = |real: &&String| self.activity(real).is_some_and(|it| it.uri == uri);
        candidates.find(is_wanted).cloned()
    }

    pub(super) fn index_activities(&mut self, target: &str) {
        let activities = self
            .resources
            .get(target)
            .into_iter()
            .flat_map(|it| &it.activities);
        let uris = activities.filter(|it| it.has_events());
        self.targets
            .extend(uris.map(|it| (it.real_uri(), target.to_owned())));
    }

    pub(super) fn clear_activities(&mut self, target: &str) {
        let Some(resource) = self.resources.get_mut(target) else {
            return;
        };
        for activity in std::mem::take(&mut resource.activities) {
            self.forget_activity(&activity.real_uri());
            self.on_target_ended(target, activity);
        }
    }

    pub(super) fn on_ended_unseen(&mut self, real_uri: &str) {
        let Some((target, at)) = self.find_activity(real_uri) else {
            return;
        };
        if let Some(resource) = self.resources.get_mut(&target) {
            let activity = resource.activities.remove(at);
            self.forget_activity(real_uri);
            self.on_target_ended(&target, activity);
            self.save(&target);
        }
    }

    fn forget_activity(&mut self, real_uri: &str) {
        self.targets.remove(real_uri);
        self.repeated.remove(&start_of(real_uri));
    }

    pub(super) fn on_activity_event(&mut self, now: Now, kind: &str, real_uri: &str) {
        let Some((target, at)) = self.find_activity(real_uri) else {
            return;
        };
        let Some(resource) = self.resources.get_mut(&target) else {
            return;
        };
        let activities = &mut resource.activities;
        let activity = &mut activities[at];
        if kind.ends_with("Started") {
            activity.has_started = true;
            if kind == "RecordingStarted" {
                activity.started_at_ms.get_or_insert(now.unix_ms());
            }
            activity.running_since_ms = (!activity.is_paused).then(|| now.unix_ms());
            let steps = pauses(activity);
            // Either takes the place of a channel's music or tone.
            if target.starts_with(CHANNEL) {
                let earlier: Vec<_> = activities
                    .drain(..at)
                    .filter(Activity::has_events)
                    .collect();
                activities.splice(..0, earlier);
            }
            self.run(&target, steps, Then::Nothing);
        } else if kind == "PlaybackContinuing" {
            let rest = activity.request.list("media").into_iter().skip(1).collect();
            activity.request.set_list("media", rest);
            (
                activity.has_started,
                activity.running_since_ms,
                activity.position_ms,
            ) = (false, None, 0);
            self.repeated.remove(&start_of(real_uri));
        } else {
            activities.remove(at);
            self.forget_activity(real_uri);
        }
        self.save(&target);
    }

    /// Asterisk has accepted a request that stops, pauses, mutes or moves an activity.
    pub(super) fn on_control(&mut self, now: Now, request: &Request) {
        let (uri, operation) = match request.segments()[..] {
            ["playbacks", id, ..] => (format!("{PLAYBACK}{id}"), request.get("operation")),
            [_, _, name, ..] => (format!("{RECORDING}{name}"), request.path.get(3).cloned()),
            _ => return,
        };
        let real_uri = self.real_activity_uri(&uri);
        let Some((target, at)) = real_uri.and_then(|it| self.find_activity(&it)) else {
            return;
        };
        let is_on = request.method == "POST";
        self.update(&target, |resource| {
            let it = &mut resource.activities[at];
            let skip = it.number("skipms").filter(|it| *it > 0);
            let skip = skip.unwrap_or(DEFAULT_SKIP_MS);
            it.halt(now.unix_ms());
            match operation.as_deref() {
                Some("pause") => it.is_paused = is_on,
                Some("unpause") => it.is_paused = false,
                Some("mute") => it.is_muted = is_on,
                Some("restart") => it.position_ms = 0,
                Some("forward") => it.position_ms = it.position_ms.saturating_add(skip),
                Some("reverse") => it.position_ms = it.position_ms.saturating_sub(skip),
                _ => it.is_stopped = true,
            }
            it.running_since_ms = (it.has_begun() && !it.is_paused).then(|| now.unix_ms());
        });
    }

    /// The steps by which a new Asterisk goes on with those of a resource's activities that are `wanted`.
    pub(super) fn continue_activities(
        &mut self,
        now: Now,
        target: &str,
        is_wanted: fn(&Activity) -> bool,
    ) -> Vec<Step> {
        let phones = self.phones_with(target);
        let resource = self.resources.get_mut(target);
        let activities = resource.into_iter().flat_map(|it| &mut it.activities);
        let (mut steps, mut stopped) = (Vec::new(), Vec::new());
        for activity in activities.filter(|it| is_wanted(it)) {
            if activity.is_stopped {
                stopped.push(activity.uri.clone());
                continue;
            }
            self.targets.remove(&activity.real_uri());
            if activity.uri.starts_with(RECORDING) {
                self.losses.note_recording(&activity.uri, phones.clone());
            }
            let on_failure = OnFailure::EndActivity(activity.uri.clone());
            steps.push(Step(activity.continuation(), on_failure));
            if activity.has_started {
                self.repeated.insert(start_of(&activity.real_uri()));
            }
        }
        self.index_activities(target);
        for uri in stopped {
            self.end_activity(now, target, &uri, "done");
        }
        self.save(target);
        steps
    }

    /// Tells the program that an activity is over, in the state `done` or `failed`.
    pub(super) fn end_activity(&mut self, now: Now, target: &str, uri: &str, state: &str) {
        let Some(resource) = self.resources.get_mut(target) else {
            return;
        };
        let Some(at) = resource.activities.iter().position(|it| it.uri == uri) else {
            return;
        };
        let (mut activity, application) =
            (resource.activities.remove(at), resource.application.clone());
        self.forget_activity(&activity.real_uri());
        self.save(target);
        let Some(mut snapshot) = activity.snapshot.as_object().cloned() else {
            return;
        };
        snapshot.insert("state".into(), state.into());
        let (kind, member) = match (uri.starts_with(PLAYBACK), state) {
            (true, _) => ("PlaybackFinished", "playback"),
            (false, "done") => ("RecordingFinished", "recording"),
            (false, _) => ("RecordingFailed", "recording"),
        };
        if kind == "RecordingFinished" {
            activity.halt(now.unix_ms());
            let seconds = (activity.earlier_ms + activity.position_ms) / 1000;
            snapshot.insert("duration".into(), seconds.into());
        }
        let uri = if self.join_parts(target, &activity, false) {
            target
        } else {
            ""
        };
        self.announce(now, &application, kind, uri, [(member, snapshot.into())]);
    }

    /// The resource that a request's path names.
    pub(super) fn target_of(&self, request: &Request) -> Option<String> {
        let activity = match request.segments()[..] {
            ["channels", channel, ..] => return Some(self.uri_of_channel(channel)),
            ["bridges", id, ..] => return Some(format!("{BRIDGE}{id}")),
            ["playbacks", id, ..] => format!("{PLAYBACK}{id}"),
            ["recordings", "live", name, ..] => format!("{RECORDING}{name}"),
            _ => return None,
        };
        self.targets
            .get(&self.real_activity_uri(&activity)?)
            .cloned()
    }
}

fn start_of(real_uri: &str) -> (String, String) {
    let kind = if real_uri.starts_with(PLAYBACK) {
        "PlaybackStarted"
    } else {
        "RecordingStarted"
    };
    (kind.into(), real_uri.into())
}

/// Asterisk pauses and mutes only what has started.
fn pauses(activity: &Activity) -> Vec<Step> {
    let name = id_of(&activity.uri);
    let operations = [("pause", activity.is_paused), ("mute", activity.is_muted)];
    let request = |operation| {
        if activity.uri.starts_with(PLAYBACK) {
            Request::new("POST", &["playbacks", name, "control"]).with("operation", operation)
        } else {
            Request::new("POST", &["recordings", "live", name, operation])
        }
    };
    let due = operations.into_iter().filter(|(_, is_on)| *is_on);
    due.map(|(it, _)| Step(request(it), OnFailure::GoOn))
        .collect()
}
