//! A standby's side of a stream: see `tell.rs`.

use pbx_crds::error_chain::chain;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{ChannelError, Incoming, PeerStream, Service};
use tokio::sync::{mpsc, watch};

use super::lamps::Stale;
use super::mailbox::{File, Mailbox};
use super::store::{Store, StoreError};
use super::tell::{Answer, Hello};
use crate::disk::{self, Disk};
use crate::metrics::VoicemailMetrics;
use crate::status::{Progress, Reporter};
use crate::transfer::{MAX_MESSAGE_BYTES, PART_BYTES, hear_newest, receive, send, understood};

const SHARED: &str = "the active has the same folder";
const UNSEEN: &str =
    "the sidecar does not see Asterisk's spool; with network.mode Host, set spec.asterisk.storage";

/// Receives from the active.
#[derive(Clone)]
pub struct Hearer {
    pub progress: Reporter,
    pub disk: Disk<Store>,
    /// An active accepts no mailboxes from peers.
    pub is_active: watch::Receiver<bool>,
    /// Mailboxes that changed.
    pub stale: mpsc::Sender<Stale>,
    pub metrics: VoicemailMetrics,
}

impl Hearer {
    /// Accepts replication streams from peers.
    pub async fn run(self, incoming: mpsc::Receiver<Incoming>) {
        let hear = |seat, stream| {
            let mut hearer = self.clone();
            async move { hearer.hear(seat, stream).await }
        };
        hear_newest(incoming, Service::Voicemail, &self.progress, hear).await;
    }

    async fn hear(&mut self, seat: usize, mut stream: PeerStream) -> Result<(), ChannelError> {
        write_message(&mut stream, b"").await?;
        let hello: Hello = receive(&mut stream).await?;
        let why_not = move |store: &mut Store| {
            let is_shared = disk::has_mark(&store.root, seat, &hello.mark);
            is_shared
                .then_some(SHARED)
                .or((!store.is_there()).then_some(UNSEEN))
        };
        let why_not = self.disk.ask(why_not).await;
        send(&mut stream, &why_not.is_some()).await?;
        self.progress
            .report(why_not.map_or(Progress::Receiving, |why| Progress::NotCopied(why.into())));
        let mut has_complained = false;
        while let Some(message) = read_message(&mut stream, MAX_MESSAGE_BYTES).await? {
            if message.is_empty() {
                self.progress.report(Progress::Whole);
                continue;
            }
            self.progress.report(Progress::Receiving);
            let mailbox: Mailbox = understood(&message)?;
            let name = mailbox.name.clone();
            let answer = match self.take(&mut stream, mailbox).await? {
                Ok(()) => Answer::Placed,
                // The active sends the mailbox again, or this node is now the active.
                Err(StoreError::Changed(_) | StoreError::Serves) => Answer::Failed,
                Err(error) => {
                    self.progress.report(Progress::Failed(chain(&error)));
                    if !std::mem::replace(&mut has_complained, true) {
                        tracing::error!(
                            error = %chain(&error),
                            mailbox = %name.as_ref().display(),
                            "a mailbox is not as on the serving node, and perhaps others: it is tried again every 30 seconds"
                        );
                    }
                    Answer::Failed
                }
            };
            has_complained &= answer != Answer::Placed;
            send(&mut stream, &answer).await?;
        }
        Ok(())
    }

    /// Makes the local mailbox match the active's. The outer error is the stream's.
    async fn take(
        &mut self,
        stream: &mut PeerStream,
        told: Mailbox,
    ) -> Result<Result<(), StoreError>, ChannelError> {
        let asked = told.clone();
        let lacking = match self.disk.ask(move |store| store.lacks(&asked)).await {
            Ok(lacking) => lacking,
            Err(error) => return Ok(Err(error)),
        };
        let mut problem = None;
        let files: Vec<File> = lacking
            .iter()
            .map(|index| told.files[*index].clone())
            .collect();
        send(stream, &Answer::Lacks(lacking)).await?;
        for file in files {
            match self.take_content(stream, file).await? {
                Ok(()) => {}
                Err(error @ StoreError::Changed(_)) => return Ok(Err(error)),
                Err(error) => problem = Some(error),
            }
        }
        if let Some(error) = problem {
            return Ok(Err(error));
        }
        let (name, is_active) = (told.name.clone(), self.is_active.clone());
        let place = move |store: &mut Store| {
            if *is_active.borrow() {
                return Err(StoreError::Serves);
            }
            store.place(&told)?;
            Ok(store.messages())
        };
        let placed = self.disk.ask(place).await;
        Ok(match placed {
            Ok(messages) => {
                self.metrics.set_messages(messages);
                let _ = self.stale.send(Stale::One(name)).await;
                Ok(())
            }
            Err(error) => Err(error),
        })
    }

    /// After a disk error the rest of the file is read and discarded, since the peer sends it regardless.
    async fn take_content(
        &self,
        stream: &mut PeerStream,
        file: File,
    ) -> Result<Result<(), StoreError>, ChannelError> {
        let mut left = file.bytes;
        let path = file.place.as_ref().to_owned();
        let mut content = self.disk.ask(move |store| store.begin(&file)).await;
        while left > 0 {
            let part = read_message(stream, PART_BYTES).await?.unwrap_or_default();
            if part.is_empty() {
                return Ok(Err(StoreError::Changed(path)));
            }
            left = left.saturating_sub(part.len() as u64);
            if let Ok(mut writing) = content {
                content = self
                    .disk
                    .ask(move |_| writing.write(&part).map(|()| writing))
                    .await;
            }
        }
        Ok(match content {
            Ok(content) => self.disk.ask(move |store| store.end(content)).await,
            Err(error) => Err(error),
        })
    }
}
