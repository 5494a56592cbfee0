//! The hub's websockets to Asterisk. The guard [keeps them](kept_sockets) while the sidecar restarts, since an application without one turns its callers away.

use std::io::stdin;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use pbx_ari_state::request::Request;
use pbx_asterisk::AsteriskProcess;
use pbx_asterisk_config::HTTP_PORT;
use pbx_guard::kept_sockets::{self, Sockets};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tungstenite::protocol::{Role, WebSocketConfig};

/// The hub has asked for those of the previous sidecar by then, if this node still serves.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Default)]
pub(super) struct Registrations(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// Those of the previous sidecar.
    unclaimed: Sockets,
    open: Sockets,
}

/// The application's websocket is kept until this is dropped.
pub(super) struct Kept(Registrations, String);

impl Registrations {
    pub(super) fn start() -> Self {
        let registrations = Self::default();
        registrations.change(|it| it.unclaimed = kept_sockets::take(stdin()));
        let own = registrations.clone();
        tokio::spawn(async move {
            tokio::time::sleep(CLAIM_TIMEOUT).await;
            own.change(|it| it.unclaimed.clear());
        });
        registrations
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let result = change(&mut state);
        kept_sockets::keep(stdin(), &state.open);
        result
    }

    /// A websocket of the previous sidecar begins with the events since its end.
    pub(super) async fn open(
        &self,
        process: &AsteriskProcess,
        application: &str,
    ) -> anyhow::Result<(WebSocketStream<TcpStream>, Kept)> {
        let config = Some(WebSocketConfig::default().read_buffer_size(16 << 10));
        let websocket = if let Some(socket) = self.change(|it| it.unclaimed.remove(application)) {
            let socket = TcpStream::from_std(socket.into())?;
            WebSocketStream::from_raw_socket(socket, Role::Client, config).await
        } else {
            let ari = process.built_config.own_ari().map_err(anyhow::Error::msg)?;
            let request = Request::new("GET", &["events"]).with("app", application);
            let url = format!("ws://localhost:{HTTP_PORT}{}", ari.uri(&request.target()));
            let socket = TcpStream::connect((Ipv4Addr::LOCALHOST, HTTP_PORT)).await?;
            let (websocket, _) =
                tokio_tungstenite::client_async_with_config(url, socket, config).await?;
            websocket
        };
        let copy: OwnedFd = websocket.get_ref().as_fd().try_clone_to_owned()?;
        self.change(|it| it.open.insert(application.into(), copy));
        Ok((websocket, Kept(self.clone(), application.into())))
    }
}

impl Drop for Kept {
    fn drop(&mut self) {
        self.0.change(|it| it.open.remove(&self.1));
    }
}
