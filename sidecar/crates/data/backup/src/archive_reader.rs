//! Reads the entries of an untrusted archive. A rejected entry is named with the reason. The files' meaning is not handled here.

use std::ffi::OsStr;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use flate2::bufread::MultiGzDecoder;
use pbx_replication::for_backups::{DiskError, MAX_ITEMS};
use tar::{Archive, EntryType, PaxExtensions};
use thiserror::Error;

use super::checkpoint::{self, Checkpoint, Sum};
use super::format::ManifestError;
use super::placing::Attributes;

/// Linux has no longer paths.
const MAX_PATH_BYTES: u64 = 4096;
/// Limit on a tar extension header.
const MAX_EXTENSION_BYTES: u64 = 64 << 10;
/// Limit on files, folders and extension headers: enough for all that is replicated, with each message in 30 formats and a header for each long
/// name. Their size is limited by the disk alone.
const MAX_ENTRIES: usize = 64 * MAX_ITEMS;
/// Limit on tar's zero padding after the last file.
const MAX_PADDING_BYTES: u64 = 4 << 20;
const GZIP_MAGIC: [u8; 2] = [0x1F, 0x8B];

/// Why an archive is refused. Nothing was changed then.
#[derive(Debug, Error)]
pub enum ArchiveError {
    /// The data is not gzip.
    #[error(
        "this is no archive in gzip's format: send the file of a backup (with curl by -T FILE), or pack its folder by tar -czf"
    )]
    NotGzip,
    /// The archive is truncated.
    #[error(
        "the archive ends in the middle: it was not copied whole, or its backup was cut off. ?salvage=true restores what is still whole"
    )]
    Truncated,
    /// Any other tar or gzip error.
    #[error("the archive is damaged: copy it anew. ?salvage=true restores what is still whole")]
    Corrupt(#[source] io::Error),
    /// The client disconnected or timed out.
    #[error("the archive did not arrive whole")]
    UploadFailed(#[source] io::Error),
    /// A path is absolute or contains `..`.
    #[error("{} leads out of the archive: no backup has that", .0.display())]
    PathTraversal(PathBuf),
    /// A hard link, device, socket or sparse file, or a symbolic link where no backup has one.
    #[error("{} is {}: no backup has that", .0.display(), .1)]
    UnsupportedEntry(PathBuf, &'static str),
    /// A limit on size or count is exceeded.
    #[error("{} is too much: {}", .0.display(), .1)]
    LimitExceeded(PathBuf, &'static str),
    /// There is no manifest.
    #[error("the archive has no manifest.json: it is no backup of pbx-ha")]
    NoManifest,
    /// The manifest is invalid.
    #[error(transparent)]
    Manifest(#[from] ManifestError),
    /// A line is not the expected JSON.
    #[error("{}, line {}, cannot be read", .0.display(), .1)]
    InvalidLine(PathBuf, usize, #[source] serde_json::Error),
    #[error(transparent)]
    Disk(#[from] DiskError),
}

impl ArchiveError {
    /// Whether it is the archive's fault.
    pub fn is_invalid_archive(&self) -> bool {
        !matches!(self, Self::Disk(_))
    }

    /// Whether reading it again would end at the same place.
    pub fn is_damage(&self) -> bool {
        !matches!(self, Self::Disk(_) | Self::UploadFailed(_))
    }
}

/// A file or a symbolic link in an archive.
#[derive(Debug)]
pub struct ArchiveFile<'a> {
    /// The path in the archive.
    pub path: &'a Path,
    pub attributes: Attributes<'a>,
}

/// Reads the next bytes of a file; returns 0 at its end.
pub type Content<'a> = dyn FnMut(&mut [u8]) -> Result<usize, ArchiveError> + 'a;

/// What an archive has next.
pub enum Item<'a> {
    File(&'a ArchiveFile<'a>, &'a mut Content<'a>),
    Checkpoint {
        /// The files since the last one are as they were written.
        is_met: bool,
        precedes_large_folders: bool,
    },
}

/// Passes each item to `visit`. Succeeds only if the whole archive is intact, or if `visit` has had enough.
pub fn read(
    mut source: impl Read,
    mut visit: impl FnMut(Item) -> Result<ControlFlow<()>, ArchiveError>,
) -> Result<(), ArchiveError> {
    let mut magic = [0; 2];
    match source.read_exact(&mut magic) {
        Err(error) if error.kind() != ErrorKind::UnexpectedEof => {
            return Err(classify_error(error));
        }
        _ if magic != GZIP_MAGIC => return Err(ArchiveError::NotGzip),
        _ => {}
    }
    let source = BufReader::with_capacity(64 << 10, magic.chain(source));
    let mut archive = Archive::new(MultiGzDecoder::new(source));
    match read_entries(&mut archive, &mut visit)? {
        ControlFlow::Continue(()) => read_end(&mut archive.into_inner()),
        ControlFlow::Break(()) => Ok(()),
    }
}

/// Uses raw entries, so that extension headers are read here, with a size limit.
fn read_entries<R: Read>(
    archive: &mut Archive<R>,
    visit: &mut impl FnMut(Item) -> Result<ControlFlow<()>, ArchiveError>,
) -> Result<ControlFlow<()>, ArchiveError> {
    let (mut extended, mut sum) = (Extended::default(), Sum::default());
    let entries = archive.entries().map_err(classify_error)?.raw(true);
    for (number, entry) in entries.enumerate() {
        let mut entry = entry.map_err(classify_error)?;
        let header = entry.header().clone();
        let kind = header.entry_type();
        let bytes = entry.size();
        let name = match &extended.path {
            Some(path) => PathBuf::clone(path),
            None => path_from(&header.path_bytes()),
        };
        if number >= MAX_ENTRIES {
            return Err(ArchiveError::LimitExceeded(
                name,
                "no backup has so many files",
            ));
        }
        if kind == EntryType::XGlobalHeader {
            let Some(checkpoint) =
                checkpoint_in(&read_limited(&mut entry, &name, MAX_EXTENSION_BYTES)?)
            else {
                continue;
            };
            let item = Item::Checkpoint {
                is_met: checkpoint.crc == sum.take(),
                precedes_large_folders: checkpoint.precedes_large_folders,
            };
            if visit(item)?.is_break() {
                return Ok(ControlFlow::Break(()));
            }
            continue;
        }
        if extended.read(kind, &mut entry, &name)? {
            continue;
        }
        let long_target = std::mem::take(&mut extended).link;
        let target = || Some(path_from(&header.link_name_bytes()?));
        let link = kind
            .is_symlink()
            .then(|| long_target.or_else(target).unwrap_or_default());
        if let Some(reason) = unsupported_type(kind) {
            return Err(ArchiveError::UnsupportedEntry(name, reason));
        }
        let is_folder = kind.is_dir() || name.as_os_str().as_bytes().ends_with(b"/");
        if is_folder && bytes == 0 {
            continue;
        }
        let mut remaining = bytes;
        let file = ArchiveFile {
            path: &name,
            attributes: Attributes {
                bytes,
                modified: Duration::from_secs(header.mtime().unwrap_or_default()),
                mode: header.mode().unwrap_or(0o640),
                link: link.as_deref(),
            },
        };
        sum.add_name(&name);
        let mut content = |buffer: &mut [u8]| {
            let length = entry.read(buffer).map_err(classify_error)?;
            sum.add(&buffer[..length]);
            remaining -= length as u64;
            if length == 0 && remaining > 0 && !buffer.is_empty() {
                return Err(ArchiveError::Truncated);
            }
            Ok(length)
        };
        if visit(Item::File(&file, &mut content))?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
    }
    Ok(ControlFlow::Continue(()))
}

fn checkpoint_in(extensions: &[u8]) -> Option<Checkpoint> {
    let mut records = PaxExtensions::new(extensions).map_while(Result::ok);
    let comment = records.find(|it| it.key() == Ok(checkpoint::KEYWORD))?;
    Checkpoint::parse(comment.value().ok()?)
}

/// Reads to the end, where gzip's checksum is.
fn read_end(rest: &mut impl Read) -> Result<(), ArchiveError> {
    let mut rest = BufReader::new(rest.take(MAX_PADDING_BYTES));
    let mut length = 0;
    loop {
        let chunk = rest.fill_buf().map_err(classify_error)?;
        if chunk.is_empty() {
            break;
        }
        let chunk = chunk.len();
        length += chunk as u64;
        rest.consume(chunk);
    }
    if length == MAX_PADDING_BYTES {
        let reason = "there is something behind the end of the archive";
        return Err(ArchiveError::LimitExceeded("the archive".into(), reason));
    }
    Ok(())
}

fn unsupported_type(kind: EntryType) -> Option<&'static str> {
    match kind {
        EntryType::Regular | EntryType::Continuous | EntryType::Directory | EntryType::Symlink => {
            None
        }
        EntryType::Link => Some("a link (pack with tar --hard-dereference)"),
        EntryType::Char | EntryType::Block => Some("a device"),
        EntryType::Fifo => Some("a pipe"),
        EntryType::GNUSparse => Some("a file with holes (pack without tar --sparse)"),
        _ => Some("of an unknown kind"),
    }
}

fn read_limited(from: &mut impl Read, name: &Path, limit: u64) -> Result<Vec<u8>, ArchiveError> {
    let mut bytes = Vec::new();
    let read = from.take(limit + 1).read_to_end(&mut bytes);
    read.map_err(classify_error)?;
    if bytes.len() as u64 > limit {
        let reason = "its name, or what stands in front of it, is too long";
        return Err(ArchiveError::LimitExceeded(name.to_owned(), reason));
    }
    Ok(bytes)
}

/// What extension headers say of the next entry.
#[derive(Default)]
struct Extended {
    path: Option<PathBuf>,
    link: Option<PathBuf>,
}

impl Extended {
    /// Returns whether the entry is such a header.
    fn read(
        &mut self,
        kind: EntryType,
        entry: &mut impl Read,
        name: &Path,
    ) -> Result<bool, ArchiveError> {
        let mut long_path = || {
            let long = read_limited(entry, name, MAX_PATH_BYTES);
            long.map(|long| long.split(|byte| *byte == 0).next().map(path_from))
        };
        match kind {
            EntryType::GNULongName => self.path = long_path()?,
            EntryType::GNULongLink => self.link = long_path()?,
            EntryType::XHeader => {
                self.read_pax(&read_limited(entry, name, MAX_EXTENSION_BYTES)?, name)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Only the paths count. Another length than the header's would let two programs see two archives in one.
    fn read_pax(&mut self, extensions: &[u8], name: &Path) -> Result<(), ArchiveError> {
        for extension in PaxExtensions::new(extensions) {
            let extension = extension.map_err(classify_error)?;
            match extension.key_bytes() {
                b"path" => self.path = Some(path_from(extension.value_bytes())),
                b"linkpath" => self.link = Some(path_from(extension.value_bytes())),
                key if key == b"size" || key.starts_with(b"GNU.sparse") => {
                    let reason = unsupported_type(EntryType::GNUSparse).unwrap_or_default();
                    return Err(ArchiveError::UnsupportedEntry(name.to_owned(), reason));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

fn path_from(bytes: &[u8]) -> PathBuf {
    OsStr::from_bytes(bytes).into()
}

/// Classifies an error from tar, gzip or the client.
fn classify_error(error: io::Error) -> ArchiveError {
    if error.kind() == ErrorKind::UnexpectedEof {
        return ArchiveError::Truncated;
    }
    match error.kind() {
        ErrorKind::ConnectionAborted | ErrorKind::TimedOut => ArchiveError::UploadFailed(error),
        _ => ArchiveError::Corrupt(error),
    }
}
