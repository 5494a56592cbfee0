//! The door for ARI programs. Asterisk itself checks each request's user, and gets no request twice.
//!
//! For every application the door notes mutes, and mends what clients need of a proxy. With `calls.applications` each request also passes the hub
//! (`pbx-ari-state`): [`hub_task`] runs it with its [`registrations`], [`websocket`] has its clients' events, and [`rtp_relay`] keeps the addresses of external media.

mod hub_task;
mod registrations;
mod rtp_relay;
mod websocket;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::Request;
use axum::http::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, TRANSFER_ENCODING, UPGRADE};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use pbx_api::OnDropped;
use pbx_ari_state::mute::MuteChange;
use pbx_ari_state::request::{MAX_URI_BYTES, Request as AriRequest};
use pbx_calls::hub_link::{DoorEnd, FromDoor};
use pbx_crds::calls::CallsSpec;
use pbx_support::role::RoleState;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use self::hub_task::{HubHandle, Pass};
use super::asterisk_http::{Refusal, Upstream};
use super::http::{ClientSocket, OverTls};
use super::http_ports::Servers;

/// Above what Asterisk takes.
pub(super) const MAX_REQUEST_BYTES: usize = 64 << 10;
/// A list of 10,000 channels.
pub(super) const MAX_RESPONSE_BYTES: usize = 16 << 20;
/// How long the response to a mute waits for a standby.
const MUTE_TIMEOUT: Duration = Duration::from_millis(500);
/// A standby's users only read. This long after a promotion Asterisk may not have reloaded them yet.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(3);
const RELOAD_INTERVAL: Duration = Duration::from_millis(20);
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
const FORWARDED_PROTO: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// What the door follows.
pub struct Inputs {
    pub calls: CallsSpec,
    pub floating_addresses: Vec<IpAddr>,
    /// Asterisk's folder for the recordings of ARI.
    pub recordings: PathBuf,
    pub servers: Servers,
    pub role: watch::Receiver<RoleState>,
    pub link: DoorEnd,
    pub on_dropped: OnDropped,
}

#[derive(Clone)]
pub struct AriDoor {
    servers: Servers,
    promoted_at: watch::Receiver<Instant>,
    /// `None` without `calls.recover`.
    to_calls: Option<mpsc::Sender<FromDoor>>,
    /// `None` without `calls.applications`.
    hub: Option<HubHandle>,
}

/// Why a request has no response of Asterisk's.
enum Failure {
    /// It was not sent.
    Refused(Refusal),
    /// It may have had its effect.
    Lost,
}

impl AriDoor {
    pub fn start(inputs: Inputs) -> Self {
        let (promotions, promoted_at) = watch::channel(Instant::now());
        tokio::spawn(follow_role(inputs.role.clone(), promotions));
        Self {
            servers: inputs.servers.clone(),
            promoted_at,
            to_calls: inputs.calls.recover.then(|| inputs.link.to_calls.clone()),
            hub: (!inputs.calls.applications.is_empty()).then(|| hub_task::start(inputs)),
        }
    }

    /// Asterisk has all its paths below the `prefix` of http.conf.
    fn below_prefix(&self, path: &str) -> String {
        let server = self.servers.latest();
        format!(
            "{}{path}",
            server.as_ref().map_or("", |it| it.access.prefix())
        )
    }

    fn root(&self) -> String {
        self.below_prefix("/ari/")
    }

    /// Whether it is the path at which a bot connects to its channel (`chan_websocket`).
    pub(super) fn is_for_media(&self, path: &str) -> bool {
        path.starts_with(&self.below_prefix("/media/"))
    }

    pub(super) fn serves(&self, path: &str) -> bool {
        path.starts_with(&self.root())
    }

