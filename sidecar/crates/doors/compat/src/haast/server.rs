//! The sessions' sockets: a unix socket guarded by file permissions, and TCP with TLS guarded by the token.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pbx_api::OnDropped;
use pbx_api::job::{Action, Refusal, Request};
use pbx_api::tls::Tls;
use pbx_api::token::Token;
use pbx_api::view::View;
use pbx_support::watch::Latest as _;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, UnixListener};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::session::{Outcome, Session};
use crate::unix_socket::listen;

/// The most concurrent clients per socket; further ones are refused.
const MAX_CLIENTS: usize = 64;
/// A client that is idle for this long is disconnected.
const IDLE_TIMEOUT: Duration = Duration::from_mins(10);
/// A client that does not read an answer for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the controller to accept or refuse an action.
const ACTION_TIMEOUT: Duration = Duration::from_secs(10);
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
const READ_BYTES: usize = 1024;

/// The owner and the group may connect, and act.
const SOCKET_MODE: u32 = 0o660;

/// Why the listener cannot be opened.
#[derive(Debug, Error)]
pub enum HaastError {
    /// The socket cannot be made.
    #[error("cannot listen on {path}: {source}")]
    Listen {
        /// Its path.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
}

impl HaastError {
    /// Stable, for metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Listen { .. } => "ListenFailed",
        }
    }
}

/// The state shared by this interface's sockets.
#[derive(Clone)]
pub struct HaastContext {
    /// The cluster state to show to clients.
    pub view: watch::Receiver<Arc<View>>,
    /// Where actions go.
    pub actions: mpsc::Sender<Request>,
    /// Called when the server drops a client.
    pub on_dropped: OnDropped,
}

/// Listens on `path`, with its folder made and a stale socket removed. The owner and the group may connect, and act.
pub fn bind(path: &Path) -> Result<UnixListener, HaastError> {
    listen(path, SOCKET_MODE).map_err(|source| HaastError::Listen {
        path: path.to_owned(),
        source,
    })
}

/// Serves the unix socket, for ever.
pub async fn serve(listener: UnixListener, context: HaastContext) {
    let mut clients = Clients::new(context.on_dropped.clone());
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let who = match stream.peer_cred() {
                    Ok(peer) => format!("haast uid {}", peer.uid()),
                    Err(_) => "haast".to_owned(),
                };
                clients.add(serve_client(
                    stream,
                    Session::default(),
                    who,
                    context.clone(),
                ));
            }
            Err(error) => pause(&error).await,
        }
    }
}

/// Serves TCP with TLS to clients that show the token, for ever.
pub async fn serve_remote(listener: TcpListener, tls: Tls, token: Token, context: HaastContext) {
    let mut clients = Clients::new(context.on_dropped.clone());
    loop {
        match listener.accept().await {
            Ok((socket, address)) => {
                let (tls, token, context) = (tls.clone(), token.clone(), context.clone());
                clients.add(async move {
                    let session =
                        Session::with_token(Box::new(move |presented| token.matches(presented)));
                    match tls.accept(socket).await {
                        Ok(stream) => {
                            serve_client(stream, session, format!("haast {address}"), context)
                                .await;
                        }
                        Err(error) => context.on_dropped.report(error.reason()),
                    }
                });
            }
            Err(error) => pause(&error).await,
        }
    }
}

async fn pause(error: &std::io::Error) {
    tracing::warn!(%error, "haast client not accepted");
    sleep(ACCEPT_PAUSE).await;
}

/// The client tasks of one socket; dropping this aborts them.
struct Clients {
    tasks: JoinSet<()>,
    permits: Arc<Semaphore>,
    on_dropped: OnDropped,
}

impl Clients {
    fn new(on_dropped: OnDropped) -> Self {
        Self {
            tasks: JoinSet::new(),
            permits: Arc::new(Semaphore::new(MAX_CLIENTS)),
            on_dropped,
        }
    }

    fn add(&mut self, client: impl Future<Output = ()> + Send + 'static) {
        while self.tasks.try_join_next().is_some() {}
        let Ok(permit) = self.permits.clone().try_acquire_owned() else {
            return self.on_dropped.report("HaastCrowd");
        };
        self.tasks.spawn(async move {
            client.await;
            drop(permit);
        });
    }
}

/// Serves one client until it disconnects, floods, or is too slow.
async fn serve_client(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    mut session: Session,
    who: String,
    context: HaastContext,
) {
    let mut piece = [0; READ_BYTES];
    if !send(&mut stream, &Session::greeting()).await {
        return;
    }
    loop {
        let bytes = match timeout(IDLE_TIMEOUT, stream.read(&mut piece)).await {
            Ok(Ok(bytes)) if bytes > 0 => bytes,
            _ => return,
        };
        for byte in &piece[..bytes] {
            let outcome = {
                let view = context.view.latest();
                session.push(*byte, &view, Timestamp::now())
            };
            let Some(outcome) = outcome else {
                continue;
            };
            let (answer, is_last) = match outcome {
                Outcome::Answer(answer) => (answer, false),
                Outcome::Act(action) => (
                    session.action_response(submit(action, &who, &context).await),
                    false,
                ),
                Outcome::Close(answer) => (answer, true),
            };
            if is_last {
                context.on_dropped.report("HaastRefused");
            }
            if !send(&mut stream, &answer).await || is_last {
                return;
            }
        }
    }
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), text: &str) -> bool {
    let written = timeout(WRITE_TIMEOUT, async {
        stream.write_all(text.as_bytes()).await?;
        stream.flush().await
    });
    matches!(written.await, Ok(Ok(())))
}

/// Hands an action to the controller; `None` if it does not answer in time.
async fn submit(action: Action, who: &str, context: &HaastContext) -> Option<Result<u64, Refusal>> {
    let (reply, answer) = oneshot::channel();
    let request = Request {
        action,
        who: who.to_owned(),
        reply,
    };
    match timeout(ACTION_TIMEOUT, context.actions.send(request)).await {
        Err(_) => return None,
        Ok(Err(_)) => return Some(Err(Refusal::Ending)),
        Ok(Ok(())) => {}
    }
    timeout(ACTION_TIMEOUT, answer).await.ok()?.ok()
}
