//! Turns a redial into the headers of one Originate, whose variables steer all channels through the sidecar's [dialplan](crate::dialplan). Pure.
//!
//! An originated phone gets its state from Originate itself. Its Gosub frames, and all of the other channels' state, go in numbered lists for `MSet`.

mod assignments;
mod local_channels;

use std::sync::LazyLock;
use std::time::Duration;

use pbx_ari_state::RECOVERED_ARGUMENT;
use pbx_call_state::application::{Application, DIAL, GOTO, PRESENTATION, QUEUE};
use pbx_call_state::recovery::{BUSY_PBX_TIMEOUT, RECALL_TIMEOUT, RECOVERY_TIMEOUT, RING_TIMEOUT};
use pbx_call_state::redial::{Destination, Party, Redial};
use pbx_call_state::snapshot::{ChannelSnapshot, DialplanStep, Frame};
use pbx_syntax::arguments::{argument, escape, options, split, unquote};

use self::assignments::{Assignments, Lists};
use crate::channels::{bare, has_name, is_argument};
use crate::dialplan::{
    self, AGENT_CATEGORY, CONTEXT, ENDPOINT_CONTEXT, HELD_CATEGORY, SEED, TRANSFER_CONTEXT,
};

/// A frame hook that drops nothing, and so only keeps the call out of a local `native_rtp` bridge. That bridge forwards the partner's SSRC and
/// sequence numbers, but a frame that was queued before it began leaves with the same SSRC and Asterisk's own random sequence number
/// (`bridge_p2p_rtp_write`). baresip then drops all audio as late, for up to 11 minutes. A takeover has such frames: both phones are already sending.
const NO_NATIVE_BRIDGE: &str = "FRAME_DROP(RX)";
/// Where Asterisk looks up the number to which a phone redirects a call. The sidecar's context lets none in.
const FORWARD_CONTEXT: &str = "FORWARD_CONTEXT";
const PUSH_HANDLER: &str = "CHANNEL(hangup_handler_push)";

/// The options of Dial that take effect when its bridge begins: DTMF features and time limits.
const OPTIONS_OF_BRIDGE: &str = "hHkKLStTwWxX";

/// What a redial's headers depend on.
pub struct Circumstances<'a> {
    /// The Unix time.
    pub now: Duration,
    /// The hash of this Asterisk's dialplan.
    pub dialplan: &'a str,
    pub fallback_context: Option<&'a str>,
    pub reconnect_timeout: Duration,
    /// For each of [`Redial::parties`].
    pub channels: Vec<NewChannel>,
    /// Both endpoints have `direct_media`, which needs the native bridge.
    pub has_direct_media: bool,
    /// The dialplan has a global `TRANSFER_CONTEXT`.
    pub has_transfer_context: bool,
}

/// What is known of one channel beside its snapshot.
pub struct NewChannel {
    /// The value of [`SEED`].
    pub seed: u64,
    /// That of a phone's endpoint, or the one in which a Local channel was.
    pub context: Box<str>,
    /// It is dialled, and has run a dialplan whose context has an `h`.
    pub has_h: bool,
}

/// Builds one channel that runs the dialplan, with the one that it dials.
struct Builder<'a> {
    circumstances: &'a Circumstances<'a>,
    redial: &'a Redial,
    /// Among [`Redial::parties`].
    place: usize,
    snapshot: &'a ChannelSnapshot,
    variables: Assignments,
    /// Those of the channel that dials this Local channel.
    inherited: Option<&'a Assignments>,
    lists: &'a mut Lists,
}

