//! Asterisk's channels and bridges, from its events and from its answers where there is no event. Pure.
//!
//! ```text
//!  events ──► Channels ── questions ──► Status, Getvar ── answers ──► Channels ── updates ──► tracker
//! ```
//!
//! Reading order: `channel` (one), `variables` and `steps` (its dialplan), `headers` (parsing), `calls` (from channels to calls),
//! `listed` (while the events are late).

mod calls;
mod channel;
mod headers;
mod listed;
mod steps;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pbx_ari_state::mute::{Mute, MuteChange};
use pbx_asterisk::ami_client::{Message, Subscription};
use pbx_call_state::ChannelUpdate;
use pbx_call_state::application::Member;
use pbx_call_state::redial::original_channel_id;
use pbx_call_state::snapshot::{MAX_SNAPSHOT_BYTES, QueueLogEntry, Recording};
use pbx_crds::calls::CallsSpec;

use self::calls::Named;
use self::channel::{Answer, Channel, History};
pub use self::headers::FUNCTIONS;
use self::headers::{Status, is_intact};
pub use self::listed::LateChannels;
use self::variables::argument_of;
pub use self::variables::{bare, is_argument};
use crate::dialplan::{LEFT_STASIS, RECOVERED, SEED};

/// Limit on the variables of all channels together. The legs hold them once more.
const MAX_VARIABLE_BYTES: usize = 24 << 20;
/// After so many a redirected channel's application counts as unknown.
const MAX_RECHECKS: u8 = 20;

/// The events to listen to. To count and end calls, bridges are enough.
pub fn subscription(recovers: bool, capacity: usize) -> Subscription {
    #[rustfmt::skip]
    const ALL: [&str; 32] = [
        "BridgeEnter", "BridgeLeave", "Hangup", "AgentComplete", "AgentConnect", "ConfbridgeJoin", "ConfbridgeLeave", "ConfbridgeMute",
        "ConfbridgeRecord", "ConfbridgeStopRecord", "ConfbridgeUnmute", "HangupHandlerPop", "HangupHandlerPush", "HangupRequest", "MixMonitorMute",
        "MixMonitorStart", "MixMonitorStop", "NewCallerid", "NewConnectedLine", "Newchannel", "Newexten", "ParkedCall", "QueueCallerJoin", "VarSet",
        "NewAccountCode", "Pickup", "AGIExecStart", "ParkedCallSwap", "ConfbridgeStart", "AttendedTransfer", "DialBegin", "OriginateResponse",
    ];
    const CLASSES: [&str; 4] = ["call", "dialplan", "agent", "agi"];
    Subscription {
        events: if recovers { &ALL } else { &ALL[..3] },
        classes: if recovers { &CLASSES } else { &CLASSES[..1] },
        excluded: recovers.then_some(IGNORED_VARIABLES),
        capacity,
    }
}

/// Variables that Asterisk sets anew in each Dial and each bridge, and that are half of a short call's events.
const IGNORED_VARIABLES: &str = "Variable: ((BRIDGE(PEER|PVTCALLID)|DIALEDPEER(NAME|NUMBER)|(PROGRESS|RING)TIME(_MS)?|RTPAUDIOQOS[ABCDEFGHIJKLMNOPQRSTUVWXYZ]*|_?PBXHA_[0123456789]+)\r|(ANSWERED|DIALED)TIME(_MS)?\r.Value: \r)";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BridgeKind {
    /// Made by Dial, Queue, a pickup or a transfer.
    Basic,
    /// A mixing bridge of ARI.
    Stasis,
    /// A conference or a parking lot: each of its channels is in an application.
    Other,
}

#[derive(Debug)]
struct Bridge {
    kind: BridgeKind,
    members: BTreeSet<Box<str>>,
    last_left: Option<Box<str>>,
}

/// What Asterisk is asked about a channel.
#[derive(Debug, PartialEq, Eq)]
pub struct Question {
    pub channel: Box<str>,
    /// It is a phone's, whose Call-ID is not known yet.
    pub needs_call_id: bool,
}

/// What Asterisk has to do for a recovered call.
#[derive(Debug, PartialEq, Eq)]
pub enum Effect {
    /// Go on with this recording on the channel.
    Record(Box<str>, Recording),
    /// Write the end of the conversation.
    QueueLog(QueueLogEntry),
    /// Tell AMI clients.
    Announce(Continuation),
}

