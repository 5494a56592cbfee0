//! The call-tracking state machine: records legs, replicates them to the peers, and recovers or ends them when their PBX dies.
//!
//! ```text
//!  active    its PBX's legs, mirrored and told     its PBX ends ──► they wait for whoever serves next
//!  standby   the active's legs, as told            promoted ──► each is lost: taken over ([`recovery`](crate::recovery)) where that is wished
//!                                                              and possible; else a BYE, repeated until it is answered
//! ```
//!
//! Only the active sends to phones: another node may own their calls by now.

mod relaying;

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use crate::book::{Book, Joined, Part};
use crate::farewell::{self, Due, Farewells};
use crate::hep::Copied;
use crate::leg::Leg;
use crate::message::{Message, to_bytes};
use crate::mirror::{Heard, Mirror};
use crate::record::Record;
use crate::recovery::{self, Recovery, Unrecoverable};
use crate::refusals::{Allowance, Refused};
use crate::relay::{RELAY_PORT, Sent};
use crate::transfer::Delayed;

/// A leg changes several times while it is answered. This delay merges the changes into one update.
const SETTLING: Duration = Duration::from_millis(5);
/// If the role has not moved within this time, the move counts as refused.
const PARTING: Duration = Duration::from_secs(5);
/// The PBX's assumed port when both ends of a message are on this machine.
const SIP_PORT: u16 = 5060;

/// This node's role and epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Office {
    /// This node is the active.
    pub is_active: bool,
    /// The active's own epoch; on other nodes, the highest known.
    pub epoch: u64,
}

/// The fate of this node's calls in a planned move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parting {
    /// This node's PBX drains the calls; the next active must leave them alone.
    CallsStay,
    /// The heir takes them over.
    CallsMove,
}

/// How many current calls the next active could not take over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Outlook {
    /// Calls that are up.
    pub calls: u32,
    /// Calls that the next active could only end.
    pub ending: u32,
}

/// How a lost leg has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The phone has answered.
    Answered,
    /// The phone has not answered.
    Silent,
    /// The connection closed when the PBX died. Only a phone that listens on TCP was sent a BYE.
    Connection,
}

/// Calls that ended with their PBX.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Loss {
    /// The new active's epoch.
    pub epoch: u64,
    /// Number of calls that were up.
    pub calls: u32,
    /// Number of calls recovered by the new PBX.
    pub recovered: u32,
    /// Total legs of these calls.
    pub legs: u32,
    /// This node became active; otherwise its own PBX was started again.
    pub is_promotion: bool,
}

/// An action for the tracker's owner to carry out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send the part to this peer, then call [`Tracker::on_told`].
    Tell(usize, Part),
    /// Send the phone the request that ends this leg.
    Farewell(Box<Leg>),
    /// Have the PBX take a call over.
    Dial(Box<recovery::Redial>),
    /// Make the phone notice that this leg's connection is dead.
    Reset(Box<Leg>),
    /// Connect from the first address to a phone's port, then call [`Tracker::on_probed`].
    Probe(IpAddr, SocketAddr),
    /// Have the PBX write the records that the dead one did not.
    Record(Vec<Record>),
    /// Send a SIP message.
    Send(Box<Sent>),
    /// Give a caller's INVITE to this node's PBX, with the caller's source address.
    Replay(Box<Sent>),
    /// Report the loss, now that the number of recovered calls is known.
    Lost(Loss),
    /// Report why a call is ended instead of recovered.
    Unrecoverable(Unrecoverable),
    /// Report how a lost leg ended.
    Ended(Ending),
}

/// The call-tracking state machine.
#[derive(Debug, Default)]
pub struct Tracker {
    office: Office,
    book: Book,
    mirror: Mirror,
    farewells: Farewells,
    recovery: Recovery,
    transfers: Delayed,
    refused: Refused,
    allowance: Allowance,
    /// A loss that is not reported yet, because calls are still being taken over.
    loss: Option<Loss>,
    /// The records of that loss. Writing them would slow the takeover.
    records: Vec<Record>,
    /// Addresses of this machine.
    own: BTreeSet<IpAddr>,
    /// Ports of the PBX.
    ports: BTreeSet<u16>,
    /// The epoch of the last part received.
    told_under: u64,
    is_listing: bool,
    /// Until then the role is expected to leave this node.
    parting: Option<(Parting, BootTime)>,
    /// The active has announced that it will drain its calls.
    is_teller_parting: bool,
    tell_at: Option<BootTime>,
    /// Until this time, peers may still return calls that belong to this node.
    learning_until: Option<BootTime>,
    steps: VecDeque<Step>,
}

