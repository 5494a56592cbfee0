//! Carries an archive from a standby to the active, and the report back (`Service::Restore`).
//!
//! ```text
//!  standby ── Request ──► active
//!          ◄─ (empty) ──          asks for a chunk
//!          ── chunk ───►          and so on; an empty one ends the archive
//!          ◄─ Answer ───          at the end, or in the place of any asking
//! ```
//!
//! The active asks for each chunk because the kernel ends a peer stream whose reader leaves the window closed for 6 s, as a slow disk would make it.

use std::io;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use futures::StreamExt as _;
use pbx_crds::error_chain::chain;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Dialer, Incoming, PeerStream, PeerStreamError, Service};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use tokio::sync::{Mutex, mpsc};
use tokio::time::timeout;

use super::archive_writer::{CHUNK_BYTES, Chunks};
use super::report::RestoreReport;
use super::{Backups, CLIENT_TIMEOUT};

/// A report names 200 paths at most.
const MAX_ANSWER_BYTES: usize = 4 << 20;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    replace: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Answer {
    Restored(Box<RestoreReport>),
    Refused(String),
}

/// Why the active did not restore an archive.
#[derive(Debug, Error)]
pub enum ForwardError {
    /// The stream failed, or the active does not know the service.
    #[error("the active did not answer: ask again")]
    Stream(#[from] PeerStreamError),
    /// This node could not write the archive.
    #[error("the trash cannot be read")]
    Archive(#[source] io::Error),
    /// The active's own words.
    #[error("the active answers: {0}")]
    Refused(String),
}

/// Has the node in `seat` restore the archive.
pub async fn send(
    dialer: &Dialer,
    seat: usize,
    archive: Chunks,
    replace: bool,
) -> Result<RestoreReport, ForwardError> {
    let mut stream = dialer.open(seat, Service::Restore).await?;
    write_json(&mut stream, &Request { replace }).await?;
    let mut chunks = archive.into_stream();
    loop {
        let message = read(&mut stream, MAX_ANSWER_BYTES).await?;
        if !message.is_empty() {
            return match serde_json::from_slice(&message).map_err(invalid)? {
                Answer::Restored(report) => Ok(*report),
                Answer::Refused(why) => Err(ForwardError::Refused(why)),
            };
        }
        let chunk = chunks.next().await.transpose();
        let chunk = chunk.map_err(ForwardError::Archive)?.unwrap_or_default();
        write_message(&mut stream, &chunk).await?;
    }
}

/// Restores the archives of the peers. One runs at a time, and the others are refused at once.
pub async fn serve(backups: Backups, mut incoming: mpsc::Receiver<Incoming>) {
    while let Some(Incoming { seat, stream }) = incoming.recv().await {
        let backups = backups.clone();
        tokio::spawn(async move {
            if let Err(error) = answer(&backups, seat, stream).await {
                tracing::warn!(seat, error = %chain(&error), "a restore from a peer's trash was cut off");
            }
        });
    }
}

async fn answer(
    backups: &Backups,
    seat: usize,
    mut stream: PeerStream,
) -> Result<(), PeerStreamError> {
    let request = timeout(CLIENT_TIMEOUT, read(&mut stream, CHUNK_BYTES)).await;
    let request = request.map_err(|_| PeerStreamError::Timeout(CLIENT_TIMEOUT))??;
    let Request { replace } = serde_json::from_slice(&request).map_err(invalid)?;
    tracing::info!(seat, replace, "audit: a restore from a peer's trash");
    let stream = Arc::new(Mutex::new(stream));
    let chunks = futures::stream::try_unfold(Arc::clone(&stream), next_chunk);
    let answer = match backups
        .restore(
            Body::from_stream(chunks.fuse()),
            super::RestoreOptions::replacing(replace),
        )
        .await
    {
        Ok(report) => Answer::Restored(Box::new(report)),
        Err(refusal) => Answer::Refused(chain(&refusal)),
    };
    write_json(&mut *stream.lock().await, &answer).await
}

type SharedStream = Arc<Mutex<PeerStream>>;

async fn next_chunk(
    shared: SharedStream,
) -> Result<Option<(Bytes, SharedStream)>, PeerStreamError> {
    let mut stream = shared.lock().await;
    write_message(&mut *stream, &[]).await?;
    let chunk = read(&mut stream, CHUNK_BYTES).await?;
    drop(stream);
    Ok((!chunk.is_empty()).then(|| (chunk.into(), shared)))
}

async fn read(stream: &mut PeerStream, max_bytes: usize) -> Result<Vec<u8>, PeerStreamError> {
    let message = read_message(stream, max_bytes).await?;
    message.ok_or_else(|| io::Error::from(io::ErrorKind::UnexpectedEof).into())
}

async fn write_json(
    stream: &mut PeerStream,
    message: &impl Serialize,
) -> Result<(), PeerStreamError> {
    let text = serde_json::to_vec(message).map_err(invalid)?;
    write_message(stream, &text).await
}

fn invalid(error: serde_json::Error) -> PeerStreamError {
    io::Error::from(error).into()
}
