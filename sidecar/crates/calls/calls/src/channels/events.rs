//! Which of Asterisk's events are wanted, and what each changes. An event that lacks a header, or names an unknown channel, changes nothing.

use std::time::Duration;

use pbx_ari_state::mute::{Mute, MuteChange};
use pbx_asterisk::ami_client::{Message, Subscription};
use pbx_call_state::ChannelUpdate;
use pbx_call_state::cdr::Cdr;
use pbx_call_state::redial::original_channel_id;
use pbx_call_state::snapshot::{MAX_SNAPSHOT_BYTES, is_cdr_disabled};

use super::channel::{Answer, Channel, History};
use super::headers::{self, PARKING, is_intact};
use super::progress::Progress;
use super::steps;
use super::variables::{argument_of, bare};
use super::{Channels, Effect, Write, bridge_kind, calls};
use crate::dialplan::{LAST_CONTEXT, LEFT_STASIS, OWN_CONTEXT, RECOVERED, SEED, TRANSFER_CONTEXT};

/// Limit on the variables of all channels together. The legs hold them once more.
const MAX_VARIABLE_BYTES: usize = 24 << 20;

/// The events to listen to. To count and end calls, bridges are enough.
pub fn subscription(recovers: bool, capacity: usize) -> Subscription {
    #[rustfmt::skip]
    const ALL: [&str; 36] = [
        "BridgeEnter", "BridgeLeave", "Hangup", "AgentComplete", "AgentConnect", "ConfbridgeJoin", "ConfbridgeLeave", "ConfbridgeMute",
        "ConfbridgeRecord", "ConfbridgeStopRecord", "ConfbridgeUnmute", "HangupHandlerPop", "HangupHandlerPush", "HangupRequest", "MixMonitorMute",
        "MixMonitorStart", "MixMonitorStop", "NewCallerid", "NewConnectedLine", "Newchannel", "Newexten", "ParkedCall", "QueueCallerJoin", "VarSet",
        "NewAccountCode", "Pickup", "AGIExecStart", "ParkedCallSwap", "ConfbridgeStart", "AttendedTransfer", "DialBegin", "OriginateResponse",
        "DTMFBegin", "DTMFEnd", "LocalBridge", "LocalOptimizationBegin",
    ];
    const CLASSES: [&str; 5] = ["call", "dialplan", "agent", "agi", "dtmf"];
    Subscription {
        events: if recovers { &ALL } else { &ALL[..3] },
        classes: if recovers { &CLASSES } else { &CLASSES[..1] },
        excluded: recovers.then_some(IGNORED_VARIABLES),
        capacity,
    }
}

/// Variables that Asterisk sets anew in each Dial and each bridge, and that are half of a short call's events.
const IGNORED_VARIABLES: &str = "Variable: ((BRIDGE(PEER|PVTCALLID)|DIALEDPEER(NAME|NUMBER)|(PROGRESS|RING)TIME(_MS)?|RTPAUDIOQOS[ABCDEFGHIJKLMNOPQRSTUVWXYZ]*|_?PBXHA_[0123456789]+)\r|(ANSWERED|DIALED)TIME(_MS)?\r.Value: \r)";

/// The record that Asterisk does not write at this `Hangup`.
fn missing_cdr(now: Duration, channel: &Channel, event: &Message) -> Option<Cdr> {
    let since = channel
        .without_cdr_since
        .filter(|_| !is_cdr_disabled(channel.variables.plain()))?;
    let header = |name| event.get(name).filter(|it| *it != "<unknown>");
    Some(Cdr {
        linkedid: header("Linkedid").map(|it| original_channel_id(it).into()),
        from: header("CallerIDNum").unwrap_or_default().into(),
        to: (channel.state.step.as_ref()).map_or_else(Box::default, |it| it.extension.clone()),
        account_code: header("AccountCode").unwrap_or_default().into(),
        answered_at: since.as_secs(),
        billsec: now.as_secs().saturating_sub(since.as_secs()),
        recording: None,
    })
}

