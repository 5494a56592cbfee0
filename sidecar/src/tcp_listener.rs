//! Listening TCP sockets, for clients and for peers.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::TcpListener;

/// The kernel's default maximum. A client whose SYN finds the queue full repeats it only after a second, when a probe may have failed.
const BACKLOG: i32 = 4096;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Spawns `serve` with a listener on `address`. An error is that of the first attempt: the task goes on trying until the port is free.
pub fn serve_when_free<F: Future<Output = ()> + Send>(
    address: SocketAddr,
    freebind: bool,
    serve: impl FnOnce(TcpListener) -> F + Send + 'static,
) -> io::Result<()> {
    let (mut bound, first_attempt) = match bind(address, freebind) {
        Ok(listener) => (Some(listener), Ok(())),
        Err(error) => (None, Err(error)),
    };
    tokio::spawn(async move {
        loop {
            if let Some(listener) = bound {
                return serve(listener).await;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
            bound = bind(address, freebind)
                .ok()
                .inspect(|_| tracing::info!(%address, "the port is free now: listening"));
        }
    });
    first_attempt
}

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

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_port_that_was_taken_is_served_once_it_is_free() {
        let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = other.local_addr().unwrap();
        let (sender, served) = tokio::sync::oneshot::channel();
        let first_attempt = serve_when_free(address, false, |listener| async move {
            sender.send(listener).unwrap();
        });
        assert_eq!(first_attempt.unwrap_err().kind(), io::ErrorKind::AddrInUse);
        drop(other);
        let listener = tokio::time::timeout(RETRY_INTERVAL * 10, served).await;
        assert_eq!(listener.unwrap().unwrap().local_addr().unwrap(), address);
    }
}
