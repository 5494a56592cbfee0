//! Lists the active's TCP connections at its service addresses, whichever program has them, so that a successor can reset them.
//!
//! Reading the kernel's table takes milliseconds, so that happens after a SYN, and not by a short timer.

use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::time::Duration;

use pbx_call_state::resets::{MAX_CONNECTIONS, SocketPair};
use pbx_support::role::wait_until_active;
use pbx_support::tcp_table;
use pbx_support::watch::Latest as _;
use socket2::Protocol;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::Event;
use crate::packet_filter::{open_filtered, wait_readable};

/// The takeover comes first.
const START_DELAY: Duration = Duration::from_millis(500);
/// For the handshake that follows a SYN.
const HANDSHAKE_DELAY: Duration = Duration::from_millis(50);
/// The shortest pause between two lists, for each thousand connections.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest. A reset of a connection that has ended meanwhile does no harm.
const REFRESH_INTERVAL: Duration = Duration::from_mins(5);

#[derive(Clone)]
pub struct ConnectionWatch {
    pub addresses: Vec<IpAddr>,
    pub ports: watch::Receiver<Vec<RangeInclusive<u16>>>,
    pub events: mpsc::Sender<Event>,
}

impl ConnectionWatch {
    /// Sends [`Event::Connections`] while this node is active.
    pub async fn run(self, mut is_active: watch::Receiver<bool>) {
        while !self.addresses.is_empty() && wait_until_active(&mut is_active, START_DELAY).await {
            tokio::select! {
                () = self.watch() => {}
                _ = is_active.wait_for(|is_active| !is_active) => {}
            }
        }
    }

    async fn watch(&self) {
        let warn = |error: &io::Error| tracing::warn!(%error, "cannot watch for new connections: after a failover some phones may connect again late");
        let open = |ip: &IpAddr| {
            open_filtered(*ip, Protocol::TCP, &self.ports.latest())
                .inspect_err(warn)
                .ok()
        };
        let sockets: Vec<_> = self.addresses.iter().filter_map(open).collect();
        loop {
            for socket in &sockets {
                // Bounded, since SYNs may come as fast as they are read.
                std::iter::from_fn(|| socket.try_recv(&mut [0]).ok())
                    .take(MAX_CONNECTIONS)
                    .for_each(drop);
            }
            let connections = self.list();
            let pause = PAUSE * (1 + connections.len() as u32 / 1000);
            let _ = self.events.send(Event::Connections(connections)).await;
            sleep(pause).await;
            let _ = timeout(REFRESH_INTERVAL, wait_readable(&sockets)).await;
            sleep(HANDSHAKE_DELAY).await;
        }
    }

    pub fn list(&self) -> Vec<SocketPair> {
        let ports = self.ports.latest();
        let is_served = |(local, _): &SocketPair| {
            self.addresses.contains(&local.ip())
                && ports.iter().any(|it| it.contains(&local.port()))
        };
        let mut connections: Vec<_> = tcp_table::connections().filter(is_served).collect();
        // The kernel can list one twice while others come and go.
        connections.sort_unstable();
        connections.dedup();
        connections
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, TcpListener, TcpStream};

    use super::*;

    #[test]
    fn connections_are_listed_by_address_and_port_also_on_a_socket_for_ipv6() {
        for bind in ["127.0.0.1:0", "[::ffff:127.0.0.1]:0"] {
            let listener = TcpListener::bind(bind).unwrap();
            let port = listener.local_addr().unwrap().port();
            let client = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).unwrap();
            let watch = ConnectionWatch {
                addresses: vec![Ipv4Addr::LOCALHOST.into()],
                ports: watch::channel(vec![RangeInclusive::new(port, port)]).1,
                events: mpsc::channel(1).0,
            };
            assert_eq!(
                watch.list(),
                [(client.peer_addr().unwrap(), client.local_addr().unwrap())]
            );
        }
    }
}
