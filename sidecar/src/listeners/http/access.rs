//! What a request may read, by its token; and `doors.http.requireToken`. Routes that change anything check the token themselves.

use std::net::SocketAddr;

use axum::Json;
use axum::extract::{ConnectInfo, Request, State};
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use pbx_api::token::{PROOF_PATH, Token, bearer};
use pbx_crds::report::Report;
use std::borrow::Cow;

use super::actions::refused;
use super::forward::Forwarded;
use super::server::OverTls;

/// Open to all, in every case.
const PROBES: [&str; 3] = ["/healthz", "/readyz", "/metrics"];
/// They have no data, or their own login.
const WITHOUT_TOKEN: [&str; 4] = ["/ui", "/sysadm", "/v1/ami/", PROOF_PATH];
/// Tells the peer to which a request is forwarded that this node has checked its token.
const CHECKED: HeaderName = HeaderName::from_static("pbx-ha-may-read");
/// For a browser's `EventSource`, which sends no header (RFC 6750, 2.3). Only the read token counts there, since proxies log addresses.
const PARAMETER: &str = "access_token=";

/// Who a request is from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reader {
    Anonymous,
    /// It has shown a token, or is the operator.
    Known,
}

impl Reader {
    /// As much of `report` as this reader may see.
    pub fn view(self, report: &Report) -> Cow<'_, Report> {
        match self {
            Self::Anonymous => Cow::Owned(report.without_names()),
            Self::Known => Cow::Borrowed(report),
        }
    }
}

/// Whether a request is from loopback, or forwarded by a peer.
#[derive(Clone, Copy)]
pub struct IsLocal(pub bool);

#[derive(Clone)]
pub struct Access {
    pub token: Token,
    pub is_token_required: bool,
}

/// Adds the [`Reader`] and [`IsLocal`] to a request, or refuses it.
pub async fn check(State(access): State<Access>, mut request: Request, next: Next) -> Response {
    let extensions = request.extensions();
    let from = extensions.get::<ConnectInfo<SocketAddr>>();
    let is_local = from.is_some_and(|from| from.ip().to_canonical().is_loopback());
    let is_private = is_local || extensions.get().is_some_and(|OverTls(is)| *is);
    let is_forwarded = extensions.get::<Forwarded>().is_some();

    let is_checked = request.headers_mut().remove(CHECKED).is_some() && is_forwarded;
    let of_query = take_parameter(&mut request);
    let of_header = request.headers().get(header::AUTHORIZATION);
    let of_header = of_header.and_then(|value| bearer(value.as_bytes()));
    let is_known = is_checked
        || of_header.is_some_and(|shown| access.token.may_read(shown))
        || of_query.is_some_and(|shown| access.token.is_read_token(shown.as_bytes()))
        || is_local && !access.token.is_set() && !access.is_token_required;

    let path = request.uri().path();
    if access.is_token_required && !PROBES.contains(&path) {
        let needs_token = path != "/" && !WITHOUT_TOKEN.iter().any(|start| path.starts_with(start));
        let refusal = if !is_private {
            let message = "doors.http.requireToken closes this port: use pbxctl or kubectl pbx, TLS, or 127.0.0.1 on the node itself";
            Some(refused(StatusCode::FORBIDDEN, "NotEncrypted", message))
        } else if needs_token && !is_known {
            let message = "reading needs a token: send the header Authorization: Bearer and what `ui --read-token` of pbxctl or kubectl pbx prints";
            Some(refused(StatusCode::UNAUTHORIZED, "Unauthorized", message))
        } else {
            None
        };
        if let Some((status, body)) = refusal {
            return (status, Json(body)).into_response();
        }
    }
    if is_known {
        request
            .headers_mut()
            .insert(CHECKED, HeaderValue::from_static("true"));
    }
    let reader = if is_known {
        Reader::Known
    } else {
        Reader::Anonymous
    };
    request.extensions_mut().insert(reader);
    request
        .extensions_mut()
        .insert(IsLocal(is_local || is_forwarded));
    next.run(request).await
}

/// Removes the token from the query, whose other parameters the routes check strictly.
fn take_parameter(request: &mut Request) -> Option<String> {
    let pairs = request.uri().query()?.split('&');
    let (tokens, rest): (Vec<_>, Vec<_>) = pairs.partition(|pair| pair.starts_with(PARAMETER));
    let token = tokens.first()?[PARAMETER.len()..].to_owned();
    let uri = format!("{}?{}", request.uri().path(), rest.join("&"));
    *request.uri_mut() = uri.trim_end_matches('?').parse().ok()?;
    Some(token)
}
