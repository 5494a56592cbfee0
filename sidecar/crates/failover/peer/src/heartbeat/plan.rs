//! The settings of one heartbeat link.

use std::net::SocketAddr;

use pbx_core::MAX_NODES;

/// One link, as this node uses it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LinkPlan {
    /// Its name; the only link of an address in short form has none.
    pub name: Option<String>,
    /// Where this node receives.
    pub listen: SocketAddr,
    /// The peers' addresses, where configured.
    pub peers: [Option<SocketAddr>; MAX_NODES],
}
