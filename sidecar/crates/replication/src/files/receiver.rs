//! A standby's side of a stream: see `sender.rs`.

use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Incoming, PeerStream, PeerStreamError, Service};
use tokio::sync::mpsc;

use super::listing::FileEntry;
use super::sender::{Hello, MissingFiles, SenderMessage};
use super::store::{FilesError, Store};
use crate::disk::{DiskThread, RawPath};
use crate::metrics::FilesMetrics;
use crate::status::{Progress, ProgressReporter};
use crate::transfer::{
    CHUNK_BYTES, MAX_MESSAGE_BYTES, accept_streams, parse_message, read, receive, send, write,
};

const NO_FOLDERS_REASON: &str = "the folders are shared, or the sidecar does not see them; with network.mode Host, set spec.asterisk.storage";
const UNREADABLE_REASON: &str = "the active cannot read a file: see the log of its sidecar";

/// Receives from the active.
#[derive(Clone)]
pub struct FileReceiver {
    pub progress: ProgressReporter,
    pub disk: DiskThread<Store>,
    pub metrics: FilesMetrics,
}

impl FileReceiver {
    /// Accepts replication streams from peers.
    pub async fn run(self, incoming: mpsc::Receiver<Incoming>) {
        let handler = |seat, stream| {
            let receiver = self.clone();
            async move { receiver.receive_stream(seat, stream).await }
        };
        accept_streams(incoming, Service::Files, &self.progress, handler).await;
    }

    async fn receive_stream(
        &self,
        seat: usize,
        mut stream: PeerStream,
    ) -> Result<(), PeerStreamError> {
        write_message(&mut stream, b"").await?;
        let Hello { marker, folders } = receive(&mut stream).await?;
        let accept = move |store: &mut Store| store.accepted_folders(&folders, seat, &marker);
        let accepted = self.disk.run(accept).await;
        send(&mut stream, &accepted).await?;
        while let Some(message) = read_message(&mut stream, MAX_MESSAGE_BYTES).await? {
            match parse_message(&message)? {
                SenderMessage::Done { is_complete } => {
                    let last_error = self.disk.run(|store| store.last_error.take()).await;
                    self.progress.report(match last_error {
                        _ if accepted.is_empty() => {
                            Progress::NotReplicated(NO_FOLDERS_REASON.into())
                        }
                        _ if is_complete => Progress::Complete,
                        last_error => {
                            Progress::Failed(last_error.unwrap_or_else(|| UNREADABLE_REASON.into()))
                        }
                    });
                }
                SenderMessage::Listing(listing) => {
                    self.progress.report(Progress::Receiving);
                    let missing = self
                        .on_disk(move |store| store.apply_listing(&listing))
                        .await;
                    let none = || MissingFiles {
                        files: Vec::new(),
                        can_store_all: false,
                    };
                    send(&mut stream, &missing.unwrap_or_else(none)).await?;
                }
                SenderMessage::File {
                    folder,
                    file,
                    has_basis,
                } => {
                    let is_stored = self
                        .receive_file(&mut stream, folder, file, has_basis)
                        .await?;
                    send(&mut stream, &is_stored).await?;
                }
            }
        }
        Ok(())
    }

    /// Receives a file; returns whether it was stored. After an error the rest is discarded, since the peer sends it regardless.
    async fn receive_file(
        &self,
        stream: &mut PeerStream,
        folder: RawPath,
        file: FileEntry,
        has_basis: bool,
    ) -> Result<bool, PeerStreamError> {
        let mut remaining = file.state.bytes;
        let begin = move |store: &mut Store| store.begin_incoming(folder, file, has_basis);
        let mut incoming = self.on_disk(begin).await;
        while remaining > 0 {
            if has_basis {
                let mut signature = Vec::new();
                if let Some(mut file) = incoming {
                    let sign = move |_: &mut Store| (file.signature(), file);
                    let signed = self.disk.run(sign).await;
                    signature = signed.0;
                    incoming = Some(signed.1);
                }
                write(stream, &signature).await?;
            }
            let chunk = read(stream).await?;
            if chunk.is_empty() {
                return Ok(false);
            }
            remaining = remaining.saturating_sub(CHUNK_BYTES as u64);
            if let Some(mut file) = incoming {
                let write = move |_: &mut Store| file.write(&chunk).map(|()| file);
                incoming = self.on_disk(write).await;
            }
        }
        let digest = read(stream).await?;
        let Some(file) = incoming.filter(|_| !digest.is_empty()) else {
            return Ok(false);
        };
        let committed = self.on_disk(move |store| store.commit(file, &digest)).await;
        Ok(committed.is_some())
    }

    /// Runs a job on the disk thread; logs an error and returns `None` if it fails.
    async fn on_disk<T: Send + 'static>(
        &self,
        job: impl FnOnce(&mut Store) -> Result<T, FilesError> + Send + 'static,
    ) -> Option<T> {
        let job = move |store: &mut Store| {
            let result = job(store);
            if let Err(error) = &result {
                store.log_error_once(error);
            }
            (result.ok(), store.index.count())
        };
        let (result, count) = self.disk.run(job).await;
        self.metrics.set_count(count);
        result
    }
}