/// The headers of the Originate.
pub fn headers(redial: &Redial, circumstances: &Circumstances) -> Vec<(&'static str, String)> {
    let mut lists = Lists {
        is_of_chain: !redial.local_channels.is_empty(),
        ..Lists::default()
    };
    let mut builder = Builder::new(redial, circumstances, redial.originated, &mut lists);
    let (dial_string, priority) = if redial.originated == 0 {
        let priority = builder.add_steps();
        if redial.first.replacement.is_some() {
            builder.variables.set(FORWARD_CONTEXT, CONTEXT);
        }
        (redial.first.dial_string.clone(), priority)
    } else {
        (builder.originate_local_channel(), Some(dialplan::ASSIGN))
    };
    let mut headers = vec![
        ("Channel", dial_string),
        (
            "Timeout",
            redial.first.dial_timeout().as_millis().to_string(),
        ),
        ("Async", "true".to_owned()),
    ];
    match priority {
        Some(priority) => headers.extend([
            ("Context", CONTEXT.to_owned()),
            ("Exten", extension_of(builder.snapshot).to_owned()),
            ("Priority", priority.to_string()),
        ]),
        None => headers.push(("Application", "Hangup".to_owned())),
    }
    headers.extend(
        redial
            .channel_id
            .iter()
            .map(|id| ("ChannelId", id.to_string())),
    );
    let codecs = &snapshot_at(redial, 0).codecs;
    headers.extend((!codecs.is_empty()).then(|| ("Codecs", codecs.join(","))));
    let mut variables = builder.variables;
    // The oldest run last, after the channel's own have read its variables.
    let handlers = lists.handlers.into_iter();
    variables
        .0
        .splice(1..1, handlers.map(|it| (PUSH_HANDLER.to_owned(), it)));
    variables.0.extend(lists.variables.0);
    headers.extend(
        variables
            .into_lines()
            .into_iter()
            .map(|text| ("Variable", text)),
    );
    headers
}

fn snapshot_at(redial: &Redial, place: usize) -> &ChannelSnapshot {
    static UNKNOWN: LazyLock<ChannelSnapshot> = LazyLock::new(ChannelSnapshot::default);
    let party = redial.parties().nth(place);
    party
        .and_then(|it| it.snapshot.as_deref())
        .unwrap_or(&UNKNOWN)
}

/// The channel's own, for its call record, unless the sidecar's context has another use for that.
fn extension_of(snapshot: &ChannelSnapshot) -> &str {
    let own = Some(&*snapshot.extension);
    own.filter(|it| !["", "a", "h", "o", "T"].contains(it))
        .unwrap_or("s")
}

impl<'a> Builder<'a> {
    fn new(
        redial: &'a Redial,
        circumstances: &'a Circumstances,
        place: usize,
        lists: &'a mut Lists,
    ) -> Self {
        let mut builder = Self {
            circumstances,
            redial,
            place,
            snapshot: snapshot_at(redial, place),
            variables: Assignments::default(),
            inherited: None,
            lists,
        };
        builder.variables = builder.state_of(place);
        builder
    }

    /// The channel that this one dials, with its place.
    fn neighbour(&self) -> Option<(usize, &'a Party)> {
        self.redial.parties().enumerate().nth(self.place ^ 1)
    }

    /// Returns the priority at which an originated phone begins; `None` if it only hangs up, for which there may be no dialplan.
    fn add_steps(&mut self) -> Option<u32> {
        if let destination @ (Destination::Wait | Destination::Hangup) = &self.redial.destination {
            self.variables.set("CDR_PROP(disable)", 1);
            if self.redial.waiting_agent.is_some() {
                let seed = self.circumstances.channels[0].seed;
                self.variables
                    .set(&format!("GROUP({AGENT_CATEGORY})"), seed);
            }
            // In case nobody ends the wait.
            let limit =
                self.circumstances.reconnect_timeout + (RECALL_TIMEOUT + RECOVERY_TIMEOUT) * 2;
            self.variables.set("TIMEOUT(absolute)", limit.as_secs());
            return (*destination == Destination::Wait).then_some(dialplan::WAIT);
        }
        let then = self.add_run(dialplan::RESTORED);
        self.variables.set("PBXHA_LIST", self.lists.next_name());
        let priority = self.add_after_answer(then);
        self.add_frames(dialplan::RESTORED);
        Some(priority)
    }