/// Which channel of the dead Asterisk a new one continues.
#[derive(Debug, PartialEq, Eq)]
pub struct Continuation {
    pub channel: Box<str>,
    pub unique_id: Box<str>,
    pub old_channel: Box<str>,
    pub old_unique_id: Box<str>,
}

#[derive(Debug, Default)]
pub struct Channels {
    settings: CallsSpec,
    /// The hash of the dialplan.
    dialplan: Box<str>,
    by_name: BTreeMap<Box<str>, Channel>,
    bridges: BTreeMap<Box<str>, Bridge>,
    /// Channels whose calls the tracker may not know as they are.
    changed: BTreeSet<Box<str>>,
    /// Channels that await their first step after a transfer, and how often they were asked again.
    redirected: BTreeMap<Box<str>, u8>,
    /// Phones that have been dialled, until the tracker has been told for whom.
    callees: BTreeMap<Box<str>, ChannelUpdate>,
    /// The Call-IDs of reported channels that have ended.
    ended: Vec<Box<str>>,
    /// The state of channels that are being recovered, by the number in their variable [`SEED`].
    seeds: BTreeMap<u64, ChannelUpdate>,
    /// Numbers channels and seeds.
    count: u64,
    /// Seeds up to this number were there at the last list.
    old_seeds: u64,
    variable_bytes: usize,
    effects: Vec<Effect>,
    /// Events and answers with a line break in a value, not reported yet.
    ambiguous: u64,
}

impl Channels {
    pub fn new(settings: CallsSpec) -> Self {
        Self {
            settings,
            ..Self::default()
        }
    }

    pub fn set_dialplan(&mut self, hash: &str) {
        if *self.dialplan != *hash {
            self.dialplan = hash.into();
            self.changed.extend(self.by_name.keys().cloned());
        }
    }

    /// Keeps the state of a channel that is about to be dialled; returns the value for its variable [`SEED`].
    pub fn add_seed(&mut self, known: ChannelUpdate) -> u64 {
        self.count += 1;
        self.seeds.insert(self.count, known);
        self.count
    }

    /// `now` is the Unix time.
    pub fn on_event(&mut self, now: Duration, event: &Message) -> Option<()> {
        let kind = match event.event()? {
            // After an attended transfer the caller takes the place of the phone that has dialled the lot.
            "ParkedCallSwap" => "ParkedCall",
            kind => kind,
        };
        if kind == "AttendedTransfer" {
            return self.on_attended_transfer(event);
        }
        if kind == "DialBegin" {
            return self.on_dial(event);
        }
        if kind == "ConfbridgeLeave" {
            self.by_name.get_mut(event.only("Channel")?)?.member = None;
        }
        if kind.starts_with("Confbridge") {
            return None;
        }
        let name = match kind {
            "ParkedCall" => event.get("ParkeeChannel")?,
            // The name of a bridge, which may be a caller's text, comes before the channel.
            "BridgeEnter" | "BridgeLeave" => event.only("Channel")?,
            _ => event.get("Channel")?,
        };
        match kind {
            "Newchannel" => {
                self.count += 1;
                self.remove(now, name);
                let unique_id = event.only("Uniqueid").unwrap_or_default();
                self.by_name
                    .insert(name.into(), Channel::new(self.count, unique_id));
                return None;
            }
            "Hangup" => return self.remove(now, name),
            "BridgeEnter" => {
                self.enter(now, name, event.get("BridgeUniqueid")?, bridge_kind(event));
            }
            "BridgeLeave" => return self.leave(now, name),
            _ => {}
        }
        let channel = self.by_name.get_mut(name)?;
        // A script raises one for each of its commands.
        if kind == "AGIExecStart" && !channel.on_agi_command() {
            return None;
        }
        let size = channel.variables.size();
        if kind == "HangupRequest" {
            channel.has_hung_up = true;
            return None;
        }
        self.on_channel_event(now, name, kind, event);
        let channel = self.by_name.get_mut(name)?;
        self.variable_bytes = (self.variable_bytes + channel.variables.size()).saturating_sub(size);
        // A variable changes nothing that `Status` tells, but the end of a handler may, and so may the start of Stasis.
        if kind != "VarSet" || matches!(event.get("Variable"), Some("ARGC" | "STASISSTATUS")) {
            channel.answer = Answer::Outdated;
        }
        self.mark_changed(name);
        if kind == "NewConnectedLine" {
            // The connected line of one half of a Local channel becomes the other's caller ID, without an event (`unreal_colp_redirect_indicate`).
            let other: Box<str> = self.other_half(name)?.0.into();
            self.by_name.get_mut(&other)?.answer = Answer::Outdated;
        }
        Some(())
    }

