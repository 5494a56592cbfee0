//! Tracks Asterisk's channels, so that the hub can send their last events if Asterisk dies, and the Newchannel events that the next Asterisk
//! raised before the hub had connected.

use std::collections::HashMap;

use pbx_syntax::ami::{Message, lines, value_of};

/// The most channels that are remembered.
const CHANNELS_LIMIT: usize = 20_000;
/// The events and list entries that carry a channel's state.
const STATE_EVENTS: [&[u8]; 9] = [
    b"BridgeEnter",
    b"QueueCallerJoin",
    b"Newchannel",
    b"Newstate",
    b"Newexten",
    b"NewCallerid",
    b"NewConnectedLine",
    b"NewAccountCode",
    b"CoreShowChannel",
];

/// The events by which a channel enters something and leaves it, and their header with the number of those who are in it.
const PLACES: [[&str; 3]; 3] = [
    ["QueueCallerJoin", "QueueCallerLeave", "Count"],
    ["ConfbridgeJoin", "ConfbridgeLeave", "BridgeNumChannels"],
    ["BridgeEnter", "BridgeLeave", "BridgeNumChannels"],
];

/// Channels by their unique identifiers.
#[derive(Debug, Default)]
pub(super) struct Channels {
    known: HashMap<Vec<u8>, Channel>,
    /// Counts connections to Asterisk.
    generation: u64,
    /// The hub has connected again, and Asterisk has not listed its channels yet.
    is_catching_up: bool,
}

#[derive(Debug)]
struct Channel {
    /// The connections on which the channel was seen first and last.
    first_generation: u64,
    generation: u64,
    /// For each of [`PLACES`] that it is in, the event by which it leaves.
    exits: [Option<Vec<u8>>; PLACES.len()],
    /// Its headers, from `Channel` to `Linkedid`.
    headers: Vec<u8>,
    /// Clients have had a Newchannel event of the hub's making, and Asterisk's own has not followed.
    is_announced: bool,
}

