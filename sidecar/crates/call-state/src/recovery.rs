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
use crate::book::{Book, Joined, Way};
use crate::connection::{Reach, Search, replacing};
use crate::leg::Leg;
use crate::message::{Message, Start};
use crate::mirror::Heard;
use crate::relay::{Passage, RELAY_PORT, Relayed, dialled, is_plain, token};
use crate::station::Station;

/// Concurrent recoveries. With more, a PBX on two processors falls behind SIP's retransmission timers, which slows it further.
const WINDOW: usize = 16;
/// Time limit for a phone to connect again, and then for both phones of a call to answer.
pub const PATIENCE: Duration = Duration::from_secs(5);
/// The time allowed to the PBX from a phone's answer until the call's channels are in a bridge.
pub const BRIDGING: Duration = Duration::from_millis(500);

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
type Names = Vec<Arc<str>>;

/// A call for the new PBX to place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Redial {
    /// The first phone's dial string.
    pub phone: String,
    /// Where that phone is connected once it has answered.
    pub goal: Goal,
    /// The caller for the first and for the second phone, where a new dialog replaces the old one.
    pub shown: [Option<Shown>; 2],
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
pub struct Shown {
    /// The number that the phone has shown so far.
    pub number: Box<str>,
    /// Linphone is busy for the address that it already talks to. A trunk, which is found at its own port, may insist on its domain.
    pub has_new_domain: bool,
}

/// The other end of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Goal {
    /// The other phone's dial string.
    Partner(String),
    /// An application.
    Station(Box<Station>),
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
    legs: Names,
    is_back: Vec<bool>,
    /// For each leg, the Call-ID of the INVITE that replaces it.
    successors: Vec<Option<Box<str>>>,
    until: BootTime,
}

/// The calls that are being taken over.
#[derive(Debug, Default)]
pub struct Recovery {
    /// The relay's addresses. Empty disables recovery.
    addresses: Vec<IpAddr>,
    /// The addresses are those that the dead PBX had.
    are_floating: bool,
    search: Search,
    /// Calls with a phone that is not found yet.
    sought: Vec<Names>,
    sought_until: BootTime,
    waiting: VecDeque<Names>,
    /// The channel IDs given out so far: the PBX refuses a second channel with the same one.
    linked: BTreeSet<Box<str>>,
    under_way: Vec<Attempt>,
    recovered: u32,
    bridged_at: BootTime,
    /// Legs by the Call-ID that the PBX has with the relay.
    legs: BTreeMap<Box<str>, Arc<str>>,
}

impl Recovery {
    /// Phones reach the relay at `addresses`.
    pub fn new(addresses: Vec<IpAddr>, are_floating: bool) -> Self {
        Self {
            addresses,
            are_floating,
            ..Self::default()
        }
    }

    /// Whether an address is the PBX's, as phones know it.
    pub fn is_own(&self, address: SocketAddr) -> bool {
        self.addresses.contains(&address.ip())
    }

    /// Where the relay of a leg is: at the address that its phone knows, or at one of the same family.
    pub fn relay_of(&self, leg: &Leg) -> Option<SocketAddr> {
        self.relay_near(leg.own, leg.hop)
    }

    /// The relay at the IP address of `own`, or else one in the address family of `other`.
    pub fn relay_near(&self, own: SocketAddr, other: SocketAddr) -> Option<SocketAddr> {
        let known = SocketAddr::new(own.ip(), RELAY_PORT);
        let known = Some(known).filter(|known| self.is_own(*known));
        known.or_else(|| self.any_relay(other))
    }

