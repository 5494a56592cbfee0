//! A program's websocket. If it names a listed application, it gets its events from the hub, and its requests take the way of all others.

use axum::body::{Bytes, to_bytes};
use axum::extract::ws::{Message, WebSocket, WebSocketUpgrade};
use axum::extract::{FromRequestParts as _, Request};
use axum::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use axum::http::request::Parts;
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use futures::{SinkExt as _, StreamExt as _};
use pbx_ari_state::request::Request as AriRequest;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::hub_task::Subscription;
use super::{AriDoor, Failure, MAX_REQUEST_BYTES, MAX_RESPONSE_BYTES};
use crate::listeners::asterisk_http::{Refusal, Upstream};
use crate::listeners::http::ClientSocket;

/// A program's way to Asterisk, with the credentials that opened its websocket.
struct Session {
    door: AriDoor,
    upstream: Upstream,
    head: Parts,
    opening: AriRequest,
}

pub(super) async fn open(
    door: AriDoor,
    upstream: Upstream,
    request: Request,
) -> Result<Response, Refusal> {
    let (mut head, body) = request.into_parts();
    let opening = door.parse(&head, &[]);
    let names = opening.list("app").into_iter();
    let names: Vec<String> = names.map(|it| it.trim().into()).collect();
    let hub = door
        .hub
        .clone()
        .filter(|it| opening.segments() == ["events"] && it.has_any(&names));
    let Some(hub) = hub else {
        return upstream.pass(Request::from_parts(head, body)).await;
    };
    let upgrade = match WebSocketUpgrade::from_request_parts(&mut head, &()).await {
        Ok(upgrade) => upgrade,
        Err(rejection) => return Ok(rejection.into_response()),
    };
    let socket = head.extensions.get::<ClientSocket>().cloned();
    let has_all_events = opening.is_true("subscribeAll");
    let session = Session {
        door,
        upstream,
        head,
        opening,
    };
    // Asterisk gives a websocket to every user who may read.
    let ping = session
        .head_of(AriRequest::new("GET", &["asterisk", "ping"]))
        .ok_or(Refusal::Path)?;
    let checked = session
        .door
        .send(&session.upstream, &ping, Bytes::new())
        .await;
    let checked = checked.map_err(|_| Refusal::NoAnswer)?;
    if !checked.status().is_success() {
        return Ok(checked);
    }
    hub.register(names.clone()).await.ok_or(Refusal::NoAnswer)?;
    let upgrade = upgrade
        .protocols(["ari"])
        .max_message_size(MAX_REQUEST_BYTES)
        .read_buffer_size(4096);
    Ok(upgrade.on_upgrade(async move |websocket| {
        let mut has_closed = false;
        if let Some(subscription) = hub.attach(names, has_all_events).await {
            let mut permit = session.upstream.active_permit.clone();
            let serving = async { has_closed = session.serve(websocket, subscription).await };
            permit.run_while_active(serving).await;
        }
        socket.filter(|_| !has_closed).inspect(ClientSocket::reset);
    }))
}

impl Session {
    /// Returns whether the program has closed the websocket.
    async fn serve(&self, websocket: WebSocket, mut subscription: Subscription) -> bool {
        let (mut sink, mut stream) = websocket.split();
        let (responses, mut response_rx) = mpsc::channel(1);
        let writing = async {
            loop {
                let text = tokio::select! {
                    event = subscription.events.recv() => event?,
                    response = response_rx.recv() => response?,
                };
                sink.send(Message::text(text)).await.ok()?;
            }
        };
        // As in Asterisk, one request after the other.
        let reading = async {
            while let Some(Ok(message)) = stream.next().await {
                if let Message::Text(text) = message {
                    responses.send(self.answer(&text).await?).await.ok()?;
                }
            }
            Some(())
        };
        let closed: Option<()> = tokio::select! {
            ended = writing => ended,
            ended = reading => ended,
        };
        closed.is_some()
    }

    fn head_of(&self, mut request: AriRequest) -> Option<Parts> {
        let key = self.opening.get("api_key");
        request
            .parameters
            .extend(key.map(|it| ("api_key".into(), it)));
        let builder = Request::builder().method(&*request.method);
        let builder = builder.uri(format!("{}{}", self.door.root(), request.target()));
        let (mut head, ()) = builder.body(()).ok()?.into_parts();
        for name in [AUTHORIZATION, HOST] {
            head.headers
                .extend(self.head.headers.get(&name).map(|it| (name, it.clone())));
        }
        head.headers
            .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
        Some(head)
    }

    /// The `RESTResponse` to a `RESTRequest`; `None` if Asterisk's is lost.
    async fn answer(&self, text: &str) -> Option<String> {
        let message = serde_json::from_str(text).unwrap_or(Value::Null);
        let member = |name| message[name].as_str().unwrap_or_default();
        let mut request = AriRequest::parse(
            member("method"),
            member("uri"),
            member("content_type"),
            member("message_body").as_bytes(),
        );
        let pairs = message["query_strings"].as_array().into_iter().flatten();
        let pairs = pairs
            .filter_map(|it| Some((it["name"].as_str()?.into(), it["value"].as_str()?.into())));
        request.parameters.extend(pairs);
        let body = request.body_text().into();
        let response = match self
            .head_of(request)
            .filter(|_| member("type") == "RESTRequest")
        {
            None => StatusCode::BAD_REQUEST.into_response(),
            Some(head) => {
                let (door, upstream) = (self.door.clone(), self.upstream.clone());
                match tokio::spawn(async move { door.exchange(&upstream, head, body).await })
                    .await
                    .ok()?
                {
                    Ok(response) => response,
                    Err(Failure::Refused(_)) => StatusCode::SERVICE_UNAVAILABLE.into_response(),
                    Err(Failure::Lost) => return None,
                }
            }
        };
        let (head, body) = response.into_parts();
        let mut answer = json!({
            "type": "RESTResponse",
            "transaction_id": member("transaction_id"),
            "request_id": member("request_id"),
            "status_code": head.status.as_u16(),
            "reason_phrase": head.status.canonical_reason(),
            "uri": member("uri"),
            "timestamp": jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S%.3f+0000").to_string(),
            "application": self.opening.list("app").first(),
        });
        if super::text(&head.headers, &CONTENT_TYPE) == "application/json" {
            let body = to_bytes(body, MAX_RESPONSE_BYTES).await.ok()?;
            answer["content_type"] = "application/json".into();
            answer["message_body"] = String::from_utf8_lossy(&body).into();
        }
        Some(answer.to_string())
    }
}
