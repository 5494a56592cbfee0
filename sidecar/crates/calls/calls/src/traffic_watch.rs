//! Watches for the first datagram of the phones' traffic, while this node waits for it.
//!
//! Their RTP comes to ports that the dead Asterisk had, and that nobody has here. A raw socket gets a copy of each datagram that has passed the fence.

use std::io;
use std::net::IpAddr;
use std::ops::RangeInclusive;

use pbx_call_state::Tracker;
use socket2::Protocol;
use tokio::net::UdpSocket;

use crate::packet_filter::{open_filtered, read_datagrams, wait_readable};

/// Whether the address that phones use has arrived at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Not yet: lost calls are neither recovered nor ended.
    Awaited,
    /// Not within the limit: the node goes on, and still watches.
    Overdue,
    /// It has, but Asterisk's database has not answered yet: lost calls wait as for the traffic.
    DatabaseAwaited,
    /// It has, or this node does not wait for it.
    Here,
}

/// The sockets, which are open only while traffic is watched for.
pub struct TrafficWatch {
    addresses: Vec<IpAddr>,
    ports: Vec<RangeInclusive<u16>>,
    /// Raw ones, which are read as datagram sockets are.
    sockets: Vec<UdpSocket>,
}

impl TrafficWatch {
    /// The phones' traffic comes to these UDP ports of these addresses.
    pub fn new(addresses: Vec<IpAddr>, ports: Vec<RangeInclusive<u16>>) -> Self {
        Self {
            addresses,
            ports,
            sockets: Vec::new(),
        }
    }

    /// Opens or closes the sockets.
    pub fn set_watching(&mut self, is_watching: bool) {
        if !is_watching {
            self.sockets.clear();
        } else if self.sockets.is_empty() {
            let opened = self.addresses.iter().filter_map(|ip| {
                let socket = open_filtered(*ip, Protocol::UDP, &self.ports);
                let warn = |error: &io::Error| tracing::warn!(%ip, %error, "cannot watch for the traffic: this node waits for all of network.waitForTraffic");
                socket.inspect_err(warn).ok()
            });
            self.sockets = opened.collect();
        }
    }

    /// Waits until a socket is readable.
    pub async fn wait(&self) {
        wait_readable(&self.sockets).await;
    }

    /// Whether one of the received datagrams proves that the traffic is here.
    pub fn read(&self, tracker: &Tracker) -> bool {
        let mut is_proved = false;
        read_datagrams(&self.sockets, |from, _, payload| {
            is_proved = is_proved || tracker.proves_traffic(from, payload);
        });
        is_proved
    }
}
