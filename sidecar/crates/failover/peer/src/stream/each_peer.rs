//! A service that keeps one stream for each peer.

use std::collections::BTreeMap;

use tokio::sync::mpsc;

use super::Incoming;

/// Runs `serve` as a task for each stream. A peer's new stream ends its previous one, whose end the kernel may not have noticed yet.
pub async fn serve_each_peer<F>(
    mut incoming: mpsc::Receiver<Incoming>,
    serve: impl Fn(Incoming) -> F,
) where
    F: Future<Output = ()> + Send + 'static,
{
    // A seat is one byte of an authenticated handshake, which bounds the map.
    let mut tasks = BTreeMap::new();
    while let Some(stream) = incoming.recv().await {
        if let Some(previous) = tasks.insert(stream.seat, tokio::spawn(serve(stream))) {
            previous.abort();
        }
    }
}
