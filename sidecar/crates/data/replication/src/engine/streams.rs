//! The streams of `Service::Data`. After the listener's greeting the dialler names the protocol and the stream's purpose; then messages follow, encoded
//! with postcard. Each node keeps one stream of the index open to every peer, for each kind of data, whatever their roles.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{
    Backoff, Dialer, Incoming, PeerStream, PeerStreamError, Service, serve_each_peer,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::AsyncReadExt as _;
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use crate::link::PeerLink;
use crate::rules::{Message, Value};

/// postcard has no optional fields, so any change of a message raises this.
const PROTOCOL: u8 = 1;
/// A batch, the longest value, and the positions of a hundred thousand promotions.
const MAX_MESSAGE_BYTES: usize = 4 << 20;
/// The peer may be flushing a busy disk.
pub const IO_TIMEOUT: Duration = Duration::from_mins(1);
const INCOMING_QUEUE_CAPACITY: usize = 16;

/// What a stream carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    AstDbIndex = 1,
    VoicemailIndex = 2,
    VoicemailContents = 3,
    FilesIndex = 4,
    FilesContents = 5,
}

/// The streams of one purpose.
pub struct Streams {
    pub dialer: PurposeDialer,
    pub incoming: mpsc::Receiver<Incoming>,
}

#[derive(Clone)]
pub struct PurposeDialer(Dialer, Purpose);

impl PurposeDialer {
    pub async fn open(&self, seat: usize) -> Result<PeerStream, PeerStreamError> {
        let link = PeerLink {
            dialer: self.0.clone(),
            service: Service::Data,
            seat,
        };
        let mut stream = link.open().await?;
        write(&mut stream, &[PROTOCOL, self.1 as u8]).await?;
        Ok(stream)
    }
}

/// Sorts the service's streams by these purposes, on the current runtime.
pub fn route<const N: usize>(
    dialer: &Dialer,
    mut incoming: mpsc::Receiver<Incoming>,
    purposes: [Purpose; N],
) -> [Streams; N] {
    let mut routes = Vec::new();
    let streams = purposes.map(|purpose| {
        let (sender, incoming) = mpsc::channel(INCOMING_QUEUE_CAPACITY);
        routes.push(([PROTOCOL, purpose as u8], sender));
        let dialer = PurposeDialer(dialer.clone(), purpose);
        Streams { dialer, incoming }
    });
    let routes = Arc::new(routes);
    tokio::spawn(async move {
        while let Some(mut incoming) = incoming.recv().await {
            let routes = Arc::clone(&routes);
            tokio::spawn(async move {
                write(&mut incoming.stream, b"").await.ok()?;
                let header = read(&mut incoming.stream).await.ok()?;
                let (_, route) = routes.iter().find(|(own, _)| *own == *header)?;
                route.try_send(incoming).ok()
            });
        }
    });
    streams
}

pub async fn write(stream: &mut PeerStream, message: &[u8]) -> Result<(), PeerStreamError> {
    let written = timeout(IO_TIMEOUT, write_message(stream, message)).await;
    written.unwrap_or(Err(PeerStreamError::Timeout(IO_TIMEOUT)))
}

/// Reads a message that is due.
pub async fn read(stream: &mut PeerStream) -> Result<Vec<u8>, PeerStreamError> {
    let message = timeout(IO_TIMEOUT, read_message(stream, MAX_MESSAGE_BYTES)).await;
    let message = message.unwrap_or(Err(PeerStreamError::Timeout(IO_TIMEOUT)))?;
    Ok(message.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof))?)
}

pub fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(message).expect("a message has a known length")
}

/// Waits for the next message, however long; `None` at the stream's end.
pub async fn receive<T: DeserializeOwned>(
    stream: &mut PeerStream,
) -> Result<Option<T>, PeerStreamError> {
    let Some(bytes) = read_message(stream, MAX_MESSAGE_BYTES).await? else {
        return Ok(None);
    };
    let message =
        postcard::from_bytes(&bytes).map_err(|_| io::Error::from(io::ErrorKind::InvalidData))?;
    Ok(Some(message))
}

/// An event of the streams of an index.
pub enum StreamEvent<V> {
    /// This node's stream to a peer has opened, and takes encoded messages.
    Opened(usize, mpsc::Sender<Vec<u8>>),
    /// A stream has room for another message.
    Sent,
    Received(usize, Box<Message<V>>),
    /// A peer's stream has ended, or is replaced by a new one.
    Ended(usize),
}

/// Keeps the streams of an index open, on the current runtime.
pub fn connect<V: Value>(streams: Streams, seats: &[usize], events: &mpsc::Sender<StreamEvent<V>>) {
    let has_dialled = Arc::new(Notify::new());
    for seat in seats {
        let (dialer, has_dialled) = (streams.dialer.clone(), Arc::clone(&has_dialled));
        tokio::spawn(keep_open(dialer, *seat, has_dialled, events.clone()));
    }
    let events = events.clone();
    tokio::spawn(serve_each_peer(
        streams.incoming,
        move |Incoming { seat, mut stream }| {
            // A peer that has just started need not wait for the end of a backoff.
            has_dialled.notify_waiters();
            let events = events.clone();
            async move {
                let _ = events.send(StreamEvent::Ended(seat)).await;
                while let Ok(Some(message)) = receive(&mut stream).await {
                    let _ = events.send(StreamEvent::Received(seat, message)).await;
                }
                let _ = events.send(StreamEvent::Ended(seat)).await;
            }
        },
    ));
}

async fn keep_open<V>(
    dialer: PurposeDialer,
    seat: usize,
    has_dialled: Arc<Notify>,
    events: mpsc::Sender<StreamEvent<V>>,
) {
    let mut backoff = Backoff::default();
    loop {
        let result = match dialer.open(seat).await {
            Ok(stream) => {
                backoff = Backoff::default();
                send_messages(stream, seat, &events).await
            }
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::debug!(seat, purpose = ?dialer.1, reason = error.reason(), "replication stream to peer failed");
            backoff.on_error(&error);
        }
        tokio::select! {
            () = backoff.wait() => {}
            () = has_dialled.notified() => {}
        }
    }
}

async fn send_messages<V>(
    mut stream: PeerStream,
    seat: usize,
    events: &mpsc::Sender<StreamEvent<V>>,
) -> Result<(), PeerStreamError> {
    let (sender, mut messages) = mpsc::channel::<Vec<u8>>(1);
    let _ = events.send(StreamEvent::Opened(seat, sender)).await;
    let mut eof_buffer = [0];
    loop {
        let message = tokio::select! {
            message = messages.recv() => message,
            // The peer sends nothing here, so this read only detects a closed connection.
            _ = stream.read(&mut eof_buffer) => None,
        };
        let Some(message) = message else {
            return Ok(());
        };
        write(&mut stream, &message).await?;
        let _ = events.send(StreamEvent::Sent).await;
    }
}