impl Tracker {
    /// `floating` are the addresses that phones know. If there are none, lost calls are ended and never taken over.
    pub fn new(floating: Vec<IpAddr>) -> Self {
        Self {
            mirror: Mirror::new(!floating.is_empty()),
            recovery: Recovery::new(floating, true),
            ..Self::default()
        }
    }

    /// Takes calls over at an address that the dead PBX did not have, such as a pod's.
    pub fn at_own_address(own: IpAddr) -> Self {
        Self {
            recovery: Recovery::new(vec![own], false),
            ..Self::default()
        }
    }

    /// Adds a port on which the PBX serves clients of this machine.
    pub fn add_port(&mut self, port: u16) {
        self.ports.insert(port);
    }

    /// Sets the Unix time in seconds, for the records.
    pub fn set_clock(&mut self, clock: u64) {
        self.book.set_clock(clock);
    }

    /// Whether the relay has a use for a TCP connection with this address.
    pub fn expects(&self, other: IpAddr) -> bool {
        self.office.is_active && (self.own.contains(&other) || self.book.has_tcp_leg(other))
    }

    /// The result of [`Step::Probe`].
    pub fn on_probed(&mut self, place: SocketAddr, listens: bool) {
        self.recovery.on_probed(&self.book, place, listens);
    }

    /// The PBX was not asked to place the [`Step::Dial`] of this leg.
    pub fn on_unrecoverable(&mut self, now: BootTime, leg: &Arc<str>, reason: Unrecoverable) {
        self.recovery.abandon(now, leg);
        self.steps.push_back(Step::Unrecoverable(reason));
    }

    /// The role or the epoch may have changed.
    pub fn on_office(&mut self, now: BootTime, office: Office) {
        let before = std::mem::replace(&mut self.office, office);
        if office.is_active {
            self.book.begin_epoch(office.epoch);
        }
        if office.is_active && !before.is_active {
            self.learning_until = Some(now.after(recovery::PATIENCE));
            if std::mem::take(&mut self.is_teller_parting) {
                self.book.leave_calls_there();
            }
            self.lose(now, true);
        } else if office.is_active && office.epoch != before.epoch {
            // Peers must learn the new epoch: a restarted sidecar ignores legs that they return under an older one.
            self.book.tell_all();
            self.settle(now);
        } else if !office.is_active {
            self.farewells.clear();
            self.stop_recovery();
            self.tell_at = None;
            self.parting = None;
            self.learning_until = None;
        }
    }

    /// A planned move begins. The peers first need all pending changes, and whether the calls stay or move.
    pub fn on_parting(&mut self, now: BootTime, parting: Parting) {
        self.parting = Some((parting, now.after(PARTING)));
        self.book.tell_all();
        self.tell_at = None;
    }

    /// Whether every connected peer is up to date.
    pub fn has_told(&self) -> bool {
        self.book.has_told()
    }

    /// Whether this node is the active, and neither a phone nor a planned move waits for its next step.
    pub fn is_calm(&self) -> bool {
        let is_waited_for = self.parting.is_some() || self.farewells.next_deadline().is_some();
        self.office.is_active && self.recovery.is_over() && !is_waited_for
    }

    /// Lets pending changes go to the peers without waiting for further ones.
    pub fn stop_settling(&mut self) {
        self.tell_at = None;
    }

    /// How many current calls the next active could not take over.
    pub fn outlook(&self) -> Outlook {
        let (calls, movable) = (self.calls(), self.recovery.movable(&self.book));
        Outlook {
            calls: calls as u32,
            ending: calls.saturating_sub(movable) as u32,
        }
    }

    /// This node's PBX has exited; the next PBX to serve handles its legs.
    pub fn on_pbx_ended(&mut self) {
        self.stop_recovery();
        self.book.leave_here();
    }

    /// Stops relaying when the PBX is gone: another node may own the calls by now.
    fn stop_recovery(&mut self) {
        self.recovery.clear();
        self.transfers = Delayed::default();
        self.tell_loss();
    }

    fn tell_loss(&mut self) {
        if let Some(loss) = self.loss.take_if(|_| self.recovery.is_over()) {
            let recovered = self.recovery.take_recovered().min(loss.calls);
            self.steps.push_back(Step::Lost(Loss { recovered, ..loss }));
            if !self.records.is_empty() {
                self.steps
                    .push_back(Step::Record(std::mem::take(&mut self.records)));
            }
        }
    }

