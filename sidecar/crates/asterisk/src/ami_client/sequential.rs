//! A connection for a single caller with occasional, sequential requests: no task and no events.

use std::net::SocketAddr;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::client::{AmiError, check_login, check_response, connect_and_read_banner};
use super::codec::{self, Decoder};
use super::connection::Response;

const READ_BYTES: usize = 4 << 10;

/// A logged-in connection that closes when dropped. It is unusable after a cancelled request, and after any error except a refusal. The caller
/// applies timeouts.
#[derive(Debug)]
pub struct SequentialAmi {
    socket: TcpStream,
    decoder: Decoder,
}

impl SequentialAmi {
    /// Connects to an Asterisk that is fully booted and logs in (user, secret), without events.
    pub async fn connect(
        address: SocketAddr,
        (user, secret): (&str, &str),
    ) -> Result<Self, AmiError> {
        let (socket, decoder) = connect_and_read_banner(address).await?;
        let mut ami = Self { socket, decoder };
        let login = [("Username", user), ("Secret", secret), ("Events", "off")];
        check_login(user, ami.action("Login", &login).await)?;
        Ok(ami)
    }

    /// Sends an action and waits for its answer, lists included. An answer of `Response: Error` is an error.
    pub async fn action(
        &mut self,
        name: &str,
        headers: &[(&str, &str)],
    ) -> Result<Response, AmiError> {
        let id = codec::new_id();
        self.socket
            .write_all(&codec::encode(name, &id, headers)?)
            .await
            .map_err(|_| lost(name))?;
        check_response(name, self.read_response(name, &id).await?)
    }

    async fn read_response(&mut self, name: &str, id: &str) -> Result<Response, AmiError> {
        let mut response = Response::default();
        let mut bytes = [0; READ_BYTES];
        loop {
            while let Some(message) = self.decoder.next_message()? {
                if message.get("ActionID") != Some(id) {
                    response.append(&message);
                } else if response.push(message).map_err(|_| lost(name))? {
                    return Ok(response);
                }
            }
            match self.socket.read(&mut bytes).await {
                Ok(0) | Err(_) => return Err(lost(name)),
                Ok(length) => self.decoder.push(&bytes[..length]),
            }
        }
    }
}

fn lost(action: &str) -> AmiError {
    AmiError::Lost {
        action: action.to_owned(),
    }
}
