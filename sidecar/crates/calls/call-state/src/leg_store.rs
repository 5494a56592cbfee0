//! All legs that this node knows, and the changes still to be sent to each peer.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;
use std::sync::Arc;

use pbx_core::MAX_NODES;
use serde::{Deserialize, Serialize};

use crate::application::Application;
use crate::ari_records::{AriRecords, RecordChange};
use crate::connection::Connection;
use crate::devices::Registration;
use crate::leg::Leg;
use crate::resets::SocketPair;
use crate::snapshot::ChannelSnapshot;

/// Limit on tracked legs, for calls and for subscriptions each: 10 MiB of the sidecar's memory.
pub const MAX_LEGS: usize = 10_000;
/// Limit on ringing legs, each of which may hold a whole INVITE.
const MAX_RINGING: usize = 1000;
/// Legs per batch.
const BATCH_SIZE: usize = 64;
/// A batch ends with the leg that brings its snapshots to this size, so that it stays below the stream's limit on a message.
const BATCH_SNAPSHOT_BYTES: usize = 96 << 10;
/// Records of the ARI hub per batch, for the same reason.
const BATCH_RECORDS: usize = 24;

/// One message of the active's replication stream.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Batch {
    /// The sender's epoch.
    pub epoch: u64,
    /// A list of all legs begins with this batch.
    #[serde(rename = "begins")]
    pub begins_list: bool,
    /// New or changed legs.
    pub legs: Vec<Leg>,
    /// Names of ended legs.
    pub ended: Vec<Box<str>>,
    /// The sender is handing over its role, and its PBX drains these calls.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "isParting")]
    pub is_draining: bool,
    /// The sender waits for an acknowledgement: to hand over its role and these calls, or to replace a dialog.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(rename = "isAwaited")]
    pub needs_ack: bool,
    /// Nothing more is pending. If this ends a full list, legs missing from the list have ended.
    #[serde(rename = "isWhole")]
    pub is_complete: bool,
    /// How often the sender's legs have changed. `None` if it cannot see its PBX's calls, and before release 0.3.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// In a greeting: the sender has just given up the role, and these were the legs of its PBX.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_of_predecessor: bool,
    /// In a greeting: the sender has had these legs from the active of that epoch, and would take them over if it were promoted.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_of_standby: bool,
    /// All TCP connections at the sender's service addresses, if they have changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<Vec<SocketPair>>,
    /// New, changed or ended records of the ARI hub.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ari_records: Vec<RecordChange>,
}

/// A channel's call and state, as reported by the PBX.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct ChannelUpdate {
    /// The name of the call, which all channels of a conversation share.
    pub linkedid: Box<str>,
    /// `None`: the channel cannot be recovered.
    pub endpoint: Option<Box<str>>,
    /// The application of a single caller, if it can be repeated.
    pub application: Option<Box<Application>>,
    /// `None`: the leg's snapshot stays.
    pub snapshot: Option<Arc<ChannelSnapshot>>,
    /// The channel is gone.
    pub has_hung_up: bool,
    /// It is in a bridge with another phone.
    pub is_bridged: bool,
    /// It runs Queue. A recovered caller has that `application` a moment earlier.
    pub is_in_queue: bool,
    /// It still rings, for the channel with this unique ID. `linkedid` is Asterisk's then.
    pub dialled_by: Option<Box<str>>,
    /// A step with an outside effect may have begun since its first.
    pub has_had_effect: bool,
}

impl ChannelUpdate {
    /// What is known of a leg's channel.
    pub(crate) fn of(leg: &Leg) -> Self {
        Self {
            linkedid: leg.linkedid.clone().unwrap_or_default(),
            endpoint: leg.endpoint.clone(),
            application: leg.application.clone(),
            snapshot: leg.snapshot.clone(),
            has_hung_up: leg.has_hung_up,
            ..Self::default()
        }
    }

