//! Actions of a single caller, one at a time and without a task: for sensors and occasional queries.

use std::sync::Arc;

use super::answer::Response;
use super::error::AmiError;
use super::pool::Pool;
use super::session::{FullyBooted, Login};

/// It has a session only during an action, and closes that if the action is cancelled. The caller applies timeouts.
#[derive(Clone, Debug)]
pub struct SequentialAmi {
    pool: Arc<Pool>,
    login: Login,
}

impl SequentialAmi {
    pub(crate) fn new(pool: Arc<Pool>, login: Login) -> Self {
        Self { pool, login }
    }

    /// Sends an action and waits for its answer, lists included. An answer of `Response: Error` is an error.
    pub async fn action(&self, name: &str, headers: &[(&str, &str)]) -> Result<Response, AmiError> {
        let mut lease = self.pool.take(&self.login, FullyBooted::NotAwaited).await?;
        let answer = lease.session.action(name, headers).await;
        if matches!(answer, Ok(_) | Err(AmiError::Refused { .. })) {
            lease.give_back();
        }
        answer
    }
}
