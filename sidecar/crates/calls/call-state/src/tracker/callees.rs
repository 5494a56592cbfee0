//! The phones that a dead PBX was ringing. Each gets a CANCEL, and its caller is held back until it has stopped: it may have answered in the gap.
//!
//! Such a phone repeats its 200 for 32 s (RFC 3261, 13.3.1.4). That is acknowledged, and the phone is connected with its caller or released.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use super::{Step, Tracker, connections};
use crate::address::{socket_address, tag};
use crate::connection::Transport;
use crate::devices::Registration;
use crate::dialog_tracker::{CapturedMessage, late_dialog};
use crate::give_up::Unconnected;
use crate::leg::{Leg, name};
use crate::message::{Message, StartLine, to_bytes};
use crate::relay::{OutgoingMessage, ack};

/// For a response to the CANCEL, which is sent twice in that time.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(1);
/// From that response until the INVITE's. A 200 is repeated at least every 4 s.
const FINAL_TIMEOUT: Duration = Duration::from_millis(4500);
/// A phone that no CANCEL reaches goes on ringing, and may be picked up this much later.
const RINGING_TIMEOUT: Duration = Duration::from_mins(3);
/// How long after a PBX's end a 200 may be for an INVITE that no node has seen.
const STRAY_TIME: Duration = Duration::from_secs(40);
/// A running PBX has acknowledged a 200 before its first retransmission.
const STRAY_DELAY: Duration = Duration::from_millis(400);
const MAX_STRAYS: usize = 1024;

#[derive(Debug)]
struct Callee {
    /// With the endpoint of its channel.
    leg: Leg,
    since: BootTime,
    /// Its caller is held back until then.
    until: Option<BootTime>,
}

#[derive(Debug, Default)]
pub(super) struct Callees {
    /// By Call-ID.
    ringing: BTreeMap<Box<str>, Callee>,
    /// The dialogs that have been acknowledged, by name and the phone's tag.
    acknowledged: BTreeSet<(String, Box<str>)>,
    /// When a 200 for an unknown INVITE was first seen, by Call-ID.
    strays: BTreeMap<Box<str>, BootTime>,
    lost_at: Option<BootTime>,
    /// The callers that are held back have changed.
    has_changed: bool,
}

impl Callees {
    /// Whether a phone that rang for the call with this linkedid may still answer.
    pub(super) fn holds_back(&self, linkedid: &str) -> bool {
        let mut open = self.ringing.values().filter(|it| it.until.is_some());
        open.any(|it| {
            it.leg
                .ringing_channel()
                .is_some_and(|it| *it.linkedid == *linkedid)
        })
    }

    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.ringing.values().filter_map(|it| it.until).min()
    }

    /// Forgets what can no longer matter.
    pub(super) fn expire(&mut self, now: BootTime) {
        self.ringing
            .retain(|_, it| it.until.is_some() || now.since(it.since) < RINGING_TIMEOUT);
        if self.ringing.is_empty() && !self.expects_strays(now) {
            *self = Self::default();
        }
    }

    fn expects_strays(&self, now: BootTime) -> bool {
        self.lost_at.is_some_and(|at| now.since(at) < STRAY_TIME)
    }

    /// Any one phone is enough for a caller to ring again.
    fn release(&mut self, call_id: &str, is_for_all: bool) {
        let Some(callee) = self.ringing.get_mut(call_id) else {
            return;
        };
        (callee.until, self.has_changed) = (None, true);
        let linkedid = |it: &Callee| it.leg.ringing_channel().map(|it| it.linkedid.clone());
        let own = linkedid(callee).filter(|_| is_for_all);
        for other in self.ringing.values_mut() {
            if own.is_some() && !other.leg.is_udp && linkedid(other) == own {
                other.until = None;
            }
        }
    }

    /// Whether this 200 is the retransmission of one that the running PBX has not acknowledged.
    fn is_stray(&mut self, now: BootTime, call_id: &str) -> bool {
        if !self.expects_strays(now) || self.strays.len() >= MAX_STRAYS {
            return false;
        }
        now.since(*self.strays.entry(call_id.into()).or_insert(now)) >= STRAY_DELAY
    }
}

