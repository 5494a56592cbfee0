//! Legs over TCP, TLS or websocket, whose connection dies with the PBX, and how their phones are reached again.
//!
//! ```text
//!  the phone listens on TCP                  ──► re-INVITE through the relay
//!  it listens on TLS, or registers again     ──► the PBX's own INVITE with Replaces (RFC 3891), if the phone has announced that
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::address::{entries, uri, user};
use crate::dialog_tracker::CapturedMessage;
use crate::leg::Leg;
use crate::leg_store::LegStore;
use crate::message::{Message, StartLine};
use crate::relay::is_dial_safe;

/// A transport with connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transport {
    /// Plain TCP, which the relay speaks too.
    Tcp,
    /// TLS, whose certificates only the PBX has.
    Tls,
    /// A websocket, with or without TLS. Its phone never listens.
    Websocket,
}

/// The connection that a phone uses for a dialog.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Connection {
    /// The transport.
    pub transport: Transport,
    /// The phone's end.
    pub remote: SocketAddr,
    /// The port of the other end: the PBX's, or the relay's.
    pub port: u16,
    /// The phone has announced `Supported: replaces`.
    #[serde(rename = "takesReplaces")]
    pub supports_replaces: bool,
}

impl Transport {
    /// The transport in the message's top Via, unless that is UDP or unknown.
    pub fn of(message: &Message) -> Option<Self> {
        let name = message
            .get("via")?
            .split('/')
            .nth(2)?
            .split_whitespace()
            .next()?;
        match &*name.to_ascii_uppercase() {
            "TCP" => Some(Self::Tcp),
            "TLS" => Some(Self::Tls),
            "WS" | "WSS" => Some(Self::Websocket),
            _ => None,
        }
    }

    fn parameter(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Tls => "tls",
            Self::Websocket => "ws",
        }
    }
}

/// Whether a phone's message announces `Replaces`.
pub(crate) fn supports_replaces(captured: &CapturedMessage) -> bool {
    let mut options = entries(captured.message.all("supported"));
    !captured.is_udp
        && !captured.is_outgoing
        && options.any(|option| option.eq_ignore_ascii_case("replaces"))
}

/// The dial string of an INVITE to the phone at `address`, and the value of its `Replaces`. The PBX uses its connection to that address if it has one.
pub(crate) fn replacing_invite(leg: &Leg, address: SocketAddr) -> Option<(String, String)> {
    let transport = leg
        .connection
        .filter(|connection| connection.supports_replaces)?
        .transport
        .parameter();
    let endpoint = leg.endpoint.as_deref()?;
    let user = user(&leg.remote_target)
        .map(|user| format!("{user}@"))
        .unwrap_or_default();
    let dialog = format!(
        "{};to-tag={};from-tag={}",
        leg.call_id, leg.remote_tag, leg.local_tag
    );
    let dial_string = format!("PJSIP/{endpoint}/sip:{user}{address};transport={transport}");
    (is_dial_safe(endpoint) && is_dial_safe(&user)).then_some((dial_string, dialog))
}

/// How far the search for a phone has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reachability {
    Pending,
    /// A REGISTER came from this address, and the PBX has not accepted it yet.
    Registering(SocketAddr),
    /// The relay has a connection to the phone.
    Relayed,
    /// The PBX reaches the phone at this address.
    Direct(SocketAddr),
    Unreachable,
}

/// The search for the phones of lost legs, by the name of the leg.
#[derive(Debug, Default)]
pub(crate) struct PhoneSearch(BTreeMap<Arc<str>, Reachability>);

impl PhoneSearch {
    pub(crate) fn begin(&mut self, name: Arc<str>) {
        self.0.insert(name, Reachability::Pending);
    }

    /// `None` for a leg over UDP.
    pub(crate) fn reachability(&self, name: &str) -> Option<&Reachability> {
        self.0.get(name)
    }

    pub(crate) fn is_pending(&self, name: &str) -> bool {
        self.reachability(name)
            .is_some_and(Reachability::is_pending)
    }

    /// A connection to `address` was accepted, or failed.
    pub(crate) fn on_probed(&mut self, store: &LegStore, address: SocketAddr, listens: bool) {
        for (leg, reachability) in self
            .pending(store)
            .filter(|(leg, _)| leg.listen_address() == Some(address))
        {
            if listens {
                *reachability = if leg.uses(Transport::Tcp) {
                    Reachability::Relayed
                } else {
                    Reachability::Direct(address)
                };
            } else if replacing_invite(leg, address).is_none() {
                *reachability = Reachability::Unreachable;
            }
        }
    }

    /// A REGISTER or its response. The call goes to the new connection, so the PBX must have accepted it for the leg's own endpoint, and its IP
    /// address, transport and Contact user must be the old ones.
    pub(crate) fn on_register(&mut self, store: &LegStore, captured: &CapturedMessage) {
        let named = |header| user(uri(captured.message.get(header)?));
        let (account, contact, transport) = (
            named("to"),
            named("contact"),
            Transport::of(&captured.message),
        );
        for (leg, reachability) in self.pending(store) {
            let is_same = leg.endpoint.as_deref() == account
                && leg.next_hop.ip() == captured.remote.ip()
                && transport.is_some_and(|new| leg.uses(new));
            if !is_same || replacing_invite(leg, captured.remote).is_none() {
                continue;
            }
            match (&captured.message.start, captured.is_outgoing) {
                (StartLine::Request(_), false) if user(&leg.remote_target) == contact => {
                    *reachability = Reachability::Registering(captured.remote);
                }
                (StartLine::Response(200), true)
                    if *reachability == Reachability::Registering(captured.remote) =>
                {
                    *reachability = Reachability::Direct(captured.remote);
                }
                _ => {}
            }
        }
    }

    fn pending<'a>(
        &'a mut self,
        store: &'a LegStore,
    ) -> impl Iterator<Item = (&'a Leg, &'a mut Reachability)> {
        let pending = self
            .0
            .iter_mut()
            .filter(|(_, reachability)| reachability.is_pending());
        pending.filter_map(|(name, reachability)| Some((store.get(name)?, reachability)))
    }
}

impl Reachability {
    fn is_pending(&self) -> bool {
        matches!(self, Self::Pending | Self::Registering(_))
    }
}
