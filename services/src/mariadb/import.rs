//! Runs the statements of a dump, none of them as root.
//!
//! Tables and rows go through a session that has rights on their database alone, and can neither call a function nor define one. Views, routines,
//! triggers and events are collected, and left to [`definitions`](super::definitions).

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufReader, Seek as _};

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::accounts::TABLES_ACCOUNT;
use super::ambiguity::{Ambiguities, Span};
use super::connection::{Connection, SOCKET, ServerError};
use super::definitions::{self, Definition};
use super::lexer::Rules;
use super::login::{self, Login, Rights, on_database};
use super::schema::Origin;
use super::statements::{Head, Kind, RUN_TABLE, Reader, Statement};
use super::{dump, trial};
use crate::system::warn;

const TABLE_PRIVILEGES: &str =
    "SELECT, INSERT, UPDATE, DELETE, CREATE, DROP, ALTER, INDEX, LOCK TABLES";
const MAX_ERROR_LENGTH: usize = 300;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Into the scratch server, with accounts.
    TryCopy,
    /// Into a standby, with accounts.
    Copy,
    /// Into the scratch server.
    TryRestore,
    /// Into the active, and so into all servers.
    Restore,
}

impl Purpose {
    pub fn is_trial(self) -> bool {
        matches!(self, Self::TryCopy | Self::TryRestore)
    }

    pub fn has_accounts(self) -> bool {
        matches!(self, Self::TryCopy | Self::Copy)
    }

    pub fn socket(self) -> &'static str {
        if self.is_trial() {
            trial::SOCKET
        } else {
            SOCKET
        }
    }

    pub fn login(self, user: &str, rights: &Rights) -> Result<Login> {
        let mut login = Login::open(self.socket(), user, rights, self == Self::Restore)?;
        // A table that was made without InnoDB's strict mode can only be made again without it.
        login.session.run(
            "SET innodb_strict_mode = 0, foreign_key_checks = 0, lock_wait_timeout = 60, wait_timeout = 2147483",
        )?;
        Ok(login)
    }
}

/// As MariaDB's client says it.
pub fn at_line(line: u64, error: anyhow::Error) -> anyhow::Error {
    match error.downcast::<ServerError>() {
        Ok(ServerError { code, message }) => {
            let message: String = message.chars().take(MAX_ERROR_LENGTH).collect();
            anyhow!("ERROR {code} at line {line}: {message}")
        }
        Err(error) => error.context(format!("at line {line}")),
    }
}

pub fn is_format_1(mut dump: &File) -> Result<bool> {
    dump.rewind()?;
    Ok(Reader::new(BufReader::new(dump))?.is_format_1())
}

/// A dump in format 1 must have passed a trial before it goes into a real server, since its ambiguities are known only at its end.
pub fn import(purpose: Purpose, mut dump: &File) -> Result<()> {
    dump.rewind()?;
    let mut reader = Reader::new(BufReader::with_capacity(1 << 16, dump))?;
    let mut import = Import::begin(purpose, reader.is_format_1())?;
    while let Some(statement) = reader.next(import.rules(), |number, line| {
        import.ambiguities.on_line(number, line);
    })? {
        if purpose.is_trial() {
            dump::check_reserve(trial::FOLDER)?;
        }
        let taken = import.take(&statement);
        taken.map_err(|error| at_line(statement.line, error))?;
    }
    import.finish()
}

struct Import {
    purpose: Purpose,
    is_format_1: bool,
    root: Connection,
    tables: Login,
    /// Those of `tables` on a database.
    rights: Rights,
    /// Of that session, after the last statement.
    origin: Origin,
    database: Option<String>,
    /// Each line at which `mariadb-dump` goes on to another database, with its name.
    visits: Vec<(u64, String)>,
    definitions: Vec<Definition>,
    ambiguities: Ambiguities,
}

fn origin_of(session: &mut Connection) -> Result<Origin> {
    let (sql_mode, character_set, collation, database_collation, time_zone) = session.row(
        "SELECT @@sql_mode, @@character_set_client, @@collation_connection, @@collation_database, @@time_zone",
    )?;
    Ok(Origin {
        sql_mode,
        character_set,
        collation,
        database_collation,
        time_zone,
    })
}

impl Import {
    fn begin(purpose: Purpose, is_format_1: bool) -> Result<Self> {
        let mut root = Connection::at(purpose.socket(), None)?;
        root.run("SET wait_timeout = 2147483")?;
        // A foreign key may name a table of another database.
        let mut tables = purpose.login(TABLES_ACCOUNT, &["REFERENCES ON *.*".into()].into())?;
        tables.session.run("DO GET_LOCK('pbx-ha-import', 0)")?;
        Ok(Self {
            purpose,
            is_format_1,
            root,
            origin: origin_of(&mut tables.session)?,
            tables,
            rights: Rights::new(),
            database: None,
            visits: Vec::new(),
            definitions: Vec::new(),
            ambiguities: Ambiguities::default(),
        })
    }

    fn rules(&self) -> Rules {
        Rules::of(&self.origin.sql_mode, &self.origin.character_set)
    }

