//! Many concurrent clients of one host: reading, stalled and reconnecting. [`impact`] measures their impact.

use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pbx_crds::names::HTTP_PORT;
use rustix::process::{Resource, Rlimit, getrlimit, setpriority_process, setrlimit};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream, UnixStream};
use tokio::time::{sleep, timeout};

use super::{heartbeat_socket, raw};
use crate::bare_hosts::BareHosts;
use crate::cluster::wait_until;
use crate::netns::run_in;

pub mod impact;

const CONNECT_LIMIT: Duration = Duration::from_mins(1);
const ANSWER_LIMIT: Duration = Duration::from_secs(10);
/// A reconnecting client's pause between connections.
const AWAY: Duration = Duration::from_millis(100);
/// How often a stalled client checks whether it was disconnected.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A write counts as blocked after this long.
const STALLED: Duration = Duration::from_millis(200);
/// The ID length in a stalled client's requests. Responses echo the ID, so few of them fit in the kernel's buffers.
const LONG_ID: usize = 1000;
const REQUESTS_OF_STALLED: usize = 200;
/// Enough requests for the responses to fill a stalled Heartbeat client's queue without getting it disconnected.
const QUESTIONS_OF_STALLED: usize = 400;
/// A stalled client's receive buffer size; the kernel rounds it up.
const SMALL_BUFFER: u32 = 1;

/// The number of clients of each kind.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClientCounts {
    /// Subscribers to all of SysAdm's events that read them.
    pub websockets: usize,
    /// Casual (unnamed) Heartbeat clients that read.
    pub heartbeats: usize,
    /// Subscribers that send many requests and never read.
    pub stalled_websockets: usize,
    /// Heartbeat clients that send many requests and never read.
    pub stalled_heartbeats: usize,
    /// Clients that repeatedly connect, get a response and disconnect; half on each interface.
    pub reconnecting: usize,
}

impl ClientCounts {
    /// Splits the persistent clients by kind: SysAdm readers, Heartbeat readers, stalled SysAdm, stalled Heartbeat.
    fn kinds(self) -> [Self; 4] {
        let none = Self::default();
        [
            Self {
                websockets: self.websockets,
                ..none
            },
            Self {
                heartbeats: self.heartbeats,
                ..none
            },
            Self {
                stalled_websockets: self.stalled_websockets,
                ..none
            },
            Self {
                stalled_heartbeats: self.stalled_heartbeats,
                ..none
            },
        ]
    }

    fn all(self) -> usize {
        self.websockets
            + self.heartbeats
            + self.stalled_websockets
            + self.stalled_heartbeats
            + self.reconnecting
    }
}

/// A crowd that stays until it is dropped.
#[derive(Debug)]
pub struct ClientLoad {
    counts: Arc<Counts>,
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug, Default)]
struct Counts {
    /// Clients that have completed their first connection.
    came: AtomicUsize,
    /// Readers that were cut off.
    lost: AtomicUsize,
    /// Connections completed by reconnecting clients.
    reconnects: AtomicUsize,
}

#[derive(Clone)]
struct Target {
    http: SocketAddrV4,
    heartbeat: PathBuf,
    counts: Arc<Counts>,
}

impl ClientLoad {
    /// Starts a crowd against a host and waits until all clients have connected.
    pub fn start(hosts: &BareHosts, index: usize, size: ClientCounts) -> Result<Self> {
        raise_descriptors()?;
        let place = Target {
            http: SocketAddrV4::new(hosts.host(index).address, HTTP_PORT),
            heartbeat: heartbeat_socket(hosts, index),
            counts: Arc::default(),
        };
        let is_over = Arc::new(AtomicBool::new(false));
        let crowd_is_over = is_over.clone();
        let (namespace, counts) = (hosts.host(index).path(), place.counts.clone());
        let thread = std::thread::spawn(move || {
            // On Linux this renices only the current thread. Real clients run on other machines, so these must not starve the sidecar.
            if let Err(error) = setpriority_process(None, CLIENTS_NICE) {
                eprintln!("the crowd works like anybody else: {error}");
            }
            let run = || run(&place, size, &crowd_is_over);
            if let Err(error) = run_in(&namespace, run).and_then(|ran| ran) {
                eprintln!("the crowd ended: {error:#}");
            }
        });
        let crowd = Self {
            counts,
            is_over,
            thread: Some(thread),
        };
        wait_until("the crowd to come", CONNECT_LIMIT, || {
            Ok(crowd.counts.came.load(Ordering::Relaxed) >= size.all())
        })
        .with_context(|| format!("{size:?}: {:?}", crowd.counts))?;
        Ok(crowd)
    }

    /// Readers that were cut off.
    pub fn lost(&self) -> usize {
        self.counts.lost.load(Ordering::Relaxed)
    }

    /// Connections completed by reconnecting clients.
    pub fn reconnects(&self) -> usize {
        self.counts.reconnects.load(Ordering::Relaxed)
    }
}

impl Drop for ClientLoad {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

/// The lowest scheduling priority.
const CLIENTS_NICE: i32 = 19;

/// Raises the open file limit, since each client needs a descriptor.
fn raise_descriptors() -> Result<()> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    setrlimit(Resource::Nofile, raised).context("allow this process more descriptors")
}

