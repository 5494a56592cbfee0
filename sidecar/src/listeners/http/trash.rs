//! `GET /v1/trash`, `POST /v1/trash/restore`, `DELETE /v1/trash`: this node's trash, protected like a backup.

use std::path::PathBuf;

use axum::Extension;
use axum::extract::{ConnectInfo, RawQuery, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use jiff::Timestamp;
use pbx_backup::TrashError;
use pbx_crds::duration::ShortDuration;
use pbx_crds::error_chain::chain;
use pbx_replication::trash::Selection;
use pbx_support::metrics::count_reason;
use pbx_support::watch::Latest as _;

use super::HttpState;
use super::actions::{ErrorResponse, refused};
use super::backup::{
    ClientInfo, authorize_encrypted, bad_query, error_response, pretty_json, report_response,
    restore_error,
};

pub async fn list(
    State(shared): State<HttpState>,
    (Extension(ConnectInfo(from)), Extension(over_tls)): ClientInfo,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Response {
    let listed = async {
        authorize_encrypted(&shared, &headers, from, over_tls)?;
        let (selection, _) = parse_query(query.as_deref())?;
        tracing::info!(%from, ?selection, "audit: the trash is listed by HTTP");
        let listed = shared.backups.list_trash(selection).await;
        listed.map_err(|error| trash_error(&shared, &error))
    };
    match listed.await {
        Ok(listing) => pretty_json(&listing),
        Err(refused) => error_response(&shared, refused),
    }
}

/// Restores the chosen items at the active, whichever node is asked.
pub async fn restore(
    State(shared): State<HttpState>,
    (Extension(ConnectInfo(from)), Extension(over_tls)): ClientInfo,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Response {
    let restored = async {
        authorize_encrypted(&shared, &headers, from, over_tls)?;
        let (selection, replaces) = parse_query(query.as_deref())?;
        tracing::info!(%from, ?selection, replaces, "audit: a restore from the trash by HTTP");
        let active = shared.api.view.latest().active;
        let restored = shared
            .backups
            .restore_trash(selection, replaces, active)
            .await;
        restored.map_err(|error| trash_error(&shared, &error))
    };
    report_response(&shared, from, restored.await)
}

pub async fn empty(
    State(shared): State<HttpState>,
    (Extension(ConnectInfo(from)), Extension(over_tls)): ClientInfo,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Response {
    let emptied = async {
        authorize_encrypted(&shared, &headers, from, over_tls)?;
        if let Some(query) = query.filter(|query| !query.is_empty()) {
            return Err(bad_query(&query, "the trash is emptied as a whole"));
        }
        tracing::info!(%from, "audit: the trash is emptied by HTTP");
        let emptied = shared.backups.empty_trash().await;
        emptied.map_err(|error| trash_error(&shared, &error))
    };
    match emptied.await {
        Ok(()) => {
            count_reason(&shared.metrics.actions, "EmptyTrash");
            StatusCode::NO_CONTENT.into_response()
        }
        Err(refused) => error_response(&shared, refused),
    }
}

/// The selection, and whether newer items are replaced. A mistyped or repeated parameter is refused: it would restore more or less than was meant.
fn parse_query(query: Option<&str>) -> Result<(Selection, bool), ErrorResponse> {
    let query = query.unwrap_or_default();
    let time = |text: &str| {
        let known =
            "write a time as 2026-12-01T08:00:00Z, or how long ago it was, as 90m; write + as %2B";
        parse_time(text).ok_or_else(|| bad_query(query, known))
    };
    let (mut selection, mut replaces) = (Selection::default(), None);
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        let is_repeated = match (&*name, &*value) {
            ("path", path) if path.starts_with('/') => {
                selection.path.replace(PathBuf::from(path)).is_some()
            }
            ("key", key) if !key.is_empty() => selection.key.replace(key.into()).is_some(),
            ("since", text) => selection.since.replace(time(text)?).is_some(),
            ("until", text) => selection.until.replace(time(text)?).is_some(),
            ("replace", "true" | "false") => replaces.replace(value == "true").is_some(),
            _ => {
                let known = "choose by path=/var/spool/asterisk/monitor, key=CF, since=1h and until=10m; a restore also takes replace=true";
                return Err(bad_query(query, known));
            }
        };
        if is_repeated {
            return Err(bad_query(query, &format!("give {name} once")));
        }
    }
    Ok((selection, replaces == Some(true)))
}

fn parse_time(text: &str) -> Option<Timestamp> {
    match text.parse::<ShortDuration>() {
        Ok(ago) => Timestamp::now().checked_sub(ago.get()).ok(),
        Err(_) => text.parse().ok(),
    }
}

fn trash_error(shared: &HttpState, error: &TrashError) -> ErrorResponse {
    let (status, reason) = match error {
        TrashError::VoteOnly => (StatusCode::CONFLICT, "VoteOnly"),
        TrashError::Unreadable(_) => (StatusCode::INTERNAL_SERVER_ERROR, "Unreadable"),
        TrashError::NothingFound => (StatusCode::NOT_FOUND, "NothingFound"),
        TrashError::NoActive => (StatusCode::SERVICE_UNAVAILABLE, "NoActive"),
        TrashError::Forward(_) => (StatusCode::BAD_GATEWAY, "NotRestored"),
        TrashError::Restore(refusal) => return restore_error(shared, refusal),
    };
    refused(status, reason, chain(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_is_read_as_curl_encodes_it() {
        let query = "path=%2Fvar%2FB%C3%BCro+1&key=blacklist/%2B49&since=2026-12-01T09:00:00%2B01:00&replace=true";
        let expected = Selection {
            path: Some("/var/Büro 1".into()),
            key: Some("blacklist/+49".into()),
            since: "2026-12-01T08:00:00Z".parse().ok(),
            until: None,
        };
        assert_eq!(parse_query(Some(query)).ok(), Some((expected, true)));
    }

    #[test]
    fn a_mistyped_query_chooses_nothing() {
        for query in [
            "pth=/var",
            "path=monitor",
            "path=",
            "key=",
            "key=a&key=b",
            "since=1d",
            "replace=yes",
        ] {
            assert!(parse_query(Some(query)).is_err(), "{query}");
        }
    }
}
