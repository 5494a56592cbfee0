//! This node as the standby of an active of 0.1.0: accepts its streams, and runs their jobs while no other node's data must prevail.

use pbx_peer::stream::message::read_message;
use pbx_peer::stream::{Incoming, PeerStream};
use pbx_support::task_queue::TaskQueue;
use tokio::sync::{mpsc, watch};

use super::{Protocol, Result, aborted};
use crate::engine::old_peers::Outline;
use crate::engine::streams::write;
use crate::engine::{Node, Store};
use crate::status::Progress;

/// A mailbox of ten thousand files has 3 MB as JSON.
const MAX_MESSAGE_BYTES: usize = 4 << 20;

/// Accepts streams. Only one peer is active, so a new stream replaces the previous one.
pub async fn run<P: Protocol>(
    mut incoming: mpsc::Receiver<Incoming>,
    engine: TaskQueue<Node<P::Store>>,
    outline: watch::Receiver<Outline>,
) {
    let mut next = incoming.recv().await;
    while let Some(Incoming { seat, stream }) = next.take() {
        let receiver = Receiver {
            stream,
            seat,
            engine: engine.clone(),
        };
        tokio::select! {
            result = serve::<P>(receiver, outline.clone()) => if let Err(error) = result {
                tracing::debug!(seat, service = ?P::SERVICE, reason = error.reason(), "replication stream from a peer of 0.1.0 ended");
            },
            stream = incoming.recv() => next = stream,
        }
        let end = |node: &mut Node<P::Store>| node.report_old_active(None);
        engine.run(end).await;
        if next.is_none() {
            next = incoming.recv().await;
        }
    }
}

async fn serve<P: Protocol>(
    mut receiver: Receiver<P::Store>,
    mut outline: watch::Receiver<Outline>,
) -> Result<()> {
    let loaded = outline.wait_for(|outline| outline.is_loaded).await;
    let changes = loaded.map_err(|_| aborted())?.own_changes;
    write(&mut receiver.stream, b"").await?;
    let engine = receiver.engine.clone();
    let is_changed = async {
        outline
            .wait_for(|now| now.own_changes != changes)
            .await
            .is_ok()
    };
    tokio::select! {
        result = P::receive(receiver) => result,
        // Without versions the index cannot repair the disk. The active can: it connects again, and lists all that it has.
        _ = is_changed => {
            engine.run(|node| node.replica.index.header.set_old_epoch(0)).await;
            Ok(())
        }
    }
}

/// One stream from the active.
pub struct Receiver<S: Store> {
    pub stream: PeerStream,
    /// The active's.
    pub seat: usize,
    engine: TaskQueue<Node<S>>,
}

impl<S: Store> Receiver<S> {
    /// Runs a job on the engine, unless this node serves by now, or one that has versions.
    pub async fn run<T: Send + 'static>(
        &mut self,
        job: impl FnOnce(&mut Node<S>) -> T + Send + 'static,
    ) -> Result<T> {
        let job = |node: &mut Node<S>| node.may_follow_old_active().then(|| job(node));
        self.engine.run(job).await.flatten().ok_or_else(aborted)
    }

    /// Follows the sender of this stream, unless its first message says that it has versions too. Returns whether this node holds data.
    pub async fn begin(&mut self, has_versions: bool) -> Result<bool> {
        if has_versions {
            return Err(aborted());
        }
        self.run(|node| {
            let header = &mut node.replica.index.header;
            // The active may lack any of these versions.
            if !header.position.is_empty() {
                header.set_old_epoch(0);
            }
            node.replica.forget_versions(false);
            node.report_old_active(Some(Progress::Receiving));
            node.replica.holds_data()
        })
        .await
    }

    pub async fn report(&mut self, progress: Progress) -> Result<()> {
        self.run(|node| node.report_old_active(Some(progress)))
            .await
    }

    /// Waits for the next message, however long.
    pub async fn next_message(&mut self) -> Result<Vec<u8>> {
        let message = read_message(&mut self.stream, MAX_MESSAGE_BYTES).await?;
        message.ok_or_else(aborted)
    }
}
