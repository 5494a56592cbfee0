//! Accepts streams from peers. Unauthenticated connections are limited in number and time, and the oldest is evicted first: a flood costs one
//! hash per connection and keeps no peer out for longer than a handshake takes.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use pbx_support::watch::Latest as _;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;

use super::frame::{self, FrameBuffer};
use super::noise::{KeyInUse, Responder};
use super::socket::{prepare, read_frame};
use super::{PeerStream, PeerStreamError, Service, StreamKey};

/// The most unauthenticated connections per listener.
const MAX_UNAUTHENTICATED: usize = 32;
/// The handshake timeout.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(1);
/// Streams that wait to be taken by their service; more are refused.
const QUEUE_CAPACITY: usize = 64;
/// The pause after a failed `accept`, such as when descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A stream that a peer opened.
pub struct Incoming {
    /// The peer's seat.
    pub seat: usize,
    /// The stream, with its service byte already read.
    pub stream: PeerStream,
}

/// Routes incoming streams to their services.
#[derive(Clone, Default)]
pub struct Routes {
    senders: [Option<mpsc::Sender<Incoming>>; Service::HIGHEST as usize],
}

impl Routes {
    /// The streams that peers open to `service`, from now on.
    pub fn subscribe(&mut self, service: Service) -> mpsc::Receiver<Incoming> {
        let (sender, receiver) = mpsc::channel(QUEUE_CAPACITY);
        self.senders[usize::from(service.byte()) - 1] = Some(sender);
        receiver
    }

    fn dispatch(&self, service: Service, incoming: Incoming) -> Result<(), PeerStreamError> {
        let sender = self.senders[usize::from(service.byte()) - 1].as_ref();
        let is_taken = sender.is_some_and(|sender| sender.try_send(incoming).is_ok());
        if !is_taken {
            return Err(PeerStreamError::UnknownService(service.byte()));
        }
        Ok(())
    }
}

/// Accepts streams for the node in one seat.
#[derive(Clone)]
pub struct Listeners {
    shared: Arc<Shared>,
}

struct Shared {
    keys: watch::Receiver<Vec<StreamKey>>,
    own_seat: u8,
    routes: Routes,
    /// Called with the reason for each refused or failed connection.
    on_refused: Box<dyn Fn(&'static str) + Send + Sync>,
}

impl Listeners {
    /// Listeners for the node in seat `own_seat`, accepting any of `keys`. `on_refused` gets the reason for each refused or failed connection.
    pub fn new(
        keys: watch::Receiver<Vec<StreamKey>>,
        own_seat: u8,
        routes: Routes,
        on_refused: impl Fn(&'static str) + Send + Sync + 'static,
    ) -> Self {
        Self {
            shared: Arc::new(Shared {
                keys,
                own_seat,
                routes,
                on_refused: Box::new(on_refused),
            }),
        }
    }

    /// Accepts on `listener` for as long as it is polled.
    pub async fn serve(&self, listener: TcpListener) {
        let mut waiting: VecDeque<AbortHandle> = VecDeque::with_capacity(MAX_UNAUTHENTICATED);
        loop {
            let Ok((socket, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            waiting.retain(|task| !task.is_finished());
            if waiting.len() >= MAX_UNAUTHENTICATED
                && let Some(oldest) = waiting.pop_front()
            {
                oldest.abort();
                (self.shared.on_refused)("GaveWay");
            }
            let shared = self.shared.clone();
            let task = tokio::spawn(async move { shared.accept_stream(socket).await });
            waiting.push_back(task.abort_handle());
        }
    }
}

impl Shared {
    async fn accept_stream(&self, socket: TcpStream) {
        let outcome = match tokio::time::timeout(HANDSHAKE_TIMEOUT, self.handshake(socket)).await {
            Ok(Ok((service, incoming))) => self.routes.dispatch(service, incoming),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(PeerStreamError::Timeout(HANDSHAKE_TIMEOUT)),
        };
        if let Err(error) = outcome {
            (self.on_refused)(error.reason());
        }
    }

    /// Answers a hello with whichever of our keys authenticates it.
    fn answer(&self, hello: &[u8]) -> Result<(KeyInUse, Responder, Vec<u8>), PeerStreamError> {
        let keys = self.keys.latest();
        let mut failure = PeerStreamError::NotAuthentic;
        for key in keys {
            match Responder::new(&key, self.own_seat, hello) {
                Ok((responder, answer)) => {
                    let key = KeyInUse::new(key, self.keys.clone());
                    return Ok((key, responder, answer));
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn handshake(
        &self,
        mut socket: TcpStream,
    ) -> Result<(Service, Incoming), PeerStreamError> {
        prepare(&socket)?;
        let mut received = FrameBuffer::default();
        let hello = read_frame(&mut socket, &mut received).await?;
        let (key, responder, answer) = self.answer(&hello)?;
        let mut bytes = Vec::with_capacity(128);
        frame::append(&mut bytes, answer.len(), |room| {
            room.copy_from_slice(&answer);
            answer.len()
        });
        socket.write_all(&bytes).await?;
        let first = read_frame(&mut socket, &mut received).await?;
        let (session, seat, service) = responder.on_first_frame(&first)?;
        let stream = PeerStream::new(socket, session, received, key);
        let seat = usize::from(seat);
        Ok((service, Incoming { seat, stream }))
    }
}
