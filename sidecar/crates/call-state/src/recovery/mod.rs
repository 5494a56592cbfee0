//! Which calls of a dead PBX the new one takes over, how many at a time, and which it gives up.
//!
//! The PBX dials one phone of a call, and when that has answered the other: both by way of the [relay](crate::relay), so that neither rings. A call with a
//! [connection](crate::connection) waits until its phones are found.

mod plan;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use self::plan::{Call, Kind};
use crate::application::{Application, CONFBRIDGE, PARK};
use crate::connection::{PhoneSearch, Reachability};
use crate::dialog_tracker::CapturedMessage;
use crate::external_address::ExternalAddresses;
use crate::leg::Leg;
use crate::leg_store::{LegStore, Relayed};
use crate::message::{Message, StartLine};
use crate::redial::{
    Destination, Party, Redial, Unrecoverable, is_past_channel_id, unique_channel_id,
};
use crate::relay::{RELAY_PORT, RelayDialog, RelayedLeg, route_token};

/// Concurrent recoveries. With more, a PBX on two processors falls behind SIP's retransmission timers, which slows it further.
const MAX_CONCURRENT: usize = 16;
/// Time limit for a phone to connect again, and then for both phones of a call to answer.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The time allowed to the PBX from a phone's answer until the call's channels are in a bridge.
pub const BRIDGE_DELAY: Duration = Duration::from_millis(500);
/// Queues and third parties wait no longer than this for another call, whose phone does not answer.
const DEFERRAL_TIMEOUT: Duration = Duration::from_secs(1);

/// Names of legs.
type LegNames = Vec<Arc<str>>;

/// A recovery action that is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Due {
    /// Have the PBX take a call over.
    Dial(Box<Redial>),
    /// These phones are not taken over.
    GiveUp(Vec<Arc<str>>),
    /// Nor are these, for this reason.
    Refuse(Vec<Arc<str>>, Unrecoverable),
}

#[derive(Debug)]
struct Attempt {
    legs: LegNames,
    kind: Kind,
    is_recovered: Vec<bool>,
    /// For each leg, the Call-ID of the INVITE that replaces it.
    replacing_call_ids: Vec<Option<Box<str>>>,
    deadline: BootTime,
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
    /// The owner has named a context for callers who cannot be put back.
    has_fallback: bool,
    search: PhoneSearch,
    /// Calls with a phone that is not found yet.
    searching: Vec<Call>,
    search_deadline: BootTime,
    waiting: VecDeque<Call>,
    /// Calls that follow all others, from `deferred_at` on.
    deferred: VecDeque<Call>,
    deferred_at: BootTime,
    /// The channel IDs given out so far: the PBX refuses a second channel with the same one.
    used_channel_ids: BTreeSet<Box<str>>,
    attempts: Vec<Attempt>,
    recovered: u32,
    bridged_at: BootTime,
    /// Legs by the Call-ID that the PBX has with the relay.
    legs: BTreeMap<Box<str>, Arc<str>>,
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

