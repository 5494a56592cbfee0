//! Debian's PostgreSQL or MariaDB on a host of the test, with the tables of `examples/database.sql`, and its troubles. [`pbx`] is a cluster that uses it.

use std::collections::BTreeMap;
use std::fs;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::Signal;
use serde::Deserialize as _;
use serde_yaml::{Deserializer, Value};
use tempfile::TempDir;

use crate::clock::Moment;
use crate::cluster::wait_until;
use crate::netns::Host;
use crate::networks::Daemon;
use crate::packages;
use crate::progress::output_of;
use crate::site::Heal;
use crate::troubles::by_dropping;

pub mod pbx;

/// The example of the manual.
pub const EXAMPLE: &str = include_str!("../../../examples/database.yaml");
/// Its line that is for PostgreSQL only.
pub const QUOTING: &str = "quoted_identifiers = \"\n";
/// Its name for the server.
pub const SERVER_NAME: &str = "postgres.example.com";
/// Its password for the server.
pub const PASSWORD: &str = "change-me-database";
const TABLES: &str = include_str!("../../../examples/database.sql");
/// What the example leaves in files or in AstDB.
const MORE_TABLES: &str = "
    create table ps_contacts (id varchar(255) primary key, uri varchar(255), endpoint varchar(80), expiration_time bigint, reg_server varchar(80),
      prune_on_boot varchar(5), qualify_frequency int, qualify_timeout float, qualify_2xx_only varchar(5), authenticate_qualify varchar(5),
      outbound_proxy varchar(255), path varchar(255), user_agent varchar(255), via_addr varchar(80), via_port int, call_id varchar(255));
    create table ps_registrations (id varchar(80) primary key, server_uri varchar(255), client_uri varchar(255), outbound_auth varchar(80),
      retry_interval int, fatal_retry_interval int, max_retries int);
    create table queue_log (time varchar(30), callid varchar(80), queuename varchar(80), agent varchar(80), event varchar(40),
      data1 varchar(100), data2 varchar(100), data3 varchar(100), data4 varchar(100), data5 varchar(100));
    create table ast_config (cat_metric int, var_metric int, commented int, filename varchar(80), category varchar(80), var_name varchar(80), var_val varchar(255));
    create table extensions (context varchar(80), exten varchar(80), priority int, app varchar(80), appdata varchar(255));";
const START_TIMEOUT: Duration = Duration::from_mins(1);

/// Asterisk's files by their names.
pub type Files = BTreeMap<String, String>;

/// Which server runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Engine {
    /// It also logs each statement.
    PostgreSql,
    /// With its own ODBC driver.
    MariaDb,
}

/// A server, gone with its data when dropped.
#[derive(Debug)]
pub struct Database {
    engine: Engine,
    /// Its machine.
    pub host: Host,
    server: Mutex<Option<Daemon>>,
    folder: TempDir,
}

impl Database {
    /// Returns once it has the tables.
    pub fn start(engine: Engine, host: &Host) -> Result<Self> {
        packages::ensure(&[packages::DATABASES])?;
        let database = Self {
            engine,
            host: host.clone(),
            server: Mutex::default(),
            folder: tempfile::tempdir().context("make the database's folder")?,
        };
        let (user, folder) = (database.user(), database.folder.path());
        output_of(Command::new("chown").arg(user).arg(folder))?;
        match engine {
            Engine::PostgreSql => {
                let initdb = "initdb --no-sync --auth=trust --locale=C --encoding=UTF8 data";
                output_of(&mut database.as_user(initdb)?)?;
                let rules = "local all all trust\nhost all all all scram-sha-256\n";
                fs::write(folder.join("data/pg_hba.conf"), rules).context("write pg_hba.conf")?;
            }
            Engine::MariaDb => {
                let install = format!(
                    "mariadb-install-db --no-defaults --skip-test-db --auth-root-authentication-method=normal --datadir={}/data",
                    folder.display()
                );
                output_of(&mut database.as_user(&install)?)?;
            }
        }
        database.resume()?;
        let user = match engine {
            Engine::PostgreSql => format!("create user asterisk superuser password '{PASSWORD}'"),
            Engine::MariaDb => format!("grant all on *.* to asterisk identified by '{PASSWORD}'"),
        };
        for statement in ["create database asterisk", &user] {
            output_of(&mut database.client(None, statement))?;
        }
        database.sql(&format!("{TABLES}{MORE_TABLES}"))?;
        Ok(database)
    }

