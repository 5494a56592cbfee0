//! The task behind an `Ami`: it takes a session from the pool, sends requests, and routes each response to its caller.
//!
//! If the connection ends, waiting callers learn that the outcome is unknown.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use pbx_ami::wire::message::ListMark;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use super::codec::Message;
use super::error::AmiError;
use super::pool::Pool;
use super::session::{FullyBooted, Login, Session};

/// The most requests waiting to be sent.
pub(super) const REQUESTS_LIMIT: usize = 64;
/// The most entries of one list (`CoreShowChannels` of the largest systems).
const LIST_LIMIT: usize = 100_000;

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
    pub(super) answer: oneshot::Sender<Result<Response, AmiError>>,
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
    answer: oneshot::Sender<Result<Response, AmiError>>,
    partial: Response,
}

/// Serves until the `Ami` is gone.
pub(super) async fn serve(pool: Arc<Pool>, login: Login, mut requests: mpsc::Receiver<Request>) {
    while let Some(mut first) = requests.recv().await {
        let taken = tokio::select! {
            biased;
            () = first.answer.closed() => continue,
            taken = pool.take(&login, FullyBooted::Awaited) => taken,
        };
        match taken {
            Ok(mut lease) => match exchange(&mut lease.session, first, &mut requests).await {
                Ok(()) => lease.give_back(),
                Err(error) => tracing::debug!(%error, "ami connection ended"),
            },
            // The caller may have given up meanwhile.
            Err(error) => drop(first.answer.send(Err(error))),
        }
    }
}

/// Returns once `first` and all that follow it meanwhile are answered, also those whose callers have given up.
async fn exchange(
    session: &mut Session,
    first: Request,
    requests: &mut mpsc::Receiver<Request>,
) -> io::Result<()> {
    let mut pending = HashMap::new();
    send(&mut session.socket, first, &mut pending).await?;
    while !pending.is_empty() {
        tokio::select! {
            request = requests.recv() => {
                let request = request.ok_or(io::ErrorKind::Interrupted)?;
                send(&mut session.socket, request, &mut pending).await?;
            }
            read = session.read() => {
                read?;
                while let Some(message) = session.decoder.next_message().map_err(io::Error::other)? {
                    dispatch(message, &mut pending)?;
                }
            }
        }
    }
    Ok(())
}

/// Skips a request whose caller has given up. The socket's buffer holds far more than the queue, so a blocked write means that Asterisk is not
/// reading; the callers' timeouts report that.
async fn send(
    socket: &mut TcpStream,
    request: Request,
    pending: &mut HashMap<String, PendingAction>,
) -> io::Result<()> {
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

fn dispatch(message: Message, pending: &mut HashMap<String, PendingAction>) -> io::Result<()> {
    let id = message.get("ActionID").unwrap_or_default().to_owned();
    if let Some(waiter) = pending.get_mut(&id) {
        if waiter.partial.push(message)? {
            finish(&id, pending);
        }
    } else if let Some(waiter) = pending.values_mut().find(|one| one.partial.is_list()) {
        waiter.partial.append(&message);
    }
    Ok(())
}

fn finish(id: &str, pending: &mut HashMap<String, PendingAction>) {
    if let Some(PendingAction { answer, partial }) = pending.remove(id) {
        // The caller may have given up meanwhile.
        let _ = answer.send(Ok(partial));
    }
}