    /// Callers who cannot be put back are dialled too, for [`Destination::Fallback`].
    pub fn enable_fallback(&mut self) {
        self.has_fallback = true;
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

    /// Queues the lost legs that can be recovered; returns the others.
    pub fn begin(
        &mut self,
        now: BootTime,
        store: &mut LegStore,
        lost: Vec<Arc<str>>,
    ) -> Vec<Arc<str>> {
        store.preserve_queue_order();
        self.used_channel_ids.clear();
        let (calls, others) = self.group(store, lost);
        for call in calls {
            for name in &call.legs {
                store.claim(name);
                if store.get(name).is_some_and(|leg| !leg.is_udp) {
                    self.search.begin(name.clone());
                }
            }
            self.searching.push(call);
        }
        self.search_deadline = now.after(RECOVERY_TIMEOUT);
        self.queue_found();
        others
    }

    /// A connection to a phone's own port was accepted, or failed.
    pub fn on_probed(&mut self, store: &LegStore, address: SocketAddr, listens: bool) {
        self.search.on_probed(store, address, listens);
        self.queue_found();
    }

    /// Follows the registrations of phones that are being searched for, and the INVITEs that replace their dialogs.
    pub fn on_captured(
        &mut self,
        now: BootTime,
        store: &mut LegStore,
        captured: &CapturedMessage,
    ) -> Option<()> {
        if captured.is_udp || self.is_finished() {
            return None;
        }
        let message = &captured.message;
        let call_id = message.get("call-id")?;
        let mut legs = self
            .attempts
            .iter_mut()
            .flat_map(|attempt| attempt.legs.iter().zip(&mut attempt.replacing_call_ids));
        match (&message.start, message.cseq()?.1, captured.is_outgoing) {
            (_, "REGISTER", _) => {
                self.search.on_register(store, captured);
                self.queue_found();
            }
            (StartLine::Request(_), "INVITE", true) => {
                let old = message.get("replaces")?.split(';').next();
                let (_, replacing_call_id) =
                    legs.find(|(name, _)| name.split(' ').next() == old)?;
                *replacing_call_id = Some(call_id.into());
            }
            (StartLine::Response(status @ 200..), "INVITE", false) => {
                let name = legs
                    .find(|(_, new)| new.as_deref() == Some(call_id))?
                    .0
                    .clone();
                if *status < 300 {
                    store.end(&name);
                }
                self.on_final_response(now, &name, *status);
            }
            _ => {}
        }
        Some(())
    }

    fn queue_found(&mut self) {
        let is_decided =
            |call: &mut Call| !call.legs.iter().any(|name| self.search.is_pending(name));
        for call in self.searching.extract_if(.., is_decided) {
            if call.kind.is_deferred() {
                self.deferred.push_back(call);
            } else {
                self.waiting.push_back(call);
            }
        }
    }

    /// The number of calls that a successor could take over, by a description that follows "3 calls".
    pub fn recoverable(&self, store: &LegStore) -> BTreeMap<(&'static str, Relayed), u32> {
        let (mut counts, relayed_calls) = (BTreeMap::new(), store.relayed_calls());
        for call in self.group(store, store.names()).0 {
            let application = store
                .get(&call.legs[0])
                .and_then(|leg| leg.application.as_ref());
            let kind = match (call.kind, application.map(|application| &*application.name)) {
                (Kind::ThirdParty, _) => continue,
                _ if self.obstacle(store, &call).is_some() => continue,
                (Kind::Conversation { .. }, _) => "between two parties",
                (Kind::Queued, _) => "waiting in a queue",
                (Kind::Held, _) => "on hold for a consultation",
                (Kind::Fallback, _) => "for the fallback context",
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
            self.party(leg)?
                .is_too_long()
                .then_some(Unrecoverable::LongUri)
        })
    }

    /// The calls that can be taken over, and all other legs.
    fn group(&self, store: &LegStore, names: LegNames) -> (Vec<Call>, LegNames) {
        let (mut legs, mut others) = (Vec::new(), Vec::new());
        for name in names {
            match store.get(&name).filter(|leg| self.may_recover(leg)) {
                Some(leg) => legs.push((name, leg)),
                None => others.push(name),
            }
        }
        let (calls, unpaired) = plan::group(&legs, self.has_fallback);
        others.extend(unpaired);
        (calls, others)
    }

    fn redial(&mut self, store: &LegStore, call: &Call) -> Option<Redial> {
        let leg = store.get(call.legs.first()?)?;
        let mut first = self.party(leg)?;
        let destination = match call.kind {
            Kind::Conversation { .. } => {
                let other = store.get(call.legs.get(1)?)?;
                first.is_withheld = other.is_partner_withheld();
                Destination::Partner(Box::new(Party {
                    is_withheld: leg.is_partner_withheld(),
                    ..self.party(other)?
                }))
            }
            Kind::Queued | Kind::Application => {
                leg.application.as_ref()?.is_valid().then_some(())?;
                Destination::Application(Box::new(resumed_application(store, leg)?))
            }
            Kind::ThirdParty => Destination::Bridge(unique_channel_id(leg.linkedid.as_ref()?)),
            Kind::Held => Destination::Held,
            Kind::Fallback => Destination::Fallback,
        };
        let name = leg
            .linkedid
            .as_deref()
            .filter(|_| call.kind != Kind::ThirdParty);
        Some(Redial {
            leg: call.legs.first()?.clone(),
            first,
            destination,
            channel_id: name.and_then(|name| self.channel_id(name, call.kind, store.clock())),
            held_channel_id: call.holds.as_deref().map(unique_channel_id),
        })
    }

    /// A waiting caller keeps its ID if the PBX will take it, since `queue_log` knows the call by it.
    fn channel_id(&mut self, name: &str, kind: Kind, now: u64) -> Option<Box<str>> {
        let mut later = self
            .used_channel_ids
            .range::<str, _>((Bound::Included(name), Bound::Unbounded));
        let is_free = !later.next().is_some_and(|used| used.starts_with(name));
        let id = if kind == Kind::Queued && is_free && is_past_channel_id(name, now) {
            name.into()
        } else {
            unique_channel_id(name)
        };
        self.used_channel_ids.insert(id.clone()).then_some(id)
    }

    fn party(&self, leg: &Leg) -> Option<Party> {
        match self.search.reachability(&leg.name()) {
            None | Some(Reachability::Relayed) => {
                Party::relayed(leg, self.relay_of(leg)?, self.is_fenced)
            }
            Some(Reachability::Direct(address)) => Party::replaced(leg, *address),
            Some(_) => None,
        }
    }

    fn may_recover(&self, leg: &Leg) -> bool {
        let relayed = leg
            .destination()
            .and_then(|_| Party::relayed(leg, self.relay_of(leg)?, self.is_fenced));
        relayed.is_some() || (self.is_enabled() && Party::replaced(leg, leg.next_hop).is_some())
    }

    /// Whether a leg is to be taken over, and its phone has not agreed yet.
    pub fn is_pending(&self, name: &str) -> bool {
        let dialled = self
            .attempts
            .iter()
            .flat_map(|attempt| attempt.legs.iter().zip(&attempt.is_recovered));
        let dialled = dialled.filter_map(|(leg, is_recovered)| (!is_recovered).then_some(leg));
        let queued = self
            .searching
            .iter()
            .chain(&self.waiting)
            .chain(&self.deferred);
        let queued = queued.flat_map(|call| &call.legs);
        dialled.chain(queued).any(|leg| **leg == *name)
    }

    /// Whether there is nothing left to take over.
    pub fn is_finished(&self) -> bool {
        self.searching.is_empty()
            && self.waiting.is_empty()
            && self.deferred.is_empty()
            && self.attempts.is_empty()
    }

    /// From when on all recovered calls are in their bridges; `None` while calls are being taken over.
    pub fn bridged_at(&self) -> Option<BootTime> {
        self.is_finished().then_some(self.bridged_at)
    }

    /// Returns and resets the number of recovered calls.
    pub fn take_recovered(&mut self) -> u32 {
        std::mem::take(&mut self.recovered)
    }

    /// Abandons all recoveries: the PBX has exited, or another node is active.
    pub fn clear(&mut self) {
        self.search = PhoneSearch::default();
        self.searching.clear();
        self.waiting.clear();
        self.deferred.clear();
        self.attempts.clear();
        self.legs.clear();
    }

    /// The next due action, if any.
    pub fn next(&mut self, now: BootTime, store: &LegStore) -> Option<Due> {
        if now >= self.search_deadline
            && let Some(call) = self.searching.pop()
        {
            return Some(Due::GiveUp(call.legs));
        }
        let has_failed = |attempt: &Attempt| {
            // A phone ends the dialog that is being replaced, and stays in the call.
            let mut legs = attempt.legs.iter().zip(&attempt.replacing_call_ids);
            attempt.deadline <= now
                || legs.any(|(name, new)| new.is_none() && store.get(name).is_none())
        };
        if let Some(at) = self.attempts.iter().position(has_failed) {
            let Attempt {
                legs, is_recovered, ..
            } = self.attempts.swap_remove(at);
            // The PBX itself hangs up legs that were already recovered.
            let missing = legs
                .into_iter()
                .zip(is_recovered)
                .filter(|(_, is_recovered)| !is_recovered);
            return Some(Due::GiveUp(missing.map(|(name, _)| name).collect()));
        }
        if self.attempts.len() == MAX_CONCURRENT {
            return None;
        }
        let call = match self.waiting.pop_front() {
            Some(call) => call,
            None if self.deferred_due().is_some_and(|at| at <= now) => self.deferred.pop_front()?,
            None => return None,
        };
        if let Some(reason) = self.obstacle(store, &call) {
            return Some(Due::Refuse(call.legs, reason));
        }
        let Some(redial) = self.redial(store, &call) else {
            return Some(Due::GiveUp(call.legs));
        };
        if !call.kind.is_deferred() {
            self.deferred_at = now.after(DEFERRAL_TIMEOUT);
        }
        self.attempts.push(Attempt {
            is_recovered: vec![false; call.legs.len()],
            replacing_call_ids: vec![None; call.legs.len()],
            legs: call.legs,
            kind: call.kind,
            deadline: now.after(RECOVERY_TIMEOUT),
        });
        Some(Due::Dial(Box::new(redial)))
    }

    /// When the next call that follows all others is dialled, unless it waits for something else than the time.
    fn deferred_due(&self) -> Option<BootTime> {
        let is_awaited = |call: &Call| call.kind == Kind::Conversation { is_awaited: true };
        let is_blocked =
            self.attempts.len() == MAX_CONCURRENT || self.searching.iter().any(is_awaited);
        (!self.deferred.is_empty() && !is_blocked).then_some(self.deferred_at)
    }

    /// When the next action is due.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let search = self.searching.first().map(|_| self.search_deadline);
        let attempts = self.attempts.iter().map(|attempt| attempt.deadline);
        attempts.chain(search).chain(self.deferred_due()).min()
    }