    pub(super) async fn forward(
        self,
        upstream: Upstream,
        request: Request,
    ) -> Result<Response, Refusal> {
        if request.headers().contains_key(UPGRADE) {
            return websocket::open(self, upstream, request).await;
        }
        let (head, body) = request.into_parts();
        let Ok(body) = to_bytes(body, MAX_REQUEST_BYTES).await else {
            return Ok(StatusCode::PAYLOAD_TOO_LARGE.into_response());
        };
        let socket = head.extensions.get::<ClientSocket>().cloned();
        if let Some(socket) = &socket {
            socket.wait_for_slow_reader();
        }
        // A client that leaves must not keep the door from noting what Asterisk has done for it.
        let exchange = tokio::spawn(async move { self.exchange(&upstream, head, body).await });
        let mut response = match exchange.await.unwrap_or(Err(Failure::Lost)) {
            Ok(response) => response,
            Err(Failure::Refused(refusal)) => refusal.into_response(),
            // As the end of a plain Asterisk would.
            Err(Failure::Lost) => {
                socket.inspect(ClientSocket::reset);
                StatusCode::BAD_GATEWAY.into_response()
            }
        };
        // A request on a pooled connection to a former active would vanish without an error.
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
        Ok(response)
    }

    fn parse(&self, head: &Parts, body: &[u8]) -> AriRequest {
        let target = head.uri.path_and_query().map_or("", |it| it.as_str());
        let target = target.strip_prefix(&self.root()).unwrap_or_default();
        AriRequest::parse(
            head.method.as_str(),
            target,
            text(&head.headers, &CONTENT_TYPE),
            body,
        )
    }

    async fn exchange(
        &self,
        upstream: &Upstream,
        mut head: Parts,
        mut body: Bytes,
    ) -> Result<Response, Failure> {
        let mut request = self.parse(&head, &body);
        if request.path.first().is_some_and(|it| it == "api-docs") {
            let response = self.send(upstream, &head, body).await?;
            if let Some(hub) = self.hub.as_ref().filter(|_| response.status().is_success()) {
                hub.on_api_read().await;
            }
            return with_base_path(&head, response).await;
        }
        let mut pass = None;
        if let Some(hub) = &self.hub {
            let admitted = hub
                .begin(
                    request.clone(),
                    self.bot_of(upstream, &head, &request).await,
                )
                .await;
            pass = Some(admitted.ok_or(Failure::Refused(Refusal::NoAnswer))?);
        }
        // The door has percent-encoded bytes that Asterisk takes as they are, so a line that fitted may no longer fit.
        let uri = head.uri.path_and_query();
        let is_too_long =
            !request.path.is_empty() && uri.is_some_and(|it| it.as_str().len() > MAX_URI_BYTES);
        let rewritten = pass.as_mut().and_then(Pass::rewritten);
        let rewritten =
            rewritten.or_else(|| is_too_long.then(|| request.clone().within_line_limit()));
        if let Some(rewritten) = rewritten {
            // The target is encoded, so only its length can be wrong.
            let uri = format!("{}{}", self.root(), rewritten.target()).parse();
            head.uri = uri.map_err(|_| Failure::Refused(Refusal::TooLong))?;
            head.headers
                .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
            (body, request) = (rewritten.body_text().into(), rewritten);
        }
        let mut response = self.send(upstream, &head, body).await?;
        let is_accepted = response.status().is_success();
        // A recording's file is passed on as it comes.
        if let Some(pass) = pass.filter(|_| {
            request.path.last().is_none_or(|it| it != "file") || request.method != "GET"
        }) {
            let (mut head, body) = read(response).await?;
            let (status, changed) = pass
                .finish(head.status, body.clone())
                .await
                .ok_or(Failure::Lost)?;
            head.status = status;
            response = Response::from_parts(head, changed.map_or(body, Bytes::from).into());
        }
        if is_accepted {
            self.replicate_mutes(MuteChange::of(&request)).await;
        }
        Ok(response)
    }

