//! The steps of [`procedure`](super::procedure) at this server's MariaDB.

use std::fs::{self, File};
use std::net::{IpAddr, TcpStream};
use std::path::Path;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};

use super::accounts::{self, ACCOUNT, ACCOUNT_TABLES, COPIED_ACCOUNTS};
use super::client::{Session, Target};
use super::connection::{Connection, IS_WRITABLE, SOCKET, SYSTEM_DATABASES, quoted};
use super::dump::{self, Content, RESERVE_MB};
use super::files::{self, CNF, DUMPS, FETCHED, GOAL, Mark, Marks, SETTINGS, WORK};
use super::gtid::Gtids;
use super::history::{Data, Own, Refusal, Source};
use super::import::{self, Purpose};
use super::procedure::{Database, Follower};
use super::status::{Receiver, Replication, Status};
use super::trial::{self, Trial};
use super::{events, records, settings};
use crate::system::{self, PRIVATE, say, warn, with_progress};

const APPLY_TIMEOUT: Duration = Duration::from_secs(20);
/// How long `lead` waits for the former source. It is above the 0.3 s after which [`refuse_writes`] ends busy clients there, and below the second
/// after which the sidecar writes the CDRs of a takeover.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(600);
/// A replica takes a dead source for connected until `slave_net_timeout`. Such a source delays `lead` by no more than this.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(100);
/// How long `replicate` waits for the source's answer to a position. A later refusal is seen by `check`.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(3);

/// This server's MariaDB, for a command that holds the lock.
pub struct Server {
    pub connection: Connection,
    pub marks: Marks,
    /// The active's address, for a follower.
    source: Option<IpAddr>,
    servers: usize,
}

/// `SET GLOBAL` waits for running writes and for LOCK TABLES, and holds up new writes meanwhile. What it waits for is ended.
pub fn refuse_writes() -> Result<()> {
    let mut connection = Connection::open()?;
    let others = format!("id <> {}", connection.id());
    let setter = thread::spawn(move || {
        connection.run_all(&[
            "SET lock_wait_timeout = 10",
            "SET GLOBAL read_only = ON",
            "SET GLOBAL event_scheduler = OFF",
        ])
    });
    for turn in 1.. {
        if setter.is_finished() {
            break;
        }
        sleep(Duration::from_millis(5));
        // After 0.3 s the busy clients, and each half second all.
        let condition = match turn {
            60 => format!("{others} AND command <> 'Sleep'"),
            _ if turn % 100 == 0 => others.clone(),
            _ => continue,
        };
        let _ = Connection::open().and_then(|mut it| it.end_clients(&condition));
    }
    let result = setter
        .join()
        .unwrap_or_else(|_| Err(anyhow!("its thread has panicked")));
    result.context("MariaDB could not be made read-only")
}

/// The size of the rows, and that of rows and indexes, in MB.
fn size_query() -> String {
    format!(
        "SELECT CONCAT_WS(' ', IFNULL(SUM(data_length), 0) DIV 1048576, IFNULL(SUM(data_length + index_length), 0) DIV 1048576)
            FROM information_schema.tables WHERE table_schema NOT IN ({SYSTEM_DATABASES})"
    )
}

fn sizes(answer: &str) -> Result<(u64, u64)> {
    let (rows, all) = answer.split_once(' ').unwrap_or_default();
    rows.parse()
        .ok()
        .zip(all.parse().ok())
        .context("MariaDB does not tell the size of its tables")
}

/// Another server's state, and its position.
fn state_of(server: &mut Session) -> Result<(Source, Gtids)> {
    let answer: String = server.value(&format!(
        "SELECT CONCAT_WS('/', {IS_WRITABLE}, @@gtid_binlog_state, @@gtid_binlog_pos)"
    ))?;
    let mut parts = answer.split('/');
    let mut next = || parts.next().unwrap_or_default();
    let (is_writable, state) = (next() == "1", next().parse()?);
    Ok((Source { is_writable, state }, next().parse()?))
}

/// What a finished or abandoned copy leaves behind.
pub fn remove_scratch_files() -> Result<()> {
    [FETCHED, WORK, trial::FOLDER]
        .into_iter()
        .try_for_each(system::remove)
}

impl Server {
    pub fn open(source: Option<IpAddr>) -> Result<Self> {
        let mut connection = Connection::open()?;
        // The connection is idle while a dump is made or imported.
        connection.run("SET wait_timeout = 2147483")?;
        let status = connection.status()?;
        ensure!(
            status.has_binary_log,
            "MariaDB runs without {CNF}. Run systemctl restart mariadb"
        );
        Ok(Self {
            connection,
            marks: Marks(status.datadir),
            source,
            servers: files::servers()?.len(),
        })
    }

