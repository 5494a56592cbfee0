//! A listener's entire interface to the sidecar.

use std::sync::Arc;

use pbx_peer::stream::Dialer;
use tokio::sync::{broadcast, mpsc, oneshot, watch};

use crate::job::{Action, Job, Refusal, Request};
use crate::view::View;

/// How many job updates a listener may lag behind before it misses some.
pub const JOB_UPDATES_CAPACITY: usize = 64;

/// A listener's side of the sidecar. Cheap to clone.
#[derive(Clone)]
pub struct ApiContext {
    /// The cluster state to show to clients.
    pub view: watch::Receiver<Arc<View>>,
    /// The queue of requested actions.
    pub requests: mpsc::Sender<Request>,
    /// Broadcasts every change of a job.
    pub jobs: broadcast::Sender<Arc<Job>>,
    /// Opens streams to the other nodes' listeners.
    pub dialer: Dialer,
}

impl ApiContext {
    /// Requests `action` on behalf of `who`, and returns the number of the job that was started.
    pub async fn submit(&self, action: Action, who: String) -> Result<u64, Refusal> {
        let (reply, answer) = oneshot::channel();
        let request = Request { action, who, reply };
        if self.requests.try_send(request).is_err() {
            return Err(Refusal::NotPossible(
                "too many actions are asked for at once: ask again in a second".into(),
            ));
        }
        answer.await.unwrap_or(Err(Refusal::Ending))
    }
}