    /// What the channel does once it is `restored`. Returns the priority that follows its variables.
    fn add_run(&mut self, restored: u32) -> u32 {
        self.add_location();
        let run = if let Some((place, partner)) = self.neighbour() {
            self.add_partner(place, partner).to_string()
        } else {
            let destination = self.add_destination();
            self.add_wait_for_names(destination)
        };
        self.variables.set("PBXHA_RUN", run);
        let Some(outermost) = self.snapshot.frames.first() else {
            return restored;
        };
        self.variables.set("PBXHA_RETURN", &outermost.return_to);
        self.variables
            .set("PBXHA_PLACEHOLDERS", placeholders(outermost));
        dialplan::PUSH_FRAME
    }

    /// Returns where the restored channel goes first. A conversation runs no step until the sidecar has long caught up.
    fn add_wait_for_names(&mut self, destination: String) -> String {
        let (first, then) = match &self.redial.destination {
            _ if !self.snapshot.remembers_names() => return destination,
            Destination::Application(it) if it.queue().is_some() => (
                dialplan::SETTLE_AND_AWAIT_NAMES,
                dialplan::settled_queue_priority().to_string(),
            ),
            Destination::Application(_) | Destination::Fallback(_) | Destination::PartnerLost => {
                (dialplan::AWAIT_NAMES, destination)
            }
            _ => return destination,
        };
        self.variables.set("PBXHA_THEN", then);
        first.to_string()
    }

    /// What the channel at that place gets first.
    fn state_of(&self, place: usize) -> Assignments {
        let (first, seed) = (&self.redial.first, self.circumstances.channels[place].seed);
        let party = self.redial.parties().nth(place).unwrap_or(first);
        let is_second_phone = place > self.redial.local_channels.len();
        let partner = if is_second_phone {
            Some(first)
        } else {
            self.redial.partner()
        };
        let mut state = Assignments::default();
        state.set(SEED, seed);
        if party.answered_at > 0 {
            state.set("PBXHA_ANSWERED_AT", party.answered_at);
            // A greeting or a queue has answered the caller before its partner did.
            let connected_at = partner
                .map_or(0, |it| it.answered_at)
                .max(party.answered_at);
            state.set("PBXHA_CONNECTED_AT", connected_at);
        }
        if let Some(snapshot) = &party.snapshot {
            state.extend(snapshot.variables.iter().chain(&snapshot.settings));
            if snapshot.is_withheld_in_transfers {
                let own = snapshot.setting(PRESENTATION);
                state.set(
                    dialplan::OWN_PRESENTATION,
                    own.unwrap_or("allowed_not_screened"),
                );
                state.set(PRESENTATION, "prohib");
            }
            if let Some(direction) = snapshot.mute.function_argument() {
                state.set(&format!("MUTEAUDIO({direction})"), "on");
                state.set("PBXHA_IS_MUTED", 1);
            }
            if !snapshot.channel.is_empty() {
                let first = Some(&snapshot.first_channel).filter(|it| !it.is_empty());
                state.set("PBXHA_FIRST_CHANNEL", first.unwrap_or(&snapshot.channel));
                state.set("PBXHA_OLD_UNIQUEID", &snapshot.unique_id);
                state.set(
                    "PBXHA_FIRST_UNIQUEID",
                    pbx_call_state::redial::original_channel_id(&snapshot.unique_id),
                );
            }
            let mut handlers = hangup_handlers(snapshot, seed, &mut state);
            let queue_call = snapshot.queue_call.as_ref().filter(|it| it.is_with_agent);
            if let Some((call, agent)) = queue_call.and_then(|it| Some((it, it.agent.as_ref()?))) {
                state.set(&format!("GROUP({AGENT_CATEGORY})"), seed);
                // QueueUpdate writes a line of its own, which must not count as one of the call.
                let (queue, name) = (escape(&call.queue), escape(&agent.name));
                state.set("PBXHA_QUEUE_CALL", format!("{queue},NONE,{name}"));
                state.set("PBXHA_CONNECTED_AT", agent.connected_at);
                // Below the dialplan's own, one of which it may pop.
                if !call.is_completed {
                    handlers.insert(0, format!("{CONTEXT},s,{}", dialplan::WRAP_UP));
                }
            }
            let push = |handler| (PUSH_HANDLER.to_owned(), handler);
            state.0.extend(handlers.into_iter().map(push));
            if snapshot.hangup_at != 0 {
                let left =
                    Duration::from_secs(snapshot.hangup_at).saturating_sub(self.circumstances.now);
                // Zero would mean never. Asterisk reports whole seconds.
                state.set(
                    "TIMEOUT(absolute)",
                    format!("{:.3}", left.as_secs_f64() + 0.5),
                );
            }
        } else if party.is_withheld {
            state.set(PRESENTATION, "prohib");
        }
        if let Some(replacement) = &party.replacement {
            state.set("CONNECTEDLINE(num,i)", &replacement.number);
            if replacement.has_new_domain {
                state.set(
                    "SIPFROMDOMAIN",
                    format!("pbx{}.invalid", self.circumstances.now.as_millis()),
                );
            } else if party.snapshot.is_none() && partner.is_some_and(|partner| partner.is_withheld)
            {
                state.set("CONNECTEDLINE(pres,i)", "prohib");
            }
            if let Some(dialog) = &replacement.header {
                state.set("PJSIP_HEADER(add,Replaces)", dialog);
            }
        }
        if let Some(held) = &self.redial.held_channel_id {
            state.set("PBXHA_HELD", escape(held));
            state.set(&format!("GROUP({HELD_CATEGORY})"), held);
        }
        state
    }

