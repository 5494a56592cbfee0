//! The relay's TCP and TLS connections, with Asterisk and with the phones and trunks of recovered calls.
//!
//! The relay opens TLS connections from its own port, so that the other end uses them for its requests too. Asterisk could not connect to the relay
//! itself: with `verify_server` it would refuse the certificate.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pbx_asterisk_config::Transport;
use pbx_call_state::connection::{ProbeOutcome, TlsPeer};
use pbx_call_state::message::{StartLine, first_message_length};
use pbx_call_state::relay::OutgoingMessage;
use pbx_call_state::tracker::Probe;
use pbx_fence_requests::RELAY_PORT;
use pbx_support::watch::Latest as _;
use rustix::process::{Resource, getrlimit};
use socket2::{SockRef, Type};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_rustls::TlsStream;

use super::relay_tls::TlsTransport;
use super::{Event, relay_socket};

/// For a connection, with one lost packet, and for a write.
const IO_TIMEOUT: Duration = Duration::from_millis(1500);
/// The peer may still have the dead relay's connection from the same port, which costs a further SYN.
const TLS_TIMEOUT: Duration = Duration::from_secs(4);
/// NAT and proxies close idle connections.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);
/// For the last message to arrive, before the connection is reset.
const CLOSE_DELAY: Duration = Duration::from_millis(500);
/// Messages that wait for one connection, which all calls of a trunk share.
const SEND_QUEUE_CAPACITY: usize = 1024;
/// The limit of Asterisk's SIP stack is about the same. A longer message closes the connection.
const MAX_MESSAGE_BYTES: usize = 1 << 16;
/// The first byte of a TLS handshake (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 22;

/// `None` until the connection is made, or has failed.
type Outcome = watch::Receiver<Option<ProbeOutcome>>;

pub struct RelayConnections {
    /// By the other end's address.
    open: BTreeMap<SocketAddr, Handle>,
    /// Asterisk's; `None` until one has started.
    transports: watch::Sender<Option<Vec<Transport>>>,
    events: mpsc::Sender<Event>,
}

/// Dropping it closes the connection once the waiting messages are written.
struct Handle {
    queue: mpsc::Sender<Vec<u8>>,
    has_tls: bool,
    outcome: Outcome,
}

/// The task's end of a connection.
struct Connection {
    remote: SocketAddr,
    queue: mpsc::Receiver<Vec<u8>>,
    outcome: watch::Sender<Option<ProbeOutcome>>,
    transports: watch::Receiver<Option<Vec<Transport>>>,
    events: mpsc::Sender<Event>,
}

impl RelayConnections {
    /// Listens if the relay has `addresses`.
    pub fn open(addresses: &[IpAddr], events: mpsc::Sender<Event>) -> Self {
        match (!addresses.is_empty()).then(|| listen(addresses)) {
            Some(Ok(listener)) => drop(tokio::spawn(accept(listener, events.clone()))),
            Some(Err(error)) => {
                tracing::error!(port = RELAY_PORT, %error, "cannot bind the relay's TCP port, so calls over TCP are not recovered: free the port, and restart the sidecar");
            }
            None => {}
        }
        Self {
            open: BTreeMap::new(),
            transports: watch::Sender::new(None),
            events,
        }
    }

    pub fn set_transports(&self, transports: &[Transport]) {
        self.transports.send_replace(Some(transports.to_vec()));
    }

    /// Serves a connection that the other end has opened, and on which it may begin `tls`.
    pub fn adopt(&mut self, stream: TcpStream, remote: SocketAddr, tls: Option<Box<TlsPeer>>) {
        if let Some(connection) = self.add(remote, false) {
            tokio::spawn(connection.accept(stream, tls));
        }
    }

    /// The result comes as [`Event::Probed`].
    pub fn probe(&mut self, Probe { from, to, tls }: Probe) {
        let asterisk = tls.as_ref().and_then(|peer| {
            let transport_port = peer.transport_port;
            let port = TlsTransport::find(self.transports.latest().as_ref()?, from, transport_port)
                .ok()?
                .port;
            let own = TlsPeer {
                transport_port,
                hosts: Vec::new(),
                endpoint: None,
            };
            Some(self.ensure_connected(from, SocketAddr::new(from, port), Some(&own)))
        });
        let (peer, events) = (
            self.ensure_connected(from, to, tls.as_deref()),
            self.events.clone(),
        );
        tokio::spawn(async move {
            let mut outcome = outcome_of(peer).await;
            if let Some(asterisk) = asterisk {
                outcome = outcome.min(outcome_of(asterisk).await.max(ProbeOutcome::Open));
            }
            let _ = events.send(Event::Probed(to, outcome)).await;
        });
    }

