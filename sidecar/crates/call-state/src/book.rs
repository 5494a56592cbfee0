//! All legs that this node knows, and the changes still to be sent to each peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use pbx_core::MAX_NODES;
use serde::{Deserialize, Serialize};

use crate::connection::Transport;
use crate::leg::Leg;
use crate::record::{self, Record};
use crate::station::{Member, Station};

/// Limit on mirrored legs, for calls and for subscriptions each: 10 MiB of the sidecar's memory.
pub const MAX_LEGS: usize = 10_000;
/// Limit on ringing legs, each of which may hold a whole INVITE.
const MAX_RINGING: usize = 1000;
/// Legs per part.
const PART: usize = 64;

/// One message of the active's replication stream.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Part {
    /// The sender's epoch.
    pub epoch: u64,
    /// A list of all legs begins with this part.
    pub begins: bool,
    /// New or changed legs.
    pub legs: Vec<Leg>,
    /// Names of ended legs.
    pub ended: Vec<Box<str>>,
    /// The sender is handing over its role, and its PBX drains these calls.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_parting: bool,
    /// The sender hands over its role once this part is acknowledged, and the next active takes these calls over.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_awaited: bool,
    /// Nothing more is pending. If this ends a full list, legs missing from the list have ended.
    pub is_whole: bool,
}

/// A channel's call and connection, as reported by the PBX.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Joined {
    /// The ID that all channels of the call share.
    pub call: Box<str>,
    /// How the channel is connected.
    pub way: Way,
}

/// How a channel is joined with others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Way {
    /// Bridged with one other channel. Holds this channel's endpoint.
    Alone(Box<str>),
    /// In a conference, a queue of parked calls, or the like.
    InCompany,
    /// Running an application that can be repeated. Holds the channel's endpoint and its station.
    At(Box<str>, Box<Station>),
    /// Still in the conference that is its station.
    Member(Member),
    /// Neither bridged nor at a station.
    Elsewhere,
    /// Bridged, but the bridge's type is unknown.
    Unknown,
}

impl Joined {
    /// Returns whether the leg has changed.
    fn apply(&self, leg: &mut Leg) -> bool {
        let (endpoint, station) = match &self.way {
            // The bridge of its conference or its parking lot.
            Way::InCompany | Way::Unknown if leg.station.is_some() => return false,
            Way::Member(member) => {
                let station = leg.station.as_mut();
                return station
                    .is_some_and(|station| station.member.replace(*member) != Some(*member));
            }
            Way::Alone(endpoint) => (Some(endpoint.clone()), None),
            Way::At(endpoint, station) if station.is_sound() => {
                (Some(endpoint.clone()), Some(station.clone()))
            }
            Way::At(..) | Way::InCompany | Way::Elsewhere => (None, None),
            Way::Unknown => (leg.endpoint.clone(), None),
        };
        let call = Some(self.call.clone());
        let is_new = (&call, &endpoint, &station) != (&leg.call, &leg.endpoint, &leg.station);
        (leg.call, leg.endpoint, leg.station) = (call, endpoint, station);
        is_new
    }
}

#[derive(Debug)]
struct Entry {
    leg: Leg,
    /// The leg belongs to this node's running PBX.
    is_here: bool,
    /// The entry has appeared in the full list that is being received.
    is_told: bool,
    /// The PBX has listed its channels at least once since this leg appeared.
    is_proven: bool,
}

/// Replication state of one connected peer.
#[derive(Debug)]
struct Telling {
    waiting: BTreeSet<Arc<str>>,
    begins: bool,
    /// A part is due even if no leg has changed.
    has_word: bool,
    /// The previous part has been sent to the peer.
    is_idle: bool,
}

impl Telling {
    fn is_due(&self) -> bool {
        self.is_idle && self.has_news()
    }

    fn has_news(&self) -> bool {
        self.begins || self.has_word || !self.waiting.is_empty()
    }
}

/// Calls, each with the number of its legs. One that is not joined with another is a call of its own.
#[derive(Debug, Default)]
struct Calls {
    by_name: BTreeMap<Box<str>, usize>,
    legs: usize,
    subscriptions: usize,
    ringing: usize,
}

impl Calls {
    fn add(&mut self, leg: &Leg) {
        if leg.event.is_some() {
            self.subscriptions += 1;
            return;
        }
        if leg.ringing.is_some() {
            self.ringing += 1;
            return;
        }
        self.legs += 1;
        *self.by_name.entry(Self::of(leg)).or_default() += 1;
    }

