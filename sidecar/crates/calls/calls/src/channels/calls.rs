//! Finds calls by their bridges, through any chain of Local channels, and makes the tracker's update for each of their phones.
//!
//! For a new Asterisk that connects the phones directly, what a Local channel carries goes to the phone that it stands for. [`super::chain`] adds each channel by itself.

use std::collections::BTreeSet;
use std::sync::Arc;

use pbx_call_state::ChannelUpdate;
use pbx_call_state::application::{DIAL, PRESENTATION, QUEUE};
use pbx_call_state::redial::original_channel_id;
use pbx_call_state::snapshot::{
    Assignment, ChannelSnapshot, DialplanStep, MAX_SNAPSHOT_BYTES, OutboundCall, QueueCall,
    is_cdr_disabled,
};
use pbx_syntax::arguments::argument;

use super::channel::{Answer, Channel, History};
use super::headers::Status;
use super::variables::bare;
use super::{BridgeKind, Channels};
use crate::dialplan::GROUP_CATEGORIES;

const ACCOUNT_CODE: &str = "CHANNEL(accountcode)";
/// So many digits at the end identify an outside number, whatever prefix a route gives it.
const OUTSIDE_DIGITS: usize = 5;

/// A channel with its name.
pub type Named<'a> = (&'a str, &'a Channel);

