//! One channel: what its events have told, and what Asterisk has answered when it was asked.

use std::time::Duration;

use pbx_asterisk::ami_client::Message;
use pbx_asterisk_config::{Effect, Effects};
use pbx_call_state::ChannelUpdate;
use pbx_call_state::application::{Application, DIAL, GOTO, Member, PARK, QUEUE, STASIS};
use pbx_call_state::joined_recording::RECORDING_FILE;
use pbx_call_state::snapshot::{
    Agent, Assignment, ChannelSnapshot, DialplanStep, QueueCall, Recording, TimeLimit,
};
use pbx_syntax::arguments::{escape, fits, split};
use pbx_syntax::expand_command;

use super::headers::{DNID, PARKING, Status};
use super::progress::Progress;
use super::variables::{Variables, argument_of};
use super::{renaming, steps};
use crate::dialplan::CONTEXT;

/// Further hangup handlers, recordings and keys of `AstDB` of a channel are not kept.
const MAX_LIST_LENGTH: usize = 8;

/// Asterisk marks a channel that it dials this way. It is no step of the dialplan.
const OUTGOING_LINE: &str = "(Outgoing Line)";
/// Stands for an application that is not known.
const UNKNOWN: &str = "?";

/// How much of a channel's past is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum History {
    /// It began before this sidecar listened, and its leg has not told the rest yet.
    #[default]
    Missed,
    /// All events, or a snapshot and the events since.
    Known,
    /// It is a recovered channel, whose events do not count until its state is restored.
    Restoring,
}

/// What Asterisk has answered to `Status`.
#[derive(Clone, Debug, Default)]
pub enum Answer {
    /// Something has changed since the last one.
    #[default]
    Outdated,
    /// A value has a line break.
    Ambiguous,
    Current(Box<Status>),
}

#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug, Default)]
pub struct Channel {
    pub call_id: Option<Box<str>>,
    pub unique_id: Box<str>,
    pub history: History,
    pub answer: Answer,
    /// The parts of its snapshot that events tell, but for the variables.
    pub state: ChannelSnapshot,
    pub variables: Variables,
    /// Counts up with each new channel.
    pub number: u64,
    pub bridge: Option<Box<str>>,
    /// Where its partner may wait for the end of a consultation.
    pub previous_bridge: Option<Box<str>>,
    /// A masquerade keeps a recovered channel's flag `OUTGOING`, and takes `ORIGINATED` from the other channel. Without that, Asterisk takes it for a dialled one, which gets a record only
    /// with another party (`snapshot_is_dialed` in `main/cdr.c`).
    pub without_cdr_since: Option<Duration>,
    /// It has left a bridge in its present step, and is in none.
    pub has_left_bridge: bool,
    pub member: Option<Member>,
    /// Its phone has hung up.
    pub has_hung_up: bool,
    /// It runs the extension `h`.
    pub is_ending: bool,
    /// Its state came from a snapshot.
    pub is_recovered: bool,
    /// The tracker has had an update of it.
    pub is_reported: bool,
    /// Its last step returns at once, so another event follows.
    pub is_running: bool,
    pub progress: Progress,
    /// A step of its call has had an outside effect before the answer.
    pub has_had_effect: bool,
    /// The step after its present one may have an effect in its arguments.
    may_precede_effect: bool,
    /// Its application has set its result, or is one that sets none.
    may_have_ended: bool,
    /// The arguments of its present step have had an effect.
    has_effect_in_arguments: bool,
    /// Its present step is a function in Lua, which has more to do after the application. A queue is taken for its end.
    is_in_lua: bool,
    /// By the last `Status`, it is at a step whose arguments have an effect, and which is not announced yet.
    evaluates_effect: bool,
    /// Another channel with its Call-ID. A proxy may have sent the call of one of them back as the other.
    pub same_call_id: Option<Box<str>>,
    /// The variable that `MixMonitor` has just set, and the ID in it.
    recording_id: Option<Assignment>,
    /// Writes to `TRANSFER_CONTEXT` that the sidecar has asked for itself.
    pub own_transfer_contexts: usize,
    /// Stasis has begun on it. If it was originated there, no step tells of that.
    pub may_be_in_stasis: bool,
    /// Starts of `MixMonitor` that the sidecar has asked for itself.
    pub own_recording_starts: usize,
    /// The extension of the channel that has dialled it.
    pub dialled_extension: Option<Box<str>>,
    /// Takes effect with its next step.
    pub expected_masquerade: Option<Box<Masquerade>>,
    /// Another channel's Dial has made it. The steps of a pre-dial handler hide that in `announced`.
    is_callee: bool,
    /// Originate has made it.
    is_originated: bool,
    /// It is the recovered `;2` of a Local channel, which unlike other recovered channels is not outgoing.
    is_second_half: bool,
    /// What [`Self::take_new_context`] has returned last.
    last_context: Box<str>,
    /// The newest step, also one of a handler.
    last_step: DialplanStep,
    /// The newest `Newexten` outside handlers, as Asterisk has sent it.
    announced: DialplanStep,
    /// That event had the application of the step before it.
    is_redirected: bool,
    /// It has also overtaken the `BridgeLeave` of that step.
    is_leaving_bridge: bool,
    /// The Unix times at which `state.step` began, and at which the channel entered its bridge.
    step_at: Duration,
    bridged_at: Duration,
    /// Its event, like those of conferences, may overtake those of the steps and of the bridge before it.
    parking: Option<Application>,
    /// It has taken no step since its snapshot was restored, which came with this application.
    restored: Option<Restored>,
}

