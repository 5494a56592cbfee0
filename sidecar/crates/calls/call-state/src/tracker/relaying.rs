//! Decides which messages pass the [relay](crate::relay), and what a phone is answered in the *gap* between the promotion and the return of its call.
//!
//! A 481 would make the phone hang up. The new PBX gives that answer to a request in an old dialog, so the fence holds back all its 481s while such
//! dialogs exist. Their captured requests are handled here, and the 481s for all other dialogs are sent again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use pbx_core::BootTime;
use pbx_fence_requests::HOLD_481_TIME;

use super::{SIP_PORT, Step, Tracker};
use crate::address::tag;
use crate::dialog_tracker::CapturedMessage;
use crate::leg::{Leg, name};
use crate::message::{Message, StartLine};
use crate::recovery::RECOVERY_TIMEOUT;
use crate::relay::{OutgoingMessage, RelayDialog, UNKNOWN_DIALOG, accepts_own_request};
use crate::{sdp, transfer};

/// What the fence was asked for, since phones have dialogs that the PBX does not know.
#[derive(Debug, Default)]
pub(super) struct Gap {
    /// Until this time, peers may still return calls that belong to this node.
    pub(super) learning_until: Option<BootTime>,
    /// When the fence last began to hold back the PBX's 481 responses.
    held_481_at: Option<BootTime>,
    /// The ports whose REFERs it turns to the relay.
    turned_ports: BTreeSet<u16>,
    /// The legs that stay with a draining PBX, and its address for each.
    pub(super) draining: BTreeMap<String, SocketAddr>,
}

impl Gap {
    /// A fence begins to hold back 481s by itself when it opens.
    pub(super) fn on_promoted(&mut self, now: BootTime, is_fenced: bool) {
        self.learning_until = Some(now.after(RECOVERY_TIMEOUT));
        self.draining.clear();
        self.held_481_at = is_fenced.then_some(now);
    }

    fn is_learning(&self, now: BootTime) -> bool {
        self.learning_until.is_some_and(|until| now < until)
    }
}

impl Tracker {
    /// Handles a datagram on the relay's port.
    pub fn on_datagram(&mut self, now: BootTime, from: SocketAddr, bytes: &[u8]) {
        self.on_relayed(now, from, true, bytes);
    }

    /// Handles a message on one of the relay's TCP connections.
    pub fn on_tcp_message(&mut self, now: BootTime, from: SocketAddr, bytes: &[u8]) {
        self.on_relayed(now, from, false, bytes);
    }

    fn on_relayed(&mut self, now: BootTime, from: SocketAddr, is_udp: bool, bytes: &[u8]) {
        let relay = self
            .recovery
            .any_relay(from)
            .filter(|_| self.role.is_active);
        let Some(local) = relay else { return };
        let Ok(message) = Message::parse(bytes) else {
            // A keepalive is only line ends.
            self.refused.malformed += u64::from(!bytes.trim_ascii().is_empty());
            return;
        };
        let captured = CapturedMessage {
            is_outgoing: false,
            is_udp,
            local,
            remote: from,
            message,
        };
        // A PBX bound to the wildcard address sends from the route's preferred source address.
        let is_pbx =
            self.recovery.is_relay_ip(from) || self.addresses.local_ips.contains(&from.ip());
        let is_handled = if is_pbx {
            self.on_pbx_message(now, from, &captured.message)
        } else if self.addresses.refuses(&captured) {
            true
        } else if let Some(pbx) = self.turned_from(now, &captured) {
            self.on_turned_request(now, &captured, pbx);
            true
        } else {
            self.on_phone_message(now, &captured)
        };
        if !is_handled {
            self.reject_unknown(now, &captured, is_pbx);
        }
    }