impl Channels {
    /// All channels that hear `name`: itself, and then the nearest first.
    pub(super) fn call_of(&self, name: &str) -> Vec<Named<'_>> {
        let mut members: Vec<Named> = self.named(name).into_iter().collect();
        let mut seen = BTreeSet::from([name]);
        let mut next = 0;
        while let Some(&(name, channel)) = members.get(next) {
            let neighbours = self.partners(channel).chain(self.other_half(name));
            members.extend(neighbours.filter(|(name, _)| seen.insert(name)));
            next += 1;
        }
        members
    }

    /// The update of each phone in a call, by its Call-ID. None while the call is between two states.
    pub(super) fn updates_of(&self, members: &[Named]) -> Option<Vec<(Box<str>, ChannelUpdate)>> {
        let phones = phones(members);
        let linkedid = self.name_of(members)?;
        let is_over = |(_, it): &Named| {
            it.is_ending || it.has_hung_up || matches!(it.answer, Answer::Ambiguous)
        };
        let updates = match phones[..] {
            _ if members.iter().any(is_over) => vec![ChannelUpdate::default(); phones.len()],
            _ if super::chain::is_being_made(members) => return None,
            // Its leg, once a restarted sidecar has it back, knows the application.
            [(_, phone)] if phone.history == History::Missed && self.settings.recover => {
                return None;
            }
            [phone] => vec![self.single_caller(phone, members)?],
            _ => {
                let parties = phones.iter().enumerate();
                parties
                    .map(|(at, phone)| self.party(*phone, members, at))
                    .collect::<Option<_>>()?
            }
        };
        let updates = phones
            .iter()
            .zip(updates)
            .filter_map(|((_, phone), update)| {
                let linkedid = linkedid.clone();
                let has_had_effect = phone.has_had_effect || phone.has_outside_effect();
                Some((
                    phone.call_id.clone()?,
                    ChannelUpdate {
                        linkedid,
                        has_had_effect,
                        ..update
                    },
                ))
            });
        // The proxy's two legs are in the call, and end when it is taken over.
        let spirals = members.iter().filter(|it| is_spiral(it, members));
        let spirals = spirals.filter_map(|(_, channel)| {
            let update = ChannelUpdate {
                linkedid: linkedid.clone(),
                snapshot: Some(Arc::default()),
                ..ChannelUpdate::default()
            };
            Some((channel.call_id.clone()?, update))
        });
        Some(updates.chain(spirals).collect())
    }

    /// The unique ID of the call's first phone, or of the channel that runs a single caller's application.
    fn name_of(&self, members: &[Named]) -> Option<Box<str>> {
        let (name, channel) = match phones(members)[..] {
            [phone] => self.end_of(members).unwrap_or(phone),
            ref phones => *phones.first()?,
        };
        let id = channel
            .status()
            .map_or(name, |status| original_channel_id(&status.unique_id));
        Some(id.into())
    }

    /// The member that is in no conversation, and so talks to an application.
    pub(super) fn end_of<'a>(&self, members: &[Named<'a>]) -> Option<Named<'a>> {
        members
            .iter()
            .copied()
            .find(|(_, channel)| self.conversation_of(channel).is_none())
    }

    /// `place` is the phone's among [`phones`].
    fn party(&self, phone: Named, members: &[Named], place: usize) -> Option<ChannelUpdate> {
        let (side, is_first) = (self.side_of(phone), place == 0);
        // A phone that was called for a click-to-call, or that consults, has its dialplan run by a Local channel.
        let dialplan = side.iter().find(|it| is_first && it.state.step.is_some());
        let mut snapshot = self.snapshot(phone.1, dialplan.unwrap_or(&phone.1), &side, is_first)?;
        snapshot.local_channels = names_of(members, &side[1..]);
        let facing = side[1..].last().and_then(|it| it.status());
        snapshot.is_withheld_in_transfers = facing.is_some_and(is_withheld);
        // The record of a Local channel that stays with this phone is not written when the other phone leaves.
        let all = phones(members);
        let (billed_name, billed) = *all
            .iter()
            .find(|(_, it)| !it.is_fetcher())
            .or(all.first())?;
        if billed_name != phone.0 && side.len() == 1 && !is_cdr_disabled(billed.variables.plain()) {
            snapshot.in_record_of = billed_name.into();
        }
        if is_first {
            add_account_code(&mut snapshot, members);
        } else if let Some(call) = self.outbound_call(phone, &all.first()?.1.state.extension) {
            snapshot.outbound_call = Some(call);
        }
        // Local channels end with the party that they have dialled, while the caller may go on.
        let locals = members
            .iter()
            .filter(|it| place == 1 && (it.0.starts_with("Local/") || is_spiral(it, members)));
        add_groups(
            &mut snapshot,
            [phone.1].into_iter().chain(locals.map(|(_, it)| *it)),
        );
        let channels = || members.iter().map(|(_, channel)| *channel);
        // Neither phone of a click-to-call has run the dialplan, once its Local channel has left. The number is that of the later one.
        if is_first && snapshot.extension.is_empty() {
            let dialled =
                channels().filter_map(|it| Some((it.number, it.dialled_extension.as_ref()?)));
            snapshot.extension = dialled.max().map_or_default(|(_, it)| it.clone());
        }
        if is_first {
            let limits = channels().filter_map(|channel| channel.state.time_limit.clone());
            snapshot.time_limit = limits.min_by_key(|limit| limit.ends_at_ms);
        }
        // An answered queue call is over when its agent leaves, so it goes with the agent.
        snapshot.queue_call = channels().find_map(|channel| {
            let call = channel.state.queue_call.as_ref()?;
            let is_own_side = side.iter().any(|it| std::ptr::eq(*it, channel));
            (is_own_side == call.is_with_agent).then(|| with_agent(call))?
        });
        Some(ChannelUpdate {
            is_bridged: true,
            ..self.update(phone, snapshot)
        })
    }

    /// The call by which a Local channel has reached this party at an outside number, unless the call's own record has that number as the `dialled` one.
    fn outbound_call(&self, (name, phone): Named, dialled: &str) -> Option<OutboundCall> {
        let local = self.local_partner(phone)?;
        let dial = local.state.step.as_ref().filter(|it| it.runs(DIAL))?;
        let to = &local.state.extension;
        let is_outside = dials_number(&argument(&dial.data, 0), endpoint(name)?, to);
        let status = local.status()?;
        let setting = |name| status.setting(name).unwrap_or_default().into();
        let is_in_no_record = !dialled.is_empty() && *dialled != **to;
        (is_outside && is_in_no_record && !is_cdr_disabled(local.variables.plain())).then(|| {
            OutboundCall {
                from: setting("CALLERID(num)"),
                to: to.clone(),
                account_code: setting(ACCOUNT_CODE),
                recovered_at: None,
            }
        })
    }

    /// The Local channel with which this one is in a conversation.
    fn local_partner(&self, channel: &Channel) -> Option<&Channel> {
        let mut others = self
            .partners(channel)
            .filter(|(_, it)| !std::ptr::eq(*it, channel));
        let (name, partner) = others.next().filter(|_| others.next().is_none())?;
        name.starts_with("Local/").then_some(partner)
    }

    fn single_caller(&self, phone: Named, members: &[Named]) -> Option<ChannelUpdate> {
        let end = self.end_of(members).map(|(_, channel)| channel);
        if end.is_some_and(Channel::is_bridged_ahead_of_events) {
            return None;
        }
        let dialplan = end
            .filter(|end| end.history == History::Known)
            .unwrap_or(phone.1);
        let others = members.iter().filter(|(name, _)| *name != phone.0);
        let side: Vec<&Channel> = [phone.1]
            .into_iter()
            .chain(others.map(|(_, it)| *it))
            .collect();
        let mut snapshot = self.snapshot(phone.1, dialplan, &side, true)?;
        snapshot.local_channels = names_of(members, &side[1..]);
        add_groups(&mut snapshot, side.iter().copied());
        add_account_code(&mut snapshot, members);
        let calls = || side.iter().filter_map(|it| it.state.queue_call.as_ref());
        let waiting = calls().find(|call| call.agent.is_none());
        // Either party of an answered one may have sent the other into an application.
        let mut own_side = self.side_of(phone).into_iter();
        let own = own_side.find_map(|it| it.state.queue_call.as_ref());
        snapshot.queue_call = waiting
            .or(own)
            .cloned()
            .or_else(|| calls().find_map(with_agent));
        let mut application = None;
        if end.is_some() {
            application = dialplan.application().filter(|_| !self.is_paged(dialplan));
            snapshot.has_outside_effect = application.is_none() && dialplan.has_outside_effect();
            // The second phone of a recovery is about to enter the bridge. Its leg still has the name of that call.
            if application.is_none() && dialplan.is_recovered && dialplan.awaits_bridge() {
                return None;
            }
            if application.is_none() && dialplan.has_left_bridge && !snapshot.is_in_stasis() {
                return Some(ChannelUpdate::default());
            }
            let is_elsewhere = snapshot.step.as_ref().is_some_and(|step| step.priority > 0)
                && !dialplan.is_at_step()
                && !snapshot.has_outside_effect;
            if application.is_none() && is_elsewhere && !dialplan.is_restored() {
                return None;
            }
        } else if let Some(bridge) = members.iter().find_map(|(_, channel)| {
            self.conversation_of(channel)
                .filter(|it| it.members.len() == 1 && it.kind == BridgeKind::Basic)
        }) {
            // Its partner is about to enter, or consults somebody.
            snapshot.held_by = self.name_of(&self.call_of(bridge.last_left.as_ref()?));
        }
        if self.settings.reconnect_bots {
            application = application.or_else(|| side.iter().find_map(|it| it.bot()));
        } else {
            // A Dial that still rings starts again, whatever it calls.
            application.take_if(|it| it.is_bot() && *it.name != *DIAL);
        }
        // A record with the number that the phone has dialled is the phone's. A Dial that starts again is paid by whoever has made it.
        let is_dial = application.as_ref().is_some_and(|it| *it.name == *DIAL);
        // A phone that has picked a call up has left its dialplan, and is the called party.
        if phone.1.state.step.is_some() && !phone.1.state.extension.is_empty() && !is_dial {
            keep_account_code(&mut snapshot, phone.1);
        }
        Some(ChannelUpdate {
            application: application.map(Box::new),
            is_in_queue: dialplan.status().is_some_and(|it| it.step.runs(QUEUE)),
            ..self.update(phone, snapshot)
        })
    }

    /// Whether the application Page has called it. The speaker is not put back, and an older release would leave the phone in the conference.
    fn is_paged(&self, channel: &Channel) -> bool {
        let is_originated =
            channel.state.step.is_none() && channel.member.is_some_and(|it| it.leaves_with_marked);
        let bridge = channel.bridge.as_ref().filter(|_| is_originated);
        let members = bridge
            .and_then(|id| self.bridges.get(id))
            .into_iter()
            .flat_map(|it| &it.members);
        let mut steps = members.filter_map(|name| self.by_name.get(name)?.state.step.as_ref());
        steps.any(|step| step.runs("Page"))
    }

    fn update(&self, (name, phone): Named, mut snapshot: ChannelSnapshot) -> ChannelUpdate {
        if let Some(status) = phone.status().filter(|_| self.settings.recover) {
            (snapshot.channel, snapshot.unique_id) = (name.into(), status.unique_id.clone());
        }
        if snapshot.is_first {
            let outbound = self.outbound_call((name, phone), &snapshot.extension);
            snapshot.outbound_call = outbound.or(snapshot.outbound_call);
            self.add_chain(&mut snapshot, name);
        }
        // Until a restarted sidecar knows the leg, it knows less than the leg does.
        let is_better = phone.history == History::Known || !self.settings.recover;
        ChannelUpdate {
            endpoint: endpoint(name).map(Into::into),
            snapshot: is_better.then(|| Arc::new(snapshot)),
            ..ChannelUpdate::default()
        }
    }

    /// The phone's channel, and the Local channels that face the other party as it does.
    fn side_of<'a>(&'a self, (name, phone): Named<'a>) -> Vec<&'a Channel> {
        let (mut side, mut current) = (vec![phone], (name, phone));
        while side.len() <= self.by_name.len() {
            let mut others = self
                .partners(current.1)
                .filter(|(name, _)| *name != current.0);
            let only = others.next().filter(|_| others.next().is_none());
            let Some(half) = only.and_then(|(name, _)| self.other_half(name)) else {
                break;
            };
            side.push(half.1);
            current = half;
        }
        side
    }

    /// A phone that has taken a Local channel's place at an earlier takeover is no longer in its own context.
    fn own_context(&self, phone: &Channel) -> Box<str> {
        match &phone.state.step {
            Some(step)
                if phone.state.own_context.is_empty() && self.local_partner(phone).is_some() =>
            {
                step.context.clone()
            }
            _ => phone.state.own_context.clone(),
        }
    }

    /// `dialplan` is the channel whose dialplan the new one goes on with. `side` begins with the phone's.
    pub(super) fn snapshot(
        &self,
        phone: &Channel,
        dialplan: &Channel,
        side: &[&Channel],
        is_first: bool,
    ) -> Option<ChannelSnapshot> {
        let (status, own) = (phone.status()?, dialplan.status()?);
        let mut snapshot = ChannelSnapshot {
            linkedid: original_channel_id(&status.linkedid).into(),
            is_first,
            settings: own.own.clone(),
            ..ChannelSnapshot::default()
        };
        if !self.settings.recover {
            return Some(snapshot);
        }
        snapshot
            .settings
            .extend(status.connected_line.iter().cloned());
        // Each party of an ARI application may come back by itself.
        if is_first || dialplan.state.is_in_stasis() {
            snapshot.settings.extend(own.numbers.iter().cloned());
            snapshot.frames = dialplan.variables.frames();
            snapshot.held_by.clone_from(&phone.state.held_by);
        }
        snapshot.variables = dialplan.variables.plain().to_vec();
        snapshot.step.clone_from(&dialplan.state.step);
        let extensions = [&phone.state.extension, &dialplan.state.extension];
        snapshot.extension = extensions
            .into_iter()
            .find(|it| !it.is_empty())
            .cloned()
            .unwrap_or_default();
        snapshot.dialplan.clone_from(&self.dialplan.hash);
        snapshot
            .first_channel
            .clone_from(&phone.state.first_channel);
        snapshot
            .outbound_call
            .clone_from(&phone.state.outbound_call);
        snapshot.own_context = self.own_context(phone);
        snapshot.codecs.clone_from(&status.codecs);
        let omitted = [&dialplan.variables.omitted, &own.omitted, &status.omitted];
        snapshot.omitted = omitted.into_iter().find_map(Clone::clone);
        // Dial's option `F` takes `^` for a comma.
        let has_target = |step: &DialplanStep| step.target(0).is_some_and(|it| !it.contains('^'));
        snapshot.is_complete = dialplan.state.is_complete
            && snapshot.omitted.is_none()
            && snapshot
                .step
                .as_ref()
                .is_none_or(|step| has_target(step) && dialplan.is_at_step());
        let mut features = BTreeSet::new();
        for channel in side {
            let status = channel.status()?;
            merge(&mut snapshot, channel, std::ptr::eq(*channel, dialplan));
            features.extend(status.dtmf_features.chars());
            if status.hangup_at != 0
                && (snapshot.hangup_at == 0 || status.hangup_at < snapshot.hangup_at)
            {
                snapshot.hangup_at = status.hangup_at;
            }
        }
        if !features.is_empty() {
            snapshot.settings.push((
                "CHANNEL(dtmf_features)".into(),
                features.into_iter().collect(),
            ));
        }
        if snapshot.size() > MAX_SNAPSHOT_BYTES {
            (snapshot.variables, snapshot.is_complete) = (Vec::new(), false);
        }
        Some(snapshot)
    }
}