/// What stays with the dialplan when another channel takes the place of the one that runs it (`channel_do_masquerade`).
#[derive(Debug)]
pub struct Masquerade {
    announced: DialplanStep,
    state: ChannelSnapshot,
    variables: Variables,
    step_at: Duration,
    restored: Option<Restored>,
    is_recovered: bool,
    is_originated: bool,
}

#[derive(Clone, Debug)]
struct Restored {
    application: Option<Box<Application>>,
    /// It is to be bridged with its neighbour in a chain.
    is_bridged: bool,
}

impl Channel {
    /// A channel whose events are all seen.
    pub fn new(number: u64, unique_id: &str) -> Self {
        let mut channel = Self {
            unique_id: unique_id.into(),
            history: History::Known,
            number,
            ..Self::default()
        };
        channel.state.is_complete = true;
        channel
    }

    /// A channel that was found in Asterisk's list, or by a later event.
    pub fn found(number: u64) -> Self {
        Self {
            number,
            ..Self::default()
        }
    }

    /// For a channel that was found in the list: it begins with what its late events have told so far.
    pub fn continue_from(&mut self, known: Option<&Self>) {
        if let Some(known) = known {
            self.call_id.clone_from(&known.call_id);
            self.state.clone_from(&known.state);
            self.variables.add_missing(known.variables.clone());
        }
        (self.history, self.is_reported) = (History::Known, true);
        (self.state.is_complete, self.state.held_by) = (false, None);
    }

    /// For such a channel, `Status` stands for the missing `Newexten`.
    pub fn take_step_of_status(&mut self, now: Duration) {
        // The Local channel of a consultation runs no application.
        let has_step = |it: &&Status| !it.is_dialled() && !it.step.application.is_empty();
        let Some(status) = self.status().filter(has_step).cloned() else {
            return;
        };
        if !self.is_at_step() {
            let extension = std::mem::take(&mut self.state.extension);
            self.on_step(now, Some(steps::unwrapped(status.step.clone())));
            // The step may be a subroutine's.
            let dialled = status.numbers.iter().find(|(name, _)| **name == *DNID);
            let extension = Some(extension).filter(|it| !it.is_empty());
            if let Some(extension) = extension.or(dialled.map(|(_, it)| it.clone())) {
                self.state.extension = extension;
            }
        }
        self.on_status(status);
    }

    /// Whether its Dial or Queue has connected it, and the event of that bridge has not come yet.
    pub fn is_bridged_ahead_of_events(&self) -> bool {
        let is_bridged =
            |it: &Status| it.is_in_bridge && (it.step.runs(DIAL) || it.step.runs(QUEUE));
        self.bridge.is_none() && !self.has_left_bridge && self.status().is_some_and(is_bridged)
    }