/// The record that a Local channel would have written at this `Hangup`.
fn outbound_cdr(now: Duration, channel: &Channel, event: &Message) -> Option<Cdr> {
    let call = channel.state.outbound_call.as_ref()?;
    let linkedid = original_channel_id(event.get("Linkedid").unwrap_or_default());
    let since = call.recovered_at?;
    Some(Cdr::of_outbound_call(call, linkedid, since, now.as_secs()))
}

fn mute_change(direction: &str, state: &str) -> MuteChange {
    MuteChange::Direction {
        direction: direction.into(),
        is_muted: pbx_ari_state::request::is_true(state),
    }
}

/// Of `SET VARIABLE MUTEAUDIO(in) on` and `EXEC Set MUTEAUDIO(in)=on`, which raise no other event.
fn mute_by_agi(command: &str) -> Option<MuteChange> {
    let (verb, function) = command.split_once("MUTEAUDIO(")?;
    let (direction, state) = function.split_once(')')?;
    let state = state.trim_matches(|it: char| !it.is_ascii_alphanumeric());
    let words = verb.replace('"', " ").to_ascii_uppercase();
    let words: Vec<_> = words.split_whitespace().collect();
    matches!(words[..], ["SET", "VARIABLE"] | ["EXEC", "SET"])
        .then(|| mute_change(direction, state))
}

impl Channels {
    /// `now` is the Unix time.
    pub fn on_event(&mut self, now: Duration, event: &Message) {
        let kind = match event.event().unwrap_or_default() {
            // After an attended transfer the caller takes the place of the phone that has dialled the lot.
            "ParkedCallSwap" => "ParkedCall",
            "AttendedTransfer" => return self.on_attended_transfer(event),
            "LocalBridge" => return self.on_local_bridge(event),
            "LocalOptimizationBegin" => return self.on_local_optimization(event),
            "DialBegin" => return self.on_dial(event),
            kind => kind,
        };
        let name = match kind {
            "ParkedCall" => event.get("ParkeeChannel"),
            _ if kind.starts_with("Confbridge") && kind != "ConfbridgeLeave" => None,
            _ => event.get("Channel"),
        };
        let Some(name) = name else { return };
        match kind {
            "Newchannel" => {
                self.count += 1;
                let unique_id = event.get("Uniqueid").unwrap_or_default();
                // A list can overtake this event. The channel that it has found begins anew, and neither its leg nor its call in a queue has ended.
                let is_same = |it: &&mut Channel| [unique_id, ""].contains(&&*it.unique_id);
                if let Some(found) = self.by_name.get_mut(name).filter(is_same) {
                    (found.call_id, found.state.queue_call) = (None, None);
                }
                self.remove(now, name);
                self.by_name
                    .insert(name.into(), Channel::new(self.count, unique_id));
                // A replay of its INVITE would go back to the first step.
                if calls::endpoint(name).is_some() && event.get("ChannelStateDesc") == Some("Ring")
                {
                    self.channel(name).progress = Progress::Left { is_stalled: false };
                    self.watch(name);
                }
            }
            "Hangup" => {
                let channel = self.by_name.get(name).into_iter();
                let cdrs = channel
                    .flat_map(|it| [missing_cdr(now, it, event), outbound_cdr(now, it, event)]);
                self.effects.extend(cdrs.flatten().map(Effect::Cdr));
                self.remove(now, name);
            }
            "BridgeEnter" => {
                if let Some(id) = event.get("BridgeUniqueid") {
                    self.enter(now, name, id, bridge_kind(event));
                    self.on_change(now, name, kind, event);
                }
            }
            "BridgeLeave" => self.leave(now, name),
            "DTMFBegin" | "DTMFEnd" if event.get("Direction") == Some("Received") => {
                self.on_key(name);
            }
            "DTMFBegin" | "DTMFEnd" => {}
            _ => self.on_change(now, name, kind, event),
        }
    }