    /// Returns whether the leg has changed.
    pub(crate) fn apply(&self, leg: &mut Leg) -> bool {
        let before = Self::of(leg);
        leg.linkedid = Some(self.linkedid.clone());
        leg.endpoint.clone_from(&self.endpoint);
        leg.application.clone_from(&self.application);
        leg.snapshot = self.snapshot.clone().or(leg.snapshot.take());
        leg.has_hung_up = self.has_hung_up;
        before != Self::of(leg)
    }
}

/// A call with legs that were recovered. No drain can keep these: see [`LegStore::forget_draining_calls`].
#[derive(Clone, Copy, Debug, Default)]
pub struct RelayedCall {
    /// All its legs.
    pub legs: usize,
    /// Those that go through the relay.
    pub relayed_legs: usize,
}

impl RelayedCall {
    /// How much of it goes through the relay.
    pub fn share(self) -> Relayed {
        if self.relayed_legs == self.legs {
            Relayed::Wholly
        } else {
            Relayed::Partly
        }
    }
}

/// How much of a call goes through the relay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Relayed {
    /// No leg.
    No,
    /// A party has joined since the recovery.
    Partly,
    /// Every leg.
    Wholly,
}

#[derive(Debug)]
struct Entry {
    leg: Leg,
    /// The leg belongs to this node's running PBX.
    is_local: bool,
    /// The entry has appeared in the full list that is being received.
    is_listed: bool,
    /// The PBX has listed its channels at least once since this leg appeared.
    was_in_channel_list: bool,
}

/// What a batch holds so far.
#[derive(Default)]
struct BatchSize {
    legs: usize,
    snapshot_bytes: usize,
}

impl BatchSize {
    fn add(&mut self, leg: Option<&Leg>) {
        self.legs += 1;
        self.snapshot_bytes += leg.map_or(0, Leg::snapshot_size);
    }

    fn is_full(&self) -> bool {
        self.legs == BATCH_SIZE || self.snapshot_bytes >= BATCH_SNAPSHOT_BYTES
    }
}

/// Replication state of one connected peer.
#[derive(Debug)]
struct PeerQueue {
    pending: BTreeSet<Arc<str>>,
    pending_records: BTreeSet<Arc<str>>,
    begins_list: bool,
    /// A batch is due even if no leg has changed.
    is_forced: bool,
    /// The previous batch has been sent to the peer.
    is_idle: bool,
    /// The last of [`LegStore::request_ack`]'s numbers that a batch has carried.
    ack_asked: u64,
    /// The last that the peer has answered.
    ack_received: u64,
}

impl PeerQueue {
    fn is_due(&self) -> bool {
        self.is_idle && self.has_pending()
    }

    fn has_pending(&self) -> bool {
        self.begins_list || self.is_forced || self.has_changes()
    }

    fn has_changes(&self) -> bool {
        !self.pending.is_empty() || !self.pending_records.is_empty()
    }
}

/// Calls, each with the number of its legs. A leg without a linkedid is a call of its own.
#[derive(Debug, Default)]
struct CallCounts {
    by_name: BTreeMap<Box<str>, usize>,
    legs: usize,
    subscriptions: usize,
    ringing: usize,
}

impl CallCounts {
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
        *self.by_name.entry(Self::call_key(leg)).or_default() += 1;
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
        let call = Self::call_key(leg);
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

    fn call_key(leg: &Leg) -> Box<str> {
        leg.linkedid.clone().unwrap_or_else(|| leg.name().into())
    }
}

/// The legs.
#[derive(Debug, Default)]
pub struct LegStore {
    entries: BTreeMap<Arc<str>, Entry>,
    calls: CallCounts,
    pub(crate) ari_records: AriRecords,
    /// Channel events that arrived before the HEP packet of the 200, by Call-ID. Many applications answer the call themselves.
    early_updates: BTreeMap<Box<str>, ChannelUpdate>,
    peers: [Option<PeerQueue>; MAX_NODES],
    is_full: bool,
    /// The epoch of this node's PBX.
    epoch: u64,
    /// The Unix time in seconds.
    clock: u64,
    revision: u64,
    ack_requests: u64,
    /// The peer in this seat is this node's own journal.
    pub(crate) journal_seat: Option<usize>,
    /// The Call-IDs of legs that have just been answered, and whose calls are not known.
    pub(crate) answered_without_call: Vec<Box<str>>,
}