    /// The address of a request's external media. No name is looked up and no port is opened for a client that Asterisk would refuse.
    async fn bot_of(
        &self,
        upstream: &Upstream,
        head: &Parts,
        request: &AriRequest,
    ) -> Option<SocketAddr> {
        let host = request.get("external_host").filter(|it| it.contains(':'))?;
        // Asterisk checks the user and the right to write before it finds that this path takes no POST.
        let mut check = AriRequest::new("POST", &["asterisk", "ping"]);
        check
            .parameters
            .extend(request.get("api_key").map(|it| ("api_key".into(), it)));
        let mut head = head.clone();
        head.uri = format!("{}{}", self.root(), check.target()).parse().ok()?;
        let status = self
            .send(upstream, &head, Bytes::new())
            .await
            .ok()?
            .status();
        if status != StatusCode::METHOD_NOT_ALLOWED {
            return None;
        }
        let found = timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host(host)).await;
        found.ok()?.ok()?.min_by_key(SocketAddr::is_ipv6)
    }

    /// A request that Asterisk has refused has had no effect, so it may be sent again.
    async fn send(
        &self,
        upstream: &Upstream,
        head: &Parts,
        body: Bytes,
    ) -> Result<Response, Failure> {
        loop {
            let mut request = Request::new(Body::from(body.clone()));
            (*request.method_mut(), *request.uri_mut()) = (head.method.clone(), head.uri.clone());
            *request.headers_mut() = without_length(head.headers.clone());
            let (response, _) = upstream.send(request).await.map_err(|error| {
                if error.is::<std::io::Error>() {
                    Failure::Refused(Refusal::NoAnswer)
                } else {
                    Failure::Lost
                }
            })?;
            let is_early = self.promoted_at.latest().elapsed() < RELOAD_TIMEOUT;
            if response.status() != StatusCode::FORBIDDEN || !is_early {
                return Ok(response);
            }
            sleep(RELOAD_INTERVAL).await;
        }
    }

    async fn replicate_mutes(&self, changes: Vec<(String, MuteChange)>) {
        let Some(to_calls) = self.to_calls.as_ref().filter(|_| !changes.is_empty()) else {
            return;
        };
        let is_awaited = changes.iter().any(|(_, change)| change.mutes());
        let (reply, replicated) = oneshot::channel();
        let is_sent = to_calls.send(FromDoor::Mutes(changes, reply)).await.is_ok();
        if is_sent && is_awaited && timeout(MUTE_TIMEOUT, replicated).await.is_err() {
            tracing::warn!(
                "no standby has confirmed a mute by ARI in time: a failover now could undo it"
            );
        }
    }
}

async fn follow_role(mut role: watch::Receiver<RoleState>, promotions: watch::Sender<Instant>) {
    let mut was_active = false;
    loop {
        let is_active = role.latest_and_update().is_active;
        if is_active && !was_active {
            promotions.send_replace(Instant::now());
        }
        was_active = is_active;
        if role.changed().await.is_err() {
            return;
        }
    }
}

fn text<'a>(headers: &'a HeaderMap, name: &HeaderName) -> &'a str {
    headers
        .get(name)
        .and_then(|it| it.to_str().ok())
        .unwrap_or_default()
}

/// hyper states the length of a body that it has whole.
fn without_length(mut headers: HeaderMap) -> HeaderMap {
    headers.remove(CONTENT_LENGTH);
    headers.remove(TRANSFER_ENCODING);
    headers
}

async fn read(response: Response) -> Result<(axum::http::response::Parts, Bytes), Failure> {
    let (mut head, body) = response.into_parts();
    head.headers = without_length(head.headers);
    let body = to_bytes(body, MAX_RESPONSE_BYTES)
        .await
        .map_err(|_| Failure::Lost)?;
    Ok((head, body))
}

/// Asterisk's description of its API always names `http://`. Clients that are made from it would send their password in the clear to the TLS port.
async fn with_base_path(request: &Parts, response: Response) -> Result<Response, Failure> {
    let is_over_tls = request.extensions.get::<OverTls>().is_some_and(|it| it.0);
    if !is_over_tls && text(&request.headers, &FORWARDED_PROTO) != "https" {
        return Ok(response);
    }
    let (head, mut body) = read(response).await?;
    if let Ok(mut json) = serde_json::from_slice::<serde_json::Value>(&body)
        && let Some(rest) = json["basePath"]
            .as_str()
            .and_then(|it| it.strip_prefix("http://"))
    {
        json["basePath"] = format!("https://{rest}").into();
        body = json.to_string().into();
    }
    Ok(Response::from_parts(head, body.into()))
}