    /// This node's PBX has started. On the active, that is a restart in place.
    pub fn on_pbx_started(&mut self, now: BootTime) {
        if self.office.is_active {
            self.book.resume_subscriptions();
            self.lose(now, false);
        }
    }

    /// Sets this machine's addresses, which give the direction of a copied message.
    pub fn set_own(&mut self, own: BTreeSet<IpAddr>) {
        self.own = own;
    }

    /// Handles a HEP copy; returns whether its source or destination is local.
    pub fn on_copy(&mut self, now: BootTime, copied: &Copied) -> bool {
        let is_relay =
            |address: SocketAddr| address.port() == RELAY_PORT && self.recovery.is_own(address);
        // The relay already sees its own traffic.
        if is_relay(copied.from) || is_relay(copied.to) {
            return true;
        }
        let Some(is_out) = self.is_out(copied) else {
            return false;
        };
        let (own, other) = if is_out {
            (copied.from, copied.to)
        } else {
            (copied.to, copied.from)
        };
        // A malformed message starts no call; Asterisk rejects it too.
        for message in copied.messages().flat_map(Message::parse) {
            let heard = Heard {
                is_out,
                is_udp: copied.is_udp,
                own,
                other,
                message,
            };
            if self.relay_copy(now, &heard) {
                continue;
            }
            self.recovery.on_heard(now, &mut self.book, &heard);
            self.on_heard(now, &heard);
        }
        true
    }

    /// Handles a phone's response to a request sent from the sidecar's own port.
    pub fn on_answer(&mut self, now: BootTime, answer: &Copied) {
        if let Ok(message) = Message::parse(answer.message) {
            let heard = Heard {
                is_out: false,
                is_udp: answer.is_udp,
                own: answer.to,
                other: answer.from,
                message,
            };
            self.on_heard(now, &heard);
        }
    }

    fn on_heard(&mut self, now: BootTime, heard: &Heard) {
        let is_active = self.office.is_active;
        let ended = self
            .mirror
            .on_message(now, &mut self.book, heard, is_active);
        if ended.is_some_and(|leg| leg.is_lost && leg.is_answered()) {
            self.steps.push_back(Step::Ended(Ending::Answered));
        }
        self.settle(now);
    }

    /// Assigns the leg with this Call-ID to a call.
    pub fn on_joined(&mut self, now: BootTime, call_id: &str, joined: &Joined) {
        let taken_over = self.recovery.name_of(call_id);
        let old = taken_over.and_then(|name| name.split(' ').next());
        self.book.join(old.unwrap_or(call_id), joined);
        self.settle(now);
    }

    /// The Call-IDs of all channels that the PBX has.
    pub fn on_living(&mut self, now: BootTime, call_ids: &BTreeSet<Box<str>>) {
        self.book.keep_living(call_ids);
        self.recovery.forget_ended(&self.book);
        self.settle(now);
    }

    /// Applies a part from the active.
    pub fn on_part(&mut self, now: BootTime, part: Part) {
        if self.office.is_active || part.epoch < self.told_under {
            self.refused.state += part.legs.len() as u64;
            return;
        }
        self.told_under = part.epoch;
        self.is_teller_parting = part.is_parting;
        if part.begins {
            self.is_listing = true;
            self.book.begin_list();
        }
        for mut leg in part.legs {
            if !leg.is_sound() {
                self.refused.state += 1;
                continue;
            }
            if let Some(ringing) = &mut leg.ringing {
                ringing.known_since = now;
            }
            self.book.take(leg, false);
        }
        for name in part.ended {
            self.book.end(&name);
        }
        if part.is_whole && std::mem::take(&mut self.is_listing) {
            self.book.end_list();
        }
    }

    /// The legs to return to an active that opens a stream: its sidecar may have restarted and lost them.
    pub fn greeting(&self) -> Vec<Part> {
        self.book.parts(self.told_under)
    }

    /// A peer has connected, and returned the legs that it knows.
    pub fn on_opened(&mut self, now: BootTime, seat: usize, known: Vec<Part>) {
        if self.office.is_active {
            let epoch = self.office.epoch;
            let own = known.into_iter().filter(|part| part.epoch == epoch);
            for leg in own.flat_map(|part| part.legs).filter(Leg::is_sound) {
                self.remember(now, leg);
            }
        }
        self.book.on_opened(seat);
        self.settle(now);
    }

