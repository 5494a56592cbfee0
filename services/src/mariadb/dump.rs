//! Writes dumps, from one snapshot in one session: the rows by [`rows`](super::rows), and all else by [`schema`](super::schema).

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Seek as _, SeekFrom, Write};

use anyhow::{Context, Result, ensure};

use super::accounts::{ACCOUNT_TABLES, COPIED_ACCOUNTS};
use super::client::{Session, Target};
use super::connection::{SESSION_DEFAULTS, literal};
use super::gtid::Gtids;
use super::rows::Rows;
use super::schema::{self, Schema, Table};
use super::statements::FIRST_LINE;

/// A table's own folder would be the same for the scratch server as for the real one. The reader of a backup may be slow.
const SETTINGS: &str = "sql_mode = 'NO_DIR_IN_CREATE', sql_quote_show_create = 1, character_set_results = binary, time_zone = '+00:00', \
    system_versioning_asof = DEFAULT, net_write_timeout = 86400, wait_timeout = 86400, idle_transaction_timeout = 0, idle_readonly_transaction_timeout = 0";
const CHANGED: &str = "was made, altered or dropped during the dump. Try again";
const BUFFER_BYTES: usize = 1 << 20;
/// What dumps and trials leave free, for Asterisk and MariaDB.
pub const RESERVE_MB: u64 = 100;
const MAX_POSITION_BYTES: u64 = 1 << 16;

pub fn free_mb(folder: impl AsRef<std::path::Path>) -> Result<u64> {
    let disk = rustix::fs::statvfs(folder.as_ref())?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize) >> 20)
}

pub fn check_reserve(folder: &str) -> Result<()> {
    ensure!(
        free_mb(folder)? >= RESERVE_MB,
        "the disk of {folder} is nearly full: make room there"
    );
    Ok(())
}

/// What a dump has beside all databases but the system's.
#[derive(Clone, Copy)]
pub enum Content<'a> {
    /// The accounts, and another server's position.
    Copy,
    Backup,
    /// It drops no database, and leaves these tables as they are.
    Restore {
        kept: &'a [(String, String)],
    },
}

/// A file, which takes no more once the disk of its `folder` is nearly full.
struct Output<'a> {
    file: &'a File,
    folder: Option<&'a str>,
}

impl Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.folder
            .map_or(Ok(()), check_reserve)
            .map_err(io::Error::other)?;
        self.file.write(&bytes[..bytes.len().min(BUFFER_BYTES)])
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Appends a dump to `file`. With the `folder` of that file, it ends before that disk is full. Another server's dump ends with its position.
pub fn write(
    target: Target<'_>,
    content: Content<'_>,
    file: &File,
    folder: Option<&str>,
) -> Result<()> {
    let (kept, drops_databases) = match content {
        Content::Restore { kept } => (kept, false),
        Content::Copy | Content::Backup => (&[][..], true),
    };
    let mut session = Session::with_settings(target, &format!("{SESSION_DEFAULTS}, {SETTINGS}"))?;
    let server = &mut session;
    // No snapshot covers definitions. Replication from its position would miss a change, or repeat it. So they must be as before the snapshot.
    let before = match target {
        Target::Address(_) => Some(read_definitions(server)?),
        Target::Socket(_) => None,
    };
    server.run("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")?;
    server.run("START TRANSACTION WITH CONSISTENT SNAPSHOT")?;
    let position = before
        .is_some()
        .then(|| snapshot_position(server))
        .transpose()?;
    server.run("SAVEPOINT unlocked")?;
    let schema = Schema::read(server)?;
    ensure!(
        before.as_ref().is_none_or(|(it, _)| *it == schema),
        "a table or another object {CHANGED}"
    );

    let out = &mut BufWriter::with_capacity(BUFFER_BYTES, Output { file, folder });
    writeln!(out, "{FIRST_LINE}")?;
    schema.write_databases(out, drops_databases)?;
    let (mut names, mut tables) = (schema.tables.clone(), Vec::new());
    let mut at = 0;
    while let Some(name) = names.get(at).cloned() {
        let table = if kept.contains(&name) {
            None
        } else {
            schema.read_table(server, &name)?
        };
        if let Some((_, former)) = &before {
            let both = table.as_ref().zip(former.get(at).and_then(Option::as_ref));
            let is_same = both.is_some_and(|(now, former)| now.is_like(former));
            ensure!(is_same, "the table {}.{} {CHANGED}", name.0, name.1);
        }
        if let Some(table) = table {
            table.write(out, drops_databases)?;
            write_rows(server, &table, out)?;
            tables.push(table);
        } else if !kept.contains(&name) {
            // It may have another name now.
            for other in Schema::read(server)?.tables {
                if !names.contains(&other) && schema::is_in_snapshot(server, &other)? {
                    names.push(other);
                }
            }
        }
        // A waiting ALTER TABLE would hold up all other users of the table.
        server.run("ROLLBACK TO SAVEPOINT unlocked")?;
        at += 1;
    }
    schema.write_rest(out, &tables)?;
    if matches!(content, Content::Copy) {
        write_accounts(server, out)?;
    }
    if let Some(position) = position {
        writeln!(out, "-- {position}")?;
    }
    Ok(out.flush()?)
}