    /// Whether [`Self::recheck`] has anything to do.
    pub fn needs_recheck(&self) -> bool {
        !self.redirected.is_empty()
    }

    /// Has Asterisk asked again about redirected channels: no event says that their new application has begun.
    pub fn recheck(&mut self) {
        self.redirected.retain(|name, rechecks| {
            let Some(channel) = self.by_name.get_mut(name).filter(|it| it.awaits_step()) else {
                return false;
            };
            channel.answer = Answer::Outdated;
            self.changed.insert(name.clone());
            *rechecks += 1;
            *rechecks < MAX_RECHECKS
        });
    }

    /// Events may have been lost.
    pub fn on_gap(&mut self) {
        for channel in self.by_name.values_mut() {
            channel.state.is_complete = false;
        }
    }

    /// Asterisk's lists of bridges and channels, which correct what events have missed. Every channel is asked again.
    pub fn on_lists(&mut self, now: Duration, bridges: &[Message], rows: &[Message]) {
        let kinds: BTreeMap<_, _> = bridges
            .iter()
            .map(|row| (row.get("BridgeUniqueid"), bridge_kind(row)))
            .collect();
        let listed: BTreeMap<_, _> = rows
            .iter()
            .filter_map(|row| Some((row.get("Channel")?, row)))
            .collect();
        let gone = self
            .by_name
            .keys()
            .filter(|name| !listed.contains_key(&***name));
        for name in gone.cloned().collect::<Vec<_>>() {
            self.remove(now, &name);
        }
        for (name, row) in listed {
            let bridge = row.only("BridgeId").filter(|id| !id.is_empty());
            let channel = self.channel(name);
            channel.answer = Answer::Outdated;
            match (bridge, kinds.get(&bridge)) {
                _ if channel.bridge.as_deref() == bridge => {}
                (Some(bridge), Some(kind)) => self.enter(now, name, bridge, *kind),
                _ => drop(self.leave(now, name)),
            }
            self.mark_changed(name);
        }
        self.seeds = self.seeds.split_off(&self.old_seeds);
        self.old_seeds = self.count;
    }

    /// The channels to ask about, before [`Self::take_updates`].
    pub fn questions(&self) -> Vec<Question> {
        let members = self.changed_calls().into_iter().flatten();
        let outdated = members.filter(|(_, channel)| matches!(channel.answer, Answer::Outdated));
        let questions = outdated.map(|(name, channel)| Question {
            channel: name.into(),
            needs_call_id: channel.call_id.is_none() && calls::endpoint(name).is_some(),
        });
        questions.collect()
    }

