//! Reads from Asterisk's events whether a channel talks to another, or to an application that can be repeated. Pure.
//!
//! A caller's number, the dialled extension and an application's arguments may hold line breaks, and so headers. Nothing is taken from such
//! an event: its channel is [`ChannelLocation::InDialplan`], and a failover ends the call.

use std::collections::{BTreeMap, BTreeSet};

use pbx_asterisk::ami_client::Message;
use pbx_call_state::application::{Application, PARK};
use pbx_call_state::{ChannelLocation, ChannelUpdate};
use pbx_core::BootTime;

use super::originate::CONTEXT;

/// The type of a bridge that Dial, Queue and Pickup make.
const TWO_PARTY_BRIDGE: &str = "basic";
/// Headers of an event, and the functions that give a new channel the same values.
const COPIED_HEADERS: [(&str, &str); 4] = [
    ("CallerIDNum", "CALLERID(num)"),
    ("CallerIDName", "CALLERID(name)"),
    ("Language", "CHANNEL(language)"),
    ("AccountCode", "CHANNEL(accountcode)"),
];
/// The headers that describe a channel, as `ast_manager_build_channel_state_string_prefix` prints them.
const SNAPSHOT: [&str; 14] = [
    "Channel",
    "ChannelState",
    "ChannelStateDesc",
    "CallerIDNum",
    "CallerIDName",
    "ConnectedLineNum",
    "ConnectedLineName",
    "Language",
    "AccountCode",
    "Context",
    "Exten",
    "Priority",
    "Uniqueid",
    "Linkedid",
];

