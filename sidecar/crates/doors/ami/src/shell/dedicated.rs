//! Originates on separate connections: each blocks its AMI session until the call is answered or has failed, and must not delay other clients.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use pbx_support::watch::Latest as _;
use pbx_syntax::ami::message::Kind;
use pbx_syntax::ami::{Frame, MessageReader};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;

use super::{Connector, Route, Shared, Stream};
use crate::hub::{Account, DedicatedOutcome};
use crate::user::md5_key;

/// The most concurrent calls; further ones wait.
const CALLS_LIMIT: usize = 64;
/// From the connection to the accepted login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long Asterisk lets a call ring if the action has no `Timeout`.
const RING_TIME: Duration = Duration::from_secs(30);
/// Added to the ring time when waiting for the response.
const MARGIN: Duration = Duration::from_secs(30);
/// Caps the ring time, also for a call that may ring for ever.
const MAX_RING_TIME: Duration = Duration::from_hours(1);

/// Sends the hub's blocking Originates for as long as the future is polled.
pub(super) async fn run(shared: Rc<Shared>, route: Route) {
    let permits = Rc::new(Semaphore::new(CALLS_LIMIT));
    loop {
        shared.dedicated_due.notified().await;
        let actions = shared.hub.borrow_mut().take_dedicated();
        for dedicated in actions {
            let (shared, permits, route) = (shared.clone(), permits.clone(), route.clone());
            tokio::task::spawn_local(async move {
                let _permit = permits.acquire().await;
                let connector = route.latest();
                let end = match connector {
                    Some(connector) => call(&*connector, &dedicated.action).await,
                    None => DedicatedOutcome::NotSent(
                        "No Asterisk serves: the action was not sent".into(),
                    ),
                };
                shared.apply(|hub, now| hub.on_dedicated_outcome(dedicated.number, &end, now));
            });
        }
    }
}

async fn call(connector: &dyn Connector, action: &[u8]) -> DedicatedOutcome {
    let connection =
        tokio::time::timeout(LOGIN_TIMEOUT, DedicatedConnection::log_in(connector)).await;
    let connection = connection.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let mut connection = match connection {
        Ok(connection) => connection,
        Err(error) => {
            let why = error.to_string().replace(['\r', '\n'], " ");
            return DedicatedOutcome::NotSent(format!("The action was not sent: {why}"));
        }
    };
    match tokio::time::timeout(answer_timeout(action), connection.request(action)).await {
        Ok(Ok(answer)) => DedicatedOutcome::Answered(answer),
        _ => DedicatedOutcome::Unknown,
    }
}

/// How long the answer may take: `Timeout` is in milliseconds, and without one a call rings for half a minute.
fn answer_timeout(action: &[u8]) -> Duration {
    let frame = Frame::parse(action).ok();
    let timeout = frame.and_then(|frame| frame.get("Timeout"));
    let milliseconds = timeout.map(|text| String::from_utf8_lossy(text).trim().parse());
    let rings = match milliseconds {
        None => RING_TIME,
        Some(Ok(milliseconds)) if milliseconds > 0 => Duration::from_millis(milliseconds),
        Some(_) => MAX_RING_TIME,
    };
    rings.min(MAX_RING_TIME) + MARGIN
}

/// A connection with one action in flight at a time.
struct DedicatedConnection {
    stream: Box<dyn Stream>,
    reader: MessageReader,
}

impl DedicatedConnection {
    async fn log_in(connector: &dyn Connector) -> io::Result<Self> {
        let (stream, Account { user, secret }) = connector.connect_dedicated().await?;
        let reader = MessageReader::default();
        let mut connection = Self { stream, reader };
        while connection.reader.banner().is_none() {
            connection.read().await?;
        }
        let answer = connection.request(b"Action: Challenge\r\nAuthType: MD5\r\n\r\n");
        let answer = answer.await?;
        let challenge = crate::hub::first_header(&answer, "Challenge").unwrap_or_default();
        let key = md5_key(&String::from_utf8_lossy(challenge), secret.text());
        let login = format!(
            "Action: Login\r\nAuthType: MD5\r\nUsername: {user}\r\nKey: {key}\r\nEvents: off\r\n\r\n"
        );
        let answer = connection.request(login.as_bytes()).await?;
        if answer.starts_with(b"Response: Success") {
            Ok(connection)
        } else {
            Err(io::Error::other("asterisk refused the login"))
        }
    }

    /// The answer to an action, as Asterisk sent it.
    async fn request(&mut self, action: &[u8]) -> io::Result<Vec<u8>> {
        self.stream.write_all(action).await?;
        self.stream.flush().await?;
        loop {
            while self.reader.fetch().map_err(io::Error::other)? {
                let message = self.reader.front().expect("just fetched");
                let answer = (message.kind == Kind::Response).then(|| message.bytes.to_vec());
                self.reader.pop();
                if let Some(answer) = answer {
                    return Ok(answer);
                }
            }
            self.read().await?;
        }
    }

    async fn read(&mut self) -> io::Result<()> {
        let mut bytes = [0; 4096];
        match self.stream.read(&mut bytes).await? {
            0 => Err(io::ErrorKind::UnexpectedEof.into()),
            count => {
                self.reader.push(&bytes[..count]);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_waited_for_as_long_as_a_call_may_ring() {
        let of =
            |header: &str| answer_timeout(format!("Action: Originate\r\n{header}\r\n").as_bytes());
        assert_eq!(of(""), RING_TIME + MARGIN);
        assert_eq!(of("Timeout: 5000\r\n"), Duration::from_secs(5) + MARGIN);
        assert_eq!(of("Timeout: -1\r\n"), MAX_RING_TIME + MARGIN);
    }
}
