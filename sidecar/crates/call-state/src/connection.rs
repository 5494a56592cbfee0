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
use crate::book::Book;
use crate::leg::Leg;
use crate::message::{Message, Start};
use crate::mirror::Heard;
use crate::relay::is_plain;
use crate::transfer::encoded;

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
    pub takes_replaces: bool,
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
pub(crate) fn takes_replaces(heard: &Heard) -> bool {
    let mut options = entries(heard.message.all("supported"));
    !heard.is_udp && !heard.is_out && options.any(|option| option.eq_ignore_ascii_case("replaces"))
}

/// The dial string of an INVITE that replaces the leg's dialog at the phone at `place`. The PBX uses its connection to that address if it has one.
pub(crate) fn replacing(leg: &Leg, place: SocketAddr) -> Option<String> {
    let transport = leg
        .connection
        .filter(|connection| connection.takes_replaces)?
        .transport
        .parameter();
    let endpoint = leg.endpoint.as_deref()?;
    let user = user(&leg.target)
        .map(|user| format!("{user}@"))
        .unwrap_or_default();
    let dialog = encoded(&format!(
        "{};to-tag={};from-tag={}",
        leg.call_id, leg.remote_tag, leg.local_tag
    ));
    (is_plain(endpoint) && is_plain(&user)).then(|| {
        format!("PJSIP/{endpoint}/sip:{user}{place};transport={transport}?Replaces={dialog}")
    })
}

/// How far the search for a phone has come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reach {
    Awaited,
    /// A REGISTER came from this address, and the PBX has not accepted it yet.
    Registering(SocketAddr),
    /// The relay has a connection to the phone.
    Relayed,
    /// The PBX reaches the phone at this address.
    At(SocketAddr),
    Never,
}

/// The search for the phones of lost legs, by the name of the leg.
#[derive(Debug, Default)]
pub(crate) struct Search(BTreeMap<Arc<str>, Reach>);

impl Search {
    pub(crate) fn begin(&mut self, name: Arc<str>) {
        self.0.insert(name, Reach::Awaited);
    }

    /// `None` for a leg over UDP.
    pub(crate) fn reach(&self, name: &str) -> Option<&Reach> {
        self.0.get(name)
    }

    pub(crate) fn is_open(&self, name: &str) -> bool {
        self.reach(name).is_some_and(Reach::is_open)
    }

    /// A connection to `place` was accepted, or failed.
    pub(crate) fn on_probed(&mut self, book: &Book, place: SocketAddr, listens: bool) {
        for (leg, reach) in self
            .open(book)
            .filter(|(leg, _)| leg.listens_at() == Some(place))
        {
            if listens {
                *reach = if leg.uses(Transport::Tcp) {
                    Reach::Relayed
                } else {
                    Reach::At(place)
                };
            } else if replacing(leg, place).is_none() {
                *reach = Reach::Never;
            }
        }
    }

    /// A REGISTER or its response. The call goes to the new connection, so the PBX must have accepted it for the leg's own endpoint, and its IP
    /// address, transport and Contact user must be the old ones.
    pub(crate) fn on_register(&mut self, book: &Book, heard: &Heard) {
        let named = |header| user(uri(heard.message.get(header)?));
        let (account, contact, transport) =
            (named("to"), named("contact"), Transport::of(&heard.message));
        for (leg, reach) in self.open(book) {
            let is_same = leg.endpoint.as_deref() == account
                && leg.hop.ip() == heard.other.ip()
                && transport.is_some_and(|new| leg.uses(new));
            if !is_same || replacing(leg, heard.other).is_none() {
                continue;
            }
            match (&heard.message.start, heard.is_out) {
                (Start::Request(_), false) if user(&leg.target) == contact => {
                    *reach = Reach::Registering(heard.other);
                }
                (Start::Answer(200), true) if *reach == Reach::Registering(heard.other) => {
                    *reach = Reach::At(heard.other);
                }
                _ => {}
            }
        }
    }

    fn open<'a>(&'a mut self, book: &'a Book) -> impl Iterator<Item = (&'a Leg, &'a mut Reach)> {
        let open = self.0.iter_mut().filter(|(_, reach)| reach.is_open());
        open.filter_map(|(name, reach)| Some((book.get(name)?, reach)))
    }
}

impl Reach {
    fn is_open(&self) -> bool {
        matches!(self, Self::Awaited | Self::Registering(_))
    }
}
