//! `/v1/backups`: the archives in the destination of `backups`. The rules of access are those of [`super::backup`].

use axum::extract::{ConnectInfo, Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use pbx_backup::store::listing::Choice;
use pbx_backup::store::series::{Archive, Condition};
use pbx_crds::Reason;
use pbx_crds::error_chain::chain;
use pbx_crds::reason::Acknowledgement;
use pbx_support::metrics::count_reason;
use serde_json::{Value, json};

use super::HttpState;
use super::actions::{ErrorResponse, refused};
use super::backup::{
    ClientInfo, authorize_encrypted, backup_error, error_response, pretty_json, restore_error,
};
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
        let (listing, identity) = listed.map_err(|it| refusal(&shared, &it))?;
        let is_own = |it: &Archive| Some(&it.stored.name.identity) == identity.as_ref();
        let archives = listing.archives().into_iter();
        let archives: Value = archives.map(|it| describe(it, is_own(it))).collect();
        let latest = listing.latest(shared.stored_backups.cluster(), identity.as_deref());
        let mut answer =
            json!({"archives": archives, "latest": latest.archive().map(Archive::name)});
        match latest {
            Choice::LastFull(_) => answer["latestIsLastFull"] = true.into(),
            Choice::Ambiguous(all) => {
                answer["choices"] = all.into_iter().map(Archive::name).collect();
            }
            Choice::Nothing | Choice::Newest(_) => {}
        }
        Ok(pretty_json(&answer))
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
        let (body, bytes) = read.map_err(|it| refusal(&shared, &it))?;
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
        let made = made.map_err(|it| refusal(&shared, &it))?;
        count_reason(&shared.metrics.actions, "Backup");
        let mut answer = describe(&made.archive, true);
        answer["lacks"] = made.gaps.into();
        Ok(pretty_json(&answer))
    };
    made.await.unwrap_or_else(|it| error_response(&shared, it))
}

/// Ends a warning about the backups.
pub async fn acknowledge(
    State(shared): State<HttpState>,
    (axum::Extension(ConnectInfo(from)), axum::Extension(over_tls)): ClientInfo,
    headers: HeaderMap,
    Path(reason): Path<String>,
) -> Response {
    let done = async {
        authorize_encrypted(&shared, &headers, from, over_tls)?;
        let all = || Reason::all_with(|row| row.acknowledgement == Acknowledgement::InStore);
        let known = all().find(|it| reason == **it);
        let reason = known.ok_or_else(|| {
            let names: Vec<_> = all().map(Reason::as_str).collect();
            let message = format!("name one of {}", names.join(", "));
            refused(StatusCode::NOT_FOUND, "NoSuchReason", message)
        })?;
        let done = shared.stored_backups.acknowledge(reason.clone()).await;
        done.map_err(|it| refusal(&shared, &it))?;
        Ok(pretty_json(&json!({"acknowledged": reason})))
    };
    done.await.unwrap_or_else(|it| error_response(&shared, it))
}

fn describe(
    Archive {
        stored: archive,
        condition,
        entry,
        ..
    }: &Archive,
    is_own: bool,
) -> Value {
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
        "incomplete": name.is_incomplete || *condition == Condition::Incomplete,
        "damaged": *condition == Condition::Damaged,
        "leftOut": entry.as_ref().map_or(&[][..], |it| &it.left_out),
    })
}

fn refusal(shared: &HttpState, failure: &Failure) -> ErrorResponse {
    let (status, reason) = match failure {
        Failure::NotSet | Failure::Undecided(_) => (StatusCode::CONFLICT, "NoDestination"),
        Failure::NotActive => (StatusCode::CONFLICT, "NotActive"),
        Failure::Busy | Failure::Restoring => (StatusCode::CONFLICT, "Busy"),
        Failure::NoArchive => (StatusCode::NOT_FOUND, "NoSuchArchive"),
        Failure::Stalled | Failure::Store(_) => (StatusCode::BAD_GATEWAY, "StoreFailed"),
        Failure::Restore(error) => return restore_error(shared, error),
        Failure::Save(error) => return backup_error(error),
    };
    refused(status, reason, chain(failure))
}