impl Channels {
    /// Starts a new connection: known channels count as gone unless they are seen again.
    pub(super) fn next_generation(&mut self) {
        self.is_catching_up = self.generation > 0;
        self.generation += 1;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Whether a channel of an earlier connection is known.
    pub(super) fn has_survivors(&self) -> bool {
        let mut all = self.known.values();
        all.any(|it| it.first_generation < self.generation)
    }

    /// Follows a known channel into its bridge, queue or conference.
    pub(super) fn on_place(&mut self, event: &Message<'_>) {
        let is_named = |names: &[&str; 3]| names[..2].iter().any(|it| it.as_bytes() == event.name);
        if let Some(place) = PLACES.iter().position(is_named)
            && let Some(known) = event.get("Uniqueid").and_then(|id| self.known.get_mut(id))
        {
            let [entry, exit, count] = PLACES[place];
            known.exits[place] = (event.name == entry.as_bytes()).then(|| {
                let mut bytes = format!("Event: {exit}\r\n").into_bytes();
                for line in lines(event.bytes).skip(1).filter(|it| !it.is_empty()) {
                    match value_of(line, count.as_bytes()) {
                        Some(_) => bytes.extend(format!("{count}: 0\r\n").bytes()),
                        None => bytes.extend([line, b"\r\n"].concat()),
                    }
                }
                [&bytes[..], b"\r\n"].concat()
            });
        }
    }

    /// Updates the known channels from an event. Returns the Newchannel event of its channel, if clients have missed that.
    pub(super) fn on_event(&mut self, event: &Message<'_>) -> Option<Vec<u8>> {
        if event.name == b"Hangup" {
            if let Some(id) = event.get("Uniqueid") {
                self.known.remove(id);
            }
        } else if event.name == b"Rename" {
            self.rename(event);
        } else if STATE_EVENTS.contains(&event.name)
            && let Some((id, headers)) = headers_of(event.bytes)
        {
            let is_missed = self.is_catching_up && event.name != b"Newchannel";
            if let Some(new) = self.remember(id, headers).filter(|_| is_missed) {
                new.is_announced = true;
                return Some(
                    [
                        b"Event: Newchannel\r\nPrivilege: call,all\r\n",
                        headers,
                        b"\r\n",
                    ]
                    .concat(),
                );
            }
        }
        None
    }

    /// Whether this is the Newchannel event of a channel that the hub has announced already. Asterisk answers `CoreShowChannels` from its
    /// cache, which is ahead of its events.
    pub(super) fn take_duplicate(&mut self, event: &Message<'_>) -> bool {
        event.name == b"Newchannel"
            && event
                .get("Uniqueid")
                .and_then(|id| self.known.get_mut(id))
                .is_some_and(|known| std::mem::take(&mut known.is_announced))
    }

    /// Returns the channel if it was unknown, and there is room for it.
    fn remember(&mut self, id: &[u8], headers: &[u8]) -> Option<&mut Channel> {
        if let Some(known) = self.known.get_mut(id) {
            known.generation = self.generation;
            known.headers.clear();
            known.headers.extend_from_slice(headers);
        } else if self.known.len() < CHANNELS_LIMIT {
            let channel = Channel {
                first_generation: self.generation,
                exits: Default::default(),
                generation: self.generation,
                headers: headers.to_vec(),
                is_announced: false,
            };
            return Some(self.known.entry(id.to_vec()).or_insert(channel));
        }
        None
    }

    fn rename(&mut self, event: &Message<'_>) {
        let known = event.get("Uniqueid").and_then(|id| self.known.get_mut(id));
        let (Some(known), Some(name)) = (known, event.get("Newname")) else {
            return;
        };
        let end = memchr::memchr(b'\r', &known.headers).unwrap_or(known.headers.len());
        let first = [b"Channel: ", name].concat();
        known.headers.splice(..end, first);
    }

    /// Removes the channels not seen on this connection, and returns their Hangup events.
    pub(super) fn take_gone(&mut self) -> Vec<Vec<u8>> {
        self.is_catching_up = false;
        self.take_unseen()
    }

    /// The same before the list is complete, if the event shows that this is another Asterisk: a new channel has the name or the ID of a known one.
    /// A client would take a later Hangup for that of the new channel.
    pub(super) fn take_superseded(&mut self, event: &Message<'_>) -> Vec<Vec<u8>> {
        let is_state = self.is_catching_up && STATE_EVENTS.contains(&event.name);
        let Some((id, headers)) = is_state.then(|| headers_of(event.bytes)).flatten() else {
            return Vec::new();
        };
        let is_unseen = |channel: &Channel| channel.generation < self.generation;
        let is_reused = match self.known.get(id) {
            Some(known) => is_unseen(known) && event.name == b"Newchannel",
            None => self.known.values().any(|known| {
                is_unseen(known) && lines(&known.headers).next() == lines(headers).next()
            }),
        };
        if is_reused {
            self.take_unseen()
        } else {
            Vec::new()
        }
    }

    fn take_unseen(&mut self) -> Vec<Vec<u8>> {
        let generation = self.generation;
        let gone = self
            .known
            .extract_if(|_, channel| channel.generation < generation);
        hangup_events(gone.collect())
    }

    /// Removes all channels, and returns their Hangup events.
    pub(super) fn take_all(&mut self) -> Vec<Vec<u8>> {
        hangup_events(self.known.drain().collect())
    }
}

/// Builds the last events of channels, in the order of the unique IDs, which is the order of creation.
fn hangup_events(mut channels: Vec<(Vec<u8>, Channel)>) -> Vec<Vec<u8>> {
    channels.sort_unstable_by(|one, other| one.0.cmp(&other.0));
    let events = |(_, channel): (Vec<u8>, Channel)| {
        let hangup = [
            b"Event: Hangup\r\nPrivilege: call,all\r\n".as_slice(),
            &channel.headers,
            b"Cause: 41\r\nCause-txt: Temporary failure\r\n\r\n",
        ];
        let exits = channel.exits.into_iter().flatten();
        exits.chain([hangup.concat()])
    };
    channels.into_iter().flat_map(events).collect()
}

/// The identifier of the channel that an event is about, and its headers.
fn headers_of(event: &[u8]) -> Option<(&[u8], &[u8])> {
    let start = memchr::memmem::find(event, b"\r\nChannel: ")? + 2;
    let last = start + memchr::memmem::find(&event[start..], b"\r\nLinkedid: ")? + 2;
    let end = last + memchr::memchr(b'\n', &event[last..])? + 1;
    let headers = &event[start..end];
    let id = lines(headers).find_map(|line| value_of(line, b"Uniqueid"))?;
    Some((id, headers))
}
