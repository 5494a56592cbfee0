//! MariaDB's own program `mariadb`: for making dumps, and for sessions that may be at another server.
//! It never logs in as root, and is never given a dump.
//!
//! The library has no part in those sessions. The cluster's certificate is its own authority, which rustls refuses, and the library takes no verifier.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::IpAddr;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::str::FromStr;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};

use super::accounts::{self, ACCOUNT};
use super::connection::{SESSION_DEFAULTS, literal};
use super::files::SETTINGS;
use crate::system;

/// The program has no limit for another server that falls silent.
const SILENCE_LIMIT: Duration = Duration::from_mins(1);
/// For a question that a working server answers at once.
const ANSWER_LIMIT: Duration = Duration::from_secs(20);
/// No answer of ours has such a line: all are numbers, positions or hexadecimal, or have several columns.
const END: &str = "end of answer";
pub const OTHER_FORM: &str = "its answer has another form than expected: see that all servers run Debian's MariaDB, in the same version";
const MAX_ERROR_LENGTH: usize = 300;

/// A server, as the program reaches it with the account for replication.
#[derive(Clone, Copy)]
pub enum Target<'a> {
    Socket(&'a str),
    /// With TLS.
    Address(IpAddr),
}

impl Target<'_> {
    /// `mariadb`, which reads statements from a pipe. `--binary-mode` switches its own commands off, such as that for a shell.
    fn client(self) -> Result<Command> {
        let mut command = system::command("mariadb");
        match self {
            Self::Socket(path) => command
                .env("MYSQL_PWD", accounts::admit_locally(path)?)
                .args(["--no-defaults", "--protocol=socket", "--skip-ssl"])
                .arg(format!("--user={ACCOUNT}"))
                .arg(format!("--socket={path}")),
            Self::Address(address) => command
                .arg(format!("--defaults-file={SETTINGS}/client.cnf"))
                .arg(format!("--host={address}")),
        };
        command.args(["--default-character-set=utf8mb4", "--max-allowed-packet=1G"]);
        command.args([
            "--batch",
            "--skip-column-names",
            "--binary-mode",
            "--skip-reconnect",
        ]);
        command
            .args(["--connect-timeout=5", "--local-infile=0"])
            .stdin(Stdio::piped());
        Ok(command)
    }
}

/// The program, which is killed when this is dropped.
struct Running {
    child: Child,
    error: Option<JoinHandle<String>>,
}

impl Running {
    fn start(command: &mut Command) -> Result<Self> {
        let child = command.stderr(Stdio::piped()).spawn();
        let mut child = child.context("cannot run mariadb: install mariadb-client")?;
        let messages = BufReader::new(child.stderr.take().context("its standard error is piped")?);
        // It also prints the statement that failed, which can hold a password or a call record.
        let error = thread::spawn(move || {
            let lines = messages.split(b'\n').map_while(Result::ok);
            let errors = lines.filter(|it| it.starts_with(b"ERROR") || it.starts_with(b"mariadb"));
            let last = errors.last().unwrap_or_default();
            String::from_utf8_lossy(&last[..last.len().min(MAX_ERROR_LENGTH)]).into_owned()
        });
        Ok(Self {
            child,
            error: Some(error),
        })
    }

