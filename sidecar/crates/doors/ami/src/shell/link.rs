//! The connection to Asterisk: reconnects with backoff whenever it ends or the route changes.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Duration;

use pbx_crds::backoff::Backoff;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::Shared;
use crate::hub::{Account, Hub, Readiness};

const NO_ROUTE: &str = "no asterisk serves";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The initial and the longest pause between two attempts.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

/// How often an [on-demand](Connector::is_on_demand) connection is checked for users.
const USE_INTERVAL: Duration = Duration::from_secs(5);

/// Bytes to and from Asterisk's manager.
pub trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<S: AsyncRead + AsyncWrite + Unpin> Stream for S {}

/// A connection, and how the hub logs in on it.
pub type Connection = (Box<dyn Stream>, Account);

/// Opens connections to one Asterisk's manager.
pub trait Connector: Send + Sync {
    /// Connects; the hub applies the timeout.
    fn connect(&self) -> Pin<Box<dyn Future<Output = io::Result<Connection>> + '_>>;

    /// Opens an extra connection for an Originate that blocks its session. Not every connector supports this.
    fn connect_dedicated(&self) -> Pin<Box<dyn Future<Output = io::Result<Connection>> + '_>> {
        Box::pin(std::future::ready(Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "ask the hub of the node that serves",
        ))))
    }

    /// Whether the hub connects only while it is in use.
    fn is_on_demand(&self) -> bool {
        false
    }

    /// How long this Asterisk may be suspended. For that long the hub keeps its connection while no Asterisk serves.
    fn suspend_limit(&self) -> Duration {
        Duration::ZERO
    }
}

/// The connector for the serving Asterisk, or `None` if there is none. The hub reconnects when another connector comes.
pub type Route = watch::Receiver<Option<Arc<dyn Connector>>>;

/// The manager at an address.
#[derive(Clone, Debug)]
pub struct TcpConnector {
    /// The manager's address.
    pub address: SocketAddr,
    /// The account to log in with.
    pub account: Account,
}

impl Connector for TcpConnector {
    fn connect(&self) -> Pin<Box<dyn Future<Output = io::Result<Connection>> + '_>> {
        Box::pin(async {
            let connected = TcpStream::connect(self.address).await;
            let stream = connected.map_err(|error| {
                let text = format!("cannot connect to {}: {error}", self.address);
                io::Error::new(error.kind(), text)
            })?;
            stream.set_nodelay(true)?;
            Ok((Box::new(stream) as Box<dyn Stream>, self.account.clone()))
        })
    }

    fn connect_dedicated(&self) -> Pin<Box<dyn Future<Output = io::Result<Connection>> + '_>> {
        self.connect()
    }
}

/// Keeps the hub connected for as long as it is polled. `has_queued`: the queue has actions that have not ended.
pub(super) async fn run(
    shared: Rc<Shared>,
    mut route: Route,
    mut has_queued: watch::Receiver<bool>,
) {
    let mut backoff = Backoff::new(BACKOFF.0, BACKOFF.1);
    loop {
        let connector = route.latest_and_update();
        let Some(connector) = connector else {
            shared.set_readiness(Readiness::Unready(NO_ROUTE.to_owned()));
            if route.changed().await.is_err() {
                return std::future::pending().await;
            }
            continue;
        };
        let end = tokio::select! {
            end = run_connection(&shared, &*connector) => Some(end),
            () = replaced(&shared, &mut route, &connector) => Some(Ok(())),
            () = unused(&shared, &has_queued), if connector.is_on_demand() => None,
        };
        let Some(end) = end else {
            shared.apply(Hub::rest);
            tokio::select! {
                () = wanted(&shared) => {}
                Ok(_) = has_queued.wait_for(|it| *it) => {}
                () = changed(&mut route) => {}
            }
            shared.apply(Hub::wake);
            continue;
        };
        let was_ready = shared.hub.borrow().is_ready();
        let was_paused = shared.hub.borrow().is_paused();
        shared.apply(Hub::upstream_lost);
        if was_ready {
            backoff.reset();
        }
        let pause = backoff.pause();
        let Err(error) = end else {
            continue;
        };
        if was_paused && error.kind() != io::ErrorKind::UnexpectedEof {
            // The stream to a peer ends in an outage that its suspended Asterisk outlasts. The next connection shows which channels are left.
            wait_for_route(&shared, &mut route, connector.suspend_limit()).await;
            shared.apply(Hub::resume_upstream);
            continue;
        }
        if error.kind() == io::ErrorKind::ConnectionRefused {
            // Nothing listens on the port, so Asterisk's process has ended.
            shared.apply(|hub, _| hub.asterisk_is_gone());
        }
        shared.set_readiness(Readiness::Unready(error.to_string()));
        tokio::select! {
            () = tokio::time::sleep(pause) => {}
            () = changed(&mut route) => {}
        }
    }
}

