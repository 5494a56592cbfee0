//! The heartbeat sockets. Messages are sent over every link; received datagrams are decrypted, measured and deduplicated.
//!
//! One socket for each link, bound to this node's address of it. A cut link shows as failed sends and silence, and is never a fatal error.
//! Not here: what messages mean.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use pbx_core::{BootTime, DeadtimeNote, Incarnation, MAX_NODES, Message, Seat, Settings};
use pbx_support::clock::input_watch::watch_input;
use pbx_support::metrics::count_reason;
use socket2::{Domain, Protocol, Socket, Type};
use thiserror::Error;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;

use super::detour::Detour;
use super::header::Header;
use super::key::{KeyError, KeyId};
use super::link_stats::{LinkStats, Probe};
use super::metrics::HeartbeatMetrics;
use super::open::{OpenError, Opened, ReceiveContext};
use super::seal::MAX_DATAGRAM_BYTES;
use super::{
    AddressTable, ClusterKey, Keyring, LinkPlan, MAX_LINKS, Opener, Payload, Sealer, codec,
};
use crate::stream::StreamKey;

/// How long an undecryptable datagram suggests a key mismatch. Peers send several times a second, so this spans many messages.
const KEY_MISMATCH_WINDOW: Duration = Duration::from_secs(5);

/// The link number in the header of a datagram on the detour. Only pods use the detour, and they have one link.
const DETOUR_LINK: usize = MAX_LINKS - 1;

/// Why heartbeats cannot be exchanged.
#[derive(Debug, Error)]
pub enum NetworkError {
    /// A link's address is in use or invalid.
    #[error(
        "cannot receive heartbeats on {address}: correct the address, or end what uses its port"
    )]
    Bind {
        /// The local address.
        address: SocketAddr,
        /// The OS error.
        #[source]
        source: io::Error,
    },
    /// No session can begin.
    #[error("cannot seal heartbeats")]
    Seal(#[from] KeyError),
}

/// A link to a peer as the listeners see it; it changes seldom.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LinkView {
    /// A datagram from the peer arrived over this link recently.
    pub is_up: bool,
    /// Too slow for the timing rules, for a while.
    pub is_slow: bool,
}

/// The heartbeat keys as the listeners see them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyView {
    /// During a rotation: the peers that have not used the new key yet.
    pub awaited: Option<[bool; MAX_NODES]>,
    /// Silent peers from whose address undecryptable datagrams arrive: the peer has other keys, or another machine has its address. For diagnosis only.
    pub differs: [bool; MAX_NODES],
}

/// All links by seat and number.
pub type LinkViews = [[LinkView; MAX_LINKS]; MAX_NODES];

/// Addresses of all seats by seat and link, where known.
pub type Addresses = [[Option<SocketAddr>; MAX_LINKS]; MAX_NODES];

/// A datagram in the buffer.
#[derive(Clone, Copy, Debug)]
pub struct Arrival {
    length: usize,
    link: usize,
    from: SocketAddr,
}

/// All links of this node.
pub struct Network {
    links: Vec<Link>,
    detour: Detour,
    sealer: Sealer,
    opener: Opener,
    keyring: Keyring,
    /// The ring's keys, in the same order.
    keys: Vec<ClusterKey>,
    /// Publishes the keys for the streams between the nodes.
    stream_keys: watch::Sender<Vec<StreamKey>>,
    /// This node's incarnation, from its last message.
    incarnation: Incarnation,
    /// The present number of nodes.
    nodes: u8,
    /// When an undecryptable datagram last came from each peer's address.
    undecryptable_at: [Option<BootTime>; MAX_NODES],
    /// The last one that was logged.
    second_machine: Option<SocketAddr>,
    link_stats: [[LinkStats; MAX_LINKS]; MAX_NODES],
    metrics: HeartbeatMetrics,
    /// Digest of this node's ledger, sent with every beat.
    ledger_digest: Arc<AtomicU64>,
    own_seat: Seat,
    silence: Duration,
    /// Under the configured deadtime, and under the longest.
    max_round_trips: [Duration; 2],
    /// By seat: its last message said that its deadtime adapts.
    adapts: [bool; MAX_NODES],
    /// The socket polled first; rotates, so that none starves.
    first_polled: usize,
    datagram: Vec<u8>,
}

