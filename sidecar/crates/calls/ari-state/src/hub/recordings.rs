//! A recording goes on in a file of its own after each takeover, since the earlier one may not have reached this node yet. When it ends, the parts
//! become one file under its name. Only then is the program told, of this and of all that has happened to the channel since.

use super::tasks::{OnFailure, Step, Then};
use super::{Effect, Hub, id_of, losses};
use crate::record::{Activity, CHANNEL, RECORDING, part_name};
use crate::request::Request;

/// Limit on [`Hub::orphans`].
const MAX_ORPHANS: usize = 1024;

/// The files of one recording, below Asterisk's folder for those of ARI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecordingParts {
    /// In their order, without extensions. The first is the recording's name.
    pub names: Vec<String>,
    /// As the program has named it.
    pub format: String,
    /// An older file of the first name is that of an earlier recording.
    pub started_at_ms: u64,
    /// The recording was to be appended to such a file.
    pub is_appended: bool,
    /// This node's Asterisk has written the last part. If that is missing, the program has discarded the recording.
    pub has_ended_here: bool,
}

#[derive(Debug)]
pub(super) struct Joining {
    /// The URI of the channel or bridge.
    target: String,
    phones: Vec<String>,
    /// Each with its application and type.
    events: Vec<([String; 2], String)>,
}

impl Joining {
    pub(super) fn holds(&self, uri: &str) -> bool {
        self.target == uri
    }

    pub(super) fn hold(&mut self, header: [&str; 2], event: String) {
        self.events.push((header.map(Into::into), event));
    }
}

impl Hub {
    /// Returns the URI of the recording's channel or bridge, if the event has to wait for its file.
    pub(super) fn on_recording_finished(&mut self, real_uri: &str) -> Option<String> {
        if let Some(at) = self.orphans.iter().position(|it| it.real_uri() == real_uri) {
            let orphan = self.orphans.remove(at)?;
            return self
                .joining
                .get(id_of(&orphan.uri))
                .map(|it| it.target.clone());
        }
        let (target, _) = self.find_activity(real_uri)?;
        let activity = self.activity(real_uri)?.clone();
        self.join_parts(&target, &activity, true).then_some(target)
    }

    /// The activity's channel or bridge has ended. Asterisk ends a recording with it, and may send no event for that.
    pub(super) fn on_target_ended(&mut self, target: &str, activity: Activity) {
        if self.join_parts(target, &activity, true) {
            if self.orphans.len() == MAX_ORPHANS {
                self.orphans.pop_front();
            }
            self.orphans.push_back(activity);
        }
    }

    /// The steps that ask whether the application's recordings in parts have ended unseen.
    pub(super) fn recording_checks(&self, application: &str) -> Vec<Step> {
        let own = self
            .resources
            .iter()
            .filter(|(uri, it)| it.application == application && !self.phases.contains_key(*uri));
        let recordings =
            own.flat_map(|(uri, it)| it.activities.iter().map(move |activity| (uri, activity)));
        let in_parts = recordings.filter(|(_, it)| it.recoveries > 0);
        in_parts.map(|(uri, it)| it.check(uri)).collect()
    }

    /// If the request discards a recording: the names of its earlier parts, which Asterisk does not know as such.
    pub(super) fn parts_to_discard(&self, request: &Request) -> Vec<String> {
        let ("DELETE", ["recordings", "live", name]) = (&*request.method, &request.segments()[..])
        else {
            return Vec::new();
        };
        let uri = self.real_activity_uri(&format!("{RECORDING}{name}"));
        let recoveries = uri
            .and_then(|it| self.activity(&it))
            .map_or(0, |it| it.recoveries);
        (0..recoveries).map(|it| part_name(name, it)).collect()
    }

    pub(super) fn discard_parts(&mut self, names: &[String]) {
        let requests = names
            .iter()
            .map(|name| Request::new("DELETE", &["recordings", "stored", name]));
        self.run(
            "",
            requests.map(|it| Step(it, OnFailure::GoOn)).collect(),
            Then::Nothing,
        );
    }

    /// Returns whether the activity is a recording with several parts.
    pub(super) fn join_parts(
        &mut self,
        target: &str,
        activity: &Activity,
        has_ended_here: bool,
    ) -> bool {
        let name = id_of(&activity.uri);
        if activity.recoveries == 0 || self.joining.contains_key(name) {
            return false;
        }
        let if_exists = activity.request.get("ifExists").unwrap_or_default();
        self.effects.push(Effect::JoinRecording(RecordingParts {
            names: (0..=activity.recoveries)
                .map(|it| part_name(name, it))
                .collect(),
            format: activity.request.get("format").unwrap_or_default(),
            started_at_ms: activity.started_at_ms.unwrap_or_default(),
            is_appended: if_exists.eq_ignore_ascii_case("append"),
            has_ended_here,
        }));
        let joining = Joining {
            target: target.into(),
            phones: self.losses.phones_of_recording(&activity.uri),
            events: Vec::new(),
        };
        self.joining.insert(name.into(), joining);
        true
    }

    /// The result of [`Effect::JoinRecording`] for the recording of this name.
    pub fn on_joined(&mut self, name: &str, is_whole: bool) {
        let Some(Joining {
            target,
            phones,
            events,
        }) = self.joining.remove(name)
        else {
            return;
        };
        if !is_whole {
            self.report_phones(phones, losses::NOT_JOINED);
        }
        for ([application, kind], event) in events {
            self.deliver(&application, &kind, &target, event);
        }
    }

    /// Whether the recording is stopped, and the event of its end is on its way. None comes from an empty bridge.
    fn is_about_to_be_joined(&self, name: &str) -> bool {
        let real_uri = self.real_activity_uri(&format!("{RECORDING}{name}"));
        let Some((uri, at)) = real_uri.and_then(|it| self.find_activity(&it)) else {
            return false;
        };
        self.resources.get(&uri).is_some_and(|target| {
            let recording = &target.activities[at];
            let has_events = uri.starts_with(CHANNEL) || target.members().next().is_some();
            has_events && recording.is_stopped && recording.recoveries > 0
        })
    }

    /// Whether the request would find a recording in parts, or write to its file.
    pub(super) fn awaits_joining(&self, request: &Request) -> bool {
        match request.segments()[..] {
            ["recordings", "stored"] => !self.joining.is_empty(),
            ["recordings", "stored", name, ..] => self.joining.contains_key(name),
            ["channels" | "bridges", _, "record"] => {
                let name = request.get("name").unwrap_or_default();
                self.joining.contains_key(&name) || self.is_about_to_be_joined(&name)
            }
            _ => false,
        }
    }
}