    /// Where the channel was, for the extension `h` and for the owner's contexts.
    fn add_location(&mut self) {
        let Some(step) = &self.snapshot.step else {
            return;
        };
        let variables = &mut self.variables;
        variables.set("PBXHA_CONTEXT", &step.context);
        let may_lose_partner = self
            .redial
            .partner()
            .is_some_and(|it| it.replacement.is_some());
        if may_lose_partner
            || matches!(
                self.redial.destination,
                Destination::Fallback(_) | Destination::PartnerLost | Destination::Stasis(_)
            )
        {
            variables.set("PBXHA_EXTEN", &step.extension);
            variables.set("PBXHA_PRIORITY", step.priority);
            variables.set("PBXHA_APPLICATION", &step.application);
            variables.set("PBXHA_ARGUMENTS", &step.data);
        }
        if let Destination::Fallback(reason) = self.redial.destination {
            variables.set("PBXHA_REASON", reason.name());
        }
    }

    /// Returns where a restored channel goes that dials no partner.
    fn add_destination(&mut self) -> String {
        let priority = match &self.redial.destination {
            Destination::Application(application) if *application.name == *GOTO => {
                self.variables.extend(&application.variables);
                return application.data.to_string();
            }
            Destination::Application(application) => {
                let step = self.snapshot.step.as_ref().filter(|it| {
                    it.runs(&application.name)
                        && needs_own_context(it)
                        && self.is_dialplan_known()
                        && !application.has_effect_in_arguments
                });
                match step.and_then(|it| it.target(0)) {
                    Some(target) if self.redial.held_channel_id.is_none() => return target.into(),
                    _ => self.add_application(application),
                }
            }
            Destination::Bridge(channel_id) => {
                self.variables.set("PBXHA_DATA", channel_id);
                let until = self.circumstances.now + BUSY_PBX_TIMEOUT * 2;
                self.variables.set("PBXHA_UNTIL", until.as_secs());
                dialplan::THIRD_PARTY
            }
            Destination::Stasis(application) => self.add_stasis(application),
            Destination::Held => {
                let id = self.redial.channel_id.as_deref().unwrap_or_default();
                self.variables
                    .set("PBXHA_GROUP", format!("{id}@{HELD_CATEGORY}"));
                dialplan::HELD
            }
            Destination::PartnerLost => dialplan::PARTNER_LOST,
            Destination::Partner(_) | Destination::Wait | Destination::Hangup => dialplan::HANGUP,
            Destination::Fallback(_) => match self.circumstances.fallback_context {
                Some(context) => return format!("{context},s,1"),
                None => dialplan::HANGUP,
            },
        };
        priority.to_string()
    }

