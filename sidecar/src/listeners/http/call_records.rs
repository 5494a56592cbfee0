//! `GET /v1/call-records/FILE`: the CDR, CEL or `queue_log` lines of all nodes. They say who called whom, so they are protected like a backup.

use std::net::SocketAddr;
use std::ops::Range;

use axum::Extension;
use axum::body::Body;
use axum::extract::{ConnectInfo, Path, RawQuery, State};
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse, Response};
use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use pbx_crds::copies::CopyLevel;
use pbx_replication::call_records::CallRecordsError;
use pbx_support::watch::Latest as _;

use super::HttpState;
use super::actions::{ErrorResponse, refused};
use super::backup::{authorize_encrypted, bad_query, error_response};
use super::server::OverTls;

/// The level of this node's replicated files, among which the other nodes' records are.
const COPY_LEVEL: HeaderName = HeaderName::from_static("pbx-ha-copy");

/// Streams the records.
pub async fn read(
    State(shared): State<HttpState>,
    (Extension(ConnectInfo(from)), Extension(over_tls)): (
        Extension<ConnectInfo<SocketAddr>>,
        Extension<OverTls>,
    ),
    headers: HeaderMap,
    Path(file): Path<String>,
    RawQuery(query): RawQuery,
) -> Response {
    let records = authorize_encrypted(&shared, &headers, from, over_tls)
        .and_then(|()| parse_period(query.as_deref().unwrap_or_default()))
        .and_then(|period| {
            let records = shared.call_records.read(&file, period);
            records.map_err(|error| not_found(&error))
        });
    match records {
        Ok(records) => {
            tracing::info!(%from, file, query, "audit: call records by HTTP");
            let report = shared.report.latest();
            let files = report.copies.iter().find(|copy| copy.name == "files");
            let level = files.map_or(CopyLevel::Current, |copy| copy.level);
            let headers = [
                (header::CONTENT_TYPE, "text/plain".to_owned()),
                (COPY_LEVEL, format!("{level:?}")),
            ];
            (headers, Body::from_stream(records)).into_response()
        }
        Err(refused) => error_response(&shared, refused),
    }
}

fn not_found(error: &CallRecordsError) -> ErrorResponse {
    let reason = match error {
        CallRecordsError::UnknownFile(_) => "NoSuchFile",
        CallRecordsError::NotCollected => "NotCollected",
    };
    refused(StatusCode::NOT_FOUND, reason, error.to_string())
}

fn parse_period(query: &str) -> Result<Range<Timestamp>, ErrorResponse> {
    let known = "the options are since and until, each a day (2026-12-01, UTC) or a time (2026-12-01T08:00:00Z)";
    let mut period = Timestamp::MIN..Timestamp::MAX;
    for option in query.split('&').filter(|option| !option.is_empty()) {
        let parsed = option.split_once('=');
        match parsed.map(|(name, value)| (name, parse_time(value))) {
            Some(("since", Some(time))) => period.start = time,
            Some(("until", Some(time))) => period.end = time,
            _ => return Err(bad_query(option, known)),
        }
    }
    Ok(period)
}

fn parse_time(text: &str) -> Option<Timestamp> {
    // The two characters of RFC 3339 that clients escape.
    let text = text.to_uppercase().replace("%3A", ":").replace("%2B", "+");
    if text.contains('T') {
        return text.parse().ok();
    }
    let day = text.parse::<Date>().ok()?.to_zoned(TimeZone::UTC).ok()?;
    Some(day.timestamp())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_period_has_days_or_times_with_an_offset() {
        let time = |text: &str| text.parse::<Timestamp>().unwrap();
        assert_eq!(
            parse_period("since=2026-12-01&until=2026-12-02T09%3a00:00%2B01:00").ok(),
            Some(time("2026-12-01T00:00:00Z")..time("2026-12-02T08:00:00Z"))
        );
        for query in ["since", "since=2026-12-01T08:00:00", "from=2026-12-01"] {
            assert!(parse_period(query).is_err(), "{query}");
        }
    }
}