/// The events to listen to. To count and end calls, one kind is enough.
pub fn events(recovers: bool) -> &'static [&'static str] {
    if recovers {
        &[
            "BridgeEnter",
            "BridgeLeave",
            "Newexten",
            "ParkedCall",
            "ConfbridgeJoin",
            "ConfbridgeLeave",
            "ConfbridgeMute",
            "ConfbridgeUnmute",
        ]
    } else {
        &["BridgeEnter"]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChannelState {
    /// In a bridge. Dialplan steps run there (features, hooks) do not separate the channel from its partner.
    Bridged,
    /// The tracker may know an application or a partner, which the next step of the dialplan ends.
    Reported,
}

#[derive(Debug, Default)]
pub struct ChannelStates {
    states: BTreeMap<Box<str>, ChannelState>,
    /// Events and list entries with a line break in a value, not reported yet.
    ambiguous: u64,
}

impl ChannelStates {
    /// The event's channel and its update for the tracker, if there is any.
    pub fn on_event<'a>(
        &mut self,
        now: BootTime,
        event: &'a Message,
    ) -> Option<(&'a str, ChannelUpdate)> {
        let kind = event.event()?;
        if kind.starts_with("Confbridge") {
            return None;
        }
        let prefix = if kind == "ParkedCall" { "Parkee" } else { "" };
        let field = |name: &str| event.get(&format!("{prefix}{name}"));
        // The name of a bridge, which may be a caller's text, comes before the channel.
        let channel = if kind.starts_with("Bridge") {
            event.only("Channel")?
        } else {
            field("Channel")?
        };
        // `PJSIP/100-00000001` belongs to the endpoint `100`.
        let (endpoint, _) = channel.strip_prefix("PJSIP/")?.rsplit_once('-')?;
        let is_in_bridge = self.states.get(channel) == Some(&ChannelState::Bridged);
        if kind == "Newexten" && is_in_bridge {
            return None;
        }
        if !is_intact(event, prefix) {
            let (position, id) = match kind {
                "BridgeEnter" => (ChannelState::Bridged, "Linkedid"),
                _ => (ChannelState::Reported, "Uniqueid"),
            };
            self.states.insert(channel.into(), position);
            return Some((channel, self.on_ambiguous(channel, event.only(id))));
        }
        let application = match kind {
            "BridgeEnter" => {
                self.states.insert(channel.into(), ChannelState::Bridged);
                let location = if field("BridgeType") == Some(TWO_PARTY_BRIDGE) {
                    ChannelLocation::Bridged(endpoint.into())
                } else {
                    ChannelLocation::MultiParty
                };
                return Some((
                    channel,
                    ChannelUpdate {
                        linkedid: field("Linkedid")?.into(),
                        location,
                    },
                ));
            }
            "ParkedCall" => {
                // Events of different topics overtake each other: the step `Park` may still come.
                self.states.insert(channel.into(), ChannelState::Bridged);
                parking_space(event)
            }
            // Asterisk marks a channel that it dials this way. It is no step of the dialplan.
            "Newexten" if field("AppData") == Some("(Outgoing Line)") => return None,
            "Newexten" if field("Application").is_none_or(str::is_empty) => return None,
            "Newexten" if field("Context") != Some(CONTEXT) => dialplan_application(event),
            // The channel has left a bridge, or was taken over and keeps its application.
            _ => {
                self.states.insert(channel.into(), ChannelState::Reported);
                return None;
            }
        };
        let location = if let Some(mut application) = application {
            self.states
                .entry(channel.into())
                .or_insert(ChannelState::Reported);
            let copied = COPIED_HEADERS.iter().filter_map(|(header, function)| {
                let value = field(header).filter(|value| !["", "<unknown>"].contains(value))?;
                let value = match *header {
                    "CallerIDName" => unescape(value),
                    _ => value.into(),
                };
                Some(((*function).into(), value))
            });
            application.variables.extend(copied);
            application.since = now.0;
            ChannelLocation::InApplication(endpoint.into(), Box::new(application))
        } else {
            self.states.remove(channel)?;
            ChannelLocation::InDialplan
        };
        // Members of a conference share their linkedid, and each is a call of its own.
        Some((
            channel,
            ChannelUpdate {
                linkedid: field("Uniqueid")?.into(),
                location,
            },
        ))
    }

    /// A channel of Asterisk's list, whose events a restarted sidecar has missed.
    pub fn on_listed(&mut self, channel: &str, row: &Message) -> Option<ChannelUpdate> {
        let is_bridged = row.only("BridgeId").is_some_and(|id| !id.is_empty());
        if is_bridged {
            self.states
                .entry(channel.into())
                .or_insert(ChannelState::Bridged);
        } else {
            self.states.insert(channel.into(), ChannelState::Reported);
        }
        let call = row.only("Linkedid");
        if !is_intact(row, "") {
            return Some(self.on_ambiguous(channel, call));
        }
        Some(ChannelUpdate {
            linkedid: call.filter(|_| is_bridged)?.into(),
            location: ChannelLocation::Unknown,
        })
    }

    fn on_ambiguous(&mut self, channel: &str, call: Option<&str>) -> ChannelUpdate {
        self.ambiguous += 1;
        ChannelUpdate {
            linkedid: call.unwrap_or(channel).into(),
            location: ChannelLocation::InDialplan,
        }
    }

    /// Returns and resets the count of events and list entries with a line break in a value.
    pub fn take_ambiguous(&mut self) -> u64 {
        std::mem::take(&mut self.ambiguous)
    }

    /// Forgets all other channels.
    pub fn retain(&mut self, live_channels: &BTreeSet<&str>) {
        self.states
            .retain(|channel, _| live_channels.contains(&**channel));
    }
}

/// Whether every header that is read here is Asterisk's own, and complete.
fn is_intact(event: &Message, prefix: &str) -> bool {
    let has = |names: &[&str]| event.has_run("", names);
    event.has_run(prefix, &SNAPSHOT)
        && match event.event() {
            Some("Newexten") => has(&["Application", "AppData"]) && event.ends_with("AppData"),
            Some("ParkedCall") => has(&["ParkerDialString", "Parkinglot", "ParkingSpace"]),
            Some("CoreShowChannel") => has(&["ApplicationData", "Duration", "BridgeId"]),
            _ => true,
        }
}

/// Events carry names with the escapes of C (`ast_escape_c`). A control character becomes a space.
fn unescape(name: &str) -> Box<str> {
    let mut letters = name.chars();
    std::iter::from_fn(|| match letters.next()? {
        '\\' => match letters.next()? {
            'a'..='z' => Some(' '),
            sign => Some(sign),
        },
        letter => Some(letter),
    })
    .collect()
}

fn dialplan_application(event: &Message) -> Option<Application> {
    let position = (
        event.get("Context")?,
        event.get("Exten")?,
        event.get("Priority")?.parse().ok()?,
    );
    Application::from_dialplan_step(
        event.get("Application")?,
        event.get("AppData").unwrap_or_default(),
        position,
    )
}

fn parking_space(event: &Message) -> Option<Application> {
    // Park takes the phone that is rung after the timeout from BLINDTRANSFER, the name of a channel.
    let parker = format!("{}-0", event.get("ParkerDialString")?);
    Some(Application {
        name: PARK.into(),
        // Without the announcement of the space, which the parked caller would hear.
        data: format!("{},s", event.get("Parkinglot")?).into(),
        variables: vec![
            ("PARKINGEXTEN".into(), event.get("ParkingSpace")?.into()),
            ("BLINDTRANSFER".into(), parker.into()),
        ],
        ..Application::default()
    })
}

#[cfg(test)]
mod tests {
    use pbx_asterisk::ami_client::read_messages;

    use super::*;

    const CHANNEL: &str = "PJSIP/trunk-00000001";

    /// As Asterisk 22.10.1 prints it.
    fn snapshot(number: &str, extension: &str) -> String {
        format!(
            "Channel: {CHANNEL}\r\nChannelState: 6\r\nChannelStateDesc: Up\r\nCallerIDNum: {number}\r\nCallerIDName: <unknown>\r\n\
             ConnectedLineNum: <unknown>\r\nConnectedLineName: <unknown>\r\nLanguage: en\r\nAccountCode: \r\nContext: in\r\n\
             Exten: {extension}\r\nPriority: 2\r\nUniqueid: 1.1\r\nLinkedid: 1.1\r\n"
        )
    }

    fn newexten(number: &str, extension: &str, data: &str) -> String {
        format!(
            "Event: Newexten\r\nPrivilege: dialplan,all\r\n{}Extension: {extension}\r\nApplication: Wait\r\nAppData: {data}\r\n\r\n",
            snapshot(number, extension)
        )
    }

    fn location(states: &mut ChannelStates, text: &str) -> Option<ChannelLocation> {
        let event = &read_messages(text)[0];
        let (channel, update) = states.on_event(BootTime::default(), event)?;
        assert_eq!(channel, CHANNEL);
        Some(update.location)
    }

    #[test]
    fn a_line_break_in_any_value_makes_the_application_unrecoverable() {
        for (number, extension, data) in [
            ("1\nContext: outside\nExten: 900", "10", "9"),
            ("1\r\ncontext: outside", "10", "9"),
            ("1\r\nChannel: PJSIP/other-00000002", "10", "9"),
            ("1\r\nAppData: (Outgoing Line)", "10", "9"),
            ("1\nrest", "10", "9"),
            ("1", "10\r\nPriority: 7", "9"),
            ("1", "10\r\nUnknown: header", "9"),
            ("1", "10", "9\r\nUnknown: header"),
            ("1", "10", "9\r\nAppData: 8"),
        ] {
            let mut states = ChannelStates::default();
            let plain = location(&mut states, &newexten("1", "10", "9"));
            assert!(
                matches!(plain, Some(ChannelLocation::InApplication(_, application)) if &*application.next_step == "in,10,3")
            );
            let text = newexten(number, extension, data);
            assert_eq!(
                location(&mut states, &text),
                Some(ChannelLocation::InDialplan),
                "{text}"
            );
            assert_eq!(states.take_ambiguous(), 1);
        }
    }

    #[test]
    fn a_caller_joins_no_other_call() {
        let enter = |bridge: &str, number: &str| {
            let text = format!(
                "Event: BridgeEnter\r\nPrivilege: call,all\r\nBridgeType: basic\r\nBridgeName: {bridge}\r\n{}\r\n",
                snapshot(number, "10")
            );
            location(&mut ChannelStates::default(), &text)
        };
        assert_eq!(
            enter("room", "1"),
            Some(ChannelLocation::Bridged("trunk".into()))
        );
        assert_eq!(
            enter("room", "1\nLinkedid: 7.7"),
            Some(ChannelLocation::InDialplan)
        );
        assert_eq!(enter("room\nChannel: PJSIP/other-00000002", "1"), None);
        let listed = |number: &str| {
            let rows = read_messages(&format!(
                "Event: CoreShowChannel\r\n{}Application: Dial\r\nApplicationData: x\r\nDuration: 00:00:01\r\nBridgeId: b\r\n\r\n",
                snapshot(number, "10")
            ));
            let update = ChannelStates::default()
                .on_listed(CHANNEL, &rows[0])
                .unwrap();
            (update.linkedid, update.location)
        };
        assert_eq!(listed("1"), ("1.1".into(), ChannelLocation::Unknown));
        assert_eq!(
            listed("1\nLinkedid: 7.7"),
            (CHANNEL.into(), ChannelLocation::InDialplan)
        );
    }

    #[test]
    fn every_event_is_among_the_requirements() {
        for recovers in [false, true] {
            let required: Vec<_> = pbx_asterisk::requirements::events(recovers).collect();
            for event in events(recovers) {
                assert!(required.iter().any(|(name, _)| name == event), "{event}");
            }
        }
    }
}