    fn add_stasis(&mut self, application: &str) -> u32 {
        let until = self.circumstances.now + self.circumstances.reconnect_timeout;
        self.variables.set("PBXHA_UNTIL", until.as_secs());
        self.variables.set(
            "PBXHA_DATA",
            format!("{},{RECOVERED_ARGUMENT}", escape(application)),
        );
        if !self.circumstances.has_direct_media {
            self.variables.set(NO_NATIVE_BRIDGE, "");
        }
        let step = self.snapshot.step.as_ref().filter(|it| it.priority > 0);
        self.set_next(step.and_then(|it| it.target(1)).as_deref());
        dialplan::ENTER_STASIS
    }

    fn add_application(&mut self, application: &Application) -> u32 {
        let is_dial = *application.name == *DIAL;
        let goes_on = !application.next_step.is_empty() && (!is_dial || self.is_dialplan_known());
        // The snapshot has the caller ID as it is now.
        let is_known = |name: &str| self.snapshot.setting(name).is_some();
        self.variables.extend(
            application
                .variables
                .iter()
                .filter(|(name, _)| !is_known(name)),
        );
        if self.redial.first.snapshot.is_none() && self.redial.first.is_withheld {
            self.variables.set(PRESENTATION, "prohib");
        }
        if application.queue().is_some() {
            self.variables.set("QUEUE_PRIO", application.queue_priority);
            let until = self.circumstances.now + self.circumstances.reconnect_timeout;
            self.variables.set("PBXHA_UNTIL", until.as_secs());
        }
        let mut data = application.data.to_string();
        let step = self.snapshot.step.as_ref().filter(|it| it.runs(DIAL));
        if let Some(step) = step.filter(|it| needs_own_context(it) && self.is_dialplan_known()) {
            data = with_whole_targets(step, &data);
            if !self.variables.has("EXITCONTEXT") {
                self.variables.set("EXITCONTEXT", &step.context);
            }
        }
        if is_dial && self.redial.held_channel_id.is_some() {
            let mut arguments: Vec<String> =
                split(&data, ',').into_iter().map(Into::into).collect();
            arguments.resize(arguments.len().max(3), String::new());
            arguments[2] += &consultation_options();
            data = arguments.join(",");
            self.variables.set(
                "_PBXHA_HELD",
                escape(self.redial.held_channel_id.as_deref().unwrap_or_default()),
            );
        }
        self.variables.set("PBXHA_DATA", data);
        self.set_next(goes_on.then_some(&application.next_step).map(|it| &**it));
        if is_dial || application.queue().is_some() {
            keep_transfer_context(&mut self.variables, self.circumstances, self.place);
        }
        let is_locked = application.member.is_some_and(|it| it.is_locked);
        let entry = if is_locked {
            Some(dialplan::LOCKED_CONFERENCE)
        } else {
            dialplan::application_priority(&application.name)
        };
        let entry = entry.unwrap_or(dialplan::HANGUP);
        let needs_name = is_locked || self.redial.needs_marked_user;
        if let Some(name) = application.conference().filter(|_| needs_name) {
            self.variables.set("PBXHA_CONFERENCE", name);
        }
        if self.redial.needs_marked_user {
            self.variables.set("PBXHA_ENTRY", entry);
            return dialplan::AWAIT_MARKED_USER;
        }
        entry
    }

