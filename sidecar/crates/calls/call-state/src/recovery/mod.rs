//! Which calls of a dead PBX the new one takes over, how many at a time, and which it gives up.
//!
//! The PBX dials one phone of a call, and when that has answered the other: both by way of the [relay](crate::relay), so that neither rings.
//!
//! ```text
//!  legs ── plan ──► searching ── search ──► ready or deferred ──► attempt ──► outcome: recovered or given up
//! ```

mod attempt;
mod conference;
mod late_answer;
mod outcome;
mod plan;
mod search;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use pbx_ari_state::record::Verdict;
use pbx_core::BootTime;
use pbx_fence_requests::RELAY_PORT;

use self::attempt::Attempt;
use self::conference::LedConferences;
pub use self::outcome::CONFIRM_DELAY;
use self::outcome::Unconfirmed;
use self::plan::{Call, Kind};
use crate::address::socket_address;
use crate::application::{Application, CONFBRIDGE, PARK};
use crate::connection::ProbeOutcome;
use crate::external_address::ExternalAddresses;
use crate::give_up::Unrecoverable;
use crate::leg::Leg;
use crate::leg_store::{LegStore, Relayed};
use crate::redial::{Destination, Party, Redial, is_past_channel_id, unique_channel_id};
use crate::relay::{OutgoingMessage, RelayedLeg};

/// Concurrent recoveries. With more, a PBX on two processors falls behind SIP's retransmission timers, which slows it further.
const MAX_CONCURRENT: usize = 16;
/// How long a phone rings that gets its call back that way.
pub const RING_TIMEOUT: Duration = Duration::from_secs(20);
/// The same for a call on hold: the user may be in a consultation.
pub const RECALL_TIMEOUT: Duration = Duration::from_mins(2);
/// Time limit for a phone to answer by itself, from the PBX's INVITE.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for a busy PBX to send that INVITE, and again to take the answer. After 32 s without an ACK a phone hangs up (RFC 3261, 13.3.1.4).
pub const BUSY_PBX_TIMEOUT: Duration = Duration::from_secs(30);
/// The time allowed to the PBX from a phone's answer until the call's channels are in a bridge.
pub const BRIDGE_DELAY: Duration = Duration::from_millis(500);
/// Queues and third parties wait no longer than this for another call, whose phone does not answer.
const DEFERRAL_TIMEOUT: Duration = Duration::from_secs(2);
/// For a conversation of their own queue they wait longer: an agent who refuses a second call may be paused.
const AGENT_DEFERRAL_TIMEOUT: Duration = RECOVERY_TIMEOUT;
/// For a caller to enter its queue after its phone has come back. On a busy machine it first waits for the new names.
const QUEUE_ENTRY_TIMEOUT: Duration = Duration::from_millis(2500);

/// Names of legs.
type LegNames = Vec<Arc<str>>;

/// A recovery action that is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Due {
    /// Have the PBX take a call over.
    Dial(Box<Redial>),
    /// These phones are not taken over. Without a reason they are the rest of a call for which one has been given.
    GiveUp(Vec<Arc<str>>, Option<Unrecoverable>),
    /// What was known of a call whose phones were found, and that cannot be dialled all the same.
    Undialable(String),
    /// A caller has arrived in the fallback context, for this reason.
    InFallback(Unrecoverable),
    /// Send a message to the PBX.
    Send(Box<OutgoingMessage>),
    /// This leg's phone is about to ring again, and should not be busy with the old dialog.
    EndOldDialog(Arc<str>),
    /// The only calls that are left wait for their phones.
    Settled,
}

/// What the owner has chosen.
#[derive(Clone, Copy, Debug)]
pub struct Settings {
    /// There is a context for callers who cannot be put back.
    pub has_fallback: bool,
    /// A phone that does not take `Replaces` rings.
    pub rings_again: bool,
    /// There is a hub for ARI applications.
    pub has_applications: bool,
    /// How long a call waits for a phone to connect again.
    pub reconnect_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            has_fallback: false,
            rings_again: false,
            has_applications: false,
            reconnect_timeout: RECOVERY_TIMEOUT,
        }
    }
}

