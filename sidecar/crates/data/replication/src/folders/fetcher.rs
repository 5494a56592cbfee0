//! The thread that fetches and serves contents, so that no transfer waits for the engine's flushes. It has a task and a stream for each peer that is asked.
//!
//! The channels have no bound of their own: the [queue](super::queue) bounds the items that are under way.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use pbx_peer::stream::PeerStreamError;
use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::parts::session;
use super::queue::{Priority, Queue};
use super::transfer::{self, Fetch, Outcome, RateLimiter, Server};
use crate::engine::streams::{PurposeDialer, Streams};
use crate::rules::Key;

/// The pause after a peer could not be asked.
const RECONNECT_DELAY: Duration = Duration::from_millis(250);

/// The task of a peer, which ends when this is dropped.
struct SourceHandle {
    fetches: mpsc::UnboundedSender<(Priority, Fetch)>,
    _stop: oneshot::Sender<()>,
}

/// The engine's end. Each fetch comes back once, with its outcome.
pub struct Fetcher {
    sources: BTreeMap<usize, SourceHandle>,
    new_sources: mpsc::UnboundedSender<(Source, oneshot::Receiver<()>)>,
    result_tx: mpsc::UnboundedSender<Fetch>,
    pub results: mpsc::UnboundedReceiver<Fetch>,
    limiter: RateLimiter,
}

impl Fetcher {
    /// Starts the thread, which ends with the fetcher.
    pub fn start(
        Streams { dialer, incoming }: Streams,
        server: Server,
        limiter: RateLimiter,
    ) -> Self {
        let (new_sources, mut source_rx) = mpsc::unbounded_channel::<(Source, _)>();
        let (result_tx, results) = mpsc::unbounded_channel();
        let started = pbx_asterisk::disk_thread::spawn_runtime("contents", move || async move {
            transfer::serve(server, incoming);
            while let Some((source, stop)) = source_rx.recv().await {
                tokio::spawn(source.run(dialer.clone(), stop));
            }
        });
        if let Err(error) = started {
            tracing::error!(%error, "cannot start a thread: no file is sent or fetched");
        }
        Self {
            sources: BTreeMap::new(),
            new_sources,
            result_tx,
            results,
            limiter,
        }
    }

    pub fn fetch(&mut self, seat: usize, priority: Priority, fetch: Fetch) {
        let source = self.sources.entry(seat).or_insert_with(|| {
            let ((fetches, new), (stop, stop_rx)) = (mpsc::unbounded_channel(), oneshot::channel());
            let source = Source {
                seat,
                new,
                results: self.result_tx.clone(),
                fetches: BTreeMap::new(),
                queue: Queue::default(),
                limiter: self.limiter,
            };
            let _ = self.new_sources.send((source, stop_rx));
            SourceHandle {
                fetches,
                _stop: stop,
            }
        });
        let _ = source.fetches.send((priority, fetch));
    }

    /// Interrupts what all other peers were asked: the stream to a dead machine takes seconds to end.
    pub fn retain_sources(&mut self, seats: &[usize]) {
        self.sources.retain(|seat, _| seats.contains(seat));
    }
}

/// What one peer is asked for.
pub struct Source {
    seat: usize,
    new: mpsc::UnboundedReceiver<(Priority, Fetch)>,
    results: mpsc::UnboundedSender<Fetch>,
    pub fetches: BTreeMap<Key, (Priority, Fetch)>,
    /// Those that have something left to ask.
    pub queue: Queue,
    pub limiter: RateLimiter,
}

impl Source {
    async fn run(mut self, dialer: PurposeDialer, stop: oneshot::Receiver<()>) {
        let work = async {
            loop {
                self.receive().await;
                if let Err(error) = self.fetch(&dialer).await {
                    tracing::debug!(
                        seat = self.seat,
                        reason = error.reason(),
                        "cannot fetch contents from a peer"
                    );
                }
                self.interrupt();
                sleep(RECONNECT_DELAY).await;
            }
        };
        tokio::select! {
            () = work => {}
            _ = stop => {}
        }
        self.interrupt();
    }

    /// Waits for further fetches. Cancel-safe.
    pub async fn receive(&mut self) {
        match self.new.recv().await {
            Some(first) => self.add(first),
            None => std::future::pending().await,
        }
        self.take_new();
    }

    fn take_new(&mut self) {
        while let Ok(next) = self.new.try_recv() {
            self.add(next);
        }
    }

    fn add(&mut self, (priority, fetch): (Priority, Fetch)) {
        self.queue.insert(priority, fetch.key.clone());
        self.fetches.insert(fetch.key.clone(), (priority, fetch));
    }

    pub fn finish(&mut self, key: &Key, outcome: Outcome) {
        if let Some((priority, fetch)) = self.fetches.remove(key) {
            self.queue.remove(priority, key);
            let _ = self.results.send(Fetch { outcome, ..fetch });
        }
    }

    fn interrupt(&mut self) {
        self.take_new();
        while let Some(key) = self.fetches.keys().next().cloned() {
            self.finish(&key, Outcome::Interrupted);
        }
    }

    async fn fetch(&mut self, dialer: &PurposeDialer) -> Result<(), PeerStreamError> {
        let mut stream = dialer.open(self.seat).await?;
        let asked_at = Instant::now();
        transfer::greet(&mut stream).await?;
        session::run(self, stream, asked_at.elapsed()).await
    }
}
