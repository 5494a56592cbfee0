//! A standby's side of a stream: see `sender.rs`.

use pbx_crds::error_chain::chain;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Incoming, PeerStream, PeerStreamError, Service};
use tokio::sync::{mpsc, watch};

use super::mailbox::{Mailbox, MailboxFile};
use super::mwi::MwiRefresh;
use super::sender::{Hello, Response};
use super::store::{Store, StoreError};
use crate::disk::{self, DiskThread};
use crate::metrics::VoicemailMetrics;
use crate::status::{Progress, ProgressReporter};
use crate::transfer::{
    CHUNK_BYTES, MAX_MESSAGE_BYTES, accept_streams, parse_message, receive, send,
};

const SHARED_VOLUME_REASON: &str = "the active has the same folder";
const NO_SPOOL_REASON: &str =
    "the sidecar does not see Asterisk's spool; with network.mode Host, set spec.asterisk.storage";

/// Receives from the active.
#[derive(Clone)]
pub struct MailboxReceiver {
    pub progress: ProgressReporter,
    pub disk: DiskThread<Store>,
    /// An active accepts no mailboxes from peers.
    pub is_active: watch::Receiver<bool>,
    /// Mailboxes that changed.
    pub mwi_refresh: mpsc::Sender<MwiRefresh>,
    pub metrics: VoicemailMetrics,
}

impl MailboxReceiver {
    /// Accepts replication streams from peers.
    pub async fn run(self, incoming: mpsc::Receiver<Incoming>) {
        let handler = |seat, stream| {
            let mut receiver = self.clone();
            async move { receiver.receive_stream(seat, stream).await }
        };
        accept_streams(incoming, Service::Voicemail, &self.progress, handler).await;
    }

    async fn receive_stream(
        &mut self,
        seat: usize,
        mut stream: PeerStream,
    ) -> Result<(), PeerStreamError> {
        write_message(&mut stream, b"").await?;
        let hello: Hello = receive(&mut stream).await?;
        let decline_reason = move |store: &mut Store| {
            let is_shared = disk::has_marker(&store.root, seat, &hello.marker);
            is_shared
                .then_some(SHARED_VOLUME_REASON)
                .or((!store.has_spool()).then_some(NO_SPOOL_REASON))
        };
        let decline_reason = self.disk.run(decline_reason).await;
        send(&mut stream, &decline_reason.is_some()).await?;
        self.progress
            .report(decline_reason.map_or(Progress::Receiving, |reason| {
                Progress::NotReplicated(reason.into())
            }));
        let mut has_logged_error = false;
        while let Some(message) = read_message(&mut stream, MAX_MESSAGE_BYTES).await? {
            if message.is_empty() {
                self.progress.report(Progress::Complete);
                continue;
            }
            self.progress.report(Progress::Receiving);
            let mailbox: Mailbox = parse_message(&message)?;
            let name = mailbox.name.clone();
            let response = match self.receive_mailbox(&mut stream, mailbox).await? {
                Ok(()) => Response::Stored,
                // The active sends the mailbox again, or this node is now the active.
                Err(StoreError::Changed(_) | StoreError::IsActive) => Response::Failed,
                Err(error) => {
                    self.progress.report(Progress::Failed(chain(&error)));
                    if !std::mem::replace(&mut has_logged_error, true) {
                        tracing::error!(
                            error = %chain(&error),
                            mailbox = %name.as_ref().display(),
                            "cannot store a replicated mailbox (logged once): retrying every 30 seconds"
                        );
                    }
                    Response::Failed
                }
            };
            has_logged_error &= response != Response::Stored;
            send(&mut stream, &response).await?;
        }
        Ok(())
    }

    /// Makes the local mailbox match the active's. The outer error is the stream's.
    async fn receive_mailbox(
        &mut self,
        stream: &mut PeerStream,
        remote: Mailbox,
    ) -> Result<Result<(), StoreError>, PeerStreamError> {
        let requested = remote.clone();
        let missing = match self
            .disk
            .run(move |store| store.missing_files(&requested))
            .await
        {
            Ok(missing) => missing,
            Err(error) => return Ok(Err(error)),
        };
        let mut last_error = None;
        let files: Vec<MailboxFile> = missing
            .iter()
            .map(|index| remote.files[*index].clone())
            .collect();
        send(stream, &Response::Missing(missing)).await?;
        for file in files {
            match self.receive_content(stream, file).await? {
                Ok(()) => {}
                Err(error @ StoreError::Changed(_)) => return Ok(Err(error)),
                Err(error) => last_error = Some(error),
            }
        }
        if let Some(error) = last_error {
            return Ok(Err(error));
        }
        let (name, is_active) = (remote.name.clone(), self.is_active.clone());
        let apply = move |store: &mut Store| {
            if *is_active.borrow() {
                return Err(StoreError::IsActive);
            }
            store.apply(&remote)?;
            Ok(store.message_count())
        };
        let applied = self.disk.run(apply).await;
        Ok(match applied {
            Ok(messages) => {
                self.metrics.set_messages(messages);
                let _ = self.mwi_refresh.send(MwiRefresh::Mailbox(name)).await;
                Ok(())
            }
            Err(error) => Err(error),
        })
    }

    /// After a disk error the rest of the file is read and discarded, since the peer sends it regardless.
    async fn receive_content(
        &self,
        stream: &mut PeerStream,
        file: MailboxFile,
    ) -> Result<Result<(), StoreError>, PeerStreamError> {
        let mut remaining = file.bytes;
        let path = file.relative_path.as_ref().to_owned();
        let mut content = self.disk.run(move |store| store.begin_file(&file)).await;
        while remaining > 0 {
            let chunk = read_message(stream, CHUNK_BYTES).await?.unwrap_or_default();
            if chunk.is_empty() {
                return Ok(Err(StoreError::Changed(path)));
            }
            remaining = remaining.saturating_sub(chunk.len() as u64);
            if let Ok(mut writing) = content {
                content = self
                    .disk
                    .run(move |_| writing.write(&chunk).map(|()| writing))
                    .await;
            }
        }
        Ok(match content {
            Ok(content) => self.disk.run(move |store| store.finish_file(content)).await,
            Err(error) => Err(error),
        })
    }
}
