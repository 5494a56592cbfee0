//! A connection to a MariaDB on this server, by its socket. It is root's, unless it is made for an account.

use std::fmt;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use mysql::prelude::{FromRow, FromValue, Queryable as _};
use mysql::{Conn, MySqlError, OptsBuilder, Row};

use super::history::Refusal;
use super::status::{Receiver, Replication, Status};

pub const SOCKET: &str = "/run/mysqld/mysqld.sock";
/// `read_only` is a number up to MariaDB 11, and a word from 12 on.
pub const IS_WRITABLE: &str = "CONCAT(@@read_only) IN ('0', 'OFF')";
pub const SYSTEM_DATABASES: &str =
    "'mysql', 'sys', 'information_schema', 'performance_schema', '#mysql50#lost+found'";
/// The most that MariaDB allows. A dump has binary values in hexadecimal, at twice their size.
pub const MAX_PACKET_BYTES: usize = 1 << 30;
/// What each session sets first. `init_connect` and `skip-character-set-client-handshake` override what a client asks for at its login.
pub const SESSION_DEFAULTS: &str = "SET NAMES utf8mb4, sql_mode = '', autocommit = 1, max_statement_time = 0, sql_select_limit = 18446744073709551615, sql_big_selects = 1";
/// `ER_MASTER_FATAL_ERROR_READING_BINLOG`.
const POSITION_REFUSED: u32 = 1236;

/// An identifier in backticks.
pub fn quoted(name: &str) -> String {
    format!("`{}`", name.replace('`', "``"))
}

pub fn hex(bytes: impl AsRef<[u8]>) -> String {
    const DIGITS: &[u8] = b"0123456789ABCDEF";
    let mut text = String::with_capacity(2 * bytes.as_ref().len());
    for byte in bytes.as_ref() {
        text.push(DIGITS[usize::from(byte >> 4)].into());
        text.push(DIGITS[usize::from(byte & 15)].into());
    }
    text
}

/// A string that means the same in every `sql_mode`.
pub fn literal(text: &str) -> String {
    format!("_utf8mb4 X'{}'", hex(text))
}

/// A string on one line, for a session with backslash escapes.
pub fn escaped(text: &[u8]) -> Vec<u8> {
    let mut string = Vec::with_capacity(text.len() + 2);
    string.push(b'\'');
    for byte in text {
        match byte {
            b'\\' | b'\'' => string.extend([b'\\', *byte]),
            b'\n' => string.extend(br"\n"),
            b'\r' => string.extend(br"\r"),
            0 => string.extend(br"\0"),
            _ => string.push(*byte),
        }
    }
    string.push(b'\'');
    string
}

#[derive(Debug)]
pub struct ServerError {
    pub code: u16,
    pub message: String,
}

impl fmt::Display for ServerError {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "error {}: {}", self.code, self.message)
    }
}

impl std::error::Error for ServerError {}

/// Without the library's `Debug` form around it.
fn plain(error: mysql::Error) -> anyhow::Error {
    match error {
        mysql::Error::MySqlError(MySqlError { code, message, .. }) => {
            ServerError { code, message }.into()
        }
        mysql::Error::IoError(error) => error.into(),
        mysql::Error::DriverError(error) => anyhow!("{error}"),
        mysql::Error::CodecError(error) => anyhow!("{error}"),
        other => other.into(),
    }
}

pub struct Connection(Conn);

impl Connection {
    /// Nothing that is changed through it is logged, so it never makes the histories differ.
    pub fn open() -> Result<Self> {
        Self::with_timeout(None)
    }

    pub fn with_timeout(timeout: Option<Duration>) -> Result<Self> {
        Self::at(SOCKET, timeout).map_err(|error| {
            anyhow!("MariaDB does not answer: {error:#}. See systemctl status mariadb")
        })
    }

    pub fn at(socket: &str, timeout: Option<Duration>) -> Result<Self> {
        let options = OptsBuilder::new().user(Some("root")).read_timeout(timeout);
        let mut root = Self::connect(socket, options)?;
        root.run("SET sql_log_bin = 0").map(|()| root)
    }

    pub fn of_account(socket: &str, user: &str, password: &str) -> Result<Self> {
        let options = OptsBuilder::new().user(Some(user)).pass(Some(password));
        Self::connect(socket, options).with_context(|| format!("{user} cannot log in"))
    }

    fn connect(socket: &str, options: OptsBuilder) -> Result<Self> {
        let options = options
            .socket(Some(socket))
            .max_allowed_packet(Some(MAX_PACKET_BYTES))
            .init(vec![SESSION_DEFAULTS]);
        Conn::new(options).map(Self).map_err(plain)
    }

    pub fn id(&self) -> u32 {
        self.0.connection_id()
    }

    /// One statement: the library does not report the failure of a later one.
    pub fn run(&mut self, statement: &str) -> Result<()> {
        self.0.query_drop(statement).map_err(plain)
    }

