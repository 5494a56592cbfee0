//! Reads the headers that describe a channel, in events and in the answer to the action `Status`.
//!
//! A caller's number, the dialled extension and an application's arguments may hold line breaks, and so headers. Nothing is taken from such a message.

use pbx_asterisk::ami_client::Message;
use pbx_call_state::application::PRESENTATION;
use pbx_call_state::snapshot::{Assignment, DialplanStep};
use pbx_syntax::arguments::{fits, is_sendable};

/// The headers that describe a channel, as `ast_manager_build_channel_state_string_prefix` prints them.
#[rustfmt::skip]
const CHANNEL: [&str; 14] = [
    "Channel", "ChannelState", "ChannelStateDesc", "CallerIDNum", "CallerIDName", "ConnectedLineNum", "ConnectedLineName", "Language", "AccountCode",
    "Context", "Exten", "Priority", "Uniqueid", "Linkedid",
];
/// The further headers of `generate_status`.
#[rustfmt::skip]
const STATUS: [&str; 16] = [
    "Type", "DNID", "EffectiveConnectedLineNum", "EffectiveConnectedLineName", "TimeToHangup", "BridgeID", "Application", "Data", "Nativeformats",
    "Readformat", "Readtrans", "Writeformat", "Writetrans", "Callgroup", "Pickupgroup", "Seconds",
];
/// The further headers of `ParkedCall`.
pub const PARKING: [&str; 4] = [
    "ParkerDialString",
    "Parkinglot",
    "ParkingSpace",
    "ParkingTimeout",
];
/// What no event tells. Asterisk reads these with the channel locked, so none may wait for another thread, as `CHANNEL(pjsip,…)` and `CDR()` do.
pub const FUNCTIONS: &str = "CALLERID(pres),CONNECTEDLINE(pres),CALLERID(ani),CALLERID(rdnis),CHANNEL(musicclass),CHANNEL(peeraccount),CHANNEL(dtmf_features),GROUP_LIST(),CONTEXT,PRIORITY";

/// The number that the caller has dialled.
pub const DNID: &str = "CALLERID(dnid)";

/// A channel at one moment.
#[derive(Clone, Debug, Default)]
pub struct Status {
    pub unique_id: Box<str>,
    pub linkedid: Box<str>,
    /// Its place in the dialplan as it was last published, with the innermost application that runs now.
    pub step: DialplanStep,
    /// Its present context and priority. They are published only after the step's arguments are evaluated.
    pub place: Option<(Box<str>, u32)>,
    pub is_in_bridge: bool,
    /// Caller ID, language, account code and music class.
    pub own: Vec<Assignment>,
    /// What only the first channel of a call needs: the dialled number, ANI, RDNIS and the peer account.
    pub numbers: Vec<Assignment>,
    pub connected_line: Vec<Assignment>,
    /// Letters such as `T` and `K`.
    pub dtmf_features: Box<str>,
    /// `group@category`.
    pub groups: Vec<Box<str>>,
    pub codecs: Vec<Box<str>>,
    pub hangup_at: u64,
    /// The first setting that cannot be given back to Asterisk.
    pub omitted: Option<Box<str>>,
}

/// A dialled channel runs `AppDial` or `AppQueue`.
fn is_of_dialled(application: &str) -> bool {
    application.starts_with("App")
}

impl Status {
    /// The value of one of its [own](Self::own) settings.
    pub fn setting(&self, name: &str) -> Option<&str> {
        let found = self.own.iter().find(|(found, _)| **found == *name);
        found.map(|(_, value)| &**value)
    }

    pub fn is_dialled(&self) -> bool {
        is_of_dialled(&self.step.application)
    }

