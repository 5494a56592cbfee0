//! What Asterisk has to do for a recovered channel, from the moment at which its state is restored.

use std::time::Duration;

use pbx_call_state::snapshot::{QueueLogEntry, Recording};

use super::channel::Answer;
use super::variables::bare;
use super::{Channels, Write, renaming};
use crate::dialplan::{TRANSFER_CONTEXT, handler_variable};

#[derive(Debug, PartialEq, Eq)]
pub enum Effect {
    /// Go on with this recording on the channel, then call [`Channels::on_recording_id`].
    Record(Box<str>, Recording),
    /// Write this key of `AstDB` again, with the [new names](Channels::renamed).
    RenameKey(Box<str>),
    /// Set a variable that a hangup handler reads, once the keys are written.
    ForHandler(Write),
    /// Let the channel go on, once those above and [`Channels::take_writes`] are done.
    Release(Box<str>),
    /// The channel's phone has pressed a key, which may begin a transfer to this context.
    KeyPressed(Box<str>, Box<str>),
    /// Write the end of the conversation.
    QueueLog(QueueLogEntry),
    /// Write a record that Asterisk leaves out.
    Cdr(pbx_call_state::cdr::Cdr),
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

impl Channels {
    /// The channel has got the state that was kept under the number `seed`.
    pub(super) fn on_restored(&mut self, name: &str, unique_id: &str, seed: &str) {
        let Some(channel) = self.by_name.get_mut(name) else {
            return;
        };
        // The seed stays: a phone that declines `Replaces` is dialled again.
        let seed = seed.parse().unwrap_or_default();
        let known = self.seeds.get(&seed).cloned().unwrap_or_default();
        if known
            .snapshot
            .as_ref()
            .is_some_and(|it| it.remembers_names())
        {
            self.effects.push(Effect::Release(name.into()));
        }
        channel.restore(name, known);
        channel.answer = Answer::Outdated;
        let state = &mut channel.state;
        if !state.channel.is_empty() {
            self.effects.push(Effect::Announce(Continuation {
                channel: name.into(),
                unique_id: unique_id.into(),
                old_channel: state.channel.clone(),
                old_unique_id: state.unique_id.clone(),
            }));
        }
        if state.first_channel.is_empty() {
            state.first_channel.clone_from(&state.channel);
        }
        for old in state.local_channels.iter().chain([&state.channel]) {
            self.renaming.rename(old, name);
        }
        for (variable, value) in channel.variables.all_visible() {
            // The file keeps its name.
            let is_of_file = |it: &Recording| it.file.contains(&**value) && *value != state.channel;
            if !state.recordings.iter().any(is_of_file) {
                self.renaming.add_variable(name, variable, value);
            }
        }
        for (index, handler) in state.hangup_handlers.iter_mut().enumerate() {
            let new = self.renaming.renamed(handler);
            if new != **handler {
                *handler = new.into();
                self.effects.push(Effect::ForHandler(Write {
                    channel: name.into(),
                    variable: handler_variable(seed, index).into(),
                    value: handler.clone(),
                }));
            }
        }
        for key in &mut state.database_keys {
            let new = self.renaming.renamed(key).into();
            self.effects
                .push(Effect::RenameKey(std::mem::replace(key, new)));
        }
        channel.own_recording_starts = state.recordings.len();
        for recording in &mut state.recordings {
            recording.recoveries += 1;
            self.effects
                .push(Effect::Record(name.into(), recording.clone()));
        }
        if let Some(call) = &mut state.outbound_call {
            call.recovered_at = None;
        }
        if let Some(call) = &mut state.queue_call {
            call.is_recovered = call.agent.is_some();
        }
    }

    /// The ID of a recording that goes on.
    pub fn on_recording_id(&mut self, name: &str, old: &str, new: &str) {
        let channel = self.by_name.get_mut(name).into_iter();
        let mut recordings = channel.flat_map(|it| &mut it.state.recordings);
        if let Some(recording) = recordings.find(|it| *it.id == *old) {
            recording.id = new.into();
            self.renaming.rename(old, new);
        }
    }

    /// The text with the new names of the channels that are back.
    pub fn renamed(&self, text: &str) -> String {
        self.renaming.renamed(text)
    }

    /// Whether one of this Asterisk's channels is named in the text.
    pub fn is_any_named(&self, text: &str) -> bool {
        renaming::names(text).any(|name| self.by_name.contains_key(name))
    }

    /// The variables that name a channel or a recording that is back.
    pub fn take_writes(&mut self) -> Vec<Write> {
        self.renaming.take_writes(|channel, variable| {
            self.by_name.get(channel)?.variables.visible(bare(variable))
        })
    }

    pub(super) fn on_key(&mut self, name: &str) {
        let channel = self.by_name.get(name);
        let channel = channel.filter(|it| it.is_recovered && self.conversation_of(it).is_some());
        if let Some(step) = channel.and_then(|it| it.state.step.as_ref())
            && !self.has_transfer_context(name)
        {
            self.effects
                .push(Effect::KeyPressed(name.into(), step.context.clone()));
        }
    }

    /// Whether the owner's dialplan has set that variable on the channel.
    pub fn has_transfer_context(&self, name: &str) -> bool {
        let channel = self.by_name.get(name);
        channel.is_some_and(|it| it.variables.visible(TRANSFER_CONTEXT).is_some())
    }

    /// The next event for that variable is the sidecar's own write.
    pub fn expect_own_transfer_context(&mut self, name: &str) {
        if let Some(channel) = self.by_name.get_mut(name) {
            channel.own_transfer_contexts += 1;
        }
    }

    pub(super) fn end_queue_call(&mut self, now: Duration, name: &str) {
        let Some(channel) = self.by_name.get_mut(name) else {
            return;
        };
        // A second phone has its state before it answers. If it does not, it is dialled again, or the tracker ends its call.
        let is_unanswered = channel.awaits_bridge();
        let call = &mut channel.state.queue_call;
        if let Some(call) = call.take_if(|call| call.is_recovered && !is_unanswered)
            && !call.is_completed
        {
            let is_by_caller = channel.has_hung_up != call.is_with_agent;
            self.effects
                .push(Effect::QueueLog(call.end(now.as_secs(), is_by_caller)));
        }
    }
}
