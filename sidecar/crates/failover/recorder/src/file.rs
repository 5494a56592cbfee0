//! Flight files: their format, parsing, and the folder that keeps the newest ones.
//!
//! ```text
//! "PBXFLT\r\n" | format 2 | length 2, header | length 2, entry | … | SHA-256 of all before
//! ```
//!
//! The digest finds damage, not forgery: any process that may write the folder is trusted.

use std::convert::Infallible;
#[cfg(not(target_os = "linux"))]
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use pbx_core::BootTime;
#[cfg(target_os = "linux")]
use pbx_support::fs;
use postcard::{DecodeError, DeserializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use thiserror::Error;

use super::entry::{Entry, LENGTH_BYTES};

const MAGIC: &[u8; 8] = b"PBXFLT\r\n";
/// Raised with every change of this frame; a change of the core's state shows in [`Header::layout`] by itself.
const FORMAT: u16 = 1;
const DIGEST_BYTES: usize = 32;
const PREFIX_BYTES: usize = MAGIC.len() + 2;
/// Upper limit of a flight file, well above the ring's size.
pub const MAX_FILE_BYTES: usize = 4 << 20;
/// How many of the newest files are kept.
const KEPT_FILES: usize = 10;
/// Limit of their total size; the folder is in memory.
const KEPT_BYTES: u64 = 4 << 20;
const EXTENSION: &str = "pbxflight";

/// Identifies a flight's node, build and time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// Version of the sidecar.
    pub program: String,
    /// Digest of this build's serialised node layout. Checkpoints with another layout cannot be read.
    pub layout: u32,
    /// Name of the cluster.
    pub cluster: String,
    /// Name of the node.
    pub node: String,
    /// Names of all nodes, by seat.
    pub names: Vec<String>,
    /// When it was taken, by the clock of the entries.
    pub taken_at: BootTime,
    /// The same moment on the wall clock, nanoseconds since 1970.
    pub taken_at_unix_ns: u64,
    /// Why it was taken.
    #[serde(rename = "occasion")]
    pub trigger: String,
}

/// A parsed flight.
#[derive(Debug)]
pub struct Flight {
    /// The flight's origin.
    pub header: Header,
    /// Oldest first; the first is a start or a checkpoint.
    pub entries: Vec<Entry>,
}

/// Why a file cannot be replayed.
#[derive(Debug, Error)]
pub enum FlightError {
    /// It cannot be read.
    #[error("cannot read {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        source: io::Error,
    },
    /// The file exceeds the size limit.
    #[error("more than {MAX_FILE_BYTES} bytes: this is no flight of a sidecar")]
    TooLarge,
    /// The magic bytes are missing.
    #[error("this is no flight of a sidecar (a file *.{EXTENSION}, or the body of /debug/flight)")]
    NotAFlight,
    /// Of a newer or an older release.
    #[error(
        "a flight of format {found}, and this program reads {FORMAT}: replay it with the pbx-sidecar that wrote it"
    )]
    OtherFormat {
        /// The file's format number.
        found: u16,
    },
    /// The writing build has a different state layout.
    #[error("written by another build of pbx-sidecar ({program}): replay it with that one")]
    OtherBuild {
        /// Its version.
        program: String,
    },
    /// Cut off, or altered.
    #[error("the flight is damaged: its digest does not fit; copy it again")]
    Damaged,
    /// The digest matches, but an entry cannot be decoded.
    #[error("byte {at}: not an entry: {source}")]
    Entry {
        /// The byte offset.
        at: usize,
        /// The decoding error.
        source: DeserializerError<UnexpectedEnd, Infallible>,
    },
    /// Nothing to begin from.
    #[error("the flight does not begin with a start or a checkpoint of the core")]
    NoInitialState,
}

/// Turns the ring's bytes into a complete file, in place: glibc would keep a second buffer in the arena of each thread that ever wrote a flight.
pub fn assemble(header: &Header, mut bytes: Vec<u8>) -> Vec<u8> {
    let mut front = [0; 2048];
    let header = postcard::to_slice(header, &mut front).expect("names have bounded lengths");
    let length = header.len() as u16;
    let front = [
        &MAGIC[..],
        &FORMAT.to_le_bytes(),
        &length.to_le_bytes(),
        header,
    ]
    .concat();
    bytes.reserve_exact(front.len() + DIGEST_BYTES);
    bytes.splice(..0, front);
    let digest = Sha256::digest(&bytes);
    bytes.extend_from_slice(&digest);
    bytes
}

/// Reads the file at `path`; `layout` is this build's.
pub fn read(path: &Path, layout: u32) -> Result<Flight, FlightError> {
    let failed = |source| FlightError::Read {
        path: path.into(),
        source,
    };
    if fs::metadata(path).map_err(failed)?.len() > MAX_FILE_BYTES as u64 {
        return Err(FlightError::TooLarge);
    }
    parse(&fs::read(path).map_err(failed)?, layout)
}

