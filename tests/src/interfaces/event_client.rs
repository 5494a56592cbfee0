//! Clients that record and timestamp server-sent events, SysAdm websocket events and Heartbeat messages.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use memchr::memmem;
use pbx_crds::names::HTTP_PORT;
use pbx_guard::schedule::use_short_time_slices;

use super::{connect_unix, heartbeat_socket, raw};
use crate::bare_hosts::BareHosts;
use crate::clock::Moment;
use crate::netns::run_in;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a client checks whether it should stop.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The bytes received, with the arrival time of each read.
#[derive(Debug, Default)]
struct Received {
    bytes: Vec<u8>,
    /// The end offset and time of each read.
    pieces: Vec<(usize, Moment)>,
}

impl Received {
    fn push(&mut self, piece: &[u8], at: Moment) {
        self.bytes.extend_from_slice(piece);
        self.pieces.push((self.bytes.len(), at));
    }

    /// When the first occurrence of `text` after offset `from` was fully received.
    fn when(&self, text: &str, from: usize) -> Option<Moment> {
        let at = memmem::find(&self.bytes[from..], text.as_bytes())?;
        let end = from + at + text.len();
        let piece = self.pieces.partition_point(|(ends, _)| *ends < end);
        Some(self.pieces[piece].1)
    }
}

/// A client that listens until it is dropped.
#[derive(Debug)]
pub struct EventClient {
    received: Arc<Mutex<Received>>,
    is_wanted: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

/// An offset into a client's received bytes.
#[derive(Clone, Copy, Debug)]
pub struct Mark(usize);

impl EventClient {
    /// Server-sent events of a host.
    pub fn events(hosts: &BareHosts, index: usize) -> Result<Self> {
        let address = SocketAddrV4::new(hosts.host(index).address, HTTP_PORT);
        let stream = connect(hosts, index, address)?;
        Self::start(stream, &raw::events_head(address), "event: cluster")
    }

    /// All of SysAdm's events of a host.
    pub fn websocket(hosts: &BareHosts, index: usize) -> Result<Self> {
        let address = SocketAddrV4::new(hosts.host(index).address, HTTP_PORT);
        let stream = connect(hosts, index, address)?;
        let mut output = raw::websocket_head(address);
        output.extend(raw::subscription("listener"));
        Self::start(stream, &output, "\"listener\"")
    }

    /// A casual (unnamed) Heartbeat client on a host.
    pub fn heartbeat(hosts: &BareHosts, index: usize) -> Result<Self> {
        let stream = connect_unix(&heartbeat_socket(hosts, index), POLL_INTERVAL)?;
        Self::start(stream, &raw::signon(), "result=OK")
    }

    /// Sends `output` and waits for `greeting`.
    fn start(
        mut stream: impl Read + Write + Send + 'static,
        output: &[u8],
        greeting: &str,
    ) -> Result<Self> {
        stream.write_all(output).context("ask for events")?;
        let (received, is_wanted) = (
            Arc::new(Mutex::new(Received::default())),
            Arc::new(AtomicBool::new(true)),
        );
        let (of_thread, while_wanted) = (received.clone(), is_wanted.clone());
        let thread = std::thread::spawn(move || listen(&mut stream, &of_thread, &while_wanted));
        let listener = Self {
            received,
            is_wanted,
            thread: Some(thread),
        };
        listener.wait(greeting, Mark(0), CONNECT_TIMEOUT)?;
        Ok(listener)
    }

    /// Marks the current end of the received bytes.
    pub fn mark(&self) -> Mark {
        Mark(self.lock().bytes.len())
    }

    /// Waits for the first `text` after `mark` and returns when its last byte arrived.
    pub fn wait(&self, text: &str, mark: Mark, limit: Duration) -> Result<Moment> {
        let deadline = Instant::now() + limit;
        loop {
            let found = self.lock().when(text, mark.0);
            if let Some(at) = found {
                return Ok(at);
            }
            if Instant::now() > deadline {
                let received = self.lock();
                let rest = String::from_utf8_lossy(&received.bytes[mark.0..]).into_owned();
                bail!("no {text} within {limit:?}, but {rest:?}");
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Received> {
        self.received.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for EventClient {
    fn drop(&mut self) {
        self.is_wanted.store(false, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().ok();
        }
    }
}

fn connect(hosts: &BareHosts, index: usize, address: SocketAddrV4) -> Result<TcpStream> {
    let connecting = || TcpStream::connect_timeout(&address.into(), CONNECT_TIMEOUT);
    let stream = run_in(&hosts.host(index).path(), connecting)?;
    let stream = stream.with_context(|| format!("connect to {address}"))?;
    stream
        .set_read_timeout(Some(POLL_INTERVAL))
        .context("set up a listener")?;
    Ok(stream)
}

/// Records the stream until it ends or the client is dropped.
fn listen(stream: &mut impl Read, received: &Mutex<Received>, is_wanted: &AtomicBool) {
    // A client on a machine of its own would not wait for a processor.
    use_short_time_slices();
    let mut piece = [0; 8192];
    while is_wanted.load(Ordering::Relaxed) {
        match stream.read(&mut piece) {
            Ok(0) => return,
            Ok(bytes) => {
                let at = Moment::now();
                let mut received = received.lock().unwrap_or_else(PoisonError::into_inner);
                received.push(&piece[..bytes], at);
            }
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Err(_) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_received_when_its_last_byte_arrives() {
        let mut received = Received::default();
        received.push(b"xx epo", Moment(1));
        received.push(b"ch", Moment(2));
        received.push(b" epoch", Moment(3));
        assert_eq!(received.when("epoch", 0), Some(Moment(2)));
        assert_eq!(received.when("epoch", 8), Some(Moment(3)));
        assert_eq!(received.when("xx", 0), Some(Moment(1)));
        assert_eq!(received.when("never", 0), None);
    }
}