    pub fn status(&self) -> Option<&Status> {
        match &self.answer {
            Answer::Current(status) => Some(status),
            Answer::Outdated | Answer::Ambiguous => None,
        }
    }

    /// Goes on from what a leg tells of this channel, or of the one that it replaces.
    pub fn restore(&mut self, name: &str, known: ChannelUpdate) {
        let mut state = known.snapshot.as_deref().cloned().unwrap_or_default();
        state.chain = Vec::new();
        self.is_second_half = name.ends_with(";2");
        self.variables = Variables::of(&state);
        (state.variables, state.frames, state.settings) = Default::default();
        (self.state, self.history) = (state, History::Known);
        self.restored = Some(Restored {
            application: known.application,
            is_bridged: known.is_bridged,
        });
        (self.is_running, self.is_recovered) = (false, true);
        // Releases before 0.5.0 send no IDs.
        for recording in self
            .state
            .recordings
            .iter_mut()
            .filter(|it| it.id.is_empty())
        {
            let id = recording
                .id_variable()
                .and_then(|it| self.variables.visible(it));
            recording.id = id.unwrap_or_default().into();
        }
    }

    /// A `Newexten`. Returns whether it is a new step.
    ///
    /// Asterisk raises the event when context, extension or priority change (`channel_newexten`). A transfer or a redirect changes them while the old
    /// application still runs. Then the event names that one, none follows for the first step of the target, and `Status` has to tell its application.
    pub fn on_newexten(&mut self, now: Duration, mut step: DialplanStep) -> bool {
        if let Some(masquerade) = self
            .expected_masquerade
            .take()
            .filter(|it| it.announced == step)
        {
            self.on_masquerade(now, *masquerade);
            return true;
        }
        let is_dialled = *step.data == *OUTGOING_LINE;
        self.is_callee |= step.runs("AppDial");
        self.is_originated |= step.runs("AppDial2");
        if !self.variables.is_in_handler() {
            let old = std::mem::replace(&mut self.announced, step.clone());
            // The return from a handler.
            if step == old {
                return false;
            }
            let has_talked = self.bridge.is_some() || self.previous_bridge.is_some();
            self.is_redirected = (&step.application, &step.data) == (&old.application, &old.data)
                && step.target(0) != old.target(1)
                && !steps::is_instant(&steps::unwrapped(step.clone()))
                && (has_talked || !is_dialled);
            if self.is_redirected {
                self.is_leaving_bridge = self.bridge.is_some();
                (step.application, step.data) = (UNKNOWN.into(), Box::default());
                self.on_step(now, Some(step));
                return true;
            }
        }
        if !is_dialled {
            self.on_step(now, Some(steps::unwrapped(step)));
        }
        !is_dialled
    }

    /// Judges the step that has just begun by the dialplan.
    pub fn note_effects(&mut self, effects: &Effects) {
        let step = &self.last_step;
        self.progress
            .on_step(|| steps::may_have_effect(effects, step));
        self.note_application(effects);
    }

    /// Judges the application in which the channel has come to rest.
    pub fn note_application(&mut self, effects: &Effects) {
        let step = &self.last_step;
        if !self.is_running && self.state.step.as_ref() == Some(step) {
            self.may_precede_effect = steps::may_precede_effect(effects, step);
            self.may_have_ended = steps::result_variable(step).is_none();
            self.is_in_lua = step.priority == 1
                && !step.runs(QUEUE)
                && effects.lua.has(&step.context, &step.extension);
            self.has_effect_in_arguments =
                steps::effect_of_arguments(effects, step) == Effect::Known;
        }
    }