/// How this node knows of a phone's 200.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Answer {
    Seen,
    /// It would have gone to the dead node. Most likely the phone has only rung.
    Assumed,
}

impl Tracker {
    /// Notes the callees among the legs of a dead PBX.
    pub(super) fn watch_callees(&mut self, now: BootTime, lost: &[Arc<str>]) {
        (self.callees.lost_at, self.callees.has_changed) = (Some(now), true);
        let legs = || lost.iter().filter_map(|name| self.store.get(name));
        let callees = || legs().filter(|leg| leg.ringing.as_ref().is_some_and(|it| it.is_callee()));
        // A caller whose phones have all lost their connections would find nobody to ring. A queue keeps trying by itself.
        let is_away = |leg: &Leg| leg.connection.is_some_and(|it| !it.is_trunk);
        let linkedid = |leg: &Leg| leg.ringing_channel().map(|it| it.linkedid.clone());
        let queued = legs().filter_map(Leg::linkedid_in_queue).map(Box::from);
        let reached = callees().filter(|leg| !is_away(leg)).filter_map(linkedid);
        let can_go_on: BTreeSet<_> = reached.chain(queued).collect();
        for mut leg in callees().cloned() {
            let waits = linkedid(&leg).is_some_and(|it| !can_go_on.contains(&it));
            let timeout = match () {
                () if waits => Some(self.recovery.settings.reconnect_timeout),
                () => leg.is_udp.then_some(CANCEL_TIMEOUT),
            };
            leg.endpoint = leg.ringing_channel().map(|it| it.endpoint.clone());
            let callee = Callee {
                since: now,
                until: timeout
                    .filter(|_| leg.endpoint.is_some())
                    .map(|it| now.after(it)),
                leg,
            };
            self.callees
                .ringing
                .insert(callee.leg.call_id.clone(), callee);
        }
    }

    /// Tells the recovery which answered callers have to wait.
    pub(super) fn hold_callers_back(&mut self, now: BootTime) {
        let callees = &mut self.callees;
        if callees.next_deadline().is_some_and(|at| at <= now) {
            for callee in callees.ringing.values_mut() {
                callee.until.take_if(|at| *at <= now);
            }
            callees.has_changed = true;
        }
        if !std::mem::take(&mut callees.has_changed) {
            return;
        }
        let is_held = |leg: &&Leg| {
            let snapshot = leg.snapshot.as_ref().filter(|_| leg.application.is_some());
            leg.is_recovering && snapshot.is_some_and(|it| callees.holds_back(&it.linkedid))
        };
        let held = self
            .store
            .iter()
            .filter(is_held)
            .map(|leg| leg.name().into());
        let held = held.chain(self.callers.unacknowledged()).collect();
        self.recovery.hold_back(now, held);
        self.callers.review_at(now);
    }

    /// The caller that the sidecar has answered has sent its ACK, or is no longer waited for.
    pub(super) fn on_caller_acknowledged(&mut self) {
        self.callees.has_changed = true;
    }

    /// A phone that rang when its connection ended can be called again.
    pub(super) fn on_callee_registered(&mut self, registration: &Registration) {
        let callees = self.callees.ringing.values_mut();
        let mut back = Vec::new();
        for leg in callees
            .map(|it| &mut it.leg)
            .filter(|leg| registration.is_of(leg))
        {
            if let Some(connection) = leg.connection.as_mut().filter(|it| it.new_remote.is_none()) {
                connection.new_remote = Some(registration.remote);
                self.steps.extend(connections::bye_on_websocket(leg));
                back.push(leg.call_id.clone());
            }
        }
        for call_id in back {
            self.callees.release(&call_id, true);
        }
    }

