//! Passes the RTP of external media through a port at a floating address. Asterisk would send from the machine's own address and a new port,
//! and many bots keep to the first that they have seen.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};

use pbx_ari_state::record::Relay;
use tokio::net::UdpSocket;
use tokio::sync::watch;

use pbx_support::watch::Latest as _;

/// As much as Asterisk reads.
const MAX_PACKET_BYTES: usize = 8192;

/// The open ports. Each closes with its entry.
#[derive(Default)]
pub(super) struct Relays(BTreeMap<SocketAddr, watch::Sender<Relay>>);

impl Relays {
    /// Opens a port for a bot at the floating address of its family. A bot on this machine does not survive it, and needs none.
    pub(super) fn open(&mut self, addresses: &[IpAddr], bot: SocketAddr) -> Option<Relay> {
        let ip = addresses
            .iter()
            .find(|it| it.is_ipv4() == bot.is_ipv4() && !bot.ip().is_loopback())?;
        let relay = Relay {
            local: SocketAddr::new(*ip, 0),
            bot,
            asterisk: None,
        };
        self.set(relay).ok()
    }

    /// Returns the relay with its port.
    pub(super) fn set(&mut self, mut relay: Relay) -> io::Result<Relay> {
        if let Some(open) = self.0.get(&relay.local) {
            open.send_replace(relay.clone());
            return Ok(relay);
        }
        let socket = bind(relay.local).inspect_err(|error| {
            tracing::warn!(address = %relay.local, %error, "cannot relay the RTP of external media: its bot will see another address after a failover");
        })?;
        relay.local = socket.local_addr()?;
        let (sender, receiver) = watch::channel(relay.clone());
        tokio::spawn(run(socket, receiver));
        self.0.insert(relay.local, sender);
        Ok(relay)
    }

    pub(super) fn close(&mut self, local: SocketAddr) {
        self.0.remove(&local);
    }
}

fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

/// A bot may send from another port or address than it listens at. As with Asterisk's `strictrtp`, a stranger is heard only if it comes first.
async fn run(socket: UdpSocket, mut relay: watch::Receiver<Relay>) {
    let (mut buffer, mut first_source) = (vec![0; MAX_PACKET_BYTES], None);
    loop {
        let (length, source) = tokio::select! {
            Ok(packet) = socket.recv_from(&mut buffer) => packet,
            changed = relay.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
        };
        let Relay { bot, asterisk, .. } = relay.latest();
        let target = if Some(source) == asterisk {
            Some(bot)
        } else {
            asterisk.filter(|_| {
                source.ip() == *first_source.get_or_insert(source.ip()) || source.ip() == bot.ip()
            })
        };
        if let Some(target) = target {
            // RTP is not repeated.
            let _ = socket.try_send_to(&buffer[..length], target);
        }
    }
}
