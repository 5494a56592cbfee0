//! The operator's API client: every call has a timeout, and failed watches are retried quickly.
//!
//! kube repeats a call that is answered with 429, 503 or 504, after the server's `Retry-After` or a backoff with jitter, until that timeout.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use kube::client::ClientBuilder;
use kube::runtime::utils::Backoff;
use kube::{Client, Config};
use pbx_crds::backoff;
use tower::timeout::TimeoutLayer;

/// Timeout for the headers of every response. A watch sends its headers at once, too.
const RESPONSE_HEADER_TIMEOUT: Duration = Duration::from_secs(10);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a minute, within which a watch always sends something. With the default of five minutes, a half-open connection to a killed API server
/// was seen to stall a reconcile for three minutes.
const READ_TIMEOUT: Duration = Duration::from_secs(75);
const MIN_RETRY_DELAY: Duration = Duration::from_millis(400);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(3);

/// Why the client could not be created.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// Neither a pod's ServiceAccount nor a kubeconfig.
    #[error("no configuration for the API server: run in a pod, or set KUBECONFIG")]
    Infer(#[source] kube::config::InferConfigError),
    /// The certificates or the token are unusable.
    #[error("cannot make a client of the API server")]
    Client(#[source] kube::Error),
}

/// A client from the pod's `ServiceAccount` or the kubeconfig.
pub async fn client() -> Result<Client, ApiError> {
    client_of(Config::infer().await.map_err(ApiError::Infer)?)
}

fn client_of(mut config: Config) -> Result<Client, ApiError> {
    config.default_retry = true;
    // Idle time must not count against the read timeout of the next request.
    config.reset_reader_on_write = true;
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.read_timeout = Some(READ_TIMEOUT);
    let builder = ClientBuilder::try_from(config).map_err(ApiError::Client)?;
    Ok(builder
        .with_layer(&TimeoutLayer::new(RESPONSE_HEADER_TIMEOUT))
        .build())
}

/// Between 75 and 125 % of `delay`, so that what failed together is not retried together.
pub fn jittered(delay: Duration) -> Duration {
    // Each `RandomState` has keys of its own.
    let percent = 75 + (RandomState::new().hash_one(()) % 51) as u32;
    delay * percent / 100
}

/// Backoff of a failed watch: doubles up to about three seconds. kube's default goes up to thirty, during which the status would miss a failover although
/// the API server is back. A handful of watches is no burden on the API server.
#[derive(Clone, Debug)]
pub struct WatchRetry(backoff::Backoff);

impl Default for WatchRetry {
    fn default() -> Self {
        Self(backoff::Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY))
    }
}

impl Iterator for WatchRetry {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(jittered(self.0.pause()))
    }
}

impl Backoff for WatchRetry {
    fn reset(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_about(delay: Option<Duration>, millis: u128) -> bool {
        (millis * 3 / 4..=millis * 5 / 4).contains(&delay.unwrap().as_millis())
    }

    #[test]
    fn a_watch_is_tried_again_in_about_three_seconds_and_soon_after_it_worked() {
        let mut retry = WatchRetry::default();
        for millis in [400, 800, 1600, 3000, 3000] {
            assert!(is_about(retry.next(), millis), "{millis}");
        }
        let first = retry.next();
        assert!(retry.by_ref().take(50).any(|delay| Some(delay) != first));
        retry.reset();
        assert!(is_about(retry.next(), 400));
    }

    #[tokio::test]
    async fn call_answered_with_429_is_repeated_after_the_time_that_the_server_asks_for() {
        pbx_pinned_tls::crypto_provider().install_default().ok();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let open_at = std::time::Instant::now() + Duration::from_secs(1);
        let (answers, mut answered) = tokio::sync::mpsc::channel(64);
        let answer = move || async move {
            let is_open = std::time::Instant::now() >= open_at;
            let code = if is_open { 200 } else { 429 };
            answers.send(code).await.unwrap();
            let code = hyper::StatusCode::from_u16(code).unwrap();
            (code, [("retry-after", "1")], "")
        };
        let router = axum::Router::new().fallback(answer);
        tokio::spawn(axum::serve(listener, router).into_future());
        let client = client_of(Config::new(url.parse().unwrap())).unwrap();
        let request = hyper::Request::get("/").body(Vec::new()).unwrap();
        client.request_text(request).await.unwrap();
        let mut codes = Vec::new();
        answered.recv_many(&mut codes, 64).await;
        assert!(codes == [429, 200] || codes == [200], "{codes:?}");
    }
}