    fn remove(&mut self, leg: &Leg) {
        if leg.event.is_some() {
            self.subscriptions -= 1;
            return;
        }
        if leg.ringing.is_some() {
            self.ringing -= 1;
            return;
        }
        self.legs -= 1;
        let call = Self::of(leg);
        if let Some(legs) = self.by_name.get_mut(&call) {
            *legs -= 1;
            if *legs == 0 {
                self.by_name.remove(&call);
            }
        }
    }

    fn has_room(&self, leg: &Leg) -> bool {
        let known = match leg.event {
            Some(_) => self.subscriptions,
            None if leg.ringing.is_some() => return self.ringing < MAX_RINGING,
            None => self.legs,
        };
        known < MAX_LEGS
    }

    fn of(leg: &Leg) -> Box<str> {
        leg.call.clone().unwrap_or_else(|| leg.name().into())
    }
}

/// The legs.
#[derive(Debug, Default)]
pub struct Book {
    entries: BTreeMap<Arc<str>, Entry>,
    calls: Calls,
    /// Channel events that arrived before the HEP copy of the 200, by Call-ID. Many applications answer the call themselves.
    early: BTreeMap<Box<str>, Joined>,
    peers: [Option<Telling>; MAX_NODES],
    is_full: bool,
    /// The epoch of this node's PBX.
    epoch: u64,
    /// The Unix time in seconds.
    clock: u64,
}

impl Book {
    /// Sets the Unix time in seconds.
    pub fn set_clock(&mut self, clock: u64) {
        self.clock = clock;
    }

    /// The records of the calls of these legs, which end now.
    pub fn records(&self, names: &[Arc<str>]) -> Vec<Record> {
        record::of(names.iter().filter_map(|name| self.get(name)), self.clock)
    }

    /// Whether a phone at this address has a leg over TCP.
    pub fn has_tcp_leg(&self, phone: IpAddr) -> bool {
        self.entries
            .values()
            .any(|entry| entry.leg.hop.ip() == phone && entry.leg.uses(Transport::Tcp))
    }

    /// Sets the epoch of this node's PBX.
    pub fn begin_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    /// Number of call legs.
    pub fn legs(&self) -> usize {
        self.calls.legs
    }

    /// Number of calls.
    pub fn calls(&self) -> usize {
        self.calls.by_name.len()
    }

    /// Number of ringing legs.
    pub fn ringing(&self) -> usize {
        self.calls.ringing
    }

    /// Number of subscriptions.
    pub fn subscriptions(&self) -> usize {
        self.calls.subscriptions
    }

    /// Whether a leg was ever dropped for lack of room.
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// The names of all legs.
    pub fn names(&self) -> Vec<Arc<str>> {
        self.entries.keys().cloned().collect()
    }

    /// A leg by its name.
    pub fn get(&self, name: &str) -> Option<&Leg> {
        self.entries.get(name).map(|entry| &entry.leg)
    }

    /// Inserts or updates a leg. `is_here`: the leg belongs to this node's PBX.
    pub fn take(&mut self, mut leg: Leg, is_here: bool) {
        if is_here {
            leg.epoch = self.epoch;
            if leg.answered_at == 0 && leg.is_answered() {
                leg.answered_at = self.clock;
            }
            if leg.ringing.is_none()
                && let Some(joined) = self.early.remove(&leg.call_id)
            {
                joined.apply(&mut leg);
            }
        }
        let name: Arc<str> = leg.name().into();
        let before = self.entries.get(&name);
        if before.is_none() && !self.calls.has_room(&leg) {
            self.is_full |= leg.ringing.is_none();
            return;
        }
        let entry = Entry {
            is_here,
            is_told: true,
            // A channel list from this node's earlier time as active does not count.
            is_proven: before.is_some_and(|entry| entry.is_here && entry.is_proven),
            leg,
        };
        self.calls.add(&entry.leg);
        if let Some(before) = self.entries.insert(name.clone(), entry) {
            self.calls.remove(&before.leg);
        }
        self.note(&name);
    }

    /// Removes a leg, and returns it if it was known.
    pub fn end(&mut self, name: &str) -> Option<Leg> {
        let (name, entry) = self.entries.remove_entry(name)?;
        self.calls.remove(&entry.leg);
        self.note(&name);
        Some(entry.leg)
    }

