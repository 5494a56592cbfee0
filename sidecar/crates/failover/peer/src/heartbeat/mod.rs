//! Heartbeats between nodes. Reading order: [`plan`] (which links there are), [`network`] (their sockets), [`key`], [`key_files`] and [`keyring`] (the
//! cluster's keys, and their rotation), `header`, [`seal`], [`open`] and `replay_window` (encryption and replay protection), [`codec`] (the payload),
//! [`link_stats`] (link state), [`addresses`] (where the peers are), `detour` (when the links are blocked), [`metrics`].

pub mod addresses;
pub mod codec;
mod detour;
mod header;
pub mod key;
pub mod key_files;
pub mod keyring;
pub mod link_stats;
pub mod metrics;
pub mod network;
pub mod open;
pub mod plan;
mod replay_window;
pub mod seal;

pub use addresses::AddressTable;
pub use codec::Payload;
pub use key::ClusterKey;
pub use keyring::Keyring;
pub use network::{LinkViews, Network};
pub use open::Opener;
pub use plan::LinkPlan;
pub use seal::Sealer;

/// The most links between two nodes.
pub const MAX_LINKS: usize = 4;