    /// Returns whether the message is a 200 for a dead PBX, and needs no other handling.
    pub(super) fn on_callee_message(&mut self, now: BootTime, captured: &CapturedMessage) -> bool {
        let message = &captured.message;
        let Some((call_id, method)) = message.call_id_and_method() else {
            return false;
        };
        let callee = self.callees.ringing.get_mut(call_id);
        match (&message.start, method, captured.is_outgoing, callee) {
            (StartLine::Request(_), "ACK", true, _) => drop(self.callees.strays.remove(call_id)),
            (StartLine::Response(200..), "CANCEL", false, Some(callee)) => {
                callee.until = callee.until.map(|_| callee.since.after(FINAL_TIMEOUT));
                let leg = callee.leg.clone();
                self.end_unseen_answer(now, &leg, captured);
            }
            (StartLine::Response(300..), "INVITE", false, Some(callee)) => {
                let leg = callee.leg.clone();
                let ack = self.ack_for_refusal(&leg, captured);
                self.steps.extend(ack.map(Box::new).map(Step::Send));
                self.callees.release(call_id, false);
            }
            (StartLine::Response(200..300), "INVITE", false, _) => {
                return self.on_answer(now, call_id, captured, Answer::Seen);
            }
            _ => {}
        }
        false
    }

    /// The final response goes to the address that the INVITE came from, which may be the dead node's own. So the phone is released as if it had
    /// answered. One that has not says 481.
    fn end_unseen_answer(&mut self, now: BootTime, callee: &Leg, response: &CapturedMessage) {
        // Asterisk's copy names the machine's own address also for a transport that is bound to another.
        let is_unseen = callee.is_udp
            && sent_by(&response.message).is_some_and(|it| it.ip() == callee.local_address.ip())
            && !self.recovery.is_relay_ip(callee.local_address);
        let Some(ringing) = callee.ringing.as_ref().filter(|_| is_unseen) else {
            return;
        };
        self.store.end(&name(&callee.call_id, ""));
        if let Some(message) = ringing.assumed_answer() {
            let answer = CapturedMessage {
                message,
                ..*response
            };
            self.on_answer(now, &callee.call_id, &answer, Answer::Assumed);
        }
        self.callees.release(&callee.call_id, false);
    }

    /// RFC 3261, 17.1.1.3.
    fn ack_for_refusal(&self, callee: &Leg, refusal: &CapturedMessage) -> Option<OutgoingMessage> {
        let ringing = callee.ringing.as_ref().filter(|_| refusal.is_udp)?;
        let mut message = Message::parse(&to_bytes(&ringing.teardown_message)).ok()?;
        let target = message.uri()?.to_owned();
        message.set_request("ACK", &target);
        message.set("cseq", format!("{} ACK", callee.cseq));
        message.set("to", refusal.message.get("to")?.to_owned());
        let relay = self.recovery.relay_of(callee)?;
        Some(OutgoingMessage {
            from: SocketAddr::new(relay.ip(), callee.local_address.port()),
            to: callee.next_hop,
            is_udp: true,
            tls: None,
            message,
        })
    }

    /// Returns whether the 200 is for a dead PBX's INVITE.
    fn on_answer(
        &mut self,
        now: BootTime,
        call_id: &str,
        answer: &CapturedMessage,
        kind: Answer,
    ) -> bool {
        let (message, ringing_name) = (&answer.message, name(call_id, ""));
        // Its turn comes with a later retransmission.
        if (self.store.get(&ringing_name)).is_some_and(|leg| !leg.is_lost) {
            return !self.store.is_local(&ringing_name);
        }
        let [Some(pbx_tag), Some(phone_tag)] =
            ["from", "to"].map(|it| message.get(it).and_then(tag))
        else {
            return false;
        };
        let dialog = (name(call_id, pbx_tag), phone_tag.into());
        let callee = self.callees.ringing.get(call_id).map(|it| it.leg.clone());
        let is_repeated = self.callees.acknowledged.contains(&dialog);
        let is_for_dead_pbx = match &callee {
            // A recovery's re-INVITE has a higher number.
            Some(leg) => message.cseq().is_some_and(|(number, _)| number == leg.cseq),
            None => is_repeated || self.is_stray(now, call_id, &dialog.0, answer),
        };
        let leg = is_for_dead_pbx.then(|| self.dialog_of_callee(callee.as_ref(), answer));
        let Some(leg) = leg.flatten() else {
            return false;
        };
        self.steps.extend(self.ack_for_answer(&leg, answer));
        if is_repeated || self.callees.acknowledged.len() >= MAX_STRAYS * 4 {
            return true;
        }
        // A second fork has the name of the first.
        let is_fork = self.store.get(&dialog.0).is_some();
        self.callees.acknowledged.insert(dialog);
        self.store.end(&ringing_name);
        let callee = callee.filter(|_| !message.body.is_empty());
        if is_fork {
            self.steps.push_back(Step::Teardown(Box::new(leg)));
        } else if let Err(reason) = self.connect(now, callee.as_ref(), &leg) {
            if self.recovery.is_enabled() && kind == Answer::Seen {
                self.steps.push_back(Step::Unconnected(reason));
            }
            let name = leg.name().into();
            self.store.upsert(leg, false);
            self.tear_down(now, vec![name]);
        }
        self.callees.release(call_id, true);
        self.schedule_replication(now);
        true
    }

