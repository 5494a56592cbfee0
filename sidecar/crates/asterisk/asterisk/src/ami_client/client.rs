//! Actions with a timeout each, several of which may be under way at once. They keep their order.
//!
//! None is sent before FullyBooted. After a lost connection, the outcome of an action that was sent is unknown; nothing is retried here.

use std::sync::Arc;
use std::time::Duration;

use pbx_support::suspension::timeout;
use tokio::sync::{mpsc, oneshot};

use super::answer::Response;
use super::codec;
use super::connection::{self, REQUESTS_LIMIT, Request};
use super::error::{AmiError, check_response};
use super::events::Events;
use super::pool::Pool;
use super::session::Login;

/// It has a session only while an action is unanswered.
#[derive(Debug)]
pub struct Ami {
    requests: mpsc::Sender<Request>,
    deadline: Duration,
    /// If it is for one run of Asterisk: a subscription that ends with that run.
    run: Option<Events>,
}

impl Ami {
    /// `deadline` is the timeout of each action, with a login if that is needed.
    pub(crate) fn new(pool: Arc<Pool>, login: Login, deadline: Duration) -> Self {
        let (requests, queue) = mpsc::channel(REQUESTS_LIMIT);
        tokio::spawn(connection::serve(pool, login, queue));
        Self {
            requests,
            deadline,
            run: None,
        }
    }

    /// Once `run` has ended, every action is [`AmiError::Lost`] and none reaches the next Asterisk.
    pub(crate) fn ending_with(self, run: Events) -> Self {
        let run = Some(run);
        Self { run, ..self }
    }

    /// Sends an action and waits for its answer, lists included. An answer of `Response: Error` is an error.
    pub async fn action(&self, name: &str, headers: &[(&str, &str)]) -> Result<Response, AmiError> {
        if self.run.as_ref().is_some_and(Events::has_ended) {
            return Err(AmiError::lost(name));
        }
        let id = codec::new_id();
        let bytes = codec::encode(name, &id, headers)?;
        let (answer, answered) = oneshot::channel();
        let exchange = async {
            let sent = self.requests.send(Request { id, bytes, answer }).await;
            sent.map_err(|_closed| AmiError::lost(name))?;
            answered.await.map_err(|_closed| AmiError::lost(name))?
        };
        let response = timeout(self.deadline, exchange).await;
        let response = response.map_err(|_elapsed| AmiError::timed_out(name, self.deadline))?;
        check_response(name, response?)
    }
}

#[cfg(test)]
#[path = "client_tests.rs"]
mod tests;
