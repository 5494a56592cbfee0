//! The backoff between attempts to open a stream to a peer.

use std::time::Duration;

use tokio::time::sleep;

use super::PeerStreamError;

const MIN_BACKOFF: Duration = Duration::from_millis(50);
/// A node that returns waits this long for its data and for the list of calls.
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// A peer that does not know the stream costs a handshake each time.
const UNKNOWN_SERVICE_BACKOFF: Duration = Duration::from_secs(3);

/// The growing pause between attempts to open a stream to a peer.
pub struct Backoff(Duration);

impl Default for Backoff {
    fn default() -> Self {
        Self(MIN_BACKOFF)
    }
}

impl Backoff {
    /// Lengthens the pause for a peer that does not know the stream.
    pub fn on_error(&mut self, error: &PeerStreamError) {
        if self.0 == MAX_BACKOFF && matches!(error, PeerStreamError::UnknownService(_)) {
            self.0 = UNKNOWN_SERVICE_BACKOFF;
        }
    }

    /// Sleeps, and doubles the next pause.
    pub async fn wait(&mut self) {
        sleep(self.0).await;
        self.0 = (self.0 * 2).min(MAX_BACKOFF);
    }
}