    /// A response takes its request's connection or none. A message that cannot be sent is lost, and its transaction times out.
    pub fn send(&mut self, outgoing: &OutgoingMessage) {
        if let StartLine::Request(_) = outgoing.message.start
            && self
                .ensure_connected(outgoing.from.ip(), outgoing.to, outgoing.tls.as_deref())
                .is_none()
        {
            return;
        }
        if let Some(handle) = self.open.get(&outgoing.to) {
            let _ = handle.queue.try_send(outgoing.message.bytes());
        }
    }

    /// Closes all other connections.
    pub fn retain(&mut self, is_wanted: impl Fn(IpAddr) -> bool) {
        self.open
            .retain(|remote, handle| !handle.queue.is_closed() && is_wanted(remote.ip()));
    }

    /// Connects unless a connection exists or is being made.
    fn ensure_connected(
        &mut self,
        from: IpAddr,
        to: SocketAddr,
        tls: Option<&TlsPeer>,
    ) -> Option<Outcome> {
        let is_fit = |it: &Handle| !it.queue.is_closed() && (it.has_tls || tls.is_none());
        if !self.open.get(&to).is_some_and(is_fit) {
            tokio::spawn(self.add(to, tls.is_some())?.connect(from, tls.cloned()));
        }
        Some(self.open.get(&to)?.outcome.clone())
    }

    /// `None` beyond an eighth of the limit on open files: a sidecar that cannot open its record ends.
    fn add(&mut self, remote: SocketAddr, has_tls: bool) -> Option<Connection> {
        self.retain(|_| true);
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        ((self.open.len() as u64) < (files / 8).min(4096)).then(|| {
            let ((queue_tx, queue), (outcome, outcome_rx)) =
                (mpsc::channel(SEND_QUEUE_CAPACITY), watch::channel(None));
            self.open.insert(
                remote,
                Handle {
                    queue: queue_tx,
                    has_tls,
                    outcome: outcome_rx,
                },
            );
            Connection {
                remote,
                queue,
                outcome,
                transports: self.transports.subscribe(),
                events: self.events.clone(),
            }
        })
    }
}

impl Connection {
    async fn accept(mut self, stream: TcpStream, tls: Option<Box<TlsPeer>>) -> io::Result<()> {
        stream.set_nodelay(true)?;
        let mut first = [0];
        if tls.is_some() {
            timeout(TLS_TIMEOUT, stream.peek(&mut first)).await??;
        }
        let Some(peer) = tls.filter(|_| first == [TLS_HANDSHAKE]) else {
            return self.serve(stream, false).await;
        };
        let local = stream.local_addr()?.ip().to_canonical();
        let handshake = async {
            timeout(
                TLS_TIMEOUT,
                self.transport(local, &peer).await?.accept(stream),
            )
            .await?
        };
        let result = Box::pin(handshake).await;
        self.serve_tls(result).await
    }

    async fn connect(mut self, from: IpAddr, tls: Option<TlsPeer>) -> io::Result<()> {
        let Some(peer) = tls else {
            let stream =
                timeout(IO_TIMEOUT, connect(SocketAddr::new(from, 0), self.remote)).await??;
            return self.serve(stream, false).await;
        };
        let transport = self.transport(from, &peer).await;
        let stream = timeout(TLS_TIMEOUT, connect_from_relay_port(from, self.remote)).await??;
        let handshake = async {
            let transport = transport?;
            let mut stream = transport
                .connect(stream, &transport.hosts_of(&peer))
                .await?;
            if peer.hosts.is_empty() {
                greet_asterisk(&mut stream).await?;
            }
            Ok(stream)
        };
        let result = timeout(TLS_TIMEOUT, Box::pin(handshake)).await;
        self.serve_tls(result.unwrap_or_else(|late| Err(late.into())))
            .await
    }

    /// A cold standby has none until its Asterisk has started.
    async fn transport(&mut self, local: IpAddr, peer: &TlsPeer) -> io::Result<TlsTransport> {
        let known = timeout(
            KEEPALIVE_INTERVAL,
            self.transports.wait_for(Option::is_some),
        )
        .await?;
        TlsTransport::find(
            known
                .map_err(io::Error::other)?
                .as_deref()
                .unwrap_or_default(),
            local,
            peer.transport_port,
        )
    }

