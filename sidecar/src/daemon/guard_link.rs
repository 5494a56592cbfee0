//! The unix socket to the guard. Reconnects automatically: the guard runs in another container and may start later.

use std::io::Read;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::Duration;

use pbx_guard::protocol::{Command, Event, MAX_FRAME_SIZE};
use pbx_support::clock::input_watch::watch_input;
use pbx_support::fs::Pinned;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

const RETRY: Duration = Duration::from_millis(20);
/// A node that only votes has no guard, unless one is left from the time when it served.
const VOTER_RETRY: Duration = Duration::from_secs(5);

/// The socket's events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkEvent {
    /// The guard reports.
    Event(Event),
    /// The connection was lost; reconnecting is automatic.
    Lost,
}

/// A reconnecting link to the guard.
pub struct GuardLink {
    path: PathBuf,
    stream: Option<AsyncFd<UnixStream>>,
    received: Vec<u8>,
    retry_interval: Duration,
    retry_at: Instant,
    /// A lost connection has not been reported yet.
    is_loss_unreported: bool,
}

impl GuardLink {
    /// Connects if the guard is there; [`GuardLink::next`] goes on trying.
    pub fn new(path: PathBuf, is_vote_only: bool) -> Self {
        let mut link = Self {
            path,
            stream: None,
            received: Vec::with_capacity(256),
            retry_interval: if is_vote_only { VOTER_RETRY } else { RETRY },
            retry_at: Instant::now(),
            is_loss_unreported: false,
        };
        link.connect();
        link
    }

    /// Whether the guard is connected.
    pub fn is_connected(&self) -> bool {
        self.stream.is_some()
    }

    /// Sends one order. If that would block, order and connection are dropped, and the state is requested again after reconnecting.
    pub fn send(&mut self, command: Command) {
        let Some(stream) = &self.stream else { return };
        let mut frame = Vec::with_capacity(MAX_FRAME_SIZE);
        command.encode(&mut frame);
        if rustix::io::write(stream, &frame).is_ok_and(|written| written == frame.len()) {
            return;
        }
        self.disconnect();
    }

    /// The next thing that happens. Cancel-safe.
    pub async fn next(&mut self) -> LinkEvent {
        loop {
            if std::mem::take(&mut self.is_loss_unreported) {
                return LinkEvent::Lost;
            }
            if let Some(event) = self.decode() {
                return LinkEvent::Event(event);
            }
            if self.is_loss_unreported {
                continue;
            }
            if self.stream.is_none() {
                tokio::time::sleep_until(self.retry_at).await;
                self.connect();
                continue;
            }
            if !self.receive().await {
                self.disconnect();
            }
        }
    }

    fn connect(&mut self) {
        self.retry_at = Instant::now() + self.retry_interval;
        self.received.clear();
        let opened = Pinned::target(&self.path)
            .and_then(|socket| UnixStream::connect(socket.path()))
            .and_then(|stream| {
                stream.set_nonblocking(true)?;
                watch_input(stream)
            });
        if let Ok(stream) = opened {
            self.stream = Some(stream);
            self.send(Command::Hello);
        }
    }

    fn decode(&mut self) -> Option<Event> {
        match Event::decode(&self.received) {
            Ok(None) => None,
            Ok(Some((event, used))) => {
                self.received.drain(..used);
                Some(event)
            }
            Err(error) => {
                tracing::error!(%error, "cannot decode the guard's message: its image is of another release");
                self.disconnect();
                None
            }
        }
    }

    /// Reads from the socket; returns whether the connection is still open.
    async fn receive(&mut self) -> bool {
        let stream = self.stream.as_ref().expect("only called while connected");
        let Ok(mut ready) = stream.readable().await else {
            return false;
        };
        let mut chunk = [0; 256];
        match ready.try_io(|stream| stream.get_ref().read(&mut chunk)) {
            Ok(Ok(0) | Err(_)) => false,
            Ok(Ok(count)) => {
                self.received.extend_from_slice(&chunk[..count]);
                true
            }
            // Nothing to read after all.
            Err(_) => true,
        }
    }

    /// Drops the connection and reports the loss, so that the driver does not wait for ever for an answer.
    fn disconnect(&mut self) {
        self.is_loss_unreported = true;
        self.stream = None;
        self.received.clear();
        self.retry_at = Instant::now() + RETRY;
    }
}

/// The guard's answer to Hello, if it comes. Without a guard no Asterisk runs: the guard's exit ends its pid namespace.
pub async fn read_initial_state(link: &mut GuardLink, timeout: Duration) -> Option<Event> {
    if !link.is_connected() {
        return None;
    }
    match tokio::time::timeout(timeout, link.next()).await {
        Ok(LinkEvent::Event(event @ (Event::State { .. } | Event::CannotKill(_)))) => Some(event),
        _ => None,
    }
}