    /// The PBX's address to which a request was sent, if the fence has turned it here. It turns all REFERs, since one in a dialog that the PBX knows
    /// may name a recovered one. It turns INVITEs while new calls have to wait.
    fn turned_from(&self, now: BootTime, request: &CapturedMessage) -> Option<SocketAddr> {
        let message = &request.message;
        if !request.is_udp || !request.remote.is_ipv4() || !self.recovery.is_fenced() {
            return None;
        }
        let at_port = |port| SocketAddr::new(request.local.ip(), port);
        if message.is_request("INVITE") {
            return self.new_calls.port(now).map(at_port);
        }
        let port = self.gap.turned_ports.first().copied().unwrap_or(SIP_PORT);
        let known = self.leg_of_phone(message).map(|leg| leg.local_address);
        message
            .is_request("REFER")
            .then(|| known.unwrap_or(at_port(port)))
    }

    fn on_turned_request(&mut self, now: BootTime, request: &CapturedMessage, pbx: SocketAddr) {
        let mut request = CapturedMessage {
            local: pbx,
            ..request.clone()
        };
        if !self.on_phone_message(now, &request)
            && let Some(relay) = self.recovery.relay_near(pbx, request.remote)
        {
            self.translate_replaces(&mut request.message);
            self.pass_on(now, request, SocketAddr::new(relay.ip(), pbx.port()));
        }
    }

    /// The PBX refuses a transfer to a call that is not back yet, since it does not know that name.
    fn translate_replaces(&self, message: &mut Message) {
        let name = transfer::replaced_leg(message).filter(|it| !self.recovery.is_pending(it));
        if let Some(leg) = name.and_then(|it| self.store.get(&it)) {
            transfer::translate_replaces(message, leg);
        }
    }

    /// Returns whether a captured message belongs to a dialog that the PBX does not know. A phone responds to the PBX's port, and sends its requests there
    /// until it learns the relay's Contact.
    pub(super) fn relay_captured(&mut self, now: BootTime, captured: &CapturedMessage) -> bool {
        if !self.role.is_active {
            return false;
        }
        if !captured.is_udp {
            self.on_bye_past_relay(captured);
            return self.recovery.is_forced_bye(now, &mut self.store, captured);
        }
        if captured.is_outgoing {
            let is_481 = captured.message.start == StartLine::Response(481);
            if is_481 {
                let bye = self.bye_for_draining_leg(captured);
                self.steps.extend(bye.map(|it| Step::Send(Box::new(it))));
                self.on_pbx_481(now, captured);
            }
            return is_481;
        }
        !self.addresses.refuses(captured) && self.on_phone_message(now, captured)
    }

    /// A peer may send its BYE on a connection with the PBX itself, whose 481 ends the call for that peer alone.
    fn on_bye_past_relay(&mut self, captured: &CapturedMessage) {
        if captured.message.is_request("BYE")
            && !captured.is_outgoing
            && let Some(leg) = self.leg_of_phone(&captured.message).cloned()
        {
            self.recovery.hang_up_channel(&leg);
        }
    }

    /// A phone with an outbound proxy sends each request to the active, whose 481 ends the call for that phone. The draining PBX would keep it for
    /// ever, so it gets a BYE in the phone's place.
    fn bye_for_draining_leg(&self, refusal: &CapturedMessage) -> Option<OutgoingMessage> {
        let (call_id, to) = (refusal.message.get("call-id")?, refusal.message.get("to")?);
        let (cseq, _) = refusal
            .message
            .cseq()
            .filter(|it| ["BYE", "INVITE", "UPDATE"].contains(&it.1))?;
        let pbx = *self.gap.draining.get(&name(call_id, tag(to)?))?;
        let relay = self.recovery.relay_near(refusal.local, pbx)?;
        let mut bye = refusal.message.with_only(&["from", "to", "call-id"]);
        bye.set_request("BYE", &format!("sip:{pbx}"));
        bye.set("cseq", format!("{} BYE", cseq.saturating_add(1)));
        bye.set(
            "via",
            format!(
                "SIP/2.0/UDP {relay};rport;branch=z9hG4bK{}-{cseq}",
                tag(to)?
            ),
        );
        bye.set("max-forwards", "70");
        Some(OutgoingMessage {
            from: relay,
            to: pbx,
            is_udp: true,
            tls: None,
            message: bye,
        })
    }

