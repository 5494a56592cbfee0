//! Streams an archive to the client, rate-limited to protect calls.

use std::io::{self, BufWriter, Cursor, ErrorKind, Read, Write};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::{SignedDuration, Timestamp};
use pbx_asterisk::config::{ConfigError, user_files};
use pbx_crds::error_chain::chain;
use pbx_support::clock::{now, unix_time};
use serde::Serialize;
use tar::{Builder, EntryType, Header};
use thiserror::Error;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{sleep, timeout};

use super::format::{
    CONFIGURATION, Counts, FORMAT, KEYS, KeyLine, LeftOut, MANIFEST, Manifest, REGISTRATIONS,
    RegistrationLine, SPOOL, VOICEMAIL,
};
use super::throttle::Throttle;
use super::{Backups, CLIENT_TIMEOUT, spool_folders};
use crate::voicemail::{StoreError, export};

/// Chunks of the archive that wait for the reader.
const CHUNK_QUEUE_CAPACITY: usize = 2;
const CHUNK_BYTES: usize = 64 << 10;
/// Text of the keys in one file.
const KEY_BYTES_PER_FILE: usize = 64 << 10;
/// Registrations in one file.
const REGISTRATIONS_PER_FILE: usize = 200;
/// Asterisk's database is read within this after a start.
const ASTDB_LOAD_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Why there is no archive.
#[derive(Debug, Error)]
pub enum BackupError {
    /// Another backup or restore is running.
    #[error(
        "another archive is being written or read here: ask again when that is done, or ask another node"
    )]
    Busy,
    /// The node has just started, or reaches no peer.
    #[error(
        "this node does not know yet what is in Asterisk's database: ask again in some seconds, or ask another node"
    )]
    AstDbNotLoaded,
    /// The user's configuration files cannot be read.
    #[error("Asterisk's files cannot be read")]
    Configuration(#[from] ConfigError),
    /// The mailboxes cannot be read.
    #[error("voicemail cannot be read")]
    Voicemail(#[from] StoreError),
    /// A requested folder is missing.
    #[error(
        "this sidecar sees no folder {0} in Asterisk's spool: leave it out, or ask the node that has it"
    )]
    NoFolder(String),
    /// The thread is gone.
    #[error("this node is ending")]
    ShuttingDown,
}

/// An archive that has been begun.
#[derive(Debug)]
pub struct Archive {
    /// The archive's first entry.
    pub manifest: Manifest,
    /// The archive's bytes. A final error means that it is incomplete.
    pub chunks: mpsc::Receiver<io::Result<Bytes>>,
}

