//! What a channel carries beside its dialog: identity, variables, its place in the dialplan, recordings, limits. The active replicates it with the
//! leg, and the new PBX's channel gets it back.

use pbx_ari_state::mute::Mute;
use pbx_syntax::arguments::{argument, escape, options, unquote};
use serde::{Deserialize, Serialize};

use crate::application::STASIS;
use crate::chain::ChainChannel;
use crate::joined_recording::JoinedRecording;

/// Limit on a snapshot, by [`ChannelSnapshot::size`].
pub const MAX_SNAPSHOT_BYTES: usize = 64 << 10;
/// What a text takes in memory beside its bytes.
const TEXT_OVERHEAD: usize = 32;

/// A variable or a dialplan function, and its value.
pub type Assignment = (Box<str>, Box<str>);

/// The state of a phone's channel, together with that of the Local channels that stand for it. In a [chain](crate::chain), that of one channel alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct ChannelSnapshot {
    /// Asterisk's linkedid.
    pub linkedid: Box<str>,
    /// The channel's name.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub channel: Box<str>,
    /// The name that it had before its first recovery; empty if it has had none.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub first_channel: Box<str>,
    /// The names of the Local channels that stand for it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub local_channels: Vec<Box<str>>,
    /// In the first phone's snapshot of a call through Local channels: each channel by itself.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub chain: Vec<ChainChannel>,
    /// It is a Local channel without the option `n`, which Asterisk takes out of a conversation.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_optimize: bool,
    /// The keys of `AstDB` that its dialplan has written with a channel's name in key or value, as `family/key`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub database_keys: Vec<Box<str>>,
    /// Its unique ID.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub unique_id: Box<str>,
    /// This party is dialled first, and runs the dialplan.
    pub is_first: bool,
    /// The partner's channel, if this is the called party in its call record. Asterisk writes that record when the partner leaves.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub in_record_of: Box<str>,
    /// The outside number that a Local channel has dialled to reach this party.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outbound_call: Option<OutboundCall>,
    /// The context of the phone's own `h`, if a Local channel keeps the phone there: transfers send that channel on, and not the phone.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub own_context: Box<str>,
    /// The dialplan has withheld its number on the Local channel that faces its partner, and that a transfer would send on.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_withheld_in_transfers: bool,
    /// What Asterisk was asked for: caller ID, connected line, account code, language, music class, DTMF features, groups.
    pub settings: Vec<Assignment>,
    /// Variables with their leading underscores, and writes to dialplan functions, in the order of their setting.
    pub variables: Vec<Assignment>,
    /// The Gosub stack, the outermost frame first.
    pub frames: Vec<Frame>,
    /// The oldest first.
    pub hangup_handlers: Vec<Box<str>>,
    /// `None` for a channel that runs no dialplan.
    pub step: Option<DialplanStep>,
    /// The last extension outside subroutines, which a CDR has as `dst`.
    pub extension: Box<str>,
    /// The hash of the dialplan that `step` and `frames` refer to.
    pub dialplan: Box<str>,
    /// No variable and no event is missing.
    pub is_complete: bool,
    /// A step with an outside effect may have begun since the last one that could be started again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_outside_effect: bool,
    /// The name of the first variable that was left out.
    pub omitted: Option<Box<str>>,
    /// The names of the formats in use, audio first.
    pub codecs: Vec<Box<str>>,
    /// The Unix time of `TIMEOUT(absolute)` or of Dial's `S()`; zero for none.
    pub hangup_at: u64,
    /// Dial's `L()`.
    pub time_limit: Option<TimeLimit>,
    /// Running instances of `MixMonitor`.
    pub recordings: Vec<Recording>,
    /// The queue in which the channel waits, or whose call it has answered.
    pub queue_call: Option<QueueCall>,
    /// The caller waits while its partner consults, by the feature `atxfer`, in the call of this name.
    pub held_by: Option<Box<str>>,
    /// What ARI, AMI or an AGI script has muted, as far as the sidecar has seen it.
    #[serde(skip_serializing_if = "Mute::is_none")]
    pub mute: Mute,
}

impl ChannelSnapshot {
    /// Whether a program has muted it, or its dialplan has written `MUTEAUDIO`.
    pub fn may_be_muted(&self) -> bool {
        !self.mute.is_none()
            || self
                .variables
                .iter()
                .any(|(name, _)| name.starts_with("MUTEAUDIO("))
    }
}

/// Whether a channel's dialplan has turned its call record off, with a value that `ast_true` takes.
pub fn is_cdr_disabled(variables: &[Assignment]) -> bool {
    variables.iter().any(|(name, value)| {
        name.eq_ignore_ascii_case("CDR_PROP(disable)")
            && ["yes", "true", "y", "t", "1", "on"].contains(&&*value.to_ascii_lowercase())
    })
}

