//! What the tracker does about the connections that died with a PBX: resets them, tries new ones, and tells phones that their call is lost.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use super::{Step, Tracker};
use crate::connection::{ProbeOutcome, TlsPeer, Transport};
use crate::devices::Registration;
use crate::leg::Leg;
use crate::leg_store::MAX_LEGS;
use crate::message::Message;
use crate::redial::{Destination, Party, Redial};
use crate::relay::OutgoingMessage;
use crate::resets::SocketPair;

/// By then a person has hung up a silent call.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_mins(15);

/// A connection for the relay to open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    /// The relay's address.
    pub from: IpAddr,
    /// The port of a phone or trunk.
    pub to: SocketAddr,
    /// With TLS the relay connects to the PBX too.
    pub tls: Option<Box<TlsPeer>>,
}

impl Tracker {
    /// Whether the relay has a use for a TCP connection with this address.
    pub fn accepts_tcp_from(&self, remote: IpAddr) -> bool {
        self.role.is_active
            && (self.addresses.local_ips.contains(&remote) || self.store.has_tcp_leg(remote))
    }

    /// For a connection that comes to the relay, if the relayed legs of that address have TLS.
    pub fn tls_peer_at(&self, remote: IpAddr) -> Option<Box<TlsPeer>> {
        let relayed = self.store.iter().filter(|leg| leg.relay_dialog.is_some());
        relayed
            .filter(|leg| leg.next_hop.ip() == remote)
            .find_map(Leg::tls_peer)
    }

    /// The result of [`Step::Probe`].
    pub fn on_probed(&mut self, now: BootTime, address: SocketAddr, outcome: ProbeOutcome) {
        self.recovery.on_probed(now, address, outcome);
    }

    /// The connections that this node has at its service addresses.
    pub fn set_connections(&mut self, mut connections: Vec<SocketPair>) {
        connections.retain(|(_, remote)| !self.addresses.local_ips.contains(&remote.ip()));
        if self.role.is_active && self.resets.set_connections(connections) {
            self.store.force_batch();
        }
    }

    /// Resets the dead connections, and tries the ports of the phones whose calls may be recovered.
    pub(super) fn look_for_phones(&mut self, now: BootTime, orphaned: &[Arc<str>]) {
        let pairs = |is_answered| {
            let legs = orphaned.iter().filter_map(|name| self.store.get(name));
            let pair = |leg: &Leg| {
                leg.connection
                    .map(|it| (SocketAddr::new(leg.local_address.ip(), it.port), it.remote))
            };
            legs.filter(|leg| leg.is_answered() == is_answered)
                .filter_map(pair)
                .collect()
        };
        self.resets.begin(now, pairs(true), pairs(false));
        self.probe_recovering();
    }

    pub(super) fn probe_recovering(&mut self) {
        self.probe(|leg| leg.is_recovering && !leg.is_lost);
    }

    /// The PBX cannot open a TLS connection to the relay, and a trunk's firewall may not. So the relay opens again those that have closed.
    pub(super) fn keep_connections(&mut self, now: BootTime) {
        self.unnotified
            .retain(|(since, _)| now.since(*since) < NOTIFICATION_TIMEOUT);
        if self.role.is_active {
            self.probe(|leg| {
                leg.uses(Transport::Tls) && leg.relay_dialog.is_some() && !leg.is_postponed
            });
        }
    }

    fn probe(&mut self, is_wanted: impl Fn(&Leg) -> bool) {
        let mut seen = BTreeSet::new();
        let legs = self.store.iter().filter(|leg| is_wanted(leg));
        let probes = legs.filter_map(|leg| self.recovery.probe(leg));
        self.steps
            .extend(probes.filter(|it| seen.insert(it.to)).map(Step::Probe));
    }

    pub(super) fn on_registered(&mut self, now: BootTime, registration: &Registration) {
        if !self.role.is_active {
            return;
        }
        self.store.on_registered(registration);
        self.recovery.on_registered(now);
        self.on_callee_registered(registration);
        self.unnotified.retain_mut(|(_, leg)| {
            let is_back = registration.is_of(leg);
            if let Some(connection) = leg.connection.as_mut().filter(|_| is_back) {
                connection.new_remote = Some(registration.remote);
                self.steps.extend(end_on_new_connection(leg));
            }
            !is_back
        });
    }

    /// Ends the dialog of a leg with a connection, now or when its phone is back.
    pub(super) fn notify_phone(&mut self, now: BootTime, mut leg: Leg) {
        self.steps.extend(bye_to_own_port(&leg));
        if leg.relay_dialog.is_some() {
            return;
        }
        if leg.connection.is_some_and(|it| it.new_remote.is_some()) {
            self.steps.extend(end_on_new_connection(&leg));
        } else if self.unnotified.len() < MAX_LEGS {
            leg.snapshot = leg.snapshot.map(|it| Arc::new(it.for_playback()));
            self.unnotified.push_back((now, leg));
        }
    }
}

/// The PBX sends no BYE in a dialog that it does not know, but it can replace that dialog and hang up.
fn end_on_new_connection(leg: &Leg) -> Option<Step> {
    bye_on_websocket(leg).or_else(|| {
        let party = Party::replaced(leg, leg.connection?.new_remote?, false)
            .filter(|it| !it.is_too_long())?;
        Some(Step::Dial(Box::new(Redial::without_state(
            leg,
            party,
            Destination::Hangup,
        ))))
    })
}

/// A websocket passes the sidecar's proxy.
pub(super) fn bye_on_websocket(leg: &Leg) -> Option<Step> {
    let remote = leg
        .connection?
        .new_remote
        .filter(|it| it.ip().is_loopback() && leg.uses(Transport::Websocket))?;
    Some(Step::SendOnWebsocket(
        remote,
        leg.teardown_message(leg.local_address),
    ))
}

pub(super) fn bye_to_own_port(leg: &Leg) -> Option<Step> {
    Some(Step::Send(Box::new(OutgoingMessage {
        from: leg.local_address,
        to: leg.destination()?,
        is_udp: false,
        tls: leg.tls_peer(),
        message: Message::parse(&leg.teardown_message(leg.local_address)).ok()?,
    })))
}
