//! Gives each captured SIP message its direction, and offers it to the parts in turn: callers, callees, the relay, and then the dialogs.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use pbx_core::BootTime;
use pbx_fence_requests::RELAY_PORT;

use super::{SIP_PORT, Step, TeardownOutcome, Tracker};
use crate::dialog_tracker::CapturedMessage;
use crate::hep::HepPacket;
use crate::message::{Message, StartLine};

#[derive(Debug, Default)]
pub(super) struct Addresses {
    /// Those of this machine.
    pub(super) local_ips: BTreeSet<IpAddr>,
    pbx_ports: BTreeSet<u16>,
    senders: Vec<(ipnet::IpNet, bool)>,
}

impl Addresses {
    /// The PBX sees what the relay passes on at this machine's address, which its rules admit. So the relay applies them.
    pub(super) fn refuses(&self, captured: &CapturedMessage) -> bool {
        let sender = captured.remote.ip().to_canonical();
        let rule = self
            .senders
            .iter()
            .rfind(|(network, _)| network.contains(&sender));
        matches!(captured.message.start, StartLine::Request(_))
            && !sender.is_loopback()
            && !self.local_ips.contains(&sender)
            && rule.is_some_and(|(_, is_permit)| !is_permit)
    }

    /// Whether the PBX sent a message; `None` if neither address is local.
    fn is_from_pbx(
        &mut self,
        &HepPacket {
            from, to, is_udp, ..
        }: &HepPacket,
    ) -> Option<bool> {
        let is_local = |address: SocketAddr| self.local_ips.contains(&address.ip());
        match (is_local(from), is_local(to)) {
            // The port of a connection may be an ephemeral one, which a local client gets later.
            (true, false) | (false, true) if !is_udp => {}
            (true, false) => drop(self.pbx_ports.insert(from.port())),
            (false, true) => drop(self.pbx_ports.insert(to.port())),
            (false, false) => return None,
            (true, true) => {
                let is_pbx = |port| self.pbx_ports.contains(&port) || port == SIP_PORT;
                return Some(is_pbx(from.port()));
            }
        }
        Some(is_local(from))
    }
}

impl Tracker {
    /// Sets whose requests the PBX takes: networks, each with whether it is permitted. The last that has a sender counts.
    pub fn set_senders(&mut self, senders: Vec<(ipnet::IpNet, bool)>) {
        self.addresses.senders = senders;
    }

    /// Adds a port on which the PBX serves clients of this machine.
    pub fn add_port(&mut self, port: u16) {
        self.addresses.pbx_ports.insert(port);
    }

    /// Sets this machine's addresses, which give the direction of a captured message.
    pub fn set_local_ips(&mut self, local_ips: BTreeSet<IpAddr>) {
        self.addresses.local_ips = local_ips;
    }

    /// Handles a HEP packet; returns whether its source or destination is local.
    pub fn on_hep_packet(&mut self, now: BootTime, packet: &HepPacket) -> bool {
        let is_relay = |address: SocketAddr| {
            address.port() == RELAY_PORT && self.recovery.is_relay_ip(address)
        };
        // The relay already sees its own traffic.
        if is_relay(packet.from) || is_relay(packet.to) {
            return true;
        }
        let Some(is_outgoing) = self.addresses.is_from_pbx(packet) else {
            return false;
        };
        let (local, remote) = if is_outgoing {
            (packet.from, packet.to)
        } else {
            (packet.to, packet.from)
        };
        // A malformed message starts no call; Asterisk rejects it too.
        for message in packet.messages().flat_map(Message::parse) {
            let captured = CapturedMessage {
                is_outgoing,
                is_udp: packet.is_udp,
                local,
                remote,
                message,
            };
            if self.role.is_active {
                self.on_caller_message(now, &captured);
                if self.on_callee_message(now, &captured) {
                    continue;
                }
            }
            if self.relay_captured(now, &captured) {
                continue;
            }
            if let Some(registration) = self.dialogs.devices.on_message(&captured) {
                self.on_registered(now, &registration);
            }
            self.on_captured(now, &captured);
            self.recovery.on_captured(now, &mut self.store, &captured);
        }
        true
    }

    /// Handles a phone's response to a request sent from the sidecar's own port.
    pub fn on_response(&mut self, now: BootTime, response: &HepPacket) {
        if let Ok(message) = Message::parse(response.message) {
            let captured = CapturedMessage {
                is_outgoing: false,
                is_udp: response.is_udp,
                local: response.to,
                remote: response.from,
                message,
            };
            if !self.on_callee_message(now, &captured) {
                self.on_captured(now, &captured);
            }
        }
    }

    pub(super) fn on_captured(&mut self, now: BootTime, captured: &CapturedMessage) {
        let (is_active, ringing) = (self.role.is_active, self.store.ringing());
        self.recovery.on_request(captured);
        let ended = self.dialogs.on_message(
            &mut self.store,
            captured,
            &self.addresses.local_ips,
            is_active,
        );
        if ended.is_some_and(|leg| leg.is_lost && leg.is_answered()) {
            self.steps
                .push_back(Step::Ended(TeardownOutcome::Acknowledged));
        }
        let is_answer = matches!(captured.message.start, StartLine::Response(200..300));
        if self.store.ringing() < ringing && !is_answer {
            self.replicate_at_once(now);
        }
        self.schedule_replication(now);
    }
}