    /// Judges the place that `Status` has just named. Between two applications a channel has none, or that by which it was dialled.
    pub fn note_place(&mut self, effects: &Effects) {
        let is_between = |it: &&Status| it.step.application.is_empty() || it.is_dialled();
        let status = self.status().filter(is_between);
        let place = status.and_then(|it| it.place.as_ref());
        self.evaluates_effect =
            place
                .zip(self.state.step.as_ref())
                .is_some_and(|((context, priority), step)| {
                    let is_next = *context == step.context && *priority > 1;
                    let extension = is_next.then_some(&*step.extension);
                    **context != *CONTEXT
                        && effects.at(context, extension, *priority, None) != Effect::None
                });
    }

    /// Whether it may begin a step with an effect, and no event would say so.
    pub fn needs_watching(&self) -> bool {
        let may_leave = self.may_precede_effect && self.may_have_ended && self.bridge.is_none();
        self.progress == Progress::AtStep && may_leave
    }

    /// Whether an outside effect is the reason why [`Self::application`] has nothing.
    pub fn has_outside_effect(&self) -> bool {
        let has_left = self.progress == Progress::Effect && (self.is_running || !self.is_at_step());
        let application = || Application::from_dialplan_step(self.state.step.as_ref()?, 0);
        has_left
            || self.evaluates_effect
            || (self.has_effect_in_arguments && application().is_some_and(|it| *it.name == *GOTO))
    }

    /// Whether Dial, Queue or Originate has made it.
    pub fn is_outgoing(&self) -> bool {
        self.dialled_extension.is_some() || self.status().is_some_and(Status::is_dialled)
    }

    pub fn masquerade(&self) -> Masquerade {
        Masquerade {
            announced: self.announced.clone(),
            state: self.state.clone(),
            variables: self.variables.clone(),
            step_at: self.step_at,
            restored: self.restored.clone(),
            is_recovered: self.is_recovered,
            is_originated: self.is_originated,
        }
    }

    /// The channel keeps its hangup handlers, its keys of `AstDB` and its recordings, and those of its variables that the other one lacks.
    fn on_masquerade(&mut self, now: Duration, other: Masquerade) {
        // After other pasts, such as a parking lot, Asterisk was seen writing the record. A second one would be worse than none.
        let has_only_talked = (self.restored.as_ref()).is_some_and(|it| it.application.is_none());
        let is_recovered_caller =
            has_only_talked && !self.is_callee && !self.is_second_half && self.state.step.is_some();
        let may_ring = other.announced.runs("Dial") || other.announced.runs("Queue");
        let is_originated = other.is_recovered || other.is_originated;
        self.without_cdr_since =
            (is_recovered_caller && !is_originated && !may_ring).then_some(now);
        let mut own = std::mem::replace(&mut self.state, other.state);
        // The dialplan that it leaves ends with its `h`. The variables of a recovered transferer would name another context for that.
        let is_in_own_context = own.step.is_some_and(|it| it.context == own.own_context);
        if self.restored.is_some() && is_in_own_context && !other.is_recovered {
            own.own_context = Box::default();
        }
        (self.state.own_context, self.last_context) = (own.own_context, Box::default());
        self.state.may_optimize = own.may_optimize;
        self.state.outbound_call = own.outbound_call;
        self.state.hangup_handlers = own.hangup_handlers;
        self.state.database_keys = own.database_keys;
        self.state.first_channel = own.first_channel;
        self.state.recordings.extend(own.recordings);
        self.state.is_complete &= own.is_complete;
        let own = std::mem::replace(&mut self.variables, other.variables);
        self.variables.add_missing(own);
        (self.last_step, self.announced) = (other.announced.clone(), other.announced);
        self.is_recovered |= other.restored.is_some();
        (self.step_at, self.restored) = (other.step_at, other.restored);
        (
            self.is_running,
            self.has_left_bridge,
            self.is_leaving_bridge,
        ) = (false, false, self.bridge.is_some());
    }

    /// Whether it was redirected, and `Status` has not named the new application yet.
    pub fn awaits_step(&self) -> bool {
        self.is_redirected && self.last_step.runs(UNKNOWN)
    }

    /// Returns whether this is news: `Status` names an application that a script runs as if the dialplan ran it.
    pub fn on_agi_command(&mut self) -> bool {
        let is_news = std::mem::take(&mut self.is_redirected);
        if let Some(step) = self.state.step.as_mut().filter(|_| is_news) {
            (step.application, step.data) = ("AGI".into(), Box::default());
        }
        is_news
    }

