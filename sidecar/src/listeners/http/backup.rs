//! `GET /v1/backup`, `POST /v1/restore`, `GET /v1/configurations`: archives, with the token of actions, and over TLS unless the client is on this machine: they hold
//! SIP passwords and voicemail.

use std::net::SocketAddr;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, Path, RawQuery, State};
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::Stream;
use pbx_crds::error_chain::chain;
use pbx_replication::backup::{Archive, Manifest, RestoreRefusal, SaveRefusal, folders};
use pbx_support::metrics::count_reason;
use tokio::sync::mpsc;

use super::Shared;
use super::actions::{Refused, authorize, refused};
use super::server::OverTls;

/// Names what the archive lacks: for a script, which does not look into it.
const LEFT_OUT: HeaderName = HeaderName::from_static("pbx-ha-left-out");
const REPLACE: &str = "replace=true";
const INCLUDE: &str = "include=";

/// Where a request came from, and how.
type Way = (
    axum::Extension<ConnectInfo<SocketAddr>>,
    axum::Extension<OverTls>,
);

/// The archive, as it is made.
pub async fn save(
    State(shared): State<Shared>,
    (axum::Extension(ConnectInfo(from)), axum::Extension(over_tls)): Way,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Response {
    let begun = match admit(&shared, &headers, from, over_tls) {
        Ok(()) => match wanted_folders(query.as_deref().unwrap_or_default()) {
            Ok(folders) => shared
                .backups
                .save(folders)
                .await
                .map_err(|refusal| why_not_saved(&refusal)),
            Err(refused) => Err(refused),
        },
        Err(refused) => Err(refused),
    };
    match begun {
        Ok(Archive { manifest, pieces }) => {
            tracing::info!(%from, ?manifest, "audit: a backup by HTTP");
            count_reason(&shared.metrics.actions, "Backup");
            let body = Body::from_stream(all(pieces));
            (head(&manifest), body).into_response()
        }
        Err(refused) => refuse(&shared, refused),
    }
}

/// The archive in the body is brought back; the answer says what became of everything.
pub async fn restore(
    State(shared): State<Shared>,
    (axum::Extension(ConnectInfo(from)), axum::Extension(over_tls)): Way,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
    body: Body,
) -> Response {
    let restored = match admit(&shared, &headers, from, over_tls) {
        Ok(()) => match query.as_deref() {
            None | Some("" | REPLACE | "replace=false") => {
                let replaces = query.as_deref() == Some(REPLACE);
                tracing::info!(%from, replaces, "audit: a restore by HTTP");
                let restored = shared.backups.restore(body, replaces).await;
                restored.map_err(|refusal| why_not_restored(&shared, &refusal))
            }
            Some(other) => Err(unknown(other, "the only option is ?replace=true")),
        },
        Err(refused) => Err(refused),
    };
    match restored {
        Ok(report) => {
            let (messages, keys) = (report.messages, report.keys);
            tracing::info!(%from, ?messages, ?keys, "an archive was restored");
            count_reason(&shared.metrics.actions, "Restore");
            let mut text = serde_json::to_string_pretty(&report).expect("a report is JSON");
            text.push('\n');
            ([(header::CONTENT_TYPE, "application/json")], text).into_response()
        }
        Err(refused) => refuse(&shared, refused),
    }
}

/// The hashes of the last good configurations, newest first. The status shows hashes too, so no token is needed.
pub async fn configurations(State(shared): State<Shared>) -> Response {
    Json(shared.backups.revisions.list()).into_response()
}

/// The user's files of one of the last good configurations.
pub async fn configuration(
    State(shared): State<Shared>,
    (axum::Extension(ConnectInfo(from)), axum::Extension(over_tls)): Way,
    headers: HeaderMap,
    Path(hash): Path<String>,
) -> Response {
    let found = admit(&shared, &headers, from, over_tls).and_then(|()| {
        let mut revisions = shared.backups.revisions.list().into_iter();
        let message = "this node keeps no such configuration: see /v1/configurations here and on the other nodes";
        revisions.find(|revision| revision.hash == hash).ok_or_else(|| refused(StatusCode::NOT_FOUND, "NoSuchConfiguration", message))
    });
    match found {
        Ok(revision) => {
            tracing::info!(%from, hash, "audit: a configuration by HTTP");
            (
                [(header::CONTENT_TYPE, "application/gzip")],
                Bytes::from_owner(revision.sources),
            )
                .into_response()
        }
        Err(refused) => refuse(&shared, refused),
    }
}

fn refuse(shared: &Shared, (status, problem): Refused) -> Response {
    count_reason(&shared.metrics.actions, problem.reason);
    tracing::info!(
        reason = problem.reason,
        why = problem.message,
        "no archive was given or taken"
    );
    (status, Json(problem)).into_response()
}

fn admit(
    shared: &Shared,
    headers: &HeaderMap,
    from: SocketAddr,
    OverTls(is_over_tls): OverTls,
) -> Result<(), Refused> {
    if !is_over_tls && !from.ip().to_canonical().is_loopback() {
        let message = "an archive holds SIP passwords and voicemail: ask over TLS (doors.http.tlsPort; on servers doors.http.tlsListen), or from the node itself: \
                       kubectl port-forward POD 8081, then 127.0.0.1:8081";
        return Err(refused(StatusCode::FORBIDDEN, "NotEncrypted", message));
    }
    authorize(shared, headers)
}

fn wanted_folders(query: &str) -> Result<Vec<String>, Refused> {
    if query.is_empty() {
        return Ok(Vec::new());
    }
    let wanted = query.strip_prefix(INCLUDE).and_then(folders::wanted);
    let known = "name folders of /var/spool/asterisk, as ?include=monitor,recording";
    wanted.ok_or_else(|| unknown(query, known))
}

fn unknown(query: &str, known: &str) -> Refused {
    let message = format!("?{query} is not known here: {known}");
    refused(StatusCode::BAD_REQUEST, "BadQuery", message)
}

fn why_not_saved(refusal: &SaveRefusal) -> Refused {
    let (status, reason) = match refusal {
        SaveRefusal::Busy => (StatusCode::CONFLICT, "Busy"),
        SaveRefusal::NoFolder(_) => (StatusCode::NOT_FOUND, "NoSuchFolder"),
        SaveRefusal::NotKnown => (StatusCode::SERVICE_UNAVAILABLE, "NotKnown"),
        SaveRefusal::Configuration(_) | SaveRefusal::Voicemail(_) => {
            (StatusCode::INTERNAL_SERVER_ERROR, "Unreadable")
        }
        SaveRefusal::Ending => (StatusCode::SERVICE_UNAVAILABLE, "Ending"),
    };
    refused(status, reason, chain(refusal))
}

fn why_not_restored(shared: &Shared, refusal: &RestoreRefusal) -> Refused {
    let (status, reason) = match refusal {
        RestoreRefusal::NotActive => {
            let view = shared.doorway.view.borrow();
            let active = view
                .active
                .map(|seat| format!(": {}", view.nodes[seat].name));
            let message = format!("{refusal}{}", active.unwrap_or_default());
            return refused(StatusCode::CONFLICT, "NotActive", message);
        }
        RestoreRefusal::Busy => (StatusCode::CONFLICT, "Busy"),
        RestoreRefusal::NotKnown => (StatusCode::SERVICE_UNAVAILABLE, "NotKnown"),
        RestoreRefusal::Archive(error) if error.is_of_archive() => {
            (StatusCode::BAD_REQUEST, "BadArchive")
        }
        RestoreRefusal::Archive(_) => (StatusCode::INSUFFICIENT_STORAGE, "Unwritable"),
        RestoreRefusal::Ending => (StatusCode::SERVICE_UNAVAILABLE, "Ending"),
    };
    refused(status, reason, chain(refusal))
}

/// A name for the file (`curl -OJ`), and what is not in it.
fn head(manifest: &Manifest) -> HeaderMap {
    let time = manifest.created_at.strftime("%Y-%m-%dT%H-%M-%SZ");
    let name = format!(
        "attachment; filename=\"{}-{time}.tar.gz\"",
        manifest.cluster
    );
    let lacks = manifest.left_out.iter().map(|left| &*left.what);
    let lacks: Vec<&str> = lacks.collect();
    let values = [
        (header::CONTENT_TYPE, "application/gzip".to_owned()),
        (header::CONTENT_DISPOSITION, name),
        (LEFT_OUT, lacks.join(", ")),
    ];
    let valid = values
        .into_iter()
        .filter_map(|(name, value)| Some((name, value.parse().ok()?)));
    valid.collect()
}

fn all(
    pieces: mpsc::Receiver<std::io::Result<Bytes>>,
) -> impl Stream<Item = std::io::Result<Bytes>> {
    futures::stream::unfold(pieces, |mut pieces| async move {
        let piece = pieces.recv().await?;
        Some((piece, pieces))
    })
}
