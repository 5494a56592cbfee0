//! Transactions over HTTP. `POST /v1/ami/actions` queues an action and returns its number. `GET /v1/ami/actions/{id}` returns its state and
//! answer; `?wait=30` waits up to that many seconds for it to end. `GET /v1/ami/actions` lists actions. A repeated request with the same
//! `Idempotency-Key` header does not run again. The hub's users log in with HTTP Basic and keep their AMI permissions; only the user who created
//! a record can read it.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, DefaultBodyLimit, Path, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Extension, Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pbx_support::watch::Latest as _;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;

use crate::hub::{FailedLogin, Readiness};
use crate::queue::{ListFilter, NewAction, Queue, QueueError, Record, State as RecordState};
use crate::user::{Credentials, User, Users};

/// The longest wait.
const WAIT_LIMIT: Duration = Duration::from_mins(1);
/// Leaves room for the largest action, 128 KiB.
const BODY_LIMIT_BYTES: usize = 256 << 10;
/// Carries the client's key for an action, which makes retries safe.
const KEY_HEADER: &str = "idempotency-key";
/// Delays the answer to a failed login, to slow down guessing.
const REFUSAL_DELAY: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Shared {
    queue: Queue,
    users: Users,
}

/// The client's address, if the server provides it.
type Peer = Option<Extension<ConnectInfo<SocketAddr>>>;

/// The body of a POST.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Request {
    action: String,
    /// A value is a string, a number, a boolean, or a list of these for a repeated header.
    #[serde(default)]
    headers: serde_json::Map<String, Value>,
}

#[derive(Serialize)]
struct Accepted {
    id: u64,
    state: RecordState,
}

#[derive(Serialize)]
struct Problem<'a> {
    reason: &'a str,
    message: String,
}

/// The routes, to be merged into a server.
pub fn router(queue: Queue, users: Users) -> Router {
    let shared = Shared { queue, users };
    Router::new()
        .route("/v1/ami/actions", post(create_action).get(list))
        .route("/v1/ami/actions/{id}", get(get_action))
        .layer(DefaultBodyLimit::max(BODY_LIMIT_BYTES))
        .with_state(shared)
}

/// `GET /readyz` of a hub that runs by itself: whether actions reach Asterisk, and why not.
pub fn readiness(state: watch::Receiver<Readiness>) -> Router {
    let handler = move || {
        let state = state.latest();
        std::future::ready(match state {
            Readiness::Ready => (StatusCode::OK, "ok\n".to_owned()),
            Readiness::Degraded(problem) => (StatusCode::OK, format!("ok, but {problem}\n")),
            Readiness::Unready(problem) => {
                (StatusCode::SERVICE_UNAVAILABLE, format!("{problem}\n"))
            }
        })
    };
    Router::new().route("/readyz", get(handler))
}

async fn create_action(
    State(shared): State<Shared>,
    peer: Peer,
    headers: HeaderMap,
    request: Result<Json<Request>, axum::extract::rejection::JsonRejection>,
) -> Response {
    let Some(user) = log_in(&shared.users, &headers, peer).await else {
        return unauthorized();
    };
    let request = match request {
        Ok(Json(request)) => request,
        Err(rejection) => return bad_action(rejection.body_text()),
    };
    let arrival = match arrival_of(&request, &user, &headers) {
        Ok(arrival) => arrival,
        Err(message) => return bad_action(message),
    };
    match shared.queue.enqueue_once(arrival).await {
        Ok(enqueued) => {
            let status = enqueued
                .known
                .map_or(StatusCode::ACCEPTED, |_| StatusCode::OK);
            let accepted = Accepted {
                id: enqueued.ids.first().copied().unwrap_or_default(),
                state: enqueued.known.unwrap_or(RecordState::Ready),
            };
            (status, Json(accepted)).into_response()
        }
        Err(error) => refused(&error),
    }
}

fn arrival_of(request: &Request, user: &User, headers: &HeaderMap) -> Result<NewAction, String> {
    let arrival = NewAction::new(lines_of(request)?, user.write)?.with_user(user);
    let mut keys = headers.get_all(KEY_HEADER).iter();
    match (keys.next(), keys.next()) {
        (None, _) => Ok(arrival),
        (Some(key), None) => {
            let key = key.to_str();
            arrival.with_key(key.map_err(|_| "Idempotency-Key: write it in ASCII")?)
        }
        _ => Err("Idempotency-Key: stands there twice: give one".to_owned()),
    }
}

async fn list(State(shared): State<Shared>, uri: Uri, peer: Peer, headers: HeaderMap) -> Response {
    let Some(user) = log_in(&shared.users, &headers, peer).await else {
        return unauthorized();
    };
    let filter = match ListFilter::parse(&user.name, uri.query().unwrap_or_default()) {
        Ok(filter) => filter,
        Err(message) => return problem(StatusCode::BAD_REQUEST, "BadFilter", message),
    };
    match shared.queue.list(filter).await {
        Ok(entries) => Json(entries).into_response(),
        Err(error) => refused(&error),
    }
}

