//! Reads from Asterisk's events whether a channel talks to another, or to an application that can be repeated. Pure.
//!
//! A caller's number, the dialled extension and an application's arguments may hold line breaks, and so headers. Nothing is taken from such
//! an event: its channel is [`Way::Elsewhere`], and a failover ends the call.

use std::collections::{BTreeMap, BTreeSet};

use pbx_asterisk::ami_client::Message;
use pbx_call_state::station::{PARK, Station};
use pbx_call_state::{Joined, Way};
use pbx_core::BootTime;

use super::redial::CONTEXT;

/// The type of a bridge that Dial, Queue and Pickup make.
const OF_TWO: &str = "basic";
/// Headers of an event, and the functions that give a new channel the same values.
const CARRIED: [(&str, &str); 4] = [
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
enum Place {
    /// In a bridge. Dialplan steps run there (features, hooks) do not separate the channel from its partner.
    Bridge,
    /// The tracker may know a station or a partner, which the next step of the dialplan ends.
    Told,
}

#[derive(Debug, Default)]
pub struct Whereabouts {
    places: BTreeMap<Box<str>, Place>,
    /// Events and list entries with a line break in a value, not reported yet.
    ambiguous: u64,
}

impl Whereabouts {
    /// The event's channel and its news for the tracker, if there is any.
    pub fn on_event<'a>(&mut self, now: BootTime, event: &'a Message) -> Option<(&'a str, Joined)> {
        let kind = event.event()?;
        if kind.starts_with("Confbridge") {
            return None;
        }
        let prefix = if kind == "ParkedCall" { "Parkee" } else { "" };
        let of = |name: &str| event.get(&format!("{prefix}{name}"));
        // The name of a bridge, which may be a caller's text, comes before the channel.
        let channel = if kind.starts_with("Bridge") {
            event.only("Channel")?
        } else {
            of("Channel")?
        };
        // `PJSIP/100-00000001` belongs to the endpoint `100`.
        let (endpoint, _) = channel.strip_prefix("PJSIP/")?.rsplit_once('-')?;
        let is_in_bridge = self.places.get(channel) == Some(&Place::Bridge);
        if kind == "Newexten" && is_in_bridge {
            return None;
        }
        if !is_intact(event, prefix) {
            let (place, id) = match kind {
                "BridgeEnter" => (Place::Bridge, "Linkedid"),
                _ => (Place::Told, "Uniqueid"),
            };
            self.places.insert(channel.into(), place);
            return Some((channel, self.on_ambiguous(channel, event.only(id))));
        }
        let station = match kind {
            "BridgeEnter" => {
                self.places.insert(channel.into(), Place::Bridge);
                let way = if of("BridgeType") == Some(OF_TWO) {
                    Way::Alone(endpoint.into())
                } else {
                    Way::InCompany
                };
                return Some((
                    channel,
                    Joined {
                        call: of("Linkedid")?.into(),
                        way,
                    },
                ));
            }
            "ParkedCall" => {
                // Events of different topics overtake each other: the step `Park` may still come.
                self.places.insert(channel.into(), Place::Bridge);
                parking_space(event)
            }
            // Asterisk marks a channel that it dials this way. It is no step of the dialplan.
            "Newexten" if of("AppData") == Some("(Outgoing Line)") => return None,
            "Newexten" if of("Application").is_none_or(str::is_empty) => return None,
            "Newexten" if of("Context") != Some(CONTEXT) => step(event),
            // The channel has left a bridge, or was taken over and keeps its station.
            _ => {
                self.places.insert(channel.into(), Place::Told);
                return None;
            }
        };
        let way = if let Some(mut station) = station {
            self.places.entry(channel.into()).or_insert(Place::Told);
            let carried = CARRIED.iter().filter_map(|(header, function)| {
                let value = of(header).filter(|value| !["", "<unknown>"].contains(value))?;
                let value = match *header {
                    "CallerIDName" => unescaped(value),
                    _ => value.into(),
                };
                Some(((*function).into(), value))
            });
            station.variables.extend(carried);
            station.since = now.0;
            Way::At(endpoint.into(), Box::new(station))
        } else {
            self.places.remove(channel)?;
            Way::Elsewhere
        };
        // Members of a conference share their linkedid, and each is a call of its own.
        Some((
            channel,
            Joined {
                call: of("Uniqueid")?.into(),
                way,
            },
        ))
    }

    /// A channel of Asterisk's list, whose events a restarted sidecar has missed.
    pub fn on_listed(&mut self, channel: &str, row: &Message) -> Option<Joined> {
        let is_bridged = row.only("BridgeId").is_some_and(|id| !id.is_empty());
        if is_bridged {
            self.places.entry(channel.into()).or_insert(Place::Bridge);
        } else {
            self.places.insert(channel.into(), Place::Told);
        }
        let call = row.only("Linkedid");
        if !is_intact(row, "") {
            return Some(self.on_ambiguous(channel, call));
        }
        Some(Joined {
            call: call.filter(|_| is_bridged)?.into(),
            way: Way::Unknown,
        })
    }

    fn on_ambiguous(&mut self, channel: &str, call: Option<&str>) -> Joined {
        self.ambiguous += 1;
        Joined {
            call: call.unwrap_or(channel).into(),
            way: Way::Elsewhere,
        }
    }

    /// Returns and resets the count of events and list entries with a line break in a value.
    pub fn take_ambiguous(&mut self) -> u64 {
        std::mem::take(&mut self.ambiguous)
    }

    /// Forgets all other channels.
    pub fn keep(&mut self, living: &BTreeSet<&str>) {
        self.places.retain(|channel, _| living.contains(&**channel));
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
fn unescaped(name: &str) -> Box<str> {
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

fn step(event: &Message) -> Option<Station> {
    let place = (
        event.get("Context")?,
        event.get("Exten")?,
        event.get("Priority")?.parse().ok()?,
    );
    Station::of_step(
        event.get("Application")?,
        event.get("AppData").unwrap_or_default(),
        place,
    )
}

fn parking_space(event: &Message) -> Option<Station> {
    // Park takes the phone that is rung after the timeout from BLINDTRANSFER, the name of a channel.
    let parker = format!("{}-0", event.get("ParkerDialString")?);
    Some(Station {
        application: PARK.into(),
        // Without the announcement of the space, which the parked caller would hear.
        data: format!("{},s", event.get("Parkinglot")?).into(),
        variables: vec![
            ("PARKINGEXTEN".into(), event.get("ParkingSpace")?.into()),
            ("BLINDTRANSFER".into(), parker.into()),
        ],
        ..Station::default()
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

    fn way(whereabouts: &mut Whereabouts, text: &str) -> Option<Way> {
        let event = &read_messages(text)[0];
        let (channel, joined) = whereabouts.on_event(BootTime::default(), event)?;
        assert_eq!(channel, CHANNEL);
        Some(joined.way)
    }

    #[test]
    fn a_line_break_in_any_value_ends_the_station() {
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
            let mut whereabouts = Whereabouts::default();
            let plain = way(&mut whereabouts, &newexten("1", "10", "9"));
            assert!(matches!(plain, Some(Way::At(_, station)) if &*station.next == "in,10,3"));
            let text = newexten(number, extension, data);
            assert_eq!(way(&mut whereabouts, &text), Some(Way::Elsewhere), "{text}");
            assert_eq!(whereabouts.take_ambiguous(), 1);
        }
    }

    #[test]
    fn a_caller_joins_no_other_call() {
        let enter = |bridge: &str, number: &str| {
            let text = format!(
                "Event: BridgeEnter\r\nPrivilege: call,all\r\nBridgeType: basic\r\nBridgeName: {bridge}\r\n{}\r\n",
                snapshot(number, "10")
            );
            way(&mut Whereabouts::default(), &text)
        };
        assert_eq!(enter("room", "1"), Some(Way::Alone("trunk".into())));
        assert_eq!(enter("room", "1\nLinkedid: 7.7"), Some(Way::Elsewhere));
        assert_eq!(enter("room\nChannel: PJSIP/other-00000002", "1"), None);
        let listed = |number: &str| {
            let rows = read_messages(&format!(
                "Event: CoreShowChannel\r\n{}Application: Dial\r\nApplicationData: x\r\nDuration: 00:00:01\r\nBridgeId: b\r\n\r\n",
                snapshot(number, "10")
            ));
            let joined = Whereabouts::default().on_listed(CHANNEL, &rows[0]).unwrap();
            (joined.call, joined.way)
        };
        assert_eq!(listed("1"), ("1.1".into(), Way::Unknown));
        assert_eq!(listed("1\nLinkedid: 7.7"), (CHANNEL.into(), Way::Elsewhere));
    }
}