/// A step of the dialplan.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DialplanStep {
    /// The context.
    pub context: Box<str>,
    /// The extension, which a caller may have chosen.
    pub extension: Box<str>,
    /// The priority.
    pub priority: u32,
    /// The application, or the one that Exec or `ExecIf` runs.
    pub application: Box<str>,
    /// Its arguments, with variables expanded.
    pub data: Box<str>,
}

/// A frame of the Gosub stack.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Frame {
    /// Where Return goes: `context,extension,priority`.
    pub return_to: Box<str>,
    /// `ARG1` to `ARGC`, and what `LOCAL()` has set.
    pub locals: Vec<Assignment>,
}

/// What the call record of a Local channel has, which has dialled a trunk as Follow Me does. The provider charges for that number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct OutboundCall {
    /// The Local channel's caller ID.
    pub from: Box<str>,
    /// Its extension.
    pub to: Box<str>,
    /// Its account code.
    pub account_code: Box<str>,
    /// The Unix time since which the party is back in a conversation without that channel.
    pub recovered_at: Option<u64>,
}

/// The end of a conversation by Dial's `L(x:y:z)`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct TimeLimit {
    /// In Unix milliseconds.
    pub ends_at_ms: u64,
    /// `y:z`, or nothing.
    pub warnings: Box<str>,
}

/// An instance of `MixMonitor`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Recording {
    /// The first file, as an argument with its escapes. Release 0.2.0 sends the name without them, unless the dialplan has started the recording.
    pub file: Box<str>,
    /// The options at the start.
    pub options: Box<str>,
    /// The command that runs at its end.
    pub command: Box<str>,
    /// The ID that its option `i` has put into a variable.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub id: Box<str>,
    /// The Unix time of its start; zero if that is not known.
    #[serde(skip_serializing_if = "is_zero")]
    pub began_at: u64,
    /// How often it was continued in another file.
    pub recoveries: u32,
    /// What the channel says is left out.
    pub is_read_muted: bool,
    /// What it hears is left out.
    pub is_write_muted: bool,
}

#[allow(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde passes a reference"
)]
fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// A call in a queue, as `queue_log` knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct QueueCall {
    /// The queue's name.
    pub queue: Box<str>,
    /// The unique ID of the channel that entered it.
    pub id: Box<str>,
    /// The caller's number then.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub caller: Box<str>,
    /// Its position then.
    pub position: u32,
    /// The Unix time of that.
    pub entered_at: u64,
    /// `None` while the caller waits.
    pub agent: Option<Agent>,
    /// This is the agent's channel.
    pub is_with_agent: bool,
    /// The conversation is a recovered one, of which `app_queue` knows nothing.
    pub is_recovered: bool,
    /// `app_queue` has written its last line already. The agent is still busy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_completed: bool,
}

/// The member that has answered a queue's caller.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Agent {
    /// The member's name.
    pub name: Box<str>,
    /// What the queue has dialled.
    pub interface: Box<str>,
    /// The Unix time of the answer.
    pub connected_at: u64,
    /// The headers of `AgentConnect` that name the two channels.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub channel_headers: Vec<Assignment>,
}

/// A line for `queue_log`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueLogEntry {
    /// The queue's name.
    pub queue: Box<str>,
    /// The call's ID.
    pub id: Box<str>,
    /// The member's name, or `NONE`.
    pub agent: Box<str>,
    /// Such as `ABANDON`.
    pub event: &'static str,
    /// The event's fields.
    pub message: String,
    /// The headers of the `UserEvent` from which an AMI hub makes `app_queue`'s event, if that has one.
    pub ami_event: Vec<Assignment>,
}

impl ChannelSnapshot {
    /// The value of a setting.
    pub fn setting(&self, name: &str) -> Option<&str> {
        let found = self.settings.iter().find(|(found, _)| **found == *name);
        found.map(|(_, value)| &**value)
    }

    /// Whether the channel is in an ARI application.
    pub fn is_in_stasis(&self) -> bool {
        self.step.as_ref().is_some_and(|step| step.runs(STASIS))
    }

    /// Whether its dialplan may use a name or an ID that changes with the recovery.
    pub fn remembers_names(&self) -> bool {
        let locals = self.frames.iter().flat_map(|frame| &frame.locals);
        let values = self.variables.iter().chain(locals).map(|(_, it)| it);
        let mut values = values.chain(&self.hangup_handlers);
        let names = || {
            self.local_channels
                .iter()
                .chain([&self.channel])
                .filter(|it| !it.is_empty())
        };
        // A Local channel inherits the names of those before it.
        self.is_local()
            || !self.recordings.is_empty()
            || !self.database_keys.is_empty()
            || values.any(|value| names().any(|name| value.contains(&**name)))
    }