/// Reads a whole file's bytes.
pub fn parse(bytes: &[u8], layout: u32) -> Result<Flight, FlightError> {
    if bytes.len() > MAX_FILE_BYTES {
        return Err(FlightError::TooLarge);
    }
    if !bytes.starts_with(MAGIC) {
        return Err(FlightError::NotAFlight);
    }
    let (body, digest) = bytes
        .split_last_chunk::<DIGEST_BYTES>()
        .filter(|(body, _)| body.len() >= PREFIX_BYTES)
        .ok_or(FlightError::Damaged)?;
    let found = u16::from_le_bytes([body[MAGIC.len()], body[MAGIC.len() + 1]]);
    if found != FORMAT {
        return Err(FlightError::OtherFormat { found });
    }
    if Sha256::digest(body)[..] != digest[..] {
        return Err(FlightError::Damaged);
    }
    let mut reader = Reader {
        bytes: body,
        at: PREFIX_BYTES,
    };
    let header: Header = reader.entry()?.ok_or(FlightError::NoInitialState)?;
    if header.layout != layout {
        return Err(FlightError::OtherBuild {
            program: header.program,
        });
    }
    let entries = entries(reader)?;
    Ok(Flight { header, entries })
}

fn entries(mut reader: Reader<'_>) -> Result<Vec<Entry>, FlightError> {
    let mut entries = Vec::new();
    while let Some(entry) = reader.entry()? {
        entries.push(entry);
    }
    match entries.first() {
        Some(
            Entry::Start { .. }
            | Entry::StartWithResumable(..)
            | Entry::Checkpoint(_)
            | Entry::CheckpointWithTiming(..)
            | Entry::CheckpointWithSuspension(..)
            | Entry::CheckpointWithForce(..)
            | Entry::CheckpointWithLongVotes(..),
        ) => Ok(entries),
        _ => Err(FlightError::NoInitialState),
    }
}

struct Reader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Reader<'a> {
    fn entry<T: Deserialize<'a>>(&mut self) -> Result<Option<T>, FlightError> {
        let at = self.at;
        let rest = &self.bytes[at..];
        if rest.is_empty() {
            return Ok(None);
        }
        let cut = FlightError::Entry {
            at,
            source: DeserializerError::Decode(DecodeError::Pop(UnexpectedEnd)),
        };
        let Some((length, rest)) = rest.split_first_chunk::<LENGTH_BYTES>() else {
            return Err(cut);
        };
        let length = usize::from(u16::from_le_bytes(*length));
        let Some(body) = rest.get(..length) else {
            return Err(cut);
        };
        self.at = at + LENGTH_BYTES + length;
        postcard::from_bytes(body)
            .map(Some)
            .map_err(|source| FlightError::Entry { at, source })
    }
}

/// A flight in a [`FlightStore`], as `/debug/flights` lists it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedFlight {
    /// The file's name: `TIME-epoch-EPOCH-OCCASION.pbxflight`.
    pub name: String,
    /// The epoch that began or ended; zero for a requested dump.
    pub epoch: u64,
    /// `promoted`, `demoted`, `restarted`, `resumed` or `asked`.
    pub occasion: String,
    /// The file's size.
    pub bytes: u64,
}

impl SavedFlight {
    fn of(path: &Path, bytes: u64) -> Option<Self> {
        let (_, event) = path.file_stem()?.to_str()?.split_once("-epoch-")?;
        let (epoch, occasion) = event.split_once('-')?;
        Some(Self {
            name: path.file_name()?.to_str()?.to_owned(),
            epoch: epoch.parse().ok()?,
            occasion: occasion.to_owned(),
            bytes,
        })
    }
}

/// The folder of the newest flights.
#[derive(Clone, Debug)]
pub struct FlightStore {
    folder: PathBuf,
}

impl FlightStore {
    /// Uses `folder`, which is made with the first file.
    pub fn new(folder: PathBuf) -> Self {
        Self { folder }
    }

    /// Writes `<stem>.pbxflight` atomically and removes the oldest files over the limits.
    pub fn write(&self, stem: &str, bytes: &[u8]) -> io::Result<PathBuf> {
        fs::create_dir_all(&self.folder)?;
        let path = self.folder.join(format!("{stem}.{EXTENSION}"));
        let temporary = self.folder.join(".writing");
        fs::write(&temporary, bytes)?;
        fs::rename(&temporary, &path)?;
        self.remove_old()?;
        Ok(path)
    }

    /// The flights, newest first.
    pub fn list(&self) -> io::Result<Vec<SavedFlight>> {
        let files = match self.newest_first() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            files => files?,
        };
        Ok(files
            .iter()
            .filter_map(|(path, bytes)| SavedFlight::of(path, *bytes))
            .collect())
    }

    /// The bytes of a listed flight. `name` is a client's, so no other file can be named.
    pub fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        let listed = self.list()?.into_iter().find(|flight| flight.name == name);
        fs::read(
            self.folder
                .join(listed.ok_or(io::ErrorKind::NotFound)?.name),
        )
    }

    fn remove_old(&self) -> io::Result<()> {
        let (mut files, mut bytes) = (0, 0);
        for (path, size) in self.newest_first()? {
            files += 1;
            bytes += size;
            if files > KEPT_FILES || (bytes > KEPT_BYTES && files > 1) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }

    fn newest_first(&self) -> io::Result<Vec<(PathBuf, u64)>> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&self.folder)? {
            let path = entry?.path();
            if path
                .extension()
                .is_some_and(|extension| extension == EXTENSION)
                && let Ok(data) = fs::metadata(&path)
                && data.is_file()
            {
                files.push((data.modified()?, path, data.len()));
            }
        }
        files.sort_by(|a, b| b.cmp(a));
        Ok(files
            .into_iter()
            .map(|(_, path, size)| (path, size))
            .collect())
    }
}
