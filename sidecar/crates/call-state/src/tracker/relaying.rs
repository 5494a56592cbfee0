//! Decides which messages pass the [relay](crate::relay), and what a phone is answered in the *gap* between the promotion and the return of its call.
//!
//! A 481 would make the phone hang up. The new PBX gives that answer to a request in an old dialog, so the fence holds the PBX's 481 back, and the
//! request's copy is handled here.

use std::net::SocketAddr;

use pbx_core::BootTime;

use super::{Step, Tracker};
use crate::address::tag;
use crate::leg::{Leg, name};
use crate::message::{Message, Start};
use crate::mirror::Heard;
use crate::relay::{Passage, Sent};
use crate::transfer;

impl Tracker {
    /// Handles a datagram on the relay's port.
    pub fn on_datagram(&mut self, now: BootTime, from: SocketAddr, bytes: &[u8]) {
        self.on_relayed(now, from, true, bytes);
    }

    /// Handles a message on one of the relay's TCP connections.
    pub fn on_streamed(&mut self, now: BootTime, from: SocketAddr, bytes: &[u8]) {
        self.on_relayed(now, from, false, bytes);
    }

    fn on_relayed(&mut self, now: BootTime, from: SocketAddr, is_udp: bool, bytes: &[u8]) {
        let relay = self
            .recovery
            .any_relay(from)
            .filter(|_| self.office.is_active);
        let Some(own) = relay else { return };
        let Ok(message) = Message::parse(bytes) else {
            // A keepalive is only line ends.
            self.refused.malformed += u64::from(!bytes.trim_ascii().is_empty());
            return;
        };
        let heard = Heard {
            is_out: false,
            is_udp,
            own,
            other: from,
            message,
        };
        // A PBX bound to the wildcard address sends from the route's preferred source address.
        let is_pbx = self.recovery.is_own(from) || self.own.contains(&from.ip());
        let handled = if is_pbx {
            self.on_pbx(now, from, &heard.message)
        } else {
            self.on_phone(now, &heard)
        };
        if handled.is_none() {
            self.refuse(now, &heard, is_pbx);
        }
    }

    /// Returns whether a copy belongs to a dialog that the PBX does not know. A phone responds to the PBX's port, and sends its requests there until
    /// it learns the relay's Contact.
    pub(super) fn relay_copy(&mut self, now: BootTime, heard: &Heard) -> bool {
        if !heard.is_udp || !self.office.is_active {
            return false;
        }
        if heard.is_out {
            return heard.message.start == Start::Answer(481);
        }
        self.on_phone(now, heard).is_some()
    }

    /// `None` unless the message's leg is being taken over, or has been.
    fn on_phone(&mut self, now: BootTime, heard: &Heard) -> Option<()> {
        let leg = self
            .leg_of_phone(&heard.message)
            .filter(|leg| !leg.is_lost)?;
        let (name, has_passage) = (leg.name(), leg.passage.is_some());
        let is_awaited = self.recovery.awaits(&name);
        (is_awaited || has_passage).then_some(())?;
        match (&heard.message.start, heard.message.sequence()?.1) {
            (Start::Request(_), "REFER") if !self.may_transfer(now) => {
                self.transfers.keep(name, heard);
            }
            (Start::Request(_), "INVITE" | "UPDATE") if is_awaited => {
                self.respond(heard, 491, "Request Pending");
            }
            (Start::Request(_), "BYE") if is_awaited => {
                self.respond(heard, 200, "OK");
                self.book.end(&name);
                self.settle(now);
            }
            // The phone retransmits, and the request is relayed then.
            (Start::Request(_), _) if is_awaited => {}
            (&Start::Answer(status), "INVITE") if is_awaited => {
                self.on_response_to_takeover(now, heard, status);
            }
            _ => self.pass_on(now, heard)?,
        }
        Some(())
    }