    /// Assigns the leg with this Call-ID to a call.
    pub fn join(&mut self, call_id: &str, joined: &Joined) {
        let begin = format!("{call_id} ");
        let from = (Bound::Included(&*begin), Bound::Unbounded);
        let found = self.entries.range_mut::<str, _>(from);
        let found = found.take_while(|(name, _)| name.starts_with(&begin));
        let mut changed = Vec::new();
        let mut is_known = false;
        for (name, entry) in found.filter(|(_, entry)| entry.is_here && entry.leg.ringing.is_none())
        {
            is_known = true;
            self.calls.remove(&entry.leg);
            if joined.apply(&mut entry.leg) {
                changed.push(name.clone());
            }
            self.calls.add(&entry.leg);
        }
        if !is_known {
            self.keep_early(call_id, joined);
        }
        for name in changed {
            self.note(&name);
        }
    }

    fn keep_early(&mut self, call_id: &str, joined: &Joined) {
        match joined.way {
            Way::Alone(_) | Way::At(..) if self.early.len() < MAX_LEGS => {
                drop(self.early.insert(call_id.into(), joined.clone()));
            }
            Way::Member(member) => {
                if let Some(Way::At(_, station)) =
                    self.early.get_mut(call_id).map(|early| &mut early.way)
                {
                    station.member = Some(member);
                }
            }
            Way::InCompany | Way::Unknown => {}
            _ => drop(self.early.remove(call_id)),
        }
    }

    /// Ends the legs missing from the PBX's channel list. A leg that appeared since the previous list is spared, as it may be newer than this list.
    pub fn keep_living(&mut self, call_ids: &BTreeSet<Box<str>>) {
        self.early.retain(|call_id, _| call_ids.contains(call_id));
        let mut gone = Vec::new();
        for (name, entry) in &mut self.entries {
            // A subscription has no channel.
            let is_call = entry.is_here && entry.leg.event.is_none();
            let may_end = is_call && std::mem::replace(&mut entry.is_proven, true);
            // The PBX knows a recovered leg by the Call-ID of its dialog with the relay.
            let passage = entry.leg.passage.as_deref();
            let call_id = passage.map_or(&entry.leg.call_id, |passage| &passage.call_id);
            if may_end && !call_ids.contains(call_id) {
                gone.push(name.clone());
            }
        }
        for name in gone {
            self.end(&name);
        }
    }

    /// This node's PBX has ended.
    pub fn leave_here(&mut self) {
        self.early.clear();
        for entry in self.entries.values_mut() {
            entry.is_here = false;
        }
    }

    /// This node's PBX has restarted, and has restored its subscriptions.
    pub fn resume_subscriptions(&mut self) {
        let entries = self.entries.values_mut();
        for entry in entries.filter(|entry| entry.leg.event.is_some() && !entry.leg.is_lost) {
            entry.is_here = true;
        }
    }

