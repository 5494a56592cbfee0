//! The reverse proxy to Asterisk's HTTP server, for WebRTC phones and ARI programs. Asterisk serves the same paths on all its HTTP listeners, so it
//! stays on loopback. Each door forwards only its own paths, to the clients that [`super::address_rules`] admits, and hands those of ARI to [`super::ari`].
//!
//! A phone stays connected only while this node is active. After a move this Asterisk answers no phones, and the phone's next connection reaches
//! the new active.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::header::{CONTENT_LENGTH, HOST, UPGRADE};
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use hyper::client::conn::http1;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use pbx_api::OnDropped;
use pbx_api::tls::TlsStream;
use pbx_asterisk::http_server::HttpServer;
use pbx_asterisk_config::{
    HTTP_PORT, LOOPBACK, MAX_WEB_CLIENTS, PRIVATE_HTTP_PORT, WEBSOCKET_PATH,
};
use pbx_calls::Websockets;
use pbx_crds::doors::AddressRules;
use pbx_support::role::RoleState;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _, Publish as _};
use socket2::SockRef;
use thiserror::Error;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

use super::address_rules::{self, Judge};
use super::ari::{AriDoor, MAX_RESPONSE_BYTES};
use super::http::ClientSocket;
use super::http_ports::Servers;
use super::{ListenerInputs, fd_limit};
use crate::daemon::CoreView;

/// Asterisk accepts at once, and answers within this.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// The maximum size of a response's head.
const MAX_HEAD_BYTES: usize = 16 << 10;
/// How long a client has to read the remaining data and close its side.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const FORWARDED_FOR: HeaderName = HeaderName::from_static("x-forwarded-for");

/// Why a request is not forwarded; the text is sent to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum Refusal {
    /// The path is not exposed.
    #[error(
        "nothing is served at this path: doors.ari serves /ari and /media, and doors.webrtc serves /ws and what doors.webrtc.paths lists"
    )]
    Path,
    /// Another node serves.
    #[error(
        "this node is not active, and its Asterisk answers no phones: connect to the cluster's Service or floating address"
    )]
    NotActive,
    /// The client limit is reached.
    #[error("too many clients are connected to this node: close some")]
    TooManyClients,
    /// Asterisk is starting, or hung.
    #[error("Asterisk does not answer: connect again in a second")]
    NoAnswer,
    /// A rewritten request does not fit into a URI.
    #[error("the request's path and api_key are too long: shorten them")]
    TooLong,
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        let status = match self {
            Self::Path => StatusCode::NOT_FOUND,
            Self::TooLong => StatusCode::URI_TOO_LONG,
            Self::NotActive | Self::TooManyClients | Self::NoAnswer => {
                StatusCode::SERVICE_UNAVAILABLE
            }
        };
        (status, format!("{self}\n")).into_response()
    }
}

/// What a door serves.
#[derive(Clone)]
pub enum Served {
    /// [`WEBSOCKET_PATH`], and these paths with all below them.
    Webrtc(Arc<[String]>),
    Ari,
    /// All that the owner's files offer. For this machine's programs it is [`Self::Local`].
    OfFiles,
    /// Every path, in every role: [`super::http_ports`].
    Local,
}

#[derive(Clone)]
struct ProxyState {
    /// Where its server is, unless its files say so.
    asterisk: SocketAddr,
    servers: Servers,
    address_rules: AddressRules,
    judge: Arc<Judge>,
    served: Served,
    ari: Option<AriDoor>,
    is_active: watch::Receiver<bool>,
    permits: Arc<Semaphore>,
    on_dropped: OnDropped,
    websockets: Websockets,
}

/// A door. Without `ari`, requests of ARI are passed on as any other.
pub fn router(served: Served, ari: Option<AriDoor>, inputs: &ListenerInputs) -> Router {
    let (active, is_active) = watch::channel(false);
    tokio::spawn(follow_role(inputs.core.clone(), active));
    // Each client needs two descriptors: its own connection and one to Asterisk.
    let permits = MAX_WEB_CLIENTS.min(fd_limit::soft_limit() / 8);
    serve(ProxyState {
        asterisk: SocketAddr::from((Ipv4Addr::LOCALHOST, HTTP_PORT)),
        servers: inputs.http_server.subscribe(),
        address_rules: match served {
            Served::Local => AddressRules::Client,
            Served::Webrtc(_) | Served::Ari | Served::OfFiles => {
                inputs.config.file.doors.address_rules
            }
        },
        judge: Arc::default(),
        served,
        ari,
        is_active,
        permits: Arc::new(Semaphore::new(permits)),
        on_dropped: super::on_dropped(inputs),
        websockets: inputs.websockets.clone(),
    })
}

