//! Request-response streams on which the active replicates files: JSON messages and chunked contents, rate-limited to leave bandwidth for calls. One-way
//! replication is in [`crate::link`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pbx_core::BootTime;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Backoff, Incoming, PeerStream, PeerStreamError, Service};
use pbx_support::clock::now;
use pbx_support::role::{REPLICATION_DELAY, wait_until_active};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::link::PeerLink;
use crate::status::{Progress, ProgressReporter};

/// A list of ten thousand files has 3 MB as JSON.
pub const MAX_MESSAGE_BYTES: usize = 4 << 20;
/// Bytes of file content per message.
pub const CHUNK_BYTES: usize = 128 << 10;
/// 4 MB a second to each peer: calls use the same network.
const TIME_PER_BYTE: Duration = Duration::from_nanos(250);
/// A stream that was idle may send the bytes of this time, 8 MB, without a pause.
const BURST: Duration = Duration::from_secs(2);
/// Timeout that allows for a peer scanning its own files before it answers.
const IO_TIMEOUT: Duration = Duration::from_mins(1);

/// When a peer fell behind, in nanoseconds of boot time; 0 if it is up to date.
#[derive(Clone, Debug, Default)]
pub struct PeerLag(Arc<AtomicU64>);

impl PeerLag {
    /// Marks the peer as behind, keeping an earlier start time.
    pub fn mark_behind(&self) {
        let since = now().0;
        let _ = self
            .0
            .compare_exchange(0, since, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Clears the lag: the peer is up to date, or is not being replicated to.
    pub fn clear(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    /// The largest lag of any peer.
    pub fn longest(all: &[Self]) -> Duration {
        let since = all.iter().map(|lag| lag.0.load(Ordering::Relaxed));
        let since = since.filter(|since| *since > 0).min();
        since.map_or(Duration::ZERO, |since| now().since(BootTime(since)))
    }
}

/// Replicates to one peer.
pub trait Replicate: Send {
    /// Opens a stream, and replicates until it closes.
    fn replicate(&mut self) -> impl Future<Output = Result<(), PeerStreamError>> + Send;
}

/// Replicates to every peer while this node is active; returns each peer's lag.
pub fn replicate_to_peers<T: Replicate + 'static>(
    links: Vec<PeerLink>,
    is_active: &watch::Receiver<bool>,
    sender: impl Fn(PeerLink, PeerLag) -> T,
) -> Vec<PeerLag> {
    let spawn = |link: PeerLink| {
        let (lag, to) = (PeerLag::default(), (link.seat, link.service));
        let sender = sender(link, lag.clone());
        let task = replicate_while_active(sender, is_active.clone(), lag.clone(), to);
        tokio::spawn(task);
        lag
    };
    links.into_iter().map(spawn).collect()
}

/// Replicates to one peer while this node is active, reconnecting as needed.
pub async fn replicate_while_active(
    mut sender: impl Replicate,
    mut is_active: watch::Receiver<bool>,
    lag: PeerLag,
    (seat, service): (usize, Service),
) {
    let mut backoff = Backoff::default();
    while wait_until_active(&mut is_active, REPLICATION_DELAY).await {
        let started_at = Instant::now();
        let result = tokio::select! {
            result = sender.replicate() => result,
            _ = is_active.wait_for(|is_active| !is_active) => Ok(()),
        };
        // A peer of an older release stays behind until it is upgraded.
        if !matches!(result, Err(PeerStreamError::UnknownService(_))) {
            lag.clear();
        }
        if let Err(error) = result {
            let reason = error.reason();
            tracing::debug!(seat, ?service, reason, "file replication to peer failed");
            backoff.on_error(&error);
        }
        if started_at.elapsed() > IO_TIMEOUT {
            backoff = Backoff::default();
        }
        backoff.wait().await;
    }
}

/// Accepts replication streams. Only one peer is active, so a new stream replaces the previous one.
pub async fn accept_streams<F>(
    mut incoming: mpsc::Receiver<Incoming>,
    service: Service,
    progress: &ProgressReporter,
    handler: impl Fn(usize, PeerStream) -> F,
) where
    F: Future<Output = Result<(), PeerStreamError>> + Send + 'static,
{
    let mut previous: Option<AbortHandle> = None;
    while let Some(Incoming { seat, stream }) = incoming.recv().await {
        let (task, progress) = (handler(seat, stream), progress.clone());
        let task = tokio::spawn(async move {
            if let Err(error) = task.await {
                let reason = error.reason();
                tracing::debug!(seat, ?service, reason, "file replication from peer failed");
            }
            progress.report(Progress::Disconnected);
        });
        if let Some(previous) = previous.replace(task.abort_handle()) {
            previous.abort();
        }
    }
}

/// Sends a raw message.
pub async fn write(stream: &mut PeerStream, message: &[u8]) -> Result<(), PeerStreamError> {
    let written = timeout(IO_TIMEOUT, write_message(stream, message)).await;
    written.unwrap_or(Err(PeerStreamError::Timeout(IO_TIMEOUT)))
}

/// The rate limit of one stream: a token bucket.
#[derive(Debug, Default)]
pub struct RateLimiter {
    /// When all bytes so far would have left at the steady rate.
    drained_at: BootTime,
}

impl RateLimiter {
    /// Sends a chunk, then sleeps to keep to the rate limit.
    pub async fn write(
        &mut self,
        stream: &mut PeerStream,
        chunk: &[u8],
    ) -> Result<(), PeerStreamError> {
        write(stream, chunk).await?;
        let pause = self.pause_after(now(), chunk.len());
        if !pause.is_zero() {
            sleep(pause).await;
        }
        Ok(())
    }

    fn pause_after(&mut self, now: BootTime, bytes: usize) -> Duration {
        let cost = TIME_PER_BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        self.drained_at = self.drained_at.max(now).after(cost);
        self.drained_at.since(now).saturating_sub(BURST)
    }
}

/// Sends a JSON message.
pub async fn send(
    stream: &mut PeerStream,
    message: &impl Serialize,
) -> Result<(), PeerStreamError> {
    let json = serde_json::to_vec(message).expect("a message is JSON");
    write(stream, &json).await
}

/// Receives a raw message.
pub async fn read(stream: &mut PeerStream) -> Result<Vec<u8>, PeerStreamError> {
    let message = timeout(IO_TIMEOUT, read_message(stream, MAX_MESSAGE_BYTES)).await;
    let message = message.unwrap_or(Err(PeerStreamError::Timeout(IO_TIMEOUT)))?;
    let message = message.ok_or(std::io::ErrorKind::UnexpectedEof);
    Ok(message.map_err(std::io::Error::from)?)
}

/// Receives a JSON message.
pub async fn receive<T: DeserializeOwned>(stream: &mut PeerStream) -> Result<T, PeerStreamError> {
    parse_message(&read(stream).await?)
}

/// Parses a JSON message.
pub fn parse_message<T: DeserializeOwned>(message: &[u8]) -> Result<T, PeerStreamError> {
    Ok(serde_json::from_slice(message).map_err(std::io::Error::from)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_stream_accumulates_at_most_one_burst() {
        let mut limiter = RateLimiter::default();
        for hours in [1, 2] {
            let now = BootTime(0).after(Duration::from_hours(hours));
            assert_eq!(limiter.pause_after(now, 8_000_000), Duration::ZERO);
            assert_eq!(limiter.pause_after(now, 4_000_000), Duration::from_secs(1));
        }
    }
}
