//! Tells clients the states of devices, hints and queue members in which another Asterisk differs from what they last heard.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use pbx_syntax::ami::{Frame, Message, lines, value_of};

use super::Hub;
use super::upstream::HubAction;

/// A new Asterisk first recovers the calls, whose events change most states anyway.
const LIST_DELAY: Duration = Duration::from_secs(1);
/// The most states of one kind that are remembered.
const STATES_LIMIT: usize = 100_000;

struct Kind {
    list_action: &'static str,
    /// The name of that list's entries.
    entry: &'static [u8],
    event: &'static str,
    class: &'static str,
    /// The headers of the event that name its subject, and those that have the state.
    subject: &'static [&'static str],
    state: &'static [&'static str],
    /// Headers of an entry, and their names in the event.
    renamed: &'static [(&'static str, &'static str)],
}

const KINDS: [Kind; 3] = [
    Kind {
        list_action: "DeviceStateList",
        entry: b"DeviceStateChange",
        event: "DeviceStateChange",
        class: "call",
        subject: &["Device"],
        state: &["State"],
        renamed: &[],
    },
    Kind {
        list_action: "ExtensionStateList",
        entry: b"ExtensionStatus",
        event: "ExtensionStatus",
        class: "call",
        subject: &["Exten", "Context"],
        state: &["Status"],
        renamed: &[],
    },
    Kind {
        list_action: "QueueStatus",
        entry: b"QueueMember",
        event: "QueueMemberStatus",
        class: "agent",
        subject: &["Queue", "Interface"],
        state: &["Status", "Paused", "InCall"],
        renamed: &[("Name", "MemberName"), ("Location", "Interface")],
    },
];
const DEVICES: usize = 0;
const HINTS: usize = 1;

/// By its subject: a state, and the connection on which it was last seen.
type Known = HashMap<Box<[u8]>, (Box<[u8]>, u64)>;

#[derive(Debug, Default)]
pub(super) struct States {
    known: [Known; KINDS.len()],
    generation: u64,
    /// Clients may know the states of an earlier connection.
    are_outdated: bool,
    list_at: Option<Instant>,
}

impl States {
    /// `has_clients`: some were logged in before this connection.
    pub(super) fn on_ready(&mut self, now: Instant, has_clients: bool) {
        self.generation += 1;
        (self.are_outdated, self.list_at) = (has_clients, Some(now + LIST_DELAY));
    }

    pub(super) fn on_event(&mut self, event: &Message<'_>) {
        if let Some(kind) = KINDS
            .iter()
            .position(|it| it.event.as_bytes() == event.name)
        {
            self.remember(kind, event.bytes);
        }
    }

    /// Returns the event for an entry of a list, if it is news to the clients.
    pub(super) fn on_entry(&mut self, kind: usize, entry: &Message<'_>) -> Option<Vec<u8>> {
        let event = (entry.name == KINDS[kind].entry).then(|| KINDS[kind].event_of(entry))?;
        (self.remember(kind, &event) && self.are_outdated).then_some(event)
    }

    /// A client's question makes a hint of a pattern, which is in no list before that.
    pub(super) fn on_response(&mut self, response: &Message<'_>) {
        let is_of_hint = response.get("Message") == Some(b"Extension Status");
        let subject = || values_of(response.bytes, KINDS[HINTS].subject);
        if is_of_hint && !self.known[HINTS].contains_key(&subject()) {
            self.remember(HINTS, response.bytes);
        }
    }

    /// Returns the event for the answer to the hub's own `ExtensionState`.
    pub(super) fn on_hint(&mut self, response: &Message<'_>) -> Option<Vec<u8>> {
        response.get("Status")?;
        let event = KINDS[HINTS].event_of(response);
        self.remember(HINTS, &event);
        Some(event)
    }

    /// Returns whether the state is another than before.
    fn remember(&mut self, kind: usize, event: &[u8]) -> bool {
        let [subject, state] =
            [KINDS[kind].subject, KINDS[kind].state].map(|names| values_of(event, names));
        let known = &mut self.known[kind];
        let is_news = known.get(&subject).is_none_or(|(it, _)| *it != state);
        if known.len() < STATES_LIMIT || known.contains_key(&subject) {
            known.insert(subject, (state, self.generation));
        }
        is_news
    }
}

/// The values of these headers, in lines.
fn values_of(message: &[u8], names: &[&str]) -> Box<[u8]> {
    let value = |name: &&str| lines(message).find_map(|it| value_of(it, name.as_bytes()));
    let values: Vec<_> = names.iter().filter_map(value).collect();
    values.join(&b'\n').into()
}

impl Kind {
    fn event_of(&self, entry: &Message<'_>) -> Vec<u8> {
        let (name, class) = (self.event, self.class);
        let mut event = format!("Event: {name}\r\nPrivilege: {class},all\r\n").into_bytes();
        for line in lines(entry.bytes).filter(|it| !it.is_empty()) {
            let value = |name: &str| value_of(line, name.as_bytes());
            let mut renamed = self.renamed.iter();
            if let Some((new, value)) = renamed.find_map(|(old, new)| Some((new, value(old)?))) {
                event.extend([new.as_bytes(), b": ", value, b"\r\n"].concat());
            } else if ["Event", "Response", "Message", "Privilege", "ActionID"].map(value)
                == [None; 5]
            {
                event.extend([line, b"\r\n"].concat());
            }
        }
        event.extend(b"\r\n");
        event
    }
}

impl Hub {
    /// Deals with what this Asterisk knows nothing of: such a device is not busy, and asking for such a hint makes it from its pattern.
    pub(super) fn on_states_listed(&mut self, kind: usize) {
        let States {
            known, generation, ..
        } = &mut self.states;
        let unseen: Vec<_> = known[kind]
            .extract_if(|_, (_, seen)| seen < generation)
            .collect();
        for (subject, (state, _)) in unseen {
            let subject = String::from_utf8_lossy(&subject);
            let subject: Vec<_> = subject.split(['\r', '\n']).collect();
            match (kind, &subject[..]) {
                (DEVICES, [device]) if ![&b"NOT_INUSE"[..], b"UNKNOWN"].contains(&&*state) => {
                    let event = format!(
                        "Event: DeviceStateChange\r\nPrivilege: call,all\r\nDevice: {device}\r\nState: UNKNOWN\r\n\r\n"
                    );
                    self.broadcast_generated(&[event.into_bytes()]);
                }
                (HINTS, [extension, context]) => {
                    let action = format!(
                        "Action: ExtensionState\r\nExten: {extension}\r\nContext: {context}\r\n\r\n"
                    );
                    // The names may be a caller's text.
                    if Frame::parse(action.as_bytes()).is_ok() {
                        self.upstream.send_hub_action(HubAction::Hint, &action);
                    }
                }
                _ => {}
            }
        }
    }

    /// Lists the states once for each connection, when it has a client. The first lists show what later ones differ from.
    pub(super) fn tick_states(&mut self, now: Instant) {
        let is_due = |at: &mut Instant| *at <= now && self.sessions.count() > 0;
        if !self.upstream.is_ready() || self.states.list_at.take_if(is_due).is_none() {
            return;
        }
        for (kind, Kind { list_action, .. }) in KINDS.iter().enumerate() {
            if self.upstream.classes_of(list_action.as_bytes()).is_some() {
                let action = format!("Action: {list_action}\r\n\r\n");
                self.upstream
                    .send_hub_action(HubAction::States(kind), &action);
            }
        }
    }
}