    /// `None` if a value has a line break.
    pub fn of(row: &Message) -> Option<Self> {
        if !is_intact(row, "", &STATUS) || !has_whole_functions(row) {
            return None;
        }
        let header = |name| {
            row.get(name)
                .filter(|value| !["", "<unknown>", "(null)"].contains(value))
        };
        let function = |name: &str| {
            row.all("Variable")
                .find_map(|it| it.strip_prefix(name)?.strip_prefix('='))
                .filter(|value| !value.is_empty())
        };
        let name = |name| {
            header(name)
                .map(unescape)
                .map(|it| it.replace(char::is_control, " "))
                .map(|it| it.replace(|letter| !is_sendable(letter), "?"))
        };
        let (caller_name, connected_name) = (name("CallerIDName"), name("ConnectedLineName"));
        let (number, connected) = (header("CallerIDNum"), header("ConnectedLineNum"));
        // The new channel begins with its endpoint's caller ID, which the dialplan may have emptied to withhold it.
        let emptied = (!header("Application").is_some_and(is_of_dialled)).then_some("");
        let (number, caller_name) = (number.or(emptied), caller_name.as_deref().or(emptied));
        let has_caller = number.or(caller_name);
        let has_connected = connected.or(connected_name.as_deref());
        let formats = header("Nativeformats")
            .unwrap_or_default()
            .trim_matches(['(', ')']);
        let mut omitted = None;
        Some(Self {
            unique_id: row.get("Uniqueid")?.into(),
            linkedid: row.get("Linkedid")?.into(),
            step: step(
                row,
                header("Application").unwrap_or_default(),
                header("Data").unwrap_or_default(),
            )?,
            place: function("CONTEXT")
                .map(Into::into)
                .zip(function("PRIORITY").and_then(|it| it.parse().ok())),
            is_in_bridge: header("BridgeID").is_some(),
            own: assignments(
                &mut omitted,
                [
                    ("CALLERID(num)", number),
                    ("CALLERID(name)", caller_name),
                    (PRESENTATION, has_caller.and(function(PRESENTATION))),
                    ("CHANNEL(language)", header("Language")),
                    ("CHANNEL(accountcode)", header("AccountCode")),
                    ("CHANNEL(musicclass)", function("CHANNEL(musicclass)")),
                ],
            ),
            numbers: assignments(
                &mut omitted,
                [
                    (DNID, header("DNID")),
                    ("CALLERID(ani)", function("CALLERID(ani)")),
                    ("CALLERID(rdnis)", function("CALLERID(rdnis)")),
                    ("CHANNEL(peeraccount)", function("CHANNEL(peeraccount)")),
                ],
            ),
            // The option `i` sends no update.
            connected_line: assignments(
                &mut omitted,
                [
                    ("CONNECTEDLINE(num,i)", connected),
                    ("CONNECTEDLINE(name,i)", connected_name.as_deref()),
                    (
                        "CONNECTEDLINE(pres,i)",
                        has_connected.and(function("CONNECTEDLINE(pres)")),
                    ),
                ],
            ),
            dtmf_features: function("CHANNEL(dtmf_features)")
                .unwrap_or_default()
                .into(),
            groups: function("GROUP_LIST()")
                .unwrap_or_default()
                .split_whitespace()
                .map(Into::into)
                .collect(),
            codecs: formats
                .split('|')
                .filter(|it| !["", "nothing", "none"].contains(it))
                .map(Into::into)
                .collect(),
            hangup_at: header("TimeToHangup")
                .and_then(|it| it.parse().ok())
                .unwrap_or(0),
            omitted,
        })
    }
}

/// Whether an entry of `Status` ends with a line for each of some [`FUNCTIONS`], in their order, and its `ActionID`. Asterisk prints all that are
/// asked for, so a line break in one makes a line too many.
fn has_whole_functions(row: &Message) -> bool {
    let mut functions = FUNCTIONS.split(',');
    let is_next = |it: &str| {
        it.split_once('=')
            .is_some_and(|(name, _)| functions.any(|it| it == name))
    };
    // These two are the `ActionID` and the empty line.
    let has_no_others = row.lines_from("Variable").count() <= row.all("Variable").count() + 2;
    has_no_others && row.ends_with("ActionID") && row.all("Variable").all(is_next)
}

/// What the dialled channel of a `DialBegin` has inherited beside its variables.
pub fn inherited_settings(event: &Message) -> Vec<Assignment> {
    let header = |name| event.get(name).filter(|it| !it.is_empty());
    let settings = [
        ("CHANNEL(language)", header("DestLanguage")),
        ("CHANNEL(accountcode)", header("DestAccountCode")),
    ];
    assignments(&mut None, settings)
}

/// Whether the channel's headers and `others` are Asterisk's own, and all but the last of each are complete.
pub fn is_intact(message: &Message, prefix: &str, others: &[&str]) -> bool {
    message.has_run(prefix, &CHANNEL) && (others.is_empty() || message.has_run("", others))
}

/// The channel's place in the dialplan, where it runs `application`.
pub fn step(message: &Message, application: &str, data: &str) -> Option<DialplanStep> {
    Some(DialplanStep {
        context: message.get("Context")?.into(),
        extension: message.get("Exten")?.into(),
        priority: message.get("Priority")?.parse().unwrap_or(0),
        application: application.into(),
        data: data.into(),
    })
}

/// Undoes the escapes of C, with which events carry names and the values of variables (`ast_escape_c`).
pub fn unescape(text: &str) -> String {
    let mut letters = text.chars();
    let unescaped = std::iter::from_fn(|| match letters.next()? {
        '\\' => Some(match letters.next()? {
            'a' => '\x07',
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            sign => sign,
        }),
        letter => Some(letter),
    });
    unescaped.collect()
}

fn assignments<const N: usize>(
    omitted: &mut Option<Box<str>>,
    values: [(&str, Option<&str>); N],
) -> Vec<Assignment> {
    let mut kept = Vec::new();
    for (name, value) in values {
        match value {
            Some(value) if fits(name, value) => kept.push((name.into(), value.into())),
            Some(_) if omitted.is_none() => *omitted = Some(name.into()),
            _ => {}
        }
    }
    kept
}