    /// The phones whose Call-ID is not known: those that ring, or whose events were missed.
    pub fn without_call_id(&self) -> Vec<Box<str>> {
        let phones = self
            .by_name
            .iter()
            .filter(|(name, _)| calls::endpoint(name).is_some());
        phones
            .filter(|(_, it)| it.call_id.is_none())
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// The phones that have just been dialled, to be asked for their Call-IDs before [`Self::take_updates`].
    pub fn new_callees(&self) -> Vec<Box<str>> {
        let callees = self.callees.keys().filter_map(|name| self.named(name));
        let unknown = callees.filter(|(_, it)| it.call_id.is_none());
        unknown.map(|(name, _)| name.into()).collect()
    }

    /// The names of the phones' channels.
    pub fn names_by_call_id(&self) -> BTreeMap<&str, &str> {
        let all = self.by_name.iter();
        all.filter_map(|(name, it)| Some((it.call_id.as_deref()?, &**name)))
            .collect()
    }

    /// What Asterisk has answered: the channel's entry of `Status`, its Call-ID, or both.
    pub fn on_answer(&mut self, name: &str, status: Option<&Message>, call_id: Option<Box<str>>) {
        let Some(channel) = self.by_name.get_mut(name) else {
            return;
        };
        channel.call_id = call_id.or(channel.call_id.take());
        match status.map(Status::of) {
            Some(Some(status)) => channel.on_status(status),
            Some(None) => {
                channel.answer = Answer::Ambiguous;
                self.ambiguous += 1;
            }
            None => {}
        }
    }

    /// Whether [`Self::take_updates`] has anything to look at.
    pub fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Whether there is a channel whose past is not known.
    pub fn has_missed(&self) -> bool {
        self.by_name
            .values()
            .any(|it| it.history == History::Missed)
    }

    /// Whether a channel may still need the sidecar's dialplan.
    pub fn has_recovered(&self) -> bool {
        !self.seeds.is_empty() || self.by_name.values().any(|it| it.is_recovered)
    }

    /// The changed phones whose past was missed, with their Call-IDs.
    pub fn missed(&self) -> Vec<(Box<str>, Box<str>)> {
        let changed = self.changed.iter().filter(|_| self.settings.recover);
        let missed = changed
            .filter_map(|name| self.named(name))
            .filter(|(_, it)| it.history == History::Missed);
        missed
            .filter_map(|(name, it)| Some((name.into(), it.call_id.clone()?)))
            .collect()
    }

    /// What the leg of a channel from [`Self::missed`] tells of it.
    pub fn on_known(&mut self, name: &str, known: ChannelUpdate) {
        if let Some(channel) = self.by_name.get_mut(name) {
            channel.restore(known);
            channel.state.is_complete = false;
            self.variable_bytes += channel.variables.size();
        }
    }

    /// A member's state in its conference.
    pub fn on_member(&mut self, name: &str, member: Member) {
        let channel = self.by_name.get_mut(name);
        if channel.is_some_and(|channel| channel.member.replace(member) != Some(member)) {
            self.mark_changed(name);
        }
    }

    /// What ARI has done to the channel with this unique ID or name.
    pub fn on_mute(&mut self, id_or_name: &str, change: &MuteChange) -> Option<()> {
        let mut channels = self.by_name.iter_mut();
        let (name, channel) = channels.find(|(name, it)| {
            *it.unique_id == *id_or_name || name.eq_ignore_ascii_case(id_or_name)
        })?;
        let before = channel.state.mute.clone();
        channel.state.mute.apply(change);
        if before != channel.state.mute {
            self.changed.insert(name.clone());
        }
        Some(())
    }

    /// The state of each changed phone, by its Call-ID.
    pub fn take_updates(&mut self) -> Vec<(Box<str>, ChannelUpdate)> {
        let (mut updates, mut reported) = (Vec::new(), Vec::<Box<str>>::new());
        for members in self.changed_calls() {
            if let Some(more) = self.updates_of(&members) {
                updates.extend(more);
                reported.extend(members.iter().map(|(name, _)| (*name).into()));
            }
        }
        for name in reported {
            self.channel(&name).is_reported = true;
        }
        self.changed.clear();
        let ended = self.ended.drain(..).map(|call_id| {
            let linkedid = call_id.clone();
            (
                call_id,
                ChannelUpdate {
                    linkedid,
                    has_hung_up: true,
                    ..ChannelUpdate::default()
                },
            )
        });
        let callees = std::mem::take(&mut self.callees).into_iter();
        let callees = callees.filter_map(|(name, update)| {
            let channel = self.by_name.get(&name).filter(|it| !it.is_reported)?;
            Some((channel.call_id.clone()?, update))
        });
        ended.chain(callees).chain(updates).collect()
    }

    pub fn take_effects(&mut self) -> Vec<Effect> {
        std::mem::take(&mut self.effects)
    }

    /// Returns and resets the count of events and answers with a line break in a value.
    pub fn take_ambiguous(&mut self) -> u64 {
        std::mem::take(&mut self.ambiguous)
    }

    /// The Call-IDs of all phones.
    pub fn call_ids(&self) -> BTreeSet<Box<str>> {
        self.by_name
            .values()
            .filter_map(|channel| channel.call_id.clone())
            .collect()
    }

    fn on_channel_event(
        &mut self,
        now: Duration,
        name: &str,
        kind: &str,
        event: &Message,
    ) -> Option<()> {
        let is_whole = |prefix, last: &[&str]| {
            is_intact(event, prefix, last) && last.last().is_none_or(|it| event.ends_with(it))
        };
        let is_clean = match kind {
            "VarSet" => is_whole("", &["Variable", "Value"]),
            "Newexten" => is_whole("", &["Application", "AppData"]),
            "HangupHandlerPush" => is_whole("", &["Handler"]),
            "ParkedCall" => is_intact(
                event,
                "Parkee",
                &[
                    "ParkerDialString",
                    "Parkinglot",
                    "ParkingSpace",
                    "ParkingTimeout",
                ],
            ),
            _ => true,
        };
        self.ambiguous += u64::from(!is_clean);
        if kind == "VarSet" && is_clean {
            return self.on_variable(name, event);
        }
        let channel = self
            .by_name
            .get_mut(name)
            .filter(|it| it.history != History::Restoring)?;
        match kind {
            "Newexten" if is_clean => return self.on_step(now, name, event),
            "Newexten" => channel.on_step(now, None),
            _ if !is_clean => channel.state.is_complete = false,
            "HangupHandlerPush" => channel.on_hangup_handler(event.get("Handler")),
            "HangupHandlerPop" => channel.on_hangup_handler(None),
            "MixMonitorStart" => channel.on_recording_start(),
            "MixMonitorStop" => channel.on_recording_stop(),
            "MixMonitorMute" => channel.on_recording_mute(event),
            "QueueCallerJoin" => channel.on_queue_join(now, event)?,
            "AgentConnect" => channel.on_agent_connect(now, event)?,
            "AgentComplete" => channel.state.queue_call = None,
            "ParkedCall" => channel.on_parked(now, event)?,
            "Pickup" => {
                let target = event
                    .only("TargetChannel")
                    .and_then(|it| self.by_name.get(it));
                let variables = target.map(|it| it.variables.plain().to_vec());
                self.by_name
                    .get_mut(name)?
                    .on_pickup(&variables.unwrap_or_default());
            }
            _ => {}
        }
        Some(())
    }

    /// Originate raises the event without a caller.
    fn on_dial(&mut self, event: &Message) -> Option<()> {
        let (name, caller) = (
            event.only("DestChannel")?,
            self.by_name.get(event.only("Channel")?)?,
        );
        let extension = caller.state.extension.clone();
        let is_direct = self.settings.recover && calls::endpoint(event.only("Channel")?).is_some();
        let dialled = self
            .by_name
            .get_mut(name)
            .filter(|it| it.history == History::Known && !it.is_recovered)?;
        dialled.dialled_extension = Some(extension);
        let linkedid = original_channel_id(event.only("Linkedid")?);
        let ids = (linkedid, event.only("DestUniqueid")?);
        let update = ChannelUpdate {
            snapshot: is_direct.then(|| {
                calls::ringing_snapshot((name, dialled), ids, headers::inherited_settings(event))
            }),
            linkedid: linkedid.into(),
            endpoint: Some(calls::endpoint(name)?.into()),
            dialled_by: Some(event.only("Uniqueid")?.into()),
            ..ChannelUpdate::default()
        };
        self.callees.insert(name.into(), update);
        Some(())
    }

    /// After a transfer to an application, or to a phone that still rings, the transferee runs the dialplan of the transferer's channel.
    fn on_attended_transfer(&mut self, event: &Message) -> Option<()> {
        (event.only("DestType")? == "App").then_some(())?;
        let names = ["OrigTransfererChannel", "SecondTransfererChannel"].map(|it| event.only(it));
        let mut transferers = names.into_iter().filter_map(|name| self.by_name.get(name?));
        let masquerade = transferers
            .find(|it| self.conversation_of(it).is_none() && it.previous_bridge.is_none())?
            .masquerade();
        let transferee = event
            .only("TransfereeChannel")
            .or(event.only("TransferTargetChannel"))?;
        self.by_name.get_mut(transferee)?.expected_masquerade = Some(Box::new(masquerade));
        Some(())
    }

    /// That event can come after the transferee's next step. `ATTENDEDTRANSFER` comes before, but names only the transferer's first channel.
    fn on_transferer_named(&mut self, transferee: &str, first_channel: &str) -> Option<()> {
        let endpoint = calls::endpoint(first_channel)?;
        let own = self.by_name.iter().filter(|(name, it)| {
            calls::endpoint(name) == Some(endpoint) && self.conversation_of(it).is_none()
        });
        let masquerade = own.max_by_key(|(_, it)| it.number)?.1.masquerade();
        self.by_name.get_mut(transferee)?.expected_masquerade = Some(Box::new(masquerade));
        Some(())
    }

    fn on_step(&mut self, now: Duration, name: &str, event: &Message) -> Option<()> {
        let application = event.get("Application").filter(|it| !it.is_empty())?;
        let step = headers::step(event, application, event.get("AppData")?)?;
        let channel = self.by_name.get_mut(name)?;
        channel.on_newexten(now, step)?;
        if channel.awaits_step() {
            self.redirected.insert(name.into(), 0);
        }
        for (function, value) in channel.property_writes() {
            let is_kept = self.may_keep(name, &function, &value);
            self.by_name
                .get_mut(name)?
                .variables
                .put(&function, is_kept.then_some(&value));
        }
        Some(())
    }

    fn on_variable(&mut self, name: &str, event: &Message) -> Option<()> {
        let (variable, value) = (
            event.get("Variable")?,
            &*headers::unescape(event.get("Value")?),
        );
        if variable == "ATTENDEDTRANSFER" {
            self.on_transferer_named(name, value);
        }
        let is_kept = self.may_keep(name, variable, value);
        let channel = self.by_name.get_mut(name)?;
        match variable {
            SEED => channel.history = History::Restoring,
            LEFT_STASIS => channel.state.mute = Mute::default(),
            RECOVERED => {
                let known = value
                    .parse()
                    .ok()
                    .and_then(|number| self.seeds.get(&number));
                // The seed stays: a phone that declines `Replaces` is dialled again.
                channel.restore(known.cloned().unwrap_or_default());
                if !channel.state.channel.is_empty() {
                    self.effects.push(Effect::Announce(Continuation {
                        channel: name.into(),
                        unique_id: event.get("Uniqueid").unwrap_or_default().into(),
                        old_channel: channel.state.channel.clone(),
                        old_unique_id: channel.state.unique_id.clone(),
                    }));
                }
                let recordings = &mut channel.state.recordings;
                channel.own_recording_starts = recordings.len();
                for recording in recordings {
                    recording.recoveries += 1;
                    self.effects
                        .push(Effect::Record(name.into(), recording.clone()));
                }
                if let Some(call) = &mut channel.state.queue_call {
                    call.is_recovered = call.agent.is_some();
                }
                channel.answer = Answer::Outdated;
            }
            _ if channel.history == History::Restoring || variable.contains("PBXHA_") => {}
            _ if event.get("Linkedid") != event.get("Uniqueid")
                && channel.inherits_again(variable) => {}
            _ => channel.on_variable(variable, is_kept.then_some(value)),
        }
        Some(())
    }

    /// Whether a variable is not excluded, and there is room for it.
    fn may_keep(&self, channel: &str, variable: &str, value: &str) -> bool {
        let scoped = ["LOCAL", "SHARED"]
            .iter()
            .find_map(|it| argument_of(it, variable));
        let name = bare(scoped.unwrap_or(variable));
        let size = self
            .by_name
            .get(channel)
            .map_or(0, |it| it.variables.size());
        let has_room = size < MAX_SNAPSHOT_BYTES / 2 && self.variable_bytes < MAX_VARIABLE_BYTES;
        value.is_empty() || name == "ARGC" || (has_room && !self.settings.excludes(name))
    }

    /// The channel of this name, which is added if it is not known.
    fn channel(&mut self, name: &str) -> &mut Channel {
        self.count += 1;
        let number = self.count;
        self.by_name
            .entry(name.into())
            .or_insert_with(|| Channel::found(number))
    }

    fn enter(&mut self, now: Duration, name: &str, id: &str, kind: BridgeKind) {
        self.leave(now, name);
        self.channel(name)
            .on_bridge_enter(now, id, kind != BridgeKind::Other);
        let bridge = self.bridges.entry(id.into()).or_insert(Bridge {
            kind,
            members: BTreeSet::new(),
            last_left: None,
        });
        bridge.members.insert(name.into());
        bridge.last_left = None;
    }

    fn leave(&mut self, now: Duration, name: &str) -> Option<()> {
        let channel = self.by_name.get_mut(name)?;
        let id = channel.bridge.take()?;
        let is_conversation = self
            .bridges
            .get(&id)
            .is_some_and(|it| it.kind != BridgeKind::Other);
        channel.on_bridge_leave(id.clone(), is_conversation);
        self.end_queue_call(now, name);
        let bridge = self.bridges.get_mut(&id)?;
        bridge.members.remove(name);
        bridge.last_left = Some(name.into());
        if bridge.kind != BridgeKind::Other {
            self.changed.extend(bridge.members.iter().cloned());
        }
        if bridge.members.is_empty() {
            self.bridges.remove(&id);
        }
        self.mark_changed(name);
        Some(())
    }

    fn remove(&mut self, now: Duration, name: &str) -> Option<()> {
        self.leave(now, name);
        self.end_queue_call(now, name);
        let channel = self.by_name.remove(name)?;
        self.variable_bytes = self.variable_bytes.saturating_sub(channel.variables.size());
        let is_known = channel.is_reported || channel.dialled_extension.is_some();
        self.ended.extend(channel.call_id.filter(|_| is_known));
        Some(())
    }

    fn end_queue_call(&mut self, now: Duration, name: &str) -> Option<()> {
        let channel = self.by_name.get_mut(name)?;
        // A second phone has its state before it answers. If it does not, it is dialled again, or the tracker ends its call.
        let is_unanswered = channel.awaits_bridge();
        let call = channel
            .state
            .queue_call
            .take_if(|call| call.is_recovered && !is_unanswered)?;
        self.effects.push(Effect::QueueLog(
            call.end(now.as_secs(), channel.has_hung_up != call.is_with_agent),
        ));
        Some(())
    }

    fn mark_changed(&mut self, name: &str) {
        if !self.changed.contains(name) {
            self.changed.insert(name.into());
        }
    }

    /// The calls of the changed channels that have a phone and are at rest, and those that wait for one of them in a consultation.
    fn changed_calls(&self) -> Vec<Vec<Named<'_>>> {
        let (mut calls, mut seen) = (Vec::new(), BTreeSet::new());
        let mut names: Vec<&str> = self.changed.iter().map(|name| &**name).collect();
        while let Some(name) = names.pop() {
            if seen.contains(name) {
                continue;
            }
            let members = self.call_of(name);
            for (name, channel) in &members {
                seen.insert(*name);
                let left = channel
                    .previous_bridge
                    .iter()
                    .filter_map(|id| self.bridges.get(id))
                    .filter(|it| it.kind == BridgeKind::Basic);
                names.extend(left.flat_map(|bridge| &bridge.members).map(|name| &**name));
            }
            let is_moving = |(_, it): &Named| {
                it.history == History::Restoring || (it.is_running && !it.is_ending)
            };
            let has_state = |(_, it): &Named| {
                it.bridge.is_some()
                    || it.state.step.is_some()
                    || it.is_reported
                    || it.member.is_some()
                    || it.is_restored()
                    || it.may_be_in_stasis
                    || it.history == History::Missed
            };
            if calls::phones(&members).iter().any(has_state) && !members.iter().any(is_moving) {
                calls.push(members);
            }
        }
        calls
    }