/// Publishes only whether this node is active, so that phones' connections are not woken by every change of a peer.
async fn follow_role(mut core: watch::Receiver<CoreView>, active: watch::Sender<bool>) {
    loop {
        // The phones of a suspended Asterisk keep their connections.
        let now = RoleState::from(&core.latest_and_update()).is_active;
        active.publish(now);
        if core.changed().await.is_err() {
            return;
        }
    }
}

fn serve(shared: ProxyState) -> Router {
    Router::new().fallback(handle).with_state(shared)
}

async fn handle(
    State(shared): State<ProxyState>,
    axum::Extension(ConnectInfo(from)): axum::Extension<ConnectInfo<SocketAddr>>,
    request: Request,
) -> Response {
    match forward(shared, from.ip().to_canonical(), request).await {
        Ok(response) => response,
        Err(refusal) => refusal.into_response(),
    }
}

async fn forward(
    mut shared: ProxyState,
    from: IpAddr,
    mut request: Request,
) -> Result<Response, Refusal> {
    if matches!(shared.served, Served::OfFiles) && from.is_loopback() {
        (shared.served, shared.ari) = (Served::Local, None);
    }
    let server = shared.servers.latest();
    let path = request.uri().path();
    let is_for_media = shared.ari.as_ref().is_some_and(|it| it.is_for_media(path));
    let ari = shared.ari.filter(|it| it.serves(path));
    let (is_served, crowd) = match &shared.served {
        Served::Webrtc(paths) => (is_served(path, paths), "WebrtcCrowd"),
        Served::Ari => (ari.is_some() || is_for_media, "AriCrowd"),
        Served::OfFiles => (
            server.as_ref().is_some_and(|it| it.access.is_offered(path)),
            "HttpCrowd",
        ),
        Served::Local => (true, "HttpCrowd"),
    };
    if !is_served {
        return Err(Refusal::Path);
    }
    let (is_local, is_active) = (
        matches!(shared.served, Served::Local),
        shared.is_active.latest(),
    );
    let Some(server) = server else {
        return Err(if is_active {
            Refusal::NoAnswer
        } else {
            Refusal::NotActive
        });
    };
    let client = match shared.address_rules {
        AddressRules::Client => from,
        AddressRules::Loopback => LOOPBACK,
    };
    let is_left_to_asterisk = client == LOOPBACK && server.vacated_port().is_none();
    let is_browser = server.access.is_for_sip(path) && !client.is_loopback();
    let is_admitted = is_left_to_asterisk
        || server.access.admits(path, client)
        || (is_local && address_rules::pin_own_user(&server, &mut request));
    if !is_admitted {
        return Ok(shared.judge.restricted(client));
    }
    if !is_active && !is_local {
        return Err(Refusal::NotActive);
    }
    let Ok(permit) = shared.permits.clone().try_acquire_owned() else {
        shared.on_dropped.report(crowd);
        return Err(Refusal::TooManyClients);
    };
    let active_permit = ActivePermit {
        is_active: (!is_local).then_some(shared.is_active),
        _permit: Arc::new(permit),
    };
    append_forwarded_for(request.headers_mut(), from);
    remove_other_upgrade(request.headers_mut());
    // A client may send an absolute URI, as to a proxy.
    let target = request.uri().path_and_query().cloned();
    *request.uri_mut() = Uri::from(target.unwrap_or(PathAndQuery::from_static("/")));
    let mut upstream = Upstream {
        asterisk: shared.asterisk,
        source: None,
        servers: shared.servers,
        active_permit,
        websockets: shared.websockets,
    };
    if is_browser {
        upstream.stand_in_for(client, &server);
    }
    let judged = shared
        .judge
        .judge_user(&server, &mut upstream, (&mut request, client), is_active);
    if let Some(response) = judged.await? {
        return Ok(response);
    }
    match ari {
        Some(ari) => ari.forward(upstream, request).await,
        None => upstream.pass(request).await,
    }
}

/// The way to Asterisk for one client.
#[derive(Clone)]
pub(super) struct Upstream {
    asterisk: SocketAddr,
    /// The address at which Asterisk sees a browser.
    source: Option<IpAddr>,
    pub(super) servers: Servers,
    pub(super) active_permit: ActivePermit,
    websockets: Websockets,
}

impl Upstream {
    /// The connection ends when new rules tell `client` from others with the same stand-in: it would get their verdicts.
    fn stand_in_for(&mut self, client: IpAddr, server: &HttpServer) {
        let (source, mut servers) = (
            server.access.stand_ins.address_for(client),
            self.servers.clone(),
        );
        self.source = Some(source);
        let has_changed = move |server: &Option<Arc<HttpServer>>| {
            (server.as_ref()).is_some_and(|it| it.access.stand_ins.address_for(client) != source)
        };
        let change = async move { drop(servers.wait_for(has_changed).await) };
        self.active_permit.end_also_at(change);
    }

