//! Originates on separate connections: each blocks its AMI session until the call is answered or has failed, and must not delay other clients.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::Semaphore;

use super::{Connector, Route, Shared, Stream};
use crate::hub::{Account, AsideEnd};
use crate::user::md5_key;
use crate::wire::message::Kind;
use crate::wire::{Frame, MessageReader};

/// The most concurrent calls; further ones wait.
const CALLS_LIMIT: usize = 64;
/// From the connection to the accepted login.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long Asterisk lets a call ring that gives no `Timeout`.
const RING_TIME: Duration = Duration::from_secs(30);
/// Added to the ring time when waiting for the response.
const MARGIN: Duration = Duration::from_secs(30);
/// Caps the ring time, also for a call that may ring for ever.
const LONGEST: Duration = Duration::from_hours(1);

/// Sends the hub's blocking Originates for as long as the future is polled.
pub(super) async fn keep(shared: Rc<Shared>, route: Route) {
    let places = Rc::new(Semaphore::new(CALLS_LIMIT));
    loop {
        shared.asides_due.notified().await;
        let asides = shared.hub.borrow_mut().take_asides();
        for aside in asides {
            let (shared, places, route) = (shared.clone(), places.clone(), route.clone());
            tokio::task::spawn_local(async move {
                let _place = places.acquire().await;
                let connector = route.borrow().clone();
                let end = match connector {
                    Some(connector) => call(&*connector, &aside.action).await,
                    None => AsideEnd::NotSent("No Asterisk serves: the action was not sent".into()),
                };
                shared.apply(|hub, now| hub.aside_ended(aside.number, &end, now));
            });
        }
    }
}

async fn call(connector: &dyn Connector, action: &[u8]) -> AsideEnd {
    let line = tokio::time::timeout(LOGIN_TIMEOUT, Line::log_in(connector)).await;
    let line = line.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    let mut line = match line {
        Ok(line) => line,
        Err(error) => {
            let why = error.to_string().replace(['\r', '\n'], " ");
            return AsideEnd::NotSent(format!("The action was not sent: {why}"));
        }
    };
    match tokio::time::timeout(patience(action), line.ask(action)).await {
        Ok(Ok(answer)) => AsideEnd::Answered(answer),
        _ => AsideEnd::Unknown,
    }
}

/// How long the answer may take: `Timeout` is in milliseconds, and without one a call rings for half a minute.
fn patience(action: &[u8]) -> Duration {
    let frame = Frame::parse(action).ok();
    let timeout = frame.and_then(|frame| frame.get("Timeout"));
    let milliseconds = timeout.map(|text| String::from_utf8_lossy(text).trim().parse());
    let rings = match milliseconds {
        None => RING_TIME,
        Some(Ok(milliseconds)) if milliseconds > 0 => Duration::from_millis(milliseconds),
        Some(_) => LONGEST,
    };
    rings.min(LONGEST) + MARGIN
}

/// A connection with one action in flight at a time.
struct Line {
    stream: Box<dyn Stream>,
    reader: MessageReader,
}

impl Line {
    async fn log_in(connector: &dyn Connector) -> io::Result<Self> {
        let (stream, Account { user, secret }) = connector.connect_beside().await?;
        let reader = MessageReader::default();
        let mut line = Self { stream, reader };
        while line.reader.banner().is_none() {
            line.read().await?;
        }
        let answer = line.ask(b"Action: Challenge\r\nAuthType: MD5\r\n\r\n");
        let answer = answer.await?;
        let challenge = crate::hub::first_in(&answer, "Challenge").unwrap_or_default();
        let key = md5_key(&String::from_utf8_lossy(challenge), secret.text());
        let login = format!(
            "Action: Login\r\nAuthType: MD5\r\nUsername: {user}\r\nKey: {key}\r\nEvents: off\r\n\r\n"
        );
        let answer = line.ask(login.as_bytes()).await?;
        if answer.starts_with(b"Response: Success") {
            Ok(line)
        } else {
            Err(io::Error::other("asterisk refused the login"))
        }
    }

    /// The answer to an action, as Asterisk sent it.
    async fn ask(&mut self, action: &[u8]) -> io::Result<Vec<u8>> {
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
        let of = |header: &str| patience(format!("Action: Originate\r\n{header}\r\n").as_bytes());
        assert_eq!(of(""), RING_TIME + MARGIN);
        assert_eq!(of("Timeout: 5000\r\n"), Duration::from_secs(5) + MARGIN);
        assert_eq!(of("Timeout: -1\r\n"), LONGEST + MARGIN);
    }
}