    fn named(&self, name: &str) -> Option<Named<'_>> {
        let (name, channel) = self.by_name.get_key_value(name)?;
        Some((name, channel))
    }

    /// The channel's bridge, if its members talk to each other and to no application.
    fn conversation_of(&self, channel: &Channel) -> Option<&Bridge> {
        let bridge = self.bridges.get(channel.bridge.as_ref()?)?;
        (bridge.kind != BridgeKind::Other).then_some(bridge)
    }

    /// The members of the channel's conversation, itself included.
    fn partners(&self, channel: &Channel) -> impl Iterator<Item = Named<'_>> + use<'_> {
        let members = self
            .conversation_of(channel)
            .into_iter()
            .flat_map(|it| &it.members);
        members.filter_map(|name| self.named(name))
    }

    /// The halves of a Local channel differ in their last character.
    fn other_half(&self, name: &str) -> Option<Named<'_>> {
        let (pair, half) = name.strip_prefix("Local/")?.rsplit_once(';')?;
        self.named(&format!("Local/{pair};{}", if half == "1" { 2 } else { 1 }))
    }
}

fn bridge_kind(message: &Message) -> BridgeKind {
    match (message.get("BridgeType"), message.get("BridgeTechnology")) {
        (Some("basic"), _) => BridgeKind::Basic,
        (Some("stasis"), technology) if technology != Some("holding_bridge") => BridgeKind::Stasis,
        _ => BridgeKind::Other,
    }
}
