//! `POST /v1/actions/{action}`: cluster actions. They require the token, and each gets an audit line in the log.

use std::net::SocketAddr;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{ConnectInfo, Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use pbx_api::{Action, Refusal, Strategy};
use pbx_support::metrics::count_reason;
use serde::{Deserialize, Serialize};

use super::HttpState;

/// Details of an action; all may be left out, and so may the body.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
struct ActionParams {
    /// For a switchover: the node that is to become active.
    to: Option<String>,
    /// For a switchover: how calls are handled.
    strategy: Option<Strategy>,
}

#[derive(Serialize)]
struct JobStarted {
    job: u64,
}

/// The JSON body of an error response.
#[derive(Serialize)]
pub struct ErrorBody {
    /// Stable, for programs.
    pub reason: &'static str,
    /// The remedy, for people.
    pub message: String,
}

/// Begins an action: 202 and the number of its job, or why not.
pub async fn post_action(
    State(shared): State<HttpState>,
    Path(name): Path<String>,
    axum::Extension(ConnectInfo(from)): axum::Extension<ConnectInfo<SocketAddr>>,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let outcome = match authorize(&shared, &headers) {
        Ok(()) => match action(&name, &body) {
            Ok(action) => begin(&shared, action, from).await,
            Err(refused) => Err(refused),
        },
        Err(refused) => Err(refused),
    };
    match outcome {
        Ok(job) => {
            count_reason(&shared.metrics.actions, "Begun");
            (StatusCode::ACCEPTED, Json(JobStarted { job })).into_response()
        }
        Err((status, problem)) => {
            count_reason(&shared.metrics.actions, problem.reason);
            (status, Json(problem)).into_response()
        }
    }
}

/// An error response.
pub type ErrorResponse = (StatusCode, ErrorBody);

/// Builds an error response.
pub fn refused(
    status: StatusCode,
    reason: &'static str,
    message: impl Into<String>,
) -> ErrorResponse {
    let message = message.into();
    (status, ErrorBody { reason, message })
}

/// Checks the client's bearer token.
pub fn authorize(shared: &HttpState, headers: &HeaderMap) -> Result<(), ErrorResponse> {
    if !shared.token.is_set() {
        let message = "no token is configured: add the entry token to the cluster's Secret NAME-heartbeat, or set doors.tokenSecret (in a sidecar's file: doors.tokenFile)";
        return Err(refused(StatusCode::FORBIDDEN, "NoToken", message));
    }
    let header = headers.get(header::AUTHORIZATION);
    if header.is_some_and(|header| shared.token.is_bearer(header.as_bytes())) {
        return Ok(());
    }
    let message = "send the header Authorization: Bearer and the token";
    Err(refused(StatusCode::UNAUTHORIZED, "Unauthorized", message))
}

async fn begin(shared: &HttpState, action: Action, from: SocketAddr) -> Result<u64, ErrorResponse> {
    let who = format!("http {from}");
    let begun = shared.api.submit(action.clone(), who.clone()).await;
    tracing::info!(who, ?action, ?begun, "audit: an action by HTTP");
    begun.map_err(|refusal| {
        let status = match &refusal {
            Refusal::NoSuchNode(_) => StatusCode::NOT_FOUND,
            Refusal::NotPossible(_) | Refusal::Busy(_) => StatusCode::CONFLICT,
            Refusal::Ending => StatusCode::SERVICE_UNAVAILABLE,
        };
        refused(status, refusal.reason(), refusal.to_string())
    })
}

fn action(name: &str, body: &[u8]) -> Result<Action, ErrorResponse> {
    let params = if body.is_empty() {
        ActionParams::default()
    } else {
        serde_json::from_slice(body)
            .map_err(|error| refused(StatusCode::BAD_REQUEST, "BadBody", error.to_string()))?
    };
    let action = match name {
        "switchover" => {
            return Ok(Action::Switchover {
                to: params.to,
                strategy: params.strategy,
            });
        }
        "promote" => Action::Promote,
        "demote" => Action::Demote,
        "cancel-switchover" => Action::CancelSwitchover,
        "drill" => Action::Drill,
        "start" => Action::StartAsterisk,
        "stop" => Action::StopAsterisk,
        "restart" => Action::RestartAsterisk,
        "reload" => Action::ReloadAsterisk,
        "fence" => Action::Fence,
        "force" => Action::Force,
        "unfence" => Action::Unfence,
        "pause" => Action::Pause,
        "resume" => Action::Resume,
        _ => {
            let known = "switchover, promote, demote, cancel-switchover, drill, start, stop, restart, reload, fence, unfence, pause, resume";
            let message = format!("there is no action {name}: use one of {known}");
            return Err(refused(StatusCode::NOT_FOUND, "NoSuchAction", message));
        }
    };
    if params.to.is_some() || params.strategy.is_some() {
        let message = format!("{name} takes no details: to and strategy belong to a switchover");
        return Err(refused(StatusCode::BAD_REQUEST, "BadBody", message));
    }
    Ok(action)
}

#[cfg(test)]
#[path = "actions_sample_tests.rs"]
mod sample_tests;