struct Link {
    socket: AsyncFd<UdpSocket>,
    peer_addresses: AddressTable,
}

impl Network {
    /// Binds all links, and begins a session at `started_us` of the wall clock.
    pub fn bind(
        plans: &[LinkPlan],
        keys: &[ClusterKey],
        settings: &Settings,
        metrics: HeartbeatMetrics,
        ledger_digest: Arc<AtomicU64>,
        started_us: u64,
        stream_keys: watch::Sender<Vec<StreamKey>>,
    ) -> Result<Self, NetworkError> {
        let links = plans.iter().map(|plan| {
            Ok(Link {
                socket: bind(plan)?,
                peer_addresses: AddressTable::new(plan.peers),
            })
        });
        Ok(Self {
            links: links.collect::<Result<_, NetworkError>>()?,
            detour: Detour::new(settings.timing),
            sealer: Sealer::new(keys, settings.seat, settings.occupant, started_us)?,
            opener: Opener::new(keys.to_vec()),
            keyring: Keyring::new(settings.seat, &ids(keys)),
            keys: keys.to_vec(),
            stream_keys,
            incarnation: Incarnation::default(),
            nodes: settings.nodes,
            undecryptable_at: Default::default(),
            second_machine: None,
            link_stats: [[LinkStats::default(); MAX_LINKS]; MAX_NODES],
            metrics,
            ledger_digest,
            own_seat: settings.seat,
            silence: settings.timing.max_silence(),
            max_round_trips: [settings.timing.max_round_trip(); 2],
            adapts: [false; MAX_NODES],
            first_polled: 0,
            datagram: Vec::with_capacity(MAX_DATAGRAM_BYTES),
        })
    }

