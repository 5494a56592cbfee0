//! The task that owns the socket: it sends requests and routes each response to its caller. Events outside a response are dropped, except FullyBooted
//! and the subscribed events.
//!
//! The task ends with the connection. Waiting callers then learn that the outcome is unknown.

use std::collections::HashMap;
use std::io;

use pbx_ami::wire::message::ListMark;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};

use super::codec::{Decoder, Message};

/// The most requests waiting to be sent.
pub(super) const REQUESTS_LIMIT: usize = 64;
/// The most entries of one list (`CoreShowChannels` of the largest systems).
const LIST_LIMIT: usize = 100_000;
const READ_BYTES: usize = 16 << 10;

/// An answer: the response, and the entries if it announced a list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Response {
    /// The response itself.
    pub message: Message,
    /// The events of the list that it announced, without the one that ends it.
    pub entries: Vec<Message>,
}

/// An encoded action, and the channel for its response.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) id: String,
    pub(super) bytes: Vec<u8>,
    pub(super) answer: oneshot::Sender<Response>,
}

/// The receivers of unsolicited events.
pub(super) struct EventSinks {
    pub(super) fully_booted: watch::Sender<bool>,
    pub(super) subscription: Option<EventSubscription>,
}

/// A subscription to events by name.
#[derive(Clone, Debug)]
pub struct EventSubscription {
    /// Such as `Hangup`.
    pub events: &'static [&'static str],
    /// Events are dropped while this channel is full.
    pub to: mpsc::Sender<Message>,
}

impl Response {
    /// Takes the next message with this answer's `ActionID`, and says whether the answer is complete.
    pub(super) fn push(&mut self, message: Message) -> io::Result<bool> {
        if message.event().is_none() {
            self.message = message;
            return Ok(!self.is_list());
        }
        if message.list == Some(ListMark::End) {
            return Ok(true);
        }
        // An event that came before the response is no part of it.
        if self.message != Message::default() {
            if self.entries.len() == LIST_LIMIT {
                return Err(io::Error::other("a list beyond the limit"));
            }
            self.entries.push(message);
        }
        Ok(false)
    }

    fn is_list(&self) -> bool {
        self.message.list == Some(ListMark::Start)
    }

    /// Takes a message without this answer's `ActionID`. Asterisk sends no event during a list, so it is the rest of the last entry, in
    /// which a value had an empty line.
    pub(super) fn append(&mut self, rest: &Message) {
        if let Some(entry) = self.entries.last_mut() {
            entry.append(rest);
        }
    }
}

struct PendingAction {
    answer: oneshot::Sender<Response>,
    partial: Response,
}

/// Serves the connection until it or the last handle is gone.
pub(super) async fn serve(
    mut socket: TcpStream,
    mut decoder: Decoder,
    mut requests: mpsc::Receiver<Request>,
    sinks: EventSinks,
) {
    let mut pending: HashMap<String, PendingAction> = HashMap::new();
    let mut bytes = vec![0; READ_BYTES];
    loop {
        let outcome = tokio::select! {
            request = requests.recv() => match request {
                Some(request) => send(&mut socket, request, &mut pending).await,
                None => return,
            },
            read = socket.read(&mut bytes) => match read {
                Ok(0) => Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(length) => receive(&mut decoder, &bytes[..length], &mut pending, &sinks),
                Err(error) => Err(error),
            },
        };
        if let Err(error) = outcome {
            tracing::debug!(%error, unanswered = pending.len(), "ami connection ended");
            return;
        }
    }
}

/// Skips a request whose caller has given up. The socket's buffer holds far more than the queue, so a blocked write means that Asterisk is not
/// reading; the callers' timeouts report that.
async fn send(
    socket: &mut TcpStream,
    request: Request,
    pending: &mut HashMap<String, PendingAction>,
) -> io::Result<()> {
    pending.retain(|_, pending| !pending.answer.is_closed());
    if request.answer.is_closed() {
        return Ok(());
    }
    let Request {
        id,
        bytes,
        mut answer,
    } = request;
    let sent = tokio::select! {
        sent = socket.write_all(&bytes) => sent,
        () = answer.closed() => Err(io::ErrorKind::TimedOut.into()),
    };
    pending.insert(
        id,
        PendingAction {
            answer,
            partial: Response::default(),
        },
    );
    sent
}

fn receive(
    decoder: &mut Decoder,
    bytes: &[u8],
    pending: &mut HashMap<String, PendingAction>,
    sinks: &EventSinks,
) -> io::Result<()> {
    decoder.push(bytes);
    while let Some(message) = decoder.next_message().map_err(io::Error::other)? {
        dispatch(message, pending, sinks)?;
    }
    Ok(())
}

fn dispatch(
    message: Message,
    pending: &mut HashMap<String, PendingAction>,
    sinks: &EventSinks,
) -> io::Result<()> {
    if message.event() == Some("FullyBooted") {
        sinks.fully_booted.send_replace(true);
    }
    let id = message.get("ActionID").unwrap_or_default().to_owned();
    if let Some(waiter) = pending.get_mut(&id) {
        if waiter.partial.push(message)? {
            finish(&id, pending);
        }
    } else if let Some(waiter) = pending.values_mut().find(|one| one.partial.is_list()) {
        waiter.partial.append(&message);
    } else if let Some(subscription) = &sinks.subscription
        && (message.event()).is_some_and(|event| subscription.events.contains(&event))
    {
        // A subscriber that falls this far behind has to fetch the full list.
        let _ = subscription.to.try_send(message);
    }
    Ok(())
}

fn finish(id: &str, pending: &mut HashMap<String, PendingAction>) {
    if let Some(PendingAction { answer, partial }) = pending.remove(id) {
        // The caller may have given up meanwhile.
        let _ = answer.send(partial);
    }
}
