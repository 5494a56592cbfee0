//! The connection of a leg over TCP, TLS or websocket, which dies with the PBX.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::address::entries;
use crate::devices::Fingerprint;
use crate::dialog_tracker::CapturedMessage;
use crate::message::Message;

/// A transport with connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Transport {
    /// Plain TCP.
    Tcp,
    /// TLS.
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
    /// Nothing was seen to register from the other end's IP address.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_trunk: bool,
    /// The phone has the call on hold, or has dropped it over a request that the PBX refused. `Replaces` would open its microphone, or fail.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub needs_recall: bool,
    /// The device that has registered on it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device: Option<Fingerprint>,
    /// The phone's end of the connection that it has with the new PBX.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new_remote: Option<SocketAddr>,
}

/// How the relay opens a TLS connection for a leg.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsPeer {
    /// The port of the PBX's transport, whose certificate and rules count.
    pub transport_port: u16,
    /// The peer's certificate has to be valid for one of these hosts. Empty if the peer is this node's PBX.
    pub hosts: Vec<Box<str>>,
    /// The hosts of this endpoint's static contacts count too.
    pub endpoint: Option<Box<str>>,
}

/// What a connection to the port of a phone or trunk has shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProbeOutcome {
    /// Nothing accepts it.
    Closed,
    /// The port is open, but TLS has failed.
    Open,
    /// The relay has the connection.
    Connected,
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

    /// Its name in a URI.
    pub(crate) fn parameter(self) -> &'static str {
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
    !captured.is_outgoing && options.any(|option| option.eq_ignore_ascii_case("replaces"))
}