    /// Marks all legs of a dead PBX as lost. Returns the newly marked legs and those already marked.
    pub fn lose(&mut self) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
        let (mut lost, mut known) = (Vec::new(), Vec::new());
        for (name, entry) in self.entries.iter_mut().filter(|(_, one)| !one.is_here) {
            let was_lost = std::mem::replace(&mut entry.leg.is_lost, true);
            if !was_lost {
                entry.leg.pass_over_unheard(self.epoch);
            }
            let names = if was_lost { &mut known } else { &mut lost };
            names.push(name.clone());
        }
        for name in &lost {
            self.note(name);
        }
        (lost, known)
    }

    /// Forgets the calls that the previous active drains. Calls that it had itself recovered are kept: their phones send to the floating address, which has
    /// moved.
    pub fn leave_calls_there(&mut self) {
        let is_left = |entry: &&Entry| {
            let leg = &entry.leg;
            !entry.is_here && leg.event.is_none() && leg.passage.is_none() && !leg.is_lost
        };
        let left = self.entries.values().filter(is_left);
        let names: Vec<String> = left.map(|entry| entry.leg.name()).collect();
        for name in names {
            self.end(&name);
        }
    }

    /// Claims a lost leg for recovery by this node's PBX.
    pub fn claim(&mut self, name: &Arc<str>) {
        if let Some(entry) = self.entries.get_mut(name) {
            (entry.leg.is_lost, entry.leg.passage) = (false, None);
            // The next part has a record of its own.
            entry.leg.answered_at = 0;
            self.note(name);
        }
    }

    /// Gives the callers of each queue priorities that fall in the order in which they waited. So they keep their places, whichever phone answers
    /// first, and stay ahead of new callers.
    pub fn fix_order_of_queues(&mut self) {
        let lost = self.entries.values_mut().filter(|entry| entry.leg.is_lost);
        let stations = lost.filter_map(|entry| entry.leg.station.as_deref_mut());
        let mut waiting: Vec<_> = stations
            .filter_map(|station| Some((station.queue()?.to_lowercase(), station)))
            .collect();
        waiting.sort_by_key(|(_, station)| (station.priority, std::cmp::Reverse(station.since)));
        let mut highest = BTreeMap::<String, i32>::new();
        for (queue, station) in waiting {
            let behind = highest.entry(queue).or_default();
            *behind = station.priority.max(*behind).saturating_add(1);
            station.priority = *behind;
        }
    }

    /// Abandons the recovery of a leg; returns whether its phone can be notified.
    pub fn give_up(&mut self, name: &Arc<str>) -> bool {
        let Some(entry) = self.entries.get_mut(name) else {
            return false;
        };
        (entry.leg.is_lost, entry.leg.passage) = (true, None);
        let is_udp = entry.leg.is_udp;
        self.note(name);
        is_udp
    }

    /// Starts receiving a full list.
    pub fn begin_list(&mut self) {
        for entry in self.entries.values_mut() {
            entry.is_told = false;
        }
    }

    /// Ends a full list, and removes the legs that were not in it.
    pub fn end_list(&mut self) {
        let calls = &mut self.calls;
        self.entries.retain(|_, entry| {
            if !entry.is_told {
                calls.remove(&entry.leg);
            }
            entry.is_told
        });
    }

    /// A peer has connected and needs the full list.
    pub fn on_opened(&mut self, seat: usize) {
        if let Some(peer) = self.peers.get_mut(seat) {
            *peer = Some(Telling {
                waiting: self.entries.keys().cloned().collect(),
                begins: true,
                has_word: false,
                is_idle: true,
            });
        }
    }

    /// The previous part has been sent to the peer.
    pub fn on_idle(&mut self, seat: usize) {
        if let Some(Some(peer)) = self.peers.get_mut(seat) {
            peer.is_idle = true;
        }
    }

    /// The peer's stream has closed.
    pub fn on_closed(&mut self, seat: usize) {
        if let Some(peer) = self.peers.get_mut(seat) {
            *peer = None;
        }
    }

    /// Schedules a part for every connected peer, even if no leg has changed.
    pub fn tell_all(&mut self) {
        for peer in self.peers.iter_mut().flatten() {
            peer.has_word = true;
        }
    }

    /// Whether every connected peer is up to date.
    pub fn has_told(&self) -> bool {
        let mut peers = self.peers.iter().flatten();
        peers.all(|peer| peer.is_idle && !peer.has_news())
    }

    /// Whether an idle peer has pending changes.
    pub fn has_news(&self) -> bool {
        self.peers.iter().flatten().any(Telling::is_due)
    }

    /// The next part to send, with the peer's seat.
    pub fn next_part(&mut self, epoch: u64) -> Option<(usize, Part)> {
        let peers = self.peers.iter_mut().enumerate();
        let mut listening = peers.filter_map(|(seat, peer)| Some((seat, peer.as_mut()?)));
        let (seat, peer) = listening.find(|(_, peer)| peer.is_due())?;
        peer.is_idle = false;
        peer.has_word = false;
        let mut part = Part {
            epoch,
            begins: std::mem::take(&mut peer.begins),
            ..Part::default()
        };
        for _ in 0..PART {
            let Some(name) = peer.waiting.pop_first() else {
                break;
            };
            match self.entries.get(&name) {
                Some(entry) => part.legs.push(entry.leg.clone()),
                None => part.ended.push((*name).into()),
            }
        }
        part.is_whole = peer.waiting.is_empty();
        Some((seat, part))
    }

    /// All legs, in parts, for an active whose sidecar has restarted and lost them.
    pub fn parts(&self, epoch: u64) -> Vec<Part> {
        let legs: Vec<&Leg> = self.entries.values().map(|entry| &entry.leg).collect();
        let mut parts: Vec<Part> = legs
            .chunks(PART)
            .map(|legs| Part {
                epoch,
                legs: legs.iter().map(|leg| (*leg).clone()).collect(),
                ..Part::default()
            })
            .collect();
        parts.push(Part {
            epoch,
            is_whole: true,
            ..Part::default()
        });
        parts
    }

    /// Queues the leg for every connected peer.
    fn note(&mut self, name: &Arc<str>) {
        for peer in self.peers.iter_mut().flatten() {
            peer.waiting.insert(name.clone());
        }
    }
}