/// What a called phone has inherited, or got from a pre-dial handler. It is needed if the phone is picked up while no Asterisk runs.
pub(super) fn ringing_snapshot(
    (name, channel): Named,
    (linkedid, unique_id): (&str, &str),
    settings: Vec<Assignment>,
) -> Arc<ChannelSnapshot> {
    let mut snapshot = ChannelSnapshot {
        linkedid: linkedid.into(),
        channel: name.into(),
        unique_id: unique_id.into(),
        variables: channel.variables.plain().to_vec(),
        settings,
        omitted: channel.variables.omitted.clone(),
        is_complete: channel.variables.omitted.is_none(),
        ..ChannelSnapshot::default()
    };
    merge(&mut snapshot, channel, true);
    if snapshot.size() > MAX_SNAPSHOT_BYTES {
        (snapshot.variables, snapshot.is_complete) = (Vec::new(), false);
    }
    Arc::new(snapshot)
}

/// The phones of a call. The first runs the dialplan: the oldest that has one.
pub(super) fn phones<'a>(members: &[Named<'a>]) -> Vec<Named<'a>> {
    let mut phones: Vec<Named> = members
        .iter()
        .copied()
        .filter(|it| endpoint(it.0).is_some() && !is_spiral(it, members))
        .collect();
    // Without `calls.recover` no steps are known.
    let is_dialled = |it: &Channel| it.status().is_some_and(Status::is_dialled);
    phones.sort_by_key(|(_, it)| {
        (
            it.state.step.is_none(),
            !it.state.is_first,
            is_dialled(it),
            it.number,
        )
    });
    phones
}