    /// Whether a 200 is for an INVITE that no node has seen, and may be acknowledged now.
    fn is_stray(
        &mut self,
        now: BootTime,
        call_id: &str,
        name: &str,
        answer: &CapturedMessage,
    ) -> bool {
        answer.is_udp
            && self.store.get(name).is_none()
            && !self.dialogs.has_own_request(name)
            && self.callees.is_stray(now, call_id)
            && self.response_limiter.try_acquire(now)
    }

    fn dialog_of_callee(&self, callee: Option<&Leg>, answer: &CapturedMessage) -> Option<Leg> {
        let own = callee.and_then(|leg| leg.ringing.as_ref()?.own_invite.as_deref());
        let invite = Message::parse(&to_bytes(own.unwrap_or("INVITE sip:pbx SIP/2.0"))).ok()?;
        let mut leg = late_dialog(&invite, answer, &self.addresses.local_ips)?;
        leg.endpoint = callee.and_then(|it| it.endpoint.clone());
        if let (Some(new), Some(old)) = (&mut leg.connection, callee.and_then(|it| it.connection)) {
            (new.is_trunk, new.device, new.new_remote) =
                (old.is_trunk, old.device, Some(answer.remote));
        }
        Some(leg)
    }

    /// Only the PBX can send on a phone's TCP or TLS connection. Its INVITE with `Replaces` ends that dialog instead.
    fn ack_for_answer(&self, leg: &Leg, answer: &CapturedMessage) -> Option<Step> {
        let is_websocket = leg.uses(Transport::Websocket) && answer.remote.ip().is_loopback();
        if !leg.is_udp && !is_websocket {
            return None;
        }
        let relay = self.recovery.relay_of(leg).map(|it| it.ip());
        let source = SocketAddr::new(relay.unwrap_or(answer.local.ip()), leg.local_address.port());
        let as_udp = Leg {
            is_udp: true,
            ..leg.clone()
        };
        let ack = ack(&as_udp, source, &answer.message)?;
        Some(if is_websocket {
            Step::SendOnWebsocket(answer.remote, ack.message.bytes())
        } else {
            Step::Send(Box::new(ack))
        })
    }

    /// Only the Dial of a phone's own channel is known to do nothing between the answer and the bridge.
    fn connect(
        &mut self,
        now: BootTime,
        callee: Option<&Leg>,
        leg: &Leg,
    ) -> Result<(), Unconnected> {
        let channel = callee.and_then(Leg::ringing_channel);
        let channel = channel.ok_or(Unconnected::CalleeUnreachable)?;
        let dialled_by = channel.dialled_by.as_deref();
        let dialled_by = dialled_by.ok_or(Unconnected::NoDirectCaller)?;
        let leg = &Leg {
            snapshot: channel.snapshot.clone(),
            ..leg.clone()
        };
        if leg.sdp_origin.is_empty() || !self.recovery.can_connect(leg) {
            return Err(Unconnected::CalleeUnreachable);
        }
        if !(self.recovery).connect_answered(now, &mut self.store, dialled_by, leg) {
            self.answer_caller(now, dialled_by, leg)?;
        }
        self.probe_recovering();
        Ok(())
    }
}

/// The address in a response's first Via.
fn sent_by(response: &Message) -> Option<SocketAddr> {
    let (_, sent_by) = response.get("via")?.split(';').next()?.rsplit_once(' ')?;
    socket_address(&format!("sip:{sent_by}"))
}
