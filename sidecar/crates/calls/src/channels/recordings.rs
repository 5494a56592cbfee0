//! Keeps the recordings of a recovered call as they would be if its Local channels were still there. Pure.
//!
//! | after the takeover | its recordings |
//! |---|---|
//! | a phone is transferred | ignore their option `b` if their channel would have stayed in its bridge |
//! | a phone transfers its partner | go on with that partner, if they are those of Local channels |
//! | a phone is redirected | follow their option `b` again: the redirect may have been meant for the phone itself, to take a secret |
//! | a phone's own dialplan goes on | end, if they are those of Local channels |

use std::collections::{BTreeSet, VecDeque};

use pbx_asterisk::ami_client::Message;
use pbx_call_state::application::DIAL;
use pbx_call_state::recording::{RecordedChannel, Recording};
use pbx_syntax::arguments::argument;

use super::calls::Named;
use super::channel::Channel;
use super::variables::bare;
use super::{Channels, Effect, Write, steps};

/// The event of a transfer follows the transferer's hangup within moments.
const MAX_ENDED: usize = 64;

/// For each call of a transferer, the headers with its channel, its bridge's type and its partner.
const TRANSFERRED_CALLS: [[&str; 3]; 3] = [
    ["TransfererChannel", "BridgeType", "TransfereeChannel"],
    [
        "OrigTransfererChannel",
        "OrigBridgeType",
        "TransfereeChannel",
    ],
    [
        "SecondTransfererChannel",
        "SecondBridgeType",
        "TransferTargetChannel",
    ],
];

/// What waits for a later event.
#[derive(Debug, Default)]
pub(super) struct PendingRecordings {
    /// The last channels that have ended with a recording of a Local channel.
    ended: VecDeque<(Box<str>, Vec<Recording>)>,
    /// Redirected channels, until they come to rest. Their first steps may stop a recording by its ID.
    redirected: BTreeSet<Box<str>>,
    /// A channel may have an [`OutdatedVariable`].
    has_outdated_variables: bool,
}

/// A variable with the ID or the channel of a recording's previous part.
#[derive(Clone, Debug)]
pub struct OutdatedVariable {
    name: Box<str>,
    old: Box<str>,
    new: Box<str>,
}

impl Channels {
    /// The recordings for a phone's snapshot. `side` begins with its own channel. What is in doubt keeps its option `b`, and ends with the phone.
    pub(super) fn recordings_of(&self, side: &[&Channel], members: &[Named]) -> Vec<Recording> {
        let (phone, last) = (side[0], side.len() - 1);
        if last == 0 || side.iter().all(|it| it.state.recordings.is_empty()) {
            return phone.state.recordings.clone();
        }
        let end = self.end_of(members).map(|(_, it)| it);
        let stays_in_bridge = match end {
            Some(end) => is_kept_by_local_channel(side, end),
            None => {
                let is_partner = |it: &&Named| !std::ptr::eq(it.1, phone);
                let phones = super::calls::phones(members);
                let mut partners = phones.iter().filter(is_partner);
                !phone.state.step.as_ref().is_some_and(steps::goes_on)
                    && !partners.any(|it| transfers_by_local_channel(&self.side_of(*it)))
            }
        };
        let mut recordings = Vec::new();
        for (at, channel) in side.iter().enumerate() {
            for recording in &channel.state.recordings {
                let place = match (at, recording.channel) {
                    (0, RecordedChannel::Phone) => RecordedChannel::PhoneBehindLocal,
                    (0, RecordedChannel::FarLocal) => RecordedChannel::InnerLocal,
                    (0, earlier) => earlier,
                    _ if end.is_none() && transfers_by_local_channel(side) => {
                        RecordedChannel::Phone
                    }
                    _ if at == last => RecordedChannel::FarLocal,
                    _ => RecordedChannel::InnerLocal,
                };
                let is_known = stays_in_bridge || recording.channel.stays_in_bridge();
                recordings.push(Recording {
                    channel: if is_known {
                        place
                    } else {
                        place.leaving_bridge()
                    },
                    ..recording.clone()
                });
            }
        }
        recordings
    }

    /// Has the recording go on in its next part on this channel.
    pub(super) fn continue_recording(&mut self, name: &str, mut recording: Recording) {
        recording.recoveries += 1;
        let channel = self.channel(name);
        channel.own_recording_starts.push(recording.present_file());
        channel.state.recordings.push(recording.clone());
        self.effects.push(Effect::Record(name.into(), recording));
        self.mark_changed(name);
    }

    /// The ID of the part that [`Effect::Record`] has begun.
    pub fn on_recording_id(&mut self, name: &str, previous: &Recording, new: &str) {
        let Some(channel) = self.by_name.get_mut(name) else {
            return;
        };
        let mut recordings = channel.state.recordings.iter_mut();
        let Some(recording) =
            recordings.find(|it| it.file == previous.file && it.id == previous.id)
        else {
            return;
        };
        recording.id = new.into();
        if channel.has_moved_recording {
            self.replace_value(name, "", &previous.id, new);
        } else {
            self.renaming.rename(&previous.id, new);
        }
    }

    /// A `BlindTransfer` or an `AttendedTransfer`.
    pub(super) fn on_transfer(&mut self, event: &Message) {
        if event.only("Result") != Some("Success") || event.get("DestType") == Some("Threeway") {
            return;
        }
        for headers in TRANSFERRED_CALLS {
            if let [Some(from), Some("basic"), Some(to)] = headers.map(|it| event.only(it))
                && self.by_name.contains_key(to)
            {
                self.keep_local_recordings(from);
                let ended = &mut self.pending_recordings.ended;
                let found = ended.iter().position(|(name, _)| **name == *from);
                if let Some((_, recordings)) = found.and_then(|at| ended.remove(at)) {
                    self.channel(to).has_moved_recording = true;
                    // FreePBX finds a recording by its channel's name in an inherited variable.
                    self.replace_value(to, "__", from, to);
                    for recording in recordings {
                        self.continue_recording(to, recording.for_partner());
                    }
                }
            }
        }
    }