/// Whether it is one end of a call that a proxy has sent back. The two ends are like the halves of a Local channel.
fn is_spiral((_, channel): &Named, members: &[Named]) -> bool {
    let other = channel.same_call_id.as_deref();
    other.is_some_and(|other| members.iter().any(|(name, _)| *name == other))
}

/// Whether Dial's targets call a number at this endpoint, as at a trunk. A URI may be a phone's own contact, so it counts only if it ends as the `extension` does.
fn dials_number(targets: &str, endpoint: &str, extension: &str) -> bool {
    let last_digits = extension.len().checked_sub(OUTSIDE_DIGITS);
    let last_digits = last_digits.and_then(|at| extension.get(at..));
    let mut targets = targets.split('&').filter_map(|it| it.split_once('@'));
    extension != endpoint
        && targets.any(|(user, host)| match user.split_once(':') {
            None => host == endpoint,
            Some((_, user)) => last_digits.is_some_and(|it| user.ends_with(it)),
        })
}

fn names_of(members: &[Named], channels: &[&Channel]) -> Vec<Box<str>> {
    let is_among = |(_, it): &&Named| channels.iter().any(|other| std::ptr::eq(*other, *it));
    let named = members.iter().filter(is_among);
    named.map(|(name, _)| (*name).into()).collect()
}

