//! The state of each channel of a call through Local channels, from which the next Asterisk makes [the same chain](pbx_call_state::chain).

use pbx_call_state::ChannelUpdate;
use pbx_call_state::snapshot::ChannelSnapshot;

use super::calls::{Named, add_groups, endpoint, with_agent};
use super::channel::History;
use super::{BridgeKind, Channels};
use crate::dialplan::LOCAL_CONTEXT;

impl Channels {
    /// Gives the first phone's snapshot its chain, if that is one row of pairs which ends at a phone or in an application.
    pub(super) fn add_chain(&self, snapshot: &mut ChannelSnapshot, phone: &str) {
        if snapshot.local_channels.is_empty() || !self.settings.recover {
            return;
        }
        let members = self.call_of(phone);
        let is_in_row = |(place, (name, channel)): (usize, &Named)| {
            let is_last = place + 1 == members.len();
            let is_of_kind = if place == 0 || (is_last && place % 2 == 1) {
                endpoint(name).is_some()
            } else {
                name.starts_with("Local/")
            };
            let is_paired = match self.conversation_of(channel) {
                Some(it) => it.kind == BridgeKind::Basic && it.members.len() == 2,
                None => is_last && !channel.state.is_in_stasis(),
            };
            is_of_kind && is_paired && channel.history == History::Known
        };
        if members.iter().enumerate().all(is_in_row) {
            let own = (0..members.len()).map(|place| self.own_snapshot(&members, place));
            snapshot.set_chain(own.collect::<Option<_>>().unwrap_or_default());
        }
    }

    fn own_snapshot(&self, members: &[Named], place: usize) -> Option<ChannelSnapshot> {
        let (name, channel) = members[place];
        let state = &channel.state;
        // An answered queue call is over when its member leaves the bridge, so it goes with the member.
        let own_call = state.queue_call.clone();
        let own_call = own_call.filter(|it| it.agent.is_none() || it.is_with_agent);
        let partner = members.get(place ^ 1);
        let partners_call = partner.and_then(|(_, it)| it.state.queue_call.as_ref());
        let mut snapshot = ChannelSnapshot {
            channel: name.into(),
            unique_id: channel.status()?.unique_id.clone(),
            is_first: place == 0,
            may_optimize: state.may_optimize,
            own_context: state.own_context.clone(),
            time_limit: state.time_limit.clone(),
            queue_call: own_call
                .or_else(|| with_agent(partners_call.filter(|it| !it.is_with_agent)?)),
            ..self.snapshot(channel, channel, &[channel], state.step.is_some())?
        };
        add_groups(&mut snapshot, std::iter::once(channel));
        Some(snapshot)
    }
}

/// Whether a recovery is still putting these channels together. Until then the legs know the call better.
pub(super) fn is_being_made(members: &[Named]) -> bool {
    members.iter().any(|(name, channel)| {
        let is_new = channel.history == History::Known && !channel.is_recovered;
        channel.awaits_chain() || (is_new && local_context(name) == Some(LOCAL_CONTEXT))
    })
}

/// `Local/100@in-0000002a;1` was dialled into the context `in`.
pub fn local_context(name: &str) -> Option<&str> {
    let (_, rest) = name.strip_prefix("Local/")?.split_once('@')?;
    Some(rest.rsplit_once('-')?.0)
}

/// What a first phone's leg tells of each channel of its chain, by name.
pub(super) fn known_channels(known: &ChannelUpdate) -> Vec<(Box<str>, ChannelUpdate)> {
    let channels = known.snapshot.iter().flat_map(|it| it.chain_channels());
    let mut application = known.application.clone();
    let from_last = channels.rev().map(|snapshot| {
        let name = snapshot.channel.clone();
        let update = ChannelUpdate {
            snapshot: Some(snapshot.into()),
            application: application.take(),
            ..ChannelUpdate::default()
        };
        (name, update)
    });
    from_last.collect()
}