    /// Has the channel dial the phone or the Local channel at that place.
    fn add_partner(&mut self, place: usize, partner: &Party) -> u32 {
        let (mut state, called) = (self.state_of(place), snapshot_at(self.redial, place));
        if partner.snapshot.is_some() {
            correct_inheritance(&self.variables, &mut state);
        }
        if !self.circumstances.has_direct_media && !self.snapshot.is_local() {
            self.variables.set(NO_NATIVE_BRIDGE, "");
        }
        let (mut options, next_step) = self.dial_options(&mut state);
        // A partner that ran a dialplan, as one that has fetched a parked call, has an `h` of its own. Dial takes only one of `e` and `F`. With `e`, the `h` of a later
        // transfer's context does not run.
        let own_step = called.step.as_ref();
        if let Some(step) =
            own_step.filter(|_| self.circumstances.channels[place].has_h && !options.contains("F("))
        {
            options.push('e');
            state.set("PBXHA_CONTEXT", &step.context);
        }
        if (own_step.is_some() || called.is_local()) && may_transfer(called) {
            keep_transfer_context(&mut state, self.circumstances, place);
        }
        state.set("PBXHA_RUN", dialplan::RETURN);
        if called.is_local() {
            self.dial_local_channel(place, state, &options);
        } else {
            self.dial_phone(partner, state, &options);
        }
        self.set_next(next_step.as_deref());
        if self.redial.is_first_bridge || may_transfer(self.snapshot) {
            keep_transfer_context(&mut self.variables, self.circumstances, self.place);
        }
        // If the first phone fails, so must the Originate.
        if partner.replacement.is_some() && place > 0 {
            dialplan::NEW_DIALOG
        } else {
            dialplan::CONVERSATION
        }
    }

    fn dial_phone(&mut self, partner: &Party, mut state: Assignments, options: &str) {
        let offered = snapshot_at(self.redial, 0).codecs.first();
        let codec = partner.snapshot.as_ref().and_then(|it| it.codecs.first());
        if let Some(codec) = codec.filter(|codec| Some(*codec) != offered) {
            state.set("PJSIP_MEDIA_OFFER(audio)", format!("!all,{codec}"));
        }
        let first_list = self.lists.add("_", &state, dialplan::RESTORED);
        // Each side has its connected line already, and an update would name the partner's endpoint.
        let predial = format!("Iib({CONTEXT}^s^{}({first_list}))", dialplan::PREDIAL);
        let arguments = |dial_string: &str, timeout: Duration| {
            format!(
                "{},{},{predial}{}",
                escape(dial_string),
                timeout.as_secs(),
                escape(options)
            )
        };
        self.variables.set(
            "PBXHA_DATA",
            arguments(&partner.dial_string, partner.dial_timeout()),
        );
        if let Some(dial_string) = partner
            .replacement
            .as_ref()
            .and_then(|it| it.if_declined.as_ref())
        {
            self.variables
                .set("PBXHA_RING", arguments(dial_string, RING_TIMEOUT));
        }
    }

    /// The options of the old Dial or Queue that still matter in the conversation, and the step after it. DTMF features are the channels' own.
    fn dial_options(&self, partner: &mut Assignments) -> (String, Option<Box<str>>) {
        let now_ms = self.circumstances.now.as_millis() as u64;
        let limit = self.snapshot.time_limit.as_ref();
        let mut text = limit.map_or_default(|limit| limit.option(now_ms));
        if let Some(step) = self
            .snapshot
            .step
            .as_ref()
            .filter(|_| self.redial.is_first_bridge)
        {
            let all = argument(&step.data, 2);
            for (letter, argument) in options(&all).filter(|it| OPTIONS_OF_BRIDGE.contains(it.0)) {
                text.push(letter);
                text.extend(argument.map(|it| format!("({it})")));
            }
        }
        if self.redial.held_channel_id.is_some() {
            return (text + &consultation_options(), None);
        }
        let Some(step) = self
            .snapshot
            .step
            .as_ref()
            .filter(|_| self.is_dialplan_known())
        else {
            return (text, None);
        };
        let (place, go_on) = match () {
            () if step.runs(DIAL) => (2, 'g'),
            () if step.runs(QUEUE) => (1, 'c'),
            () => return (text, None),
        };
        for (letter, target) in options(&argument(&step.data, place)) {
            match letter {
                'F' => {
                    text.extend(
                        callee_target(step, target).map(|it| format!("F({})", escape(&it))),
                    );
                }
                'e' => {
                    text.push('e');
                    partner.set("PBXHA_CONTEXT", &step.context);
                }
                _ if letter == go_on => text.push('g'),
                _ => {}
            }
        }
        (text, step.target(1))
    }

