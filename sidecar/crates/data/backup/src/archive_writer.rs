//! Writes an archive in chunks, for a client or a peer, rate-limited to protect calls. What goes into it is not decided here.

use std::fs::{File, Metadata};
use std::io::{self, BufWriter, ErrorKind, Read, Write};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use futures::Stream;
use pbx_crds::error_chain::chain;
use pbx_crds::role_services::BACKUP_FOLDER;
use pbx_runner::dumps::Dump;
use pbx_support::clock::unix_time;
use serde::Serialize;
use tar::{Builder, EntryType, Header};
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::CLIENT_TIMEOUT;
use super::checkpoint::{Checkpoint, Sum};
use super::entry::{Entry, EntryBody};
use super::format::{KEYS, LEFT_OUT, LeftOutFile, MANIFEST, Manifest, archive_path};
use super::throttle::Throttle;

/// Chunks of the archive that wait for the reader.
const CHUNK_QUEUE_CAPACITY: usize = 2;
pub const CHUNK_BYTES: usize = 64 << 10;
/// Files that are named as left out; further ones are counted.
const MAX_NAMED: usize = 200;
/// With more read errors the disk is failing, and the archive ends with an error.
const MAX_DAMAGED: usize = 500;
/// At least so many bytes are between two checkpoints. A wrong bit costs the files between the two around it.
const CHECKPOINT_BYTES: u64 = 256 << 10;
pub const DEFAULT_MODE: u32 = 0o640;
const SET_ASIDE: &str = "replication has set it aside on this node: copy it by hand";

type Chunk = io::Result<Bytes>;

/// The bytes of an archive. A final error means that it is incomplete.
#[derive(Debug)]
pub struct Chunks(mpsc::Receiver<Chunk>);

impl Chunks {
    /// For the body of a response.
    pub fn into_stream(mut self) -> impl Stream<Item = Chunk> + Unpin + use<> {
        futures::stream::poll_fn(move |context| self.0.poll_recv(context))
    }
}

/// The files that an archive lacks.
#[derive(Debug, Default)]
pub struct LeftOutFiles {
    named: Vec<LeftOutFile>,
    unnamed: usize,
}

impl LeftOutFiles {
    /// Returns the entry if it is one to be saved.
    pub fn add(&mut self, Entry { path, body }: Entry) -> Option<Entry> {
        let (why, is_set_aside) = match body {
            EntryBody::LeftOut(why) => (why, false),
            EntryBody::SetAside => (SET_ASIDE.into(), true),
            EntryBody::File(..) | EntryBody::Link(_) => return Some(Entry { path, body }),
        };
        if self.named.len() >= MAX_NAMED {
            self.unnamed += 1;
        } else {
            self.named.push(LeftOutFile {
                path: path.into(),
                why,
                is_damaged: false,
                is_set_aside,
            });
        }
        None
    }

    pub fn lines(&self) -> Vec<LeftOutFile> {
        let more = (self.unnamed > 0).then(|| LeftOutFile {
            path: format!("{} more files", self.unnamed).as_str().into(),
            why: "they are too many to be named".into(),
            is_damaged: false,
            is_set_aside: false,
        });
        self.named.iter().cloned().chain(more).collect()
    }
}

/// The writing end of [`Chunks`], for a thread that may block.
#[derive(Clone)]
pub struct ChunkSender {
    runtime: Handle,
    chunks: mpsc::Sender<Chunk>,
    /// How long the reader may leave a chunk.
    patience: Duration,
}

impl ChunkSender {
    pub fn new() -> (Self, Chunks) {
        let (chunks, chunk_rx) = mpsc::channel(CHUNK_QUEUE_CAPACITY);
        let runtime = Handle::current();
        let sender = Self {
            runtime,
            chunks,
            patience: CLIENT_TIMEOUT,
        };
        (sender, Chunks(chunk_rx))
    }

    /// For a reader that has timeouts of its own, and pauses while it uploads a part.
    pub fn without_timeout(self) -> Self {
        Self {
            patience: Duration::MAX,
            ..self
        }
    }

