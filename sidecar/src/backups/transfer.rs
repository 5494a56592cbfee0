//! Runs what waits for the store on threads of a low priority, and passes archives to and from them through short queues.

use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use futures::StreamExt as _;
use pbx_backup::Chunks;
use pbx_backup::store::catalog::Catalog;
use pbx_backup::store::listing::Listing;
use pbx_backup::store::name::ArchiveName;
use pbx_backup::store::{Store, StoreError, StoredArchive, encryption};
use pbx_crds::backups::BackupsSpec;
use pbx_support::priority;
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::time::timeout;

use super::Failure;

/// A call into a network file system may never return, and its thread cannot be ended.
const MAX_THREADS: usize = 4;
/// Above all attempts at one part of an upload.
const STALL_TIMEOUT: Duration = Duration::from_mins(20);
const CHUNK_BYTES: usize = 64 << 10;
const QUEUED_CHUNKS: usize = 2;

/// A bounded number of threads. They keep the sidecar's user, who alone can read the credentials.
#[derive(Clone)]
pub struct Threads(Arc<Semaphore>);

impl Default for Threads {
    fn default() -> Self {
        Self(Arc::new(Semaphore::new(MAX_THREADS)))
    }
}

type Outcome<T> = oneshot::Receiver<Result<T, StoreError>>;

async fn outcome<T>(of_thread: Outcome<T>) -> Result<T, Failure> {
    let ended = timeout(STALL_TIMEOUT, of_thread).await;
    Ok(ended.ok().and_then(Result::ok).ok_or(Failure::Stalled)??)
}

impl Threads {
    /// The result of `job`, which goes on if the future is dropped.
    pub async fn call<T: Send + 'static>(
        &self,
        spec: &BackupsSpec,
        job: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, Failure> {
        outcome(self.spawn(spec, job)?).await
    }

    /// Stores an archive, and the `catalog` that follows from its size. If the future is dropped before its last chunk, the upload is aborted.
    pub async fn upload(
        &self,
        spec: &BackupsSpec,
        name: ArchiveName,
        chunks: Chunks,
        catalog: impl FnOnce(u64) -> Catalog + Send + 'static,
    ) -> Result<Listing, Failure> {
        // `None` is the archive's end. A queue that closes without it is an abort.
        let (queue, mut queued) = mpsc::channel::<io::Result<Option<Bytes>>>(QUEUED_CHUNKS);
        let stored = self.spawn(spec, move |store| {
            let fill = |archive: &mut dyn io::Write| {
                while let Some(chunk) = queued
                    .blocking_recv()
                    .ok_or(ErrorKind::ConnectionAborted)??
                {
                    archive.write_all(&chunk)?;
                }
                Ok(())
            };
            store.write(&name, fill, catalog)
        })?;
        let mut chunks = chunks.into_stream();
        loop {
            let pass_on = async {
                let chunk = chunks.next().await.transpose();
                let is_last = !matches!(chunk, Ok(Some(_)));
                queue.send(chunk).await.is_err() || is_last
            };
            if timeout(STALL_TIMEOUT, pass_on)
                .await
                .map_err(|_| Failure::Stalled)?
            {
                drop(chunks);
                return outcome(stored).await;
            }
        }
    }

    /// An archive's bytes, once the first have arrived.
    pub async fn download(
        &self,
        spec: &BackupsSpec,
        archive: StoredArchive,
        decrypts: bool,
    ) -> Result<Body, Failure> {
        let (queue, mut queued) = mpsc::channel(QUEUED_CHUNKS);
        let keys = spec.clone();
        let ended = self.spawn(spec, move |store| {
            let stored = store.read(&archive)?;
            if decrypts && archive.name.is_encrypted {
                send_all(encryption::decrypt(&keys, stored)?, &queue);
            } else {
                send_all(stored, &queue);
            }
            Ok(())
        })?;
        let first = timeout(STALL_TIMEOUT, queued.recv()).await;
        let Some(first) = first.map_err(|_| Failure::Stalled)? else {
            return outcome(ended).await.map(|()| Body::empty());
        };
        let first = futures::stream::iter([Ok(first.map_err(StoreError::from)?)]);
        let rest = futures::stream::poll_fn(move |context| queued.poll_recv(context));
        Ok(Body::from_stream(first.chain(rest)))
    }

    fn spawn<T: Send + 'static>(
        &self,
        spec: &BackupsSpec,
        job: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<Outcome<T>, Failure> {
        let permit = self.0.clone().try_acquire_owned();
        let permit = permit.map_err(|_| Failure::Busy)?;
        let (spec, (result, result_rx)) = (spec.clone(), oneshot::channel());
        let work = move || {
            priority::lower();
            let ended = Store::open(&spec).and_then(|store| job(&store));
            drop(permit);
            let _ = result.send(ended);
        };
        let thread = std::thread::Builder::new().name("backup-store".into());
        thread.spawn(work).map_err(StoreError::from)?;
        Ok(result_rx)
    }
}

/// Ends with the source, with its first error, or when the reader is gone.
fn send_all(mut source: impl Read, queue: &mpsc::Sender<io::Result<Bytes>>) {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        let chunk = match source.read(&mut buffer) {
            Ok(0) => return,
            // age has found damage. For the reader the archive ends here.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidData | ErrorKind::UnexpectedEof
                ) =>
            {
                return;
            }
            read => read.map(|length| Bytes::copy_from_slice(&buffer[..length])),
        };
        let has_failed = chunk.is_err();
        if queue.blocking_send(chunk).is_err() || has_failed {
            return;
        }
    }
}