    async fn serve_tls(self, handshake: io::Result<TlsStream<TcpStream>>) -> io::Result<()> {
        match handshake {
            Ok(stream) => self.serve(Box::new(stream), true).await,
            Err(error) => {
                self.outcome.send_replace(Some(ProbeOutcome::Open));
                let _ = self.events.send(Event::TlsFailed(self.remote, error)).await;
                Ok(())
            }
        }
    }

    async fn serve(
        mut self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        keeps_alive: bool,
    ) -> io::Result<()> {
        self.outcome.send_replace(Some(ProbeOutcome::Connected));
        let (mut bytes, mut written_at) = (Vec::with_capacity(2048), Instant::now());
        while bytes.len() < MAX_MESSAGE_BYTES {
            let message = tokio::select! {
                message = self.queue.recv() => message,
                // RFC 5626, 3.5.1.
                () = sleep_until(written_at + KEEPALIVE_INTERVAL), if keeps_alive => Some(b"\r\n\r\n".into()),
                read = stream.read_buf(&mut bytes) => {
                    if read? == 0 { break }
                    self.deliver(&mut bytes).await;
                    continue;
                }
            };
            let Some(message) = message else {
                sleep_until(written_at + CLOSE_DELAY).await;
                break;
            };
            timeout(IO_TIMEOUT, stream.write_all(&message)).await??;
            timeout(IO_TIMEOUT, stream.flush()).await??;
            written_at = Instant::now();
        }
        Ok(())
    }

    /// Takes the complete messages out of `bytes`.
    async fn deliver(&self, bytes: &mut Vec<u8>) {
        while let Some(length) = first_message_length(bytes).filter(|length| *length <= bytes.len())
        {
            let message = bytes.drain(..length).collect();
            let _ = self
                .events
                .send(Event::TcpMessage(self.remote, message))
                .await;
        }
    }
}

async fn outcome_of(connection: Option<Outcome>) -> ProbeOutcome {
    let known = async { *connection?.wait_for(Option::is_some).await.ok()? };
    known.await.unwrap_or(ProbeOutcome::Closed)
}

/// Asterisk closes a connection that brings no request, and checks a client only after the handshake. It answers a stray CANCEL without logging it.
async fn greet_asterisk(stream: &mut TlsStream<TcpStream>) -> io::Result<()> {
    const CANCEL: &str = "CANCEL sip:pbxha.invalid SIP/2.0\r\nVia: SIP/2.0/TLS pbxha.invalid;rport;branch=z9hG4bKpbxha\r\n\
        From: <sip:pbxha.invalid>;tag=1\r\nTo: <sip:pbxha.invalid>\r\nCall-ID: pbxha-relay\r\nCSeq: 1 CANCEL\r\nContent-Length: 0\r\n\r\n";
    stream.write_all(CANCEL.as_bytes()).await?;
    stream.flush().await?;
    match stream.read(&mut [0; 1024]).await {
        Ok(1..) => Ok(()),
        _ => Err(io::Error::other(
            "Asterisk refuses its own certificate from a client: add its issuer to ca_list_file",
        )),
    }
}

fn listen(addresses: &[IpAddr]) -> io::Result<TcpListener> {
    let socket = relay_socket::bind(addresses, Type::STREAM)?;
    socket.listen(128)?;
    // For the outgoing connections. Set after the bind, which has to fail if another program has the port.
    socket.set_reuse_port(true)?;
    TcpListener::from_std(socket.into())
}

async fn accept(listener: TcpListener, events: mpsc::Sender<Event>) {
    loop {
        match listener.accept().await {
            Ok((stream, remote)) => drop(
                events
                    .send(Event::Accepted(stream, relay_socket::canonical(remote)))
                    .await,
            ),
            // No descriptor is free.
            Err(_) => sleep(IO_TIMEOUT).await,
        }
    }
}

/// The previous connection with the same addresses may not be closed yet.
async fn connect_from_relay_port(from: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    loop {
        match connect(SocketAddr::new(from, RELAY_PORT), to).await {
            Err(error) if error.kind() == io::ErrorKind::AddrNotAvailable => {
                sleep(CLOSE_DELAY / 5).await;
            }
            result => return result,
        }
    }
}

async fn connect(from: SocketAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    socket.set_nodelay(true)?;
    if from.port() != 0 {
        socket.set_reuseaddr(true)?;
        socket.set_reuseport(true)?;
        // TIME-WAIT would keep a restarted sidecar from these addresses for a minute.
        SockRef::from(&socket).set_linger(Some(Duration::ZERO))?;
    }
    // If the dead Asterisk's address has not moved here, the route chooses one.
    let _ = socket.bind(from);
    socket.connect(to).await
}
