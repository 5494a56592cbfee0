//! The relay's TCP connections, with Asterisk and with the phones of recovered calls.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pbx_call_state::message::{StartLine, first_message_length};
use pbx_call_state::relay::{OutgoingMessage, RELAY_PORT};
use rustix::process::{Resource, getrlimit};
use socket2::Type;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{Event, relay_socket};

/// For a connection, with one lost packet, and for a write.
const IO_TIMEOUT: Duration = Duration::from_millis(1500);
/// Messages that wait for one connection, which all calls of a trunk share.
const SEND_QUEUE_CAPACITY: usize = 1024;
/// The limit of Asterisk's SIP stack is about the same. A longer message closes the connection.
const MAX_MESSAGE_BYTES: usize = 1 << 16;

pub struct RelayConnections {
    /// By the other end's address. Dropping a sender closes its connection once the waiting messages are written.
    open: BTreeMap<SocketAddr, mpsc::Sender<Vec<u8>>>,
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
            events,
        }
    }

    /// Serves a connection that the other end has opened.
    pub fn adopt(&mut self, stream: TcpStream, remote: SocketAddr) {
        if let Some(queue) = self.add(remote) {
            tokio::spawn(serve(stream, remote, queue, self.events.clone()));
        }
    }

    /// Connects unless a connection exists or is being made. The result comes as [`Event::Probed`].
    pub fn ensure_connected(&mut self, from: IpAddr, to: SocketAddr) {
        if self.open.get(&to).is_some_and(|queue| !queue.is_closed()) {
            return;
        }
        let Some(queue) = self.add(to) else { return };
        let events = self.events.clone();
        tokio::spawn(async move {
            let stream = connect(from, to).await;
            let _ = events.send(Event::Probed(to, stream.is_ok())).await;
            serve(stream?, to, queue, events).await
        });
    }

    /// A response takes its request's connection or none. A message that cannot be sent is lost, and its transaction times out.
    pub fn send(&mut self, outgoing: &OutgoingMessage) {
        if let StartLine::Request(_) = outgoing.message.start {
            self.ensure_connected(outgoing.from.ip(), outgoing.to);
        }
        if let Some(queue) = self.open.get(&outgoing.to) {
            let _ = queue.try_send(outgoing.message.bytes());
        }
    }

    /// Closes all other connections.
    pub fn retain(&mut self, is_wanted: impl Fn(IpAddr) -> bool) {
        self.open
            .retain(|remote, queue| !queue.is_closed() && is_wanted(remote.ip()));
    }

    /// `None` beyond an eighth of the limit on open files: a sidecar that cannot open its record ends.
    fn add(&mut self, remote: SocketAddr) -> Option<mpsc::Receiver<Vec<u8>>> {
        self.retain(|_| true);
        let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        ((self.open.len() as u64) < (files / 8).min(4096)).then(|| {
            let (sender, queue) = mpsc::channel(SEND_QUEUE_CAPACITY);
            self.open.insert(remote, sender);
            queue
        })
    }
}

fn listen(addresses: &[IpAddr]) -> io::Result<TcpListener> {
    let socket = relay_socket::bind(addresses, Type::STREAM)?;
    socket.listen(128)?;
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

async fn connect(from: IpAddr, to: SocketAddr) -> io::Result<TcpStream> {
    let socket = if to.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    // If the dead Asterisk's address has not moved here, the route chooses one.
    let _ = socket.bind(SocketAddr::new(from, 0));
    timeout(IO_TIMEOUT, socket.connect(to)).await?
}

async fn serve(
    mut stream: TcpStream,
    remote: SocketAddr,
    mut queue: mpsc::Receiver<Vec<u8>>,
    events: mpsc::Sender<Event>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let mut bytes = Vec::with_capacity(2048);
    while bytes.len() < MAX_MESSAGE_BYTES {
        tokio::select! {
            message = queue.recv() => match message {
                Some(message) => timeout(IO_TIMEOUT, stream.write_all(&message)).await??,
                None => break,
            },
            read = stream.read_buf(&mut bytes) => if read? == 0 { break },
        }
        while let Some(length) =
            first_message_length(&bytes).filter(|length| *length <= bytes.len())
        {
            let message = bytes.drain(..length).collect();
            let _ = events.send(Event::TcpMessage(remote, message)).await;
        }
    }
    Ok(())
}