    /// A step of the dialplan; `None` if its event has a line break in a value.
    pub fn on_step(&mut self, now: Duration, step: Option<DialplanStep>) {
        let is_own = step.as_ref().is_some_and(|step| *step.context == *CONTEXT);
        self.last_step = step.unwrap_or_else(|| DialplanStep {
            application: UNKNOWN.into(),
            ..DialplanStep::default()
        });
        let step = &self.last_step;
        if *step.extension == *"h" && !self.variables.is_in_subroutine() {
            self.is_ending = true;
        }
        if step.runs("ClearHash") {
            self.variables.clear_hash(&step.data);
        }
        // The sidecar's dialplan hands the channel back.
        self.is_running |= is_own && step.runs(GOTO) && split(&step.data, ',').len() == 3;
        if is_own || self.variables.is_in_handler() {
            return;
        }
        if !self.variables.is_in_subroutine() {
            self.state.extension.clone_from(&step.extension);
        }
        self.is_running = steps::is_instant(step);
        (self.may_precede_effect, self.has_effect_in_arguments) = (false, false);
        let is_known = !step.context.is_empty();
        self.state.step = is_known.then(|| step.clone());
        if let Some(step) = self
            .state
            .step
            .as_mut()
            .filter(|step| !fits("", &step.data))
        {
            // Neither repeated nor continued.
            (step.data, step.priority) = (Box::default(), 0);
        }
        (self.step_at, self.has_left_bridge, self.restored) = (now, false, None);
        (self.state.time_limit, self.state.held_by) = (None, None);
        self.state.queue_call.take_if(|call| !call.is_recovered);
    }

    /// The writes to properties in the step that has just begun. Notes its keys of `AstDB` that name a channel.
    pub fn take_property_writes(&mut self) -> Vec<Assignment> {
        if *self.last_step.context == *CONTEXT {
            return Vec::new();
        }
        let mut writes = steps::writes(&self.last_step);
        let keys = &mut self.state.database_keys;
        for (name, value) in &writes {
            if let Some(key) = argument_of("DB", name).filter(|key| fits("", key))
                && (renaming::has_name(key) || renaming::has_name(value))
            {
                keys.retain(|known| **known != *key);
                keys.push(key.into());
            }
        }
        keys.drain(..keys.len().saturating_sub(MAX_LIST_LENGTH));
        writes.retain(|(name, _)| steps::is_property(name));
        writes
    }

    /// Whether a dialled channel inherits a variable that it has already. After a pickup its parent has two of one name, and Asterisk passes both on
    /// (`ast_channel_inherit_variables`), but reads only the first.
    pub fn inherits_again(&self, name: &str) -> bool {
        let is_new = self.history == History::Known
            && self.announced.application.is_empty()
            && self.last_step.application.is_empty()
            && !self.may_be_in_stasis;
        let inherited = name.strip_prefix("__").filter(|_| is_new);
        inherited.is_some_and(|it| self.variables.get(it).is_some())
    }

    pub fn on_variable(&mut self, name: &str, value: Option<&str>) {
        self.may_be_in_stasis |= name == "STASISSTATUS";
        // Dial clears its result when it begins, and Read sets it to ERROR.
        if self.may_precede_effect
            && value.is_some_and(|it| !["", "ERROR"].contains(&it))
            && self.state.step.as_ref().and_then(steps::result_variable) == Some(name)
        {
            (self.may_have_ended, self.answer) = (true, Answer::Outdated);
        }
        let id = value.filter(|it| renaming::is_recording_id(it));
        self.recording_id = id.map(|id| (name.into(), id.into()));
        let step = &self.last_step;
        let is_gosub = step.runs("Gosub")
            || step.runs("GosubIf")
            || (self.awaits_step() && self.bridge.is_none());
        let mut has_target = true;
        self.variables.on_set(name, value, || {
            let target = step.target(1).filter(|_| is_gosub);
            has_target = target.is_some() || !is_gosub;
            target
        });
        self.state.is_complete &= has_target;
    }

