//! Opening streams to peers.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::frame::{self, FrameBuffer};
use super::noise::{Dialling, KeyInUse};
use super::socket::{prepare, read_frame};
use super::{ChannelError, ChannelKey, PeerAddresses, PeerStream, Service};

/// The timeout for connection and handshake, per address.
const PATIENCE: Duration = Duration::from_secs(1);

/// Opens streams to peers. Cheap to clone.
#[derive(Clone)]
pub struct Channel {
    keys: watch::Receiver<Vec<ChannelKey>>,
    own: u8,
    addresses: watch::Receiver<PeerAddresses>,
}

impl Channel {
    /// A dialler for the node in seat `own`, with peers at `addresses`; `keys` has the newest first.
    pub fn new(
        keys: watch::Receiver<Vec<ChannelKey>>,
        own: u8,
        addresses: watch::Receiver<PeerAddresses>,
    ) -> Self {
        Self {
            keys,
            own,
            addresses,
        }
    }

    /// Opens a stream to `service` on the node in `seat`, over the first address that answers. A peer that does not offer the service closes the
    /// stream. Takes at most a second per address.
    pub async fn open(&self, seat: usize, service: Service) -> Result<PeerStream, ChannelError> {
        let addresses = self.addresses.borrow().get(seat).cloned();
        let mut outcome = Err(ChannelError::NoAddress(seat));
        for address in addresses.unwrap_or_default() {
            let opened = self.open_at(address, seat as u8, service);
            outcome = match tokio::time::timeout(PATIENCE, opened).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => Err(error),
                Err(_) => Err(ChannelError::Deadline(PATIENCE)),
            };
        }
        outcome
    }

    /// Tries the keys, newest first: the peer closes the connection on a key that it does not have.
    async fn open_at(
        &self,
        address: SocketAddr,
        seat: u8,
        service: Service,
    ) -> Result<PeerStream, ChannelError> {
        let keys = self.keys.borrow().clone();
        let mut outcome = Err(ChannelError::NotAuthentic);
        for key in &keys {
            outcome = self.open_with(key, address, seat, service).await;
            if matches!(outcome, Ok(_) | Err(ChannelError::Connect { .. })) {
                break;
            }
        }
        outcome
    }

    async fn open_with(
        &self,
        key: &ChannelKey,
        address: SocketAddr,
        seat: u8,
        service: Service,
    ) -> Result<PeerStream, ChannelError> {
        let connected = TcpStream::connect(address).await;
        let mut socket = connected.map_err(|source| ChannelError::Connect { address, source })?;
        prepare(&socket)?;
        let (dialling, hello) = Dialling::new(key, self.own, seat)?;
        let mut bytes = Vec::with_capacity(128);
        frame::append(&mut bytes, hello.len(), |room| {
            room.copy_from_slice(&hello);
            hello.len()
        });
        socket.write_all(&bytes).await?;
        let mut arrived = FrameBuffer::default();
        let answer = read_frame(&mut socket, &mut arrived).await?;
        let session = dialling.on_answer(&answer)?;
        let key = KeyInUse::new(key.clone(), self.keys.clone());
        let mut stream = PeerStream::new(socket, session, arrived, key);
        stream.write_all(&[service.byte()]).await?;
        stream.flush().await?;
        Ok(stream)
    }
}