    fn status(&mut self) -> Result<Status> {
        self.connection.status()
    }

    fn address(&self) -> Result<IpAddr> {
        self.source.context("no active is known")
    }

    /// Uses a new session at the source.
    fn at_source<T>(
        &mut self,
        work: impl FnOnce(&mut Connection, &mut Session) -> Result<T>,
    ) -> Result<T> {
        let address = self.address()?;
        let mut session = Session::open(Target::Address(address))?;
        session.rows("SELECT 1").map_err(|error| {
            anyhow!("MariaDB at {address} cannot be asked: {error:#}. See that it runs, that the firewall admits it, and that both servers have the same init's secrets")
        })?;
        work(&mut self.connection, &mut session)
    }

    /// The former active runs `follow` while this server runs `lead`, and confirms commits until then.
    fn wait_for_last_commit(&mut self, replication: &Replication) -> Result<()> {
        let (began, address) = (Instant::now(), replication.source.parse::<IpAddr>()?);
        let left = || CATCH_UP_TIMEOUT.saturating_sub(began.elapsed());
        TcpStream::connect_timeout(&(address, replication.port).into(), CONNECT_TIMEOUT)?;
        let mut session = Session::open(Target::Address(address))?;
        let position = loop {
            session.answer_limit = left();
            let (source, position) = state_of(&mut session)?;
            if !source.is_writable {
                break position;
            }
            sleep(Duration::from_millis(5));
            ensure!(!left().is_zero(), "it still takes writes");
        };
        let seconds = left().as_secs_f32();
        let wait = format!("SELECT MASTER_GTID_WAIT('{position}', {seconds:.3})");
        ensure!(
            self.connection.row::<i32>(&wait)? == 0,
            "its transaction {position} is not applied yet"
        );
        Ok(())
    }

    /// Dumps a server into a new file of [`WORK`], and then gives it its name.
    fn dump_into(target: Target<'_>, path: &str) -> Result<()> {
        let part = Path::new(WORK).join("dump.sql");
        system::make_folder(WORK, 0o700).and_then(|()| system::remove(&part))?;
        let file = File::options().append(true).create_new(true).open(&part)?;
        let written = dump::write(target, Content::Copy, &file, Some(WORK))
            .and_then(|()| system::settle(&file, &part, Path::new(path)));
        written.and(system::remove(WORK))
    }

    /// A session keeps the ID that it began with, so all are ended afterwards.
    fn renew_server_id(&mut self) -> Result<()> {
        let (text, id) = (fs::read_to_string(CNF)?, fastrand::u32(1..));
        let text = settings::with_server_id(&text, id);
        system::put(CNF, (0o644, 0), text.as_bytes())?;
        self.connection.run(&format!(
            "SET GLOBAL server_id = {id}, SESSION server_id = {id}"
        ))
    }

    fn drop_data(&mut self) -> Result<()> {
        // Readers would hold up DROP, and the last statement of a killed import may still run.
        self.connection.end_clients("TRUE")?;
        self.connection.run_all(&[
            "DO GET_LOCK('pbx-ha-import', 86400), RELEASE_LOCK('pbx-ha-import')",
            "STOP SLAVE",
            "RESET SLAVE ALL",
            "SET foreign_key_checks = 0, lock_wait_timeout = 60",
        ])?;
        crate::migrate::allow_large_rows(&mut self.connection)?;
        let databases: Vec<String> =
            self.connection.rows(&format!("SELECT schema_name FROM information_schema.schemata WHERE schema_name NOT IN ({SYSTEM_DATABASES})"))?;
        let drops = databases
            .iter()
            .map(|it| format!("DROP DATABASE {}", quoted(it)));
        let deletions =
            ACCOUNT_TABLES.map(|it| format!("DELETE FROM mysql.{it} WHERE {COPIED_ACCOUNTS}"));
        drops
            .chain(deletions)
            .try_for_each(|it| self.connection.run(&it))
    }
}

impl Database for Server {
    fn look(&mut self) -> Result<Own> {
        let status = self.status()?;
        Ok(Own {
            data: self.marks.data(),
            position: status.position(),
            has_conflict: status.has_conflict(),
            refusal: None,
        })
    }

    fn catch_up(&mut self) -> Result<()> {
        let status = self.status()?;
        let running = status.replication.as_ref().filter(|it| {
            !status.is_writable && it.receiver == Receiver::Connected && it.is_applying
        });
        // No warning: if that server has more, it sets its database aside, which the status shows.
        if let Some(replication) = running
            && let Err(error) = self.wait_for_last_commit(replication)
        {
            let source = &replication.source;
            say(&format!(
                "no longer waiting for MariaDB at {source}: {error:#}"
            ));
        }
        Ok(())
    }