    /// Closes its input, and waits for its end.
    fn finish(&mut self) -> Result<()> {
        let status = self.child.wait()?;
        match self.error.take().and_then(|it| it.join().ok()) {
            _ if status.success() => Ok(()),
            Some(error) if !error.is_empty() => bail!(error),
            _ => bail!("MariaDB's client has ended with {status}"),
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A value as `--batch` prints it.
pub fn unescaped(printed: &[u8]) -> Vec<u8> {
    let mut parts = printed.iter();
    let mut value = Vec::with_capacity(printed.len());
    while let Some(byte) = parts.next() {
        value.push(match byte {
            b'\\' => match parts.next() {
                Some(b'0') => 0,
                Some(b't') => b'\t',
                Some(b'n') => b'\n',
                _ => b'\\',
            },
            other => *other,
        });
    }
    value
}

/// One connection, which ends at the first error.
pub struct Session {
    client: Running,
    input: ChildStdin,
    lines: Receiver<Vec<u8>>,
    silence_limit: Duration,
    /// How long a quick query may take.
    pub answer_limit: Duration,
}

impl Session {
    pub fn open(target: Target<'_>) -> Result<Self> {
        Self::with_settings(target, SESSION_DEFAULTS)
    }

    /// `settings` is the session's first statement.
    pub fn with_settings(target: Target<'_>, settings: &str) -> Result<Self> {
        let mut command = target.client()?;
        command.arg(format!("--init-command={settings}"));
        let mut client = Running::start(
            command
                .args(["--quick", "--unbuffered"])
                .stdout(Stdio::piped()),
        )?;
        let pipes = client.child.stdin.take().zip(client.child.stdout.take());
        let (input, output) = pipes.context("its input and output are piped")?;
        let (sender, lines) = mpsc::sync_channel(64);
        thread::spawn(move || {
            let mut lines = BufReader::new(output).split(b'\n').map_while(Result::ok);
            lines.try_for_each(|line| sender.send(line))
        });
        Ok(Self {
            client,
            input,
            lines,
            silence_limit: match target {
                Target::Socket(_) => Duration::MAX,
                Target::Address(_) => SILENCE_LIMIT,
            },
            answer_limit: ANSWER_LIMIT,
        })
    }

    /// Runs one statement, and hands on each row, whose columns are separated by tabs.
    pub fn each_row(
        &mut self,
        statement: &str,
        mut take: impl FnMut(&str) -> Result<()>,
    ) -> Result<()> {
        self.exchange(statement, self.silence_limit, |row| {
            take(&String::from_utf8_lossy(row))
        })
    }

    /// The same, byte for byte: each value is as [`unescaped`] takes it. NULL looks like that word.
    pub fn each_printed_row(
        &mut self,
        query: &str,
        take: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        self.exchange(query, self.silence_limit, take)
    }

    /// The first columns of each row.
    pub fn columns<const N: usize>(&mut self, query: &str) -> Result<Vec<[Vec<u8>; N]>> {
        let mut rows = Vec::new();
        self.each_printed_row(query, |row| {
            let values = row.split(|it| *it == b'\t').take(N).map(unescaped);
            let values: Vec<_> = values.collect();
            rows.push(values.try_into().map_err(|_| anyhow!(OTHER_FORM))?);
            Ok(())
        })?;
        Ok(rows)
    }

    /// The same as texts.
    pub fn texts<const N: usize>(&mut self, query: &str) -> Result<Vec<[String; N]>> {
        let text = |it: Vec<u8>| String::from_utf8_lossy(&it).into_owned();
        let rows = self.columns(query)?;
        Ok(rows.into_iter().map(|row| row.map(text)).collect())
    }

    pub fn run(&mut self, statement: &str) -> Result<()> {
        self.each_row(statement, |_| Ok(()))
    }

    /// The rows of a quick query.
    pub fn rows(&mut self, query: &str) -> Result<Vec<String>> {
        let mut rows = Vec::new();
        self.exchange(query, self.answer_limit, |row| {
            rows.push(String::from_utf8_lossy(row).into_owned());
            Ok(())
        })?;
        Ok(rows)
    }

    /// The only value of a quick query.
    pub fn value<T: FromStr>(&mut self, query: &str) -> Result<T> {
        let value = self.rows(query)?.pop().and_then(|it| it.parse().ok());
        value.context(OTHER_FORM)
    }

    fn exchange(
        &mut self,
        statement: &str,
        limit: Duration,
        mut take: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        // The program splits its input by rules of its own, so it sees no name that a user has chosen. One that has ended says why below.
        let text = format!(
            "EXECUTE IMMEDIATE {};\nSELECT '{END}';\n",
            literal(statement)
        );
        let _ = self.input.write_all(text.as_bytes());
        loop {
            match self.lines.recv_timeout(limit) {
                Ok(line) if line == END.as_bytes() => return Ok(()),
                Ok(line) => take(&line)?,
                Err(RecvTimeoutError::Timeout) => {
                    bail!("no answer for {:.1} s", limit.as_secs_f32())
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return self
                        .client
                        .finish()
                        .and(Err(anyhow!("the connection has ended")));
                }
            }
        }
    }
}