/// The calls that are being taken over.
#[derive(Debug, Default)]
pub struct Recovery {
    /// The relay's addresses. Empty disables recovery.
    addresses: Vec<IpAddr>,
    /// The addresses are behind the fence, and phones reach them as they reached the dead PBX: mode Host.
    is_fenced: bool,
    /// This PBX's own, where they may differ from the dead PBX's.
    external: Option<ExternalAddresses>,
    pub(crate) settings: Settings,
    /// The send time of the last beat that a quorum has answered.
    pub(crate) acknowledged_at: Option<BootTime>,
    /// What the phones' own ports have shown.
    probes: BTreeMap<SocketAddr, ProbeOutcome>,
    /// Calls with a phone that is not found yet.
    searching: Vec<Call>,
    led_conferences: LedConferences,
    began_at: BootTime,
    /// The Unix time of the takeover. The PBX has been making channel IDs since then.
    takeover_second: u64,
    /// When those calls are looked at again.
    review_at: BootTime,
    /// Their legs that are dialled for [`Destination::Wait`], and whether each has answered.
    waiting: BTreeMap<Arc<str>, bool>,
    /// When the PBX has refused a request that a leg's phone sent on a new connection.
    refused_at: BTreeMap<Arc<str>, BootTime>,
    /// Calls were dialled since the last [`Due::Settled`].
    is_unsettled: bool,
    due: VecDeque<Due>,
    ready: VecDeque<Call>,
    /// Calls that follow all others.
    deferred: VecDeque<Call>,
    /// When the last of those others has ended its attempt, or was no longer waited for.
    deferred_at: BootTime,
    /// Until then the callers of queues also wait for the replays of other callers, who may be agents.
    pub(crate) awaits_replays_until: BootTime,
    /// Until then each caller of a queue waits for the one ahead of it.
    in_turn_until: Option<BootTime>,
    /// Callers who are back and not yet in their queues, and until when they are waited for.
    entering: BTreeMap<Arc<str>, BootTime>,
    /// The channel IDs given out so far: the PBX refuses a second channel with the same one.
    used_channel_ids: BTreeSet<Box<str>>,
    attempts: Vec<Attempt>,
    recovered: u32,
    /// Those of them that have not lasted yet, the oldest first.
    unconfirmed: Vec<Unconfirmed>,
    /// When the last party of such a call has answered.
    pub(crate) recovered_at: BootTime,
    /// Unanswered calls whose callee has answered in the gap, and that are connected.
    connected: u32,
    /// Callers who are not dialled yet, since a phone that rang for them may have answered.
    held_back: BTreeSet<Arc<str>>,
    /// The legs that are back, until the tracker takes them.
    pub(crate) returned: LegNames,
    /// When a phone has last sent a final response.
    responded_at: Option<BootTime>,
    /// Legs by the Call-ID that the PBX has with the relay.
    legs: BTreeMap<Box<str>, Arc<str>>,
    /// By that Call-ID, the relay's own requests that are sent at the PBX's ACK. The PBX refuses one that overtakes the phone's answer.
    pub(crate) after_ack: BTreeMap<Box<str>, OutgoingMessage>,
    /// Likewise, the UPDATEs with a phone's hold, which wait for the bridge.
    pub(crate) holds: BTreeMap<Box<str>, OutgoingMessage>,
}

impl Recovery {
    /// Phones reach the relay at `addresses`.
    pub fn new(addresses: Vec<IpAddr>, is_fenced: bool) -> Self {
        Self {
            addresses,
            is_fenced,
            // No NAT leads to a pod.
            external: (!is_fenced).then(ExternalAddresses::default),
            ..Self::default()
        }
    }

    /// Phones are told these addresses instead of the dead PBX's; `None`: those of the dead PBX.
    pub fn set_external_addresses(&mut self, external: Option<ExternalAddresses>) {
        self.external = external;
    }

    /// Whether calls are recovered at all.
    pub fn is_enabled(&self) -> bool {
        !self.addresses.is_empty()
    }

    /// Whether the relay is behind the fence.
    pub fn is_fenced(&self) -> bool {
        self.is_fenced && self.is_enabled()
    }

    /// Whether a phone may send a request in a dialog that the PBX does not know, and that goes on.
    pub fn has_old_dialogs(&self) -> bool {
        !self.is_finished() || !self.legs.is_empty()
    }

    /// Whether an address is the PBX's, as phones know it.
    pub fn is_relay_ip(&self, address: SocketAddr) -> bool {
        self.addresses.contains(&address.ip())
    }