    fn apply_received(&mut self) -> Result<()> {
        let (began, status) = (Instant::now(), self.status()?);
        let Some(first) = status
            .replication
            .as_ref()
            .filter(|_| !status.is_writable && !status.has_own_writes())
        else {
            return Ok(());
        };
        // With both threads stopped, MariaDB discards the relay log when either starts.
        if !first.is_applying && first.receiver != Receiver::Stopped && !status.has_conflict() {
            self.connection.run("START SLAVE SQL_THREAD")?;
        }
        loop {
            let status = self.status()?;
            let replication = status.replication.unwrap_or_default();
            if replication.applier_error != 0 {
                let error = replication.applier_error;
                warn(&format!(
                    "not all that the database had received could be applied (error {error}): it is in the dump that its former source sets aside"
                ));
            }
            if !replication.is_applying || status.applied.covers(&replication.received) {
                return Ok(());
            }
            ensure!(
                began.elapsed() < APPLY_TIMEOUT,
                "the database is still applying what it has received; SHOW PROCESSLIST says what it waits for"
            );
            if self.connection.row::<i32>(&format!(
                "SELECT MASTER_GTID_WAIT('{}', 1)",
                replication.received
            ))? == 0
            {
                return Ok(());
            }
            // A reader's lock must not hold it up.
            self.connection.end_clients(&format!(
                "user <> '{ACCOUNT}' AND EXISTS (SELECT 1 FROM information_schema.processlist WHERE user = 'system user' AND state LIKE 'Waiting for%lock')"
            ))?;
        }
    }

    fn import(&mut self) -> Result<()> {
        let mut file = File::open(FETCHED).with_context(|| format!("cannot read {FETCHED}"))?;
        let position = dump::fetched_position(&mut file)?;
        // An earlier release has fetched it, and was upgraded before it had imported it.
        if import::is_format_1(&file)? {
            Trial::of(Purpose::TryCopy, &file)?;
        }
        self.marks
            .clear(&[Mark::Complete, Mark::Saved, Mark::Handed])?;
        with_progress("importing a fresh copy", || {
            self.renew_server_id().and_then(|()| self.drop_data())?;
            import::import(Purpose::Copy, &file)
        })
        .with_context(|| format!("the copy in {FETCHED} could not be imported"))?;
        self.connection.run_all(&[
            "FLUSH LOCAL PRIVILEGES",
            "FLUSH LOCAL TABLES",
            "RESET MASTER",
            &format!("SET GLOBAL gtid_binlog_state = '{position}'"),
            &format!("SET GLOBAL gtid_slave_pos = '{position}'"),
        ])?;
        accounts::make(&mut self.connection)?;
        rustix::fs::syncfs(File::open(&self.marks.0)?)?;
        self.marks.set(Mark::Complete, "")?;
        self.marks.clear(&[Mark::Importing])?;
        say("the database was replaced by a fresh copy");
        remove_scratch_files()
    }

    fn allow_writes(&mut self) -> Result<()> {
        self.connection.run("STOP SLAVE SQL_THREAD")?;
        let scheduler = if files::setting_path("events").exists() {
            "ON"
        } else {
            "OFF"
        };
        self.connection.run_all(&[
            "SET GLOBAL read_only = OFF",
            &format!("SET GLOBAL event_scheduler = {scheduler}"),
        ])?;
        if let Err(error) = events::enable_new(&mut self.connection) {
            warn(&format!(
                "a scheduled event could not be switched on ({error}): see SHOW EVENTS"
            ));
        }
        // The receiving thread ends last, because that takes seconds when its source is dead.
        self.connection
            .run_all(&["STOP SLAVE", "RESET SLAVE ALL"])?;
        remove_scratch_files().and_then(|()| system::remove(GOAL))
    }
}

impl Follower for Server {
    fn servers(&self) -> usize {
        self.servers
    }

    fn ask_source(&mut self) -> Result<Source> {
        let (source, position) = self.at_source(|_, source| state_of(source))?;
        system::put(GOAL, PRIVATE, format!("{}\n", position.sum()).as_bytes())?;
        Ok(source)
    }

    fn is_following(&mut self) -> Result<bool> {
        let status = self.status()?;
        let runs = status.replication.as_ref().is_some_and(|it| {
            it.source.parse().ok() == self.source
                && it.receiver != Receiver::Stopped
                && it.is_applying
        });
        let is_following = runs && !status.has_own_writes();
        if is_following && status.has_new_events {
            self.at_source(events::copy_states)?;
        }
        Ok(is_following)
    }

    fn stop_replication(&mut self) -> Result<()> {
        self.connection.run("STOP SLAVE")
    }

