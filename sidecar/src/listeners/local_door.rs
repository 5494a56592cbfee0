//! The door for programs beside Asterisk, while its HTTP server is private (`private_http.rs` in `pbx-asterisk-config`). It listens at the port that
//! Asterisk has left, serves every path in every role, and applies the owner's rules as the other doors do.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use pbx_api::OnDropped;
use pbx_asterisk::http_server::HttpServer;
use pbx_support::watch::Latest as _;
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::http::{self, Transport};
use crate::tcp_listener;

/// Asterisk leaves the port a moment after the sidecar has switched its files.
const BIND_INTERVAL: Duration = Duration::from_millis(20);
/// After so many attempts the port is taken to be another program's.
const ATTEMPTS_BEFORE_ERROR: u32 = 1500;

/// Follows the HTTP server of the files that Asterisk reads; `None` before the first.
pub type Servers = watch::Receiver<Option<Arc<HttpServer>>>;

/// Tells the doors of each configuration before Asterisk reads it.
#[derive(Clone, Default)]
pub struct CurrentServer {
    servers: watch::Sender<Option<Arc<HttpServer>>>,
    /// The local door's port and socket.
    listening: Arc<Mutex<Option<(u16, OwnedFd)>>>,
}

impl CurrentServer {
    /// A port that Asterisk needs again is free when this returns: Asterisk tries only once to bind it.
    pub fn set(&self, server: HttpServer) {
        let mut listening = self.listening();
        let vacated = server.vacated_port();
        if let Some((_, socket)) = listening.take_if(|(port, _)| Some(*port) != vacated) {
            // This ends the listening, though the door's thread still has the socket.
            let _ = rustix::net::shutdown(socket, rustix::net::Shutdown::Read);
        }
        self.servers.send_replace(Some(Arc::new(server)));
    }

    pub fn subscribe(&self) -> Servers {
        self.servers.subscribe()
    }

    fn listening(&self) -> MutexGuard<'_, Option<(u16, OwnedFd)>> {
        self.listening
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// `None` if no port is vacated.
    fn bind(&self) -> std::io::Result<Option<TcpListener>> {
        let mut listening = self.listening();
        let Some(port) = self.servers.latest().and_then(|it| it.vacated_port()) else {
            return Ok(None);
        };
        let listener = tcp_listener::bind(SocketAddr::from((Ipv4Addr::LOCALHOST, port)), false)?;
        *listening = Some((port, listener.as_fd().try_clone_to_owned()?));
        Ok(Some(listener))
    }
}

/// Serves `router` whenever a port is vacated. Connections outlast the listener.
pub(super) async fn serve(current: CurrentServer, router: Router, on_dropped: OnDropped) {
    let mut servers = current.subscribe();
    let mut failures = 0_u32;
    loop {
        servers.mark_unchanged();
        let listener = match current.bind() {
            Ok(listener) => listener,
            Err(error) => {
                failures = failures.saturating_add(1);
                if failures == ATTEMPTS_BEFORE_ERROR {
                    tracing::error!(%error, "cannot listen in the place of Asterisk's HTTP server: free its port; registrations are not replicated until then");
                }
                tokio::time::sleep(BIND_INTERVAL).await;
                continue;
            }
        };
        failures = 0;
        // `current` keeps the channel open.
        let Some(listener) = listener else {
            let _ = servers.changed().await;
            continue;
        };
        let closed =
            async { while servers.changed().await.is_ok() && current.listening().is_some() {} };
        tokio::select! {
            () = http::serve(listener, Transport::Plain, router.clone(), on_dropped.clone()) => {}
            () = closed => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_port_is_free_as_soon_as_asterisk_needs_it_again() {
        let other = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = other.local_addr().unwrap();
        drop(other);
        let public = format!("[general]\nenabled=yes\nbindport={}\n", address.port());
        let private = format!("{public}#tryinclude /run/http-private.conf\n");
        let current = CurrentServer::default();
        current.set(HttpServer::with_files(&[("http.conf", &private)]));
        let _listener = current.bind().unwrap().unwrap();
        current.set(HttpServer::with_files(&[("http.conf", &private)]));
        tcp_listener::bind(address, false).unwrap_err();
        current.set(HttpServer::with_files(&[("http.conf", &public)]));
        tcp_listener::bind(address, false).unwrap();
        assert!(current.bind().unwrap().is_none());
    }
}