    fn is_dialplan_known(&self) -> bool {
        self.snapshot.is_complete && *self.snapshot.dialplan == *self.circumstances.dialplan
    }

    fn set_next(&mut self, step: Option<&str>) {
        let next = match (&self.redial.held_channel_id, step) {
            (Some(_), _) => dialplan::END_CONSULTATION.to_string(),
            (None, Some(step)) => step.to_owned(),
            (None, None) => dialplan::HANGUP.to_string(),
        };
        self.variables.set("PBXHA_NEXT", next);
    }

    /// What the first channel gets only once it has answered. Returns the priority at which it begins, in place of `then`.
    fn add_after_answer(&mut self, then: u32) -> u32 {
        // Asterisk takes these only while a channel runs the dialplan.
        let is_of_pbx = |(name, _): &mut (String, String)| {
            ["TIMEOUT(digit)", "TIMEOUT(response)"]
                .iter()
                .any(|it| it.eq_ignore_ascii_case(name))
        };
        let mut late = Assignments(self.variables.0.extract_if(.., is_of_pbx).collect());
        if self.redial.first.replacement.is_some() {
            late.set(FORWARD_CONTEXT, "");
            late.extend(
                self.snapshot
                    .variables
                    .iter()
                    .filter(|(name, _)| bare(name) == FORWARD_CONTEXT),
            );
        }
        if late.0.is_empty() {
            return then;
        }
        self.lists.add("", &late, then);
        dialplan::ASSIGN
    }

    /// A frame returns to the sidecar's dialplan, and goes on from there to the address in `PBXHA_RETURN`, which is a variable of the frame below it.
    fn add_frames(&mut self, restored: u32) {
        let frames = &self.snapshot.frames;
        for (at, frame) in frames.iter().enumerate() {
            let mut locals = Assignments::default();
            for (name, value) in &frame.locals {
                locals.set(&format!("LOCAL({name})"), value);
            }
            let inner = frames.get(at + 1);
            if let Some(inner) = inner {
                locals.set("LOCAL(PBXHA_RETURN)", &inner.return_to);
                locals.set("PBXHA_PLACEHOLDERS", placeholders(inner));
            }
            self.lists.add(
                "",
                &locals,
                inner.map_or(restored, |_| dialplan::PUSH_FRAME),
            );
        }
    }
}

/// Dial passes the caller's account code and inheritable variables on. The partner needs none of those again, and keeps none that it lacked.
fn correct_inheritance(caller: &Assignments, partner: &mut Assignments) {
    let is_passed = |name: &str| name.starts_with('_') || name == "CHANNEL(accountcode)";
    for passed in caller.0.iter().filter(|(name, _)| is_passed(name)) {
        if !partner.has(bare(&passed.0)) {
            partner.set(bare(&passed.0), "");
        } else if passed.0.starts_with("__") {
            partner.0.retain(|it| it != passed);
        }
    }
}

/// A Gosub hides as many arguments of its caller as that has.
fn placeholders(frame: &Frame) -> String {
    let arguments = frame.locals.iter().filter(|(name, _)| is_argument(name));
    vec!["0"; arguments.count()].join(",")
}