    pub fn on_bridge_enter(&mut self, now: Duration, bridge: &str, is_conversation: bool) {
        (self.bridge, self.has_left_bridge, self.bridged_at) = (Some(bridge.into()), false, now);
        self.is_running = false;
        if is_conversation {
            (self.parking, self.state.held_by) = (None, None);
        }
        if let Some(call) = &mut self.state.outbound_call {
            call.recovered_at.get_or_insert(now.as_secs());
        }
    }

    /// The channel takes the place of one that rang, with its variables, and leaves its own dialplan.
    pub fn on_pickup(&mut self, variables: &[Assignment]) {
        for (name, value) in variables {
            self.variables.put(name, Some(value));
        }
        (self.state.step, self.is_running) = (None, false);
    }

    pub fn on_bridge_leave(&mut self, bridge: Box<str>, is_conversation: bool) {
        let is_transferred = std::mem::take(&mut self.is_leaving_bridge);
        (self.previous_bridge, self.has_left_bridge) = (Some(bridge), !is_transferred);
        self.parking.take_if(|_| !is_conversation);
    }

    pub fn on_status(&mut self, status: Status) {
        let (now, old) = (&status.step, &self.announced);
        let has_begun = self.is_redirected
            && now.target(0) == old.target(0)
            && (&now.application, &now.data) != (&old.application, &old.data);
        if let Some(step) = &mut self.state.step
            && has_begun
            && step.runs(UNKNOWN)
            && fits("", &now.data)
        {
            step.clone_from(now);
            self.last_step.clone_from(now);
        }
        if self.bridge.is_some() && self.state.time_limit.is_none() && status.step.runs(DIAL) {
            self.state.time_limit =
                TimeLimit::of_dial(&status.step.data, self.bridged_at.as_millis() as u64);
        }
        if self.state.step.is_none() && status.step.runs(STASIS) && fits("", &status.step.data) {
            // Originate has put it there, so it has no place in the dialplan.
            self.state.step = Some(DialplanStep {
                application: STASIS.into(),
                data: status.step.data.clone(),
                ..DialplanStep::default()
            });
        }
        self.unique_id.clone_from(&status.unique_id);
        self.answer = Answer::Current(Box::new(status));
    }

    pub fn on_hangup_handler(&mut self, pushed: Option<&str>) {
        let handlers = &mut self.state.hangup_handlers;
        match pushed {
            Some(handler) if fits("", handler) && handlers.len() < MAX_LIST_LENGTH => {
                handlers.push(handler.into());
            }
            Some(_) => self.state.is_complete = false,
            None => drop(handlers.pop()),
        }
    }

    /// The event names no file. A recording that AMI, a queue or a feature has started goes on without other options than that of its ID.
    pub fn on_recording_start(&mut self, now: Duration) {
        let (id_variable, id) = self.recording_id.take().unwrap_or_default();
        if let Some(rest) = self.own_recording_starts.checked_sub(1) {
            self.own_recording_starts = rest;
            return;
        }
        let recording = if self.last_step.runs("MixMonitor") {
            let data = &*self.last_step.data;
            let mut arguments = split(data, ',').into_iter();
            let [file, options] = [(); 2].map(|()| arguments.next().unwrap_or_default());
            let command = data
                .get(file.len() + options.len() + 2..)
                .unwrap_or_default();
            // It is known only when the recording goes on.
            let value_of = |name: &str| {
                self.variables
                    .visible(name)
                    .filter(|_| name != RECORDING_FILE)
            };
            let command = expand_command(command, value_of).filter(|it| fits("", it));
            self.state.is_complete &= command.is_some();
            fits("", data).then(|| [file.into(), options.into(), command.unwrap_or_default()])
        } else {
            let file = self.variables.get(RECORDING_FILE);
            let is_plain = |it: char| it.is_ascii_alphanumeric() || "_.-".contains(it);
            let has_id = !id.is_empty() && id_variable.chars().all(is_plain);
            let options = has_id.then(|| format!("i({id_variable})"));
            file.map(|file| [escape(file), options.unwrap_or_default(), String::new()])
        };
        match recording.filter(|_| self.state.recordings.len() < MAX_LIST_LENGTH) {
            Some([file, options, command]) => self.state.recordings.push(Recording {
                file: file.into(),
                options: options.into(),
                command: command.into(),
                id,
                began_at: now.as_secs(),
                ..Recording::default()
            }),
            None => self.state.is_complete = false,
        }
    }