    /// Forwards a request as it is, and the websocket that it may open.
    pub(super) async fn pass(self, mut request: Request) -> Result<Response, Refusal> {
        let client = request.extensions_mut().remove::<OnUpgrade>();
        let socket = request.extensions_mut().remove::<ClientSocket>();
        let answered = tokio::time::timeout(ANSWER_TIMEOUT, self.send(request)).await;
        let (mut response, address) = answered
            .ok()
            .and_then(Result::ok)
            .ok_or(Refusal::NoAnswer)?;
        if response.status() == StatusCode::SWITCHING_PROTOCOLS
            && let Some(client) = client
        {
            let asterisk = hyper::upgrade::on(&mut response);
            tokio::spawn(tunnel(
                (client, socket),
                asterisk,
                self.active_permit,
                self.websockets,
                address,
            ));
        }
        Ok(response)
    }

    /// Also returns the address at which Asterisk sees the request.
    pub(super) async fn send(&self, request: Request) -> anyhow::Result<(Response, SocketAddr)> {
        let (server, mut asterisk) = (self.servers.latest(), self.asterisk);
        if let Some(endpoint) = server.as_ref().and_then(|it| it.access.endpoint.as_ref()) {
            asterisk.set_port(endpoint.port);
        }
        let sent = match server.filter(|it| it.vacated_port().is_some()) {
            Some(server) => send_to_private(&server, request, self).await,
            None => send_upstream(asterisk, request, self).await,
        };
        sent.inspect_err(|error| tracing::debug!(%error, "Asterisk's HTTP server does not answer"))
    }
}

/// Asterisk's description of ARI has the secret prefix in its `basePath`, also on a websocket. Without a `Host` it has none, and the door adds one.
async fn send_to_private(
    server: &HttpServer,
    mut request: Request,
    upstream: &Upstream,
) -> anyhow::Result<(Response, SocketAddr)> {
    let below_ari = server.access.below_ari(request.uri().path());
    let is_description = below_ari.is_some_and(|it| it.starts_with("/api-docs/"));
    let host = request.headers_mut().remove(HOST);
    let target = request
        .uri()
        .path_and_query()
        .map_or("/", PathAndQuery::as_str);
    *request.uri_mut() = server.private_target(target).parse()?;
    let asterisk = SocketAddr::new(LOOPBACK, PRIVATE_HTTP_PORT);
    let (response, address) = send_upstream(asterisk, request, upstream).await?;
    let Some(host) = host.filter(|_| is_description && response.status() == StatusCode::OK) else {
        return Ok((response, address));
    };
    let (mut head, body) = response.into_parts();
    let body = to_bytes(body, MAX_RESPONSE_BYTES).await?;
    let mut json: serde_json::Map<_, _> = serde_json::from_slice(&body)?;
    let base_path = format!("http://{}{}/ari", host.to_str()?, server.access.prefix());
    json.insert("basePath".into(), base_path.into());
    head.headers.remove(CONTENT_LENGTH);
    Ok((
        Response::from_parts(head, serde_json::to_vec(&json)?.into()),
        address,
    ))
}

/// Matches whole path segments: `/ari` allows `/ari/channels` but not `/arid`.
fn is_served(path: &str, paths: &[String]) -> bool {
    let is_below = |listed: &String| {
        let rest = path.strip_prefix(&**listed);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    path == WEBSOCKET_PATH || paths.iter().any(is_below)
}

/// Appends the client's address to `X-Forwarded-For`, after any that a proxy in front has added.
fn append_forwarded_for(headers: &mut HeaderMap, from: IpAddr) {
    let before = headers.get(&FORWARDED_FOR).map(HeaderValue::as_bytes);
    let mut value = before.map_or_else(Vec::new, |before| [before, b", "].concat());
    value.extend(from.to_string().bytes());
    let value = HeaderValue::from_bytes(&value).expect("a header's value and an address are one");
    headers.insert(FORWARDED_FOR, value);
}

/// The doors take a request with `Upgrade` for a websocket. Java's HTTP client offers `h2c` with every request, and Asterisk ignores that.
fn remove_other_upgrade(headers: &mut HeaderMap) {
    let is_websocket = |it: &HeaderValue| it.as_bytes().eq_ignore_ascii_case(b"websocket");
    if !headers.get_all(UPGRADE).iter().any(is_websocket) {
        headers.remove(UPGRADE);
    }
}

/// A client's permit, valid for as long as this node is active.
#[derive(Clone)]
pub(super) struct ActivePermit {
    /// `None` at the local door, whose permits outlast the role.
    is_active: Option<watch::Receiver<bool>>,
    _permit: Arc<OwnedSemaphorePermit>,
}

impl ActivePermit {
    /// Runs `exchange` until it ends or this node is no longer active.
    pub(super) async fn run_while_active(&mut self, exchange: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.ended() => {}
            () = exchange => {}
        }
    }

    async fn ended(&mut self) {
        match &mut self.is_active {
            Some(is_active) => drop(is_active.wait_for(|is_active| !is_active).await),
            None => std::future::pending().await,
        }
    }

    /// Makes it end when `event` does, at the latest.
    pub(super) fn end_also_at(&mut self, event: impl Future<Output = ()> + Send + 'static) {
        let (valid, is_valid) = watch::channel(true);
        let mut before = self.clone();
        self.is_active = Some(is_valid);
        // The end of the channel ends the permit.
        tokio::spawn(async move {
            tokio::select! {
                () = before.run_while_active(event) => {}
                () = valid.closed() => {}
            }
        });
    }
}