/// The handlers to push, the oldest first. Adds the variables that they read to `state`.
fn hangup_handlers(snapshot: &ChannelSnapshot, seed: u64, state: &mut Assignments) -> Vec<String> {
    let mut handlers = Vec::new();
    if !snapshot.own_context.is_empty() {
        state.set(dialplan::OWN_CONTEXT, &snapshot.own_context);
        let step = snapshot.step.as_ref();
        let last = step.map_or(&snapshot.own_context, |it| &it.context);
        state.set(dialplan::LAST_CONTEXT, last);
        handlers.push(format!("{CONTEXT},s,{}", dialplan::OWN_H));
    }
    for (index, handler) in snapshot.hangup_handlers.iter().enumerate() {
        if has_name(handler) {
            let variable = dialplan::handler_variable(seed, index);
            state.set(&variable, handler);
            handlers.push(dialplan::naming_handler(&variable));
        } else {
            handlers.push(handler.to_string());
        }
    }
    handlers
}

/// By keys.
fn may_transfer(snapshot: &ChannelSnapshot) -> bool {
    let features = snapshot.setting("CHANNEL(dtmf_features)");
    features.is_some_and(|it| it.contains('T'))
}

/// For the channel at this place of the call. [`crate::transfer_contexts`] has the reason.
fn keep_transfer_context(variables: &mut Assignments, circumstances: &Circumstances, place: usize) {
    if !variables.has(TRANSFER_CONTEXT) && !circumstances.has_transfer_context {
        for name in [TRANSFER_CONTEXT, ENDPOINT_CONTEXT] {
            variables.set(name, &circumstances.channels[place].context);
        }
    }
}

/// Whether the application looks for an extension in the channel's context: `VoiceMail` after the keys `*` and `0`, Dial by its options.
fn needs_own_context(step: &DialplanStep) -> bool {
    let is_relative = |(letter, argument): (char, Option<&str>)| {
        let target = argument.and_then(|it| it.split('(').next());
        let parts = target.unwrap_or_default().split('^').count();
        letter == 'd' || ("bBFG".contains(letter) && parts < 3)
    };
    let dial_options = argument(&step.data, 2);
    step.runs("VoiceMail") || (step.runs(DIAL) && options(&dial_options).any(is_relative))
}

/// Dial's arguments, with the step's context and extension in each target that lacks them.
fn with_whole_targets(step: &DialplanStep, data: &str) -> String {
    let mut arguments: Vec<String> = split(data, ',').into_iter().map(Into::into).collect();
    if let Some(text) = arguments.get_mut(2) {
        let whole = options(text).map(|(letter, argument)| {
            let given = argument.unwrap_or_default();
            let (target, rest) = given.split_at(given.find('(').unwrap_or(given.len()));
            match (callee_target(step, Some(target)), argument) {
                (Some(whole), _) if "bBFG".contains(letter) => {
                    format!("{letter}({}{rest})", escape(&whole))
                }
                (_, Some(argument)) => format!("{letter}({argument})"),
                (_, None) => letter.into(),
            }
        });
        *text = whole.collect();
    }
    arguments.join(",")
}

/// Whichever party of a consultation stays gets the caller who waits.
fn consultation_options() -> String {
    format!("gF({CONTEXT}^s^{})", dialplan::END_CONSULTATION)
}

/// The target of the option `F`, whose missing parts would be those of the sidecar's dialplan.
fn callee_target(step: &DialplanStep, argument: Option<&str>) -> Option<String> {
    let own = step.target(1).filter(|it| !it.contains('^'))?;
    let mut parts: Vec<&str> = own.split(',').collect();
    let given = unquote(argument.unwrap_or_default());
    let given: Vec<&str> = given.split_terminator(['^', ',']).collect();
    parts.truncate(3_usize.checked_sub(given.len())?);
    Some([parts, given].concat().join("^"))
}
