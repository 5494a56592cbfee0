//! Options of the connections between sidecars, and reading a frame before there is a stream.

use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::PeerStreamError;
use super::frame::FrameBuffer;

/// The idle time before a TCP keepalive probe, and between probes.
const KEEPALIVE: Duration = Duration::from_secs(2);
/// Data unacknowledged for this long ends the connection: the peer's kernel, or the path, is gone.
const USER_TIMEOUT: Duration = Duration::from_secs(6);

/// Sets `TCP_NODELAY`, and the timeouts by which the kernel detects a vanished peer.
pub fn prepare(socket: &TcpStream) -> std::io::Result<()> {
    let options = SockRef::from(socket);
    let keepalive = TcpKeepalive::new()
        .with_time(KEEPALIVE)
        .with_interval(KEEPALIVE)
        .with_retries(2);
    options.set_tcp_keepalive(&keepalive)?;
    options.set_tcp_user_timeout(Some(USER_TIMEOUT))?;
    socket.set_nodelay(true)
}

/// The next frame of a connection that has no session yet.
pub async fn read_frame(
    socket: &mut TcpStream,
    received: &mut FrameBuffer,
) -> Result<Vec<u8>, PeerStreamError> {
    let mut piece = [0; 1024];
    loop {
        if let Some(frame) = received.next_frame()? {
            return Ok(frame.to_vec());
        }
        let room = received.room().min(piece.len());
        match socket.read(&mut piece[..room]).await? {
            0 => return Err(std::io::Error::from(std::io::ErrorKind::UnexpectedEof).into()),
            length => received.push(&piece[..length]),
        }
    }
}
