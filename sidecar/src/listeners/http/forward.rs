//! `/v1/nodes/NAME/PATH`: a client on this machine reaches another node's HTTP through the encrypted streams between the sidecars, so that `pbxctl`
//! needs neither certificates nor further open ports. The other node checks the token itself.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::extract::{ConnectInfo, Path, Request, State};
use axum::http::{StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json, Router};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use pbx_api::ApiContext;
use pbx_crds::error_chain::chain;
use pbx_peer::stream::{Incoming, Service};
use pbx_support::watch::Latest as _;
use tokio::sync::{Semaphore, mpsc};

use super::HttpState;
use super::actions::{ErrorResponse, refused};
use super::server::serve_encrypted;

/// Forwarded requests that this node serves at a time.
const MAX_FORWARDED: usize = 64;

/// Marks a request that a peer has forwarded. It is never forwarded again, which could loop while the role moves.
#[derive(Clone, Copy)]
pub(super) struct Forwarded;

pub async fn to_named_node(
    State(shared): State<HttpState>,
    Extension(ConnectInfo(from)): Extension<ConnectInfo<SocketAddr>>,
    Path((node, _)): Path<(String, String)>,
    mut request: Request,
) -> Response {
    let forwarded = async {
        if !from.ip().to_canonical().is_loopback() {
            return Err(refused(
                StatusCode::FORBIDDEN,
                "NotLocal",
                "only a client on this machine is forwarded: ask the other node itself",
            ));
        }
        let seat = shared
            .api
            .view
            .latest()
            .nodes
            .iter()
            .position(|known| known.name == node);
        let seat = seat.ok_or_else(|| {
            refused(
                StatusCode::NOT_FOUND,
                "NoSuchNode",
                "there is no such node: see the list of nodes",
            )
        })?;
        *request.uri_mut() = rest_of(request.uri());
        to_seat(&shared.api, seat, request).await
    };
    forwarded
        .await
        .unwrap_or_else(|(status, body)| (status, Json(body)).into_response())
}

/// What follows `/v1/nodes/NAME`, still encoded.
fn rest_of(uri: &Uri) -> Uri {
    let whole = uri.path_and_query().map_or("", |path| path.as_str());
    let start = whole
        .match_indices('/')
        .nth(3)
        .map_or(0, |(index, _)| index);
    whole[start..].parse().unwrap_or_default()
}

/// The answer of the node in `seat`.
pub async fn to_seat(
    api: &ApiContext,
    seat: usize,
    request: Request,
) -> Result<Response, ErrorResponse> {
    let name = api
        .view
        .latest()
        .nodes
        .get(seat)
        .map_or_default(|node| node.name.clone());
    if request.extensions().get::<Forwarded>().is_some() {
        return Err(refused(
            StatusCode::CONFLICT,
            "NotPossible",
            "the role moved just now: ask again",
        ));
    }
    let stream = api
        .dialer
        .open(seat, Service::Http)
        .await
        .map_err(|error| {
            refused(
                StatusCode::BAD_GATEWAY,
                "NodeUnreachable",
                format!("{name} does not answer: {}", chain(&error)),
            )
        })?;
    let exchange = async {
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        sender.send_request(request).await
    };
    exchange
        .await
        .map(IntoResponse::into_response)
        .map_err(|error| {
            let message = format!("{name} closed the stream: {}", chain(&error));
            refused(StatusCode::BAD_GATEWAY, "NotForwarded", message)
        })
}

/// Serves the requests that peers forward.
pub async fn serve_peers(mut incoming: mpsc::Receiver<Incoming>, api: ApiContext, router: Router) {
    let (router, permits) = (
        router.layer(Extension(Forwarded)),
        Arc::new(Semaphore::new(MAX_FORWARDED)),
    );
    while let Some(Incoming { seat, stream }) = incoming.recv().await {
        let Ok(permit) = permits.clone().try_acquire_owned() else {
            continue;
        };
        let address = api
            .view
            .latest()
            .nodes
            .get(seat)
            .and_then(|node| node.address);
        let from = SocketAddr::new(address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()), 0);
        let serving = serve_encrypted(stream, from, router.clone());
        tokio::spawn(async move {
            serving.await;
            drop(permit);
        });
    }
}
