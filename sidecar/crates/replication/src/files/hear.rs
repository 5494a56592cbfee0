//! A standby's side of a stream: see `tell.rs`.

use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{ChannelError, Incoming, PeerStream, Service};
use tokio::sync::mpsc;

use super::listing::File;
use super::store::{FilesError, Store};
use super::tell::{Hello, Lacking, Say};
use crate::disk::{Disk, Place};
use crate::metrics::FilesMetrics;
use crate::status::{Progress, Reporter};
use crate::transfer::{
    MAX_MESSAGE_BYTES, PART_BYTES, hear_newest, read, receive, send, understood, write,
};

const UNSEEN: &str = "the folders are shared, or the sidecar does not see them; with network.mode Host, set spec.asterisk.storage";
const UNSENT: &str = "the active cannot read a file: see the log of its sidecar";

/// Receives from the active.
#[derive(Clone)]
pub struct Hearer {
    pub progress: Reporter,
    pub disk: Disk<Store>,
    pub metrics: FilesMetrics,
}

impl Hearer {
    /// Accepts replication streams from peers.
    pub async fn run(self, incoming: mpsc::Receiver<Incoming>) {
        let hear = |seat, stream| {
            let hearer = self.clone();
            async move { hearer.hear(seat, stream).await }
        };
        hear_newest(incoming, Service::Files, &self.progress, hear).await;
    }

    async fn hear(&self, seat: usize, mut stream: PeerStream) -> Result<(), ChannelError> {
        write_message(&mut stream, b"").await?;
        let Hello { mark, folders } = receive(&mut stream).await?;
        let takes = move |store: &mut Store| store.takes(&folders, seat, &mark);
        let accepted = self.disk.ask(takes).await;
        send(&mut stream, &accepted).await?;
        while let Some(message) = read_message(&mut stream, MAX_MESSAGE_BYTES).await? {
            match understood(&message)? {
                Say::Done { is_whole } => {
                    let problem = self.disk.ask(|store| store.problem.take()).await;
                    self.progress.report(match problem {
                        _ if accepted.is_empty() => Progress::NotCopied(UNSEEN.into()),
                        _ if is_whole => Progress::Whole,
                        problem => Progress::Failed(problem.unwrap_or_else(|| UNSENT.into())),
                    });
                }
                Say::Part(part) => {
                    self.progress.report(Progress::Receiving);
                    let lacking = self.on_disk(move |store| store.take(&part)).await;
                    let none = || Lacking {
                        files: Vec::new(),
                        is_all: false,
                    };
                    send(&mut stream, &lacking.unwrap_or_else(none)).await?;
                }
                Say::File {
                    folder,
                    file,
                    is_before,
                } => {
                    let is_there = self.take(&mut stream, folder, file, is_before).await?;
                    send(&mut stream, &is_there).await?;
                }
            }
        }
        Ok(())
    }

    /// Receives a file; returns whether it was stored. After an error the rest is discarded, since the peer sends it regardless.
    async fn take(
        &self,
        stream: &mut PeerStream,
        folder: Place,
        file: File,
        is_before: bool,
    ) -> Result<bool, ChannelError> {
        let mut left = file.state.bytes;
        let begin = move |store: &mut Store| store.incoming(folder, file, is_before);
        let mut incoming = self.on_disk(begin).await;
        while left > 0 {
            if is_before {
                let mut signature = Vec::new();
                if let Some(mut file) = incoming {
                    let sign = move |_: &mut Store| (file.signature(), file);
                    let signed = self.disk.ask(sign).await;
                    signature = signed.0;
                    incoming = Some(signed.1);
                }
                write(stream, &signature).await?;
            }
            let part = read(stream).await?;
            if part.is_empty() {
                return Ok(false);
            }
            left = left.saturating_sub(PART_BYTES as u64);
            if let Some(mut file) = incoming {
                let write = move |_: &mut Store| file.write(&part).map(|()| file);
                incoming = self.on_disk(write).await;
            }
        }
        let digest = read(stream).await?;
        let Some(file) = incoming.filter(|_| !digest.is_empty()) else {
            return Ok(false);
        };
        let placed = self.on_disk(move |store| store.place(file, &digest)).await;
        Ok(placed.is_some())
    }

    /// Runs a job on the disk thread; logs an error and returns `None` if it fails.
    async fn on_disk<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Store) -> Result<T, FilesError> + Send + 'static,
    ) -> Option<T> {
        let job = move |store: &mut Store| {
            let done = job(store);
            if let Err(error) = &done {
                store.complain(error);
            }
            (done.ok(), store.catalogue.count())
        };
        let (done, count) = self.disk.ask(job).await;
        self.metrics.set_count(count);
        done
    }
}