/// Runs all clients on the current thread, so that every socket is in that thread's network namespace.
fn run(place: &Target, size: ClientCounts, is_over: &AtomicBool) -> Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("make a runtime")?;
    runtime.block_on(async {
        for _ in 0..size.websockets {
            tokio::spawn(reading(websocket(place.clone()), place.counts.clone()));
        }
        for _ in 0..size.heartbeats {
            tokio::spawn(reading(heartbeat(place.clone()), place.counts.clone()));
        }
        for _ in 0..size.stalled_websockets {
            tokio::spawn(stalled(place.clone(), stalled_websocket));
        }
        for _ in 0..size.stalled_heartbeats {
            tokio::spawn(stalled(place.clone(), stalled_heartbeat));
        }
        for number in 0..size.reconnecting {
            tokio::spawn(reconnect_loop(place.clone(), number % 2 == 0));
        }
        while !is_over.load(Ordering::Relaxed) {
            sleep(POLL_INTERVAL / 5).await;
        }
    });
    Ok(())
}

async fn websocket(place: Target) -> Result<TcpStream> {
    let mut stream = TcpStream::connect(place.http).await.context("connect")?;
    let mut output = raw::websocket_head(place.http);
    output.extend(raw::subscription("crowd"));
    stream.write_all(&output).await.context("subscribe")?;
    read_to(&mut stream, b"\"crowd\"").await?;
    Ok(stream)
}

async fn heartbeat(place: Target) -> Result<UnixStream> {
    let connected = UnixStream::connect(&place.heartbeat).await;
    let mut stream = connected.context("connect")?;
    stream.write_all(&raw::signon()).await.context("sign on")?;
    read_to(&mut stream, raw::END_OF_MESSAGE).await?;
    Ok(stream)
}

/// Connects and reads until disconnected. The connect timeout leaves time for TCP retries, since the listen backlog is short.
async fn reading<S: AsyncRead + Unpin>(
    connecting: impl Future<Output = Result<S>>,
    counts: Arc<Counts>,
) {
    let Ok(Ok(mut stream)) = timeout(CONNECT_LIMIT, connecting).await else {
        counts.lost.fetch_add(1, Ordering::Relaxed);
        return;
    };
    counts.came.fetch_add(1, Ordering::Relaxed);
    let mut piece = [0; 2048];
    while stream.read(&mut piece).await.is_ok_and(|bytes| bytes > 0) {}
    counts.lost.fetch_add(1, Ordering::Relaxed);
}

/// Sends requests until writes block, and never reads. Reconnects when disconnected.
async fn stalled<S, F>(place: Target, connect: impl Fn(Target) -> F)
where
    S: AsyncWrite + Unpin,
    F: Future<Output = Result<(S, Vec<u8>)>>,
{
    let mut is_first = true;
    loop {
        if let Ok((mut stream, question)) = connect(place.clone()).await {
            if std::mem::take(&mut is_first) {
                place.counts.came.fetch_add(1, Ordering::Relaxed);
            }
            // A write that blocks or succeeds means that the connection is still open.
            while !matches!(
                timeout(STALLED, stream.write_all(&question)).await,
                Ok(Err(_))
            ) {
                sleep(POLL_INTERVAL).await;
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn stalled_websocket(place: Target) -> Result<(TcpStream, Vec<u8>)> {
    let socket = TcpSocket::new_v4().context("make a socket")?;
    socket
        .set_recv_buffer_size(SMALL_BUFFER)
        .context("make its buffer small")?;
    let connected = socket.connect(place.http.into()).await;
    let mut stream = connected.context("connect")?;
    let mut output = raw::websocket_head(place.http);
    let asked = raw::subscription(&"x".repeat(LONG_ID));
    for _ in 0..REQUESTS_OF_STALLED {
        output.extend_from_slice(&asked);
    }
    // The write is expected to block before everything is sent.
    timeout(STALLED, stream.write_all(&output)).await.ok();
    Ok((stream, asked))
}

async fn stalled_heartbeat(place: Target) -> Result<(UnixStream, Vec<u8>)> {
    let connected = UnixStream::connect(&place.heartbeat).await;
    let mut stream = connected.context("connect")?;
    let mut output = raw::signon();
    let question = raw::request("nodestatus", "node=pbx-0\n");
    for _ in 0..QUESTIONS_OF_STALLED {
        output.extend_from_slice(&question);
    }
    timeout(STALLED, stream.write_all(&output)).await.ok();
    Ok((stream, question))
}

async fn reconnect_loop(place: Target, is_websocket: bool) {
    let mut is_first = true;
    loop {
        let visit = async {
            if is_websocket {
                websocket(place.clone()).await.map(drop)
            } else {
                heartbeat(place.clone()).await.map(drop)
            }
        };
        if matches!(timeout(ANSWER_LIMIT, visit).await, Ok(Ok(()))) {
            place.counts.reconnects.fetch_add(1, Ordering::Relaxed);
            if std::mem::take(&mut is_first) {
                place.counts.came.fetch_add(1, Ordering::Relaxed);
            }
        }
        sleep(AWAY).await;
    }
}

async fn read_to(stream: &mut (impl AsyncRead + Unpin), end: &[u8]) -> Result<()> {
    let mut read = Vec::new();
    let mut piece = [0; 2048];
    while memchr::memmem::find(&read, end).is_none() {
        let bytes = stream.read(&mut piece).await.context("read an answer")?;
        ensure!(bytes > 0, "the door closed");
        read.extend_from_slice(&piece[..bytes]);
    }
    Ok(())
}
