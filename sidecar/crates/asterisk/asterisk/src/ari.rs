//! A minimal client of ARI, Asterisk's REST interface, that adds a phone's registration to a running Asterisk. A contact written with `DBPut`
//! instead can be called, but has no device state. It also sets the device states of ARI applications, which AMI cannot, and carries the ARI hub's own requests.

use std::net::SocketAddr;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::header::{CONTENT_TYPE, HOST};
use hyper::{Method, Request, StatusCode};
use hyper_util::rt::TokioIo;
use pbx_asterisk_config::{AMI_USER, AriEndpoint};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Ten times what the slowest answer took on a busy machine.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// An answer repeats what was sent.
const MAX_ANSWER_BYTES: usize = 64 << 10;
const CONTACTS: &str = "asterisk/config/dynamic/res_pjsip/contact";

/// Why an ARI request failed.
#[derive(Debug, thiserror::Error)]
pub enum AriError {
    /// The connection was refused.
    #[error("failed to connect to Asterisk's HTTP server at {address}")]
    Connect {
        /// Asterisk's HTTP server.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
    /// The connection broke.
    #[error("failed to ask Asterisk's HTTP server")]
    Request(#[from] hyper::Error),
    /// The response cannot be read.
    #[error("failed to read the answer of Asterisk's HTTP server")]
    Read(#[from] axum::Error),
    /// No answer in time.
    #[error("Asterisk's HTTP server did not answer within {REQUEST_TIMEOUT:?}")]
    TimedOut,
    /// ARI is not loaded, or refuses our user.
    #[error(
        "Asterisk has no ARI here ({0}): load res_ari.so and res_ari_asterisk.so, and what they need"
    )]
    Missing(StatusCode),
    /// Asterisk refused this registration.
    #[error("Asterisk refused the registration: {0}")]
    Refused(String),
}

/// An ARI client with a single connection, opened on demand.
pub struct Ari {
    address: SocketAddr,
    /// The `prefix` of http.conf.
    prefix: String,
    key: String,
    connection: Option<SendRequest<Body>>,
}

impl Ari {
    /// `secret` is the password of the sidecar's ARI user.
    pub fn new(endpoint: &AriEndpoint, secret: &str) -> Self {
        Self {
            address: SocketAddr::from(([127, 0, 0, 1], endpoint.port)),
            prefix: endpoint.prefix.clone(),
            key: format!("api_key={AMI_USER}:{secret}"),
            connection: None,
        }
    }

    /// Creates or updates the contact.
    pub async fn put_contact(
        &mut self,
        id: &str,
        attributes: &[(String, String)],
    ) -> Result<(), AriError> {
        let fields: Vec<_> = attributes
            .iter()
            .map(|(name, value)| serde_json::json!({"attribute": name, "value": value}))
            .collect();
        let body = serde_json::json!({ "fields": fields }).to_string();
        let (mut status, mut answer) = self.send(Method::PUT, CONTACTS, id, body.clone()).await?;
        // Asterisk looks the contact up before it updates it, and answers 403 if it was deleted in between, as an expired one is
        // (`ast_ari_asterisk_update_object`). The second request creates it.
        if status == StatusCode::FORBIDDEN {
            (status, answer) = self.send(Method::PUT, CONTACTS, id, body).await?;
        }
        match status {
            _ if status.is_success() => Ok(()),
            StatusCode::NOT_FOUND | StatusCode::UNAUTHORIZED => Err(AriError::Missing(status)),
            _ => Err(AriError::Refused(truncated_text(&answer))),
        }
    }

    /// Succeeds if the contact does not exist.
    pub async fn remove_contact(&mut self, id: &str) -> Result<(), AriError> {
        let (status, answer) = self
            .send(Method::DELETE, CONTACTS, id, String::new())
            .await?;
        match status {
            _ if status.is_success() || status == StatusCode::NOT_FOUND => Ok(()),
            StatusCode::UNAUTHORIZED => Err(AriError::Missing(status)),
            _ => Err(AriError::Refused(truncated_text(&answer))),
        }
    }

