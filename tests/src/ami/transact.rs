//! A client for the hub's HTTP transaction API.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{AmiHubFixture, HTTP, HUB, SECRET};

/// Submits an action with an optional idempotency key. Returns the response's status and body.
pub fn submit(stand: &AmiHubFixture, body: &str, key: Option<&str>) -> Result<(u16, Value)> {
    stand.run(|| submit_in_namespace(body, key))?
}

/// Like `submit`, for a thread that is already in the hub's namespace.
pub(super) fn submit_in_namespace(body: &str, key: Option<&str>) -> Result<(u16, Value)> {
    let mut request = ureq::post(format!("http://{HTTP}/v1/ami/actions"))
        .header("Authorization", authorization())
        .header("Content-Type", "application/json");
    if let Some(key) = key {
        request = request.header("Idempotency-Key", key);
    }
    let request = request.config().http_status_as_error(false).build();
    let mut answer = request.send(body).context("hand an action in")?;
    let text = answer.body_mut().read_to_string();
    let text = text.context("read the answer to an action")?;
    let value = serde_json::from_str(&text).with_context(|| format!("read {text}"))?;
    Ok((answer.status().as_u16(), value))
}

/// Fetches `/v1/ami/actions` with `place` appended, such as `/7?wait=30` or `?state=failed`.
pub fn ask(stand: &AmiHubFixture, place: &str) -> Result<Value> {
    let text = stand.run(|| -> Result<String> {
        let mut answer = ureq::get(format!("http://{HTTP}/v1/ami/actions{place}"))
            .header("Authorization", authorization())
            .call()
            .with_context(|| format!("ask for {place}"))?;
        let text = answer.body_mut().read_to_string();
        text.with_context(|| format!("ask for {place}"))
    })??;
    serde_json::from_str(&text).with_context(|| format!("read {text}"))
}

/// Submits an action and waits for its final state.
pub fn transact(stand: &AmiHubFixture, body: &str) -> Result<Value> {
    let (status, answer) = submit(stand, body, None)?;
    ensure!(status == 202, "{status}: {answer}");
    ask(stand, &format!("/{}?wait=30", answer["id"]))
}

fn authorization() -> String {
    use base64::Engine as _;
    let pair = format!("{}:{SECRET}", HUB.user);
    let encoded = base64::engine::general_purpose::STANDARD.encode(pair);
    format!("Basic {encoded}")
}