    /// The event does not say which one has stopped. In doubt none goes on: it may have been stopped for a caller's secret.
    pub fn on_recording_stop(&mut self) {
        let id = self
            .last_step
            .runs("StopMixMonitor")
            .then_some(&*self.last_step.data);
        let is_named = |it: &Recording| !it.id.is_empty() && id == Some(&it.id);
        match self.state.recordings.iter().position(is_named) {
            Some(at) => drop(self.state.recordings.remove(at)),
            None => self.state.recordings.clear(),
        }
    }

    pub fn on_recording_mute(&mut self, event: &Message) {
        let direction = event.get("Direction").unwrap_or("both");
        let is_muted = event.get("State") != Some("0");
        for recording in &mut self.state.recordings {
            if !direction.eq_ignore_ascii_case("write") {
                recording.is_read_muted = is_muted;
            }
            if !direction.eq_ignore_ascii_case("read") {
                recording.is_write_muted = is_muted;
            }
        }
    }

    pub fn on_queue_join(&mut self, now: Duration, event: &Message) {
        let [Some(id), Some(queue), Some(position)] =
            ["Uniqueid", "Queue", "Position"].map(|it| event.get(it))
        else {
            return;
        };
        let caller = event.get("CallerIDNum").filter(|it| *it != "<unknown>");
        // A recovered caller enters again.
        if self.restored.is_none()
            || self
                .state
                .queue_call
                .as_ref()
                .is_none_or(|call| *call.id != *id)
        {
            self.state.queue_call = Some(QueueCall {
                queue: queue.into(),
                id: id.into(),
                caller: caller.unwrap_or_default().into(),
                position: position.parse().unwrap_or_default(),
                entered_at: now.as_secs(),
                ..QueueCall::default()
            });
        }
    }

    pub fn on_agent_connect(&mut self, now: Duration, event: &Message) {
        let names = ["Channel", "Linkedid", "DestChannel", "DestUniqueid"].into_iter();
        if let Some(call) = &mut self.state.queue_call
            && let [Some(name), Some(interface)] =
                ["MemberName", "Interface"].map(|it| event.get(it))
        {
            call.agent = Some(Agent {
                channel_headers: names
                    .filter_map(|name| Some((name.into(), event.get(name)?.into())))
                    .collect(),
                name: name.into(),
                interface: interface.into(),
                connected_at: now.as_secs(),
            });
        }
    }

    pub fn on_parked(&mut self, now: Duration, event: &Message) {
        let [Some(parker), Some(lot), Some(space), Some(timeout)] = PARKING.map(|it| event.get(it))
        else {
            return;
        };
        let seconds = timeout.parse::<u32>().ok().filter(|it| *it > 0);
        self.parking = Some(Application {
            name: PARK.into(),
            // Without the announcement of the space, which the parked caller would hear.
            data: format!("{},s", escape(lot)).into(),
            variables: vec![
                ("PARKINGEXTEN".into(), space.into()),
                // Park takes the phone that is rung after the timeout from the name of a channel.
                ("BLINDTRANSFER".into(), format!("{parker}-0").into()),
            ],
            expires_at: seconds.map(|seconds| now.as_secs() + u64::from(seconds)),
            ..Application::default()
        });
    }

    /// Whether the channel is still in the step that its events name. If not, more events are on the way.
    pub fn is_at_step(&self) -> bool {
        let (Some(status), Some(step)) = (self.status(), &self.state.step) else {
            return false;
        };
        let now = &status.step;
        (self.restored.is_some() && *now.context == *CONTEXT) || now.is_at(step)
    }

    /// Whether it runs the application that a recovery has put it into.
    pub fn is_restored(&self) -> bool {
        self.restored.is_some()
    }

