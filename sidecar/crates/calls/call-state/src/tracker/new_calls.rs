//! Holds new calls back while the dead PBX's calls are dialled. Until those are back their groups are empty and their agents look free, so a new call
//! would pass a limit or ring a busy phone.
//!
//! The fence turns the INVITEs for one UDP port to the relay, and stops that by itself. The relay gives them to the PBX with their senders' addresses.
//! It drops the other INVITEs that it can read, which their senders repeat.

use std::net::SocketAddr;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_fence_requests::{DROP_INVITES_TIME, TURN_INVITES_TIME};

use super::{Step, Tracker};
use crate::address::tag;
use crate::dialog_tracker::CapturedMessage;
use crate::relay::OutgoingMessage;

/// From the last phone's answer until its channel has entered its queue, for which the sidecar's dialplan waits 200 ms.
const ENTRY_TIME: Duration = Duration::from_millis(250);
/// The kernel's timeout begins a little later than this node's.
const FENCE_MARGIN: Duration = Duration::from_secs(1);
/// Further INVITEs pass at once.
const MAX_HELD: usize = 256;

#[derive(Debug, Default)]
pub(super) struct NewCalls {
    /// The port whose INVITEs are turned, and until when.
    turned: Option<(u16, BootTime)>,
    /// Until when the others are dropped.
    drops_until: Option<BootTime>,
    /// In the order of their arrival.
    held: Vec<OutgoingMessage>,
}

impl NewCalls {
    pub(super) fn is_holding(&self) -> bool {
        self.turned.is_some() || self.drops_until.is_some()
    }

    /// The port to which an INVITE was sent that has come to the relay.
    pub(super) fn port(&self, now: BootTime) -> Option<u16> {
        let (port, until) = self.turned?;
        (now < until.after(FENCE_MARGIN)).then_some(port)
    }
}

impl Tracker {
    /// A PBX is lost. The relay cannot tell to which port a datagram was sent, so only that of most legs is turned.
    pub(super) fn hold_new_calls(&mut self, now: BootTime) {
        let is_holding = self.new_calls.turned.is_some_and(|(_, until)| now < until);
        if is_holding || !self.recovery.is_fenced() {
            return;
        }
        let legs = self.store.iter();
        let mut legs = legs
            .filter(|it| it.event.is_none() && !it.is_lost)
            .peekable();
        if legs.peek().is_some() && self.new_calls.drops_until.is_none_or(|until| until <= now) {
            self.new_calls.drops_until = Some(now.after(DROP_INVITES_TIME));
            self.steps.push_front(Step::DropInvites);
        }
        let legs = legs.filter(|leg| leg.is_udp && leg.next_hop.is_ipv4());
        let mut ports: Vec<u16> = legs.map(|leg| leg.local_address.port()).collect();
        ports.sort_unstable();
        let most = ports.chunk_by(PartialEq::eq).max_by_key(|it| it.len());
        // A datagram of the last time may still be on its way.
        if let Some(port) = self.new_calls.port(now).or(most.map(|it| it[0])) {
            self.new_calls.turned = Some((port, now.after(TURN_INVITES_TIME)));
            self.steps.push_front(Step::TurnInvites(port));
        }
    }

    /// Gives a request that the fence has turned to the PBX, at once unless it begins a call.
    pub(super) fn pass_on(&mut self, now: BootTime, request: CapturedMessage, pbx: SocketAddr) {
        let message = request.message;
        let is_new = message.is_request("INVITE") && message.get("to").and_then(tag).is_none();
        let outgoing = OutgoingMessage {
            from: request.remote,
            to: pbx,
            is_udp: true,
            tls: None,
            message,
        };
        let must_wait = self.new_calls_may_pass_at().is_some_and(|at| now < at);
        let held = &mut self.new_calls.held;
        if !is_new || !must_wait || held.len() == MAX_HELD {
            self.steps.push_back(Step::Replay(Box::new(outgoing)));
        } else if !held.contains(&outgoing) {
            held.push(outgoing);
        }
    }

    /// `None` unless INVITEs are turned.
    fn new_calls_may_pass_at(&self) -> Option<BootTime> {
        let (_, until) = self.new_calls.turned?;
        Some(self.calls_are_back_at().map_or(until, |at| at.min(until)))
    }

    fn calls_are_back_at(&self) -> Option<BootTime> {
        let is_waiting = self.traffic_wait.postponed.is_some() || !self.callers.is_empty();
        let finished_at = self.recovery.finished_at().filter(|_| !is_waiting);
        finished_at.map(|at| at.after(ENTRY_TIME))
    }

    /// When the fence is to stop dropping INVITEs, if that is before it does so by itself.
    fn dropping_ends_at(&self) -> Option<BootTime> {
        let until = self.new_calls.drops_until?;
        self.calls_are_back_at().filter(|at| *at < until)
    }

    pub(super) fn release_new_calls(&mut self, now: BootTime) {
        if self.new_calls_may_pass_at().is_some_and(|at| at <= now) {
            let held = self.new_calls.held.drain(..);
            self.steps.extend(held.map(Box::new).map(Step::Replay));
        }
        self.new_calls.drops_until.take_if(|until| *until <= now);
        if self.dropping_ends_at().is_some_and(|at| at <= now) {
            self.new_calls.drops_until = None;
            self.steps.push_back(Step::PassInvites);
        }
        if self.new_calls.port(now).is_none() {
            self.new_calls.turned = None;
        }
    }

    pub(super) fn next_release_of_new_calls(&self) -> Option<BootTime> {
        let has_held = !self.new_calls.held.is_empty();
        let release = self.new_calls_may_pass_at().filter(|_| has_held);
        release.into_iter().chain(self.dropping_ends_at()).min()
    }
}