impl LegStore {
    /// How often a leg has changed.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Sets the Unix time in seconds.
    pub fn set_clock(&mut self, clock: u64) {
        self.clock = clock;
    }

    /// The Unix time in seconds.
    pub fn clock(&self) -> u64 {
        self.clock
    }

    /// Whether a phone at this address has a leg with a connection.
    pub fn has_tcp_leg(&self, phone: IpAddr) -> bool {
        self.entries
            .values()
            .any(|entry| entry.leg.next_hop.ip() == phone && !entry.leg.is_udp)
    }

    /// Sets the epoch of this node's PBX.
    pub fn begin_epoch(&mut self, epoch: u64) {
        self.epoch = epoch;
    }

    /// Number of call legs.
    pub fn legs(&self) -> usize {
        self.calls.legs
    }

    /// Number of call legs over TCP, TLS or a websocket.
    pub fn legs_of_calls_with_connection(&self) -> usize {
        let legs = self
            .iter()
            .filter(|leg| leg.event.is_none() && leg.ringing.is_none());
        legs.filter(|leg| !leg.is_udp).count()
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

    /// All legs.
    pub fn iter(&self) -> impl Iterator<Item = &Leg> {
        self.entries.values().map(|entry| &entry.leg)
    }

    /// A leg by its name.
    pub fn get(&self, name: &str) -> Option<&Leg> {
        self.entries.get(name).map(|entry| &entry.leg)
    }

    /// Whether a leg belongs to this node's running PBX.
    pub fn is_local(&self, name: &str) -> bool {
        self.entries.get(name).is_some_and(|entry| entry.is_local)
    }

    /// Inserts or updates a leg. `is_local`: the leg belongs to this node's PBX.
    pub fn upsert(&mut self, mut leg: Leg, is_local: bool) {
        if is_local {
            leg.epoch = self.epoch;
            let is_newly_answered = leg.answered_at == 0 && leg.is_answered();
            if is_newly_answered {
                leg.answered_at = self.clock;
            }
            if let Some(ringing) = &mut leg.ringing {
                if let Some(update) = self.early_updates.get(&leg.call_id) {
                    ringing.apply(update);
                }
            } else if let Some(update) = self.early_updates.remove(&leg.call_id)
                && update.dialled_by.is_none()
            {
                update.apply(&mut leg);
            }
            if is_newly_answered && leg.linkedid.is_none() {
                self.answered_without_call.push(leg.call_id.clone());
            }
        }
        let name: Arc<str> = leg.name().into();
        let before = self.entries.get(&name);
        if before.is_none() && !self.calls.has_room(&leg) {
            self.is_full |= leg.ringing.is_none();
            return;
        }
        let entry = Entry {
            is_local,
            is_listed: true,
            // A channel list from this node's earlier time as active does not count.
            was_in_channel_list: before
                .is_some_and(|entry| entry.is_local && entry.was_in_channel_list),
            leg,
        };
        self.calls.add(&entry.leg);
        if let Some(before) = self.entries.insert(name.clone(), entry) {
            self.calls.remove(&before.leg);
        }
        self.enqueue(&name);
    }

    /// Changes a leg in a way that keeps its name and its call.
    pub(crate) fn update(&mut self, name: &Arc<str>, change: impl FnOnce(&mut Leg)) {
        if let Some(entry) = self.entries.get_mut(name) {
            change(&mut entry.leg);
            self.enqueue(name);
        }
    }

    pub(crate) fn update_connection(
        &mut self,
        name: &Arc<str>,
        change: impl FnOnce(&mut Connection),
    ) {
        self.update(name, |leg| {
            if let Some(connection) = &mut leg.connection {
                change(connection);
            }
        });
    }

    /// Notes the new connection in the legs that the registered device had with a dead PBX.
    pub(crate) fn on_registered(&mut self, registration: &Registration) {
        let entries = self.entries.iter();
        let own = entries.filter(|(_, it)| {
            (!it.is_local || it.leg.is_recovering) && registration.is_of(&it.leg)
        });
        for name in own.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.update_connection(&name, |it| it.new_remote = Some(registration.remote));
        }
    }