async fn get_action(
    State(shared): State<Shared>,
    Path(id): Path<u64>,
    uri: Uri,
    peer: Peer,
    headers: HeaderMap,
) -> Response {
    let Some(user) = log_in(&shared.users, &headers, peer).await else {
        return unauthorized();
    };
    let wait = match wait_in(&uri) {
        Ok(wait) => wait,
        Err(message) => return bad_action(message),
    };
    match look_up(&shared.queue, id, &user, wait).await {
        Ok(Some(record)) => Json(record).into_response(),
        Ok(None) => problem(
            StatusCode::NOT_FOUND,
            "NoSuchAction",
            format!(
                "{} has no action {id}: it never was, is another user's, or ended more than a day ago",
                user.name
            ),
        ),
        Err(error) => refused(&error),
    }
}

fn wait_in(uri: &Uri) -> Result<Option<Duration>, String> {
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let Some(value) = parameters.find_map(|parameter| parameter.strip_prefix("wait=")) else {
        return Ok(None);
    };
    let seconds = value.trim_end_matches('s').parse();
    let seconds =
        seconds.map_err(|_| format!("wait={value}: write whole seconds, such as wait=30"))?;
    Ok(Some(Duration::from_secs(seconds).min(WAIT_LIMIT)))
}

async fn look_up(
    queue: &Queue,
    id: u64,
    user: &User,
    wait: Option<Duration>,
) -> Result<Option<Record>, QueueError> {
    // Check ownership before waiting, or the delay would reveal when another user's action ends.
    let found = queue.get(id, false).await?;
    let Some(record) = found.filter(|record| record.is_readable_by(user)) else {
        return Ok(None);
    };
    let Some(wait) = wait.filter(|_| !record.state.is_final()) else {
        return Ok(Some(record));
    };
    match tokio::time::timeout(wait, queue.get(id, true)).await {
        Ok(found) => found,
        Err(_) => queue.get(id, false).await,
    }
}

async fn log_in(users: &Users, headers: &HeaderMap, peer: Peer) -> Option<Arc<User>> {
    let peer: Option<IpAddr> = peer.map(|Extension(ConnectInfo(address))| address.ip());
    let credentials = basic(headers);
    let user = credentials.as_ref().and_then(|(name, secret)| {
        users.authenticate(name, Credentials::Secret(secret.as_bytes()), peer)
    });
    // Without the client's address `permit` cannot be checked, so a user that has it is refused.
    let user = user.filter(|user| peer.is_some() || user.permit.is_empty());
    if user.is_none() {
        if let (Some((name, _)), Some(_)) = (&credentials, peer) {
            FailedLogin::named(peer, name).log();
        }
        tokio::time::sleep(REFUSAL_DELAY).await;
    }
    user
}

fn basic(headers: &HeaderMap) -> Option<(String, String)> {
    let value = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let encoded = value
        .strip_prefix("Basic ")
        .or_else(|| value.strip_prefix("basic "))?;
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (name, secret) = decoded.split_once(':')?;
    Some((name.to_owned(), secret.to_owned()))
}

fn lines_of(request: &Request) -> Result<Vec<String>, String> {
    let mut lines = vec![format!("Action: {}", request.action)];
    for (name, value) in &request.headers {
        let values = match value {
            Value::Array(values) => values.as_slice(),
            one => std::slice::from_ref(one),
        };
        if name.is_empty() || name.contains(':') {
            return Err(format!("header {name:?}: a name has no colon in it"));
        }
        for value in values {
            let text = match value {
                Value::String(text) => text.clone(),
                Value::Number(number) => number.to_string(),
                Value::Bool(yes) => yes.to_string(),
                _ => return Err(format!("header {name:?}: write its value as text")),
            };
            lines.push(format!("{name}: {text}"));
        }
    }
    Ok(lines)
}

fn bad_action(message: String) -> Response {
    problem(StatusCode::BAD_REQUEST, "BadAction", message)
}

fn refused(error: &QueueError) -> Response {
    let status = match error {
        QueueError::KeyInUse { .. } => StatusCode::UNPROCESSABLE_ENTITY,
        QueueError::Full | QueueError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
    };
    problem(status, error.reason(), error.to_string())
}

fn unauthorized() -> Response {
    let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"ami\"")];
    let message = "log in as a user of the hub, by HTTP Basic".to_owned();
    let answer = problem(StatusCode::UNAUTHORIZED, "Unauthorized", message);
    (challenge, answer).into_response()
}

fn problem(status: StatusCode, reason: &str, message: String) -> Response {
    (status, Json(Problem { reason, message })).into_response()
}

#[cfg(test)]
#[path = "http_sample_tests.rs"]
mod sample_tests;
