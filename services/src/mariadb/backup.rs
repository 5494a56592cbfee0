//! `backup` and `restore`.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;

use anyhow::{Context, Result, ensure};

use super::client::{Session, Target};
use super::connection::{Connection, SOCKET, SYSTEM_DATABASES};
use super::dump::{self, Content};
use super::files::{self, DUMPS, Mark, Marks};
use super::history::Data;
use super::import::{self, Purpose};
use super::trial::{self, Trial};
use super::{accounts, records};
use crate::system::{self, say, warn, with_progress};

pub fn backup() -> Result<()> {
    let marks = Marks(Connection::open()?.status()?.datadir);
    ensure!(
        marks.data() == Data::Complete,
        "the database here is empty or half copied. Make the backup on the active"
    );
    let completed_at = || {
        fs::metadata(marks.path(Mark::Complete))
            .ok()
            .map(|it| (it.mtime(), it.mtime_nsec()))
    };
    let before = completed_at();
    let output = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    dump::write(Target::Socket(SOCKET), Content::Backup, &output, None)?;
    ensure!(
        completed_at() == before,
        "the database was replaced during the backup. Make it again"
    );
    Ok(())
}

/// Replaces the tables of the dump on standard input, on all servers. Call records are only added.
///
/// The dump is imported into a scratch server, and the real one gets a new dump from there, without the tables of call records that it has.
pub fn restore() -> Result<()> {
    ensure!(
        !io::stdin().is_terminal(),
        "restore reads the output of backup from its standard input"
    );
    let _lock = files::lock()?;
    let mut own = Connection::open()?;
    own.run("SET wait_timeout = 2147483")?;
    let require_leader = |own: &mut Connection| {
        ensure!(
            own.status()?.is_writable,
            "the database here is read-only, and nothing was restored. Run this on the active"
        );
        Ok(())
    };
    require_leader(&mut own)?;
    system::make_folder(DUMPS, 0o700)?;
    let scratch_file = || -> Result<File> {
        tempfile::tempfile_in(DUMPS).with_context(|| format!("cannot make a file in {DUMPS}"))
    };
    let mut given = scratch_file()?;
    io::copy(&mut io::stdin(), &mut given)
        .with_context(|| format!("cannot copy the dump to {DUMPS}"))?;
    let _trial = Trial::of(Purpose::TryRestore, &given).context("nothing was restored")?;
    drop(given);
    let mut saved = accounts::connect_locally(trial::SOCKET)?;
    saved.run("SET wait_timeout = 2147483")?;
    let tables: u64 = saved.row(&format!("SELECT COUNT(*) FROM information_schema.tables WHERE table_schema NOT IN ({SYSTEM_DATABASES})"))?;
    ensure!(
        tables > 0,
        "the dump has no table, and nothing was restored"
    );

    let (kept, changes) = (records::tables(&mut own)?, scratch_file()?);
    with_progress("restoring the database", || {
        let (scratch, content) = (
            Target::Socket(trial::SOCKET),
            Content::Restore { kept: &kept },
        );
        dump::write(scratch, content, &changes, Some(DUMPS)).context("nothing was restored")?;
        require_leader(&mut own)?;
        crate::migrate::allow_large_rows(&mut own)?;
        import::import(Purpose::Restore, &changes)
            .context("the database is restored in part: restore it again")?;
        // A crashed table of call records must not keep the rest from being restored, and is not dropped unasked.
        if let Err(error) =
            records::hand_over(&mut saved, &mut Session::open(Target::Socket(SOCKET))?)
        {
            warn(&format!(
                "{error:#}. All else is restored. Repair or drop that table, and restore again"
            ));
        }
        anyhow::Ok(())
    })?;
    say(&format!(
        "the database has the {tables} tables of the backup again"
    ));
    Ok(())
}
