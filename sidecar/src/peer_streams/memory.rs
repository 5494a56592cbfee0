//! Before a planned move, gives the standbys the [`Memory`] of the active's Asterisk. The successor may not be chosen yet, so each gets it.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use pbx_api::View;
use pbx_asterisk::upkeep::{Memory, Request};
use pbx_crds::report::VOTER;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Dialer, Incoming, Service};
use pbx_support::watch::Latest as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

/// How long a move waits for that, while Asterisk serves.
pub const CARRY_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_BYTES: usize = 4 << 20;

/// The active's end.
pub async fn send(
    mut requests: mpsc::Receiver<oneshot::Sender<()>>,
    upkeep: mpsc::Sender<Request>,
    view: watch::Receiver<Arc<View>>,
    dialer: Dialer,
) {
    while let Some(_done) = requests.recv().await {
        let view = view.latest();
        let carry = async {
            let (answer, memory) = oneshot::channel();
            upkeep.send(Request::Read(answer)).await.ok()?;
            let memory = memory.await.ok().filter(|it| !it.is_empty())?;
            let json = serde_json::to_vec(&memory).ok()?;
            let standbys = view.nodes.iter().enumerate().filter(|(seat, node)| {
                let has_asterisk = node.report.as_ref().is_some_and(|it| it.detail != VOTER);
                *seat != view.own && node.is_up && has_asterisk
            });
            Some(join_all(standbys.map(|(seat, _)| send_to(&dialer, seat, &json))).await)
        };
        match timeout(CARRY_TIMEOUT, carry).await {
            Ok(answers) if answers.iter().flatten().all(|is_taken| *is_taken) => {}
            _ => tracing::warn!(
                "a standby may lack the global variables and the pauses of queues' static members"
            ),
        }
    }
}

/// Returns whether that standby has answered.
async fn send_to(dialer: &Dialer, seat: usize, json: &[u8]) -> bool {
    let Ok(mut stream) = dialer.open(seat, Service::Memory).await else {
        return false;
    };
    write_message(&mut stream, json).await.is_ok()
        && matches!(read_message(&mut stream, 0).await, Ok(Some(_)))
}

/// A standby's end. Its answer is an empty message.
pub async fn receive(mut incoming: mpsc::Receiver<Incoming>, upkeep: mpsc::Sender<Request>) {
    while let Some(Incoming { mut stream, .. }) = incoming.recv().await {
        let take = async {
            let json = read_message(&mut stream, MAX_BYTES).await.ok()??;
            let memory: Memory = serde_json::from_slice(&json).ok()?;
            let (done, written) = oneshot::channel();
            upkeep.send(Request::Write(memory, done)).await.ok()?;
            let _ = written.await;
            write_message(&mut stream, &[]).await.ok()
        };
        let _ = timeout(CARRY_TIMEOUT, take).await;
    }
}
