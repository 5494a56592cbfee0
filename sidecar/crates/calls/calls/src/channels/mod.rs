//! Asterisk's channels and bridges, from its events and from its answers where there is no event. Pure.
//!
//! ```text
//!  events ──► Channels ── questions ──► Status, Getvar ── answers ──► Channels ── updates ──► tracker
//! ```
//!
//! Reading order: `channel` (one), `variables`, `steps` and `progress` (its dialplan), `headers` (parsing), `events`, `calls` and `chain` (from channels to calls),
//! `recovered` and `renaming` (after a takeover), `listed` (while the events are late).

mod calls;
mod chain;
mod channel;
mod events;
mod headers;
mod listed;
mod progress;
mod recovered;
mod renaming;
mod steps;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use pbx_ari_state::mute::MuteChange;
use pbx_asterisk::ami_client::Message;
use pbx_asterisk_config::Dialplan;
use pbx_call_state::ChannelUpdate;
use pbx_call_state::application::Member;
use pbx_crds::calls::CallsSpec;

use self::calls::Named;
pub use self::chain::local_context;
use self::channel::{Answer, Channel, History};
pub use self::events::subscription;
pub use self::headers::FUNCTIONS;
use self::headers::Status;
pub use self::listed::LateChannels;
use self::progress::Progress;
pub use self::recovered::{Continuation, Effect};
use self::renaming::Renaming;
pub use self::renaming::{Write, has_name};
pub use self::variables::{bare, is_argument};

/// After so many a redirected channel's application counts as unknown.
const MAX_RECHECKS: u8 = 20;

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

#[derive(Debug, Default)]
pub struct Channels {
    settings: CallsSpec,
    dialplan: Arc<Dialplan>,
    by_name: BTreeMap<Box<str>, Channel>,
    bridges: BTreeMap<Box<str>, Bridge>,
    /// Channels whose calls the tracker may not know as they are.
    changed: BTreeSet<Box<str>>,
    /// Channels that await their first step after a transfer, and how often they were asked again.
    redirected: BTreeMap<Box<str>, u8>,
    /// Channels that have left the step that the tracker knows, or may do so unseen.
    watched: BTreeSet<Box<str>>,
    /// Phones that have been dialled, until the tracker has been told for whom.
    callees: BTreeMap<Box<str>, ChannelUpdate>,
    /// The Call-IDs of reported channels that have ended.
    ended: Vec<Box<str>>,
    /// The state of channels that are being recovered, by the number in their variable [`SEED`].
    seeds: BTreeMap<u64, ChannelUpdate>,
    renaming: Renaming,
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

    pub fn set_dialplan(&mut self, dialplan: Arc<Dialplan>) {
        if self.dialplan.hash != dialplan.hash {
            self.changed.extend(self.by_name.keys().cloned());
        }
        self.dialplan = dialplan;
    }

    /// Keeps the state of a channel that is about to be dialled; returns the value for its variable [`SEED`].
    pub fn add_seed(&mut self, known: ChannelUpdate) -> u64 {
        self.count += 1;
        self.seeds.insert(self.count, known);
        self.count
    }

    /// Whether [`Self::recheck`] has anything to do.
    pub fn needs_recheck(&self) -> bool {
        !self.redirected.is_empty() || !self.watched.is_empty()
    }

