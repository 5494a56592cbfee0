//! Which calls of a dead PBX the new one takes over, how many at a time, and which it gives up.
//!
//! The PBX dials one phone of a call, and when that has answered the other: both by way of the [relay](crate::relay), so that neither rings. A call with a
//! [connection](crate::connection) waits until its phones are found.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use crate::address::{uri, user};
use crate::application::Application;
use crate::connection::{PhoneSearch, Reachability, replaces_dial_string};
use crate::dialog_tracker::CapturedMessage;
use crate::leg::Leg;
use crate::leg_store::{ChannelLocation, ChannelUpdate, LegStore};
use crate::message::{Message, StartLine};
use crate::relay::{
    RELAY_PORT, RelayDialog, RelayedLeg, is_dial_safe, relay_dial_string, route_token,
};

/// Concurrent recoveries. With more, a PBX on two processors falls behind SIP's retransmission timers, which slows it further.
const MAX_CONCURRENT: usize = 16;
/// Time limit for a phone to connect again, and then for both phones of a call to answer.
pub const RECOVERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The time allowed to the PBX from a phone's answer until the call's channels are in a bridge.
pub const BRIDGE_DELAY: Duration = Duration::from_millis(500);

/// Originate silently cuts a longer `Channel`. The route to the relay and `Replaces` stand at the end, and without them the INVITE is a new call.
const MAX_DIAL_STRING: usize = 255;

/// Why a call is ended although its phones can be reached: its recovery would do harm.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unrecoverable {
    /// The PBX would send the INVITE to an endpoint's `outbound_proxy` instead of the relay.
    OutboundProxy,
    /// The PBX would cut the dial string.
    LongUri,
    /// A member of a conference might become audible.
    MuteUnknown,
}

/// Names of legs.
type LegNames = Vec<Arc<str>>;

/// A call for the new PBX to place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redial {
    /// The first phone's dial string.
    pub dial_string: String,
    /// Where that phone is connected once it has answered.
    pub destination: Destination,
    /// The caller for the first and for the second phone, where a new dialog replaces the old one.
    pub caller_ids: [Option<CallerId>; 2],
    /// The first phone's leg.
    pub leg: Arc<str>,
    /// The phones' endpoints.
    pub endpoints: Vec<Box<str>>,
    /// Whether the first and the second phone's own number is withheld.
    pub withheld: [bool; 2],
    /// The old linkedid. As the first channel's ID it becomes the new call's too, which joins their records.
    pub channel_id: Option<Box<str>>,
}

/// The caller in an INVITE with `Replaces`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallerId {
    /// The number that the phone has shown so far.
    pub number: Box<str>,
    /// Linphone is busy for the address that it already talks to. A trunk, which is found at its own port, may insist on its domain.
    pub has_new_domain: bool,
}