    fn replicate(&mut self) -> Result<Option<Refusal>> {
        let (position, address, password) = (
            self.status()?.position(),
            self.address()?,
            accounts::password()?,
        );
        let port: u16 = files::setting("port")?
            .parse()
            .with_context(|| format!("{SETTINGS}/port is no port"))?;
        self.connection.run_all(&[
            "STOP SLAVE",
            "RESET SLAVE ALL",
            &format!("SET GLOBAL gtid_slave_pos = '{position}'"),
            &format!(
                "CHANGE MASTER TO master_host = '{address}', master_port = {port}, master_user = '{ACCOUNT}', master_password = '{password}',
                    master_use_gtid = slave_pos, master_connect_retry = 1, master_heartbeat_period = 1,
                    master_ssl = 1, master_ssl_ca = '{SETTINGS}/certificate.pem', master_ssl_verify_server_cert = 1"
            ),
            "START SLAVE",
        ])?;
        let began = Instant::now();
        loop {
            sleep(Duration::from_millis(100));
            let replication = self.status()?.replication.unwrap_or_default();
            if replication.receiver_error != 0
                || replication.has_found_position
                || began.elapsed() > REFUSAL_TIMEOUT
            {
                return remove_scratch_files().map(|()| replication.refusal);
            }
        }
    }

    fn has_content(&mut self) -> Result<bool> {
        self.connection.row(&format!(
            "SELECT EXISTS (SELECT 1 FROM information_schema.tables WHERE table_schema NOT IN ({SYSTEM_DATABASES}))
                OR EXISTS (SELECT 1 FROM mysql.proc WHERE db NOT IN ({SYSTEM_DATABASES})) OR EXISTS (SELECT 1 FROM mysql.event)
                OR EXISTS (SELECT 1 FROM mysql.global_priv WHERE {COPIED_ACCOUNTS})"
        ))
    }

    /// An estimate. Each step also stops by itself before the disk is full.
    fn check_room(&mut self) -> Result<()> {
        system::make_folder(DUMPS, 0o700)?;
        // What a killed run has left. A dump that could still be imported stays until there is another.
        [WORK, trial::FOLDER]
            .into_iter()
            .try_for_each(system::remove)?;
        let status = self.status()?;
        let (own_rows, own_all) =
            sizes(&accounts::connect_locally(SOCKET)?.row::<String>(&size_query())?)?;
        let (rows, all) =
            sizes(&self.at_source(|_, source| source.value::<String>(&size_query()))?)?;
        let is_saved = self
            .marks
            .holds(Mark::Saved, &status.position().to_string());
        let to_save = if is_saved { 0 } else { own_rows };
        let to_try = if self.marks.data() == Data::Complete {
            all + trial::EMPTY_SIZE_MB
        } else {
            0
        };
        for (folder, need) in [
            (Path::new(DUMPS), to_save + rows + to_try),
            (&status.datadir, all.saturating_sub(own_all)),
        ] {
            let (need, shown) = (need + RESERVE_MB, folder.display());
            ensure!(
                dump::free_mb(folder)? >= need,
                "a fresh copy of the database needs {need} MB free in {shown}. Make room there"
            );
        }
        Ok(())
    }

    fn set_aside(&mut self) -> Result<()> {
        let position = self.status()?.position().to_string();
        if self.marks.holds(Mark::Saved, &position) {
            return Ok(());
        }
        let path = format!(
            "{DUMPS}/set-aside-{}.sql",
            jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ")
        );
        with_progress("setting the database aside", || {
            Self::dump_into(Target::Socket(SOCKET), &path)
        })
        .context("the database cannot be set aside, so it is not replaced")?;
        say(&format!("the database is set aside in {path}"));
        self.marks.set(Mark::Saved, &position)
    }

    fn hand_over_records(&mut self) -> Result<()> {
        let mark = format!("{} {}", self.status()?.position(), self.address()?);
        if self.marks.holds(Mark::Handed, &mark) {
            return Ok(());
        }
        with_progress("handing call records over", || {
            let mut own = accounts::connect_locally(SOCKET)?;
            self.at_source(|_, source| records::hand_over(&mut own, source))
        })?;
        self.marks.set(Mark::Handed, &mark)
    }

    fn fetch(&mut self) -> Result<()> {
        let address = self.address()?;
        with_progress("fetching a fresh copy", || {
            Self::dump_into(Target::Address(address), FETCHED)
        })
        .with_context(|| format!("a fresh copy cannot be fetched from {address}"))
    }

    fn try_import(&mut self) -> Result<()> {
        Trial::of(Purpose::TryCopy, &File::open(FETCHED)?).map(drop).or_else(|error| {
            remove_scratch_files()?;
            Err(anyhow!("the database here is outdated, and is not replaced, since {error:#}. Correct that on the active"))
        })
    }

    fn mark_importing(&mut self) -> Result<()> {
        self.marks.set(Mark::Importing, "")
    }
}