/// `PJSIP/100-00000001` belongs to the endpoint `100`.
pub(super) fn endpoint(channel: &str) -> Option<&str> {
    Some(channel.strip_prefix("PJSIP/")?.rsplit_once('-')?.0)
}

/// An answered call, for its agent's snapshot.
pub(super) fn with_agent(call: &QueueCall) -> Option<QueueCall> {
    call.agent.is_some().then(|| QueueCall {
        is_with_agent: true,
        ..call.clone()
    })
}

/// Adds a channel's mute, recordings, keys of `AstDB`, `SHARED()` and hangup handlers, the latter with the variables that they may read.
fn merge(snapshot: &mut ChannelSnapshot, channel: &Channel, has_variables: bool) {
    let state = &channel.state;
    snapshot.recordings.extend(state.recordings.iter().cloned());
    snapshot
        .database_keys
        .extend(state.database_keys.iter().cloned());
    let (mute, bridge) = (&mut snapshot.mute, channel.bridge.as_deref());
    mute.is_in |= state.mute.is_in;
    mute.is_out |= state.mute.is_out;
    if bridge.is_some() && state.mute.bridge.as_deref() == bridge {
        mute.bridge.clone_from(&state.mute.bridge);
    }
    // The last one runs first, and the phone's channel is the first to end.
    snapshot
        .hangup_handlers
        .splice(..0, state.hangup_handlers.iter().cloned());
    if !has_variables {
        // Other channels read `SHARED()` by this channel's name, which becomes that of the phone.
        let is_read = |(name, _): &&Assignment| {
            name.starts_with("SHARED(") || !name.ends_with(')') && !state.hangup_handlers.is_empty()
        };
        add_missing(
            &mut snapshot.variables,
            channel.variables.plain().iter().filter(is_read).cloned(),
        );
    }
}

