//! `/v1/backups`: the archives in the destination of `backups`. The rules of access are those of [`super::backup`].

use axum::extract::{ConnectInfo, Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use jiff::Timestamp;
use pbx_backup_store::{StoredArchive, plan};
use pbx_crds::error_chain::chain;
use pbx_support::metrics::count_reason;
use serde_json::{Value, json};

use super::HttpState;
use super::actions::{ErrorResponse, refused};
use super::backup::{ClientInfo, authorize_encrypted, backup_error, error_response, pretty_json};
use crate::backups::Failure;

/// The archives of all clusters, the oldest first.
pub async fn list(
    State(shared): State<HttpState>,
    (axum::Extension(ConnectInfo(from)), axum::Extension(over_tls)): ClientInfo,
    headers: HeaderMap,
) -> Response {
    let listed = async {
        authorize_encrypted(&shared, &headers, from, over_tls)?;
        let listed = shared.stored_backups.list().await;
        let (archives, identity) = listed.map_err(|it| refusal(&it))?;
        let is_own = |it: &StoredArchive| Some(&it.name.identity) == identity.as_ref();
        let cluster = shared.stored_backups.cluster();
        let latest = plan::latest(&archives, cluster, identity.as_deref(), Timestamp::now());
        let latest = latest.map(|it| it.name.to_string());
        let archives: Value = archives.iter().map(|it| describe(it, is_own(it))).collect();
        Ok(pretty_json(
            &json!({"archives": archives, "latest": latest}),
        ))
    };
    listed
        .await
        .unwrap_or_else(|it| error_response(&shared, it))
}

/// Streams an archive as it is stored.
pub async fn read(
    State(shared): State<HttpState>,
    (axum::Extension(ConnectInfo(from)), axum::Extension(over_tls)): ClientInfo,
    headers: HeaderMap,
    Path(name): Path<String>,
) -> Response {
    let begun = async {
        authorize_encrypted(&shared, &headers, from, over_tls)?;
        let read = shared.stored_backups.read(&name).await;
        let (body, bytes) = read.map_err(|it| refusal(&it))?;
        tracing::info!(%from, name, "audit: a stored backup by HTTP");
        let headers = [
            (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
            (header::CONTENT_LENGTH, bytes.to_string()),
        ];
        Ok((headers, body).into_response())
    };
    begun.await.unwrap_or_else(|it| error_response(&shared, it))
}

/// Makes a backup, and answers when it is in the store.
pub async fn make(
    State(shared): State<HttpState>,
    (axum::Extension(ConnectInfo(from)), axum::Extension(over_tls)): ClientInfo,
    headers: HeaderMap,
) -> Response {
    let made = async {
        authorize_encrypted(&shared, &headers, from, over_tls)?;
        tracing::info!(%from, "audit: a backup to the store by HTTP");
        let made = shared.stored_backups.make().await;
        let made = made.map_err(|it| refusal(&it))?;
        count_reason(&shared.metrics.actions, "Backup");
        let mut answer = describe(&made.archive, true);
        answer["lacks"] = made.gaps.into();
        Ok(pretty_json(&answer))
    };
    made.await.unwrap_or_else(|it| error_response(&shared, it))
}

fn describe(archive: &StoredArchive, is_own: bool) -> Value {
    let name = &archive.name;
    json!({
        "name": name.to_string(),
        "cluster": name.cluster,
        "identity": name.identity,
        "own": is_own,
        "time": name.time,
        "completedAt": archive.completed_at,
        "bytes": archive.bytes,
        "encrypted": name.is_encrypted,
        "incomplete": name.is_incomplete,
    })
}

fn refusal(failure: &Failure) -> ErrorResponse {
    let (status, reason) = match failure {
        Failure::NotSet => (StatusCode::CONFLICT, "NoDestination"),
        Failure::NotActive => (StatusCode::CONFLICT, "NotActive"),
        Failure::Busy => (StatusCode::CONFLICT, "Busy"),
        Failure::NoArchive => (StatusCode::NOT_FOUND, "NoSuchArchive"),
        Failure::Stalled | Failure::Store(_) => (StatusCode::BAD_GATEWAY, "StoreFailed"),
        Failure::Save(error) => return backup_error(error),
    };
    refused(status, reason, chain(failure))
}
