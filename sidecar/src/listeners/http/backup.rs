//! `GET /v1/backup`, `POST /v1/restore`, `GET /v1/configurations`: archives, with the token of actions, and over TLS unless the client is on this machine:
//! they hold SIP passwords and voicemail.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, Path, RawQuery, State};
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::{Stream, StreamExt as _};
use pbx_backup::{
    Archive, BackupError, Manifest, RestoreError, RestoreOptions, RestoreReport, folders,
};
use pbx_crds::copies::CopyLevel;
use pbx_crds::error_chain::chain;
use pbx_support::metrics::count_reason;
use pbx_support::watch::Latest as _;
use serde::Serialize;
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::HttpState;
use super::actions::{ErrorResponse, authorize, refused};
use super::server::OverTls;

/// Lists what the archive lacks, for scripts that do not unpack it.
const LEFT_OUT: HeaderName = HeaderName::from_static("pbx-ha-left-out");
/// For each chunk of an archive that was refused.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(10);

/// Where a request came from, and how.
pub type ClientInfo = (
    axum::Extension<ConnectInfo<SocketAddr>>,
    axum::Extension<OverTls>,
);

/// Streams the archive while it is being created.
pub async fn save(
    State(shared): State<HttpState>,
    (axum::Extension(ConnectInfo(from)), axum::Extension(over_tls)): ClientInfo,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Response {
    let begun = match authorize_encrypted(&shared, &headers, from, over_tls) {
        Ok(()) => match parse_folders(query.as_deref().unwrap_or_default()) {
            Ok(folders) => shared
                .backups
                .save(folders, why_outdated(&shared))
                .await
                .map_err(|refusal| backup_error(&refusal)),
            Err(refused) => Err(refused),
        },
        Err(refused) => Err(refused),
    };
    match begun {
        Ok(Archive {
            manifest, chunks, ..
        }) => {
            tracing::info!(%from, created_at = %manifest.created_at, "audit: a backup by HTTP");
            count_reason(&shared.metrics.actions, "Backup");
            let body = Body::from_stream(chunks.into_stream());
            (archive_headers(&manifest), body).into_response()
        }
        Err(refused) => error_response(&shared, refused),
    }
}

/// Restores the archive in the body; the response reports the outcome for everything in it.
pub async fn restore(
    State(shared): State<HttpState>,
    (axum::Extension(ConnectInfo(from)), axum::Extension(over_tls)): ClientInfo,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
    body: Body,
) -> Response {
    let asked = authorize_encrypted(&shared, &headers, from, over_tls)
        .and_then(|()| parse_restore(query.as_deref().unwrap_or_default()));
    let options = match asked {
        Ok(options) => options,
        Err(refused) => return error_response(&shared, refused),
    };
    let body = Arc::new(Mutex::new(body.into_data_stream().fuse()));
    let lent = futures::stream::unfold(body.clone(), async |body| {
        let chunk = body.lock().await.next().await?;
        Some((chunk, body))
    });
    let lent = Body::from_stream(lent.fuse());
    let refuse = |refusal| restore_error(&shared, &refusal);
    let response = if let Some(options) = options {
        tracing::info!(%from, ?options, "audit: a restore by HTTP");
        let restored = shared.backups.restore(lent, options).await;
        report_response(&shared, from, restored.map_err(refuse))
    } else {
        match shared.backups.check(lent).await {
            Ok(checked) => pretty_json(&checked),
            Err(refusal) => error_response(&shared, refuse(refusal)),
        }
    };
    tokio::spawn(async move { discard(&mut *body.lock().await).await });
    response
}

/// `None` for a dry run.
fn parse_restore(query: &str) -> Result<Option<RestoreOptions>, ErrorResponse> {
    let known = "the options are replace=true, with it deleteKeys=true, and salvage=true; or dryRun=true alone";
    let mut options = RestoreOptions::default();
    if query == "dryRun=true" {
        return Ok(None);
    }
    for option in query.split('&') {
        match option {
            "" | "replace=false" => {}
            "replace=true" => options.replaces = true,
            "deleteKeys=true" if options.replaces => options.deletes_keys = true,
            "salvage=true" => options.salvages = true,
            _ => return Err(bad_query(query, known)),
        }
    }
    Ok(Some(options))
}

/// Most clients read the answer only when they have sent all, and would see a refusal as a broken connection.
async fn discard(rest: &mut (impl Stream<Item = Result<Bytes, axum::Error>> + Unpin)) {
    while let Ok(Some(Ok(_))) = timeout(DISCARD_TIMEOUT, rest.next()).await {}
}

pub fn report_response(
    shared: &HttpState,
    from: SocketAddr,
    restored: Result<RestoreReport, ErrorResponse>,
) -> Response {
    match restored {
        Ok(report) => {
            let (messages, files, keys) = (report.messages, report.files, report.keys);
            tracing::info!(%from, ?messages, ?files, ?keys, "an archive was restored");
            count_reason(&shared.metrics.actions, "Restore");
            pretty_json(&report)
        }
        Err(refused) => error_response(shared, refused),
    }
}

/// People read these answers.
pub fn pretty_json(value: &impl Serialize) -> Response {
    let mut text = serde_json::to_string_pretty(value).expect("an answer is JSON");
    text.push('\n');
    ([(header::CONTENT_TYPE, "application/json")], text).into_response()
}

/// Why another node's archive would have newer data.
fn why_outdated(shared: &HttpState) -> Option<String> {
    let report = shared.report.latest();
    if let Some(doubt) = crate::backups::why_data_may_be_old(&report) {
        return Some(format!("{doubt}; ask the other nodes too"));
    }
    let copies = report.copies.iter();
    let outdated =
        copies.filter(|copy| matches!(copy.level, CopyLevel::CatchingUp | CopyLevel::Behind));
    let names: Vec<&str> = outdated.map(|copy| &*copy.name).collect();
    let kinds = (!names.is_empty()).then(|| names.join(", "))?;
    Some(format!(
        "this node's copy of {kinds} is not current: ask the active"
    ))
}

/// The hashes of the last good configurations, newest first. The status shows hashes too, so no token is needed.
pub async fn configurations(State(shared): State<HttpState>) -> Response {
    Json(shared.backups.revisions.list()).into_response()
}

/// The user's files of one of the last good configurations.
pub async fn configuration(
    State(shared): State<HttpState>,
    (axum::Extension(ConnectInfo(from)), axum::Extension(over_tls)): ClientInfo,
    headers: HeaderMap,
    Path(hash): Path<String>,
) -> Response {
    let found = async {
        authorize_encrypted(&shared, &headers, from, over_tls)?;
        let message = "this node keeps no such configuration: see /v1/configurations here and on the other nodes";
        let missing = || refused(StatusCode::NOT_FOUND, "NoSuchConfiguration", message);
        let mut revisions = shared.backups.revisions.list().into_iter();
        let revision = revisions.find(|it| it.hash == hash).ok_or_else(missing)?;
        revision.archive().await.ok_or_else(missing)
    };
    match found.await {
        Ok(archive) => {
            tracing::info!(%from, hash, "audit: a configuration by HTTP");
            (
                [(header::CONTENT_TYPE, "application/gzip")],
                Bytes::from_owner(archive),
            )
                .into_response()
        }
        Err(refused) => error_response(&shared, refused),
    }
}

pub(super) fn error_response(shared: &HttpState, (status, problem): ErrorResponse) -> Response {
    count_reason(&shared.metrics.actions, problem.reason);
    tracing::info!(
        reason = problem.reason,
        why = problem.message,
        "a request for stored data was refused"
    );
    (status, Json(problem)).into_response()
}

pub(super) fn authorize_encrypted(
    shared: &HttpState,
    headers: &HeaderMap,
    from: SocketAddr,
    OverTls(is_over_tls): OverTls,
) -> Result<(), ErrorResponse> {
    if !is_over_tls && !from.ip().to_canonical().is_loopback() {
        let message = "archives, the trash and call records are confidential: ask over TLS (doors.http.tlsPort; on servers doors.http.tlsListen), or from the node itself: \
                       kubectl port-forward POD 8081, then 127.0.0.1:8081";
        return Err(refused(StatusCode::FORBIDDEN, "NotEncrypted", message));
    }
    authorize(shared, headers)
}

fn parse_folders(query: &str) -> Result<Vec<String>, ErrorResponse> {
    if query.is_empty() {
        return Ok(Vec::new());
    }
    let wanted = match &form_urlencoded::parse(query.as_bytes()).collect::<Vec<_>>()[..] {
        [(name, names)] if name == "include" => folders::parse_include(names),
        _ => None,
    };
    let known = "name folders, as ?include=monitor,recording, or ask with ?include=all";
    wanted.ok_or_else(|| bad_query(query, known))
}

pub(super) fn bad_query(query: &str, known: &str) -> ErrorResponse {
    let message = format!("?{query} is not known here: {known}");
    refused(StatusCode::BAD_REQUEST, "BadQuery", message)
}

pub(super) fn backup_error(refusal: &BackupError) -> ErrorResponse {
    let (status, reason) = match refusal {
        BackupError::Busy => (StatusCode::CONFLICT, "Busy"),
        BackupError::NoFolder(_) => (StatusCode::NOT_FOUND, "NoSuchFolder"),
        BackupError::AstDbNotLoaded => (StatusCode::SERVICE_UNAVAILABLE, "NotKnown"),
        BackupError::AstDbFull => (StatusCode::INSUFFICIENT_STORAGE, "Unwritable"),
        BackupError::Configuration(_) => (StatusCode::INTERNAL_SERVER_ERROR, "Unreadable"),
        BackupError::VoteOnly => (StatusCode::CONFLICT, "VoteOnly"),
        BackupError::ShuttingDown => (StatusCode::SERVICE_UNAVAILABLE, "Ending"),
    };
    refused(status, reason, chain(refusal))
}

pub fn restore_error(shared: &HttpState, refusal: &RestoreError) -> ErrorResponse {
    let (status, reason) = match refusal {
        RestoreError::NotActive => {
            let view = shared.api.view.latest();
            let active = view
                .active
                .map(|seat| format!(": {}", view.nodes[seat].name));
            let message = format!("{refusal}{}", active.unwrap_or_default());
            return refused(StatusCode::CONFLICT, "NotActive", message);
        }
        RestoreError::VoteOnly => (StatusCode::CONFLICT, "VoteOnly"),
        RestoreError::Busy => (StatusCode::CONFLICT, "Busy"),
        RestoreError::AstDbNotLoaded => (StatusCode::SERVICE_UNAVAILABLE, "NotKnown"),
        RestoreError::Archive(error) if error.is_invalid_archive() => {
            (StatusCode::BAD_REQUEST, "BadArchive")
        }
        RestoreError::Archive(_) => (StatusCode::INSUFFICIENT_STORAGE, "Unwritable"),
        RestoreError::ShuttingDown => (StatusCode::SERVICE_UNAVAILABLE, "Ending"),
    };
    refused(status, reason, chain(refusal))
}

/// A name for the file (`curl -OJ`), and what is not in it.
fn archive_headers(manifest: &Manifest) -> HeaderMap {
    let time = manifest.created_at.strftime("%Y-%m-%dT%H-%M-%SZ");
    let name = format!(
        "attachment; filename=\"{}-{time}.tar.gz\"",
        manifest.cluster
    );
    let omitted = manifest.left_out.iter().map(|left| &*left.what);
    let mut omitted: Vec<&str> = omitted.collect();
    omitted.dedup();
    let values = [
        (header::CONTENT_TYPE, "application/gzip".to_owned()),
        (header::CONTENT_DISPOSITION, name),
        (LEFT_OUT, omitted.join(", ")),
    ];
    let valid = values
        .into_iter()
        .filter_map(|(name, value)| Some((name, value.parse().ok()?)));
    valid.collect()
}
