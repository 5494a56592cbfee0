//! Reads and writes the database of one Asterisk process by AMI, sequentially.

use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::BuiltConfig;
use pbx_asterisk::ami_client::AmiError;
use pbx_asterisk::queue_log::QueueLog;
use pbx_crds::error_chain::chain;
use pbx_support::clock::now;
use pbx_support::suspension::timeout;

use super::action::Action;
use super::queries::{self, QueryResult, ReadPosition, Write};
use super::runtime_state::stasis_device;

/// A page takes some milliseconds.
const AMI_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("cannot query AstDB over AMI")]
    Ami(#[from] AmiError),
    #[error("Asterisk did not answer within {AMI_TIMEOUT:?}")]
    TimedOut,
    #[error("Asterisk could not run a command on its database: its log says why")]
    CommandFailed,
}

pub struct AsteriskClient {
    configured: Arc<BuiltConfig>,
    queue_log: QueueLog,
}

impl AsteriskClient {
    pub fn new(configured: Arc<BuiltConfig>) -> Self {
        Self {
            queue_log: configured.queue_log(),
            configured,
        }
    }

    pub async fn read(&mut self, position: ReadPosition) -> Result<QueryResult, ClientError> {
        let lines = timeout(AMI_TIMEOUT, self.query(&position.command())).await;
        queries::answer(&lines.map_err(|_elapsed| ClientError::TimedOut)??)
            .ok_or(ClientError::CommandFailed)
    }

    /// What the key has now.
    pub async fn value(&mut self, key: &str) -> Result<Option<String>, ClientError> {
        let lines = timeout(AMI_TIMEOUT, self.query(&queries::value_command(key))).await;
        let lines = lines.map_err(|_elapsed| ClientError::TimedOut)??;
        if !queries::is_complete(&lines) {
            return Err(ClientError::CommandFailed);
        }
        Ok(queries::value_in(&lines))
    }

    async fn query(&self, command: &str) -> Result<Vec<String>, AmiError> {
        let ami = self.configured.sequential_ami();
        let answer = ami.action("Command", &[("Command", command)]).await?;
        Ok(answer.message.all("Output").map(str::to_owned).collect())
    }

    /// Sends the actions, then writes the keys and commits them, with all that Asterisk has written before. Returns the [skipped](queries::skipped) writes.
    pub async fn write(
        &mut self,
        actions: &[Action],
        writes: &[Write<'_>],
    ) -> Result<Vec<usize>, ClientError> {
        let ami = self.configured.connect_without_events(AMI_TIMEOUT).await?;
        for write in writes {
            if let Some(device) = stasis_device(write.key)
                && let Ok(mut ari) = self.configured.ari()
                && let Err(error) = ari.set_device_state(&device, write.value).await
            {
                tracing::warn!(device, error = %chain(&error), "cannot set a replicated device state: hints keep the old one");
            }
        }
        for action in actions {
            if action.name.starts_with("Queue") {
                self.queue_log.pause(&ami).await;
            }
            let headers = action.headers.iter();
            let headers: Vec<_> = headers.map(|(name, value)| (*name, &**value)).collect();
            match ami.action(action.name, &headers).await {
                Err(error @ AmiError::Protocol { .. }) => {
                    tracing::warn!(action = action.name, error = %chain(&error), "a replicated key does not fit into an AMI action: it takes effect when Asterisk starts");
                }
                // For example a queue that this node's files lack. The key is in the database regardless.
                Err(error @ AmiError::Refused { .. }) => {
                    tracing::debug!(action = action.name, error = %chain(&error), "Asterisk refused the AMI action for a replicated key");
                }
                answer => drop(answer?),
            }
        }
        self.queue_log.resume(&ami).await;
        let mut skipped = Vec::new();
        for command in queries::batch(writes, now().0) {
            let lines = ami.command(&command).await?;
            if !queries::is_complete(&lines) {
                return Err(ClientError::CommandFailed);
            }
            skipped.extend(queries::skipped(&lines));
        }
        Ok(skipped)
    }
}