    /// The PBX at which phones had connected again is dead too.
    pub(crate) fn forget_new_connections(&mut self) {
        for connection in self
            .entries
            .values_mut()
            .filter_map(|it| it.leg.connection.as_mut())
        {
            connection.remote = connection.new_remote.take().unwrap_or(connection.remote);
        }
    }

    /// Removes a leg, and returns it if it was known.
    pub fn end(&mut self, name: &str) -> Option<Leg> {
        let (name, entry) = self.entries.remove_entry(name)?;
        self.calls.remove(&entry.leg);
        self.enqueue(&name);
        Some(entry.leg)
    }

    /// Assigns the leg with this Call-ID to a call.
    pub fn apply_update(&mut self, call_id: &str, update: &ChannelUpdate) {
        let begin = format!("{call_id} ");
        let from = (Bound::Included(&*begin), Bound::Unbounded);
        let found = self.entries.range_mut::<str, _>(from);
        let found = found.take_while(|(name, _)| name.starts_with(&begin));
        let mut changed = Vec::new();
        let mut is_known = false;
        for (name, entry) in found.filter(|(_, entry)| entry.is_local) {
            if let Some(ringing) = &mut entry.leg.ringing {
                changed.extend(ringing.apply(update).then(|| name.clone()));
                continue;
            }
            is_known = true;
            if update.dialled_by.is_some() {
                continue;
            }
            self.calls.remove(&entry.leg);
            if let (Some(old), Some(new)) = (&entry.leg.snapshot, &update.snapshot)
                && !old.in_record_of.is_empty()
                && old.in_record_of != new.in_record_of
            {
                entry.leg.billed_until = self.clock;
            }
            if update.apply(&mut entry.leg) {
                changed.push(name.clone());
            }
            self.calls.add(&entry.leg);
        }
        if !is_known {
            self.store_early_update(call_id, update);
        }
        for name in changed {
            self.enqueue(&name);
        }
    }

    fn store_early_update(&mut self, call_id: &str, update: &ChannelUpdate) {
        if update.endpoint.is_none() {
            self.early_updates.remove(call_id);
        } else if self.early_updates.len() < MAX_LEGS {
            self.early_updates.insert(call_id.into(), update.clone());
        }
    }

    /// What is known of the channel with this Call-ID.
    pub fn channel(&self, call_id: &str) -> Option<ChannelUpdate> {
        let begin = format!("{call_id} ");
        let from = (Bound::Included(&*begin), Bound::Unbounded);
        let found = self.entries.range::<str, _>(from);
        let mut found = found.take_while(|(name, _)| name.starts_with(&begin));
        found.find_map(|(_, entry)| {
            entry
                .leg
                .is_answered()
                .then(|| ChannelUpdate::of(&entry.leg))
        })
    }

    /// Ends the legs missing from the PBX's channel list. A leg that appeared since the previous list is spared, as it may be newer than this list.
    pub fn retain_listed(&mut self, call_ids: &BTreeSet<Box<str>>) {
        self.early_updates
            .retain(|call_id, _| call_ids.contains(call_id));
        let mut gone = Vec::new();
        for (name, entry) in &mut self.entries {
            let may_end = entry.is_local && std::mem::replace(&mut entry.was_in_channel_list, true);
            if may_end && entry.leg.lacks_channel(call_ids) {
                gone.push(name.clone());
            }
        }
        for name in gone {
            self.end(&name);
        }
    }