    /// Writes an archive of the manifest and what `fill` adds.
    pub fn write_archive(
        self,
        manifest: &Manifest,
        fill: impl FnOnce(&mut ArchiveWriter) -> io::Result<()>,
    ) {
        let mut writer = ArchiveWriter::new(self.clone());
        let text = serde_json::to_vec_pretty(manifest).expect("a manifest is JSON");
        let written = writer
            .add_bytes(Path::new(MANIFEST), &text)
            .and_then(|()| writer.add_checkpoint(false))
            .and_then(|()| fill(&mut writer));
        // The error goes first: a writer that is dropped ends its archive in good form.
        if let Err(error) = written.and_then(|()| writer.finish()) {
            let error = chain(&error);
            tracing::warn!(error, "backup aborted: the archive is incomplete");
            let _ = self.send(Err(io::Error::other(error)));
        }
    }

    fn send(&self, chunk: Chunk) -> io::Result<()> {
        let sent = async { timeout(self.patience, self.chunks.send(chunk)).await };
        match self.runtime.block_on(sent) {
            Ok(Ok(())) => Ok(()),
            Ok(Err(_)) => Err(io::Error::new(ErrorKind::BrokenPipe, "the reader is gone")),
            Err(_) => Err(io::Error::new(
                ErrorKind::TimedOut,
                "the reader does not read",
            )),
        }
    }
}

