//! Connections to this server's sidecar, for the token of actions. Asterisk's user can end the sidecar and take its port, at any moment. So the other end of
//! each connection is checked before the request is written: by its proof that it knows the token, or else by what the kernel says of its socket.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use pbx_api::token::{CHALLENGE_HEADER, PROOF_HEADER, PROOF_PATH, proof};
use ring::rand::{SystemRandom, generate};
use thiserror::Error;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, LazyBuffers, NextTimeout, Transport,
};

use crate::sidecar::CONNECT_TIMEOUT;

/// For each byte of the answer.
const PROOF_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_HEAD_BYTES: usize = 1024;
/// As `ss` prints it. Only root can put a process there, and each one there can read the token.
const SIDECARS_CGROUP: &str = "cgroup:/system.slice/pbx-ha-sidecar.service";

/// The other end is not known to be the sidecar.
#[derive(Debug, Error)]
#[error(
    "the program at {0} does not prove that it is this server's sidecar, so the token was not sent. See who listens, by ss -ltnp. \
     A changed token is in effect after 10 s"
)]
pub struct Unproven(SocketAddr);

/// Makes such connections for `ureq`.
pub struct ProvenConnector {
    token: String,
}

impl ProvenConnector {
    pub fn new(token: &str) -> Self {
        Self {
            token: token.to_owned(),
        }
    }

    fn is_proven(&self, mut stream: &TcpStream, ends: [SocketAddr; 2]) -> io::Result<bool> {
        let random = generate::<[u8; 32]>(&SystemRandom::new());
        let random = random.map_err(|_| io::Error::other("the system has no random source"))?;
        let challenge = base64::engine::general_purpose::URL_SAFE_NO_PAD.encode(random.expose());
        // No answer to HEAD has a body.
        let request = format!(
            "HEAD {PROOF_PATH} HTTP/1.1\r\nhost: {}\r\n{CHALLENGE_HEADER}: {challenge}\r\n\r\n",
            ends[1]
        );
        stream.write_all(request.as_bytes())?;
        stream.set_read_timeout(Some(PROOF_TIMEOUT))?;
        let (mut head, mut byte) = (Vec::new(), [0]);
        while !head.ends_with(b"\r\n\r\n") {
            if head.len() == MAX_HEAD_BYTES {
                return Err(io::ErrorKind::InvalidData.into());
            }
            stream.read_exact(&mut byte)?;
            head.extend(byte);
        }
        // Each challenge is used once, so the time of this comparison tells nothing.
        let expected = proof(self.token.as_bytes(), &challenge, ends);
        Ok(String::from_utf8_lossy(&head).contains(&format!("{PROOF_HEADER}: {expected}\r\n")))
    }
}

impl std::fmt::Debug for ProvenConnector {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.write_str("ProvenConnector")
    }
}

impl Connector for ProvenConnector {
    type Out = Connection;

    fn connect(
        &self,
        details: &ConnectionDetails<'_>,
        _: Option<()>,
    ) -> Result<Option<Connection>, ureq::Error> {
        let server = *details.addrs.first().ok_or(ureq::Error::HostNotFound)?;
        let stream = TcpStream::connect_timeout(&server, CONNECT_TIMEOUT)?;
        stream.set_nodelay(true)?;
        let ends = [stream.local_addr()?, server];
        if !self.is_proven(&stream, ends)? && !is_served_by_root_or_unit(ends) {
            return Err(ureq::Error::Other(Box::new(Unproven(server))));
        }
        let config = details.config;
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        Ok(Some(Connection { stream, buffers }))
    }
}

/// For a sidecar that has not read a changed token yet. Only an accepted and open connection has an owner, so ask after
/// the other end has answered.
fn is_served_by_root_or_unit([client, server]: [SocketAddr; 2]) -> bool {
    let mut ss = Command::new("ss");
    ss.args(["-Htne", "state", "established"]);
    ss.args(["src", &server.to_string(), "dst", &client.to_string()]);
    ss.output()
        .is_ok_and(|ran| is_of_root_or_unit(&String::from_utf8_lossy(&ran.stdout)))
}

/// `ss` leaves out the uid of root, and prints the inode 0 for a socket that no process has.
fn is_of_root_or_unit(socket: &str) -> bool {
    let field = |name| socket.split_whitespace().find(|it| it.starts_with(name));
    field("ino:").is_some_and(|inode| inode != "ino:0")
        && (field("uid:").is_none() || field("cgroup:") == Some(SIDECARS_CGROUP))
}

/// Like `ureq`'s own, which cannot be made of an open socket.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    buffers: LazyBuffers,
}

impl Transport for Connection {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        let limit = timeout.not_zero().map(|limit| *limit);
        self.stream.set_write_timeout(limit)?;
        let written = self.stream.write_all(&self.buffers.output()[..amount]);
        written.map_err(|error| named_timeout(error, timeout))
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        let limit = timeout.not_zero().map(|limit| *limit);
        self.stream.set_read_timeout(limit)?;
        let amount = loop {
            match self.stream.read(self.buffers.input_append_buf()) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => break read.map_err(|error| named_timeout(error, timeout))?,
            }
        };
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    /// It is never used for a second request.
    fn is_open(&mut self) -> bool {
        false
    }
}

fn named_timeout(error: io::Error, timeout: NextTimeout) -> ureq::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => ureq::Error::Timeout(timeout.reason),
        _ => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_held_socket_of_root_or_of_the_unit_counts() {
        let in_cgroup = |name: &str| format!("0 0 a b uid:101 ino:7 sk:1 cgroup:{name} <->");
        let unit = "/system.slice/pbx-ha-sidecar.service";
        for (socket, expected) in [
            ("0 0 a b ino:7 sk:1 cgroup:/user.slice <->".into(), true),
            (in_cgroup(unit), true),
            (in_cgroup("/system.slice/pbx-ha-asterisk.service"), false),
            (in_cgroup(&format!("/user.slice{unit}")), false),
            (in_cgroup(&format!("/user.slice/x cgroup:{unit}")), false),
            ("0 0 a b ino:0 sk:1 <->".into(), false),
            (String::new(), false),
        ] {
            assert_eq!(is_of_root_or_unit(&socket), expected, "{socket}");
        }
    }
}
