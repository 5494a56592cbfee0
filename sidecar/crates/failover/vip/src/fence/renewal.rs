//! Requests to the fence's rules: the sidecar sends datagrams to itself, which the rules match on the loopback device.
//!
//! The rules run inside the send, so this never takes the nftables lock or blocks. Both tables apply the request and the second drops the
//! datagram, which causes a distinctive send error. If the datagram is delivered, at most one table applied it.

use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, UdpSocket};

use nix::sys::socket::{setsockopt, sockopt};
use ring::rand::{SecureRandom, SystemRandom};
use rustix::io::Errno;
use socket2::SockRef;

use super::timeout_steps::TimeoutStep;

/// One secret authenticates the sidecar to the first table, the other the first table to the second. Both are visible in the rules, but a
/// process that may list rules may also change them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Secrets {
    /// The prefix of a request.
    pub request: u64,
    /// The prefix after the first table has applied the request.
    pub applied: u64,
}

impl Secrets {
    /// Generates new secrets.
    pub fn random() -> io::Result<Self> {
        let one = || {
            let mut bytes = [0; 8];
            let filled = SystemRandom::new().fill(&mut bytes);
            filled
                .map(|()| u64::from_be_bytes(bytes))
                .map_err(|_| io::Error::other("the kernel has no random bytes"))
        };
        Ok(Self {
            request: one()?,
            applied: one()?,
        })
    }
}

/// The requests that the rules recognise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Request {
    /// Accept [`Request::Open`] for the [fresh window](super::timeout_steps::FRESH_WINDOW).
    Freshen,
    /// Let nothing pass.
    Close,
    /// Let everything pass for this time from now on.
    Open(TimeoutStep),
}

impl Request {
    /// The request's number in rules and datagrams.
    pub fn number(self) -> u16 {
        match self {
            Self::Freshen => 1,
            Self::Close => 2,
            Self::Open(step) => 2 + step.0,
        }
    }
}

/// The socket. It belongs to the network namespace that it was made in.
#[derive(Debug)]
pub struct RenewalSocket {
    socket: UdpSocket,
    secrets: Secrets,
}

impl RenewalSocket {
    /// Opens a socket connected to itself.
    pub fn open(secrets: Secrets) -> io::Result<Self> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.connect(socket.local_addr()?)?;
        socket.set_nonblocking(true)?;
        // Without it a dropped datagram is no error.
        setsockopt(&socket, sockopt::Ipv4RecvErr, &true)?;
        // Datagrams delivered while the rules are missing are never read, so keep the buffer minimal.
        SockRef::from(&socket).set_recv_buffer_size(0)?;
        Ok(Self { socket, secrets })
    }

    /// Returns whether both tables applied the request. An error means that the datagram did not reach them.
    pub fn send(&self, request: Request) -> io::Result<bool> {
        let mut bytes = [0; 10];
        bytes[..8].copy_from_slice(&self.secrets.request.to_be_bytes());
        bytes[8..].copy_from_slice(&request.number().to_be_bytes());
        match self.socket.send(&bytes) {
            Ok(_) => Ok(false),
            Err(error) if error.raw_os_error() == Some(Errno::NOBUFS.raw_os_error()) => Ok(true),
            // The error of an earlier, undelivered datagram.
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(false),
            Err(error) => Err(error),
        }
    }
}