    /// The leg is older than any channel list to come, so the first one without it ends it.
    pub fn expect_in_channel_list(&mut self, name: &str) {
        if let Some(entry) = self.entries.get_mut(name) {
            entry.was_in_channel_list = true;
        }
    }

    /// This node's PBX has ended.
    pub fn on_pbx_ended(&mut self) {
        self.early_updates.clear();
        self.forget_new_connections();
        for entry in self.entries.values_mut() {
            entry.is_local = false;
        }
    }

    /// This node's PBX has restarted, and has restored its subscriptions.
    pub fn resume_subscriptions(&mut self) {
        let entries = self.entries.values_mut();
        for entry in entries.filter(|entry| entry.leg.event.is_some() && !entry.leg.is_lost) {
            entry.is_local = true;
        }
    }

    /// Marks all legs of a dead PBX as lost, but for those that are being recovered. Returns the newly marked legs and those already marked.
    pub fn mark_lost(
        &mut self,
        is_pending: impl Fn(&str) -> bool,
    ) -> (Vec<Arc<str>>, Vec<Arc<str>>) {
        let (mut lost, mut known) = (Vec::new(), Vec::new());
        for (name, entry) in self.entries.iter_mut().filter(|(_, one)| !one.is_local) {
            entry.leg.is_postponed = false;
            if is_pending(name) {
                continue;
            }
            let was_lost = std::mem::replace(&mut entry.leg.is_lost, true);
            if !was_lost {
                entry.leg.skip_missed_epochs(self.epoch);
            }
            let names = if was_lost { &mut known } else { &mut lost };
            names.push(name.clone());
        }
        for name in &lost {
            self.enqueue(name);
        }
        (lost, known)
    }

    /// Marks all legs of a dead PBX, so that a restarted sidecar does not take them for its own PBX's.
    pub fn mark_postponed(&mut self) {
        let dead = self
            .entries
            .iter_mut()
            .filter(|(_, one)| !one.is_local && !one.leg.is_postponed);
        let marked = dead.map(|(name, entry)| {
            entry.leg.is_postponed = true;
            name.clone()
        });
        for name in marked.collect::<Vec<_>>() {
            self.enqueue(&name);
        }
    }

    /// The calls with a leg that goes through the relay, by name.
    pub fn relayed_calls(&self) -> BTreeMap<Box<str>, RelayedCall> {
        let mut calls = BTreeMap::<_, RelayedCall>::new();
        let legs = self.entries.values().map(|entry| &entry.leg);
        for leg in legs.filter(|leg| leg.is_answered() && !leg.is_lost) {
            if let Some(name) = &leg.linkedid {
                let call = calls.entry(name.clone()).or_default();
                call.legs += 1;
                call.relayed_legs += usize::from(leg.relay_dialog.is_some());
            }
        }
        calls.retain(|_, call| call.relayed_legs > 0);
        calls
    }

    /// Forgets the calls that the previous active drains. Calls that it had itself recovered are kept: their phones send to the VIP, which has
    /// moved. Returns the address at which the PBX has each of the others.
    pub fn forget_draining_calls(&mut self) -> BTreeMap<String, std::net::SocketAddr> {
        let is_draining = |entry: &&Entry| {
            let leg = &entry.leg;
            !entry.is_local
                && leg.event.is_none()
                && leg.relay_dialog.is_none()
                && !leg.is_lost
                && !leg.is_recovering
        };
        let draining = self.entries.values().filter(is_draining);
        let draining: BTreeMap<_, _> = draining
            .map(|it| (it.leg.name(), it.leg.local_address))
            .collect();
        for name in draining.keys() {
            self.end(name);
        }
        draining
    }

