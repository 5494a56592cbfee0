//! Listening TCP sockets, for clients and for peers.

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

const BACKLOG: i32 = 256;

/// Listens on `address`. With `freebind`, the address need not be assigned to this host yet.
pub fn bind(address: SocketAddr, freebind: bool) -> io::Result<TcpListener> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    match address {
        SocketAddr::V4(_) => socket.set_freebind_v4(freebind)?,
        SocketAddr::V6(_) => {
            socket.set_freebind_v6(freebind)?;
            // `[::]` means both families, whatever net.ipv6.bindv6only says.
            socket.set_only_v6(false)?;
        }
    }
    // Lets a restarted sidecar bind while its predecessor's connections linger.
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}