    /// Any bytes, of which MariaDB runs nothing unless they are a single statement.
    pub fn run_single(&mut self, statement: &[u8]) -> Result<()> {
        self.run(&format!("EXECUTE IMMEDIATE X'{}'", hex(statement)))
    }

    pub fn use_database(&mut self, name: &str) -> Result<()> {
        self.0.select_db(name).map_err(plain)
    }

    pub fn run_all(&mut self, statements: &[&str]) -> Result<()> {
        statements.iter().try_for_each(|it| self.run(it))
    }

    /// Hands on the rows as they arrive.
    pub fn each_row<T: FromRow>(
        &mut self,
        query: &str,
        mut take: impl FnMut(T) -> Result<()>,
    ) -> Result<()> {
        let mut result = self.0.query_iter(query).map_err(plain)?;
        result.try_for_each(|row| {
            let row = T::from_row_opt(row.map_err(plain)?);
            take(row.map_err(|_| anyhow!("MariaDB's answer has another form than expected: see that it is Debian's MariaDB"))?)
        })
    }

    pub fn rows<T: FromRow>(&mut self, query: &str) -> Result<Vec<T>> {
        let mut rows = Vec::new();
        self.each_row(query, |row| {
            rows.push(row);
            Ok(())
        })?;
        Ok(rows)
    }

    /// The only row.
    pub fn row<T: FromRow>(&mut self, query: &str) -> Result<T> {
        self.rows(query)?
            .pop()
            .context("MariaDB has answered with no row")
    }

    pub fn status(&mut self) -> Result<Status> {
        let own: Row = self.row(&format!(
            "SELECT {IS_WRITABLE} AS writable, @@datadir AS datadir, @@server_id AS id, @@gtid_binlog_pos AS logged,
                @@gtid_slave_pos AS applied, @@log_bin AS logs, @@event_scheduler = 'ON' AS scheduler,
                EXISTS (SELECT 1 FROM mysql.event WHERE status = 'SLAVESIDE_DISABLED') AS new_events"
        ))?;
        let replication = self.rows::<Row>("SHOW SLAVE STATUS")?.pop();
        Ok(Status {
            is_writable: column(&own, "writable")?,
            datadir: text(&own, "datadir")?.into(),
            server_id: column(&own, "id")?,
            logged: text(&own, "logged")?.parse()?,
            applied: text(&own, "applied")?.parse()?,
            has_binary_log: column(&own, "logs")?,
            runs_events: column(&own, "scheduler")?,
            has_new_events: column(&own, "new_events")?,
            replication: replication.as_ref().map(replication_of).transpose()?,
            is_source_silent: false,
        })
    }

    /// Ends the connections that meet `condition`, but not those of replication.
    pub fn end_clients(&mut self, condition: &str) -> Result<()> {
        let clients: Vec<u64> = self.rows(&format!(
            "SELECT id FROM information_schema.processlist WHERE id <> CONNECTION_ID() AND user <> 'system user'
                AND command NOT IN ('Binlog Dump', 'Daemon') AND {condition}"
        ))?;
        for id in clients {
            // Some have ended by now.
            let _ = self.run(&format!("KILL {id}"));
        }
        Ok(())
    }
}

fn column<T: FromValue>(row: &Row, name: &str) -> Result<T> {
    let value = row.get_opt(name).and_then(Result::ok);
    value.with_context(|| format!("MariaDB's answer lacks {name}: see that it is Debian's MariaDB"))
}

fn text(row: &Row, name: &str) -> Result<String> {
    let bytes: Option<Vec<u8>> = column(row, name)?;
    Ok(String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned())
}

fn replication_of(row: &Row) -> Result<Replication> {
    let receiver_error = column(row, "Last_IO_Errno")?;
    let refusal = if text(row, "Last_IO_Error")?.contains("too old") {
        Refusal::TooOld
    } else {
        Refusal::Unknown
    };
    Ok(Replication {
        source: text(row, "Master_Host")?,
        port: column(row, "Master_Port")?,
        receiver: match &*text(row, "Slave_IO_Running")? {
            "Yes" => Receiver::Connected,
            "No" => Receiver::Stopped,
            _ => Receiver::Connecting,
        },
        is_applying: text(row, "Slave_SQL_Running")? == "Yes",
        receiver_error,
        applier_error: column(row, "Last_SQL_Errno")?,
        refusal: (receiver_error == POSITION_REFUSED).then_some(refusal),
        has_found_position: !text(row, "Master_Log_File")?.is_empty(),
        received: text(row, "Gtid_IO_Pos")?.parse()?,
        lag_seconds: column(row, "Seconds_Behind_Master")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_texts_cannot_end_their_quotes() {
        assert_eq!(quoted("a`; DROP\n"), "`a``; DROP\n`");
        assert_eq!(literal("'\\ä"), "_utf8mb4 X'275CC3A4'");
    }
}
