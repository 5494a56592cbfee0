//! Connects the replica to one Asterisk process: reads and writes by AMI, sequentially.

use std::time::Duration;

use pbx_asterisk::Configured;
use pbx_asterisk::ami_client::{Ami, AmiError, QuietAmi};
use pbx_crds::error_chain::chain;
use pbx_support::clock::alarm::timeout;
use pbx_support::clock::now;
use tokio::sync::mpsc;

use super::families::{Live, live};
use super::members::{self, Action};
use super::queries::{self, Answer, MARK, Write};
use super::replica::{Change, Step};

/// A page takes some milliseconds.
const DEADLINE: Duration = Duration::from_secs(10);

/// A result or event from Asterisk.
pub enum Heard {
    /// The answer to a [`Step::Read`].
    Answer(Answer),
    /// Whether a write succeeded. Also false after a failed read.
    Done(bool),
}

/// Serves one Asterisk process until the future is dropped.
pub async fn serve(
    configured: &Configured,
    mut work: mpsc::Receiver<Step>,
    heard: mpsc::Sender<Heard>,
) {
    let mut shell = Shell {
        configured,
        asker: None,
        writer: None,
        has_complained: false,
    };
    while let Some(step) = work.recv().await {
        let done = shell.take(step).await;
        if let Err(error) = &done {
            shell.asker = None;
            shell.writer = None;
            shell.complain(error);
        }
        if heard
            .send(done.unwrap_or(Heard::Done(false)))
            .await
            .is_err()
        {
            return;
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum StepError {
    #[error("cannot ask Asterisk about its database")]
    Ask(#[from] AmiError),
    #[error("Asterisk did not answer within {DEADLINE:?}")]
    Late,
    #[error("Asterisk could not run a command on its database: its log says why")]
    NotDone,
}

struct Shell<'a> {
    configured: &'a Configured,
    /// The connection for occasional queries.
    asker: Option<QuietAmi>,
    /// The connection for bursts of commands.
    writer: Option<Ami>,
    /// The failure has been logged.
    has_complained: bool,
}

impl Shell<'_> {
    async fn take(&mut self, step: Step) -> Result<Heard, StepError> {
        match step {
            Step::Read(position) => {
                let lines = timeout(DEADLINE, self.ask(&position.question())).await;
                let answer = queries::answer(&lines.ok_or(StepError::Late)??);
                Ok(Heard::Answer(answer.ok_or(StepError::NotDone)?))
            }
            Step::Write(changes) => {
                self.write(&changes).await?;
                Ok(Heard::Done(true))
            }
            Step::Mark(epoch) => {
                let epoch = epoch.to_string();
                let mark = Write {
                    key: MARK,
                    value: Some(&epoch),
                    keeps: false,
                };
                self.run(&[mark]).await?;
                Ok(Heard::Done(true))
            }
            Step::Tell(..) => Ok(Heard::Done(false)),
        }
    }

    async fn ask(&mut self, command: &str) -> Result<Vec<String>, AmiError> {
        let asker = match &mut self.asker {
            Some(asker) => asker,
            none => none.insert(self.configured.connect_sensor().await?),
        };
        let answer = asker.action("Command", &[("Command", command)]).await?;
        Ok(answer.message.all("Output").map(str::to_owned).collect())
    }

    async fn writer(&mut self) -> Result<&Ami, AmiError> {
        Ok(match &mut self.writer {
            Some(writer) => writer,
            none => none.insert(self.configured.connect_quietly(DEADLINE).await?),
        })
    }

    async fn write(&mut self, changes: &[Change]) -> Result<(), StepError> {
        for change in changes {
            for action in actions(change) {
                let headers = action.headers.iter();
                let headers: Vec<_> = headers.map(|(name, value)| (*name, &**value)).collect();
                match self.writer().await?.action(action.name, &headers).await {
                    // For example a queue that this node's files lack. The key is in the database regardless.
                    Err(error @ (AmiError::Refused { .. } | AmiError::Speak { .. })) => {
                        tracing::debug!(key = %change.key, error = %chain(&error), "a running Asterisk does not take this");
                    }
                    answer => drop(answer?),
                }
            }
        }
        let writes = changes.iter().map(|change| Write {
            key: &change.key,
            value: change.value.as_deref(),
            keeps: change.keeps,
        });
        self.run(&writes.collect::<Vec<_>>()).await
    }

    async fn run(&mut self, writes: &[Write<'_>]) -> Result<(), StepError> {
        for command in queries::batch(writes, now().0) {
            let printed = self.writer().await?.command(&command).await?;
            if !queries::is_complete(&printed) {
                return Err(StepError::NotDone);
            }
        }
        Ok(())
    }

    fn complain(&mut self, error: &StepError) {
        if !std::mem::replace(&mut self.has_complained, true) {
            tracing::warn!(
                error = %chain(error),
                "what people saved in Asterisk's database is not copied for now: it is tried again every second"
            );
        }
    }
}

/// The AMI actions that a running Asterisk needs in addition to the database write.
fn actions(change: &Change) -> Vec<Action> {
    let value = change.value.as_deref();
    match live(&change.key) {
        Some(Live::Members(queue)) => {
            let before = change.before.as_deref().unwrap_or_default();
            members::changes(queue, before, value.unwrap_or_default())
        }
        Some(Live::State(function, name)) => {
            let set = |value: &str| Action {
                name: "Setvar",
                headers: vec![
                    ("Variable", format!("{function}{name})")),
                    ("Value", value.to_owned()),
                ],
            };
            value.map(set).into_iter().collect()
        }
        None => Vec::new(),
    }
}