    /// The example's files for this server, and the image's modules.conf with the modules that they need.
    pub fn files(&self) -> Result<Files> {
        let mut files = Files::new();
        for object in Deserializer::from_str(EXAMPLE) {
            let object = Value::deserialize(object)?;
            for entries in ["data", "stringData"]
                .iter()
                .filter_map(|it| object.get(it))
            {
                files.append(&mut serde_yaml::from_value(entries.clone())?);
            }
        }
        let address = self.host.address.to_string();
        let odbc = match self.engine {
            Engine::PostgreSql => files["odbc.ini"].replace(SERVER_NAME, &address),
            Engine::MariaDb => format!(
                "[office]\nDriver = MariaDB Unicode\nServer = {address}\nDatabase = asterisk\nREAD_TIMEOUT = 5\nWRITE_TIMEOUT = 5\n"
            ),
        };
        if matches!(self.engine, Engine::MariaDb) {
            let records = files["cdr_adaptive_odbc.conf"].replace(QUOTING, "");
            files.insert("cdr_adaptive_odbc.conf".into(), records);
        }
        let needed = ["adaptive_odbc", "config_odbc", "res_odbc", "realtime"];
        let modules = include_str!("../../../docker/asterisk-modules.conf").split_inclusive('\n');
        let modules = modules.filter(|line| !needed.iter().any(|name| line.contains(name)));
        files.insert("modules.conf".into(), modules.collect());
        files.insert("odbc.ini".into(), odbc);
        Ok(files)
    }

    /// Runs statements, and returns their rows.
    pub fn sql(&self, statements: &str) -> Result<String> {
        output_of(&mut self.client(Some("asterisk"), statements))
    }

    /// The number of rows of `table_and_condition`.
    pub fn count(&self, table_and_condition: &str) -> Result<usize> {
        let printed = self.sql(&format!("select count(*) from {table_and_condition}"))?;
        printed.trim().parse().context("read a count")
    }

    /// All statements that PostgreSQL has had from an address.
    pub fn statements_of(&self, client: Ipv4Addr) -> Result<Vec<String>> {
        let log = fs::read(self.folder.path().join("data/log/statements"));
        let (log, prefix) = (log.context("read the log")?, format!("{client} LOG:  "));
        let log = String::from_utf8_lossy(&log);
        let entries = log.lines().filter_map(|line| line.strip_prefix(&prefix));
        let statements = entries.filter_map(|entry| entry.split_once(": "));
        Ok(statements.map(|(_, text)| text.to_owned()).collect())
    }