    /// Sends a 481 that the fence may have held back, unless its dialog goes on or may still become known.
    fn on_pbx_481(&mut self, now: BootTime, captured: &CapturedMessage) {
        // The kernel's timeout began a little later than this node's.
        let may_be_held = |at| now.since(at) < HOLD_481_TIME * 2;
        let message = &captured.message;
        let (Some(call_id), Some(to)) = (message.get("call-id"), message.get("to")) else {
            return;
        };
        if !self.gap.held_481_at.is_some_and(may_be_held) {
            return;
        }
        let name = name(call_id, tag(to).unwrap_or_default());
        let goes_on = match self.store.get(&name) {
            Some(leg) => {
                leg.is_answered()
                    && !leg.is_lost
                    && (leg.relay_dialog.is_some() || !self.store.is_local(&name))
            }
            None => self.gap.is_learning(now),
        };
        if !goes_on {
            self.respond(captured, 481, UNKNOWN_DIALOG);
        }
    }

    /// When the fence is asked again to hold back 481s. If the sidecar dies, they pass after [`HOLD_481_TIME`].
    pub(super) fn next_481_hold(&self) -> Option<BootTime> {
        let has_old_dialogs =
            self.recovery.has_old_dialogs() || self.traffic_wait.postponed.is_some();
        let is_needed = self.role.is_active && has_old_dialogs;
        (self.gap.held_481_at)
            .filter(|_| is_needed)
            .map(|at| at.after(HOLD_481_TIME / 4))
    }

    pub(super) fn hold_481(&mut self, now: BootTime) {
        self.gap.held_481_at = Some(now);
        self.steps.push_back(Step::Hold481);
        self.turn_refers();
    }

    pub(super) fn turn_refers(&mut self) {
        let ports: BTreeSet<u16> = self.store.iter().filter_map(turned_port).collect();
        self.gap.turned_ports.extend(&ports);
        self.steps.extend(ports.into_iter().map(Step::TurnRefers));
    }

    /// Returns whether the message is handled: its leg is being taken over, or has been.
    fn on_phone_message(&mut self, now: BootTime, captured: &CapturedMessage) -> bool {
        if self.on_replacement_message(now, captured) {
            return true;
        }
        let leg = self
            .leg_of_phone(&captured.message)
            .filter(|it| !it.is_lost);
        let (Some(leg), Some((_, method))) = (leg, captured.message.cseq()) else {
            return false;
        };
        let (name, has_relay_dialog) = (leg.name(), leg.relay_dialog.is_some());
        let is_pending = self.recovery.is_pending(&name)
            || (self.recovery.is_enabled() && leg.is_postponed && leg.is_answered());
        let is_awaited = is_pending && !self.recovery.is_waiting(&name);
        if !is_awaited && !has_relay_dialog {
            return false;
        }
        match (&captured.message.start, method) {
            (StartLine::Request(_), "REFER") if !self.may_transfer(now) => {
                self.transfers.insert(name, captured);
            }
            (StartLine::Request(_), "REFER") if is_pending && !is_awaited => {
                self.respond(captured, 491, "Request Pending");
            }
            (StartLine::Request(_), "INVITE" | "UPDATE") if is_awaited => {
                self.respond(captured, 491, "Request Pending");
            }
            (StartLine::Request(_), "BYE") if is_awaited => {
                self.respond(captured, 200, "OK");
                self.store.end(&name);
                self.schedule_replication(now);
            }
            // The phone retransmits, and the request is relayed then.
            (StartLine::Request(_), _) if is_awaited => {}
            (&StartLine::Response(status), "INVITE") if is_awaited => {
                self.on_reinvite_response(now, captured, status);
            }
            _ => return self.forward_to_pbx(now, captured),
        }
        true
    }