    /// An event of a channel that stays.
    fn on_change(&mut self, now: Duration, name: &str, kind: &str, event: &Message) {
        let Some(channel) = self.by_name.get_mut(name) else {
            return;
        };
        if kind == "AGIExecStart"
            && let Some(change) = event.get("Command").and_then(mute_by_agi)
        {
            channel.state.mute.apply(&change);
            return self.mark_changed(name);
        }
        match kind {
            "ConfbridgeLeave" => return channel.member = None,
            "HangupRequest" => return channel.has_hung_up = true,
            // A script raises one for each of its commands.
            "AGIExecStart" if !channel.on_agi_command() => return,
            _ => {}
        }
        let size = channel.variables.size();
        self.apply(now, name, kind, event);
        if let Some(channel) = self.by_name.get_mut(name) {
            self.variable_bytes =
                (self.variable_bytes + channel.variables.size()).saturating_sub(size);
            // A variable changes nothing that `Status` tells, but the end of a handler may, and so may the start of Stasis.
            if kind != "VarSet" || matches!(event.get("Variable"), Some("ARGC" | "STASISSTATUS")) {
                channel.answer = Answer::Outdated;
            }
        }
        self.mark_changed(name);
        self.watch(name);
        // The connected line of one half of a Local channel becomes the other's caller ID, without an event (`unreal_colp_redirect_indicate`).
        if kind == "NewConnectedLine"
            && let Some(other) = self.other_half(name).map(|(name, _)| name.to_owned())
        {
            self.channel(&other).answer = Answer::Outdated;
        }
    }

    fn apply(&mut self, now: Duration, name: &str, kind: &str, event: &Message) {
        let is_whole = |last: &[&str]| {
            is_intact(event, "", last) && last.last().is_none_or(|it| event.ends_with(it))
        };
        let is_clean = match kind {
            "VarSet" => is_whole(&["Variable", "Value"]),
            "Newexten" => is_whole(&["Application", "AppData"]),
            "HangupHandlerPush" => is_whole(&["Handler"]),
            "ParkedCall" => is_intact(event, "Parkee", &PARKING),
            _ => true,
        };
        self.ambiguous += u64::from(!is_clean);
        if kind == "VarSet" && is_clean {
            return self.on_variable(name, event);
        }
        let channel = self.by_name.get_mut(name);
        let Some(channel) = channel.filter(|it| it.history != History::Restoring) else {
            return;
        };
        match kind {
            "Newexten" if is_clean => self.on_step(now, name, event),
            "Newexten" => {
                channel.on_step(now, None);
                channel.note_effects(&self.dialplan.effects);
            }
            _ if !is_clean => channel.state.is_complete = false,
            "HangupHandlerPush" => channel.on_hangup_handler(event.get("Handler")),
            "HangupHandlerPop" => channel.on_hangup_handler(None),
            "MixMonitorStart" => channel.on_recording_start(now),
            "MixMonitorStop" => channel.on_recording_stop(),
            "MixMonitorMute" => channel.on_recording_mute(event),
            "QueueCallerJoin" => channel.on_queue_join(now, event),
            "AgentConnect" => channel.on_agent_connect(now, event),
            "AgentComplete" => channel.state.queue_call = None,
            "ParkedCall" => channel.on_parked(now, event),
            "Pickup" => {
                let target = event
                    .get("TargetChannel")
                    .and_then(|it| self.by_name.get(it));
                let variables = target.map(|it| it.variables.plain().to_vec());
                self.channel(name).on_pickup(&variables.unwrap_or_default());
            }
            _ => {}
        }
    }

    fn on_local_bridge(&mut self, event: &Message) {
        let first_half = event.get("LocalOneChannel");
        if let Some(channel) = first_half.and_then(|it| self.by_name.get_mut(it)) {
            channel.state.may_optimize = event.get("LocalOptimization") == Some("Yes");
        }
    }

