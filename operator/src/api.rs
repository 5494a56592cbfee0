//! The operator's API client: every call has a timeout, and failed watches are retried quickly.

use std::time::Duration;

use kube::client::ClientBuilder;
use kube::runtime::utils::Backoff;
use kube::{Client, Config};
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
    let mut config = Config::infer().await.map_err(ApiError::Infer)?;
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config.read_timeout = Some(READ_TIMEOUT);
    let builder = ClientBuilder::try_from(config).map_err(ApiError::Client)?;
    Ok(builder
        .with_layer(&TimeoutLayer::new(RESPONSE_HEADER_TIMEOUT))
        .build())
}

/// Backoff of a failed watch: doubles up to three seconds. kube's default goes up to thirty, during which the status would miss a failover although
/// the API server is back. A handful of watches is no burden on the API server.
#[derive(Clone, Debug)]
pub struct WatchRetry {
    next: Duration,
}

impl Default for WatchRetry {
    fn default() -> Self {
        Self {
            next: MIN_RETRY_DELAY,
        }
    }
}

impl Iterator for WatchRetry {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        let delay = self.next;
        self.next = (delay * 2).min(MAX_RETRY_DELAY);
        Some(delay)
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

    #[test]
    fn a_watch_is_tried_again_within_three_seconds_and_soon_after_it_worked() {
        let mut retry = WatchRetry::default();
        let delays: Vec<u128> = retry.by_ref().take(5).map(|one| one.as_millis()).collect();
        assert_eq!(delays, [400, 800, 1600, 3000, 3000]);
        retry.reset();
        assert_eq!(retry.next(), Some(MIN_RETRY_DELAY));
    }
}