    /// A phone refuses the re-INVITE with 491 while its own INVITE is unanswered, and with 500 while it waits for a dead PBX's ACK (RFC 3261, 14.2).
    /// The PBX would end the call. So over UDP the PBX hears of neither, and its next retransmission goes out as a new request.
    fn on_response_to_takeover(&mut self, now: BootTime, heard: &Heard, status: u16) -> Option<()> {
        let mut leg = self.leg_of_phone(&heard.message)?.clone();
        let relayed = self.recovery.relayed(&leg)?;
        let is_current = relayed.has_asked(&heard.message);
        let is_hidden = leg.is_udp && matches!(status, ..200 | 491 | 500);
        // A reliable provisional response needs the PBX's PRACK (RFC 3262).
        if is_current && (!is_hidden || heard.message.get("rseq").is_some()) {
            self.pass_on(now, heard)?;
            if status >= 200 {
                self.recovery.on_answered(now, &leg.name(), status);
                self.tell_loss();
            }
        } else if status >= 200 {
            let ack = relayed.acknowledge(&heard.message)?;
            self.steps.push_back(Step::Send(Box::new(ack)));
            if is_current {
                leg.passage.as_mut()?.ask_again();
                self.book.take(leg, true);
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
            for heard in self.transfers.take() {
                self.on_phone(now, &heard);
            }
        }
    }

    /// Handles a message of a call that the relay does not know.
    fn refuse(&mut self, now: BootTime, heard: &Heard, is_pbx: bool) {
        self.refused.unknown += 1;
        let is_answerable =
            matches!(&heard.message.start, Start::Request(method) if **method != *"ACK");
        let is_in_dialog = heard.message.get("to").is_some_and(|to| tag(to).is_some());
        let is_learning = self.learning_until.is_some_and(|until| now < until);
        if is_answerable && !(is_in_dialog && is_learning) && (is_pbx || self.allowance.take(now)) {
            self.respond(heard, 481, "Call/Transaction Does Not Exist");
        }
    }

    /// Responds from the port that the request came to.
    fn respond(&mut self, request: &Heard, status: u16, reason: &str) {
        let relay = self.recovery.relay_near(request.own, request.other);
        self.steps.extend(relay.map(|relay| {
            Step::Send(Box::new(Sent {
                from: SocketAddr::new(relay.ip(), request.own.port()),
                to: request.other,
                is_udp: request.is_udp,
                message: request.message.answer(status, reason),
            }))
        }));
    }

    /// The leg whose phone has sent a message, by its old dialog.
    fn leg_of_phone(&self, message: &Message) -> Option<&Leg> {
        let (local, remote) = match message.start {
            Start::Request(_) => ("to", "from"),
            Start::Answer(_) => ("from", "to"),
        };
        let name = name(message.get("call-id")?, tag(message.get(local)?)?);
        let leg = self.book.get(&name)?;
        (tag(message.get(remote)?) == Some(&leg.remote_tag)).then_some(leg)
    }

    /// Relays a message from this node's PBX to a phone.
    fn on_pbx(&mut self, now: BootTime, pbx: SocketAddr, message: &Message) -> Option<()> {
        let mut leg = self.recovery.leg_of(&mut self.book, pbx, message)?;
        let relayed = self.recovery.relayed(&leg)?;
        let sent = relayed.from_pbx(message.clone())?;
        let mut passage = leg.passage.take();
        let is_described = |passage: &mut Box<Passage>| passage.on_described(&message.body);
        if passage.as_mut().is_some_and(is_described) {
            leg.passage = passage;
            self.book.take(leg, true);
        }
        self.on_heard(
            now,
            &Heard {
                is_out: true,
                is_udp: true,
                own: sent.from,
                other: sent.to,
                message: sent.message.clone(),
            },
        );
        self.steps.push_back(Step::Send(Box::new(sent)));
        Some(())
    }

    /// Relays a message from a phone's old dialog to this node's PBX.
    fn pass_on(&mut self, now: BootTime, heard: &Heard) -> Option<()> {
        let relayed = self.recovery.relayed(self.leg_of_phone(&heard.message)?)?;
        let mut message = heard.message.clone();
        let replaced = transfer::replaced(&message).and_then(|name| self.book.get(&name));
        if let Some(replaced) = replaced {
            transfer::translate(&mut message, replaced);
        }
        let sent = relayed.from_phone(heard.other, heard.own.port(), message)?;
        self.steps.push_back(Step::Send(Box::new(sent)));
        self.on_heard(now, heard);
        Some(())
    }
}
