//! Requests to bring a peer up to date at once, before a planned move and before a node ends.

use futures::future::join_all;
use tokio::sync::{mpsc, oneshot};

/// A node makes one move at a time; the rest is for requests whose caller has given up.
pub const QUEUE_CAPACITY: usize = 4;

/// Look for changes at once, and answer when a peer has durably all that this node has. There is no time limit: the caller drops its receiver.
#[derive(Debug)]
pub struct SyncRequest {
    /// The peer's seat. `None`: on the active every connected standby that can keep up, on any other node the active.
    pub to: Option<usize>,
    /// The answer. Dropping it says that the peer may lack something.
    pub done: oneshot::Sender<()>,
}

/// Passes each request to all `loops` once `prepare` has ended, and answers it when all have, unless `prepare` has failed.
pub(crate) async fn fan_out(
    mut requests: mpsc::Receiver<SyncRequest>,
    prepare: impl AsyncFn() -> bool,
    loops: Vec<mpsc::Sender<SyncRequest>>,
) {
    while let Some(SyncRequest { to, mut done }) = requests.recv().await {
        let is_prepared = prepare().await;
        let answers = join_all(loops.iter().map(|queue| async move {
            let (done, answer) = oneshot::channel();
            // A loop that has ended drops the request, which fails the answer.
            let _ = queue.send(SyncRequest { to, done }).await;
            answer.await
        }));
        let is_synced = tokio::select! {
            answers = answers => answers.iter().all(Result::is_ok),
            () = done.closed() => false,
        };
        if is_prepared && is_synced {
            let _ = done.send(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn answer_waits_for_every_loop_and_an_abandoned_request_blocks_no_other() {
        let (requests, request_rx) = mpsc::channel(QUEUE_CAPACITY);
        let (first, mut first_rx) = mpsc::channel(QUEUE_CAPACITY);
        let (second, mut second_rx) = mpsc::channel(QUEUE_CAPACITY);
        tokio::spawn(fan_out(request_rx, async || true, vec![first, second]));
        let request = |to| {
            let (done, answer) = oneshot::channel();
            requests.try_send(SyncRequest { to, done }).unwrap();
            answer
        };
        let abandoned = request(None);
        let _unanswered = (first_rx.recv().await, second_rx.recv().await);
        drop(abandoned);
        let mut answer = request(Some(2));
        let part = first_rx.recv().await.unwrap();
        assert_eq!(part.to, Some(2));
        part.done.send(()).unwrap();
        let part = second_rx.recv().await.unwrap();
        tokio::task::yield_now().await;
        assert_eq!(answer.try_recv(), Err(oneshot::error::TryRecvError::Empty));
        part.done.send(()).unwrap();
        assert_eq!(answer.await, Ok(()));
    }
}