    /// The channel that takes the place of a half also has its call in a queue (`handle_local_optimization_begin` in `app_queue.c`).
    fn on_local_optimization(&mut self, event: &Message) {
        for half in ["LocalOneChannel", "LocalTwoChannel"]
            .iter()
            .filter_map(|it| event.get(it))
        {
            let successor = self.other_half(half).and_then(|(other, channel)| {
                let mut names = self.partners(channel).map(|(name, _)| name);
                names.find(|it| *it != other).map(String::from)
            });
            if let Some(successor) = successor
                && let Some(mut call) = self
                    .by_name
                    .get_mut(half)
                    .and_then(|it| it.state.queue_call.take())
            {
                // Asterisk follows a caller only from the `;2`.
                call.is_completed |= half.ends_with(";1") && !call.is_with_agent;
                self.channel(&successor).state.queue_call = Some(call);
            }
        }
    }

    /// Originate raises the event without a caller.
    fn on_dial(&mut self, event: &Message) {
        let headers = [
            "Channel",
            "Uniqueid",
            "Linkedid",
            "DestChannel",
            "DestUniqueid",
        ];
        let [
            Some(caller),
            Some(caller_id),
            Some(linkedid),
            Some(name),
            Some(unique_id),
        ] = headers.map(|it| event.get(it))
        else {
            return;
        };
        if let Some(caller) = self.by_name.get_mut(caller) {
            caller.without_cdr_since = None;
        }
        let extension = self
            .by_name
            .get(caller)
            .map(|it| it.state.extension.clone());
        let is_new = |it: &&mut Channel| it.history == History::Known && !it.is_recovered;
        let (Some(dialled), Some(extension)) =
            (self.by_name.get_mut(name).filter(is_new), extension)
        else {
            return;
        };
        dialled.dialled_extension = Some(extension);
        let Some(endpoint) = calls::endpoint(name) else {
            return;
        };
        let is_direct = self.settings.recover && calls::endpoint(caller).is_some();
        let linkedid = original_channel_id(linkedid);
        let update = ChannelUpdate {
            snapshot: is_direct.then(|| {
                let settings = headers::inherited_settings(event);
                calls::ringing_snapshot((name, dialled), (linkedid, unique_id), settings)
            }),
            linkedid: linkedid.into(),
            endpoint: Some(endpoint.into()),
            dialled_by: Some(caller_id.into()),
            ..ChannelUpdate::default()
        };
        self.callees.insert(name.into(), update);
    }

    /// After a transfer to an application, or to a phone that still rings, the transferee runs the dialplan of the transferer's channel.
    fn on_attended_transfer(&mut self, event: &Message) {
        let names = ["OrigTransfererChannel", "SecondTransfererChannel"].map(|it| event.get(it));
        let mut transferers = names.into_iter().filter_map(|name| self.by_name.get(name?));
        let transferee = event
            .get("TransfereeChannel")
            .or(event.get("TransferTargetChannel"));
        if event.get("DestType") == Some("App")
            && let Some(masquerade) = transferers
                .find(|it| self.conversation_of(it).is_none() && it.previous_bridge.is_none())
                .map(Channel::masquerade)
            && let Some(transferee) = transferee.and_then(|it| self.by_name.get_mut(it))
        {
            transferee.expected_masquerade = Some(Box::new(masquerade));
        }
    }

    /// That event can come after the transferee's next step. `ATTENDEDTRANSFER` comes before, but names only the transferer's first channel.
    fn on_transferer_named(&mut self, transferee: &str, first_channel: &str) {
        let endpoint = calls::endpoint(first_channel);
        let own = self.by_name.iter().filter(|(name, it)| {
            endpoint.is_some()
                && calls::endpoint(name) == endpoint
                && self.conversation_of(it).is_none()
        });
        if let Some((_, newest)) = own.max_by_key(|(_, it)| it.number) {
            self.channel(transferee).expected_masquerade = Some(Box::new(newest.masquerade()));
        }
    }