    /// Where the relay of a leg is: at the address that its phone knows, or at one of the same family.
    pub fn relay_of(&self, leg: &Leg) -> Option<SocketAddr> {
        self.relay_near(leg.local_address, leg.next_hop)
    }

    /// The address that a phone names for itself, where that is a second way to it from a pod. kube-proxy masquerades a phone that is outside
    /// the pods' network, and the address that the dead PBX has seen then leads nowhere from another pod.
    pub fn advertised_hop(&self, leg: &Leg) -> Option<SocketAddr> {
        let advertised =
            socket_address(leg.next_uri()).filter(|_| !self.is_fenced && leg.is_udp)?;
        let (ip, seen) = (advertised.ip(), leg.next_hop.ip());
        let is_special = ip.is_loopback() || ip.is_unspecified() || ip.is_multicast();
        let is_remote = !is_special && !self.is_relay_ip(advertised);
        // On this side of the phone's NAT, its private address is another device's.
        let is_private = |ip| matches!(ip, IpAddr::V4(ip) if ip.is_private());
        let is_behind_nat = is_private(ip) && !is_private(seen);
        let is_other = ip != seen && ip.is_ipv4() == seen.is_ipv4();
        (is_remote && is_other && !is_behind_nat).then_some(advertised)
    }

    /// The relay at the IP address of `local`, or else one in the address family of `remote`.
    pub fn relay_near(&self, local: SocketAddr, remote: SocketAddr) -> Option<SocketAddr> {
        let known = SocketAddr::new(local.ip(), RELAY_PORT);
        let known = Some(known).filter(|known| self.is_relay_ip(*known));
        known.or_else(|| self.any_relay(remote))
    }

