//! The TCP, TLS and unix socket listeners, and the socket options that detect dead clients.

use std::future::pending;
use std::io;
use std::net::{IpAddr, SocketAddr, TcpListener as StdTcpListener};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener as StdUnixListener;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pbx_support::certificate::Certificate;
use pbx_support::fs::{self, Pinned};
use ring::rand::{SecureRandom, SystemRandom};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_rustls::TlsAcceptor;

use super::{Shared, client};
use crate::hub::CLIENTS_LIMIT;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// TCP keepalive: idle time, probe interval and number of probes.
const KEEPALIVE: (Duration, Duration, u32) = (Duration::from_secs(30), Duration::from_secs(10), 3);
/// How long written data may stay unacknowledged (`TCP_USER_TIMEOUT`).
const USER_TIMEOUT: Duration = Duration::from_secs(30);
/// The kernel's send buffer for a client (the kernel doubles this value).
const SOCKET_BUFFER_BYTES: usize = 128 << 10;
/// After an error of accept, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Owner and group may connect, if the folder's permissions let them reach the socket.
const SOCKET_MODE: u32 = 0o660;

/// A listener cannot be bound.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// An address.
    #[error("cannot listen on {address}")]
    Address {
        /// The address to listen on.
        address: SocketAddr,
        /// The cause.
        source: io::Error,
    },
    /// A unix socket.
    #[error("cannot listen on {}", path.display())]
    Socket {
        /// The socket's path.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// A socket that listens.
pub(super) enum Listener {
    Tcp(StdTcpListener),
    Tls(StdTcpListener, Certificate),
    Unix(StdUnixListener),
}

pub(super) fn bind(address: SocketAddr) -> Result<StdTcpListener, BindError> {
    let bound = StdTcpListener::bind(address).and_then(|listener| {
        listener.set_nonblocking(true)?;
        Ok(listener)
    });
    bound.map_err(|source| BindError::Address { address, source })
}

/// Binds a unix socket, first removing any that an earlier run left at `path`.
pub(super) fn bind_unix(path: &Path) -> Result<StdUnixListener, BindError> {
    let bind = || {
        fs::remove_file(path).or_else(ignore_not_found)?;
        let listener = StdUnixListener::bind(Pinned::entry(path)?.path())?;
        fs::set_permissions(path, fs::Permissions::from_mode(SOCKET_MODE))?;
        listener.set_nonblocking(true)?;
        Ok(listener)
    };
    bind().map_err(|source| BindError::Socket {
        path: path.into(),
        source,
    })
}

fn ignore_not_found(error: io::Error) -> io::Result<()> {
    match error.kind() {
        io::ErrorKind::NotFound => Ok(()),
        _ => Err(error),
    }
}

/// Accepts for as long as it is polled.
pub(super) async fn serve(
    shared: Rc<Shared>,
    bound: Listener,
    permits: Arc<Semaphore>,
) -> io::Result<()> {
    match bound {
        Listener::Tcp(listener) => {
            let listener = TcpListener::from_std(listener)?;
            loop {
                let Some((stream, peer)) = accept(&listener).await else {
                    continue;
                };
                if let Ok(permit) = permits.clone().try_acquire_owned() {
                    spawn(&shared, Some(peer), stream, permit, pending());
                }
            }
        }
        Listener::Tls(listener, mut certificate) => {
            let listener = TcpListener::from_std(listener)?;
            loop {
                let Some((stream, peer)) = accept(&listener).await else {
                    continue;
                };
                if let Ok(permit) = permits.clone().try_acquire_owned() {
                    let acceptor = TlsAcceptor::from(certificate.newest(Instant::now()));
                    let shared = shared.clone();
                    tokio::task::spawn_local(tls_handshake(
                        shared,
                        acceptor,
                        (peer, stream, permit),
                        pending(),
                    ));
                }
            }
        }
        Listener::Unix(listener) => {
            let listener = UnixListener::from_std(listener)?;
            loop {
                let Ok((stream, _)) = listener.accept().await else {
                    tokio::time::sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                limit_send_buffer(&stream);
                if let Ok(permit) = permits.clone().try_acquire_owned() {
                    spawn(&shared, None, stream, permit, pending());
                }
            }
        }
    }
}

/// Limits concurrent clients, including those still in the TLS handshake.
pub(super) fn permits() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(CLIENTS_LIMIT))
}

pub(super) async fn accept(listener: &TcpListener) -> Option<(TcpStream, IpAddr)> {
    match listener.accept().await {
        Ok((stream, peer)) => {
            limit_send_buffer(&stream);
            if let Err(error) = prepare(&stream) {
                tracing::debug!(%error, "an AMI client left at once");
                return None;
            }
            Some((stream, peer.ip()))
        }
        Err(error) => {
            tracing::warn!(%error, "cannot accept an AMI client");
            tokio::time::sleep(ACCEPT_PAUSE).await;
            None
        }
    }
}

fn prepare(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    let (time, interval, retries) = KEEPALIVE;
    let keepalive = TcpKeepalive::new()
        .with_time(time)
        .with_interval(interval)
        .with_retries(retries);
    socket.set_tcp_keepalive(&keepalive)?;
    socket.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    stream.set_nodelay(true)
}

/// Limits the send buffer. If that fails the default stays, which only costs memory.
fn limit_send_buffer(stream: &impl AsFd) {
    SockRef::from(stream)
        .set_send_buffer_size(SOCKET_BUFFER_BYTES)
        .ok();
}

pub(super) async fn tls_handshake(
    shared: Rc<Shared>,
    acceptor: TlsAcceptor,
    (peer, stream, permit): (IpAddr, TcpStream, OwnedSemaphorePermit),
    until: impl Future<Output = ()> + 'static,
) {
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
        Ok(Ok(stream)) => spawn(&shared, Some(peer), stream, permit, until),
        Ok(Err(error)) => tracing::debug!(%peer, %error, "TLS handshake with an AMI client failed"),
        Err(_) => tracing::debug!(%peer, "TLS handshake with an AMI client timed out"),
    }
}

/// Serves a client, at most until `until` is ready.
pub(super) fn spawn<S>(
    shared: &Rc<Shared>,
    peer: Option<IpAddr>,
    stream: S,
    permit: OwnedSemaphorePermit,
    until: impl Future<Output = ()> + 'static,
) where
    S: AsyncRead + AsyncWrite + Unpin + 'static,
{
    let challenge = challenge();
    let opened = shared.apply(|hub, now| hub.open(peer, challenge, now));
    let shared = shared.clone();
    if let Some(id) = opened {
        tokio::task::spawn_local(async move {
            tokio::select! {
                biased;
                () = until => shared.apply(|hub, _| hub.close(id)),
                () = client::serve(shared.clone(), id, stream) => {}
            }
            drop(permit);
        });
    }
}

/// Random digits, like Asterisk's MD5 challenge.
pub(super) fn challenge() -> String {
    let mut bytes = [0; 8];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the kernel gives random bytes");
    (u64::from_le_bytes(bytes) % 1_000_000_000_000).to_string()
}