    /// For a channel that only plays to the phone: what the phone shows and hears stays as it was.
    #[must_use]
    pub fn for_playback(&self) -> Self {
        const KEPT: [&str; 4] = [
            "CALLERID(",
            "CONNECTEDLINE(",
            "CHANNEL(language)",
            "CHANNEL(musicclass)",
        ];
        let mut settings = self.settings.clone();
        settings.retain(|(name, _)| KEPT.iter().any(|start| name.starts_with(start)));
        Self {
            settings,
            codecs: self.codecs.clone(),
            is_complete: true,
            ..Self::default()
        }
    }

    /// About what its lists take in memory.
    pub fn size(&self) -> usize {
        let chain = self.chain.iter().map(|it| it.rest.size());
        self.texts().map(text_size).chain(chain).sum()
    }

    fn texts(&self) -> impl Iterator<Item = &str> {
        let locals = self.frames.iter().flat_map(|frame| &frame.locals);
        let assignments = self.settings.iter().chain(&self.variables).chain(locals);
        let recordings = self.recordings.iter();
        let recordings = recordings.flat_map(|one| [&one.file, &one.options, &one.command]);
        let texts = assignments.flat_map(|(name, value)| [name, value]);
        let texts = texts.chain(&self.hangup_handlers).chain(recordings);
        let texts = texts.chain(&self.local_channels).chain(&self.database_keys);
        texts.map(|text| &**text)
    }
}

/// What a text counts towards [`ChannelSnapshot::size`].
pub fn text_size(text: &str) -> usize {
    text.len() + TEXT_OVERHEAD
}

impl DialplanStep {
    /// The step that is `ahead` priorities later, for Goto. `None` if its extension would name another: Goto splits at commas, `GotoIf` also at a colon.
    pub fn target(&self, ahead: u32) -> Option<Box<str>> {
        let (context, extension) = (&self.context, &self.extension);
        let priority = self.priority.saturating_add(ahead);
        (!context.contains([',', ':']) && !extension.contains([',', ':']))
            .then(|| format!("{context},{extension},{priority}").into())
    }

    /// Whether both have the same context, extension and priority.
    pub fn is_at(&self, other: &Self) -> bool {
        (&self.context, &self.extension, self.priority)
            == (&other.context, &other.extension, other.priority)
    }

    /// Whether this is a step of that application.
    pub fn runs(&self, application: &str) -> bool {
        self.application.eq_ignore_ascii_case(application)
    }
}

impl TimeLimit {
    /// The limit in the arguments of a Dial whose bridge began at `bridged_at_ms`.
    pub fn of_dial(data: &str, bridged_at_ms: u64) -> Option<Self> {
        let text = argument(data, 2);
        let limit = options(&text).find(|(letter, _)| *letter == 'L')?.1?;
        let (length, warnings) = limit.split_once(':').unwrap_or((limit, ""));
        let is_plain = warnings.chars().all(|it| it.is_ascii_digit() || it == ':');
        Some(Self {
            ends_at_ms: bridged_at_ms.saturating_add(length.trim().parse().ok()?),
            warnings: if is_plain { warnings } else { "" }.into(),
        })
    }

    /// Dial's option for the time that is left. Dial refuses zero.
    pub fn option(&self, now_ms: u64) -> String {
        let left = self.ends_at_ms.saturating_sub(now_ms).max(1);
        format!("L({left}:{})", self.warnings)
    }
}

impl Recording {
    /// The file, options and command of the present part, for the action `MixMonitor`. `call.wav` goes on in `call.part2.wav`: the first part stays as it is.
    pub fn arguments(&self) -> [String; 3] {
        let (first_file, first_options) = (unquote(&self.file), unquote(&self.options));
        let file = self.part_of(&first_file);
        let options = options(&first_options).map(|option| match option {
            // The beep and the delay belong to the start.
            ('p' | 's', _) => String::new(),
            (letter @ ('r' | 't'), Some(file)) => format!("{letter}({})", self.part_of(file)),
            (letter, Some(argument)) => format!("{letter}({argument})"),
            (letter, None) => letter.into(),
        });
        let [old, new] = [&*first_file, &file].map(|path| path.rsplit('/').next().unwrap_or(path));
        let command = match JoinedRecording::of(self) {
            Some(joined) => joined.before(&self.command),
            None => self.command.replace(old, new),
        };
        [escape(&file), escape(&options.collect::<String>()), command]
    }

