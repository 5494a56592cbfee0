//! The backoff between attempts to open a stream to a peer.

use std::time::Duration;

use tokio::time::sleep;

use super::ChannelError;

const RETRY_FIRST: Duration = Duration::from_millis(50);
/// A node that returns waits this long for its data and for the list of calls.
const RETRY_MOST: Duration = Duration::from_secs(1);
/// A peer that does not know the stream costs a handshake each time.
const RETRY_OF_UNKNOWN: Duration = Duration::from_secs(3);

/// The growing pause between attempts to open a stream to a peer.
pub struct Retry(Duration);

impl Default for Retry {
    fn default() -> Self {
        Self(RETRY_FIRST)
    }
}

impl Retry {
    /// Lengthens the pause for a peer that does not know the stream.
    pub fn on_error(&mut self, error: &ChannelError) {
        if self.0 == RETRY_MOST && matches!(error, ChannelError::UnknownService(_)) {
            self.0 = RETRY_OF_UNKNOWN;
        }
    }

    /// Sleeps, and doubles the next pause.
    pub async fn wait(&mut self) {
        sleep(self.0).await;
        self.0 = (self.0 * 2).min(RETRY_MOST);
    }
}
