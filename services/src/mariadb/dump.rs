//! Writes dumps: the rows by `mariadb-dump`, and all else by [`schema`](super::schema).

use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Read, Seek as _, SeekFrom, Write as _};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::accounts::{self, ACCOUNT_TABLES, COPIED_ACCOUNTS};
use super::client::{Running, SILENCE_LIMIT, Session, Target};
use super::gtid::Gtids;
use super::schema::Schema;
use super::statements;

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

/// Appends a dump to `file`. With the `folder` of that file, it ends before that disk is full.
pub fn write(
    target: Target<'_>,
    content: Content<'_>,
    file: &File,
    folder: Option<&str>,
) -> Result<()> {
    let is_remote = matches!(target, Target::Address(_));
    let (kept, drops_databases) = match content {
        Content::Restore { kept } => (kept, false),
        Content::Copy | Content::Backup => (&[][..], true),
    };
    let read_schema = || Schema::read(&mut Session::open(target)?, kept);
    let (before, boundary) = (read_schema()?, accounts::random()?);
    let append_rows = |out: &mut BufWriter<&File>, dumper: &mut Command| -> Result<()> {
        writeln!(out, "-- {boundary}").and_then(|()| out.flush())?;
        append(dumper, file, folder, is_remote)?;
        Ok(writeln!(out, "-- {boundary}")?)
    };
    let mut out = BufWriter::new(file);
    out.write_all(statements::first_line(&boundary).as_bytes())?;
    before.write_tables(&mut out, drops_databases)?;

    let mut rows = rows_dumper(target)?;
    rows.args(["--all-databases", "--no-create-db"])
        .args(["mysql", "sys", "#mysql50#lost+found"].map(|it| format!("--ignore-database={it}")))
        .args(
            kept.iter()
                .map(|(database, table)| format!("--ignore-table={database}.{table}")),
        );
    if is_remote {
        rows.args(["--master-data=2", "--gtid"]);
    }
    append_rows(&mut out, &mut rows)?;

    // No snapshot covers definitions. Replication from the rows' position would miss a change, or repeat it.
    let after = read_schema()?;
    ensure!(
        after.has_same_tables(&before) && (!is_remote || after.has_same_definitions(&before)),
        "a table or another object was made, altered or dropped during the dump. Try again"
    );
    after.write_rest(&mut out)?;
    if matches!(content, Content::Copy) {
        writeln!(out, "USE `mysql`;")?;
        let mut accounts = rows_dumper(target)?;
        accounts
            .args(["--complete-insert", "--replace"])
            .arg(format!("--where={COPIED_ACCOUNTS}"))
            .arg("mysql")
            .args(ACCOUNT_TABLES);
        append_rows(&mut out, &mut accounts)?;
    }
    Ok(out.flush()?)
}

/// It prints nothing of an account's but names in backticks and escaped values.
fn rows_dumper(target: Target<'_>) -> Result<Command> {
    let mut command = target.command("mariadb-dump")?;
    command.args(["--single-transaction", "--hex-blob", "--no-create-info"]);
    command.args(["--skip-triggers", "--skip-comments"]);
    Ok(command)
}

/// Ends `dumper` before the disk is full, or if another server falls silent.
fn append(dumper: &mut Command, file: &File, folder: Option<&str>, is_remote: bool) -> Result<()> {
    let mut running = Running::start(dumper.stdout(file.try_clone()?))?;
    let (mut length, mut grown_at) = (0, Instant::now());
    while running.child.try_wait()?.is_none() {
        sleep(Duration::from_millis(20));
        folder.map_or(Ok(()), check_reserve)?;
        if std::mem::replace(&mut length, file.metadata()?.len()) != length {
            grown_at = Instant::now();
        }
        if is_remote && grown_at.elapsed() > SILENCE_LIMIT {
            bail!("the source was silent for a minute");
        }
    }
    running.finish()
}

/// The source's position in a dump of [`write`]. A name may have the same line, and comes earlier.
pub fn find_position(dump: impl Read) -> Result<Gtids> {
    let mut position = None;
    for line in BufReader::new(dump).split(b'\n') {
        let line = line?;
        let text = line.strip_prefix(b"-- SET GLOBAL gtid_slave_pos='");
        if let Some(text) = text.and_then(|it| it.strip_suffix(b"';")) {
            position = String::from_utf8_lossy(text).parse::<Gtids>().ok();
        }
    }
    position
        .filter(|it| !it.0.is_empty())
        .context("the source's dump names no position. Write something on the active, and see that its MariaDB runs with pbx-ha's settings")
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
    fn the_last_position_of_a_dump_counts() {
        let dump = "CREATE PROCEDURE p() BEGIN\n-- SET GLOBAL gtid_slave_pos='0-9-9';\nEND;\n-- SET GLOBAL gtid_slave_pos='0-1-5';\nUSE mysql;\n";
        assert_eq!(find_position(dump.as_bytes()).unwrap().to_string(), "0-1-5");
        assert!(find_position(&b"-- SET GLOBAL gtid_slave_pos='';\n"[..]).is_err());
    }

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
