//! Sees the RTP of recovered parties from whom Asterisk has accepted none so far.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use pbx_call_state::Tracker;
use pbx_core::BootTime;
use socket2::Protocol;
use tokio::net::UdpSocket;

use crate::packet_filter::{open_filtered, read_datagrams, wait_readable};

/// The sockets, which are open only while there is such a party.
pub struct AudioWatch {
    /// The wildcard address of each family in use: Asterisk may name the machine's own address in its SDP.
    addresses: Vec<IpAddr>,
    sockets: Vec<UdpSocket>,
}

impl AudioWatch {
    pub fn new(vips: &[IpAddr]) -> Self {
        let mut addresses = vec![Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
        addresses.retain(|any: &IpAddr| vips.iter().any(|ip| ip.is_ipv4() == any.is_ipv4()));
        Self {
            addresses,
            sockets: Vec::new(),
        }
    }

    pub fn set_ports(&mut self, ports: &[u16]) {
        let ranges: Vec<_> = ports.iter().map(|port| *port..=*port).collect();
        let addresses = self.addresses.iter().filter(|_| !ports.is_empty());
        let opened = addresses.filter_map(|ip| {
            let socket = open_filtered(*ip, Protocol::UDP, &ranges);
            socket.inspect_err(|error| tracing::warn!(%error, "cannot watch the audio of recovered calls: one-way audio is not noticed")).ok()
        });
        self.sockets = opened.collect();
    }

    /// Waits until a socket is readable.
    pub async fn wait(&self) {
        wait_readable(&self.sockets).await;
    }

    pub fn read(&self, now: BootTime, tracker: &mut Tracker) {
        read_datagrams(&self.sockets, |from, port, payload| {
            tracker.on_audio_packet(now, from, port, payload);
        });
    }
}