/// Waits until the hub is ready, and nobody has used it for a while.
async fn unused(shared: &Shared, has_queued: &watch::Receiver<bool>) {
    let counters = shared.hub.borrow().counters();
    let uses = || [&counters.accepted, &counters.actions].map(|it| it.load(Ordering::Relaxed));
    loop {
        let before = uses();
        tokio::time::sleep(USE_INTERVAL).await;
        let hub = shared.hub.borrow();
        if uses() == before && hub.is_ready() && !hub.is_in_use() && !has_queued.latest() {
            return;
        }
    }
}

async fn wanted(shared: &Shared) {
    std::future::poll_fn(|cx| {
        shared.register_link_waker(cx.waker());
        if shared.hub.borrow().should_wake() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

/// Waits until the connection of `connector` is of no more use. A time without any route is waited out, since its Asterisk may only be suspended.
async fn replaced(shared: &Shared, route: &mut Route, connector: &Arc<dyn Connector>) {
    loop {
        changed(route).await;
        let limit = connector.suspend_limit();
        if route.latest_and_update().is_none() && shared.hub.borrow().is_ready() && !limit.is_zero()
        {
            let readiness = shared.readiness.latest();
            wait_for_route(shared, route, limit).await;
            if is_routed_to(route, connector) {
                shared.apply(Hub::resume_upstream);
                shared.set_readiness(readiness);
            }
        }
        if !is_routed_to(route, connector) {
            return;
        }
    }
}

/// Pauses the hub, which then keeps its channels, until an Asterisk serves or `limit` has passed.
async fn wait_for_route(shared: &Shared, route: &mut Route, limit: Duration) {
    shared.apply(Hub::pause_upstream);
    shared.set_readiness(Readiness::Unready(NO_ROUTE.to_owned()));
    let _ = tokio::time::timeout(limit, route.wait_for(Option::is_some)).await;
}

fn is_routed_to(route: &Route, connector: &Arc<dyn Connector>) -> bool {
    let current = route.latest();
    current
        .as_ref()
        .is_some_and(|it| Arc::ptr_eq(it, connector))
}

/// Waits for the route to change; never returns once the sender is dropped.
async fn changed(route: &mut Route) {
    if route.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// One connection, from its beginning to its end.
async fn run_connection(shared: &Shared, connector: &dyn Connector) -> io::Result<()> {
    let connect = tokio::time::timeout(CONNECT_TIMEOUT, connector.connect());
    let connected = connect.await.map_err(|_| {
        let text = format!("no connection to asterisk's manager within {CONNECT_TIMEOUT:?}");
        io::Error::new(io::ErrorKind::TimedOut, text)
    });
    let (mut stream, account) = connected??;
    shared.apply(|hub, now| hub.upstream_connected(account, now));
    std::future::poll_fn(|cx| poll(shared, Pin::new(&mut *stream), cx)).await
}

fn poll(
    shared: &Shared,
    mut stream: Pin<&mut dyn Stream>,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    shared.register_link_waker(cx.waker());
    loop {
        let mut scratch = shared.scratch.borrow_mut();
        let mut buffer = ReadBuf::new(&mut scratch);
        match stream.as_mut().poll_read(cx, &mut buffer)? {
            Poll::Pending => break,
            Poll::Ready(()) if buffer.filled().is_empty() => {
                // Asterisk closes the connection right after refusing a login: report the refusal as the reason.
                let hub = shared.hub.borrow();
                let why = hub.upstream_fault();
                return Poll::Ready(Err(io::Error::new(
                    io::ErrorKind::UnexpectedEof,
                    why.unwrap_or("asterisk has closed the connection"),
                )));
            }
            Poll::Ready(()) => {
                let bytes = buffer.filled();
                let is_more = bytes.len() == super::READ_BYTES;
                shared.apply(|hub, now| hub.upstream_bytes(bytes, now));
                shared.register_link_waker(cx.waker());
                if is_more {
                    // Yield, so that the client tasks write their output before more is read.
                    cx.waker().wake_by_ref();
                    break;
                }
            }
        }
    }
    loop {
        let hub = shared.hub.borrow();
        if let Some(why) = hub.upstream_fault() {
            return Poll::Ready(Err(io::Error::other(why.to_owned())));
        }
        if hub.upstream_unsent().is_empty() {
            break;
        }
        let Poll::Ready(written) = stream.as_mut().poll_write(cx, hub.upstream_unsent())? else {
            break;
        };
        drop(hub);
        shared.apply(|hub, now| hub.upstream_sent(written, now));
        shared.register_link_waker(cx.waker());
    }
    let _ = stream.poll_flush(cx)?;
    Poll::Pending
}
