//! Reads the database without Asterisk: at the sidecar's start, while a draining Asterisk refuses AMI, and after Asterisk's exit.
//!
//! Asterisk sets no busy timeout, and a reader's lock would make it roll back a second of writes. So a copy is opened, with the journal that undoes a
//! commit which a kill interrupted.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use pbx_support::fs;
use pbx_syntax::raw_text;
use rusqlite::{Connection, OpenFlags};

use super::marker::Marker;
use super::queries::{AstDbRow, MARKER_KEY, MAX_VALUE_BYTES};
use super::reader::Reader;
use crate::disk::{create_private_dir, modified_ns};

/// A running Asterisk commits once a second, which spoils a copy.
const COPY_ATTEMPTS: usize = 3;
const COPY: &str = "astdb-copy.sqlite3";

/// Reads all rows of `database`, through a copy in the folder `scratch`.
pub fn read(database: &Path, scratch: &Path) -> io::Result<Reader> {
    query_copy(database, scratch, read_rows)
}

/// The keys of one family, without its name, and their values.
pub fn read_family(
    database: &Path,
    scratch: &Path,
    family: &str,
) -> io::Result<Vec<(String, String)>> {
    // `0` follows `/` in ASCII.
    let sql = "SELECT substr(key, length(?1) + 2), value FROM astdb WHERE key > ?1 || '/' AND key < ?1 || '0'";
    query_copy(database, scratch, |connection| {
        let mut statement = connection.prepare(sql)?;
        let rows = statement.query_map([format!("/{family}")], |row| {
            let bytes = |column| row.get_ref_unwrap(column).as_bytes().unwrap_or_default();
            Ok((
                raw_text::decode(bytes(0)).into(),
                raw_text::decode(bytes(1)).into(),
            ))
        });
        rows?.collect()
    })
}

/// A file's length and the time of its last change.
pub type FileStamp = (u64, u64);

pub fn stamp(path: &Path) -> Option<FileStamp> {
    let found = fs::metadata(path).ok()?;
    Some((found.len(), modified_ns(&found)))
}

fn query_copy<T>(
    database: &Path,
    scratch: &Path,
    query: impl FnOnce(&Connection) -> rusqlite::Result<T>,
) -> io::Result<T> {
    create_private_dir(scratch).map_err(io::Error::other)?;
    let copy = scratch.join(COPY);
    let result = copy_unchanged(database, &copy).and_then(|()| {
        // SQLite takes no descriptor. It creates no database here and follows no link, so it can only reach a file with the name of the copy.
        let flags = OpenFlags::SQLITE_OPEN_READ_WRITE | OpenFlags::SQLITE_OPEN_NOFOLLOW;
        let opened = Connection::open_with_flags(scratch.canonicalize()?.join(COPY), flags);
        opened
            .and_then(|connection| query(&connection))
            .map_err(io::Error::other)
    });
    for path in [journal(&copy), copy] {
        let _ = fs::remove_file(path);
    }
    result
}

fn journal(database: &Path) -> PathBuf {
    database.with_extension("sqlite3-journal")
}

fn copy_unchanged(database: &Path, copy: &Path) -> io::Result<()> {
    let stamps = || (stamp(database), stamp(&journal(database)));
    for _ in 0..COPY_ATTEMPTS {
        let before = stamps();
        let _ = fs::remove_file(journal(copy));
        match fs::copy(journal(database), journal(copy)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => fs::copy(database, copy)?,
        };
        if stamps() == before {
            return Ok(());
        }
    }
    Err(ErrorKind::ResourceBusy.into())
}

fn read_rows(connection: &Connection) -> rusqlite::Result<Reader> {
    let mut statement = connection.prepare("SELECT rowid, key, value FROM astdb")?;
    let (mut rows, mut reader) = (statement.query([])?, Reader::default());
    reader.reading.is_full = true;
    while let Some(row) = rows.next()? {
        let bytes = |column| row.get_ref_unwrap(column).as_bytes().unwrap_or_default();
        let (key, value) = (raw_text::decode(bytes(1)), raw_text::decode(bytes(2)));
        if key == MARKER_KEY {
            reader.reading.marker = Marker::parse(&value);
        }
        reader.on_row(AstDbRow {
            row_id: row.get(0)?,
            key: key.into(),
            value: (bytes(2).len() <= MAX_VALUE_BYTES).then(|| value.into()),
        });
    }
    Ok(reader)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn uncommitted_writes_are_not_read_and_their_writer_is_not_disturbed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("astdb.sqlite3");
        let asterisk = Connection::open(&path).unwrap();
        // The small cache makes SQLite write uncommitted pages into the file.
        let sql = "CREATE TABLE astdb(key VARCHAR(256), value VARCHAR(256), PRIMARY KEY(key));
                   INSERT INTO astdb VALUES('/CF/100', CAST(x'42fc726f' AS TEXT)), ('/pbx-ha/astdb', '0 7 5');
                   PRAGMA cache_size=1; BEGIN; DELETE FROM astdb;
                   WITH RECURSIVE n(i) AS (SELECT 1 UNION SELECT i+1 FROM n WHERE i<5000) INSERT INTO astdb SELECT '/N/'||i, i FROM n";
        asterisk.execute_batch(sql).unwrap();
        let reading = read(&path, &folder.path().join("scratch")).unwrap().reading;
        assert_eq!(
            reading.marker,
            Marker::Position {
                index: 7,
                number: 5
            }
        );
        let values: Vec<_> = reading.values.into_values().flatten().collect();
        assert_eq!(values, [raw_text::decode(b"B\xfcro").into()]);
        asterisk.execute_batch("COMMIT").unwrap();
    }
}
