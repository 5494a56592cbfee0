//! The order of the steps of `lead` and `follow`. It does no IO itself, so the simulation runs it too, and ends it after any step.

use anyhow::{Result, bail, ensure};

use super::history::{self, Data, Own, Refusal, Source, Verdict};

/// This server's database, which refuses writes.
pub trait Database {
    fn look(&mut self) -> Result<Own>;
    /// Waits briefly until the server that this one follows refuses writes, and its last transaction has arrived. That server may be dead.
    fn catch_up(&mut self) -> Result<()>;
    /// Waits until all that was received is applied, or cannot be.
    fn apply_received(&mut self) -> Result<()>;
    /// Takes a new server ID, drops the data, imports the fetched dump, and marks the result as complete.
    ///
    /// A fresh copy takes a server back to lower sequence numbers. If it wrote those again under the same ID, a third server that has their first use
    /// would take the two histories for one.
    fn import(&mut self) -> Result<()>;
    /// Ends replication, and allows writes.
    fn allow_writes(&mut self) -> Result<()>;
}

/// A [`Database`] that knows the active's address.
pub trait Follower: Database {
    /// How many servers have a database.
    fn servers(&self) -> usize;
    fn ask_source(&mut self) -> Result<Source>;
    /// Whether replication from that source runs, and nothing else has written here.
    fn is_following(&mut self) -> Result<bool>;
    fn stop_replication(&mut self) -> Result<()>;
    /// Starts to follow from this server's position.
    fn replicate(&mut self) -> Result<Option<Refusal>>;
    /// Whether there is anything that a fresh installation lacks.
    fn has_content(&mut self) -> Result<bool>;
    /// Fails unless the disk has room for the steps below.
    fn check_room(&mut self) -> Result<()>;
    fn set_aside(&mut self) -> Result<()>;
    fn hand_over_records(&mut self) -> Result<()>;
    fn fetch(&mut self) -> Result<()>;
    /// Imports the fetched dump into a scratch server.
    fn try_import(&mut self) -> Result<()>;
    /// From here on the data is worth nothing.
    fn mark_importing(&mut self) -> Result<()>;
}

pub fn lead(database: &mut impl Database) -> Result<()> {
    if database.look()?.data == (Data::Importing { has_dump: true }) {
        database.import()?;
    }
    ensure!(
        database.look()?.data == Data::Complete,
        "the database here is empty or half copied, and stays read-only. Make a server with the data the active, so that this one is filled"
    );
    database.catch_up()?;
    database.apply_received()?;
    database.allow_writes()
}

pub fn follow(database: &mut impl Follower) -> Result<()> {
    if database.look()?.data == (Data::Importing { has_dump: true }) {
        // If this dump cannot be imported, another is fetched, whose failure is told.
        let _ = database.import();
    }
    // A source that cannot be reached is no reason to stop anything.
    database.ask_source()?;
    if database.look()?.data == Data::Complete {
        if database.is_following()? {
            return Ok(());
        }
        database.apply_received()?;
    }
    database.stop_replication()?;
    // The source is asked last, since this server may have received more in the meantime.
    let (mut own, source) = (database.look()?, database.ask_source()?);
    loop {
        match history::compare(&own, &source, database.servers()) {
            Verdict::Replicate => {
                own.refusal = database.replicate()?;
                if own.refusal.is_none() {
                    return Ok(());
                }
                database.stop_replication()?;
            }
            Verdict::Wait => {
                bail!(
                    "the database here needs a fresh copy, and waits until the active's takes writes"
                )
            }
            Verdict::Replace => return replace(database, own.data, false),
            Verdict::SetAsideAndReplace => return replace(database, own.data, true),
        }
    }
}

fn replace(database: &mut impl Follower, data: Data, sets_aside: bool) -> Result<()> {
    database.check_room()?;
    if sets_aside && database.has_content()? {
        database.set_aside()?;
        database.hand_over_records()?;
    }
    database.fetch()?;
    // Only a complete database could lead.
    if data == Data::Complete {
        database.try_import()?;
    }
    database.mark_importing()?;
    database.import()?;
    database.replicate().map(drop)
}
