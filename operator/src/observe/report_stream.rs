//! Follows the report stream of one sidecar: HTTP/1.1 over TLS, one JSON document a line, an empty line as a keepalive.
//!
//! No polling: the sidecar sends the newest state first and then every change. Connecting and silence have timeouts, a line has a
//! maximum length, and the bounded queue to the observer makes a fast sidecar wait.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pbx_crds::backoff::Backoff;
use pbx_crds::error_chain::chain;
use pbx_crds::names;
use pbx_crds::report::Report;
use pbx_pinned_tls::{Key, is_other_key};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::http_stream::{self, Body, HttpError};
use crate::api::jittered;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Up to the head of the answer.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);
/// Sidecars send a keepalive every three seconds. A late keepalive only causes a reconnect. A firewall that drops our
/// packets lets one more keepalive through, so a blocked port is detected within 13 s.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(6500);
const MAX_LINE_BYTES: usize = 256 * 1024;
const FIRST_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// A killed sidecar is back within this time and keeps its role, so a shorter gap is not reported.
const RESTART_GRACE: Duration = Duration::from_millis(500);
const RESTART_RETRY: Duration = Duration::from_millis(50);

/// The operator's key, and the fingerprint that the sidecar has published; empty until it has.
pub struct Keys {
    pub own: Key,
    pub pinned: watch::Receiver<String>,
}

/// A message from a report stream to the observer.
#[derive(Debug)]
pub enum StreamEvent {
    Report(Box<Report>),
    /// A keepalive.
    Keepalive,
    /// The stream broke and is being reconnected.
    Disconnected,
    /// Another connection attempt failed.
    ConnectFailed,
    /// Another attempt reached the port, and this is why its answer was no report.
    Unreadable(String),
}