    /// A phone refuses the re-INVITE with 491 while its own INVITE is unanswered, and with 500 while it waits for a dead PBX's ACK (RFC 3261, 14.2).
    /// The PBX would end the call. So over UDP neither is forwarded to the PBX, and its next retransmission goes out as a new request.
    fn on_reinvite_response(&mut self, now: BootTime, captured: &CapturedMessage, status: u16) {
        let Some(mut leg) = self.leg_of_phone(&captured.message).cloned() else {
            return;
        };
        let advertised = self.recovery.advertised_hop(&leg);
        if let Some(hop) = advertised.filter(|it| it.ip() == captured.remote.ip())
            && leg.relay_dialog.is_some()
        {
            match status {
                200..300 => {
                    leg.next_hop = hop;
                    self.store.upsert(leg.clone(), true);
                }
                491 | 500 => {}
                // Another device may have that address, and must not end the call.
                _ => return,
            }
        }
        // Without a relay dialog the response is to a request of the dead PBX.
        let Some(relayed) = self.recovery.relayed(&leg) else {
            return;
        };
        let is_current = relayed.is_current_attempt(&captured.message);
        let is_hidden = leg.is_udp && matches!(status, ..200 | 491 | 500);
        // A reliable provisional response needs the PBX's PRACK (RFC 3262).
        if is_current && (!is_hidden || captured.message.get("rseq").is_some()) {
            if self.forward_to_pbx(now, captured) && status >= 200 {
                self.recovery
                    .on_final_response(now, &mut self.store, &leg.name(), status);
                self.report_loss();
            }
        } else if status >= 200 {
            let ack = relayed.build_ack(&captured.message);
            self.steps.extend(ack.map(Box::new).map(Step::Send));
            if let Some(relay_dialog) = leg.relay_dialog.as_mut().filter(|_| is_current) {
                relay_dialog.bump_cseq();
                self.store.upsert(leg, true);
            }
        }
    }

    /// An attended transfer names a second call, so all calls have to be back.
    fn may_transfer(&self, now: BootTime) -> bool {
        self.recovery.bridged_at().is_some_and(|at| at <= now)
    }

    pub(super) fn release_transfers(&mut self, now: BootTime) {
        if self.may_transfer(now) {
            for captured in self.transfers.drain() {
                self.on_phone_message(now, &captured);
            }
        }
    }

    /// Handles a message of a call that the relay does not know.
    fn reject_unknown(&mut self, now: BootTime, captured: &CapturedMessage, is_pbx: bool) {
        self.refused.unknown += 1;
        let is_answerable =
            matches!(&captured.message.start, StartLine::Request(method) if **method != *"ACK");
        let is_in_dialog = captured
            .message
            .get("to")
            .is_some_and(|to| tag(to).is_some());
        if is_answerable
            && !(is_in_dialog && self.gap.is_learning(now))
            && (is_pbx || self.response_limiter.try_acquire(now))
        {
            self.respond(captured, 481, UNKNOWN_DIALOG);
        }
    }

    /// Responds from the port that the request came to.
    pub(super) fn respond(&mut self, request: &CapturedMessage, status: u16, reason: &str) {
        let relay = self.recovery.relay_near(request.local, request.remote);
        self.steps.extend(relay.map(|relay| {
            Step::Send(Box::new(OutgoingMessage {
                from: SocketAddr::new(relay.ip(), request.local.port()),
                to: request.remote,
                is_udp: request.is_udp,
                // A response opens no connection.
                tls: None,
                message: request.message.response(status, reason),
            }))
        }));
    }

    /// The leg whose phone has sent a message, by its old dialog.
    fn leg_of_phone(&self, message: &Message) -> Option<&Leg> {
        let (local, remote) = match message.start {
            StartLine::Request(_) => ("to", "from"),
            StartLine::Response(_) => ("from", "to"),
        };
        let name = name(message.get("call-id")?, tag(message.get(local)?)?);
        let leg = self.store.get(&name)?;
        (tag(message.get(remote)?) == Some(&leg.remote_tag)).then_some(leg)
    }