    fn on_step(&mut self, now: Duration, name: &str, event: &Message) {
        let application = event.get("Application").filter(|it| !it.is_empty());
        let step = application.and_then(|it| headers::step(event, it, event.get("AppData")?));
        let (Some(step), Some(channel)) = (step, self.by_name.get_mut(name)) else {
            return;
        };
        let bars_replay = event.get("ChannelStateDesc") != Some("Up")
            && steps::bars_replay(&self.dialplan.effects, &self.settings.applications, &step);
        let may_masquerade = channel.is_recovered && channel.expected_masquerade.is_some();
        if !channel.on_newexten(now, step) {
            return;
        }
        let own_context = may_masquerade.then(|| (OWN_CONTEXT, channel.state.own_context.clone()));
        let last_context = channel.take_new_context().map(|it| (LAST_CONTEXT, it));
        for (variable, value) in own_context.into_iter().chain(last_context) {
            self.effects.push(Effect::ForHandler(Write {
                channel: name.into(),
                variable: variable.into(),
                value,
            }));
        }
        channel.note_effects(&self.dialplan.effects);
        if channel.awaits_step() {
            self.redirected.insert(name.into(), 0);
        }
        for (function, value) in channel.take_property_writes() {
            let is_kept = self.may_keep(name, &function, &value);
            (self.channel(name).variables).put(&function, is_kept.then_some(&value));
        }
        if bars_replay {
            self.bar_replay(name, event.get("Linkedid"));
        }
    }

    /// A step of a Local channel or of a pre-dial handler would run again too, so it counts for the caller's channel.
    fn bar_replay(&mut self, name: &str, linkedid: Option<&str>) {
        for (its_name, channel) in &mut self.by_name {
            let is_meant = **its_name == *name || linkedid == Some(&channel.unique_id);
            if is_meant && !std::mem::replace(&mut channel.has_had_effect, true) {
                self.changed.insert(its_name.clone());
            }
        }
    }

    fn on_variable(&mut self, name: &str, event: &Message) {
        let (Some(variable), Some(value)) = (event.get("Variable"), event.get("Value")) else {
            return;
        };
        let value = &*headers::unescape(value);
        if variable == "ATTENDEDTRANSFER" {
            self.on_transferer_named(name, value);
        }
        if (variable, value) == ("ONETOUCH_REC_SCRIPT_STATUS", "RECORDING_STARTED") {
            self.on_one_touch_recording(name);
        }
        let is_kept = self.may_keep(name, variable, value);
        let Some(channel) = self.by_name.get_mut(name) else {
            return;
        };
        match variable {
            SEED => channel.history = History::Restoring,
            OWN_CONTEXT => channel.state.own_context = value.into(),
            LEFT_STASIS => channel.state.mute = Mute::default(),
            pbx_ami::hub::mute::VARIABLE => {
                let (direction, state) = value.split_once('=').unwrap_or_default();
                channel.state.mute.apply(&mute_change(direction, state));
            }
            RECOVERED => self.on_restored(name, event.get("Uniqueid").unwrap_or_default(), value),
            TRANSFER_CONTEXT if channel.own_transfer_contexts > 0 => {
                channel.own_transfer_contexts -= 1;
            }
            _ if channel.history == History::Restoring || variable.contains("PBXHA_") => {}
            _ if event.get("Linkedid") != event.get("Uniqueid")
                && channel.inherits_again(variable) => {}
            _ => channel.on_variable(variable, is_kept.then_some(value)),
        }
    }

    /// FreePBX has just named the file in the records of both parties (`one_touch_record.php`). It does that by AMI, which raises no event.
    fn on_one_touch_recording(&mut self, name: &str) {
        let Some(channel) = self.by_name.get(name) else {
            return;
        };
        let parts = ["CALLFILENAME", "MON_FMT"].map(|it| channel.variables.visible(it));
        if let [Some(stem), Some(format)] = parts {
            let file = format!("{stem}.{format}");
            let parties: Vec<String> = self.partners(channel).map(|(it, _)| it.into()).collect();
            for party in parties {
                self.channel(&party)
                    .variables
                    .put("CDR(recordingfile)", Some(&file));
            }
        }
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
}
