//! Where the peers are: addresses from the configuration, from the pods, and from authentic datagrams. The last are the freshest: a
//! recreated pod greets its peers before they look for it.
//!
//! A copy of a server's disk that boots elsewhere has the server's name and key. So the machine at the configured address comes first.

use std::net::SocketAddr;
use std::time::Duration;

use pbx_core::{BootTime, MAX_NODES, Seat};

/// Longer than a restart of a sidecar.
const PRECEDENCE_TIME: Duration = Duration::from_secs(10);

/// The address of each seat.
#[derive(Clone, Debug, Default)]
pub struct AddressTable {
    addresses: [Option<SocketAddr>; MAX_NODES],
    configured: [Option<SocketAddr>; MAX_NODES],
    /// When each was last heard from its configured address. Behind NAT that may be never.
    heard_as_configured_at: [Option<BootTime>; MAX_NODES],
}

impl AddressTable {
    /// Pods have no configured addresses.
    pub fn new(configured: [Option<SocketAddr>; MAX_NODES]) -> Self {
        Self {
            addresses: configured,
            configured,
            ..Self::default()
        }
    }

    /// Notes where `seat` is.
    pub fn set(&mut self, seat: Seat, address: SocketAddr) {
        self.addresses[usize::from(seat.0)] = Some(address);
    }

    /// An authentic datagram has come.
    pub fn on_heard(&mut self, now: BootTime, seat: Seat, from: SocketAddr) {
        self.set(seat, from);
        if self.is_configured(seat, from) {
            self.heard_as_configured_at[usize::from(seat.0)] = Some(now);
        }
    }

    /// A datagram of a displaced session has come. That session returns by echoing a heartbeat, so the next ones must reach it.
    pub fn on_displaced(&mut self, seat: Seat, from: SocketAddr) {
        if self.is_configured(seat, from) {
            self.addresses[usize::from(seat.0)] = self.configured[usize::from(seat.0)];
        }
    }

    /// Whether `seat` runs at its configured address, and `from` is another.
    pub fn is_elsewhere(&self, now: BootTime, seat: Seat, from: SocketAddr) -> bool {
        let heard_at = self.heard_as_configured_at[usize::from(seat.0)];
        heard_at.is_some_and(|at| now.since(at) < PRECEDENCE_TIME)
            && !self.is_configured(seat, from)
    }

    /// Where `seat` is, if known.
    pub fn address(&self, seat: Seat) -> Option<SocketAddr> {
        self.addresses[usize::from(seat.0)]
    }

    fn is_configured(&self, seat: Seat, address: SocketAddr) -> bool {
        let configured = self.configured[usize::from(seat.0)];
        configured.is_some_and(|it| it.ip().to_canonical() == address.ip().to_canonical())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn machine_at_the_configured_address_comes_first_while_it_is_heard() {
        let [original, clone] = [1, 9].map(|it| SocketAddr::from(([192, 0, 2, it], 6940)));
        let (seat, start) = (Seat(0), BootTime(1));
        let mut table = AddressTable::new([Some(original); MAX_NODES]);
        assert!(!table.is_elsewhere(start, seat, clone));
        table.on_heard(start, seat, original);
        assert!(
            table.is_elsewhere(start, seat, clone) && !table.is_elsewhere(start, seat, original)
        );

        let later = start.after(PRECEDENCE_TIME);
        assert!(!table.is_elsewhere(later, seat, clone));
        table.on_heard(later, seat, clone);
        table.on_displaced(seat, original);
        assert_eq!(table.address(seat), Some(original));
    }
}
