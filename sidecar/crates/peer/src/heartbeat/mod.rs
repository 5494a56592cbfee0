//! Heartbeats between nodes. Reading order: [`plan`] (which links there are), [`network`] (their sockets), [`key`] and [`keyring`] (the
//! cluster's keys, and their rotation), [`seal`] and [`open`] (datagrams and replay windows), [`codec`] (bytes), [`meter`] (link state),
//! [`book`] (where the peers are), [`detour`] (when the links are blocked).

pub mod book;
pub mod codec;
mod detour;
mod header;
pub mod key;
pub mod key_files;
pub mod keyring;
pub mod meter;
pub mod metrics;
pub mod network;
pub mod open;
pub mod plan;
pub mod seal;
mod window;

pub use book::PeerBook;
pub use codec::Payload;
pub use key::ClusterKey;
pub use keyring::Keyring;
pub use network::{LinkViews, Network};
pub use open::Opener;
pub use plan::LinkPlan;
pub use seal::Sealer;

/// The most links between two nodes.
pub const MAX_LINKS: usize = 4;
