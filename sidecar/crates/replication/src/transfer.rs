//! Request-response streams on which the active replicates files: JSON messages and chunked contents, rate-limited to leave bandwidth for calls. One-way
//! replication is in `telling.rs`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use pbx_core::BootTime;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{ChannelError, Incoming, PeerStream, Retry, Service};
use pbx_support::clock::now;
use pbx_support::role::{COPY_DELAY, wait_to_copy};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{mpsc, watch};
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep, timeout};

use crate::link::Line;
use crate::status::{Progress, Reporter};

/// A list of ten thousand files has 3 MB as JSON.
pub const MAX_MESSAGE_BYTES: usize = 4 << 20;
/// Bytes of file content per message.
pub const PART_BYTES: usize = 128 << 10;
/// 4 MB a second to each peer: calls use the same network.
const BYTE: Duration = Duration::from_nanos(250);
/// A stream that was idle may send the bytes of this time, 8 MB, without a pause.
const BURST: Duration = Duration::from_secs(2);
/// Timeout that allows for a peer scanning its own files before it answers.
const PATIENCE: Duration = Duration::from_mins(1);

/// When a peer fell behind, in nanoseconds of boot time; 0 if it is up to date.
#[derive(Clone, Debug, Default)]
pub struct Behind(Arc<AtomicU64>);

impl Behind {
    /// Marks the peer as behind, keeping an earlier start time.
    pub fn begin(&self) {
        let since = now().0;
        let _ = self
            .0
            .compare_exchange(0, since, Ordering::Relaxed, Ordering::Relaxed);
    }

    /// Clears the lag: the peer is up to date, or is not being replicated to.
    pub fn end(&self) {
        self.0.store(0, Ordering::Relaxed);
    }

    /// The largest lag of any peer.
    pub fn longest(all: &[Self]) -> Duration {
        let since = all.iter().map(|behind| behind.0.load(Ordering::Relaxed));
        let since = since.filter(|since| *since > 0).min();
        since.map_or(Duration::ZERO, |since| now().since(BootTime(since)))
    }
}

/// Replicates to one peer.
pub trait Talk: Send {
    /// Opens a stream, and replicates until it closes.
    fn talk(&mut self) -> impl Future<Output = Result<(), ChannelError>> + Send;
}

/// Replicates to every peer while this node is active; returns each peer's lag.
pub fn talk_to_all<T: Talk + 'static>(
    lines: Vec<Line>,
    is_active: &watch::Receiver<bool>,
    teller: impl Fn(Line, Behind) -> T,
) -> Vec<Behind> {
    let begin = |line: Line| {
        let (behind, to) = (Behind::default(), (line.seat, line.service));
        let teller = teller(line, behind.clone());
        let talking = talk_while_active(teller, is_active.clone(), behind.clone(), to);
        tokio::spawn(talking);
        behind
    };
    lines.into_iter().map(begin).collect()
}

/// Replicates to one peer while this node is active, reconnecting as needed.
pub async fn talk_while_active(
    mut teller: impl Talk,
    mut is_active: watch::Receiver<bool>,
    behind: Behind,
    (seat, service): (usize, Service),
) {
    let mut retry = Retry::default();
    while wait_to_copy(&mut is_active, COPY_DELAY).await {
        let began = Instant::now();
        let ended = tokio::select! {
            ended = teller.talk() => ended,
            _ = is_active.wait_for(|is_active| !is_active) => Ok(()),
        };
        // A peer of an older release stays behind until it is upgraded.
        if !matches!(ended, Err(ChannelError::UnknownService(_))) {
            behind.end();
        }
        if let Err(error) = ended {
            let reason = error.reason();
            tracing::debug!(seat, ?service, reason, "a peer is not told of files");
            retry.on_error(&error);
        }
        if began.elapsed() > PATIENCE {
            retry = Retry::default();
        }
        retry.wait().await;
    }
}

/// Accepts replication streams. Only one peer is active, so a new stream replaces the previous one.
pub async fn hear_newest<F>(
    mut incoming: mpsc::Receiver<Incoming>,
    service: Service,
    progress: &Reporter,
    hear: impl Fn(usize, PeerStream) -> F,
) where
    F: Future<Output = Result<(), ChannelError>> + Send + 'static,
{
    let mut before: Option<AbortHandle> = None;
    while let Some(Incoming { seat, stream }) = incoming.recv().await {
        let (hearing, progress) = (hear(seat, stream), progress.clone());
        let hearing = tokio::spawn(async move {
            if let Err(error) = hearing.await {
                let reason = error.reason();
                tracing::debug!(seat, ?service, reason, "a peer tells no more of files");
            }
            progress.report(Progress::Unheard);
        });
        if let Some(before) = before.replace(hearing.abort_handle()) {
            before.abort();
        }
    }
}

/// Sends a raw message.
pub async fn write(stream: &mut PeerStream, message: &[u8]) -> Result<(), ChannelError> {
    let written = timeout(PATIENCE, write_message(stream, message)).await;
    written.unwrap_or(Err(ChannelError::Deadline(PATIENCE)))
}

/// The rate limit of one stream: a token bucket.
#[derive(Debug, Default)]
pub struct Pace {
    /// When all bytes so far would have left at the steady rate.
    drained_at: BootTime,
}

impl Pace {
    /// Sends a chunk, then sleeps to keep to the rate limit.
    pub async fn write(
        &mut self,
        stream: &mut PeerStream,
        part: &[u8],
    ) -> Result<(), ChannelError> {
        write(stream, part).await?;
        let pause = self.pause_after(now(), part.len());
        if !pause.is_zero() {
            sleep(pause).await;
        }
        Ok(())
    }

    fn pause_after(&mut self, now: BootTime, bytes: usize) -> Duration {
        let cost = BYTE * u32::try_from(bytes).unwrap_or(u32::MAX);
        self.drained_at = self.drained_at.max(now).after(cost);
        self.drained_at.since(now).saturating_sub(BURST)
    }
}

/// Sends a JSON message.
pub async fn send(stream: &mut PeerStream, message: &impl Serialize) -> Result<(), ChannelError> {
    let json = serde_json::to_vec(message).expect("a message is JSON");
    write(stream, &json).await
}

/// Receives a raw message.
pub async fn read(stream: &mut PeerStream) -> Result<Vec<u8>, ChannelError> {
    let message = timeout(PATIENCE, read_message(stream, MAX_MESSAGE_BYTES)).await;
    let message = message.unwrap_or(Err(ChannelError::Deadline(PATIENCE)))?;
    let message = message.ok_or(std::io::ErrorKind::UnexpectedEof);
    Ok(message.map_err(std::io::Error::from)?)
}

/// Receives a JSON message.
pub async fn receive<T: DeserializeOwned>(stream: &mut PeerStream) -> Result<T, ChannelError> {
    understood(&read(stream).await?)
}

/// Parses a JSON message.
pub fn understood<T: DeserializeOwned>(message: &[u8]) -> Result<T, ChannelError> {
    Ok(serde_json::from_slice(message).map_err(std::io::Error::from)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_stream_saves_up_one_burst_and_no_more() {
        let mut pace = Pace::default();
        for hours in [1, 2] {
            let now = BootTime(0).after(Duration::from_hours(hours));
            assert_eq!(pace.pause_after(now, 8_000_000), Duration::ZERO);
            assert_eq!(pace.pause_after(now, 4_000_000), Duration::from_secs(1));
        }
    }
}