    /// The leg that a message from the PBX belongs to. The first INVITE creates the leg's relay dialog.
    pub fn leg_of(
        &mut self,
        store: &mut LegStore,
        pbx: SocketAddr,
        message: &Message,
    ) -> Option<Leg> {
        let call_id = message.get("call-id")?;
        if let Some(name) = self.legs.get(call_id) {
            let mut leg = store.get(name)?.clone();
            let relay_dialog = leg.relay_dialog.as_mut()?;
            // The response has to take the request's connection.
            if !leg.is_udp
                && relay_dialog.pbx != pbx
                && matches!(message.start, StartLine::Request(_))
            {
                relay_dialog.pbx = pbx;
                store.upsert(leg.clone(), true);
            }
            return Some(leg);
        }
        let suffix = format!(" {}", route_token(message)?);
        let mut names = self.attempts.iter().flat_map(|attempt| &attempt.legs);
        let name = names.find(|name| name.ends_with(&suffix))?.clone();
        let mut leg = store.get(&name)?.clone();
        let relay_dialog = RelayDialog::begin(&leg, pbx, message)?;
        self.legs.insert(relay_dialog.call_id.clone(), name);
        leg.relay_dialog = Some(Box::new(relay_dialog));
        store.upsert(leg.clone(), true);
        Some(leg)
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

    /// A phone has sent a final response to the PBX's INVITE.
    pub fn on_final_response(&mut self, now: BootTime, name: &str, status: u16) {
        let mut attempts = self.attempts.iter_mut().enumerate();
        let found = attempts.find_map(|(at, one)| {
            let leg = one.legs.iter().position(|known| **known == *name)?;
            Some((at, leg, one))
        });
        let Some((at, leg, attempt)) = found else {
            return;
        };
        self.bridged_at = now.after(BRIDGE_DELAY);
        match status {
            200..300 => attempt.is_recovered[leg] = true,
            // The PBX retries with credentials.
            401 | 407 => return,
            _ => attempt.deadline = now,
        }
        if attempt.is_recovered.contains(&false) {
            return;
        }
        self.recovered += u32::from(self.attempts.swap_remove(at).kind != Kind::ThirdParty);
        if self.attempts.iter().all(|it| it.kind.is_deferred()) {
            self.deferred_at = self.deferred_at.min(now);
        }
    }

    /// Gives up the call of this leg at the next step.
    pub fn abandon(&mut self, now: BootTime, name: &Arc<str>) {
        let mut attempts = self.attempts.iter_mut();
        if let Some(attempt) = attempts.find(|one| one.legs.contains(name)) {
            attempt.deadline = now;
        }
    }

    /// Forgets legs that are no longer in `store`.
    pub fn forget_ended(&mut self, store: &LegStore) {
        self.legs.retain(|_, name| store.get(name).is_some());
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