fn read_definitions(server: &mut Session) -> Result<(Schema, Vec<Option<Table>>)> {
    let schema = Schema::read(server)?;
    let tables = schema.tables.iter().map(|it| schema.read_table(server, it));
    let tables = tables.collect::<Result<_>>()?;
    Ok((schema, tables))
}

fn write_rows(server: &mut Session, table: &Table, out: &mut impl Write) -> Result<()> {
    if !table.has_rows {
        return Ok(());
    }
    let (database, table) = (&*table.database, &*table.name);
    let rows = Rows {
        database,
        table,
        verb: "INSERT",
        condition: "TRUE",
    };
    rows.write(server, out)
        .with_context(|| format!("the rows of {database}.{table} cannot be dumped"))
}

fn write_accounts(server: &mut Session, out: &mut impl Write) -> Result<()> {
    writeln!(out, "USE `mysql`;")?;
    ACCOUNT_TABLES.into_iter().try_for_each(|table| {
        let rows = Rows {
            database: "mysql",
            table,
            verb: "REPLACE",
            condition: COPIED_ACCOUNTS,
        };
        rows.write(server, out)
    })
}

fn snapshot_position(server: &mut Session) -> Result<Gtids> {
    let mut status = |name: &str| -> Result<String> {
        let mut rows = server.texts(&format!("SHOW STATUS LIKE 'binlog_snapshot_{name}'"))?;
        Ok(rows.pop().map_or_default(|[_, value]| literal(&value)))
    };
    let (file, offset) = (status("file")?, status("position")?);
    let mut rows = server.texts(&format!("SELECT BINLOG_GTID_POS({file}, {offset})"))?;
    let position = rows.pop().and_then(|[it]| it.parse::<Gtids>().ok());
    position
        .filter(|it| !it.0.is_empty())
        .context("the source names no position. Write something on the active, and see that its MariaDB runs with pbx-ha's settings")
}

/// The position in the last line of a fetched dump.
pub fn fetched_position(file: &mut File) -> Result<Gtids> {
    file.seek(SeekFrom::Start(
        file.metadata()?.len().saturating_sub(MAX_POSITION_BYTES),
    ))?;
    let last = BufReader::new(file)
        .split(b'\n')
        .last()
        .transpose()?
        .unwrap_or_default();
    let text = last
        .strip_prefix(b"-- ")
        .context("the fetched dump does not end with its position")?;
    String::from_utf8_lossy(text).parse()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dump_that_release_0_3_has_fetched_ends_with_its_position() {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(&vec![b'x'; 200_000]).unwrap();
        file.write_all(b";\n-- Dump completed\n-- 0-3221225995-17\n")
            .unwrap();
        assert_eq!(
            fetched_position(&mut file).unwrap().to_string(),
            "0-3221225995-17"
        );
    }
}
