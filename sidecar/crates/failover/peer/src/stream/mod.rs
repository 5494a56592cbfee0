//! Streams between sidecars: authenticated, encrypted, ordered bytes over TCP, under the cluster's key (I6).
//!
//! ```text
//!  dialler ── Hello ──► listener      Noise_NNpsk0: a hello that was not made with the key costs the listener one hash and
//!          ◄─ Answer ──               one failed decryption, and nothing is answered. A replayed one gets an answer that its
//!          ── first frame: Service ─► sender cannot use: only the first frame proves that the dialler is alive and has the key.
//!          ◄══ frames ══►
//! ```
//!
//! Each stream is a TCP connection of its own and begins with the byte of its [`Service`]. Reading order: [`noise`] (keys and
//! handshake), [`frame`] (bytes), [`encrypted`] (a frame at a time becomes `AsyncRead + AsyncWrite`), [`dial`], [`listen`],
//! [`message`] (messages over a stream), and the helpers `socket`, `retry` and `each_peer`. Peer discovery and the services' own protocols are elsewhere.

pub mod dial;
mod each_peer;
pub mod encrypted;
pub mod frame;
pub mod listen;
pub mod message;
pub mod noise;
mod retry;
mod socket;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::time::Duration;

use thiserror::Error;

pub use dial::Dialer;
pub use each_peer::serve_each_peer;
pub use encrypted::PeerStream;
pub use listen::{Incoming, Listeners, Routes};
pub use noise::StreamKey;
pub use retry::Backoff;

/// The purpose of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// The dialler's report, and every change to it.
    Report,
    /// Actions for the listener's node to carry out, and their progress.
    Action,
    /// Messages between clients of Heartbeat.
    Heartbeat,
    /// A client of AMI, forwarded to the active node.
    Ami,
    /// A client of SysAdm that reached the dialler as a bridge.
    SysAdm,
    /// The dialler's phone registrations, and every change to them.
    Phones,
    /// The configuration that the listener's Asterisk runs with.
    Configuration,
    /// The dialler's answered calls, and every change to them.
    Calls,
    /// Versions and contents of AstDB, voicemail and files.
    Data,
    /// Items of the dialler's trash, which the active restores.
    Restore,
    /// One HTTP request that the dialler forwards for a client.
    Http,
    /// The listener's newest version of `asterisk.managedDir`.
    ManagedDir,
    /// What only the memory of the dialler's Asterisk holds, before a planned move.
    Memory,
    /// The listener's settings that all servers share.
    Settings,
}

impl Service {
    /// All services.
    pub const ALL: [Self; 14] = [
        Self::Report,
        Self::Action,
        Self::Heartbeat,
        Self::Ami,
        Self::SysAdm,
        Self::Phones,
        Self::Configuration,
        Self::Calls,
        Self::Data,
        Self::Restore,
        Self::Http,
        Self::ManagedDir,
        Self::Memory,
        Self::Settings,
    ];
    /// No service has a higher byte.
    pub(super) const HIGHEST: u8 = 18;

    /// The byte that a stream begins with. 8, 10, 11 and 16 are retired, and get no new meaning.
    pub fn byte(self) -> u8 {
        match self {
            Self::Report => 1,
            Self::Action => 2,
            Self::Heartbeat => 3,
            Self::Ami => 4,
            Self::SysAdm => 5,
            Self::Phones => 6,
            Self::Configuration => 7,
            Self::Calls => 9,
            Self::Data => 12,
            Self::Restore => 13,
            Self::Http => 14,
            Self::ManagedDir => 15,
            Self::Memory => 17,
            Self::Settings => 18,
        }
    }

    /// The service of a byte.
    pub fn from_byte(byte: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|service| service.byte() == byte)
    }
}

/// Where each seat may be reached, the best first.
pub type PeerAddresses = Vec<Vec<SocketAddr>>;

/// Why a stream cannot be opened, or has failed.
#[derive(Debug, Error)]
pub enum PeerStreamError {
    /// The peer's address is not known.
    #[error("the address of seat {0} is not known yet")]
    NoAddress(usize),
    /// No connection.
    #[error("cannot connect to {address}")]
    Connect {
        /// The peer's address.
        address: SocketAddr,
        /// The cause.
        #[source]
        source: std::io::Error,
    },
    /// The connection ended before the streams did.
    #[error("the connection to a peer ended")]
    Transfer(#[from] std::io::Error),
    /// A frame has an invalid length.
    #[error("a frame of {0} bytes: none is so long or so short")]
    Length(usize),
    /// The data was sealed with another key, altered in transit, or meant for another node.
    #[error("a peer could not be authenticated")]
    NotAuthentic,
    /// The other side did not answer in time.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// A message is longer than its kind may be.
    #[error("a message of {0} bytes is too long")]
    TooLong(usize),
    /// The service is unknown on this node, or takes no more streams.
    #[error("service {0} is not known here")]
    UnknownService(u8),
}

impl PeerStreamError {
    /// Stable, for metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::NoAddress(_) => "NoAddress",
            Self::Connect { .. } => "ConnectFailed",
            Self::Transfer(_) => "ConnectionEnded",
            Self::Length(_) => "BadLength",
            Self::NotAuthentic => "NotAuthentic",
            Self::Timeout(_) => "Deadline",
            Self::TooLong(_) => "TooLong",
            Self::UnknownService(_) => "UnknownService",
        }
    }
}

impl From<PeerStreamError> for std::io::Error {
    fn from(error: PeerStreamError) -> Self {
        match error {
            PeerStreamError::Transfer(source) => source,
            other => Self::new(std::io::ErrorKind::InvalidData, other),
        }
    }
}