    /// Sets or deletes the state of `device` (`Stasis:lamp`). A refusal is no error: this Asterisk lacks the module, or knows no such state.
    pub async fn set_device_state(
        &mut self,
        device: &str,
        state: Option<&str>,
    ) -> Result<(), AriError> {
        let (method, body) = match state {
            Some(state) => (
                Method::PUT,
                serde_json::json!({ "deviceState": state }).to_string(),
            ),
            None => (Method::DELETE, String::new()),
        };
        self.send(method, "deviceStates", device, body)
            .await
            .map(drop)
    }

    async fn send(
        &mut self,
        method: Method,
        resource: &str,
        id: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), AriError> {
        let target = format!("{resource}/{}", path_segment(id));
        self.request(method, &target, body).await
    }

    /// The path and query, with the sidecar's password, for a `target` below `/ari/`.
    pub fn uri(&self, target: &str) -> String {
        let separator = if target.contains('?') { '&' } else { '?' };
        format!("{}/ari/{target}{separator}{}", self.prefix, self.key)
    }

    /// Sends any request, once. `target` has to be encoded.
    pub async fn request(
        &mut self,
        method: Method,
        target: &str,
        body: String,
    ) -> Result<(StatusCode, Bytes), AriError> {
        let uri = self.uri(target);
        let request = Request::builder()
            .method(method)
            .uri(uri)
            .header(HOST, self.address.to_string())
            .header(CONTENT_TYPE, "application/json")
            .body(Body::from(body))
            .expect("the request is made of encoded text");
        let connection = self.connection.take();
        let result = timeout(REQUEST_TIMEOUT, exchange(self.address, connection, request)).await;
        let (status, answer, connection) = result.map_err(|_elapsed| AriError::TimedOut)??;
        // A server that has become private answers so on the connections that it had before.
        self.connection = (status != StatusCode::NOT_FOUND).then_some(connection);
        Ok((status, answer))
    }
}

/// Reuses the connection if it is still open, and reconnects otherwise: Asterisk closes idle connections.
async fn exchange(
    address: SocketAddr,
    connection: Option<SendRequest<Body>>,
    request: Request<Body>,
) -> Result<(StatusCode, Bytes, SendRequest<Body>), AriError> {
    let mut ready = None;
    if let Some(mut sender) = connection
        && sender.ready().await.is_ok()
    {
        ready = Some(sender);
    }
    let mut sender = match ready {
        Some(sender) => sender,
        None => connect(address).await?,
    };
    let response = sender.send_request(request).await?;
    let status = response.status();
    let answer = to_bytes(Body::new(response.into_body()), MAX_ANSWER_BYTES).await?;
    Ok((status, answer, sender))
}

async fn connect(address: SocketAddr) -> Result<SendRequest<Body>, AriError> {
    let connect_error = |source| AriError::Connect { address, source };
    let socket = TcpStream::connect(address).await.map_err(connect_error)?;
    socket.set_nodelay(true).map_err(connect_error)?;
    let (sender, connection) = http1::handshake(TokioIo::new(socket)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

fn truncated_text(answer: &[u8]) -> String {
    String::from_utf8_lossy(answer).chars().take(200).collect()
}

/// Escapes all but the unreserved characters of RFC 3986.
fn path_segment(id: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    percent_encode(&pbx_syntax::raw_text::encode(id), ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::net::TcpListener;

    use super::*;

    #[test]
    fn a_name_is_one_segment_of_the_path() {
        assert_eq!(path_segment("desk 1/a;@5d"), "desk%201%2Fa%3B%405d");
    }

    /// Puts a contact to a server that forbids the first `refusals` requests.
    async fn put_contact_after(refusals: usize) -> Result<(), AriError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut ari = Ari {
            address: listener.local_addr().unwrap(),
            prefix: String::new(),
            key: String::new(),
            connection: None,
        };
        let requests = Arc::new(AtomicUsize::new(0));
        let router = axum::Router::new().fallback(move |_: Bytes| async move {
            if requests.fetch_add(1, Ordering::Relaxed) < refusals {
                StatusCode::FORBIDDEN
            } else {
                StatusCode::OK
            }
        });
        tokio::spawn(axum::serve(listener, router).into_future());
        ari.put_contact("100;@5d", &[]).await
    }

    #[tokio::test]
    async fn a_forbidden_contact_is_put_once_more() {
        put_contact_after(1).await.unwrap();
        let refused = put_contact_after(2).await;
        assert!(matches!(refused, Err(AriError::Refused(_))), "{refused:?}");
    }
}