impl Write for ChunkSender {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let chunk = &bytes[..bytes.len().min(CHUNK_BYTES)];
        self.send(Ok(Bytes::copy_from_slice(chunk)))?;
        Ok(chunk.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An archive being written.
pub struct ArchiveWriter {
    tar: Builder<GzEncoder<BufWriter<ChunkSender>>>,
    throttle: Throttle,
    left_out: LeftOutFiles,
    sum: Sum,
    /// Since the last checkpoint.
    unchecked_bytes: u64,
    /// The last file's path without its suffix, which the files of a message share.
    last_stem: PathBuf,
}

impl ArchiveWriter {
    fn new(chunks: ChunkSender) -> Self {
        let chunks = BufWriter::with_capacity(CHUNK_BYTES, chunks);
        Self {
            // Higher compression levels hardly shrink audio.
            tar: Builder::new(GzEncoder::new(chunks, Compression::fast())),
            throttle: Throttle::begin(),
            left_out: LeftOutFiles::default(),
            sum: Sum::default(),
            unchecked_bytes: 0,
            last_stem: PathBuf::new(),
        }
    }

    pub fn add_bytes(&mut self, path: &Path, bytes: &[u8]) -> io::Result<()> {
        self.add_with_mode(path, bytes, DEFAULT_MODE)
    }

    pub fn add_with_mode(&mut self, path: &Path, bytes: &[u8], mode: u32) -> io::Result<()> {
        let mut header = header(EntryType::Regular, bytes.len() as u64);
        header.set_mode(mode);
        self.append(header, path, bytes).map(drop)
    }

    /// Appends as many bytes as the header says. Returns why `file` had fewer.
    fn append(
        &mut self,
        mut header: Header,
        path: &Path,
        file: impl Read,
    ) -> io::Result<Option<io::Error>> {
        let bytes = header.size()?;
        self.begin_entry(path, bytes)?;
        let mut content = PaddedReader {
            file,
            error: None,
            throttle: &mut self.throttle,
            sum: &mut self.sum,
        };
        self.tar
            .append_data(&mut header, path, (&mut content).take(bytes))?;
        Ok(content.error)
    }

    fn begin_entry(&mut self, path: &Path, bytes: u64) -> io::Result<()> {
        let stem = path.with_extension("");
        if self.unchecked_bytes >= CHECKPOINT_BYTES && stem != self.last_stem {
            self.add_checkpoint(false)?;
        }
        (self.unchecked_bytes, self.last_stem) = (self.unchecked_bytes + bytes, stem);
        self.sum.add_name(path);
        Ok(())
    }

    fn add_checkpoint(&mut self, precedes_large_folders: bool) -> io::Result<()> {
        let checkpoint = Checkpoint {
            crc: self.sum.take(),
            precedes_large_folders,
        };
        let record = checkpoint.record();
        let mut header = Header::new_ustar();
        header.set_entry_type(EntryType::XGlobalHeader);
        header.set_size(record.len() as u64);
        header.set_mode(DEFAULT_MODE);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(0);
        self.unchecked_bytes = 0;
        self.tar
            .append_data(&mut header, "pax_global_header", record.as_bytes())
    }

    /// All that a cluster needs to serve has been added. A reader that stops here must know which of those files are damaged.
    pub fn begin_large_folders(&mut self) -> io::Result<()> {
        let lines = self.left_out();
        if lines.iter().any(|it| it.is_damaged) {
            self.add_lines(Path::new(LEFT_OUT), lines)?;
        }
        self.add_checkpoint(true)
    }

    /// The files that could not be saved so far.
    pub fn left_out(&self) -> Vec<LeftOutFile> {
        self.left_out.lines()
    }

    /// Adds a file of JSON Lines.
    pub fn add_lines(
        &mut self,
        path: &Path,
        lines: impl IntoIterator<Item = impl Serialize>,
    ) -> io::Result<()> {
        let mut text = Vec::new();
        for line in lines {
            serde_json::to_writer(&mut text, &line)?;
            text.push(b'\n');
        }
        self.add_bytes(path, &text)
    }

    /// Adds a service's data. One that ends early fails the archive, since half a dump would look whole.
    pub fn add_dump(&mut self, dump: &Dump) -> io::Result<()> {
        let mut header = header(EntryType::Regular, dump.bytes);
        header.set_mode(0o600);
        let path = Path::new(BACKUP_FOLDER).join(&dump.service);
        let error = self.append(header, &path, &dump.content)?;
        error.map_or(Ok(()), |error| {
            let why = format!("the data of {} broke off: {error}", dump.service);
            Err(io::Error::other(why))
        })
    }

    pub fn add_entry(&mut self, entry: Entry) -> io::Result<()> {
        match self.left_out.add(entry).map(|it| (it.path, it.body)) {
            Some((path, EntryBody::File(file, metadata))) => self.add_file(path, file, &metadata),
            Some((path, EntryBody::Link(target))) => {
                let (mut header, name) = (header(EntryType::Symlink, 0), archive_path(&path));
                self.begin_entry(&name, 0)?;
                // `append_link` tidies a short target up.
                match header.set_link_name_literal(target.as_os_str().as_bytes()) {
                    Ok(()) => self.tar.append_data(&mut header, name, io::empty()),
                    Err(_) => self.tar.append_link(&mut header, name, target),
                }
            }
            _ => Ok(()),
        }
    }

    fn add_file(&mut self, path: PathBuf, file: File, metadata: &Metadata) -> io::Result<()> {
        let mut header = header(EntryType::Regular, metadata.len());
        header.set_mode(metadata.mode() & 0o777);
        header.set_mtime(metadata.mtime().max(0).unsigned_abs());
        let Some(error) = self.append(header, &archive_path(&path), file)? else {
            // Of one name the last counts.
            self.left_out.named.retain(|it| it.path.as_ref() != path);
            return Ok(());
        };
        if self.left_out.named.len() >= MAX_NAMED + MAX_DAMAGED {
            return Err(error);
        }
        self.left_out.named.push(LeftOutFile {
            path: path.into(),
            why: format!("it could not be read to its end: {error}"),
            is_damaged: true,
            is_set_aside: false,
        });
        Ok(())
    }

    fn finish(&mut self) -> io::Result<()> {
        let lines = self.left_out();
        if let Some(first) = lines.first() {
            let path = first.path.as_ref().display();
            tracing::warn!(first = %path, why = first.why, "an archive lacks files: its {LEFT_OUT} names them");
            self.add_lines(Path::new(LEFT_OUT), lines)?;
        }
        self.add_checkpoint(false)?;
        // Python's tarfile refuses a pax header that no member follows.
        let mut folder = header(EntryType::Directory, 0);
        folder.set_mode(0o750);
        self.tar.append_data(&mut folder, KEYS, io::empty())?;
        self.tar.finish()?;
        self.tar.get_mut().try_finish()?;
        self.tar.get_mut().get_mut().flush()
    }
}

fn header(kind: EntryType, bytes: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_size(bytes);
    header.set_mode(DEFAULT_MODE);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(unix_time().as_secs());
    header
}

/// Yields zeros once the file fails or ends: its size is in the tar header already, and the offsets of all later entries depend on it.
struct PaddedReader<'a, R> {
    file: R,
    error: Option<io::Error>,
    throttle: &'a mut Throttle,
    sum: &'a mut Sum,
}

impl<R: Read> Read for PaddedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.error.is_none() {
            match self.file.read(buffer) {
                Ok(0) if !buffer.is_empty() => {
                    self.error = Some(io::Error::other("it became shorter"));
                }
                Ok(length) => {
                    self.throttle.consume(length);
                    self.sum.add(&buffer[..length]);
                    return Ok(length);
                }
                Err(error) => self.error = Some(error),
            }
        }
        buffer.fill(0);
        self.throttle.consume(buffer.len());
        self.sum.add(buffer);
        Ok(buffer.len())
    }
}
