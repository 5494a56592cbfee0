//! The records on disk (redb). Every change is one transaction, durable when it returns.
//!
//! The file stores its format number. Format 1 has no number, only JSON records without a user. Format 2 adds the user, format 3 the idempotency
//! key. Each version reads its own format and all earlier ones.

use std::path::{Path, PathBuf};

use pbx_support::fs;
use redb::backends::FileBackend;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};

use super::list::{Entry, ListFilter};
use super::record::Record;

const RECORDS: TableDefinition<'_, u64, &[u8]> = TableDefinition::new("records");
/// Numbers that describe the file.
const FORMATS: TableDefinition<'_, &str, u64> = TableDefinition::new("format");
const FORMAT_KEY: &str = "records";
/// Beside the format: a number above those of all deleted records. Earlier versions ignore it.
const UNUSED_KEY: &str = "unused";
/// The format that this version writes.
const FORMAT: u64 = 3;

/// A failure of the queue's storage.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The file can be neither opened nor recreated.
    #[error("cannot open the queue's file {}", path.display())]
    Open {
        /// The queue's file.
        path: PathBuf,
        /// The cause.
        source: Box<redb::Error>,
    },
    /// A damaged file cannot be moved aside.
    #[error("cannot move the damaged queue's file {} aside", path.display())]
    MoveAside {
        /// The damaged file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The queue's thread cannot be started.
    #[error("cannot start the queue's thread")]
    Thread(#[source] std::io::Error),
    /// A change was not written.
    #[error("cannot write to the queue's file")]
    Write(#[source] Box<redb::Error>),
    /// A record was not read.
    #[error("cannot read the queue's file")]
    Read(#[source] Box<redb::Error>),
}

impl StoreError {
    /// A stable name for metrics and conditions.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Open { .. } => "CannotOpenQueue",
            Self::MoveAside { .. } => "CannotMoveQueueAside",
            Self::Thread(_) => "CannotStartThread",
            Self::Write(_) => "CannotWriteQueue",
            Self::Read(_) => "CannotReadQueue",
        }
    }
}

#[derive(Debug)]
pub(super) struct Store {
    database: Database,
}

impl Store {
    /// Opens or creates the file. An unreadable file is moved aside and replaced by an empty one: a damaged queue must not stop the hub.
    pub(super) fn open(path: &Path) -> Result<Self, StoreError> {
        let database = match open(path) {
            Ok(database) => database,
            Err(error) => {
                let aside = path.with_extension("damaged");
                tracing::error!(%error, kept = %aside.display(), "the AMI queue cannot be read: its actions are unknown, a new one is made");
                fs::rename(path, &aside).map_err(|source| StoreError::MoveAside {
                    path: path.into(),
                    source,
                })?;
                open(path).map_err(|source| StoreError::Open {
                    path: path.into(),
                    source: Box::new(source),
                })?
            }
        };
        Ok(Self { database })
    }

    /// All records, by number.
    pub(super) fn all(&self) -> Result<Vec<Record>, StoreError> {
        let read = || -> Result<Vec<Record>, redb::Error> {
            let table = self.database.begin_read()?.open_table(RECORDS)?;
            let mut records = Vec::new();
            for entry in table.iter()? {
                records.extend(decode(entry?.1.value()));
            }
            Ok(records)
        };
        read().map_err(|error| StoreError::Read(Box::new(error)))
    }

    /// A number above those of all deleted records: a client may still ask for one of them.
    pub(super) fn first_unused(&self) -> Result<u64, StoreError> {
        let read = || -> Result<u64, redb::Error> {
            let numbers = self.database.begin_read()?.open_table(FORMATS)?;
            Ok(numbers.get(UNUSED_KEY)?.map_or(0, |number| number.value()))
        };
        read().map_err(|error| StoreError::Read(Box::new(error)))
    }

    pub(super) fn get(&self, id: u64) -> Result<Option<Record>, StoreError> {
        let read = || -> Result<Option<Record>, redb::Error> {
            let table = self.database.begin_read()?.open_table(RECORDS)?;
            let found = table.get(id)?;
            Ok(found.and_then(|bytes| decode(bytes.value())))
        };
        read().map_err(|error| StoreError::Read(Box::new(error)))
    }

    /// The entries that pass the filters, newest first.
    pub(super) fn list(&self, filter: &ListFilter) -> Result<Vec<Entry>, StoreError> {
        let read = || -> Result<Vec<Entry>, redb::Error> {
            let table = self.database.begin_read()?.open_table(RECORDS)?;
            let mut entries = Vec::new();
            for entry in table.iter()?.rev() {
                if entries.len() >= filter.limit {
                    break;
                }
                let entry: Option<Entry> = serde_json::from_slice(entry?.1.value()).ok();
                entries.extend(entry.filter(|entry| filter.matches(entry)));
            }
            Ok(entries)
        };
        read().map_err(|error| StoreError::Read(Box::new(error)))
    }

    /// Writes and deletes records in one transaction, which is on disk when this returns.
    pub(super) fn write<'a>(
        &self,
        records: impl IntoIterator<Item = &'a Record>,
        expired: &[u64],
    ) -> Result<(), StoreError> {
        let write = || -> Result<(), redb::Error> {
            let transaction = self.database.begin_write()?;
            {
                let mut table = transaction.open_table(RECORDS)?;
                for record in records {
                    let bytes = serde_json::to_vec(record).expect("a record is JSON");
                    table.insert(record.id, bytes.as_slice())?;
                }
                for id in expired {
                    table.remove(id)?;
                }
                if let Some(highest) = expired.iter().max() {
                    let mut numbers = transaction.open_table(FORMATS)?;
                    let before = numbers.get(UNUSED_KEY)?.map_or(0, |number| number.value());
                    numbers.insert(UNUSED_KEY, before.max(highest + 1))?;
                }
            }
            transaction.commit()?;
            Ok(())
        };
        write().map_err(|error| StoreError::Write(Box::new(error)))
    }
}

