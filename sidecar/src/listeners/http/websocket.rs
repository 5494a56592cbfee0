//! SysAdm's events over websockets: `/sysadm`, and `/sysadm/bridge` for clients that reach the other nodes through this one. SysAdm's own client
//! knows only `/`, and distinguishes server from bridge by port.

use std::time::Duration;

use axum::extract::State;
use axum::extract::ws::rejection::WebSocketUpgradeRejection;
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use pbx_compat::sysadm::Sysadm;
use pbx_compat::sysadm::codec::MAX_TEXT_BYTES;
use pbx_compat::sysadm::server::{End, OriginalFormat, TextTransport};
use pbx_support::metrics::count_reason;
use tokio::sync::OwnedSemaphorePermit;
use tungstenite::error::ProtocolError;

use super::access::IsLocal;
use super::stream_limit::StreamLimit;
use crate::metrics::Metrics;

/// The write buffer limit for a client that does not read; a message is written whole or not at all.
const MAX_WRITE_BUFFER_BYTES: usize = 64 << 10;
/// An idle client is pinged this often.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// Where SysAdm's own client expects a bridge; its servers are at 12150.
const BRIDGE_PORT: &str = "12149";

#[derive(Clone)]
struct WebsocketState {
    sysadm: Sysadm,
    permits: StreamLimit,
    metrics: Metrics,
}

/// The paths; `permits` bounds the clients, and those that were dropped are counted in `metrics`.
pub fn router(sysadm: Sysadm, permits: StreamLimit, metrics: Metrics) -> Router {
    Router::new()
        .route("/", get(original))
        .route("/sysadm", get(direct))
        .route("/sysadm/bridge", get(bridge))
        .with_state(WebsocketState {
            sysadm,
            permits,
            metrics,
        })
}

async fn direct(
    State(shared): State<WebsocketState>,
    Extension(is_local): Extension<IsLocal>,
    headers: HeaderMap,
    up: WebSocketUpgrade,
) -> Response {
    let is_authenticated = shared.is_authenticated(&headers);
    upgrade(shared, is_local, up, move |sysadm, mut texts| async move {
        sysadm.serve(&mut texts, is_authenticated).await
    })
}

async fn bridge(
    State(shared): State<WebsocketState>,
    Extension(is_local): Extension<IsLocal>,
    headers: HeaderMap,
    up: WebSocketUpgrade,
) -> Response {
    let is_authenticated = shared.is_authenticated(&headers);
    upgrade(shared, is_local, up, move |sysadm, mut texts| async move {
        sysadm.serve_bridge(&mut texts, is_authenticated).await
    })
}

/// Serves SysAdm's own client. It must identify a bridge before it receives any event, so at a bridge it is admitted only by its own auth request.
async fn original(
    State(shared): State<WebsocketState>,
    Extension(is_local): Extension<IsLocal>,
    headers: HeaderMap,
    up: Result<WebSocketUpgrade, WebSocketUpgradeRejection>,
) -> Response {
    let Ok(up) = up else {
        return super::page::redirect().await.into_response();
    };
    let is_authenticated = shared.is_authenticated(&headers);
    if is_for_bridge(&headers) {
        return upgrade(shared, is_local, up, |sysadm, texts| async move {
            sysadm.serve_bridge(&mut OriginalFormat(texts), false).await
        });
    }
    upgrade(shared, is_local, up, move |sysadm, texts| async move {
        sysadm
            .serve(&mut OriginalFormat(texts), is_authenticated)
            .await
    })
}

/// Whether the `Host` header has the bridge port, whichever local port that was forwarded to.
fn is_for_bridge(headers: &HeaderMap) -> bool {
    let host = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok());
    let port = host
        .and_then(|host| host.rsplit_once(':'))
        .map(|(_, port)| port);
    port == Some(BRIDGE_PORT)
}

impl WebsocketState {
    fn is_authenticated(&self, headers: &HeaderMap) -> bool {
        let header = headers.get(header::AUTHORIZATION);
        self.sysadm
            .is_authenticated(header.map(HeaderValue::as_bytes))
    }
}

/// Upgrades to a websocket and runs `serve` on it.
fn upgrade<S, F>(
    shared: WebsocketState,
    is_local: IsLocal,
    up: WebSocketUpgrade,
    serve: S,
) -> Response
where
    S: FnOnce(Sysadm, SocketTexts) -> F + Send + 'static,
    F: Future<Output = End> + Send,
{
    let Some(permit) = shared.permits.admit(is_local) else {
        let message = "too many clients: close some\n";
        return (StatusCode::SERVICE_UNAVAILABLE, message).into_response();
    };
    up.max_message_size(MAX_TEXT_BYTES)
        .max_frame_size(MAX_TEXT_BYTES)
        .read_buffer_size(4096)
        .write_buffer_size(0)
        .max_write_buffer_size(MAX_WRITE_BUFFER_BYTES)
        .on_upgrade(move |socket| async move {
            let texts = SocketTexts {
                socket,
                metrics: shared.metrics.clone(),
                _permit: permit,
            };
            if serve(shared.sysadm, texts).await == End::Slow {
                count_reason(&shared.metrics.clients_dropped, "Slow");
            }
        })
}

struct SocketTexts {
    socket: WebSocket,
    metrics: Metrics,
    _permit: OwnedSemaphorePermit,
}

impl TextTransport for SocketTexts {
    /// A binary message is taken for a text, as SysAdm's server does. Pings are answered by the websocket itself.
    async fn next(&mut self) -> Option<String> {
        loop {
            let Ok(received) = tokio::time::timeout(PING_INTERVAL, self.socket.recv()).await else {
                self.socket
                    .send(Message::Ping(Vec::new().into()))
                    .await
                    .ok()?;
                continue;
            };
            let message = received?
                .map_err(|error| self.count_protocol_error(error))
                .ok()?;
            match message {
                Message::Text(text) => return Some(text.to_string()),
                Message::Binary(bytes) => {
                    return Some(String::from_utf8_lossy(&bytes).into_owned());
                }
                Message::Ping(_) | Message::Pong(_) => {}
                Message::Close(_) => return None,
            }
        }
    }

    async fn send(&mut self, text: &str) -> bool {
        self.socket.send(Message::Text(text.into())).await.is_ok()
    }
}

impl SocketTexts {
    /// Counts websocket protocol errors, but not plain disconnects.
    fn count_protocol_error(&self, error: axum::Error) {
        let inner = error.into_inner();
        let is_bad = match inner.downcast_ref() {
            Some(tungstenite::Error::Protocol(error)) => {
                *error != ProtocolError::ResetWithoutClosingHandshake
            }
            Some(tungstenite::Error::Capacity(_) | tungstenite::Error::Utf8(_)) => true,
            _ => false,
        };
        if is_bad {
            count_reason(&self.metrics.clients_dropped, "BadWebsocket");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bridge_is_known_by_the_port_that_was_dialled() {
        for (host, expected) in [
            ("pbx.example:12149", true),
            ("[fd00::1]:12149", true),
            ("pbx.example:12150", false),
            ("pbx.example", false),
            ("12149", false),
        ] {
            let host = HeaderValue::from_static(host);
            let headers = HeaderMap::from_iter([(header::HOST, host)]);
            assert_eq!(is_for_bridge(&headers), expected, "{headers:?}");
        }
        assert!(!is_for_bridge(&HeaderMap::new()));
    }
}
