//! Connects the replica to one Asterisk process: reads and writes by AMI, sequentially.

use std::time::Duration;

use pbx_asterisk::BuiltConfig;
use pbx_asterisk::ami_client::{Ami, AmiError, SequentialAmi};
use pbx_asterisk::queue_log::QueueLog;
use pbx_crds::error_chain::chain;
use pbx_support::clock::coalescing_timer::timeout;
use pbx_support::clock::now;
use tokio::sync::mpsc;

use super::queries::{self, EPOCH_KEY, QueryResult, Write};
use super::replica::{Change, Step};
use super::runtime_state::{actions, stasis_device};

/// A page takes some milliseconds.
const AMI_TIMEOUT: Duration = Duration::from_secs(10);

/// A result or event from Asterisk.
pub enum AsteriskEvent {
    /// The answer to a [`Step::Read`].
    QueryResult(QueryResult),
    /// Whether a write succeeded. Also false after a failed read.
    Done(bool),
}

/// Serves one Asterisk process until the future is dropped.
pub async fn serve(
    configured: &BuiltConfig,
    mut steps: mpsc::Receiver<Step>,
    event_tx: mpsc::Sender<AsteriskEvent>,
) {
    let mut client = AsteriskClient {
        configured,
        reader: None,
        writer: None,
        queue_log: configured.queue_log(),
        has_logged_error: false,
    };
    while let Some(step) = steps.recv().await {
        let result = client.execute(step).await;
        if let Err(error) = &result {
            client.reader = None;
            client.writer = None;
            client.log_error_once(error);
        }
        if event_tx
            .send(result.unwrap_or(AsteriskEvent::Done(false)))
            .await
            .is_err()
        {
            return;
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("cannot query AstDB over AMI")]
    Ami(#[from] AmiError),
    #[error("Asterisk did not answer within {AMI_TIMEOUT:?}")]
    TimedOut,
    #[error("Asterisk could not run a command on its database: its log says why")]
    CommandFailed,
}

struct AsteriskClient<'a> {
    configured: &'a BuiltConfig,
    /// The connection for occasional queries.
    reader: Option<SequentialAmi>,
    /// The connection for bursts of commands.
    writer: Option<Ami>,
    queue_log: QueueLog,
    /// The failure has been logged.
    has_logged_error: bool,
}

impl AsteriskClient<'_> {
    async fn execute(&mut self, step: Step) -> Result<AsteriskEvent, StepError> {
        match step {
            Step::Read(position) => {
                let lines = timeout(AMI_TIMEOUT, self.query(&position.command())).await;
                let answer = queries::answer(&lines.ok_or(StepError::TimedOut)??);
                Ok(AsteriskEvent::QueryResult(
                    answer.ok_or(StepError::CommandFailed)?,
                ))
            }
            Step::Write(changes) => {
                self.write(&changes).await?;
                Ok(AsteriskEvent::Done(true))
            }
            Step::RecordEpoch(epoch) => {
                let epoch = epoch.to_string();
                let epoch_write = Write {
                    key: EPOCH_KEY,
                    value: Some(&epoch),
                    keeps_old_value: false,
                };
                self.run(&[epoch_write]).await?;
                Ok(AsteriskEvent::Done(true))
            }
            Step::Replicate(..) => Ok(AsteriskEvent::Done(false)),
        }
    }

    async fn query(&mut self, command: &str) -> Result<Vec<String>, AmiError> {
        let reader = match &mut self.reader {
            Some(reader) => reader,
            none => none.insert(self.configured.connect_sensor().await?),
        };
        let answer = reader.action("Command", &[("Command", command)]).await?;
        Ok(answer.message.all("Output").map(str::to_owned).collect())
    }

    async fn writer(&mut self) -> Result<&Ami, AmiError> {
        Ok(match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(self.configured.connect_without_events(AMI_TIMEOUT).await?),
        })
    }

    async fn write(&mut self, changes: &[Change]) -> Result<(), StepError> {
        for change in changes {
            let (before, value) = (change.before.as_deref(), change.value.as_deref());
            if let Some(device) = stasis_device(&change.key)
                && let Ok(mut ari) = self.configured.ari()
                && let Err(error) = ari.set_device_state(&device, value).await
            {
                tracing::warn!(device, error = %chain(&error), "cannot set a replicated device state: hints keep the old one");
            }
            for action in actions(&change.key, before, value) {
                let headers = action.headers.iter();
                let headers: Vec<_> = headers.map(|(name, value)| (*name, &**value)).collect();
                self.writer().await?;
                if let Some(ami) = &self.writer
                    && action.name.starts_with("Queue")
                {
                    self.queue_log.pause(ami).await;
                }
                match self.writer().await?.action(action.name, &headers).await {
                    // For example a queue that this node's files lack. The key is in the database regardless.
                    Err(error @ (AmiError::Refused { .. } | AmiError::Protocol { .. })) => {
                        tracing::debug!(key = %change.key, error = %chain(&error), "Asterisk refused the AMI action for a replicated key");
                    }
                    answer => drop(answer?),
                }
            }
        }
        if let Some(ami) = &self.writer {
            self.queue_log.resume(ami).await;
        }
        let writes = changes.iter().map(|change| Write {
            key: &change.key,
            value: change.value.as_deref(),
            keeps_old_value: change.keeps_old_value,
        });
        self.run(&writes.collect::<Vec<_>>()).await
    }

    async fn run(&mut self, writes: &[Write<'_>]) -> Result<(), StepError> {
        for command in queries::batch(writes, now().0) {
            let output = self.writer().await?.command(&command).await?;
            if !queries::is_complete(&output) {
                return Err(StepError::CommandFailed);
            }
        }
        Ok(())
    }

    fn log_error_once(&mut self, error: &StepError) {
        if !std::mem::replace(&mut self.has_logged_error, true) {
            tracing::warn!(
                error = %chain(error),
                "cannot replicate AstDB: retrying every second"
            );
        }
    }
}