/// Sends `request` over a connection of its own, which ends with the answer's body or with the client's permit. Also returns the address at
/// which Asterisk sees it.
async fn send_upstream(
    asterisk: SocketAddr,
    request: Request,
    upstream: &Upstream,
) -> anyhow::Result<(Response, SocketAddr)> {
    let (socket, mut active_permit) = (TcpSocket::new_v4()?, upstream.active_permit.clone());
    if let Some(source) = upstream.source {
        socket.bind((source, 0).into())?;
    }
    let socket = socket.connect(asterisk).await?;
    socket.set_nodelay(true)?;
    let address = socket.local_addr()?;
    let (mut sender, connection) = http1::Builder::new()
        .max_buf_size(MAX_HEAD_BYTES)
        // ARI finds `Origin` and the other headers of CORS only in this spelling.
        .title_case_headers(true)
        .handshake(TokioIo::new(socket))
        .await?;
    tokio::spawn(async move {
        let exchange = async {
            if let Err(error) = connection.with_upgrades().await {
                tracing::debug!(%error, "a connection to Asterisk's HTTP server ended");
            }
        };
        active_permit.run_while_active(exchange).await;
    });
    Ok((sender.send_request(request).await?.map(Body::new), address))
}

/// Copies bytes between a client and Asterisk until either closes or this node is no longer active.
async fn tunnel(
    (client, socket): (OnUpgrade, Option<ClientSocket>),
    asterisk: OnUpgrade,
    mut active_permit: ActivePermit,
    websockets: Websockets,
    address: SocketAddr,
) {
    let (Ok(client), Ok(asterisk)) = tokio::join!(client, asterisk) else {
        return;
    };
    let (mut client, mut asterisk) = (TokioIo::new(client), TokioIo::new(asterisk));
    active_permit
        .run_while_active(exchange(&mut client, &mut asterisk, &websockets, address))
        .await;
    let closing = tokio::time::timeout(CLOSE_TIMEOUT, close_gracefully(&mut client));
    active_permit
        .run_while_active(async { drop(closing.await) })
        .await;
    match socket {
        Some(socket) => socket.reset(),
        None => reset(client.into_inner()),
    }
}

/// Closes gracefully: once the client closes its side too, it has read everything.
async fn close_gracefully(client: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    if client.shutdown().await.is_ok() {
        let _ = tokio::io::copy(client, &mut tokio::io::sink()).await;
    }
}

/// Resets the connection, dropping undelivered data. A RST is the only packet that the fence of a floating address lets out once the role has
/// moved (`fence/ruleset.rs` in `pbx-vip`); without it the client would keep waiting for an unreachable host.
fn reset(client: Upgraded) {
    let socket = match client.downcast::<TokioIo<TcpStream>>() {
        Ok(plain) => Some(plain.io.into_inner()),
        Err(client) => {
            let tls = client.downcast::<TokioIo<TlsStream<TcpStream>>>().ok();
            tls.map(|tls| tls.io.into_inner().into_inner().0)
        }
    };
    if let Some(socket) = socket {
        // A connection that has already closed needs no reset.
        let _ = SockRef::from(&socket).set_linger(Some(Duration::ZERO));
    }
}

/// Copies in both directions until either reaches EOF: a half-closed websocket is useless.
async fn exchange(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    asterisk: &mut (impl AsyncRead + AsyncWrite + Unpin),
    websockets: &Websockets,
    address: SocketAddr,
) {
    let (mut from_client, mut to_client) = tokio::io::split(client);
    let (mut from_asterisk, mut to_asterisk) = tokio::io::split(asterisk);
    tokio::select! {
        _ = tokio::io::copy(&mut from_client, &mut to_asterisk) => {}
        _ = websockets.copy(address, &mut from_asterisk, &mut to_client) => {}
    }
}

#[cfg(test)]
#[path = "asterisk_http_tests.rs"]
mod tests;
