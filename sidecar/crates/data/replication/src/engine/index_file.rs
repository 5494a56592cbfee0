//! An index on disk (redb): each commit is one durable transaction. Header and entries are encoded with postcard.

use std::convert::Infallible;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use pbx_crds::error_chain::chain;
use pbx_support::fs;
use postcard::{DeserializerError, SerializerError, UnexpectedEnd};
use redb::backends::FileBackend;
use redb::{Database, DatabaseError, ReadableDatabase as _, ReadableTable as _, TableDefinition};
use thiserror::Error;

use crate::disk::{self, DiskError};
use crate::random;
use crate::rules::{Header, Index, Value};

/// Any change of the encoding raises this.
const FORMAT: u32 = 1;
/// Its one row has the format as its key.
const HEADER: TableDefinition<'_, u32, &[u8]> = TableDefinition::new("header");
const ENTRIES: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("entries");
/// The index is in memory anyway.
const CACHE_BYTES: usize = 256 << 10;
/// A killed sidecar holds the file's lock until the kernel has ended it.
const LOCK_ATTEMPTS: u32 = 100;
const LOCK_RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Debug, Error)]
enum IndexFileError {
    #[error(transparent)]
    Database(#[from] Box<redb::Error>),
    #[error("an entry is damaged")]
    Decoding(#[from] DeserializerError<UnexpectedEnd, Infallible>),
    #[error("an entry cannot be encoded")]
    Encoding(#[from] SerializerError<Infallible, Infallible>),
    #[error("a later release wrote it")]
    Format,
    #[error(transparent)]
    Disk(#[from] DiskError),
}

fn database_error(error: impl Into<redb::Error>) -> IndexFileError {
    Box::new(error.into()).into()
}

#[derive(Debug)]
pub struct IndexFile {
    path: PathBuf,
    /// Closed after an error: redb refuses all writes until it is opened again.
    database: Option<Database>,
    /// The header on disk; `None` if the file does not hold this index.
    committed: Option<Header>,
    /// The file as this sidecar has left it.
    stamp: Option<FileStamp>,
}

/// Device and inode, and the modification time.
type FileStamp = ((u64, u64), u64);

fn stamp(path: &Path) -> Option<FileStamp> {
    let found = fs::metadata(path).ok()?;
    Some(((found.dev(), found.ino()), disk::modified_ns(&found)))
}

/// An index without items.
pub fn new_index<V: Value>() -> Index<V> {
    let header = Header {
        id: random(),
        ..Header::default()
    };
    Index::new(header, random())
}

impl IndexFile {
    /// Reads the index. If the file is unusable the index is empty, and the reason is returned too.
    pub fn load<V: Value>(path: PathBuf) -> (Self, Index<V>, Option<String>) {
        let mut file = Self {
            path,
            database: None,
            committed: None,
            stamp: None,
        };
        if !file.path.exists() {
            return (file, new_index(), None);
        }
        match file.read() {
            Ok(index) => (file, index.unwrap_or_else(new_index), None),
            Err(error) => {
                let why = format!(
                    "{} cannot be read, so this node begins without versions and takes the active's data: {}",
                    file.path.display(),
                    chain(&error)
                );
                (file, new_index(), Some(why))
            }
        }
    }

    fn read<V: Value>(&mut self) -> Result<Option<Index<V>>, IndexFileError> {
        let database = open(&self.path)?;
        let transaction = database.begin_read().map_err(database_error)?;
        let header = match transaction.open_table(HEADER) {
            Err(redb::TableError::TableDoesNotExist(_)) => return Ok(None),
            table => table.map_err(database_error)?,
        };
        let header = header.get(FORMAT).map_err(database_error)?;
        let header: Header = postcard::from_bytes(header.ok_or(IndexFileError::Format)?.value())?;
        let mut index = Index::new(header.clone(), random());
        let entries = transaction.open_table(ENTRIES).map_err(database_error)?;
        for row in entries.iter().map_err(database_error)? {
            let (key, entry) = row.map_err(database_error)?;
            index.load(&key.value().into(), postcard::from_bytes(entry.value())?);
        }
        (self.database, self.committed) = (Some(database), Some(header));
        self.stamp = stamp(&self.path);
        Ok(Some(index))
    }

    /// If the file was removed or put back from a snapshot, has the next commit write a new one, and returns a message for the status.
    pub fn check_replaced(&mut self) -> Option<String> {
        let found = stamp(&self.path);
        self.committed.take_if(|_| found != self.stamp)?;
        let database = self.database.take();
        if found.map(|(inode, _)| inode) == self.stamp.map(|(inode, _)| inode) {
            // redb commits when it is dropped, and panics at pages that are not those it wrote.
            std::mem::forget(database);
        }
        let path = self.path.display();
        Some(format!(
            "{path} was removed, replaced or rolled back: the sidecar writes it again"
        ))
    }

    pub fn is_current<V: Value>(&self, index: &Index<V>) -> bool {
        index.uncommitted().len() == 0 && self.committed.as_ref() == Some(&index.header)
    }

    /// Writes what has changed. The error is a message for the status.
    pub fn commit<V: Value>(&mut self, index: &mut Index<V>) -> Result<(), String> {
        if self.is_current(index) {
            return Ok(());
        }
        let written = self.write(index);
        self.stamp = stamp(&self.path);
        written.map_err(|error| {
            let path = self.path.display();
            format!("{path} cannot be written: free the disk, or give the user of the sidecar that right: {}", chain(&error))
        })?;
        self.committed = Some(index.header.clone());
        index.on_committed();
        Ok(())
    }

    fn write<V: Value>(&mut self, index: &Index<V>) -> Result<(), IndexFileError> {
        let database = match self.database.take() {
            Some(database) => database,
            None if self.committed.is_some() => open(&self.path)?,
            None => self.create()?,
        };
        let transaction = database.begin_write().map_err(database_error)?;
        {
            let mut header = transaction.open_table(HEADER).map_err(database_error)?;
            let bytes = postcard::to_vec(&index.header)?;
            header.insert(FORMAT, &*bytes).map_err(database_error)?;
            let mut entries = transaction.open_table(ENTRIES).map_err(database_error)?;
            let is_new = self.committed.is_none();
            let all = index.with_prefix(b"").take_while(|_| is_new);
            let changed = index.uncommitted().take_while(|_| !is_new);
            for (key, entry) in all.map(|(key, entry)| (key, Some(entry))).chain(changed) {
                let written = match entry {
                    Some(entry) => entries.insert(&**key, &*postcard::to_vec(entry)?),
                    None => entries.remove(&**key),
                };
                written.map_err(database_error)?;
            }
        }
        transaction.commit().map_err(database_error)?;
        self.database = Some(database);
        Ok(())
    }

    fn create(&self) -> Result<Database, IndexFileError> {
        let folder = self.path.parent().unwrap_or(&self.path);
        disk::create_private_dir(folder)?;
        // Its entries belong to another index.
        let _ = fs::remove_file(&self.path);
        let database = open(&self.path)?;
        for folder in folder.ancestors().take(2) {
            disk::sync(folder)?;
        }
        Ok(database)
    }
}

fn open(path: &Path) -> Result<Database, IndexFileError> {
    let open = || {
        Database::builder()
            .set_cache_size(CACHE_BYTES)
            .create_with_backend(FileBackend::new(fs::open_or_create(path)?))
    };
    for _ in 0..LOCK_ATTEMPTS {
        match open() {
            Err(DatabaseError::DatabaseAlreadyOpen) => std::thread::sleep(LOCK_RETRY_DELAY),
            opened => return opened.map_err(database_error),
        }
    }
    open().map_err(database_error)
}