    /// Restores a leg after the sidecar restarted while its PBX kept running.
    fn remember(&mut self, now: BootTime, leg: Leg) {
        let name = leg.name();
        // A ringing leg may have been answered while the sidecar was away.
        if leg.ringing.is_some() || self.book.get(&name).is_some() {
            return;
        }
        let is_lost = leg.is_lost;
        self.recovery.remember(&leg);
        self.book.take(leg, !is_lost);
        if is_lost {
            self.farewells.begin(now, farewell::CALLS, [name.into()]);
        }
    }

    /// The previous part has been sent to the peer.
    pub fn on_told(&mut self, seat: usize) {
        self.book.on_idle(seat);
    }

    /// The peer's stream has closed.
    pub fn on_closed(&mut self, seat: usize) {
        self.book.on_closed(seat);
    }

    /// The next step, until there is none.
    pub fn next_step(&mut self, now: BootTime) -> Option<Step> {
        if let Some(step) = self.steps.pop_front() {
            return Some(step);
        }
        while let Some(due) = self.farewells.next(now) {
            if let Some(step) = self.farewell_step(now, &due) {
                return Some(step);
            }
        }
        while let Some(due) = self.recovery.next(now, &self.book) {
            match due {
                recovery::Due::Dial(redial) => return Some(Step::Dial(redial)),
                recovery::Due::GiveUp(names) => self.part_from(now, names),
                recovery::Due::Refuse(names, reason) => {
                    self.steps.push_back(Step::Unrecoverable(reason));
                    self.part_from(now, names);
                }
            }
        }
        self.tell_loss();
        self.release_transfers(now);
        if let Some(step) = self.steps.pop_front() {
            return Some(step);
        }
        if self.parting.take_if(|(_, until)| *until <= now).is_some() {
            self.book.tell_all();
        }
        if self.tell_at.is_some_and(|at| at > now) || !self.office.is_active {
            return None;
        }
        self.tell_at = None;
        let (seat, part) = self.book.next_part(self.office.epoch)?;
        let parting = self.parting.map(|(parting, _)| parting);
        let part = Part {
            is_parting: parting == Some(Parting::CallsStay),
            is_awaited: parting == Some(Parting::CallsMove),
            ..part
        };
        Some(Step::Tell(seat, part))
    }

    fn farewell_step(&mut self, now: BootTime, due: &Due) -> Option<Step> {
        let (Due::Say(name) | Due::GiveUp(name)) = due;
        // A replayed INVITE rings again under the same name.
        let leg = Box::new(self.book.get(name).filter(|leg| leg.is_lost)?.clone());
        let replay = self.replay(now, &leg).map(Box::new);
        if let Due::Say(_) = due {
            return Some(replay.map_or(Step::Farewell(leg), Step::Replay));
        }
        self.end(name, Ending::Silent);
        replay.map(|_| Step::Farewell(leg))
    }

    fn replay(&self, now: BootTime, leg: &Leg) -> Option<Sent> {
        let invite = leg.ringing.as_ref()?.replay(now)?;
        Some(Sent {
            from: leg.hop,
            is_udp: true,
            to: SocketAddr::new(self.recovery.relay_of(leg)?.ip(), leg.own.port()),
            message: Message::parse(&to_bytes(invite)).ok()?,
        })
    }

