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
use super::pace::Pace;
use super::{Backups, PATIENCE, folders};
use crate::voicemail::{StoreError, saving};

/// Pieces of the archive that wait for the reader.
const PIECES: usize = 2;
const PIECE_BYTES: usize = 64 << 10;
/// Text of the keys in one file.
const KEYS_BYTES: usize = 64 << 10;
/// Registrations in one file.
const REGISTRATIONS_AT_ONCE: usize = 200;
/// Asterisk's database is read within this after a start.
const KNOWN_WITHIN: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(250);

/// Why there is no archive.
#[derive(Debug, Error)]
pub enum Refusal {
    /// Another backup or restore is running.
    #[error(
        "another archive is being written or read here: ask again when that is done, or ask another node"
    )]
    Busy,
    /// The node has just started, or hears nobody.
    #[error(
        "this node does not know yet what is in Asterisk's database: ask again in some seconds, or ask another node"
    )]
    NotKnown,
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
    Ending,
}

/// An archive that has been begun.
#[derive(Debug)]
pub struct Archive {
    /// The archive's first entry.
    pub manifest: Manifest,
    /// The archive's bytes. A final error means that it is incomplete.
    pub pieces: mpsc::Receiver<io::Result<Bytes>>,
}

/// Why an archive ends in the middle.
#[derive(Debug, Error)]
enum Broken {
    #[error("the reader is gone, or has not read for {PATIENCE:?}")]
    Write(#[from] io::Error),
    /// The mailboxes cannot be read.
    #[error("voicemail cannot be read")]
    Voicemail(#[from] StoreError),
}

impl Backups {
    /// Begins an archive that has these folders of the spool, too.
    pub async fn save(&self, folders: Vec<String>) -> Result<Archive, Refusal> {
        let spool = self.spool();
        if let Some(lacking) = folders.iter().find(|name| !folders::is_there(&spool, name)) {
            return Err(Refusal::NoFolder(lacking.clone()));
        }
        let place = self.take_place().ok_or(Refusal::Busy)?;
        let known = timeout(KNOWN_WITHIN, async {
            while self.keys.ask(|replica| replica.is_whole()).await == Some(false) {
                sleep(LOOK).await;
            }
        });
        known.await.map_err(|_elapsed| Refusal::NotKnown)?;
        let keys = self.keys.ask(|replica| replica.count()).await;
        let phones = self
            .phones
            .ask(|replica| (replica.is_whole(), replica.count()));
        let (has_phones, phones) = phones.await.ok_or(Refusal::Ending)?;
        let known = Known {
            keys: keys.ok_or(Refusal::Ending)?,
            registrations: has_phones.then_some(phones),
            folders,
        };
        let (begun, begins) = oneshot::channel();
        let (pieces, to_read) = mpsc::channel(PIECES);
        let (backups, runtime) = (self.clone(), Handle::current());
        let work = move || backups.work(&runtime, &known, begun, &pieces, place);
        let thread = std::thread::Builder::new().name("backup".into());
        thread.spawn(work).map_err(|_| Refusal::Ending)?;
        let manifest = begins.await.map_err(|_| Refusal::Ending)??;
        Ok(Archive {
            manifest,
            pieces: to_read,
        })
    }

    fn work(
        &self,
        runtime: &Handle,
        known: &Known,
        begun: oneshot::Sender<Result<Manifest, Refusal>>,
        pieces: &mpsc::Sender<io::Result<Bytes>>,
        _place: OwnedSemaphorePermit,
    ) {
        let pace = Pace::begin();
        let (manifest, files) = match self.prepare(known) {
            Ok(prepared) => prepared,
            Err(refusal) => return drop(begun.send(Err(refusal))),
        };
        let has = |what: &str| manifest.left_out.iter().all(|left| left.what != what);
        let (has_phones, has_voicemail) = (has(REGISTRATIONS), has(VOICEMAIL));
        let text = serde_json::to_vec_pretty(&manifest).expect("a manifest is JSON");
        if begun.send(Ok(manifest)).is_err() {
            return;
        }
        let reader = Reader {
            runtime: runtime.clone(),
            pieces: pieces.clone(),
        };
        let mut writer = Writer::new(reader, pace);
        let write = || -> Result<(), Broken> {
            writer.add_bytes(Path::new(MANIFEST), &text)?;
            for (name, bytes) in files {
                writer.add_bytes(&Path::new(CONFIGURATION).join(name), &bytes)?;
            }
            self.write_keys(runtime, &mut writer)?;
            if has_phones {
                self.write_registrations(runtime, &mut writer)?;
            }
            if has_voicemail {
                saving::save(&self.voicemail(), |file| {
                    let path = Path::new(VOICEMAIL).join(&file.path);
                    let about = (file.bytes, file.modified);
                    writer.add(&path, about, file.disk).map_err(Broken::from)
                })?;
            }
            for folder in &known.folders {
                folders::each(&self.spool(), folder, |file| {
                    let path = Path::new(SPOOL).join(&file.path);
                    writer.add(&path, (file.bytes, file.modified), file.disk)
                })?;
            }
            Ok(())
        };
        let written = write().and_then(|()| Ok(writer.end()?));
        if let Err(error) = written {
            let error = chain(&error);
            tracing::warn!(error, "a backup was cut off: the archive is not whole");
            // So that the client is told as well.
            let broken = Err(io::Error::other(error));
            let _ = runtime.block_on(timeout(PATIENCE, pieces.send(broken)));
        }
    }

    fn prepare(&self, known: &Known) -> Result<(Manifest, UserFiles), Refusal> {
        let files = user_files(&self.settings.asterisk.user_dirs)?;
        let folder = self.voicemail();
        let census = match saving::why_unseen(&folder) {
            None => Ok(saving::count(&folder)?),
            Some(why) => Err(why),
        };
        let counts = Counts {
            configuration_files: files.len(),
            keys: known.keys,
            registrations: known.registrations.unwrap_or_default(),
            messages: census.map_or(0, |census| census.messages),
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
            left_out: left_out(known, census),
        };
        Ok((manifest, files))
    }

    fn write_keys(&self, runtime: &Handle, writer: &mut Writer) -> io::Result<()> {
        let mut last = None;
        for number in 0.. {
            let after = last.take();
            let page = self
                .keys
                .ask(move |replica| replica.page(after.as_ref(), KEYS_BYTES));
            let page = runtime.block_on(page).ok_or(ErrorKind::Interrupted)?;
            let Some((key, _)) = page.last() else { break };
            last = Some(Arc::clone(key));
            let lines = page.into_iter().map(|(key, value)| KeyLine {
                key: (*key).into(),
                value,
            });
            writer.add_bytes(&part(KEYS, number), &json_lines(lines))?;
        }
        Ok(())
    }

    fn write_registrations(&self, runtime: &Handle, writer: &mut Writer) -> io::Result<()> {
        let mut last: Option<Arc<str>> = None;
        for number in 0.. {
            let after = last.take();
            let now = now();
            let page = self
                .phones
                .ask(move |replica| replica.page(now, after.as_ref(), REGISTRATIONS_AT_ONCE));
            let page = runtime.block_on(page).ok_or(ErrorKind::Interrupted)?;
            let Some(registration) = page.last() else {
                break;
            };
            last = Some(Arc::from(&*registration.id));
            let now = Timestamp::now();
            let lines = page.into_iter().map(|one| RegistrationLine {
                expires_at: now + SignedDuration::from_secs(one.seconds_left.into()),
                fields: serde_json::from_str(&one.fields).unwrap_or_default(),
                contact: one.id,
            });
            writer.add_bytes(&part(REGISTRATIONS, number), &json_lines(lines))?;
        }
        Ok(())
    }
}

type UserFiles = std::collections::BTreeMap<String, Vec<u8>>;

/// The replicas' counts, and the requested folders.
struct Known {
    keys: usize,
    /// `None` if this cluster does not replicate registrations.
    registrations: Option<usize>,
    folders: Vec<String>,
}

/// Lists the omitted data, so that a gap is not first discovered during a restore.
fn left_out(known: &Known, census: Result<saving::Census, &str>) -> Vec<LeftOut> {
    let lacks = |what: &str, why: String| LeftOut {
        what: what.into(),
        why,
    };
    let mut left_out = Vec::new();
    if known.folders.is_empty() {
        left_out.push(lacks(
            "recordings",
            "they are large: ask with ?include=monitor, or for any folder of /var/spool/asterisk"
                .into(),
        ));
    }
    if known.registrations.is_none() {
        left_out.push(lacks(
            REGISTRATIONS,
            "they are in a database of yours, or Asterisk has no ARI here: back up that database; phones register again by themselves".into(),
        ));
    }
    match census {
        Err(why) => left_out.push(lacks(VOICEMAIL, why.into())),
        Ok(census) if census.too_long > 0 => left_out.push(lacks(
            "long messages",
            format!(
                "{} of more than 256 MiB: copy them by hand",
                census.too_long
            ),
        )),
        Ok(_) => {}
    }
    left_out
}

fn part(folder: &str, number: usize) -> std::path::PathBuf {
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
struct Reader {
    runtime: Handle,
    pieces: mpsc::Sender<io::Result<Bytes>>,
}

impl Write for Reader {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.pieces.send(Ok(Bytes::copy_from_slice(bytes)));
        match self
            .runtime
            .block_on(async { timeout(PATIENCE, sent).await })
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
struct Writer {
    tar: Builder<GzEncoder<BufWriter<Reader>>>,
    pace: Pace,
}

impl Writer {
    fn new(reader: Reader, pace: Pace) -> Self {
        let pieces = BufWriter::with_capacity(PIECE_BYTES, reader);
        // Higher compression levels hardly shrink audio.
        let tar = Builder::new(GzEncoder::new(pieces, Compression::fast()));
        Self { tar, pace }
    }

    fn add_bytes(&mut self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        let about = (bytes.len() as u64, unix_time());
        self.add(path, about, Cursor::new(bytes))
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
        let content = Content {
            source: content,
            left: bytes,
            pace: &mut self.pace,
        };
        self.tar.append_data(&mut header, path, content)
    }

    fn end(self) -> io::Result<()> {
        self.tar.into_inner()?.finish()?.flush()
    }
}

/// Yields exactly the size in the tar header: the offsets of all later entries depend on it.
struct Content<'a, R> {
    source: R,
    left: u64,
    pace: &'a mut Pace,
}

impl<R: Read> Read for Content<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let most = usize::try_from(self.left).unwrap_or(usize::MAX);
        let most = most.min(buffer.len());
        if most == 0 {
            return Ok(0);
        }
        let length = self.source.read(&mut buffer[..most])?;
        if length == 0 {
            let why = "a file became shorter while it was read";
            return Err(io::Error::new(ErrorKind::UnexpectedEof, why));
        }
        self.left -= length as u64;
        self.pace.after(length);
        Ok(length)
    }
}
