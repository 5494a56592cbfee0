//! The task behind an `Ami`: it takes a session from the pool, sends requests, and routes each response to its caller.
//!
//! If the connection ends, waiting callers learn that the outcome is unknown.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};

use super::answer::{PartialAnswer, Response};
use super::codec::Message;
use super::error::AmiError;
use super::pool::Pool;
use super::session::{FullyBooted, Login, Session};

/// The most requests waiting to be sent.
pub(super) const REQUESTS_LIMIT: usize = 64;

/// An encoded action, and the channel for its response.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) id: String,
    pub(super) bytes: Vec<u8>,
    pub(super) answer: oneshot::Sender<Result<Response, AmiError>>,
}

struct PendingAction {
    answer: oneshot::Sender<Result<Response, AmiError>>,
    partial: PartialAnswer,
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
            partial: PartialAnswer::default(),
        },
    );
    sent
}

fn dispatch(message: Message, pending: &mut HashMap<String, PendingAction>) -> io::Result<()> {
    let own = message.all("ActionID").find(|id| pending.contains_key(*id));
    let of_list = || pending.iter().find(|(_, it)| it.partial.is_in_list());
    let id = own.or_else(|| Some(of_list()?.0.as_str()));
    let id = id.unwrap_or_default().to_owned();
    if let Some(waiter) = pending.get_mut(&id)
        && let Some(response) = waiter.partial.push(&id, message)?
        && let Some(waiter) = pending.remove(&id)
    {
        // The caller may have given up meanwhile.
        let _ = waiter.answer.send(Ok(response));
    }
    Ok(())
}