    /// The context in which it has just come to rest, if that is another than before, and the `h` of its own context is still due.
    pub fn take_new_context(&mut self) -> Option<Box<str>> {
        let is_due = !self.state.own_context.is_empty() && !self.is_ending;
        let context = &self.state.step.as_ref()?.context;
        if !is_due || self.is_running || self.is_restored() || *context == self.last_context {
            return None;
        }
        self.last_context.clone_from(context);
        Some(context.clone())
    }

    /// Whether it talks to the parked party that it has fetched, and so is the called party in that one's record.
    pub fn is_fetcher(&self) -> bool {
        let step = self.state.step.as_ref();
        step.is_some_and(|it| it.runs("ParkedCall"))
            && !self.is_restored()
            && self.variables.get("ATTENDEDTRANSFER").is_none()
    }

    /// Whether it was dialled, and has not been in a bridge yet.
    pub fn awaits_bridge(&self) -> bool {
        self.is_callee && self.previous_bridge.is_none()
    }

    /// Whether it is a recovered channel of a chain, and has not met its neighbour yet.
    pub fn awaits_chain(&self) -> bool {
        let is_due = self.restored.as_ref().is_some_and(|it| it.is_bridged);
        is_due && self.bridge.is_none() && self.previous_bridge.is_none()
    }

    /// Whether Originate has put it straight into a conference. One that would leave with a marked user needs that user, as the phones of a page do.
    fn is_originated(&self) -> bool {
        *self.announced.data == *OUTGOING_LINE
            && self
                .member
                .is_some_and(|it| !it.leaves_with_marked || it.has_marked_user)
    }

    /// What a new channel would run in its place.
    pub fn application(&self) -> Option<Application> {
        let status = self.status()?;
        let mut application = match (
            self.parking.as_ref().filter(|_| self.bridge.is_some()),
            &self.restored,
        ) {
            (Some(parking), _) => Application {
                data: format!("{}{}", parking.data, steps::park_options(&status.step)).into(),
                ..parking.clone()
            },
            (None, _) if self.has_left_bridge => return None,
            (None, _) if self.has_outside_effect() => return None,
            (None, Some(Restored { application, .. })) => {
                let application = application.as_deref()?;
                // After a restart of the sidecar, steps may have been missed.
                let is_same = *status.step.context == *CONTEXT
                    || [PARK, GOTO].contains(&&*application.name)
                    || status.step.runs(&application.name);
                let mut application =
                    (is_same && !self.was_moved_from(application)).then(|| application.clone())?;
                application.member = self.member.or(application.member);
                return Some(application);
            }
            (None, None) => {
                let step = match &self.state.step {
                    Some(step) => (self.is_at_step() && !self.is_in_lua).then_some(step)?,
                    None => self.is_originated().then_some(&status.step)?,
                };
                let priority = self
                    .variables
                    .get("QUEUE_PRIO")
                    .and_then(|it| it.parse().ok());
                let mut application = Application {
                    queue_priority: priority.unwrap_or(0),
                    since: self.step_at.as_nanos() as u64,
                    member: self.member,
                    has_effect_in_arguments: self.has_effect_in_arguments,
                    ..Application::from_dialplan_step(step, self.step_at.as_secs())?
                };
                if self.state.step.is_none() {
                    application.next_step = Box::default();
                }
                application
            }
        };
        application.variables.extend(status.own.iter().cloned());
        (application.is_valid() && !self.was_moved_from(&application)).then_some(application)
    }

    /// The application by which it talks to a bot.
    pub fn bot(&self) -> Option<Application> {
        let step = self
            .state
            .step
            .as_ref()
            .filter(|_| self.is_at_step() && !self.has_left_bridge)?;
        Application::from_dialplan_step(step, 0).filter(|it| it.is_bot() && it.is_valid())
    }

    /// A transfer can put a channel into a parking lot or another such bridge, while its Dial or Queue has not returned.
    fn was_moved_from(&self, application: &Application) -> bool {
        self.bridge.is_some() && [DIAL, QUEUE].contains(&&*application.name)
    }
}
