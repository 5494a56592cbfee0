//! Reads the entries of an untrusted archive. A rejected entry is named with the reason. The files' meaning is not handled here.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::bufread::MultiGzDecoder;
use tar::{Archive, EntryType, Header, PaxExtensions};
use thiserror::Error;

use super::format::ManifestError;
use crate::voicemail::StoreError;

/// Linux has no longer paths.
const MAX_PATH_BYTES: u64 = 4096;
/// Limit on a tar extension header.
const MAX_EXTENSION_BYTES: u64 = 64 << 10;
/// Limit on files, folders and extension headers: twice the most that a backup can have.
const MAX_ENTRIES: usize = 250_000;
/// Limit on the total unpacked size.
pub const MAX_BYTES: u64 = 64 << 30;
/// Limit on tar's zero padding after the last file.
const MAX_END_BYTES: u64 = 4 << 20;
const GZIP: [u8; 2] = [0x1F, 0x8B];

/// Why an archive is refused. Nothing was changed then.
#[derive(Debug, Error)]
pub enum ArchiveError {
    /// The data is not gzip.
    #[error(
        "this is no archive in gzip's format: send the file that GET /v1/backup gave, by curl --data-binary @FILE or -T FILE; or pack its folder by tar -czf"
    )]
    NotGzip,
    /// The archive is truncated.
    #[error("the archive ends in the middle: it was not copied whole, or its backup was cut off")]
    CutOff,
    /// Any other tar or gzip error.
    #[error("the archive is damaged: copy it anew")]
    Damaged(#[source] io::Error),
    /// The client disconnected or timed out.
    #[error("the archive did not arrive whole")]
    NotSent(#[source] io::Error),
    /// A path is absolute or contains `..`.
    #[error("{} leads out of the archive: no backup has that", .0.display())]
    LeadsOut(PathBuf),
    /// A link, device, socket or sparse file.
    #[error("{} is {}: an archive may have files and folders alone", .0.display(), .1)]
    Kind(PathBuf, &'static str),
    /// A limit on size or count is exceeded.
    #[error("{} is too much: {}", .0.display(), .1)]
    TooMuch(PathBuf, &'static str),
    /// There is no manifest.
    #[error("the archive has no manifest.json: it is no backup of pbx-ha")]
    NoManifest,
    /// The manifest is invalid.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// A line is not the expected JSON.
    #[error("{}, line {}, cannot be read", .0.display(), .1)]
    Line(PathBuf, usize, #[source] serde_json::Error),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl ArchiveError {
    /// Whether it is the archive's fault.
    pub fn is_of_archive(&self) -> bool {
        !matches!(self, Self::Store(error) if !matches!(error, StoreError::TooMuch(_)))
    }
}

/// A file in an archive.
#[derive(Debug)]
pub struct File<'a> {
    /// The path in the archive.
    pub path: &'a Path,
    pub bytes: u64,
    /// Modification time since the Unix epoch.
    pub modified: Duration,
}

/// Reads the next bytes of a file; returns 0 at its end.
pub type Content<'a> = dyn FnMut(&mut [u8]) -> Result<usize, ArchiveError> + 'a;

/// Passes each file to `take`. Succeeds only if the whole archive is intact.
pub fn read(
    mut source: impl Read,
    mut take: impl FnMut(&File, &mut Content) -> Result<(), ArchiveError>,
) -> Result<(), ArchiveError> {
    let mut mark = [0; 2];
    match source.read_exact(&mut mark) {
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(damage(error)),
        _ if mark != GZIP => return Err(ArchiveError::NotGzip),
        _ => {}
    }
    let source = BufReader::with_capacity(64 << 10, mark.chain(source));
    let mut archive = Archive::new(MultiGzDecoder::new(source));
    read_entries(&mut archive, &mut take)?;
    read_end(&mut archive.into_inner())
}

/// Uses raw entries, so that extension headers are read here, with a size limit.
fn read_entries<R: Read>(
    archive: &mut Archive<R>,
    take: &mut impl FnMut(&File, &mut Content) -> Result<(), ArchiveError>,
) -> Result<(), ArchiveError> {
    let (mut path, mut all) = (None, 0_u64);
    let entries = archive.entries().map_err(damage)?.raw(true);
    for (number, entry) in entries.enumerate() {
        let mut entry = entry.map_err(damage)?;
        let header = entry.header().clone();
        let kind = header.entry_type();
        let bytes = entry.size();
        let name = match &path {
            Some(path) => PathBuf::clone(path),
            None => path_from(&header.path_bytes()),
        };
        if number >= MAX_ENTRIES {
            return Err(ArchiveError::TooMuch(name, "no backup has so many files"));
        }
        match kind {
            EntryType::GNULongName => {
                let long = read_small(&mut entry, &name, MAX_PATH_BYTES)?;
                path = Some(path_from(
                    long.split(|byte| *byte == 0).next().unwrap_or(&long),
                ));
                continue;
            }
            EntryType::XHeader => {
                let extensions = read_small(&mut entry, &name, MAX_EXTENSION_BYTES)?;
                path = extended_path(&extensions, &name)?.or(path);
                continue;
            }
            // A link target (the link itself is refused next), or a global header.
            EntryType::GNULongLink | EntryType::XGlobalHeader => {
                read_small(&mut entry, &name, MAX_EXTENSION_BYTES)?;
                continue;
            }
            _ => path = None,
        }
        if let Some(why) = refused(kind) {
            return Err(ArchiveError::Kind(name, why));
        }
        let is_folder = kind.is_dir() || name.as_os_str().as_bytes().ends_with(b"/");
        if is_folder && bytes == 0 {
            continue;
        }
        all = all.saturating_add(bytes);
        if all > MAX_BYTES {
            return Err(ArchiveError::TooMuch(
                name,
                "an archive may unpack to 64 GiB",
            ));
        }
        let mut left = bytes;
        let file = File {
            path: &name,
            bytes,
            modified: Duration::from_secs(modified(&header)),
        };
        take(&file, &mut |buffer| {
            let length = entry.read(buffer).map_err(damage)?;
            left -= length as u64;
            if length == 0 && left > 0 && !buffer.is_empty() {
                return Err(ArchiveError::CutOff);
            }
            Ok(length)
        })?;
    }
    Ok(())
}

/// Reads to the end, where gzip's checksum is.
fn read_end(rest: &mut impl Read) -> Result<(), ArchiveError> {
    let mut rest = BufReader::new(rest.take(MAX_END_BYTES));
    let mut length = 0;
    loop {
        let part = rest.fill_buf().map_err(damage)?;
        if part.is_empty() {
            break;
        }
        let part = part.len();
        length += part as u64;
        rest.consume(part);
    }
    if length == MAX_END_BYTES {
        let why = "there is something behind the end of the archive";
        return Err(ArchiveError::TooMuch("the archive".into(), why));
    }
    Ok(())
}

fn refused(kind: EntryType) -> Option<&'static str> {
    match kind {
        EntryType::Regular | EntryType::Continuous | EntryType::Directory => None,
        EntryType::Symlink | EntryType::Link => Some("a link (pack with tar --dereference)"),
        EntryType::Char | EntryType::Block => Some("a device"),
        EntryType::Fifo => Some("a pipe"),
        EntryType::GNUSparse => Some("a file with holes (pack without tar --sparse)"),
        _ => Some("of an unknown kind"),
    }
}

fn read_small(from: &mut impl Read, name: &Path, most: u64) -> Result<Vec<u8>, ArchiveError> {
    let mut bytes = Vec::new();
    let read = from.take(most + 1).read_to_end(&mut bytes);
    read.map_err(damage)?;
    if bytes.len() as u64 > most {
        let why = "its name, or what stands in front of it, is too long";
        return Err(ArchiveError::TooMuch(name.to_owned(), why));
    }
    Ok(bytes)
}

/// Only the path counts. Another length than the header's would let two programs see two archives in one.
fn extended_path(extensions: &[u8], name: &Path) -> Result<Option<PathBuf>, ArchiveError> {
    let mut path = None;
    for extension in PaxExtensions::new(extensions) {
        let extension = extension.map_err(damage)?;
        match extension.key_bytes() {
            b"path" => path = Some(path_from(extension.value_bytes())),
            key if key == b"size" || key.starts_with(b"GNU.sparse") => {
                let why = refused(EntryType::GNUSparse).unwrap_or_default();
                return Err(ArchiveError::Kind(name.to_owned(), why));
            }
            _ => {}
        }
    }
    Ok(path)
}

fn path_from(bytes: &[u8]) -> PathBuf {
    OsStr::from_bytes(bytes).into()
}

fn modified(header: &Header) -> u64 {
    header.mtime().unwrap_or_default()
}

/// Classifies an error from tar, gzip or the client.
fn damage(error: io::Error) -> ArchiveError {
    if error.kind() == ErrorKind::UnexpectedEof {
        return ArchiveError::CutOff;
    }
    match error.kind() {
        ErrorKind::ConnectionAborted | ErrorKind::TimedOut => ArchiveError::NotSent(error),
        _ => ArchiveError::Damaged(error),
    }
}
