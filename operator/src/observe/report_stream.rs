//! Follows the report stream of one sidecar: HTTP/1.1, one JSON document a line, an empty line as a keepalive.
//!
//! No polling: the sidecar sends the newest state first and then every change. Connecting and silence have timeouts, a line has a
//! maximum length, and the bounded queue to the observer makes a fast sidecar wait.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use pbx_crds::error_chain::chain;
use pbx_crds::names;
use pbx_crds::report::Report;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

use super::http_stream::{self, Body, HttpError};
use crate::api::jittered;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Sidecars send a keepalive every three seconds, older releases every five. A late keepalive only causes a reconnect. A firewall that drops our
/// packets lets one more keepalive through, so a blocked port is detected within 13 s.
const SILENCE_TIMEOUT: Duration = Duration::from_millis(6500);
const MAX_LINE_BYTES: usize = 256 * 1024;
const FIRST_BACKOFF: Duration = Duration::from_millis(200);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// A killed sidecar is back within this time and keeps its role, so a shorter gap is not reported.
const RESTART_GRACE: Duration = Duration::from_millis(500);
const RESTART_RETRY: Duration = Duration::from_millis(50);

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
            Self::LineTooLong => self.to_string(),
            Self::Http(error @ (HttpError::Invalid | HttpError::Status(_))) => error.to_string(),
            _ => return StreamEvent::ConnectFailed,
        };
        // The position differs from report to report, and each new message would be a write of the status.
        let text = text.rsplit_once(" at line ").map_or(&*text, |(why, _)| why);
        StreamEvent::Unreadable(text.chars().take(MAX_CHARS).collect())
    }
}

/// Forwards the reports of the sidecar at `address` to `events`, tagged with `uid`, until the receiver is dropped.
pub async fn follow(address: IpAddr, uid: String, events: mpsc::Sender<(String, StreamEvent)>) {
    let mut backoff = FIRST_BACKOFF;
    let mut broken_at: Option<Instant> = None;
    loop {
        let mut has_reported = false;
        let target = SocketAddr::new(address, names::HTTP_PORT);
        let error = session(target, &uid, &events, &mut has_reported).await;
        if matches!(error, StreamError::Closed) {
            return;
        }
        tracing::debug!(%address, error = %chain(&error), "report stream lost");
        if has_reported {
            backoff = FIRST_BACKOFF;
            broken_at = Some(Instant::now());
        }
        let Some(since) = broken_at else {
            if events.send((uid.clone(), error.to_event())).await.is_err() {
                return;
            }
            sleep(jittered(backoff)).await;
            backoff = (backoff * 2).min(MAX_BACKOFF);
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
async fn session(
    target: SocketAddr,
    uid: &str,
    events: &mpsc::Sender<(String, StreamEvent)>,
    has_reported: &mut bool,
) -> StreamError {
    match try_session(target, uid, events, has_reported).await {
        Ok(()) => StreamError::Ended,
        Err(error) => error,
    }
}

async fn try_session(
    target: SocketAddr,
    uid: &str,
    events: &mpsc::Sender<(String, StreamEvent)>,
    has_reported: &mut bool,
) -> Result<(), StreamError> {
    let mut body = timeout(CONNECT_TIMEOUT * 2, open(target))
        .await
        .map_err(|_| StreamError::Silent)??;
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

async fn open(target: SocketAddr) -> Result<Body<TcpStream>, StreamError> {
    let connection = timeout(CONNECT_TIMEOUT, TcpStream::connect(target))
        .await
        .map_err(|elapsed| StreamError::Connect(elapsed.into()))?
        .map_err(StreamError::Connect)?;
    let body = http_stream::get(connection, names::REPORT_STREAM_PATH).await;
    body.map_err(StreamError::Http)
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
        assert!(lines.push(b"{\"a\"").unwrap().is_empty());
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
