//! Message-waiting indication: makes Asterisk recount a mailbox that the sidecar has changed.

use std::time::Duration;

use pbx_asterisk::AsteriskProcess;
use pbx_asterisk::ami_client::AmiError;
use pbx_support::clock::coalescing_timer::{sleep, timeout};
use pbx_support::role::RoleState;
use pbx_support::watch::Latest as _;
use tokio::sync::{mpsc, watch};

use crate::disk::RawPath;

/// Asterisk counts all mailboxes before it answers.
const AMI_TIMEOUT: Duration = Duration::from_secs(10);

/// All mailboxes are recounted this long after a promotion, when the recovered calls are back.
const PROMOTION_DELAY: Duration = Duration::from_secs(1);
/// Mailboxes that wait to be recounted.
const QUEUE_CAPACITY: usize = 64;

/// The mailboxes that Asterisk must recount.
#[derive(Debug)]
pub enum MwiRefresh {
    /// A mailbox.
    Mailbox(RawPath),
    /// All mailboxes.
    All,
}

/// Starts the task that makes the running Asterisk recount stale mailboxes. An Asterisk that starts later counts them itself.
pub fn start(
    asterisk: watch::Receiver<Option<AsteriskProcess>>,
    role: watch::Receiver<RoleState>,
) -> mpsc::Sender<MwiRefresh> {
    let (requests, request_rx) = mpsc::channel(QUEUE_CAPACITY);
    tokio::spawn(run(asterisk, request_rx));
    tokio::spawn(refresh_after_promotion(role, requests.clone()));
    requests
}

/// On a shared volume nothing tells a standby's Asterisk of new messages.
async fn refresh_after_promotion(
    mut role: watch::Receiver<RoleState>,
    requests: mpsc::Sender<MwiRefresh>,
) {
    while role.wait_for(|role| role.is_active).await.is_ok() {
        sleep(PROMOTION_DELAY).await;
        let _ = requests.send(MwiRefresh::All).await;
        if role.wait_for(|role| !role.is_active).await.is_err() {
            return;
        }
    }
}

async fn run(
    asterisk: watch::Receiver<Option<AsteriskProcess>>,
    mut request: mpsc::Receiver<MwiRefresh>,
) {
    while let Some(request) = request.recv().await {
        let process = asterisk.latest();
        let Some(process) = process else { continue };
        match timeout(AMI_TIMEOUT, refresh(&process, &request)).await {
            // A refusal means that Asterisk has no voicemail module.
            Some(Ok(()) | Err(AmiError::Refused { .. })) => {}
            failed => {
                let reason = failed.map_or("Deadline", |failed| {
                    failed.err().map_or("", |error| error.reason())
                });
                tracing::warn!(
                    reason,
                    "cannot refresh MWI: it may be wrong until the mailbox's next message"
                );
            }
        }
    }
}

/// Makes Asterisk recount all mailboxes after a bulk change; returns whether that succeeded.
pub async fn refresh_all_mwi(process: &AsteriskProcess) -> bool {
    let result = timeout(AMI_TIMEOUT, refresh(process, &MwiRefresh::All)).await;
    matches!(result, Some(Ok(()) | Err(AmiError::Refused { .. })))
}

async fn refresh(process: &AsteriskProcess, request: &MwiRefresh) -> Result<(), AmiError> {
    let ami = process.built_config.sequential_ami();
    let headers = match request {
        MwiRefresh::Mailbox(mailbox) => match mailbox.context_and_number() {
            Some((context, number)) => vec![("Context", context), ("Mailbox", number)],
            None => return Ok(()),
        },
        MwiRefresh::All => Vec::new(),
    };
    ami.action("VoicemailRefresh", &headers).await.map(drop)
}
