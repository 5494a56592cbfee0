//! Listeners that come and go while the hub runs. A client stays for as long as it could connect again to the same address.

use std::future::pending;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pbx_support::certificate::Certificate;
use pbx_support::watch::{LatestAndUpdate as _, Publish as _};
use rustix::io::Errno;
use socket2::{Domain, Socket, Type};
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio_rustls::TlsAcceptor;

use super::{Shared, listen};

const BACKLOG: i32 = 128;
/// How soon a port is tried again that another program has.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Likewise an address that this machine does not have, as before a VPN is up.
const ABSENT_INTERVAL: Duration = Duration::from_secs(10);

/// Where the hub is to listen.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The address.
    pub address: SocketAddr,
    /// It is bound even while the machine does not have it.
    pub is_floating: bool,
    /// For TLS: the files of the certificate and of its key.
    pub tls: Option<[PathBuf; 2]>,
}

/// Controls the listeners.
#[derive(Clone, Debug)]
pub struct ChangingListeners {
    /// All that are to exist.
    pub wanted: watch::Sender<Vec<Endpoint>>,
    /// Those that cannot be bound, with the cause. An address that the machine lacks is no failure.
    pub failures: watch::Receiver<Vec<(SocketAddr, String)>>,
}

/// The hub's end of [`ChangingListeners`].
pub(super) struct Orders {
    wanted: watch::Receiver<Vec<Endpoint>>,
    failures: watch::Sender<Vec<(SocketAddr, String)>>,
}

pub(super) fn pair() -> (ChangingListeners, Orders) {
    let (wanted, wanted_rx) = watch::channel(Vec::new());
    let (failures_tx, failures) = watch::channel(Vec::new());
    let orders = Orders {
        wanted: wanted_rx,
        failures: failures_tx,
    };
    (ChangingListeners { wanted, failures }, orders)
}

impl Endpoint {
    /// Whether it would accept a connection to `local`.
    fn covers(&self, local: SocketAddr) -> bool {
        let (own, ip) = (self.address.ip(), local.ip().to_canonical());
        let is_any = own.is_unspecified() && (own.is_ipv6() || ip.is_ipv4());
        self.address.port() == local.port() && (own == ip || is_any)
    }

    /// Like Asterisk, it leaves to `net.ipv6.bindv6only` whether `::` includes IPv4.
    fn bind(&self) -> io::Result<TcpListener> {
        let socket = Socket::new(Domain::for_address(self.address), Type::STREAM, None)?;
        match self.address.ip() {
            IpAddr::V4(_) => socket.set_freebind_v4(self.is_floating)?,
            IpAddr::V6(_) => socket.set_freebind_v6(self.is_floating)?,
        }
        socket.set_reuse_address(true)?;
        socket.set_nonblocking(true)?;
        socket.bind(&self.address.into())?;
        socket.listen(BACKLOG)?;
        TcpListener::from_std(socket.into())
    }

    fn open(&self) -> io::Result<(TcpListener, Option<Certificate>)> {
        let listener = self.bind()?;
        let read = |[certificate, key]: &[PathBuf; 2]| Certificate::read(certificate, key, &[]);
        let certificate = self.tls.as_ref().map(read).transpose();
        Ok((listener, certificate.map_err(io::Error::other)?))
    }

    fn is_absent(&self, error: &io::Error) -> bool {
        let lacks_family = Errno::from_io_error(error) == Some(Errno::AFNOSUPPORT);
        error.kind() == ErrorKind::AddrNotAvailable
            || lacks_family && !self.address.ip().is_unspecified()
    }
}

/// Keeps the listeners as they are wanted, for as long as it is polled.
pub(super) async fn run(shared: Rc<Shared>, mut orders: Orders, permits: Arc<Semaphore>) {
    let mut open: Vec<(Endpoint, JoinHandle<()>)> = Vec::new();
    loop {
        let wanted = orders.wanted.latest_and_update();
        // First, since a port cannot be bound at one address and at all of them.
        for (endpoint, task) in std::mem::take(&mut open) {
            if wanted.contains(&endpoint) {
                open.push((endpoint, task));
            } else {
                task.abort();
                task.await.ok();
                tracing::info!(address = %endpoint.address, "the AMI hub no longer listens");
            }
        }
        let mut failures = Vec::new();
        for endpoint in &wanted {
            let address = endpoint.address;
            if open.iter().any(|(known, _)| known == endpoint) {
                continue;
            }
            match endpoint.open() {
                Ok(listener) => {
                    tracing::info!(%address, "the AMI hub listens");
                    let wanted = orders.wanted.clone();
                    let serving = serve(shared.clone(), listener, wanted, permits.clone());
                    open.push((endpoint.clone(), tokio::task::spawn_local(serving)));
                }
                Err(error) if endpoint.is_absent(&error) => {}
                Err(error) => failures.push((address, error.to_string())),
            }
        }
        let pause = if failures.is_empty() {
            ABSENT_INTERVAL
        } else {
            RETRY_INTERVAL
        };
        orders.failures.publish(failures);
        tokio::select! {
            Ok(()) = orders.wanted.changed() => {}
            () = tokio::time::sleep(pause), if open.len() < wanted.len() => {}
            else => return,
        }
    }
}

async fn serve(
    shared: Rc<Shared>,
    (listener, mut certificate): (TcpListener, Option<Certificate>),
    wanted: watch::Receiver<Vec<Endpoint>>,
    permits: Arc<Semaphore>,
) {
    loop {
        let Some((stream, peer)) = listen::accept(&listener).await else {
            continue;
        };
        let (Ok(local), Ok(permit)) = (stream.local_addr(), permits.clone().try_acquire_owned())
        else {
            continue;
        };
        let until = shut_out(wanted.clone(), local);
        match &mut certificate {
            None => listen::spawn(&shared, Some(peer), stream, permit, until),
            Some(certificate) => {
                let acceptor = TlsAcceptor::from(certificate.newest(Instant::now()));
                let client = (peer, stream, permit);
                tokio::task::spawn_local(listen::tls_handshake(
                    shared.clone(),
                    acceptor,
                    client,
                    until,
                ));
            }
        }
    }
}

/// Waits until a client can no longer connect to `local`.
async fn shut_out(mut wanted: watch::Receiver<Vec<Endpoint>>, local: SocketAddr) {
    let has_no_control = wanted
        .wait_for(|all| !all.iter().any(|it| it.covers(local)))
        .await
        .is_err();
    if has_no_control {
        pending::<()>().await;
    }
}