    fn take(&mut self, statement: &Statement) -> Result<()> {
        let text = &statement.text;
        match statement.kind() {
            Kind::Rows => {
                // The hexadecimal form has twice the size.
                return match str::from_utf8(text) {
                    Ok(text) => self.tables.session.run(text),
                    Err(_) => self.tables.session.run_single(text),
                };
            }
            Kind::Use(database) => {
                self.enter(&database, statement)?;
                self.tables.session.use_database(&database)?;
            }
            Kind::DropOrCreateDatabase(database) => {
                self.enter(&database, statement)?;
                self.tables.session.run_single(text)?;
            }
            Kind::Definition(head) if self.is_format_1 => {
                let rules = self.rules();
                self.ambiguities.on_definition(statement, &head, rules);
                self.collect(statement.line, head, text.clone())?;
            }
            Kind::Preparation if self.is_format_1 => {}
            Kind::RunDefinition => {
                let text: Vec<u8> = self.tables.session.row("SELECT @definition")?;
                let head = Head::of(&text).context("this definition names no definer")?;
                self.collect(statement.line, head, text)?;
            }
            Kind::RunTable => self.tables.session.run(RUN_TABLE)?,
            Kind::Definition(_) | Kind::Preparation | Kind::Other => {
                self.ambiguities.on_other(statement);
                self.tables.session.run_single(text)?;
            }
        }
        self.origin = origin_of(&mut self.tables.session)?;
        Ok(())
    }

    fn collect(&mut self, line: u64, head: Head, text: Vec<u8>) -> Result<()> {
        let database = self.database.clone().filter(|it| it != "mysql");
        self.definitions.push(Definition {
            line,
            database: database.context("this definition belongs to no database of the dump")?,
            head,
            origin: self.origin.clone(),
            text,
        });
        Ok(())
    }

    /// Gives the session for tables the rights on this database, in place of those on the last.
    fn enter(&mut self, database: &str, statement: &Statement) -> Result<()> {
        if self.database.as_deref() == Some(database) {
            return Ok(());
        }
        let is_allowed = match database {
            _ if self.database.as_deref() == Some("mysql") => false,
            "mysql" => self.purpose.has_accounts(),
            _ => !["sys", "information_schema", "performance_schema"].contains(&database),
        };
        ensure!(
            is_allowed,
            "the database {database} does not belong here: take a dump that backup has written"
        );
        // `mariadb-dump` returns to a database only for its views.
        let is_return = !statement.is_own && self.visits.iter().any(|(_, it)| it == database);
        let mut rights = Rights::new();
        if !is_return {
            rights.insert(on_database(TABLE_PRIVILEGES, database));
        }
        self.tables.exchange(&self.rights, &rights)?;
        (self.rights, self.database) = (rights, Some(database.into()));
        if !statement.is_own {
            self.visits.push((statement.line, database.into()));
        }
        Ok(())
    }

    fn finish(mut self) -> Result<()> {
        self.tables.session.run_all(&["COMMIT", "UNLOCK TABLES"])?;
        // Only the real server knows the accounts.
        let mut real = Connection::open()?;
        let mut doubted = BTreeSet::new();
        for span in &self.ambiguities.spans {
            let doubts = self.doubts_in(span, &mut real)?;
            doubted.extend(doubts);
        }
        for span in &self.ambiguities.spans {
            self.check_databases_in(span, &doubted, &mut real)?;
        }
        self.definitions.retain(|it| {
            if doubted.contains(&it.line) {
                warn(&format!(
                    "{it} is left out, since it may be a part of what another account has written before it. If it is genuine, make it by hand"
                ));
            }
            !doubted.contains(&it.line)
        });
        if self.purpose.has_accounts() {
            self.root.run("FLUSH LOCAL PRIVILEGES")?;
        }
        // The session for tables holds the import's lock until the end.
        definitions::make(self.purpose, self.definitions, &mut real)
    }

    /// The lines of the definitions that the span's author could not have made.
    fn doubts_in(&self, span: &Span, real: &mut Connection) -> Result<Vec<u64>> {
        if is_trusted(span, real)? {
            return Ok(Vec::new());
        }
        let hidden = self.definitions.iter().filter(|it| span.hides(it.line));
        let foreign = hidden.filter(|it| Some(&it.head.definer) != span.author.as_ref());
        Ok(foreign.map(|it| it.line).collect())
    }

    /// Fails if the span's author could not have replaced the tables. The owner must know what is `doubted` before dropping them.
    fn check_databases_in(
        &self,
        span: &Span,
        doubted: &BTreeSet<u64>,
        real: &mut Connection,
    ) -> Result<()> {
        if is_trusted(span, real)? {
            return Ok(());
        }
        let present: Vec<String> = real.rows("SHOW DATABASES")?;
        for (line, database) in &self.visits {
            let is_authors = |it| login::can_replace_tables(real, it, database);
            if span.hides(*line)
                && present.contains(database)
                && !span.author.as_ref().map_or(Ok(false), is_authors)?
            {
                let lost = self
                    .definitions
                    .iter()
                    .filter(|it| doubted.contains(&it.line));
                for definition in lost {
                    warn(&format!(
                        "{definition} would be left out, and would have to be made by hand"
                    ));
                }
                bail!(
                    "the database {database} at line {line} may be a part of what an account has written at line {}. If it is genuine, make a backup, drop that database and restore again. \
                    That does not bring back the definitions in the warnings above, if there are any",
                    span.lines.start()
                );
            }
        }
        Ok(())
    }
}

fn is_trusted(span: &Span, real: &mut Connection) -> Result<bool> {
    let author = span.author.as_ref();
    author.map_or(Ok(false), |it| login::can_name_any_definer(real, it))
}
