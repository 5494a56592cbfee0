//! HTTP connections, with limits on their number and on the time and size of a request's head.

use std::net::SocketAddr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use axum::http::{Extensions, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use pbx_api::OnDropped;
use pbx_api::tls::Tls;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

use super::places::Places;
use super::{OperatorPort, request_line};
use crate::listeners::fd_limit;

/// Each further connection takes the place of another. Also capped at a quarter of the descriptor limit.
const MAX_CONNECTIONS: usize = 4096;
/// The timeout for reading a request's head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// hyper's buffer size, which limits a request's head.
const MAX_HEAD_BYTES: usize = 16 << 10;
/// The idle time before a TCP keepalive probe, and between probes.
const KEEPALIVE: Duration = Duration::from_secs(15);
/// Data unacknowledged for this long ends the connection.
const USER_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a failed `accept`, such as when descriptors run out.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// A full port is logged at most this often.
const LOG_INTERVAL: Duration = Duration::from_mins(1);

/// Whether a request came over TLS, or on a peer's encrypted stream.
#[derive(Clone, Copy, Debug)]
pub struct OverTls(pub bool);

/// The sidecar's end of a plain connection.
#[derive(Clone, Copy, Debug)]
pub struct OwnAddress(pub Option<SocketAddr>);

const ENCRYPTED: (OverTls, OwnAddress) = (OverTls(true), OwnAddress(None));

/// The socket of a connection at a door to Asterisk.
#[derive(Clone, Debug)]
pub struct ClientSocket(Arc<OwnedFd>);

impl ClientSocket {
    /// A RST is the only packet that the fence lets out once the role has moved.
    pub fn reset(&self) {
        // A connection that has already closed needs no reset.
        let _ = rustix::net::connect_unspec(&*self.0);
    }

    /// A client may stop reading a download for longer than [`USER_TIMEOUT`], as a player does at a pause. The kernel still ends the connection of a dead one.
    pub fn wait_for_slow_reader(&self) {
        let _ = SockRef::from(&*self.0).set_tcp_user_timeout(None);
    }
}

/// What a port speaks.
#[derive(Clone)]
pub enum Transport {
    Plain,
    /// Plain, and TLS to the operator.
    PlainAndOperator(OperatorPort),
    Tls(Tls),
}

/// Serves `router` on `listener` until the process ends; `on_dropped` gets the reason for each client that is dropped.
pub async fn serve(
    listener: TcpListener,
    transport: Transport,
    router: Router,
    on_dropped: OnDropped,
) {
    accept(listener, transport, (router, false), on_dropped).await;
}

/// As [`serve`], for ARI. Each request has its [`ClientSocket`], which takes a further descriptor, and a target is read as leniently as Asterisk reads it.
pub async fn serve_with_sockets(
    listener: TcpListener,
    transport: Transport,
    router: Router,
    on_dropped: OnDropped,
) {
    accept(listener, transport, (router, true), on_dropped).await;
}

async fn accept(
    listener: TcpListener,
    transport: Transport,
    (router, has_sockets): (Router, bool),
    on_dropped: OnDropped,
) {
    let places = Places::new(MAX_CONNECTIONS.min(fd_limit::soft_limit() / 4));
    let mut logged_at = None::<Instant>;
    loop {
        let Ok((socket, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        if let Some(client) = places.make_room() {
            on_dropped.report("HttpCrowd");
            if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
                logged_at = Some(Instant::now());
                let port = listener.local_addr().ok().map(|it| it.port());
                tracing::warn!(port, %client, "a port is full: closing the oldest connections of the client that holds the most");
            }
        }
        let (place, eviction) = places.take(from.ip()).await;
        let (transport, router, on_dropped) =
            (transport.clone(), router.clone(), on_dropped.clone());
        tokio::spawn(eviction.or_end_of(Box::pin(async move {
            // A client that has already gone is not worth a log line.
            let _ = set_socket_options(&socket);
            let mut extensions = Extensions::new();
            if has_sockets && let Ok(copy) = socket.as_fd().try_clone_to_owned() {
                extensions.insert(ClientSocket(Arc::new(copy)));
            }
            match transport {
                Transport::PlainAndOperator(operator) if begins_tls(&socket).await => {
                    Box::pin(operator.serve(socket, from, place, &on_dropped)).await;
                }
                Transport::Plain | Transport::PlainAndOperator(_) => {
                    let own = OwnAddress(socket.local_addr().ok());
                    serve_client(socket, from, router, (OverTls(false), own), extensions).await;
                }
                Transport::Tls(tls) => match tls.accept(socket).await {
                    Ok(socket) => {
                        serve_client(socket, from, router, ENCRYPTED, extensions).await;
                    }
                    Err(error) => on_dropped.report(error.reason()),
                },
            }
        })));
    }
}

async fn begins_tls(socket: &TcpStream) -> bool {
    let mut first = [0];
    let _ = tokio::time::timeout(HEAD_TIMEOUT, socket.peek(&mut first)).await;
    first == [pbx_pinned_tls::HANDSHAKE_RECORD]
}

fn set_socket_options(socket: &TcpStream) -> std::io::Result<()> {
    let options = SockRef::from(socket);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE);
    options.set_tcp_keepalive(&keepalive)?;
    options.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    socket.set_nodelay(true)
}

/// Serves a connection over TLS, or a peer's stream.
pub(super) fn serve_encrypted(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    from: SocketAddr,
    router: Router,
) -> impl Future<Output = ()> {
    serve_connection(socket, from, router, ENCRYPTED, Extensions::new())
}

async fn serve_client(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    from: SocketAddr,
    router: Router,
    transport: (OverTls, OwnAddress),
    extensions: Extensions,
) {
    if extensions.get::<ClientSocket>().is_none() {
        return serve_connection(socket, from, router, transport, extensions).await;
    }
    let escaped = request_line::escape_first(socket, MAX_HEAD_BYTES);
    if let Ok(Ok(socket)) = tokio::time::timeout(HEAD_TIMEOUT, escaped).await {
        Box::pin(serve_connection(
            socket, from, router, transport, extensions,
        ))
        .await;
    }
}

async fn serve_connection(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    from: SocketAddr,
    router: Router,
    (over_tls, own): (OverTls, OwnAddress),
    mut extensions: Extensions,
) {
    extensions.insert(ConnectInfo(from));
    extensions.insert(over_tls);
    extensions.insert(own);
    // `Router::layer` would copy every route for each connection.
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().extend(extensions.clone());
        router.call(request)
    });
    let served = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(MAX_HEAD_BYTES)
        .serve_connection(TokioIo::new(socket), service)
        .with_upgrades()
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a connection of HTTP ended");
    }
}