    /// Claims a lost leg for recovery by this node's PBX.
    pub fn claim(&mut self, name: &Arc<str>) {
        self.update(name, |leg| {
            (leg.is_lost, leg.is_recovering, leg.relay_dialog) = (false, true, None);
            if leg.first_answered_at == 0 {
                leg.first_answered_at = leg.answered_at;
            }
            leg.old_audio_port = leg.audio_port;
            // The rest of the call gets a CDR of its own.
            leg.answered_at = 0;
        });
    }

    /// Gives the callers of each queue, answered or not, priorities that fall in the order in which they waited. So they keep their places, whichever
    /// phone answers first, and stay ahead of new callers.
    pub fn preserve_queue_order(&mut self) {
        let lost = self.entries.values_mut().filter(|entry| entry.leg.is_lost);
        let applications = lost.filter_map(|entry| entry.leg.application_mut());
        let mut waiting: Vec<_> = applications
            .filter_map(|application| Some((application.queue()?.to_lowercase(), application)))
            .collect();
        waiting.sort_by_key(|(_, application)| {
            (
                application.queue_priority,
                std::cmp::Reverse(application.since),
            )
        });
        let mut highest = BTreeMap::<String, i32>::new();
        for (queue, application) in waiting {
            let behind = highest.entry(queue).or_default();
            *behind = application.queue_priority.max(*behind).saturating_add(1);
            application.queue_priority = *behind;
        }
    }

    /// Abandons the recovery of a leg; returns whether its phone can be notified.
    pub fn give_up(&mut self, name: &Arc<str>) -> bool {
        let Some(entry) = self.entries.get_mut(name) else {
            return false;
        };
        (entry.leg.is_lost, entry.leg.relay_dialog) = (true, None);
        entry.leg.is_recovering = false;
        // Its end is in `queue_log` now, and its variables are of no more use.
        entry.leg.snapshot = None;
        let is_udp = entry.leg.is_udp;
        self.enqueue(name);
        is_udp
    }

    /// Starts receiving a full list.
    pub fn begin_list(&mut self) {
        self.ari_records.begin_list();
        for entry in self.entries.values_mut() {
            entry.is_listed = false;
        }
    }

    /// Ends a full list, and removes the legs that were not in it.
    pub fn end_list(&mut self) {
        self.ari_records.end_list();
        let calls = &mut self.calls;
        self.entries.retain(|_, entry| {
            if !entry.is_listed {
                calls.remove(&entry.leg);
            }
            entry.is_listed
        });
    }

    /// A peer has connected and needs the full list.
    pub fn on_opened(&mut self, seat: usize) {
        if let Some(peer) = self.peers.get_mut(seat) {
            *peer = Some(PeerQueue {
                pending: self.entries.keys().cloned().collect(),
                pending_records: self.ari_records.uris().collect(),
                begins_list: true,
                is_forced: false,
                is_idle: true,
                ack_asked: 0,
                ack_received: 0,
            });
        }
    }

    /// The previous batch has been sent to the peer.
    pub fn on_sent(&mut self, seat: usize) {
        if let Some(Some(peer)) = self.peers.get_mut(seat) {
            (peer.is_idle, peer.ack_received) = (true, peer.ack_asked);
        }
    }

    /// The peer's stream has closed.
    pub fn on_closed(&mut self, seat: usize) {
        if let Some(peer) = self.peers.get_mut(seat) {
            *peer = None;
        }
    }

    /// Schedules a batch for every connected peer, even if no leg has changed.
    pub fn force_batch(&mut self) {
        for peer in self.peers.iter_mut().flatten() {
            peer.is_forced = true;
        }
    }

    /// Asks every connected peer to acknowledge all changes so far. Returns the number for [`Self::is_acknowledged`].
    pub(crate) fn request_ack(&mut self) -> u64 {
        self.force_batch();
        self.ack_requests += 1;
        self.ack_requests
    }

    /// Whether any other node has answered.
    pub(crate) fn is_acknowledged(&self, request: u64) -> bool {
        let peers = self.peers.iter().enumerate();
        let others = peers.filter(|(seat, _)| Some(*seat) != self.journal_seat);
        others
            .filter_map(|(_, peer)| peer.as_ref())
            .any(|peer| peer.ack_received >= request)
    }