    /// When the next timer expires.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let due = [
            self.farewells.next_deadline(),
            self.recovery.next_deadline(),
            self.recovery
                .bridged_at()
                .filter(|_| !self.transfers.is_empty()),
            self.parting.map(|(_, until)| until),
            self.tell_at,
        ];
        due.into_iter().flatten().min()
    }

    /// Legs that this node knows.
    pub fn legs(&self) -> usize {
        self.book.legs()
    }

    /// Number of calls.
    pub fn calls(&self) -> usize {
        self.book.calls()
    }

    /// Number of ringing legs.
    pub fn ringing(&self) -> usize {
        self.book.ringing()
    }

    /// Number of subscriptions.
    pub fn subscriptions(&self) -> usize {
        self.book.subscriptions()
    }

    /// Returns and resets the numbers of refused inputs.
    pub fn take_refused(&mut self) -> Refused {
        std::mem::take(&mut self.refused)
    }

    /// Whether a leg was ever dropped for lack of room.
    pub fn is_full(&self) -> bool {
        self.book.is_full()
    }

    fn settle(&mut self, now: BootTime) {
        if self.office.is_active && self.book.has_news() {
            self.tell_at.get_or_insert(now.after(SETTLING));
        }
    }

    fn lose(&mut self, now: BootTime, is_promotion: bool) {
        let (orphaned, known) = self.book.lose();
        let legs = orphaned.iter().filter_map(|name| self.book.get(name));
        let legs = legs.filter(|leg| leg.is_answered());
        let (joined, single): (Vec<&Leg>, Vec<&Leg>) = legs.partition(|leg| leg.call.is_some());
        let calls: BTreeSet<_> = joined.iter().map(|leg| &leg.call).collect();
        let loss = Loss {
            epoch: self.office.epoch,
            calls: (calls.len() + single.len()) as u32,
            recovered: 0,
            legs: (joined.len() + single.len()) as u32,
            is_promotion,
        };
        self.loss = (loss.legs > 0).then_some(loss);
        self.records = self.book.records(&orphaned);
        let mut others = self.recovery.begin(now, &mut self.book, orphaned.clone());
        self.seek(&orphaned);
        self.tell_loss();
        // After a restart in place these are being told already.
        others.extend(known.into_iter().filter(|_| is_promotion));
        self.part_from(now, others);
        self.settle(now);
    }

    /// Resets the dead connections of these legs, and tries the ports of the phones whose calls may be recovered.
    fn seek(&mut self, names: &[Arc<str>]) {
        let mut reset = BTreeSet::new();
        for leg in names.iter().filter_map(|name| self.book.get(name)) {
            if leg
                .connection
                .is_some_and(|connection| reset.insert(connection.remote))
            {
                self.steps.push_back(Step::Reset(Box::new(leg.clone())));
            }
            if let (false, Some(place), Some(relay)) =
                (leg.is_lost, leg.listens_at(), self.recovery.relay_of(leg))
            {
                self.steps.push_back(Step::Probe(relay.ip(), place));
            }
        }
    }

    /// Schedules the messages that end these calls and subscriptions.
    fn part_from(&mut self, now: BootTime, names: Vec<Arc<str>>) {
        let (mut calls, mut subscriptions) = (Vec::new(), Vec::new());
        for name in names {
            if !self.book.give_up(&name) {
                let bye = self.book.get(&name).and_then(bye_over_tcp);
                self.steps.extend(bye.map(Box::new).map(Step::Send));
                self.end(&name, Ending::Connection);
            } else if self.book.get(&name).is_some_and(|leg| leg.event.is_some()) {
                subscriptions.push(name);
            } else {
                calls.push(name);
            }
        }
        // A phone must stop ringing before a replayed INVITE rings it again.
        calls.sort_by_key(|name| {
            self.book
                .get(name)
                .and_then(|leg| leg.ringing.as_ref()?.replay(now))
                .is_some()
        });
        self.farewells.begin(now, farewell::CALLS, calls);
        let first = now.after(farewell::SUBSCRIPTIONS_AFTER);
        self.farewells
            .begin(first, farewell::SUBSCRIPTIONS, subscriptions);
        self.settle(now);
    }

    fn end(&mut self, name: &str, ending: Ending) {
        let ended = self.book.end(name);
        if ended.is_some_and(|leg| leg.is_answered()) {
            self.steps.push_back(Step::Ended(ending));
        }
    }

    /// Whether the PBX sent a message; `None` if neither address is local.
    fn is_out(
        &mut self,
        &Copied {
            from, to, is_udp, ..
        }: &Copied,
    ) -> Option<bool> {
        let is_own = |address: SocketAddr| self.own.contains(&address.ip());
        match (is_own(from), is_own(to)) {
            // The port of a connection may be an ephemeral one, which a local client gets later.
            (true, false) | (false, true) if !is_udp => {}
            (true, false) => drop(self.ports.insert(from.port())),
            (false, true) => drop(self.ports.insert(to.port())),
            (false, false) => return None,
            (true, true) => {
                let is_pbx = |port| self.ports.contains(&port) || port == SIP_PORT;
                return Some(is_pbx(from.port()));
            }
        }
        Some(is_own(from))
    }
}

fn bye_over_tcp(leg: &Leg) -> Option<Sent> {
    Some(Sent {
        from: leg.own,
        to: leg.destination().filter(|_| leg.is_answered())?,
        is_udp: false,
        message: Message::parse(&leg.farewell(leg.own)).ok()?,
    })
}

#[cfg(test)]
mod tests;
