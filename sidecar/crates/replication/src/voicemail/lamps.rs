//! Message-waiting indication: makes Asterisk recount a mailbox that the sidecar has changed.

use std::time::Duration;

use pbx_asterisk::Life;
use pbx_asterisk::ami_client::{AmiError, QuietAmi};
use pbx_support::clock::alarm::timeout;
use tokio::sync::{mpsc, watch};

use crate::disk::Place;

/// Asterisk counts all mailboxes before it answers.
const DEADLINE: Duration = Duration::from_secs(10);

/// The mailboxes that Asterisk must recount.
#[derive(Debug)]
pub enum Stale {
    /// A mailbox.
    One(Place),
    /// All mailboxes.
    All,
}

/// Makes the running Asterisk recount stale mailboxes. An Asterisk that starts later counts them itself.
pub async fn keep_right(asterisk: watch::Receiver<Option<Life>>, mut stale: mpsc::Receiver<Stale>) {
    let mut connection: Option<(u64, QuietAmi)> = None;
    while let Some(stale) = stale.recv().await {
        let life = asterisk.borrow().clone();
        let Some(life) = life else { continue };
        connection = connection.filter(|(number, _)| *number == life.number);
        match timeout(DEADLINE, refresh(&life, &mut connection, &stale)).await {
            // A refusal means that Asterisk has no voicemail module.
            Some(Ok(()) | Err(AmiError::Refused { .. })) => {}
            failed => {
                connection = None;
                let reason = failed.map_or("Deadline", |failed| {
                    failed.err().map_or("", |error| error.reason())
                });
                tracing::warn!(
                    reason,
                    "Asterisk did not count the messages of a mailbox anew: lamps of phones may be wrong until its next message"
                );
            }
        }
    }
}

/// Makes Asterisk recount all mailboxes after a bulk change; returns whether that succeeded.
pub async fn count_anew(life: &Life) -> bool {
    let counted = timeout(DEADLINE, refresh(life, &mut None, &Stale::All)).await;
    matches!(counted, Some(Ok(()) | Err(AmiError::Refused { .. })))
}

async fn refresh(
    life: &Life,
    connection: &mut Option<(u64, QuietAmi)>,
    stale: &Stale,
) -> Result<(), AmiError> {
    let (_, ami) = match connection {
        Some(connection) => connection,
        none => none.insert((life.number, life.configured.connect_sensor().await?)),
    };
    let headers = match stale {
        Stale::One(mailbox) => match mailbox.context_and_number() {
            Some((context, number)) => vec![("Context", context), ("Mailbox", number)],
            None => return Ok(()),
        },
        Stale::All => Vec::new(),
    };
    ami.action("VoicemailRefresh", &headers).await.map(drop)
}