/// The other end of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Destination {
    /// The other phone's dial string.
    Partner(String),
    /// An application.
    Application(Box<Application>),
}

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
    /// The addresses are those that the dead PBX had.
    are_vips: bool,
    search: PhoneSearch,
    /// Calls with a phone that is not found yet.
    searching: Vec<LegNames>,
    search_deadline: BootTime,
    waiting: VecDeque<LegNames>,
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
    pub fn new(addresses: Vec<IpAddr>, are_vips: bool) -> Self {
        Self {
            addresses,
            are_vips,
            ..Self::default()
        }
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
        let port = if self.are_vips && leg.is_udp {
            leg.local_address.port()
        } else {
            RELAY_PORT
        };
        Some(RelayedLeg {
            leg,
            relay_dialog: leg.relay_dialog.as_deref()?,
            relay,
            source: SocketAddr::new(relay.ip(), port),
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
        for mut legs in calls {
            // Caller first: the PBX has sent more requests to the callee.
            legs.sort_by_key(|name| store.get(name).map(|leg| leg.cseq));
            for name in &legs {
                store.claim(name);
                if store.get(name).is_some_and(|leg| !leg.is_udp) {
                    self.search.begin(name.clone());
                }
            }
            self.searching.push(legs);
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
                let (name, replacing_call_id) =
                    legs.find(|(name, _)| name.split(' ').next() == old)?;
                *replacing_call_id = Some(call_id.into());
                // The PBX reports no application for a channel that was taken over.
                let Leg {
                    linkedid: call,
                    endpoint,
                    application,
                    ..
                } = store.get(name)?.clone();
                store.apply_update(
                    call_id,
                    &ChannelUpdate {
                        linkedid: call?,
                        location: ChannelLocation::InApplication(endpoint?, application?),
                    },
                );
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
            |legs: &mut LegNames| !legs.iter().any(|name| self.search.is_pending(name));
        self.waiting
            .extend(self.searching.extract_if(.., is_decided));
    }

    /// Calls that could be taken over.
    pub fn recoverable(&self, store: &LegStore) -> usize {
        let calls = self.group(store, store.names()).0.into_iter();
        calls
            .filter(|legs| self.obstacle(store, legs).is_none())
            .count()
    }

    fn obstacle(&self, store: &LegStore, legs: &[Arc<str>]) -> Option<Unrecoverable> {
        let mut legs = legs.iter().filter_map(|name| store.get(name));
        legs.find_map(|leg| {
            if leg
                .application
                .as_ref()
                .is_some_and(|application| application.keeping_mute().is_none())
            {
                return Some(Unrecoverable::MuteUnknown);
            }
            let is_long = self.dial_string(leg)?.len() > MAX_DIAL_STRING;
            is_long.then_some(Unrecoverable::LongUri)
        })
    }

    /// The legs of each call that can be taken over, and all other legs. Conversations come first, so that their agents are busy before a queue
    /// looks for one; then the callers at the head of the queues.
    fn group(&self, store: &LegStore, legs: LegNames) -> (Vec<LegNames>, LegNames) {
        let mut joined = BTreeMap::<&str, LegNames>::new();
        let (mut single, mut others) = (Vec::new(), Vec::new());
        for name in legs {
            match store.get(&name).filter(|leg| self.may_recover(leg)) {
                Some(Leg {
                    application: Some(application),
                    ..
                }) => single.push((Reverse(application.queue_priority), name)),
                Some(Leg {
                    linkedid: Some(call),
                    ..
                }) => joined.entry(call).or_default().push(name),
                _ => others.push(name),
            }
        }
        let (mut calls, unpaired): (Vec<LegNames>, Vec<LegNames>) =
            joined.into_values().partition(|legs| legs.len() == 2);
        others.extend(unpaired.into_iter().flatten());
        single.sort();
        calls.extend(single.into_iter().map(|(_, name)| vec![name]));
        (calls, others)
    }

    fn redial(&mut self, store: &LegStore, legs: &[Arc<str>]) -> Option<Redial> {
        let first = store.get(legs.first()?)?;
        let destination = if let Some(partner) = legs.get(1) {
            Destination::Partner(self.dial_string(store.get(partner)?)?)
        } else {
            let application = first
                .application
                .as_ref()
                .filter(|application| application.is_valid())?;
            Destination::Application(Box::new(application.keeping_mute()?))
        };
        let withheld = match &destination {
            Destination::Partner(_) => {
                [1, 0].map(|at| store.get(&legs[at]).is_none_or(Leg::is_partner_withheld))
            }
            Destination::Application(application) => [application.is_withheld(), false],
        };
        let endpoints = legs
            .iter()
            .filter_map(|name| store.get(name)?.endpoint.clone());
        Some(Redial {
            leg: legs.first()?.clone(),
            endpoints: endpoints.collect(),
            withheld,
            dial_string: self.dial_string(first)?,
            destination,
            caller_ids: [0, 1].map(|at| self.caller_id(store.get(legs.get(at)?)?)),
            channel_id: first
                .linkedid
                .clone()
                .filter(|call| self.used_channel_ids.insert(call.clone())),
        })
    }

    fn dial_string(&self, leg: &Leg) -> Option<String> {
        match self.search.reachability(&leg.name()) {
            None | Some(Reachability::Relayed) => relay_dial_string(leg, self.relay_of(leg)?),
            Some(Reachability::Direct(address)) => replaces_dial_string(leg, *address),
            Some(_) => None,
        }
    }

    fn caller_id(&self, leg: &Leg) -> Option<CallerId> {
        let Reachability::Direct(address) = self.search.reachability(&leg.name())? else {
            return None;
        };
        let number = user(uri(&leg.local)).filter(|number| is_dial_safe(number));
        Some(CallerId {
            number: number.unwrap_or("anonymous").into(),
            has_new_domain: leg.listen_address() != Some(*address),
        })
    }

    fn may_recover(&self, leg: &Leg) -> bool {
        let relayed = leg
            .destination()
            .and_then(|_| relay_dial_string(leg, self.relay_of(leg)?));
        relayed.is_some()
            || (!self.addresses.is_empty() && replaces_dial_string(leg, leg.next_hop).is_some())
    }

    /// Whether a leg is to be taken over, and its phone has not agreed yet.
    pub fn is_pending(&self, name: &str) -> bool {
        let dialled = self
            .attempts
            .iter()
            .flat_map(|attempt| attempt.legs.iter().zip(&attempt.is_recovered));
        let dialled = dialled.filter_map(|(leg, is_recovered)| (!is_recovered).then_some(leg));
        let queued = self.searching.iter().chain(&self.waiting).flatten();
        dialled.chain(queued).any(|leg| **leg == *name)
    }

    /// Whether there is nothing left to take over.
    pub fn is_finished(&self) -> bool {
        self.searching.is_empty() && self.waiting.is_empty() && self.attempts.is_empty()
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
        self.attempts.clear();
        self.legs.clear();
    }

    /// The next due action, if any.
    pub fn next(&mut self, now: BootTime, store: &LegStore) -> Option<Due> {
        if now >= self.search_deadline
            && let Some(legs) = self.searching.pop()
        {
            return Some(Due::GiveUp(legs));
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
        let legs = self.waiting.pop_front()?;
        if let Some(reason) = self.obstacle(store, &legs) {
            return Some(Due::Refuse(legs, reason));
        }
        let Some(redial) = self.redial(store, &legs) else {
            return Some(Due::GiveUp(legs));
        };
        self.attempts.push(Attempt {
            is_recovered: vec![false; legs.len()],
            replacing_call_ids: vec![None; legs.len()],
            legs,
            deadline: now.after(RECOVERY_TIMEOUT),
        });
        Some(Due::Dial(Box::new(redial)))
    }

    /// When the next action is due.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let search = self.searching.first().map(|_| self.search_deadline);
        self.attempts
            .iter()
            .map(|attempt| attempt.deadline)
            .chain(search)
            .min()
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
        if !attempt.is_recovered.contains(&false) {
            self.attempts.swap_remove(at);
            self.recovered += 1;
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