    /// Relays a message from this node's PBX to a phone. Returns false if it belongs to no leg.
    pub(super) fn on_pbx_message(
        &mut self,
        now: BootTime,
        pbx: SocketAddr,
        message: &Message,
    ) -> bool {
        if accepts_own_request(message) {
            return true;
        }
        let Some(mut leg) = self.recovery.leg_of(&mut self.store, pbx, message) else {
            self.send_after_ack(message);
            return false;
        };
        if message.is_request("INVITE") {
            self.recovery.on_relayed_invite(now, &leg, message);
        }
        let relayed = self.recovery.relayed(&leg);
        let Some(outgoing) = relayed.and_then(|it| it.from_pbx(message.clone())) else {
            return false;
        };
        let is_changed = |dialog: &mut Box<RelayDialog>| dialog.on_pbx_message(message);
        if leg.relay_dialog.as_mut().is_some_and(is_changed) {
            self.store.upsert(leg.clone(), true);
        }
        self.on_captured(
            now,
            &CapturedMessage {
                is_outgoing: true,
                is_udp: true,
                local: outgoing.from,
                remote: outgoing.to,
                message: outgoing.message.clone(),
            },
        );
        // A phone that gets both takes one for a retransmission. The address that accepts is used from then on.
        let is_reinvite = message.is_request("INVITE") && self.recovery.is_pending(&leg.name());
        if let Some(to) = self.recovery.advertised_hop(&leg).filter(|_| is_reinvite) {
            let copy = OutgoingMessage {
                to,
                ..outgoing.clone()
            };
            self.steps.push_back(Step::Send(Box::new(copy)));
        }
        let outgoing = self.replace_if_needed(now, &leg, (pbx, message), outgoing);
        self.steps.extend(outgoing.map(Box::new).map(Step::Send));
        self.send_after_ack(message);
        true
    }

    fn send_after_ack(&mut self, from_pbx: &Message) {
        if let Some((call_id, "ACK")) = from_pbx.call_id_and_method() {
            let request = self.recovery.after_ack.remove(call_id);
            self.steps.extend(request.map(Box::new).map(Step::Send));
        }
    }

    /// Relays a message from a phone's old dialog to this node's PBX. Returns false if the PBX has no dialog for it.
    fn forward_to_pbx(&mut self, now: BootTime, captured: &CapturedMessage) -> bool {
        let leg = self.leg_of_phone(&captured.message);
        let Some(relayed) = leg.and_then(|it| self.recovery.relayed(it)) else {
            return false;
        };
        let mut message = captured.message.clone();
        self.translate_replaces(&mut message);
        let (phone, port) = (captured.remote, captured.local.port());
        let Some(mut outgoing) = relayed.from_phone(phone, port, message) else {
            return false;
        };
        let body = &outgoing.message.body;
        let is_answer =
            matches!(outgoing.message.start, StartLine::Response(200..300)) && !body.is_empty();
        // The PBX starts the partner's music only for a hold that begins in a bridge.
        let is_early_hold = is_answer
            && sdp::is_any_hold(body) == Some(true)
            && sdp::is_valid_offer(body)
            && self
                .recovery
                .is_dialled_for_partner(&self.store, relayed.leg);
        let update = (is_early_hold || (is_answer && relayed.relay_dialog.is_renumbered))
            .then(|| (relayed.build_update(&outgoing), relayed.leg.clone()));
        if is_early_hold {
            outgoing.message.body = sdp::without_hold(body).into();
        }
        self.steps.push_back(Step::Send(Box::new(outgoing)));
        if let Some((update, mut leg)) = update
            && let Some(relay_dialog) = &mut leg.relay_dialog
        {
            relay_dialog.is_renumbered = false;
            let waiting = if is_early_hold {
                &mut self.recovery.holds
            } else {
                &mut self.recovery.after_ack
            };
            waiting.insert(relay_dialog.call_id.clone(), update);
            self.store.upsert(leg, true);
        }
        self.on_captured(now, captured);
        true
    }
}

/// Only an IPv4 packet can be given to the PBX with its sender's address.
fn turned_port(leg: &Leg) -> Option<u16> {
    let is_relayed = leg.relay_dialog.is_some() || leg.is_recovering;
    (is_relayed && leg.is_udp && leg.next_hop.is_ipv4()).then(|| leg.local_address.port())
}
