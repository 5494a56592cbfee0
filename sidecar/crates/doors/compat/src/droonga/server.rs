//! Serves the forward protocol. A response goes to `replyTo` only if that is the client's own machine, so a client cannot make this node send to
//! a third party. Otherwise the client is answered over its connection.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pbx_api::view::View;
use pbx_support::watch::Latest as _;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use super::forward::{self, Forward, ForwardError, Messages};
use super::message::{self, Outcome, Request};
use super::reply_address::{Endpoints, Resolver};
use super::status::{Naming, Status, status};

/// Clients at a time; more are closed at once.
const MAX_CLIENTS: usize = 256;
/// Connections to `replyTo` addresses at a time. One message may ask for a thousand, and each takes a descriptor.
const MAX_REPLIES: usize = 64;
/// A client that stalls for this long while sending a message or reading an answer is dropped.
const IO_TIMEOUT: Duration = Duration::from_secs(5);
/// A client that is idle for this long is dropped.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// The pause after a failed `accept`, such as when descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// The drop reason for a client that disconnected during an answer.
const ENDED: &str = "ConnectionEnded";
/// The size of the read buffer, which every idle client holds.
const READ_BYTES: usize = 4 << 10;

/// Droonga's server. Cheap to clone.
#[derive(Clone)]
pub struct Droonga {
    view: watch::Receiver<Arc<View>>,
    naming: Arc<Naming>,
    resolver: Resolver,
    replies: Arc<Semaphore>,
}

impl Droonga {
    /// A server that reports `view`, with node identifiers built by `naming`.
    pub fn new(view: watch::Receiver<Arc<View>>, naming: Naming) -> Self {
        Self {
            view,
            naming: Arc::new(naming),
            resolver: Resolver::default(),
            replies: Arc::new(Semaphore::new(MAX_REPLIES)),
        }
    }

    /// The body of the status, as of now.
    pub fn status_body(&self) -> Status {
        status(&self.view.latest(), &self.naming, Timestamp::now())
    }

    /// Serves clients until the process ends; `on_dropped` counts those that were dropped, by reason.
    pub async fn serve(
        self,
        listener: TcpListener,
        on_dropped: impl Fn(&'static str) + Clone + Send + 'static,
    ) {
        let permits = Arc::new(Semaphore::new(MAX_CLIENTS));
        loop {
            let Ok((socket, from)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let Ok(permit) = permits.clone().try_acquire_owned() else {
                on_dropped("TooManyClients");
                continue;
            };
            let (server, on_dropped) = (self.clone(), on_dropped.clone());
            tokio::spawn(async move {
                let _permit = permit;
                if let Err(reason) = server.serve_one(socket, from).await {
                    on_dropped(reason);
                }
            });
        }
    }

    async fn serve_one(&self, mut socket: TcpStream, from: SocketAddr) -> Result<(), &'static str> {
        let to = socket.local_addr().map_err(|_| ENDED)?;
        let endpoints = Endpoints {
            from: from.ip(),
            to: to.ip(),
        };
        let mut messages = Messages::default();
        loop {
            let is_idle = messages.is_empty();
            let limit = if is_idle { IDLE_TIMEOUT } else { IO_TIMEOUT };
            let Ok(is_open) = timeout(limit, read_more(&mut socket, &mut messages)).await else {
                return if is_idle { Ok(()) } else { Err("Slow") };
            };
            if !is_open {
                return Ok(());
            }
            while let Some(length) = messages.next_length().map_err(ForwardError::reason)? {
                let forward = messages.parse(length).map_err(ForwardError::reason)?;
                self.answer(&mut socket, endpoints, &forward).await?;
                messages.consume(length);
            }
        }
    }

    /// Acknowledges the chunk, then sends one response per request. The acknowledgement must come first: a logger that reads anything else
    /// resends the chunk for ever.
    async fn answer(
        &self,
        socket: &mut TcpStream,
        endpoints: Endpoints,
        forward: &Forward<'_>,
    ) -> Result<(), &'static str> {
        if let Some(chunk) = forward.chunk {
            write(socket, &forward::ack(chunk)).await?;
        }
        let own_tag = &self.naming.tag;
        let records = forward.records.iter();
        for request in records.filter_map(|record| message::request(record, forward.tag, own_tag)) {
            let mut refused = None;
            if let Some(reply_to) = &request.reply_to {
                if let Some(address) = self.resolver.find(&reply_to.host, endpoints).await {
                    let response = self.response(&request, None, &reply_to.tag);
                    let permit = Arc::clone(&self.replies).acquire_owned().await;
                    let sending = send_to(address, reply_to.port, response);
                    tokio::spawn(async move {
                        sending.await;
                        drop(permit);
                    });
                    continue;
                }
                refused = Some(invalid_reply_to(&reply_to.host, endpoints.from));
            }
            write(socket, &self.response(&request, refused, own_tag)).await?;
        }
        Ok(())
    }

    fn response(&self, request: &Request, refused: Option<Outcome>, tag: &str) -> Vec<u8> {
        let outcome = refused.unwrap_or_else(|| message::outcome(request, || self.status_body()));
        message::response(request, &outcome, tag, Timestamp::now().as_second())
    }
}

fn invalid_reply_to(host: &str, from: IpAddr) -> Outcome {
    let from = from.to_canonical();
    Outcome::Refused {
        code: 400,
        name: "InvalidReplyTo",
        message: format!(
            "{host} is not {from}, where the request comes from: name that address in replyTo, or a name that this node finds it by"
        ),
    }
}

async fn read_more(socket: &mut TcpStream, messages: &mut Messages) -> bool {
    let mut piece = [0; READ_BYTES];
    let read = socket.read(&mut piece).await;
    let length = read.unwrap_or(0);
    messages.push(&piece[..length]);
    length > 0
}

async fn write(socket: &mut TcpStream, bytes: &[u8]) -> Result<(), &'static str> {
    match timeout(IO_TIMEOUT, socket.write_all(bytes)).await {
        Ok(written) => written.map_err(|_| ENDED),
        Err(_) => Err("Slow"),
    }
}

async fn send_to(host: IpAddr, port: u16, response: Vec<u8>) {
    let sent = timeout(IO_TIMEOUT, async {
        let mut socket = TcpStream::connect((host, port)).await?;
        socket.write_all(&response).await?;
        socket.shutdown().await
    });
    if !matches!(sent.await, Ok(Ok(()))) {
        tracing::debug!(%host, port, "a response of Droonga's could not be delivered");
    }
}
