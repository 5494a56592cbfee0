//! The routes for plain servers: `POST /v1/apply`, `GET /v1/blocked-ports` and `GET /v1/settings`, which need the token (for the first the local one will do), and `/v1/proof`.

use std::net::SocketAddr;

use axum::body::Bytes;
use axum::extract::{ConnectInfo, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use pbx_api::token::{CHALLENGE_HEADER, PROOF_HEADER, bearer};
use pbx_crds::managed_dir::ApplyRequest;
use pbx_support::watch::Latest as _;

use super::HttpState;
use super::actions::{authorize, refused};
use super::backup::error_response;
use super::server::OwnAddress;

/// Saves `asterisk.managedDir` now, and answers with its version. The report tells what becomes of that.
pub async fn apply(State(shared): State<HttpState>, headers: HeaderMap, body: Bytes) -> Response {
    let applied = async {
        let shown = headers
            .get(header::AUTHORIZATION)
            .and_then(|it| bearer(it.as_bytes()));
        if !shown.is_some_and(|token| shared.token.is_local(token)) {
            authorize(&shared, &headers)?;
        }
        let not_possible = |why| refused(StatusCode::CONFLICT, "NotPossible", why);
        let unmanaged = "this node has no asterisk.managedDir: changed files are applied by themselves, once they are on all servers";
        let managed_dir = shared
            .managed_dir
            .as_ref()
            .ok_or_else(|| not_possible(unmanaged.into()))?;
        let request: ApplyRequest =
            serde_json::from_slice(if body.is_empty() { b"{}" } else { &body })
                .map_err(|error| refused(StatusCode::BAD_REQUEST, "BadBody", error.to_string()))?;
        let applied = managed_dir.apply(request).await;
        tracing::info!(?request, ?applied, "audit: an apply by HTTP");
        applied.map_err(not_possible)
    };
    match applied.await {
        Ok(version) => Json(version).into_response(),
        Err(refusal) => error_response(&shared, refusal),
    }
}

/// Probes the peers now.
pub async fn blocked_ports(State(shared): State<HttpState>, headers: HeaderMap) -> Response {
    match authorize(&shared, &headers) {
        Ok(()) => Json(shared.host.blocked_ports().await).into_response(),
        Err(refusal) => error_response(&shared, refusal),
    }
}

/// Needs the token, since a hook may have credentials.
pub async fn settings(State(shared): State<HttpState>, headers: HeaderMap) -> Response {
    match authorize(&shared, &headers) {
        Ok(()) => Json(shared.settings.latest()).into_response(),
        Err(refusal) => error_response(&shared, refusal),
    }
}

/// Shows a client on this machine that this is the sidecar, before that client sends the token on the same connection.
pub async fn proof(
    State(shared): State<HttpState>,
    Extension(ConnectInfo(from)): Extension<ConnectInfo<SocketAddr>>,
    Extension(OwnAddress(own)): Extension<OwnAddress>,
    headers: HeaderMap,
) -> Response {
    let own = own.filter(|_| from.ip().to_canonical().is_loopback());
    let challenge = headers.get(CHALLENGE_HEADER);
    let asked = own.zip(challenge.and_then(|it| it.to_str().ok()));
    if let Some(proof) = asked.and_then(|(own, text)| shared.token.proof(text, [from, own])) {
        return (StatusCode::NO_CONTENT, [(PROOF_HEADER, proof)]).into_response();
    }
    let message = "a proof needs doors.tokenFile, a plain connection from this machine, and the header pbx-ha-challenge";
    let (status, body) = refused(StatusCode::FORBIDDEN, "NoProof", message);
    (status, Json(body)).into_response()
}
