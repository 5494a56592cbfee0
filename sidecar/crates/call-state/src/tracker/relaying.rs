//! Decides which messages pass the [relay](crate::relay), and what a phone is answered in the *gap* between the promotion and the return of its call.
//!
//! A 481 would make the phone hang up. The new PBX gives that answer to a request in an old dialog, so the fence holds back all its 481s while such
//! dialogs exist. Their captured requests are handled here, and the 481s for all other dialogs are sent again.

use std::net::SocketAddr;

use pbx_core::BootTime;

use super::{Step, Tracker};
use crate::address::tag;
use crate::dialog_tracker::CapturedMessage;
use crate::leg::{Leg, name};
use crate::message::{Message, StartLine};
use crate::relay::{
    HOLD_481_TIME, OutgoingMessage, RelayDialog, UNKNOWN_DIALOG, accepts_own_update,
};
use crate::transfer;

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
        let is_pbx = self.recovery.is_relay_ip(from) || self.local_ips.contains(&from.ip());
        let handled = if is_pbx {
            self.on_pbx_message(now, from, &captured.message)
        } else {
            self.on_phone_message(now, &captured)
        };
        if handled.is_none() {
            self.reject_unknown(now, &captured, is_pbx);
        }
    }

    /// Returns whether a captured message belongs to a dialog that the PBX does not know. A phone responds to the PBX's port, and sends its requests there
    /// until it learns the relay's Contact.
    pub(super) fn relay_captured(&mut self, now: BootTime, captured: &CapturedMessage) -> bool {
        if !captured.is_udp || !self.role.is_active {
            return false;
        }
        if captured.is_outgoing {
            let is_481 = captured.message.start == StartLine::Response(481);
            if is_481 {
                self.on_pbx_481(now, captured);
            }
            return is_481;
        }
        self.on_phone_message(now, captured).is_some()
    }

    /// Sends a 481 that the fence may have held back, unless its dialog goes on or may still become known.
    fn on_pbx_481(&mut self, now: BootTime, captured: &CapturedMessage) -> Option<()> {
        // The kernel's timeout began a little later than this node's.
        self.held_481_at
            .filter(|at| now.since(*at) < HOLD_481_TIME * 2)?;
        let message = &captured.message;
        let pbx_tag = tag(message.get("to")?).unwrap_or_default();
        let name = name(message.get("call-id")?, pbx_tag);
        let goes_on = match self.store.get(&name) {
            Some(leg) => {
                leg.is_answered()
                    && !leg.is_lost
                    && (leg.relay_dialog.is_some() || !self.store.is_local(&name))
            }
            None => self.learning_until.is_some_and(|until| now < until),
        };
        if !goes_on {
            self.respond(captured, 481, UNKNOWN_DIALOG);
        }
        Some(())
    }

    /// When the fence is asked again to hold back 481s. If the sidecar dies, they pass after [`HOLD_481_TIME`].
    pub(super) fn next_481_hold(&self) -> Option<BootTime> {
        let has_old_dialogs =
            self.recovery.has_old_dialogs() || self.traffic_wait.postponed.is_some();
        let is_needed = self.role.is_active && has_old_dialogs;
        self.held_481_at
            .filter(|_| is_needed)
            .map(|at| at.after(HOLD_481_TIME / 4))
    }

    pub(super) fn hold_481(&mut self, now: BootTime) {
        self.held_481_at = Some(now);
        self.steps.push_back(Step::Hold481);
    }

    /// `None` unless the message's leg is being taken over, or has been.
    fn on_phone_message(&mut self, now: BootTime, captured: &CapturedMessage) -> Option<()> {
        let leg = self
            .leg_of_phone(&captured.message)
            .filter(|leg| !leg.is_lost)?;
        let (name, has_relay_dialog) = (leg.name(), leg.relay_dialog.is_some());
        let is_awaited = self.recovery.is_pending(&name)
            || (self.recovery.is_enabled() && leg.is_postponed && leg.is_answered());
        (is_awaited || has_relay_dialog).then_some(())?;
        match (&captured.message.start, captured.message.cseq()?.1) {
            (StartLine::Request(_), "REFER") if !self.may_transfer(now) => {
                self.transfers.insert(name, captured);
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
            _ => self.forward_to_pbx(now, captured)?,
        }
        Some(())
    }

    /// A phone refuses the re-INVITE with 491 while its own INVITE is unanswered, and with 500 while it waits for a dead PBX's ACK (RFC 3261, 14.2).
    /// The PBX would end the call. So over UDP neither is forwarded to the PBX, and its next retransmission goes out as a new request.
    fn on_reinvite_response(
        &mut self,
        now: BootTime,
        captured: &CapturedMessage,
        status: u16,
    ) -> Option<()> {
        let mut leg = self.leg_of_phone(&captured.message)?.clone();
        let relayed = self.recovery.relayed(&leg)?;
        let is_current = relayed.is_current_attempt(&captured.message);
        let is_hidden = leg.is_udp && matches!(status, ..200 | 491 | 500);
        // A reliable provisional response needs the PBX's PRACK (RFC 3262).
        if is_current && (!is_hidden || captured.message.get("rseq").is_some()) {
            self.forward_to_pbx(now, captured)?;
            if status >= 200 {
                self.recovery.on_final_response(now, &leg.name(), status);
                self.report_loss();
            }
        } else if status >= 200 {
            let ack = relayed.build_ack(&captured.message)?;
            self.steps.push_back(Step::Send(Box::new(ack)));
            if is_current {
                leg.relay_dialog.as_mut()?.bump_cseq();
                self.store.upsert(leg, true);
            }
        }
        Some(())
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
        let is_learning = self.learning_until.is_some_and(|until| now < until);
        if is_answerable
            && !(is_in_dialog && is_learning)
            && (is_pbx || self.response_limiter.try_acquire(now))
        {
            self.respond(captured, 481, UNKNOWN_DIALOG);
        }
    }

    /// Responds from the port that the request came to.
    fn respond(&mut self, request: &CapturedMessage, status: u16, reason: &str) {
        let relay = self.recovery.relay_near(request.local, request.remote);
        self.steps.extend(relay.map(|relay| {
            Step::Send(Box::new(OutgoingMessage {
                from: SocketAddr::new(relay.ip(), request.local.port()),
                to: request.remote,
                is_udp: request.is_udp,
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

    /// Relays a message from this node's PBX to a phone.
    fn on_pbx_message(&mut self, now: BootTime, pbx: SocketAddr, message: &Message) -> Option<()> {
        if accepts_own_update(message) {
            return Some(());
        }
        let mut leg = self.recovery.leg_of(&mut self.store, pbx, message)?;
        let relayed = self.recovery.relayed(&leg)?;
        let outgoing = relayed.from_pbx(message.clone())?;
        let mut relay_dialog = leg.relay_dialog.take();
        let is_changed = |dialog: &mut Box<RelayDialog>| dialog.on_pbx_message(message);
        if relay_dialog.as_mut().is_some_and(is_changed) {
            leg.relay_dialog = relay_dialog;
            self.store.upsert(leg, true);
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
        self.steps.push_back(Step::Send(Box::new(outgoing)));
        Some(())
    }

    /// Relays a message from a phone's old dialog to this node's PBX.
    fn forward_to_pbx(&mut self, now: BootTime, captured: &CapturedMessage) -> Option<()> {
        let relayed = self
            .recovery
            .relayed(self.leg_of_phone(&captured.message)?)?;
        let mut message = captured.message.clone();
        let replaced = transfer::replaced_leg(&message).and_then(|name| self.store.get(&name));
        if let Some(replaced) = replaced {
            transfer::translate_replaces(&mut message, replaced);
        }
        let outgoing = relayed.from_phone(captured.remote, captured.local.port(), message)?;
        let is_answer = matches!(outgoing.message.start, StartLine::Response(200..300))
            && !outgoing.message.body.is_empty();
        let update = (is_answer && relayed.relay_dialog.is_renumbered)
            .then(|| (relayed.build_update(&outgoing), relayed.leg.clone()));
        self.steps.push_back(Step::Send(Box::new(outgoing)));
        if let Some((update, mut leg)) = update {
            self.steps.push_back(Step::Send(Box::new(update)));
            leg.relay_dialog.as_mut()?.is_renumbered = false;
            self.store.upsert(leg, true);
        }
        self.on_captured(now, captured);
        Some(())
    }
}