    /// An orderly stop: connections are closed, and new ones refused.
    pub fn stop(&self) -> Result<Heal<'_>> {
        let (signal, pid_file) = match self.engine {
            Engine::PostgreSql => (Signal::INT, "data/postmaster.pid"),
            Engine::MariaDb => (Signal::TERM, "pid"),
        };
        let server = self.server().take().context("it is stopped already")?;
        server.signal(signal)?;
        wait_until("the database to stop", START_TIMEOUT, || {
            Ok(!self.folder.path().join(pid_file).exists())
        })?;
        Ok(Box::new(|| self.resume()))
    }

    /// Its machine is lost without a word. The healing starts another with the same address and disk on `bridge`, which knows no connection.
    pub fn fail_over<'a>(&'a self, bridge: &'a str) -> Result<Heal<'a>> {
        let server = self.server().take().context("it is stopped already")?;
        self.host.remove();
        drop(server);
        Ok(Box::new(move || {
            self.host.remove();
            self.host.create(bridge, None)?;
            self.resume()
        }))
    }

    /// Holds the lock of a table, as a migration does.
    pub fn lock(&self, table: &str) -> Result<Heal<'_>> {
        let hold = match self.engine {
            Engine::PostgreSql => format!("begin; lock table {table}; select pg_sleep(600)"),
            Engine::MariaDb => format!("lock tables {table} write; select sleep(600)"),
        };
        self.sql("select 1")?;
        let mut client = self.client(Some("asterisk"), &hold);
        Ok(by_dropping(Daemon::start("lock", &mut client)?))
    }

    /// Drops the packets that match, without a word.
    pub fn silence(&self, matching: &str) -> Result<Heal<'_>> {
        self.filter(&format!("{matching} drop"))
    }

    /// Resets the connections of one client, old and new.
    pub fn refuse(&self, client: Ipv4Addr) -> Result<Heal<'_>> {
        self.filter(&format!(
            "ip saddr {client} meta l4proto tcp reject with tcp reset"
        ))
    }

    fn filter(&self, rule: &str) -> Result<Heal<'_>> {
        let table = format!("table inet trouble{}", Moment::now().0);
        let chain = format!("chain in {{ type filter hook input priority 0; {rule}; }}");
        self.host.nft(&format!("{table} {{ {chain}; }}"))?;
        // The rules may have gone with the machine.
        Ok(Box::new(move || {
            self.host.nft(&format!("add {table}; delete {table}"))
        }))
    }

    fn resume(&self) -> Result<()> {
        let folder = self.folder.path().display();
        let line = match self.engine {
            Engine::PostgreSql => format!(
                "postgres -D data -k {folder} -h * -F --shared_buffers=16MB --dynamic_shared_memory_type=mmap --client_connection_check_interval=50 \
                 --logging_collector=on --log_filename=statements --log_statement=all"
            ),
            Engine::MariaDb => format!(
                "mariadbd --no-defaults --datadir={folder}/data --socket={folder}/socket --pid-file={folder}/pid --skip-name-resolve"
            ),
        };
        let mut command = self.as_user(&line)?;
        if self.engine == Engine::PostgreSql {
            command.arg("--log_line_prefix=%h ");
        }
        let server = Daemon::start("database", &mut command)?;
        let answers = || Ok(output_of(&mut self.client(None, "select 1")).is_ok());
        wait_until("the database to start", START_TIMEOUT / 4, answers)
            .with_context(|| server.log_tail())?;
        *self.server() = Some(server);
        Ok(())
    }

    fn user(&self) -> &'static str {
        match self.engine {
            Engine::PostgreSql => "postgres",
            Engine::MariaDb => "mysql",
        }
    }

    /// With process and IPC namespaces of its own, so that its children and its shared memory end with it.
    fn as_user(&self, line: &str) -> Result<Command> {
        let user = self.user();
        let mut command = self.host.command("unshare");
        command.args(["--pid", "--ipc", "--fork", "--kill-child", "setpriv"]);
        command.args(["--reuid", user, "--regid", user, "--clear-groups"]);
        let path = format!("{}:/usr/sbin:/usr/bin", postgresql_programs()?.display());
        command.env("PATH", path).current_dir(&self.folder);
        command.args(line.split_whitespace());
        Ok(command)
    }

    fn client(&self, database: Option<&str>, statements: &str) -> Command {
        let folder = self.folder.path().display();
        let line = match self.engine {
            Engine::PostgreSql => format!(
                "psql -XAtq -h {folder} -U postgres -d {} -c",
                database.unwrap_or("postgres")
            ),
            Engine::MariaDb => format!(
                "mariadb --no-defaults -BN -S {folder}/socket -D {} -e",
                database.unwrap_or("mysql")
            ),
        };
        let mut command = Command::new("env");
        command.args(line.split(' ')).arg(statements);
        command
    }

    fn server(&self) -> MutexGuard<'_, Option<Daemon>> {
        self.server.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Adds to the example's files the tables that both roles would write to or act on: contacts, trunks and `queue_log`.
pub fn share_tables(files: &mut Files) {
    let mappings = "ps_contacts => odbc,office\nps_registrations => odbc,office\nextensions => odbc,office\nqueue_log => odbc,office\n";
    let stores = "contact = realtime,ps_contacts\n[res_pjsip_outbound_registration]\nregistration = realtime,ps_registrations\n";
    append(files, "extconfig.conf", mappings);
    append(files, "sorcery.conf", stores);
}

/// Adds lines to one of Asterisk's files.
pub fn append(files: &mut Files, name: &str, lines: &str) {
    files.entry(name.into()).or_default().push_str(lines);
}

/// The row of a trunk that registers at a [`Provider`](crate::provider::Provider).
pub fn trunk_row(provider: &str) -> String {
    format!(
        "insert into ps_auths (id, username, password) values ('trunk', 'office', 'made-up');
         insert into ps_registrations values ('trunk', 'sip:{provider}:5060', 'sip:office@{provider}', 'trunk', 5, 5, 10000);"
    )
}

fn postgresql_programs() -> Result<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").context("find PostgreSQL")?;
    let newest = versions.flatten().map(|entry| entry.path()).max();
    Ok(newest.context("PostgreSQL is not installed")?.join("bin"))
}