fn open(path: &Path) -> Result<Database, redb::Error> {
    let database =
        Database::builder().create_with_backend(FileBackend::new(fs::open_or_create(path)?))?;
    let transaction = database.begin_write()?;
    transaction.open_table(RECORDS)?;
    {
        let mut formats = transaction.open_table(FORMATS)?;
        let found = formats.get(FORMAT_KEY)?.map(|number| number.value());
        if let Some(newer) = found.filter(|number| *number > FORMAT) {
            let text = format!("its format {newer} is that of a later version");
            return Err(redb::Error::Corrupted(text));
        }
        if found != Some(FORMAT) {
            formats.insert(FORMAT_KEY, FORMAT)?;
        }
    }
    transaction.commit()?;
    Ok(database)
}

/// A record that this version cannot parse is treated as missing.
fn decode(bytes: &[u8]) -> Option<Record> {
    serde_json::from_slice(bytes).ok()
}

#[cfg(test)]
mod tests {
    use super::super::record::State;
    use super::*;

    /// Records as format 1 has them.
    const FIRST_FORMAT: [&str; 3] = [
        r#"{"id":3,"state":"done","action":"GetConfig","lines":["Action: GetConfig","Filename: manager.conf"],"write":4294967295,"createdMs":1764000000000,"changedMs":1764000000010,"answer":["Response: Success","Line-000000-000000: secret=x"]}"#,
        r#"{"id":4,"state":"failed","action":"Originate","lines":["Action: Originate","Channel: PJSIP/100"],"write":4098,"lane":"a.action:7:1.000000002","createdMs":1764000000000,"changedMs":1764000000010,"channel":"PJSIP/100-1","uniqueid":"1.2","answer":[],"error":"no"}"#,
        r#"{"id":9,"state":"ready","action":"Ping","lines":["Action: Ping"],"write":0,"createdMs":1764000000000,"changedMs":1764000000010,"answer":[]}"#,
    ];

    /// Records as format 2 has them.
    const SECOND_FORMAT: [&str; 2] = [
        r#"{"id":3,"state":"done","action":"GetConfig","lines":["Action: GetConfig","Filename: manager.conf"],"write":4294967295,"user":"desk","createdMs":1764000000000,"changedMs":1764000000010,"answer":["Response: Success"]}"#,
        r#"{"id":4,"state":"ready","action":"Ping","lines":["Action: Ping"],"write":4098,"user":"weak","createdMs":1764000000000,"changedMs":1764000000010,"answer":[]}"#,
    ];

    fn write_raw(path: &Path, number: Option<u64>, records: &[&str]) {
        let database = Database::create(path).unwrap();
        let transaction = database.begin_write().unwrap();
        {
            let mut table = transaction.open_table(RECORDS).unwrap();
            for (id, text) in [3, 4, 9].into_iter().zip(records) {
                table.insert(id, text.as_bytes()).unwrap();
            }
            if let Some(number) = number {
                let mut formats = transaction.open_table(FORMATS).unwrap();
                formats.insert(FORMAT_KEY, number).unwrap();
            }
        }
        transaction.commit().unwrap();
    }

    #[test]
    fn the_number_of_a_deleted_record_is_not_used_again_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let open = || Store::open(&folder.path().join("queue")).unwrap();
        open().write([], &[7]).unwrap();
        open().write([], &[3]).unwrap();
        assert_eq!(open().first_unused().unwrap(), 8);
    }

    #[test]
    fn a_file_of_format_1_is_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("queue.redb");
        write_raw(&path, None, &FIRST_FORMAT);
        for _ in 0..2 {
            let records = Store::open(&path).unwrap().all().unwrap();
            let states: Vec<_> = records.iter().map(|one| (one.id, one.state)).collect();
            assert_eq!(
                states,
                [(3, State::Done), (4, State::Failed), (9, State::Ready)]
            );
            assert!(records.iter().all(|record| record.user.is_none()));
            assert_eq!(records[1].uniqueid.as_deref(), Some("1.2"));
            assert_eq!(records[0].answer.len(), 2);
        }
        assert!(!path.with_extension("damaged").exists());
    }

    #[test]
    fn a_file_of_format_2_is_read() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("queue.redb");
        write_raw(&path, Some(2), &SECOND_FORMAT);
        let store = Store::open(&path).unwrap();
        let records = store.all().unwrap();
        let users: Vec<_> = records.iter().map(|one| one.user.as_deref()).collect();
        assert_eq!(users, [Some("desk"), Some("weak")]);
        let list = |user| store.list(&ListFilter::parse(user, "").unwrap()).unwrap();
        assert_eq!((list("desk")[0].id, list("weak")[0].id), (3, 4));
        // A record in the current format can be stored beside the old ones.
        let keyed = Record {
            id: 5,
            idempotency_key: Some("k".into()),
            ..records[0].clone()
        };
        store.write([&keyed], &[]).unwrap();
        drop(store);
        let store = Store::open(&path).unwrap();
        assert_eq!(store.all().unwrap()[2], keyed);
        let desk = store.list(&ListFilter::parse("desk", "").unwrap()).unwrap();
        assert_eq!((desk[0].id, desk[1].id), (5, 3));
        assert!(!path.with_extension("damaged").exists());
    }

    #[test]
    fn a_file_of_a_later_format_is_kept_aside() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("queue.redb");
        write_raw(&path, Some(FORMAT + 1), &FIRST_FORMAT);
        assert_eq!(Store::open(&path).unwrap().all().unwrap(), []);
        assert!(path.with_extension("damaged").exists());
    }
}