/// Why an archive ends in the middle.
#[derive(Debug, Error)]
enum StreamError {
    #[error("the reader is gone, or has not read for {CLIENT_TIMEOUT:?}")]
    Write(#[from] io::Error),
    /// The mailboxes cannot be read.
    #[error("voicemail cannot be read")]
    Voicemail(#[from] StoreError),
}

impl Backups {
    /// Begins an archive that has these folders of the spool, too.
    pub async fn save(&self, folders: Vec<String>) -> Result<Archive, BackupError> {
        let spool = self.spool_dir();
        if let Some(missing) = folders
            .iter()
            .find(|name| !spool_folders::exists(&spool, name))
        {
            return Err(BackupError::NoFolder(missing.clone()));
        }
        let permit = self.try_acquire().ok_or(BackupError::Busy)?;
        let plan = timeout(ASTDB_LOAD_TIMEOUT, async {
            while self.astdb.run(|replica| replica.is_complete()).await == Some(false) {
                sleep(POLL_INTERVAL).await;
            }
        });
        plan.await.map_err(|_elapsed| BackupError::AstDbNotLoaded)?;
        let keys = self.astdb.run(|replica| replica.count()).await;
        let registrations = self
            .registrations
            .run(|replica| (replica.is_complete(), replica.count()));
        let (has_registrations, registrations) =
            registrations.await.ok_or(BackupError::ShuttingDown)?;
        let plan = BackupPlan {
            keys: keys.ok_or(BackupError::ShuttingDown)?,
            registrations: has_registrations.then_some(registrations),
            folders,
        };
        let (manifest_tx, manifest_rx) = oneshot::channel();
        let (chunks, chunk_rx) = mpsc::channel(CHUNK_QUEUE_CAPACITY);
        let (backups, runtime) = (self.clone(), Handle::current());
        let work = move || backups.write_archive(&runtime, &plan, manifest_tx, &chunks, permit);
        let thread = std::thread::Builder::new().name("backup".into());
        thread.spawn(work).map_err(|_| BackupError::ShuttingDown)?;
        let manifest = manifest_rx.await.map_err(|_| BackupError::ShuttingDown)??;
        Ok(Archive {
            manifest,
            chunks: chunk_rx,
        })
    }

    fn write_archive(
        &self,
        runtime: &Handle,
        plan: &BackupPlan,
        manifest_tx: oneshot::Sender<Result<Manifest, BackupError>>,
        chunks: &mpsc::Sender<io::Result<Bytes>>,
        _permit: OwnedSemaphorePermit,
    ) {
        let throttle = Throttle::begin();
        let (manifest, files) = match self.prepare(plan) {
            Ok(prepared) => prepared,
            Err(refusal) => return drop(manifest_tx.send(Err(refusal))),
        };
        let has = |what: &str| {
            manifest
                .left_out
                .iter()
                .all(|omission| omission.what != what)
        };
        let (has_registrations, has_voicemail) = (has(REGISTRATIONS), has(VOICEMAIL));
        let text = serde_json::to_vec_pretty(&manifest).expect("a manifest is JSON");
        if manifest_tx.send(Ok(manifest)).is_err() {
            return;
        }
        let body = BodyWriter {
            runtime: runtime.clone(),
            chunks: chunks.clone(),
        };
        let mut writer = ArchiveWriter::new(body, throttle);
        let write = || -> Result<(), StreamError> {
            writer.add_bytes(Path::new(MANIFEST), &text)?;
            for (name, bytes) in files {
                writer.add_bytes(&Path::new(CONFIGURATION).join(name), &bytes)?;
            }
            self.write_keys(runtime, &mut writer)?;
            if has_registrations {
                self.write_registrations(runtime, &mut writer)?;
            }
            if has_voicemail {
                export::save(&self.voicemail_dir(), |file| {
                    let path = Path::new(VOICEMAIL).join(&file.path);
                    let metadata = (file.bytes, file.modified);
                    writer
                        .add(&path, metadata, file.handle)
                        .map_err(StreamError::from)
                })?;
            }
            for folder in &plan.folders {
                spool_folders::for_each_file(&self.spool_dir(), folder, |file| {
                    let path = Path::new(SPOOL).join(&file.path);
                    writer.add(&path, (file.bytes, file.modified), file.handle)
                })?;
            }
            Ok(())
        };
        let written = write().and_then(|()| Ok(writer.finish()?));
        if let Err(error) = written {
            let error = chain(&error);
            tracing::warn!(error, "backup aborted: the archive is incomplete");
            // So that the client sees the error too.
            let failure = Err(io::Error::other(error));
            let _ = runtime.block_on(timeout(CLIENT_TIMEOUT, chunks.send(failure)));
        }
    }

    fn prepare(&self, plan: &BackupPlan) -> Result<(Manifest, UserFiles), BackupError> {
        let files = user_files(&self.settings.asterisk.user_dirs)?;
        let folder = self.voicemail_dir();
        let message_counts = match export::why_inaccessible(&folder) {
            None => Ok(export::count(&folder)?),
            Some(why) => Err(why),
        };
        let counts = Counts {
            configuration_files: files.len(),
            keys: plan.keys,
            registrations: plan.registrations.unwrap_or_default(),
            messages: message_counts.map_or(0, |message_counts| message_counts.messages),
        };
        let manifest = Manifest {
            format: FORMAT,
            version: env!("CARGO_PKG_VERSION").into(),
            cluster: self.settings.cluster.clone(),
            node: self.settings.node.clone(),
            role: if self.is_active() {
                "active"
            } else {
                "standby"
            }
            .into(),
            created_at: Timestamp::now(),
            counts,
            left_out: left_out(plan, message_counts),
        };
        Ok((manifest, files))
    }

    fn write_keys(&self, runtime: &Handle, writer: &mut ArchiveWriter) -> io::Result<()> {
        let mut last = None;
        for number in 0.. {
            let after = last.take();
            let page = self
                .astdb
                .run(move |replica| replica.page(after.as_ref(), KEY_BYTES_PER_FILE));
            let page = runtime.block_on(page).ok_or(ErrorKind::Interrupted)?;
            let Some((key, _)) = page.last() else { break };
            last = Some(Arc::clone(key));
            let lines = page.into_iter().map(|(key, value)| KeyLine {
                key: (*key).into(),
                value,
            });
            writer.add_bytes(&page_path(KEYS, number), &json_lines(lines))?;
        }
        Ok(())
    }

    fn write_registrations(&self, runtime: &Handle, writer: &mut ArchiveWriter) -> io::Result<()> {
        let mut last: Option<Arc<str>> = None;
        for number in 0.. {
            let after = last.take();
            let now = now();
            let page = self
                .registrations
                .run(move |replica| replica.page(now, after.as_ref(), REGISTRATIONS_PER_FILE));
            let page = runtime.block_on(page).ok_or(ErrorKind::Interrupted)?;
            let Some(registration) = page.last() else {
                break;
            };
            last = Some(Arc::from(&*registration.id));
            let now = Timestamp::now();
            let lines = page.into_iter().map(|contact| RegistrationLine {
                expires_at: now + SignedDuration::from_secs(contact.seconds_left.into()),
                fields: serde_json::from_str(&contact.fields).unwrap_or_default(),
                contact: contact.id,
            });
            writer.add_bytes(&page_path(REGISTRATIONS, number), &json_lines(lines))?;
        }
        Ok(())
    }
}

type UserFiles = std::collections::BTreeMap<String, Vec<u8>>;

/// The replicas' counts, and the requested folders.
struct BackupPlan {
    keys: usize,
    /// `None` if this cluster does not replicate registrations.
    registrations: Option<usize>,
    folders: Vec<String>,
}

/// Lists the omitted data, so that a gap is not first discovered during a restore.
fn left_out(
    plan: &BackupPlan,
    message_counts: Result<export::MessageCounts, &str>,
) -> Vec<LeftOut> {
    let omission = |what: &str, why: String| LeftOut {
        what: what.into(),
        why,
    };
    let mut left_out = Vec::new();
    if plan.folders.is_empty() {
        left_out.push(omission(
            "recordings",
            "they are large: ask with ?include=monitor, or for any folder of /var/spool/asterisk"
                .into(),
        ));
    }
    if plan.registrations.is_none() {
        left_out.push(omission(
            REGISTRATIONS,
            "they are in a database of yours, or Asterisk has no ARI here: back up that database; phones register again by themselves".into(),
        ));
    }
    match message_counts {
        Err(why) => left_out.push(omission(VOICEMAIL, why.into())),
        Ok(message_counts) if message_counts.too_long > 0 => left_out.push(omission(
            "long messages",
            format!(
                "{} of more than 256 MiB: copy them by hand",
                message_counts.too_long
            ),
        )),
        Ok(_) => {}
    }
    left_out
}

fn page_path(folder: &str, number: usize) -> std::path::PathBuf {
    Path::new(folder).join(format!("{number:04}.jsonl"))
}

fn json_lines(lines: impl Iterator<Item = impl Serialize>) -> Vec<u8> {
    let mut text = Vec::new();
    for line in lines {
        serde_json::to_writer(&mut text, &line).expect("a line is JSON");
        text.push(b'\n');
    }
    text
}

/// Adapts the response body to `Write`.
struct BodyWriter {
    runtime: Handle,
    chunks: mpsc::Sender<io::Result<Bytes>>,
}

impl Write for BodyWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.chunks.send(Ok(Bytes::copy_from_slice(bytes)));
        match self
            .runtime
            .block_on(async { timeout(CLIENT_TIMEOUT, sent).await })
        {
            Ok(Ok(())) => Ok(bytes.len()),
            Ok(Err(_)) => Err(ErrorKind::BrokenPipe.into()),
            Err(_) => Err(ErrorKind::TimedOut.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An archive being written.
struct ArchiveWriter {
    tar: Builder<GzEncoder<BufWriter<BodyWriter>>>,
    throttle: Throttle,
}

impl ArchiveWriter {
    fn new(body: BodyWriter, throttle: Throttle) -> Self {
        let chunks = BufWriter::with_capacity(CHUNK_BYTES, body);
        // Higher compression levels hardly shrink audio.
        let tar = Builder::new(GzEncoder::new(chunks, Compression::fast()));
        Self { tar, throttle }
    }

    fn add_bytes(&mut self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let metadata = (bytes.len() as u64, unix_time());
        self.add(path, metadata, Cursor::new(bytes))
    }

    /// Appends a file with the given size and Unix modification time.
    fn add(
        &mut self,
        path: &Path,
        (bytes, modified): (u64, Duration),
        content: impl Read,
    ) -> io::Result<()> {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Regular);
        header.set_size(bytes);
        header.set_mode(0o640);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(modified.as_secs());
        let content = ExactSizeReader {
            source: content,
            remaining: bytes,
            throttle: &mut self.throttle,
        };
        self.tar.append_data(&mut header, path, content)
    }

    fn finish(self) -> io::Result<()> {
        self.tar.into_inner()?.finish()?.flush()
    }
}

/// Yields exactly the size in the tar header: the offsets of all later entries depend on it.
struct ExactSizeReader<'a, R> {
    source: R,
    remaining: u64,
    throttle: &'a mut Throttle,
}

impl<R: Read> Read for ExactSizeReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let limit = usize::try_from(self.remaining).unwrap_or(usize::MAX);
        let limit = limit.min(buffer.len());
        if limit == 0 {
            return Ok(0);
        }
        let length = self.source.read(&mut buffer[..limit])?;
        if length == 0 {
            let why = "a file became shorter while it was read";
            return Err(io::Error::new(ErrorKind::UnexpectedEof, why));
        }
        self.remaining -= length as u64;
        self.throttle.consume(length);
        Ok(length)
    }
}
