//! The flight recorder: what it holds now, and the copies that it has saved at changes of the role.

use std::convert::Infallible;
use std::io::ErrorKind;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use futures::Stream;
use tokio::sync::OwnedSemaphorePermit;

use super::HttpState;
use super::actions::ErrorBody;

/// The chunk size for sending a flight recording.
const CHUNK_BYTES: usize = 64 << 10;

/// `GET /debug/flight`.
pub async fn current(State(shared): State<HttpState>) -> Response {
    shared
        .recorder
        .download()
        .await
        .map_or_else(busy, recording)
}

/// `GET /debug/flights`, newest first.
pub async fn list(State(shared): State<HttpState>) -> Response {
    match shared.recorder.list_saved().await {
        Ok(flights) => Json(flights).into_response(),
        Err(error) => failure(&error),
    }
}

/// `GET /debug/flights/NAME`.
pub async fn saved(State(shared): State<HttpState>, Path(name): Path<String>) -> Response {
    match shared.recorder.download_saved(name).await {
        Some(Ok(file)) => recording(file),
        Some(Err(error)) => failure(&error),
        None => busy(),
    }
}

fn recording((bytes, permit): (Vec<u8>, OwnedSemaphorePermit)) -> Response {
    let head = [
        (header::CONTENT_TYPE, "application/octet-stream".to_owned()),
        (header::CONTENT_LENGTH, bytes.len().to_string()),
    ];
    (head, Body::from_stream(chunks(bytes.into(), permit))).into_response()
}

/// Streams in chunks, so that the permit is held until the reader has received nearly everything.
fn chunks(
    bytes: Bytes,
    permit: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Bytes, Infallible>> {
    futures::stream::unfold((bytes, permit), |(mut rest, permit)| async move {
        let chunk = rest.split_to(rest.len().min(CHUNK_BYTES));
        (!chunk.is_empty()).then(|| (Ok(chunk), (rest, permit)))
    })
}

fn busy() -> Response {
    (
        StatusCode::SERVICE_UNAVAILABLE,
        [(header::RETRY_AFTER, "1")],
        "a flight was taken just now, or two are being read: ask again in a second\n",
    )
        .into_response()
}

fn failure(error: &std::io::Error) -> Response {
    let (status, reason, message) = if error.kind() == ErrorKind::NotFound {
        let message = "there is no such recording: /debug/flights lists them";
        (StatusCode::NOT_FOUND, "NoSuchFile", message.to_owned())
    } else {
        let message = format!("cannot read the folder flights of recordDir: {error}");
        (StatusCode::INTERNAL_SERVER_ERROR, "Unreadable", message)
    };
    (status, Json(ErrorBody { reason, message })).into_response()
}