    /// The variable of its option `i`.
    pub fn id_variable(&self) -> Option<&str> {
        options(&self.options).find(|(letter, _)| *letter == 'i')?.1
    }

    /// The file that will have what is being recorded.
    pub(crate) fn present_file(&self) -> String {
        self.file_after(self.recoveries)
    }

    /// The same after one more recovery.
    pub(crate) fn next_file(&self) -> String {
        self.file_after(self.recoveries + 1)
    }

    fn file_after(&self, recoveries: u32) -> String {
        if recoveries == 0 || JoinedRecording::of(self).is_some() {
            return unquote(&self.file);
        }
        part_of(&unquote(&self.file), u64::from(recoveries) + 1)
    }

    fn part_of(&self, file: &str) -> String {
        part_of(file, u64::from(self.recoveries) + 1)
    }
}

pub(crate) fn part_of(file: &str, part: u64) -> String {
    match file.rsplit_once('.').filter(|(_, end)| !end.contains('/')) {
        Some((name, format)) => format!("{name}.part{part}.{format}"),
        None if file.is_empty() => String::new(),
        None => format!("{file}-part{part}"),
    }
}

impl QueueCall {
    /// The line by which the collector of call records knows the caller's next `ENTERQUEUE` (`pbx-replication`, `queue_calls.rs`).
    pub fn interruption(&self) -> QueueLogEntry {
        QueueLogEntry {
            queue: self.queue.clone(),
            id: "NONE".into(),
            agent: "NONE".into(),
            event: "PBXHA_WAITING",
            message: format!("{}|{}|{}", self.id, self.entered_at, self.caller),
            ami_event: Vec::new(),
        }
    }

    /// The line that `app_queue` writes for a call that ends at the Unix time `now`.
    pub fn end(&self, now: u64, is_by_caller: bool) -> QueueLogEntry {
        let position = self.position;
        let header = |name: &str, value: &dyn ToString| (name.into(), value.to_string().into());
        let mut ami_event = vec![header("Queue", &self.queue), header("Uniqueid", &self.id)];
        let (agent, event, message) = if let Some(agent) = &self.agent {
            let waited = agent.connected_at.saturating_sub(self.entered_at);
            let talked = now.saturating_sub(agent.connected_at);
            let (event, reason) = if is_by_caller {
                ("COMPLETECALLER", "caller")
            } else {
                ("COMPLETEAGENT", "agent")
            };
            ami_event.extend(agent.channel_headers.iter().cloned().chain([
                header("UserEvent", &"PbxHaAgentComplete"),
                header("MemberName", &agent.name),
                header("Interface", &agent.interface),
                header("HoldTime", &waited),
                header("TalkTime", &talked),
                header("Reason", &reason),
            ]));
            (&*agent.name, event, format!("{waited}|{talked}|{position}"))
        } else {
            let waited = now.saturating_sub(self.entered_at);
            ami_event.extend([
                header("UserEvent", &"PbxHaQueueCallerAbandon"),
                header("Position", &position),
                header("OriginalPosition", &position),
                header("HoldTime", &waited),
            ]);
            ("NONE", "ABANDON", format!("{position}|{position}|{waited}"))
        };
        QueueLogEntry {
            queue: self.queue.clone(),
            id: self.id.clone(),
            agent: agent.into(),
            event,
            message,
            ami_event,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recording_goes_on_in_files_named_after_the_first() {
        let recording = Recording {
            file: "/m/2026/a.b.wav".into(),
            options: "bpr(in.wav)i(ID)".into(),
            command: "lame /m/2026/a.b.wav".into(),
            recoveries: 1,
            ..Recording::default()
        };
        let expected = [
            "/m/2026/a.b.part2.wav",
            "br(in.part2.wav)i(ID)",
            "lame /m/2026/a.b.part2.wav",
        ];
        assert_eq!(recording.arguments(), expected);
    }

    #[test]
    fn a_time_limit_goes_on_with_what_is_left() {
        let limit = TimeLimit::of_dial("PJSIP/1,30,tU(L^1)L(60000:10000)", 5_000).unwrap();
        assert_eq!(limit.option(25_000), "L(40000:10000)");
        assert_eq!(limit.option(99_000), "L(1:10000)");
    }

    #[test]
    fn a_file_name_is_one_argument_whichever_release_has_sent_it() {
        for file in ["a,,b.wav", r"a\,\,b.wav", r#""a,,b.wav""#] {
            let recording = Recording {
                file: file.into(),
                recoveries: 1,
                ..Recording::default()
            };
            assert_eq!(recording.arguments(), [r"a\,\,b.part2.wav", "", ""]);
        }
    }
}