    /// A leg that was taken over, at its relay. Datagrams leave from the PBX's port where the phone knows the address, or NAT and firewalls stop them.
    pub fn relayed<'a>(&self, leg: &'a Leg) -> Option<Relayed<'a>> {
        let relay = self.relay_of(leg)?;
        let port = if self.are_floating && leg.is_udp {
            leg.own.port()
        } else {
            RELAY_PORT
        };
        Some(Relayed {
            leg,
            passage: leg.passage.as_deref()?,
            relay,
            source: SocketAddr::new(relay.ip(), port),
        })
    }

    /// The relay's address in the address family of `other`.
    pub fn any_relay(&self, other: SocketAddr) -> Option<SocketAddr> {
        let ip = self
            .addresses
            .iter()
            .find(|ip| ip.is_ipv4() == other.is_ipv4())?;
        Some(SocketAddr::new(*ip, RELAY_PORT))
    }

    /// Queues the lost legs that can be recovered; returns the others.
    pub fn begin(&mut self, now: BootTime, book: &mut Book, lost: Vec<Arc<str>>) -> Vec<Arc<str>> {
        book.fix_order_of_queues();
        self.linked.clear();
        let (calls, others) = self.group(book, lost);
        for mut legs in calls {
            // Caller first: the PBX has sent more requests to the callee.
            legs.sort_by_key(|name| book.get(name).map(|leg| leg.number));
            for name in &legs {
                book.claim(name);
                if book.get(name).is_some_and(|leg| !leg.is_udp) {
                    self.search.begin(name.clone());
                }
            }
            self.sought.push(legs);
        }
        self.sought_until = now.after(PATIENCE);
        self.queue_found();
        others
    }

    /// A connection to a phone's own port was accepted, or failed.
    pub fn on_probed(&mut self, book: &Book, place: SocketAddr, listens: bool) {
        self.search.on_probed(book, place, listens);
        self.queue_found();
    }

    /// Follows the registrations of phones that are sought, and the INVITEs that replace their dialogs.
    pub fn on_heard(&mut self, now: BootTime, book: &mut Book, heard: &Heard) -> Option<()> {
        if heard.is_udp || self.is_over() {
            return None;
        }
        let message = &heard.message;
        let call_id = message.get("call-id")?;
        let mut legs = self
            .under_way
            .iter_mut()
            .flat_map(|one| one.legs.iter().zip(&mut one.successors));
        match (&message.start, message.sequence()?.1, heard.is_out) {
            (_, "REGISTER", _) => {
                self.search.on_register(book, heard);
                self.queue_found();
            }
            (Start::Request(_), "INVITE", true) => {
                let old = message.get("replaces")?.split(';').next();
                let (name, successor) = legs.find(|(name, _)| name.split(' ').next() == old)?;
                *successor = Some(call_id.into());
                // The PBX reports no station for a channel that was taken over.
                let Leg {
                    call,
                    endpoint,
                    station,
                    ..
                } = book.get(name)?.clone();
                book.join(
                    call_id,
                    &Joined {
                        call: call?,
                        way: Way::At(endpoint?, station?),
                    },
                );
            }
            (Start::Answer(status @ 200..), "INVITE", false) => {
                let name = legs
                    .find(|(_, new)| new.as_deref() == Some(call_id))?
                    .0
                    .clone();
                if *status < 300 {
                    book.end(&name);
                }
                self.on_answered(now, &name, *status);
            }
            _ => {}
        }
        Some(())
    }

    fn queue_found(&mut self) {
        let is_decided = |legs: &mut Names| !legs.iter().any(|name| self.search.is_open(name));
        self.waiting.extend(self.sought.extract_if(.., is_decided));
    }

    /// Calls that could be taken over.
    pub fn movable(&self, book: &Book) -> usize {
        let calls = self.group(book, book.names()).0.into_iter();
        calls
            .filter(|legs| self.obstacle(book, legs).is_none())
            .count()
    }

    fn obstacle(&self, book: &Book, legs: &[Arc<str>]) -> Option<Unrecoverable> {
        let mut legs = legs.iter().filter_map(|name| book.get(name));
        legs.find_map(|leg| {
            if leg
                .station
                .as_ref()
                .is_some_and(|station| station.keeping_mute().is_none())
            {
                return Some(Unrecoverable::MuteUnknown);
            }
            let is_long = self.dialled(leg)?.len() > MAX_DIAL_STRING;
            is_long.then_some(Unrecoverable::LongUri)
        })
    }

    /// The legs of each call that can be taken over, and all other legs. Conversations come first, so that their agents are busy before a queue
    /// looks for one; then the callers at the head of the queues.
    fn group(&self, book: &Book, legs: Names) -> (Vec<Names>, Names) {
        let mut joined = BTreeMap::<&str, Names>::new();
        let (mut single, mut others) = (Vec::new(), Vec::new());
        for name in legs {
            match book.get(&name).filter(|leg| self.may_recover(leg)) {
                Some(Leg {
                    station: Some(station),
                    ..
                }) => single.push((Reverse(station.priority), name)),
                Some(Leg {
                    call: Some(call), ..
                }) => joined.entry(call).or_default().push(name),
                _ => others.push(name),
            }
        }
        let (mut calls, odd): (Vec<Names>, Vec<Names>) =
            joined.into_values().partition(|legs| legs.len() == 2);
        others.extend(odd.into_iter().flatten());
        single.sort();
        calls.extend(single.into_iter().map(|(_, name)| vec![name]));
        (calls, others)
    }

    fn redial(&mut self, book: &Book, legs: &[Arc<str>]) -> Option<Redial> {
        let first = book.get(legs.first()?)?;
        let goal = if let Some(partner) = legs.get(1) {
            Goal::Partner(self.dialled(book.get(partner)?)?)
        } else {
            let station = first
                .station
                .as_ref()
                .filter(|station| station.is_sound())?;
            Goal::Station(Box::new(station.keeping_mute()?))
        };
        let withheld = match &goal {
            Goal::Partner(_) => {
                [1, 0].map(|at| book.get(&legs[at]).is_none_or(Leg::is_partner_withheld))
            }
            Goal::Station(station) => [station.is_withheld(), false],
        };
        let endpoints = legs
            .iter()
            .filter_map(|name| book.get(name)?.endpoint.clone());
        Some(Redial {
            leg: legs.first()?.clone(),
            endpoints: endpoints.collect(),
            withheld,
            phone: self.dialled(first)?,
            goal,
            shown: [0, 1].map(|at| self.shown(book.get(legs.get(at)?)?)),
            channel_id: first
                .call
                .clone()
                .filter(|call| self.linked.insert(call.clone())),
        })
    }

    fn dialled(&self, leg: &Leg) -> Option<String> {
        match self.search.reach(&leg.name()) {
            None | Some(Reach::Relayed) => dialled(leg, self.relay_of(leg)?),
            Some(Reach::At(place)) => replacing(leg, *place),
            Some(_) => None,
        }
    }

    fn shown(&self, leg: &Leg) -> Option<Shown> {
        let Reach::At(place) = self.search.reach(&leg.name())? else {
            return None;
        };
        let number = user(uri(&leg.local)).filter(|number| is_plain(number));
        Some(Shown {
            number: number.unwrap_or("anonymous").into(),
            has_new_domain: leg.listens_at() != Some(*place),
        })
    }

    fn may_recover(&self, leg: &Leg) -> bool {
        let relayed = leg
            .destination()
            .and_then(|_| dialled(leg, self.relay_of(leg)?));
        relayed.is_some() || (!self.addresses.is_empty() && replacing(leg, leg.hop).is_some())
    }

    /// Whether a leg is to be taken over, and its phone has not agreed yet.
    pub fn awaits(&self, name: &str) -> bool {
        let dialled = self
            .under_way
            .iter()
            .flat_map(|one| one.legs.iter().zip(&one.is_back));
        let dialled = dialled.filter_map(|(leg, is_back)| (!is_back).then_some(leg));
        let queued = self.sought.iter().chain(&self.waiting).flatten();
        dialled.chain(queued).any(|leg| **leg == *name)
    }

    /// Whether there is nothing left to take over.
    pub fn is_over(&self) -> bool {
        self.sought.is_empty() && self.waiting.is_empty() && self.under_way.is_empty()
    }

    /// From when on all recovered calls are in their bridges; `None` while calls are being taken over.
    pub fn bridged_at(&self) -> Option<BootTime> {
        self.is_over().then_some(self.bridged_at)
    }

    /// Returns and resets the number of recovered calls.
    pub fn take_recovered(&mut self) -> u32 {
        std::mem::take(&mut self.recovered)
    }

    /// Abandons all recoveries: the PBX has exited, or another node is active.
    pub fn clear(&mut self) {
        self.search = Search::default();
        self.sought.clear();
        self.waiting.clear();
        self.under_way.clear();
        self.legs.clear();
    }

    /// The next due action, if any.
    pub fn next(&mut self, now: BootTime, book: &Book) -> Option<Due> {
        if now >= self.sought_until
            && let Some(legs) = self.sought.pop()
        {
            return Some(Due::GiveUp(legs));
        }
        let is_over = |one: &Attempt| {
            // A phone ends the dialog that is being replaced, and stays in the call.
            let mut legs = one.legs.iter().zip(&one.successors);
            one.until <= now || legs.any(|(name, new)| new.is_none() && book.get(name).is_none())
        };
        if let Some(at) = self.under_way.iter().position(is_over) {
            let Attempt { legs, is_back, .. } = self.under_way.swap_remove(at);
            // The PBX itself hangs up legs that were already recovered.
            let missing = legs
                .into_iter()
                .zip(is_back)
                .filter(|(_, is_back)| !is_back);
            return Some(Due::GiveUp(missing.map(|(name, _)| name).collect()));
        }
        if self.under_way.len() == WINDOW {
            return None;
        }
        let legs = self.waiting.pop_front()?;
        if let Some(reason) = self.obstacle(book, &legs) {
            return Some(Due::Refuse(legs, reason));
        }
        let Some(redial) = self.redial(book, &legs) else {
            return Some(Due::GiveUp(legs));
        };
        self.under_way.push(Attempt {
            is_back: vec![false; legs.len()],
            successors: vec![None; legs.len()],
            legs,
            until: now.after(PATIENCE),
        });
        Some(Due::Dial(Box::new(redial)))
    }

    /// When the next action is due.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let search = self.sought.first().map(|_| self.sought_until);
        self.under_way
            .iter()
            .map(|one| one.until)
            .chain(search)
            .min()
    }

    /// The leg that a message from the PBX belongs to. The first INVITE creates the leg's passage.
    pub fn leg_of(&mut self, book: &mut Book, pbx: SocketAddr, message: &Message) -> Option<Leg> {
        let call_id = message.get("call-id")?;
        if let Some(name) = self.legs.get(call_id) {
            let mut leg = book.get(name)?.clone();
            let passage = leg.passage.as_mut()?;
            // The response has to take the request's connection.
            if !leg.is_udp && passage.pbx != pbx && matches!(message.start, Start::Request(_)) {
                passage.pbx = pbx;
                book.take(leg.clone(), true);
            }
            return Some(leg);
        }
        let ending = format!(" {}", token(message)?);
        let mut names = self.under_way.iter().flat_map(|one| &one.legs);
        let name = names.find(|name| name.ends_with(&ending))?.clone();
        let mut leg = book.get(&name)?.clone();
        let passage = Passage::begin(&leg, pbx, message)?;
        self.legs.insert(passage.call_id.clone(), name);
        leg.passage = Some(Box::new(passage));
        book.take(leg.clone(), true);
        Some(leg)
    }

    /// The name of the leg that the PBX knows by this Call-ID.
    pub fn name_of(&self, call_id: &str) -> Option<&Arc<str>> {
        self.legs.get(call_id)
    }

    /// Restores a leg that was taken over before the sidecar restarted.
    pub fn remember(&mut self, leg: &Leg) {
        if let Some(passage) = &leg.passage {
            let name = leg.name().into();
            self.legs.insert(passage.call_id.clone(), name);
        }
    }

    /// A phone has sent a final response to the PBX's INVITE.
    pub fn on_answered(&mut self, now: BootTime, name: &str, status: u16) {
        let mut attempts = self.under_way.iter_mut().enumerate();
        let found = attempts.find_map(|(at, one)| {
            let leg = one.legs.iter().position(|known| **known == *name)?;
            Some((at, leg, one))
        });
        let Some((at, leg, attempt)) = found else {
            return;
        };
        self.bridged_at = now.after(BRIDGING);
        match status {
            200..300 => attempt.is_back[leg] = true,
            // The PBX retries with credentials.
            401 | 407 => return,
            _ => attempt.until = now,
        }
        if !attempt.is_back.contains(&false) {
            self.under_way.swap_remove(at);
            self.recovered += 1;
        }
    }

    /// Gives up the call of this leg at the next step.
    pub fn abandon(&mut self, now: BootTime, name: &Arc<str>) {
        let mut attempts = self.under_way.iter_mut();
        if let Some(attempt) = attempts.find(|one| one.legs.contains(name)) {
            attempt.until = now;
        }
    }

    /// Forgets legs that are no longer in `book`.
    pub fn forget_ended(&mut self, book: &Book) {
        self.legs.retain(|_, name| book.get(name).is_some());
    }
}