/// Puts the phone's account code, if it has one, in the place of that of the Local channel which runs its application.
fn keep_account_code(snapshot: &mut ChannelSnapshot, phone: &Channel) {
    let mut settings = phone.status().into_iter().flat_map(|it| &it.own);
    if let Some(own) = settings.find(|(name, _)| **name == *ACCOUNT_CODE) {
        snapshot.settings.retain(|(name, _)| *name != own.0);
        snapshot.settings.push(own.clone());
    }
}

/// A route on a Local channel may be the only one with an account code. That channel's record ends with its Asterisk. The half that runs no dialplan has no record.
fn add_account_code(snapshot: &mut ChannelSnapshot, members: &[Named]) {
    let locals = members
        .iter()
        .filter(|(name, it)| name.starts_with("Local/") && it.state.step.is_some());
    let settings = locals
        .filter_map(|(_, it)| it.status())
        .flat_map(|it| &it.own);
    let codes = settings.filter(|(name, _)| **name == *ACCOUNT_CODE);
    add_missing(&mut snapshot.settings, codes.cloned());
}

/// By its presentation, or by a caller ID that is empty or says so.
fn is_withheld(status: &Status) -> bool {
    let number = status.setting("CALLERID(num)");
    number.is_none_or(|it| it.is_empty() || it.eq_ignore_ascii_case("anonymous"))
        || status
            .setting(PRESENTATION)
            .is_some_and(|it| !it.starts_with("allowed"))
}

/// A channel has one group of each category, so the first stays.
pub(super) fn add_groups<'a>(
    snapshot: &mut ChannelSnapshot,
    channels: impl Iterator<Item = &'a Channel>,
) {
    let groups = channels
        .filter_map(Channel::status)
        .flat_map(|status| &status.groups);
    add_missing(&mut snapshot.settings, groups.filter_map(|it| group(it)));
}

fn add_missing(list: &mut Vec<Assignment>, more: impl Iterator<Item = Assignment>) {
    for (name, value) in more {
        if !list.iter().any(|(known, _)| bare(known) == bare(&name)) {
            list.push((name, value));
        }
    }
}

/// The assignment for an entry of `GROUP_LIST()`, unless the sidecar has set it for a recovery.
fn group(entry: &str) -> Option<Assignment> {
    let (name, category) = entry.split_once('@').unwrap_or((entry, ""));
    let is_plain = !category.contains(['(', ')', '=', ',', '"', '\\', '[']);
    (is_plain && !GROUP_CATEGORIES.contains(&category))
        .then(|| (format!("GROUP({category})").into(), name.into()))
}
