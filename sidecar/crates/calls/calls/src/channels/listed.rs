//! The calls in Asterisk's lists that its events have not told yet. Pure.
//!
//! Their past is not known, so their snapshots are incomplete. That is enough for a conversation and for a caller in a queue. The dialplan would go on
//! without its variables, and a member of a conference or of an ARI application might have been muted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pbx_asterisk::ami_client::Message;
use pbx_call_state::application::{QUEUE, STASIS};
use pbx_call_state::tracker::ListedCalls;

use super::calls::{Named, phones};
use super::channel::Channel;
use super::{BridgeKind, Channels, headers, steps};
use crate::dialplan::CONTEXT;

/// The `ChannelState` of an answered channel.
const UP: &str = "6";
/// The headers of `CoreShowChannel` that say what a channel does.
const PLACE: [&str; 4] = ["BridgeId", "Context", "Exten", "Priority"];

/// What earlier lists have told. Asterisk is busy whenever this is needed, so it is asked only about channels that have moved since.
#[derive(Debug, Default)]
pub struct LateChannels {
    by_name: BTreeMap<Box<str>, Late>,
    calls: ListedCalls,
}

#[derive(Debug, Default)]
struct Late {
    place: Vec<String>,
    call_id: Option<Box<str>>,
}

impl LateChannels {
    /// The channels as the lists have them, with questions about those that have moved. `known` has them from the events.
    pub fn on_lists(
        &mut self,
        now: Duration,
        known: &Channels,
        (bridges, rows): (&[Message], &[Message]),
    ) -> Channels {
        let mut before = std::mem::take(&mut self.by_name);
        let mut moved = BTreeSet::<Box<str>>::new();
        for row in rows {
            let Some(name) = row.get("Channel").filter(|it| is_late(known, it, row)) else {
                continue;
            };
            let place = PLACE
                .map(|it| row.get(it).unwrap_or_default().into())
                .into();
            let late = before.remove(name).filter(|it| it.place == place);
            moved.extend(late.is_none().then(|| name.into()));
            let call_id = late.and_then(|it| it.call_id);
            self.by_name.insert(name.into(), Late { place, call_id });
        }
        let mut listed = Channels::new(known.settings.clone());
        listed.dialplan.clone_from(&known.dialplan);
        if !moved.is_empty() {
            listed.on_lists(now, bridges, rows);
        }
        let members = moved.iter().flat_map(|name| listed.call_of(name));
        let members: BTreeSet<Box<str>> = members.map(|(name, _)| name.into()).collect();
        for name in members {
            listed
                .channel(&name)
                .continue_from(known.by_name.get(&name));
        }
        listed.changed = moved;
        listed
    }

    /// All late calls, once the questions of `listed` are answered.
    pub fn on_answers(&mut self, now: Duration, mut listed: Channels) -> ListedCalls {
        for channel in listed.by_name.values_mut() {
            channel.take_step_of_status(now);
        }
        for members in listed.changed_calls() {
            for (name, phone) in phones(&members) {
                self.calls
                    .updates
                    .remove(phone.call_id.as_deref().unwrap_or_default());
                if let Some(late) = self.by_name.get_mut(name) {
                    // Without a status it has ended, or a line break in its text has made Asterisk drop its events.
                    late.call_id = phone.status().and(phone.call_id.clone());
                }
            }
            let updates = needs_no_past(&listed, &members).then(|| listed.updates_of(&members));
            for (call_id, mut update) in updates.flatten().unwrap_or_default() {
                update.application.take_if(|it| *it.name != *QUEUE);
                if let Some(queue) = &mut update.application {
                    queue.next_step = Box::default();
                }
                self.calls
                    .updates
                    .extend(update.endpoint.is_some().then_some((call_id, update)));
            }
        }
        let ListedCalls { late, updates } = &mut self.calls;
        *late = self
            .by_name
            .values()
            .filter_map(|it| it.call_id.clone())
            .collect();
        let calls = late.iter().filter_map(|call_id| updates.get(call_id));
        let calls: BTreeSet<_> = calls.map(|it| it.linkedid.clone()).collect();
        updates.retain(|_, it| calls.contains(&it.linkedid));
        self.calls.clone()
    }
}

/// Whether events of this answered channel are still on their way. The legs of a recovery know their calls already.
fn is_late(known: &Channels, name: &str, row: &Message) -> bool {
    let bridge = row.get("BridgeId").filter(|id| !id.is_empty());
    // A step has no event until its arguments are evaluated, which may take long.
    let [application, data] =
        ["Application", "ApplicationData"].map(|it| row.get(it).unwrap_or_default());
    let step = headers::step(row, application, data).map(steps::unwrapped);
    let is_at_rest = step.is_some_and(|it| !steps::is_instant(&it));
    let differs = |it: &Channel| (it.is_running && is_at_rest) || it.bridge.as_deref() != bridge;
    row.get("ChannelState") == Some(UP)
        && row.get("Context") != Some(CONTEXT)
        && known.by_name.get(name).is_none_or(differs)
}

/// A single phone that was dialled is a part of its caller's call, as at a prompt to confirm.
fn needs_no_past(listed: &Channels, members: &[Named]) -> bool {
    let is_plain = |(_, it): &Named| {
        let bridge = it.bridge.as_ref().and_then(|id| listed.bridges.get(id));
        bridge.is_none_or(|it| it.kind == BridgeKind::Basic)
            && it.status().is_some_and(|it| !it.step.runs(STASIS))
    };
    let is_whole = match phones(members)[..] {
        [(_, phone)] => phone.status().is_some_and(|it| it.unique_id == it.linkedid),
        _ => true,
    };
    is_whole && members.iter().all(is_plain)
}