    /// A leg that was taken over, at its relay. Datagrams leave from the PBX's port where the phone knows the address, or NAT and firewalls stop them.
    pub fn relayed<'a>(&self, leg: &'a Leg) -> Option<RelayedLeg<'a>> {
        let relay = self.relay_of(leg)?;
        let port = if self.is_fenced && leg.is_udp {
            leg.local_address.port()
        } else {
            RELAY_PORT
        };
        Some(RelayedLeg {
            leg,
            relay_dialog: leg.relay_dialog.as_deref()?,
            relay,
            source: SocketAddr::new(relay.ip(), port),
            external_signaling_address: match &self.external {
                Some(own) => own.signaling_for(leg),
                None => leg.external_signaling_address.clone(),
            },
            external_media_address: match &self.external {
                Some(own) => own.media_for(leg),
                None => leg.external_media_address,
            },
        })
    }

    /// The relay's address in the address family of `remote`.
    pub fn any_relay(&self, remote: SocketAddr) -> Option<SocketAddr> {
        let ip = self
            .addresses
            .iter()
            .find(|ip| ip.is_ipv4() == remote.is_ipv4())?;
        Some(SocketAddr::new(*ip, RELAY_PORT))
    }

    /// The IDs of the channels that are to be dialled for ARI applications.
    pub(crate) fn stasis_ids(&self, store: &LegStore) -> BTreeSet<Box<str>> {
        let calls = self.searching.iter().filter(|it| it.application.is_some());
        let legs = calls.filter_map(|call| store.get(&call.legs[0]));
        legs.filter_map(Leg::stasis_id).map(Into::into).collect()
    }

    /// Queues the lost legs that can be recovered; returns the others.
    pub fn begin(
        &mut self,
        now: BootTime,
        store: &mut LegStore,
        lost: Vec<Arc<str>>,
    ) -> Vec<Arc<str>> {
        store.preserve_queue_order();
        let (calls, others) = self.group(store, lost);
        if !calls.is_empty() {
            (self.began_at, self.review_at, self.is_unsettled) = (now, now, true);
            self.takeover_second = store.clock();
            self.led_conferences = LedConferences::of(store);
        }
        for name in calls.iter().flat_map(|call| &call.legs) {
            store.claim(name);
        }
        self.searching.extend(calls);
        others
    }

    /// A reason for each answered call among the legs that [`Self::begin`] has returned.
    pub(crate) fn reasons<'a>(
        &self,
        store: &LegStore,
        others: impl Iterator<Item = &'a Leg>,
    ) -> Vec<Unrecoverable> {
        let taken_over = store.iter().filter(|leg| leg.is_recovering && !leg.is_lost);
        let taken_over: BTreeSet<_> = taken_over.filter_map(|it| it.linkedid.as_ref()).collect();
        let mut reasons = BTreeMap::new();
        let legs = others.filter(|it| !it.has_hung_up);
        // A callee that is in no call yet is a part of its caller's.
        for leg in legs.filter(|it| it.is_answered() && (it.linkedid.is_some() || it.is_caller)) {
            let reason = if leg.endpoint.is_some() && !self.may_recover(leg) {
                Unrecoverable::Unreachable
            } else {
                Unrecoverable::of_single(leg)
            };
            let call = leg.linkedid.as_ref().unwrap_or(&leg.call_id);
            let known = reasons.entry(call).or_insert(reason);
            *known = reason.min(*known);
        }
        reasons.retain(|call, _| self.is_enabled() && !taken_over.contains(call));
        reasons.into_values().collect()
    }

    /// The number of calls that a successor could take over, by a description that follows "3 calls".
    pub fn recoverable(&self, store: &LegStore) -> BTreeMap<(&'static str, Relayed), u32> {
        let (mut counts, relayed_calls) = (BTreeMap::new(), store.relayed_calls());
        for call in self.group(store, store.names()).0 {
            let application = store
                .get(&call.legs[0])
                .and_then(|leg| leg.application.as_ref());
            let kind = match (call.kind, application.map(|application| &*application.name)) {
                (
                    Kind::ThirdParty
                    | Kind::PartnerLost
                    | Kind::Wait
                    | Kind::Stasis { is_first: false },
                    _,
                ) => continue,
                _ if self.obstacle(store, &call).is_some() => continue,
                (Kind::Stasis { .. }, _) => "in an ARI application",
                (Kind::Conversation, _) => "between two parties",
                (Kind::Queued, _) => "waiting in a queue",
                (Kind::Held, _) => "on hold for a consultation",
                (Kind::Fallback(_), _) => "for the fallback context",
                (Kind::Application, Some(CONFBRIDGE)) => "in a conference",
                (Kind::Application, Some(PARK)) => "in a parking space",
                (Kind::Application, _) => "in a menu, voicemail or another application",
            };
            let relayed = store
                .get(&call.legs[0])
                .and_then(|leg| relayed_calls.get(leg.linkedid.as_ref()?))
                .map_or(Relayed::No, |call| call.share());
            *counts.entry((kind, relayed)).or_default() += 1;
        }
        counts
    }

    fn obstacle(&self, store: &LegStore, call: &Call) -> Option<Unrecoverable> {
        let mut legs = call.legs.iter().filter_map(|name| store.get(name));
        legs.find_map(|leg| {
            if leg.application.is_some() && resumed_application(store, leg).is_none() {
                return Some(Unrecoverable::MuteUnknown);
            }
            let step = leg.snapshot.as_ref().and_then(|it| it.step.as_ref());
            if leg.is_fax || step.is_some_and(|it| it.runs("ReceiveFAX") || it.runs("SendFAX")) {
                return Some(Unrecoverable::Fax);
            }
            self.party(leg, call.kind)?
                .is_too_long()
                .then_some(Unrecoverable::LongUri)
        })
    }

    /// The calls that can be taken over, and all other legs.
    fn group(&self, store: &LegStore, names: LegNames) -> (Vec<Call>, LegNames) {
        let (mut legs, mut in_stasis, mut others) = (Vec::new(), Vec::new(), Vec::new());
        let verdicts = store.ari_records.verdicts();
        for name in names {
            let Some(leg) = store.get(&name).filter(|leg| self.may_recover(leg)) else {
                others.push(name);
                continue;
            };
            match leg.stasis_id().and_then(|id| verdicts.get(id)) {
                Some(Verdict::Restored(application)) if self.settings.has_applications => {
                    in_stasis.push((name, leg, *application));
                }
                _ => legs.push((name, leg)),
            }
        }
        let (mut calls, unpaired) = plan::group(&legs, self.settings.has_fallback);
        calls.extend(plan::in_applications(in_stasis));
        others.extend(unpaired);
        (calls, others)
    }

    fn redial(&mut self, store: &LegStore, call: &Call) -> Option<Redial> {
        let leg = store.get(call.legs.first()?)?;
        let mut first = self.party(leg, call.kind)?;
        let destination = match call.kind {
            Kind::Conversation => {
                let other = store.get(call.legs.get(1)?)?;
                first.is_withheld = other.is_partner_withheld();
                Destination::Partner(Box::new(Party {
                    is_withheld: leg.is_partner_withheld(),
                    ..self.party(other, call.kind)?
                }))
            }
            Kind::Queued | Kind::Application => {
                leg.application.as_ref().filter(|it| it.is_valid())?;
                Destination::Application(Box::new(resumed_application(store, leg)?))
            }
            Kind::ThirdParty => Destination::Bridge(unique_channel_id(leg.linkedid.as_ref()?)),
            Kind::Stasis { .. } => Destination::Stasis(call.application.clone()?),
            Kind::Held => Destination::Held,
            Kind::Fallback(reason) => Destination::Fallback(reason),
            Kind::PartnerLost => Destination::PartnerLost,
            Kind::Wait => return Some(Redial::without_state(leg, first, Destination::Wait)),
        };
        let name = match call.kind {
            Kind::ThirdParty => None,
            Kind::Stasis { .. } => leg.stasis_id(),
            _ => leg.linkedid.as_deref(),
        };
        Some(Redial {
            local_channels: Vec::new(),
            originated: 0,
            merged: None,
            leg: call.legs.first()?.clone(),
            first,
            destination,
            channel_id: name.and_then(|name| self.channel_id(name, call.kind)),
            held_channel_id: call.holds.as_deref().map(unique_channel_id),
            is_first_bridge: call.is_first_bridge,
            needs_marked_user: self.led_conferences.awaited_by(store, call).is_some(),
            waiting_agent: None,
        })
    }

    /// A waiting caller keeps its ID if the PBX will take it, since `queue_log` knows the call by it.
    fn channel_id(&mut self, name: &str, kind: Kind) -> Option<Box<str>> {
        let mut later = self
            .used_channel_ids
            .range::<str, _>((Bound::Included(name), Bound::Unbounded));
        let is_free = !later.next().is_some_and(|used| used.starts_with(name));
        let is_past = is_past_channel_id(name, self.takeover_second);
        let id = if kind == Kind::Queued && is_free && is_past {
            name.into()
        } else {
            unique_channel_id(name)
        };
        self.used_channel_ids.insert(id.clone()).then_some(id)
    }

    /// Whether a leg is to be taken over, and its phone is not back in its call yet.
    pub fn is_pending(&self, name: &str) -> bool {
        let dialled = self.attempts.iter().flat_map(Attempt::unanswered);
        let queued = self
            .searching
            .iter()
            .chain(&self.ready)
            .chain(&self.deferred);
        let queued = queued.flat_map(|call| &call.legs);
        dialled.chain(queued).any(|leg| **leg == *name)
    }

    /// The number of calls that are neither recovered nor given up.
    pub fn pending_calls(&self) -> u32 {
        self.calls().filter(|call| call.is_counted()).count() as u32
    }

    fn calls(&self) -> impl Iterator<Item = &Call> {
        let queued = self.searching.iter().chain(&self.ready);
        let dialled = self.attempts.iter().map(|attempt| &attempt.call);
        queued.chain(&self.deferred).chain(dialled)
    }

    /// A leg has got a new dialog.
    pub(crate) fn rename(&mut self, old: &str, new: &Arc<str>) {
        let queued = self.searching.iter_mut().chain(&mut self.ready);
        let dialled = self.attempts.iter_mut().map(|attempt| &mut attempt.call);
        let calls = queued.chain(&mut self.deferred).chain(dialled);
        let names = calls.flat_map(|call| &mut call.legs);
        for name in names
            .chain(self.legs.values_mut())
            .filter(|it| ***it == *old)
        {
            name.clone_from(new);
        }
        if let Some(has_answered) = self.waiting.remove(old) {
            self.waiting.insert(new.clone(), has_answered);
        }
    }

    /// Whether a pending leg has a channel in which it waits for its partner.
    pub fn is_waiting(&self, name: &str) -> bool {
        self.waiting.get(name) == Some(&true)
    }

    /// Whether the leg with this Call-ID is dialled for its wait, or is in it.
    pub(crate) fn has_wait_channel(&self, call_id: &str) -> bool {
        let mut names = self.waiting.keys();
        names.any(|name| name.split(' ').next() == Some(call_id))
    }

    /// Whether there is nothing left to take over.
    pub fn is_finished(&self) -> bool {
        self.is_settled() && self.searching.is_empty() && self.attempts.is_empty()
    }

    /// Whether all calls that are left wait for a phone to connect or to be answered, or for a PBX that is late.
    fn is_settled(&self) -> bool {
        self.ready.is_empty()
            && self.deferred.is_empty()
            && self.due.is_empty()
            && self.concurrent() == 0
    }

    fn concurrent(&self) -> usize {
        self.attempts.iter().filter(|it| !it.is_long()).count()
    }

    /// From when on all recovered calls are in their bridges; `None` while calls are being dialled.
    pub fn bridged_at(&self) -> Option<BootTime> {
        let search = self.searching.first().map(|_| self.wait_at());
        let bridged_at = self.responded_at.map(|at| at.after(BRIDGE_DELAY));
        self.is_settled()
            .then(|| bridged_at.max(search).unwrap_or_default())
    }

    /// When the last phone has responded; `None` while there is anything left to take over.
    pub(crate) fn finished_at(&self) -> Option<BootTime> {
        self.is_finished()
            .then(|| self.responded_at.unwrap_or_default())
    }

    /// Returns and resets the number of recovered calls.
    pub fn take_recovered(&mut self) -> u32 {
        std::mem::take(&mut self.recovered)
    }

    /// Abandons all recoveries: the PBX has exited, or another node is active.
    pub fn clear(&mut self) {
        *self = Self {
            addresses: std::mem::take(&mut self.addresses),
            is_fenced: self.is_fenced,
            external: self.external.take(),
            settings: self.settings,
            acknowledged_at: self.acknowledged_at,
            recovered: self.recovered,
            ..Self::default()
        };
    }

    /// The next due action, if any.
    pub fn next(&mut self, now: BootTime, store: &mut LegStore) -> Option<Due> {
        self.confirm_calls(now);
        self.end_failed_attempts(now, store);
        if now >= self.review_at {
            self.review(now, store);
        }
        while self.due.is_empty() && self.concurrent() < MAX_CONCURRENT {
            let call = match self.ready.pop_front() {
                Some(call) => call,
                None => match self.next_deferred().filter(|(at, _)| *at <= now) {
                    Some((_, place)) => self.deferred.remove(place)?,
                    None => break,
                },
            };
            match self.redial(store, &call) {
                Some(redial) => self.begin_attempt(now, call, redial),
                None if call.legs.iter().any(|name| store.get(name).is_none()) => {
                    self.give_up(store, call.legs, Some(Unrecoverable::HungUp));
                }
                None => {
                    self.due
                        .push_back(Due::Undialable(self.describe(store, &call)));
                    self.give_up(store, call.legs, Some(Unrecoverable::StateUnknown));
                }
            }
        }
        self.due.pop_front()
    }

    fn give_up(&mut self, store: &LegStore, legs: LegNames, reason: Option<Unrecoverable>) {
        for name in &legs {
            self.end_wait(store, name);
        }
        self.due.push_back(Due::GiveUp(legs, reason));
    }

    /// The time and the place of the next call that follows all others, unless it waits for something else than the time.
    fn next_deferred(&self) -> Option<(BootTime, usize)> {
        if self.deferred.is_empty() || self.concurrent() >= MAX_CONCURRENT {
            return None;
        }
        let busy_at = self.agents_busy_at();
        let queues: Vec<_> = self
            .attempts
            .iter()
            .filter_map(|it| it.queue.as_ref())
            .collect();
        let times = self.deferred.iter().map(|call| {
            let own = queues
                .iter()
                .filter(|(queue, _)| call.queue.as_ref() == Some(queue));
            let replays = call.queue.as_ref().map(|_| self.awaits_replays_until);
            let times = own.map(|(_, until)| *until).chain(replays);
            times.fold(busy_at, BootTime::max)
        });
        times.zip(0..).min()
    }

    /// From when on no call that is in a conversation is waited for; `None` while some are not dialled yet.
    pub(crate) fn conversations_back_at(&self) -> Option<BootTime> {
        self.ready.is_empty().then(|| self.agents_busy_at())
    }

    /// The PBX's channel with this Call-ID is in its queue, or has an agent.
    pub(crate) fn on_queue_entered(&mut self, call_id: &str) {
        if let Some(name) = self.legs.get(call_id) {
            self.entering.remove(name);
        }
    }

    /// The highest priority among the answered callers who are about to enter this queue again. `queue` is in lower case.
    pub(crate) fn pending_priority(
        &self,
        now: BootTime,
        store: &LegStore,
        queue: &str,
    ) -> Option<i32> {
        let dialled = self.attempts.iter().filter(|it| !it.is_long());
        let calls = self.deferred.iter().chain(dialled.map(|it| &it.call));
        let entering = self.entering.iter().filter(|(_, until)| now < **until);
        let names = calls.filter_map(|call| call.legs.first());
        let names = names.chain(entering.map(|(name, _)| name));
        let applications = names.filter_map(|name| store.get(name)?.application.as_ref());
        applications
            .filter(|it| it.queue().is_some_and(|it| it.to_lowercase() == queue))
            .map(|it| it.queue_priority)
            .max()
    }

    /// Whether an answered caller of another queue than this is not back yet. It may be an agent of this one.
    pub(crate) fn awaits_caller_of_other_queue(&self, queue: &str) -> bool {
        let mut queues = self.calls().filter_map(|call| call.queue.as_deref());
        queues.any(|it| it != queue)
    }

    fn agents_busy_at(&self) -> BootTime {
        // Any phone that is not dialled yet may be an agent's. From then on an agent is in use while it waits, or else is not registered.
        // So may that of a waiting caller who is held back for a moment.
        let mut searching = self.searching.iter();
        let search =
            searching.find(|it| !it.kind.is_deferred() || self.held_back.contains(&it.legs[0]));
        let dialled = self.attempts.iter().map(|it| it.awaited_until);
        let times = dialled.chain(search.map(|_| self.wait_at()));
        times.fold(self.deferred_at, BootTime::max)
    }

    /// When the next action is due.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let has_review = !self.searching.is_empty() || self.attempts.iter().any(Attempt::is_long);
        let attempts = self.attempts.iter().map(Attempt::next_deadline);
        attempts
            .chain(has_review.then_some(self.review_at))
            .chain(self.next_deferred().map(|(at, _)| at))
            .chain(self.next_confirmation())
            .min()
    }

    /// The name of the leg that the PBX knows by this Call-ID.
    pub fn name_of(&self, call_id: &str) -> Option<&Arc<str>> {
        self.legs.get(call_id)
    }

    /// Restores a leg that was taken over before the sidecar restarted.
    pub fn restore_leg(&mut self, leg: &Leg) {
        if let Some(relay_dialog) = &leg.relay_dialog {
            let name = leg.name().into();
            self.legs.insert(relay_dialog.call_id.clone(), name);
        }
    }

    /// The sidecar has restarted during the recovery of this leg. Its channel is ended, and may keep its ID for a moment.
    pub fn on_interrupted(&mut self, leg: &Leg) {
        self.hang_up_channel(leg);
        self.used_channel_ids
            .extend(leg.linkedid.as_deref().map(unique_channel_id));
    }

    /// Ends the PBX's side of a relayed leg. The BYE is repeated if the PBX acknowledges the phone's answer only afterwards.
    pub fn hang_up_channel(&mut self, leg: &Leg) {
        if let Some(relayed) = self.relayed(leg) {
            let (call_id, bye) = (&relayed.relay_dialog.call_id, relayed.build_bye());
            self.legs.remove(call_id);
            self.after_ack
                .extend(bye.clone().map(|bye| (call_id.clone(), bye)));
            self.due.extend(bye.map(Box::new).map(Due::Send));
        }
    }

    /// Forgets legs that are no longer in `store`.
    pub fn forget_ended(&mut self, store: &LegStore) {
        self.legs.retain(|_, name| store.get(name).is_some());
        for updates in [&mut self.after_ack, &mut self.holds] {
            updates.retain(|call_id, _| self.legs.contains_key(call_id));
        }
    }
}

/// The leg's application for its new channel.
fn resumed_application(store: &LegStore, leg: &Leg) -> Option<Application> {
    let has_profile = leg
        .snapshot
        .as_ref()
        .is_some_and(|snapshot| snapshot.is_complete);
    leg.application
        .as_ref()?
        .resumed(store.clock(), has_profile)
}
