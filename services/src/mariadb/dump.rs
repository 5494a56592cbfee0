//! Writes dumps and imports them.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read, Seek as _, SeekFrom, Write as _};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::accounts::{ACCOUNT_TABLES, COPIED_ACCOUNTS};
use super::client::{Running, SILENCE_LIMIT, Target};
use super::gtid::Gtids;

/// What dumps and trials leave free, for Asterisk and MariaDB.
pub const RESERVE_MB: u64 = 100;
const MAX_POSITION_BYTES: u64 = 1 << 16;

pub fn free_mb(folder: impl AsRef<std::path::Path>) -> Result<u64> {
    let disk = rustix::fs::statvfs(folder.as_ref())?;
    Ok(disk.f_bavail.saturating_mul(disk.f_frsize) >> 20)
}

fn check_reserve(folder: &str) -> Result<()> {
    ensure!(
        free_mb(folder)? >= RESERVE_MB,
        "the disk of {folder} is nearly full: make room there"
    );
    Ok(())
}

pub fn dumper(target: Target<'_>) -> Command {
    let mut command = target.command("mariadb-dump");
    command.args(["--single-transaction", "--hex-blob"]);
    command
}

/// Dumps all databases but the system's.
pub fn of_databases(target: Target<'_>) -> Command {
    let mut command = dumper(target);
    command.args(["--all-databases", "--routines", "--triggers", "--events"]);
    command
        .args(["mysql", "sys", "#mysql50#lost+found"].map(|it| format!("--ignore-database={it}")));
    command
}

/// Writes the databases and the accounts that are copied into `file`, which is in `folder`.
pub fn write(target: Target<'_>, file: &mut File, folder: &str) -> Result<()> {
    let is_remote = matches!(target, Target::Address(_));
    let mut databases = of_databases(target);
    databases.arg("--add-drop-database");
    if is_remote {
        databases.args(["--master-data=2", "--gtid"]);
    }
    append(&mut databases, file, folder, is_remote)?;
    writeln!(file, "USE mysql;")?;
    let mut accounts = dumper(target);
    accounts.args([
        "--no-create-info",
        "--complete-insert",
        "--replace",
        "--skip-triggers",
    ]);
    accounts
        .arg(format!("--where={COPIED_ACCOUNTS}"))
        .arg("mysql")
        .args(ACCOUNT_TABLES);
    append(&mut accounts, file, folder, is_remote)
}

/// Appends the output of `dumper`, and ends that before the disk is full, or if another server falls silent.
pub fn append(dumper: &mut Command, file: &File, folder: &str, is_remote: bool) -> Result<()> {
    let mut running = Running::start(dumper.stdout(file.try_clone()?))?;
    let (mut length, mut grown_at) = (0, Instant::now());
    while running.child.try_wait()?.is_none() {
        sleep(Duration::from_millis(20));
        check_reserve(folder)?;
        if std::mem::replace(&mut length, file.metadata()?.len()) != length {
            grown_at = Instant::now();
        }
        if is_remote && grown_at.elapsed() > SILENCE_LIMIT {
            bail!("the source was silent for a minute");
        }
    }
    running.finish()
}

/// The source's position in a dump of [`write`]. A routine's text may have the same line, and comes earlier.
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

/// Runs `first`, and then the statements of `dump`, at a server on this machine. With `folder`, it stops before that disk is full.
pub fn import(socket: &str, first: &str, dump: &mut File, folder: Option<&str>) -> Result<()> {
    let mut client = Target::Socket(socket).client();
    let mut running = Running::start(client.arg("--comments").stdout(Stdio::null()))?;
    let mut input = running.child.stdin.take().context("its input is piped")?;
    dump.rewind()?;
    // A table that was made without InnoDB's strict mode can only be made again without it.
    let session = "SET innodb_strict_mode = 0, foreign_key_checks = 0, lock_wait_timeout = 60, max_statement_time = 0;";
    let mut statements = session.as_bytes().chain(first.as_bytes()).chain(dump);
    let mut buffer = vec![0; 1 << 20];
    loop {
        folder.map_or(Ok(()), check_reserve)?;
        let length = statements.read(&mut buffer)?;
        // A client that has ended says why below.
        if length == 0 || input.write_all(&buffer[..length]).is_err() {
            drop(input);
            return running.finish();
        }
    }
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