    /// Has Asterisk asked again where no event tells: about redirected channels, and about those that may have begun a step with an effect.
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
        for name in std::mem::take(&mut self.watched) {
            let Some(channel) = self.by_name.get_mut(&name) else {
                continue;
            };
            channel.progress.on_recheck();
            if channel.needs_watching() || channel.progress == Progress::Effect {
                channel.answer = Answer::Outdated;
                self.mark_changed(&name);
            }
            self.watch(&name);
        }
    }

    fn watch(&mut self, name: &str) {
        let is_open =
            |it: &Channel| it.needs_watching() || matches!(it.progress, Progress::Left { .. });
        if !self.watched.contains(name) && self.by_name.get(name).is_some_and(is_open) {
            self.watched.insert(name.into());
        }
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
            let bridge = row.get("BridgeId").filter(|id| !id.is_empty());
            let channel = self.channel(name);
            channel.answer = Answer::Outdated;
            match (bridge, kinds.get(&bridge)) {
                _ if channel.bridge.as_deref() == bridge => {}
                (Some(bridge), Some(kind)) => self.enter(now, name, bridge, *kind),
                _ => self.leave(now, name),
            }
            self.mark_changed(name);
        }
        self.seeds = self.seeds.split_off(&self.old_seeds);
        self.old_seeds = self.count;
        if self.seeds.is_empty() {
            self.renaming = Renaming::default();
        }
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
        if let Some(call_id) = &call_id {
            self.find_same_call_id(name, call_id);
        }
        let Some(channel) = self.by_name.get_mut(name) else {
            return;
        };
        channel.call_id = call_id.or(channel.call_id.take());
        match status.map(Status::of) {
            Some(Some(status)) => {
                let was_unknown = channel.awaits_step();
                channel.on_status(status);
                if was_unknown {
                    channel.note_application(&self.dialplan.effects);
                }
                channel.note_place(&self.dialplan.effects);
            }
            Some(None) => {
                channel.answer = Answer::Ambiguous;
                self.ambiguous += 1;
            }
            None => {}
        }
    }

    fn find_same_call_id(&mut self, name: &str, call_id: &str) {
        let mut others = self
            .by_name
            .iter_mut()
            .filter(|(other, _)| ***other != *name);
        if let Some((other, channel)) =
            others.find(|(_, it)| it.call_id.as_deref() == Some(call_id))
        {
            channel.same_call_id = Some(name.into());
            let other = other.clone();
            if let Some(channel) = self.by_name.get_mut(name) {
                channel.same_call_id = Some(other);
            }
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
        let mut channels = chain::known_channels(&known);
        // The first phone's leg may have told of this one already.
        if channels.is_empty()
            && self
                .named(name)
                .is_some_and(|(_, it)| it.history == History::Missed)
        {
            channels.push((name.into(), known));
        }
        for (name, known) in channels {
            if let Some(channel) = self.by_name.get_mut(&name) {
                let before = channel.variables.size();
                channel.restore(&name, known);
                channel.state.is_complete = false;
                self.variable_bytes =
                    (self.variable_bytes + channel.variables.size()).saturating_sub(before);
            }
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
    pub fn on_mute(&mut self, id_or_name: &str, change: &MuteChange) {
        let mut channels = self.by_name.iter_mut();
        let found = channels.find(|(name, it)| {
            *it.unique_id == *id_or_name || name.eq_ignore_ascii_case(id_or_name)
        });
        let Some((name, channel)) = found else { return };
        let before = channel.state.mute.clone();
        channel.state.mute.apply(change);
        if before != channel.state.mute {
            self.changed.insert(name.clone());
        }
    }

    /// The state of each changed phone, by its Call-ID.
    pub fn take_updates(&mut self) -> Vec<(Box<str>, ChannelUpdate)> {
        let (mut updates, mut reported) = (Vec::new(), Vec::<(Box<str>, _)>::new());
        for members in self.changed_calls() {
            if let Some(more) = self.updates_of(&members) {
                let has_application = more.iter().any(|(_, it)| it.application.is_some());
                let end = self.end_of(&members).filter(|_| has_application);
                reported.extend(members.iter().map(|(name, _)| {
                    let is_end = end.is_some_and(|(end, _)| end == *name);
                    ((*name).into(), Progress::after_report(is_end))
                }));
                updates.extend(more);
            }
        }
        for (name, progress) in reported {
            let channel = self.channel(&name);
            (channel.is_reported, channel.progress) = (true, progress);
            self.watch(&name);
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
        self.channel(name).without_cdr_since = None;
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

    fn leave(&mut self, now: Duration, name: &str) {
        let Some(channel) = self.by_name.get_mut(name) else {
            return;
        };
        let Some(id) = channel.bridge.take() else {
            return;
        };
        let is_conversation = self
            .bridges
            .get(&id)
            .is_some_and(|it| it.kind != BridgeKind::Other);
        channel.on_bridge_leave(id.clone(), is_conversation);
        self.end_queue_call(now, name);
        let Some(bridge) = self.bridges.get_mut(&id) else {
            return;
        };
        bridge.members.remove(name);
        bridge.last_left = Some(name.into());
        if bridge.kind != BridgeKind::Other {
            self.changed.extend(bridge.members.iter().cloned());
        }
        if bridge.members.is_empty() {
            self.bridges.remove(&id);
        }
        self.mark_changed(name);
    }

    fn remove(&mut self, now: Duration, name: &str) {
        self.leave(now, name);
        self.end_queue_call(now, name);
        let Some(channel) = self.by_name.remove(name) else {
            return;
        };
        self.variable_bytes = self.variable_bytes.saturating_sub(channel.variables.size());
        let is_known = channel.is_reported || channel.dialled_extension.is_some();
        self.ended.extend(channel.call_id.filter(|_| is_known));
        // That update also reaches the leg of the other channel, which may go on with another fork.
        self.changed.extend(channel.same_call_id);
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
                let must_be_told = it.is_ending || it.progress == Progress::Effect;
                it.history == History::Restoring || (it.is_running && !must_be_told)
            };
            let has_state = |(_, it): &Named| {
                it.bridge.is_some()
                    || it.state.step.is_some()
                    || it.progress == Progress::Effect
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

    /// Of a Local channel, or of a call that a proxy has sent back.
    fn other_half(&self, name: &str) -> Option<Named<'_>> {
        let Some(local) = name.strip_prefix("Local/") else {
            let own = self.by_name.get(name)?;
            let other = self.named(own.same_call_id.as_ref()?);
            return other.filter(|(_, it)| it.is_outgoing() != own.is_outgoing());
        };
        let (pair, half) = local.rsplit_once(';')?;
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