    /// The next datagram of any link, in `buffer`. An error comes from an earlier send and can be ignored: a lost peer is detected by its
    /// silence. Cancel-safe.
    pub async fn receive(&mut self, buffer: &mut [u8]) -> io::Result<Arrival> {
        self.first_polled = (self.first_polled + 1) % self.links.len();
        let (links, first) = (&self.links, self.first_polled);
        std::future::poll_fn(|context| {
            for offset in 0..links.len() {
                let link = (first + offset) % links.len();
                if let Poll::Ready(received) = poll_receive(&links[link].socket, context, buffer) {
                    let arrived = |(length, from)| Arrival { length, link, from };
                    return Poll::Ready(received.map(arrived));
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Returns the payload of a new, authentic datagram from a peer. Duplicates and forgeries are only counted.
    pub fn open(
        &mut self,
        now: BootTime,
        arrival: Arrival,
        buffer: &mut [u8],
    ) -> Option<(Seat, Payload)> {
        let datagram = &mut buffer[..arrival.length];
        let sender = Header::decode(datagram).map(|header| header.seat);
        let addresses = &self.links[arrival.link].peer_addresses;
        let is_elsewhere = sender.is_some_and(|it| addresses.is_elsewhere(now, it, arrival.from));
        let opened = match self.decrypt(now, datagram, is_elsewhere) {
            Ok(opened) => opened,
            Err(error) => {
                self.on_dropped(now, arrival, sender?, error);
                return None;
            }
        };
        if opened.seat == self.own_seat {
            return None;
        }
        self.keyring
            .on_received(opened.seat, opened.key, opened.is_new_session);
        if self.keyring.retire_old_keys(self.nodes) {
            tracing::info!("all nodes use the new heartbeat key: the old one is refused");
            self.apply_keys();
        }
        self.update_link(now, arrival, &opened);
        if opened.is_duplicate {
            self.metrics.duplicates.inc();
            return None;
        }
        self.metrics.received.inc();
        if let Payload::Core {
            message, deadtime, ..
        } = &opened.payload
        {
            self.adapts[usize::from(opened.seat.0)] = deadtime.is_some();
            self.detour.on_received(now, opened.seat, message.body);
        }
        Some((opened.seat, opened.payload))
    }

    /// Sends a message of the core over every link.
    pub fn send(&mut self, now: BootTime, message: &Message, note: &DeadtimeNote) {
        self.incarnation = message.incarnation;
        let digest = self.ledger_digest.load(Ordering::Relaxed);
        let adapts = self.adapts[usize::from(message.to.0)];
        self.send_to(message.to, |stats, out| {
            let start = out.len();
            codec::encode_core(message, digest, stats.probe(now), out);
            codec::encode_deadtime(note, adapts, start, out);
        });
    }

    /// The datagrams of a message that has to take the detour as well, one for each key in use; usually none.
    pub fn seal_for_detour(
        &mut self,
        now: BootTime,
        message: &Message,
        note: &DeadtimeNote,
    ) -> Vec<Vec<u8>> {
        let measured = self.link_stats[usize::from(message.to.0)][0].round_trip();
        let round_trip = measured.map_or(Duration::ZERO, |measured| measured.time);
        if !self
            .detour
            .should_carry(now, message.to, message.body, self.nodes, round_trip)
        {
            return Vec::new();
        }
        // A message of its own: a beat that arrived over a link must be answered again if the answer was lost.
        self.sealer.begin();
        let (mut datagrams, adapts) = (Vec::new(), self.adapts[usize::from(message.to.0)]);
        for key in self.keyring.send_keys(message.to) {
            self.sealer
                .seal(DETOUR_LINK, key, &mut self.datagram, |out| {
                    let start = out.len();
                    codec::encode_core(message, 0, Probe::default(), out);
                    codec::encode_deadtime(note, adapts, start, out);
                });
            datagrams.push(self.datagram.clone());
        }
        datagrams
    }

    /// The message in a new, authentic datagram from the detour. The links stay down, so the status names the blocked port.
    pub fn open_from_detour(
        &mut self,
        now: BootTime,
        datagram: &mut [u8],
    ) -> Option<(Message, Option<DeadtimeNote>)> {
        let opened = self.decrypt(now, datagram, false).ok()?;
        let Payload::Core {
            message, deadtime, ..
        } = opened.payload
        else {
            return None;
        };
        self.adapts[usize::from(opened.seat.0)] = deadtime.is_some();
        self.keyring
            .on_received(opened.seat, opened.key, opened.is_new_session);
        (!opened.is_duplicate && self.detour.admits(now, opened.seat, message.body))
            .then_some((message, deadtime))
    }

    /// Sends a fragment of the ledger over every link.
    pub fn send_ledger(&mut self, seat: Seat, part: &[u8]) {
        self.send_to(seat, |_, out| codec::encode_ledger(part, out));
    }

    /// Applies changed key files; the newest key is last.
    pub fn set_keys(&mut self, listed: Vec<ClusterKey>) {
        tracing::info!(
            keys = listed.len(),
            "the files with the heartbeat key have changed"
        );
        self.keyring.on_files_changed(&ids(&listed));
        self.keys.extend(listed);
        self.apply_keys();
    }

    /// After how much silence a link is down.
    pub fn set_silence(&mut self, silence: Duration) {
        self.silence = silence;
    }

    /// The longest round trip that `maxDeadtime` bears.
    pub fn set_max_round_trip(&mut self, longest: Duration) {
        self.max_round_trips[1] = longest;
    }

    /// The round trip of the fastest link to this peer, if all that are up are too slow for the configured deadtime.
    pub fn slow_round_trip(&self, now: BootTime, seat: Seat) -> Option<Duration> {
        let links = self.link_stats[usize::from(seat.0)].iter();
        let up = links.filter(|stats| stats.is_up(now, self.silence));
        up.map(|stats| stats.slow_round_trip(now)).min().flatten()
    }

    /// The present number of nodes.
    pub fn set_nodes(&mut self, nodes: u8) {
        self.nodes = nodes;
    }

    /// The first time after `now` at which a link goes down if it stays silent.
    pub fn next_link_down(&self, now: BootTime) -> Option<BootTime> {
        let links = self.link_stats.iter().flatten();
        let times = links.filter_map(|stats| stats.down_at(self.silence));
        times.filter(|at| *at > now).min()
    }

    /// The state of key rotation and key mismatches.
    pub fn key_view(&self, now: BootTime) -> KeyView {
        let mut differs = [false; MAX_NODES];
        for (seat, at) in self.undecryptable_at.iter().enumerate() {
            let link_stats = &self.link_stats[seat];
            let is_silent = link_stats
                .iter()
                .all(|stats| !stats.is_up(now, self.silence));
            differs[seat] = is_silent && at.is_some_and(|at| now.since(at) < KEY_MISMATCH_WINDOW);
        }
        KeyView {
            awaited: self.keyring.rotation(self.nodes),
            differs,
        }
    }

    /// A peer's address, read from its pod: pods have one link.
    pub fn set_peer_address(&mut self, seat: Seat, address: SocketAddr) {
        self.links[0].peer_addresses.set(seat, address);
    }

    /// Where the peers are.
    pub fn addresses(&self) -> Addresses {
        let mut addresses = Addresses::default();
        for (number, link) in self.links.iter().enumerate() {
            for (seat, known) in addresses.iter_mut().enumerate() {
                known[number] = link.peer_addresses.address(Seat(seat as u8));
            }
        }
        addresses
    }

    /// The state of all links.
    pub fn views(&self, now: BootTime) -> LinkViews {
        let mut views = LinkViews::default();
        for (seat, (views, link_stats)) in views.iter_mut().zip(&self.link_stats).enumerate() {
            for (link, (view, stats)) in views.iter_mut().zip(link_stats).enumerate() {
                view.is_up = stats.is_up(now, self.silence);
                // A silent link is reported as down, not as slow.
                view.is_slow = view.is_up && stats.is_slow();
                let seat = Seat(seat as u8);
                let gauges = if view.is_up {
                    self.metrics.link(seat, link)
                } else {
                    self.metrics.existing_link(seat, link)
                };
                if let Some(gauges) = gauges {
                    gauges.up.set(view.is_up.into());
                }
            }
        }
        views
    }

    fn decrypt(
        &mut self,
        now: BootTime,
        datagram: &mut [u8],
        is_sender_elsewhere: bool,
    ) -> Result<Opened, OpenError> {
        let context = ReceiveContext {
            now,
            incarnation: self.incarnation,
            is_sender_elsewhere,
        };
        let opened = self.opener.open(context, datagram);
        opened.inspect_err(|error| count_reason(&self.metrics.dropped, error.reason()))
    }

    fn send_to(&mut self, seat: Seat, write: impl Fn(&LinkStats, &mut Vec<u8>)) {
        self.sealer.begin();
        for key in self.keyring.send_keys(seat) {
            for (number, link) in self.links.iter().enumerate() {
                let Some(address) = link.peer_addresses.address(seat) else {
                    continue;
                };
                let stats = &self.link_stats[usize::from(seat.0)][number];
                self.sealer
                    .seal(number, key, &mut self.datagram, |out| write(stats, out));
                let outcome = link.socket.get_ref().send_to(&self.datagram, address);
                // A full socket buffer loses a datagram, as the network may.
                if outcome.is_ok() {
                    self.metrics.sent.inc();
                } else {
                    count_reason(&self.metrics.dropped, "NotSent");
                }
            }
        }
    }

    /// Passes the ring's keys to the sealer, the opener and the streams.
    fn apply_keys(&mut self) {
        let known = std::mem::take(&mut self.keys);
        let find = |id| known.iter().find(|key| key.id() == id).cloned();
        self.keys = self.keyring.accepted().filter_map(find).collect();
        self.sealer.set_keys(&self.keys);
        self.opener.set_keys(self.keys.clone());
        self.stream_keys.send_replace(stream_keys(&self.keys));
    }

    fn on_dropped(&mut self, now: BootTime, arrival: Arrival, sender: Seat, error: OpenError) {
        match error {
            OpenError::WrongKey => self.record_undecryptable(now, arrival),
            OpenError::Replayed => {
                let addresses = &mut self.links[arrival.link].peer_addresses;
                addresses.on_displaced(sender, arrival.from);
            }
            OpenError::SecondMachine
                if self.second_machine.replace(arrival.from) != Some(arrival.from) =>
            {
                tracing::warn!(
                    from = %arrival.from,
                    "a second machine has the name and the key of a node, and is ignored: switch it off, or stop its sidecar"
                );
            }
            _ => {}
        }
    }

    fn record_undecryptable(&mut self, now: BootTime, arrival: Arrival) {
        let peer_addresses = &self.links[arrival.link].peer_addresses;
        for (seat, at) in (0..).zip(&mut self.undecryptable_at) {
            if peer_addresses.address(Seat(seat)) == Some(arrival.from) {
                *at = Some(now);
            }
        }
    }

    fn update_link(&mut self, now: BootTime, arrival: Arrival, opened: &Opened) {
        let Some(link) = self.links.get_mut(opened.link) else {
            return;
        };
        // A packet that arrived on another link than its header names (the nodes' link names differ) is accepted but not measured.
        if opened.link != arrival.link {
            return;
        }
        link.peer_addresses.on_heard(now, opened.seat, arrival.from);
        let stats = &mut self.link_stats[usize::from(opened.seat.0)][opened.link];
        stats.on_datagram(now);
        let Payload::Core { message, probe, .. } = &opened.payload else {
            return;
        };
        let was_slow = stats.is_slow();
        stats.on_probe(now, message.sent_at, *probe, self.max_round_trips);
        let stats = *stats;
        self.report_link(opened.seat, opened.link, was_slow, &stats, *probe);
    }

    fn report_link(
        &self,
        seat: Seat,
        link: usize,
        was_slow: bool,
        stats: &LinkStats,
        probe: Probe,
    ) {
        let Some(gauges) = self.metrics.link(seat, link) else {
            return;
        };
        let Some(round_trip) = stats.round_trip().filter(|_| probe.echo.0 > 0) else {
            return;
        };
        gauges.round_trip.set(round_trip.time.as_secs_f64());
        gauges.jitter.set(round_trip.jitter.as_secs_f64());
        if stats.is_slow() && !was_slow {
            tracing::warn!(
                link = gauges.name,
                round_trip = ?round_trip.time,
                jitter = ?round_trip.jitter,
                limit = ?self.max_round_trips[1],
                "a link is too slow for maxDeadtime: raise that, or repair the path"
            );
        } else if was_slow && !stats.is_slow() {
            tracing::info!(link = gauges.name, round_trip = ?round_trip.time, "a link is fast enough again");
        }
    }
}

/// The keys of the streams, the newest first.
pub fn stream_keys(keys: &[ClusterKey]) -> Vec<StreamKey> {
    keys.iter().rev().map(ClusterKey::stream_key).collect()
}

fn ids(keys: &[ClusterKey]) -> Vec<KeyId> {
    keys.iter().map(ClusterKey::id).collect()
}

fn poll_receive(
    socket: &AsyncFd<UdpSocket>,
    context: &mut Context<'_>,
    buffer: &mut [u8],
) -> Poll<io::Result<(usize, SocketAddr)>> {
    loop {
        let mut ready = ready!(socket.poll_read_ready(context))?;
        if let Ok(received) = ready.try_io(|socket| socket.get_ref().recv_from(buffer)) {
            return Poll::Ready(received);
        }
    }
}

/// A named link's address need not be there yet: an interface that comes up later, or comes back, is used by itself.
fn bind(plan: &LinkPlan) -> Result<AsyncFd<UdpSocket>, NetworkError> {
    let failed = |source| NetworkError::Bind {
        address: plan.listen,
        source,
    };
    match open(plan.listen, false) {
        Err(error) if error.kind() == ErrorKind::AddrNotAvailable && plan.name.is_some() => {
            tracing::warn!(
                link = plan.name,
                address = %plan.listen,
                "this node does not have its address of this link: correct it, or bring its interface up"
            );
            open(plan.listen, true).map_err(failed)
        }
        opened => opened.map_err(failed),
    }
}

fn open(address: SocketAddr, may_be_absent: bool) -> io::Result<AsyncFd<UdpSocket>> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::DGRAM,
        Some(Protocol::UDP),
    )?;
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(may_be_absent)?,
        SocketAddr::V6(_) => socket.set_freebind_v6(may_be_absent)?,
    }
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    watch_input(socket.into())
}
