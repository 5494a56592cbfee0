//! Has an Asterisk that is about to be killed write what it holds only in memory: AstDB's open transaction, and a batch of CDRs. An orderly exit would
//! write both, but hangs up the calls and takes a second.
//!
//! Asterisk acknowledges a key at once, and commits up to a second later (`db_sync_thread` in main/db.c). Once `database query` has ended that transaction,
//! SQLite commits each write before it returns. The thread begins a new transaction within a second, so the command is repeated until Asterisk has gone,
//! and nothing has to be undone if it stays. The thread then logs two warnings, since it finds nothing to commit.

use std::time::Duration;

use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};

use super::BuiltConfig;
use super::ami_client::{AmiError, SequentialAmi};

/// For the first commit; Asterisk serves meanwhile.
const START_TIMEOUT: Duration = Duration::from_secs(1);
/// A write can be lost only if Asterisk's thread wakes between the last repetition and the kill.
const REPEAT_INTERVAL: Duration = Duration::from_millis(1);
/// The kill follows within milliseconds, or the move was refused.
const REPEAT_TIME: Duration = Duration::from_secs(2);
/// Another thread writes a submitted batch, and nothing tells when it has finished.
const BATCH_WRITE_TIME: Duration = Duration::from_millis(500);
/// Longer than a move takes to update its successor (5 s) and to unregister the trunks.
const SUBMIT_TIME: Duration = Duration::from_secs(8);
const SUBMIT_INTERVAL: Duration = Duration::from_millis(10);

/// Why Asterisk's last writes may be lost.
#[derive(Debug, thiserror::Error)]
pub enum FlushError {
    /// It refuses AMI while it shuts down, and any command while it cannot write to /tmp.
    #[error("cannot send Asterisk a command")]
    Ami(#[from] AmiError),
    /// It or its disk is stalled.
    #[error("Asterisk did not commit within {START_TIMEOUT:?}")]
    TimedOut,
    /// Its disk is full, or another program has locked the database.
    #[error("Asterisk could not commit: its log says why")]
    NotCommitted,
}

/// How AstDB is committed.
#[derive(Clone, Copy)]
enum Commit {
    /// Each write by itself.
    EachWrite,
    /// Within Asterisk's transactions.
    Transaction,
}

impl Commit {
    /// The savepoint opens a transaction if there is none. After an error Asterisk reports success, but prints no row.
    fn command(self) -> &'static str {
        match self {
            Self::EachWrite => "database query \"SAVEPOINT s;COMMIT;SELECT 1 AS committed\"",
            Self::Transaction => {
                "database query \"SAVEPOINT s;COMMIT;BEGIN;SELECT 1 AS committed\""
            }
        }
    }

    async fn run(self, ami: &SequentialAmi) -> Result<(), FlushError> {
        let is_committed = prints(ami, self.command(), "committed").await?;
        if !is_committed {
            return Err(FlushError::NotCommitted);
        }
        Ok(())
    }
}

/// Returns once all that Asterisk has acknowledged is in AstDB's file, and keeps it so for the next two seconds.
pub async fn keep_flushed(built_config: &BuiltConfig) -> Result<(), FlushError> {
    let start = async {
        let ami = built_config.sequential_ami();
        // Any query wakes Asterisk's thread if that is idle, and it would undo the second commit at once.
        Commit::Transaction.run(&ami).await?;
        let has_batch = submit_cdrs(&ami).await;
        Commit::EachWrite.run(&ami).await?;
        Ok((ami, has_batch))
    };
    let started = timeout(START_TIMEOUT, start).await;
    let (ami, has_batch) = started.unwrap_or(Err(FlushError::TimedOut))?;
    spawn_local(timeout(REPEAT_TIME, async move {
        while Commit::EachWrite.run(&ami).await.is_ok() {
            if has_batch {
                submit_cdrs(&ami).await;
            }
            sleep(REPEAT_INTERVAL).await;
        }
    }));
    Ok(())
}

/// With `batch = yes` in cdr.conf, has Asterisk write the records that it has held back, by default for up to five minutes.
/// Goes on submitting for [`SUBMIT_TIME`]: calls end while a move waits, and a batch that is submitted just before the kill is not written in time.
pub async fn write_cdr_batch(built_config: &BuiltConfig) {
    let submit = async {
        let ami = built_config.sequential_ami();
        submit_cdrs(&ami).await.then_some(ami)
    };
    let Ok(Some(ami)) = timeout(START_TIMEOUT, submit).await else {
        return;
    };
    spawn_local(timeout(SUBMIT_TIME, async move {
        while submit_cdrs(&ami).await {
            sleep(SUBMIT_INTERVAL).await;
        }
    }));
    sleep(BATCH_WRITE_TIME).await;
}

/// Returns whether Asterisk writes CDRs in batches (`handle_cli_submit` in main/cdr.c).
async fn submit_cdrs(ami: &SequentialAmi) -> bool {
    matches!(prints(ami, "cdr submit", "Submitted").await, Ok(true))
}

async fn prints(ami: &SequentialAmi, command: &str, start: &str) -> Result<bool, AmiError> {
    let answer = ami.action("Command", &[("Command", command)]).await?;
    let mut lines = answer.message.all("Output");
    Ok(lines.any(|line| line.starts_with(start)))
}