    /// The last request that the peer has answered on its present stream.
    pub(crate) fn ack_received(&self, seat: usize) -> u64 {
        self.peers[seat].as_ref().map_or(0, |it| it.ack_received)
    }

    /// Whether every connected peer is up to date.
    pub fn is_replicated(&self) -> bool {
        let mut peers = self.peers.iter().flatten();
        peers.all(|peer| peer.is_idle && !peer.has_pending())
    }

    /// The seats of the connected peers.
    pub fn connected_seats(&self) -> Vec<usize> {
        (0..MAX_NODES)
            .filter(|seat| self.peers[*seat].is_some())
            .collect()
    }

    /// Whether an idle peer has pending changes.
    pub fn has_pending(&self) -> bool {
        self.peers.iter().flatten().any(PeerQueue::is_due)
    }

    /// The next batch to send, with the peer's seat.
    pub fn next_batch(&mut self, epoch: u64) -> Option<(usize, Batch)> {
        let peers = self.peers.iter_mut().enumerate();
        let mut connected = peers.filter_map(|(seat, peer)| Some((seat, peer.as_mut()?)));
        let (seat, peer) = connected.find(|(_, peer)| peer.is_due())?;
        peer.is_idle = false;
        peer.is_forced = false;
        let mut batch = Batch {
            epoch,
            begins_list: std::mem::take(&mut peer.begins_list),
            ..Batch::default()
        };
        let mut size = BatchSize::default();
        while !size.is_full()
            && let Some(name) = peer.pending.pop_first()
        {
            let leg = self.entries.get(&name).map(|entry| &entry.leg);
            size.add(leg);
            match leg {
                Some(leg) => batch.legs.push(leg.clone()),
                None => batch.ended.push((*name).into()),
            }
        }
        let uris = std::iter::from_fn(|| peer.pending_records.pop_first()).take(BATCH_RECORDS);
        batch.ari_records = uris.map(|it| self.ari_records.change_of(it)).collect();
        batch.is_complete = !peer.has_changes();
        if batch.is_complete && peer.ack_asked < self.ack_requests {
            (batch.needs_ack, peer.ack_asked) = (true, self.ack_requests);
        }
        Some((seat, batch))
    }

    /// All legs, in batches, for an active whose sidecar has restarted and lost them.
    pub fn batches(&self, epoch: u64) -> Vec<Batch> {
        let (mut legs, mut batches) = (self.entries.values().peekable(), Vec::new());
        while legs.peek().is_some() {
            let (mut batch, mut size) = (
                Batch {
                    epoch,
                    ..Batch::default()
                },
                BatchSize::default(),
            );
            while let Some(entry) = legs.next_if(|_| !size.is_full()) {
                size.add(Some(&entry.leg));
                batch.legs.push(entry.leg.clone());
            }
            batches.push(batch);
        }
        let records = self.ari_records.uris();
        let records: Vec<_> = records.map(|it| self.ari_records.change_of(it)).collect();
        batches.extend(records.chunks(BATCH_RECORDS).map(|records| Batch {
            epoch,
            ari_records: records.into(),
            ..Batch::default()
        }));
        batches.push(Batch {
            epoch,
            is_complete: true,
            ..Batch::default()
        });
        batches
    }

    /// Keeps a record of this node's ARI hub, and queues it for every connected peer.
    pub(crate) fn save_record(&mut self, change: RecordChange) {
        self.revision += 1;
        for peer in self.peers.iter_mut().flatten() {
            peer.pending_records.insert(change.0.clone());
        }
        self.ari_records.apply(change, true);
    }

    /// Queues the leg for every connected peer.
    fn enqueue(&mut self, name: &Arc<str>) {
        self.revision += 1;
        for peer in self.peers.iter_mut().flatten() {
            peer.pending.insert(name.clone());
        }
    }
}
