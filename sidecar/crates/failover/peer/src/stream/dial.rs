//! Opening streams to peers.

use std::net::SocketAddr;
use std::time::Duration;

use pbx_support::watch::Latest as _;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use tokio::sync::watch;

use super::frame::{self, FrameBuffer};
use super::noise::{Initiator, KeyInUse};
use super::socket::{prepare, read_frame};
use super::{PeerAddresses, PeerStream, PeerStreamError, Service, StreamKey};

/// The timeout for connection and handshake, per address.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Opens streams to peers. Cheap to clone.
#[derive(Clone)]
pub struct Dialer {
    keys: watch::Receiver<Vec<StreamKey>>,
    own_seat: u8,
    addresses: watch::Receiver<PeerAddresses>,
}

impl Dialer {
    /// A dialler for the node in seat `own_seat`, with peers at `addresses`; `keys` has the newest first.
    pub fn new(
        keys: watch::Receiver<Vec<StreamKey>>,
        own_seat: u8,
        addresses: watch::Receiver<PeerAddresses>,
    ) -> Self {
        Self {
            keys,
            own_seat,
            addresses,
        }
    }

    /// Opens a stream to `service` on the node in `seat`, over the first address that answers. A peer that does not offer the service closes the
    /// stream. Takes at most a second per address.
    pub async fn open(&self, seat: usize, service: Service) -> Result<PeerStream, PeerStreamError> {
        let addresses = self.addresses.latest().get(seat).cloned();
        let mut outcome = Err(PeerStreamError::NoAddress(seat));
        for address in addresses.unwrap_or_default() {
            let opened = self.open_at(address, seat as u8, service);
            outcome = match tokio::time::timeout(CONNECT_TIMEOUT, opened).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => Err(error),
                Err(_) => Err(PeerStreamError::Timeout(CONNECT_TIMEOUT)),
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
    ) -> Result<PeerStream, PeerStreamError> {
        let keys = self.keys.latest();
        let mut outcome = Err(PeerStreamError::NotAuthentic);
        for key in &keys {
            outcome = self.open_with(key, address, seat, service).await;
            if matches!(outcome, Ok(_) | Err(PeerStreamError::Connect { .. })) {
                break;
            }
        }
        outcome
    }

    async fn open_with(
        &self,
        key: &StreamKey,
        address: SocketAddr,
        seat: u8,
        service: Service,
    ) -> Result<PeerStream, PeerStreamError> {
        let connected = TcpStream::connect(address).await;
        let mut socket =
            connected.map_err(|source| PeerStreamError::Connect { address, source })?;
        prepare(&socket)?;
        let (initiator, hello) = Initiator::new(key, self.own_seat, seat)?;
        let mut bytes = Vec::with_capacity(128);
        frame::append(&mut bytes, hello.len(), |room| {
            room.copy_from_slice(&hello);
            hello.len()
        });
        socket.write_all(&bytes).await?;
        let mut received = FrameBuffer::default();
        let answer = read_frame(&mut socket, &mut received).await?;
        let session = initiator.on_answer(&answer)?;
        let key = KeyInUse::new(key.clone(), self.keys.clone());
        let mut stream = PeerStream::new(socket, session, received, key);
        stream.write_all(&[service.byte()]).await?;
        stream.flush().await?;
        Ok(stream)
    }
}