    /// The channel leaves its call, perhaps by a transfer.
    pub(super) fn keep_local_recordings(&mut self, name: &str) {
        let recordings = self.take_recordings(name, |it| it.channel.is_local());
        if !recordings.is_empty() {
            let ended = &mut self.pending_recordings.ended;
            ended.push_front((name.into(), recordings));
            ended.truncate(MAX_ENDED);
        }
    }

    /// The phone's Local channels would have ended.
    pub(super) fn stop_local_recordings(&mut self, name: &str) {
        let recordings = self.take_recordings(name, |it| it.channel.is_local());
        let stops = recordings
            .into_iter()
            .map(|it| Effect::StopRecording(name.into(), it.id));
        self.effects.extend(stops);
    }

    pub(super) fn on_redirect(&mut self, name: &str) {
        if self
            .channel(name)
            .state
            .recordings
            .iter()
            .any(Recording::ignores_option_b)
        {
            self.pending_recordings.redirected.insert(name.into());
        }
    }

    pub(super) fn stop_redirected_recordings(&mut self) {
        self.pending_recordings.redirected.retain(|name| {
            let Some(channel) = self.by_name.get(name).filter(|it| !it.is_ending) else {
                return false;
            };
            if channel.is_running || (channel.awaits_step() && self.redirected.contains_key(name)) {
                return true;
            }
            let recordings = channel
                .state
                .recordings
                .iter()
                .filter(|it| it.ignores_option_b());
            let stops = recordings.map(|it| Effect::StopRecording(name.clone(), it.id.clone()));
            self.effects.extend(stops);
            false
        });
    }

    /// Asterisk has done an [`Effect::StopRecording`]. If the channel still has that recording, it goes on with its option `b`.
    pub fn on_recording_stopped(&mut self, name: &str, id: &str) {
        let Some(channel) = self.by_name.get_mut(name) else {
            return;
        };
        channel.own_recording_stops += 1;
        channel.has_moved_recording = true;
        for mut recording in self.take_recordings(name, |it| *it.id == *id) {
            recording.channel = recording.channel.leaving_bridge();
            self.continue_recording(name, recording);
        }
    }

    fn take_recordings(
        &mut self,
        name: &str,
        is_wanted: impl Fn(&Recording) -> bool,
    ) -> Vec<Recording> {
        let channel = self.by_name.get_mut(name).into_iter();
        let taken = channel.flat_map(|it| it.state.recordings.extract_if(.., |it| is_wanted(it)));
        taken.collect()
    }

    /// In those of the channel's variables whose names begin with `prefix`.
    fn replace_value(&mut self, name: &str, prefix: &str, old: &str, new: &str) {
        let channel = self.channel(name);
        for (variable, value) in channel.variables.all_visible() {
            if variable.starts_with(prefix) && !old.is_empty() && **value == *old && old != new {
                channel.outdated_variables.push(OutdatedVariable {
                    name: variable.clone(),
                    old: old.into(),
                    new: new.into(),
                });
            }
        }
        self.pending_recordings.has_outdated_variables = true;
        self.update_outdated_variables(name);
    }

    /// In the whole call: a transfer's target may have inherited one before it was written.
    pub(super) fn update_outdated_variables(&mut self, name: &str) {
        if !self.pending_recordings.has_outdated_variables {
            return;
        }
        let members = self.call_of(name);
        let recordings = || members.iter().flat_map(|(_, it)| &it.state.recordings);
        let outdated = members.iter().flat_map(|(_, it)| &it.outdated_variables);
        let mut writes = Vec::new();
        // An ID is an address, which a later recording may get again.
        for variable in outdated.filter(|it| recordings().all(|other| other.id != it.old)) {
            let has_it = |(_, it): &&Named| {
                it.variables.visible(bare(&variable.name)) == Some(&variable.old)
            };
            writes.extend(members.iter().filter(has_it).map(|(channel, _)| {
                Effect::Set(Write {
                    channel: (*channel).into(),
                    variable: variable.name.clone(),
                    value: variable.new.clone(),
                })
            }));
        }
        self.effects.extend(writes);
    }
}

/// Whether the Local channel at the `end` would stay once it is in a conversation. Asterisk takes one out that has neither `/n` nor a recording.
fn is_kept_by_local_channel(side: &[&Channel], end: &Channel) -> bool {
    let steps = side.iter().filter_map(|it| it.state.step.as_ref());
    let mut targets = steps
        .filter(|it| it.runs(DIAL))
        .map(|it| argument(&it.data, 0));
    let has_option_n = |target: &str| {
        let options = target
            .strip_prefix("Local/")
            .and_then(|it| it.rsplit_once('/'));
        options.is_some_and(|(_, it)| it.contains('n'))
    };
    end.previous_bridge.is_some()
        || end.variables.get("ATTENDEDTRANSFER").is_some()
        || side[1..].iter().any(|it| !it.state.recordings.is_empty())
        || targets.any(|it| it.split('&').all(has_option_n))
}

/// Whether the phone's keys begin a transfer only on a Local channel, which then sends the other phone itself on.
fn transfers_by_local_channel(side: &[&Channel]) -> bool {
    let may_transfer = |it: &&Channel| it.status().is_some_and(|it| it.dtmf_features.contains('T'));
    side.iter().position(may_transfer).is_some_and(|at| at > 0)
}
