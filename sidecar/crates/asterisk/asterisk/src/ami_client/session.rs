//! One AMI session: its login, and one action at a time. It gets no events.

use std::io::ErrorKind;
use std::net::SocketAddr;

use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use super::answer::{PartialAnswer, Response};
use super::codec::{self, Decoder, Message};
use super::error::{AmiError, check_response};

const READ_BYTES: usize = 16 << 10;

/// Where Asterisk's manager is, and who logs in.
#[derive(Clone, Debug)]
pub(crate) struct Login {
    pub(crate) address: SocketAddr,
    pub(crate) user: &'static str,
    pub(crate) secret: String,
}

/// Asterisk accepts logins before it can answer every action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FullyBooted {
    Awaited,
    /// For a sensor, to which a wait would look like a hang.
    NotAwaited,
}

/// It is unusable after a cancelled action, and after any error except a refusal. The caller applies timeouts.
#[derive(Debug)]
pub(super) struct Session {
    pub(super) socket: TcpStream,
    pub(super) decoder: Decoder,
    pub(super) is_fully_booted: bool,
}

impl Session {
    pub(super) async fn open(login: &Login, fully_booted: FullyBooted) -> Result<Self, AmiError> {
        let session = Self::connect(login.address).await?;
        session.log_in(login, fully_booted).await
    }

    pub(super) async fn log_in(
        mut self,
        login: &Login,
        fully_booted: FullyBooted,
    ) -> Result<Self, AmiError> {
        let headers = [
            ("Username", login.user),
            ("Secret", &login.secret),
            // The class of FullyBooted.
            ("Events", "system"),
        ];
        match self.action("Login", &headers).await {
            Err(AmiError::Refused { message, .. }) => {
                let user = login.user.to_owned();
                return Err(AmiError::LogIn { user, message });
            }
            answer => drop(answer?),
        }
        while fully_booted == FullyBooted::Awaited && !self.is_fully_booted {
            self.next_message("FullyBooted").await?;
        }
        self.action("Events", &[("EventMask", "off")]).await?;
        Ok(self)
    }

    /// Connects and reads the banner.
    pub(super) async fn connect(address: SocketAddr) -> Result<Self, AmiError> {
        let connect_error = |source| AmiError::Connect { address, source };
        let socket = TcpStream::connect(address).await.map_err(connect_error)?;
        socket.set_nodelay(true).map_err(connect_error)?;
        let mut session = Self {
            socket,
            decoder: Decoder::default(),
            is_fully_booted: false,
        };
        while !session.decoder.read_banner()? {
            session.read().await.map_err(connect_error)?;
        }
        Ok(session)
    }

    /// Sends an action and waits for its answer, lists included. An answer of `Response: Error` is an error.
    pub(super) async fn action(
        &mut self,
        name: &str,
        headers: &[(&str, &str)],
    ) -> Result<Response, AmiError> {
        let (id, mut partial) = (codec::new_id(), PartialAnswer::default());
        let bytes = codec::encode(name, &id, headers)?;
        let sent = self.socket.write_all(&bytes).await;
        sent.map_err(|_| AmiError::lost(name))?;
        loop {
            let message = self.next_message(name).await?;
            let answer = partial.push(&id, message);
            if let Some(response) = answer.map_err(|_| AmiError::lost(name))? {
                return check_response(name, response);
            }
        }
    }

    async fn next_message(&mut self, awaited: &str) -> Result<Message, AmiError> {
        loop {
            if let Some(message) = self.decoder.next_message()? {
                self.is_fully_booted |= message.event() == Some("FullyBooted");
                return Ok(message);
            }
            self.read().await.map_err(|_| AmiError::lost(awaited))?;
        }
    }

    /// Gives the next bytes to the decoder. It may be cancelled.
    pub(super) async fn read(&mut self) -> std::io::Result<()> {
        loop {
            self.socket.readable().await?;
            let mut bytes = [0; READ_BYTES];
            match self.socket.try_read(&mut bytes) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(length) => {
                    self.decoder.push(&bytes[..length]);
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) => return Err(error),
            }
        }
    }
}
