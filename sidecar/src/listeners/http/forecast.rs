//! `GET /v1/switchover`: what a switchover would do. The active answers, whichever node is asked.

use std::time::Duration;

use axum::Json;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use pbx_api::forecast::Forecast;
use pbx_support::watch::Latest as _;
use tokio::sync::oneshot;

use super::actions::{ErrorResponse, refused};
use super::backup::{bad_query, pretty_json};
use super::{HttpState, forward};
use crate::switchover::{ForecastQuestion, ForecastRequest};

/// The route needs no token, and has Asterisk list its channels: so one is answered at a time, with this pause after it.
const PAUSE: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(4);

pub async fn forecast(State(shared): State<HttpState>, request: Request) -> Response {
    let answered = async {
        let question = parse_query(request.uri().query().unwrap_or_default())?;
        let view = shared.api.view.latest();
        let active = view.active.ok_or_else(|| {
            refused(
                StatusCode::SERVICE_UNAVAILABLE,
                "NoActive",
                "no node is active",
            )
        })?;
        if active != view.own {
            return forward::to_seat(&shared.api, active, request).await;
        }
        let forecast = tokio::time::timeout(TIMEOUT, ask_controller(&shared, question)).await;
        let busy = || {
            refused(
                StatusCode::SERVICE_UNAVAILABLE,
                "Busy",
                "the calls were not counted in time: ask again",
            )
        };
        Ok(pretty_json(&forecast.ok().flatten().ok_or_else(busy)?))
    };
    answered
        .await
        .unwrap_or_else(|(status, body)| (status, Json(body)).into_response())
}

async fn ask_controller(shared: &HttpState, question: ForecastQuestion) -> Option<Forecast> {
    let controller = shared.forecasts.clone().lock_owned().await;
    // A task of its own keeps the pause, also if the client leaves.
    let (to_client, forecast) = oneshot::channel();
    tokio::spawn(async move {
        let (reply, answer) = oneshot::channel();
        let _ = controller.send(ForecastRequest { question, reply }).await;
        let _ = to_client.send(answer.await.ok());
        tokio::time::sleep(PAUSE).await;
    });
    forecast.await.ok()?
}

fn parse_query(query: &str) -> Result<ForecastQuestion, ErrorResponse> {
    let unknown = || {
        bad_query(
            query,
            "the options are to=NODE, strategy=Immediate, Drain, WhenIdle or Move, and drill=true",
        )
    };
    let mut question = ForecastQuestion::default();
    for (name, value) in form_urlencoded::parse(query.as_bytes()) {
        match (&*name, &*value) {
            ("to", node) => question.to = Some(node.into()),
            ("strategy", strategy) => {
                question.strategy =
                    serde_json::from_value(strategy.into()).map_err(|_| unknown())?;
            }
            ("drill", "true") => question.is_drill = true,
            _ => return Err(unknown()),
        }
    }
    Ok(question)
}