/// Why a stream broke.
#[derive(Debug, thiserror::Error)]
pub enum StreamError {
    #[error("cannot connect to the sidecar")]
    Connect(#[source] std::io::Error),
    #[error(
        "what answers there does not have the key that the pod's sidecar has published in the cluster's detour Lease"
    )]
    OtherKey,
    #[error("what answers there fails the TLS handshake: see whether a proxy is in between")]
    Handshake(#[source] std::io::Error),
    #[error(
        "the sidecar does not accept this operator's key: it must be able to read the operator's Lease"
    )]
    KeyRefused,
    #[error("the stream broke")]
    Http(#[source] HttpError),
    #[error("the sidecar ended the stream")]
    Ended,
    #[error("the sidecar was silent for {SILENCE_TIMEOUT:?}")]
    Silent,
    #[error("the sidecar sent a line of more than {MAX_LINE_BYTES} bytes")]
    LineTooLong,
    #[error("the sidecar sent an invalid report")]
    NoReport(#[source] serde_json::Error),
    #[error("the observer is gone")]
    Closed,
}

impl StreamError {
    /// The event for an attempt that brought no report.
    fn to_event(&self) -> StreamEvent {
        const MAX_CHARS: usize = 200;
        let text = match self {
            Self::NoReport(error) => error.to_string(),
            Self::LineTooLong | Self::OtherKey | Self::Handshake(_) | Self::KeyRefused => {
                self.to_string()
            }
            Self::Http(error @ (HttpError::Invalid | HttpError::Status(_))) => error.to_string(),
            _ => return StreamEvent::ConnectFailed,
        };
        // The position differs from report to report, and each new message would be a write of the status.
        let text = text.rsplit_once(" at line ").map_or(&*text, |(why, _)| why);
        StreamEvent::Unreadable(text.chars().take(MAX_CHARS).collect())
    }
}

/// Forwards the reports of the sidecar at `address` to `events`, tagged with `uid`, until the receiver is dropped.
pub async fn follow(
    address: IpAddr,
    uid: String,
    mut keys: Keys,
    events: mpsc::Sender<(String, StreamEvent)>,
) {
    let mut backoff = Backoff::new(FIRST_BACKOFF, MAX_BACKOFF);
    let mut broken_at: Option<Instant> = None;
    loop {
        let mut has_reported = false;
        let target = SocketAddr::new(address, names::HTTP_PORT);
        let opened = timeout(OPEN_TIMEOUT, Box::pin(open(target, &mut keys))).await;
        let ended = match opened {
            Ok(Ok(body)) => forward(body, &uid, &events, &mut has_reported).await,
            Ok(Err(error)) => Err(error),
            Err(_) => Err(StreamError::Silent),
        };
        let error = ended.err().unwrap_or(StreamError::Ended);
        if matches!(error, StreamError::Closed) {
            return;
        }
        tracing::debug!(%address, error = %chain(&error), "report stream lost");
        if has_reported {
            backoff.reset();
            broken_at = Some(Instant::now());
        }
        let Some(since) = broken_at else {
            if events.send((uid.clone(), error.to_event())).await.is_err() {
                return;
            }
            tokio::select! {
                () = sleep(jittered(backoff.pause())) => {}
                Ok(()) = keys.pinned.changed() => {}
            }
            continue;
        };
        if since.elapsed() < RESTART_GRACE {
            sleep(RESTART_RETRY).await;
            continue;
        }
        broken_at = None;
        if events
            .send((uid.clone(), StreamEvent::Disconnected))
            .await
            .is_err()
        {
            return;
        }
    }
}

/// One connection, until it breaks.
async fn forward(
    mut body: Body<impl AsyncRead + AsyncWrite + Unpin>,
    uid: &str,
    events: &mpsc::Sender<(String, StreamEvent)>,
    has_reported: &mut bool,
) -> Result<(), StreamError> {
    let mut lines = Lines::default();
    loop {
        let next = timeout(SILENCE_TIMEOUT, body.next()).await;
        let next = next.map_err(|_| StreamError::Silent)?;
        let Some(data) = next.map_err(StreamError::Http)? else {
            return Ok(());
        };
        for line in lines.push(&data)? {
            let event = parse_line(&line)?;
            *has_reported |= matches!(event, StreamEvent::Report(_));
            let event = (uid.to_owned(), event);
            events.send(event).await.map_err(|_| StreamError::Closed)?;
        }
    }
}

/// An empty line is a keepalive.
fn parse_line(line: &[u8]) -> Result<StreamEvent, StreamError> {
    if line.trim_ascii().is_empty() {
        return Ok(StreamEvent::Keepalive);
    }
    let report: Report = serde_json::from_slice(line).map_err(StreamError::NoReport)?;
    Ok(StreamEvent::Report(Box::new(report)))
}

/// Without a fingerprint the handshake is tried all the same: its failure makes the sidecar publish its key again.
async fn open(
    target: SocketAddr,
    keys: &mut Keys,
) -> Result<Body<impl AsyncRead + AsyncWrite + Unpin + use<>>, StreamError> {
    let connection = timeout(CONNECT_TIMEOUT, TcpStream::connect(target))
        .await
        .map_err(|elapsed| StreamError::Connect(elapsed.into()))?
        .map_err(StreamError::Connect)?;
    // The request follows the handshake's last packet at once.
    connection.set_nodelay(true).map_err(StreamError::Connect)?;
    let pinned = keys.pinned.borrow_and_update().clone();
    let connection = match keys.own.connect(connection, &pinned).await {
        // The session's buffers stay out of the task's own memory.
        Ok(connection) => Box::new(connection),
        Err(error) if is_other_key(&error) => return Err(StreamError::OtherKey),
        Err(error) if error.kind() == std::io::ErrorKind::InvalidData => {
            return Err(StreamError::Handshake(error));
        }
        Err(error) => return Err(StreamError::Connect(error)),
    };
    match http_stream::get(connection, target, names::REPORT_STREAM_PATH).await {
        Err(HttpError::Status(403)) => Err(StreamError::KeyRefused),
        body => body.map_err(StreamError::Http),
    }
}

/// Splits a byte stream into lines.
#[derive(Debug, Default)]
struct Lines {
    partial: Vec<u8>,
}

impl Lines {
    /// The lines that `bytes` complete.
    fn push(&mut self, bytes: &[u8]) -> Result<Vec<Vec<u8>>, StreamError> {
        let mut complete = Vec::new();
        let mut parts = bytes.split(|byte| *byte == b'\n').peekable();
        while let Some(part) = parts.next() {
            if self.partial.len() + part.len() > MAX_LINE_BYTES {
                return Err(StreamError::LineTooLong);
            }
            self.partial.extend_from_slice(part);
            if parts.peek().is_some() {
                complete.push(std::mem::take(&mut self.partial));
            }
        }
        Ok(complete)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_put_together_over_frames() {
        let mut lines = Lines::default();
        assert_eq!(lines.push(b"{\"a\"").unwrap(), [] as [Vec<u8>; 0]);
        assert_eq!(
            lines.push(b":1}\n\n{}\n").unwrap(),
            [b"{\"a\":1}".to_vec(), Vec::new(), b"{}".to_vec()]
        );
    }

    #[test]
    fn empty_line_is_a_keepalive() {
        assert!(matches!(parse_line(b"\r"), Ok(StreamEvent::Keepalive)));
        assert!(matches!(parse_line(b"{}"), Err(StreamError::NoReport(_))));
    }

    #[test]
    fn invalid_report_is_unreadable_with_a_message_that_does_not_vary() {
        for line in [
            &b"{\"role\":\"voter\"}"[..],
            b"{\"epoch\":17,\"role\":\"voter\"}",
        ] {
            let event = parse_line(line).unwrap_err().to_event();
            let expected = "unknown variant `voter`, expected `active` or `standby`";
            assert!(
                matches!(&event, StreamEvent::Unreadable(why) if why == expected),
                "{event:?}"
            );
        }
        assert!(matches!(
            StreamError::Silent.to_event(),
            StreamEvent::ConnectFailed
        ));
    }

    #[test]
    fn a_line_without_end_is_refused() {
        let mut lines = Lines::default();
        lines.push(&vec![b'x'; MAX_LINE_BYTES]).unwrap();
        assert!(matches!(lines.push(b"x"), Err(StreamError::LineTooLong)));
    }
}
